//! The warnings and measurements of `coronet doctor`.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use coronet_tools::cli::doctor::{DiskSpeed, Inspection, estimate_rates};

use super::trees::{CLOCK, HUGE_PAGES, SWAPS, Tree};
use crate::support::{build_command, find_free_addresses, locate_coronetd};
use crate::{assert_contains_all, expect_exit};

fn inspect(tree: &Tree, available_cpus: &[usize], core_cpus: &[usize]) -> Vec<String> {
    let inspection =
        Inspection { root: tree.0.path(), machine: &tree.read(), available_cpus, core_cpus };
    inspection.check_all().iter().map(ToString::to_string).collect()
}

/// The commands, without their comments, for a node on all CPUs.
fn list_fixes(tree: &Tree) -> Vec<String> {
    let cpus: Vec<_> = tree.read().cpus.into_keys().collect();
    let report = inspect(tree, &cpus, &cpus);
    let fixes = report.iter().filter_map(|line| line.split_once("fix: ")?.1.split('#').next());
    fixes.map(|fix| fix.trim().to_owned()).collect()
}

#[test]
fn tuned_server_is_checked_completely_and_gets_no_warning() {
    let cpus: Vec<_> = (0..32).collect();
    let report = inspect(&Tree::two_sockets(), &cpus, &cpus).join("\n");
    assert!(!report.contains("WARN") && !report.contains("not checked"), "{report}");
    let parts = ["16 physical cores on 2 NUMA nodes", "nvme0n1 on CPU 0-31", "nvme1n1 on CPU 0-31"];
    assert_contains_all(&report, &parts);
}

#[test]
fn each_bad_setting_adds_its_fix() {
    let tree = Tree::two_sockets();
    let settings = [
        ("proc/swaps", SWAPS, "swapoff -a"),
        ("proc/sys/kernel/numa_balancing", "1", "sysctl -w kernel.numa_balancing=0"),
        ("sys/devices/system/cpu/cpu9/cpufreq/scaling_governor", "powersave", "echo performance"),
        (HUGE_PAGES, "always madvise [never]", "echo madvise"),
        (&format!("{CLOCK}/current_clocksource"), "hpet", "echo tsc"),
        ("sys/block/nvme0n1/queue/scheduler", "none [bfq]", "echo none > /sys/block/nvme0n1/"),
        ("sys/block/nvme0n1/queue/write_cache", "write back", "nvme set-feature /dev/nvme0n1"),
        ("sys/block/nvme1n1/queue/fua", "1", "echo 'write back' > /sys/block/nvme1n1/"),
    ];
    for (count, (path, value, fix)) in (1..).zip(settings) {
        tree.write(path, value);
        let fixes = list_fixes(&tree);
        assert!(fixes.len() == count && fixes.iter().any(|it| it.starts_with(fix)), "{fixes:?}");
    }
}

#[test]
fn each_bad_mount_has_its_fix() {
    let tree = Tree::two_sockets();
    for (mount, fix) in [
        ("rw,noatime - ext4 x rw,nobarrier", "mount -o remount,barrier '/my data'"),
        ("rw,noatime - xfs x rw,sync", "mount -o remount,async '/my data'"),
        ("rw - xfs x rw", "mount -o remount,noatime '/my data'"),
        (
            "rw,relatime - ext4 x data=journal",
            "umount '/my data' && mount -o data=ordered '/my data'",
        ),
        ("rw,relatime - tmpfs x rw", "findmnt -t ext4,xfs"),
    ] {
        tree.mount(mount);
        assert_eq!(list_fixes(&tree), [fix]);
    }
}

#[test]
fn disk_that_forgets_its_syncs_is_volatile() {
    let tree = Tree::two_sockets();
    let find_cause = || tree.read().find_volatility();
    for mount in ["rw - tmpfs x rw", "rw - ext4 x rw,nobarrier", "rw - overlay x rw,volatile"] {
        tree.mount(mount);
        assert!(find_cause().is_some(), "{mount}");
    }
    tree.mount("rw - ext4 x rw");
    assert_eq!(find_cause(), None);
    tree.write("sys/block/nvme1n1/queue/fua", "1");
    assert!(find_cause().unwrap().contains("write cache of nvme1n1"));
}

#[test]
fn volatile_disk_is_found_below_other_file_systems() {
    let tree = Tree::two_sockets();
    let memory = tree.0.path().canonicalize().unwrap().join("memory");
    let memory = memory.to_str().unwrap();
    tree.write("memory/image", "");
    tree.write("sys/dev/block/7:0/loop/backing_file", &format!("{memory}/image"));
    let find_cause = |lower: &str, upper: &str| {
        let mounts = format!("1 0 8:1 / / rw - ext4 x rw\n2 1 0:2 / {memory} rw - {lower} x rw");
        tree.write("proc/self/mountinfo", &format!("{mounts}\n{upper}"));
        tree.read().find_volatility()
    };
    for upper in [
        &format!("3 1 0:3 / /my\\040data rw - overlay x rw,upperdir={memory}"),
        &format!("3 1 0:3 / /my\\040data rw - fuse {memory} rw"),
        "3 1 7:0 / /my\\040data rw - ext4 /dev/loop0 rw",
    ] {
        assert_eq!(find_cause("tmpfs", upper), Some(format!("{memory} is a tmpfs")), "{upper}");
        assert_eq!(find_cause("xfs", upper), None, "{upper}");
    }
    let covered =
        "3 1 0:3 / /my\\040data/coronet rw - xfs x rw\n4 1 0:4 / /my\\040data rw - tmpfs x rw";
    assert_eq!(find_cause("xfs", covered).unwrap(), "/my data is a tmpfs");
}

#[test]
fn node_starts_on_a_tmpfs_only_on_request() {
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let data_dir = dir.path().to_str().unwrap();
    let [clients, http] = find_free_addresses();
    let mut node = Command::new("timeout");
    node.arg("60").arg(locate_coronetd()).args(["--data-dir", data_dir, "--listen", &clients]);
    node.args(["--cores", "1"]).env("CORONET_LISTEN_HTTP", http);
    for command in [&mut node, &mut build_doctor(&["--data-dir", data_dir])] {
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(75) && text.contains("is a tmpfs"), "{text}");
    }
    // The next check that fails ends the start.
    let _taken = std::net::TcpListener::bind(&clients).unwrap();
    let output = node.env("CORONET_WRITE_ALLOW_VOLATILE_DISK", "true").output().unwrap();
    assert!(!String::from_utf8_lossy(&output.stderr).contains("is a tmpfs"), "{output:?}");
}

#[test]
fn printed_commands_mend_a_cloud_machine() {
    let tree = Tree::small_cloud();
    let report = inspect(&tree, &[0, 1, 2, 3], &[0, 1]).join("\n");
    assert!(report.contains("echo 2 > /proc/irq/30/smp_affinity_list"), "{report}");
    let (writes, others): (Vec<_>, Vec<_>) =
        list_fixes(&tree).into_iter().partition(|it| it.starts_with("echo"));
    assert_eq!((writes.len(), others.len()), (4, 3), "{writes:?} {others:?}");
    for command in writes.iter().flat_map(|line| line.split("; ")) {
        let (value, path) = command.strip_prefix("echo ").unwrap().split_once(" > /").unwrap();
        tree.write(path, value);
    }
    assert_eq!(list_fixes(&tree), others);
}

#[test]
fn quota_below_the_cores_is_a_warning_in_both_versions_of_cgroups() {
    for (membership, files) in [
        ("0::/pod/app", &[("pod/cpu.max", "150000 100000"), ("pod/app/cpu.max", "max 100000")][..]),
        (
            "3:cpu,cpuacct:/pod",
            &[("cpu/pod/cpu.cfs_quota_us", "1500"), ("cpu/pod/cpu.cfs_period_us", "1000")],
        ),
    ] {
        let tree = Tree::container();
        tree.write("proc/self/cgroup", membership);
        files.iter().for_each(|(path, text)| tree.write(&format!("sys/fs/cgroup/{path}"), text));
        assert!(
            inspect(&tree, &[4, 5], &[4, 5]).concat().contains("WARN  CPU quota      1.5 CPUs")
        );
        assert!(inspect(&tree, &[4, 5], &[4]).concat().contains("ok    CPU quota"));
    }
}

#[test]
fn only_a_real_disk_is_believed_to_rotate() {
    let tree = Tree::two_sockets();
    tree.write("sys/block/nvme0n1/queue/rotational", "1");
    tree.write("sys/block/nvme0n1/queue/scheduler", "none [bfq]");
    assert_eq!(list_fixes(&tree), [""; 0]);
    tree.write("sys/block/nvme0n1/device/model", "Virtual Disk");
    assert_eq!(list_fixes(&tree), ["echo none > /sys/block/nvme0n1/queue/scheduler"]);
}

#[test]
fn container_is_told_what_it_cannot_see() {
    let tree = Tree::container();
    assert_eq!(list_fixes(&tree), ["findmnt -t ext4,xfs"]);
    let report = inspect(&tree, &[4, 5], &[4, 5]).join("\n");
    assert_eq!(report.matches("not checked").count(), 4, "{report}");
    assert!(report.contains("CPUAffinity=0-5"), "{report}");
}

#[test]
fn scarcest_resource_limits_the_writes() {
    for (cores, written_bytes, random_reads, mbits, expected) in [
        (64, 1e8, 1e6, None, "4400/s by the disk's bandwidth"),
        (64, 1e10, 3e3, None, "3000/s by the disk's random reads"),
        (64, 1e10, 1e6, Some(1000), "35000/s by the network"),
        (1, 1e10, 1e6, Some(1000), "/s by the CPUs"),
    ] {
        let (sync_p50, sync_p99) = Default::default();
        let disk = DiskSpeed { written_bytes, read_bytes: 1e10, random_reads, sync_p50, sync_p99 };
        let [writes, _, cached] =
            estimate_rates(&disk, f64::from(cores), mbits).unwrap().map(|it| it.to_string());
        assert!(writes.split(", then").next().unwrap().ends_with(expected), "{writes}");
        assert!(!cached.contains("disk"), "{cached}");
    }
}

fn build_doctor(args: &[&str]) -> Command {
    let mut command = build_command("127.0.0.1:1", &["doctor", "--listen", "127.0.0.1:0"]);
    command.args(args);
    command
}

#[test]
fn checked_cores_are_those_of_the_layout() {
    for args in [&[][..], &["--cores", "1"]] {
        let report = expect_exit(&mut build_doctor(args), 0, "");
        let number_after = |name| report.split_once(name).unwrap().1.split_whitespace().next();
        assert_eq!(number_after("ok    cores"), number_after("as standalone"), "{report}");
    }
}

#[test]
fn measurement_leaves_nothing_behind_even_after_ctrl_c() {
    let scratch = tempfile::tempdir().unwrap();
    let mut short = build_doctor(&["--measure-disk", "100ms", "--data-dir", "new/data"]);
    let report = expect_exit(short.current_dir(&scratch), 0, "");
    assert_eq!(report.matches("/s by the disk").count(), 2, "{report}");
    assert!(report.contains("WARN  data directory new/data does not exist"), "{report}");

    let mut long = build_doctor(&["--measure-disk"]);
    let mut child = long.env("TMPDIR", scratch.path()).stdout(Stdio::null()).spawn().unwrap();
    let descriptors = format!("/proc/{}/fd", child.id());
    let is_large = |fd: fs::DirEntry| fs::metadata(fd.path()).is_ok_and(|it| it.len() >= 32 << 20);
    while !fs::read_dir(&descriptors).unwrap().flatten().any(is_large) {
        assert_eq!(child.try_wait().unwrap(), None);
        std::thread::sleep(Duration::from_millis(10));
    }
    crate::press_ctrl_c(&child);
    assert!(!child.wait().unwrap().success());
    assert_eq!(fs::read_dir(&scratch).unwrap().count(), 0);
}
