//! Trees of `/sys` and `/proc` for three machines.

use std::fs;
use std::path::{Path, PathBuf};

use coronet_server::machine::Machine;

const CPUS: &str = "sys/devices/system/cpu";
pub const CLOCK: &str = "sys/devices/system/clocksource/clocksource0";
pub const HUGE_PAGES: &str = "sys/kernel/mm/transparent_hugepage/enabled";
pub const SWAPS: &str = "Filename\tType\tSize\tUsed\tPriority\n/swap.img   file\t8388604\t0\t-2";

pub struct Tree(pub tempfile::TempDir);

impl Tree {
    /// 32 CPUs, tuned. CPUs N and N + 16 share a physical core. NUMA node 0 has 0-7 and the fast
    /// card; node 1 has 8-15 and two NVMe disks below RAID and LUKS, one of them with multipath.
    pub fn two_sockets() -> Tree {
        let tree = Tree::with_cpus(32, |cpu| format!("{},{}", cpu % 16, cpu % 16 + 16));
        tree.write("sys/devices/system/node/node0/cpulist", "0-7,16-23");
        tree.write("sys/devices/system/node/node1/cpulist", "8-15,24-31");
        for cpu in 0..32 {
            tree.write(&format!("{CPUS}/cpu{cpu}/cpufreq/scaling_governor"), "performance");
        }
        tree.add_pci("a", 1, 100, 0..32);
        tree.add_pci("b", 1, 200, 0..32);
        tree.add_disk("pci/a/nvme/nvme0", "nvme0n1", "write through", "[none] mq-deadline");
        tree.add_disk("virtual/nvme-subsys1", "nvme1n1", "write through", "none");
        tree.link("sys/devices/virtual/nvme-subsys1/nvme1", "sys/devices/pci/b/nvme/nvme1");
        tree.write("sys/block/nvme0n1/nvme0n1p1/partition", "1");
        tree.link("sys/devices/virtual/md0/slaves/nvme0n1p1", "sys/block/nvme0n1/nvme0n1p1");
        tree.link("sys/devices/virtual/md0/slaves/nvme1n1", "sys/block/nvme1n1");
        tree.link("sys/devices/virtual/dm-0/slaves/md0", "sys/devices/virtual/md0");
        tree.link("sys/dev/block/253:0", "sys/devices/virtual/dm-0");
        tree.mount("rw,noatime shared:1 - xfs /dev/mapper/data rw,inode64");
        tree.add_pci("eth0", 0, 300, 0..16);
        tree.add_card("eth0", "25000");
        tree.write("sys/devices/pci/eth0/msi_irqs/299", "msix");
        tree.write("proc/irq/299/effective_affinity_list", "9");
        fs::create_dir(tree.prepare("proc/irq/299/mlx5_async0")).unwrap();
        tree.add_pci("eno1", 1, 400, [5]);
        tree.add_card("eno1", "1000");
        tree
    }

    /// 4 CPUs, as installed. Neighbors share a physical core, and CPU 0 gets all interrupts.
    pub fn small_cloud() -> Tree {
        let tree = Tree::with_cpus(4, |cpu| format!("{}-{}", cpu & !1, cpu | 1));
        tree.add_pci("a", -1, 30, [0]);
        tree.add_disk("pci/a/virtio1/block", "vda", "write back", "none [mq-deadline]");
        tree.link("sys/dev/block/253:0", "sys/block/vda");
        tree.mount("rw,relatime - ext4 /dev/root rw,discard");
        tree.add_pci("eth0", -1, 40, [0, 0]);
        tree.add_card("eth0", "-1");
        tree.write("proc/swaps", SWAPS);
        tree.write(HUGE_PAGES, "[always] madvise never");
        tree.write(&format!("{CLOCK}/current_clocksource"), "xen");
        tree
    }

    /// Sees the 16 CPUs and the swap of its host, which isolates 0-3, but no device.
    pub fn container() -> Tree {
        let tree = Tree::with_cpus(16, |cpu| format!("{}-{}", cpu & !1, cpu | 1));
        tree.write("sys/devices/system/cpu/isolated", "0-3");
        tree.write("proc/self/mountinfo", "9 8 0:52 / / rw,relatime - overlay overlay rw");
        tree.write("sys/class/net/eth0/speed", "10000");
        tree.write("proc/swaps", SWAPS);
        tree.write("sys/fs/cgroup/memory.swap.max", "0");
        tree
    }

    pub fn read(&self) -> Machine {
        Machine::read(self.0.path(), Some(Path::new("/my data/coronet")))
    }

    pub fn write(&self, path: &str, text: &str) {
        fs::write(self.prepare(path), format!("{text}\n")).unwrap();
    }

    pub fn mount(&self, how: &str) {
        let others =
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n3 1 0:9 / /my\\040data/cor rw - tmpfs x rw";
        self.write("proc/self/mountinfo", &format!("2 1 253:0 / /my\\040data {how}\n{others}"));
    }

    pub fn add_pci(
        &self,
        name: &str,
        node: i32,
        first_irq: usize,
        cpus: impl IntoIterator<Item = usize>,
    ) {
        self.write(&format!("sys/devices/pci/{name}/numa_node"), &node.to_string());
        for (irq, cpu) in (first_irq..).zip(cpus) {
            self.write(&format!("sys/devices/pci/{name}/msi_irqs/{irq}"), "msix");
            self.write(&format!("proc/irq/{irq}/smp_affinity_list"), &cpu.to_string());
            fs::create_dir_all(self.prepare(&format!("proc/irq/{irq}/queue"))).unwrap();
        }
    }

    fn with_cpus(count: usize, threads: impl Fn(usize) -> String) -> Tree {
        let tree = Tree(tempfile::tempdir().unwrap());
        tree.write("sys/devices/system/cpu/online", &format!("0-{}", count - 1));
        for cpu in 0..count {
            tree.write(&format!("{CPUS}/cpu{cpu}/topology/thread_siblings_list"), &threads(cpu));
        }
        tree.write("proc/swaps", SWAPS.lines().next().unwrap());
        tree.write(HUGE_PAGES, "always [madvise] never");
        tree.write(&format!("{CLOCK}/current_clocksource"), "tsc");
        tree.write(&format!("{CLOCK}/available_clocksource"), "xen tsc hpet ");
        tree
    }

    fn add_disk(&self, parent: &str, name: &str, cache: &str, scheduler: &str) {
        self.link(&format!("sys/block/{name}"), &format!("sys/devices/{parent}/{name}"));
        self.link(&format!("sys/block/{name}/device"), &format!("sys/devices/{parent}"));
        self.write(&format!("sys/block/{name}/queue/write_cache"), cache);
        self.write(&format!("sys/block/{name}/queue/scheduler"), scheduler);
    }

    fn add_card(&self, name: &str, speed: &str) {
        let dir = format!("sys/class/net/{name}");
        self.link(&dir, &format!("sys/devices/pci/{name}/net/{name}"));
        self.link(&format!("{dir}/device"), &format!("sys/devices/pci/{name}"));
        self.write(&format!("{dir}/speed"), speed);
    }

    fn link(&self, path: &str, dir: &str) {
        fs::create_dir_all(self.prepare(dir)).unwrap();
        std::os::unix::fs::symlink(self.prepare(dir), self.prepare(path)).unwrap();
    }

    fn prepare(&self, path: &str) -> PathBuf {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }
}
