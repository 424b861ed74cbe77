//! Creates a placement table and derives the next one from it with few moves.
//!
//! A node loses only replicas above its quota, and only to nodes below theirs. Deterministic: every
//! node computes the same result from the same nodes and the same previous placement table.

use super::grouping::Grouping;
use super::order;
use super::plan::Plan;
use super::table::{
    EMPTY_SLOT, MAX_NODES, MAX_RACK_BYTES, PlacedNode, PlacementTable, PlacementTableError,
};
use crate::ids::Epoch;

/// The first 3 replicas are planned together and before all others, so that longer preference
/// lists cost the usual N neither balance nor moves.
const LEADING_REPLICAS: usize = 3;

/// Creates the first placement table of a cluster.
pub fn create_table(
    epoch: Epoch,
    partitions: u32,
    max_replicas: u8,
    nodes: Vec<PlacedNode>,
) -> Result<PlacementTable, PlacementTableError> {
    rebalance_table(&PlacementTable::without_nodes(partitions, max_replicas)?, epoch, nodes)
}

/// Derives the next placement table, with the same partitions on these nodes. Nodes may be
/// added or removed, or have another weight or rack.
pub fn rebalance_table(
    table: &PlacementTable,
    epoch: Epoch,
    mut nodes: Vec<PlacedNode>,
) -> Result<PlacementTable, PlacementTableError> {
    nodes.sort();
    let are_distinct = nodes.windows(2).all(|pair| pair[0].id != pair[1].id);
    let has_weight = nodes.iter().any(|node| node.weight > 0);
    if !are_distinct || !has_weight || nodes.len() > MAX_NODES {
        return Err(PlacementTableError::Nodes(nodes.len()));
    }
    let mut rack_lengths = nodes.iter().map(|node| node.rack.len());
    if let Some(too_long) = rack_lengths.find(|len| *len > MAX_RACK_BYTES) {
        return Err(PlacementTableError::Rack(too_long));
    }
    let max_replicas = usize::from(table.max_replicas());
    let mut slots = Vec::with_capacity(table.slots().len());
    for list in plan_lists(table, &nodes) {
        slots.extend(list.into_iter().chain(std::iter::repeat(EMPTY_SLOT)).take(max_replicas));
    }
    Ok(table.with_slots(epoch, nodes, slots))
}

/// The next preference lists, as indexes of `nodes`.
fn plan_lists(table: &PlacementTable, nodes: &[PlacedNode]) -> Vec<Vec<u16>> {
    let weighted = nodes.iter().filter(|node| node.weight > 0).count();
    let replicas = usize::from(table.max_replicas()).min(weighted);
    let mut lists = vec![Vec::new(); table.subpartition_count() as usize];
    for n in LEADING_REPLICAS.min(replicas)..=replicas {
        let mut plan = Plan::new(nodes, list_remaining_replicas(table, nodes, n), lists, n);
        plan.fill_lists();
        plan.separate_racks();
        plan.balance_replicas();
        // A first placement table is grouped already, and a control core computes it.
        if !table.nodes().is_empty() && n < weighted {
            Grouping::new(&mut plan).reduce_sharing();
        }
        lists = match plan.fixed {
            0 => order::order_lists(plan.lists, &plan.racks, nodes.len(), n),
            _ => plan.lists,
        };
    }
    lists
}

/// The first `n` replicas of each partition as indexes of `nodes`. Omits removed nodes and
/// nodes with weight 0.
fn list_remaining_replicas(
    table: &PlacementTable,
    nodes: &[PlacedNode],
    n: usize,
) -> Vec<Vec<u16>> {
    let new_index: Vec<Option<u16>> = table
        .nodes()
        .iter()
        .map(|node| nodes.binary_search_by_key(&node.id, |new| new.id).ok())
        .map(|at| at.filter(|at| nodes[*at].weight > 0).map(|at| at as u16))
        .collect();
    let to_new = |slot: &u16| new_index.get(usize::from(*slot)).copied().flatten();
    let lists = table.slots().chunks(usize::from(table.max_replicas()));
    lists.map(|list| list[..n].iter().filter_map(to_new).collect()).collect()
}
