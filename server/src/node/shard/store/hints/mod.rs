//! Hints: which replicas missed an object that this node stores.
//!
//! A fallback replica stores an object like any replica, under its own key, and a hint in the same
//! batch. Once the target is reachable, the control core requests the hints, sends it the objects
//! and reports each response; a delivered hint is deleted (`maintenance::handoff`). A fallback
//! deletes the object in the next cycle of garbage collection (`maintenance::cleanup`).
//!
//! Hints are a keyspace of the engine, so they follow their partition when the number of cores
//! changes (`format`). Their size is bounded (`counts`, `overflow`).

mod counts;
mod format;
mod overflow;

pub(super) use counts::HintCounts;
pub(super) use format::HintValue;
pub(in crate::node::shard) use format::{HintLocation, decode_hint, encode_hint_key};

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use coronet_lsm::{
    Engine, KeyspaceOptions, Millis, Result, Scan, ScanOptions, ScanRange, SyncMode, WriteBatch,
};
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::{KeyspaceId, NodeId, PartitionId};

use super::expiring::ExpiringKeyspaces;
use crate::node::NodeEnv;
use overflow::PartitionHints;

pub(super) const HINTS: coronet_lsm::KeyspaceId = coronet_lsm::KeyspaceId(1);
/// Startup fails after quarantining damage in 16 SSTables; the next start continues with the rest.
const MAX_DAMAGED_TABLES: usize = 16;

pub(in crate::node::shard) struct HintStore<E: NodeEnv> {
    engine: Engine<E>,
    /// Partitions that may have hints for a target. Each replay checks them.
    partitions: RefCell<BTreeMap<NodeId, BTreeSet<PartitionId>>>,
    partition_hints: PartitionHints,
}

impl<E: NodeEnv> HintStore<E> {
    /// A store that has not loaded any hint locations.
    fn empty(engine: Engine<E>) -> Self {
        HintStore {
            engine,
            partitions: RefCell::default(),
            partition_hints: PartitionHints::default(),
        }
    }

    /// Creates the keyspace if needed and finds the partitions with hints, and the markers of
    /// `expiring`.
    pub(super) async fn open(engine: Engine<E>, expiring: &ExpiringKeyspaces) -> Result<Self> {
        let hints = HintStore::empty(engine);
        let exists = hints.engine.keyspaces().await.iter().any(|(id, _)| *id == HINTS);
        if !exists {
            let options =
                KeyspaceOptions { memtable_percent: Some(25), ..KeyspaceOptions::default() };
            hints.engine.create_keyspace(HINTS, options).await?;
            return Ok(hints);
        }
        if seeded(Bug::HintsLostAtStart) {
            return Ok(hints);
        }
        for _ in 0..MAX_DAMAGED_TABLES {
            let Err(error) = hints.load_locations(expiring).await else { return Ok(hints) };
            hints.engine.quarantine_damage(error).await?;
        }
        hints.load_locations(expiring).await?;
        Ok(hints)
    }

    async fn load_locations(&self, expiring: &ExpiringKeyspaces) -> Result<()> {
        let all = ScanOptions { include_quarantined: true, ..ScanOptions::default() };
        let mut scan = self.engine.keyspace(HINTS)?.scan(all).await?;
        while let Some((key, _)) = scan.next().await? {
            let Some((location, _)) = HintLocation::parse(&key) else {
                expiring.load_marker(&key);
                continue;
            };
            mark(Mark::HintsFound);
            self.mark_location(location);
            // One hint is enough: skip the others of this location.
            let mut next = location.encode_key_prefix();
            if !increment_bytes(&mut next) {
                break;
            }
            scan.seek(&next).await?;
        }
        Ok(())
    }

    /// Adds a hint to the batch that stores the object; both expire together. The caller
    /// [marks](Self::mark_location) the location again after the commit.
    pub(super) fn put(
        &self,
        batch: &mut WriteBatch,
        key: &[u8],
        value: HintValue,
        expiry: Option<Millis>,
    ) -> Option<HintLocation> {
        if seeded(Bug::HintNotStored) {
            return None;
        }
        mark(Mark::HintStored);
        batch.in_keyspace(HINTS);
        match expiry {
            Some(at) => batch.put_until(key, &value.encode(), at),
            None => batch.put(key, &value.encode()),
        }
        let (location, _) = HintLocation::parse(key)?;
        self.mark_location(location);
        Some(location)
    }

    /// Makes the next replay check this location. A replay between write and commit does not see
    /// the hint and unmarks the location, so it has to be marked again after the commit.
    pub fn mark_location(&self, location: HintLocation) {
        let mut partitions = self.partitions.borrow_mut();
        partitions.entry(location.target).or_default().insert(location.partition);
    }

    pub fn unmark_location(&self, location: HintLocation) {
        let mut targets = self.partitions.borrow_mut();
        let Some(partitions) = targets.get_mut(&location.target) else { return };
        partitions.remove(&location.partition);
        if partitions.is_empty() {
            targets.remove(&location.target);
        }
    }

    /// Removes the engine keys that have a committed hint and returns the others. Checks `targets`
    /// and all targets with a marked location.
    pub async fn remove_hinted_keys(
        &self,
        mut targets: BTreeSet<NodeId>,
        keyspace: KeyspaceId,
        mut keys: Vec<Vec<u8>>,
    ) -> Result<Vec<Vec<u8>>> {
        targets.extend(self.partitions.borrow().keys());
        let tree = self.engine.keyspace(HINTS)?;
        for target in targets {
            let hints: Vec<_> =
                keys.iter().map(|key| encode_hint_key(target, keyspace, key)).collect();
            let mut found = tree.multi_get(&hints).await?.into_iter();
            keys.retain(|_| found.next().flatten().is_none());
        }
        Ok(keys)
    }

    pub fn has_hints_for(&self, target: NodeId) -> bool {
        self.partitions.borrow().contains_key(&target)
    }

    pub fn find_next_partition(
        &self,
        target: NodeId,
        after: Option<PartitionId>,
    ) -> Option<PartitionId> {
        let targets = self.partitions.borrow();
        let partitions = targets.get(&target)?;
        partitions.iter().copied().find(|partition| after.is_none_or(|after| *partition > after))
    }

    pub fn delete(&self, hint_key: &[u8]) {
        let mut batch = WriteBatch::new();
        batch.in_keyspace(HINTS);
        batch.accept_when_full();
        batch.delete(hint_key);
        // After a failure the hint is delivered again, which is harmless: merging is idempotent.
        let _ = self.engine.write(&batch, SyncMode::Buffered);
    }

    /// Whether no location is marked.
    pub fn is_empty(&self) -> bool {
        self.partitions.borrow().is_empty()
    }

    pub async fn scan(&self, range: ScanRange) -> Result<Scan<E>> {
        self.engine.keyspace(HINTS)?.scan(range).await
    }

    pub fn partition_hints(&self) -> &PartitionHints {
        &self.partition_hints
    }
}

/// Adds 1 to a big-endian number; returns `false` on overflow.
fn increment_bytes(bytes: &mut [u8]) -> bool {
    for byte in bytes.iter_mut().rev() {
        *byte = byte.wrapping_add(1);
        if *byte != 0 {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incrementing_a_full_byte_carries_or_reports_overflow() {
        let mut bytes = [1, 0xFF];
        assert!(increment_bytes(&mut bytes) && bytes == [2, 0]);
        assert!(!increment_bytes(&mut [0xFF, 0xFF]));
    }
}
