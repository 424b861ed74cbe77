//! The subpartitions that a transfer or a rebuild is copying from other replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::{KeyspaceId, NodeId, PartitionId, Subpartition};

const MAX_CONCURRENT_COPIES: usize = 16;
/// Pause after a failed copy.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// One subpartition of a keyspace, to be copied from one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PartitionCopy {
    pub subpartition: Subpartition,
    pub keyspace: KeyspaceId,
    pub source: NodeId,
}

/// Runs one copy of a subpartition at a time, so that later ones fetch only what the first source
/// lacks.
#[derive(Default)]
pub(super) struct Copies {
    /// The copies that have not succeeded yet.
    remaining: BTreeMap<Subpartition, Vec<PartitionCopy>>,
    running: BTreeSet<Subpartition>,
    /// Subpartitions whose copy still runs, but whose result no longer counts.
    canceled: BTreeSet<Subpartition>,
    retry_at: Nanos,
}

impl Copies {
    /// How many more subpartitions may start copying. Those that wait for an unreachable source
    /// do not count.
    pub(super) fn count_free_slots(&self, is_reachable: impl Fn(NodeId) -> bool) -> usize {
        let runnable =
            self.remaining.values().filter_map(|copies| find_reachable_copy(copies, &is_reachable));
        MAX_CONCURRENT_COPIES.saturating_sub(runnable.count())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    pub(super) fn is_remaining(&self, copy: &PartitionCopy) -> bool {
        self.remaining.get(&copy.subpartition).is_some_and(|copies| copies.contains(copy))
    }

    pub(super) fn contains(&self, subpartition: Subpartition) -> bool {
        self.remaining.contains_key(&subpartition)
    }

    pub(super) fn contains_any_of(&self, partition: PartitionId) -> bool {
        let mut following = self.remaining.range(Subpartition::whole(partition)..);
        following.next().is_some_and(|(first, _)| first.partition == partition)
    }

    pub(super) fn insert(&mut self, subpartition: Subpartition, copies: Vec<PartitionCopy>) {
        self.remaining.insert(subpartition, copies);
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
        let room = MAX_CONCURRENT_COPIES.saturating_sub(self.running.len());
        // A canceled copy may date from before a split.
        let canceled: BTreeSet<_> = self.canceled.iter().map(|old| old.partition).collect();
        let next = next.filter(|copy| !canceled.contains(&copy.subpartition.partition));
        next.filter(|copy| self.running.insert(copy.subpartition)).take(room).collect()
    }

    pub(super) fn finish_copy(&mut self, copy: PartitionCopy, is_success: bool, now: Nanos) {
        self.running.remove(&copy.subpartition);
        if self.canceled.remove(&copy.subpartition) {
            return;
        }
        if !is_success {
            self.retry_at = now.after(RETRY_DELAY);
        } else if let Some(copies) = self.remaining.get_mut(&copy.subpartition) {
            copies.retain(|other| *other != copy);
        }
    }

    /// Removes the subpartitions whose copies have all succeeded.
    pub(super) fn take_copied(&mut self) -> Vec<Subpartition> {
        let copied = self.remaining.extract_if(.., |_, copies| copies.is_empty());
        copied.map(|(subpartition, _)| subpartition).collect()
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

    const PARTITION: Subpartition = Subpartition::whole(PartitionId(3));

    fn copy_from(source: u128) -> PartitionCopy {
        PartitionCopy {
            subpartition: PARTITION,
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
            MAX_CONCURRENT_COPIES,
            "it only waits"
        );
        assert_eq!(copies.count_free_slots(|_| true), MAX_CONCURRENT_COPIES - 1);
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

    #[test]
    fn halves_wait_for_a_canceled_copy_of_the_whole() {
        let mut copies = Copies::default();
        copies.insert(PARTITION, vec![copy_from(1)]);
        assert_eq!(copies.start_due_copies(Nanos(0), |_| true).len(), 1);
        copies.cancel_all();
        for subpartition in PARTITION.split_to(1) {
            copies.insert(subpartition, vec![PartitionCopy { subpartition, ..copy_from(1) }]);
        }
        assert!(copies.contains_any_of(PartitionId(3)) && !copies.contains_any_of(PartitionId(2)));
        assert_eq!(copies.start_due_copies(Nanos(0), |_| true), []);
        copies.finish_copy(copy_from(1), true, Nanos(0));
        assert_eq!(copies.start_due_copies(Nanos(0), |_| true).len(), 2);
    }
}
