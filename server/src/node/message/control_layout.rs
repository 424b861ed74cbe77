//! The control cores of a node: their addresses, and which of them coordinates a partition.

use coronet_ring::{CoreId, PartitionId};

/// An RPC id has 4 bits for its control core.
pub const MAX_CONTROL_CORES: u8 = 16;
/// Position of the control core's 4 bits in an RPC id, above the ranges of ids that the data cores
/// use.
const RPC_ID_SHIFT: u32 = 59;

/// One of the control cores of a node, counted from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ControlId(pub u8);

impl ControlId {
    /// Also runs gossip, the topology log and all background and admin jobs.
    pub const PRIMARY: ControlId = ControlId(0);

    /// The control core that waits for the response to an RPC.
    pub(in crate::node) fn of_rpc(rpc_id: u64) -> Self {
        ControlId((rpc_id >> RPC_ID_SHIFT) as u8 % MAX_CONTROL_CORES)
    }

    /// Marks an RPC id, so that data cores send its responses to this control core.
    pub(in crate::node) fn tag_rpc_id(self, rpc_id: u64) -> u64 {
        u64::from(self.0) << RPC_ID_SHIFT | rpc_id
    }
}

#[derive(Debug, Clone, Copy)]
pub(in crate::node) struct ControlLayout {
    pub data_cores: u16,
    pub control_cores: u8,
    /// A power of two.
    pub partitions: u32,
}

impl ControlLayout {
    /// Control cores are numbered after the data cores, even if they share their executors.
    pub fn address_of(self, control: ControlId) -> CoreId {
        CoreId(self.data_cores + u16::from(control.0))
    }

    /// `None` for the address of a data core.
    pub fn find_control_core(self, address: CoreId) -> Option<ControlId> {
        u8::try_from(address.0.checked_sub(self.data_cores)?).ok().map(ControlId)
    }

    pub fn describe_core(self, address: CoreId) -> String {
        match self.find_control_core(address) {
            Some(control) => format!("control core {}", control.0),
            None => address.to_string(),
        }
    }

    pub fn secondary_addresses(self) -> impl Iterator<Item = CoreId> {
        (1..self.control_cores).map(move |index| self.address_of(ControlId(index)))
    }

    /// Divides the partitions as the data cores do: with equally many cores of both kinds, each
    /// data core works with one control core. Listings are spread by the data core that sends them.
    pub fn choose_control_core(self, partition: PartitionId, sender: CoreId) -> ControlId {
        let count = u32::from(self.control_cores);
        let index = match partition {
            PartitionId::NONE => u32::from(sender.0) % count,
            _ => ((u32::from(partition.0) + 1) * count - 1) >> self.partitions.trailing_zeros(),
        };
        ControlId(index as u8) // below the count
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::PartitionMap;

    use super::*;
    use crate::node::Operation;

    #[test]
    fn equally_many_control_and_data_cores_have_the_same_partitions() {
        for control_cores in 1..=MAX_CONTROL_CORES {
            let data_cores = u16::from(control_cores);
            let layout = ControlLayout { data_cores, control_cores, partitions: 64 };
            let map = PartitionMap::new(64, data_cores).unwrap();
            for partition in (0..64).map(PartitionId) {
                let control = layout.choose_control_core(partition, CoreId(0));
                assert_eq!(CoreId(control.0.into()), map.core_of(partition));
            }
        }
    }

    #[test]
    fn rpc_id_of_the_last_data_core_names_its_control_core() {
        let rpc_id = Operation::first_rpc_id(CoreId(255));
        for control in (0..MAX_CONTROL_CORES).map(ControlId) {
            assert_eq!(ControlId::of_rpc(control.tag_rpc_id(rpc_id)), control);
        }
    }
}
