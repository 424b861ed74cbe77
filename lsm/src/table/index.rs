//! An index: length and separator key of consecutive blocks. An index block lists data blocks, the
//! top-level index lists index blocks.
//!
//! In memory the index consists of a few flat arrays, in which a search mostly compares abbreviated
//! separators ([`crate::prefix`]). Blocks lie back to back, so their lengths yield their offsets.

use crate::block::{Damage, FRAME_HEADER_BYTES, read_u32};
use crate::prefetch::{prefetch, prefetch_bytes};
use crate::prefix::{InfixLearner, KeyAbbreviator, measure_common_prefix};
use std::cell::Cell;
use std::ops::Range;
use zerocopy::IntoBytes;

/// Position of a data block's frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockHandle {
    /// File offset.
    pub offset: u64,
    /// Bytes of the frame.
    pub len: usize,
}

impl BlockHandle {
    /// File offset of the first byte after the frame.
    pub fn end(self) -> u64 {
        self.offset + self.len as u64
    }
}

#[derive(Debug, Default)]
pub(super) struct IndexBuilder {
    /// Encoded pairs of frame length and end of the separator in `keys`.
    blocks: Vec<u8>,
    /// Separators, back to back.
    keys: Vec<u8>,
}

impl IndexBuilder {
    /// Adds a block. `separator` is at or after its last key, and before the first key of the next
    /// block unless the versions of one key extend over both.
    pub fn add(&mut self, separator: &[u8], frame_len: usize) {
        self.keys.extend_from_slice(separator);
        self.blocks.extend_from_slice(&(frame_len as u32).to_le_bytes());
        self.blocks.extend_from_slice(&(self.keys.len() as u32).to_le_bytes());
    }

    /// Number of blocks.
    pub fn blocks(&self) -> u32 {
        (self.blocks.len() / 8) as u32
    }

    pub fn last_separator(&self) -> &[u8] {
        let previous_end =
            self.blocks.len().checked_sub(12).and_then(|at| read_u32(&self.blocks, at));
        &self.keys[previous_end.unwrap_or(0) as usize..]
    }

    /// Appends the encoded index: length of the smallest key, blocks, smallest key, separators.
    pub fn encode(&self, smallest: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(&(smallest.len() as u32).to_le_bytes());
        out.extend_from_slice(&self.blocks);
        out.extend_from_slice(smallest);
        out.extend_from_slice(&self.keys);
    }
}

/// Cuts the index of a table into index blocks.
#[derive(Debug, Default)]
pub(super) struct IndexBlocks {
    /// Each index block, with the file range of its data blocks.
    pub blocks: Vec<(IndexBuilder, Range<u64>)>,
    /// About the size of one copy of all index blocks.
    pub bytes: usize,
}

impl IndexBlocks {
    pub fn add(&mut self, separator: &[u8], block: BlockHandle, max_entries: u32) {
        if self.blocks.last().is_none_or(|(index, _)| index.blocks() >= max_entries) {
            self.blocks.push((IndexBuilder::default(), block.offset..block.offset));
            self.bytes += FRAME_HEADER_BYTES + 20 + separator.len();
        }
        if let Some((index, data)) = self.blocks.last_mut() {
            index.add(separator, block.len);
            data.end = block.end();
        }
        self.bytes += 8 + separator.len();
    }
}

/// Blocks per group. A search finds the group first, then the block in it: each step reads few
/// cache lines.
const GROUP_BLOCKS: usize = 16;

/// What a point read needs of a block, in one place.
#[derive(Debug)]
struct BlockEntry {
    /// File offset of the frame, which ends where the next one begins.
    offset: u64,
    /// End of the separator in [`Index::keys`].
    key_end: u32,
    cache_slot: Cell<u32>,
}

#[derive(Debug)]
pub(crate) struct Index {
    smallest: Box<[u8]>,
    /// Separators, back to back.
    keys: Box<[u8]>,
    /// One per block, and a last one for the end of the data.
    blocks: Vec<BlockEntry>,
    abbreviator: KeyAbbreviator,
    /// Abbreviated separators.
    separators: Vec<u128>,
    /// The first separator of each group.
    group_starts: Vec<u128>,
}

impl Index {
    /// Decodes the index of `count` blocks, which fill this part of the file.
    pub fn decode(payload: &[u8], count: u32, range: Range<u64>) -> Result<Index, Damage> {
        let truncated = "index is truncated";
        let smallest_len = read_u32(payload, 0).ok_or(truncated)? as usize;
        let count = count as usize;
        let smallest_at = count.checked_mul(8).and_then(|n| n.checked_add(4)).ok_or(truncated)?;
        let keys_at = smallest_at.checked_add(smallest_len).ok_or(truncated)?;
        let smallest: Box<[u8]> = payload.get(smallest_at..keys_at).ok_or(truncated)?.into();
        let keys: Box<[u8]> = payload.get(keys_at..).ok_or(truncated)?.into();

        let mut blocks: Vec<BlockEntry> = Vec::with_capacity(count + 1);
        let entry =
            |offset, key_end| BlockEntry { offset, key_end, cache_slot: Cell::new(u32::MAX) };
        let mut offset = range.start;
        for encoded in payload[4..smallest_at].as_chunks::<8>().0 {
            let len = read_u32(encoded, 0).ok_or(truncated)?;
            let key_end = read_u32(encoded, 4).ok_or(truncated)?;
            if (len as usize) < FRAME_HEADER_BYTES
                || key_end < blocks.last().map_or(0, |last| last.key_end)
            {
                return Err("index has an invalid block");
            }
            blocks.push(entry(offset, key_end));
            offset += u64::from(len);
        }
        let keys_end = keys.len() as u32;
        if blocks.last().map(|last| last.key_end) != Some(keys_end) {
            return Err("index keys are inconsistent");
        }
        if offset != range.end {
            return Err("index does not cover the data blocks");
        }
        blocks.push(entry(offset, keys_end));
        let mut index = Index {
            smallest,
            keys,
            blocks,
            abbreviator: KeyAbbreviator::default(),
            separators: Vec::new(),
            group_starts: Vec::new(),
        };
        index.abbreviate_separators();
        if index.smallest() > index.largest() || !index.separators.is_sorted() {
            return Err("index keys are out of order");
        }
        Ok(index)
    }

    fn abbreviate_separators(&mut self) {
        let mut learner = InfixLearner::default();
        learner.add(&self.smallest);
        (0..self.len()).for_each(|i| learner.add(self.separator(i)));
        self.abbreviator = learner.abbreviator();
        self.separators =
            (0..self.len()).map(|i| self.abbreviator.abbreviate(self.separator(i))).collect();
        self.group_starts = self.separators.iter().copied().step_by(GROUP_BLOCKS).collect();
    }

    /// The smallest key of the table, or the last separator of the previous index block.
    pub fn smallest(&self) -> &[u8] {
        &self.smallest
    }

    /// Inclusive lower bound of the keys in block `i`.
    pub fn lower_bound(&self, i: usize) -> &[u8] {
        i.checked_sub(1).map_or(self.smallest(), |previous| self.separator(previous))
    }

    /// The last separator; in the top-level index, the table's largest key.
    pub fn largest(&self) -> &[u8] {
        self.len().checked_sub(1).map_or(&[], |last| self.separator(last))
    }

    /// Number of blocks.
    pub fn len(&self) -> usize {
        self.blocks.len() - 1
    }

    /// A key at or after the last key of block `i`; see [`IndexBuilder::add`].
    pub fn separator(&self, i: usize) -> &[u8] {
        let start = i.checked_sub(1).map_or(0, |previous| self.blocks[previous].key_end);
        &self.keys[start as usize..self.blocks[i].key_end as usize]
    }

    pub fn handle(&self, i: usize) -> BlockHandle {
        let offset = self.blocks[i].offset;
        BlockHandle { offset, len: (self.blocks[i + 1].offset - offset) as usize }
    }

    /// File offset of block `i`.
    pub fn offset(&self, i: usize) -> u64 {
        self.blocks[i].offset
    }

    /// The cache's hint where it last held block `i`.
    pub fn cache_slot(&self, i: usize) -> &Cell<u32> {
        &self.blocks[i].cache_slot
    }

    /// The blocks among which the search for an abbreviated key ends.
    fn find_group(&self, key: u128) -> Range<usize> {
        let end = self.group_starts.partition_point(|start| *start < key);
        let start = end.saturating_sub(1) * GROUP_BLOCKS;
        start..(end * GROUP_BLOCKS).min(self.len())
    }

    /// End of the range of blocks that may hold keys up to `key`; `is_inclusive` says whether `key`
    /// belongs to them.
    pub fn find_block_after(&self, key: &[u8], is_inclusive: bool) -> usize {
        let mut block = self.find_block(key);
        // Versions of the key may extend over further blocks.
        while is_inclusive && block < self.len() && self.separator(block) == key {
            block += 1;
        }
        (block + 1).min(self.len())
    }

    /// The first block that may hold `key` or a larger key; [`Index::len`] if there is none.
    pub fn find_block(&self, key: &[u8]) -> usize {
        let short = self.abbreviator.abbreviate(key);
        let group = self.find_group(short);
        let mut low = group.start + self.separators[group].partition_point(|s| *s < short);
        if self.separators.get(low) != Some(&short) {
            return low;
        }
        // Equal abbreviations decide nothing: compare whole separators.
        let mut high = low + self.separators[low..].partition_point(|s| *s == short);
        while low < high {
            let middle = (low + high) / 2;
            if self.separator(middle) < key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Prefetches what [`Index::find_block`] reads last.
    pub fn prefetch(&self, key: &[u8]) {
        let group = self.find_group(self.abbreviator.abbreviate(key));
        prefetch_bytes(self.separators[group.clone()].as_bytes());
        if let Some(block) = self.blocks.get(group.start) {
            prefetch(block);
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.keys.len()
            + self.smallest.len()
            + self.abbreviator.memory_bytes()
            + (self.separators.capacity() + self.group_starts.capacity()) * size_of::<u128>()
            + self.blocks.capacity() * size_of::<BlockEntry>()
    }
}

/// A short key at or after `last` and, unless both are equal, before `next`.
pub(super) fn choose_separator<'a>(last: &'a [u8], next: &'a [u8]) -> &'a [u8] {
    // `next`, cut one byte after the common prefix, sorts after `last`, and before `next` if that
    // is longer.
    let len = measure_common_prefix(last, next) + 1;
    if len < next.len() && len < last.len() { &next[..len] } else { last }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encode_index(keys: &[Vec<u8>], lens: &[usize]) -> (Vec<u8>, u64) {
        let mut builder = IndexBuilder::default();
        for (key, len) in keys.iter().zip(lens) {
            builder.add(key, *len);
        }
        let smallest = &keys[0];
        let mut out = Vec::new();
        builder.encode(smallest, &mut out);
        assert_eq!(builder.last_separator(), keys.last().unwrap());
        (out, lens.iter().map(|len| *len as u64).sum())
    }

    proptest! {
        #[test]
        fn find_block_agrees_with_linear_search(
            mut keys in prop::collection::vec(prop::collection::vec(0u8..3, 0..14), 1..50),
            common in prop::collection::vec(0u8..3, 0..4),
            probes in prop::collection::vec(prop::collection::vec(0u8..3, 0..14), 50),
            len in FRAME_HEADER_BYTES..20_000usize,
        ) {
            keys.iter_mut().for_each(|key| { key.splice(0..0, common.iter().copied()); });
            keys.sort();
            let lens: Vec<usize> = (0..keys.len()).map(|i| len + i * 1000).collect();
            let (bytes, end) = encode_index(&keys, &lens);
            let index = Index::decode(&bytes, keys.len() as u32, 0..end).unwrap();
            prop_assert_eq!(index.largest(), keys.last().unwrap().as_slice());
            let mut offset = 0;
            for (i, len) in lens.iter().enumerate() {
                prop_assert_eq!(index.handle(i), BlockHandle { offset, len: *len });
                prop_assert_eq!(index.offset(i), offset);
                offset = index.handle(i).end();
            }
            let longer = probes.iter().map(|p| [common.as_slice(), p.as_slice()].concat());
            for probe in probes.iter().cloned().chain(longer.collect::<Vec<_>>()) {
                prop_assert_eq!(index.find_block(&probe), keys.partition_point(|k| *k < probe));
            }
        }

        #[test]
        fn separator_lies_between_its_keys(a in prop::collection::vec(0u8..3, 0..8),
                               b in prop::collection::vec(0u8..3, 0..8)) {
            let (last, next) = if a <= b { (&a, &b) } else { (&b, &a) };
            let s = choose_separator(last, next);
            prop_assert!(s.len() <= last.len());
            prop_assert!(last.as_slice() <= s);
            prop_assert!(s < next.as_slice() || last == next);
        }

        #[test]
        fn random_bytes_never_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..100), count in 0u32..5)
        {
            let lens = bytes.get(4..).unwrap_or_default().as_chunks::<8>().0;
            let lens = lens.iter().take(count as usize).map(|block| read_u32(block, 0).unwrap());
            if let Ok(index) = Index::decode(&bytes, count, 0..lens.map(u64::from).sum()) {
                index.find_block(b"abc");
            }
        }

        #[test]
        fn changed_block_length_is_detected(
            lens in prop::collection::vec(FRAME_HEADER_BYTES..9000, 1..20),
            at in any::<prop::sample::Index>(), flip in 1u32..,
        ) {
            let keys: Vec<Vec<u8>> = (0..lens.len() as u8).map(|n| vec![n]).collect();
            let (mut bytes, end) = encode_index(&keys, &lens);
            let at = 4 + at.index(lens.len()) * 8;
            let wrong = read_u32(&bytes, at).unwrap() ^ flip;
            bytes[at..at + 4].copy_from_slice(&wrong.to_le_bytes());
            prop_assert!(Index::decode(&bytes, lens.len() as u32, 0..end).is_err());
        }
    }

    #[test]
    fn wrong_count_or_end_is_rejected() {
        let (bytes, end) = encode_index(&[b"a".to_vec(), b"b".to_vec()], &[100, 100]);
        assert!(Index::decode(&bytes, 2, 0..end).is_ok());
        assert!(Index::decode(&bytes, 2, 0..end + 1).is_err());
        assert!(Index::decode(&bytes, 1, 0..end).is_err());
        assert!(Index::decode(&bytes, 0, 0..0).is_err());
        assert!(Index::decode(&bytes, u32::MAX, 0..end).is_err());
        assert!(Index::decode(&bytes[..bytes.len() - 1], 2, 0..end).is_err());
    }
}
