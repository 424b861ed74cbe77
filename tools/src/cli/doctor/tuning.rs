//! Finds the settings of the machine that cost latency or data. It only reads.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use coronet_server::machine::cgroups::read_cpu_quota;
use coronet_server::machine::{Device, Machine, Mount, format_cpus, read_value};
use coronet_text::format_count;

const CPU_DIR: &str = "sys/devices/system/cpu";
const CLOCK_DIR: &str = "sys/devices/system/clocksource/clocksource0";
const HUGE_PAGE_DIR: &str = "sys/kernel/mm/transparent_hugepage";
/// Clocks that a process reads without a system call, the best first.
const FAST_CLOCKS: [&str; 4] =
    ["tsc", "arch_sys_counter", "kvm-clock", "hyperv_clocksource_tsc_page"];
const NO_FLUSH: &str =
    "syncs do not flush the disk's cache, so a power failure loses acknowledged writes";
/// The option, its effect, and the option that undoes it.
const BAD_MOUNT_OPTIONS: [(&str, &str, &str); 5] = [
    ("nobarrier", NO_FLUSH, "barrier"),
    ("barrier=0", NO_FLUSH, "barrier"),
    ("data=journal", "all data is written twice, without direct I/O", "data=ordered"),
    ("sync", "each write of a compaction waits for a sync", "async"),
    ("discard", "the deletion of a file can delay syncs", "nodiscard"),
];

/// A line of the report that never changes the exit code.
pub struct Remark {
    name: &'static str,
    found: String,
    /// A line for the shell of root, in which what cannot be a command is a comment.
    fix: Option<String>,
}

impl Remark {
    pub(super) fn ok(name: &'static str, found: impl Into<String>) -> Remark {
        let found = found.into();
        let found = if found.is_empty() {
            "not checked, the system does not show it".into()
        } else {
            found
        };
        Remark { name, found, fix: None }
    }

    pub(super) fn warn(
        name: &'static str,
        found: impl Into<String>,
        fix: impl Into<String>,
    ) -> Remark {
        Remark { name, found: found.into(), fix: Some(fix.into()) }
    }
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Remark { name, found, fix } = self;
        match fix {
            None => write!(f, "ok    {name:<14} {found}"),
            Some(fix) => write!(f, "WARN  {name:<14} {found}\n{:21}fix: {fix}", ""),
        }
    }
}

pub struct Inspection<'a> {
    /// Contains `sys` and `proc`.
    pub root: &'a Path,
    pub machine: &'a Machine,
    pub available_cpus: &'a [usize],
    pub core_cpus: &'a [usize],
}

impl Inspection<'_> {
    pub fn check_all(&self) -> Vec<Remark> {
        let Machine { mount, disks, cards, .. } = self.machine;
        let mut remarks = vec![self.describe_cpus()];
        remarks.extend(self.check_cpu_quota());
        remarks.extend(self.check_isolated_cpus());
        remarks.extend(self.check_numa_balancing());
        remarks.extend([
            self.check_governor(),
            self.check_clock(),
            self.check_swap(),
            self.check_huge_pages(),
        ]);
        for (name, found) in [
            ("mount", mount.iter().flat_map(check_mount).collect::<Vec<_>>()),
            ("write cache", disks.iter().map(check_write_cache).collect()),
            ("I/O scheduler", disks.iter().filter_map(check_scheduler).collect()),
            (
                "interrupts",
                disks.iter().chain(cards).filter_map(|it| self.check_interrupts(it)).collect(),
            ),
        ] {
            remarks.extend(found.is_empty().then(|| Remark::ok(name, "")));
            remarks.extend(found);
        }
        remarks
    }

    fn check_cpu_quota(&self) -> Option<Remark> {
        let (quota, cores) = (read_cpu_quota(self.root)?, self.core_cpus.len());
        let found = format!("{quota} CPUs for {}", format_count(cores, "core"));
        if quota >= cores as f64 {
            return Some(Remark::ok("CPU quota", found));
        }
        let found = format!("{found}: under load the kernel pauses all of them for milliseconds");
        Some(Remark::warn(
            "CPU quota",
            found,
            format!("# raise the quota to {cores}, or remove it"),
        ))
    }

    fn read(&self, dir: &str, file: &str) -> String {
        read_value(self.root.join(dir).join(file))
    }

    fn describe_cpus(&self) -> Remark {
        let cpus = self.available_cpus;
        let physical = BTreeSet::from_iter(cpus.iter().map(|id| self.machine.cpu(*id).physical));
        let physical = format_count(physical.len(), "physical core");
        let nodes = format_count(self.machine.list_numa_nodes(cpus).len(), "NUMA node");
        Remark::ok("CPUs", format!("{}: {physical} on {nodes}", format_cpus(cpus)))
    }

    fn check_isolated_cpus(&self) -> Option<Remark> {
        let is_isolated = |id: &usize| self.machine.cpu(*id).is_isolated;
        let isolated: Vec<_> = self.machine.cpus.keys().copied().filter(is_isolated).collect();
        if isolated.is_empty() || self.available_cpus.iter().chain(self.core_cpus).any(is_isolated)
        {
            return None;
        }
        let mut all = [&isolated, self.available_cpus].concat();
        all.sort_unstable();
        let found = format!("{}: the node does not use them", format_cpus(&isolated));
        let fix = format!(
            "systemctl edit coronet  # if they are meant for it, add [Service] CPUAffinity={}",
            format_cpus(&all)
        );
        Some(Remark::warn("isolated CPUs", found, fix))
    }

    fn check_numa_balancing(&self) -> Option<Remark> {
        let is_on = !matches!(&*self.read("proc/sys/kernel", "numa_balancing"), "" | "0");
        let found = "on: the kernel causes page faults to find memory that is already local";
        (is_on && self.machine.list_numa_nodes(self.core_cpus).len() > 1)
            .then(|| Remark::warn("NUMA balancing", found, "sysctl -w kernel.numa_balancing=0"))
    }

    fn check_governor(&self) -> Remark {
        let read = |id| self.read(CPU_DIR, &format!("cpu{id}/cpufreq/scaling_governor"));
        let mut governors = BTreeSet::from_iter(self.core_cpus.iter().map(read));
        match governors.iter().find(|it| !matches!(it.as_str(), "" | "performance")) {
            Some(slow) => Remark::warn(
                "governor",
                format!("{slow}: a core is slow after each pause"),
                format!("echo performance | tee /{CPU_DIR}/cpu*/cpufreq/scaling_governor"),
            ),
            None => Remark::ok("governor", governors.pop_last().unwrap_or_default()),
        }
    }

    fn check_clock(&self) -> Remark {
        let current = self.read(CLOCK_DIR, "current_clocksource");
        if current.is_empty() || FAST_CLOCKS.contains(&&*current) {
            return Remark::ok("clock source", current);
        }
        let available = self.read(CLOCK_DIR, "available_clocksource");
        let fix = match FAST_CLOCKS.iter().find(|fast| available.split(' ').any(|it| it == **fast))
        {
            Some(fast) => format!("echo {fast} > /{CLOCK_DIR}/current_clocksource"),
            None => "dmesg | grep -i clocksource  # shows why no faster one is offered".to_owned(),
        };
        Remark::warn("clock source", format!("{current}: each reading of the time is slow"), fix)
    }

    fn check_swap(&self) -> Remark {
        let table = self.read("proc", "swaps");
        let areas = table.lines().skip(1).filter_map(|line| line.split_whitespace().next());
        let areas = areas.collect::<Vec<_>>().join(", ");
        if areas.is_empty() {
            return Remark::ok("swap", if table.is_empty() { "" } else { "off" });
        }
        if self.read("sys/fs/cgroup", "memory.swap.max") == "0" {
            return Remark::ok("swap", "off for this container");
        }
        let found = format!("{areas}: a core that waits for a page serves no request");
        Remark::warn("swap", found, "swapoff -a  # and remove it from /etc/fstab")
    }

    fn check_huge_pages(&self) -> Remark {
        let modes = self.read(HUGE_PAGE_DIR, "enabled");
        let found = match find_selected(&modes) {
            "never" => "never: reads from a large cache take a third longer",
            "always" => "always: a core can wait while the kernel clears a huge page",
            mode => return Remark::ok("huge pages", mode),
        };
        Remark::warn("huge pages", found, format!("echo madvise > /{HUGE_PAGE_DIR}/enabled"))
    }

    fn check_interrupts(&self, device: &Device) -> Option<Remark> {
        let cpus = Some(device.list_interrupt_cpus()).filter(|cpus| !cpus.is_empty())?;
        let found = format!("{} on CPU {}", device.name, format_cpus(&cpus));
        let is_spare = |id: &usize| !self.core_cpus.contains(id);
        let spare: Vec<_> = self.available_cpus.iter().copied().filter(is_spare).collect();
        let can_spread = device.interrupts.len().min(self.core_cpus.len()) >= 2 * cpus.len();
        if !self.machine.has_concentrated_interrupts(device)
            || cpus.iter().all(is_spare)
            || (spare.len() < cpus.len() && !can_spread)
        {
            return Some(Remark::ok("interrupts", found));
        }
        let mut targets = if spare.len() < cpus.len() { self.core_cpus.to_vec() } else { spare };
        targets.sort_by_key(|id| Some(self.machine.cpu(*id).numa_node) != device.numa_node);
        let moves = device.interrupts.keys().zip(targets.iter().cycle());
        let moves =
            moves.map(|(irq, cpu)| format!("echo {cpu} > /proc/irq/{irq}/smp_affinity_list"));
        Some(Remark::warn(
            "interrupts",
            format!("{found}: a core there pays for the traffic of all"),
            format!("{}  # irqbalance would undo it", moves.collect::<Vec<_>>().join("; ")),
        ))
    }
}

fn check_mount(mount: &Mount) -> Vec<Remark> {
    let point = mount.point.to_string_lossy();
    let place = format!("{} at {point}", mount.file_system);
    let flaw = match &*mount.file_system {
        "ext4" | "xfs" => None,
        "tmpfs" | "ramfs" => Some("a reboot loses all data"),
        "overlay" => Some("the data goes with the container"),
        "btrfs" | "zfs" | "bcachefs" => Some("it copies on write, which makes syncs slow"),
        _ => Some("its syncs may be slow, or not durable"),
    };
    let elsewhere = "findmnt -t ext4,xfs  # put the data directory on one of these, or on a volume";
    let flaw = flaw.map(|flaw| Remark::warn("mount", format!("{place}: {flaw}"), elsewhere));
    let mut remarks = Vec::from_iter(flaw);
    let has = |option: &str| mount.options.iter().any(|it| it == option);
    let mut bad: Vec<_> = BAD_MOUNT_OPTIONS.into_iter().filter(|it| has(it.0)).collect();
    // The kernel lists no option for this mode.
    if !has("noatime") && !has("relatime") {
        bad.push(("strictatime", "each read changes an inode", "noatime"));
    }
    let point = shlex::try_quote(&point).unwrap_or_default();
    for (option, effect, better) in bad {
        let trim = if option == "discard" { "systemctl enable --now fstrim.timer; " } else { "" };
        let fix = match (&*mount.file_system, option) {
            // A remount refuses or ignores these.
            ("xfs", "discard") | (_, "data=journal") => {
                format!(
                    "{trim}umount {point} && mount -o {better} {point}  # stop the node first; also in /etc/fstab"
                )
            }
            _ => format!("{trim}mount -o remount,{better} {point}  # also in /etc/fstab"),
        };
        remarks.push(Remark::warn("mount", format!("{place} has {option}: {effect}"), fix));
    }
    if remarks.is_empty() {
        remarks.push(Remark::ok("mount", place));
    }
    remarks
}

/// `queue/write_cache` only tells the kernel whether to flush, so no fix sets it to `write through`.
fn check_write_cache(disk: &Device) -> Remark {
    let Device { name, dir, .. } = disk;
    match &*read_value(dir.join("queue/write_cache")) {
        "write through" if disk.has_unflushed_cache() => {
            let fix = format!("echo 'write back' > /sys/block/{name}/queue/write_cache");
            Remark::warn("write cache", format!("{name}: {NO_FLUSH}"), fix)
        }
        "write through" => Remark::ok("write cache", format!("{name} reports no volatile one")),
        "write back" => {
            let condition =
                "# helps if the disk has power-loss protection; compare with --measure-disk";
            let fix = if name.starts_with("nvme") && !disk.is_virtual() {
                format!("nvme set-feature /dev/{name} --feature-id=6 --value=0  {condition}")
            } else if name.starts_with("sd") && !disk.is_virtual() {
                format!("sdparm --clear=WCE /dev/{name}  {condition}")
            } else {
                "# if --measure-disk finds slow syncs, use a disk with power-loss protection"
                    .to_owned()
            };
            let found =
                format!("{name} has a volatile one: data is safe, but each sync waits for it");
            Remark::warn("write cache", found, fix)
        }
        _ => Remark::ok("write cache", ""),
    }
}

fn check_scheduler(disk: &Device) -> Option<Remark> {
    let name = &disk.name;
    // Virtual disks claim to rotate, whatever is behind them.
    let rotates = !disk.is_virtual() && read_value(disk.dir.join("queue/rotational")) == "1";
    Some(match find_selected(&read_value(disk.dir.join("queue/scheduler"))) {
        "" => return None,
        it if it == "none" || rotates => Remark::ok("I/O scheduler", format!("{name} has {it}")),
        it => Remark::warn(
            "I/O scheduler",
            format!("{name} has {it}: it can hold the writes of the WAL back behind reads"),
            format!("echo none > /sys/block/{name}/queue/scheduler"),
        ),
    })
}

/// The word in brackets, as in `always [madvise] never`.
fn find_selected(choices: &str) -> &str {
    choices.split(['[', ']']).nth(1).unwrap_or(choices)
}
