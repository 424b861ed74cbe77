//! Hints that a data core of this node has refused because it is busy or its disk is full.
//!
//! The client has its reply and no other node has the hint, so the control core buffers the hint
//! and retries.

use super::rpc::OutgoingRequest;

/// Further hints are dropped: their replicas get the objects by anti-entropy.
const MAX_BUFFERED_BYTES: usize = 32 << 20;

#[derive(Default)]
pub(super) struct RefusedHints {
    hints: Vec<OutgoingRequest>,
    bytes: usize,
    dropped: usize,
}

impl RefusedHints {
    pub(super) fn is_empty(&self) -> bool {
        self.hints.is_empty()
    }

    pub(super) fn push(&mut self, hint: OutgoingRequest) {
        let bytes = hint.size();
        if self.bytes.saturating_add(bytes) > MAX_BUFFERED_BYTES {
            self.dropped += 1;
            return;
        }
        self.bytes += bytes;
        self.hints.push(hint);
    }

    /// Removes the hints. Also returns how many were dropped since the last call.
    pub(super) fn take(&mut self) -> (Vec<OutgoingRequest>, usize) {
        let RefusedHints { hints, dropped, .. } = std::mem::take(self);
        (hints, dropped)
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::coordinate::message::{Durability, ReplicaRequest};
    use coronet_ring::{KeyspaceId, NodeId, PartitionId};

    use super::*;

    #[test]
    fn hint_beyond_the_limit_is_dropped_and_counted() {
        let hint = |bytes| OutgoingRequest {
            cycle: coronet_ring::Cycle(0),
            keyspace: KeyspaceId::DEFAULT,
            partition: PartitionId(0),
            key: b"k".to_vec(),
            deadline: None,
            request: ReplicaRequest::Merge {
                object: vec![0; bytes],
                durability: Durability::Durable,
                hint_for: Some(NodeId(2)),
            },
        };
        let mut refused = RefusedHints::default();
        [MAX_BUFFERED_BYTES / 2, MAX_BUFFERED_BYTES, 10]
            .into_iter()
            .for_each(|bytes| refused.push(hint(bytes)));
        let (hints, dropped) = refused.take();
        assert_eq!((hints.len(), dropped), (2, 1));
        refused.push(hint(MAX_BUFFERED_BYTES / 2));
        let (hints, dropped) = refused.take();
        assert_eq!((hints.len(), dropped), (1, 0));
    }
}
