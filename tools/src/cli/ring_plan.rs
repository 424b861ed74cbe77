//! `coronet ring --join RACK --leave ADDRESS`: what a change of nodes would move. Changes nothing.

use std::fmt::Write as _;

use coronet_net::client::Topology;
use coronet_ring::placement::report::{Balance, Moves};
use coronet_ring::placement::{count_moves, measure_balance, rebalance_table};
use coronet_ring::{Epoch, NodeId, PlacedNode, PlacementTable, key_hash};
use coronet_text::format_count;
use serde::Serialize;

use super::options::RingArgs;
use crate::common::exit::{CliError, Exit};

#[derive(Debug, Serialize)]
pub(super) struct RingPlan {
    /// Replicas of all partitions in the new placement.
    replicas: usize,
    /// Replicas that must be copied to another node.
    moved: usize,
    /// Partitions with another first replica.
    first_moved: usize,
    receive: Vec<NodeMoves>,
    give: Vec<NodeMoves>,
    max_quota_gap: usize,
    under_replicated: usize,
    racks_shared: usize,
    racks_violated: usize,
}

#[derive(Debug, Serialize)]
struct NodeMoves {
    node: String,
    partitions: usize,
}

fn list_node_moves(
    counts: Vec<(NodeId, usize)>,
    name: impl Fn(NodeId) -> String,
) -> Vec<NodeMoves> {
    let moves = |(id, partitions)| NodeMoves { node: name(id), partitions };
    let mut by_node: Vec<NodeMoves> = counts.into_iter().map(moves).collect();
    by_node.sort_by(|a, b| a.node.cmp(&b.node));
    by_node
}

impl RingPlan {
    /// `None` without --join and --leave.
    pub(super) fn from_args(
        topology: &Topology,
        table: &PlacementTable,
        n: u8,
        args: &RingArgs,
    ) -> Result<Option<RingPlan>, CliError> {
        if args.join.is_empty() && args.leave.is_empty() {
            return Ok(None);
        }
        let usage = |text: String| CliError::new(Exit::Usage, text);
        let mut nodes: Vec<PlacedNode> = table.nodes().to_vec();
        for address in &args.leave {
            let leaving = topology.nodes.iter().find(|node| node.address == *address);
            let at = leaving.and_then(|node| nodes.iter().position(|placed| placed.id == node.id));
            let at = at.ok_or_else(|| {
                usage(format!(
                    "no node of the placement has the address {address}: see `coronet ring`"
                ))
            })?;
            nodes.remove(at);
        }
        // The id of a new node determines which partitions it gets, not how many.
        let ids = (1_u64..).map(|n| NodeId(u128::from(key_hash(&n.to_le_bytes()))));
        let new_nodes: Vec<(NodeId, &String)> = ids.zip(&args.join).collect();
        nodes.extend(new_nodes.iter().map(|(id, rack)| PlacedNode {
            id: *id,
            rack: (*rack).clone(),
            weight: 1,
        }));
        let next = rebalance_table(table, Epoch(table.epoch().0 + 1), nodes);
        let next = next.map_err(|error| usage(error.to_string()))?.limited_to(n);
        let name = |id: NodeId| match new_nodes.iter().position(|(new_node, _)| *new_node == id) {
            Some(at) => format!("new node {} on {}", at + 1, new_nodes[at].1),
            None => topology.node(id).map_or_else(|| id.to_string(), |node| node.address.clone()),
        };
        Ok(Some(RingPlan::new(
            count_moves(&table.limited_to(n), &next),
            &measure_balance(&next),
            name,
        )))
    }

    pub(super) fn new(moves: Moves, after: &Balance, name: impl Fn(NodeId) -> String) -> RingPlan {
        RingPlan {
            replicas: moves.replicas,
            moved: moves.moved,
            first_moved: moves.first_moved,
            receive: list_node_moves(moves.receivers, &name),
            give: list_node_moves(moves.givers, &name),
            max_quota_gap: after.max_quota_gap,
            under_replicated: after.under_replicated,
            racks_shared: after.racks_shared,
            racks_violated: after.racks_violated,
        }
    }

    /// `verb` is "would move" for a plan and "moves" for a commit.
    pub(super) fn format_text(&self, verb: &str) -> String {
        let RingPlan { replicas, moved, first_moved, .. } = self;
        let share = *moved as f64 * 100.0 / (*replicas).max(1) as f64;
        let mut text = format!(
            "the change {verb} {moved} of {replicas} replicas ({share:.1} %); {} \
             with another first replica\n",
            format_count(first_moved, "partition")
        );
        for (verb, moves) in [("receives", &self.receive), ("gives up", &self.give)] {
            for NodeMoves { node, partitions } in moves {
                // Writing to a String cannot fail.
                let _ = writeln!(text, "  {node:<24} {verb} {partitions}");
            }
        }
        let _ = writeln!(
            text,
            "afterwards: every node within {} of its quota; {} with several \
             replicas on one rack, {} of them avoidable; {} with too few replicas",
            format_count(self.max_quota_gap, "partition"),
            format_count(self.racks_shared, "partition"),
            self.racks_violated,
            format_count(self.under_replicated, "partition")
        );
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::cluster::tests::build_topology;

    fn plan_change(join: &[&str], leave: &[&str]) -> Result<Option<RingPlan>, CliError> {
        let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        let join = owned(join);
        let leave = owned(leave);
        let topology = build_topology();
        let table = topology.table.clone().unwrap();
        RingPlan::from_args(
            &topology,
            &table,
            topology.replicas,
            &RingArgs { escaped: false, key: None, json: false, join, leave },
        )
    }

    #[test]
    fn joining_node_receives_its_quota() {
        assert!(plan_change(&[], &[]).unwrap().is_none());
        let change = plan_change(&["rack-4"], &[]).unwrap().unwrap();
        // 64 partitions, two replicas each, a quarter of them for the fourth node.
        assert_eq!(change.replicas, 128);
        assert_eq!(change.moved, 32);
        assert_eq!(change.receive.len(), 1);
        assert_eq!(change.receive[0].node, "new node 1 on rack-4");
        assert_eq!(change.give.iter().map(|part| part.partitions).sum::<usize>(), 32);
        assert_eq!(change.racks_violated, 0);
        assert_eq!(change.under_replicated, 0);
        let text = change.format_text("would move");
        assert!(text.starts_with("the change would move 32 of 128 replicas (25.0 %)"), "{text}");
        assert!(text.contains("receives 32"), "{text}");
    }

    #[test]
    fn leaving_node_gives_up_all_its_replicas() {
        let change = plan_change(&[], &["10.0.0.2:4720"]).unwrap().unwrap();
        let given: Vec<_> = change.give.iter().map(|p| (&p.node[..], p.partitions)).collect();
        assert!(matches!(given[..], [("10.0.0.2:4720", 42 | 43)]), "{given:?}");
        assert_eq!(change.moved, given[0].1);
        let replaced = plan_change(&["rack-2"], &["10.0.0.2:4720"]).unwrap().unwrap();
        let new_node = replaced.receive.iter().find(|part| part.node == "new node 1 on rack-2");
        assert!(new_node.is_some_and(|part| matches!(part.partitions, 42 | 43)), "{replaced:?}");
    }

    #[test]
    fn impossible_changes_are_refused() {
        assert_eq!(plan_change(&[], &["10.9.9.9:1"]).unwrap_err().exit, Exit::Usage);
        let all = ["10.0.0.1:4720", "10.0.0.2:4720", "10.0.0.3:4720"];
        assert_eq!(plan_change(&[], &all).unwrap_err().exit, Exit::Usage);
        assert!(plan_change(&[&"r".repeat(2000)], &[]).is_err());
    }
}
