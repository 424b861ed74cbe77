//! Chooses the CPUs for given numbers of cores.

use std::collections::{BTreeMap, BTreeSet};

use super::{Device, Machine};

/// A new node leaves at most 1/8 of its CPUs to interrupts.
const CPUS_PER_RESERVED_CPU: usize = 8;
/// Interrupts on more than 1/4 of the CPUs count as spread: they burden no core in particular.
const CPUS_PER_INTERRUPT_CPU: usize = 4;

impl Machine {
    pub fn has_concentrated_interrupts(&self, device: &Device) -> bool {
        let most = (self.cpus.len() / CPUS_PER_INTERRUPT_CPU).max(1);
        self.cpus.len() > 1 && (1..=most).contains(&device.list_interrupt_cpus().len())
    }

    fn list_interrupt_cpus(&self) -> BTreeSet<usize> {
        let devices = self.disks.iter().chain(&self.cards);
        let devices = devices.filter(|device| self.has_concentrated_interrupts(device));
        devices.flat_map(Device::list_interrupt_cpus).collect()
    }

    /// How many of the `available` CPUs a new node leaves to interrupts.
    pub(crate) fn count_reserved_cpus(&self, available: &[usize]) -> usize {
        let count = self.list_interrupt_cpus().iter().filter(|id| available.contains(id)).count();
        if count * CPUS_PER_RESERVED_CPU <= available.len() { count } else { 0 }
    }

    /// Sorts the best CPUs for cores to the front. Under a CPU quota the machine is shared, so its
    /// isolated CPUs probably belong to another program.
    pub(crate) fn rank_cpus(&self, cpus: &mut [usize], has_quota: bool) {
        let interrupted = self.list_interrupt_cpus();
        // Interrupts occupy their physical core as a first hyperthread would.
        cpus.sort_by_key(|id| (!interrupted.contains(id), *id));
        let mut threads = BTreeMap::new();
        let mut ranks = BTreeMap::new();
        for &id in &*cpus {
            let cpu = self.cpu(id);
            let thread = *threads.entry(cpu.physical).and_modify(|seen| *seen += 1).or_insert(0);
            let is_far = !self.is_near(id, &self.disks);
            let is_second_choice = cpu.is_isolated == has_quota;
            ranks.insert(id, (interrupted.contains(&id), is_second_choice, thread, is_far, id));
        }
        cpus.sort_by_key(|id| ranks[id]);
    }

    /// Returns the CPUs of the data cores and of `control` control cores, each ascending. Control
    /// cores get whole physical cores near the network card.
    pub(crate) fn split_cpus(&self, mut cpus: Vec<usize>, control: usize) -> [Vec<usize>; 2] {
        cpus.sort_by_key(|id| (self.is_near(*id, &self.cards), self.cpu(*id).physical, *id));
        let mut control = cpus.split_off(cpus.len().saturating_sub(control));
        cpus.sort_unstable();
        control.sort_unstable();
        [cpus, control]
    }

    fn is_near(&self, id: usize, devices: &[Device]) -> bool {
        devices.iter().any(|device| device.numa_node == Some(self.cpu(id).numa_node))
    }
}
