//! Hints that a data core of this node has refused because it is busy or its disk is full.
//!
//! The client has its reply and no other node has the hint, so the control core buffers the hint
//! and retries.

use std::collections::BTreeSet;

use coronet_ring::NodeId;
use coronet_ring::rpc::Call;

use super::rpc::OutgoingRequest;
use crate::node::PartitionHint;

/// Beyond 32 MiB, partition hints replace the hints for single keys.
const MAX_BUFFERED_BYTES: usize = 32 << 20;

#[derive(Default)]
pub(super) struct RefusedHints {
    hints: Vec<OutgoingRequest>,
    bytes: usize,
    partitions: BTreeSet<PartitionHint>,
    replaced: usize,
}

impl RefusedHints {
    pub(super) fn is_empty(&self) -> bool {
        self.hints.is_empty()
    }

    /// Includes partition hints.
    pub(super) fn count_hints(&self) -> usize {
        self.hints.len() + self.partitions.len()
    }

    pub(super) fn push(&mut self, hint: OutgoingRequest, me: NodeId) {
        let has_key = !hint.key.is_empty();
        if has_key && self.bytes + hint.size() <= MAX_BUFFERED_BYTES {
            self.bytes += hint.size();
            return self.hints.push(hint);
        }
        self.push_partition(&hint, me);
    }

    /// Buffers a partition hint in place of `hint`. A request without a target is a write that this
    /// node, `me`, has missed itself.
    pub(super) fn push_partition(&mut self, hint: &OutgoingRequest, me: NodeId) {
        self.replaced += usize::from(!hint.key.is_empty());
        let target = match hint.request {
            Call::Merge { hint_for: Some(target), .. } | Call::HintPartition { target } => target,
            _ => me,
        };
        self.partitions.insert(PartitionHint {
            target,
            keyspace: hint.keyspace,
            partition: hint.partition,
        });
    }

    /// Removes the hints. Also returns how many hints were replaced by partition hints since the
    /// last call.
    pub(super) fn take(&mut self) -> (Vec<OutgoingRequest>, usize) {
        let taken = std::mem::take(self);
        let partitions = taken.partitions.into_iter().map(OutgoingRequest::for_partition);
        (partitions.chain(taken.hints).collect(), taken.replaced)
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::rpc::Durability;
    use coronet_ring::{KeyspaceId, PartitionId};

    use super::*;

    #[test]
    fn hints_beyond_the_limit_become_one_partition_hint() {
        let hint = |bytes| OutgoingRequest {
            cycle: coronet_ring::Cycle(0),
            keyspace: KeyspaceId::DEFAULT,
            partition: PartitionId(0),
            key: b"k".to_vec(),
            deadline: None,
            request: Call::Merge {
                object: vec![0; bytes],
                durability: Durability::Durable,
                hint_for: Some(NodeId(2)),
            },
        };
        let mut refused = RefusedHints::default();
        let mut hints = Vec::from(
            [MAX_BUFFERED_BYTES / 2, MAX_BUFFERED_BYTES, MAX_BUFFERED_BYTES, 10].map(hint),
        );
        for expected in [2, 0] {
            hints.into_iter().for_each(|hint| refused.push(hint, NodeId(1)));
            let (taken, replaced) = refused.take();
            assert_eq!(replaced, expected);
            assert!(taken.iter().map(|hint| hint.key.len()).eq([0, 1, 1]));
            assert_eq!(taken[0].request, Call::HintPartition { target: NodeId(2) });
            hints = taken;
        }
    }
}
