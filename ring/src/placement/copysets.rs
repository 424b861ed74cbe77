//! What simultaneous failures of nodes or of a rack do to a placement.

use std::collections::BTreeSet;

use super::table::{EMPTY_SLOT, PlacementTable};
use crate::ids::NodeId;

/// A copyset is the set of the replicas of some partition: its failure loses data.
#[derive(Debug, Clone, PartialEq)]
pub struct Copysets {
    pub count: usize,
    /// Nodes per copyset.
    pub size: usize,
    /// Probability that `size` random nodes are a copyset.
    pub loss_probability: f64,
    /// The most other nodes with which one node shares partitions.
    pub max_peers: usize,
    /// Racks without which some partition lacks a majority of its replicas.
    pub critical_racks: BTreeSet<String>,
}

fn to_copyset(preference_list: &[u16]) -> BTreeSet<usize> {
    preference_list
        .iter()
        .filter(|slot| **slot != EMPTY_SLOT)
        .map(|slot| usize::from(*slot))
        .collect()
}

impl PlacementTable {
    /// The other nodes with which `node` shares a partition of a keyspace with `n` replicas.
    pub fn find_peers(&self, node: NodeId, n: u8) -> BTreeSet<NodeId> {
        self.subpartitions()
            .map(|subpartition| self.preference_list(subpartition, n))
            .filter(|replicas| replicas.contains(&node))
            .flatten()
            .filter(|peer| *peer != node)
            .collect()
    }

    fn has_majority_without(&self, copyset: &BTreeSet<usize>, rack: &str) -> bool {
        let survivors = copyset.iter().filter(|node| self.nodes[**node].rack != rack);
        survivors.count() > copyset.len() / 2
    }

    pub fn analyze_copysets(&self) -> Copysets {
        let sets: BTreeSet<_> =
            self.slots.chunks(usize::from(self.max_replicas)).map(to_copyset).collect();
        let mut peers = vec![BTreeSet::<usize>::new(); self.nodes.len()];
        let mut critical_racks = BTreeSet::new();
        for set in &sets {
            for node in set {
                peers[*node].extend(set.iter().filter(|other| *other != node));
                let rack = &self.nodes[*node].rack;
                if !self.has_majority_without(set, rack) {
                    critical_racks.insert(rack.clone());
                }
            }
        }
        let size = sets.first().map_or(0, BTreeSet::len);
        let choices: f64 =
            (0..size).map(|k| (self.nodes.len() - k) as f64 / (k + 1) as f64).product();
        Copysets {
            count: sets.len(),
            size,
            loss_probability: sets.len() as f64 / choices,
            max_peers: peers.iter().map(BTreeSet::len).max().unwrap_or(0),
            critical_racks,
        }
    }
}
