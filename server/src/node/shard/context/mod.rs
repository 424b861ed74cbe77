//! What all components of a data core know: environment, settings, placement view and counters.
//!
//! [`Context`] answers placement queries, resolves the quorums of a request (`quorums`) and sends
//! messages and `batches` to the control cores. It holds no data and no connection.
//!
//! Invariant: the placement view changes only when a message of the control core arrives, so it is
//! the same for all steps between two awaits. No message overtakes an open batch.

mod batches;
mod contention;
mod quorums;

pub(super) use quorums::{
    DEFAULT_REQUEST_TIMEOUT, HEDGE_DELAY, QuorumDefaults, READ_FAILOVER_DELAY, compute_deadline,
    postpone_failover,
};

use std::cell::{Cell, Ref, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use coronet_probe::{Bug, seeded};
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::data_types::ExcerptCutter;
use coronet_ring::gossip::mask_secret::MaskSecret;
use coronet_ring::quorum::ReplicaSet;
use coronet_ring::rpc::{ReplicaError, Reply};
use coronet_ring::{
    CoreId, PartitionId, PartitionMap, PartitionMapError, Replication, Subpartition, Topology,
};

use crate::node::counters::Counters;
use crate::node::message::control_layout::ControlId;
use crate::node::message::outbox::Outbox;
use crate::node::message::{ConsensusRequest, DataBatch, ReplyAddress, RespNews};
use crate::node::replica_sets::{PlacementView, ReplicaSets};
use crate::node::scripts::Interpreter;
use crate::node::shard::config::{Limits, ShardConfig};
use crate::node::{ControlMessage, CoreMessage, LiveSettings, NodeEnv, PendingReply, RespSettings};
use contention::Contention;

/// The indexes of about 15 million members.
const MAX_ENTRY_INDEX_BYTES: usize = 4 << 20;

pub(super) struct Context<E: NodeEnv> {
    env: E,
    me: CoreId,
    config: ShardConfig,
    live: Cell<LiveSettings>,
    resp: Cell<RespSettings>,
    mask_secret: Cell<MaskSecret>,
    partition_map: PartitionMap,
    replica_sets: RefCell<ReplicaSets>,
    wire_limits: coronet_net::Limits,
    is_draining: Cell<bool>,
    counters: Counters,
    contention: Contention,
    interpreter: Interpreter,
    cutter: RefCell<ExcerptCutter>,
    outbox: RefCell<Outbox<DataBatch>>,
    /// Requests sent on the fast path, by control core.
    fast_requests: Vec<Cell<u64>>,
}

impl<E: NodeEnv> Context<E> {
    pub fn new(env: E, config: ShardConfig) -> Result<Self, PartitionMapError> {
        let to_u32 = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);
        let limits = &config.limits;
        let control_cores = usize::from(config.control_layout().control_cores);
        Ok(Context {
            interpreter: Interpreter::new(&env),
            cutter: RefCell::new(ExcerptCutter::new(MAX_ENTRY_INDEX_BYTES)),
            me: env.core(),
            live: Cell::new(config.live),
            resp: Cell::default(),
            mask_secret: Cell::new(config.mask_secret),
            partition_map: PartitionMap::new(config.partitions, config.cores)?,
            replica_sets: RefCell::new(ReplicaSets::new(config.node_id)),
            wire_limits: coronet_net::Limits::new(
                to_u32(limits.max_key_bytes),
                to_u32(limits.max_value_bytes),
            ),
            is_draining: Cell::new(false),
            counters: Counters::default(),
            contention: Contention::new(),
            outbox: RefCell::new(Outbox::new(usize::from(config.cores) + control_cores)),
            fast_requests: vec![Cell::new(0); control_cores],
            config,
            env,
        })
    }

    pub fn env(&self) -> &E {
        &self.env
    }

    pub fn me(&self) -> CoreId {
        self.me
    }

    pub fn config(&self) -> &ShardConfig {
        &self.config
    }

    pub fn live(&self) -> LiveSettings {
        self.live.get()
    }

    pub fn apply_settings(&self, settings: LiveSettings) {
        self.live.set(settings);
    }

    /// `None` if the reply is made from the whole object. `hash` covers key and keyspace.
    #[inline(always)]
    pub fn cut_excerpt(
        &self,
        hash: u64,
        stored: Option<&[u8]>,
        selection: &[u8],
    ) -> Option<Vec<u8>> {
        self.cutter.borrow_mut().cut_for_read(hash, stored, selection)
    }

    pub fn mask_secret(&self) -> MaskSecret {
        self.mask_secret.get()
    }

    pub fn set_mask_secret(&self, secret: MaskSecret) {
        self.mask_secret.set(secret);
    }

    pub fn interpreter(&self) -> &Interpreter {
        &self.interpreter
    }

    pub fn resp_settings(&self) -> RespSettings {
        self.resp.get()
    }

    pub fn set_resp_settings(&self, settings: RespSettings) {
        self.resp.set(settings);
    }

    pub fn partition_map(&self) -> &PartitionMap {
        &self.partition_map
    }

    pub fn replica_sets(&self) -> Ref<'_, ReplicaSets> {
        self.replica_sets.borrow()
    }

    pub fn update_placement(&self, view: PlacementView) {
        self.replica_sets.borrow_mut().update(view);
    }

    pub fn wire_limits(&self) -> &coronet_net::Limits {
        &self.wire_limits
    }

    pub fn is_draining(&self) -> bool {
        self.is_draining.get()
    }

    pub fn start_draining(&self) {
        self.is_draining.set(true);
    }

    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    pub fn contention(&self) -> &Contention {
        &self.contention
    }

    pub fn is_replica(&self, subpartition: Subpartition, replication: Replication) -> bool {
        let sets = self.replica_sets.borrow();
        sets.contains_me(&sets.get(subpartition, replication))
    }

    pub fn limits(&self) -> &Limits {
        &self.config.limits
    }

    pub fn own_partitions(&self) -> Range<u16> {
        self.partition_map.range_of(self.me)
    }

    /// `None` until the cluster is bootstrapped.
    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.replica_sets.borrow().shared_topology()
    }

    /// Empty until the cluster is bootstrapped.
    pub fn replicas(&self, subpartition: Subpartition, replication: Replication) -> Rc<ReplicaSet> {
        self.replica_sets.borrow().get(subpartition, replication)
    }

    /// The same for all keys.
    pub fn count_replicas(&self, replication: Replication) -> usize {
        self.replicas(Subpartition::default(), replication).replicas.len()
    }

    pub fn has_partners(&self) -> bool {
        self.replica_sets.borrow().topology().is_some_and(|it| !it.regions().partners.is_empty())
    }

    #[inline]
    pub fn can_have_imports(&self) -> bool {
        self.replica_sets.borrow().topology().is_some_and(|it| it.regions().can_have_imports())
    }

    /// Whether the control core has sent a placement view, even one without a placement table.
    pub fn has_placement(&self) -> bool {
        self.replica_sets.borrow().member_count() > 0
    }

    pub fn send_to_control(&self, message: ControlMessage) {
        let layout = self.config.control_layout();
        let control = match &message {
            ControlMessage::Coordinate(request) => {
                layout.choose_control_core(request.leaf.partition, self.me)
            }
            ControlMessage::Response { rpc_id, .. } | ControlMessage::ResponseLost { rpc_id } => {
                ControlId::of_rpc(*rpc_id)
            }
            _ => ControlId::PRIMARY,
        };
        let to = layout.address_of(control);
        if !seeded(Bug::MessageOvertakesBatch) {
            self.outbox.borrow_mut().flush_to(&self.env, to);
        }
        self.env.send(to, CoreMessage::Control(message));
    }

    /// The control core that runs the rounds of a request.
    pub fn find_proposer(&self, request: &ConsensusRequest) -> ControlId {
        request
            .forwarded_as
            .map_or_else(|| self.choose_control_core(request.leaf.partition), ControlId::of_rpc)
    }

    pub fn send_consensus_request(&self, request: ConsensusRequest) {
        let control = self.find_proposer(&request);
        let to = self.config.control_layout().address_of(control);
        self.outbox.borrow_mut().flush_to(&self.env, to);
        self.env.send(to, CoreMessage::Control(ControlMessage::Propose(Box::new(request))));
    }

    pub fn reply_to_forwarder(&self, forwarded_as: u64, outcome: RequestOutcome) {
        let to = self.config.control_layout().address_of(ControlId::of_rpc(forwarded_as));
        let message = ControlMessage::Applied { forwarded_as, outcome: Box::new(outcome) };
        self.outbox.borrow_mut().flush_to(&self.env, to);
        self.env.send(to, CoreMessage::Control(message));
    }

    /// Whether this node is its whole cluster. It then orders all requests without rounds.
    #[inline]
    pub fn is_alone(&self) -> bool {
        let sets = self.replica_sets.borrow();
        sets.member_count() == 1 && sets.topology().is_some_and(|it| it.table().nodes().len() == 1)
    }

    #[inline]
    pub fn has_peers(&self) -> bool {
        !self.is_alone() || self.can_have_imports()
    }

    pub fn is_write_target(&self, leaf: Subpartition, replication: Replication) -> bool {
        self.replica_sets.borrow().is_write_target(self.config.node_id, leaf, replication)
    }

    pub fn send_resp_news(&self, news: RespNews) {
        self.send_to_control(ControlMessage::RespNews(Box::new(news)));
    }

    pub fn send_reply(&self, rpc_id: u64, response: Reply) {
        self.send_to_control(ControlMessage::Response { rpc_id, response });
    }

    pub fn refuse_rpc(&self, rpc_id: u64, error: ReplicaError) {
        self.send_reply(rpc_id, Reply::Refused(error));
    }

    pub fn new_reply(&self, to: ReplyAddress, deadline_us: u32) -> PendingReply {
        PendingReply::new(to, deadline_us, self.me, self.replica_sets.borrow().epoch())
    }

    /// The control core that coordinates this core's requests for a partition.
    pub fn choose_control_core(&self, partition: PartitionId) -> ControlId {
        self.config.control_layout().choose_control_core(partition, self.me)
    }
}
