//! `coronet cluster`: adds and removes nodes while the cluster serves requests.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use clap::{Args, Subcommand};
use coronet_net::client::Client;
use coronet_ring::gossip::member::Member;
use coronet_ring::gossip::snapshot;
use coronet_ring::topology::{Command, Stage};
use coronet_ring::{Epoch, NodeId, PlacedNode, PlacementTable, Topology};
use serde::Serialize;

use super::exit::{CliError, Exit};
use super::ring_plan::RingPlan;
use super::{print, print_json};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show what a change of nodes would move. Nodes that were started with `coronetd --join` and
    /// have no data yet are included. Changes nothing.
    Plan(ChangeArgs),
    /// Change the nodes of the cluster as `plan` shows it, while the cluster serves requests.
    Commit(CommitArgs),
    /// Show the nodes with data, and the progress of a change.
    Status(StatusArgs),
    /// Cancel the change that is under way. Possible until the new nodes have all their data.
    Cancel,
}

#[derive(Debug, Default, Args)]
pub struct ChangeArgs {
    /// Move all data off the node with this client address, so that it can be stopped. Can be
    /// repeated.
    #[arg(long, value_name = "ADDRESS")]
    pub leave: Vec<String>,
    /// Remove a node that is permanently lost: the other replicas restore its data on other nodes.
    /// Can be repeated.
    #[arg(long, value_name = "ADDRESS")]
    pub remove: Vec<String>,
    /// Give a node another share of the data; 1 is normal. Can be repeated.
    #[arg(long, value_name = "ADDRESS=WEIGHT")]
    pub weight: Vec<String>,
    /// Assign a node to another rack. Can be repeated.
    #[arg(long, value_name = "ADDRESS=RACK")]
    pub rack: Vec<String>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
pub struct CommitArgs {
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait until the data has moved.
    #[arg(long)]
    pub wait: bool,
}

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

pub async fn run(client: &Client, command: &ClusterCommand) -> Result<Exit, CliError> {
    let cluster = ClusterState::fetch(client).await?;
    match command {
        ClusterCommand::Plan(args) => {
            let Some(plan) = cluster.plan(args)? else { return print_nothing_to_do() };
            cluster.print_plan(&plan, args.json, "would move")?;
            Ok(Exit::Ok)
        }
        ClusterCommand::Commit(args) => {
            let Some(plan) = cluster.plan(&args.change)? else { return print_nothing_to_do() };
            let epoch = plan.target.epoch();
            cluster.print_plan(&plan, args.change.json, "moves")?;
            client
                .change_topology(&Command::Begin { target: plan.target, lost: plan.lost })
                .await?;
            match args.wait {
                true => wait_for_epoch(client, epoch).await,
                false => Ok(Exit::Ok),
            }
        }
        ClusterCommand::Status(args) => {
            match args.json {
                true => print_json(&cluster.progress())?,
                false => print(cluster.progress().text().as_bytes())?,
            }
            Ok(Exit::Ok)
        }
        ClusterCommand::Cancel => {
            let Some(target) = cluster.topology.target() else {
                let text =
                    "no change can be canceled: none is under way, or its data has moved already";
                return Err(CliError::new(Exit::Usage, text));
            };
            client.change_topology(&Command::Cancel { epoch: target.epoch() }).await?;
            print(b"canceled: the old nodes keep the data\n")?;
            Ok(Exit::Ok)
        }
    }
}

fn print_nothing_to_do() -> Result<Exit, CliError> {
    let text = "nothing to change: no node waits for data; start one with `coronetd --join HOST:PORT`, or \
                see --help\n";
    print(text.as_bytes())?;
    Ok(Exit::Ok)
}

/// Polls the cluster until the change to the placement table of `epoch` is complete.
async fn wait_for_epoch(client: &Client, epoch: Epoch) -> Result<Exit, CliError> {
    let mut last = String::new();
    loop {
        let cluster = ClusterState::fetch(client).await?;
        if cluster.topology.table().epoch() > epoch {
            return Err(CliError::new(Exit::Failed, "the change was canceled"));
        }
        let is_done = cluster.topology.change().is_none();
        if is_done && cluster.topology.table().epoch() == epoch {
            eprintln!("done");
            return Ok(Exit::Ok);
        }
        let progress = cluster.progress().summary();
        if progress != last {
            eprintln!("{progress}");
            last = progress;
        }
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
}

struct ChangePlan {
    target: PlacementTable,
    lost: BTreeSet<NodeId>,
}

/// What one node knows of its cluster.
struct ClusterState {
    topology: Topology,
    members: Vec<Member>,
    /// The members that the queried node considers alive.
    reachable: BTreeSet<NodeId>,
}

impl ClusterState {
    async fn fetch(client: &Client) -> Result<ClusterState, CliError> {
        let view = client.cluster_view().await?;
        let failed = |text: String| CliError::new(Exit::Failed, text);
        let view = snapshot::decode(&view)
            .map_err(|error| failed(format!("the node's view of its cluster {error}")))?;
        if view.cluster.is_standalone() {
            let text = "this node is standalone and no other can join it; to begin a cluster, start \
                        coronetd with cluster.initial_nodes set to its own peer address";
            return Err(CliError::new(Exit::Failed, text));
        }
        let Some(topology) = view.delta.topology else {
            let text = "the cluster is not bootstrapped yet: start all of its initial nodes";
            return Err(CliError::new(Exit::Unavailable, text));
        };
        let topology = Topology::decode(&topology).map_err(|error| failed(error.to_string()))?;
        let nodes = client.topology().await?.map(|seen| seen.nodes).unwrap_or_default();
        let reachable = nodes.into_iter().filter(|node| node.alive).map(|node| node.id).collect();
        Ok(ClusterState { topology, members: view.delta.members, reachable })
    }

    fn name(&self, id: NodeId) -> String {
        let member = self.members.iter().find(|member| member.id == id);
        member.map_or_else(|| id.to_string(), |member| member.client_address.clone())
    }

    /// Returns the index of the node with this client address or id.
    fn find_node(&self, nodes: &[PlacedNode], name: &str) -> Result<usize, CliError> {
        let is_named =
            |node: &PlacedNode| self.name(node.id) == name || node.id.to_string() == name;
        nodes.iter().position(is_named).ok_or_else(|| {
            let known: Vec<String> = nodes.iter().map(|node| self.name(node.id)).collect();
            let known = known.join(", ");
            CliError::new(Exit::Usage, format!("no node is called {name}; there are {known}"))
        })
    }

    /// `None` if nothing would change.
    fn plan(&self, args: &ChangeArgs) -> Result<Option<ChangePlan>, CliError> {
        let usage = |text: String| CliError::new(Exit::Usage, text);
        let table = self.topology.table();
        let mut nodes = table.nodes().to_vec();
        let waiting = self.members.iter().filter(|member| {
            table.node(member.id).is_none() && self.reachable.contains(&member.id)
        });
        nodes.extend(waiting.map(|member| PlacedNode {
            id: member.id,
            rack: member.rack.clone(),
            weight: member.weight.max(1),
        }));
        for change in &args.weight {
            let (name, weight) = split_assignment(change)?;
            let at = self.find_node(&nodes, name)?;
            nodes[at].weight = weight.parse().map_err(|_| {
                usage(format!("the weight {weight:?} is invalid: use a whole number"))
            })?;
        }
        for change in &args.rack {
            let (name, rack) = split_assignment(change)?;
            let at = self.find_node(&nodes, name)?;
            nodes[at].rack = rack.to_owned();
        }
        let mut lost = BTreeSet::new();
        for name in &args.remove {
            lost.insert(nodes.remove(self.find_node(&nodes, name)?).id);
        }
        for name in &args.leave {
            nodes.remove(self.find_node(&nodes, name)?);
        }
        nodes.sort();
        if nodes == table.nodes() {
            return Ok(None);
        }
        let target = table.rebalance(Epoch(table.epoch().0 + 1), nodes);
        let target = target.map_err(|error| usage(error.to_string()))?;
        Ok(Some(ChangePlan { target, lost }))
    }

    fn print_plan(&self, plan: &ChangePlan, json: bool, verb: &str) -> Result<(), CliError> {
        let moves = self.topology.table().moves_to(&plan.target);
        let plan = RingPlan::new(moves, &plan.target.balance(), |id| self.name(id));
        match json {
            true => print_json(&plan),
            false => print(plan.text(verb).as_bytes()),
        }
    }

    fn progress(&self) -> Progress {
        let topology = &self.topology;
        let stage = topology.change().map(|change| match change.stage {
            Stage::Filling { .. } => "filling",
            Stage::Settling => "settling",
        });
        let ids: BTreeSet<NodeId> = topology
            .nodes()
            .into_iter()
            .chain(self.members.iter().map(|member| member.id))
            .collect();
        let describe = |id: NodeId| {
            let table = topology.table();
            let next = topology.target().unwrap_or(table);
            let state = match (table.node(id).is_some(), next.node(id).is_some()) {
                (true, true) => "member",
                (true, false) => "leaving",
                (false, true) => "joining",
                (false, false) if topology.nodes().contains(&id) => "leaving",
                (false, false) => "waiting",
            };
            NodeProgress {
                node: id.to_string(),
                address: self.name(id),
                state,
                partitions_fetched: topology.filled_count(id),
                partitions_left: topology.unfilled(id).len(),
            }
        };
        let nodes = ids.into_iter().map(describe).collect();
        Progress { version: topology.version(), epoch: topology.table().epoch().0, stage, nodes }
    }
}

fn split_assignment(text: &str) -> Result<(&str, &str), CliError> {
    let error = || CliError::new(Exit::Usage, format!("{text:?} must have the form ADDRESS=VALUE"));
    text.rsplit_once('=').ok_or_else(error)
}

#[derive(Debug, Serialize)]
struct Progress {
    version: u64,
    epoch: u64,
    /// `None` unless a change is under way.
    stage: Option<&'static str>,
    nodes: Vec<NodeProgress>,
}

#[derive(Debug, Serialize)]
struct NodeProgress {
    node: String,
    address: String,
    state: &'static str,
    partitions_fetched: usize,
    partitions_left: usize,
}

impl Progress {
    fn summary(&self) -> String {
        let fetched: usize = self.nodes.iter().map(|node| node.partitions_fetched).sum();
        let left: usize = self.nodes.iter().map(|node| node.partitions_left).sum();
        match self.stage {
            Some("filling") => format!("{fetched} of {} partitions have moved", fetched + left),
            Some(_) => "all data has moved; waiting until every node knows it".to_owned(),
            None => format!("no change is under way; placement of epoch {}", self.epoch),
        }
    }

    fn text(&self) -> String {
        let mut text = self.summary() + "\n";
        let width = self.nodes.iter().map(|node| node.address.len()).max().unwrap_or(0);
        for node in &self.nodes {
            let NodeProgress { address, state, partitions_fetched, partitions_left, .. } = node;
            // Writing to a String cannot fail.
            let _ = write!(text, "  {address:<width$}  {state}");
            let total = partitions_fetched + partitions_left;
            let _ = match (total, *state) {
                (0, "waiting") => writeln!(text, ": no data yet, run `coronet cluster commit`"),
                (0, _) => writeln!(text),
                _ => writeln!(text, ": has {partitions_fetched} of {total} new partitions"),
            };
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::Incarnation;
    use coronet_ring::gossip::member::{MemberStatus, MemberVersion};

    use super::*;

    fn member(id: u128) -> Member {
        Member {
            id: NodeId(id),
            version: MemberVersion::default(),
            incarnation: Incarnation(1),
            status: MemberStatus::Up,
            client_address: format!("10.0.0.{id}:4720"),
            peer_address: format!("10.0.0.{id}:4721"),
            rack: format!("rack-{id}"),
            weight: 1,
            cores: 1,
            topology: 1,
            cleaned: 0,
        }
    }

    /// Nodes 1 and 2 have data, node 3 waits.
    fn cluster() -> ClusterState {
        let placed =
            |id: u128| PlacedNode { id: NodeId(id), rack: format!("rack-{id}"), weight: 1 };
        let table = PlacementTable::create(Epoch(1), 64, 3, (1..=2).map(placed).collect()).unwrap();
        ClusterState {
            topology: Topology::first(table),
            members: (1..=3).map(member).collect(),
            reachable: (1..=3).map(NodeId).collect(),
        }
    }

    fn ids(plan: &ChangePlan) -> Vec<u128> {
        plan.target.nodes().iter().map(|node| node.id.0).collect()
    }

    #[test]
    fn waiting_nodes_join_and_named_ones_leave() {
        let cluster = cluster();
        let plan = cluster.plan(&ChangeArgs::default()).unwrap().unwrap();
        assert_eq!((ids(&plan), plan.lost.len()), (vec![1, 2, 3], 0));
        let names = |id: u128| vec![format!("10.0.0.{id}:4720")];
        let leave = ChangeArgs { leave: names(1), ..ChangeArgs::default() };
        assert_eq!(ids(&cluster.plan(&leave).unwrap().unwrap()), [2, 3]);
        let remove = ChangeArgs { remove: names(2), ..ChangeArgs::default() };
        let plan = cluster.plan(&remove).unwrap().unwrap();
        assert_eq!((ids(&plan), plan.lost), (vec![1, 3], BTreeSet::from([NodeId(2)])));
        let unknown = ChangeArgs { leave: names(9), ..ChangeArgs::default() };
        assert_eq!(cluster.plan(&unknown).err().map(|error| error.exit), Some(Exit::Usage));
    }

    #[test]
    fn plan_without_a_change_is_none() {
        let mut cluster = cluster();
        cluster.reachable.remove(&NodeId(3));
        assert!(cluster.plan(&ChangeArgs::default()).unwrap().is_none());
        let weight = ChangeArgs { weight: vec!["10.0.0.1:4720=3".into()], ..ChangeArgs::default() };
        assert_eq!(cluster.plan(&weight).unwrap().unwrap().target.nodes()[0].weight, 3);
    }

    #[test]
    fn status_shows_what_each_node_has_fetched() {
        let mut cluster = cluster();
        let text = cluster.progress().text();
        assert!(text.starts_with("no change is under way; placement of epoch 1\n"), "{text}");
        assert!(text.contains("10.0.0.3:4720  waiting: no data yet"), "{text}");
        let plan = cluster.plan(&ChangeArgs::default()).unwrap().unwrap();
        let begin = Command::Begin { target: plan.target, lost: plan.lost };
        cluster.topology = cluster.topology.apply(&begin).unwrap();
        let text = cluster.progress().text();
        assert!(text.contains("10.0.0.3:4720  joining: has 0 of 64 new partitions"), "{text}");
    }
}
