//! Reports the balance of a placement table, and the data that a change moves.

use std::collections::BTreeMap;

use super::quota::compute_quotas;
use super::table::PlacementTable;
use crate::ids::NodeId;

/// The replicas that a placement table assigns to one node, compared with its quota.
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

impl NodeShare {
    fn measure_quota_gap(&self) -> usize {
        self.partitions.abs_diff(self.quota)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Balance {
    /// Ascending by node id.
    pub nodes: Vec<NodeShare>,
    /// The largest difference between a node's partitions and its quota.
    pub max_quota_gap: usize,
    /// Partitions with fewer than `max_replicas` replicas, because there are too few nodes.
    pub under_replicated: usize,
    /// Partitions with two or more replicas on one rack.
    pub racks_shared: usize,
    /// Partitions with more replicas on one rack than the sizes of the racks make necessary.
    pub racks_violated: usize,
}

/// The replicas that change nodes when one placement table replaces another.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Moves {
    /// Replicas in the new placement table.
    pub replicas: usize,
    /// Replicas that must be copied to a node that is new to their partition.
    pub moved: usize,
    /// Partitions whose first replica changes: what moves for a keyspace with N = 1.
    pub first_moved: usize,
    /// Nodes that receive partitions, and how many.
    pub receivers: Vec<(NodeId, usize)>,
    /// Nodes that lose partitions, and how many.
    pub givers: Vec<(NodeId, usize)>,
}

pub fn measure_balance(table: &PlacementTable) -> Balance {
    let max_replicas = usize::from(table.max_replicas());
    let held = count_replicas(table, max_replicas);
    let first = count_replicas(table, 1);
    let partitions = table.subpartition_count() as usize;
    let quotas = compute_quotas(table.nodes(), partitions, max_replicas, &held);
    let mut nodes = Vec::new();
    for (at, node) in table.nodes().iter().enumerate() {
        nodes.push(NodeShare {
            id: node.id,
            rack: node.rack.clone(),
            weight: node.weight,
            partitions: held[at],
            quota: quotas.of_node[at],
            first: first[at],
        });
    }
    let mut balance = Balance {
        max_quota_gap: nodes.iter().map(NodeShare::measure_quota_gap).max().unwrap_or(0),
        nodes,
        under_replicated: 0,
        racks_shared: 0,
        racks_violated: 0,
    };
    for subpartition in table.subpartitions() {
        let mut racks: Vec<_> = table.list(subpartition).map(|node| node.rack.as_str()).collect();
        balance.under_replicated += usize::from(racks.len() < max_replicas);
        racks.sort_unstable();
        let largest = racks.chunk_by(|a, b| a == b).map(<[_]>::len).max().unwrap_or(0);
        balance.racks_shared += usize::from(largest > 1);
        balance.racks_violated += usize::from(largest > quotas.per_rack);
    }
    balance
}

/// Replicas per node in a keyspace with N = `n`, in the order of [`PlacementTable::nodes`].
fn count_replicas(table: &PlacementTable, n: usize) -> Vec<usize> {
    let mut counts = vec![0; table.nodes().len()];
    for preference_list in table.slots().chunks(usize::from(table.max_replicas())) {
        for slot in &preference_list[..n] {
            if let Some(count) = counts.get_mut(usize::from(*slot)) {
                *count += 1;
            }
        }
    }
    counts
}

/// `next` must have the partitions of `table`, and at least as many splits.
pub fn count_moves(table: &PlacementTable, next: &PlacementTable) -> Moves {
    let mut moves = Moves::default();
    let mut received = BTreeMap::<NodeId, usize>::new();
    let mut given = BTreeMap::<NodeId, usize>::new();
    for subpartition in next.subpartitions() {
        let old = table.preference_list(subpartition, table.max_replicas());
        let new = next.preference_list(subpartition, next.max_replicas());
        moves.replicas += new.len();
        moves.first_moved += usize::from(old.first() != new.first());
        for id in new.iter().filter(|id| !old.contains(id)) {
            moves.moved += 1;
            *received.entry(*id).or_default() += 1;
        }
        for id in old.iter().filter(|id| !new.contains(id)) {
            *given.entry(*id).or_default() += 1;
        }
    }
    moves.receivers = received.into_iter().collect();
    moves.givers = given.into_iter().collect();
    moves
}
