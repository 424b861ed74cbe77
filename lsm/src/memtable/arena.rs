//! Memory of a memtable: byte strings and records that never move, addressed by 32-bit indices.

use crate::prefetch::prefetch_bytes;
use std::cell::RefCell;
use std::ops::{Index, IndexMut};
use std::rc::Rc;

/// Size of the first chunk. Each further one is twice as large, so that an almost empty memtable is
/// small and a full one has few chunks.
const MIN_CHUNK_BYTES: usize = 4 << 10;
/// Size at which chunks stop growing.
const MAX_CHUNK_BYTES: usize = 1 << 20;
const MAX_DOUBLINGS: usize = (MAX_CHUNK_BYTES / MIN_CHUNK_BYTES).ilog2() as usize;

/// Address of a byte string in the [`Arena`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    pub chunk: u32,
    pub at: u32,
    pub len: u32,
}

/// Chunks of dropped memtables, reused by the next ones of the same engine. Memory returned to the
/// system would be zeroed and mapped again, page by page.
#[derive(Debug, Default)]
pub(crate) struct ChunkPool {
    chunks: RefCell<Vec<Vec<u8>>>,
    max_chunks: usize,
}

impl ChunkPool {
    /// Creates a pool of at most `max_bytes`.
    pub fn new(max_bytes: usize) -> Rc<Self> {
        let max_chunks = max_bytes / MAX_CHUNK_BYTES;
        Rc::new(ChunkPool { chunks: RefCell::default(), max_chunks })
    }

    pub fn bytes(&self) -> usize {
        self.chunks.borrow().len() * MAX_CHUNK_BYTES
    }

    fn take(&self) -> Vec<u8> {
        let pooled = self.chunks.borrow_mut().pop();
        pooled.unwrap_or_else(|| Vec::with_capacity(MAX_CHUNK_BYTES))
    }

    fn put(&self, mut chunk: Vec<u8>) {
        let mut chunks = self.chunks.borrow_mut();
        if chunk.capacity() == MAX_CHUNK_BYTES && chunks.len() < self.max_chunks {
            chunk.clear();
            chunks.push(chunk);
        }
    }
}

/// Byte storage that frees nothing.
#[derive(Debug, Default)]
pub(super) struct Arena {
    pool: Rc<ChunkPool>,
    chunks: Vec<Vec<u8>>,
    /// The chunk for small strings; a large one gets its own.
    open: Option<usize>,
    allocated: usize,
}

impl Drop for Arena {
    fn drop(&mut self) {
        self.chunks.drain(..).for_each(|chunk| self.pool.put(chunk));
    }
}

impl Arena {
    /// Takes chunks from `pool` and returns them when dropped.
    pub fn new(pool: Rc<ChunkPool>) -> Self {
        Arena { pool, chunks: Vec::new(), open: None, allocated: 0 }
    }

    pub fn pool(&self) -> Rc<ChunkPool> {
        self.pool.clone()
    }

    /// Stores `head` and `tail` next to each other.
    #[inline(always)] // an overwrite has no head
    pub fn push(&mut self, head: &[u8], tail: &[u8]) -> (Span, Span) {
        let len = head.len() + tail.len();
        assert!(len <= u32::MAX as usize, "an entry of {len} bytes exceeds the limit of 4 GiB");
        let chunk = self.find_chunk(len);
        let bytes = &mut self.chunks[chunk];
        let at = bytes.len() as u32;
        bytes.extend_from_slice(head);
        bytes.extend_from_slice(tail);
        // The next string is probably as long.
        bytes.spare_capacity_mut().get(..len).into_iter().for_each(prefetch_bytes);
        let span = |at: u32, len: usize| Span { chunk: chunk as u32, at, len: len as u32 };
        (span(at, head.len()), span(at + head.len() as u32, tail.len()))
    }

    #[inline]
    fn find_chunk(&mut self, len: usize) -> usize {
        if let Some(open) = self.open
            && self.chunks[open].capacity() - self.chunks[open].len() >= len
        {
            return open;
        }
        self.add_chunk(len)
    }

    #[cold]
    fn add_chunk(&mut self, len: usize) -> usize {
        // Chunks of large strings count toward the growth, or an arena that gets only such strings
        // would never open a chunk.
        let size = MIN_CHUNK_BYTES << self.chunks.len().min(MAX_DOUBLINGS);
        // A large string must not close a chunk that has room for many small ones.
        let is_large = len > size / 4;
        let chunk = match (is_large, size) {
            (true, _) => Vec::with_capacity(len),
            (false, MAX_CHUNK_BYTES) => self.pool.take(),
            (false, size) => Vec::with_capacity(size),
        };
        self.allocated += chunk.capacity();
        self.chunks.push(chunk);
        if !is_large {
            self.open = Some(self.chunks.len() - 1);
        }
        self.chunks.len() - 1
    }

    #[inline]
    pub fn get(&self, span: Span) -> &[u8] {
        let at = span.at as usize;
        &self.chunks[span.chunk as usize][at..at + span.len as usize]
    }

    #[inline]
    pub fn get_mut(&mut self, span: Span) -> &mut [u8] {
        let at = span.at as usize;
        &mut self.chunks[span.chunk as usize][at..at + span.len as usize]
    }

    pub fn memory_bytes(&self) -> usize {
        self.allocated + self.chunks.capacity() * size_of::<Vec<u8>>()
    }
}

/// A vector in segments of `N` records. Only the first segment grows by reallocation, so that an
/// almost empty memtable is small; the others never move.
#[derive(Debug)]
pub(super) struct Segments<T, const N: usize> {
    segments: Vec<Vec<T>>,
    len: u32,
    allocated: usize,
}

impl<T, const N: usize> Default for Segments<T, N> {
    fn default() -> Self {
        Segments { segments: Vec::new(), len: 0, allocated: 0 }
    }
}

impl<T, const N: usize> Segments<T, N> {
    #[inline(always)]
    pub fn push(&mut self, record: T) -> u32 {
        assert!(self.len < u32::MAX - 1, "a memtable cannot hold 2^32 records");
        match self.segments.last_mut() {
            Some(last) if last.len() < last.capacity().min(N) => last.push(record),
            _ => self.grow().push(record),
        }
        self.len += 1;
        self.len - 1
    }

    /// Returns the segment with room for the next record.
    #[cold]
    fn grow(&mut self) -> &mut Vec<T> {
        let at = self.len as usize / N;
        if at == self.segments.len() {
            let capacity = if at == 0 { N.min(4) } else { N };
            self.segments.push(Vec::with_capacity(capacity));
            self.allocated += capacity * size_of::<T>();
        }
        let segment = &mut self.segments[at];
        let before = segment.capacity();
        if segment.len() == before {
            segment.reserve_exact(before.min(N - before));
            self.allocated += (segment.capacity() - before) * size_of::<T>();
        }
        segment
    }

    pub fn len(&self) -> usize {
        self.len as usize
    }

    pub fn memory_bytes(&self) -> usize {
        self.allocated + self.segments.capacity() * size_of::<Vec<T>>()
    }
}

impl<T, const N: usize> Index<u32> for Segments<T, N> {
    type Output = T;

    #[inline]
    fn index(&self, at: u32) -> &T {
        &self.segments[at as usize / N][at as usize % N]
    }
}

impl<T, const N: usize> IndexMut<u32> for Segments<T, N> {
    #[inline]
    fn index_mut(&mut self, at: u32) -> &mut T {
        &mut self.segments[at as usize / N][at as usize % N]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_string_gets_its_own_chunk() {
        let mut arena = Arena::default();
        let (small, _) = arena.push(b"small", b"");
        let (_, large) = arena.push(b"key", &vec![7; 16 << 20]);
        let (after, _) = arena.push(b"after", b"");
        assert_eq!(arena.get(small), b"small");
        assert_eq!(arena.get(after), b"after");
        assert_eq!(after.chunk, small.chunk, "a large value closes no chunk");
        assert!(arena.get(large).iter().all(|b| *b == 7));
        assert_eq!(large.len, 16 << 20);
        assert!(arena.memory_bytes() < (16 << 20) + 3 + MIN_CHUNK_BYTES + 200);
    }

    #[test]
    fn pool_reuses_full_chunks_up_to_its_limit() {
        let pool = ChunkPool::new(2 * MAX_CHUNK_BYTES);
        let fill = |bytes: usize| {
            let mut arena = Arena::new(pool.clone());
            let piece = [7; 1000];
            let spans: Vec<_> = (0..bytes / 1000).map(|_| arena.push(b"", &piece).1).collect();
            assert!(spans.iter().all(|span| arena.get(*span) == piece));
            arena.memory_bytes()
        };
        let allocated = fill(6 << 20);
        assert_eq!(pool.chunks.borrow().len(), 2);
        assert!(pool.chunks.borrow().iter().all(Vec::is_empty));
        assert_eq!(fill(6 << 20), allocated);
        assert_eq!(pool.chunks.borrow().len(), 2);
    }

    #[test]
    fn strings_of_one_size_share_chunks_and_reach_the_pool() {
        for len in [1025, 1100, 5000, 60_000] {
            let pool = ChunkPool::new(64 * MAX_CHUNK_BYTES);
            let mut arena = Arena::new(pool.clone());
            let piece = vec![7; len];
            arena.push(b"", &piece);
            assert!(arena.memory_bytes() < len + MIN_CHUNK_BYTES, "an almost empty arena is small");
            (1..(16 << 20) / len).for_each(|_| _ = arena.push(b"", &piece));
            assert!(arena.chunks.len() < 32, "{} chunks for {len} bytes", arena.chunks.len());
            assert!(arena.memory_bytes() < 18 << 20);
            drop(arena);
            assert!(pool.bytes() >= 15 << 20, "{} bytes pooled for {len}", pool.bytes());
        }
    }

    #[test]
    fn segments_report_their_exact_memory() {
        let mut numbers: Segments<u64, 16> = Segments::default();
        for i in 0..100 {
            assert_eq!(numbers.push(i * 3), i as u32);
        }
        numbers[40] += 1;
        assert_eq!(numbers.len(), 100);
        assert_eq!(numbers[0], 0);
        assert_eq!(numbers[40], 121);
        assert_eq!(numbers[99], 297);
        let capacity: usize = numbers.segments.iter().map(Vec::capacity).sum();
        assert_eq!(numbers.allocated, capacity * 8);
        assert_eq!(capacity, 7 * 16);
    }
}
