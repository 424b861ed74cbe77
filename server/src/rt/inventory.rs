//! Names the hardware of the node for its status.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;

use coronet_net::report::MachineStatus;

use crate::config::memory::read_memory_limit;

static INVENTORY: OnceLock<MachineStatus> = OnceLock::new();

/// Runs before the cores start, because a driver can take milliseconds to answer.
pub(crate) fn take_inventory(data_dir: &Path) {
    let device = data_dir.metadata().map_or(0, |metadata| metadata.dev());
    let device = format!("{}:{}", libc::major(device), libc::minor(device));
    INVENTORY.get_or_init(|| read_machine(Path::new("/"), &device));
}

pub(super) fn get_inventory() -> Option<MachineStatus> {
    INVENTORY.get().cloned()
}

fn read_machine(root: &Path, device: &str) -> MachineStatus {
    let read = |path: &Path| Some(fs::read_to_string(path).ok()?.trim().to_owned());
    let read_proc = |name| read(&root.join("proc").join(name)).unwrap_or_default();
    let cpuinfo = read_proc("cpuinfo");
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let block = root.join("sys/dev/block").join(device);
    let block = block.canonicalize().unwrap_or(block);
    let name = block.file_name().unwrap_or_default().to_string_lossy();
    // The directory of a partition is inside that of its disk.
    let disk_model = block.ancestors().take(2).find_map(|dir| read(&dir.join("device/model")));
    let links = fs::read_dir(root.join("sys/class/net")).into_iter().flatten().flatten();
    let links = links.map(|link| link.path()).filter(|link| link.join("device").exists());
    MachineStatus {
        boot_id: read_proc("sys/kernel/random/boot_id"),
        processor: model.map_or(std::env::consts::ARCH, |(_, model)| model).to_owned(),
        cpus: cpuinfo.lines().filter(|line| line.starts_with("processor")).count(),
        memory_bytes: read_memory_limit(),
        kernel: read_proc("sys/kernel/osrelease"),
        disk: disk_model.map_or(name.to_string(), |model| format!("{name} ({model})")),
        free_bytes: None,
        network_mbits: links.filter_map(|link| read(&link.join("speed"))?.parse().ok()).max(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_has_the_model_of_its_disk_and_virtual_links_do_not_count() {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("proc/cpuinfo", "processor\t: 0\nmodel name\t: EPYC 9354\n\nprocessor\t: 1\n"),
            ("sys/devices/nvme0n1/device/model", "PM9A3   \n"),
            ("sys/devices/nvme0n1/nvme0n1p2/partition", "2\n"),
            ("sys/class/net/eth0/device/vendor", ""),
            ("sys/class/net/eth0/speed", "1000\n"),
            ("sys/class/net/eth1/device/vendor", ""),
            ("sys/class/net/eth1/speed", "-1\n"),
            ("sys/class/net/veth0/speed", "10000\n"),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let blocks = root.path().join("sys/dev/block");
        fs::create_dir_all(&blocks).unwrap();
        std::os::unix::fs::symlink("../../devices/nvme0n1/nvme0n1p2", blocks.join("259:2"))
            .unwrap();
        let machine = read_machine(root.path(), "259:2");
        assert_eq!((machine.cpus, machine.processor.as_str()), (2, "EPYC 9354"));
        assert_eq!(machine.disk, "nvme0n1p2 (PM9A3)");
        assert_eq!(machine.network_mbits, Some(1000));
        assert_eq!(read_machine(root.path(), "0:31").disk, "0:31");
    }
}
