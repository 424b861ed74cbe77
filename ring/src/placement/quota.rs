//! Computes how many replicas each node should have.
//!
//! Quotas follow the weights, with two bounds: a node has at most one replica of a partition, and a
//! rack at most its share of a partition's replicas. What exceeds the bound of a node or rack is
//! divided among the others.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::table::PlacedNode;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Quotas {
    /// Replicas per partition: `max_replicas`, or the number of nodes with a weight if it is lower.
    pub replicas: usize,
    /// Most replicas of one partition on one rack.
    pub per_rack: usize,
    /// Replicas per node.
    pub of_node: Vec<usize>,
}

struct Rack {
    /// Nodes without a quota yet.
    open: Vec<usize>,
    /// Replicas that the rack can still take.
    room: usize,
}

/// If rounding makes quotas differ by one, the nodes that already have more replicas (`held`) get
/// the larger ones, which saves moves.
pub(super) fn compute_quotas(
    nodes: &[PlacedNode],
    partitions: usize,
    max_replicas: usize,
    held: &[usize],
) -> Quotas {
    let mut racks: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, node) in nodes.iter().enumerate().filter(|(_, node)| node.weight > 0) {
        racks.entry(node.rack.as_str()).or_default().push(index);
    }
    let replicas = racks.values().map(Vec::len).sum::<usize>().min(max_replicas);
    let per_rack = (1..=replicas.max(1))
        .find(|limit| count_usable_nodes(&racks, *limit) >= replicas)
        .unwrap_or(1);
    let mut racks: Vec<Rack> = racks
        .into_values()
        .map(|open| Rack { room: open.len().min(per_rack) * partitions, open })
        .collect();
    let mut of_node = vec![0; nodes.len()];
    let mut left = partitions * replicas;
    // Water-filling: all quotas grow together by weight; one that reaches its bound is final.
    while let Some((rack, full)) = find_first_full(nodes, &racks, partitions, left) {
        let (open, room) = match full {
            Some(at) => (vec![racks[rack].open.swap_remove(at)], partitions),
            None => (std::mem::take(&mut racks[rack].open), racks[rack].room),
        };
        racks[rack].room -= room;
        left -= room;
        divide_replicas(nodes, vec![Rack { open, room }], room, held, &mut of_node);
    }
    divide_replicas(nodes, racks, left, held, &mut of_node);
    Quotas { replicas, per_rack, of_node }
}

fn count_usable_nodes(racks: &BTreeMap<&str, Vec<usize>>, per_rack: usize) -> usize {
    racks.values().map(|rack| rack.len().min(per_rack)).sum()
}

fn sum_weights(nodes: &[PlacedNode], members: &[usize]) -> u128 {
    members.iter().map(|node| u128::from(nodes[*node].weight)).sum()
}

/// The rack, or the node in it (by index of `open`), that reaches its bound first while `left`
/// replicas are divided by weight; `None` if all are divided before.
fn find_first_full(
    nodes: &[PlacedNode],
    racks: &[Rack],
    partitions: usize,
    left: usize,
) -> Option<(usize, Option<usize>)> {
    let all = racks.iter().map(|rack| sum_weights(nodes, &rack.open)).sum::<u128>();
    let mut lowest = (left as u128, all);
    let mut found = None;
    for (index, rack) in racks.iter().enumerate().filter(|(_, rack)| !rack.open.is_empty()) {
        let heaviest = (0..rack.open.len()).max_by_key(|at| nodes[rack.open[*at]].weight);
        let of_node =
            heaviest.map(|at| (partitions, sum_weights(nodes, &rack.open[at..=at]), Some(at)));
        let of_rack = (rack.room, sum_weights(nodes, &rack.open), None);
        for (room, weight, full) in std::iter::once(of_rack).chain(of_node) {
            if (room as u128) * lowest.1 < lowest.0 * weight {
                lowest = (room as u128, weight);
                found = Some((index, full));
            }
        }
    }
    found
}

/// Divides `share` replicas among the open nodes by weight, within the room of their racks. After
/// rounding down, the rest goes to the largest remainders, then to the nodes that hold most.
fn divide_replicas(
    nodes: &[PlacedNode],
    mut racks: Vec<Rack>,
    share: usize,
    held: &[usize],
    of_node: &mut [usize],
) {
    let all: u128 = racks.iter().map(|rack| sum_weights(nodes, &rack.open)).sum();
    if all == 0 {
        return;
    }
    let mut remainders = Vec::new();
    let mut left = share;
    for (index, rack) in racks.iter_mut().enumerate() {
        for &node in &rack.open {
            let product = u128::from(nodes[node].weight) * share as u128;
            let whole = (product / all) as usize; // at most `share`
            of_node[node] = whole;
            rack.room -= whole;
            left -= whole;
            remainders.push((product % all, held[node], Reverse(nodes[node].id), node, index));
        }
    }
    remainders.sort_unstable_by(|a, b| b.cmp(a));
    for (.., node, rack) in remainders {
        if left > 0 && racks[rack].room > 0 {
            of_node[node] += 1;
            racks[rack].room -= 1;
            left -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::NodeId;

    fn build_nodes(nodes: &[(u8, u32)]) -> Vec<PlacedNode> {
        let node = |(id, (rack, weight)): (usize, &(u8, u32))| PlacedNode {
            id: NodeId(id as u128),
            rack: rack.to_string(),
            weight: *weight,
        };
        nodes.iter().enumerate().map(node).collect()
    }

    /// What exceeds the bound of node 4 must not all go to the other rack, which would exceed its
    /// own.
    #[test]
    fn excess_of_a_full_node_does_not_overfill_another_rack() {
        let nodes = build_nodes(&[(2, 2), (3, 3), (1, 2), (1, 1), (2, 3), (1, 2)]);
        let quotas = compute_quotas(&nodes, 64, 5, &[0; 6]);
        assert_eq!(quotas.of_node, [64, 64, 51, 26, 64, 51]);
    }

    proptest! {
        #[test]
        fn quotas_add_up_respect_bounds_and_follow_weights(
            nodes in prop::collection::vec((0_u8..5, 0_u32..6), 1..20),
            max_replicas in 1_usize..7,
            factor in 0_usize..50,
        ) {
            let nodes = build_nodes(&nodes);
            let held: Vec<usize> = (0..nodes.len()).map(|node| node * factor % 17).collect();
            let quotas = compute_quotas(&nodes, 64, max_replicas, &held);
            let Quotas { replicas, per_rack, of_node } = quotas;
            prop_assert_eq!(of_node.iter().sum::<usize>(), 64 * replicas);
            prop_assert!(of_node.iter().all(|quota| *quota <= 64));
            let on_rack = |rack: &str| {
                let members = nodes.iter().zip(&of_node).filter(|(node, _)| node.rack == rack);
                members.map(|(_, quota)| quota).sum::<usize>()
            };
            for node in &nodes {
                prop_assert!(on_rack(&node.rack) <= per_rack * 64);
            }
            for (a, b) in (0..nodes.len()).flat_map(|a| (0..nodes.len()).map(move |b| (a, b))) {
                let heavy = nodes[a].weight as usize;
                let light = nodes[b].weight as usize;
                let is_bounded = of_node[a] == 64 || on_rack(&nodes[a].rack) == per_rack * 64;
                if heavy > 0 && !is_bounded {
                    // Rounding changes each quota by less than one.
                    let fair = (of_node[a] + 1) * light + heavy >= of_node[b] * heavy;
                    prop_assert!(fair, "{a} {b} {of_node:?} {nodes:?}");
                }
            }
        }
    }
}
