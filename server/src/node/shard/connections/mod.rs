//! The client connections of a data core, and what is recorded about their requests.
//!
//! [`Connections`] owns the open connections (`table`), each a `connection` with its `input`, its
//! requests `in_flight`, its `timeouts` and its client's `departure`. It also owns their logins
//! (`access`), the results that their MULTI_GETs have collected (`batches`), the load shedder, the
//! `monitor` and the explanations (`explain`). It admits requests and sends their replies (`reply`),
//! also to waiting `tasks`, and executes none. Of the store it knows only the keyspaces.
//!
//! Invariants: a pending request counts as in flight until it has its reply or its connection
//! closes. The buffers of all connections together are bounded, if necessary by an eviction.

mod access;
mod batches;
mod connection;
mod departure;
mod explain;
mod holdup;
mod in_flight;
mod input;
mod known_users;
mod monitor;
mod pauses;
mod read_ahead;
mod reply;
mod rests;
mod table;
mod tasks;
mod timeouts;

pub(super) use batches::{KeyBatch, KeyResult, MAX_BATCH_BYTES, combine_acks};
pub(super) use connection::{Connection, MIN_LARGE_BYTES};
pub(super) use explain::MAX_EXPLAINED_KEYS;
pub(super) use rests::{RestState, Tally};

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::codec::{Credentials, Request};
use coronet_net::{ReplyHeader, RequestFlags, RequestHeader};
use coronet_ring::consensus::{Action, ConditionalWrite, ScriptCall};

use crate::node::access::{ClientOrigin, PasswordVerdict, UserDirectory};
use crate::node::counters::count;
use crate::node::overload::load_shedding::{LoadShedder, QueuePosition};
use crate::node::shard::context::Context;
use crate::node::shard::error::{RequestError, write_error};
use crate::node::shard::store::Keyspaces;
use crate::node::{ConnId, NodeEnv, PendingReply};
use access::{AccessControl, reject_failed_login};
use batches::KeyBatches;
use explain::Explainer;
use monitor::CoreMonitor;
use pauses::Pauses;
use table::ConnectionTable;
use tasks::WaitingTasks;
use timeouts::check_timeouts;

pub(super) struct Connections<E: NodeEnv> {
    context: Rc<Context<E>>,
    keyspaces: Rc<Keyspaces<E>>,
    table: ConnectionTable,
    /// Empty if the node has no users.
    access: OnceCell<AccessControl<E>>,
    /// Requests in flight for connections of other cores.
    forwarded_in_flight: Cell<usize>,
    batches: KeyBatches,
    pauses: Pauses,
    tasks: WaitingTasks,
    shedder: RefCell<LoadShedder>,
    monitor: RefCell<CoreMonitor>,
    explainer: Explainer<E>,
}

impl<E: NodeEnv> Connections<E> {
    pub fn new(context: &Rc<Context<E>>, keyspaces: &Rc<Keyspaces<E>>) -> Self {
        Connections {
            context: Rc::clone(context),
            keyspaces: Rc::clone(keyspaces),
            table: ConnectionTable::new(context.limits()),
            access: OnceCell::new(),
            forwarded_in_flight: Cell::default(),
            batches: KeyBatches::new(context.limits().max_buffered_bytes / 2),
            pauses: Pauses::default(),
            tasks: WaitingTasks::new(context.me()),
            shedder: RefCell::new(LoadShedder::new()),
            monitor: RefCell::new(CoreMonitor::new(context.env().now())),
            explainer: Explainer::new(context, keyspaces),
        }
    }

    pub fn table(&self) -> &ConnectionTable {
        &self.table
    }

    pub fn pauses(&self) -> &Pauses {
        &self.pauses
    }

    pub fn batches(&self) -> &KeyBatches {
        &self.batches
    }

    pub fn require_users(&self, directory: Box<dyn UserDirectory>) {
        let node = self.context.config().node_id;
        self.access.get_or_init(|| AccessControl::new(self.context.env().clone(), node, directory));
    }

    /// Calls `origin` only if the node has users.
    pub fn open_session(&self, conn: &mut Connection, origin: &dyn Fn() -> ClientOrigin) {
        if let Some(access) = self.access.get() {
            access.open_session(conn, origin());
        }
    }

    /// Replies to a HELLO with `welcome`; if the node has users, only after a successful login.
    pub fn start_login(
        &self,
        conn: &mut Connection,
        reply: &PendingReply,
        credentials: Option<Credentials<'_>>,
        welcome: Vec<u8>,
    ) {
        match self.access.get() {
            Some(access) => access.start_login(conn, reply, credentials, welcome),
            None => conn.accept_hello(&welcome),
        }
    }

    pub fn on_verdict(&self, id: ConnId, verdict: PasswordVerdict) {
        if let Some(access) = self.access.get() {
            access.on_verdict(&self.table, id, verdict);
        }
    }

    #[inline]
    pub fn authorize_request(
        &self,
        conn: &Connection,
        header: &RequestHeader,
        request: &Request<'_>,
    ) -> Result<(), RequestError> {
        let Some(access) = self.access.get() else { return Ok(()) };
        let mask = (header.keyspace, self.context.mask_secret());
        let authorize =
            |it: &Request<'_>| access.authorize_request(conn, &self.keyspaces, mask, it);
        match request {
            // A failed condition returns the value.
            Request::Put(put) if header.flags.contains(RequestFlags::LINEARIZABLE) => {
                let write = ConditionalWrite::decode(put.value).filter(|_| conn.is_redis());
                // The front end has called `authorize_script`.
                if let Some(Action::Script(call)) = write.map(|it| it.action)
                    && ScriptCall::decode(call).is_some_and(|it| it.has_lua())
                {
                    return Ok(());
                }
                authorize(request)?;
                authorize(&Request::Get { key: put.key })
            }
            _ => authorize(request),
        }
    }

    /// Returns whether the script may write.
    pub fn authorize_script(
        &self,
        session: Option<&access::ClientSession>,
        keyspace: coronet_ring::KeyspaceId,
        key: Option<&[u8]>,
    ) -> Result<bool, RequestError> {
        let Some(access) = self.access.get() else { return Ok(true) };
        access.authorize_script(session, &self.keyspaces, keyspace, key)
    }

    /// Refuses a request if this core is overloaded. A forwarded one was admitted by its own core.
    #[inline]
    pub fn shed_load(&self, reply: &mut PendingReply, now: Nanos) -> Result<(), RequestError> {
        if !reply.is_forwarded {
            let mut shedder = self.shedder.borrow_mut();
            let Some(position) = shedder.admit_request(reply.to.op, reply.deadline, now) else {
                count(&self.context.counters().requests_shed);
                return Err(RequestError::overloaded());
            };
            reply.set_queue_position(position);
        }
        Ok(())
    }

    /// Tells the load shedder that an admitted request has not finished at once.
    #[inline]
    pub fn record_pending(&self, reply: &PendingReply, now: Nanos) {
        if !reply.is_forwarded
            && reply.to.tag.position != QueuePosition::NONE
            && let Some(queue) = self.shedder.borrow_mut().select_queue(reply.to.op)
        {
            queue.record_start(now);
        }
    }

    pub fn estimate_wait(&self, now: Nanos) -> Duration {
        self.shedder.borrow().estimate_wait(now)
    }

    #[inline]
    pub fn estimate_read_wait(&self, now: Nanos) -> Option<Duration> {
        self.shedder.borrow().estimate_read_wait(now)
    }

    pub fn is_shedding(&self) -> bool {
        self.shedder.borrow().is_shedding()
    }

    /// Requests in flight on this core, for connections of all cores.
    pub fn in_flight(&self) -> usize {
        self.table.in_flight() + self.forwarded_in_flight.get()
    }

    pub fn start_forwarded(&self) {
        self.forwarded_in_flight.update(|requests| requests + 1);
    }

    pub fn tasks(&self) -> &WaitingTasks {
        &self.tasks
    }

    pub fn finish_forwarded(&self) {
        self.forwarded_in_flight.update(|requests| requests - 1);
    }

    pub fn on_output_sent(&self, id: ConnId) {
        if let Some(mut conn) = self.table.get(id) {
            conn.record_traffic(self.context.env().now());
            conn.sending_bytes = 0;
            self.table.count_buffers(&mut conn);
        }
    }

    /// The client gets no error: it would follow the replies that the client does not read. Stops at
    /// a connection with only an upload and returns it, because the intake can refuse that.
    pub fn evict_connections(&self) -> Option<ConnId> {
        loop {
            let id = self.table.choose_eviction()?;
            if self.table.get(id)?.has_only_upload(self.table.current_limits()) {
                return Some(id);
            }
            let conn = self.remove_connection(id);
            self.table.record_eviction(id);
            self.context.env().output_ready();
            count(&self.context.counters().connections_evicted);
            let evicted = self.context.counters().connections_evicted.get();
            if let Some(conn) = conn.filter(|_| evicted.is_power_of_two()) {
                let state =
                    if conn.input.is_stalled() { "had stalled for 1 s" } else { "was active" };
                let bytes = conn.counted_bytes;
                self.context.env().log(&format!(
                    "the buffers of clients have exceeded memory.client_buffers; closed a \
                     connection that held {bytes} bytes and {state} ({evicted} so far); raise the \
                     limit, or find the clients that stall or move many large values at once"
                ));
            }
        }
    }

    /// Closes a connection at once. Its further input and its replies are dropped.
    pub fn close_unread(&self, id: ConnId) {
        count(&self.context.counters().connections_timed_out);
        self.remove_connection(id);
        self.table.record_eviction(id);
        self.context.env().output_ready();
    }

    pub fn remove_connection(&self, id: ConnId) -> Option<Connection> {
        let conn = self.table.remove(id)?;
        if let Some(access) = self.access.get() {
            access.close_session(&conn);
        }
        if conn.in_flight.count() > 0 {
            self.batches.drop_batches(id);
        }
        Some(conn)
    }

    pub fn tick(&self, now: Nanos) {
        self.batches.expire_batches(now);
        self.monitor.borrow_mut().tick(now);
        if let Some(access) = self.access.get() {
            access.tick(&self.table);
        }
        self.table.sweep_next_batch(|id, conn| {
            conn.check_progress(now);
            self.table.count_buffers(conn);
            if conn.check_holdup(self.table.current_limits(), now) {
                self.table.mark_dirty(conn, id);
            }
            if reject_failed_login(conn, now) {
                return self.table.mark_dirty(conn, id);
            }
            let Some(timeout) = check_timeouts(conn, self.context.limits(), now) else { return };
            count(&self.context.counters().connections_timed_out);
            if conn.end_front_end(timeout, self.context.env().wall_micros()) {
                return self.table.mark_dirty(conn, id);
            }
            let error = RequestError::from_timeout(timeout, self.context.limits());
            let header = ReplyHeader::new(0, 0, error.code.into());
            write_error(&mut conn.output, &header, &error);
            conn.is_closing = true;
            self.table.mark_dirty(conn, id);
        });
        if self.table.has_dirty() {
            self.context.env().output_ready();
        }
    }
}
