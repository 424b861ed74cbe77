//! A node's part in its cluster; runs on the control cores.
//!
//! The logic is in `coronet_ring`: coordinators, gossip, failure detector and placement are state
//! machines without I/O. This module connects them to messages, links and time.
//!
//! | component | owns | may use |
//! |---|---|---|
//! | [`peers`] | links, lanes, waiting requests of other nodes | |
//! | [`coordination`] | coordinators, RPCs, latencies, refused hints | peers |
//! | [`membership`] | gossip, topology log, cluster time and version, stored view | both above |
//! | [`schema`] | keyspace commands and their rollout | the first three |
//! | [`repair`] | all that compares, moves or collects data | the first three |
//! | [`regions`] | calls and reports of relays | the first three |
//! | [`commands`] | commands of operators for the data cores | the first three |
//! | [`discovery`] | the addresses for Redis clients | the first three |
//! | [`shared_secret`] | the secret that masks keys | peers |
//!
//! A component borrows those below it for a call. What concerns one above or beside it is a return
//! value or an event, which [`primary`] passes on. That file also has the order of a tick.
//!
//! With several control cores each coordinates a subset of the partitions, within limits and over
//! links of its own; [`handle`] takes their inputs. The last seven components run only on the
//! primary one, which publishes placement, cycle and linked nodes to each [`secondary`] one and
//! gets its status in return.

mod commands;
mod config;
mod coordination;
mod discovery;
mod handle;
mod loaded_scripts;
mod membership;
mod peers;
mod primary;
mod regions;
mod repair;
mod report;
mod schema;
mod secondary;
mod shared_secret;

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::rc::Rc;

use crate::node::message::{
    ClusterCommand, CollectionReport, DefinitionResult, KeyspaceCommand, Loss, PageCall,
    RepairCommand, ReplicaCommand, SecondaryStatus,
};
use coronet_front_end::script::ScriptCache;
use coronet_lsm::env::{Nanos, TaskClass};
use coronet_ring::gossip::mask_secret::MaskSecret;
use coronet_ring::rpc::{Advertisement, Reply, RespAddress};
use coronet_ring::{CoreId, PartitionMap};

use super::message::control_layout::ControlLayout;
use crate::node::{ControlId, HintDelivery, IngestionResult, NodeEnv, PartitionHint, ReplyAddress};
use commands::Commands;
pub use config::{ClusterConfig, StoredCluster};
use coordination::{Coordination, Secondaries, SessionRpc};
use discovery::Discovery;
pub use handle::CoordinationHandle;
use loaded_scripts::LoadedScripts;
pub use membership::{
    ALL_REACHED, ClusterError, IdentityError, check_identity, read_stored_cluster,
    store_cluster_view,
};
use membership::{Membership, save_topology_log};
use regions::Regions;
use repair::{Repair, RepairContext};
use schema::Schema;
pub use secondary::SecondaryControl;
use shared_secret::SharedSecret;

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

/// The components of the primary control core.
struct ClusterState<E: NodeEnv> {
    env: E,
    config: Rc<ClusterConfig>,
    partition_map: PartitionMap,
    coordination: Coordination<E>,
    secondaries: Secondaries,
    membership: Membership<E>,
    schema: Schema<E>,
    repair: Repair<E>,
    regions: Regions<E>,
    commands: Commands<E>,
    discovery: Discovery,
    scripts: LoadedScripts,
    secret: SharedSecret<E>,
    next_hint_replay: Nanos,
}

impl<E: NodeEnv> Cluster<E> {
    /// `partition_map`: which data core owns which partition.
    ///
    /// # Errors
    /// When the stored view is damaged or belongs to another cluster.
    pub fn new(
        env: E,
        config: ClusterConfig,
        partition_map: PartitionMap,
    ) -> Result<Self, ClusterError> {
        let state = ClusterState::new(env.clone(), config, partition_map)?;
        let inner =
            ClusterInner { env, state: RefCell::new(state), has_topology_task: Cell::new(false) };
        Ok(Cluster { inner: Rc::new(inner) })
    }

    /// Lets handshakes compare the key that authenticates causal contexts. Call before the first tick.
    pub fn set_context_key(&self, key: u64) {
        self.state_mut().coordination.links_mut().set_context_key(key);
    }

    /// Shares and stores the secret that the data cores were opened with. Call before the first tick.
    pub fn share_mask_secret(&self, secret: MaskSecret, is_stored: bool) {
        self.state_mut().secret.start(secret, is_stored);
    }

    pub(super) fn mask_secret(&self) -> MaskSecret {
        self.state().secret.get()
    }

    pub(super) fn on_keyspace_command(&self, reply_to: ReplyAddress, command: &KeyspaceCommand) {
        self.update_state(|state| state.on_keyspace_command(reply_to, command));
    }

    pub(super) fn on_cluster_command(&self, reply_to: ReplyAddress, command: &ClusterCommand) {
        self.update_state(|state| state.on_cluster_command(reply_to, command));
    }

    pub(super) fn on_repair_command(&self, reply_to: ReplyAddress, command: &RepairCommand) {
        self.update_repair(|repair, context| repair.on_repair_command(reply_to, command, context));
    }

    pub(super) fn on_replica_command(&self, reply_to: ReplyAddress, command: &ReplicaCommand) {
        self.update_state(|state| {
            let members = state.membership.members();
            state.commands.start_job(reply_to, command, members, &mut state.coordination);
        });
    }

    /// Returns the nodes that serve Redis clients.
    pub(super) fn advertise(&self, address: &RespAddress, is_ready: bool) -> Vec<Advertisement> {
        self.update_state(|state| {
            let members = state.membership.members();
            state.discovery.advertise(address, is_ready, members, &mut state.coordination);
        });
        let state = self.state();
        state.discovery.list_serving(state.membership.members())
    }

    pub(super) fn share_scripts(&self, cache: &ScriptCache) {
        self.update_state(|state| {
            state.scripts.share(cache, state.membership.members(), &mut state.coordination);
        });
    }

    pub(super) fn on_advertisement(&self, advertisement: Advertisement) {
        let state = &mut *self.state_mut();
        state.discovery.on_advertisement(advertisement, state.membership.members());
    }

    pub(super) fn record_cluster_client(&self) {
        self.state_mut().discovery.record_cluster_client();
    }

    pub(super) fn has_cluster_clients(&self) -> bool {
        self.state().discovery.has_cluster_clients()
    }

    /// Whether there may be Redis clients that would move to another node.
    pub(crate) fn can_hand_over_clients(&self) -> bool {
        let state = self.state();
        state.discovery.can_hand_over(state.membership.members())
    }

    pub(super) fn require_linearizable_databases(&self) {
        self.state_mut().schema.require_linearizable_databases();
    }

    pub(super) fn set_repair_rate(&self, bytes_per_second: u64) {
        self.state_mut().repair.set_rate(bytes_per_second);
    }

    pub(super) fn on_keyspace_defined(&self, result: DefinitionResult) {
        self.update_state(|state| state.schema.on_keyspace_defined(result));
    }

    pub(super) fn start_rebuild(&self, losses: &[Loss]) {
        self.update_state(|state| state.repair.start_rebuild(losses));
    }

    pub(super) fn on_ingested(&self, result: IngestionResult) {
        self.update_state(|state| state.repair.on_ingested(result, &mut state.coordination));
    }

    pub(super) fn on_page_fetched(&self, call: PageCall, response: Reply) {
        let rpc = SessionRpc { session: call.session, key: Vec::new(), cycle: call.cycle };
        self.update_state(|state| {
            state.repair.on_session_response(&rpc, call.source, response, &mut state.coordination);
        });
    }

    pub(super) fn on_cleaned_up(&self, core: CoreId, stage: u64) {
        self.update_state(|state| state.repair.on_cleaned_up(core, stage));
    }

    pub(super) fn on_collected(&self, report: CollectionReport) {
        self.update_repair(|repair, context| repair.on_collected(report, context));
    }

    pub fn deliver_hint(&self, delivery: HintDelivery) {
        self.update_state(|state| {
            let members = state.membership.members();
            state.repair.handoff_mut().deliver_hint(delivery, members, &mut state.coordination);
        });
    }

    pub fn deliver_partition_hint(&self, hint: PartitionHint) {
        self.update_state(|state| state.repair.deliver_partition_hint(hint));
    }

    /// Called about every 50 ms. `is_healthy`: all cores make progress and can store; otherwise
    /// this node counts as down.
    pub fn tick(&self, is_healthy: bool) {
        self.update_state(|state| state.tick(is_healthy));
    }

    pub(super) fn control_layout(&self) -> ControlLayout {
        self.state().secondaries.layout()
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

    fn update_repair(&self, action: impl FnOnce(&mut Repair<E>, &mut RepairContext<'_, E>)) {
        self.update_state(|state| state.with_repair(action));
    }

    /// Handles what follows from an input: link events, output and timers.
    fn finish_update(&self) {
        let mut state = self.state_mut();
        while let Some(event) = state.coordination.next_event() {
            state.on_coordination_event(event);
        }
        state.publish_cycle();
        state.coordination.start_inbound_requests();
        if state.repair.take_ended_sessions() {
            state.with_repair(Repair::start_sessions);
        }
        if state.coordination.is_overloaded() {
            state.refresh_placement();
        }
        let needs_timer_task = state.coordination.finish_update();
        let has_topology_output = state.membership.has_topology_output();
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

    /// Carries out the outputs of the topology log until there are none.
    async fn run_topology_outputs(&self) {
        loop {
            let next = self.state_mut().membership.pop_topology_output();
            let Some(output) = next else { break };
            if let Some(state) = &output.save {
                let dir = self.state().config.data_dir.clone();
                save_topology_log(&self.inner.env, &dir, state).await;
            }
            self.update_state(|state| state.on_topology_output(output));
        }
        self.inner.has_topology_task.set(false);
    }
}
