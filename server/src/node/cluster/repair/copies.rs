//! The partitions that a transfer or a rebuild is copying from other replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::anti_entropy::session::{Pull, SourceTrust};
use coronet_ring::leaves::LeafSet;
use coronet_ring::{Hlc, KeyspaceId, NodeId, PartitionId, PartitionMap, Subpartition};

const MAX_CONCURRENT_PARTITIONS: usize = 16;
/// Each has an SSTable open, for which level 0 must have room. Otherwise its objects go through the
/// memtable, whose flush overlaps the other SSTables and makes compaction rewrite them.
const MAX_INGESTIONS_PER_CORE: usize = 4;
/// Pause after a failed copy.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// One subpartition of a keyspace, to be copied from one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PartitionCopy {
    pub subpartition: Subpartition,
    pub keyspace: KeyspaceId,
    pub source: NodeId,
    /// This node is no replica. It only looks for ghosts in its fallback copies, for which one
    /// source is enough.
    pub is_fallback: bool,
}

impl PartitionCopy {
    pub(super) fn new(subpartition: Subpartition, keyspace: KeyspaceId, source: NodeId) -> Self {
        PartitionCopy { subpartition, keyspace, source, is_fallback: false }
    }

    fn has_source_of(&self, other: &PartitionCopy) -> bool {
        self.source == other.source
            && self.keyspace == other.keyspace
            && self.is_fallback == other.is_fallback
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
    pub is_fallback: bool,
}

impl CopyBatch {
    /// Joins `first` with those `copies` that have its source and its kind of pull.
    pub(super) fn gather(
        first: PartitionCopy,
        copies: &[PartitionCopy],
        choose_pull: impl Fn(PartitionCopy) -> Pull,
    ) -> Self {
        let PartitionCopy { subpartition, keyspace, source, is_fallback } = first;
        let pull = choose_pull(first);
        let alike =
            copies.iter().filter(|it| it.has_source_of(&first) && choose_pull(**it) == pull);
        let leaves = alike.fold(subpartition.leaves(), |all, it| all | it.subpartition.leaves());
        CopyBatch { partition: subpartition.partition, leaves, keyspace, source, pull, is_fallback }
    }

    /// Whether the session only looks for fallback copies on this node.
    pub(super) fn is_local(&self) -> bool {
        self.is_fallback && self.pull == Pull::Rebuild
    }

    fn has_tried(&self, copy: &PartitionCopy) -> bool {
        self.contains(copy) && self.source == copy.source
    }

    pub(super) fn contains(&self, copy: &PartitionCopy) -> bool {
        (self.source == copy.source || self.is_fallback)
            && self.keyspace == copy.keyspace
            && self.leaves.contains_all(copy.subpartition.leaves())
    }
}

/// What the sessions of a partition have shown about its sources.
#[derive(Default)]
struct Sources {
    incomplete: BTreeSet<NodeId>,
    /// The leaves that were copied from a complete source.
    supplied: BTreeMap<KeyspaceId, LeafSet>,
    /// The leaves that were copied from any source.
    copied: BTreeMap<KeyspaceId, LeafSet>,
    failures: u64,
}

/// Runs one batch of a partition at a time, so that later ones fetch only what the first source
/// lacks.
#[derive(Default)]
pub(super) struct Copies {
    /// The copies that have not succeeded yet.
    remaining: BTreeMap<PartitionId, Vec<PartitionCopy>>,
    sources: BTreeMap<PartitionId, Sources>,
    running: BTreeSet<PartitionId>,
    /// Partitions whose copy still runs, but whose result no longer counts.
    canceled: BTreeSet<PartitionId>,
    retry_at: Nanos,
    /// The data cores, if the copies fill whole partitions.
    ingesting_cores: Option<PartitionMap>,
}

impl Copies {
    pub(super) fn with_ingestions(partition_map: PartitionMap) -> Self {
        Copies { ingesting_cores: Some(partition_map), ..Copies::default() }
    }

    fn has_room_on_core_of(&self, partition: PartitionId) -> bool {
        self.ingesting_cores.is_none_or(|map| {
            let running =
                self.running.iter().filter(|it| map.core_of(**it) == map.core_of(partition));
            running.count() < MAX_INGESTIONS_PER_CORE
        })
    }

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
        self.sources.insert(partition, Sources::default());
    }

    pub(super) fn cancel_all(&mut self) {
        self.remaining.clear();
        self.sources.clear();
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
        let mut waiting = Vec::from_iter(&self.remaining);
        // Partitions that keep failing must not hold all places of their core.
        waiting.sort_by_key(|(partition, _)| self.sources.get(partition).map(|it| it.failures));
        for (partition, copies) in waiting {
            if now < self.retry_at || self.running.len() >= MAX_CONCURRENT_PARTITIONS {
                break;
            }
            if let Some(first) = find_reachable_copy(copies, &is_reachable)
                && self.has_room_on_core_of(*partition)
                && self.running.insert(*partition)
            {
                due.push(CopyBatch::gather(first, copies, |copy| choose_pull(copy, copies)));
            }
        }
        due
    }

    /// A complete source goes first, so that no ghost passes between incomplete replicas.
    pub(super) fn choose_trust(&self, batch: CopyBatch, stable_point: Hlc) -> SourceTrust {
        let sources = self.sources.get(&batch.partition);
        let supplied = sources.and_then(|sources| sources.supplied.get(&batch.keyspace));
        if supplied.is_some_and(|leaves| leaves.contains_all(batch.leaves)) {
            SourceTrust::After(stable_point)
        } else if self.can_have_complete_source(batch) {
            SourceTrust::None
        } else {
            SourceTrust::Full
        }
    }

    /// Whether another source has supplied these leaves, so that little is left to fetch.
    pub(super) fn has_copied_before(&self, batch: CopyBatch) -> bool {
        let copied =
            self.sources.get(&batch.partition).and_then(|it| it.copied.get(&batch.keyspace));
        !batch.is_fallback && copied.is_some_and(|leaves| leaves.contains_all(batch.leaves))
    }

    /// False for the kinds of pull that drop no ghosts.
    fn can_have_complete_source(&self, batch: CopyBatch) -> bool {
        let Some(sources) = self.sources.get(&batch.partition) else { return false };
        let mut copies = self.remaining.get(&batch.partition).into_iter().flatten();
        matches!(batch.pull, Pull::TakeOver | Pull::Return { .. })
            && copies.any(|copy| {
                !sources.incomplete.contains(&copy.source)
                    && batch.contains(&PartitionCopy { source: batch.source, ..*copy })
            })
    }

    /// Ends a batch that has failed because its source is incomplete; the other sources go first.
    pub(super) fn defer_batch(&mut self, batch: CopyBatch, now: Nanos) {
        let retry_at = self.retry_at;
        self.finish_batch(batch, false, now);
        let Some(sources) = self.sources.get_mut(&batch.partition) else { return };
        if sources.incomplete.insert(batch.source) {
            self.retry_at = retry_at;
        }
        if let Some(copies) = self.remaining.get_mut(&batch.partition) {
            copies.sort_by_key(|copy| sources.incomplete.contains(&copy.source));
        }
    }

    /// Ends a local batch that has found fallback copies.
    pub(super) fn require_other_source(&mut self, batch: CopyBatch) {
        self.running.remove(&batch.partition);
        if !self.canceled.remove(&batch.partition)
            && let Some(copies) = self.remaining.get_mut(&batch.partition)
        {
            copies.retain(|copy| !batch.has_tried(copy));
        }
    }

    pub(super) fn finish_batch(&mut self, batch: CopyBatch, is_success: bool, now: Nanos) {
        self.running.remove(&batch.partition);
        if self.canceled.remove(&batch.partition) {
            return;
        }
        if is_success
            && self.can_have_complete_source(batch)
            && let Some(sources) = self.sources.get_mut(&batch.partition)
        {
            let supplied = sources.supplied.entry(batch.keyspace).or_default();
            *supplied = *supplied | batch.leaves;
        }
        if !is_success {
            self.retry_at = now.after(RETRY_DELAY);
            self.sources.entry(batch.partition).and_modify(|sources| sources.failures += 1);
        } else if let Some(sources) = self.sources.get_mut(&batch.partition) {
            let copied = sources.copied.entry(batch.keyspace).or_default();
            *copied = *copied | batch.leaves;
        }
        let Some(copies) = self.remaining.get_mut(&batch.partition) else { return };
        if is_success {
            copies.retain(|copy| !batch.contains(copy));
        } else if batch.is_fallback {
            copies.sort_by_key(|copy| batch.has_tried(copy));
        }
    }

    /// Removes the partitions whose copies have all succeeded.
    pub(super) fn take_copied(&mut self) -> Vec<PartitionId> {
        let copied = self.remaining.extract_if(.., |_, copies| copies.is_empty());
        let copied: Vec<_> = copied.map(|(partition, _)| partition).collect();
        for partition in &copied {
            self.sources.remove(partition);
        }
        copied
    }
}

/// Up to `count` partitions, those of all data cores in turn: neighbors share a core.
pub(super) fn pick_spread(
    partitions: impl Iterator<Item = PartitionId>,
    count: usize,
) -> Vec<PartitionId> {
    let mut picked: Vec<_> = partitions.take_while(|_| count > 0).collect();
    if picked.len() > count {
        picked.select_nth_unstable_by_key(count, |partition| partition.0.reverse_bits());
    }
    picked.truncate(count);
    picked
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
        PartitionCopy::new(Subpartition::whole(PARTITION), KeyspaceId::DEFAULT, NodeId(source))
    }

    fn transfer(_: PartitionCopy, _: &[PartitionCopy]) -> Pull {
        Pull::Transfer
    }

    fn batch_from(source: u128) -> CopyBatch {
        CopyBatch::gather(copy_from(source), &[], |_| Pull::Transfer)
    }

    #[test]
    fn first_partitions_belong_to_all_data_cores() {
        for cores in [2, 6, 12, 16] {
            let map = PartitionMap::new(1024, cores).unwrap();
            let picked = pick_spread((0..1024).map(PartitionId), MAX_CONCURRENT_PARTITIONS);
            let used: BTreeSet<_> =
                picked.iter().map(|partition| map.core_of(*partition)).collect();
            assert_eq!(used.len(), usize::from(cores));
        }
    }

    #[test]
    fn data_core_fills_four_partitions_at_a_time() {
        for (cores, expected) in [(1, 4), (2, 8), (4, 16)] {
            let mut copies = Copies::with_ingestions(PartitionMap::new(16, cores).unwrap());
            for partition in (0..16).map(PartitionId) {
                let subpartition = Subpartition::whole(partition);
                copies.insert(partition, vec![PartitionCopy { subpartition, ..copy_from(1) }]);
            }
            let started = copies.start_due_copies(Nanos(0), |_| true, transfer);
            assert_eq!(started.len(), expected);
            copies.finish_batch(started[0], true, Nanos(0));
            let next = copies.start_due_copies(Nanos(0), |_| true, transfer);
            assert_eq!(next.len(), usize::from(expected < 16));
        }
    }

    #[test]
    fn failing_partitions_make_room_for_others() {
        let mut copies = Copies::with_ingestions(PartitionMap::new(16, 1).unwrap());
        for partition in (0..16).map(PartitionId) {
            let subpartition = Subpartition::whole(partition);
            copies.insert(partition, vec![PartitionCopy { subpartition, ..copy_from(1) }]);
        }
        let mut tried = BTreeSet::new();
        for now in (0..4).map(|round| Nanos(0).after(RETRY_DELAY * round)) {
            for batch in copies.start_due_copies(now, |_| true, transfer) {
                tried.insert(batch.partition);
                copies.finish_batch(batch, false, now);
            }
        }
        assert_eq!(tried.len(), 16);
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
    fn incomplete_source_is_trusted_only_if_all_are_incomplete() {
        for (is_second_complete, trust) in
            [(true, SourceTrust::After(Hlc(7))), (false, SourceTrust::Full)]
        {
            let mut copies = Copies::default();
            copies.insert(PARTITION, vec![copy_from(1), copy_from(2)]);
            for source in [1, 2] {
                let batch = copies.start_due_copies(Nanos(0), |_| true, |_, _| Pull::TakeOver)[0];
                assert_eq!(batch.source, NodeId(source));
                assert_eq!(copies.choose_trust(batch, Hlc(7)), SourceTrust::None);
                match source == 2 && is_second_complete {
                    true => copies.finish_batch(batch, true, Nanos(0)),
                    false => copies.defer_batch(batch, Nanos(0)),
                }
            }
            let last = CopyBatch { pull: Pull::TakeOver, ..batch_from(1) };
            assert_eq!(copies.choose_trust(last, Hlc(7)), trust);
        }
    }

    #[test]
    fn fallback_tries_its_sources_in_turn_until_one_succeeds() {
        let mut copies = Copies::default();
        let plan = [0, 1, 2].map(|source| PartitionCopy { is_fallback: true, ..copy_from(source) });
        copies.insert(PARTITION, plan.to_vec());
        let choose_pull = |copy: PartitionCopy, _: &[PartitionCopy]| {
            if copy.source == NodeId(0) { Pull::Rebuild } else { Pull::TakeOver }
        };
        let mut now = Nanos(0);
        let local = copies.start_due_copies(now, |_| true, choose_pull)[0];
        copies.finish_batch(local, false, now);
        now = now.after(RETRY_DELAY);
        assert_eq!(copies.start_due_copies(now, |node| node == NodeId(0), choose_pull), [local]);
        copies.require_other_source(local);
        for (source, is_success) in [(1, false), (2, false), (1, true)] {
            let batch = copies.start_due_copies(now, |_| true, choose_pull)[0];
            assert_eq!(batch.source, NodeId(source));
            copies.finish_batch(batch, is_success, now);
            now = now.after(RETRY_DELAY);
        }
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
