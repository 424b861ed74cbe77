//! Memory of the row cache: rows are appended to chunks, and a chunk is evicted as a whole.

use super::row_cache::RowNamespace;
use crate::prefetch::{prefetch, prefetch_bytes};
use crate::{EntryKind, Seq};
use std::collections::VecDeque;

/// Bounds the time of one eviction.
const MAX_CHUNK_BYTES: usize = 128 << 10;
/// If 1/16 of the budget is below this, the cache holds no rows.
const MIN_CHUNK_BYTES: usize = 4 << 10;
/// A chunk takes at most 1/16 of the cache budget.
const CHUNKS_PER_BUDGET: usize = 16;
const ROW_ALIGN_BYTES: usize = 8;
/// Addresses per chunk of any size: a power of two, so that a lookup needs no division.
const UNITS_PER_SLOT: u64 = (MAX_CHUNK_BYTES / ROW_ALIGN_BYTES) as u64;
/// A row starts with hash, sequence number, namespace, two lengths and kind.
const HEADER_BYTES: usize = 32;

/// Address of a row: chunk and offset, in units of [`ROW_ALIGN_BYTES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RowPtr(pub u64);

/// The newest version of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Row<'a> {
    /// Hash in the index, which includes the namespace.
    pub hash: u64,
    pub namespace: RowNamespace,
    pub seq: Seq,
    pub kind: EntryKind,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

impl Row<'_> {
    pub fn compute_bytes(key: usize, value: usize) -> usize {
        (HEADER_BYTES + key + value).next_multiple_of(ROW_ALIGN_BYTES)
    }

    pub fn bytes(&self) -> usize {
        Self::compute_bytes(self.key.len(), self.value.len())
    }

    #[inline]
    pub fn is_for(&self, namespace: RowNamespace, key: &[u8]) -> bool {
        self.namespace == namespace && self.key == key
    }
}

/// The oldest chunk, detached for eviction.
pub(super) struct EvictedChunk {
    slot: usize,
    first: u64,
    bytes: Vec<u8>,
}

impl EvictedChunk {
    pub fn rows(&self) -> impl Iterator<Item = (RowPtr, Row<'_>)> {
        let mut at = 0;
        std::iter::from_fn(move || {
            if at == self.bytes.len() {
                return None;
            }
            let ptr = RowPtr(self.first + (at / ROW_ALIGN_BYTES) as u64);
            let row = decode_row(&self.bytes, at);
            at += row.bytes();
            Some((ptr, row))
        })
    }
}

#[derive(Debug)]
pub(super) struct RowArena {
    /// Indexed by the chunk number of a [`RowPtr`]; unused ones are empty.
    slots: Vec<Vec<u8>>,
    free: Vec<usize>,
    /// Chunks with rows, oldest first; the last one is being filled.
    order: VecDeque<usize>,
    chunk_bytes: usize,
    /// Size of the newest row, an estimate for others.
    last_row_bytes: usize,
}

impl RowArena {
    /// `budget` is the size of the whole cache, in bytes.
    pub fn new(budget: usize) -> Self {
        let fitting = (budget / CHUNKS_PER_BUDGET).min(MAX_CHUNK_BYTES) & !(ROW_ALIGN_BYTES - 1);
        let chunk_bytes = if fitting < MIN_CHUNK_BYTES { 0 } else { fitting };
        RowArena {
            slots: Vec::new(),
            free: Vec::new(),
            order: VecDeque::new(),
            chunk_bytes,
            last_row_bytes: 0,
        }
    }

    /// Size of one chunk; zero if the budget is too small for rows.
    pub fn chunk_bytes(&self) -> usize {
        self.chunk_bytes
    }

    pub fn last_row_bytes(&self) -> usize {
        self.last_row_bytes
    }

    pub fn bytes(&self) -> usize {
        self.order.len() * self.chunk_bytes
    }

    /// Whether a row of `bytes` fits into the newest chunk.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.order.back().is_some_and(|slot| self.slots[*slot].len() + bytes <= self.chunk_bytes)
    }

    /// Bytes used in the newest chunk.
    pub fn filled_bytes(&self) -> usize {
        self.order.back().map_or(0, |slot| self.slots[*slot].len())
    }

    pub fn open_chunk(&mut self) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Vec::new());
            self.slots.len() - 1
        });
        self.slots[slot].reserve_exact(self.chunk_bytes);
        self.order.push_back(slot);
    }

    /// Appends a row, for which [`RowArena::has_room`] must hold.
    pub fn push(&mut self, row: &Row<'_>) -> RowPtr {
        let bytes = row.bytes();
        assert!(self.has_room(bytes), "a chunk must be opened first");
        let slot = self.order[self.order.len() - 1];
        let chunk = &mut self.slots[slot];
        let at = chunk.len();
        chunk.extend_from_slice(&row.hash.to_le_bytes());
        chunk.extend_from_slice(&row.seq.0.to_le_bytes());
        chunk.extend_from_slice(&row.namespace.0.to_le_bytes());
        chunk.extend_from_slice(&(row.key.len() as u32).to_le_bytes());
        chunk.extend_from_slice(&(row.value.len() as u32).to_le_bytes());
        chunk.extend_from_slice(&u32::from(row.kind as u8).to_le_bytes());
        chunk.extend_from_slice(row.key);
        chunk.extend_from_slice(row.value);
        chunk.resize(at + bytes, 0);
        self.last_row_bytes = bytes;
        RowPtr(Self::first_unit(slot) + (at / ROW_ALIGN_BYTES) as u64)
    }

    #[inline]
    pub fn row(&self, ptr: RowPtr) -> Row<'_> {
        let (slot, at) = Self::locate_row(ptr);
        decode_row(&self.slots[slot], at)
    }

    /// Prefetches the start of a row.
    #[inline]
    pub fn prefetch_head(&self, ptr: RowPtr) {
        let (slot, at) = Self::locate_row(ptr);
        prefetch(&self.slots[slot][at]);
    }

    /// Prefetches a row, assuming that it is as long as the newest one.
    pub fn prefetch(&self, ptr: RowPtr) {
        let (slot, at) = Self::locate_row(ptr);
        let chunk = &self.slots[slot];
        prefetch_bytes(&chunk[at..chunk.len().min(at + self.last_row_bytes)]);
    }

    /// Detaches the oldest chunk. Its number is reused only after [`RowArena::release`].
    pub fn take_oldest(&mut self) -> Option<EvictedChunk> {
        let slot = self.order.pop_front()?;
        let bytes = std::mem::take(&mut self.slots[slot]);
        Some(EvictedChunk { slot, first: Self::first_unit(slot), bytes })
    }

    pub fn release(&mut self, chunk: EvictedChunk) {
        self.free.push(chunk.slot);
    }

    fn first_unit(slot: usize) -> u64 {
        slot as u64 * UNITS_PER_SLOT
    }

    fn locate_row(ptr: RowPtr) -> (usize, usize) {
        ((ptr.0 / UNITS_PER_SLOT) as usize, (ptr.0 % UNITS_PER_SLOT) as usize * ROW_ALIGN_BYTES)
    }
}

#[inline]
fn decode_row(chunk: &[u8], at: usize) -> Row<'_> {
    let lengths = read_word(chunk, at + 20);
    let kind = chunk[at + 28];
    let key_end = at + HEADER_BYTES + lengths as u32 as usize;
    let value_end = key_end + (lengths >> 32) as usize;
    Row {
        hash: read_word(chunk, at),
        seq: Seq(read_word(chunk, at + 8)),
        namespace: RowNamespace(read_word(chunk, at + 16) as u32),
        // Written by `push` from an entry, so the byte is always valid.
        kind: EntryKind::from_byte(kind).unwrap_or(EntryKind::Delete),
        key: &chunk[at + HEADER_BYTES..key_end],
        value: &chunk[key_end..value_end],
    }
}

#[inline]
fn read_word(chunk: &[u8], at: usize) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&chunk[at..at + 8]);
    u64::from_le_bytes(bytes)
}
