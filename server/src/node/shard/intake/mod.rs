//! From the bytes of a connection to executed requests, and from its output to the shell.
//!
//! [`Intake`] decodes the `frames` of the input, or lets a `front_end` decode HTTP and Redis.
//! It replies to HELLO and passes the other requests on. It owns the policy for old clients and two
//! reused buffers. It admits large requests by their length (`uploads`), and detects `floods`.
//! After a start, [`Startup`] holds requests back until the node can serve them. After one of the
//! core's `stalls`, it closes the connections whose requests it cannot date.
//!
//! Invariant: the requests of a connection start in the order of their arrival, and none starts
//! while the connection is at one of its limits, except the one that ends the refusals of a holdup.

mod floods;
mod frames;
mod front_end;
mod resp;
mod stalls;
mod startup;
mod uploads;

pub(super) use startup::Startup;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use coronet_front_end::FrontEndProtocol;
use coronet_lsm::env::Nanos;

use crate::node::access::ClientOrigin;
use crate::node::counters::{add, count};
use crate::node::shard::connections::{Connection, Connections};
use crate::node::shard::context::Context;
use crate::node::shard::requests::Requests;
use crate::node::shard::store::EngineReader;
use crate::node::{ConnId, NodeEnv, OutputState};
use floods::{Flood, add_debt, limit_debt};
use resp::RespClients;
use stalls::Stalls;

pub(super) struct Intake<E: NodeEnv> {
    context: Rc<Context<E>>,
    engine: EngineReader<E>,
    connections: Rc<Connections<E>>,
    requests: Rc<Requests<E>>,
    startup: Rc<Startup<E>>,
    stalls: Stalls<E>,
    flood: Flood,
    resp: RespClients<E>,
    /// The engine keys of a group of requests; reused, so that a prefetch does not allocate.
    prefetch_keys: RefCell<Vec<u8>>,
    /// Holds replies that a front end translates at once; otherwise empty.
    replies: RefCell<Vec<u8>>,
}

impl<E: NodeEnv> Intake<E> {
    pub fn new(
        context: &Rc<Context<E>>,
        engine: &EngineReader<E>,
        connections: &Rc<Connections<E>>,
        requests: &Rc<Requests<E>>,
        startup: &Rc<Startup<E>>,
    ) -> Self {
        Intake {
            context: Rc::clone(context),
            engine: engine.clone(),
            connections: Rc::clone(connections),
            requests: Rc::clone(requests),
            startup: Rc::clone(startup),
            stalls: Stalls::new(context, connections),
            flood: Flood::default(),
            resp: RespClients::new(context, connections),
            prefetch_keys: RefCell::default(),
            replies: RefCell::default(),
        }
    }

    pub fn resp(&self) -> &RespClients<E> {
        &self.resp
    }

    pub fn tick(&self, now: Nanos) {
        self.stalls.tick(now);
    }

    pub fn identify_client(&self, conn: ConnId, origin: &dyn Fn() -> ClientOrigin) {
        let Some(mut conn) = self.connections.table().get(conn) else { return };
        self.connections.open_session(&mut conn, origin);
    }

    pub fn connect(&self, conn: ConnId) {
        count(&self.context.counters().connections_opened);
        self.connections.table().insert(conn, Connection::new(self.context.env().now()));
    }

    pub fn connect_front_end(&self, conn: ConnId, protocol: FrontEndProtocol) {
        count(&self.context.counters().connections_opened);
        let now = self.context.env().now();
        if self.stalls.is_recent(now) {
            return self.connections.close_unread(conn);
        }
        let front_end = self.new_front_end(protocol);
        self.connections.table().insert(conn, Connection::with_front_end(now, front_end));
    }

    pub fn refuse_pipeline(&self, id: ConnId) {
        let Some(mut conn) = self.connections.table().get(id) else { return };
        conn.refuse_pipeline();
        self.connections.table().mark_dirty(&mut conn, id);
        self.context.env().output_ready();
    }

    pub fn announce_stop(&self) {
        self.connections.table().for_each(|_, conn| {
            conn.front_end.iter_mut().for_each(|front_end| front_end.announce_stop());
        });
    }

    pub fn dismiss_clients(&self) {
        let table = self.connections.table();
        table.for_each(|id, conn| {
            if conn.dismiss() {
                table.mark_dirty(conn, id);
            }
        });
    }

    pub fn receive_input(&self, id: ConnId, bytes: &[u8]) {
        let now = self.context.env().now();
        self.stalls.detect(now);
        let Some(mut conn) = self.connections.table().get(id) else { return };
        add(&self.context.counters().bytes_received, bytes.len() as u64);
        conn.record_traffic(now);
        conn.input.record_arrival(now);
        conn.input.record_upload_progress(bytes.len(), now);
        conn.is_held = !self.startup.is_over();
        if !conn.read_ahead.is_off() {
            conn.read_ahead.push(bytes);
        } else if conn.has_input()
            || !conn.can_accept_requests(self.connections.table().current_limits())
        {
            conn.buffer_input(bytes);
            self.execute_buffered(&mut conn, id, now);
        } else {
            // Fast path: whole frames, executed without a copy to the buffer.
            let used = self.execute_input(&mut conn, id, bytes, now);
            conn.buffer_input(&bytes[used..]);
        }
        self.connections.table().count_buffers(&mut conn);
        if conn.has_output() || conn.has_pause_changed(self.connections.table().current_limits()) {
            self.connections.table().mark_dirty(&mut conn, id);
        }
    }

    fn execute_buffered(&self, conn: &mut Connection, id: ConnId, now: Nanos) {
        if conn.has_input() && conn.can_accept_requests(self.connections.table().current_limits()) {
            let input = conn.input.take();
            let used = self.execute_input(conn, id, &input, now);
            conn.return_input(input, used, now);
        }
    }

    /// Continues a pipeline that was read ahead, with at most one further chunk.
    #[cold]
    fn execute_read_ahead(&self, conn: &mut Connection, id: ConnId, now: Nanos) {
        conn.input.restart_deadlines(now);
        conn.input.record_partial_frame(false, false, now);
        self.execute_buffered(conn, id, now);
        if conn.can_execute_input(self.connections.table().current_limits()) {
            let chunk = conn.read_ahead.take_chunk();
            conn.buffer_input(&chunk);
            self.execute_buffered(conn, id, now);
            // The chunk may hold no whole request, whose reply would bring the next turn.
            self.connections.table().mark_dirty(conn, id);
            self.context.env().output_ready();
        }
    }

    /// Executes whole requests from the front of `bytes`, and skips refused ones. Returns how many
    /// bytes were used.
    fn execute_input(&self, conn: &mut Connection, id: ConnId, bytes: &[u8], now: Nanos) -> usize {
        if !conn.has_greeted {
            self.recognize_cluster_client(conn, bytes, now);
        }
        let counters = self.context.counters();
        let (old_refusals, old_requests) = (counters.requests_shed.get(), counters.requests.get());
        let (mut at, mut refused_uploads) = (0, 0);
        loop {
            at += match conn.front_end {
                None => self.execute_frames(conn, id, &bytes[at..], now),
                Some(_) => self.execute_translated(conn, id, &bytes[at..], now),
            };
            if at > 0 {
                conn.input.finish_upload();
            }
            if !conn.input.has_partial_request() || self.admit_upload(conn, &bytes[at..], now) {
                break;
            }
            refused_uploads += 1;
        }
        let refusals = counters.requests_shed.get() - old_refusals;
        if refusals > 0 {
            self.flood.record_refusals(conn, refusals, counters.requests.get(), now);
        }
        if now < conn.rests.wary_until {
            let tally = &mut conn.rests.uncharged;
            tally.requests += counters.requests.get() - old_requests + refused_uploads;
            tally.refusals += refusals;
            tally.has_refused_upload |= refused_uploads > 0;
        }
        at
    }

    pub fn charge_batch(&self, id: ConnId, time: Duration, resting: usize) -> Duration {
        let Some(mut conn) = self.connections.table().get(id) else { return Duration::ZERO };
        let now = self.context.env().now();
        let tally = std::mem::take(&mut conn.rests.uncharged);
        let price = self.flood.price_batch(&tally, time, resting);
        add_debt(&mut conn.rests, price, limit_debt(&tally, self.estimate_wait(now)), now);
        self.flood.compute_rest(&conn.rests, Duration::ZERO, now)
    }

    /// That of an admitted request under an overload.
    fn estimate_wait(&self, now: Nanos) -> Duration {
        self.connections.estimate_wait(now).max(self.requests.estimate_backlog_wait())
    }

    #[inline]
    pub fn measure_rest(&self, id: ConnId) -> Option<Duration> {
        let now = self.context.env().now();
        let table = self.connections.table();
        let conn = self.flood.has_rests(now).then(|| table.get(id)).flatten();
        let Some(conn) = conn.filter(|it| now < it.rests.wary_until) else {
            // A receive in flight would go on filling the buffers of a paused connection.
            return table.is_throttled().then_some(Duration::ZERO);
        };
        Some(self.flood.compute_rest(&conn.rests, self.estimate_wait(now), now))
    }

    pub fn is_paused(&self, id: ConnId) -> bool {
        let table = self.connections.table();
        table.get(id).is_none_or(|conn| conn.is_paused(table.current_limits()))
    }

    pub fn on_closed_while_paused(&self, id: ConnId) {
        if let Some(mut conn) = self.connections.table().get(id) {
            conn.record_close();
        }
    }

    pub fn on_end_of_input(&self, id: ConnId) {
        if let Some(mut conn) = self.connections.table().get(id) {
            conn.has_ended = true;
            conn.record_close();
            self.connections.table().mark_dirty(&mut conn, id);
        }
    }

    pub fn take_output(&self, id: ConnId, into: &mut Vec<u8>) -> OutputState {
        let now = self.context.env().now();
        self.stalls.detect(now);
        let Some(mut conn) = self.connections.table().get(id) else {
            return OutputState { close_after: true, ..OutputState::default() };
        };
        let before = into.len();
        conn.translate_replies(self.engine.wall_micros_at(now));
        conn.drain_output(into);
        conn.input.record_progress(now);
        if let Some(front_end) = &mut conn.front_end {
            self.resp.count_commands(front_end);
        }
        if conn.sending_bytes > 0 || into.len() > before {
            conn.record_traffic(now);
        }
        conn.sending_bytes = into.len() - before;
        self.connections.table().count_buffers(&mut conn);
        add(&self.context.counters().bytes_sent, conn.sending_bytes as u64);
        self.connections.record_sent_replies(&mut conn, now);
        // There is room again: execute buffered requests. Their replies go out next time.
        if conn.read_ahead.is_buffering() {
            self.execute_read_ahead(&mut conn, id, now);
        } else {
            self.execute_buffered(&mut conn, id, now);
        }
        self.connections.table().count_buffers(&mut conn);
        if conn.has_output() {
            self.connections.table().mark_dirty(&mut conn, id);
            self.context.env().output_ready();
        }
        let limits = self.connections.table().current_limits();
        let is_done = conn.has_ended
            && conn.in_flight.count() == 0
            && !conn.read_ahead.is_buffering()
            && conn.can_accept_requests(limits);
        OutputState {
            close_after: !conn.has_output() && (conn.is_closing || is_done),
            paused: conn.report_pause(limits),
            hand_over: conn.hand_over,
        }
    }
}
