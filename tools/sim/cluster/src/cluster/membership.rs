//! An operator who adds and removes nodes while they serve requests.
//!
//! A spare host starts with the view of another node, as with `coronetd --join`. A host is shut
//! down for good as soon as the operator sees that its node has left or is declared lost.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::codec::ClusterRequest;
use coronet_ring::gossip::member::Member;
use coronet_ring::gossip::snapshot;
use coronet_ring::placement::rebalance_table;
use coronet_ring::topology::Command;
use coronet_ring::{Epoch, KeyspaceId, NodeId, PlacedNode, Replication, Subpartition, Topology};
use coronet_sim::SimEnv;

use super::clients::Directory;
use super::fault::Fault;
use super::hosts::HostRole;
use super::nemesis::PlannedFault;
use super::rebalance::{send_command, send_request};
use super::requests::connect;
use super::world::World;
use crate::Client;

/// Hosts that can join in a run.
pub(super) const SPARE_HOSTS: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Longest time for a healed cluster to finish its changes and cleanups.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);

/// What a node has reported of its cluster.
pub struct View {
    pub encoded: Vec<u8>,
    pub topology: Topology,
    members: Vec<Member>,
}

impl View {
    pub async fn fetch(env: &SimEnv, client: &Client) -> Option<View> {
        let encoded = send_request(env, client, ClusterRequest::View).await?;
        let delta = snapshot::decode(&encoded).ok()?.delta;
        let topology = Topology::decode(&delta.topology?).ok()?;
        Some(View { encoded, topology, members: delta.members })
    }

    fn is_waiting_to_join(&self, id: NodeId) -> bool {
        self.topology.table().node(id).is_none() && !self.topology.is_removed(id)
    }

    /// Begins the change by which the waiting nodes join, once the cluster then has `nodes`.
    pub async fn admit_nodes(self, env: &SimEnv, client: &Client, nodes: usize) -> Option<()> {
        let view = Some(self).filter(|view| view.members.len() == nodes)?;
        send_command(env, client, &Operator::default().plan_change(view, 1)?).await
    }

    fn is_settled(&self) -> bool {
        self.topology.change().is_none()
            && !self.members.iter().any(|member| member.is_in_cleanup(&self.topology))
    }
}

#[derive(Default)]
pub(super) struct Operator {
    /// The view with the newest topology so far.
    pub view: Option<View>,
    /// Nodes to take out, one per change, by [`Fault::Leave`] or [`Fault::Remove`].
    departures: VecDeque<(NodeId, Fault)>,
    /// Nodes that the operator has declared lost.
    lost: BTreeSet<NodeId>,
    /// The operator only observes the cluster.
    pub is_idle: bool,
}

impl Operator {
    fn has_pending_change(&self) -> bool {
        !self.view.as_ref().is_some_and(View::is_settled)
            || !(self.is_idle || self.departures.is_empty())
    }

    fn has_newer_view(&self, view: &View) -> bool {
        self.view.as_ref().is_some_and(|known| known.topology.version() > view.topology.version())
    }

    /// Returns the change to begin: waiting nodes join, and the next one departs if `replicas`
    /// remain.
    fn plan_change(&mut self, view: View, replicas: usize) -> Option<Command> {
        if self.has_newer_view(&view) {
            return None;
        }
        let view = self.view.insert(view);
        if self.is_idle || view.topology.change().is_some() {
            return None;
        }
        let placement = view.topology.table();
        let mut nodes = placement.nodes().to_vec();
        for member in view.members.iter().filter(|member| view.is_waiting_to_join(member.id)) {
            nodes.push(PlacedNode { id: member.id, rack: member.rack.clone(), weight: 1 });
        }
        let mut lost = BTreeSet::new();
        if let Some((id, fault)) = self.departures.pop_front()
            && placement.node(id).is_some()
            && nodes.iter().filter(|node| node.id != id && node.weight > 0).count() >= replicas
        {
            nodes.retain(|node| node.id != id);
            // Fewer than three nodes have a single voter, whose loss would end all changes.
            lost.extend((fault == Fault::Remove && placement.nodes().len() > 2).then_some(id));
        }
        if nodes == placement.nodes() {
            return None;
        }
        let target = rebalance_table(placement, Epoch(placement.epoch().0 + 1), nodes).ok()?;
        self.lost.extend(&lost);
        Some(Command::Begin { target, lost, counts: [].into() })
    }
}

/// If the run has an operator, it polls a random node every 300 ms; less often in a quiet span
/// without a pending change.
pub(super) fn start_operator(world: &World) {
    let Some(operator) = world.operator.clone() else { return };
    let directory = Rc::clone(&world.directory);
    let replicas = usize::from(world.history.borrow().min_replicas());
    let pace = Rc::clone(&world.pace);
    let env = world.sim.node_env("operator");
    env.clone().spawn(TaskClass::Foreground, async move {
        loop {
            poll_node(&env, &directory, &operator, replicas).await;
            let pause = match operator.borrow().has_pending_change() {
                true => POLL_INTERVAL,
                false => pace.stretch_pause(env.now(), POLL_INTERVAL, POLL_INTERVAL),
            };
            env.sleep(pause).await;
        }
    });
}

async fn poll_node(
    env: &SimEnv,
    directory: &Directory,
    operator: &RefCell<Operator>,
    replicas: usize,
) -> Option<()> {
    let running: Vec<_> = directory.borrow().iter().flatten().map(Rc::clone).collect();
    let network = running.get(env.random() as usize % running.len().max(1))?;
    let client = connect(env, network).await?;
    let view = View::fetch(env, &client).await?;
    let command = operator.borrow_mut().plan_change(view, replicas)?;
    send_command(env, &client, &command).await
}

pub(super) fn start_change(world: &mut World, planned: &PlannedFault) {
    let Some(operator) = world.operator.clone() else { return };
    let mut operator = operator.borrow_mut();
    if planned.fault != Fault::Join {
        let node = world.hosts[planned.host].node;
        return operator.departures.extend(node.map(|node| (node, planned.fault)));
    }
    if let Some(view) = &operator.view
        && let Some(at) = world.hosts.iter().position(|host| host.role == HostRole::Spare)
    {
        world.hosts[at].role = HostRole::Member;
        world.hosts[at].membership.joined_view = Some(view.encoded.clone());
        world.start_process(at);
    }
}

/// Shuts down the hosts whose nodes have left or are declared lost.
pub(super) fn retire_hosts(world: &mut World) {
    let Some(operator) = world.operator.clone() else { return };
    let Some(View { topology, .. }) = &operator.borrow().view else { return };
    for at in 0..world.hosts.len() {
        let host = &mut world.hosts[at];
        let Some(node) = host.node.filter(|_| host.role == HostRole::Member) else { continue };
        if topology.is_lost(node) || topology.is_removed(node) {
            host.role = HostRole::Retired;
            if operator.borrow().lost.contains(&node) {
                world.history.borrow_mut().disk_losses.push(host.env.now());
            }
            world.stop_process(at, true);
        }
    }
}

/// Runs the healed cluster until no change or cleanup is under way, and records the final N.
pub(super) fn wait_until_settled(world: &mut World) {
    let Some(operator) = world.operator.clone() else { return };
    let end = world.sim.elapsed() + SETTLE_TIMEOUT;
    while !operator.borrow().view.as_ref().is_some_and(View::is_settled) {
        if world.sim.elapsed() >= end {
            let what =
                format!("liveness: a topology change or its cleanup exceeds {SETTLE_TIMEOUT:?}");
            return world.report_violation(&what);
        }
        world.run_for(POLL_INTERVAL);
    }
    let mut history = world.history.borrow_mut();
    if let Some(view) = operator.borrow().view.as_ref().filter(|_| history.is_resizing) {
        let replication = Replication::new(KeyspaceId::DEFAULT, history.defined_n);
        let replicas = view.topology.serving_replicas(Subpartition::default(), replication);
        history.replicas = replicas.len() as u8; // at most 16
    }
}
