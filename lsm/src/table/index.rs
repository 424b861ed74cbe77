//! An index: length and separator key of consecutive blocks. An index block lists data blocks, the
//! top-level index lists index blocks.
//!
//! Blocks lie back to back, so their lengths yield their offsets. In memory an index takes 8 bytes
//! per block and its [`Separators`].

use super::separators::Separators;
use crate::block::{Damage, FRAME_HEADER_BYTES, read_u32};
use crate::prefix::measure_common_prefix;
use std::cell::Cell;
use std::ops::Range;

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

/// What a point read needs of a block, in one place.
#[derive(Debug)]
struct BlockEntry {
    /// The low bits of the distance from [`Index::start`]. A frame ends where the next one begins.
    offset: u32,
    cache_slot: Cell<u32>,
}

#[derive(Debug)]
pub(crate) struct Index {
    smallest: Box<[u8]>,
    largest: Box<[u8]>,
    separators: Separators,
    /// File offset of the first block.
    start: u64,
    /// One per block, and a last one for the end of the data.
    blocks: Box<[BlockEntry]>,
    /// The blocks at which the distance from `start` passes a multiple of 4 GiB.
    wraps: Box<[usize]>,
}

impl Index {
    /// Decodes the index of `count` blocks, which fill this part of the file.
    pub fn decode(payload: &[u8], count: u32, range: Range<u64>) -> Result<Index, Damage> {
        let truncated = "index is truncated";
        let smallest_len = read_u32(payload, 0).ok_or(truncated)? as usize;
        let count = count as usize;
        let smallest_at = count.checked_mul(8).and_then(|n| n.checked_add(4)).ok_or(truncated)?;
        let keys_at = smallest_at.checked_add(smallest_len).ok_or(truncated)?;
        let smallest = payload.get(smallest_at..keys_at).ok_or(truncated)?;
        let keys = payload.get(keys_at..).ok_or(truncated)?;

        let entry = |offset| BlockEntry { offset, cache_slot: Cell::new(u32::MAX) };
        let mut blocks = Vec::with_capacity(count + 1);
        let mut separators = Vec::with_capacity(count);
        let mut wraps = Vec::new();
        let (mut distance, mut key_start) = (0_u64, 0);
        blocks.push(entry(0));
        for encoded in payload[4..smallest_at].as_chunks::<8>().0 {
            let len = read_u32(encoded, 0).ok_or(truncated)?;
            let key_end = read_u32(encoded, 4).ok_or(truncated)? as usize;
            let separator = keys.get(key_start..key_end);
            let separator = separator.filter(|_| len as usize >= FRAME_HEADER_BYTES);
            separators.push(separator.ok_or("index has an invalid block")?);
            key_start = key_end;
            distance += u64::from(len);
            if distance >> u32::BITS > wraps.len() as u64 {
                wraps.push(blocks.len());
            }
            blocks.push(entry(distance as u32));
        }
        let largest = separators.last().filter(|_| key_start == keys.len());
        let largest = *largest.ok_or("index keys are inconsistent")?;
        if range.start.checked_add(distance) != Some(range.end) {
            return Err("index does not cover the data blocks");
        }
        let separators = Separators::encode(&separators).filter(|_| smallest <= largest);
        Ok(Index {
            smallest: smallest.into(),
            largest: largest.into(),
            separators: separators.ok_or("index keys are out of order")?,
            start: range.start,
            blocks: blocks.into(),
            wraps: wraps.into(),
        })
    }

    /// The smallest key of the table, or the last separator of the previous index block.
    pub fn smallest(&self) -> &[u8] {
        &self.smallest
    }

    /// Inclusive lower bound of the keys in block `i`.
    pub fn lower_bound(&self, i: usize) -> Vec<u8> {
        i.checked_sub(1).map_or_else(|| self.smallest.to_vec(), |previous| self.separator(previous))
    }

    /// The last separator; in the top-level index, the table's largest key.
    pub fn largest(&self) -> &[u8] {
        &self.largest
    }

    /// Number of blocks.
    pub fn len(&self) -> usize {
        self.blocks.len() - 1
    }

    /// A key at or after the last key of block `i`; see [`IndexBuilder::add`].
    pub fn separator(&self, i: usize) -> Vec<u8> {
        self.separators.get(i)
    }

    /// Whether versions of `key` may follow block `i`, which is the first that may hold it or later.
    pub fn continues_after(&self, i: usize, key: &[u8]) -> bool {
        self.separators.count_before(key, true) > i
    }

    pub fn handle(&self, i: usize) -> BlockHandle {
        let len = self.blocks[i + 1].offset.wrapping_sub(self.blocks[i].offset);
        BlockHandle { offset: self.offset(i), len: len as usize }
    }

    /// File offset of block `i`.
    #[inline]
    pub fn offset(&self, i: usize) -> u64 {
        let high = self.wraps.partition_point(|first| *first <= i) as u64;
        self.start + (high << u32::BITS) + u64::from(self.blocks[i].offset)
    }

    /// The cache's hint where it last held block `i`.
    pub fn cache_slot(&self, i: usize) -> &Cell<u32> {
        &self.blocks[i].cache_slot
    }

    /// End of the range of blocks that may hold keys up to `key`; `is_inclusive` says whether `key`
    /// belongs to them.
    pub fn find_block_after(&self, key: &[u8], is_inclusive: bool) -> usize {
        (self.separators.count_before(key, is_inclusive) + 1).min(self.len())
    }

    /// The first block that may hold `key` or a larger key; [`Index::len`] if there is none.
    pub fn find_block(&self, key: &[u8]) -> usize {
        self.separators.count_before(key, false)
    }

    /// Begins [`Index::find_block`], and prefetches what [`Index::find_block_in`] reads to end it.
    pub fn find_group(&self, key: &[u8]) -> Option<usize> {
        self.separators.find_group(key, false).inspect(|it| self.separators.prefetch_group(*it))
    }

    pub fn find_block_in(&self, group: Option<usize>, key: &[u8]) -> usize {
        self.separators.count_from(group, key, false)
    }

    /// Prefetches what [`Index::find_block`] reads first.
    pub fn prefetch(&self) {
        self.separators.prefetch();
    }

    pub fn memory_bytes(&self) -> usize {
        self.smallest.len()
            + self.largest.len()
            + self.separators.memory_bytes()
            + size_of_val(&*self.blocks)
            + size_of_val(&*self.wraps)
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
    fn blocks_may_span_more_than_4_gib() {
        let keys: Vec<Vec<u8>> = (0..20).map(|n| vec![n]).collect();
        for len in [1 << 30, (1 << 30) + 77, u32::MAX as usize] {
            let (bytes, end) = encode_index(&keys, &[len; 20]);
            let index = Index::decode(&bytes, 20, 9..9 + end).unwrap();
            for i in 0..20 {
                assert_eq!(index.handle(i), BlockHandle { offset: 9 + (i * len) as u64, len });
            }
        }
    }

    #[test]
    fn block_takes_at_most_16_bytes_of_memory() {
        let to_key = |n: u64| format!("pp/bench:{:018}", n * 3071).into_bytes();
        let cut = |n| choose_separator(&to_key(n), &to_key(n + 1)).to_vec();
        let (bytes, end) = encode_index(&Vec::from_iter((0..256).map(cut)), &[3400; 256]);
        let index = Index::decode(&bytes, 256, 0..end).unwrap();
        assert!(index.memory_bytes() + size_of::<Index>() <= 16 * 256, "{}", index.memory_bytes());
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
