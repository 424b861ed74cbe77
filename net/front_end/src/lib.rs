//! Front ends: other protocols for clients, translated to and from the binary one.
//!
//! A [`FrontEnd`] belongs to one connection. It turns the client's bytes into decoded requests, which
//! the node executes like those of any client, and the node's reply frames into the client's
//! protocol. So there is one implementation of reads, writes, limits and errors. It has no sockets,
//! clocks or randomness.
//!
//! * The node replies in any order; [`queue`] restores the order that these protocols promise.
//! * A request waits for an earlier one with the same key if one of them is a write, because
//!   pipelined requests take effect in their order. Others run at the same time.
//! * Lengths are checked before the bytes are buffered. Replies that wait for earlier ones count as
//!   output, so a client that does not read them is stopped.

pub mod fuzz;
mod http;
mod queue;
mod request_queue;
mod resp;
#[cfg(test)]
mod tests;
mod text;

use std::collections::BTreeMap;
use std::fmt;

use coronet_ring::{CoreId, KeyspaceId, Token};
use coronet_wire::codec::{Credentials, ErrorReply, Hello, Request};
use coronet_wire::frame::{Quorum, ReplyFrame, RequestHeader};
use coronet_wire::limits::Limits;

use http::HttpConnection;
pub use request_queue::{QueuedRequest, RequestQueue};
pub use resp::errors::describe_error;
use resp::{NodeState, RespConnection};
pub use resp::{find_database, is_database, script, view};
use view::{CommandCounts, FindView, NodeView, Refusals};

/// Most requests that are translated before the first is executed.
const MAX_GROUP_REQUESTS: usize = 16;

/// An empty buffer with more capacity is freed, which bounds the memory of an idle connection.
const MAX_IDLE_BUFFER_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FrontEndProtocol {
    Http,
    /// RESP2 and RESP3, the protocols of Redis.
    Resp,
}

impl FrontEndProtocol {
    /// The only reply on a connection above the node's limit.
    pub fn encode_refusal(self, text: &str) -> Vec<u8> {
        match self {
            FrontEndProtocol::Http => http::encode_unavailable(text),
            // Client libraries recognize the words of Redis.
            FrontEndProtocol::Resp => b"-ERR max number of clients reached\r\n".to_vec(),
        }
    }

    /// Whether a stream begins like a Redis command. As the length of a first frame of the binary
    /// protocol, these bytes exceed its limit.
    pub fn is_redis_command(input: &[u8]) -> bool {
        matches!(input, [b'*', b'1'..=b'9', b'0'..=b'9' | b'\r', ..])
    }

    /// The name of the protocol's port in operator messages.
    pub fn port_name(self) -> &'static str {
        match self {
            FrontEndProtocol::Http => "HTTP port",
            FrontEndProtocol::Resp => "Redis port",
        }
    }
}

impl fmt::Display for FrontEndProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FrontEndProtocol::Http => "HTTP",
            FrontEndProtocol::Resp => "Redis protocol",
        })
    }
}

/// The node's settings that a front end depends on.
#[derive(Debug, Clone, Copy)]
pub struct FrontEndConfig {
    pub limits: Limits,
    /// Number of partitions, a power of two.
    pub partitions: u32,
}

/// The node's state at the time requests are read.
#[derive(Debug, Clone, Copy)]
pub struct ReadContext {
    /// Microseconds since the Unix epoch.
    pub now: u64,
    /// The node applies the writes of a connection to one key in the order of their arrival, because
    /// no other node takes part.
    pub writes_are_ordered: bool,
}

/// The node gives all Redis commands on a key of this keyspace one order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyOrder {
    /// W of the keyspace, for the commands that become conditional writes without asking for it.
    pub w: Quorum,
}

/// Which Redis transactions run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Transactions {
    /// Only those on one key.
    Atomic,
    /// Also those that a client may send again after a part has been applied.
    #[default]
    Repeatable,
    All,
}

/// Returns `None` for a keyspace whose commands must succeed without a majority.
type FindOrder<'a> = &'a dyn Fn(KeyspaceId) -> Option<KeyOrder>;

/// The result of translating the first request of the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadOutcome {
    /// A request of this length was translated or refused.
    Bytes(usize),
    /// The rest of the request has not arrived.
    Incomplete,
    /// The request waits for the reply to an earlier one.
    Blocked,
}

/// Generates idempotency tokens, so that the coordinator can retry a write on another replica.
#[derive(Debug, Clone, Copy)]
struct TokenSource {
    seed: [u64; 2],
}

impl TokenSource {
    fn next(&mut self) -> Token {
        self.seed[1] = self.seed[1].wrapping_add(1);
        let mut token = Token::default();
        let (first, second) = token.split_at_mut(8);
        first.copy_from_slice(&self.seed[0].to_le_bytes());
        second.copy_from_slice(&self.seed[1].to_le_bytes());
        token
    }

    /// Differs from call to call and from connection to connection.
    fn draw_byte(&mut self) -> u8 {
        coronet_crc::crc32c(&self.next()) as u8
    }
}

/// Appends the HELLO that changes the user of the connection. All earlier requests must be
/// complete, because their further steps would run as the new user.
fn write_login(credentials: Credentials<'_>, request_id: u64, to_node: &mut RequestQueue) {
    let hello = Hello { credentials: Some(credentials), ..Hello::new(CoreId::ANY, "") };
    let request = Request::Hello(hello);
    to_node.push(&RequestHeader::new(request.op(), request_id), None, &request);
}

#[derive(Debug)]
enum Connection {
    Http(HttpConnection),
    Resp(RespConnection),
}

/// The translation of one connection.
#[derive(Debug)]
pub struct FrontEnd {
    connection: Connection,
    /// Requests that the node has not taken yet.
    to_node: RequestQueue,
    output: Vec<u8>,
    has_partial_request: bool,
    /// The next request waits for the reply to an earlier one.
    is_blocked: bool,
}

impl FrontEnd {
    /// `seed` must be random: the idempotency tokens of this connection derive from it.
    pub fn new(protocol: FrontEndProtocol, config: FrontEndConfig, seed: [u64; 2]) -> Self {
        let tokens = TokenSource { seed };
        let connection = match protocol {
            FrontEndProtocol::Http => Connection::Http(HttpConnection::new(config.limits, tokens)),
            FrontEndProtocol::Resp => Connection::Resp(RespConnection::new(config, tokens)),
        };
        FrontEnd {
            connection,
            to_node: RequestQueue::default(),
            output: Vec::new(),
            has_partial_request: false,
            is_blocked: false,
        }
    }

    /// The node has users: the client must log in, unless its certificate has named one.
    pub fn require_login(&mut self, has_certificate: bool) {
        match &mut self.connection {
            Connection::Http(http) => http.require_login(has_certificate),
            Connection::Resp(resp) => resp.require_login(has_certificate),
        }
    }

    /// The connection is one of a Redis cluster client, which can be redirected.
    pub fn serve_cluster_client(&mut self, view: &NodeView) {
        if let Connection::Resp(resp) = &mut self.connection {
            resp.serve_cluster_client(view);
        }
    }

    pub fn limit_transactions(&mut self, transactions: Transactions) {
        if let Connection::Resp(resp) = &mut self.connection {
            resp.transactions = transactions;
        }
    }

    /// Translates requests from the front of `input` and returns their length. The next call must
    /// pass the rest and what has arrived since.
    pub fn read_requests(&mut self, input: &[u8], context: ReadContext) -> usize {
        self.read_ordered_requests(input, context, &|_| None)
    }

    /// Like [`Self::read_requests`]. Calls `find_order` only for commands that depend on it.
    pub fn read_ordered_requests(
        &mut self,
        input: &[u8],
        context: ReadContext,
        find_order: FindOrder<'_>,
    ) -> usize {
        self.read_node_requests(input, context, find_order, &|_| None, script::NodeScripts::OFF)
    }

    /// Like [`Self::read_ordered_requests`]. Calls `find_view` only for INFO, CLUSTER and cluster clients.
    pub fn read_node_requests(
        &mut self,
        input: &[u8],
        context: ReadContext,
        find_order: FindOrder<'_>,
        find_view: FindView<'_>,
        scripts: script::NodeScripts<'_>,
    ) -> usize {
        self.set_time(context.now);
        let node = NodeState { context, find_order, find_view, scripts };
        let mut at = 0;
        self.has_partial_request = false;
        for _ in 0..MAX_GROUP_REQUESTS {
            let rest = &input[at..];
            if rest.is_empty() || self.is_blocked {
                break;
            }
            let to_node = &mut self.to_node;
            let output = &mut self.output;
            let consumed = match &mut self.connection {
                Connection::Http(http) => http.read_request(rest, context, to_node, output),
                Connection::Resp(resp) => resp.read_request(rest, &node, to_node, output),
            };
            match consumed {
                ReadOutcome::Bytes(len) => at += len,
                ReadOutcome::Incomplete => {
                    self.has_partial_request = true;
                    break;
                }
                ReadOutcome::Blocked => self.is_blocked = true,
            }
        }
        at
    }

    /// Dates the next HTTP responses. `now`: microseconds since the Unix epoch.
    #[inline]
    pub fn set_time(&mut self, now: u64) {
        if let Connection::Http(http) = &mut self.connection {
            http.date.set_time(now);
        }
    }

    /// Whether the input left by [`Self::read_requests`] is the start of a request.
    pub fn has_partial_request(&self) -> bool {
        self.has_partial_request
    }

    /// The least length of the incomplete request; 0 if it has announced none.
    pub fn measure_partial_request(&self) -> usize {
        match &self.connection {
            _ if self.is_closed() => 0,
            Connection::Http(http) => http.measure_partial_request(),
            Connection::Resp(resp) => resp.measure_partial_request(),
        }
    }

    /// How many of the next bytes belong to a refused request, and are only counted.
    pub fn count_ignored_bytes(&self) -> usize {
        match &self.connection {
            Connection::Http(http) => http.count_ignored_bytes(),
            Connection::Resp(resp) => resp.count_ignored_bytes(),
        }
    }

    /// Refuses as "busy" the request that has announced a length and begins with `input`. The next
    /// reads get it from its start, and drop it.
    pub fn refuse_partial_request(&mut self, input: &[u8], text: &str) {
        let mut error = Vec::new();
        ErrorReply { retry_after_ms: 0, text }.write(&mut error);
        match &mut self.connection {
            Connection::Http(http) => http.refuse_partial_request(input, &error, &mut self.output),
            Connection::Resp(resp) => resp.refuse_partial_request(input, &error, &mut self.output),
        }
    }

    #[inline]
    pub fn is_redis(&self) -> bool {
        matches!(self.connection, Connection::Resp(_))
    }

    /// Whether the next request waits for the reply to an earlier one. Until then, further input
    /// would only be buffered.
    pub fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Whether the requests belong to a long or endless response. Each has its own deadline.
    #[inline]
    pub fn is_streaming(&self) -> bool {
        match &self.connection {
            Connection::Http(http) => http.is_streaming(),
            Connection::Resp(resp) => resp.is_streaming(),
        }
    }

    pub fn has_requests(&self) -> bool {
        !self.to_node.is_empty()
    }

    /// Bytes of requests that were read, and that the node has not taken yet.
    pub fn count_request_bytes(&self) -> usize {
        match &self.connection {
            Connection::Http(_) => self.to_node.count_bytes(),
            Connection::Resp(resp) => self.to_node.count_bytes() + resp.queued_bytes(),
        }
    }

    /// Takes the translated requests; [`Self::return_requests`] returns those that the node did not
    /// take.
    pub fn take_requests(&mut self) -> RequestQueue {
        std::mem::take(&mut self.to_node)
    }

    /// Returns `requests` without the first `taken` ones.
    pub fn return_requests(&mut self, mut requests: RequestQueue, taken: usize) {
        requests.remove_first(taken);
        if requests.is_empty() && requests.count_reserved_bytes() > MAX_IDLE_BUFFER_BYTES {
            requests = RequestQueue::default();
        }
        requests.append(&mut self.to_node);
        self.to_node = requests;
    }

    /// Translates whole reply frames and clears them. May add requests, see [`Self::has_requests`].
    /// `now`: microseconds since the Unix epoch.
    pub fn read_replies(&mut self, replies: &mut Vec<u8>, now: u64) {
        self.set_time(now);
        let mut rest = replies.as_slice();
        while let Some((frame, next)) = ReplyFrame::split_own(rest) {
            let to_node = &mut self.to_node;
            let output = &mut self.output;
            match &mut self.connection {
                Connection::Http(http) => http.on_reply(&frame, to_node, output),
                Connection::Resp(resp) => resp.on_reply(&frame, now, to_node, output),
            }
            rest = next;
        }
        debug_assert!(rest.is_empty(), "the node wrote an incomplete frame");
        self.is_blocked &= replies.is_empty();
        replies.clear();
        if replies.capacity() > MAX_IDLE_BUFFER_BYTES {
            *replies = Vec::new();
        }
    }

    /// Whether there are bytes that the client can read now.
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Bytes for the client, including replies that wait for earlier ones.
    pub fn output_len(&self) -> usize {
        self.output.len()
            + match &self.connection {
                Connection::Http(http) => http.held_bytes(),
                Connection::Resp(resp) => resp.held_bytes(),
            }
    }

    /// Moves the bytes for the client to the end of `into`.
    pub fn drain_output(&mut self, into: &mut Vec<u8>) {
        if into.is_empty() {
            std::mem::swap(&mut self.output, into);
        } else {
            into.append(&mut self.output);
        }
        if self.output.capacity() > MAX_IDLE_BUFFER_BYTES {
            self.output = Vec::new();
        }
        self.output.clear();
    }

    /// Whether the connection ends after the replies to the requests read so far.
    pub fn is_closed(&self) -> bool {
        match &self.connection {
            Connection::Http(http) => http.is_closed(),
            Connection::Resp(resp) => resp.is_closed(),
        }
    }

    /// The node is about to stop: HTTP ends the connection with the next response, so that the
    /// client connects elsewhere. The Redis protocol has no equivalent.
    pub fn announce_stop(&mut self) {
        if let Connection::Http(http) = &mut self.connection {
            http.is_next_request_last = true;
        }
    }

    /// Starts no further Redis command. Returns whether one is still running.
    pub fn hold_commands(&mut self) -> bool {
        let Connection::Resp(resp) = &mut self.connection else { return false };
        resp.is_held = true;
        resp.has_running_command()
    }

    /// The Redis commands since the last call, and the refused ones by their name.
    #[inline]
    pub fn take_counts(&mut self) -> Option<(CommandCounts, BTreeMap<&'static str, Refusals>)> {
        let Connection::Resp(resp) = &mut self.connection else { return None };
        Some(resp.take_counts())
    }

    /// Refuses the first request that was not read yet, and closes the connection.
    pub fn refuse_pipeline(&mut self, reason: &str) {
        if self.is_closed() {
            return;
        }
        match &mut self.connection {
            Connection::Http(http) => http.refuse_pipeline(reason, &mut self.output),
            Connection::Resp(resp) => resp.refuse_pipeline(reason, &mut self.output),
        }
    }

    /// Refuses a request whose remainder did not arrive in time, and closes the connection.
    pub fn on_timeout(&mut self) {
        match &mut self.connection {
            Connection::Http(http) => http.on_timeout(&mut self.output),
            Connection::Resp(resp) => resp.on_timeout(&mut self.output),
        }
    }
}
