//! One connection of a peer link: batching, credit and progress.

use std::collections::VecDeque;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_peer::{
    Batch, Credit, FrameKind, HANDSHAKE_VERSION, PeerMessage, begin_frame, finish_frame,
};
use coronet_probe::{Bug, seeded};
use coronet_ring::{CoreId, NodeId};

use crate::node::access::ClientOrigin;

/// Bytes of requests that the receiver may leave unprocessed.
pub(super) const WINDOW_BYTES: u64 = 16 << 20;
/// A batch ends once it exceeds 1 MiB.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// An idle link retains at most so much for its output.
const MAX_RESERVED_BYTES: usize = 256 << 10;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) enum LinkDirection {
    /// This node has dialed the address and sends.
    Outbound(String),
    /// The other node has dialed and sends.
    Inbound,
}

/// The timeout of a request that is sent now; at least 1, because 0 means no limit.
pub fn compute_timeout_micros(deadline: Nanos, now: Nanos) -> u32 {
    u32::try_from((deadline.0.saturating_sub(now.0) / 1000).max(1)).unwrap_or(u32::MAX)
}

/// An encoded request that waits for credit.
struct QueuedRequest {
    message: Vec<u8>,
    /// The coordinator's deadline, at which the request is dropped.
    deadline: Option<Nanos>,
}

impl QueuedRequest {
    fn is_expired(&self, now: Nanos) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }
}

pub(super) struct PeerLink {
    pub(super) direction: LinkDirection,
    /// The other node, known after the handshake.
    pub(super) node: Option<NodeId>,
    /// The version of the peer protocol; the oldest until the handshakes have agreed on one.
    pub(super) version: u8,
    /// Outbound: hash of the other node's peer address, from its handshake.
    pub(super) address_hash: u64,
    /// Outbound: how many control cores the other node has.
    pub(super) control_cores: u8,
    /// Inbound: the control core to which the connection moves.
    pub(super) hand_over: Option<CoreId>,
    /// Address and certificate of the other end; `None` in the simulator.
    pub(super) origin: Option<ClientOrigin>,
    pub(super) opened: Nanos,
    /// An incomplete frame.
    pub(super) input: Vec<u8>,
    output: Vec<u8>,
    /// The longest of the recent outputs; falls by 1/16 with each shorter one.
    recent_output_bytes: usize,
    /// Offset of the unfinished batch in `output`.
    batch_start: Option<usize>,
    queue: VecDeque<QueuedRequest>,
    queued_bytes: usize,
    /// Outbound: bytes of requests in `output` or already taken from it.
    requested: u64,
    /// Outbound: bytes taken from `output`.
    written: u64,
    /// Outbound: what the receiver has reported.
    confirmed: Credit,
    /// Outbound: when the receiver last confirmed bytes, or none were outstanding.
    pub(super) last_progress: Nanos,
    /// Outbound: bytes have arrived since the last tick.
    pub(super) has_progressed: bool,
    /// Inbound: what was processed and received here.
    pub(super) consumed: Credit,
    /// Inbound: the part of `consumed` that was reported.
    reported: Credit,
    /// Outbound: the other node is about to stop, and gets no further requests.
    pub(super) is_departing: bool,
    pub(super) is_closing: bool,
    pub(super) is_dirty: bool,
}

impl PeerLink {
    pub(super) fn new(direction: LinkDirection, now: Nanos) -> Self {
        PeerLink {
            direction,
            node: None,
            version: HANDSHAKE_VERSION,
            address_hash: 0,
            control_cores: 1,
            hand_over: None,
            origin: None,
            opened: now,
            input: Vec::new(),
            output: Vec::new(),
            recent_output_bytes: 0,
            batch_start: None,
            queue: VecDeque::new(),
            queued_bytes: 0,
            requested: 0,
            written: 0,
            confirmed: Credit::default(),
            last_progress: now,
            has_progressed: false,
            consumed: Credit::default(),
            reported: Credit::default(),
            is_departing: false,
            is_closing: false,
            is_dirty: false,
        }
    }

    pub(super) fn is_handshake_overdue(&self, now: Nanos) -> bool {
        self.node.is_none() && now.since(self.opened) > HANDSHAKE_TIMEOUT
    }

    pub(super) fn has_stalled_for(&self, time: Duration, now: Nanos) -> bool {
        self.undelivered_bytes() > 0
            && !self.has_progressed
            && now.since(self.last_progress) >= time
    }

    /// Otherwise each link would retain twice the largest value that it has carried.
    pub(super) fn shrink_input(&mut self) {
        if self.input.is_empty() && self.input.capacity() > 2 * MAX_BATCH_BYTES {
            self.input = Vec::new();
        }
    }

    fn has_credit(&self) -> bool {
        self.requested - self.confirmed.processed < WINDOW_BYTES
    }

    /// Bytes of the requests that wait for credit.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Bytes on their way: in memory here, in the network, or not read by the receiver yet.
    pub(super) fn undelivered_bytes(&self) -> u64 {
        self.written + self.output.len() as u64 - self.confirmed.received
    }

    /// Whether this node has received or processed bytes without reporting it.
    pub(super) fn owes_credit(&self) -> bool {
        let is_open = self.node.is_some() && !self.is_closing;
        matches!(self.direction, LinkDirection::Inbound)
            && is_open
            && self.consumed != self.reported
            && (self.input.is_empty() || !seeded(Bug::SlowMessageIsStall))
    }

    /// Whether more than 1/4 of the window is unreported, so that the sender may soon have to wait.
    pub(super) fn owes_much_credit(&self) -> bool {
        let processed = self.consumed.processed - self.reported.processed;
        let received = self.consumed.received - self.reported.received;
        self.owes_credit() && processed.max(received) > WINDOW_BYTES / 4
    }

    pub(super) fn report_credit(&mut self) {
        self.reported = self.consumed;
        let credit = self.reported;
        self.write_frame(FrameKind::Credit, |into| credit.write(into));
    }

    pub(super) fn on_credit(&mut self, credit: Credit, now: Nanos) {
        let known = self.confirmed;
        self.has_progressed |= credit.received > known.received;
        self.confirmed = Credit {
            processed: credit.processed.clamp(known.processed, self.requested),
            received: credit.received.clamp(known.received, self.written),
        };
        self.drop_expired_requests(now);
        while self.has_credit() {
            let Some(mut request) = self.queue.pop_front() else { break };
            self.queued_bytes -= request.message.len();
            if let Some(deadline) = request.deadline {
                PeerMessage::set_timeout(
                    &mut request.message,
                    compute_timeout_micros(deadline, now),
                );
            }
            self.append_request(|into| into.extend_from_slice(&request.message));
            self.drop_expired_requests(now);
        }
    }

    /// Sends a message other than a request.
    pub(super) fn send_message(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.append_message(write);
    }

    /// Sends a request, or queues it until there is credit.
    #[inline(always)]
    pub(super) fn send_request(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>),
        deadline: Option<Nanos>,
    ) {
        if self.queue.is_empty() && self.has_credit() {
            return self.append_request(write);
        }
        let mut message = Vec::new();
        write(&mut message);
        self.queued_bytes += message.len();
        self.queue.push_back(QueuedRequest { message, deadline });
    }

    /// Drops the requests at the head of the queue whose coordinators have given up.
    pub(super) fn drop_expired_requests(&mut self, now: Nanos) {
        while let Some(request) = self.queue.pop_front_if(|request| request.is_expired(now)) {
            self.queued_bytes -= request.message.len();
        }
    }

    #[inline(always)]
    fn append_request(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = 0;
        self.append_message(|into| {
            let start = into.len();
            write(into);
            bytes = into.len() - start;
        });
        self.requested += bytes as u64;
    }

    /// Adds a message to the current batch.
    #[inline(always)]
    fn append_message(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        if self.batch_start.is_some_and(|start| self.output.len() - start > MAX_BATCH_BYTES) {
            self.finish_batch();
        }
        if self.batch_start.is_none() {
            self.batch_start = Some(begin_frame(self.version, FrameKind::Batch, &mut self.output));
        }
        Batch::push(&mut self.output, write);
    }

    fn finish_batch(&mut self) {
        if let Some(start) = self.batch_start.take() {
            finish_frame(&mut self.output, start);
        }
    }

    pub(super) fn write_frame(&mut self, kind: FrameKind, write: impl FnOnce(&mut Vec<u8>)) {
        self.finish_batch();
        let start = begin_frame(self.version, kind, &mut self.output);
        write(&mut self.output);
        finish_frame(&mut self.output, start);
    }

    pub(super) fn take_output(&mut self, into: &mut Vec<u8>) {
        self.finish_batch();
        self.written += self.output.len() as u64;
        if into.is_empty() {
            std::mem::swap(into, &mut self.output);
            // A buffer that grows is copied, and long outputs of requests follow short ones of responses.
            self.recent_output_bytes =
                into.len().clamp(self.recent_output_bytes / 16 * 15, MAX_RESERVED_BYTES);
            if self.recent_output_bytes > self.output.capacity() {
                self.output = Vec::with_capacity(self.recent_output_bytes.next_power_of_two());
            }
        } else {
            into.append(&mut self.output);
        }
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::PartitionId;
    use coronet_ring::rpc::Call;

    use super::*;

    const NOW: Nanos = Nanos(1);

    fn is_empty(link: &mut PeerLink) -> bool {
        let mut output = Vec::new();
        link.take_output(&mut output);
        output.is_empty()
    }

    /// A link whose window is used up.
    fn build_full_link() -> PeerLink {
        let mut link = PeerLink::new(LinkDirection::Outbound("a:1".to_owned()), NOW);
        link.send_request(|into| into.extend(vec![0; WINDOW_BYTES as usize]), None);
        assert!(!is_empty(&mut link));
        link
    }

    #[test]
    fn request_waits_for_credit_and_other_messages_pass_it() {
        let mut link = build_full_link();
        link.send_request(|into| into.extend(vec![0; 100]), None);
        assert_eq!((is_empty(&mut link), link.queued_bytes()), (true, 100));
        link.send_message(|into| into.extend_from_slice(b"response"));
        assert!(!is_empty(&mut link), "responses and gossip need no credit");
        link.on_credit(Credit { processed: 1, received: 0 }, NOW);
        assert_eq!((is_empty(&mut link), link.queued_bytes()), (false, 0));
    }

    #[test]
    fn queued_request_is_sent_with_the_remaining_time() {
        let request = |timeout_us| {
            let message = PeerMessage::Request {
                rpc_id: 1,
                topology: 1,
                timeout_us,
                cycle: coronet_ring::Cycle(0),
                keyspace: 0,
                partition: PartitionId(0),
                key: b"k".to_vec(),
                request: Call::Read { max_inline_bytes: 9 },
            };
            let mut encoded = Vec::new();
            message.write(&mut encoded);
            encoded
        };
        let mut link = build_full_link();
        link.send_request(|into| into.extend(request(10)), Some(Nanos(10_000)));
        link.on_credit(Credit { processed: 1, received: 0 }, Nanos(7_000));
        let mut output = Vec::new();
        let expected = request(3);
        link.take_output(&mut output);
        assert!(output.windows(expected.len()).any(|sent| sent == expected));
    }

    #[test]
    fn input_buffer_of_a_large_frame_is_freed_after_that_frame() {
        let mut link = PeerLink::new(LinkDirection::Inbound, NOW);
        link.input = vec![0; 4 << 20];
        link.shrink_input();
        assert_eq!(link.input.drain(..).len(), 4 << 20);
        link.shrink_input();
        assert_eq!(link.input.capacity(), 0);
    }

    #[test]
    fn queued_request_is_dropped_at_its_deadline() {
        let mut link = build_full_link();
        link.send_request(|into| into.extend(vec![0; 100]), Some(Nanos(5)));
        link.send_request(|into| into.extend(vec![0; 30]), None);
        link.drop_expired_requests(Nanos(4));
        assert_eq!(link.queued_bytes(), 130);
        link.drop_expired_requests(Nanos(5));
        assert_eq!(link.queued_bytes(), 30);
    }
}
