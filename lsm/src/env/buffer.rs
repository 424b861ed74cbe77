//! Page-aligned byte buffers for direct I/O, without `unsafe`.
//!
//! Each thread pools the memory of dropped buffers. Compactions read ahead in pieces of up to
//! 1 MiB, cold reads take one block each, and zeroing new memory for them costs as much as the
//! checksums.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout};

/// Alignment and granularity of direct I/O, in bytes.
pub const PAGE_BYTES: usize = 4096;

#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable)]
#[repr(C, align(4096))]
struct Page([u8; PAGE_BYTES]);

/// Buffers below 64 KiB are pooled by exact size.
const MIN_LARGE_BUFFER_PAGES: usize = 16;
/// Buffers above 1 MiB are freed when dropped.
const MAX_POOLED_BUFFER_PAGES: usize = 256;
/// Pooled pages per thread: 4 MiB in large buffers, 1 MiB in small ones.
const MAX_LARGE_POOL_PAGES: usize = 1024;
const MAX_SMALL_POOL_PAGES: usize = 256;

/// Memory of dropped buffers, with arbitrary contents.
struct BufferPool {
    /// Indexed by the number of pages.
    small: [Vec<Vec<Page>>; MIN_LARGE_BUFFER_PAGES],
    small_pages: usize,
    /// Least recently used first.
    large: VecDeque<Vec<Page>>,
    large_pages: usize,
}

thread_local! {
    static POOL: RefCell<BufferPool> = const {
        RefCell::new(BufferPool {
            small: [const { Vec::new() }; MIN_LARGE_BUFFER_PAGES],
            small_pages: 0,
            large: VecDeque::new(),
            large_pages: 0,
        })
    };
}

impl BufferPool {
    /// Returns memory of `pages` pages; large memory may be up to 1.5 times as long.
    fn take(&mut self, pages: usize) -> Option<Vec<Page>> {
        if let Some(same) = self.small.get_mut(pages) {
            let taken = same.pop()?;
            self.small_pages -= pages;
            return Some(taken);
        }
        let sizes = pages..=pages + pages / 2;
        let at = self.large.iter().rposition(|memory| sizes.contains(&memory.len()))?;
        let taken = self.large.remove(at)?;
        self.large_pages -= taken.len();
        Some(taken)
    }

    /// Adds memory to the pool. Beyond the limits it frees the least recently used large memory,
    /// and small memory of the size that takes the most pages.
    fn put(&mut self, memory: Vec<Page>) {
        match memory.len() {
            0 => {}
            pages @ 1..MIN_LARGE_BUFFER_PAGES => {
                self.small_pages += pages;
                self.small[pages].push(memory);
                while self.small_pages > MAX_SMALL_POOL_PAGES {
                    let largest = self
                        .small
                        .iter_mut()
                        .max_by_key(|same| same.len() * same.first().map_or(0, Vec::len));
                    self.small_pages -= largest.and_then(Vec::pop).map_or(0, |one| one.len());
                }
            }
            pages @ MIN_LARGE_BUFFER_PAGES..=MAX_POOLED_BUFFER_PAGES => {
                self.large_pages += pages;
                self.large.push_back(memory);
                while self.large_pages > MAX_LARGE_POOL_PAGES {
                    self.large_pages -= self.large.pop_front().map_or(0, |oldest| oldest.len());
                }
            }
            _ => {}
        }
    }
}

/// Frees the pool of this thread, so that sizes and contents of new buffers do not depend on
/// earlier ones.
pub fn clear_buffer_pool() {
    POOL.with_borrow_mut(|pool| {
        pool.small.iter_mut().for_each(Vec::clear);
        pool.large.clear();
        pool.small_pages = 0;
        pool.large_pages = 0;
    });
}

fn take_pooled(pages: usize) -> Option<Vec<Page>> {
    POOL.with_borrow_mut(|pool| pool.take(pages))
}

/// A growable byte buffer whose memory starts on a [`PAGE_BYTES`] boundary.
///
/// The allocation is a whole number of pages. Bytes beyond the length are arbitrary until
/// [`AlignedBuf::pad_to_page`] zeroes the rest of the last page.
#[derive(Clone, Default)]
pub struct AlignedBuf {
    pages: Vec<Page>,
    len: usize,
}

impl AlignedBuf {
    /// Creates an empty buffer with room for `capacity` bytes.
    pub fn with_capacity(capacity: usize) -> Self {
        let mut buf = Self::default();
        buf.reserve(capacity);
        buf
    }

    /// Creates a buffer of `len` zero bytes.
    pub fn zeroed(len: usize) -> Self {
        let pages = len.div_ceil(PAGE_BYTES);
        let pages =
            Page::new_vec_zeroed(pages).unwrap_or_else(|_| vec![Page([0; PAGE_BYTES]); pages]);
        AlignedBuf { pages, len }
    }

    /// Copies `bytes` and pads them with zeros to whole pages. Unlike filling an empty buffer, this
    /// writes the memory only once.
    pub fn copy_of(bytes: &[u8]) -> Self {
        let (whole, rest) = bytes.as_chunks::<PAGE_BYTES>();
        let mut pages = Vec::with_capacity(bytes.len().div_ceil(PAGE_BYTES));
        pages.extend(whole.iter().map(|page| Page(*page)));
        if !rest.is_empty() {
            let mut last = Page([0; PAGE_BYTES]);
            last.0[..rest.len()].copy_from_slice(rest);
            pages.push(last);
        }
        AlignedBuf { pages, len: bytes.len() }
    }

    /// Size of the allocation in bytes.
    pub fn capacity(&self) -> usize {
        self.pages.len() * PAGE_BYTES
    }

    /// The length rounded up to whole pages.
    pub fn padded_len(&self) -> usize {
        self.len.next_multiple_of(PAGE_BYTES)
    }

    /// Makes room for `additional` bytes beyond the current length. Their contents are arbitrary.
    #[inline]
    pub fn reserve(&mut self, additional: usize) {
        let pages = (self.len + additional).div_ceil(PAGE_BYTES);
        if pages > self.pages.len() {
            self.grow(pages.max(self.pages.len() * 2));
        }
    }

    #[cold]
    fn grow(&mut self, pages: usize) {
        // Zeroed memory from the allocator is cheaper than filling it here.
        let bigger = take_pooled(pages).or_else(|| Page::new_vec_zeroed(pages).ok());
        match bigger {
            Some(mut bigger) => {
                bigger[..self.pages.len()].copy_from_slice(&self.pages);
                self.pages = bigger;
            }
            None => self.pages.resize(pages, Page([0; PAGE_BYTES])),
        }
    }

    /// Appends a copy of `bytes`.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        let at = self.len;
        self.pages.as_mut_bytes()[at..at + bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Shortens the buffer to `len` bytes; has no effect if it is shorter.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Empties the buffer without freeing its memory.
    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// Sets the length, after the memory was filled through [`AlignedBuf::spare_mut`].
    ///
    /// # Panics
    /// Panics if `len` exceeds the capacity.
    #[inline]
    pub fn set_len(&mut self, len: usize) {
        assert!(len <= self.capacity(), "length {len} beyond capacity {}", self.capacity());
        self.len = len;
    }

    /// The whole allocation, including the bytes beyond `len`.
    pub fn spare_mut(&mut self) -> &mut [u8] {
        self.pages.as_mut_bytes()
    }

    /// Appends zeros up to the next page boundary.
    pub fn pad_to_page(&mut self) {
        let len = self.len;
        let padded = self.padded_len();
        self.pages.as_mut_bytes()[len..padded].fill(0);
        self.len = padded;
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        let pages = std::mem::take(&mut self.pages);
        if !pages.is_empty() {
            // Fails while the thread exits; then the memory is freed.
            let _ = POOL.try_with(|pool| pool.borrow_mut().put(pages));
        }
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.pages.as_bytes()[..self.len]
    }
}

impl DerefMut for AlignedBuf {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.pages.as_mut_bytes()[..self.len]
    }
}

impl std::fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AlignedBuf({} of {} bytes)", self.len, self.capacity())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_stays_aligned_when_it_grows() {
        let mut buf = AlignedBuf::with_capacity(10);
        buf.extend_from_slice(b"hello");
        buf.reserve(100_000);
        buf.extend_from_slice(b" world");
        assert_eq!(&buf[..], b"hello world");
        assert_eq!(buf.as_ptr() as usize % PAGE_BYTES, 0);
    }

    #[test]
    fn copy_is_padded_with_zeros() {
        for len in [0, 1, PAGE_BYTES - 1, PAGE_BYTES, PAGE_BYTES + 1, 3 * PAGE_BYTES] {
            let bytes: Vec<u8> = (0..len).map(|at| (at % 251) as u8 + 1).collect();
            let mut buf = AlignedBuf::copy_of(&bytes);
            assert_eq!(&buf[..], &bytes[..]);
            assert_eq!(buf.capacity(), len.next_multiple_of(PAGE_BYTES));
            buf.pad_to_page();
            assert!(buf[len..].iter().all(|byte| *byte == 0));
        }
    }

    #[test]
    fn large_memory_is_reused_for_similar_sizes() {
        let size = 20 * PAGE_BYTES;
        let mut used = AlignedBuf::with_capacity(size);
        used.set_len(size);
        used.fill(7);
        let address = used.as_ptr();
        drop(used);
        let mut again = AlignedBuf::with_capacity(size - PAGE_BYTES);
        assert_eq!(again.as_ptr(), address);
        assert_eq!(again.len(), 0);
        again.extend_from_slice(b"x");
        again.pad_to_page();
        assert!(again.len() == PAGE_BYTES && again[1..].iter().all(|byte| *byte == 0));
        drop(again);
        // Not reused for much smaller or for larger buffers.
        assert_ne!(AlignedBuf::with_capacity(PAGE_BYTES).as_ptr(), address);
        assert_ne!(AlignedBuf::with_capacity(2 * size).as_ptr(), address);
        assert_eq!(AlignedBuf::with_capacity(size).as_ptr(), address);
        assert!(AlignedBuf::zeroed(size).iter().all(|byte| *byte == 0));
    }

    #[test]
    fn small_memory_is_reused_for_the_same_size() {
        let mut used = AlignedBuf::with_capacity(2 * PAGE_BYTES);
        used.extend_from_slice(&[7; 2 * PAGE_BYTES]);
        let address = used.as_ptr();
        drop(used);
        assert_ne!(AlignedBuf::with_capacity(PAGE_BYTES).as_ptr(), address);
        assert_ne!(AlignedBuf::with_capacity(3 * PAGE_BYTES).as_ptr(), address);
        let mut again = AlignedBuf::with_capacity(PAGE_BYTES + 1);
        assert_eq!(again.as_ptr(), address);
        assert_eq!(again.len(), 0);
        again.extend_from_slice(b"x");
        again.pad_to_page();
        assert!(again.len() == PAGE_BYTES && again[1..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn dropped_buffers_beyond_the_limit_are_freed() {
        let make = |pages: usize| move |_| AlignedBuf::with_capacity(pages * PAGE_BYTES);
        let large: Vec<_> = (0..40).map(make(64)).collect();
        let small: Vec<_> = (0..300).map(make(2)).collect();
        drop((large, small));
        let count = || {
            POOL.with_borrow(|pool| {
                let counted = (pool.small_pages, pool.large_pages);
                let small = pool.small.iter().flatten().map(Vec::len).sum::<usize>();
                let large = pool.large.iter().map(Vec::len).sum::<usize>();
                assert_eq!((small, large), counted);
                counted
            })
        };
        assert_eq!(count(), (MAX_SMALL_POOL_PAGES, MAX_LARGE_POOL_PAGES));
        drop(AlignedBuf::with_capacity(300 * PAGE_BYTES));
        drop(AlignedBuf::default());
        assert_eq!(count(), (MAX_SMALL_POOL_PAGES, MAX_LARGE_POOL_PAGES));
        // A new size displaces the most frequent one.
        drop(AlignedBuf::with_capacity(8 * PAGE_BYTES));
        drop(AlignedBuf::with_capacity(100 * PAGE_BYTES));
        assert_eq!(POOL.with_borrow(|pool| pool.small[8].len()), 1);
        assert_eq!(POOL.with_borrow(|pool| pool.large.back().map(Vec::len)), Some(100));
        assert!(count() <= (MAX_SMALL_POOL_PAGES, MAX_LARGE_POOL_PAGES));
        let before = count();
        let taken =
            (AlignedBuf::with_capacity(2 * PAGE_BYTES), AlignedBuf::with_capacity(64 * PAGE_BYTES));
        assert_eq!(count(), (before.0 - 2, before.1 - 64));
        drop(taken);
        assert_eq!(count(), before);
    }

    #[test]
    fn padding_is_zero_after_reuse() {
        let mut buf = AlignedBuf::zeroed(PAGE_BYTES);
        buf.fill(7);
        buf.clear();
        buf.extend_from_slice(b"x");
        buf.pad_to_page();
        assert_eq!(buf.len(), PAGE_BYTES);
        assert!(buf[1..].iter().all(|b| *b == 0));
    }
}
