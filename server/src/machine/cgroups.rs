//! The control groups of this process, of version 1 and 2.

use std::path::{Path, PathBuf};

use super::read_value;

/// The directories of its groups for a controller, and of their ancestors.
pub(crate) fn list_groups(proc: &Path, cgroups: &Path, controller: &str) -> Vec<PathBuf> {
    let memberships = read_value(proc.join("self/cgroup"));
    // A line is `0::/GROUP` in version 2, and `N:CONTROLLERS:/GROUP` in version 1.
    let groups = memberships.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let is_version_1 = controllers.split(',').any(|name| name == controller);
        let root = if is_version_1 { cgroups.join(controller) } else { cgroups.to_owned() };
        (is_version_1 || controllers.is_empty())
            .then(|| Path::new(group).ancestors().map(move |group| root.join(group)))
    });
    groups.flatten().collect()
}

/// The lowest quota in CPUs, which may be a fraction. `root` contains `sys` and `proc`.
pub fn read_cpu_quota(root: &Path) -> Option<f64> {
    let groups = list_groups(&root.join("proc"), &root.join("sys/fs/cgroup"), "cpu");
    let quotas = groups.iter().filter_map(|dir| {
        let files = ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"];
        let text = files.map(|file| read_value(dir.join(file))).join(" ");
        // Without a quota, the first word is `max` or -1.
        let mut numbers = text.split_whitespace().map(|word| word.parse::<u32>().ok());
        Some(f64::from(numbers.next()??) / f64::from(numbers.next()??))
    });
    quotas.min_by(f64::total_cmp)
}
