//! What `/sys` and `/proc` say about the machine, and which CPUs suit the cores.
//!
//! [`Machine::read`] only reads, and never fails: what a container hides counts as absent. On a
//! machine of which nothing is known, cores take the first CPUs. `config` decides how many cores
//! there are; `placement` decides where they run (`docs/decisions/0090-the-machine.md`).

pub mod cgroups;
mod devices;
mod placement;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

pub use devices::{Device, Mount};

/// The kernel's limit.
const MAX_CPUS: usize = 8192;
/// Ends a cycle: in a container, a path of the host can lead back to the same overlay.
const MAX_LOWER_LAYERS: usize = 8;
/// Options with which a sync does not reach the medium: of ext4, of btrfs and of an overlay.
const UNSYNCED_OPTIONS: [&str; 4] = ["nobarrier", "barrier=0", "volatile", "fsync=volatile"];

#[derive(Debug, Clone, Copy)]
pub struct Cpu {
    /// The lowest CPU among the hyperthreads of its physical core.
    pub physical: usize,
    pub numa_node: usize,
    /// By `isolcpus`: the scheduler moves no thread to or from it.
    pub is_isolated: bool,
}

#[derive(Debug, Default)]
pub struct Machine {
    /// All that are online, also those that the process may not use.
    pub cpus: BTreeMap<usize, Cpu>,
    /// The file system of the data directory.
    pub mount: Option<Mount>,
    /// The disks below it, through partitions, RAID and the device mapper.
    pub disks: Vec<Device>,
    /// The file systems that hold an overlay or a loop device of the data directory, and their disks.
    lower_layers: Vec<(Mount, Vec<Device>)>,
    /// The fastest network cards that are up.
    pub cards: Vec<Device>,
}

impl Machine {
    /// `root` contains `sys` and `proc`. The data directory need not exist yet.
    pub fn read(root: &Path, data_dir: Option<&Path>) -> Machine {
        let mount = data_dir.and_then(|dir| devices::find_mount(root, dir));
        let disks = Vec::from_iter(mount.iter().flat_map(|mount| devices::find_disks(root, mount)));
        let lower_layers =
            mount.iter().flat_map(|it| find_lower_layers(root, it, &disks)).collect();
        let cards = devices::find_cards(root);
        Machine { cpus: read_topology(root), mount, disks, lower_layers, cards }
    }

    /// This machine, without its devices.
    pub(crate) fn read_cpus() -> Machine {
        Machine { cpus: read_topology(Path::new("/")), ..Machine::default() }
    }

    /// Why the data directory would lose writes that are synced.
    pub fn find_volatility(&self) -> Option<String> {
        let mut lower = self.lower_layers.iter();
        find_volatility(self.mount.as_ref()?, &self.disks)
            .or_else(|| lower.find_map(|(mount, disks)| find_volatility(mount, disks)))
    }

    pub fn cpu(&self, id: usize) -> Cpu {
        let unknown = Cpu { physical: id, numa_node: 0, is_isolated: false };
        self.cpus.get(&id).copied().unwrap_or(unknown)
    }

    pub fn list_numa_nodes(&self, cpus: &[usize]) -> BTreeSet<usize> {
        cpus.iter().map(|id| self.cpu(*id).numa_node).collect()
    }
}

fn find_lower_layers(root: &Path, mount: &Mount, disks: &[Device]) -> Vec<(Mount, Vec<Device>)> {
    let list_backing_dirs = |mount: &Mount, disks: &[Device]| {
        let of_loops = disks.iter().filter_map(Device::find_backing_dir);
        Vec::from_iter(of_loops.chain(mount.find_backing_dir()))
    };
    let (mut pending, mut layers) = (list_backing_dirs(mount, disks), Vec::new());
    while let Some(dir) = pending.pop().filter(|_| layers.len() < MAX_LOWER_LAYERS) {
        let Some(mount) = devices::find_mount(root, &dir) else { continue };
        let disks = devices::find_disks(root, &mount);
        pending.extend(list_backing_dirs(&mount, &disks));
        layers.push((mount, disks));
    }
    layers
}

fn find_volatility(mount: &Mount, disks: &[Device]) -> Option<String> {
    let Mount { point, file_system, options, .. } = mount;
    let point = point.display();
    if ["tmpfs", "ramfs", "devtmpfs"].contains(&file_system.as_str()) {
        return Some(format!("{point} is a {file_system}"));
    }
    if let Some(option) = options.iter().find(|it| UNSYNCED_OPTIONS.contains(&it.as_str())) {
        return Some(format!("{point} is mounted with {option}"));
    }
    disks.iter().find_map(|disk| match disk.name.as_str() {
        name if name.starts_with("ram") || name.starts_with("zram") => {
            Some(format!("{name} is a disk in memory"))
        }
        name => disk
            .has_unflushed_cache()
            .then(|| format!("the kernel is told not to flush the write cache of {name}")),
    })
}

fn read_topology(root: &Path) -> BTreeMap<usize, Cpu> {
    let system = root.join("sys/devices/system");
    let mut numa_nodes = BTreeMap::new();
    for dir in list_dir(system.join("node")) {
        if let Some(Ok(node)) = to_name(&dir).strip_prefix("node").map(str::parse::<usize>) {
            numa_nodes.extend(read_cpu_list(dir.join("cpulist")).into_iter().map(|id| (id, node)));
        }
    }
    let isolated = read_cpu_list(system.join("cpu/isolated"));
    let read_cpu = |id| {
        let threads = system.join(format!("cpu/cpu{id}/topology/thread_siblings_list"));
        Cpu {
            physical: read_cpu_list(threads).first().copied().unwrap_or(id),
            numa_node: numa_nodes.get(&id).copied().unwrap_or(0),
            is_isolated: isolated.contains(&id),
        }
    };
    read_cpu_list(system.join("cpu/online")).into_iter().map(|id| (id, read_cpu(id))).collect()
}

/// The trimmed text of a file of the kernel; empty if it cannot be read.
pub fn read_value(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).trim().to_owned()
}

fn read_cpu_list(path: PathBuf) -> Vec<usize> {
    let parse_range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse().ok()?..=MAX_CPUS.min(last.parse().ok()?))
    };
    read_value(path).split(',').filter_map(parse_range).flatten().collect()
}

/// Writes CPUs as the settings and the kernel take them: `0-3,6`.
pub fn format_cpus(cpus: &[usize]) -> String {
    let ranges = cpus.chunk_by(|a, b| a + 1 == *b).map(|range| match range {
        [first, .., last] => format!("{first}-{last}"),
        _ => range[0].to_string(),
    });
    ranges.collect::<Vec<_>>().join(",")
}

fn list_dir(dir: PathBuf) -> BTreeSet<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn to_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}
