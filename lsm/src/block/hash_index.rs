//! A hash index of one block, for blocks that the cache serves repeatedly.
//!
//! A binary search touches every second restart point on its way; with large values each lies on
//! another cache line. The hash index leads to the right restart point at once. The cache builds it
//! from the decoded block; it is never stored.

use super::entry::decode_entry;
use super::search::SearchResult;
use super::{Block, Damage};
use crate::prefetch::{ValuePart, prefetch_bytes};
use crate::{Seq, key_hash};
use zerocopy::IntoBytes;

/// Blocks with more entries are not indexed: the index would cost more memory than the search
/// costs time.
const MAX_ENTRIES: usize = 64;
/// Blocks with more bytes are not indexed: restart offsets have 16 bits.
const MAX_BYTES: usize = 1 << 16;

/// Indexing so few entries costs less than one search that misses the processor cache.
const MAX_EAGER_ENTRIES: u32 = 8;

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

    /// Whether to index a block that was just written, and so is in the processor cache.
    pub fn is_cheap(block: &Block) -> bool {
        (2..=MAX_EAGER_ENTRIES).contains(&block.entry_count)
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
        let mut at = 0;
        let mut restart = 0;
        while at < entries.len() {
            let entry = decode_entry(entries, at)?;
            if entry.shared == 0 {
                restart = at;
            }
            let replaced = key.get(entry.shared..).ok_or("block has a malformed entry")?;
            if at == 0 || replaced != entry.suffix {
                key.truncate(entry.shared);
                key.extend_from_slice(entry.suffix);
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

    /// Prefetches the restart interval in which a search finds a key with this hash.
    pub fn prefetch_entry(&self, block: &Block, hash: u64, part: ValuePart) {
        let slots = self.0.iter().skip_while(|[tag, _]| *tag != extract_tag(hash));
        let mut restarts = slots.map(|[_, restart]| usize::from(*restart));
        if let Some(start) = restarts.next() {
            let entries = block.entries();
            let end = restarts.find(|next| *next > start).unwrap_or(entries.len());
            let has_one_entry = block.restart_count == block.entry_count;
            let part = if has_one_entry { part } else { ValuePart::Whole };
            part.prefetch(&entries[start..end]);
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
