//! Lookahead: one response to a listing covers further partitions of the replica's data core.
//!
//! A replica that has listed the requested partition goes on with its next ones, and adds each as
//! it would answer a request for it. It names those that it adds, so it can leave out any, and the
//! coordinator infers nothing from silence.
//!
//! The messages are those of a single partition: the upper half of the limit asks for a lookahead,
//! and an entry with an empty key begins a [`Section`]. Both need cluster version 2.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use coronet_probe::{Bug, seeded};

use super::list::MAX_CHUNK_BYTES;
use super::message::{KeySummary, ReplicaResponse};
use crate::ids::{NodeId, PartitionId};

/// The `limit` of a [request](super::message::ReplicaRequest::List).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkLimit {
    /// Most keys of the response.
    pub keys: u16,
    /// The replica begins another partition while it has fewer keys than this.
    pub lookahead: u16,
}

impl ChunkLimit {
    pub fn encode(self) -> u32 {
        u32::from(self.lookahead) << 16 | u32::from(self.keys)
    }

    pub fn decode(limit: u32) -> Self {
        ChunkLimit { keys: limit as u16, lookahead: (limit >> 16) as u16 }
    }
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

    pub fn into_response(self) -> ReplicaResponse {
        let PartitionKeys { mut entries, is_complete: mut complete } = self.requested;
        for Section { partitions, keys } in self.ahead {
            let object = [partitions.start(), partitions.end()].map(|it| it.to_le_bytes()).concat();
            entries.push(KeySummary { key: Vec::new(), object });
            entries.extend(keys.entries);
            complete = keys.is_complete;
        }
        ReplicaResponse::Keys { entries, complete }
    }

    /// `None` for other responses, and for malformed ones.
    pub fn from_response(response: ReplicaResponse) -> Option<Chunk> {
        let ReplicaResponse::Keys { entries, complete } = response else { return None };
        let mut chunk = Chunk { requested: PartitionKeys::EMPTY, ahead: Vec::new() };
        for entry in entries {
            if entry.key.is_empty() {
                let (&[first, last], []) = entry.object.as_chunks() else { return None };
                let partitions = u16::from_le_bytes(first)..=u16::from_le_bytes(last);
                chunk.ahead.push(Section { partitions, keys: PartitionKeys::EMPTY });
            } else {
                chunk.last_keys().entries.push(entry);
            }
        }
        let last = chunk.last_keys();
        last.is_complete = complete;
        // Without a key to continue from, the coordinator would repeat its request forever.
        (complete || !last.entries.is_empty()).then_some(chunk)
    }

    fn last_keys(&mut self) -> &mut PartitionKeys {
        self.ahead.last_mut().map_or(&mut self.requested, |last| &mut last.keys)
    }
}

pub fn has_lookahead(response: &ReplicaResponse) -> bool {
    let ReplicaResponse::Keys { entries, .. } = response else { return false };
    entries.iter().any(|entry| entry.key.is_empty())
}

/// What a replica may still add to its chunk.
#[derive(Debug)]
pub struct ChunkRoom {
    limit: ChunkLimit,
    keys: u16,
    bytes: usize,
}

impl ChunkRoom {
    pub fn new(limit: ChunkLimit) -> Self {
        ChunkRoom { limit, keys: 0, bytes: 0 }
    }

    pub fn count_entry(&mut self, entry: &KeySummary) {
        self.keys = self.keys.saturating_add(1);
        self.bytes += entry.key.len() + entry.object.len();
    }

    pub fn can_add_key(&self) -> bool {
        self.keys < self.limit.keys && self.bytes < MAX_CHUNK_BYTES
    }

    pub fn can_add_partition(&self) -> bool {
        self.can_add_key() && self.keys < self.limit.lookahead
    }
}

/// The sections that a coordinator has not reached yet: at most those of one chunk per node.
#[derive(Debug, Clone, Default)]
pub(super) struct Lookaheads(BTreeMap<NodeId, VecDeque<Section>>);

impl Lookaheads {
    pub(super) fn has_sections(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|sections| !sections.is_empty())
    }

    pub(super) fn store_sections(&mut self, node: NodeId, sections: Vec<Section>) {
        if !sections.is_empty() {
            self.0.insert(node, sections.into());
        }
    }

    /// The first keys of a partition, if the node has sent them. Drops those of earlier partitions.
    pub(super) fn take_keys(
        &mut self,
        node: NodeId,
        PartitionId(partition): PartitionId,
    ) -> Option<PartitionKeys> {
        let sections = self.0.get_mut(&node)?;
        while *sections.front()?.partitions.end() < partition {
            sections.pop_front();
        }
        let next = &sections.front()?.partitions;
        if *next.end() == partition {
            return sections.pop_front().map(|section| section.keys);
        }
        (next.contains(&partition) || seeded(Bug::LookaheadGapIsEmpty))
            .then_some(PartitionKeys::EMPTY)
    }
}
