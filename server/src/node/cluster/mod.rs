//! A node's part in its cluster; runs on the control core.
//!
//! The logic is in `coronet_ring`: coordinators, gossip, failure detector and placement are state
//! machines without I/O. This module connects them to messages, links and time.
//!
//! A data core that cannot answer a client request alone sends it here, with its own part already
//! done. [`client_requests`] starts a coordinator, whose effects [`effects`] carries out: requests
//! to replicas, on this node's data cores or over a peer link ([`rpc`]), read repairs, hints, and
//! the outcome, which the core of the connection encodes. [`requests`] holds the running
//! coordinators, their timers and pending RPCs, and bounds them: beyond 100,000 requests, 512 MiB
//! in total or 64 MiB without a reply, a request is refused as "busy", and so is a read whose
//! copies exceed the 512 MiB. [`inbound`] holds the requests of other nodes until there is room for
//! their responses.
//!
//! [`anti_entropy`] compares the replicas of all partitions in the background and repairs them.
//! [`members`] and [`gossip`] exchange gossip every 300 ms and decide which nodes coordinators can
//! rely on. [`topology`] takes part in the log that changes the cluster, [`transfer`] fetches the
//! data of partitions that this node gains, [`rebuild`] that of partitions that have lost data.
//! [`links`] carries all messages between nodes. [`keyspaces`] and [`schema_agreement`] define
//! keyspaces. [`cleanup`] deletes the partitions that this node gives up, [`collection`] the
//! tombstones that no node needs any more.
//!
//! Invariants: a node counts as alive only while messages can travel both ways. The heartbeat of
//! this node advances only while all its data cores make progress. A node whose stored view of the
//! cluster is damaged does not start, because it would not know where its data belongs.

mod anti_entropy;
mod cleanup;
mod client_requests;
mod collection;
mod copies;
mod dialing;
mod directed_repair;
mod effects;
mod explain;
mod gossip;
mod handshake;
mod hint_replay;
mod inbound;
mod keyspaces;
mod latency;
mod link;
mod link_timeout;
mod links;
mod members;
mod pending_rpc;
mod rebuild;
mod refused_hints;
mod report;
mod requests;
mod rpc;
mod schema_agreement;
mod stored_view;
mod topology;
mod topology_change;
mod transfer;

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Nanos, TaskClass};
use coronet_net::peer::PeerMessage;
use coronet_ring::coordinate::message::ReplicaResponse;
use coronet_ring::gossip::member::Member;
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::{CoreId, Epoch, Horizon, KeyspaceId, NodeId, PartitionMap};

use super::keyspaces::{Rollout, SaveTracker};
use super::message::{
    ClusterCommand, CollectionReport, CoordinatedRequest, DefinitionResult, KeyspaceCommand, Loss,
    RepairCommand, ReplyAddress,
};
use super::shard::OutputState;
use super::state_file::CLUSTER_VIEW;
use super::{ConnId, ConnKind, CoreMessage, HintDelivery, NodeEnv, PartitionHint, to_nanos};
use anti_entropy::AntiEntropy;
use cleanup::Cleanup;
use collection::Collection;
use directed_repair::DirectedRepairs;
pub use gossip::ALL_REACHED;
use inbound::{InboundRequest, InboundRequests};
use links::{LinkEvent, PeerLinks};
use members::Members;
use rebuild::Rebuild;
use refused_hints::RefusedHints;
use requests::Requests;
use schema_agreement::SchemaAgreement;
use stored_view::StoredView;
pub use stored_view::{ClusterError, StoredCluster, read_stored_cluster, store_cluster_view};
use topology::TopologyDriver;
use topology_change::PendingChange;
use transfer::Transfer;

/// How often the data cores replay their hints for reachable nodes.
const HINT_REPLAY_INTERVAL: Duration = Duration::from_secs(1);
/// Timer resolution: a request times out at most 5 ms late, because the timer task does not notice
/// new requests while it sleeps.
const MIN_TIMER_SLEEP: Duration = Duration::from_micros(500);
const MAX_TIMER_SLEEP: Duration = Duration::from_millis(5);

#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// Must be equal on all initial nodes.
    pub bootstrap: BootstrapConfig,
    /// The member entry that this node gossips about itself.
    pub me: Member,
    pub stored: StoredCluster,
    /// N of keyspaces that do not choose it. May exceed the number of nodes.
    pub replicas: u8,
    pub data_dir: PathBuf,
    pub max_key_bytes: usize,
    /// Bytes per second that anti-entropy may list, read and send; 0 turns it off.
    pub repair_rate: u64,
    /// Time of a round of anti-entropy in which all replicas are equal.
    pub repair_interval: Duration,
    /// Bytes per second that transfers and rebuilds may list, read and fetch.
    pub transfer_rate: u64,
    /// The phi from which a node is a suspect.
    pub phi_threshold: u8,
}

impl ClusterConfig {
    fn node_id(&self) -> NodeId {
        self.me.id
    }

    fn is_standalone(&self) -> bool {
        self.bootstrap.fingerprint().is_standalone()
    }
}

/// A handle; clones share its state.
pub struct Cluster<E: NodeEnv> {
    inner: Rc<Inner<E>>,
}

impl<E: NodeEnv> Clone for Cluster<E> {
    fn clone(&self) -> Self {
        Cluster { inner: Rc::clone(&self.inner) }
    }
}

struct Inner<E: NodeEnv> {
    env: E,
    state: RefCell<ClusterState<E>>,
    has_timer_task: Cell<bool>,
    has_topology_task: Cell<bool>,
}

struct ClusterState<E: NodeEnv> {
    env: E,
    config: ClusterConfig,
    partition_map: PartitionMap,
    links: PeerLinks,
    members: Members,
    requests: Requests,
    inbound: InboundRequests,
    anti_entropy: AntiEntropy,
    next_hint_replay: Nanos,
    refused_hints: RefusedHints,
    directed_repairs: DirectedRepairs,
    rollout: Rollout<E>,
    schema_agreements: Vec<SchemaAgreement>,
    /// Saves of the cluster view.
    saves: SaveTracker,
    topology: TopologyDriver,
    transfer: Transfer,
    cleanup: Cleanup,
    rebuild: Rebuild,
    collection: Collection<E>,
    /// Operators who wait for the beginning of a change.
    pending_changes: Vec<PendingChange>,
    /// This node takes no further part in the topology log.
    has_failed_topology_log: bool,
    /// Position among the removed nodes at which the next hint replay continues.
    rerouted_hints: usize,
    /// The last epoch that was written to the log.
    reported_epoch: Epoch,
    /// [`ALL_REACHED`] was written to the log.
    has_reached_all: bool,
}

impl<E: NodeEnv> Cluster<E> {
    /// `partition_map`: which data core owns which partition.
    ///
    /// # Errors
    /// When the stored view is damaged or belongs to another cluster.
    pub fn new(
        env: E,
        mut config: ClusterConfig,
        partition_map: PartitionMap,
    ) -> Result<Self, ClusterError> {
        let stored =
            StoredView::new(config.stored.view.clone(), &mut config.bootstrap, config.replicas)?;
        let snapshot = stored.snapshot.as_deref();
        let mut members = Members::new(&config, snapshot)?;
        for keyspace in stored.keyspaces {
            members.gossip.adopt_keyspace(keyspace);
        }
        let handshake = handshake::introduce_node(&config, members.epoch());
        // The horizon of a standalone node says nothing about the cluster that it enters.
        let is_new_cluster = snapshot.is_none() && config.stored.view.is_some();
        let horizon = if is_new_cluster { Horizon::default() } else { config.stored.horizon };
        let mut state = ClusterState {
            env: env.clone(),
            links: PeerLinks::new(handshake),
            cleanup: Cleanup::new(config.me.id, partition_map.cores(), &members.gossip),
            members,
            requests: Requests::new(),
            inbound: InboundRequests::default(),
            anti_entropy: AntiEntropy::new(config.repair_rate, config.transfer_rate),
            next_hint_replay: Nanos(0),
            refused_hints: RefusedHints::default(),
            directed_repairs: DirectedRepairs::default(),
            rollout: Rollout::new(env.clone(), partition_map.cores()),
            schema_agreements: Vec::new(),
            saves: SaveTracker::default(),
            topology: TopologyDriver::new(config.me.id, config.stored.topology_log.as_deref())?,
            transfer: Transfer::default(),
            rebuild: Rebuild::default(),
            collection: Collection::new(env.clone(), &config, partition_map.cores(), horizon),
            pending_changes: Vec::new(),
            has_failed_topology_log: false,
            rerouted_hints: 0,
            reported_epoch: Epoch(0),
            has_reached_all: false,
            partition_map,
            config,
        };
        state.saves.request_save();
        // Data cores serve requests once they know the placement; by then they need the
        // definitions.
        for keyspace in state.members.gossip.definitions().values() {
            state.rollout.deploy_definition(keyspace.clone());
        }
        if let Some(topology) = state.members.topology() {
            state.links.follow_topology(topology);
        }
        state.publish_default_keyspace();
        state.refresh_placement();
        let inner = Inner {
            env,
            state: RefCell::new(state),
            has_timer_task: Cell::new(false),
            has_topology_task: Cell::new(false),
        };
        Ok(Cluster { inner: Rc::new(inner) })
    }

    pub fn coordinate_request(&self, request: CoordinatedRequest) {
        self.update_state(|state| state.coordinate_request(request));
    }

    pub(super) fn on_keyspace_command(&self, reply_to: ReplyAddress, command: &KeyspaceCommand) {
        self.update_state(|state| state.on_keyspace_command(reply_to, command));
    }

    pub(super) fn on_cluster_command(&self, reply_to: ReplyAddress, command: &ClusterCommand) {
        self.update_state(|state| state.on_cluster_command(reply_to, command));
    }

    pub(super) fn on_repair_command(&self, reply_to: ReplyAddress, command: &RepairCommand) {
        self.update_state(|state| state.on_repair_command(reply_to, command));
    }

    pub(super) fn reply_topology(&self, reply_to: ReplyAddress) {
        self.inner.state.borrow().reply_topology(reply_to);
    }

    /// The counters that STATS reports under `cluster.`.
    pub fn counters(&self) -> Vec<(String, u64)> {
        let state = self.inner.state.borrow();
        let config = &state.config;
        [
            ("replicas", u64::from(state.effective_replicas())),
            ("replicas_configured", u64::from(config.replicas)),
            ("transfer_rate", config.transfer_rate),
        ]
        .into_iter()
        .chain(state.requests.counters())
        .chain(state.anti_entropy.counters())
        .chain(state.collection.counters())
        .chain(state.transfer.counters(state.env.now()))
        .map(|(name, value)| (format!("cluster.{name}"), value))
        .collect()
    }

    /// A response from a data core of this node.
    pub fn on_response(&self, rpc_id: u64, response: ReplicaResponse) {
        self.update_state(|state| state.on_response(state.config.node_id(), rpc_id, response));
    }

    pub(super) fn set_repair_rate(&self, bytes_per_second: u64) {
        self.inner.state.borrow_mut().anti_entropy.set_rate(bytes_per_second);
    }

    /// A data core will not respond: the request may or may not have been applied.
    pub fn on_response_lost(&self, rpc_id: u64) {
        self.update_state(|state| state.on_response_lost(rpc_id));
    }

    pub(super) fn on_keyspace_defined(&self, result: DefinitionResult) {
        self.update_state(|state| state.rollout.on_keyspace_defined(result));
    }

    pub(super) fn start_rebuild(&self, losses: &[Loss]) {
        self.update_state(|state| state.start_rebuild(losses));
    }

    pub(super) fn on_cleaned_up(&self, core: CoreId, stage: u64) {
        self.update_state(|state| state.cleanup.on_core_done(core, stage));
    }

    pub(super) fn on_collected(&self, report: CollectionReport) {
        self.update_state(|state| {
            state.collection.on_report(report);
            state.continue_collection();
        });
    }

    pub fn deliver_hint(&self, delivery: HintDelivery) {
        self.update_state(|state| state.deliver_hint(delivery));
    }

    pub fn deliver_partition_hint(&self, hint: PartitionHint) {
        self.update_state(|state| state.directed_repairs.push(hint));
    }

    /// Whether the connection is a peer link.
    pub fn has_link(&self, conn: ConnId) -> bool {
        self.inner.state.borrow().links.contains(conn)
    }

    /// A connection from or to another node.
    pub fn connect(&self, conn: ConnId, kind: ConnKind) {
        self.update_state(|state| state.links.connect(conn, kind, state.env.now()));
    }

    pub fn on_dial_failed(&self, dial_id: u64) {
        self.update_state(|state| state.links.on_dial_failed(dial_id));
    }

    pub fn receive(&self, conn: ConnId, bytes: &[u8]) {
        self.update_state(|state| {
            // Part of a message shows that its sender is alive, too: on a slow network a large one
            // takes longer than the failure detector waits.
            if let Some(node) = state.links.sender(conn) {
                state.members.record_contact(node, state.env.now());
            }
            state.links.receive(conn, bytes);
        });
    }

    /// The other node has closed its sending side, which makes the link useless.
    pub fn on_end_of_input(&self, conn: ConnId) {
        self.update_state(|state| state.links.close(conn));
    }

    pub fn disconnect(&self, conn: ConnId) {
        self.update_state(|state| state.links.disconnect(conn));
    }

    /// The next link with output.
    pub fn next_dirty(&self) -> Option<ConnId> {
        self.inner.state.borrow_mut().links.next_dirty()
    }

    /// Appends the output of a link to `into`.
    pub fn take_output(&self, conn: ConnId, into: &mut Vec<u8>) -> OutputState {
        self.inner.state.borrow_mut().links.take_output(conn, into)
    }

    /// Called about every 50 ms. `is_healthy`: all data cores make progress; otherwise the
    /// heartbeat stands still.
    pub fn tick(&self, is_healthy: bool) {
        self.update_state(|state| state.tick(is_healthy));
    }

    /// Running requests, including those that were answered and finish in the background.
    pub fn in_flight(&self) -> usize {
        self.inner.state.borrow().requests.len()
    }

    /// Runs `action`, then handles what follows from it: link events, output and timers.
    fn update_state(&self, action: impl FnOnce(&mut ClusterState<E>)) {
        let mut state = self.inner.state.borrow_mut();
        action(&mut state);
        state.handle_link_events();
        state.start_inbound_requests();
        state.continue_anti_entropy();
        if !state.requests.has_room_for(0) {
            state.refresh_placement();
        }
        if state.links.has_dirty() {
            self.inner.env.output_ready();
        }
        let has_timer = state.requests.next_tick().is_some();
        let has_topology_output = state.topology.has_output();
        drop(state);
        if has_topology_output && !self.inner.has_topology_task.get() {
            self.inner.has_topology_task.set(true);
            let cluster = self.clone();
            self.inner
                .env
                .spawn(TaskClass::Background, async move { cluster.run_topology_outputs().await });
        }
        if has_timer && !self.inner.has_timer_task.get() {
            self.inner.has_timer_task.set(true);
            let cluster = self.clone();
            self.inner.env.spawn(TaskClass::Foreground, async move { cluster.run_timers().await });
        }
    }

    /// Ticks requests at their time until none has a timer.
    async fn run_timers(&self) {
        loop {
            let next_tick = self.inner.state.borrow().requests.next_tick();
            let Some(next_tick) = next_tick else { break };
            let sleep = to_nanos(next_tick).since(self.inner.env.now());
            self.inner.env.sleep(sleep.clamp(MIN_TIMER_SLEEP, MAX_TIMER_SLEEP)).await;
            self.update_state(ClusterState::tick_requests);
        }
        self.inner.has_timer_task.set(false);
    }
}

impl<E: NodeEnv> ClusterState<E> {
    fn handle_link_events(&mut self) {
        while let Some(event) = self.links.events.pop_front() {
            match event {
                LinkEvent::Up(node) => {
                    self.members.record_contact(node, self.env.now());
                    let announcement = self.members.gossip.announce_self();
                    self.send_gossip(node, &announcement);
                    self.send_progress(node);
                    self.refresh_placement();
                    self.env.log(&format!("connected to node {node}"));
                }
                LinkEvent::Down(node) => {
                    self.env.log(&format!(
                        "lost the connection to node {node}; reconnecting, its pending requests \
                         fail over; if this repeats, check that node and the network"
                    ));
                    // The node has noticed, too, and does not wait for responses.
                    let bytes = self.drop_inbound_requests(node);
                    self.links.record_consumed(node, bytes);
                    self.on_node_lost(node);
                }
                LinkEvent::InboundUp(node) => self.dial_back(node),
                LinkEvent::InboundDown(node) => {
                    self.drop_inbound_requests(node);
                    self.on_node_lost(node);
                }
                LinkEvent::Message { from, message, bytes } => {
                    self.on_peer_message(from, message, bytes);
                }
                LinkEvent::OperatorNotice(text) => self.env.log(&text),
            }
        }
    }

    /// `bytes`: size of the message, which is owed as credit if it is a request.
    fn on_peer_message(&mut self, from: NodeId, message: PeerMessage, bytes: u64) {
        match message {
            PeerMessage::Request { .. } => {
                let arrived = self.env.now();
                self.inbound.push(from, InboundRequest { message, bytes, arrived });
            }
            PeerMessage::Response { rpc_id, response } => {
                self.on_response(from, rpc_id, response);
            }
            PeerMessage::Gossip(gossip) => {
                let mut events = Vec::new();
                let random = self.env.random();
                let response = self.members.on_gossip(&gossip, random, &mut events);
                if let Some(response) = response {
                    self.send_gossip(from, &response);
                }
                self.handle_gossip_events(events);
            }
            PeerMessage::Progress(progress) => {
                self.collection.cycles.on_progress(from, progress);
                self.continue_collection();
            }
            PeerMessage::TopologyLog(message) => self.on_topology_message(from, &message),
        }
    }

    fn tick(&mut self, is_healthy: bool) {
        let now = self.env.now();
        self.save_view();
        self.tick_schema_agreements();
        self.rollout.tick(&self.saves);
        if is_healthy {
            self.members.gossip.advance_heartbeat();
        }
        self.run_gossip_round(now);
        self.tick_topology();
        self.update_dial_targets(now);
        // The link to a suspect may be cut: a new connection gets through sooner than the old one
        // recovers.
        for node in self.members.find_connected_suspects(&self.links, now) {
            self.links.reset_link(node);
        }
        self.refresh_placement();
        self.gossip_with_strangers();
        self.report_all_reached();
        for dial in self.links.tick(now, self.env.random()) {
            self.env.dial(dial.id, &dial.address);
        }
        if now >= self.next_hint_replay {
            self.next_hint_replay = now.after(HINT_REPLAY_INTERVAL);
            self.members.latencies.decay_averages();
            self.expire_rpcs(now);
            self.store_refused_hints();
            self.replay_hints(now);
        }
        self.continue_directed_repairs();
        self.continue_rebuild();
        self.continue_collection();
        self.tick_anti_entropy();
    }

    /// N, limited to the number of nodes with data.
    fn effective_replicas(&self) -> u8 {
        let nodes = self.members.placement_table().map_or(1, |table| table.nodes().len());
        self.replica_count(KeyspaceId::DEFAULT).min(u8::try_from(nodes).unwrap_or(u8::MAX))
    }

    /// Updates what coordinators know of placement and reachability, and sends it to the data
    /// cores.
    fn refresh_placement(&mut self) {
        let is_overloaded = !self.requests.has_room_for(0);
        if self.members.refresh_view(&self.links, self.env.now(), is_overloaded) {
            let view = self.members.placement_view();
            for core in (0..self.partition_map.cores()).map(CoreId) {
                self.env.send(core, CoreMessage::Placement(view.clone()));
            }
        }
    }

    /// Saves the cluster view if it has changed.
    fn save_view(&mut self) {
        // The view of a new cluster must not be stored beside the horizon of the previous one.
        if self.collection.is_saving() {
            return;
        }
        let Some(save) = self.saves.start_save() else { return };
        let env = self.env.clone();
        let dir = self.config.data_dir.clone();
        let mut view = Vec::new();
        self.members.gossip.encode_snapshot(&mut view);
        self.env.spawn(TaskClass::Background, async move {
            let written = CLUSTER_VIEW.write(&env, &dir, &view).await;
            if let Err(error) = &written {
                // Not fatal: after a restart gossip brings the view again.
                env.log(&format!(
                    "cannot store the cluster state: {error}; retrying; after a restart this \
                     node learns it from the others; check the disk"
                ));
            }
            save.finish(written.is_ok());
        });
    }
}
