//! What simultaneous failures of nodes or of a rack do to a placement.

use std::collections::BTreeSet;

use super::table::{EMPTY_SLOT, PlacementTable};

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

fn has_majority_without(table: &PlacementTable, copyset: &BTreeSet<usize>, rack: &str) -> bool {
    let survivors = copyset.iter().filter(|node| table.nodes()[**node].rack != rack);
    survivors.count() > copyset.len() / 2
}

pub fn analyze_copysets(table: &PlacementTable) -> Copysets {
    let sets: BTreeSet<_> =
        table.slots().chunks(usize::from(table.max_replicas())).map(to_copyset).collect();
    let mut peers = vec![BTreeSet::<usize>::new(); table.nodes().len()];
    let mut critical_racks = BTreeSet::new();
    for set in &sets {
        for node in set {
            peers[*node].extend(set.iter().filter(|other| *other != node));
            let rack = &table.nodes()[*node].rack;
            if !has_majority_without(table, set, rack) {
                critical_racks.insert(rack.clone());
            }
        }
    }
    let size = sets.first().map_or(0, BTreeSet::len);
    let choices: f64 =
        (0..size).map(|k| (table.nodes().len() - k) as f64 / (k + 1) as f64).product();
    Copysets {
        count: sets.len(),
        size,
        loss_probability: sets.len() as f64 / choices,
        max_peers: peers.iter().map(BTreeSet::len).max().unwrap_or(0),
        critical_racks,
    }
}
