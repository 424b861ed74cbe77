//! Agreement of all nodes once the faults have ended.

use std::collections::BTreeMap;
use std::rc::Rc;

use coronet_ring::placement::{count_moves, measure_balance};
use coronet_ring::{NodeId, PlacementTable};

use super::node::GossipNode;

/// Partitions by which a node may miss its quota; whole partitions make one inevitable.
const MAX_OFF_QUOTA: usize = 1;

/// Describes the first disagreement. `removed` are the nodes that never return, `latest` is the
/// newest placement.
pub fn find_disagreement(
    nodes: &[Rc<GossipNode>],
    removed: &[NodeId],
    latest: Option<&PlacementTable>,
) -> Option<String> {
    let first = nodes.first()?;
    let reference = first.gossip.borrow();
    let Some(placement) = reference.table() else {
        return Some(format!("{} has no placement", first.id()));
    };
    if latest.is_some_and(|latest| latest != placement) {
        return Some(format!("{} does not have the latest placement", first.id()));
    }
    let expected_members: BTreeMap<_, _> =
        reference.members().map(|m| (m.id, (m.version.generation, m.version.revision))).collect();
    for node in nodes {
        let id = node.id();
        let gossip = node.gossip.borrow();
        let members = gossip.members().map(|m| (m.id, (m.version.generation, m.version.revision)));
        if !members.eq(expected_members.iter().map(|(id, version)| (*id, *version))) {
            return Some(format!("{id} and {} know different members", first.id()));
        }
        if !gossip.keyspaces().eq(reference.keyspaces()) {
            return Some(format!("{id} and {} know different keyspaces", first.id()));
        }
        if gossip.table() != Some(placement) {
            return Some(format!("{id} and {} have different placements", first.id()));
        }
        for other in expected_members.keys().filter(|other| **other != id) {
            let suspected = node.is_suspect(*other);
            let is_removed = removed.contains(other);
            if suspected != is_removed {
                return Some(format!("{id} suspects {other}: {suspected}, gone: {is_removed}"));
            }
        }
    }
    None
}

pub fn find_placement_violations(placement: &PlacementTable) -> Vec<String> {
    let balance = measure_balance(placement);
    let mut found = Vec::new();
    if balance.max_quota_gap > MAX_OFF_QUOTA {
        found.push(format!(
            "placement: a node is {} partitions off its quota, limit {MAX_OFF_QUOTA}",
            balance.max_quota_gap
        ));
    }
    if balance.racks_violated > 0 {
        found.push(format!(
            "placement: {} partitions have avoidable rack conflicts",
            balance.racks_violated
        ));
    }
    if balance.under_replicated > 0
        && placement.nodes().len() >= usize::from(placement.max_replicas())
    {
        found.push(format!("placement: {} partitions lack replicas", balance.under_replicated));
    }
    found
}

/// `new` differs from `old` by one added or removed node.
pub fn find_change_violations(old: &PlacementTable, new: &PlacementTable) -> Vec<String> {
    let moves = count_moves(old, new);
    // Only the replicas of that node need to move, and some more to separate racks.
    let share = moves.replicas / old.nodes().len().min(new.nodes().len()).max(1) + 1;
    let max_moves = 2 * share + old.nodes().len();
    let too_many = moves.moved > max_moves;
    let text = || format!("placement: {} replicas move, limit {max_moves}", moves.moved);
    too_many.then(text).into_iter().collect()
}
