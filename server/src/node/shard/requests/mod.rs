//! Executes the requests of clients.
//!
//! [`Requests`] admits a request and selects its handler (`dispatch`). Each handler is a struct
//! with its own buffers: `read`, `write`, `conditional`, `multi`, `list`, `watch`,
//! `checkpoint_files` and `trace`. Large writes, and those of contended keys, pass the `backlog` first.
//! The `router` passes on what this core cannot finish, to the core that owns the key or to a
//! coordinator; a proposer gets a write as a `proposal`. The result of a coordinator or of a commit
//! becomes a reply in `outcome`, that of a proposer in `verdict`.
//!
//! Invariants: a request that was accepted gets exactly one reply, unless its connection closes. A
//! write whose commit fails or takes too long is reported "in doubt", never "failed".

mod agreed;
mod backlog;
mod checkpoint_files;
mod conditional;
mod dispatch;
mod list;
mod local_write;
mod multi;
mod outcome;
mod pace;
mod parsed_write;
mod proposal;
mod read;
mod router;
mod trace;
mod verdict;
mod watch;
mod write;

use std::rc::Rc;

use coronet_front_end::KeyOrder;
use coronet_lsm::env::Nanos;
use coronet_ring::KeyspaceId;

use crate::node::NodeEnv;
use crate::node::counters::count;
use crate::node::message::KeyReads;
use crate::node::shard::connections::Connections;
use crate::node::shard::context::Context;
use crate::node::shard::error::RequestError;
use crate::node::shard::store::Store;
use backlog::Backlog;
use checkpoint_files::CheckpointFiles;
use conditional::Conditionals;
use list::Lists;
use multi::MultiGets;
use read::Reads;
use router::Router;
use trace::Tracer;
use watch::Watches;
use write::Writes;

pub(super) struct Requests<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    connections: Rc<Connections<E>>,
    router: Rc<Router<E>>,
    backlog: Backlog,
    reads: Rc<Reads<E>>,
    writes: Rc<Writes<E>>,
    conditionals: Rc<Conditionals<E>>,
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
        let reads = Rc::new(Reads::new(context, store, connections, &router));
        Requests {
            context: Rc::clone(context),
            store: Rc::clone(store),
            connections: Rc::clone(connections),
            writes: Rc::new(Writes::new(context, store, connections, &router)),
            conditionals: Rc::new(Conditionals::new(context, store, &router, &reads)),
            multi_gets: Rc::new(MultiGets::new(context, store, connections, &router, &reads)),
            lists: Rc::new(Lists::new(context, store.engine(), connections, &router)),
            watches: Watches::new(context, store, &router, &reads),
            checkpoint_files: Rc::new(CheckpointFiles::new(context, store, connections)),
            tracer: Rc::new(Tracer::new(context, store)),
            backlog: Backlog::new(context.limits()),
            router,
            reads,
        }
    }

    pub fn find_key_order(&self, keyspace: KeyspaceId) -> Option<KeyOrder> {
        self.conditionals.find_key_order(keyspace)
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
        for reply in self.backlog.take_late_writes(now).iter().chain(&reads) {
            count(&self.context.counters().requests_shed);
            self.connections.send_error(reply, &RequestError::overloaded());
        }
    }

    /// Reads keys of a MULTI_GET that this core owns, for the core of the connection.
    pub fn read_own_keys(&self, reads: KeyReads) {
        self.multi_gets.read_own_keys(reads);
    }
}
