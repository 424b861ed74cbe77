//! Gives a block above 10 MiB whole chunks of the allocator, and returns their unused rest.
//!
//! mimalloc places blocks in chunks of 32 MiB, so one of 16 MB leaves half of its chunk unused. That
//! half would stay resident if it was used or [prefaulted](super::prefault) before
//! (`docs/decisions/0015-memory-of-a-node.md`).

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

use super::resident::return_pages;

/// Three such blocks fit into a chunk.
pub(super) const MAX_ORDINARY_BYTES: usize = 10 << 20;
const CHUNK_BYTES: usize = 32 << 20;
/// mimalloc rounds the size up to as much, and adds a header.
const OVERHEAD_BYTES: usize = 4 << 20;
/// Returning a part of a huge page would split it.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// The largest block that takes as many chunks as one of `bytes`.
fn fill_chunks(bytes: usize) -> usize {
    (bytes + OVERHEAD_BYTES).next_multiple_of(CHUNK_BYTES) - OVERHEAD_BYTES
}

/// Null if there is no memory. mimalloc frees the block without its size.
#[allow(unsafe_code)]
#[cold]
pub(super) fn allocate(layout: Layout) -> *mut u8 {
    let Ok(whole) = Layout::from_size_align(fill_chunks(layout.size()), layout.align()) else {
        return std::ptr::null_mut();
    };
    // SAFETY: the layout is not empty.
    let block = unsafe { MiMalloc.alloc(whole) };
    if !block.is_null() {
        let (rest, bytes) = (block.wrapping_add(layout.size()), whole.size() - layout.size());
        // SAFETY: the rest belongs to the block, and its caller does not know of it.
        unsafe { return_pages(rest, bytes, HUGE_PAGE_BYTES) };
    }
    block
}

/// mimalloc would clear the rest, too.
#[allow(unsafe_code)]
#[cold]
pub(super) fn allocate_zeroed(layout: Layout) -> *mut u8 {
    let block = allocate(layout);
    if !block.is_null() {
        // SAFETY: the block has this size.
        unsafe { block.write_bytes(0, layout.size()) };
    }
    block
}

#[cfg(test)]
mod tests {
    use rustix::param::page_size;

    use super::*;

    #[test]
    #[allow(unsafe_code)]
    fn rest_of_a_chunk_that_was_in_use_is_not_resident() {
        let layout = |mib: usize| Layout::from_size_align(mib << 20, page_size()).unwrap();
        let mut pages = vec![1_u8; (8 << 20) / page_size()];
        // SAFETY: each block has its size and is freed once; `pages` has a byte for each page.
        unsafe {
            let used = [(); 4].map(|()| allocate_zeroed(layout(28)));
            used.into_iter().for_each(|block| MiMalloc.dealloc(block, layout(28)));
            // Other tests free memory too, which may be used first.
            let blocks = [(); 128].map(|()| allocate(layout(16)));
            let block = blocks.into_iter().find(|block| used.contains(block)).expect("a reuse");
            assert_eq!(libc::mincore(block.add(18 << 20).cast(), 8 << 20, pages.as_mut_ptr()), 0);
            blocks.into_iter().for_each(|block| MiMalloc.dealloc(block, layout(16)));
        }
        assert!(pages.iter().all(|page| page & 1 == 0));
    }

    #[test]
    fn block_takes_the_fewest_chunks() {
        assert_eq!([11, 28, 29, 64].map(|mib| fill_chunks(mib << 20) >> 20), [28, 28, 60, 92]);
    }
}
