//! The listeners and connections of a core: turns completions into handler calls and output into
//! sends.
//!
//! Each event that changes a connection ends in [`Sockets::reconcile_connection`], which starts
//! or stops the operations that its stage requires.

mod rests;

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::{Duration, Instant};

use tokio::task::AbortHandle;

use super::buffers::ReceiveBuffers;
use super::connection::{Connection, InputState, ReceiveKind, ReceiveState, Stage};
use super::core::{Core, Envelope};
use super::listener::Listener;
use super::ring::{Completion, Ring};
use super::serve::{ConnectionHandler, NetStats, ServeOptions};
use super::stall::{PIPELINE_TIMEOUT, READ_AHEAD_DELAY, has_peer_closed, measure_stall};
use crate::node::ConnId;
use rests::Rests;

/// Low bits of a connection id: its slot in `connections`. The bits above are a counter and never
/// repeat.
const SLOT_BITS: u32 = 20;
/// Longest wait for the peer to close after all output was sent.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait for the last output of a closing connection to be sent.
const FINAL_SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for dismissed clients to close. A reset could make them miss their last frame.
const DISMISSAL_TIMEOUT: Duration = Duration::from_millis(250);
/// Output buffers pooled for reuse, and the capacity above which one is freed instead.
const MAX_SPARE_BUFFERS: usize = 64;
const MAX_SPARE_BUFFER_BYTES: usize = 64 * 1024;

enum Phase {
    /// `serve` was not called yet.
    NotStarted,
    Open,
    /// Requests in flight finish, until this deadline.
    Draining(Instant),
    /// Clients read their last frame, until this deadline.
    Dismissing(Instant),
    /// Connections are being closed.
    Closing,
    Stopped,
}

pub(super) struct Sockets {
    handler: Option<Rc<dyn ConnectionHandler>>,
    phase: Phase,
    connections: Vec<Option<Connection>>,
    free: Vec<u32>,
    open_count: usize,
    last_id: u64,
    buffers: ReceiveBuffers,
    spare: Vec<Vec<u8>>,
    /// Connections without operations in flight that move to another core at the end of this turn.
    moving: Vec<ConnId>,
    /// The connections that have a deadline, so that a tick need not visit all.
    closing: Vec<ConnId>,
    /// The paused clients, each once. They may stall or close, and no receive would tell.
    watched: Vec<ConnId>,
    /// The clients that have found no receive buffer in this turn. The kernel serves receives in their
    /// order, so these start again after those of peers, on whose messages the admitted work depends.
    starved: Vec<ConnId>,
    rests: Rests,
    listeners: Vec<Listener>,
    /// The tasks that accept on the TLS thread.
    tls_listeners: Vec<AbortHandle>,
    stats: NetStats,
    drain_timeout: Duration,
    stop_waker: Option<Waker>,
}

impl Sockets {
    pub(super) fn new(ring: &Ring) -> std::io::Result<Self> {
        Ok(Self {
            handler: None,
            phase: Phase::NotStarted,
            connections: Vec::new(),
            free: Vec::new(),
            open_count: 0,
            last_id: 0,
            buffers: ReceiveBuffers::register(ring)?,
            spare: Vec::new(),
            moving: Vec::new(),
            closing: Vec::new(),
            watched: Vec::new(),
            starved: Vec::new(),
            rests: Rests::default(),
            listeners: Vec::new(),
            tls_listeners: Vec::new(),
            stats: NetStats::default(),
            drain_timeout: Duration::ZERO,
            stop_waker: None,
        })
    }

    pub(super) fn start(
        &mut self,
        core: &Core,
        handler: Rc<dyn ConnectionHandler>,
        mut options: ServeOptions,
    ) {
        self.handler = Some(handler);
        self.drain_timeout = options.drain_timeout;
        self.phase = Phase::Open;
        for (kind, socket) in options.take_listeners() {
            if let Some(tls) = core.tls.get() {
                self.tls_listeners.push(tls.start_accepting(core, kind, socket, &options));
            } else if kind.is_client() {
                let limit = options.connection_limit;
                self.listeners.push(Listener::clients(socket, kind, options.data_cores, limit));
            } else {
                self.listeners.push(Listener::peers(socket));
            }
        }
        for (index, listener) in (0..).zip(&mut self.listeners) {
            listener.index = index;
            listener.arm(core);
        }
    }

    /// Whether serving has ended. If not, wakes `waker` when it does.
    pub(super) fn poll_stopped(&mut self, waker: &Waker) -> bool {
        if matches!(self.phase, Phase::Stopped) {
            return true;
        }
        self.stop_waker = Some(waker.clone());
        false
    }

    /// Whether messages of other cores can be delivered, or dropped because serving has ended.
    pub(super) fn can_accept_messages(&self) -> bool {
        !matches!(self.phase, Phase::NotStarted)
    }

    /// Whether the kernel has completed all socket operations.
    pub(super) fn is_empty(&self) -> bool {
        self.open_count == 0 && self.listeners.is_empty()
    }

    pub(super) fn stats(&self) -> NetStats {
        NetStats { open: self.open_count as u64, ..self.stats }
    }

    /// Frees the receive buffers. Requires [`Sockets::is_empty`].
    pub(super) fn release(&mut self, ring: &Ring) {
        self.buffers.release(ring);
    }

    pub(super) fn on_accept(&mut self, core: &Core, completion: Completion) {
        let listener = self.listeners.iter_mut().find(|listener| listener.index == completion.id());
        let Some(listener) = listener else { return };
        if let Some((socket, kind)) = listener.on_accept(core, completion, &mut self.stats) {
            let id = self.allocate_id();
            self.add_connection(core, Connection::new(id, kind, socket, None), &[]);
        }
    }

    /// Handles a message from another core.
    pub(super) fn deliver(&mut self, core: &Core, envelope: Envelope) {
        if let Envelope::Message(message) = &envelope {
            core.process.record_delivery(core.id, message);
        }
        match (envelope, &self.handler) {
            (Envelope::Message(message), Some(handler)) => handler.on_core_message(message),
            (Envelope::Socket { socket, kind, unread, tls }, Some(_)) => {
                let id = self.allocate_id();
                self.add_connection(core, Connection::new(id, kind, socket, tls), &unread);
            }
            (Envelope::DialFailed { dial_id }, Some(handler)) => handler.on_dial_failed(dial_id),
            (Envelope::Message(_) | Envelope::DialFailed { .. }, None) => {}
            (Envelope::Socket { .. }, None) => {
                core.process.connections.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    pub(super) fn flush_own_messages(&self) {
        self.handler.iter().for_each(|handler| handler.flush_own_messages());
    }

    pub(super) fn is_of_peer(&mut self, receive: &Completion) -> bool {
        find_connection(&mut self.connections, ConnId(receive.id()))
            .is_some_and(|it| !it.kind.is_client())
    }

    /// Reserves a slot, which [`Self::add_connection`] fills.
    fn allocate_id(&mut self) -> ConnId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.connections.push(None);
            (self.connections.len() - 1) as u32
        });
        self.last_id += 1;
        ConnId(self.last_id << SLOT_BITS | u64::from(slot))
    }

    fn add_connection(&mut self, core: &Core, connection: Connection, unread: &[u8]) {
        let Some(handler) = self.handler.clone() else { return };
        let id = connection.id;
        let connection = self.connections[to_slot(id)].insert(connection);
        self.open_count += 1;
        handler.connect(id, connection.kind);
        handler.identify_client(id, &|| connection.origin());
        if !unread.is_empty() {
            handler.receive(id, unread);
        }
        // Requests may have arrived together with the end of the TLS handshake.
        let input = connection.pass_input(&[], |plain| handler.receive(id, plain));
        self.apply_input_state(core, id, input);
        if matches!(self.phase, Phase::Open | Phase::Draining(_)) {
            self.reconcile_connection(core, id);
        } else {
            self.abort_connection(core, id);
        }
    }

    pub(super) fn on_receive(&mut self, core: &Core, completion: Completion) {
        let id = ConnId(completion.id());
        let Some(connection) = find_connection(&mut self.connections, id) else {
            // Connections outlive their operations; if one did not, its buffer would be lost.
            completion.buffer_id().into_iter().for_each(|buffer| self.buffers.recycle(buffer));
            return;
        };
        let more = completion.has_more();
        if !more {
            connection.receive = ReceiveState::Off;
        }
        let (stage, kind) = (connection.stage, connection.kind);
        let was_reading_ahead = connection.is_reading_ahead;
        let mut input = InputState::Open;
        let len = usize::try_from(completion.result).unwrap_or(0);
        self.stats.received += len as u64;
        if let (Stage::Open | Stage::Moving(_), Some(handler), 1..) = (stage, &self.handler, len)
            && let Some(buffer) = completion.buffer_id()
        {
            let bytes = self.buffers.filled(buffer, len);
            input = connection.pass_input(bytes, |plain| handler.receive(id, plain));
            connection.is_reading_ahead = was_reading_ahead && handler.admit_read_ahead(id);
            if matches!(connection.receive, ReceiveState::Armed(_))
                && connection.can_rest()
                && handler.measure_rest(id).is_some()
            {
                connection.cancel_receive(core);
            }
        }
        completion.buffer_id().into_iter().for_each(|buffer| self.buffers.recycle(buffer));
        self.apply_input_state(core, id, input);
        match -completion.result {
            0 => self.on_end_of_input(core, id),
            count if count < 0 => {}
            libc::ENOBUFS => {
                self.stats.buffer_shortages += 1;
                if kind.is_client() {
                    self.handler.iter().for_each(|handler| handler.on_input_delayed(id));
                    return self.starved.push(id);
                }
            }
            libc::ECANCELED | libc::EINTR | libc::EAGAIN => {}
            _ => return self.abort_connection(core, id),
        }
        if !more || was_reading_ahead {
            self.reconcile_connection(core, id);
        }
    }

    #[inline]
    fn apply_input_state(&mut self, core: &Core, id: ConnId, state: InputState) {
        match state {
            InputState::Open => {}
            InputState::Ended => self.on_end_of_input(core, id),
            InputState::Damaged => self.abort_connection(core, id),
        }
    }

    /// The peer closed its sending side.
    fn on_end_of_input(&mut self, core: &Core, id: ConnId) {
        let Some(connection) = find_connection(&mut self.connections, id) else { return };
        if connection.input_ended {
            return;
        }
        connection.input_ended = true;
        match (connection.stage, &self.handler) {
            (Stage::Open, Some(handler)) => handler.on_end_of_input(id),
            (Stage::Lingering(_), _) => self.abort_connection(core, id),
            _ => {}
        }
    }

    pub(super) fn on_send(&mut self, core: &Core, completion: Completion) {
        let id = ConnId(completion.id());
        let Some(connection) = find_connection(&mut self.connections, id) else { return };
        match usize::try_from(completion.result) {
            Ok(count) => {
                self.stats.sent += count as u64;
                let Some(output) = connection.complete_send(core, count) else { return };
                let dirty = std::mem::take(&mut connection.output_pending);
                recycle_output(&mut self.spare, output);
                if dirty {
                    self.take_output(core, id);
                } else if let Some(handler) = &self.handler {
                    handler.on_output_sent(id);
                }
                self.reconcile_connection(core, id);
            }
            Err(_) if matches!(-completion.result, libc::EINTR | libc::EAGAIN) => {
                connection.complete_send(core, 0);
            }
            Err(_) => {
                connection.abandon_send();
                self.abort_connection(core, id);
            }
        }
    }

    /// Call after all receives of a turn.
    pub(super) fn restart_starved(&mut self, core: &Core) {
        for id in std::mem::take(&mut self.starved) {
            self.reconcile_connection(core, id);
        }
    }

    /// Sends the output of all dirty connections, then moves connections to other cores.
    pub(super) fn flush(&mut self, core: &Core) {
        let Some(handler) = self.handler.clone() else { return };
        self.watch_memory(core);
        while let Some(id) = handler.next_dirty() {
            let Some(connection) = find_connection(&mut self.connections, id) else { continue };
            if !connection.is_sending() {
                self.take_output(core, id);
            } else if connection.kind.is_client() && handler.is_evicted(id) {
                self.abort_connection(core, id);
            } else {
                connection.output_pending = true;
            }
            self.reconcile_connection(core, id);
        }
        while let Some(id) = self.moving.pop() {
            self.hand_over(core, id);
        }
    }

    /// Takes the connection's output from the handler and sends it. No send may be in flight.
    fn take_output(&mut self, core: &Core, id: ConnId) {
        let Some(handler) = &self.handler else { return };
        let Some(connection) = find_connection(&mut self.connections, id) else { return };
        if !connection.is_attached {
            return;
        }
        let mut output = self.spare.pop().unwrap_or_default();
        let state = handler.take_output(id, &mut output);
        connection.paused = state.paused;
        if connection.stage == Stage::Open {
            if state.close_after {
                connection.stage = Stage::Closing(Instant::now() + FINAL_SEND_TIMEOUT);
                self.closing.push(id);
            } else if let Some(to) = state.hand_over {
                connection.stage = Stage::Moving(to);
            }
        }
        if let Some(tls) = &mut connection.tls {
            let mut records = self.spare.pop().unwrap_or_default();
            if tls.encrypt(&output, state.close_after, &mut records).is_err() {
                return self.abort_connection(core, id);
            }
            recycle_output(&mut self.spare, std::mem::replace(&mut output, records));
        }
        if output.is_empty() || connection.stage == Stage::Dead {
            recycle_output(&mut self.spare, output);
        } else {
            connection.send(core, output);
        }
    }

    /// Starts or stops operations as the connection's stage requires.
    fn reconcile_connection(&mut self, core: &Core, id: ConnId) {
        let Some(connection) = find_connection(&mut self.connections, id) else { return };
        let is_drained = !connection.has_output();
        let wants_input = match connection.stage {
            Stage::Open => connection.can_accept_input(),
            Stage::Moving(_) => {
                if is_drained && connection.receive == ReceiveState::Off {
                    self.moving.push(id);
                    return;
                }
                false
            }
            Stage::Closing(_) if is_drained => return self.start_lingering(core, id),
            Stage::Closing(_) | Stage::Lingering(_) => true,
            Stage::Dead => {
                if connection.is_idle() {
                    self.remove_connection(core, id);
                }
                return;
            }
        };
        if !wants_input && !connection.is_watched && connection.is_paused_client() {
            connection.is_watched = true;
            self.watched.push(id);
        }
        match connection.receive {
            ReceiveState::Off if wants_input && !connection.input_ended => {
                let handler = self.handler.as_ref().filter(|_| connection.can_rest());
                match handler.and_then(|it| it.measure_rest(id)) {
                    Some(rest) => {
                        connection.receive = ReceiveState::Resting;
                        self.rests.start(core, id, rest);
                    }
                    None => connection.start_receive(core, ReceiveKind::Multishot),
                }
            }
            ReceiveState::Armed(_) if !wants_input => connection.cancel_receive(core),
            _ => {}
        }
    }

    /// Closes the sending side and waits for the peer to close.
    fn start_lingering(&mut self, core: &Core, id: ConnId) {
        let Some(connection) = find_connection(&mut self.connections, id) else { return };
        if connection.input_ended {
            return self.abort_connection(core, id);
        }
        connection.stage = Stage::Lingering(Instant::now() + LINGER_TIMEOUT);
        connection.shutdown(libc::SHUT_WR);
        self.detach_connection(id);
        self.reconcile_connection(core, id);
    }

    /// Reports the end of the connection to the handler, once.
    fn detach_connection(&mut self, id: ConnId) {
        let Some(connection) = find_connection(&mut self.connections, id) else { return };
        if !connection.is_attached {
            return;
        }
        connection.is_attached = false;
        if let Some(handler) = &self.handler {
            handler.disconnect(id);
        }
    }

    /// Closes the connection; its slot is freed when its operations have completed.
    fn abort_connection(&mut self, core: &Core, id: ConnId) {
        let Some(connection) = find_connection(&mut self.connections, id) else { return };
        if connection.stage != Stage::Dead {
            connection.stage = Stage::Dead;
            // Completes a receive and a send in flight.
            connection.shutdown(libc::SHUT_RDWR);
            self.detach_connection(id);
        }
        self.reconcile_connection(core, id);
    }

    fn remove_connection(&mut self, core: &Core, id: ConnId) {
        let slot = to_slot(id);
        self.connections[slot] = None;
        self.free.push(slot as u32);
        self.open_count -= 1;
        core.process.connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// Moves the connection to the requested core, after its last output was sent.
    fn hand_over(&mut self, core: &Core, id: ConnId) {
        self.take_output(core, id);
        let Some(handler) = self.handler.clone() else { return };
        let slot = to_slot(id);
        let Some(connection) = find_connection(&mut self.connections, id) else { return };
        let Stage::Moving(to) = connection.stage else { return };
        if !connection.is_idle() {
            return; // reconciled again when the send completes
        }
        let Some(connection) = self.connections[slot].take() else { return };
        self.free.push(slot as u32);
        self.open_count -= 1;
        let unread = handler.release(id);
        core.mesh.borrow_mut().send(to.index(), connection.into_envelope(unread));
    }

    /// Called every 50 ms, for timeouts.
    pub(super) fn tick(&mut self, core: &Core) {
        self.listeners.iter_mut().for_each(|listener| listener.tick(core));
        if let Some(handler) = &self.handler {
            handler.tick();
        }
        for id in std::mem::take(&mut self.watched) {
            self.check_paused_client(core, id);
        }
        let now = Instant::now();
        for id in std::mem::take(&mut self.closing) {
            match find_connection(&mut self.connections, id) {
                Some(connection) if connection.is_overdue(now) => self.abort_connection(core, id),
                Some(_) => self.closing.push(id),
                None => {}
            }
        }
    }

    /// Reports a close, and reads on if the client sends its whole pipeline before it reads a reply.
    fn check_paused_client(&mut self, core: &Core, id: ConnId) {
        let Some(connection) = find_connection(&mut self.connections, id) else { return };
        connection.is_watched = false;
        let Some(handler) = self.handler.as_ref().filter(|_| connection.is_paused_client()) else {
            return;
        };
        if has_peer_closed(connection.fd()) {
            handler.on_closed_while_paused(id);
        }
        if connection.is_sending() {
            let stall = measure_stall(connection.fd());
            connection.is_reading_ahead = stall >= READ_AHEAD_DELAY && handler.admit_read_ahead(id);
            if !connection.is_reading_ahead && stall >= PIPELINE_TIMEOUT {
                handler.refuse_pipeline(id);
            }
        }
        self.reconcile_connection(core, id);
    }

    /// Advances the shutdown; called every turn once the process is stopping.
    pub(super) fn stop(&mut self, core: &Core) {
        match self.phase {
            Phase::Open => {
                self.phase = Phase::Draining(Instant::now() + self.drain_timeout);
                if let Some(handler) = &self.handler {
                    handler.drain();
                }
                self.listeners.iter_mut().for_each(|listener| listener.close(core));
                self.tls_listeners.iter().for_each(AbortHandle::abort);
            }
            Phase::Draining(until) => {
                let busy = self.handler.as_ref().is_some_and(|handler| handler.in_flight() > 0)
                    || self.connections.iter().flatten().any(Connection::has_output);
                if !busy || Instant::now() >= until {
                    self.phase = Phase::Dismissing(Instant::now() + DISMISSAL_TIMEOUT);
                    self.handler.iter().for_each(|handler| handler.dismiss_clients());
                    self.flush(core);
                    self.stop(core);
                }
            }
            Phase::Dismissing(until) => {
                self.closing.retain(|id| find_connection(&mut self.connections, *id).is_some());
                if self.closing.is_empty() || Instant::now() >= until {
                    self.phase = Phase::Closing;
                    self.collect_ids().into_iter().for_each(|id| self.abort_connection(core, id));
                }
            }
            Phase::Closing => {
                self.listeners.retain(|listener| !listener.is_idle());
                if self.is_empty() {
                    self.phase = Phase::Stopped;
                    self.handler = None;
                    if let Some(waker) = self.stop_waker.take() {
                        waker.wake();
                    }
                }
            }
            Phase::NotStarted | Phase::Stopped => {}
        }
    }

    fn collect_ids(&self) -> Vec<ConnId> {
        self.connections.iter().flatten().map(|c| c.id).collect()
    }
}

/// Pools up to 64 buffers of at most 64 KiB and frees the others.
fn recycle_output(spare: &mut Vec<Vec<u8>>, mut output: Vec<u8>) {
    if spare.len() < MAX_SPARE_BUFFERS && output.capacity() <= MAX_SPARE_BUFFER_BYTES {
        output.clear();
        spare.push(output);
    }
}

fn to_slot(id: ConnId) -> usize {
    (id.0 & ((1 << SLOT_BITS) - 1)) as usize
}

/// `None` if the connection is closed, even if its slot is in use again.
fn find_connection(connections: &mut [Option<Connection>], id: ConnId) -> Option<&mut Connection> {
    connections.get_mut(to_slot(id))?.as_mut().filter(|connection| connection.id == id)
}
