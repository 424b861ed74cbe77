//! An operator who moves data between the nodes while they serve requests.
//!
//! Nodes get new weights. A node with weight 0 hands over all its partitions and may gain
//! partitions later. At least N nodes retain a positive weight, unless the run changes N.
//! Some changes also split the partitions.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::codec::{ClusterRequest, Request};
use coronet_ring::gossip::snapshot;
use coronet_ring::keyspace::ReplicaCounts;
use coronet_ring::placement::rebalance_table;
use coronet_ring::topology::Command;
use coronet_ring::{Epoch, KeyspaceId, PlacedNode, PlacementTable, Topology};
use coronet_sim::{Rng, SimEnv};

use super::keyspaces::KEYSPACE_NAME;
use super::requests::{connect, fetch_body};
use super::world::World;
use crate::{Client, NodeTransport};

/// Chance that the operator cancels a change that is under way.
const CANCEL_PERCENT: u64 = 20;
/// Chance that a change splits the partitions, into 2 to 8 times as many.
const SPLIT_PERCENT: u64 = 40;
/// More subpartitions would make runs slower without reaching other code.
const MAX_SUBPARTITIONS: u32 = 128;

#[derive(Clone, Copy)]
enum Goal {
    Weights { min_nodes: usize },
    Replicas(u8),
}

/// Begins or cancels a change through a random running node. The change sets `new_n` for all
/// keyspaces, or else new weights.
pub fn start_change(world: &World, rng: &mut Rng, new_n: Option<u8>) {
    let running: Vec<_> = world.directory.borrow().iter().flatten().map(Rc::clone).collect();
    if running.is_empty() {
        return;
    }
    let network = Rc::clone(&running[rng.index(running.len())]);
    let min_nodes = world.history.borrow().min_replicas().into();
    let goal = new_n.map_or(Goal::Weights { min_nodes }, Goal::Replicas);
    let own_rng = rng.fork();
    let cancels = rng.below(100) < CANCEL_PERCENT;
    let env = world.sim.node_env("operator");
    env.clone().spawn(TaskClass::Foreground, async move {
        change_topology(&env, &network, goal, own_rng, cancels).await;
    });
}

/// Returns `None` if the node does not reply or no change was made; the operator does not retry.
async fn change_topology(
    env: &SimEnv,
    network: &Rc<NodeTransport>,
    goal: Goal,
    mut rng: Rng,
    cancels: bool,
) -> Option<()> {
    let client = connect(env, network).await?;
    let topology = fetch_topology(env, &client).await?;
    let command = match (topology.change(), topology.target()) {
        (None, _) => plan_change(topology.table(), goal, &mut rng)?,
        (Some(change), Some(target)) if cancels && change.lost.is_empty() => {
            Command::Cancel { epoch: target.epoch() }
        }
        _ => return None,
    };
    send_command(env, &client, &command).await
}

fn plan_change(table: &PlacementTable, goal: Goal, rng: &mut Rng) -> Option<Command> {
    let mut table = table.clone();
    let mut nodes = table.nodes().to_vec();
    let mut counts = ReplicaCounts::new();
    match goal {
        Goal::Weights { min_nodes } => draw_weights(&mut nodes, min_nodes, rng),
        Goal::Replicas(n) => {
            table = table.widened_to(n);
            counts.extend([(KeyspaceId::DEFAULT, n), (KeyspaceId::of(KEYSPACE_NAME), n)]);
        }
    }
    if rng.below(100) < SPLIT_PERCENT {
        let count = table.subpartition_count() << rng.range(1, 3);
        table = table.split_into(count.min(MAX_SUBPARTITIONS)).ok()?;
    }
    let target = rebalance_table(&table, Epoch(table.epoch().0 + 1), nodes).ok()?;
    Some(Command::Begin { target, lost: BTreeSet::new(), counts })
}

fn draw_weights(nodes: &mut [PlacedNode], min_nodes: usize, rng: &mut Rng) {
    nodes.iter_mut().for_each(|node| node.weight = rng.below(3) as u32); // below 3
    let count = nodes.len();
    let first = rng.index(count);
    for at in (0..count).map(|at| (first + at) % count) {
        if nodes.iter().filter(|node| node.weight > 0).count() < min_nodes {
            nodes[at].weight = nodes[at].weight.max(1);
        }
    }
}

pub(super) async fn send_command(env: &SimEnv, client: &Client, command: &Command) -> Option<()> {
    let mut encoded = Vec::new();
    command.encode(&mut encoded);
    send_request(env, client, ClusterRequest::Change(&encoded)).await.map(drop)
}

pub(super) async fn send_request(
    env: &SimEnv,
    client: &Client,
    request: ClusterRequest<'_>,
) -> Option<Vec<u8>> {
    fetch_body(env, client, &Request::Cluster(request)).await
}

/// The topology that a node knows.
pub(super) async fn fetch_topology(env: &SimEnv, client: &Client) -> Option<Topology> {
    let view = snapshot::decode(&send_request(env, client, ClusterRequest::View).await?).ok()?;
    Topology::decode(&view.delta.topology?).ok()
}

/// Waits until no node knows of a change under way. Returns whether all agree on that in time.
pub async fn wait_for_end(env: &SimEnv, clients: &[Rc<Client>], timeout: Duration) -> bool {
    let end = env.now().after(timeout);
    loop {
        let mut versions = BTreeSet::new();
        for client in clients {
            let known = fetch_topology(env, client).await.filter(|known| known.change().is_none());
            versions.insert(known.map(|known| known.version()));
        }
        if versions.len() == 1 && !versions.contains(&None) {
            return true;
        }
        if env.now() >= end {
            return false;
        }
        env.sleep(Duration::from_millis(500)).await;
    }
}
