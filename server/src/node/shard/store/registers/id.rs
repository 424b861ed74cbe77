//! The name of a register, and its key in the tree.

use coronet_ring::leaves::LEAVES;
use coronet_ring::{KeyspaceId, PartitionId, Subpartition};
use smallvec::SmallVec;

use crate::node::NodeEnv;
use crate::node::shard::store::keyspaces::{Keyspaces, OpenKeyspace};

/// With 100 writes that wait for their sync, one promise in 40 waits for the write of another leaf.
pub(super) const CHANGE_SLOTS: usize = 16 * LEAVES;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::node::shard) struct RegisterId {
    pub partition: PartitionId,
    pub keyspace: KeyspaceId,
    generation: u64,
    pub(super) leaf: u8,
}

impl RegisterId {
    pub fn new<E: NodeEnv>(keyspace: &OpenKeyspace<E>, partition: PartitionId, key: &[u8]) -> Self {
        Self::of_leaf(keyspace, Subpartition::of_key(partition, key))
    }

    pub fn of_leaf<E: NodeEnv>(keyspace: &OpenKeyspace<E>, leaf: Subpartition) -> Self {
        let (partition, leaf) = (leaf.partition, leaf.first_leaf());
        RegisterId { partition, keyspace: keyspace.id, generation: keyspace.generation, leaf }
    }

    pub fn is_dropped<E: NodeEnv>(self, keyspaces: &Keyspaces<E>) -> bool {
        keyspaces.is_dropped(self.keyspace)
            || keyspaces.get(self.keyspace).is_some_and(|it| it.generation > self.generation)
    }

    /// The first register of the partition, and the place of this one.
    pub fn split_leaf(self) -> (Self, usize) {
        (self.with_leaf(0), self.leaf.into())
    }

    pub(super) fn with_leaf(self, leaf: u8) -> Self {
        RegisterId { leaf, ..self }
    }

    pub fn to_slot(self) -> usize {
        to_change_slot(self.partition, self.leaf)
    }

    pub(super) fn encode_note(self, name: u64) -> SmallVec<u8, 23> {
        self.encode().into_iter().chain(name.to_be_bytes()).collect()
    }

    pub(super) fn encode(self) -> [u8; 15] {
        let mut key = [self.leaf; 15];
        key[..2].copy_from_slice(&self.partition.0.to_be_bytes());
        key[2..6].copy_from_slice(&self.keyspace.0.to_be_bytes());
        key[6..14].copy_from_slice(&self.generation.to_be_bytes());
        key
    }

    pub(super) fn decode(key: &[u8]) -> Option<Self> {
        let mut reader = coronet_ring::bytes::Reader::new(key);
        Some(RegisterId {
            partition: PartitionId(u16::from_be_bytes(reader.array()?)),
            keyspace: KeyspaceId(u32::from_be_bytes(reader.array()?)),
            generation: u64::from_be_bytes(reader.array()?),
            leaf: reader.u8()?,
        })
    }
}

#[inline]
pub(super) fn to_change_slot(partition: PartitionId, leaf: u8) -> usize {
    (usize::from(partition.0) * LEAVES + usize::from(leaf)) % CHANGE_SLOTS
}

#[cfg(test)]
mod tests {
    use super::super::REGISTERS;
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn key_has_fixed_bytes() {
        let id = RegisterId {
            partition: PartitionId(1),
            keyspace: KeyspaceId(2),
            generation: 3,
            leaf: 4,
        };
        assert_eq!(RegisterId::decode(&pin_bytes("register.key", &id.encode())), Some(id));
        pin_bytes("register.keyspace", &REGISTERS.0.to_le_bytes());
    }
}
