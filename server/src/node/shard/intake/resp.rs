//! What the Redis connections of a core share: the node's view and scripts, their counts, and their end.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coronet_front_end::FrontEnd;
use coronet_front_end::script::ScriptCache;
use coronet_front_end::view::{CommandCounts, Figures, KeySample, NodeView, Refusals};
use coronet_lsm::env::Nanos;

use crate::node::NodeEnv;
use crate::node::message::RespNews;
use crate::node::shard::connections::Connections;
use crate::node::shard::context::Context;
use crate::node::shard::store::EngineReader;

/// Tools that poll INFO once a second get new figures each time.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

pub(in crate::node::shard) struct RespClients<E: NodeEnv> {
    context: Rc<Context<E>>,
    connections: Rc<Connections<E>>,
    /// `None` without a port for Redis clients.
    view: RefCell<Option<Arc<NodeView>>>,
    /// `None` if scripts are off.
    scripts: RefCell<Option<Arc<ScriptCache>>>,
    counts: Cell<CommandCounts>,
    refusals: RefCell<BTreeMap<&'static str, Refusals>>,
    next_report: Cell<Nanos>,
    has_cluster_client: Cell<bool>,
    is_held: Cell<bool>,
}

impl<E: NodeEnv> RespClients<E> {
    pub(super) fn new(context: &Rc<Context<E>>, connections: &Rc<Connections<E>>) -> Self {
        RespClients {
            context: Rc::clone(context),
            connections: Rc::clone(connections),
            view: RefCell::default(),
            scripts: RefCell::new(Some(Arc::default())),
            counts: Cell::default(),
            refusals: RefCell::default(),
            next_report: Cell::default(),
            has_cluster_client: Cell::new(false),
            is_held: Cell::new(false),
        }
    }

    pub fn set_view(&self, view: Arc<NodeView>) {
        self.view.replace(Some(view));
    }

    pub(super) fn view(&self) -> Option<Arc<NodeView>> {
        self.view.borrow().clone()
    }

    pub fn set_scripts(&self, cache: Option<Arc<ScriptCache>>) {
        self.scripts.replace(cache);
    }

    pub(super) fn scripts(&self) -> Option<Arc<ScriptCache>> {
        self.scripts.borrow().clone()
    }

    pub(super) fn record_cluster_client(&self) {
        if !self.has_cluster_client.replace(true) {
            self.context.send_resp_news(RespNews::ClusterClient);
        }
    }

    #[inline]
    pub(super) fn count_commands(&self, front_end: &mut FrontEnd) {
        if let Some((mut counts, refusals)) = front_end.take_counts() {
            for (name, new) in refusals {
                new.add_to(&mut self.refusals.borrow_mut(), name);
            }
            counts.add(self.counts.get());
            self.counts.set(counts);
        }
    }

    pub fn is_report_due(&self, now: Nanos) -> bool {
        self.view.borrow().is_some() && now >= self.next_report.get()
    }

    pub fn report_figures(&self, engine: &EngineReader<E>, databases: BTreeMap<i64, KeySample>) {
        self.next_report.set(self.context.env().now().after(REPORT_INTERVAL));
        let (counters, table, engine) =
            (self.context.counters(), self.connections.table(), engine.stats());
        let memtables = engine.memtable_bytes + engine.pooled_bytes;
        let caches = engine.cache_bytes + engine.table_memory_bytes;
        let figures = Figures {
            commands: self.counts.get(),
            connections: table.len() as u64,
            connections_opened: counters.connections_opened.get(),
            memory_bytes: memtables + caches + table.buffered_bytes() as u64,
            bytes_received: counters.bytes_received.get(),
            bytes_sent: counters.bytes_sent.get(),
            databases,
            refusals: self.refusals.borrow().clone(),
        };
        self.context.send_resp_news(RespNews::Figures(self.context.me(), figures));
    }

    pub(super) fn is_held(&self) -> bool {
        self.is_held.get()
    }

    /// See `Shard::hold_redis_commands`.
    pub fn hold_commands(&self) -> bool {
        self.is_held.set(true);
        let mut is_running = false;
        self.connections.table().for_each(|_, conn| {
            is_running |= conn.front_end.as_mut().is_some_and(|it| it.hold_commands());
        });
        is_running
    }
}
