//! Lookahead: one response to a listing covers further partitions of the replica's data core.
//!
//! A replica that has listed the requested partition goes on with its next ones, and adds each as
//! it would answer a request for it. It names those that it adds, so it can leave out any, and the
//! coordinator infers nothing from silence.

use std::collections::{BTreeMap, VecDeque};

use coronet_probe::{Bug, seeded};

use crate::ids::{NodeId, PartitionId};
use crate::rpc::listing::{ChunkLimit, KeySummary, PartitionKeys, Section};

/// A replica ends its chunk once keys and summaries reach 256 KiB.
pub(super) const MAX_CHUNK_BYTES: usize = 256 << 10;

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
