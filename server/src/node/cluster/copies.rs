//! The partitions that a transfer or a rebuild is copying from other replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::anti_entropy::leaves::LeafSet;
use coronet_ring::anti_entropy::session::Pull;
use coronet_ring::{KeyspaceId, NodeId, PartitionId, Subpartition};

const MAX_CONCURRENT_PARTITIONS: usize = 16;
/// Pause after a failed copy.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// One subpartition of a keyspace, to be copied from one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PartitionCopy {
    pub subpartition: Subpartition,
    pub keyspace: KeyspaceId,
    pub source: NodeId,
}

impl PartitionCopy {
    fn has_source_of(&self, other: &PartitionCopy) -> bool {
        self.source == other.source && self.keyspace == other.keyspace
    }
}

/// Copies of one partition and source that share a session, because their keys share blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CopyBatch {
    pub partition: PartitionId,
    pub leaves: LeafSet,
    pub keyspace: KeyspaceId,
    pub source: NodeId,
    pub pull: Pull,
}

impl CopyBatch {
    /// Joins `first` with those `copies` that have its source and its kind of pull.
    pub(super) fn gather(
        first: PartitionCopy,
        copies: &[PartitionCopy],
        choose_pull: impl Fn(PartitionCopy) -> Pull,
    ) -> Self {
        let PartitionCopy { subpartition, keyspace, source } = first;
        let pull = choose_pull(first);
        let alike =
            copies.iter().filter(|it| it.has_source_of(&first) && choose_pull(**it) == pull);
        let leaves = alike.fold(subpartition.leaves(), |all, it| all | it.subpartition.leaves());
        CopyBatch { partition: subpartition.partition, leaves, keyspace, source, pull }
    }

    pub(super) fn contains(&self, copy: &PartitionCopy) -> bool {
        self.source == copy.source
            && self.keyspace == copy.keyspace
            && self.leaves.contains_all(copy.subpartition.leaves())
    }
}

/// Runs one batch of a partition at a time, so that later ones fetch only what the first source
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

    /// The batches that the caller must start now. Copies from an unreachable source wait.
    /// `choose_pull` also gets the remaining copies of the partition.
    pub(super) fn start_due_copies(
        &mut self,
        now: Nanos,
        is_reachable: impl Fn(NodeId) -> bool,
        choose_pull: impl Fn(PartitionCopy, &[PartitionCopy]) -> Pull,
    ) -> Vec<CopyBatch> {
        let mut due = Vec::new();
        for (partition, copies) in &self.remaining {
            if now < self.retry_at || self.running.len() >= MAX_CONCURRENT_PARTITIONS {
                break;
            }
            if let Some(first) = find_reachable_copy(copies, &is_reachable)
                && self.running.insert(*partition)
            {
                due.push(CopyBatch::gather(first, copies, |copy| choose_pull(copy, copies)));
            }
        }
        due
    }

    pub(super) fn finish_batch(&mut self, batch: CopyBatch, is_success: bool, now: Nanos) {
        self.running.remove(&batch.partition);
        if self.canceled.remove(&batch.partition) {
            return;
        }
        if !is_success {
            self.retry_at = now.after(RETRY_DELAY);
        } else if let Some(copies) = self.remaining.get_mut(&batch.partition) {
            copies.retain(|copy| !batch.contains(copy));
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
            subpartition: Subpartition::whole(PARTITION),
            keyspace: KeyspaceId::DEFAULT,
            source: NodeId(source),
        }
    }

    fn transfer(_: PartitionCopy, _: &[PartitionCopy]) -> Pull {
        Pull::Transfer
    }

    fn batch_from(source: u128) -> CopyBatch {
        CopyBatch::gather(copy_from(source), &[], |_| Pull::Transfer)
    }

    #[test]
    fn subpartitions_with_the_same_source_and_pull_share_a_session() {
        let quarters: Vec<_> = Subpartition::whole(PARTITION).split_to(2).collect();
        let plan = quarters.iter().zip([1, 2, 1, 1]);
        let plan =
            plan.map(|(&subpartition, source)| PartitionCopy { subpartition, ..copy_from(source) });
        let mut copies = Copies::default();
        copies.insert(PARTITION, plan.collect());
        let choose_pull = |copy: PartitionCopy, _: &[PartitionCopy]| {
            if copy.subpartition == quarters[3] { Pull::TakeOver } else { Pull::Rebuild }
        };
        let mut sessions = Vec::new();
        while let [batch] = copies.start_due_copies(Nanos(0), |_| true, choose_pull)[..] {
            sessions.push((batch.source.0, batch.leaves));
            copies.finish_batch(batch, true, Nanos(0));
        }
        let leaves = |at: usize| quarters[at].leaves();
        assert_eq!(sessions, [(1, leaves(0) | leaves(2)), (2, leaves(1)), (1, leaves(3))]);
        assert_eq!(copies.take_copied(), [PARTITION]);
    }

    #[test]
    fn partition_is_copied_once_every_source_has_succeeded() {
        let mut copies = Copies::default();
        copies.insert(PARTITION, vec![copy_from(1), copy_from(2)]);
        assert_eq!(
            copies.start_due_copies(Nanos(0), |node| node == NodeId(2), transfer),
            [batch_from(2)]
        );
        assert_eq!(copies.start_due_copies(Nanos(0), |_| true, transfer), [], "one at a time");
        copies.finish_batch(batch_from(2), true, Nanos(0));
        assert_eq!(
            copies.count_free_slots(|node| node == NodeId(2)),
            MAX_CONCURRENT_PARTITIONS,
            "it only waits"
        );
        assert_eq!(copies.count_free_slots(|_| true), MAX_CONCURRENT_PARTITIONS - 1);
        assert_eq!(copies.start_due_copies(Nanos(0), |_| true, transfer), [batch_from(1)]);
        copies.finish_batch(batch_from(1), false, Nanos(0));
        assert_eq!(copies.take_copied(), []);
        assert_eq!(copies.start_due_copies(Nanos(0), |_| true, transfer), []);
        let later = Nanos(0).after(RETRY_DELAY);
        assert_eq!(copies.start_due_copies(later, |_| true, transfer), [batch_from(1)]);
        copies.finish_batch(batch_from(1), true, later);
        assert_eq!(copies.take_copied(), [PARTITION]);
    }

    #[test]
    fn copy_of_a_canceled_plan_does_not_count_for_the_next() {
        let mut copies = Copies::default();
        copies.insert(PARTITION, vec![copy_from(1)]);
        copies.start_due_copies(Nanos(0), |_| true, transfer);
        copies.cancel_all();
        copies.insert(PARTITION, vec![copy_from(1)]);
        copies.finish_batch(batch_from(1), true, Nanos(0));
        assert_eq!(copies.take_copied(), []);
        assert_eq!(copies.start_due_copies(Nanos(0), |_| true, transfer), [batch_from(1)]);
    }
}
