//! Passes over a request that was refused before it has arrived, without buffering it.

use zerocopy::FromBytes;

use super::header::{CHECKSUM_START_OFFSET, WireRequest};

/// The header of an incomplete request. Only [`Self::is_intact`] confirms its fields.
#[derive(Debug)]
pub struct PartialFrame {
    pub op: u8,
    pub request_id: u64,
    pub deadline_us: u32,
    /// Length of the whole frame.
    pub bytes: usize,
    skipped: usize,
    checksum: u32,
    expected_checksum: u32,
    needs_checksum: bool,
}

impl PartialFrame {
    /// `None` until the header has arrived.
    pub fn parse(start: &[u8]) -> Option<Self> {
        let (wire, _) = WireRequest::ref_from_prefix(start).ok()?;
        Some(PartialFrame {
            op: wire.prefix.op,
            request_id: wire.prefix.request_id.get(),
            deadline_us: wire.deadline_us.get(),
            bytes: wire.prefix.len.get() as usize + size_of::<u32>(),
            skipped: 0,
            checksum: 0,
            expected_checksum: wire.prefix.crc.get(),
            needs_checksum: true,
        })
    }

    /// For a frame whose id is known to be right: any content then counts as intact.
    pub fn ignore_content(&mut self) {
        self.needs_checksum = false;
    }

    /// How many of the next bytes [`Self::skip`] only counts.
    pub fn count_ignored_bytes(&self) -> usize {
        if self.needs_checksum { 0 } else { self.bytes - self.skipped }
    }

    /// Takes the stream from the frame's first byte on. Returns how much of `input` belongs to it.
    pub fn skip(&mut self, input: &[u8]) -> usize {
        let used = input.len().min(self.bytes - self.skipped);
        if self.needs_checksum {
            let start = CHECKSUM_START_OFFSET.saturating_sub(self.skipped).min(used);
            self.checksum = coronet_crc::crc32c_append(self.checksum, &input[start..used]);
        }
        self.skipped += used;
        used
    }

    pub fn is_skipped(&self) -> bool {
        self.skipped == self.bytes
    }

    pub fn is_intact(&self) -> bool {
        self.is_skipped() && (!self.needs_checksum || self.checksum == self.expected_checksum)
    }
}
