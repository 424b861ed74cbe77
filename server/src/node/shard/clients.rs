//! The shell's interface to client connections.

use std::time::Duration;

use coronet_front_end::FrontEndProtocol;

use super::Shard;
use crate::node::OutputState;
use crate::node::access::ClientOrigin;
use crate::node::{ConnId, NodeEnv};

impl<E: NodeEnv> Shard<E> {
    /// Records the origin of a connection, before any input. Without this call, the client cannot
    /// log in.
    pub fn identify_client(&self, conn: ConnId, origin: &dyn Fn() -> ClientOrigin) {
        self.inner.intake.identify_client(conn, origin);
    }

    /// Registers a client of the binary protocol, which must begin with HELLO.
    pub fn connect(&self, conn: ConnId) {
        self.inner.intake.connect(conn);
    }

    /// Registers an HTTP or Redis client, which needs no HELLO.
    pub fn connect_front_end(&self, conn: ConnId, protocol: FrontEndProtocol) {
        self.inner.intake.connect_front_end(conn, protocol);
    }

    /// Bytes have arrived: executes the requests in them.
    pub fn receive(&self, conn: ConnId, bytes: &[u8]) {
        self.inner.intake.receive_input(conn, bytes);
        self.inner.context.flush_batches();
        self.inner.intake.reclaim_buffers();
    }

    /// The client has closed its sending side and may still read: the connection closes once its
    /// requests have their replies.
    pub fn on_end_of_input(&self, conn: ConnId) {
        self.inner.intake.on_end_of_input(conn);
    }

    /// The client has closed its sending side, and the shell has not passed all of its input yet.
    pub fn on_closed_while_paused(&self, conn: ConnId) {
        self.inner.intake.on_closed_while_paused(conn);
    }

    /// The connection has closed; replies to its requests in flight are dropped.
    pub fn disconnect(&self, conn: ConnId) {
        self.inner.connections.remove_connection(conn);
    }

    /// Removes a connection that moves to another core and returns its unread input.
    pub fn release(&self, conn: ConnId) -> Vec<u8> {
        self.inner
            .connections
            .remove_connection(conn)
            .map(|mut conn| conn.input.take())
            .unwrap_or_default()
    }

    /// The next connection with output or a new state, once per change.
    pub fn next_dirty(&self) -> Option<ConnId> {
        self.inner.context.flush_batches();
        self.inner.intake.reclaim_buffers();
        self.inner.connections.table().next_dirty()
    }

    /// False after an eviction: the shell must then abandon a send in flight.
    pub fn is_connected(&self, conn: ConnId) -> bool {
        self.inner.connections.table().get(conn).is_some()
    }

    /// Appends the output of the connection to `into`.
    pub fn take_output(&self, conn: ConnId, into: &mut Vec<u8>) -> OutputState {
        self.inner.intake.take_output(conn, into)
    }

    /// The shell has sent the output that it took last. Until then, or until it takes the next, that
    /// output counts toward [`super::Limits::max_buffered_bytes`].
    pub fn on_output_sent(&self, conn: ConnId) {
        self.inner.connections.on_output_sent(conn);
    }

    /// The client sends requests and reads no replies: whether the shell may pass more of its input
    /// although the connection is paused. The shell asks again after each [`Self::receive`].
    pub fn admit_read_ahead(&self, conn: ConnId) -> bool {
        self.inner.context.env().output_ready();
        self.inner.connections.table().admit_read_ahead(conn)
    }

    /// Drops the requests that have not started, and all further input. The connection closes after
    /// the replies to the others and an error.
    pub fn refuse_pipeline(&self, id: ConnId) {
        self.inner.intake.refuse_pipeline(id);
    }

    /// Sends the open batches to the control cores, as [`Self::next_dirty`] does.
    pub fn flush_messages(&self) {
        self.inner.context.flush_batches();
    }

    pub fn is_short_of_memory(&self) -> bool {
        self.inner.connections.table().is_throttled()
    }

    /// If set, the shell should read the client in batches, with up to this time between them.
    pub fn measure_rest(&self, id: ConnId) -> Option<Duration> {
        self.inner.intake.measure_rest(id)
    }

    /// Reading such a batch has taken `time`. `resting`: the clients that are read so, with this one.
    /// Returns the rest that is due even if more input waits.
    pub fn charge_batch(&self, id: ConnId, time: Duration, resting: usize) -> Duration {
        self.inner.intake.charge_batch(id, time, resting)
    }

    /// Whether further input would only be buffered. The next output reports the same.
    pub fn is_paused(&self, id: ConnId) -> bool {
        self.inner.intake.is_paused(id)
    }

    /// So many of the next bytes belong to a refused upload. The shell may pass zeros for them.
    pub fn count_ignored_bytes(&self, id: ConnId) -> usize {
        self.inner.intake.count_ignored_bytes(id)
    }

    /// An upload that the shell has had no buffer for does not count as stalled.
    pub fn on_input_delayed(&self, id: ConnId) {
        if let Some(mut conn) = self.inner.connections.table().get(id)
            && conn.input.upload_bytes() > 0
        {
            conn.input.record_progress(self.inner.context.env().now());
        }
    }

    /// Ends the open HTTP connections with their next response.
    pub fn announce_stop(&self) {
        self.inner.intake.announce_stop();
    }

    /// Starts no further Redis command, so that one without a reply has not been applied when its
    /// connection closes. Returns whether any is still running.
    pub(crate) fn hold_redis_commands(&self) -> bool {
        self.inner.intake.resp().hold_commands()
    }

    /// Closes the connections that take a dismissal and have all their replies. That last frame says
    /// that no other request was applied.
    pub fn dismiss_clients(&self) {
        self.inner.intake.dismiss_clients();
    }
}
