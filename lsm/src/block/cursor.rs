//! Reads a data block in ascending order.

use super::entry::decode_entry;
use super::{Block, Damage, ValueRange};
use crate::{EntryKind, EntryRef, Seq};

/// A position in a block. Reuses its key buffer from block to block.
#[derive(Debug, Default)]
pub(crate) struct BlockCursor {
    block: Option<Block>,
    key: Vec<u8>,
    current: Option<(Seq, EntryKind, ValueRange)>,
    /// Offset of the next entry.
    next: usize,
}

impl BlockCursor {
    /// Moves to the first entry of `block`.
    pub fn seek_to_first(&mut self, block: Block) -> Result<bool, Damage> {
        self.block = Some(block);
        self.next = 0;
        self.key.clear();
        self.advance()
    }

    /// Moves to the first entry of `block` at or after `key`; false if there is none.
    pub fn seek(&mut self, block: Block, key: &[u8]) -> Result<bool, Damage> {
        self.next = block.find_restart_before(key, Seq(u64::MAX))?;
        self.block = Some(block);
        self.key.clear();
        while self.advance()? {
            if self.key.as_slice() >= key {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Moves to the next entry; false at the end of the block.
    pub fn advance(&mut self) -> Result<bool, Damage> {
        self.current = None;
        let Some(block) = &self.block else { return Ok(false) };
        if self.next >= block.entries_len as usize {
            self.block = None;
            return Ok(false);
        }
        let entry = decode_entry(block.entries(), self.next)?;
        if entry.shared > self.key.len() {
            return Err("block has a malformed entry");
        }
        self.key.truncate(entry.shared);
        self.key.extend_from_slice(entry.suffix);
        self.next = entry.next;
        self.current = Some((entry.seq, entry.kind, entry.value));
        Ok(true)
    }

    /// Releases the block.
    pub fn clear(&mut self) {
        self.block = None;
        self.current = None;
    }

    pub fn entry(&self) -> Option<EntryRef<'_>> {
        let (seq, kind, value) = self.current?;
        let value = self.block.as_ref()?.value(value);
        Some(EntryRef { key: &self.key, seq, kind, value })
    }
}
