//! Row cache: the newest versions of hot keys. A hit reads neither memtables nor SSTables.
//!
//! A row is admitted when its key is read for the second time within a short period, so that
//! one-time reads evict nothing. Only a reader that has found no newer version inserts it, and
//! every write of the key removes it.
//!
//! Rows are appended to chunks; the oldest chunk is evicted as a whole, after its recently used
//! rows were copied to the newest one. The index is set-associative with one cache line per set, so
//! a lookup touches one line; in a full set a new row replaces an unused one.

use super::row_arena::{EvictedChunk, Row, RowArena, RowPtr};
use crate::prefetch::prefetch;
use crate::{EntryKind, EntryRef};
use std::cell::Cell;

/// Eight entries fill one cache line.
const ENTRIES_PER_SET: usize = 8;
/// Cache budget per index set, bytes.
const BUDGET_PER_SET: usize = 4 << 10;
/// The first candidate clears the index of a cache of 64 MiB, and each further one a page.
const FIRST_CLEARED_SETS: usize = 16 << 10;
const NEXT_CLEARED_SETS: usize = 64;
/// A row takes at most 1/4 of a chunk.
const MAX_ROW_DIVISOR: usize = 4;
/// In a full cache about one in 4 candidates is admitted: if more keys are hot than fit, copying
/// rows must not cost more than it saves.
const ADMIT_ONE_IN: u32 = 4;
/// Used rows of an evicted chunk fill the newest one up to 3/4; the rest is for new rows.
const MAX_SURVIVOR_QUARTERS: usize = 3;

/// Bit of an index entry: the row was used since it was inserted or copied.
const USED_BIT: u64 = 1 << 63;
/// Bits of an index entry that hold the row's address plus 1.
const ADDRESS_MASK: u64 = (1 << 40) - 1;
/// Lowest bit of the hash tag in an index entry, which extends to [`USED_BIT`].
const TAG_SHIFT: u32 = 40;

/// Separates the rows of keyspaces. A keyspace changes it to invalidate its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RowNamespace(pub u32);

/// Entries `used | tag | address + 1`; zero is empty.
#[derive(Debug, Default)]
#[repr(align(64))]
struct IndexSet([Cell<u64>; ENTRIES_PER_SET]);

#[derive(Debug)]
pub(crate) struct RowCache {
    /// Grows with the first candidates, and has no entries until it is complete.
    sets: Vec<IndexSet>,
    /// Admission filter, indexed by hash: 16 other bits of the hash that was read last.
    recent_reads: Vec<u16>,
    arena: RowArena,
    /// Candidates rejected since the last chunk was opened.
    rejected: u32,
    /// Number of sets; zero if the budget is too small for rows.
    set_count: usize,
}

#[inline]
fn hash_row(namespace: RowNamespace, hash: u64) -> u64 {
    hash ^ u64::from(namespace.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[inline]
fn extract_tag(hash: u64) -> u64 {
    (hash >> TAG_SHIFT) & ((1 << (63 - TAG_SHIFT)) - 1)
}

impl RowCache {
    /// `budget` is the size of the whole cache, in bytes.
    pub fn new(budget: usize) -> Self {
        let arena = RowArena::new(budget);
        let set_count = match arena.chunk_bytes() {
            0 => 0,
            _ => (budget / BUDGET_PER_SET).next_power_of_two(),
        };
        RowCache { sets: Vec::new(), recent_reads: Vec::new(), arena, rejected: 0, set_count }
    }

    /// Memory of rows and index.
    pub fn bytes(&self) -> usize {
        self.arena.bytes() + self.sets.len() * size_of::<IndexSet>() + self.recent_reads.len() * 2
    }

    /// `hash` is the [`crate::key_hash`] of the key.
    #[inline]
    pub fn get(&self, namespace: RowNamespace, key: &[u8], hash: u64) -> Option<EntryRef<'_>> {
        let hash = hash_row(namespace, hash);
        let entry = self.find_entry(hash, |row| row.is_for(namespace, key))?;
        if entry.get() & USED_BIT == 0 {
            entry.set(entry.get() | USED_BIT);
        }
        let row = self.arena.row(decode_row_ptr(entry.get()));
        Some(EntryRef { key: row.key, seq: row.seq, kind: row.kind, value: row.value })
    }

    /// The index entry of the row with this hash for which `is_match` holds.
    #[inline]
    fn find_entry(&self, hash: u64, is_match: impl Fn(&Row<'_>) -> bool) -> Option<&Cell<u64>> {
        let set = &self.sets[self.select_set(hash)?];
        let tag = extract_tag(hash);
        set.0.iter().find(|entry| {
            let entry = entry.get();
            has_tag(entry, tag) && is_match(&self.arena.row(decode_row_ptr(entry)))
        })
    }

    #[inline]
    fn select_set(&self, hash: u64) -> Option<usize> {
        Some(hash as usize & self.sets.len().checked_sub(1)?)
    }

    /// First step of a prefetch for [`RowCache::get`]: the index set.
    #[inline]
    pub fn prefetch_index(&self, namespace: RowNamespace, hash: u64) {
        if let Some(set) = self.select_set(hash_row(namespace, hash)) {
            prefetch(&self.sets[set]);
        }
    }

    /// Second step of a prefetch: the start of the row with the key's tag, and its address
    /// translation. Returns whether there is such a row.
    #[inline]
    pub fn prefetch_head(&self, namespace: RowNamespace, hash: u64) -> bool {
        let found = self.find_by_tag(namespace, hash);
        found.into_iter().for_each(|entry| self.arena.prefetch_head(decode_row_ptr(entry)));
        found.is_some()
    }

    /// Third step of a prefetch: the rest of the row with the key's tag.
    pub fn prefetch_row(&self, namespace: RowNamespace, hash: u64) {
        if let Some(entry) = self.find_by_tag(namespace, hash) {
            self.arena.prefetch(decode_row_ptr(entry));
        }
    }

    /// The first index entry whose tag matches the key's hash.
    #[inline]
    fn find_by_tag(&self, namespace: RowNamespace, hash: u64) -> Option<u64> {
        let hash = hash_row(namespace, hash);
        let tag = extract_tag(hash);
        let mut entries = self.sets[self.select_set(hash)?].0.iter().map(Cell::get);
        entries.find(|entry| has_tag(*entry, tag))
    }

    /// Removes the row of a key that is being written.
    #[inline]
    pub fn remove(&mut self, namespace: RowNamespace, key: &[u8], hash: u64) {
        if let Some(entry) =
            self.find_entry(hash_row(namespace, hash), |row| row.is_for(namespace, key))
        {
            entry.set(0);
        }
    }

    /// Records a read that missed the cache. Returns whether its key was read recently, so that the
    /// caller should [`RowCache::insert`] it.
    pub fn try_admit(&mut self, namespace: RowNamespace, hash: u64, entry: &EntryRef<'_>) -> bool {
        let bytes = Row::compute_bytes(entry.key.len(), entry.value.len());
        if entry.kind == EntryKind::Delete
            || self.set_count == 0
            || bytes > self.arena.chunk_bytes() / MAX_ROW_DIVISOR
        {
            return false;
        }
        if self.sets.len() < self.set_count && !self.extend_index() {
            return false;
        }
        let hash = hash_row(namespace, hash);
        // Bits that are mostly outside both the set number and the tag.
        let fingerprint = (hash >> 24) as u16 | 1;
        let last = self.recent_reads.len() - 1;
        let recent_read = &mut self.recent_reads[hash as usize & last];
        let was_read = *recent_read == fingerprint;
        *recent_read = fingerprint;
        was_read
    }

    /// Clears the next part of the index, and returns whether it is complete. Clearing that of a
    /// cache of gigabytes at once would stop the core for 100 ms or more.
    #[cold]
    fn extend_index(&mut self) -> bool {
        let missing = self.set_count - self.sets.len();
        self.sets.reserve_exact(missing);
        self.recent_reads.reserve_exact(missing * ENTRIES_PER_SET);
        let step = if self.sets.is_empty() { FIRST_CLEARED_SETS } else { NEXT_CLEARED_SETS };
        self.sets.resize_with(self.sets.len() + step.min(missing), IndexSet::default);
        self.recent_reads.resize(self.sets.len() * ENTRIES_PER_SET, 0);
        step >= missing
    }

    /// Inserts the newest version of a key. Evicts the oldest rows beyond `max_bytes`.
    pub fn insert(
        &mut self,
        namespace: RowNamespace,
        hash: u64,
        entry: &EntryRef<'_>,
        max_bytes: usize,
    ) {
        let row = Row {
            hash: hash_row(namespace, hash),
            namespace,
            seq: entry.seq,
            kind: entry.kind,
            key: entry.key,
            value: entry.value,
        };
        if !self.arena.has_room(row.bytes()) && !self.open_chunk(max_bytes) {
            return;
        }
        let ptr = self.arena.push(&row);
        self.add_to_index(row.hash, ptr);
    }

    /// Opens a chunk, after evicting the oldest if necessary. Returns false if there is no room, or
    /// if too few candidates were rejected since the last one ([`ADMIT_ONE_IN`]).
    fn open_chunk(&mut self, max_bytes: usize) -> bool {
        let chunk_bytes = self.arena.chunk_bytes();
        if self.bytes() + chunk_bytes > max_bytes {
            self.rejected += 1;
            if self.rejected
                < ADMIT_ONE_IN * (chunk_bytes / self.arena.last_row_bytes().max(1)) as u32
            {
                return false;
            }
        }
        self.rejected = 0;
        while self.bytes() > max_bytes && self.shrink() {}
        let oldest =
            if self.bytes() + chunk_bytes > max_bytes { self.arena.take_oldest() } else { None };
        if self.bytes() + chunk_bytes > max_bytes {
            if let Some(oldest) = oldest {
                self.evict_chunk(oldest);
            }
            return false;
        }
        self.arena.open_chunk();
        if let Some(oldest) = oldest {
            self.evict_chunk(oldest);
        }
        true
    }

    /// Adds a row to the index; in a full set it replaces an unused one if possible.
    fn add_to_index(&mut self, hash: u64, ptr: RowPtr) {
        let Some(set) = self.select_set(hash) else { return };
        let set = &self.sets[set].0;
        let free = set.iter().position(|entry| entry.get() == 0);
        let unused = || set.iter().position(|entry| entry.get() & USED_BIT == 0);
        let at = free.or_else(unused).unwrap_or((hash >> 32) as usize % ENTRIES_PER_SET);
        set[at].set(extract_tag(hash) << TAG_SHIFT | (ptr.0 + 1));
    }

    /// Evicts the oldest chunk. Returns whether there was one.
    pub fn shrink(&mut self) -> bool {
        let Some(oldest) = self.arena.take_oldest() else { return false };
        self.evict_chunk(oldest);
        true
    }

    /// Copies the used rows of a chunk to the newest one while there is room, and drops the
    /// others.
    fn evict_chunk(&mut self, oldest: EvictedChunk) {
        let max_filled = self.arena.chunk_bytes() / 4 * MAX_SURVIVOR_QUARTERS;
        for (ptr, row) in oldest.rows() {
            let Some(set) = self.select_set(row.hash) else { continue };
            let Some(entry) = self.sets[set].0.iter().find(|entry| has_address(entry.get(), ptr))
            else {
                continue;
            };
            let is_used = entry.get() & USED_BIT != 0;
            if is_used
                && self.arena.filled_bytes() + row.bytes() <= max_filled
                && self.arena.has_room(row.bytes())
            {
                let ptr = self.arena.push(&row);
                entry.set(extract_tag(row.hash) << TAG_SHIFT | (ptr.0 + 1));
            } else {
                entry.set(0);
            }
        }
        self.arena.release(oldest);
    }
}

#[inline]
fn has_tag(entry: u64, tag: u64) -> bool {
    entry & ADDRESS_MASK != 0 && (entry & !USED_BIT) >> TAG_SHIFT == tag
}

fn has_address(entry: u64, ptr: RowPtr) -> bool {
    entry & ADDRESS_MASK == ptr.0 + 1
}

#[inline]
fn decode_row_ptr(entry: u64) -> RowPtr {
    RowPtr((entry & ADDRESS_MASK) - 1)
}

#[cfg(test)]
mod tests;
