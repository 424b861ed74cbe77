//! The repair logs of this core's partitions: numbered chunks of entries, in a FIFO tree.
//!
//! The key of a chunk is the partition u16 and its number u64, big endian. The newest entries of a
//! partition wait in memory, and a crash loses them: repair then lists more, but misses nothing.

use std::cell::RefCell;
use std::hint::black_box;
use std::ops::Range;

use coronet_lsm::{
    CompactionPolicy, Engine, Keyspace, KeyspaceOptions, Result, SyncMode, WriteBatch,
};
use coronet_ring::leaves::LeafSet;
use coronet_ring::rpc::repair_log::{LogEntry, LogPosition};
use coronet_ring::rpc::sums::LogPage;
use coronet_ring::{Cycle, KeyspaceId, PartitionId};

use crate::node::NodeEnv;

pub(in crate::node::shard::store) const REPAIR_LOG: coronet_lsm::KeyspaceId =
    coronet_lsm::KeyspaceId(6);
/// Holds the number of the next chunk.
const SLOT_CHUNKS: u8 = 0;
/// Holds one more than [`RepairLog::first_full_cycle`].
const SLOT_FULL_CYCLE: u8 = 1;
const SLOT_HAS_BEGUN: u8 = 2;
const CHUNK_BYTES: usize = 4000;
/// While the engine refuses chunks, a partition loses the entries beyond 16 KiB.
const MAX_TAIL_BYTES: usize = 16 << 10;
/// About a hundred entries, which stay in the first cache of the CPU.
const MAX_UNSORTED_BYTES: usize = 4 << 10;

/// The newest entries of all partitions. The tail of a partition is rarely in a cache of the CPU, and
/// the misses of many entries overlap.
#[derive(Default)]
struct UnsortedEntries {
    bytes: Vec<u8>,
    ends: Vec<(PartitionId, usize)>,
}

pub(in crate::node::shard) struct RepairLog<E: NodeEnv> {
    tree: Keyspace<E>,
    partitions: Range<u16>,
    /// The next chunk of each partition.
    tails: RefCell<Vec<Vec<u8>>>,
    /// Follow the tails.
    unsorted: RefCell<UnsortedEntries>,
    batch: RefCell<WriteBatch>,
}

impl<E: NodeEnv> RepairLog<E> {
    /// `None` if the engine has no log.
    pub(super) fn open(engine: &Engine<E>, partitions: Range<u16>) -> Option<Self> {
        Some(RepairLog {
            tree: engine.keyspace(REPAIR_LOG).ok()?,
            tails: RefCell::new(vec![Vec::new(); partitions.len()]),
            unsorted: RefCell::default(),
            batch: RefCell::default(),
            partitions,
        })
    }

    pub(super) async fn create_tree(engine: &Engine<E>) -> Result<()> {
        let options = KeyspaceOptions {
            memtable_percent: Some(10),
            // One chunk per block: its neighbors often belong to other partitions.
            block_bytes: Some(CHUNK_BYTES / 2),
            filter_prefix_bytes: Some(0),
            blob_threshold: Some(0),
            ..KeyspaceOptions::default()
        };
        engine.create_keyspace(REPAIR_LOG, options).await.map(drop)
    }

    pub(super) async fn limit_size(&self, max_bytes: u64) -> Result<()> {
        let policy = CompactionPolicy::fifo(None, Some(max_bytes));
        if self.tree.policy() == policy { Ok(()) } else { self.tree.set_policy(policy).await }
    }

    /// Whether rounds may compare the full sums of a partition.
    pub fn has_begun(&self, partition: PartitionId) -> bool {
        self.tree.sum(partition.0, SLOT_HAS_BEGUN) != 0
    }

    /// The cycle of collection from which a transfer may rely on the full sums of a partition.
    pub fn first_full_cycle(&self, partition: PartitionId) -> Option<Cycle> {
        self.tree.sum(partition.0, SLOT_FULL_CYCLE).checked_sub(1).map(Cycle)
    }

    pub(super) fn record_beginning(&self, partition: PartitionId) -> Result<()> {
        self.set_slot(partition, SLOT_HAS_BEGUN, 1)
    }

    pub(super) fn record_full_cycle(&self, partition: PartitionId, cycle: Cycle) -> Result<()> {
        self.set_slot(partition, SLOT_FULL_CYCLE, cycle.0 + 1)
    }

    fn set_slot(&self, partition: PartitionId, slot: u8, value: u64) -> Result<()> {
        let mut batch = WriteBatch::new();
        let delta = value.wrapping_sub(self.tree.sum(partition.0, slot));
        batch.in_keyspace(REPAIR_LOG).add(partition.0, slot, delta);
        self.tree.write(&batch, SyncMode::Buffered).map(drop)
    }

    fn index_of(&self, partition: PartitionId) -> usize {
        usize::from(partition.0.wrapping_sub(self.partitions.start))
    }

    #[inline(always)]
    pub(super) fn append(&self, partition: PartitionId, entry: &LogEntry<'_>) {
        let mut unsorted = self.unsorted.borrow_mut();
        entry.write(&mut unsorted.bytes);
        let end = unsorted.bytes.len();
        unsorted.ends.push((partition, end));
        drop(unsorted);
        // A key that is too long for the log adds no bytes.
        if end.max(entry.key.len()) >= MAX_UNSORTED_BYTES {
            self.extend_tails();
        }
    }

    /// Call before a tail is read.
    #[inline(never)]
    fn extend_tails(&self) {
        let UnsortedEntries { bytes, ends } = &mut *self.unsorted.borrow_mut();
        let tails = &mut self.tails.borrow_mut()[..];
        for (partition, _) in ends.iter() {
            // Loads that miss overlap better than stores.
            black_box(tails.get(self.index_of(*partition)).and_then(|tail| tail.last().copied()));
        }
        let mut start = 0;
        for (partition, end) in ends.drain(..) {
            let entry = &bytes[std::mem::replace(&mut start, end)..end];
            let Some(tail) = tails.get_mut(self.index_of(partition)) else { continue };
            if tail.len() + entry.len() > tail.capacity().min(CHUNK_BYTES) {
                self.write_chunk(partition, tail);
                tail.reserve(CHUNK_BYTES.saturating_sub(tail.len()));
            }
            if tail.len() < MAX_TAIL_BYTES {
                tail.extend_from_slice(entry);
            }
        }
        bytes.clear();
    }

    /// Writes the entries that wait in memory. An idle partition frees its buffer.
    pub(super) fn flush(&self, partition: PartitionId) {
        self.extend_tails();
        let tail = &mut self.tails.borrow_mut()[self.index_of(partition)];
        if tail.is_empty() { tail.shrink_to_fit() } else { self.write_chunk(partition, tail) }
    }

    #[cold]
    fn write_chunk(&self, partition: PartitionId, tail: &mut Vec<u8>) {
        if tail.is_empty() {
            return;
        }
        let batch = &mut *self.batch.borrow_mut();
        batch.clear();
        batch.in_keyspace(REPAIR_LOG);
        batch.put(&encode_chunk_key(partition, self.tree.sum(partition.0, SLOT_CHUNKS)), tail);
        batch.add(partition.0, SLOT_CHUNKS, 1);
        if self.tree.write(batch, SyncMode::Buffered).is_ok() {
            tail.clear();
        }
    }

    pub(super) fn head(&self, partition: PartitionId) -> LogPosition {
        self.extend_tails();
        let offset = self.tails.borrow()[self.index_of(partition)].len() as u32; // below 100 KiB
        LogPosition { chunk: self.tree.sum(partition.0, SLOT_CHUNKS), offset }
    }

    /// Adds the chunk at `page.next` to a page. The log ends at a dropped or damaged chunk.
    pub async fn extend_page(
        &self,
        page: &mut LogPage,
        partition: PartitionId,
        keyspace: KeyspaceId,
        leaves: LeafSet,
    ) {
        let Some(position) = page.next.take() else { return };
        let chunk = if position.chunk == self.head(partition).chunk {
            Ok(Some(self.tails.borrow()[self.index_of(partition)].clone()))
        } else {
            self.tree.get_latest(&encode_chunk_key(partition, position.chunk)).await
        };
        let Ok(Some(mut chunk)) = chunk else { return };
        page.read_bytes += chunk.len() as u64;
        page.next = position.step_back();
        chunk.truncate(position.offset as usize);
        let is_selected = |it: &LogEntry<'_>| it.keyspace == keyspace && leaves.contains(it.leaf);
        let entries: Vec<_> = LogEntry::read_all(&chunk).filter(is_selected).collect();
        entries.iter().rev().for_each(|entry| entry.write(&mut page.entries));
    }
}

fn encode_chunk_key(partition: PartitionId, chunk: u64) -> [u8; 10] {
    let mut key = [0; 10];
    key[..2].copy_from_slice(&partition.0.to_be_bytes());
    key[2..].copy_from_slice(&chunk.to_be_bytes());
    key
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn chunk_has_fixed_bytes() {
        pin_bytes("repair_log.keyspace", &REPAIR_LOG.0.to_le_bytes());
        pin_bytes("repair_log.key", &encode_chunk_key(PartitionId(1), 2));
        let entry = LogEntry { keyspace: KeyspaceId(3), leaf: 4, delta: 5, key: b"k" };
        let mut chunk = Vec::new();
        entry.write(&mut chunk);
        let chunk = pin_bytes("repair_log.value", &chunk);
        assert_eq!(LogEntry::read_all(&chunk).collect::<Vec<_>>(), [entry]);
    }
}
