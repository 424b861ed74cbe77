//! Finds the disks of a directory, the network cards, and where their interrupts arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::{list_dir, read_cpu_list, read_value, to_name};

/// Parts of the names of interrupts that carry no data.
const ADMIN_INTERRUPTS: [&str; 4] = ["config", "async", "mgmnt", "misc"];

#[derive(Debug)]
pub struct Mount {
    pub point: PathBuf,
    pub file_system: String,
    /// Those of the mount and those of the file system.
    pub options: Vec<String>,
    source: String,
    /// `MAJOR:MINOR`.
    number: String,
    id: String,
    parent_id: String,
}

impl Mount {
    /// The directory in which a stacked file system keeps what is written to it.
    pub(super) fn find_backing_dir(&self) -> Option<PathBuf> {
        let upper = self.options.iter().find_map(|option| option.strip_prefix("upperdir="));
        // eCryptfs, and file systems of FUSE such as bindfs, name their directory as the source.
        let dir = unescape(upper.unwrap_or(&self.source));
        (dir.is_absolute() && dir.is_dir()).then_some(dir)
    }
}

#[derive(Debug)]
pub struct Device {
    pub name: String,
    /// Its directory in `/sys`.
    pub dir: PathBuf,
    pub numa_node: Option<usize>,
    /// The CPUs of each interrupt, by its number.
    pub interrupts: BTreeMap<usize, Vec<usize>>,
}

impl Device {
    /// Whether a hypervisor provides the disk. Its name and `rotational` then say nothing of the hardware.
    pub fn is_virtual(&self) -> bool {
        let path = self.dir.canonicalize().unwrap_or_default();
        let [vendor, model] =
            ["vendor", "model"].map(|it| read_value(self.dir.join("device").join(it)));
        let described = format!("{} {vendor} {model}", path.display()).to_lowercase();
        let marks = [
            "virtio",
            "vmbus",
            "/vbd-",
            "virtual disk",
            "vmware",
            "qemu",
            "vbox",
            "google",
            "elastic block",
        ];
        marks.iter().any(|mark| described.contains(mark))
    }

    fn read(root: &Path, dir: PathBuf) -> Device {
        // With NVMe multipath the disk belongs to a subsystem, which links to its controllers.
        let mut owners = list_dir(dir.join("device"));
        owners.retain(|path| to_name(path).starts_with("nvme"));
        let mut owners =
            [dir.clone()].into_iter().chain(owners).flat_map(|path| path.canonicalize());
        let pci = owners.find_map(|owner| {
            owner.ancestors().find(|dir| dir.join("msi_irqs").exists()).map(Path::to_owned)
        });
        Device {
            name: to_name(&dir).to_owned(),
            numa_node: pci.as_ref().and_then(|pci| read_value(pci.join("numa_node")).parse().ok()),
            interrupts: pci.map(|pci| read_interrupts(root, &pci)).unwrap_or_default(),
            dir,
        }
    }

    /// Ascending.
    pub fn list_interrupt_cpus(&self) -> Vec<usize> {
        BTreeSet::from_iter(self.interrupts.values().flatten().copied()).into_iter().collect()
    }

    /// Of a disk. `queue/write_cache` does not turn its cache off, but only the kernel's flushes.
    pub fn has_unflushed_cache(&self) -> bool {
        let Device { name, dir, .. } = self;
        let mut drivers = list_dir(dir.join("device/scsi_disk")).into_iter().chain([dir.clone()]);
        // The NVMe driver offers FUA only for a disk with a volatile cache.
        let has_cache = drivers
            .any(|it| read_value(it.join("cache_type")).starts_with("write back"))
            || (name.starts_with("nvme") && read_value(dir.join("queue/fua")) == "1");
        has_cache && read_value(dir.join("queue/write_cache")) == "write through"
    }

    /// Of a loop device: the directory of its file, which may be deleted.
    pub(super) fn find_backing_dir(&self) -> Option<PathBuf> {
        let file = read_value(self.dir.join("loop/backing_file"));
        let is_visible = file.ends_with(" (deleted)") || Path::new(&file).is_file();
        Some(Path::new(&file).parent()?.to_owned()).filter(|dir| is_visible && dir.is_dir())
    }

    /// Of a network card, if its driver knows it.
    pub fn read_mbits(&self) -> Option<u64> {
        read_value(self.dir.join("speed")).parse().ok()
    }
}

fn read_interrupts(root: &Path, pci: &Path) -> BTreeMap<usize, Vec<usize>> {
    let carries_data = |handler: &PathBuf| {
        let name = to_name(handler);
        let is_nvme_admin = name.starts_with("nvme") && name.ends_with("q0");
        handler.is_dir() && !is_nvme_admin && !ADMIN_INTERRUPTS.iter().any(|it| name.contains(it))
    };
    let read_interrupt = |entry: PathBuf| {
        let number = to_name(&entry).parse().ok()?;
        let dir = root.join(format!("proc/irq/{number}"));
        let lists = ["effective_affinity_list", "smp_affinity_list"].into_iter();
        let cpus = lists.map(|name| read_cpu_list(dir.join(name))).find(|cpus| !cpus.is_empty())?;
        list_dir(dir).iter().any(carries_data).then_some((number, cpus))
    };
    list_dir(pci.join("msi_irqs")).into_iter().filter_map(read_interrupt).collect()
}

pub(super) fn find_mount(root: &Path, dir: &Path) -> Option<Mount> {
    let dir = std::path::absolute(dir).ok()?;
    let resolve = |base: &Path| Some(base.canonicalize().ok()?.join(dir.strip_prefix(base).ok()?));
    let dir = dir.ancestors().find_map(resolve)?;
    let table = read_value(root.join("proc/self/mountinfo"));
    let mounts = table.lines().filter_map(parse_mount).filter(|it| dir.starts_with(&it.point));
    let mut mounts = Vec::from_iter(mounts);
    let visible = (0..mounts.len()).filter(|at| !is_hidden(&mounts[*at], &mounts));
    // Of several mounts at one point, the last one is visible.
    let deepest = visible.max_by_key(|at| mounts[*at].point.as_os_str().len())?;
    Some(mounts.swap_remove(deepest))
}

/// Whether a mount on a higher directory covers this one or an ancestor. `mounts` lie on one path.
fn is_hidden(mount: &Mount, mounts: &[Mount]) -> bool {
    let find_parent = |child: &&Mount| mounts.iter().find(|it| it.id == child.parent_id);
    let mut lineage = std::iter::successors(Some(mount), find_parent).take(mounts.len());
    // A mount on the root directory hides nothing from a process that already runs.
    let covers = |other: &Mount, mount: &Mount| {
        other.parent_id == mount.parent_id
            && other.point.parent().is_some()
            && other.point.as_os_str().len() < mount.point.as_os_str().len()
    };
    lineage.any(|mount| mounts.iter().any(|other| covers(other, mount)))
}

fn unescape(path: &str) -> PathBuf {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    escapes.iter().fold(path.to_owned(), |it, (from, to)| it.replace(from, to)).into()
}

fn parse_mount(line: &str) -> Option<Mount> {
    let (mount, file_system) = line.split_once(" - ")?;
    let [mount, file_system] = [mount, file_system].map(|it| Vec::from_iter(it.split(' ')));
    let ([id, parent_id, number, _, point, options, ..], [name, source, more]) =
        (&*mount, &*file_system)
    else {
        return None;
    };
    Some(Mount {
        point: unescape(point),
        file_system: name.to_string(),
        options: options.split(',').chain(more.split(',')).map(str::to_owned).collect(),
        source: source.to_string(),
        number: number.to_string(),
        id: id.to_string(),
        parent_id: parent_id.to_string(),
    })
}

pub(super) fn find_disks(root: &Path, mount: &Mount) -> Vec<Device> {
    let mut pending = vec![root.join("sys/dev/block").join(&mount.number)];
    // The number of a btrfs belongs to no device.
    pending
        .extend(mount.source.strip_prefix("/dev/").map(|it| root.join("sys/class/block").join(it)));
    let mut disks = BTreeSet::new();
    while let Some(link) = pending.pop() {
        let Ok(mut dir) = link.canonicalize() else { continue };
        if dir.join("partition").exists() {
            dir.pop();
        }
        let below = list_dir(dir.join("slaves"));
        if below.is_empty() {
            disks.insert(dir);
        }
        pending.extend(below);
    }
    disks.into_iter().map(|dir| Device::read(root, dir)).collect()
}

pub(super) fn find_cards(root: &Path) -> Vec<Device> {
    let mut dirs = list_dir(root.join("sys/class/net"));
    dirs.retain(|dir| dir.join("device").exists() && read_value(dir.join("operstate")) != "down");
    let mut cards: Vec<_> = dirs.into_iter().map(|dir| Device::read(root, dir)).collect();
    let fastest = cards.iter().filter_map(Device::read_mbits).max();
    cards.retain(|card| card.read_mbits() == fastest);
    cards
}
