//! A hash index of one block, for blocks that the cache serves repeatedly.
//!
//! A binary search touches every second restart point on its way; with large values each lies on
//! another cache line. The hash index leads to the right restart point at once. The cache builds it
//! from the decoded block; it is never stored.

use super::entry::decode_entry;
use super::search::SearchResult;
use super::{Block, Damage};
use crate::prefetch::prefetch_bytes;
use crate::{Seq, key_hash};
use zerocopy::IntoBytes;

/// Blocks with more entries are not indexed: the index would cost more memory than the search
/// costs time.
const MAX_ENTRIES: usize = 64;
/// Blocks with more bytes are not indexed: restart offsets have 16 bits.
const MAX_BYTES: usize = 1 << 16;

/// Bytes prefetched of a restart interval: entry header, key and a value of common size.
const PREFETCH_BYTES: usize = 1152;

/// Holds 16 bits of each key's hash and the restart offset of its newest version. Empty if the
/// block is not indexed.
#[derive(Debug, Default)]
pub(crate) struct BlockHashIndex(Box<[[u16; 2]]>);

fn extract_tag(hash: u64) -> u16 {
    // Filter lines and memtable slots are chosen by other bits of the hash.
    (hash >> 16) as u16
}

impl BlockHashIndex {
    /// Upper bound of the index's size.
    pub fn max_bytes(block: &Block) -> usize {
        if Self::is_indexable(block) {
            block.entry_count as usize * size_of::<[u16; 2]>()
        } else {
            0
        }
    }

    fn is_indexable(block: &Block) -> bool {
        block.entry_count as usize <= MAX_ENTRIES && block.entries_len as usize <= MAX_BYTES
    }

    /// The index is empty if the block is malformed; the search then reports the damage.
    pub fn build(block: &Block) -> BlockHashIndex {
        if !Self::is_indexable(block) {
            return BlockHashIndex::default();
        }
        BlockHashIndex(Self::index_keys(block).unwrap_or_default())
    }

    fn index_keys(block: &Block) -> Result<Box<[[u16; 2]]>, Damage> {
        let entries = block.entries();
        let mut slots = Vec::with_capacity(block.entry_count as usize);
        let mut key: Vec<u8> = Vec::new();
        let mut last_key: Vec<u8> = Vec::new();
        let mut at = 0;
        let mut restart = 0;
        while at < entries.len() {
            let entry = decode_entry(entries, at)?;
            if entry.shared == 0 {
                restart = at;
            }
            std::mem::swap(&mut key, &mut last_key);
            key.clear();
            key.extend(last_key.get(..entry.shared).ok_or("block has a malformed entry")?);
            key.extend(entry.suffix);
            if at == 0 || key != last_key {
                slots.push([extract_tag(key_hash(&key)), restart as u16]);
            }
            at = entry.next;
        }
        Ok(slots.into())
    }

    /// Offset of the restart point to search from.
    fn find_restart(&self, hash: u64) -> Option<usize> {
        let slot = self.0.iter().find(|[tag, _]| *tag == extract_tag(hash))?;
        Some(usize::from(slot[1]))
    }

    /// Prefetches what [`BlockHashIndex::search`] reads first.
    pub fn prefetch(&self) {
        prefetch_bytes(self.0.as_bytes());
    }

    /// Prefetches the entry that a search for a key with this hash finds, and the start of its
    /// value.
    pub fn prefetch_entry(&self, block: &Block, hash: u64) {
        if let Some(restart) = self.find_restart(hash) {
            let entries = block.entries();
            prefetch_bytes(&entries[restart..entries.len().min(restart + PREFETCH_BYTES)]);
        }
    }

    /// [`Block::search`] from the indexed restart point. `hash` is the key's [`key_hash`].
    pub fn search(
        &self,
        block: &Block,
        key: &[u8],
        hash: u64,
        at: Seq,
    ) -> Result<SearchResult, Damage> {
        if self.0.is_empty() {
            return block.search(key, at);
        }
        match self.find_restart(hash) {
            // The key is in no later block: if its versions continued there, this index would list
            // it.
            None => Ok(SearchResult::Absent),
            Some(restart) => match block.search_from(restart, key, at)? {
                found @ SearchResult::Found { .. } => Ok(found),
                // Another key has the same tag, or all versions after the restart are too new.
                SearchResult::Absent | SearchResult::PastEnd => block.search(key, at),
            },
        }
    }
}
