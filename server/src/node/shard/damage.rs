//! Replaces quarantined keys by the copies of the other replicas.
//!
//! The order makes every step safe against a crash: the partitions become incomplete, the core
//! takes a new incarnation and records the suspects, the engine drops the damaged blocks, and the
//! control core rebuilds the partitions.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{Error, Keyspace, Result, ScanRange};
use coronet_probe::{Mark, mark};
use coronet_ring::upgrade::ClusterVersion;
use coronet_ring::{PartitionId, Subpartition};

use super::actors::ACTORS;
use super::garbage::{CANDIDATES, reindex_partition};
use super::hints::HINTS;
use super::incomplete::Marker;
use super::keyspaces::OpenKeyspace;
use super::suspects::{SuspectScope, record_suspects};
use super::{ShardInner, to_partition};
use crate::node::NodeEnv;

/// Pause between two repairs. Each costs an incarnation, and a failing disk damages many blocks.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

impl<E: NodeEnv> ShardInner<E> {
    /// Starts to repair the quarantined ranges that other replicas can restore now.
    pub(super) fn repair_damage(self: &Rc<Self>) {
        if self.is_repairing_damage.get() || self.is_draining.get() || self.keyspaces.is_applying()
        {
            return;
        }
        if !self.keyspaces.all().iter().any(|keyspace| has_damage(&keyspace.tree))
            && self.find_damaged_indexes().is_empty()
        {
            return;
        }
        self.is_repairing_damage.set(true);
        let shard = Rc::clone(self);
        self.env.spawn(TaskClass::Background, async move {
            if let Err(error) = shard.drop_damaged_keys(Self::can_restore).await {
                shard.env.log(&format!(
                    "cannot repair damaged keys: {error}; retrying in 10 s; check the disk"
                ));
            }
            shard.env.sleep(REPAIR_INTERVAL).await;
            shard.is_repairing_damage.set(false);
        });
    }

    fn find_damaged_indexes(&self) -> Vec<Keyspace<E>> {
        let trees =
            [HINTS, CANDIDATES, ACTORS].into_iter().filter_map(|id| self.engine.keyspace(id).ok());
        let feeds = self.keyspaces.all().into_iter().filter_map(|keyspace| keyspace.feed.clone());
        trees.chain(feeds.map(|feed| feed.tree.clone())).filter(has_damage).collect()
    }

    /// A rebuild needs all other replicas. Without them the quarantine stays: it costs a few keys,
    /// not the partition.
    fn can_restore(&self, keyspace: &OpenKeyspace<E>, partition: PartitionId) -> bool {
        let sets = self.replica_sets.borrow();
        let replication = keyspace.replication();
        let mut rebuilt: Vec<_> = sets.split_partition(partition).collect();
        rebuilt.retain(|subpartition| sets.is_write_target(sets.me(), *subpartition, replication));
        if rebuilt.is_empty() {
            rebuilt.push(Subpartition::whole(partition)); // the damaged keys are fallback copies
        }
        rebuilt.into_iter().all(|subpartition| {
            let set = sets.get(subpartition, replication);
            set.replicas.len() > 1 && set.replicas.iter().all(|replica| replica.alive)
        })
    }

    /// Lifts the quarantine of each range whose partitions are all selected.
    pub(super) async fn drop_damaged_keys(
        &self,
        is_selected: impl Fn(&Self, &OpenKeyspace<E>, PartitionId) -> bool,
    ) -> Result<()> {
        for keyspace in self.keyspaces.all() {
            let mut ranges = keyspace.tree.quarantined_ranges(usize::MAX);
            ranges.retain(|range| {
                self.list_own_partitions(range)
                    .all(|partition| is_selected(self, &keyspace, partition))
            });
            if !ranges.is_empty() {
                let dropped = self.drop_ranges(&keyspace, ranges).await;
                // Even a failed drop may have left partitions incomplete.
                self.request_rebuild();
                dropped?;
            }
        }
        for tree in self.find_damaged_indexes() {
            for range in tree.quarantined_ranges(usize::MAX) {
                // Anti-entropy compensates for lost hints, but not for lost candidates.
                for partition in
                    self.list_own_partitions(&range).filter(|_| tree.id() == CANDIDATES)
                {
                    reindex_partition(self, partition).await?;
                }
                tree.accept_loss(range).await?;
            }
        }
        Ok(())
    }

    async fn drop_ranges(&self, keyspace: &OpenKeyspace<E>, ranges: Vec<ScanRange>) -> Result<()> {
        let partitions: BTreeSet<_> =
            ranges.iter().flat_map(|range| self.list_own_partitions(range)).collect();
        self.garbage.record_disturbance();
        let version = self.cluster_version();
        // Without other copies, no rebuild looks for ghosts.
        let has_records = version > ClusterVersion::FIRST
            && partitions.iter().any(|partition| {
                self.replica_sets.borrow().has_other_copies(*partition, keyspace.replication())
            });
        let marker = match version > ClusterVersion::FIRST {
            true => Marker::for_ranges(ranges.clone()),
            false => Marker::for_partition(SuspectScope::All),
        };
        self.incomplete.insert(partitions.iter().copied(), &marker, version).await?;
        // Other nodes and clients may know dots of the lost writes.
        self.renew_incarnation();
        for range in ranges {
            match has_records {
                true => self.uncover_suspects(keyspace, range).await?,
                false => keyspace.tree.accept_loss(range).await?,
            }
        }
        mark(Mark::DamageDropped);
        self.env.log(&format!(
            "dropped the damaged keys of {} partitions of keyspace {}; other replicas restore the \
             keys that they have; check the disk",
            partitions.len(),
            keyspace.id
        ));
        Ok(())
    }

    /// Records the suspects of a range and lifts its quarantine.
    async fn uncover_suspects(&self, keyspace: &OpenKeyspace<E>, range: ScanRange) -> Result<()> {
        let tree = &keyspace.tree;
        // Damage that is found meanwhile hides further values, which are suspects as well.
        loop {
            let generation = tree.quarantine_generation();
            let recorded = record_suspects(&self.env, &self.engine, keyspace, range.clone()).await;
            if let Err(error @ Error::Corruption { .. }) = &recorded {
                self.engine.quarantine_damage(error.clone()).await?;
            }
            if tree.quarantine_generation() == generation {
                recorded?;
                if tree.accept_known_loss(range.clone(), generation).await? {
                    return Ok(());
                }
            }
        }
    }

    fn list_own_partitions(&self, range: &ScanRange) -> impl Iterator<Item = PartitionId> + use<E> {
        find_touched_partitions(range, &self.own_partitions()).map(PartitionId)
    }
}

pub(super) fn has_damage<E: NodeEnv>(tree: &Keyspace<E>) -> bool {
    !tree.quarantined_ranges(1).is_empty()
}

/// The partitions of `own` that a range of engine keys touches.
fn find_touched_partitions(range: &ScanRange, own: &Range<u16>) -> Range<u16> {
    let end = range.end.as_deref().map_or(own.end, |end| to_partition(end).0.saturating_add(1));
    to_partition(&range.start).0.max(own.start)..end.min(own.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_touches_the_partitions_between_its_ends() {
        let range = |start: &[u8], end: Option<&[u8]>| ScanRange {
            start: start.to_vec(),
            end: end.map(<[u8]>::to_vec),
        };
        let touched = |range| find_touched_partitions(&range, &(4..8));
        assert_eq!(touched(range(&[0, 5, 9], Some(&[0, 6, 1]))), 5..7);
        assert_eq!(touched(range(&[], None)), 4..8);
        assert!(touched(range(&[0, 9], Some(&[0, 10]))).is_empty());
    }
}
