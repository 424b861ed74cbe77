//! The open client connections of a shard, their queue of changes for the shell, and their memory.
//!
//! Together they have [`Limits::max_buffered_bytes`]. Once buffers and requests in flight take half
//! of that, each connection is *throttled*: it waits for its own replies after 64 KiB. A large request
//! or value that does not fit is refused, unless it would fit without the *stalled* connections, whose
//! clients have stopped in the middle of a request or reply. While the buffers exceed the limit, the
//! connection with the largest ones is *evicted*, a stalled one first. One that has stalled in a request
//! only has that refused. Input that only waits for the node gets a margin.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::VecDeque;

use super::connection::{Connection, MIN_LARGE_BYTES};
use super::read_ahead::ReadAhead;
use crate::node::ConnId;
use crate::node::map::{Map, new_map};
use crate::node::message::ReplyAddress;
use crate::node::shard::config::Limits;

/// A sweep visits at least 128 connections; a pass over all of them takes at most about 40 sweeps,
/// or 2 s.
const MIN_SWEEP_CONNECTIONS: usize = 128;
const MAX_SWEEPS_PER_PASS: usize = 40;
/// Input that waits for the node may exceed the limit by this much: what the shell receives in two
/// turns, before a pause takes effect.
const MAX_OVERSHOOT_BYTES: usize = 8 << 20;

pub(in crate::node::shard) struct ConnectionTable {
    /// Boxed, so that the map moves few bytes when it grows.
    open: RefCell<Map<ConnId, Box<Connection>>>,
    /// Connections with output or a new state, each once.
    dirty: RefCell<VecDeque<ConnId>>,
    /// Least recently visited first. A closed connection is removed when its turn comes.
    sweep_order: RefCell<VecDeque<ConnId>>,
    /// Requests in flight on all connections.
    in_flight: Cell<usize>,
    in_flight_bytes: Cell<usize>,
    /// Sum of [`Connection::counted_bytes`].
    buffered_bytes: Cell<usize>,
    /// Sum of [`Connection::counted_stalled_bytes`].
    stalled_bytes: Cell<usize>,
    /// Removed connections whose sockets the shell has yet to close.
    evicted: RefCell<Vec<ConnId>>,
    limits: Limits,
    throttled_limits: Limits,
}

impl ConnectionTable {
    pub(super) fn new(limits: &Limits) -> Self {
        ConnectionTable {
            open: RefCell::new(new_map()),
            dirty: RefCell::default(),
            sweep_order: RefCell::default(),
            in_flight: Cell::new(0),
            in_flight_bytes: Cell::new(0),
            buffered_bytes: Cell::new(0),
            stalled_bytes: Cell::new(0),
            evicted: RefCell::default(),
            limits: limits.clone(),
            throttled_limits: limits.to_throttled(),
        }
    }

    /// The limits that apply to each connection now.
    pub fn current_limits(&self) -> &Limits {
        if self.is_throttled() { &self.throttled_limits } else { &self.limits }
    }

    #[inline]
    pub fn is_throttled(&self) -> bool {
        self.buffered_bytes.get() + self.in_flight_bytes.get() >= self.limits.max_buffered_bytes / 2
    }

    /// Whether the last reply of a connection, which starts at `start`, fits its limits. One that
    /// follows unsent replies must also fit the first half of the core's limit: refusing it does less
    /// harm than an eviction.
    pub(super) fn has_room_for_reply(&self, conn: &Connection, start: usize) -> bool {
        // A long pipeline must not take the room of its own replies.
        let others = self.buffered_bytes.get().saturating_sub(conn.read_ahead.bytes());
        let total = others + (conn.output.len() - start);
        conn.has_room_for_reply(&self.limits, start)
            && (total <= self.limits.max_buffered_bytes / 2 || !conn.has_backlog(start))
    }

    /// Whether a large request or value fits. 1/16 of the limit stays free for small ones.
    pub fn has_room_for(&self, bytes: usize) -> bool {
        let moving = self.buffered_bytes.get() - self.stalled_bytes.get();
        moving + bytes <= self.limits.max_buffered_bytes / 16 * 15
    }

    /// A pipeline may take half of the core's limit, while a quarter stays free for other clients.
    pub fn admit_read_ahead(&self, id: ConnId) -> bool {
        let Some(mut conn) = self.get(id) else { return false };
        let max_bytes = self.limits.max_buffered_bytes;
        let has_room = conn.read_ahead.bytes() < max_bytes / 2
            && self.buffered_bytes.get() < max_bytes / 4 * 3;
        let is_admitted = has_room && conn.has_greeted && !conn.is_anonymous();
        if is_admitted {
            conn.read_ahead.start();
            self.mark_dirty(&mut conn, id);
        }
        is_admitted || matches!(conn.read_ahead, ReadAhead::Discarding)
    }

    pub fn buffered_bytes(&self) -> usize {
        self.buffered_bytes.get()
    }

    /// Call after the buffers of a connection have changed.
    pub fn count_buffers(&self, conn: &mut Connection) {
        let bytes = conn.measure_buffers();
        let previous = std::mem::replace(&mut conn.counted_bytes, bytes);
        self.buffered_bytes.update(|total| total - previous + bytes);
        let stalled = if conn.input.is_stalled() && bytes >= MIN_LARGE_BYTES { bytes } else { 0 };
        let previous = std::mem::replace(&mut conn.counted_stalled_bytes, stalled);
        self.stalled_bytes.update(|total| total - previous + stalled);
    }

    /// `None` while the buffers are within the limit.
    pub(super) fn choose_eviction(&self) -> Option<ConnId> {
        let excess = self.buffered_bytes.get().saturating_sub(self.limits.max_buffered_bytes);
        if excess == 0 || self.is_waiting_input(excess) {
            return None;
        }
        let open = self.open.borrow();
        let ranks = open.iter().map(|(id, it)| (it.counted_stalled_bytes, it.counted_bytes, *id));
        ranks.max().map(|(.., id)| id)
    }

    /// Whether so many bytes beyond the limit only wait for the node.
    #[cold]
    fn is_waiting_input(&self, excess: usize) -> bool {
        let mut waiting = 0;
        excess <= MAX_OVERSHOOT_BYTES
            && self.open.borrow().values().any(|conn| {
                waiting += conn.measure_waiting_input();
                waiting >= excess
            })
    }

    /// Reports a removed connection as dirty, so that the shell closes it.
    pub(super) fn record_eviction(&self, id: ConnId) {
        self.evicted.borrow_mut().push(id);
    }

    pub fn len(&self) -> usize {
        self.open.borrow().len()
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.get()
    }

    pub fn insert(&self, id: ConnId, conn: Connection) {
        self.open.borrow_mut().insert(id, Box::new(conn));
        self.sweep_order.borrow_mut().push_back(id);
    }

    /// Removes a connection; replies to its requests in flight are dropped.
    pub(super) fn remove(&self, id: ConnId) -> Option<Connection> {
        let conn = self.open.borrow_mut().remove(&id)?;
        self.in_flight.set(self.in_flight.get() - conn.in_flight.count());
        self.in_flight_bytes.update(|total| total - conn.in_flight.bytes());
        self.buffered_bytes.update(|total| total - conn.counted_bytes);
        self.stalled_bytes.update(|total| total - conn.counted_stalled_bytes);
        Some(*conn)
    }

    /// Borrows all connections until the guard is dropped.
    #[inline]
    pub fn get(&self, id: ConnId) -> Option<RefMut<'_, Connection>> {
        RefMut::filter_map(self.open.borrow_mut(), |open| open.get_mut(&id).map(Box::as_mut)).ok()
    }

    pub fn for_each(&self, mut visit: impl FnMut(ConnId, &mut Connection)) {
        self.open.borrow_mut().iter_mut().for_each(|(id, conn)| visit(*id, conn));
    }

    /// Visits the next batch of connections, because visiting thousands at once would delay
    /// requests.
    pub(super) fn sweep_next_batch(&self, mut visit: impl FnMut(ConnId, &mut Connection)) {
        let mut order = self.sweep_order.borrow_mut();
        let batch_len = order.len().div_ceil(MAX_SWEEPS_PER_PASS).max(MIN_SWEEP_CONNECTIONS);
        for _ in 0..batch_len.min(order.len()) {
            if let Some(id) = order.pop_front()
                && let Some(mut conn) = self.get(id)
            {
                visit(id, &mut conn);
                order.push_back(id);
            }
        }
    }

    pub fn start_request(&self, conn: &mut Connection, cost: usize) {
        conn.in_flight.start_request(cost);
        self.in_flight.set(self.in_flight.get() + 1);
        self.in_flight_bytes.update(|total| total + cost);
    }

    /// Call once the whole reply, `bytes` long, is in the connection's output.
    #[inline]
    pub(super) fn finish_request(
        &self,
        conn: &mut Connection,
        reply_to: &ReplyAddress,
        bytes: usize,
    ) {
        conn.in_flight.finish_request(reply_to.cost);
        conn.in_flight.record_reply_size(reply_to, bytes);
        self.in_flight.set(self.in_flight.get() - 1);
        self.in_flight_bytes.update(|total| total - reply_to.cost);
        self.mark_dirty(conn, reply_to.conn);
    }

    #[inline]
    pub fn mark_dirty(&self, conn: &mut Connection, id: ConnId) {
        self.count_buffers(conn);
        if !conn.is_dirty {
            conn.is_dirty = true;
            self.dirty.borrow_mut().push_back(id);
        }
    }

    pub(super) fn has_dirty(&self) -> bool {
        !self.dirty.borrow().is_empty()
    }

    pub fn next_dirty(&self) -> Option<ConnId> {
        if let Some(id) = self.evicted.borrow_mut().pop() {
            return Some(id);
        }
        loop {
            let id = self.dirty.borrow_mut().pop_front()?;
            if let Some(mut conn) = self.get(id) {
                conn.is_dirty = false;
                return Some(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use coronet_lsm::env::Nanos;

    use super::*;

    #[test]
    fn sweeps_of_one_pass_visit_each_open_connection_once() {
        let connections = ConnectionTable::new(&Limits::default());
        (0..10_000).for_each(|id| connections.insert(ConnId(id), Connection::new(Nanos(0))));
        connections.remove(ConnId(0));
        let mut visited = Vec::new();
        for _ in 0..MAX_SWEEPS_PER_PASS {
            connections.sweep_next_batch(|id, _| visited.push(id.0));
        }
        assert!(visited.into_iter().eq(1..10_000));
        assert_eq!(connections.sweep_order.borrow().len(), connections.len());
    }
}
