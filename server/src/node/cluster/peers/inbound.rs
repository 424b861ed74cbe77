//! Requests of other nodes that wait until there is room for their responses.
//!
//! Responses are never dropped, so this node must not start more requests than it can respond to:
//! it pauses those of a node while 32 MiB are on their way to it, or while it cannot send to it.
//! The waiting requests are bounded, because their credit is returned only once they are processed.

use std::collections::{BTreeMap, VecDeque};

use coronet_lsm::env::Nanos;
use coronet_peer::PeerMessage;
use coronet_ring::NodeId;
use coronet_ring::rpc::{ReplicaError, Reply};

use crate::node::overload::expected_size::ExpectedSize;
use crate::node::overload::transit::MIN_COUNTED_BYTES;

/// Bounds the responses to one node, both undelivered and expected of running requests.
const MAX_RESPONSE_BYTES: usize = 32 << 20;
/// Requests that wait leave the fast path, so a replica that lags by more gets slower still.
const MAX_RUNNING_REQUESTS_PER_NODE: usize = 8192;
/// Header fields, ids and timestamps of a response.
const RESPONSE_OVERHEAD_BYTES: usize = 64;

/// Refuses a large copy while 128 MiB are on their way to its node: the running reads have found
/// far larger values than expected.
#[inline]
pub fn limit_response(response: Reply, undelivered_bytes: impl FnOnce() -> Option<u64>) -> Reply {
    let is_large = response.measure_copy().is_some_and(|bytes| bytes >= MIN_COUNTED_BYTES);
    if is_large && undelivered_bytes().is_some_and(|bytes| bytes >= 4 * MAX_RESPONSE_BYTES as u64) {
        return Reply::Refused(ReplicaError::Busy);
    }
    response
}

pub struct InboundRequest {
    pub message: PeerMessage,
    /// Size of the encoded message, owed to the sender as credit.
    pub bytes: u64,
    pub arrived: Nanos,
}

/// The requests of one node.
#[derive(Default)]
struct NodeRequests {
    waiting: VecDeque<InboundRequest>,
    running: usize,
    response: ExpectedSize,
}

impl NodeRequests {
    fn has_room(&self, undelivered_bytes: u64) -> bool {
        let undelivered = usize::try_from(undelivered_bytes).unwrap_or(usize::MAX);
        let expected = (self.running + 1).saturating_mul(self.response.bytes());
        // A response larger than the limit is sent alone.
        (self.running == 0 && undelivered < MAX_RESPONSE_BYTES)
            || (self.running < MAX_RUNNING_REQUESTS_PER_NODE
                && undelivered.saturating_add(expected) <= MAX_RESPONSE_BYTES)
    }
}

#[derive(Default)]
pub struct InboundRequests {
    nodes: BTreeMap<NodeId, NodeRequests>,
    /// Waiting requests of all nodes, so that an idle turn visits no node.
    waiting: usize,
}

impl InboundRequests {
    pub fn push(&mut self, from: NodeId, request: InboundRequest) {
        self.nodes.entry(from).or_default().waiting.push_back(request);
        self.waiting += 1;
    }

    /// Takes the next request that can start. `undelivered_bytes` returns the bytes in transit to a
    /// node, or `None` if this node cannot send to it.
    pub fn start_next_request(
        &mut self,
        undelivered_bytes: impl Fn(NodeId) -> Option<u64>,
    ) -> Option<(NodeId, InboundRequest)> {
        if self.waiting == 0 {
            return None;
        }
        for (id, node) in &mut self.nodes {
            if !node.waiting.is_empty()
                && undelivered_bytes(*id).is_some_and(|bytes| node.has_room(bytes))
                && let Some(request) = node.waiting.pop_front()
            {
                node.running += 1;
                self.waiting -= 1;
                return Some((*id, request));
            }
        }
        None
    }

    /// How many requests of a node can start at their arrival.
    pub(super) fn count_room(&mut self, from: NodeId, undelivered_bytes: u64) -> usize {
        let node = self.nodes.entry(from).or_default();
        let free = (MAX_RESPONSE_BYTES as u64).saturating_sub(undelivered_bytes) as usize;
        let limit = (free / node.response.bytes()).min(MAX_RUNNING_REQUESTS_PER_NODE);
        if node.waiting.is_empty() { limit.saturating_sub(node.running) } else { 0 }
    }

    /// Counts requests that have started at their arrival.
    pub fn record_started(&mut self, from: NodeId, count: usize) {
        self.nodes.entry(from).or_default().running += count;
    }

    /// Ends one request for each size of a response.
    pub(super) fn finish_requests(&mut self, from: NodeId, sizes: impl Iterator<Item = usize>) {
        let Some(node) = self.nodes.get_mut(&from) else { return };
        for bytes in sizes {
            node.response.record(bytes + RESPONSE_OVERHEAD_BYTES);
            node.running = node.running.saturating_sub(1);
        }
    }

    /// Updates the expected size of the next response to this node.
    pub fn record_response(&mut self, to: NodeId, bytes: usize) {
        if let Some(node) = self.nodes.get_mut(&to) {
            node.response.record(bytes + RESPONSE_OVERHEAD_BYTES);
        }
    }

    /// Ends a request after its last response, or when no response will follow.
    pub fn finish_request(&mut self, from: NodeId) {
        if let Some(node) = self.nodes.get_mut(&from) {
            node.running = node.running.saturating_sub(1);
        }
    }

    /// Forgets the requests of a node; returns the size of the waiting ones.
    pub fn remove(&mut self, from: NodeId) -> u64 {
        let Some(node) = self.nodes.remove(&from) else { return 0 };
        self.waiting -= node.waiting.len();
        node.waiting.iter().map(|request| request.bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    fn push_requests(requests: &mut InboundRequests, count: usize) {
        for _ in 0..count {
            let message = PeerMessage::Gossip(Vec::new());
            requests.push(PEER, InboundRequest { message, bytes: 10, arrived: Nanos(0) });
        }
    }

    fn start_all(requests: &mut InboundRequests, undelivered: u64) -> usize {
        std::iter::from_fn(|| requests.start_next_request(|_| Some(undelivered))).count()
    }

    #[test]
    fn requests_wait_for_room_for_their_responses() {
        let mut requests = InboundRequests::default();
        push_requests(&mut requests, 300);
        assert!(requests.start_next_request(|_| None).is_none(), "no link for responses");
        let full = MAX_RESPONSE_BYTES as u64;
        assert_eq!(start_all(&mut requests, full), 0);
        let running = start_all(&mut requests, full / 2);
        assert_eq!(running, 16, "responses of 1 MiB are expected");
        for _ in 0..running {
            requests.record_response(PEER, 4 << 20);
            requests.finish_request(PEER);
        }
        assert_eq!(start_all(&mut requests, 0), 7);
        (0..7).for_each(|_| requests.finish_request(PEER));
        (0..300).for_each(|_| requests.record_response(PEER, 100));
        assert_eq!(start_all(&mut requests, 0), 300 - 16 - 7, "small responses need little room");
        push_requests(&mut requests, MAX_RUNNING_REQUESTS_PER_NODE);
        assert_eq!(start_all(&mut requests, 0), MAX_RUNNING_REQUESTS_PER_NODE - (300 - 16 - 7));
    }

    /// Load shedding lets a data core queue over 1,024 writes, and several share a link.
    #[test]
    fn long_queues_of_small_writes_start_at_their_arrival() {
        let mut requests = InboundRequests::default();
        requests.count_room(PEER, 0);
        (0..300).for_each(|_| requests.record_response(PEER, 0));
        assert!(requests.count_room(PEER, 0) >= 4 * 1024);
    }

    #[test]
    fn requests_that_start_at_their_arrival_share_the_limits() {
        let mut requests = InboundRequests::default();
        let half = MAX_RESPONSE_BYTES as u64 / 2;
        assert_eq!(requests.count_room(PEER, half), 16);
        requests.record_started(PEER, 10);
        assert_eq!(requests.count_room(PEER, half), 6);
        push_requests(&mut requests, 7);
        assert_eq!(requests.count_room(PEER, 0), 0, "waiting requests go first");
        assert_eq!(start_all(&mut requests, half), 6);
        requests.finish_requests(PEER, [0].into_iter());
        assert_eq!(start_all(&mut requests, half), 1);
    }

    #[test]
    fn response_above_the_limit_is_sent_alone() {
        let mut requests = InboundRequests::default();
        push_requests(&mut requests, 2);
        requests.record_response(PEER, MAX_RESPONSE_BYTES * 2);
        assert_eq!(start_all(&mut requests, 0), 1);
        requests.finish_request(PEER);
        assert_eq!(start_all(&mut requests, 0), 1);
    }

    #[test]
    fn full_link_refuses_only_large_copies() {
        let copy = |bytes| Reply::Copy(Some(vec![0; bytes]));
        let full = || Some(128 << 20);
        assert_eq!(limit_response(copy(4096), full), Reply::Refused(ReplicaError::Busy));
        assert_eq!(limit_response(copy(4096), || Some(127 << 20)), copy(4096));
        assert_eq!(limit_response(copy(100), full), copy(100));
    }

    #[test]
    fn lost_link_forgets_requests_and_returns_their_size() {
        let mut requests = InboundRequests::default();
        push_requests(&mut requests, 3);
        assert!(requests.start_next_request(|_| Some(0)).is_some());
        assert_eq!(requests.remove(PEER), 20);
        assert_eq!((requests.remove(PEER), start_all(&mut requests, 0)), (0, 0));
    }
}
