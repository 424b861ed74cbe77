//! Reads a data block in descending order.
//!
//! Entries decode only forward, so the cursor decodes one restart interval (the entries from one
//! restart point to the next) at a time and returns it from its end.

use super::entry::decode_entry;
use super::{Block, Damage, ValueRange};
use crate::{EntryKind, EntryRef, Seq};
use std::ops::Bound;

/// Maximum number of entries accepted in one restart interval; the writer stops at 16. Bounds the
/// memory that the reconstructed keys of a malformed block can take.
const MAX_INTERVAL_ENTRIES: usize = 256;

#[derive(Debug)]
struct DecodedEntry {
    /// End of its key in [`ReverseBlockCursor::keys`]; the next key starts there.
    key_end: usize,
    seq: Seq,
    kind: EntryKind,
    value: ValueRange,
}

#[derive(Debug, Default)]
pub(crate) struct ReverseBlockCursor {
    block: Option<Block>,
    /// Restart intervals not decoded yet; they precede `interval`.
    intervals_left: usize,
    /// The current interval up to the current entry, which is the last element.
    interval: Vec<DecodedEntry>,
    /// Keys of the current interval, back to back.
    keys: Vec<u8>,
}

fn is_beyond(key: &[u8], bound: Bound<&[u8]>) -> bool {
    match bound {
        Bound::Unbounded => false,
        Bound::Included(last) => key > last,
        Bound::Excluded(end) => key >= end,
    }
}

impl ReverseBlockCursor {
    /// Moves to the last entry of `block` within `bound`; false if there is none.
    pub fn seek(&mut self, block: Block, bound: Bound<&[u8]>) -> Result<bool, Damage> {
        self.clear();
        self.intervals_left = match bound {
            Bound::Unbounded => block.restart_count as usize,
            Bound::Included(key) => block.count_restarts_while(|entry| entry.suffix <= key)?,
            Bound::Excluded(key) => block.count_restarts_while(|entry| entry.suffix < key)?,
        };
        self.block = Some(block);
        if !self.decode_interval()? {
            return Ok(false);
        }

        while self.entry().is_some_and(|entry| is_beyond(entry.key, bound)) {
            self.advance()?;
        }
        Ok(self.entry().is_some())
    }

    /// Moves to the previous entry; false at the start of the block.
    pub fn advance(&mut self) -> Result<bool, Damage> {
        if self.interval.pop().is_none() {
            return Ok(false);
        }
        if self.interval.is_empty() {
            return self.decode_interval();
        }
        Ok(true)
    }

    /// Releases the block.
    pub fn clear(&mut self) {
        self.block = None;
        self.interval.clear();
    }

    pub fn entry(&self) -> Option<EntryRef<'_>> {
        let DecodedEntry { key_end, seq, kind, value } = *self.interval.last()?;
        let key_start = self.interval.len().checked_sub(2).map_or(0, |i| self.interval[i].key_end);
        let value = self.block.as_ref()?.value(value);
        Some(EntryRef { key: &self.keys[key_start..key_end], seq, kind, value })
    }

    /// Decodes the previous interval that has entries; false at the start of the block.
    fn decode_interval(&mut self) -> Result<bool, Damage> {
        let Some(block) = &self.block else { return Ok(false) };
        while self.interval.is_empty() {
            let Some(restart) = self.intervals_left.checked_sub(1) else {
                self.block = None;
                return Ok(false);
            };
            let count = block.restart_count as usize;
            let end =
                if restart + 1 < count { block.restart_offset(restart + 1) } else { usize::MAX };
            let end = end.min(block.entries_len as usize);
            self.intervals_left = restart;
            self.keys.clear();
            let mut at = block.restart_offset(restart);
            let mut last_key = 0..0;
            while at < end {
                let entry = decode_entry(block.entries(), at)?;
                if entry.shared > last_key.len() || self.interval.len() == MAX_INTERVAL_ENTRIES {
                    return Err("block has a malformed entry");
                }
                let start = self.keys.len();
                self.keys.extend_from_within(last_key.start..last_key.start + entry.shared);
                self.keys.extend_from_slice(entry.suffix);
                last_key = start..self.keys.len();
                self.interval.push(DecodedEntry {
                    key_end: last_key.end,
                    seq: entry.seq,
                    kind: entry.kind,
                    value: entry.value,
                });
                at = entry.next;
            }
        }
        Ok(true)
    }
}
