//! Opens the engine of a data core and the stores that live in it.

use std::cell::{Cell, OnceCell, RefCell};
use std::path::Path;
use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{Engine, SyncMode};
use coronet_ring::{PartitionMap, PartitionMapError};

use super::actors::Actors;
use super::clock::CONFIRMATION_TIMEOUT;
use super::commits::CommitQueue;
use super::connections::Connections;
use super::expiring::ExpiringKeyspaces;
use super::garbage::GarbageIndex;
use super::hint_counts::HintCounts;
use super::hint_overflow::PartitionHints;
use super::hints::{HINTS, HintStore};
use super::incomplete::IncompletePartitions;
use super::ingestion::Ingestions;
use super::journal::Journal;
use super::key_locks::KeyLocks;
use super::keyspaces::Keyspaces;
use super::leftovers::Leftovers;
use super::monitor::CoreMonitor;
use super::multi::MultiGets;
use super::recount::Recounts;
use super::startup::Startup;
use super::trace::Tracer;
use super::{Shard, ShardConfig, ShardInner};
use crate::node::NodeEnv;
use crate::node::counters::Counters;
use crate::node::load_shedding::LoadShedder;
use crate::node::message::Operation;
use crate::node::replica_sets::ReplicaSets;
use crate::node::transit::WaitingReads;

#[derive(Debug, Clone, thiserror::Error)]
pub enum OpenError {
    /// The number of partitions does not fit the number of cores.
    #[error(transparent)]
    Placement(#[from] PartitionMapError),
    #[error(transparent)]
    Engine(#[from] coronet_lsm::Error),
}

impl<E: NodeEnv> Shard<E> {
    /// Opens the engine in `dir`, which is created if it does not exist, and starts the tasks of
    /// the shard.
    pub async fn open(env: E, dir: &Path, config: ShardConfig) -> Result<Self, OpenError> {
        let partition_map = PartitionMap::new(config.partitions, config.cores)?;
        let engine = Engine::open(env.clone(), dir, config.engine.clone()).await?;
        engine.keep_expired_for(CONFIRMATION_TIMEOUT);
        // The keyspace of the hints is created last, so it shows that the engine has been in use.
        let is_engine_lost = !config.is_new_node && engine.keyspace(HINTS).is_err();
        let own = partition_map.range_of(env.core());
        let actors = Actors::open(env.clone(), engine.clone(), config.incarnation, own.clone());
        let actors = actors.await?;
        let incomplete = IncompletePartitions::open(
            engine.clone(),
            own,
            is_engine_lost,
            config.incarnation.into(),
        )
        .await?;
        let garbage = GarbageIndex::open(&engine).await?;
        let expiring = ExpiringKeyspaces::default();
        let hints = HintStore::open(engine.clone(), &expiring).await?;
        let to_u32 = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);
        let limits = &config.limits;
        let multi_gets = MultiGets::new(limits.max_buffered_bytes / 2);
        let cores = usize::from(config.cores) + usize::from(config.control_cores);
        let waiting_reads = WaitingReads::new(env.clone(), cores);
        let inner = Rc::new(ShardInner {
            me: env.core(),
            live: Cell::new(config.live),
            actors,
            partition_map,
            replica_sets: RefCell::new(ReplicaSets::new(config.node_id)),
            early_messages: RefCell::default(),
            startup: Startup::default(),
            next_rpc_id: Cell::new(Operation::first_rpc_id(env.core())),
            wire_limits: coronet_net::Limits::new(
                to_u32(limits.max_key_bytes),
                to_u32(limits.max_value_bytes),
            ),
            clock: RefCell::default(),
            connections: Connections::new(limits),
            access: OnceCell::new(),
            client_policy: RefCell::default(),
            forwarded_in_flight: Cell::new(0),
            multi_gets,
            waiting_reads,
            shedder: RefCell::new(LoadShedder::new()),
            scratch: RefCell::default(),
            durable_commits: CommitQueue::default(),
            buffered_commits: CommitQueue::default(),
            key_locks: KeyLocks::new(),
            ingestions: Ingestions::new(),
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
}
