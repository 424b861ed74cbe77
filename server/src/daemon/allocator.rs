//! The allocator of `coronetd`: mimalloc that counts memory in use, and returns none to the system
//! while the process is within its [`resident`] limit.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};

use crossbeam_utils::CachePadded;
use libmimalloc_sys::{
    mi_malloc, mi_option_allow_thp, mi_option_purge_delay, mi_option_set_default,
};
use mimalloc::MiMalloc;

use super::huge_blocks::{self, MAX_ORDINARY_BYTES};
use super::resident::{self, MAX_RETAINED_BLOCK_BYTES};

/// Memory grows through blocks, memtable chunks and buffers. A block ends before the entry that
/// would exceed its size, so it can have as little as half of that.
const MIN_COUNTED_BYTES: usize = 2048;
const COUNTED_BYTES: RangeInclusive<usize> = MIN_COUNTED_BYTES..=MAX_ORDINARY_BYTES;
/// Like `malloc`, `mi_malloc` aligns a block to 16 bytes unless it is smaller.
const MALLOC_ALIGNMENT_BYTES: usize = 16;
/// Threads beyond the first 64 share counters.
const THREAD_COUNTERS: usize = 64;

static IN_USE: [CachePadded<AtomicUsize>; THREAD_COUNTERS] =
    [const { CachePadded::new(AtomicUsize::new(0)) }; THREAD_COUNTERS];
static NEXT_COUNTER: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// Index of this thread's counter. Has no destructor, so allocations may happen at any time in
    /// the life of a thread.
    static COUNTER: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Makes the allocator retain unused memory; `MIMALLOC_PURGE_DELAY` overrides it.
///
/// Memtables, caches and buffers have fixed budgets and reuse each other's memory within moments.
/// Memory that went back to the system would return cleared, page fault by page fault
/// (`docs/decisions/0015-memory-of-a-node.md`).
///
/// Call it before other threads start.
#[allow(unsafe_code)]
pub(super) fn disable_purge() {
    // SAFETY: no other thread runs that could change options at the same time.
    unsafe { mi_option_set_default(mi_option_purge_delay, -1) };
}

/// Leaves it to [`prefault`](super::prefault) to ask for huge pages. That thread may fall behind,
/// and a core that touches a new arena meanwhile would wait for each huge page. Has no
/// effect where the kernel uses huge pages `always`.
///
/// Call it before other threads start.
#[allow(unsafe_code)]
pub(super) fn disable_huge_pages() {
    // SAFETY: as in `disable_purge`.
    unsafe { mi_option_set_default(mi_option_allow_thp, 0) };
}

/// Bytes in allocations of at least 2 KiB, except for [`huge_blocks`].
pub(super) fn bytes_in_use() -> usize {
    // One thread may free a block that another allocated: single counters wrap below zero, their
    // sum does not.
    let sum = IN_USE
        .iter()
        .fold(0_usize, |sum, counter| sum.wrapping_add(counter.load(Ordering::Relaxed)));
    if sum > isize::MAX as usize { 0 } else { sum }
}

fn record_usage(freed: usize, allocated: usize) {
    let freed = if COUNTED_BYTES.contains(&freed) { freed } else { 0 };
    let allocated = if COUNTED_BYTES.contains(&allocated) { allocated } else { 0 };
    if freed == allocated {
        return;
    }
    let counter = COUNTER.get().unwrap_or_else(|| {
        let next = NEXT_COUNTER.fetch_add(1, Ordering::Relaxed) % THREAD_COUNTERS;
        COUNTER.set(Some(next));
        next
    });
    IN_USE[counter].fetch_add(allocated.wrapping_sub(freed), Ordering::Relaxed);
}

/// mimalloc with a count of the memory in use.
#[derive(Debug, Clone, Copy, Default)]
pub struct Allocator;

impl Allocator {
    /// # Safety
    /// As for [`GlobalAlloc::realloc`].
    #[allow(unsafe_code)]
    #[cold]
    unsafe fn move_block(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: `size` is valid for the alignment, and both blocks have the copied bytes.
        unsafe {
            let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, layout.size().min(size));
                self.dealloc(block, layout);
            }
            moved
        }
    }
}

// SAFETY: all calls go to mimalloc; counting neither allocates nor panics.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() >= MIN_COUNTED_BYTES {
            if layout.size() > MAX_ORDINARY_BYTES {
                return huge_blocks::allocate(layout);
            }
            record_usage(0, layout.size());
        }
        // `MiMalloc` always takes the path for aligned blocks, which was 2 % of a quorum write.
        if layout.align() <= layout.size().min(MALLOC_ALIGNMENT_BYTES) {
            // SAFETY: the block is aligned enough, and `MiMalloc` frees any block of mimalloc.
            return unsafe { mi_malloc(layout.size()).cast() };
        }
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if layout.size() >= MIN_COUNTED_BYTES {
            record_usage(layout.size(), 0);
            if layout.size() > MAX_RETAINED_BLOCK_BYTES
                && let Some(limit) = resident::get_limit()
            {
                // SAFETY: the caller has given up the block, and mimalloc does not have it yet.
                unsafe { limit.return_if_exceeded(block, layout.size()) };
            }
        }
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.size() > MAX_ORDINARY_BYTES {
            return huge_blocks::allocate_zeroed(layout);
        }
        record_usage(0, layout.size());
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if layout.size().max(size) > MAX_ORDINARY_BYTES {
            // SAFETY: the caller upholds the contract of `GlobalAlloc`.
            return unsafe { self.move_block(block, layout, size) };
        }
        record_usage(layout.size(), size);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::*;

    #[test]
    #[allow(unsafe_code)]
    fn new_arena_does_not_ask_for_huge_pages() {
        disable_huge_pages();
        // SAFETY: the block is freed once. It is larger than the first arena, and not counted.
        let (address, mappings) = unsafe {
            let block = mi_malloc(1100 << 20);
            let mappings = std::fs::read_to_string("/proc/self/smaps").unwrap();
            libmimalloc_sys::mi_free(block);
            (block.addr(), mappings)
        };
        let has_block = |line: &str| {
            let (from, to) = line.split(' ').next()?.split_once('-')?;
            let [from, to] = [from, to].map(|hex| usize::from_str_radix(hex, 16).ok());
            Some((from?..to?).contains(&address))
        };
        let mut lines = mappings.lines().skip_while(|line| has_block(line) != Some(true));
        let flags = lines.find(|line| line.starts_with("VmFlags:")).unwrap();
        assert!(!flags.contains(" hg"), "{flags}");
    }

    #[test]
    #[allow(unsafe_code)]
    fn blocks_of_all_sizes_are_aligned() {
        // Below `MIN_COUNTED_BYTES`, so that the count of another test stays exact.
        for size in 1..MIN_COUNTED_BYTES {
            for align in [1, 8, 16, 64] {
                let layout = Layout::from_size_align(size, align).unwrap();
                // SAFETY: the layout is not empty.
                let neighbors = [(); 3].map(|()| unsafe { Allocator.alloc(layout) });
                for block in neighbors {
                    assert!(!block.is_null() && block.addr().is_multiple_of(align), "{layout:?}");
                    // SAFETY: the block is freed once, with the layout of its allocation.
                    unsafe { Allocator.dealloc(block, layout) };
                }
            }
        }
    }

    #[test]
    #[allow(unsafe_code)]
    fn huge_block_is_cleared_and_retains_its_bytes_when_it_is_resized() {
        let layout = |size| Layout::from_size_align(size, 4096).unwrap();
        let sizes = [MAX_ORDINARY_BYTES + 1, 16_000_000, 40_000_000, 1000];
        // The second block takes the memory of the first.
        for _ in 0..2 {
            // SAFETY: each access is within the size of the block, which is freed once.
            unsafe {
                let mut block = Allocator.alloc_zeroed(layout(sizes[0]));
                assert!(*slice::from_raw_parts(block, sizes[0]) == vec![0; sizes[0]]);
                for (from, to) in sizes.into_iter().zip(sizes.into_iter().skip(1)) {
                    block.write_bytes(7, from);
                    block = Allocator.realloc(block, layout(from), to);
                    assert!(block.addr().is_multiple_of(4096));
                    assert!(*slice::from_raw_parts(block, from.min(to)) == vec![7; from.min(to)]);
                }
                Allocator.dealloc(block, layout(1000));
            }
        }
    }

    #[test]
    #[allow(unsafe_code)]
    fn half_full_block_counts_until_another_thread_frees_it() {
        let before = bytes_in_use();
        let layout = |size| Layout::from_size_align(size, 8).unwrap();
        let small = 100;
        let large = coronet_lsm::Options::default().block_bytes / 2;
        // SAFETY: layouts are not empty, and every block is freed once with the layout it has.
        let blocks: Vec<usize> = unsafe {
            let grown = Allocator.alloc(layout(small));
            let grown = Allocator.realloc(grown, layout(small), large);
            vec![Allocator.alloc(layout(large)) as usize, grown as usize]
        };
        assert_eq!(bytes_in_use() - before, 2 * large);
        let free = move || {
            for block in blocks {
                // SAFETY: each block is freed once, with the layout of its allocation.
                unsafe { Allocator.dealloc(block as *mut u8, layout(large)) };
            }
        };
        std::thread::spawn(free).join().unwrap();
        assert_eq!(bytes_in_use(), before);
    }
}
