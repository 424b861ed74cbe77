//! A node's part in its cluster; runs on the control cores.
//!
//! The logic is in `coronet_ring`: coordinators, gossip, failure detector and placement are state
//! machines without I/O. This module connects them to messages, links and time.
//!
//! A data core that cannot serve a client request alone sends it here, with its own part already
//! done. [`client_requests`] starts a coordinator, whose effects [`effects`] carries out: requests
//! to replicas, on this node's data cores or over a peer link ([`rpc`]), read repairs, hints, and
//! the outcome, which the core of the connection encodes. [`requests`] holds the running
//! coordinators, their timers and pending RPCs, and bounds them: beyond 100,000 requests, 512 MiB
//! in total or 64 MiB without a reply, a request is refused as "busy", and so is a read whose
//! copies exceed the 512 MiB. [`inbound`] holds the requests of other nodes until there is room for
//! their responses.
//!
//! That work is [`coordination`]. With several control cores each does it for a subset of the
//! partitions, within limits and over links of its own ([`lanes`]). All that follows runs only on
//! the primary one, which publishes placement, cycle and linked nodes to each [`secondary`] one
//! and gets its status in return ([`primary`]).
//!
//! [`anti_entropy`] compares the replicas of all partitions in the background and repairs them.
//! [`members`] and [`gossip`] exchange gossip every 300 ms and decide which nodes coordinators can
//! rely on. [`topology`] takes part in the log that changes the cluster, [`transfer`] fetches the
//! data of partitions that this node gains, and [`rebuild`] restores partitions that have lost
//! data. [`links`] carries all messages between nodes. [`keyspaces`] and [`schema_agreement`]
//! define keyspaces. [`cleanup`] deletes the partitions that this node gives up, [`collection`] the
//! tombstones that no node needs any more. [`absences`] finds the nodes that are away for too long.
//! [`gateway`] and [`region_state`] serve the relays between regions. [`upgrade`] raises the
//! cluster version. [`clock`] compares the clocks of the nodes and tells the data cores the time.
//!
//! Invariants: a node counts as alive only while messages can travel both ways. Its heartbeats
//! count only while all its data cores make progress. A node whose stored view of the
//! cluster is damaged does not start, because it would not know where its data belongs.

mod absences;
mod anti_entropy;
mod cleanup;
mod client_requests;
mod clock;
mod collection;
mod coordination;
mod copies;
mod dialing;
mod directed_repair;
mod effects;
mod explain;
mod gateway;
mod gossip;
mod handle;
mod handshake;
mod hint_replay;
mod inbound;
mod inbound_rpc;
mod keyspaces;
mod lanes;
mod latency;
mod link;
mod link_routing;
mod link_timeout;
mod links;
mod members;
mod pending_rpc;
mod primary;
mod rebuild;
mod refused_hints;
mod region_state;
mod report;
mod requests;
mod rpc;
mod schema_agreement;
mod secondaries;
mod secondary;
mod stored_view;
mod topology;
mod topology_change;
mod transfer;
mod upgrade;

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Nanos, TaskClass};
use coronet_ring::gossip::member::Member;
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::upgrade::Upgrade;
use coronet_ring::{CoreId, Epoch, Horizon, KeyspaceId, NodeId, PartitionMap, Replication};

use super::control_layout::ControlLayout;
use super::keyspaces::{Rollout, SaveTracker};
use super::message::{
    ClusterCommand, CollectionReport, DefinitionResult, KeyspaceCommand, Loss, RepairCommand,
    ReplyAddress, SecondaryStatus,
};
use super::state_file::CLUSTER_VIEW;
use super::{ControlId, HintDelivery, NodeEnv, PartitionHint};
use absences::Absences;
use anti_entropy::AntiEntropy;
use cleanup::Cleanup;
use clock::ClockDriver;
use collection::Collection;
use coordination::Coordination;
use directed_repair::DirectedRepairs;
use gateway::Gateway;
pub use gossip::ALL_REACHED;
pub use handle::CoordinationHandle;
use members::Members;
use rebuild::Rebuild;
use region_state::RelayStatus;
use schema_agreement::SchemaAgreement;
use secondaries::Secondaries;
pub use secondary::SecondaryControl;
use stored_view::StoredView;
pub use stored_view::{ClusterError, StoredCluster, read_stored_cluster, store_cluster_view};
use topology::TopologyDriver;
use topology_change::PendingChange;
use transfer::Transfer;
use upgrade::UpgradeDriver;

/// How often the data cores replay their hints for reachable nodes.
const HINT_REPLAY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// Must be equal on all initial nodes.
    pub bootstrap: BootstrapConfig,
    /// The member entry that this node gossips about itself.
    pub me: Member,
    pub stored: StoredCluster,
    /// N of keyspaces that do not set it. May exceed the number of nodes.
    pub replicas: u8,
    pub data_dir: PathBuf,
    pub max_key_bytes: usize,
    /// Bytes per second that anti-entropy may list, read and send; 0 turns it off.
    pub repair_rate: u64,
    /// Time of a round of anti-entropy in which all replicas are equal.
    pub repair_interval: Duration,
    /// Time after which garbage is collected without an unreachable node.
    pub stale_after: Duration,
    /// Bytes per second that transfers and rebuilds may list, read and fetch.
    pub transfer_rate: u64,
    /// A node is a suspect at or above this phi.
    pub phi_threshold: u8,
    pub control_cores: u8,
}

impl ClusterConfig {
    fn node_id(&self) -> NodeId {
        self.me.id
    }

    fn peer_address(&self) -> &str {
        &self.me.peer_address
    }

    fn initial_addresses(&self) -> impl Iterator<Item = &str> {
        self.bootstrap.addresses.iter().map(String::as_str)
    }

    fn is_initial_node(&self) -> bool {
        self.bootstrap.joined.is_none()
    }

    fn to_control_layout(&self, map: PartitionMap) -> ControlLayout {
        ControlLayout {
            data_cores: map.cores(),
            control_cores: self.control_cores,
            partitions: map.partitions(),
        }
    }

    fn is_standalone(&self) -> bool {
        self.bootstrap.is_standalone()
    }
}

/// A handle; clones share its state.
pub struct Cluster<E: NodeEnv> {
    inner: Rc<ClusterInner<E>>,
}

impl<E: NodeEnv> Clone for Cluster<E> {
    fn clone(&self) -> Self {
        Cluster { inner: Rc::clone(&self.inner) }
    }
}

struct ClusterInner<E: NodeEnv> {
    env: E,
    state: RefCell<ClusterState<E>>,
    has_topology_task: Cell<bool>,
}

struct ClusterState<E: NodeEnv> {
    env: E,
    config: ClusterConfig,
    partition_map: PartitionMap,
    coordination: Coordination<E>,
    secondaries: Secondaries,
    members: Members,
    anti_entropy: AntiEntropy,
    next_hint_replay: Nanos,
    directed_repairs: DirectedRepairs,
    rollout: Rollout<E>,
    schema_agreements: Vec<SchemaAgreement>,
    /// Replies to keyspace changes wait until their save of the cluster view is durable.
    saves: SaveTracker,
    topology: TopologyDriver,
    upgrade: UpgradeDriver,
    clock: ClockDriver<E>,
    transfer: Transfer,
    cleanup: Cleanup,
    rebuild: Rebuild,
    collection: Collection<E>,
    absences: Absences,
    gateway: Gateway,
    relay_status: RelayStatus,
    /// Commands of operators whose change has not begun yet.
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
        let release = env.release();
        let pledge = config.stored.decode_pledge(&release)?;
        let handshake = handshake::introduce_node(&config, &release, members.epoch());
        // The horizon of a standalone node is meaningless in the cluster that it enters.
        let is_new_cluster = snapshot.is_none() && config.stored.view.is_some();
        let horizon = if is_new_cluster { Horizon::default() } else { config.stored.horizon };
        let mut state = ClusterState {
            env: env.clone(),
            coordination: Coordination::new(
                env.clone(),
                ControlId::PRIMARY,
                &config,
                partition_map,
                handshake,
            ),
            secondaries: Secondaries::new(config.to_control_layout(partition_map)),
            cleanup: Cleanup::new(config.node_id(), partition_map.cores(), &members.gossip),
            upgrade: UpgradeDriver::new(
                Upgrade::new(config.node_id(), release, pledge),
                members.topology(),
            ),
            members,
            clock: ClockDriver::new(env.clone(), config.node_id(), partition_map.cores()),
            anti_entropy: AntiEntropy::new(config.repair_rate, config.transfer_rate),
            next_hint_replay: Nanos(0),
            directed_repairs: DirectedRepairs::default(),
            rollout: Rollout::new(env.clone(), partition_map.cores()),
            schema_agreements: Vec::new(),
            saves: SaveTracker::default(),
            topology: TopologyDriver::new(config.node_id(), config.stored.topology_log.as_deref())?,
            transfer: Transfer::default(),
            rebuild: Rebuild::default(),
            collection: Collection::new(env.clone(), &config, partition_map.cores(), horizon),
            absences: Absences::new(&config),
            gateway: Gateway::default(),
            relay_status: RelayStatus::default(),
            pending_changes: Vec::new(),
            has_failed_topology_log: false,
            rerouted_hints: 0,
            reported_epoch: Epoch(0),
            has_reached_all: false,
            partition_map,
            config,
        };
        if snapshot.is_some() {
            state.coordination.stored_topology.set(state.members.topology_version());
        }
        state.saves.request_save();
        state.choose_time();
        // Data cores serve requests once they know the placement; by then they need the
        // definitions.
        for keyspace in state.members.gossip.definitions().values() {
            state.rollout.deploy_definition(keyspace.clone());
        }
        if let Some(topology) = state.members.topology() {
            state.coordination.links_mut().follow_topology(topology);
        }
        state.publish_default_keyspace();
        state.publish_cycle();
        state.publish_link_plan();
        state.refresh_placement();
        let inner =
            ClusterInner { env, state: RefCell::new(state), has_topology_task: Cell::new(false) };
        Ok(Cluster { inner: Rc::new(inner) })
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

    pub(super) fn set_repair_rate(&self, bytes_per_second: u64) {
        self.state_mut().anti_entropy.set_rate(bytes_per_second);
    }

    pub(super) fn on_keyspace_defined(&self, result: DefinitionResult) {
        self.update_state(|state| state.rollout.on_keyspace_defined(result));
    }

    pub(super) fn start_rebuild(&self, losses: &[Loss]) {
        self.update_state(|state| state.start_rebuild(losses));
    }

    pub(super) fn on_ingested(&self, result: super::IngestionResult) {
        self.update_state(|state| state.on_ingested(result));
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

    /// Called about every 50 ms. `is_healthy`: all data cores make progress; otherwise the
    /// other nodes stop using this one.
    pub fn tick(&self, is_healthy: bool) {
        self.update_state(|state| state.tick(is_healthy));
    }

    pub(super) fn control_layout(&self) -> ControlLayout {
        self.state().secondaries.layout
    }

    pub(super) fn on_secondary_status(&self, from: ControlId, status: SecondaryStatus) {
        self.update_state(|state| {
            state.secondaries.record_status(from, status);
            state.refresh_placement();
        });
    }

    fn state(&self) -> Ref<'_, ClusterState<E>> {
        self.inner.state.borrow()
    }

    fn state_mut(&self) -> RefMut<'_, ClusterState<E>> {
        self.inner.state.borrow_mut()
    }

    fn borrow_coordination(&self) -> RefMut<'_, Coordination<E>> {
        RefMut::map(self.state_mut(), |state| &mut state.coordination)
    }

    fn update_state(&self, action: impl FnOnce(&mut ClusterState<E>)) {
        action(&mut self.state_mut());
        self.finish_update();
    }

    /// Handles what follows from an input: link events, output and timers.
    fn finish_update(&self) {
        let mut state = self.state_mut();
        while let Some(event) = state.coordination.next_event() {
            state.on_coordination_event(event);
        }
        state.publish_cycle();
        state.coordination.start_inbound_requests();
        state.continue_anti_entropy();
        if state.coordination.is_overloaded() {
            state.refresh_placement();
        }
        let needs_timer_task = state.coordination.finish_update();
        let has_topology_output = state.topology.has_output();
        drop(state);
        if has_topology_output && !self.inner.has_topology_task.get() {
            self.inner.has_topology_task.set(true);
            let cluster = self.clone();
            self.inner
                .env
                .spawn(TaskClass::Background, async move { cluster.run_topology_outputs().await });
        }
        if needs_timer_task {
            CoordinationHandle::Primary(self.clone()).start_timer_task();
        }
    }
}

impl<E: NodeEnv> ClusterState<E> {
    fn tick(&mut self, is_healthy: bool) {
        let now = self.env.now();
        if self.clock.tick(self.coordination.links_mut()) {
            self.choose_time();
        }
        self.save_view();
        self.tick_schema_agreements();
        self.rollout.tick(&self.saves, self.members.topology());
        self.publish_health(is_healthy);
        self.run_gossip_round(now);
        self.tick_topology();
        self.update_dial_targets(now);
        // The link to a suspect may be cut: a new connection gets through sooner than the old one
        // recovers.
        for node in self.members.find_connected_suspects(self.coordination.links(), now) {
            self.coordination.links_mut().reset_link(node);
        }
        self.refresh_placement();
        self.gossip_with_unknown_nodes();
        self.report_all_reached();
        self.publish_link_plan();
        self.coordination.tick(now);
        if now >= self.next_hint_replay {
            self.next_hint_replay = now.after(HINT_REPLAY_INTERVAL);
            self.replay_hints(now);
            self.saves.retry_failed_save();
        }
        self.continue_directed_repairs();
        self.continue_rebuild();
        self.continue_collection();
        self.tick_anti_entropy();
    }

    /// A keyspace without a definition has `cluster.replicas`.
    fn replication(&self, keyspace: KeyspaceId) -> Replication {
        let defined = self.members.keyspace(keyspace);
        Replication::new(keyspace, defined.map_or(self.config.replicas, |defined| defined.n))
    }

    /// N, limited to the number of nodes with data.
    fn effective_replicas(&self) -> u8 {
        let Some(topology) = self.members.topology() else { return 1 };
        let nodes = u8::try_from(topology.table().nodes().len()).unwrap_or(u8::MAX);
        topology.serving_n(self.replication(KeyspaceId::DEFAULT)).min(nodes)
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
        self.members.gossip.encode_pledged_snapshot(self.upgrade.pledge(), &mut view);
        let version = self.members.topology_version();
        let stored_topology = Rc::clone(&self.coordination.stored_topology);
        self.env.spawn(TaskClass::Background, async move {
            let written = CLUSTER_VIEW.write(&env, &dir, &view).await;
            if let Err(error) = &written
                && !save.is_retry()
            {
                // Not fatal: after a restart gossip brings the view again.
                env.log(&format!(
                    "cannot store the cluster state: {error}; retrying; until then no partition \
                     moves away from this node; check the disk"
                ));
            }
            if written.is_ok() {
                stored_topology.set(version);
            }
            save.finish(written.is_ok());
        });
    }
}
