//! Returns large blocks to the system while the process is close to its sizing rule.
//!
//! The allocator retains what is freed. Values of many sizes leave holes that fit no later one, and
//! these can take half as much as the memory in use (`docs/decisions/0015-memory-of-a-node.md`).

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

use rustix::param::page_size;

/// A look at the resident memory takes far less time than filling a larger block.
pub(super) const MAX_RETAINED_BLOCK_BYTES: usize = 1 << 20;
/// For the holes that no block has reused since the process has reached the limit.
const MARGIN_BYTES: u64 = 288 << 20;

static LIMIT: OnceLock<ResidentLimit> = OnceLock::new();

/// `sized_bytes`: what the sizing rule gives the process.
pub(super) fn set_limit(sized_bytes: u64) {
    if let Some(limit) = ResidentLimit::open(sized_bytes) {
        LIMIT.get_or_init(|| limit);
    }
}

#[inline]
pub(super) fn get_limit() -> Option<&'static ResidentLimit> {
    LIMIT.get()
}

/// Its methods run inside the allocator, so they neither allocate nor panic.
pub(super) struct ResidentLimit {
    statm: File,
    page_bytes: usize,
    max_bytes: u64,
}

impl ResidentLimit {
    fn open(sized_bytes: u64) -> Option<Self> {
        let statm = File::open("/proc/self/statm").ok()?;
        let max_bytes = sized_bytes.saturating_sub(MARGIN_BYTES);
        Some(ResidentLimit { statm, page_bytes: page_size(), max_bytes })
    }

    fn read_resident_bytes(&self) -> Option<u64> {
        let mut text = [0; 128];
        let len = self.statm.read_at(&mut text, 0).ok()?;
        let pages: u64 = str::from_utf8(text.get(..len)?).ok()?.split(' ').nth(1)?.parse().ok()?;
        pages.checked_mul(self.page_bytes as u64)
    }

    /// # Safety
    /// The caller owns the `bytes` at `block`, which may become zeros.
    #[allow(unsafe_code)]
    #[cold]
    pub(super) unsafe fn return_if_exceeded(&self, block: *mut u8, bytes: usize) {
        if self.read_resident_bytes() > Some(self.max_bytes) {
            // SAFETY: the caller owns the block.
            unsafe { return_pages(block, bytes, self.page_bytes) };
        }
    }
}

/// Returns the whole pages of a block to the system.
///
/// # Safety
/// The caller owns the `bytes` at `block`, which may become zeros.
#[allow(unsafe_code)]
pub(super) unsafe fn return_pages(block: *mut u8, bytes: usize, page_bytes: usize) {
    let head = block.addr().next_multiple_of(page_bytes) - block.addr();
    let len = bytes.saturating_sub(head) / page_bytes * page_bytes;
    // SAFETY: the pages lie wholly within the block, and stay mapped.
    unsafe { libc::madvise(block.wrapping_add(head).cast(), len, libc::MADV_DONTNEED) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(unsafe_code)]
    fn only_the_whole_pages_of_a_block_are_returned_and_only_above_the_limit() {
        let page = page_size();
        for (sized_bytes, returned_pages) in [(1 << 40, 0), (1 << 20, 2)] {
            let mut memory = vec![1_u8; 6 * page];
            let first_page = memory.as_ptr().align_offset(page);
            let block = &mut memory[first_page + 1..first_page + 4 * page - 1];
            let limit = ResidentLimit::open(sized_bytes).unwrap();
            // SAFETY: the test owns the block, and zeros are valid bytes.
            unsafe { limit.return_if_exceeded(block.as_mut_ptr(), block.len()) };
            let zeros = (0..memory.len()).filter(|at| memory[*at] == 0);
            assert!(zeros.eq((first_page + page..).take(returned_pages * page)));
        }
    }
}
