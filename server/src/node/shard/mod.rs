//! A data core: client connections, partitions and a storage engine.
//!
//! [`Shard`] opens the components, routes messages and commits to them, and orders a tick. Each
//! component has private state and imports only lower rows; none sees the shard.
//!
//! | row | component | job |
//! |---|---|---|
//! | 5 | `intake` | turns the bytes of a connection into requests |
//! | 4 | `requests` | executes the requests of clients |
//! | 3 | `connections` | holds connections, admits requests, sends replies |
//! | 3 | `replica` | executes the requests of coordinators, repair and relays |
//! | 3 | `maintenance` | delivers hints, cleans up, collects garbage, runs admin tasks |
//! | 2 | `store` | holds the engine; the only component that writes to it |
//! | 1 | `context` | environment, settings, placement, counters |
//! | 0 | `config`, `engine_key`, `error`, `request` | plain data |
//!
//! The path of a request:
//!
//! 1. `intake` cuts frames from the received bytes. It stops reading from a connection whose
//!    requests in flight or unsent replies reach their [`Limits`], unless its client reads only
//!    after it has sent everything (`connections::read_ahead`).
//! 2. `requests` checks the deadline and finds the owner of the key. A request for another core is
//!    forwarded whole.
//! 3. `context` decides whether the owning core can reply alone: its copy is enough for the
//!    request, or this node is the only replica. A standalone node is a cluster of one, so it
//!    always can.
//! 4. A handler (`read`, `write`, `multi`, `list`) does this core's part. What the engine has in
//!    memory is returned at once, in the call that received the bytes. Otherwise a task reads from
//!    disk, and replies may overtake each other.
//! 5. A write is applied at once and waits in a commit queue of the `store` for its group commit.
//!    Updates of one key run one after the other.
//! 6. If other replicas are needed, the control core gets the request together with this core's
//!    part. It sends back the outcome (`requests`), and requests of other nodes' coordinators
//!    and of anti-entropy (`replica`).
//! 7. The reply goes to the output of the connection, through its core if the request was
//!    forwarded. The shell takes the output when [`Shard::next_dirty`] reports the connection.
//!
//! Invariants: a request that was accepted gets exactly one reply, unless its connection closes.
//! A dot is never issued twice (`store::dots`). A write whose commit fails or takes too
//! long is reported "in doubt", never "failed". A partition that has lost data serves no read until
//! it is rebuilt (`store::incomplete`).

mod clients;
mod completion;
mod config;
mod connections;
mod context;
mod engine_key;
mod error;
mod intake;
mod maintenance;
mod messages;
mod object_view;
mod replica;
mod request;
mod requests;
mod store;

pub use crate::node::OutputState;
pub use config::{Limits, ShardConfig};
pub(crate) use store::migrate;

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use coronet_front_end::script::ScriptCache;
use coronet_front_end::view::NodeView;
use coronet_lsm::env::TaskClass;
use coronet_lsm::{Seq, SyncMode};
use coronet_ring::PartitionMapError;

use crate::node::access::UserDirectory;
use crate::node::{ControlMessage, CoreMessage, CoreStats, NodeEnv};
use connections::Connections;
use context::Context;
use intake::{Intake, Startup};
use maintenance::{
    AdminTasks, Cleanup, Collector, DamageRepair, Handoff, KeySampler, LiveBytesEstimator, Sweeper,
};
use replica::Replica;
use requests::Requests;
use store::{CommitWaiter, Store};

/// One data core. A handle; clones share its state.
pub struct Shard<E: NodeEnv> {
    inner: Rc<ShardInner<E>>,
}

struct ShardInner<E: NodeEnv> {
    context: Rc<Context<E>>,
    connections: Rc<Connections<E>>,
    store: Rc<Store<E>>,
    requests: Rc<Requests<E>>,
    replica: Rc<Replica<E>>,
    handoff: Rc<Handoff<E>>,
    cleanup: Rc<Cleanup<E>>,
    collector: Rc<Collector<E>>,
    damage_repair: Rc<DamageRepair<E>>,
    sweeper: Rc<Sweeper<E>>,
    live_bytes: Rc<LiveBytesEstimator<E>>,
    key_sampler: Rc<KeySampler<E>>,
    admin_tasks: Rc<AdminTasks<E>>,
    startup: Rc<Startup<E>>,
    intake: Intake<E>,
    /// Requests of other cores that arrived before the first placement, when the node starts.
    early_messages: RefCell<Vec<CoreMessage>>,
    /// What the control core was last told.
    can_store: Cell<bool>,
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum OpenError {
    /// The number of partitions does not fit the number of cores.
    #[error(transparent)]
    Placement(#[from] PartitionMapError),
    #[error(transparent)]
    Engine(#[from] coronet_lsm::Error),
}

impl<E: NodeEnv> Clone for Shard<E> {
    fn clone(&self) -> Self {
        Self { inner: Rc::clone(&self.inner) }
    }
}

impl<E: NodeEnv> Shard<E> {
    /// Opens the engine in `dir`, which is created if it does not exist, and starts the tasks of
    /// the shard.
    pub async fn open(env: E, dir: &Path, config: ShardConfig) -> Result<Self, OpenError> {
        let context = Rc::new(Context::new(env.clone(), config)?);
        let store = Rc::new(Store::open(&context, dir).await?);
        let inner = Rc::new(ShardInner::new(context, store));
        for sync_mode in [SyncMode::Durable, SyncMode::Buffered] {
            let shard = Rc::clone(&inner);
            env.spawn(TaskClass::Foreground, async move {
                let on_commit = |waiter, result| shard.complete_write(waiter, result);
                shard.store.run_commits(sync_mode, on_commit).await;
            });
        }
        Ok(Self { inner })
    }

    /// Serves only the users of `directory`. Call it before the first client connects.
    pub fn require_users(&self, directory: Box<dyn UserDirectory>) {
        self.inner.connections.require_users(directory);
    }

    /// Replaces this core's own cache of scripts by that of the node. `None` turns scripts off.
    pub fn set_scripts(&self, cache: Option<Arc<ScriptCache>>) {
        self.inner.intake.resp().set_scripts(cache);
    }

    pub fn set_resp_settings(&self, settings: crate::node::RespSettings) {
        self.inner.context.set_resp_settings(settings);
    }

    pub(crate) fn set_resp_view(&self, view: Arc<NodeView>) {
        self.inner.intake.resp().set_view(view);
    }

    /// Checks timeouts; called about every 50 ms.
    pub fn tick(&self) {
        let inner = &self.inner;
        inner.startup.advance_startup();
        let now = inner.context.env().now();
        inner.intake.tick(now);
        inner.store.tick(now, |waiter| inner.expire_write(waiter));
        if inner.store.assess_condition().can_store() != inner.can_store.get() {
            inner.report_condition();
        }
        inner.requests.refuse_late_requests(now);
        inner.connections.tick(now);
        inner.damage_repair.repair_damage();
        inner.replica.tick();
        inner.sweeper.tick();
        if inner.intake.resp().is_report_due(now) {
            let databases = inner.key_sampler.collect_samples();
            inner.intake.resp().report_figures(inner.store.engine(), databases);
        }
        inner.context.tick();
    }

    /// Refuses new requests; requests in flight finish.
    pub fn drain(&self) {
        self.inner.context.start_draining();
    }

    /// Requests in flight on this core, for connections of all cores.
    pub fn in_flight(&self) -> usize {
        self.inner.connections.in_flight()
    }

    /// Partitions that have lost data and are not rebuilt yet.
    pub fn incomplete_partitions(&self) -> usize {
        self.inner.store.incomplete().len()
    }

    pub fn stats(&self) -> CoreStats {
        let mut node = self.inner.context.counters().snapshot();
        node.connections = self.inner.connections.table().len() as u64;
        node.client_buffer_bytes = self.inner.connections.table().buffered_bytes() as u64;
        node.incomplete_partitions = self.incomplete_partitions() as u64;
        node.long_steps = self.inner.context.env().long_steps();
        let keyspaces = self.inner.store.engine().keyspace_stats().into_iter().collect();
        let latencies = self.inner.connections.sum_latencies();
        CoreStats { node, engine: self.inner.store.engine().stats(), keyspaces, latencies }
    }

    /// Syncs the WAL and closes the engine. Later requests are refused.
    pub async fn close(&self) -> coronet_lsm::Result<()> {
        self.inner.context.start_draining();
        self.inner.store.close().await
    }
}

impl<E: NodeEnv> ShardInner<E> {
    fn new(context: Rc<Context<E>>, store: Rc<Store<E>>) -> Self {
        let connections = Rc::new(Connections::new(&context, store.keyspaces()));
        let requests = Rc::new(Requests::new(&context, &store, &connections));
        let handoff = Rc::new(Handoff::new(&context, &store));
        let cleanup = Rc::new(Cleanup::new(&context, &store, &handoff));
        let startup = Rc::new(Startup::new(&context, store.keyspaces(), &connections));
        ShardInner {
            replica: Rc::new(Replica::new(&context, &store)),
            collector: Rc::new(Collector::new(&context, &store, &cleanup)),
            damage_repair: Rc::new(DamageRepair::new(&context, &store)),
            sweeper: Rc::new(Sweeper::new(&context, &store)),
            live_bytes: Rc::new(LiveBytesEstimator::new(&context, store.keyspaces())),
            key_sampler: Rc::new(KeySampler::new(&store)),
            admin_tasks: Rc::new(AdminTasks::new(&context, &store)),
            intake: Intake::new(&context, store.engine(), &connections, &requests, &startup),
            early_messages: RefCell::default(),
            can_store: Cell::new(true),
            context,
            connections,
            store,
            requests,
            handoff,
            cleanup,
            startup,
        }
    }

    fn report_condition(&self) {
        let condition = self.store.assess_condition();
        self.can_store.set(condition.can_store());
        self.context.send_to_control(ControlMessage::Pong { core: self.context.me(), condition });
    }

    #[inline(always)]
    fn complete_write(&self, waiter: CommitWaiter, result: coronet_lsm::Result<Seq>) {
        match waiter {
            CommitWaiter::Client(ack) => self.requests.complete_write(ack, result),
            CommitWaiter::Replica(write) => {
                self.replica.complete_replica_write(&write, result.is_ok())
            }
            CommitWaiter::Verdict(verdict) => {
                self.requests.complete_lone_round(verdict, result.is_ok())
            }
            CommitWaiter::Hint(location) => self.store.hints().mark_location(*location),
        }
    }

    /// The deadline of a write has passed before its commit. Returns what still waits for it.
    fn expire_write(&self, waiter: CommitWaiter) -> Option<CommitWaiter> {
        match waiter {
            CommitWaiter::Client(ack) => {
                self.requests.expire_write(&ack);
                None
            }
            CommitWaiter::Replica(write) => {
                self.replica.complete_replica_write(&write, false);
                write.hint.map(CommitWaiter::Hint)
            }
            CommitWaiter::Verdict(verdict) => {
                self.requests.complete_lone_round(verdict, false);
                None
            }
            hint @ CommitWaiter::Hint(_) => Some(hint),
        }
    }
}
