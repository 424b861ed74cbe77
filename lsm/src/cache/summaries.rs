//! *Summaries* let a writer that knows the value of a key confirm it without a read.
//!
//! While they are requested, flushes and compactions compute one for each lasting value that is no
//! blob. They take 20 bytes per key, exist only in memory, and belong to one immutable SSTable, so
//! no write invalidates them. Those of the oldest SSTable go first.

use super::BlockCache;
use crate::env::{Env, Nanos};
use crate::{EntryKind, EntryRef, TableUid};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Summaries take at most 1/4 of the cache, and with indexes and filters at most 1/2.
const MAX_SHARE_DIVISOR: usize = 4;
const MAX_RESERVED_DIVISOR: usize = 2;
const YIELD_ENTRIES: usize = 4 << 10;

/// Maps a key and its value to a hash that identifies the value, and a number to remember of it.
pub type Summarizer = fn(&[u8], &[u8]) -> Option<(u64, u64)>;

/// A fingerprint of key and value, 0 in an empty slot, and the number.
type Slot = [u64; 2];

/// A hash table with linear probing and at least one empty slot.
struct TableSummaries {
    slots: Box<[Slot]>,
    serial: u64,
}

#[derive(Default)]
pub(super) struct Summaries {
    tables: BTreeMap<TableUid, TableSummaries>,
    last_serial: u64,
    bytes: usize,
    needed_until: Nanos,
}

fn compute_fingerprint(key: &[u8], value_hash: u64) -> u64 {
    xxh3_64_with_seed(key, value_hash).max(1)
}

/// The slot with this fingerprint, or the empty one for it.
fn locate(slots: &[Slot], fingerprint: u64) -> usize {
    let mut at = ((u128::from(fingerprint) * slots.len() as u128) >> 64) as usize;
    while slots[at][0] != fingerprint && slots[at][0] != 0 {
        at = if at + 1 == slots.len() { 0 } else { at + 1 };
    }
    at
}

const fn count_slots(entries: usize) -> usize {
    entries + entries / 4 + 1
}

/// Collects the summaries of one new SSTable.
pub(crate) struct SummaryBuilder {
    summarize: Summarizer,
    max_slots: usize,
    entries: Vec<Slot>,
    last_key: Vec<u8>,
}

impl SummaryBuilder {
    pub fn new(summarize: Summarizer, cache: &BlockCache) -> Self {
        let max_slots = cache.max_summary_bytes() / size_of::<Slot>();
        SummaryBuilder { summarize, max_slots, entries: Vec::new(), last_key: Vec::new() }
    }

    /// The newest version of a key comes first.
    pub fn add(&mut self, entry: &EntryRef<'_>) {
        if count_slots(self.entries.len() + 1) > self.max_slots || self.last_key == entry.key {
            return;
        }
        entry.key.clone_into(&mut self.last_key);
        if entry.kind == EntryKind::Put
            && let Some((value_hash, number)) = (self.summarize)(entry.key, entry.value)
        {
            self.entries.push([compute_fingerprint(entry.key, value_hash), number]);
        }
    }

    /// The table must be open; closing it frees the summaries.
    pub async fn finish(self, env: &impl Env, cache: &BlockCache, table: TableUid) {
        if self.entries.is_empty() {
            return;
        }
        let mut slots = vec![[0; 2]; count_slots(self.entries.len())];
        for entries in self.entries.chunks(YIELD_ENTRIES) {
            for entry in entries {
                let at = locate(&slots, entry[0]);
                slots[at] = *entry;
            }
            env.coop().await;
        }
        cache.insert_summaries(table, slots.into());
    }
}

impl BlockCache {
    fn max_summary_bytes(&self) -> usize {
        let metadata = self.reserved.get() - self.summaries.borrow().bytes;
        let room = (self.total / MAX_RESERVED_DIVISOR).saturating_sub(metadata);
        room.min(self.total / MAX_SHARE_DIVISOR)
    }

    fn insert_summaries(&self, table: TableUid, slots: Box<[Slot]>) {
        let bytes = size_of_val(&*slots);
        let Some(others) = self.max_summary_bytes().checked_sub(bytes) else { return };
        while self.drop_oldest_summaries(others) {}
        self.reserve(bytes);
        let summaries = &mut *self.summaries.borrow_mut();
        summaries.bytes += bytes;
        summaries.last_serial += 1;
        summaries.tables.insert(table, TableSummaries { slots, serial: summaries.last_serial });
    }

    /// False if all fit into `max_bytes`.
    fn drop_oldest_summaries(&self, max_bytes: usize) -> bool {
        let oldest =
            Some(self.summaries.borrow()).filter(|all| all.bytes > max_bytes).and_then(|all| {
                all.tables.iter().min_by_key(|(_, table)| table.serial).map(|(uid, _)| *uid)
            });
        oldest.inspect(|table| self.remove_summaries(*table)).is_some()
    }

    pub(crate) fn remove_summaries(&self, table: TableUid) {
        let Some(removed) = self.summaries.borrow_mut().tables.remove(&table) else { return };
        let bytes = size_of_val(&*removed.slots);
        self.summaries.borrow_mut().bytes -= bytes;
        self.release(bytes, 0);
    }

    pub(crate) fn retain_summaries(&self, until: Nanos) {
        self.summaries.borrow_mut().needed_until = until;
    }

    /// Call after a read from disk. Frees those of one table, if they are unneeded or too many.
    pub(crate) fn trim_summaries(&self, now: Nanos) {
        let is_needed = now < self.summaries.borrow().needed_until;
        self.drop_oldest_summaries(if is_needed { self.max_summary_bytes() } else { 0 });
    }

    pub(crate) fn find_summary(&self, table: TableUid, key: &[u8], value_hash: u64) -> Option<u64> {
        let summaries = self.summaries.borrow();
        let slots = &summaries.tables.get(&table)?.slots;
        let [fingerprint, number] = slots[locate(slots, compute_fingerprint(key, value_hash))];
        (fingerprint != 0).then_some(number)
    }
}
