//! Everything that compares, moves or collects data in the background
//! (`docs/internals/REPAIR.md`).
//!
//! The [`runner`] owns the running sessions and both throttles. One planner per reason decides what
//! to compare, and receives the results:
//!
//! | planner | trigger | compares with | on success |
//! |---|---|---|---|
//! | [`rounds`] | interval, `coronet repair` | each other replica, by sums | replicas are equal |
//! | [`transfer`] | gained partition | every old replica | partition is filled |
//! | [`rebuild`] | lost data | every other replica | partition is complete |
//! | [`directed`] | partition hint | every other replica | hint is deleted |
//! | [`collection`] | new cycle | the garbage of other replicas | cycle can end |
//! | its `readmission` | return of a stale node | replicas that have collected | node resumes |
//!
//! Rounds and collection first take an inventory of each data core, so that idle keyspaces get
//! no session.
//!
//! [`handoff`] delivers hints and [`cleanup`] deletes the partitions that this node gives up;
//! neither needs a session. None of these parts calls another: [`Repair`] owns them, and passes
//! plans to the runner ([`dispatch`]) and results back.
//!
//! Guarantees: repair reaches data only through replica requests and messages to the data cores. A
//! planner has the result of a session before the next session starts, even if it ends at once.

mod cleanup;
mod collection;
mod copies;
mod directed;
mod dispatch;
mod handoff;
mod rebuild;
mod rounds;
mod runner;
mod session;
mod transfer;

use coronet_net::ErrorCode;
use coronet_net::codec::StatsReply;
use coronet_peer::PeerMessage;
use coronet_ring::collection::cycles::Progress;
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::{CoreId, Horizon, KeyspaceId, NodeId, PartitionMap};

use crate::node::cluster::config::ClusterConfig;
use crate::node::cluster::coordination::{
    BACKGROUND_RPC_TIMEOUT, Coordination, InventoryRpc, OutgoingRequest, RpcPurpose, Secondaries,
};
use crate::node::cluster::membership::{Members, Membership};
use crate::node::cluster::peers::PeerLinks;
use crate::node::message::{CollectionReport, Loss, RepairCommand};
use crate::node::{NodeEnv, PartitionHint, ReplyAddress, to_micros};
use cleanup::Cleanup;
use collection::{Collection, CycleConditions};
use directed::DirectedRepairs;
use handoff::Handoff;
use rebuild::Rebuild;
use rounds::Rounds;
use runner::Runner;
use session::{PlannedInventory, SessionPurpose};
use transfer::Transfer;

/// Partitions to check before other work of the control core gets a turn.
const MAX_STEPS_PER_TURN: usize = 1000;

/// The components below repair, borrowed for one call.
pub(super) struct RepairContext<'a, E: NodeEnv> {
    pub membership: &'a Membership<E>,
    pub coordination: &'a mut Coordination<E>,
    pub secondaries: &'a Secondaries,
}

pub(super) struct Repair<E: NodeEnv> {
    env: E,
    runner: Runner<E>,
    rounds: Rounds,
    transfer: Transfer,
    rebuild: Rebuild<E>,
    directed: DirectedRepairs<E>,
    collection: Collection<E>,
    handoff: Handoff<E>,
    cleanup: Cleanup,
}

impl<E: NodeEnv> Repair<E> {
    /// Sends the horizon to the data cores.
    pub(super) fn new(
        env: E,
        config: &ClusterConfig,
        partition_map: PartitionMap,
        members: &Members,
        horizon: Horizon,
    ) -> Self {
        let cores = partition_map.cores();
        Repair {
            runner: Runner::new(env.clone(), config, partition_map),
            rounds: Rounds::new(partition_map, config.repair_interval),
            transfer: Transfer::new(partition_map),
            rebuild: Rebuild::new(env.clone(), partition_map),
            directed: DirectedRepairs::new(env.clone(), partition_map),
            collection: Collection::new(env.clone(), config, cores, horizon),
            handoff: Handoff::new(env.clone(), config, cores),
            cleanup: Cleanup::new(config.node_id(), cores, members.gossip()),
            env,
        }
    }

    pub(super) fn collection(&self) -> &Collection<E> {
        &self.collection
    }

    pub(super) fn handoff_mut(&mut self) -> &mut Handoff<E> {
        &mut self.handoff
    }

    pub(super) fn is_rebuilding(&self) -> bool {
        self.rebuild.is_running()
    }

    pub(super) fn counters(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let skipped = ("repair_replicas_skipped", self.rounds.replicas_skipped());
        (self.runner.counters().into_iter())
            .chain([skipped, ("repair_bytes", self.runner.bytes())])
            .chain(self.rounds.counters())
            .chain(self.collection.counters())
            .chain(self.transfer.counters(self.env.now()))
    }

    pub(super) fn set_rate(&mut self, bytes_per_second: u64) {
        self.runner.set_rate(bytes_per_second);
    }

    /// See [`Rounds::move_rounds_back`].
    pub(super) fn move_rounds_back(&mut self, micros: u64) {
        self.rounds.move_rounds_back(micros);
    }

    /// See [`Collection::mark_for_rebuild`].
    pub(super) fn mark_for_rebuild(&mut self) -> bool {
        self.collection.mark_for_rebuild()
    }

    pub(super) fn start_rebuild(&mut self, losses: &[Loss]) {
        self.rebuild.start_rebuild(losses);
    }

    pub(super) fn deliver_partition_hint(&mut self, hint: PartitionHint) {
        self.directed.push(hint);
    }

    /// Copies of a dropped keyspace would fail forever; the next tick plans the others again.
    pub(super) fn on_keyspace_dropped(&mut self) {
        self.transfer.copies_mut().cancel_all();
        self.rebuild.copies_mut().cancel_all();
        self.collection.plan_again();
    }

    pub(super) fn on_cleaned_up(&mut self, core: CoreId, stage: u64) {
        self.cleanup.on_core_done(core, stage);
    }

    pub(super) fn on_collected(
        &mut self,
        report: CollectionReport,
        context: &mut RepairContext<'_, E>,
    ) {
        self.collection.on_report(report);
        self.continue_collection(context);
    }

    pub(super) fn on_progress(
        &mut self,
        from: NodeId,
        progress: Progress,
        context: &mut RepairContext<'_, E>,
    ) {
        self.collection.on_progress(from, progress);
        self.continue_collection(context);
    }

    /// A report is lost only with its link, so each new link gets one.
    pub(super) fn send_progress(&self, to: NodeId, links: &mut PeerLinks) {
        links.send(to, &PeerMessage::Progress(self.collection.progress()));
    }

    /// Starts a round at once. The reply contains its number; `cluster.repair_round` reaches that
    /// number when the round has ended.
    pub(super) fn on_repair_command(
        &mut self,
        reply_to: ReplyAddress,
        command: &RepairCommand,
        context: &mut RepairContext<'_, E>,
    ) {
        if self.runner.is_off() {
            let text = "anti-entropy is off: set cluster.repair_rate and restart the node";
            return reply_to.send_error(&self.env, ErrorCode::InvalidArgument, text);
        }
        let now = to_micros(self.env.now());
        let wall_micros = context.membership.clock().now_micros();
        match self.rounds.start_urgent_round(
            command,
            now,
            wall_micros,
            context.membership.members(),
        ) {
            Ok(round) => {
                self.continue_round(context);
                let counters = [("repair_round", round)];
                reply_to.send_ok(&self.env, |body| StatsReply::write(body, counters));
            }
            Err((code, text)) => reply_to.send_error(&self.env, code, &text),
        }
    }

    pub(super) fn report_filled_partitions(&self, membership: &mut Membership<E>) {
        if let Some(command) = self.transfer.propose_filled(membership.members()) {
            // An error means that the change has been canceled.
            let _ = membership.propose_command(&command);
        }
    }

    pub(super) fn propose_stale_steps(&self, membership: &mut Membership<E>) {
        let collection = &self.collection;
        let topology = membership.members().topology();
        let own_return = topology.and_then(|known| collection.propose_return(known));
        membership.propose_stale_steps(collection.newest_horizon(), own_return);
    }

    pub(super) fn tick_cleanup(&mut self, membership: &mut Membership<E>) {
        self.cleanup.tick(&self.env, membership);
    }

    pub(super) fn tick_transfer(&mut self, context: &mut RepairContext<'_, E>) {
        let members = context.membership.members();
        let is_cleaned_up = members.topology().is_some_and(|known| self.cleanup.is_done(known));
        let links = context.coordination.links();
        let batches = self.transfer.tick(self.env.now(), members, links, is_cleaned_up);
        self.copy_partitions(batches, context);
    }

    /// Called about every 50 ms, after the ticks of cleanup and transfer.
    pub(super) fn tick(&mut self, context: &mut RepairContext<'_, E>) {
        self.continue_directed_repairs(context);
        self.continue_rebuild(context);
        self.continue_collection(context);
        let now = to_micros(self.env.now());
        self.tick_sessions(now, context.coordination);
        let members = context.membership.members();
        if !self.runner.is_off() && members.placement_table().is_some() {
            self.rounds.tick(now, context.membership.clock().now_micros(), members);
            self.continue_round(context);
        }
    }

    /// Whether a session has ended since the last call, so that [`Self::start_sessions`] is due.
    pub(super) fn take_ended_sessions(&mut self) -> bool {
        self.runner.take_ended_sessions()
    }

    pub(super) fn start_sessions(&mut self, context: &mut RepairContext<'_, E>) {
        let batches = self.transfer.continue_transfer(self.env.now(), context.membership.members());
        self.copy_partitions(batches, context);
        self.continue_rebuild(context);
        self.continue_collection(context);
        self.continue_directed_repairs(context);
        self.continue_round(context);
    }

    fn request_inventories(
        &mut self,
        planned: Vec<PlannedInventory>,
        context: &mut RepairContext<'_, E>,
    ) {
        for PlannedInventory { to, rpc, first, request } in planned {
            let request = OutgoingRequest {
                keyspace: KeyspaceId::DEFAULT,
                partition: first,
                key: Vec::new(),
                deadline: Some(self.env.now().after(BACKGROUND_RPC_TIMEOUT)),
                cycle: self.collection.cycle(),
                request: Call::Inventory(request),
            };
            if context.coordination.send_request(to, request, RpcPurpose::Inventory(rpc)).is_err() {
                self.on_inventory(rpc, None, context.membership.members());
            }
        }
    }

    /// `response` is `None` if the request will get none.
    pub(super) fn on_inventory(
        &mut self,
        rpc: InventoryRpc,
        response: Option<Reply>,
        members: &Members,
    ) {
        let now = self.env.now();
        match rpc {
            InventoryRpc::Totals(id) => {
                self.rounds.walks_mut().on_inventory(id, response, to_micros(now), members)
            }
            InventoryRpc::Garbage(id) => {
                self.collection.sources_mut().on_inventory(id, response, now)
            }
        }
    }

    pub(super) fn abort_inventories_of(&mut self, node: NodeId) {
        let now = self.env.now();
        self.rounds.walks_mut().abort_inventories_of(node, to_micros(now));
        self.collection.sources_mut().abort_inventory_of(node);
    }

    fn continue_rebuild(&mut self, context: &mut RepairContext<'_, E>) {
        let batches = self.rebuild.continue_rebuild(context.membership.members());
        self.copy_partitions(batches, context);
    }

    fn continue_collection(&mut self, context: &mut RepairContext<'_, E>) {
        let members = context.membership.members();
        let before = self.collection.progress();
        let conditions = CycleConditions {
            has_refused_hints: context.coordination.has_refused_hints()
                || context.secondaries.has_refused_hints(),
            equal_at: self.rounds.bound_stable_point(context.membership.clock().now_micros()),
        };
        let batches = self.collection.continue_collection(members, conditions);
        self.copy_partitions(batches, context);
        let inventories = self.collection.sources_mut().take_unsent();
        self.request_inventories(inventories, context);
        if self.collection.progress() != before {
            for node in
                self.collection.cycles().find_recipients(context.membership.members().gossip())
            {
                self.send_progress(node, context.coordination.links_mut());
            }
        }
    }

    fn continue_directed_repairs(&mut self, context: &mut RepairContext<'_, E>) {
        let members = context.membership.members();
        if members.placement_table().is_none() {
            return;
        }
        for _ in 0..self.directed.count_due_checks() {
            if let Some((hint, batch)) = self.directed.check_next_repair(members) {
                let purpose = SessionPurpose::Directed(hint, batch);
                self.start_pull(hint.target, batch, purpose, context.coordination);
            }
        }
    }

    /// Starts the sessions that are due. Client requests come first: none start while this node is
    /// overloaded.
    fn continue_round(&mut self, context: &mut RepairContext<'_, E>) {
        let now = to_micros(self.env.now());
        let members = context.membership.members();
        if !context.coordination.is_overloaded() {
            let inventories = self.rounds.walks_mut().plan_due_inventories(now, members);
            self.request_inventories(inventories, context);
        }
        for _ in 0..MAX_STEPS_PER_TURN {
            if !self.runner.has_room() || context.coordination.is_overloaded() {
                break;
            }
            let Some((peer, step)) = self.rounds.walks_mut().next_step(now) else { break };
            if let Some(planned) = self.rounds.plan_session(&step, peer, members) {
                self.run_session(planned, context.coordination);
            }
        }
    }
}
