//! Arrivals: the values that a partition has gained since a start that may have been a restore.
//!
//! A process cannot tell whether its disk was put back until it has finished two successive cycles
//! with all nodes. Until then the batch of each object notes its new dots, and the notes outlast
//! restarts. So a value on a restored disk that is no arrival precedes the restore, whatever its
//! timestamp.
//!
//! The notes are *floors*, the lowest new counter of each actor, so most writes add nothing. They
//! are sums of the engine, which are in memory and follow their partition to another core. Once a
//! restore is noticed, single dots are recorded instead: the rebuild brings old values, whose
//! floors would cover ghosts.
//!
//! Invariant: at a limit, or without notes, a value counts as an arrival.

use std::cell::Cell;
use std::ops::Range;

use coronet_lsm::{Engine, Error, Keyspace, Result, SyncMode, WriteBatch};
use coronet_ring::{Cycle, Dot, ObjectRef, PartitionId};

use super::MARKER_KEYSPACE;
use crate::node::NodeEnv;

/// Holds a cycle that the core finished before all arrivals; 0 if the partition takes no notes.
const SLOT_CYCLE: u8 = 0;
/// Holds 1 if the disk is a copy that is old enough to have ghosts.
const SLOT_RESTORED: u8 = 1;
const SLOT_RECORD_COUNT: u8 = 2;
/// Exceeds [`MAX_FLOORS`] if an actor has found no room.
const SLOT_FLOOR_COUNT: u8 = 3;
/// Actor and counter of each floor follow from here.
const SLOT_FLOORS: u8 = 4;
const MAX_FLOORS: u8 = 126;
/// Single dots per partition, of 22 bytes each; floors cover further ones.
const MAX_RECORDS: u64 = 1 << 14;
/// A core that has finished cycle `c` has no ghost of a tombstone that is collected before `c` + 3.
const MIN_CYCLES_FOR_GHOSTS: u64 = 3;

pub(in crate::node::shard) struct Arrivals<E: NodeEnv> {
    engine: Engine<E>,
    /// Has the sums.
    tree: Keyspace<E>,
    partitions: Range<u16>,
    is_recording: Cell<bool>,
    /// The latest cycle that this process has finished.
    finished: Cell<Option<Cycle>>,
}

impl<E: NodeEnv> Arrivals<E> {
    /// `partitions`: those of this core.
    pub(in crate::node::shard::store) fn new(
        engine: Engine<E>,
        tree: Keyspace<E>,
        partitions: Range<u16>,
    ) -> Self {
        let is_recording = Cell::new(partitions.clone().any(|it| tree.sum(it, SLOT_CYCLE) > 0));
        Arrivals { engine, tree, partitions, is_recording, finished: Cell::new(None) }
    }

    #[inline]
    pub fn is_recording(&self) -> bool {
        self.is_recording.get()
    }

    pub(super) fn is_restored(&self, partition: PartitionId) -> bool {
        self.tree.sum(partition.0, SLOT_RESTORED) > 0
    }

    pub(in crate::node::shard::store) fn has_restored_partition(&self) -> bool {
        self.is_recording() && self.partitions.clone().any(|it| self.is_restored(PartitionId(it)))
    }

    /// The slot with the lowest counter of the dot's actor.
    fn find_floor(&self, partition: PartitionId, dot: Dot) -> Option<u8> {
        let count = self.count_floors(partition).min(MAX_FLOORS);
        let mut slots = (0..count).rev().map(to_actor_slot);
        slots.find(|slot| self.tree.sum(partition.0, *slot) == dot.actor.0).map(|slot| slot + 1)
    }

    fn count_floors(&self, partition: PartitionId) -> u8 {
        u8::try_from(self.tree.sum(partition.0, SLOT_FLOOR_COUNT)).unwrap_or(u8::MAX)
    }

    /// Whether a dot counts as an arrival without a record of its own.
    fn is_covered(&self, partition: PartitionId, dot: Dot) -> bool {
        let floor = self.find_floor(partition, dot);
        floor.is_some_and(|slot| self.tree.sum(partition.0, slot) <= dot.counter)
            || self.count_floors(partition) > MAX_FLOORS
            || self.tree.sum(partition.0, SLOT_CYCLE) == 0
    }

    /// The values of an object that need a note if they are new.
    pub(in crate::node::shard::store) fn list_uncovered(
        &self,
        partition: PartitionId,
        object: &ObjectRef<'_>,
    ) -> Vec<Dot> {
        let dots = object.siblings().map(|sibling| sibling.dot);
        dots.filter(|dot| !self.is_covered(partition, *dot)).collect()
    }

    /// Adds the notes for uncovered dots to a batch, which must be written before the next call.
    pub(in crate::node::shard::store) fn stage_notes(
        &self,
        batch: &mut WriteBatch,
        partition: PartitionId,
        mut dots: Vec<Dot>,
    ) {
        let records = self.tree.sum(partition.0, SLOT_RECORD_COUNT) + dots.len() as u64;
        if self.is_restored(partition) && records <= MAX_RECORDS {
            batch.in_keyspace(MARKER_KEYSPACE);
            dots.iter().for_each(|dot| batch.put(&encode_record_key(partition, *dot), &[]));
            return self.stage_sum(batch, partition, SLOT_RECORD_COUNT, records);
        }
        dots.sort_unstable_by_key(|dot| (dot.actor, dot.counter));
        dots.dedup_by_key(|dot| dot.actor);
        let mut count = self.count_floors(partition);
        for dot in dots {
            if let Some(slot) = self.find_floor(partition, dot) {
                self.stage_sum(batch, partition, slot, dot.counter);
                continue;
            }
            if count < MAX_FLOORS {
                self.stage_sum(batch, partition, to_actor_slot(count), dot.actor.0);
                self.stage_sum(batch, partition, to_actor_slot(count) + 1, dot.counter);
            }
            count = count.saturating_add(1);
        }
        self.stage_sum(batch, partition, SLOT_FLOOR_COUNT, count.into());
    }

    /// Call at most once per batch and sum.
    fn stage_sum(&self, batch: &mut WriteBatch, partition: PartitionId, slot: u8, value: u64) {
        let difference = value.wrapping_sub(self.tree.sum(partition.0, slot));
        if difference != 0 {
            batch.in_keyspace(self.tree.id()).add(partition.0, slot, difference);
        }
    }

    /// The dot must be from a committed object, so that its record is committed as well.
    pub(super) async fn contains(&self, partition: PartitionId, dot: Dot) -> Result<bool> {
        if self.is_covered(partition, dot) {
            return Ok(true);
        }
        match self.engine.keyspace(MARKER_KEYSPACE)?.get(&encode_record_key(partition, dot)).await {
            Err(Error::Corruption { .. }) => Ok(true),
            record => Ok(record?.is_some()),
        }
    }

    /// Call once the partitions are incomplete. `reached`: the latest cycle in which the cluster
    /// may have collected garbage without recording its dots.
    pub fn record_restore(&self, reached: Cycle) -> Result<()> {
        let finished = self.partitions.clone().map(|it| self.tree.sum(it, SLOT_CYCLE)).max();
        let missed = reached.0.saturating_sub(finished.unwrap_or(0));
        if !self.is_recording() || missed < MIN_CYCLES_FOR_GHOSTS {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        for partition in self.partitions.clone().map(PartitionId) {
            self.stage_sum(&mut batch, partition, SLOT_RESTORED, 1);
        }
        self.write(&batch)
    }

    /// Deletes the notes after two successive cycles; one may end before the other nodes have
    /// reported theirs. `is_enabled`: the next process takes notes.
    pub fn finish_cycle(&self, cycle: Cycle, is_enabled: bool) -> Result<()> {
        let previous = self.finished.replace(Some(cycle));
        if previous.is_none_or(|previous| previous.0.saturating_add(1) != cycle.0) {
            return Ok(());
        }
        let was_enabled = self.tree.sum(self.partitions.start, SLOT_CYCLE) > 0;
        // In a steady state the first partition has the cycle for the whole core.
        let is_steady = !self.is_recording() && was_enabled == is_enabled;
        let changed = self.partitions.clone().take(if is_steady { 1 } else { usize::MAX });
        let mut batch = WriteBatch::new();
        for partition in changed.map(PartitionId) {
            self.stage_sum(&mut batch, partition, SLOT_CYCLE, if is_enabled { cycle.0 } else { 0 });
            for slot in [SLOT_RESTORED, SLOT_RECORD_COUNT, SLOT_FLOOR_COUNT] {
                self.stage_sum(&mut batch, partition, slot, 0);
            }
        }
        self.write(&batch)?;
        self.is_recording.set(false);
        Ok(())
    }

    /// The WAL makes the batch durable before any write that relies on it.
    fn write(&self, batch: &WriteBatch) -> Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        self.engine.write(batch, SyncMode::Buffered).map(drop)
    }
}

fn to_actor_slot(floor: u8) -> u8 {
    SLOT_FLOORS + 2 * floor
}

/// Ends with a keyspace that has no objects, so it differs from the keys of recorded suspects.
fn encode_record_key(partition: PartitionId, dot: Dot) -> Vec<u8> {
    let dot = [dot.actor.0, dot.counter].map(u64::to_le_bytes);
    [&partition.0.to_be_bytes(), dot.as_flattened(), &MARKER_KEYSPACE.0.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use coronet_ring::Actor;

    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn arrivals_have_fixed_bytes() {
        let floors = [0, MAX_FLOORS - 1].map(to_actor_slot);
        let slots = [SLOT_CYCLE, SLOT_RESTORED, SLOT_RECORD_COUNT, SLOT_FLOOR_COUNT];
        pin_bytes("arrival.slots", &[&slots[..], &floors].concat());
        pin_bytes("arrival.key", &encode_record_key(PartitionId(1), Dot::new(Actor(3), 4)));
    }
}
