//! Partition hints, which replace the hints beyond `cluster.max_hint_bytes`.

use std::cell::RefCell;
use std::collections::BTreeMap;

use coronet_lsm::Seq;

use crate::node::PartitionHint;

/// Both maps have at most one entry per stored partition hint.
#[derive(Default)]
pub(in crate::node::shard) struct PartitionHints {
    /// The last write of each hint since the start.
    written: RefCell<BTreeMap<PartitionHint, Seq>>,
    /// The last write that was committed when the delivery began.
    in_delivery: RefCell<BTreeMap<PartitionHint, Seq>>,
}

impl PartitionHints {
    pub(in crate::node::shard::store) fn record_write(&self, hint: PartitionHint, seq: Seq) {
        self.written.borrow_mut().insert(hint, seq);
    }

    /// Returns false if the hint is already being delivered.
    pub fn start_delivery(&self, hint: PartitionHint, committed: Seq) -> bool {
        let mut in_delivery = self.in_delivery.borrow_mut();
        let is_new = !in_delivery.contains_key(&hint);
        in_delivery.entry(hint).or_insert(committed);
        is_new
    }

    /// Returns whether the delivery has covered every write of the hint.
    pub fn finish_delivery(&self, hint: PartitionHint) -> bool {
        let covered = self.in_delivery.borrow_mut().remove(&hint);
        let mut written = self.written.borrow_mut();
        let is_covered = written.get(&hint).copied() <= covered;
        if is_covered {
            written.remove(&hint);
        }
        is_covered
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::{KeyspaceId, NodeId, PartitionId};

    use super::*;

    #[test]
    fn hint_committed_during_its_delivery_is_delivered_again() {
        let hint = PartitionHint {
            target: NodeId(1),
            keyspace: KeyspaceId::DEFAULT,
            partition: PartitionId(0),
        };
        let hints = PartitionHints::default();
        hints.written.borrow_mut().insert(hint, Seq(6));
        assert!(hints.start_delivery(hint, Seq(5)));
        assert!(!hints.start_delivery(hint, Seq(6)));
        assert!(!hints.finish_delivery(hint));
        assert!(hints.start_delivery(hint, Seq(6)));
        assert!(hints.finish_delivery(hint));
    }
}
