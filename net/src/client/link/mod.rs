//! One pipelined connection to a data core.
//!
//! Callers encode requests into a shared output buffer. The connection's task writes whatever has
//! accumulated with one system call, reads replies in any order, and matches them by request id. A
//! link knows nothing of keys, cores or retries.

mod io;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coronet_model::{Epoch, NodeId};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use crate::codec::{Hello, HelloReply};
use crate::error::{ErrorCode, Status};
use crate::frame::ReplyHeader;

use super::clock::NodeClock;
use super::host::{Instant, OwnedTask};
use super::{ClientError, lock};

/// Further requests wait while the socket has not taken so much. Once encoded, one cannot be withdrawn.
const MAX_OUTPUT_BYTES: usize = 8 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reply {
    pub header: ReplyHeader,
    pub body: Vec<u8>,
}

/// All reply frames of one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Replies {
    /// The node that replied.
    pub node: NodeId,
    /// Frames flagged MORE, in order of arrival.
    pub earlier: Vec<Reply>,
    pub last: Reply,
}

impl Replies {
    pub fn status(&self) -> Status {
        self.last.header.status
    }

    pub fn epoch(&self) -> Epoch {
        self.last.header.epoch
    }

    pub fn frames(&self) -> impl Iterator<Item = &Reply> {
        self.earlier.iter().chain(std::iter::once(&self.last))
    }
}

/// The connection closed before the reply arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LinkError {
    /// Whether the request may have reached the node.
    pub sent: bool,
}

type CallResult = Result<Replies, LinkError>;

/// A request whose last reply frame has not arrived.
#[derive(Debug)]
struct PendingRequest {
    result: oneshot::Sender<CallResult>,
    earlier: Vec<Reply>,
    /// Offset of the request's frame in the connection's output stream.
    stream_offset: u64,
    queued_at: Instant,
    /// Held until the reply arrives, even if the caller gave up: the node still counts the request
    /// as in flight.
    _permit: OwnedSemaphorePermit,
}

#[derive(Debug, Default)]
struct State {
    /// Encoded requests that the connection's task has not taken yet.
    output: Vec<u8>,
    /// Bytes that the connection's task has taken so far: the stream offset of `output`.
    taken_bytes: u64,
    /// The part of them that it is still writing.
    batch_bytes: usize,
    pending: HashMap<u64, PendingRequest>,
    next_id: u64,
    is_closed: bool,
    last_received: Option<Instant>,
}

impl State {
    fn has_output_space(&self) -> bool {
        self.batch_bytes + self.output.len() < MAX_OUTPUT_BYTES
    }

    fn is_stalled(&self, timeout: Duration) -> bool {
        self.last_received.is_none_or(|at| at.elapsed() >= timeout)
            && self.pending.values().any(|pending| pending.queued_at.elapsed() >= timeout)
    }
}

/// The right to [send](Link::send) one request at once.
pub(super) struct Turn(OwnedSemaphorePermit);

/// State shared by the handle and the connection's task.
#[derive(Debug)]
struct LinkInner {
    node: NodeId,
    state: Mutex<State>,
    /// Notified when there is output or the link was closed.
    output_ready: Notify,
    /// Notified when a batch was written or the link was closed.
    output_written: Notify,
    in_flight: Arc<Semaphore>,
    max_reply: u32,
}

/// Handle of a connection. Dropping it closes the connection.
#[derive(Debug)]
pub(super) struct Link {
    shared: Arc<LinkInner>,
    task: OwnedTask,
    pub clock: Mutex<NodeClock>,
    /// Held while the node's clock is being read again.
    pub reading_clock: tokio::sync::Mutex<()>,
}

impl Link {
    /// Performs the HELLO handshake on a new socket and starts the connection's task.
    pub async fn open(
        mut stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        hello: &Hello<'_>,
        max_in_flight: u32,
    ) -> Result<(Self, HelloReply), ClientError> {
        let (reply, surplus) = io::exchange_hello(&mut stream, hello).await?;
        let permits = max_in_flight.min(reply.in_flight).max(1);
        let shared = Arc::new(LinkInner {
            node: reply.node_id,
            state: Mutex::new(State { next_id: 1, ..State::default() }),
            output_ready: Notify::new(),
            output_written: Notify::new(),
            in_flight: Arc::new(Semaphore::new(permits as usize)),
            max_reply: reply.limits.max_reply,
        });
        let task = OwnedTask::spawn(io::run_connection(stream, surplus, Arc::clone(&shared)));
        let link = Self {
            shared,
            task,
            clock: Mutex::new(NodeClock::new(reply.wall_micros)),
            reading_clock: tokio::sync::Mutex::default(),
        };
        Ok((link, reply))
    }

    pub fn is_open(&self) -> bool {
        !lock(&self.shared.state).is_closed
    }

    /// Waits for a turn, and then [sends](Self::send) a request.
    pub async fn call(&self, encode: impl FnOnce(u64, &mut Vec<u8>)) -> CallResult {
        self.send(self.wait_for_turn().await?, encode).await
    }

    pub async fn wait_for_turn(&self) -> Result<Turn, LinkError> {
        let in_flight = Arc::clone(&self.shared.in_flight);
        let permit = in_flight.acquire_owned().await.map_err(|_| LinkError { sent: false })?;
        self.wait_for_output_space().await;
        Ok(Turn(permit))
    }

    /// Waits for all replies. `encode` appends the frame with the given request id. From the first
    /// poll on, the request can no longer be withdrawn.
    pub async fn send(&self, turn: Turn, encode: impl FnOnce(u64, &mut Vec<u8>)) -> CallResult {
        let result = self.shared.enqueue_request(turn.0, encode)?;
        result.await.unwrap_or(Err(LinkError { sent: true }))
    }

    pub fn has_received_within(&self, time: Duration) -> bool {
        lock(&self.shared.state).last_received.is_some_and(|at| at.elapsed() < time)
    }

    /// Closes the connection if nothing arrived for `timeout` while a request was pending for as
    /// long.
    pub fn close_if_stalled(&self, timeout: Duration) {
        let is_stalled = lock(&self.shared.state).is_stalled(timeout);
        if is_stalled {
            self.disconnect();
        }
    }

    /// Closes the connection; requests in flight fail as if the node had closed it.
    fn disconnect(&self) {
        self.task.abort();
        self.shared.close();
    }

    async fn wait_for_output_space(&self) {
        loop {
            let mut written = std::pin::pin!(self.shared.output_written.notified());
            written.as_mut().enable();
            {
                let state = lock(&self.shared.state);
                if state.is_closed || state.has_output_space() {
                    return;
                }
            }
            written.await;
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
        self.shared.close();
    }
}

impl LinkInner {
    fn enqueue_request(
        &self,
        permit: OwnedSemaphorePermit,
        encode: impl FnOnce(u64, &mut Vec<u8>),
    ) -> Result<oneshot::Receiver<CallResult>, LinkError> {
        let (result, receiver) = oneshot::channel();
        let mut state = lock(&self.state);
        if state.is_closed {
            return Err(LinkError { sent: false });
        }
        let id = state.next_id;
        state.next_id += 1;
        let stream_offset = state.taken_bytes + state.output.len() as u64;
        encode(id, &mut state.output);
        let pending = PendingRequest {
            result,
            earlier: Vec::new(),
            stream_offset,
            queued_at: Instant::now(),
            _permit: permit,
        };
        state.pending.insert(id, pending);
        drop(state);
        self.output_ready.notify_one();
        Ok(receiver)
    }

    /// Swaps the output buffer with `batch`, which is cleared first. Returns `false` once the link
    /// is closed.
    fn take_output(&self, batch: &mut Vec<u8>) -> bool {
        let mut state = lock(&self.state);
        batch.clear();
        std::mem::swap(&mut state.output, batch);
        state.taken_bytes += batch.len() as u64;
        state.batch_bytes = batch.len();
        !state.is_closed
    }

    fn finish_batch(&self) {
        lock(&self.state).batch_bytes = 0;
        self.output_written.notify_waiters();
    }

    /// Passes a reply to its request. Drops replies with an unknown request id.
    fn deliver_reply(&self, reply: Reply) {
        let id = reply.header.request_id;
        if id == 0 && reply.header.status == Status::Error(ErrorCode::ShuttingDown) {
            return self.close_with(Some(&reply));
        }
        let mut state = lock(&self.state);
        if reply.header.has_more() {
            if let Some(pending) = state.pending.get_mut(&id) {
                pending.earlier.push(reply);
            }
            return;
        }
        let Some(pending) = state.pending.remove(&id) else { return };
        drop(state);
        let replies = Replies { node: self.node, earlier: pending.earlier, last: reply };
        // Sending fails only if the caller dropped the request.
        let _ = pending.result.send(Ok(replies));
    }

    fn record_receipt(&self) {
        lock(&self.state).last_received = Some(Instant::now());
    }

    /// Closes the link and fails all pending requests.
    fn close(&self) {
        self.close_with(None);
    }

    /// `dismissal`: the last frame of a node that stops, which answers all pending requests.
    fn close_with(&self, dismissal: Option<&Reply>) {
        let mut state = lock(&self.state);
        state.is_closed = true;
        state.output = Vec::new();
        let taken_bytes = state.taken_bytes;
        let pending = std::mem::take(&mut state.pending);
        drop(state);
        self.in_flight.close();
        self.output_ready.notify_one();
        self.output_written.notify_waiters();
        // In the order of the requests, so that a simulation replays.
        for request in BTreeMap::from_iter(pending).into_values() {
            let sent = request.stream_offset < taken_bytes;
            let to_replies = |last| Replies { node: self.node, earlier: Vec::new(), last };
            let _ =
                request.result.send(dismissal.cloned().map(to_replies).ok_or(LinkError { sent }));
        }
    }
}
