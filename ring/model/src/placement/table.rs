//! The placement table: for each partition its nodes, in order of preference.

use std::collections::BTreeSet;

use smallvec::SmallVec;
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::partition::{MAX_PARTITIONS, PartitionMap};
use super::subpartition::{MAX_SPLITS, Subpartition};
use crate::ids::{Epoch, NodeId};

/// Most nodes of a cluster; a node's index must fit a 16-bit slot.
pub const MAX_NODES: usize = 4096;

/// Most replicas of a partition, so the largest N of any keyspace.
pub const MAX_REPLICAS: u8 = 16;

/// Longest rack name; its length is encoded in one byte.
pub const MAX_RACK_BYTES: usize = 64;

/// A slot without a node: there are fewer nodes than replicas.
pub const EMPTY_SLOT: u16 = u16::MAX;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlacedNode {
    pub id: NodeId,
    /// Failure domain: the replicas of a partition are on distinct racks where possible.
    pub rack: String,
    /// Relative share of the data; a node with weight 0 gets none.
    pub weight: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PlacementTableError {
    #[error("{0} partitions are not supported: use a power of two from 1 to {MAX_PARTITIONS}")]
    Partitions(u32),
    #[error(
        "the partitions cannot be split into {wanted}: use a power of two from {present} to {max}"
    )]
    Split { wanted: u32, present: u32, max: u32 },
    #[error("{0} replicas are out of range: use 1 to {MAX_REPLICAS}")]
    Replicas(u8),
    /// Too many nodes, a duplicate id, or no node with a weight.
    #[error(
        "{0} nodes cannot form a placement: use 1 to {MAX_NODES} distinct nodes, at least one with \
         a weight"
    )]
    Nodes(usize),
    #[error("rack name has {0} bytes, the limit is {MAX_RACK_BYTES}: use a shorter name")]
    Rack(usize),
    /// Truncated or corrupt bytes, or a later version.
    #[error("placement table is damaged or has an unknown version: use one release everywhere")]
    Damaged,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementTable {
    pub(super) epoch: Epoch,
    pub(super) max_replicas: u8,
    /// Each partition has 2^`splits` subpartitions.
    pub(super) splits: u8,
    /// Ascending by id.
    pub(super) nodes: Vec<PlacedNode>,
    pub(super) slots: Vec<u16>,
}

impl PlacementTable {
    /// The predecessor of a cluster's first placement table.
    pub fn without_nodes(partitions: u32, max_replicas: u8) -> Result<Self, PlacementTableError> {
        if !partitions.is_power_of_two() || partitions > MAX_PARTITIONS {
            return Err(PlacementTableError::Partitions(partitions));
        }
        if max_replicas == 0 || max_replicas > MAX_REPLICAS {
            return Err(PlacementTableError::Replicas(max_replicas));
        }
        let slots = vec![EMPTY_SLOT; partitions as usize * usize::from(max_replicas)];
        Ok(PlacementTable { epoch: Epoch(0), max_replicas, splits: 0, nodes: Vec::new(), slots })
    }

    /// The same partitions on other nodes. `nodes` ascend by id, and `slots` replace
    /// [`Self::slots`].
    pub fn with_slots(&self, epoch: Epoch, nodes: Vec<PlacedNode>, slots: Vec<u16>) -> Self {
        assert_eq!(slots.len(), self.slots.len());
        PlacementTable { epoch, nodes, slots, ..*self }
    }

    /// `max_replicas` slots per subpartition: indexes of [`Self::nodes`], then [`EMPTY_SLOT`].
    pub fn slots(&self) -> &[u16] {
        &self.slots
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub fn with_epoch(&self, epoch: Epoch) -> PlacementTable {
        PlacementTable { epoch, ..self.clone() }
    }

    /// The placement of a keyspace with `n` replicas.
    pub fn limited_to(&self, n: u8) -> PlacementTable {
        let max_replicas = n.clamp(1, self.max_replicas);
        let lists = self.slots.chunks(usize::from(self.max_replicas));
        let slots = lists.flat_map(|list| &list[..usize::from(max_replicas)]).copied().collect();
        PlacementTable { max_replicas, nodes: self.nodes.clone(), slots, ..*self }
    }

    /// The same placement with room for at least `n` replicas, which the next rebalance assigns.
    pub fn widened_to(&self, n: u8) -> PlacementTable {
        let max_replicas = n.min(MAX_REPLICAS).max(self.max_replicas);
        let mut slots = Vec::new();
        for list in self.slots.chunks(usize::from(self.max_replicas)) {
            slots.extend(list);
            slots.extend(std::iter::repeat_n(
                EMPTY_SLOT,
                usize::from(max_replicas - self.max_replicas),
            ));
        }
        PlacementTable { max_replicas, nodes: self.nodes.clone(), slots, ..*self }
    }

    /// The same placement in `count` subpartitions. Every key retains its replicas.
    ///
    /// # Errors
    /// Unless `count` is a power of two from the present number to 256 per partition and 2^15.
    pub fn split_into(&self, count: u32) -> Result<PlacementTable, PlacementTableError> {
        let present = self.subpartition_count();
        let max = MAX_PARTITIONS.min(self.partitions() << MAX_SPLITS);
        if !count.is_power_of_two() || !(present..=max).contains(&count) {
            return Err(PlacementTableError::Split { wanted: count, present, max });
        }
        let lists = self.slots.chunks(usize::from(self.max_replicas));
        let slots = lists.flat_map(|list| list.repeat((count / present) as usize)).collect();
        let splits = (count / self.partitions()).trailing_zeros() as u8; // at most 8
        Ok(PlacementTable { splits, nodes: self.nodes.clone(), slots, ..*self })
    }

    /// A power of two that no split changes.
    pub fn partitions(&self) -> u32 {
        self.subpartition_count() >> self.splits
    }

    /// How often the number of preference lists has doubled; at most 8.
    pub fn splits(&self) -> u8 {
        self.splits
    }

    /// The number of preference lists: a power of two, at most 2^15.
    pub fn subpartition_count(&self) -> u32 {
        (self.slots.len() / usize::from(self.max_replicas)) as u32 // at most 2^15
    }

    /// Ascending.
    pub fn subpartitions(&self) -> impl Iterator<Item = Subpartition> + use<> {
        let splits = self.splits;
        let count = self.subpartition_count() as u16; // at most 2^15
        (0..count).map(move |index| Subpartition::from_index(index, splits))
    }

    /// The subpartition of a key in this table.
    pub fn locate_key(&self, key: &[u8]) -> Subpartition {
        // The number of partitions of a table is always valid.
        let map = PartitionMap::new(self.partitions(), 1);
        map.map(|map| map.locate_key(key).align_to(self.splits)).unwrap_or_default()
    }

    /// The largest N that a keyspace can have.
    pub fn max_replicas(&self) -> u8 {
        self.max_replicas
    }

    /// Ascending by id.
    pub fn nodes(&self) -> &[PlacedNode] {
        &self.nodes
    }

    pub fn node(&self, id: NodeId) -> Option<&PlacedNode> {
        let at = self.nodes.binary_search_by_key(&id, |node| node.id).ok()?;
        self.nodes.get(at)
    }

    /// The first `n` nodes of a subpartition; fewer if the placement table has fewer.
    pub fn preference_list(&self, subpartition: Subpartition, n: u8) -> Vec<NodeId> {
        let list = self.list(subpartition).take(usize::from(n));
        list.map(|node| node.id).collect()
    }

    /// The other nodes with which `node` shares a partition of a keyspace with `n` replicas.
    pub fn find_peers(&self, node: NodeId, n: u8) -> BTreeSet<NodeId> {
        self.subpartitions()
            .map(|subpartition| self.preference_list(subpartition, n))
            .filter(|replicas| replicas.contains(&node))
            .flatten()
            .filter(|peer| *peer != node)
            .collect()
    }

    /// All fallback replicas for the first `n` nodes of a partition, best first: the rest of its
    /// preference list, then every other node with a weight, those on racks without a replica
    /// before the others. A split does not change them, so reads still find the hinted copies.
    pub fn rank_fallbacks(&self, subpartition: Subpartition, n: u8) -> Vec<NodeId> {
        let listed: SmallVec<_, 8> = self.list(subpartition).collect();
        let replicas = &listed[..usize::from(n).min(listed.len())];
        if replicas.len() == self.nodes.len() {
            return Vec::new();
        }
        let mut others: Vec<_> = self
            .nodes
            .iter()
            .filter(|node| node.weight > 0 && !replicas.iter().any(|replica| replica.id == node.id))
            .map(|node| {
                let listed_at = listed.iter().position(|other| other.id == node.id);
                let rest = listed_at.unwrap_or(usize::MAX);
                (
                    rest,
                    replicas.iter().any(|replica| replica.rack == node.rack),
                    hash_tie_breaker(subpartition.partition.0, node.id),
                    node.id,
                )
            })
            .collect();
        others.sort_unstable();
        others.into_iter().map(|(.., id)| id).collect()
    }

    /// The nodes of a subpartition, best first; those of its first leaf if this table splits it.
    pub fn list(&self, subpartition: Subpartition) -> impl Iterator<Item = &PlacedNode> {
        let len = usize::from(self.max_replicas);
        let start = subpartition.index(self.splits) * len;
        let slots = self.slots.get(start..start + len).unwrap_or_default();
        slots.iter().filter_map(|slot| self.nodes.get(usize::from(*slot)))
    }
}

/// Gives a different but fixed order of the nodes for each partition, so that the partitions
/// of one node do not all share the same other nodes.
pub fn hash_tie_breaker(partition: u16, id: NodeId) -> u64 {
    let mut bytes = [0; 18];
    bytes[..2].copy_from_slice(&partition.to_le_bytes());
    bytes[2..].copy_from_slice(&id.0.to_le_bytes());
    xxh3_64(&bytes)
}
