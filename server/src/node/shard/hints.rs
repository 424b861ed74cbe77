//! Hints: which replicas missed an object that this node stores.
//!
//! A fallback replica stores an object like any replica, under its own key, and a hint in the same
//! batch. Once the target is reachable, the control core requests the hints, sends it the objects
//! and reports each response; a delivered hint is deleted (`hint_replay`). A fallback deletes the
//! object in the next cycle of garbage collection (`leftovers`).
//!
//! Hints are a keyspace of the engine, so they follow their partition when the number of cores
//! changes (`hint_format`). Their size is bounded (`hint_overflow`).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{
    Engine, KeyspaceOptions, Millis, Result, ScanOptions, ScanRange, SyncMode, WriteBatch,
};
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::{Hlc, KeyspaceId, NodeId, ObjectRef, PartitionId, Subpartition};

use super::ShardInner;
use super::expiring::ExpiringKeyspaces;
use super::hint_format::{HintLocation, HintValue, decode_hint, encode_hint_key};
use super::hint_replay::{HintReplay, NextRead};
use super::suspects::SuspectScope;
use super::write_engine_key;
use crate::node::{ControlMessage, HintDelivery, NodeEnv, PartitionHint};

pub(super) const HINTS: coronet_lsm::KeyspaceId = coronet_lsm::KeyspaceId(1);
/// Each hint in flight counts as its key and object plus 64 bytes.
const HINT_OVERHEAD_BYTES: usize = 64;
/// Hints read before other tasks of the core may run.
const HINTS_PER_YIELD: usize = 64;
/// Startup fails after quarantining damage in 16 SSTables; the next start continues with the rest.
const MAX_DAMAGED_TABLES: usize = 16;

pub(super) struct HintStore<E: NodeEnv> {
    engine: Engine<E>,
    /// Partitions that may have hints for a target. Each replay checks them.
    partitions: RefCell<BTreeMap<NodeId, BTreeSet<PartitionId>>>,
    replays: RefCell<BTreeMap<NodeId, HintReplay>>,
}

/// Hints read from the store, with their objects.
#[derive(Default)]
struct HintBatch {
    deliveries: Vec<HintDelivery>,
    bytes: usize,
    /// Key of the last hint that was read, even if it is not delivered now.
    last_key: Option<Vec<u8>>,
}

fn estimate_delivery_bytes(delivery: &HintDelivery) -> usize {
    delivery.key.len() + delivery.object.len() + HINT_OVERHEAD_BYTES
}

impl<E: NodeEnv> HintStore<E> {
    /// A store that has not loaded any hint locations.
    pub(super) fn empty(engine: Engine<E>) -> Self {
        HintStore { engine, partitions: RefCell::default(), replays: RefCell::default() }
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
    pub(super) fn mark_location(&self, location: HintLocation) {
        let mut partitions = self.partitions.borrow_mut();
        partitions.entry(location.target).or_default().insert(location.partition);
    }

    fn unmark_location(&self, location: HintLocation) {
        let mut targets = self.partitions.borrow_mut();
        let Some(partitions) = targets.get_mut(&location.target) else { return };
        partitions.remove(&location.partition);
        if partitions.is_empty() {
            targets.remove(&location.target);
        }
    }

    /// Whether no hints are left. A read unmarks its location until it has ended.
    pub(super) fn is_drained(&self) -> bool {
        self.partitions.borrow().is_empty()
            && !self.replays.borrow().values().any(HintReplay::is_reading)
    }

    /// Removes the engine keys that have a committed hint and returns the others.
    pub(super) async fn remove_hinted_keys(
        &self,
        keyspace: KeyspaceId,
        mut keys: Vec<Vec<u8>>,
    ) -> Result<Vec<Vec<u8>>> {
        let mut targets: BTreeSet<_> = self.replays.borrow().keys().copied().collect();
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

    fn has_hints_for(&self, target: NodeId) -> bool {
        self.partitions.borrow().contains_key(&target)
    }

    fn find_next_partition(
        &self,
        target: NodeId,
        after: Option<PartitionId>,
    ) -> Option<PartitionId> {
        let targets = self.partitions.borrow();
        let partitions = targets.get(&target)?;
        partitions.iter().copied().find(|partition| after.is_none_or(|after| *partition > after))
    }

    fn with_replay<R>(&self, target: NodeId, action: impl FnOnce(&mut HintReplay) -> R) -> R {
        action(self.replays.borrow_mut().entry(target).or_default())
    }

    pub(super) fn delete(&self, hint_key: &[u8]) {
        let mut batch = WriteBatch::new();
        batch.in_keyspace(HINTS);
        batch.accept_when_full();
        batch.delete(hint_key);
        // After a failure the hint is delivered again, which is harmless: merging is idempotent.
        let _ = self.engine.write(&batch, SyncMode::Buffered);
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

fn can_be_ghost(object: &[u8], stable_point: Hlc, suspects: SuspectScope) -> bool {
    ObjectRef::decode(object).is_ok_and(|object| {
        object.latest_hlc() <= stable_point
            && object.siblings().any(|sibling| suspects.contains(&sibling))
    })
}

impl<E: NodeEnv> ShardInner<E> {
    /// Starts to send the hints for a reachable target. The control core calls this again once none
    /// are on their way.
    pub(super) fn replay_hints(self: &Rc<Self>, target: NodeId) {
        if self.hints.has_hints_for(target) {
            self.hints.with_replay(target, |replay| replay.start_pass(self.env.now()));
            self.send_hints(target);
        }
    }

    /// Sends further hints to the control core if at most 512 KiB are in flight.
    fn send_hints(self: &Rc<Self>, target: NodeId) {
        let Some(next) = self.hints.with_replay(target, HintReplay::start_read) else { return };
        let shard = Rc::clone(self);
        self.env.spawn(TaskClass::Background, async move {
            let batch = match shard.read_hints(target, next).await {
                Ok(batch) => batch,
                Err(error) => {
                    shard.env.log(&format!(
                        "cannot read the hints for node {target}: {error}; retrying, their \
                         delivery is delayed; check the disk"
                    ));
                    HintBatch::default()
                }
            };
            let HintBatch { deliveries, bytes, last_key } = batch;
            shard.hints.with_replay(target, |replay| replay.finish_read(last_key, bytes));
            for delivery in deliveries {
                match delivery.object.is_empty() {
                    // The object was dropped by age or size: only its hint is left to delete.
                    true => shard.on_hint_response(delivery, true),
                    false => shard.send_to_control(ControlMessage::DeliverHint(delivery)),
                }
            }
        });
    }

    async fn read_hints(&self, target: NodeId, next: NextRead) -> Result<HintBatch> {
        let mut batch = HintBatch::default();
        let mut after = next.after;
        let mut partition = match after.as_deref().and_then(HintLocation::parse) {
            Some((location, _)) => Some(location.partition),
            None => self.hints.find_next_partition(target, None),
        };
        while let Some(current) = partition {
            let location = HintLocation { target, partition: current };
            self.read_hints_at(location, after.take(), next.max_bytes, &mut batch).await?;
            if batch.bytes >= next.max_bytes {
                return Ok(batch);
            }
            partition = self.hints.find_next_partition(target, Some(current));
        }
        batch.last_key = None;
        Ok(batch)
    }

    /// Reads the hints of one partition, starting after the key `after`.
    async fn read_hints_at(
        &self,
        location: HintLocation,
        after: Option<Vec<u8>>,
        max_bytes: usize,
        batch: &mut HintBatch,
    ) -> Result<()> {
        // Unmark before the read: a hint that commits during the read marks the location again. The
        // location stays unmarked only if the read finds no hints.
        if after.is_none() {
            self.hints.unmark_location(location);
        }
        let found = self.scan_hints(location, after, max_bytes, batch).await;
        if !matches!(found, Ok(0)) {
            self.hints.mark_location(location);
        }
        found.map(|_| ())
    }

    /// Returns the number of hints, including those that are not delivered now.
    async fn scan_hints(
        &self,
        location: HintLocation,
        after: Option<Vec<u8>>,
        max_bytes: usize,
        batch: &mut HintBatch,
    ) -> Result<usize> {
        let HintLocation { target, partition } = location;
        let mut range = ScanRange::prefix(&location.encode_key_prefix());
        if let Some(after) = after {
            range.start = [&after[..], &[0]].concat(); // the smallest greater key
        }
        let mut scan = self.hints.engine.keyspace(HINTS)?.scan(range).await?;
        let mut found = 0;
        while batch.bytes < max_bytes {
            if seeded(Bug::HintsTrickle) && batch.deliveries.len() >= 128 {
                return Ok(found + 1);
            }
            let Some((hint_key, value)) = scan.next().await? else { break };
            let Some((id, key)) = decode_hint(&hint_key, &value) else { continue };
            found += 1;
            if found % HINTS_PER_YIELD == 0 {
                self.env.coop().await;
            }
            batch.last_key = Some(hint_key.clone());
            let now = self.env.now();
            if self.hints.with_replay(target, |replay| replay.is_backed_off(&hint_key, now)) {
                continue;
            }
            if self.keyspaces.is_dropped(id) {
                self.hints.delete(&hint_key);
            }
            // A missing keyspace was dropped, or its definition has not arrived yet.
            let Some(keyspace) = self.keyspaces.get(id) else { continue };
            if key.is_empty() {
                self.send_partition_hint(PartitionHint { target, keyspace: id, partition });
                continue;
            }
            let leaf = Subpartition::of_key(partition, key);
            if self.replica_sets.borrow().is_unattended(leaf, keyspace.replication()) {
                continue; // no replica can take the object
            }
            if self.is_incomplete(partition, &keyspace) {
                continue; // the object may hold a ghost
            }
            let mut engine_key = Vec::new();
            write_engine_key(partition, key, &mut engine_key);
            let cycle = self.garbage.horizon().cycle;
            let object = match keyspace.tree.get(&engine_key).await {
                Ok(object) => object.unwrap_or_default(),
                Err(coronet_lsm::Error::Closed) => return Err(coronet_lsm::Error::Closed),
                Err(error) => {
                    self.env.log(&format!(
                        "cannot read an object that node {target} has missed: {error}; trying \
                         again later, its other hints are delivered; check the disk"
                    ));
                    self.hints
                        .with_replay(target, |replay| replay.record_refused(hint_key, 0, now));
                    continue;
                }
            };
            let core = self.me;
            let key = key.to_vec();
            let delivery =
                HintDelivery { target, core, keyspace: id, partition, key, object, cycle };
            batch.bytes += estimate_delivery_bytes(&delivery);
            batch.deliveries.push(delivery);
        }
        Ok(found)
    }

    /// The target has stored or refused the object.
    pub(super) fn on_hint_response(self: &Rc<Self>, delivery: HintDelivery, is_stored: bool) {
        let target = delivery.target;
        let bytes = estimate_delivery_bytes(&delivery);
        let mut engine_key = Vec::new();
        write_engine_key(delivery.partition, &delivery.key, &mut engine_key);
        let hint_key = encode_hint_key(target, delivery.keyspace, &engine_key);
        if is_stored {
            self.hints.with_replay(target, |replay| replay.record_stored(&hint_key, bytes));
            self.delete_delivered_hint(delivery, engine_key);
        } else {
            let now = self.env.now();
            self.hints.with_replay(target, |replay| replay.record_refused(hint_key, bytes, now));
        }
        self.send_hints(target);
    }

    /// Deletes the hints of suspects that are older than the stable point. On a restored disk they
    /// were delivered long ago, and may be ghosts.
    pub(super) async fn delete_hints_before(
        &self,
        stable_point: Hlc,
        suspects: SuspectScope,
    ) -> Result<()> {
        let mut scan = self.engine.keyspace(HINTS)?.scan(ScanRange::default()).await?;
        while let Some((hint_key, value)) = scan.next().await? {
            let Some((id, key)) = decode_hint(&hint_key, &value) else { continue };
            let Some(keyspace) = self.keyspaces.get(id) else { continue };
            let is_obsolete = match keyspace.tree.get(&[&hint_key[..2], key].concat()).await {
                Err(coronet_lsm::Error::Corruption { .. }) => true,
                stored => stored?.is_some_and(|bytes| can_be_ghost(&bytes, stable_point, suspects)),
            };
            if is_obsolete {
                drop(self.engine.keyspace(HINTS)?.delete(&hint_key)?);
            }
            self.env.coop().await;
        }
        Ok(())
    }

    /// Deletes the hint, unless the object has changed since it was sent.
    fn delete_delivered_hint(self: &Rc<Self>, delivery: HintDelivery, engine_key: Vec<u8>) {
        let Some(keyspace) = self.keyspaces.get(delivery.keyspace) else { return };
        // Under the lock of the key nothing else writes the object or its hints.
        self.update_key(&keyspace, &engine_key, move |shard, key, stored| {
            if stored.is_ok_and(|stored| stored.unwrap_or_default() == delivery.object) {
                mark(Mark::HintDelivered);
                shard.hints.delete(&encode_hint_key(delivery.target, delivery.keyspace, key));
            } else {
                mark(Mark::HintOutdated);
            }
            None
        });
    }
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
