//! The interface between sockets and the handler of their bytes, and how a core serves.

use std::future::poll_fn;
use std::net::TcpListener;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use coronet_front_end::FrontEndProtocol;

use super::env::RtEnv;
use crate::node::access::ClientOrigin;
use crate::node::{ConnId, ConnKind, CoreMessage, OutputState};

/// Gives the bytes of connections their meaning: a node's core, or an echo in tests.
///
/// The driver calls it between two system calls, never reentrantly and without holding a borrow, so
/// the handler may use its environment freely. A turn first passes in all received bytes, then
/// takes the output of each connection reported by `next_dirty` once: all replies of a turn leave
/// in one send.
pub trait ConnectionHandler: 'static {
    fn connect(&self, conn: ConnId, kind: ConnKind);

    /// Follows `connect`. Calling `origin` costs a system call.
    fn identify_client(&self, _conn: ConnId, _origin: &dyn Fn() -> ClientOrigin) {}

    fn on_dial_failed(&self, _dial_id: u64) {}

    fn receive(&self, conn: ConnId, bytes: &[u8]);

    /// The peer closed its sending side and may still read. The handler finishes requests in flight
    /// and then sets [`OutputState::close_after`].
    fn on_end_of_input(&self, _conn: ConnId) {}

    /// A client that is not being read has closed its sending side. May be called repeatedly.
    fn on_closed_while_paused(&self, _conn: ConnId) {}

    /// The connection is closed; its output is lost.
    fn disconnect(&self, conn: ConnId);

    /// Removes a connection that moves to another core and returns its unconsumed input.
    fn release(&self, conn: ConnId) -> Vec<u8>;

    fn on_core_message(&self, _message: CoreMessage) {}

    /// The next connection with output or a changed [`OutputState`], once per change.
    fn next_dirty(&self) -> Option<ConnId>;

    /// Appends the connection's output to `into`. Not called while a send of the connection is in
    /// flight.
    fn take_output(&self, conn: ConnId, into: &mut Vec<u8>) -> OutputState;

    /// The output of the last `take_output` is sent and freed.
    fn on_output_sent(&self, _conn: ConnId) {}

    /// Whether the handler has dropped a dirty client, whose send in flight is then abandoned.
    fn is_evicted(&self, _conn: ConnId) -> bool {
        false
    }

    /// A client sends requests and reads no replies: whether the handler takes more of its input.
    fn admit_read_ahead(&self, _conn: ConnId) -> bool {
        false
    }

    /// A client has waited in vain for `admit_read_ahead`, and still reads no replies.
    fn refuse_pipeline(&self, _conn: ConnId) {}

    /// Sends the messages that the handler has collected for its own core.
    fn flush_own_messages(&self) {}

    /// While this holds, [`Self::measure_rest`] is set for every client.
    fn is_short_of_memory(&self) -> bool {
        false
    }

    /// If set, the client is read in batches, with up to this time between them.
    fn measure_rest(&self, _conn: ConnId) -> Option<Duration> {
        None
    }

    /// Reading such a batch has taken `time`. `resting`: the clients that are read so, with this one.
    /// Returns the rest that is due even if more input waits.
    fn charge_batch(&self, _conn: ConnId, _time: Duration, _resting: usize) -> Duration {
        Duration::ZERO
    }

    /// Ends such a batch, before [`Self::take_output`] reports the pause.
    fn is_paused(&self, _conn: ConnId) -> bool {
        false
    }

    /// So many of the next bytes of such a batch may arrive as zeros, which saves their copy.
    fn count_ignored_bytes(&self, _conn: ConnId) -> usize {
        0
    }

    /// The client's input waits for a receive buffer, so its silence is not its own.
    fn on_input_delayed(&self, _conn: ConnId) {}

    /// Called about every 50 ms, for timeouts.
    fn tick(&self);

    /// The node stops: refuse new requests, finish those in flight.
    fn drain(&self);

    /// Requests that `drain` waits for.
    fn in_flight(&self) -> usize;

    /// The drain is over. The connections that the handler now closes still get their output.
    fn dismiss_clients(&self) {}
}

#[derive(Debug)]
pub struct ServeOptions {
    /// Accepts clients; on one core only.
    pub client_listener: Option<TcpListener>,
    /// Accept HTTP and Redis clients, on the core of `client_listener`.
    pub front_end_listeners: Vec<(FrontEndProtocol, TcpListener)>,
    /// Accepts other nodes, whose connections stay on this core.
    pub peer_listener: Option<TcpListener>,
    /// Clients are distributed over cores 0 to `data_cores - 1`.
    pub data_cores: u16,
    /// Limit of open connections of all cores. Further clients are refused and counted.
    pub connection_limit: usize,
    /// Longest wait for requests in flight when the node stops.
    pub drain_timeout: Duration,
}

impl ServeOptions {
    pub(super) fn take_listeners(&mut self) -> Vec<(ConnKind, TcpListener)> {
        let binary = self.client_listener.take().map(|socket| (ConnKind::Client, socket));
        let others = self
            .front_end_listeners
            .drain(..)
            .map(|(protocol, socket)| (ConnKind::FrontEnd(protocol), socket));
        let peers = self.peer_listener.take().map(|socket| (ConnKind::Peer, socket));
        binary.into_iter().chain(others).chain(peers).collect()
    }
}

impl Default for ServeOptions {
    fn default() -> Self {
        Self {
            client_listener: None,
            front_end_listeners: Vec::new(),
            peer_listener: None,
            data_cores: 1,
            connection_limit: 12_000,
            drain_timeout: Duration::from_secs(5),
        }
    }
}

/// Counters of a core's sockets since its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NetStats {
    /// Open connections of this core.
    pub open: u64,
    /// Connections accepted by this core, whichever core serves them.
    pub accepted: u64,
    /// Clients disconnected because of the connection limit.
    pub refused: u64,
    /// Accepts that failed for lack of descriptors or memory.
    pub accept_failures: u64,
    /// Receives that ended because all receive buffers were in use.
    pub buffer_shortages: u64,
    /// Bytes received on all connections of this core.
    pub received: u64,
    /// Bytes sent on all connections of this core.
    pub sent: u64,
}

impl RtEnv {
    /// Serves until [`super::Stopper::stop`], then finishes requests in flight and closes all
    /// connections. Messages of other cores wait until the first call. Call it once per core.
    pub async fn serve(
        &self,
        handler: Rc<dyn ConnectionHandler>,
        options: ServeOptions,
    ) -> NetStats {
        self.core.sockets.borrow_mut().start(&self.core, handler, options);
        self.core.driver_waker.notify();
        poll_fn(|cx| {
            if self.core.sockets.borrow_mut().poll_stopped(cx.waker()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        self.core.sockets.borrow().stats()
    }

    /// Stops all cores, as [`super::Stopper::stop`] does.
    pub fn stop_all(&self) {
        self.core.process.stop_all();
    }
}
