//! A data core: client connections, partitions and a storage engine.
//!
//! The path of a request:
//!
//! 1. `intake` cuts frames from the received bytes. It stops reading from a connection whose
//!    requests in flight or unsent replies reach their [`Limits`], unless its client reads only
//!    after it has sent everything (`read_ahead`).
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
mod clients;
mod clock;
mod commits;
mod config;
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
mod ingestion;
mod intake;
mod issuer;
mod journal;
mod key_locks;
mod keyspaces;
mod leaf_listing;
mod leftovers;
pub(crate) mod legacy;
mod list;
mod lost_keys;
mod messages;
mod monitor;
mod multi;
mod open;
mod outcome;
mod parsed_write;
mod quorums;
mod read;
mod read_ahead;
mod recount;
mod relay;
mod replica;
mod reply;
mod startup;
mod suspects;
mod trace;
mod wear;
mod write;

pub use clients::OutputState;
pub use config::ShardConfig;
pub use connection::Limits;
pub use open::OpenError;

use std::cell::{Cell, OnceCell, RefCell};
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use coronet_lsm::env::Nanos;
use coronet_lsm::{Engine, Result, SyncMode};
use coronet_probe::{Bug, seeded};
use coronet_ring::coordinate::quorum::ReplicaSet;
use coronet_ring::upgrade::ClusterVersion;
use coronet_ring::{
    CoreId, Dot, Hlc, PartitionId, PartitionMap, Replication, Subpartition, Topology,
};

use super::access::UserDirectory;
use super::counters::Counters;
use super::legacy::ClientPolicy;
use super::load_shedding::LoadShedder;
use super::map::{Map, new_map};
use super::replica_sets::ReplicaSets;
use super::transit::WaitingReads;
use super::{CoreMessage, CoreStats, LiveSettings, NodeEnv};
use access::AccessControl;
use actors::Actors;
use commits::CommitQueue;
use connections::Connections;
use engine_key::{StoredEntry, to_leaf, to_partition, to_user_key, write_engine_key};
use expiring::ExpiringKeyspaces;
use garbage::GarbageIndex;
use hint_counts::HintCounts;
use hint_overflow::PartitionHints;
use hints::HintStore;
use incomplete::IncompletePartitions;
use ingestion::Ingestions;
use journal::Journal;
use key_locks::KeyLocks;
use keyspaces::Keyspaces;
use leftovers::Leftovers;
use monitor::CoreMonitor;
use multi::MultiGets;
use recount::Recounts;
use trace::Tracer;
use write::CommitWaiter;

pub use crate::legacy::paths::node_shard::*;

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
    clock: RefCell<clock::ShardClock>,
    connections: Connections,
    /// Empty if the node has no users.
    access: OnceCell<AccessControl<E>>,
    client_policy: RefCell<ClientPolicy>,
    /// Requests in flight for connections of other cores.
    forwarded_in_flight: Cell<usize>,
    multi_gets: MultiGets,
    waiting_reads: WaitingReads<E>,
    shedder: RefCell<LoadShedder>,
    scratch: RefCell<Scratch>,
    durable_commits: CommitQueue<CommitWaiter>,
    buffered_commits: CommitQueue<CommitWaiter>,
    key_locks: KeyLocks<E>,
    ingestions: Ingestions<E>,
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
    /// Serves only the users of `directory`. Call it before the first client connects.
    pub fn require_users(&self, directory: Box<dyn UserDirectory>) {
        self.inner.access.get_or_init(|| AccessControl::new(self.inner.env.clone(), directory));
    }

    /// Call it before the first client connects.
    pub(crate) fn set_client_policy(&self, policy: ClientPolicy) {
        self.inner.client_policy.replace(policy);
    }

    /// Checks timeouts; called about every 50 ms.
    pub fn tick(&self) {
        startup::advance_startup(&self.inner);
        self.inner.tick();
        self.inner.repair_damage();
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
        // A copy of the stopped node would issue the dots of the next start again. Version 1 takes
        // that risk, because it limits a key to 256 actors.
        if self.inner.cluster_version() > ClusterVersion::FIRST {
            self.inner.actors.give_up_incarnation();
        }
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

    fn cluster_version(&self) -> ClusterVersion {
        self.replica_sets.borrow().cluster_version()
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
}
