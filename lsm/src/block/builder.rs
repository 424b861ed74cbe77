//! Encodes data blocks.

use super::entry::{MAX_OVERHEAD_BYTES, encode_entry};
use super::{BlockKey, Codec, Compressor, FRAME_HEADER_BYTES, FrameCounts, FrameKind, seal_frame};
use crate::EntryRef;
use crate::prefix::measure_common_prefix;

/// Maximum number of entries from one restart point to the next.
const RESTART_ENTRIES: u32 = 16;
/// Maximum number of bytes from a restart point to the start of another entry of its interval, so
/// that searches skip large values.
const RESTART_BYTES: usize = 1024;

/// Builds one data block after another in the same buffer.
#[derive(Debug)]
pub(crate) struct BlockBuilder {
    frame: Vec<u8>,
    restarts: Vec<u32>,
    last_key: Vec<u8>,
    entry_count: u32,
    entries_since_restart: u32,
}

impl BlockBuilder {
    pub fn new() -> Self {
        BlockBuilder {
            frame: vec![0; FRAME_HEADER_BYTES],
            restarts: Vec::new(),
            last_key: Vec::new(),
            entry_count: 0,
            entries_since_restart: 0,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.entry_count == 0
    }

    /// Size of the frame as it is now, uncompressed.
    pub fn bytes(&self) -> usize {
        self.frame.len() + self.restarts.len() * 4
    }

    /// Upper bound of the frame's size with `entry` added.
    pub fn bytes_with(&self, entry: EntryRef<'_>) -> usize {
        self.bytes() + 4 + MAX_OVERHEAD_BYTES + entry.key.len() + entry.value.len()
    }

    /// Whether the entry at offset `at` must store its whole key.
    fn is_restart_due(&self, at: usize) -> bool {
        self.entries_since_restart == RESTART_ENTRIES
            || self.restarts.last().is_none_or(|last| at - *last as usize >= RESTART_BYTES)
    }

    /// Entries must come in key order, newest version of a key first.
    pub fn add(&mut self, entry: EntryRef<'_>) {
        let at = self.frame.len() - FRAME_HEADER_BYTES;
        let shared = if self.is_restart_due(at) {
            self.restarts.push(at as u32);
            self.entries_since_restart = 0;
            0
        } else {
            measure_common_prefix(&self.last_key, entry.key)
        };
        encode_entry(&mut self.frame, shared, entry);
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(&entry.key[shared..]);
        self.entry_count += 1;
        self.entries_since_restart += 1;
    }

    /// Returns the sealed frame for `key`, compressed if that saves at least 1/8. Call
    /// [`BlockBuilder::clear`] afterwards.
    pub fn finish<'a>(&'a mut self, compressor: &'a mut Compressor, key: BlockKey) -> &'a [u8] {
        for restart in &self.restarts {
            self.frame.extend_from_slice(&restart.to_le_bytes());
        }
        let counts = FrameCounts { items: self.entry_count, restarts: self.restarts.len() as u32 };
        let codec = compressor.codec();
        if let Some(frame) =
            compressor.compress_payload(FRAME_HEADER_BYTES, &self.frame[FRAME_HEADER_BYTES..])
        {
            seal_frame(frame, FrameKind::Data, codec, counts, key);
            return frame;
        }
        seal_frame(&mut self.frame, FrameKind::Data, Codec::None, counts, key);
        &self.frame
    }

    /// Starts the next block in the same memory.
    pub fn clear(&mut self) {
        self.frame.truncate(FRAME_HEADER_BYTES);
        self.restarts.clear();
        self.last_key.clear();
        self.entry_count = 0;
        self.entries_since_restart = 0;
    }
}
