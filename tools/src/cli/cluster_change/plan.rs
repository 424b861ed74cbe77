//! Turns the arguments of a change into the next placement table.

use std::collections::{BTreeMap, BTreeSet};

use coronet_ring::keyspace::ReplicaCounts;
use coronet_ring::placement::rebalance_table;
use coronet_ring::placement::table::MAX_REPLICAS;
use coronet_ring::topology::{Command, CommandError};
use coronet_ring::{Epoch, NodeId, PlacedNode, PlacementTable};

use super::ChangeArgs;
use super::view::ClusterView;
use crate::common::exit::CliError;

type Nodes = BTreeMap<NodeId, PlacedNode>;

pub(super) struct ChangePlan {
    /// The present placement, with the splits of the target.
    pub source: PlacementTable,
    pub target: PlacementTable,
    pub lost: BTreeSet<NodeId>,
    /// The keyspaces whose N changes.
    pub counts: ReplicaCounts,
}

impl ChangePlan {
    /// `None` if nothing would change.
    pub fn new(view: &ClusterView, args: &ChangeArgs) -> Result<Option<Self>, CliError> {
        if view.topology.change().is_some() {
            return Err(CliError::usage(CommandError::ChangeUnderWay));
        }
        let table = view.topology.table();
        let mut nodes = collect_nodes(view);
        for assignment in &args.weight {
            let (node, weight) = parse_assignment(view, &mut nodes, assignment)?;
            let error = |_| {
                CliError::usage(format!("the weight {weight:?} is invalid: use a whole number"))
            };
            node.weight = weight.parse().map_err(error)?;
        }
        for assignment in &args.rack {
            let (node, rack) = parse_assignment(view, &mut nodes, assignment)?;
            node.rack = rack.to_owned();
        }
        let mut lost = BTreeSet::from_iter(view.list_superseded());
        nodes.retain(|id, _| !lost.contains(id));
        for name in args.leave.iter().chain(&args.remove) {
            let id = view.find_node(name)?;
            nodes.remove(&id);
            // A member without data has nothing to hand over.
            if args.remove.contains(name) || table.node(id).is_none() {
                lost.insert(id);
            }
        }
        let counts = parse_counts(view, &nodes, &args.replicas)?;
        let count = args.partitions.unwrap_or(table.subpartition_count());
        let source = table.split_into(count).map_err(CliError::usage)?;
        let is_unchanged = nodes.values().eq(table.nodes()) && lost.is_empty() && counts.is_empty();
        let epoch = Epoch(table.epoch().0 + 1);
        let target = if is_unchanged && !args.rebalance {
            source.with_epoch(epoch)
        } else {
            let widened = source.widened_to(counts.values().copied().max().unwrap_or(0));
            rebalance_table(&widened, epoch, nodes.into_values().collect())
                .map_err(CliError::usage)?
        };
        let has_effect = !is_unchanged || target != table.with_epoch(epoch);
        Ok(has_effect.then_some(ChangePlan { source, target, lost, counts }))
    }

    pub fn has_lost_all(&self, replicas: &[NodeId]) -> bool {
        replicas.iter().all(|node| self.lost.contains(node))
    }

    pub fn to_command(&self) -> Command {
        Command::Begin {
            target: self.target.clone(),
            lost: self.lost.clone(),
            counts: self.counts.clone(),
        }
    }
}

/// The nodes of the placement, and the reachable members that wait for data.
fn collect_nodes(view: &ClusterView) -> Nodes {
    let placed = view.topology.table().nodes().iter();
    let mut nodes: Nodes = placed.map(|node| (node.id, node.clone())).collect();
    for member in &view.members {
        let id = member.id;
        if view.reachable.contains(&id) && !view.topology.is_removed(id) {
            let weight = member.weight.max(1);
            nodes.entry(id).or_insert_with(|| PlacedNode { id, rack: member.rack.clone(), weight });
        }
    }
    nodes
}

/// Splits `ADDRESS=VALUE` and finds its node.
fn parse_assignment<'a>(
    view: &ClusterView,
    nodes: &'a mut Nodes,
    text: &'a str,
) -> Result<(&'a mut PlacedNode, &'a str), CliError> {
    let malformed = || CliError::usage(format!("{text:?} must have the form ADDRESS=VALUE"));
    let (name, value) = text.split_once('=').filter(|it| !it.1.is_empty()).ok_or_else(malformed)?;
    let absent = || CliError::usage(format!("{name} is down and has no data: start it first"));
    Ok((nodes.get_mut(&view.find_node(name)?).ok_or_else(absent)?, value))
}

/// Parses each `KEYSPACE=N`; omits keyspaces that have this N already.
fn parse_counts(
    view: &ClusterView,
    nodes: &Nodes,
    assignments: &[String],
) -> Result<ReplicaCounts, CliError> {
    let with_data = nodes.values().filter(|node| node.weight > 0).count();
    let max = with_data.min(MAX_REPLICAS.into());
    let mut counts = ReplicaCounts::new();
    for text in assignments {
        let Some((name, value)) = text.split_once('=') else {
            let text = format!("{text:?} must have the form KEYSPACE=N, such as default=3");
            return Err(CliError::usage(text));
        };
        let Some(keyspace) = view.definitions.iter().find(|keyspace| keyspace.name == name) else {
            let text = format!("there is no keyspace {name:?}: see `coronet keyspace ls`");
            return Err(CliError::usage(text));
        };
        let Some(n) = value.parse().ok().filter(|n: &u8| (1..=max).contains(&usize::from(*n)))
        else {
            let text = format!("N = {value} is out of range for {with_data} nodes: use 1 to {max}");
            return Err(CliError::usage(text));
        };
        counts.insert(keyspace.id(), n);
    }
    counts.retain(|keyspace, n| view.replicas.get(keyspace) != Some(n));
    Ok(counts)
}
