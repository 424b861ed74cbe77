//! The memory that this process may use, under cgroups of version 1 and 2.

use std::fs;
use std::path::Path;

use crate::machine::cgroups::list_groups;

/// Size of the machine's memory that is assumed if `/proc/meminfo` cannot be read.
const FALLBACK_MEMORY_BYTES: u64 = 2 << 30;

/// The lower of the machine's memory and the cgroup limits, in bytes.
pub(crate) fn read_memory_limit() -> u64 {
    read_available_memory(Path::new("/proc"), Path::new("/sys/fs/cgroup"))
}

/// The machine's memory or the lowest limit of the process's cgroup and its ancestors, bytes.
fn read_available_memory(proc: &Path, cgroups: &Path) -> u64 {
    let read_file = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let machine =
        parse_mem_total(&read_file(&proc.join("meminfo"))).unwrap_or(FALLBACK_MEMORY_BYTES);
    // Above `memory.high` the kernel throttles the process.
    let files = ["memory.max", "memory.high", "memory.limit_in_bytes"];
    let groups = list_groups(proc, cgroups, "memory");
    let limits = groups.iter().flat_map(|dir| files.map(|file| dir.join(file)));
    // A group without a limit has the text `max` (version 2) or a huge number (version 1).
    limits.filter_map(|file| read_file(&file).trim().parse::<u64>().ok()).fold(machine, u64::min)
}

/// `MemTotal`, bytes.
fn parse_mem_total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn lowest_memory_limit_applies() {
        let dir = tempfile::tempdir().unwrap();
        let proc = dir.path().join("proc");
        let cgroups = dir.path().join("cgroups");
        fs::create_dir_all(proc.join("self")).unwrap();
        fs::create_dir_all(cgroups.join("a/b")).unwrap();
        assert_eq!(read_available_memory(&proc, &cgroups), FALLBACK_MEMORY_BYTES);
        fs::write(proc.join("meminfo"), "MemTotal:       16777216 kB\nMemFree: 1 kB\n").unwrap();
        fs::write(proc.join("self/cgroup"), "1:cpu:/x\n0::/a/b\n").unwrap();
        fs::write(cgroups.join("a/b/memory.max"), "max\n").unwrap();
        assert_eq!(read_available_memory(&proc, &cgroups), 16 * GIB);
        fs::write(cgroups.join("a/memory.max"), format!("{}\n", 4 * GIB)).unwrap();
        assert_eq!(read_available_memory(&proc, &cgroups), 4 * GIB);
        fs::write(cgroups.join("a/b/memory.high"), format!("{GIB}\n")).unwrap();
        assert_eq!(read_available_memory(&proc, &cgroups), GIB);
    }

    /// In a container, the path of the group is that of the host, and only its limit is visible.
    #[test]
    fn limit_of_a_version_1_container_applies() {
        let dir = tempfile::tempdir().unwrap();
        let proc = dir.path().join("proc");
        let cgroups = dir.path().join("cgroups");
        fs::create_dir_all(proc.join("self")).unwrap();
        fs::create_dir_all(cgroups.join("memory")).unwrap();
        fs::write(proc.join("meminfo"), "MemTotal:       16777216 kB\n").unwrap();
        fs::write(proc.join("self/cgroup"), "5:cpu:/docker/x\n4:memory:/docker/x\n0::/\n").unwrap();
        let limit = cgroups.join("memory/memory.limit_in_bytes");
        fs::write(&limit, "9223372036854771712\n").unwrap();
        assert_eq!(read_available_memory(&proc, &cgroups), 16 * GIB);
        fs::write(&limit, format!("{GIB}\n")).unwrap();
        assert_eq!(read_available_memory(&proc, &cgroups), GIB);
    }
}
