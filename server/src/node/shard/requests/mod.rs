//! Executes the requests of clients.
//!
//! [`Requests`] admits a request and selects its handler (`dispatch`): `read`, `write`, `multi`,
//! `list`, `watch`, `checkpoint_files` or `trace`. For a request on one key, the pure functions of
//! `plan` choose the way; a write is a `key_write` on all of them. The `router` passes on what this
//! core cannot finish: to the core that owns the key, to a coordinator or to a proposer, unless
//! an ordered write can be `direct`. What comes
//! back becomes a completion in `outcome` and `verdict`, and `replies` gives that to its waiter.
//!
//! Large writes and reads wait in a `key_queue`, where those of one key are combined.
//!
//! Invariants: a request that was accepted gets exactly one reply, unless its connection closes. A
//! write whose commit fails or takes too long is reported "in doubt", never "failed".

mod checkpoint_files;
mod direct;
mod dispatch;
mod key_queue;
mod key_write;
mod list;
mod local_write;
mod multi;
mod outcome;
mod pace;
mod plan;
mod read;
mod replies;
mod router;
mod trace;
mod verdict;
mod watch;
mod write;

use std::rc::Rc;
use std::time::Duration;

use coronet_front_end::KeyOrder;
use coronet_lsm::env::Nanos;
use coronet_net::Quorum;
use coronet_ring::KeyspaceId;

use crate::node::NodeEnv;
use crate::node::counters::count;
use crate::node::message::{ConsensusRequest, KeyReads};
use crate::node::shard::connections::Connections;
use crate::node::shard::context::Context;
use crate::node::shard::error::RequestError;
use crate::node::shard::store::Store;
use checkpoint_files::CheckpointFiles;
use list::Lists;
use multi::MultiGets;
use read::Reads;
use replies::Replies;
use router::Router;
use trace::Tracer;
use watch::Watches;
use write::Writes;

pub(super) struct Requests<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    connections: Rc<Connections<E>>,
    router: Rc<Router<E>>,
    replies: Rc<Replies<E>>,
    reads: Rc<Reads<E>>,
    writes: Rc<Writes<E>>,
    multi_gets: Rc<MultiGets<E>>,
    lists: Rc<Lists<E>>,
    watches: Watches<E>,
    checkpoint_files: Rc<CheckpointFiles<E>>,
    tracer: Rc<Tracer<E>>,
}

impl<E: NodeEnv> Requests<E> {
    pub fn new(
        context: &Rc<Context<E>>,
        store: &Rc<Store<E>>,
        connections: &Rc<Connections<E>>,
    ) -> Self {
        let router = Rc::new(Router::new(context, store, connections));
        let replies = Rc::new(Replies::new(context, store.engine(), connections));
        let reads = Rc::new(Reads::new(context, store, connections, &router, &replies));
        Requests {
            context: Rc::clone(context),
            store: Rc::clone(store),
            connections: Rc::clone(connections),
            writes: Rc::new(Writes::new(context, store, connections, &router, &replies)),
            multi_gets: Rc::new(MultiGets::new(
                context,
                store,
                connections,
                &router,
                (&reads, &replies),
            )),
            lists: Rc::new(Lists::new(context, store.engine(), connections, &router)),
            watches: Watches::new(context, store, &router),
            checkpoint_files: Rc::new(CheckpointFiles::new(context, store, connections)),
            tracer: Rc::new(Tracer::new(context, store)),
            router,
            replies,
            reads,
        }
    }

    /// `None` if the Redis commands of the keyspace must succeed without a majority.
    pub fn find_key_order(&self, id: KeyspaceId) -> Option<KeyOrder> {
        let keyspace = self.store.keyspaces().get(id)?;
        let is_ordered = self.context.is_alone()
            || keyspace.is_linearizable(&self.context)
            || keyspace.can_order_redis(&self.context, Quorum::DEFAULT);
        let replicas = self.context.count_replicas(keyspace.replication());
        let required = keyspace.quorum_defaults().to_write_quorum().count_required(replicas);
        let above_majority = required.filter(|count| *count > replicas / 2 + 1);
        let w =
            above_majority.and_then(|count| count.try_into().ok()).map_or(Quorum::MAJORITY, Quorum);
        is_ordered.then_some(KeyOrder { w })
    }

    /// Whether a write of which only the length is known would be admitted now. The backlog of this
    /// core stands for that of its key.
    pub fn try_admit_upload(&self, bytes: usize, deadline_us: u32, now: Nanos) -> bool {
        self.writes.backlog().try_admit_upload(bytes, deadline_us, now)
    }

    pub fn estimate_backlog_wait(&self) -> Duration {
        self.writes.backlog().estimate_wait()
    }

    /// Whether the writes of a connection to one key are applied in the order of their frames.
    /// Neither other nodes nor proposers retain that order.
    #[inline]
    pub fn are_writes_ordered(&self) -> bool {
        self.context.replica_sets().member_count() == 1
            && !self.store.keyspaces().can_have_linearizable()
    }

    /// A request that waits for a window must be "busy" in time, however long the running ones take.
    pub fn refuse_late_requests(&self, now: Nanos) {
        let reads = self.reads.shared().take_late_reads(now);
        for reply in self.writes.backlog().take_late_writes(now).iter().chain(&reads) {
            count(&self.context.counters().requests_shed);
            self.connections.send_error(reply, &RequestError::overloaded());
        }
    }

    pub fn decide_forwarded(&self, request: ConsensusRequest) {
        let keyspace = self.store.keyspaces().get(request.keyspace);
        match keyspace.filter(|it| it.n == request.operation.n) {
            Some(keyspace) => self.router.direct().start(request, &keyspace),
            None => self.router.direct().start_proposer(request),
        }
    }

    /// Reads keys of a MULTI_GET that this core owns, for the core of the connection.
    pub fn read_own_keys(&self, reads: KeyReads) {
        self.multi_gets.read_own_keys(reads);
    }
}
