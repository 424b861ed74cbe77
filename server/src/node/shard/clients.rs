//! The shell's interface to client connections.

use coronet_net::front_end::FrontEndProtocol;
use coronet_ring::CoreId;

use super::Shard;
use super::connection::Connection;
use crate::node::access::ClientOrigin;
use crate::node::counters::count;
use crate::node::{ConnId, NodeEnv};

/// What the shell must do with a connection after it has taken the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OutputState {
    /// Close the connection once the output is sent.
    pub close_after: bool,
    /// Read no more from the socket until a later state allows it.
    pub paused: bool,
    /// Move the connection to this core: stop reading, pass what still arrives to
    /// [`Shard::receive`], then move the socket together with the bytes of [`Shard::release`]. The
    /// new core gets them through `connect` and `receive`.
    pub hand_over: Option<CoreId>,
}

impl<E: NodeEnv> Shard<E> {
    /// Records the origin of a connection, before any input. Without this call, the client cannot
    /// log in.
    pub fn identify_client(&self, conn: ConnId, origin: &dyn Fn() -> ClientOrigin) {
        let Some(mut conn) = self.inner.connections.get(conn) else { return };
        let find_host = || Some(origin().address?.ip());
        conn.is_excepted_host = self.inner.client_policy.borrow().is_excepted_host(find_host);
        if let Some(access) = self.inner.access.get() {
            access.open_session(&mut conn, origin());
        }
    }

    /// Registers a client of the binary protocol, which must begin with HELLO.
    pub fn connect(&self, conn: ConnId) {
        let inner = &self.inner;
        count(&inner.counters.connections_opened);
        inner.connections.insert(conn, Connection::new(inner.env.now()));
    }

    /// Registers an HTTP or Redis client, which needs no HELLO.
    pub fn connect_front_end(&self, conn: ConnId, protocol: FrontEndProtocol) {
        let inner = &self.inner;
        count(&inner.counters.connections_opened);
        let now = inner.env.now();
        let front_end = inner.new_front_end(protocol);
        inner.connections.insert(conn, Connection::with_front_end(now, front_end));
    }

    /// Bytes have arrived: executes the requests in them.
    pub fn receive(&self, conn: ConnId, bytes: &[u8]) {
        self.inner.receive_input(conn, bytes);
        self.inner.evict_connections();
    }

    /// The client has closed its sending side and may still read: the connection closes once its
    /// requests have their replies.
    pub fn on_end_of_input(&self, conn: ConnId) {
        self.inner.on_end_of_input(conn);
    }

    /// The connection has closed; replies to its requests in flight are dropped.
    pub fn disconnect(&self, conn: ConnId) {
        self.inner.remove_connection(conn);
    }

    /// Removes a connection that moves to another core and returns its unread input.
    pub fn release(&self, conn: ConnId) -> Vec<u8> {
        self.inner.remove_connection(conn).map(|mut conn| conn.take_input()).unwrap_or_default()
    }

    /// The next connection with output or a new state, once per change.
    pub fn next_dirty(&self) -> Option<ConnId> {
        self.inner.evict_connections();
        self.inner.connections.next_dirty()
    }

    /// False after an eviction: the shell must then abandon a send in flight.
    pub fn is_connected(&self, conn: ConnId) -> bool {
        self.inner.connections.get(conn).is_some()
    }

    /// Appends the output of the connection to `into`.
    pub fn take_output(&self, conn: ConnId, into: &mut Vec<u8>) -> OutputState {
        self.inner.take_output(conn, into)
    }

    /// The shell has sent the output that it took last. Until then, or until it takes the next, that
    /// output counts toward [`super::Limits::max_buffered_bytes`].
    pub fn on_output_sent(&self, conn: ConnId) {
        self.inner.on_output_sent(conn);
    }

    /// The client sends requests and reads no replies: whether the shell may pass more of its input
    /// although the connection is paused. The shell asks again after each [`Self::receive`].
    pub fn admit_read_ahead(&self, conn: ConnId) -> bool {
        self.inner.env.output_ready();
        self.inner.connections.admit_read_ahead(conn)
    }

    /// Drops the requests that have not started, and all further input. The connection closes after
    /// the replies to the others and an error.
    pub fn refuse_pipeline(&self, id: ConnId) {
        let inner = &self.inner;
        let Some(mut conn) = inner.connections.get(id) else { return };
        conn.refuse_pipeline();
        inner.connections.mark_dirty(&mut conn, id);
        inner.env.output_ready();
    }

    /// Ends the open HTTP connections with their next response.
    pub fn announce_stop(&self) {
        self.inner.connections.for_each(|_, conn| {
            conn.front_end.iter_mut().for_each(|front_end| front_end.announce_stop());
        });
    }
}
