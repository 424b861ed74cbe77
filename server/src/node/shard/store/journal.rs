//! The keys that this core has written recently, for the relays of other regions.
//!
//! The journal is in memory and begins with the first request for it. A relay that finds a gap
//! compares the partitions instead.

use std::cell::RefCell;
use std::collections::VecDeque;

use coronet_lsm::Engine;
use coronet_ring::bytes::Reader;
use coronet_ring::leaves::compute_digest;
use coronet_ring::region::message::{KeyPage, WrittenKey};
use coronet_ring::rpc::ReplicaError;
use coronet_ring::{KeyspaceId, key_hash};

use crate::node::NodeEnv;

/// About 100,000 keys of 30 bytes.
const MAX_JOURNAL_BYTES: usize = 8 << 20;
const MAX_PAGE_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Journal(RefCell<Option<RecentWrites>>);

struct RecentWrites {
    /// Distinguishes the cursors of an earlier process.
    id: u64,
    entries: VecDeque<JournalEntry>,
    bytes: usize,
    /// The number of entries that were evicted.
    first_position: u64,
    /// The writes before the first entry are readable from this sequence number on.
    gap_seq: u64,
}

struct JournalEntry {
    written: WrittenKey,
    /// The first sequence number of the write.
    seq: u64,
}

impl JournalEntry {
    fn size(&self) -> usize {
        size_of::<Self>() + self.written.key.len()
    }
}

impl Journal {
    /// Call just before the object is written.
    #[inline(always)]
    pub(super) fn record_write<E: NodeEnv>(
        &self,
        engine: &Engine<E>,
        keyspace: KeyspaceId,
        key: &[u8],
        object: &[u8],
    ) {
        if let Some(writes) = &mut *self.0.borrow_mut()
            && !object.is_empty()
        {
            let written = WrittenKey {
                keyspace,
                key: key.to_vec(),
                digest: compute_digest(key_hash(key), object, 0),
                bytes: u32::try_from(object.len()).unwrap_or(u32::MAX),
            };
            writes.push(JournalEntry { written, seq: engine.last_seq().0 + 1 });
        }
    }

    pub(super) fn is_recording(&self) -> bool {
        self.0.borrow().is_some()
    }

    pub(super) fn stop_recording(&self) {
        self.0.take();
    }

    pub(super) fn read_page<E: NodeEnv>(
        &self,
        env: &E,
        engine: &Engine<E>,
        cursor: &[u8],
    ) -> Result<KeyPage, ReplicaError> {
        let mut writes = self.0.borrow_mut();
        let writes =
            writes.get_or_insert_with(|| RecentWrites::new(env.random(), engine.last_seq().0));
        // The sequence number of a write that the engine has refused may never become visible.
        let is_idle = engine.visible_seq() >= engine.last_seq();
        writes.read_page(cursor, if is_idle { u64::MAX } else { engine.visible_seq().0 })
    }
}

impl RecentWrites {
    fn new(id: u64, gap_seq: u64) -> Self {
        RecentWrites { id, entries: VecDeque::new(), bytes: 0, first_position: 0, gap_seq }
    }

    fn push(&mut self, entry: JournalEntry) {
        self.bytes += entry.size();
        self.entries.push_back(entry);
        while self.bytes > MAX_JOURNAL_BYTES
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= oldest.size();
            self.first_position += 1;
            self.gap_seq = oldest.seq;
        }
    }

    /// The cursor advances only over readable writes, because the relay reads each key just once.
    fn read_page(&self, cursor: &[u8], visible_seq: u64) -> Result<KeyPage, ReplicaError> {
        if visible_seq < self.gap_seq {
            return Err(ReplicaError::Busy);
        }
        let readable = self.entries.partition_point(|entry| entry.seq <= visible_seq);
        let start = self.find_index(cursor);
        let mut page = KeyPage { has_gap: start.is_none(), ..KeyPage::default() };
        let mut index = start.unwrap_or(readable);
        let mut bytes = 0;
        while index < readable && bytes < MAX_PAGE_BYTES {
            bytes += self.entries[index].size();
            page.entries.push(self.entries[index].written.clone());
            index += 1;
        }
        page.has_more = index < readable;
        page.cursor = [self.id, self.first_position + index as u64].map(u64::to_le_bytes).concat();
        Ok(page)
    }

    fn find_index(&self, cursor: &[u8]) -> Option<usize> {
        let mut cursor = Reader::new(cursor);
        cursor.u64().filter(|id| *id == self.id)?;
        let index = usize::try_from(cursor.u64()?.checked_sub(self.first_position)?).ok()?;
        (index <= self.entries.len()).then_some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_entry(seq: u64, key_bytes: usize) -> JournalEntry {
        let key = vec![0; key_bytes];
        let written = WrittenKey { keyspace: KeyspaceId::DEFAULT, key, digest: seq, bytes: 0 };
        JournalEntry { written, seq }
    }

    #[test]
    fn write_is_listed_once_it_is_readable() {
        let mut writes = RecentWrites::new(7, 4);
        assert_eq!(writes.read_page(&[], 3), Err(ReplicaError::Busy));
        writes.push(build_entry(5, 1));
        let first = writes.read_page(&[], 4).unwrap();
        assert!(first.has_gap);
        assert_eq!(writes.read_page(&first.cursor, 4).unwrap().entries.len(), 0);
        assert_eq!(writes.read_page(&first.cursor, 5).unwrap().entries.len(), 1);
    }

    #[test]
    fn overflow_and_restart_cause_a_gap() {
        let mut writes = RecentWrites::new(7, 0);
        let cursor = writes.read_page(&[], 0).unwrap().cursor;
        assert!(RecentWrites::new(8, 0).read_page(&cursor, 0).unwrap().has_gap);
        writes.push(build_entry(1, MAX_JOURNAL_BYTES / 2));
        assert!(!writes.read_page(&cursor, 1).unwrap().has_gap);
        writes.push(build_entry(2, MAX_JOURNAL_BYTES / 2));
        assert!(writes.read_page(&cursor, 2).unwrap().has_gap);
    }
}
