//! *Summaries* let a caller that knows the value of a key confirm it without a read.
//!
//! Flushes and compactions compute one for each lasting value that is no blob. They take 9 bytes per
//! key and belong to one immutable SSTable, so no write invalidates them.
//! Those that were cached first go first.

use super::BlockCache;
use crate::env::Env;
use crate::table::TableInfo;
use crate::{EntryKind, EntryRef, TableUid};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Summaries take at most half of the cache, and with indexes and filters at most 70 %. Those may take
/// 3/4, so they displace summaries before each other.
const MAX_SHARE_DIVISOR: usize = 2;
const MAX_PERCENT_WITH_METADATA: usize = 70;
/// Further keys of an SSTable get no summary.
const MAX_KEYS: usize = 4 << 20;
const YIELD_ENTRIES: usize = 2 << 10;

/// Maps a key and its value to a hash that identifies the value.
pub type Summarizer = fn(&[u8], &[u8]) -> Option<u64>;

/// A hash table with linear probing and at least one empty slot.
pub(crate) struct TableSummaries {
    /// Of key and value; 0 in an empty slot.
    fingerprints: Box<[u64]>,
}

impl TableSummaries {
    /// One of the fingerprints must be 0.
    pub fn new(fingerprints: Box<[u64]>) -> Self {
        TableSummaries { fingerprints }
    }

    pub fn fingerprints(&self) -> &[u64] {
        &self.fingerprints
    }

    fn bytes(&self) -> usize {
        size_of_val(&*self.fingerprints)
    }
}

#[derive(Default)]
pub(super) struct Summaries {
    /// Each with the number of its insertion.
    tables: BTreeMap<TableUid, (u64, TableSummaries)>,
    insertions: u64,
    pub(super) bytes: usize,
    has_been_full: bool,
}

fn compute_fingerprint(key: &[u8], value_hash: u64) -> u64 {
    xxh3_64_with_seed(key, value_hash).max(1)
}

/// The slot with this fingerprint, or the empty one for it.
fn locate(slots: &[u64], fingerprint: u64) -> usize {
    let mut at = ((u128::from(fingerprint) * slots.len() as u128) >> 64) as usize;
    while slots[at] != fingerprint && slots[at] != 0 {
        at = if at + 1 == slots.len() { 0 } else { at + 1 };
    }
    at
}

const fn count_slots(keys: usize) -> usize {
    keys + keys / 8 + 1
}

/// Collects the summaries of one SSTable.
pub(crate) struct SummaryBuilder {
    summarize: Summarizer,
    fingerprints: Vec<u64>,
    last_key: Vec<u8>,
}

impl SummaryBuilder {
    pub fn new(summarize: Summarizer) -> Self {
        SummaryBuilder { summarize, fingerprints: Vec::new(), last_key: Vec::new() }
    }

    /// Keys ascend, and the newest version of each comes first. Entries that come again are ignored.
    pub fn add(&mut self, entry: &EntryRef<'_>) {
        if self.fingerprints.len() == MAX_KEYS || entry.key <= &*self.last_key {
            return;
        }
        entry.key.clone_into(&mut self.last_key);
        if entry.kind == EntryKind::Put
            && let Some(value_hash) = (self.summarize)(entry.key, entry.value)
        {
            self.fingerprints.push(compute_fingerprint(entry.key, value_hash));
        }
    }

    pub async fn finish(self, env: &impl Env) -> TableSummaries {
        let mut fingerprints = vec![0; count_slots(self.fingerprints.len())];
        for entries in self.fingerprints.chunks(YIELD_ENTRIES) {
            for &fingerprint in entries {
                let at = locate(&fingerprints, fingerprint);
                fingerprints[at] = fingerprint;
            }
            env.coop().await;
        }
        TableSummaries { fingerprints: fingerprints.into() }
    }
}

impl BlockCache {
    fn max_summary_bytes(&self) -> usize {
        let metadata = self.reserved.get() - self.summaries.borrow().bytes;
        let together = self.total / 100 * MAX_PERCENT_WITH_METADATA;
        together.saturating_sub(metadata).min(self.total / MAX_SHARE_DIVISOR)
    }

    /// Bytes that further summaries can take without displacing others.
    pub(crate) fn free_summary_bytes(&self) -> usize {
        self.max_summary_bytes().saturating_sub(self.summaries.borrow().bytes)
    }

    /// Whether the summaries of a table are not cached, and would fit without displacing others.
    pub(crate) fn can_add_summaries(&self, table: &TableInfo) -> bool {
        let keys = table.entries.saturating_sub(table.deletes).min(MAX_KEYS as u64) as usize;
        self.estimate_summaries(table.uid).is_none()
            && count_slots(keys) * size_of::<u64>() <= self.free_summary_bytes()
    }

    /// Whether summaries have ever been dropped for lack of room.
    pub(crate) fn has_displaced_summaries(&self) -> bool {
        self.summaries.borrow().has_been_full
    }

    /// The table must be open; closing it frees the summaries.
    pub(crate) fn insert_summaries(&self, table: TableUid, new: TableSummaries) {
        self.remove_summaries(table);
        let bytes = new.bytes();
        let Some(others) = self.max_summary_bytes().checked_sub(bytes) else { return };
        while self.drop_oldest_summaries(others) {}
        self.reserve(bytes);
        let summaries = &mut *self.summaries.borrow_mut();
        summaries.bytes += bytes;
        summaries.insertions += 1;
        summaries.tables.insert(table, (summaries.insertions, new));
    }

    /// False if all fit into `max_bytes`.
    fn drop_oldest_summaries(&self, max_bytes: usize) -> bool {
        let oldest =
            Some(self.summaries.borrow()).filter(|all| all.bytes > max_bytes).and_then(|all| {
                all.tables.iter().min_by_key(|(_, (insertion, _))| *insertion).map(|(uid, _)| *uid)
            });
        self.summaries.borrow_mut().has_been_full |= oldest.is_some();
        oldest.inspect(|table| self.remove_summaries(*table)).is_some()
    }

    pub(crate) fn remove_summaries(&self, table: TableUid) {
        let Some((_, removed)) = self.summaries.borrow_mut().tables.remove(&table) else { return };
        self.summaries.borrow_mut().bytes -= removed.bytes();
        self.release(removed.bytes(), 0);
    }

    /// Call after a read from disk. Frees those of one table, if they are too many.
    pub(crate) fn trim_summaries(&self) {
        self.drop_oldest_summaries(self.max_summary_bytes());
    }

    /// About how many keys have a summary; `None` if those of the table are not cached.
    pub(crate) fn estimate_summaries(&self, table: TableUid) -> Option<u64> {
        let slots = self.summaries.borrow().tables.get(&table)?.1.fingerprints.len() as u64;
        Some(slots - 1 - (slots - 1) / 9)
    }

    pub(crate) fn has_summary(&self, table: TableUid, key: &[u8], value_hash: u64) -> bool {
        self.summaries.borrow().tables.get(&table).is_some_and(
            |(_, TableSummaries { fingerprints })| {
                fingerprints[locate(fingerprints, compute_fingerprint(key, value_hash))] != 0
            },
        )
    }
}
