//! Replaces quarantined keys by the copies of the other replicas.
//!
//! The order makes every step safe against a crash: the partitions become incomplete, the core
//! takes a new incarnation and records the suspects, the engine drops the damaged blocks, and the
//! control core rebuilds the partitions.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use coronet_lsm::{Engine, Error, Result, ScanOptions, ScanRange, SyncMode, WriteBatch};
use coronet_probe::{Mark, mark};
use coronet_ring::causality::garbage::has_garbage;
use coronet_ring::{ObjectRef, PartitionId};
use coronet_text::format_count;

use super::dots::Dots;
use super::garbage::{CANDIDATES, GarbageIndex, ObjectStamp};
use super::hints::HINTS;
use super::incomplete::{IncompletePartitions, Marker, SuspectScope, record_suspects};
use super::keyspaces::{Keyspaces, OpenKeyspace};
use super::reader::TreeReader;
use super::registers::REGISTERS;
use super::sums::{Ledger, REPAIR_LOG};
use crate::node::NodeEnv;
use crate::node::shard::context::Context;
use crate::node::shard::engine_key::to_partition;

pub(in crate::node::shard) struct Quarantine<E: NodeEnv> {
    context: Rc<Context<E>>,
    engine: Engine<E>,
    keyspaces: Rc<Keyspaces<E>>,
    incomplete: Rc<IncompletePartitions<E>>,
    garbage: Rc<GarbageIndex<E>>,
    dots: Rc<Dots<E>>,
    ledger: Rc<Ledger<E>>,
}

/// Nodes have written it at cluster version 1, and its blocks can still be damaged.
const UNUSED_ACTORS: coronet_lsm::KeyspaceId = coronet_lsm::KeyspaceId(4);

impl<E: NodeEnv> Quarantine<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        engine: &Engine<E>,
        keyspaces: &Rc<Keyspaces<E>>,
        incomplete: &Rc<IncompletePartitions<E>>,
        garbage: &Rc<GarbageIndex<E>>,
        dots: &Rc<Dots<E>>,
        ledger: &Rc<Ledger<E>>,
    ) -> Self {
        Quarantine {
            context: Rc::clone(context),
            engine: engine.clone(),
            keyspaces: Rc::clone(keyspaces),
            incomplete: Rc::clone(incomplete),
            garbage: Rc::clone(garbage),
            dots: Rc::clone(dots),
            ledger: Rc::clone(ledger),
        }
    }

    pub fn has_damage(&self) -> bool {
        if !self.engine.has_quarantine() {
            return false;
        }
        self.keyspaces.all().iter().any(|keyspace| keyspace.tree.has_damage())
            || !self.find_damaged_indexes().is_empty()
    }

    fn find_damaged_indexes(&self) -> Vec<TreeReader<E>> {
        let trees = [HINTS, CANDIDATES, UNUSED_ACTORS, REGISTERS, REPAIR_LOG]
            .into_iter()
            .filter_map(|id| self.engine.keyspace(id).ok());
        let feeds = self.keyspaces.all().into_iter().filter_map(|keyspace| keyspace.feed.clone());
        let feeds = feeds.map(|feed| feed.tree.clone());
        trees.map(TreeReader::new).chain(feeds).filter(TreeReader::has_damage).collect()
    }

    /// Lifts the quarantine of each range whose partitions are all selected.
    pub async fn drop_damaged_keys(
        &self,
        is_selected: impl Fn(&OpenKeyspace<E>, PartitionId) -> bool,
    ) -> Result<()> {
        for keyspace in self.keyspaces.all() {
            let mut ranges = keyspace.tree.quarantined_ranges(usize::MAX);
            ranges.retain(|range| {
                self.list_own_partitions(range).all(|partition| is_selected(&keyspace, partition))
            });
            if !ranges.is_empty() {
                let dropped = self.drop_ranges(&keyspace, ranges).await;
                // Even a failed drop may have left partitions incomplete.
                self.incomplete.request_rebuild(&self.context);
                dropped?;
            }
        }
        for tree in self.find_damaged_indexes() {
            for range in tree.quarantined_ranges(usize::MAX) {
                // Anti-entropy compensates for lost hints, but not for lost candidates.
                for partition in
                    self.list_own_partitions(&range).filter(|_| tree.id() == CANDIDATES)
                {
                    self.reindex_partition(partition).await?;
                }
                if tree.id() == REGISTERS {
                    self.drop_registers(&tree, range).await?;
                } else {
                    tree.writable().accept_loss(range).await?;
                }
            }
        }
        Ok(())
    }

    /// No key is lost, but the replica must not vote until it has the registers of the others.
    async fn drop_registers(&self, tree: &TreeReader<E>, range: ScanRange) -> Result<()> {
        let partitions: Vec<_> = self.list_own_partitions(&range).collect();
        let marker = Marker::for_ranges(Vec::new());
        let dropped = async {
            self.incomplete.insert(partitions.into_iter(), &marker).await?;
            tree.writable().accept_loss(range).await
        };
        let dropped = dropped.await;
        self.incomplete.request_rebuild(&self.context);
        dropped
    }

    async fn drop_ranges(&self, keyspace: &OpenKeyspace<E>, ranges: Vec<ScanRange>) -> Result<()> {
        let partitions: BTreeSet<_> =
            ranges.iter().flat_map(|range| self.list_own_partitions(range)).collect();
        self.garbage.record_disturbance();
        let is_placed = self.context.topology().is_some();
        // Without other copies, no rebuild looks for ghosts.
        let has_records = is_placed
            && partitions.iter().any(|partition| {
                self.context.replica_sets().has_other_copies(*partition, keyspace.replication())
            });
        let marker = match is_placed {
            true => Marker::for_ranges(ranges.clone()),
            false => Marker::for_partition(SuspectScope::All),
        };
        partitions.iter().try_for_each(|it| self.ledger.scramble_sums(keyspace, *it))?;
        self.incomplete.insert(partitions.iter().copied(), &marker).await?;
        // Other nodes and clients may know dots of the lost writes.
        self.dots.renew_incarnation();
        for range in ranges {
            match has_records {
                true => self.uncover_suspects(keyspace, range).await?,
                false => keyspace.tree.writable().accept_loss(range).await?,
            }
        }
        mark(Mark::DamageDropped);
        self.context.env().log(&format!(
            "dropped the damaged keys of {} of keyspace {}; other replicas restore the \
             keys that they have; check the disk",
            format_count(partitions.len(), "partition"),
            keyspace.name
        ));
        Ok(())
    }

    /// Records the suspects of a range and lifts its quarantine.
    async fn uncover_suspects(&self, keyspace: &OpenKeyspace<E>, range: ScanRange) -> Result<()> {
        let tree = keyspace.tree.writable();
        // Damage that is found meanwhile hides further values, which are suspects as well.
        loop {
            let generation = tree.quarantine_generation();
            let recorded =
                record_suspects(self.context.env(), &self.engine, keyspace, range.clone()).await;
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
        find_touched_partitions(range, &self.context.own_partitions()).map(PartitionId)
    }

    /// Records the garbage of a partition again, because some of its candidates are damaged.
    async fn reindex_partition(&self, partition: PartitionId) -> Result<()> {
        for keyspace in self.keyspaces.all() {
            let range = ScanRange::prefix(&partition.0.to_be_bytes());
            let options =
                ScanOptions { range, include_quarantined: true, ..ScanOptions::default() };
            let mut scan = keyspace.tree.scan(options).await?;
            while let Some((key, bytes)) = scan.entry() {
                if let Some(object) = ObjectRef::decode(bytes).ok().filter(has_garbage) {
                    let mut batch = WriteBatch::new();
                    let stamp = ObjectStamp::new(&object);
                    self.garbage.record_candidate(&mut batch, keyspace.id, key, stamp);
                    drop(self.engine.write(&batch, SyncMode::Buffered)?);
                }
                self.context.env().coop().await;
                scan.advance().await?;
            }
        }
        self.garbage.commit(partition, SyncMode::Durable).await
    }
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
