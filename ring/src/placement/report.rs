//! Reports the balance of a placement table, and the data that a change moves.

use super::quota::compute_quotas;
use super::table::{PlacedNode, PlacementTable};
use crate::ids::{NodeId, PartitionId};

/// One node's share of a placement table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeShare {
    pub id: NodeId,
    pub rack: String,
    pub weight: u32,
    /// Partitions that have a replica on this node.
    pub partitions: usize,
    /// Partitions that the node should have by weight, as far as racks allow.
    pub quota: usize,
    /// Partitions whose first replica is this node.
    pub first: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Balance {
    /// Ascending by id.
    pub nodes: Vec<NodeShare>,
    /// The largest difference between a node's partitions and its quota.
    pub max_quota_gap: usize,
    /// Partitions with fewer than `max_replicas` replicas, because there are too few nodes.
    pub under_replicated: usize,
    /// Partitions with two or more replicas on one rack.
    pub racks_shared: usize,
    /// Partitions with more replicas on one rack than these racks require.
    pub racks_violated: usize,
}

/// What moves when one placement table replaces another.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Moves {
    /// Replicas in the new placement table.
    pub replicas: usize,
    /// Replicas that must be copied to a node that had none.
    pub moved: usize,
    /// Partitions whose first replica changes: what moves for a keyspace with N = 1.
    pub first_moved: usize,
    /// Nodes that receive partitions, and how many.
    pub receivers: Vec<(NodeId, usize)>,
    /// Nodes that lose partitions, and how many.
    pub givers: Vec<(NodeId, usize)>,
}

impl PlacementTable {
    pub fn measure_balance(&self) -> Balance {
        let mut held = vec![0; self.nodes.len()];
        let mut first = vec![0; self.nodes.len()];
        for list in self.slots.chunks(usize::from(self.max_replicas)) {
            for (at, slot) in list.iter().enumerate() {
                let node = usize::from(*slot);
                let Some(held) = held.get_mut(node) else { continue };
                *held += 1;
                first[node] += usize::from(at == 0);
            }
        }
        let partitions = self.partitions() as usize;
        let quotas = compute_quotas(&self.nodes, partitions, usize::from(self.max_replicas), &held);
        let share = |(at, node): (usize, &PlacedNode)| NodeShare {
            id: node.id,
            rack: node.rack.clone(),
            weight: node.weight,
            partitions: held[at],
            quota: quotas.of_node[at],
            first: first[at],
        };
        let nodes: Vec<NodeShare> = self.nodes.iter().enumerate().map(share).collect();
        let quota_gap = |node: &NodeShare| node.partitions.abs_diff(node.quota);
        let mut balance = Balance {
            max_quota_gap: nodes.iter().map(quota_gap).max().unwrap_or(0),
            nodes,
            under_replicated: 0,
            racks_shared: 0,
            racks_violated: 0,
        };
        for partition in 0..partitions {
            let mut racks: Vec<_> =
                self.list(PartitionId(partition as u16)).map(|node| node.rack.as_str()).collect();
            balance.under_replicated += usize::from(racks.len() < usize::from(self.max_replicas));
            racks.sort_unstable();
            let largest = racks.chunk_by(|a, b| a == b).map(<[_]>::len).max().unwrap_or(0);
            balance.racks_shared += usize::from(largest > 1);
            balance.racks_violated += usize::from(largest > quotas.per_rack);
        }
        balance
    }

    /// What moves when `next` replaces `self`. Both must have the same number of partitions.
    pub fn count_moves_to(&self, next: &PlacementTable) -> Moves {
        let mut moves = Moves::default();
        let mut received = vec![0; next.nodes.len()];
        let mut given = vec![0; self.nodes.len()];
        for partition in 0..next.partitions() {
            let partition = PartitionId(partition as u16); // at most 2^15
            let old = self.preference_list(partition, self.max_replicas);
            let new = next.preference_list(partition, next.max_replicas);
            moves.replicas += new.len();
            moves.first_moved += usize::from(old.first() != new.first());
            for id in new.iter().filter(|id| !old.contains(id)) {
                moves.moved += 1;
                let at = next.nodes.binary_search_by_key(id, |node| node.id);
                at.into_iter().for_each(|at| received[at] += 1);
            }
            for id in old.iter().filter(|id| !new.contains(id)) {
                let at = self.nodes.binary_search_by_key(id, |node| node.id);
                at.into_iter().for_each(|at| given[at] += 1);
            }
        }
        let nonzero = |table: &PlacementTable, counts: Vec<usize>| {
            let ids = table.nodes.iter().map(|node| node.id);
            ids.zip(counts).filter(|(_, count)| *count > 0).collect()
        };
        moves.receivers = nonzero(next, received);
        moves.givers = nonzero(self, given);
        moves
    }
}
