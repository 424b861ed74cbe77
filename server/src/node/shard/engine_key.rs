//! Engine keys: the partition, big-endian, and the user key. So a partition is one range of keys.

use coronet_ring::{PartitionId, Subpartition};
use smallvec::SmallVec;

/// An engine key with the object that is stored under it.
#[derive(Clone, Copy)]
pub(super) struct StoredEntry<'a> {
    pub key: &'a [u8],
    pub stored: Option<&'a [u8]>,
}

#[inline(always)]
pub(super) fn write_engine_key(partition: PartitionId, key: &[u8], into: &mut Vec<u8>) {
    into.extend_from_slice(&partition.0.to_be_bytes());
    into.extend_from_slice(key);
}

/// Allocates only for a long key.
#[inline]
pub(super) fn build_engine_key(partition: PartitionId, key: &[u8]) -> SmallVec<u8, 128> {
    let mut engine_key = SmallVec::new();
    engine_key.extend(&partition.0.to_be_bytes());
    engine_key.extend(key);
    engine_key
}

/// The partition of an engine key; 0 for a bound of a range that is shorter than 2 bytes.
#[inline]
pub(super) fn to_partition(engine_key: &[u8]) -> PartitionId {
    PartitionId(engine_key.first_chunk().map_or(0, |bytes| u16::from_be_bytes(*bytes)))
}

/// The part of an engine key after the partition.
#[inline]
pub(super) fn to_user_key(engine_key: &[u8]) -> &[u8] {
    &engine_key[2..]
}

/// The leaf by which a placement table finds the replicas of an engine key.
pub(super) fn to_leaf(engine_key: &[u8]) -> Subpartition {
    Subpartition::of_key(to_partition(engine_key), to_user_key(engine_key))
}
