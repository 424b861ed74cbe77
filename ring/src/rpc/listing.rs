//! The pages of keys that replicas list: for clients, and for anti-entropy.

pub use coronet_model::hash::hash_object;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use crate::PartitionId;

/// The `limit` of a [listing](crate::rpc::Call::List).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkLimit {
    /// Most keys of the response.
    pub keys: u16,
    /// The replica begins another partition while it has fewer keys than this.
    pub lookahead: u16,
}

/// The next keys of one partition on one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionKeys {
    pub entries: Vec<KeySummary>,
    /// Includes the last matching key of the partition.
    pub is_complete: bool,
}

impl PartitionKeys {
    pub const EMPTY: PartitionKeys = PartitionKeys { entries: Vec::new(), is_complete: true };
}

/// Consecutive partitions, of which only the last can have keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Section {
    pub partitions: RangeInclusive<u16>,
    pub keys: PartitionKeys,
}

/// One response of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    pub requested: PartitionKeys,
    /// Ascending. Nothing follows a partition that is not complete.
    pub ahead: Vec<Section>,
}

impl Chunk {
    pub fn add_partition(&mut self, PartitionId(partition): PartitionId, keys: PartitionKeys) {
        let can_extend = |last: &mut Section| {
            last.keys.entries.is_empty() && last.partitions.end() + 1 == partition
        };
        let first = self.ahead.pop_if(can_extend).map_or(partition, |it| *it.partitions.start());
        self.ahead.push(Section { partitions: first..=partition, keys });
    }

    pub fn list_entries(&self) -> impl Iterator<Item = &KeySummary> {
        self.requested.entries.iter().chain(self.ahead.iter().flat_map(|it| &it.keys.entries))
    }

    pub fn count_keys(&self) -> usize {
        self.list_entries().count()
    }

    pub fn last_keys(&mut self) -> &mut PartitionKeys {
        self.ahead.last_mut().map_or(&mut self.requested, |last| &mut last.keys)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySummary {
    pub key: Vec<u8>,
    /// The encoded object with value lengths in place of the values, see
    /// [`summarize`](crate::causality::resolve::summarize).
    pub object: Vec<u8>,
}

/// A key, as anti-entropy compares it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyDigest {
    pub key: Vec<u8>,
    /// See [`compute_digest`](crate::leaves::compute_digest).
    pub digest: u64,
    /// Size of the encoded object.
    pub bytes: u32,
}

/// The keys that the sender of a listing has, from the position of the listing up to a bound.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KnownKeys {
    /// Inclusive; the page ends there. `None`: the end of the partition.
    pub until: Option<Vec<u8>>,
    pub hashes: BTreeSet<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyObject {
    pub key: Vec<u8>,
    pub object: Vec<u8>,
}

/// One page of the keys of a partition, ascending.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LeafKeysPage {
    pub entries: Vec<KeyDigest>,
    /// Objects of keys that are not [known](KnownKeys); these keys have no entry.
    pub objects: Vec<KeyObject>,
    /// The page covers all keys up to this one; `None`: the rest of the partition.
    pub next: Option<Vec<u8>>,
    /// Bytes that the replica has read for the page.
    pub read_bytes: u64,
}

impl LeafKeysPage {
    /// Approximate encoded size: the objects, and each key plus 16 bytes.
    pub fn bytes(&self) -> usize {
        let keys = self.entries.iter().map(|entry| &entry.key);
        let keys = keys.chain(self.objects.iter().map(|sent| &sent.key));
        keys.map(|key| key.len() + 16).sum::<usize>() + self.object_bytes()
    }

    pub fn object_bytes(&self) -> usize {
        self.objects.iter().map(|sent| sent.object.len()).sum()
    }
}
