//! A data core: client connections, partitions and a storage engine.
//!
//! The path of a request:
//!
//! 1. `intake` cuts frames from the received bytes. It stops reading from a connection whose
//!    requests in flight or unsent replies reach their [`Limits`].
//! 2. `dispatch` checks the deadline and finds the owner of the key. A request for another core is
//!    forwarded whole.
//! 3. `quorums` decides whether the owning core can reply alone: its copy is enough for the
//!    request, or this node is the only replica. A standalone node is a cluster of one, so it
//!    always can.
//! 4. A handler (`read`, `write`, `multi`, `list`) does this core's part. What the engine has in
//!    memory is returned at once, in the call that received the bytes. Otherwise a task reads from
//!    disk, and replies may overtake each other.
//! 5. A write is applied at once and waits in a commit queue (`commits`) for its group commit.
//!    Updates of one key run one after the other (`key_locks`).
//! 6. If other replicas are needed, the control core gets the request together with this core's
//!    part. It sends back the outcome (`outcome`), and requests of other nodes' coordinators
//!    (`replica`) and of anti-entropy (`anti_entropy`, `leaf_listing`).
//! 7. The reply goes to the output of the connection, through its core if the request was
//!    forwarded. The shell takes the output when [`Shard::next_dirty`] reports the connection.
//!
//! Invariants: a request that was accepted gets exactly one reply, unless its connection closes.
//! A dot is never issued twice (`actors`, `incarnation`). A write whose commit fails or takes too
//! long is reported "in doubt", never "failed". A partition that has lost data serves no read until
//! it is rebuilt (`incomplete`, `damage`).

mod access;
mod actors;
mod admin;
mod anti_entropy;
mod checkpoint_files;
mod commits;
mod connection;
mod connections;
mod damage;
mod dispatch;
mod engine_key;
mod eviction;
mod expiring;
mod explain;
mod feed;
mod fence;
mod front_end;
mod garbage;
mod hint_counts;
mod hint_format;
mod hint_overflow;
mod hint_replay;
mod hints;
mod incarnation;
mod incomplete;
mod intake;
mod journal;
mod key_locks;
mod keyspaces;
mod leaf_listing;
mod leftovers;
mod list;
mod monitor;
mod multi;
mod outcome;
mod quorums;
mod read;
mod recount;
mod relay;
mod replica;
mod reply;
mod startup;
mod trace;
mod write;

pub use connection::Limits;

use std::cell::{Cell, OnceCell, RefCell};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use coronet_lsm::env::{Nanos, TaskClass};
use coronet_lsm::{Engine, Options, Result, SyncMode};
use coronet_net::front_end::FrontEndProtocol;
use coronet_probe::{Bug, seeded};
use coronet_ring::coordinate::quorum::ReplicaSet;
use coronet_ring::{
    CoreId, Dot, Hlc, HybridClock, Incarnation, NodeId, PartitionId, PartitionMap,
    PartitionMapError, Replication, Subpartition, Topology,
};

use super::access::{ClientOrigin, UserDirectory};
use super::control_layout::{ControlId, ControlLayout};
use super::counters::{Counters, count};
use super::load_shedding::LoadShedder;
use super::map::{Map, new_map};
use super::message::{Operation, SecondaryMessage};
use super::replica_sets::{PlacementView, ReplicaSets};
use super::{ConnId, ControlMessage, CoreMessage, CoreStats, LiveSettings, NodeEnv};
use access::AccessControl;
use actors::Actors;
use commits::CommitQueue;
use connection::Connection;
use connections::Connections;
use engine_key::{StoredEntry, to_leaf, to_partition, to_user_key, write_engine_key};
use expiring::ExpiringKeyspaces;
use garbage::GarbageIndex;
use hint_counts::HintCounts;
use hint_overflow::PartitionHints;
use hints::{HINTS, HintStore};
use incomplete::IncompletePartitions;
use journal::Journal;
use key_locks::KeyLocks;
use keyspaces::Keyspaces;
use leftovers::Leftovers;
use monitor::CoreMonitor;
use multi::MultiGets;
use recount::Recounts;
use trace::Tracer;
use write::CommitWaiter;

/// Settings that all data cores of a node share.
#[derive(Debug, Clone)]
pub struct ShardConfig {
    /// Number of data cores; excludes control cores.
    pub cores: u16,
    pub control_cores: u8,
    /// Number of partitions, a power of two.
    pub partitions: u32,
    pub node_id: NodeId,
    /// The first actor of each partition.
    pub incarnation: Incarnation,
    /// The node has never run before. On any other node, a missing engine means data loss.
    pub is_new_node: bool,
    /// Authenticates causal contexts.
    pub context_secret: u64,
    /// The client port, sent in the reply to HELLO.
    pub port: u16,
    /// N of the default keyspace until a client defines it.
    pub replicas: u8,
    /// The values of the live settings at the start.
    pub live: LiveSettings,
    pub limits: Limits,
    pub engine: Options,
    /// Size of the hints that all cores together store for one node.
    pub max_hint_bytes: u64,
}

impl ShardConfig {
    pub fn new(cores: u16, partitions: u32, node_id: NodeId, incarnation: Incarnation) -> Self {
        ShardConfig {
            cores,
            control_cores: 1,
            partitions,
            node_id,
            incarnation,
            is_new_node: true,
            max_hint_bytes: 1 << 30,
            context_secret: 0,
            port: coronet_net::DEFAULT_PORT,
            replicas: 1,
            live: LiveSettings::default(),
            limits: Limits::default(),
            engine: Options::default(),
        }
    }

    fn control_layout(&self) -> ControlLayout {
        ControlLayout {
            data_cores: self.cores,
            control_cores: self.control_cores,
            partitions: self.partitions,
        }
    }
}

/// What the shell must do with a connection after it has taken the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OutputState {
    /// Close the connection once the output is sent.
    pub close_after: bool,
    /// Read no more from the socket until a later state allows it.
    pub paused: bool,
    /// Move the connection to this core: stop reading, pass what still arrives to
    /// [`Shard::receive`], then move the socket together with the bytes of [`Shard::release`]. The
    /// new core gets them through `connect` and `receive`.
    pub hand_over: Option<CoreId>,
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum OpenError {
    /// The number of partitions does not fit the number of cores.
    #[error(transparent)]
    Placement(#[from] PartitionMapError),
    #[error(transparent)]
    Engine(#[from] coronet_lsm::Error),
}

/// One data core. A handle; clones share its state.
pub struct Shard<E: NodeEnv> {
    inner: Rc<ShardInner<E>>,
}

/// Buffers that requests reuse, so that the hot path does not allocate.
#[derive(Default)]
struct Scratch {
    key: Vec<u8>,
    object: Vec<u8>,
    /// Contribution of the replaced object to the sum of its leaf.
    stored_sum: u64,
    batch: coronet_lsm::WriteBatch,
    /// Holds replies that a front end translates at once; otherwise empty.
    replies: Vec<u8>,
}

struct ShardInner<E: NodeEnv> {
    env: E,
    me: CoreId,
    config: ShardConfig,
    live: Cell<LiveSettings>,
    engine: Engine<E>,
    engine_dir: PathBuf,
    actors: Actors<E>,
    partition_map: PartitionMap,
    replica_sets: RefCell<ReplicaSets>,
    /// Requests of other cores that arrived before the first placement, when the node starts.
    early_messages: RefCell<Vec<CoreMessage>>,
    startup: startup::Startup,
    /// Identifies the commit of the next write that the control core coordinates.
    next_rpc_id: Cell<u64>,
    wire_limits: coronet_net::Limits,
    clock: RefCell<HybridClock>,
    connections: Connections,
    /// Empty if the node has no users.
    access: OnceCell<AccessControl<E>>,
    /// Requests in flight for connections of other cores.
    forwarded_in_flight: Cell<usize>,
    multi_gets: MultiGets,
    shedder: RefCell<LoadShedder>,
    scratch: RefCell<Scratch>,
    durable_commits: CommitQueue<CommitWaiter>,
    buffered_commits: CommitQueue<CommitWaiter>,
    key_locks: KeyLocks<E>,
    keyspaces: Keyspaces<E>,
    tracer: Tracer,
    recounts: Recounts,
    journal: Journal,
    leftovers: Leftovers,
    incomplete: IncompletePartitions<E>,
    is_repairing_damage: Cell<bool>,
    hints: HintStore<E>,
    garbage: GarbageIndex<E>,
    expiring: ExpiringKeyspaces,
    is_draining: Cell<bool>,
    counters: Counters,
    monitor: RefCell<CoreMonitor>,
    hint_counts: HintCounts,
    partition_hints: PartitionHints,
}

impl<E: NodeEnv> Clone for Shard<E> {
    fn clone(&self) -> Self {
        Self { inner: Rc::clone(&self.inner) }
    }
}

impl<E: NodeEnv> Shard<E> {
    /// Opens the engine in `dir`, which is created if it does not exist, and starts the tasks of
    /// the shard.
    pub async fn open(
        env: E,
        dir: &Path,
        config: ShardConfig,
    ) -> std::result::Result<Self, OpenError> {
        let partition_map = PartitionMap::new(config.partitions, config.cores)?;
        let engine = Engine::open(env.clone(), dir, config.engine.clone()).await?;
        // The keyspace of the hints is created last, so it shows that the engine has been in use.
        let is_engine_lost = !config.is_new_node && engine.keyspace(HINTS).is_err();
        let own = partition_map.range_of(env.core());
        let actors = Actors::open(env.clone(), engine.clone(), config.incarnation, own.clone());
        let actors = actors.await?;
        let incomplete = IncompletePartitions::open(engine.clone(), own, is_engine_lost).await?;
        let garbage = GarbageIndex::open(&engine).await?;
        let expiring = ExpiringKeyspaces::default();
        let hints = HintStore::open(engine.clone(), &expiring).await?;
        let to_u32 = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);
        let limits = &config.limits;
        let inner = Rc::new(ShardInner {
            me: env.core(),
            live: Cell::new(config.live),
            actors,
            partition_map,
            replica_sets: RefCell::new(ReplicaSets::new(config.node_id)),
            early_messages: RefCell::default(),
            startup: startup::Startup::default(),
            next_rpc_id: Cell::new(Operation::first_rpc_id(env.core())),
            wire_limits: coronet_net::Limits::new(
                to_u32(limits.max_key_bytes),
                to_u32(limits.max_value_bytes),
            ),
            clock: RefCell::default(),
            connections: Connections::new(limits),
            access: OnceCell::new(),
            forwarded_in_flight: Cell::new(0),
            multi_gets: MultiGets::default(),
            shedder: RefCell::new(LoadShedder::new()),
            scratch: RefCell::default(),
            durable_commits: CommitQueue::default(),
            buffered_commits: CommitQueue::default(),
            key_locks: KeyLocks::new(),
            keyspaces: Keyspaces::new(engine.clone(), config.replicas)?,
            tracer: Tracer::default(),
            recounts: Recounts::default(),
            journal: Journal::default(),
            leftovers: Leftovers::default(),
            incomplete,
            is_repairing_damage: Cell::new(false),
            hints,
            garbage,
            expiring,
            is_draining: Cell::new(false),
            counters: Counters::default(),
            monitor: RefCell::new(CoreMonitor::new(env.now())),
            hint_counts: HintCounts::default(),
            partition_hints: PartitionHints::default(),
            engine,
            engine_dir: dir.to_owned(),
            config,
            env: env.clone(),
        });
        for sync_mode in [SyncMode::Durable, SyncMode::Buffered] {
            let shard = Rc::clone(&inner);
            env.spawn(TaskClass::Foreground, async move {
                let queue = shard.commit_queue(sync_mode);
                queue.run(|waiter, result| shard.complete_write(waiter, result)).await;
            });
        }
        Ok(Self { inner })
    }

    /// Serves only the users of `directory`. Call it before the first client connects.
    pub fn require_users(&self, directory: Box<dyn UserDirectory>) {
        self.inner.access.get_or_init(|| AccessControl::new(self.inner.env.clone(), directory));
    }

    /// Records the origin of a connection, before any input. Without this call, the client cannot
    /// log in.
    pub fn identify_client(&self, conn: ConnId, origin: &dyn Fn() -> ClientOrigin) {
        if let Some(access) = self.inner.access.get()
            && let Some(mut conn) = self.inner.connections.get(conn)
        {
            access.open_session(&mut conn, origin());
        }
    }

    /// Registers a client of the binary protocol, which must begin with HELLO.
    pub fn connect(&self, conn: ConnId) {
        let inner = &self.inner;
        count(&inner.counters.connections_opened);
        inner.connections.insert(conn, Connection::new(inner.env.now()));
    }

    /// Registers an HTTP or Redis client, which needs no HELLO.
    pub fn connect_front_end(&self, conn: ConnId, protocol: FrontEndProtocol) {
        let inner = &self.inner;
        count(&inner.counters.connections_opened);
        let now = inner.env.now();
        let front_end = inner.new_front_end(protocol);
        inner.connections.insert(conn, Connection::with_front_end(now, front_end));
    }

    /// Bytes have arrived: executes the requests in them.
    pub fn receive(&self, conn: ConnId, bytes: &[u8]) {
        self.inner.receive_input(conn, bytes);
        self.inner.evict_connections();
    }

    /// The client has closed its sending side and may still read: the connection closes once its
    /// requests have their replies.
    pub fn on_end_of_input(&self, conn: ConnId) {
        self.inner.on_end_of_input(conn);
    }

    /// The connection has closed; replies to its requests in flight are dropped.
    pub fn disconnect(&self, conn: ConnId) {
        self.inner.remove_connection(conn);
    }

    /// Removes a connection that moves to another core and returns its unread input.
    pub fn release(&self, conn: ConnId) -> Vec<u8> {
        self.inner.remove_connection(conn).map(|mut conn| conn.take_input()).unwrap_or_default()
    }

    /// Requests of other cores wait until the first placement view has arrived.
    pub fn on_core_message(&self, message: CoreMessage) {
        let inner = &self.inner;
        match message {
            CoreMessage::Request { .. }
            | CoreMessage::ReadKeys(_)
            | CoreMessage::ShardRequest(_)
                if !inner.has_placement() =>
            {
                inner.early_messages.borrow_mut().push(message);
            }
            CoreMessage::Request { reply_to, frame } => inner.execute_forwarded(reply_to, &frame),
            CoreMessage::PasswordChecked { conn, verdict } => {
                if let Some(access) = inner.access.get() {
                    access.on_verdict(&inner.connections, conn, verdict);
                }
            }
            CoreMessage::Reply { to, frame } => inner.on_reply(&to, &frame),
            CoreMessage::ReadKeys(reads) => inner.read_own_keys(reads),
            CoreMessage::Outcome { reply_to, outcome } => inner.on_outcome(reply_to, outcome),
            CoreMessage::Placement(view) => self.adopt_placement(view),
            CoreMessage::CollectStats { collection } => {
                let stats = Box::new(self.stats());
                let cpu_micros = inner.env.cpu_micros().map(|micros| (inner.me, micros));
                inner.send_to_control(ControlMessage::CoreStats { collection, stats, cpu_micros });
            }
            CoreMessage::Admin { job, task } => inner.start_admin_task(job, task),
            CoreMessage::CollectReport => inner.send_report(self.stats()),
            CoreMessage::ExplainedSteps { to, steps } => inner.add_explained_steps(&to, steps),
            CoreMessage::Ping => {
                inner.refresh_hint_counts();
                let condition = inner.assess_condition();
                inner.send_to_control(ControlMessage::Pong { core: inner.me, condition });
            }
            CoreMessage::ShardRequest(request) => inner.admit_replica_request(request),
            CoreMessage::StoreHint(request) => inner.store_own_hint(request),
            CoreMessage::ReplayHints { target } => inner.replay_hints(target),
            CoreMessage::PartitionHintDelivered(hint) => inner.on_partition_hint_delivered(hint),
            CoreMessage::Rebuilt(loss) => inner.incomplete.remove(loss),
            CoreMessage::CleanUp { stage } => leftovers::start_cleanup(inner, stage),
            CoreMessage::Horizon(horizon) => inner.garbage.set_horizon(horizon),
            CoreMessage::CollectGarbage(task) => garbage::start_task(inner, task),
            CoreMessage::RenewIncarnation => inner.renew_incarnation(),
            CoreMessage::DefineKeyspace(definition) => inner.define_keyspace(*definition),
            CoreMessage::HintResponse { delivery, is_stored } => {
                inner.on_hint_response(*delivery, is_stored);
            }
            // `NodeCore` passes control messages to the control core.
            CoreMessage::Control(_) | CoreMessage::Secondary(_) => {}
        }
    }

    fn adopt_placement(&self, view: PlacementView) {
        let inner = &self.inner;
        if !inner.has_placement() {
            inner.request_rebuild();
        }
        for core in inner.config.control_layout().secondary_addresses() {
            inner.env.send(core, CoreMessage::Secondary(SecondaryMessage::Placement(view.clone())));
        }
        if view.topology.as_ref().is_some_and(|known| known.regions().partners.is_empty()) {
            inner.journal.stop_recording();
        }
        inner.replica_sets.borrow_mut().update(view);
        startup::advance_startup(&self.inner);
        let early = inner.early_messages.take();
        early.into_iter().for_each(|message| self.on_core_message(message));
    }

    /// The next connection with output or a new state, once per change.
    pub fn next_dirty(&self) -> Option<ConnId> {
        self.inner.evict_connections();
        self.inner.connections.next_dirty()
    }

    /// False after an eviction: the shell must then abandon a send in flight.
    pub fn is_connected(&self, conn: ConnId) -> bool {
        self.inner.connections.get(conn).is_some()
    }

    /// Appends the output of the connection to `into`.
    pub fn take_output(&self, conn: ConnId, into: &mut Vec<u8>) -> OutputState {
        self.inner.take_output(conn, into)
    }

    /// The shell has sent the output that it took last. Until then, or until it takes the next, that
    /// output counts toward [`Limits::max_buffered_bytes`].
    pub fn on_output_sent(&self, conn: ConnId) {
        self.inner.on_output_sent(conn);
    }

    /// Checks timeouts; called about every 50 ms.
    pub fn tick(&self) {
        startup::advance_startup(&self.inner);
        self.inner.tick();
        self.inner.repair_damage();
    }

    /// Ends the open HTTP connections with their next response.
    pub fn announce_stop(&self) {
        self.inner.connections.for_each(|_, conn| {
            conn.front_end.iter_mut().for_each(|front_end| front_end.announce_stop());
        });
    }

    /// Refuses new requests; requests in flight finish.
    pub fn drain(&self) {
        self.inner.is_draining.set(true);
    }

    /// Requests in flight on this core, for connections of all cores.
    pub fn in_flight(&self) -> usize {
        self.inner.connections.in_flight() + self.inner.forwarded_in_flight.get()
    }

    /// Partitions that have lost data and are not rebuilt yet.
    pub fn incomplete_partitions(&self) -> usize {
        self.inner.incomplete.len()
    }

    pub fn stats(&self) -> CoreStats {
        let mut node = self.inner.counters.snapshot();
        node.connections = self.inner.connections.len() as u64;
        node.client_buffer_bytes = self.inner.connections.buffered_bytes() as u64;
        node.incomplete_partitions = self.incomplete_partitions() as u64;
        node.long_steps = self.inner.env.long_steps();
        let keyspaces = self.inner.engine.keyspace_stats().into_iter().collect();
        let latencies = self.inner.monitor.borrow().sum_latencies();
        CoreStats { node, engine: self.inner.engine.stats(), keyspaces, latencies }
    }

    /// Whether the next start may use the same incarnation; call it after [`Shard::close`]. If not,
    /// the data directory must not be marked as cleanly shut down.
    pub fn can_retain_incarnation(&self) -> bool {
        self.inner.actors.can_retain_incarnation()
    }

    /// Syncs the WAL and closes the engine. Later requests are refused.
    pub async fn close(&self) -> Result<()> {
        self.inner.is_draining.set(true);
        let result = self.inner.actors.close_engine().await;
        self.inner.durable_commits.close();
        self.inner.buffered_commits.close();
        result
    }
}

impl<E: NodeEnv> ShardInner<E> {
    fn limits(&self) -> &Limits {
        &self.config.limits
    }

    fn own_partitions(&self) -> Range<u16> {
        self.partition_map.range_of(self.me)
    }

    /// `None` until the cluster is bootstrapped.
    fn topology(&self) -> Option<Arc<Topology>> {
        self.replica_sets.borrow().shared_topology()
    }

    /// Empty until the cluster is bootstrapped.
    fn replicas(&self, subpartition: Subpartition, replication: Replication) -> Rc<ReplicaSet> {
        self.replica_sets.borrow().get(subpartition, replication)
    }

    /// The same for all keys.
    fn count_replicas(&self, replication: Replication) -> usize {
        self.replicas(Subpartition::default(), replication).replicas.len()
    }

    fn can_have_imports(&self) -> bool {
        self.replica_sets.borrow().topology().is_some_and(|it| it.regions().can_have_imports())
    }

    fn stable_point(&self) -> Hlc {
        self.garbage.horizon().stable_point
    }

    fn compute_commit_deadline(&self) -> Nanos {
        self.env.now().after(self.live.get().commit_timeout)
    }

    fn commit_queue(&self, sync_mode: SyncMode) -> &CommitQueue<CommitWaiter> {
        match sync_mode {
            SyncMode::Durable => &self.durable_commits,
            SyncMode::Buffered => &self.buffered_commits,
        }
    }

    /// The actor of the partition and the engine's last sequence number, which is at least as high
    /// as the counter of any dot issued so far: each dot uses up a sequence number, and the engine
    /// never reuses one. So a new dot is new even if the object of an earlier one has expired.
    fn last_dot(&self, partition: PartitionId) -> Dot {
        let is_reissued = seeded(Bug::OldIncarnation) || seeded(Bug::DotsReissuedAfterExpiry);
        let counter = if is_reissued { 0 } else { self.engine.last_seq().0 };
        Dot { actor: self.actors.get(partition), counter }
    }

    /// Whether the control core has sent a placement view, even one without a placement table.
    fn has_placement(&self) -> bool {
        self.replica_sets.borrow().member_count() > 0
    }

    fn send_to_control(&self, message: ControlMessage) {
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
        self.env.send(layout.address_of(control), CoreMessage::Control(message));
    }
}
