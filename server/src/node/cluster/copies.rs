//! The partitions that a transfer or a rebuild is copying from other replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::{KeyspaceId, NodeId, PartitionId};

const MAX_CONCURRENT_PARTITIONS: usize = 16;
/// Pause after a failed copy.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// One partition of a keyspace, to be copied from one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PartitionCopy {
    pub partition: PartitionId,
    pub keyspace: KeyspaceId,
    pub source: NodeId,
}

/// Runs one copy of a partition at a time, so that later ones fetch only what the first source
/// lacks.
#[derive(Default)]
pub(super) struct Copies {
    /// The copies that have not succeeded yet.
    remaining: BTreeMap<PartitionId, Vec<PartitionCopy>>,
    running: BTreeSet<PartitionId>,
    /// Partitions whose copy still runs, but whose result no longer counts.
    canceled: BTreeSet<PartitionId>,
    retry_at: Nanos,
}

impl Copies {
    /// How many more partitions may start copying. Partitions that wait for an unreachable source
    /// do not count.
    pub(super) fn count_free_slots(&self, is_reachable: impl Fn(NodeId) -> bool) -> usize {
        let runnable =
            self.remaining.values().filter_map(|copies| find_reachable_copy(copies, &is_reachable));
        MAX_CONCURRENT_PARTITIONS.saturating_sub(runnable.count())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    pub(super) fn is_remaining(&self, copy: &PartitionCopy) -> bool {
        self.remaining.get(&copy.partition).is_some_and(|copies| copies.contains(copy))
    }

    pub(super) fn contains(&self, partition: PartitionId) -> bool {
        self.remaining.contains_key(&partition)
    }

    pub(super) fn insert(&mut self, partition: PartitionId, copies: Vec<PartitionCopy>) {
        self.remaining.insert(partition, copies);
    }

    pub(super) fn cancel_all(&mut self) {
        self.remaining.clear();
        self.canceled.clone_from(&self.running);
    }

    /// The copies that the caller must start now. Copies from an unreachable source wait.
    pub(super) fn start_due_copies(
        &mut self,
        now: Nanos,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> Vec<PartitionCopy> {
        if now < self.retry_at {
            return Vec::new();
        }
        let next =
            self.remaining.values().filter_map(|copies| find_reachable_copy(copies, &is_reachable));
        let room = MAX_CONCURRENT_PARTITIONS.saturating_sub(self.running.len());
        next.filter(|copy| self.running.insert(copy.partition)).take(room).collect()
    }

    pub(super) fn finish_copy(&mut self, copy: PartitionCopy, is_success: bool, now: Nanos) {
        self.running.remove(&copy.partition);
        if self.canceled.remove(&copy.partition) {
            return;
        }
        if !is_success {
            self.retry_at = now.after(RETRY_DELAY);
        } else if let Some(copies) = self.remaining.get_mut(&copy.partition) {
            copies.retain(|other| *other != copy);
        }
    }

    /// Removes the partitions whose copies have all succeeded.
    pub(super) fn take_copied(&mut self) -> Vec<PartitionId> {
        let copied = self.remaining.extract_if(.., |_, copies| copies.is_empty());
        copied.map(|(partition, _)| partition).collect()
    }
}

fn find_reachable_copy(
    copies: &[PartitionCopy],
    is_reachable: &impl Fn(NodeId) -> bool,
) -> Option<PartitionCopy> {
    copies.iter().copied().find(|copy| is_reachable(copy.source))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION: PartitionId = PartitionId(3);

    fn copy_from(source: u128) -> PartitionCopy {
        PartitionCopy {
            partition: PARTITION,
            keyspace: KeyspaceId::DEFAULT,
            source: NodeId(source),
        }
    }

    #[test]
    fn partition_is_copied_once_every_source_has_succeeded() {
        let mut copies = Copies::default();
        copies.insert(PARTITION, vec![copy_from(1), copy_from(2)]);
        assert_eq!(copies.start_due_copies(Nanos(0), |node| node == NodeId(2)), [copy_from(2)]);
        assert_eq!(copies.start_due_copies(Nanos(0), |_| true), [], "one at a time");
        copies.finish_copy(copy_from(2), true, Nanos(0));
        assert_eq!(
            copies.count_free_slots(|node| node == NodeId(2)),
            MAX_CONCURRENT_PARTITIONS,
            "it only waits"
        );
        assert_eq!(copies.count_free_slots(|_| true), MAX_CONCURRENT_PARTITIONS - 1);
        assert_eq!(copies.start_due_copies(Nanos(0), |_| true), [copy_from(1)]);
        copies.finish_copy(copy_from(1), false, Nanos(0));
        assert_eq!(copies.take_copied(), []);
        assert_eq!(copies.start_due_copies(Nanos(0), |_| true), []);
        let later = Nanos(0).after(RETRY_DELAY);
        assert_eq!(copies.start_due_copies(later, |_| true), [copy_from(1)]);
        copies.finish_copy(copy_from(1), true, later);
        assert_eq!(copies.take_copied(), [PARTITION]);
    }

    #[test]
    fn copy_of_a_canceled_plan_does_not_count_for_the_next() {
        let mut copies = Copies::default();
        copies.insert(PARTITION, vec![copy_from(1)]);
        copies.start_due_copies(Nanos(0), |_| true);
        copies.cancel_all();
        copies.insert(PARTITION, vec![copy_from(1)]);
        copies.finish_copy(copy_from(1), true, Nanos(0));
        assert_eq!(copies.take_copied(), []);
        assert_eq!(copies.start_due_copies(Nanos(0), |_| true), [copy_from(1)]);
    }
}
