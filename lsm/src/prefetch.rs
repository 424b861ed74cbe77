//! Processor prefetch.
//!
//! A point read follows a chain of pointers through memory that is rarely cached. In a group of
//! reads each step can be prefetched for all of them at once, so that the latencies overlap:
//! [`crate::Engine::prefetch`].

/// Cache line size, bytes.
const LINE_BYTES: usize = 64;
/// A value of 1 KiB with its metadata. In longer ones the hardware prefetcher detects the pattern.
const MAX_LINES: usize = 24;
/// Holds a key and the metadata before a value, or that behind it.
const END_BYTES: usize = 3 * LINE_BYTES;

/// How much of their values the reads of a group need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValuePart {
    Whole,
    /// Only the metadata, as for an overwrite.
    Ends,
}

impl ValuePart {
    #[inline]
    pub fn prefetch(self, value: &[u8]) {
        match (self, value.first_chunk::<END_BYTES>(), value.last_chunk::<END_BYTES>()) {
            (ValuePart::Ends, Some(first), Some(last)) => {
                prefetch_bytes(first);
                prefetch_bytes(last);
            }
            _ => prefetch_bytes(value),
        }
    }
}

/// Prefetches the first cache line of `target`.
#[inline]
pub(crate) fn prefetch<T>(target: &T) {
    prefetch_line(std::ptr::from_ref(target).cast());
}

/// Prefetches the first [`MAX_LINES`] cache lines of `bytes`.
#[inline]
pub(crate) fn prefetch_bytes<Byte>(bytes: &[Byte]) {
    const { assert!(size_of::<Byte>() == 1) };
    let bytes = bytes.get(..MAX_LINES * LINE_BYTES).unwrap_or(bytes);
    let (lines, rest) = bytes.as_chunks::<LINE_BYTES>();
    lines.iter().for_each(prefetch);
    rest.first().into_iter().for_each(prefetch);
    // The last byte may be on another line than the start of its chunk.
    if let Some(last) = bytes.last() {
        prefetch(last);
    }
}

#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code)]
#[inline]
fn prefetch_line(at: *const u8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: a prefetch neither reads nor faults, whatever the address; SSE is part of x86-64.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(at.cast()) };
}

#[cfg(not(target_arch = "x86_64"))]
#[inline]
fn prefetch_line(_: *const u8) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_length_can_be_prefetched() {
        prefetch(&());
        prefetch(&[0u8; 300]);
        for len in [0, 1, 63, 64, 65, 5000] {
            prefetch_bytes(&vec![0_u8; len]);
        }
        prefetch_bytes(b"");
    }
}
