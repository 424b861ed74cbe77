//! Receive buffers of one core, from which the kernel picks.
//!
//! Multishot receives name this buffer group; the completion names the buffer. It returns to the
//! kernel as soon as the handler has consumed its bytes, so 256 buffers serve any number of
//! connections.

use std::io;
use std::sync::atomic::{AtomicU16, Ordering};

use coronet_lsm::env::AlignedBuf;
use io_uring::types::BufRingEntry;

use super::ring::Ring;

/// The kernel requires a power of two.
const BUFFER_COUNT: u16 = 256;
/// Holds several pipelined requests or a piece of a large value.
pub(super) const BUFFER_BYTES: usize = 16 * 1024;
const ENTRIES_BYTES: usize = BUFFER_COUNT as usize * size_of::<BufRingEntry>();
pub(super) const BUFFER_GROUP: u16 = 1;

pub(super) struct ReceiveBuffers {
    /// Shared with the kernel.
    entries: AlignedBuf,
    /// Points into `entries`, at a boundary of the kernel's pages.
    first_entry: *mut BufRingEntry,
    data: AlignedBuf,
    tail: u16,
    is_registered: bool,
}

impl ReceiveBuffers {
    #[allow(unsafe_code)]
    pub(super) fn register(ring: &Ring) -> io::Result<Self> {
        let (entries, first_entry) = allocate_entries(rustix::param::page_size());
        let address = first_entry as u64;
        // SAFETY: the memory lives until `release` unregisters it; without `release` it leaks.
        ring.with_submitter(|submitter| unsafe {
            submitter.register_buf_ring_with_flags(address, BUFFER_COUNT, BUFFER_GROUP, 0)
        })?;
        let data = AlignedBuf::zeroed(usize::from(BUFFER_COUNT) * BUFFER_BYTES);
        let mut buffers = Self { entries, first_entry, data, tail: 0, is_registered: true };
        for id in 0..BUFFER_COUNT {
            buffers.push_buffer(id);
        }
        buffers.publish_tail();
        Ok(buffers)
    }

    pub(super) fn filled(&self, id: u16, len: usize) -> &[u8] {
        let start = usize::from(id) * BUFFER_BYTES;
        &self.data[start..start + len.min(BUFFER_BYTES)]
    }

    pub(super) fn recycle(&mut self, id: u16) {
        self.push_buffer(id);
        self.publish_tail();
    }

    #[allow(unsafe_code)]
    fn push_buffer(&mut self, id: u16) {
        let at = usize::from(self.tail & (BUFFER_COUNT - 1));
        let start = usize::from(id) * BUFFER_BYTES;
        let address = self.data.spare_mut()[start..start + BUFFER_BYTES].as_mut_ptr() as u64;
        // SAFETY: `at` is below BUFFER_COUNT and the memory holds as many aligned entries. The
        // kernel reads an entry only after the tail has passed it. The setters do not touch the
        // reserved field of the first entry, which is the tail.
        let entry = unsafe { &mut *self.first_entry.add(at) };
        entry.set_addr(address);
        entry.set_len(BUFFER_BYTES as u32);
        entry.set_bid(id);
        self.tail = self.tail.wrapping_add(1);
    }

    #[allow(unsafe_code)]
    fn publish_tail(&mut self) {
        let base = self.first_entry;
        // SAFETY: `base` is the group's first entry; its tail field is an aligned u16 that lives as
        // long as the group and that only this thread writes.
        unsafe {
            let tail = BufRingEntry::tail(base).cast_mut();
            AtomicU16::from_ptr(tail).store(self.tail, Ordering::Release);
        }
    }

    /// Unregisters the buffers. All receives must have completed.
    pub(super) fn release(&mut self, ring: &Ring) {
        if ring.with_submitter(|submitter| submitter.unregister_buf_ring(BUFFER_GROUP)).is_ok() {
            self.is_registered = false;
        }
    }
}

impl Drop for ReceiveBuffers {
    fn drop(&mut self) {
        if self.is_registered {
            // The kernel may still write to this memory: leak it.
            std::mem::forget(std::mem::take(&mut self.entries));
            std::mem::forget(std::mem::take(&mut self.data));
        }
    }
}

/// An `AlignedBuf` is aligned to 4 KiB, but the pages of the kernel may have 16 or 64 KiB.
fn allocate_entries(page_bytes: usize) -> (AlignedBuf, *mut BufRingEntry) {
    let mut memory = AlignedBuf::zeroed(ENTRIES_BYTES + page_bytes);
    let first = memory.as_mut_ptr().map_addr(|start| start.next_multiple_of(page_bytes));
    (memory, first.cast())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_begin_at_a_page_of_any_size() {
        for page_bytes in [4 << 10, 16 << 10, 64 << 10] {
            let (memory, first) = allocate_entries(page_bytes);
            assert_eq!(first.addr() % page_bytes, 0);
            assert!(first.addr() + ENTRIES_BYTES <= memory.as_ptr_range().end.addr());
        }
    }
}
