//! Where the index blocks, filter blocks and leaf maps of an SSTable lie, and how they are decoded.

use super::filter::{Filter, LINES_PER_BLOCK, compute_frame_bytes, locate_hash};
use super::footer::Footer;
use super::index::Index;
use crate::block::{BlockKey, Damage, FRAME_HEADER_BYTES, FrameKind, read_u64, verify_frame};
use crate::{Error, LeafMask, Result};
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

/// What stays in memory while an SSTable is open.
#[derive(Debug)]
pub(super) struct Layout {
    pub path: Rc<Path>,
    pub footer: Footer,
    /// The index of the index blocks.
    pub top: Rc<Index>,
}

/// Bytes of the file; they must include the frames that are decoded from them.
#[derive(Clone, Copy)]
pub(super) struct FileBytes<'a> {
    pub offset: u64,
    pub bytes: &'a [u8],
}

impl<'a> FileBytes<'a> {
    /// Verifies a frame; returns its payload and its count.
    fn open_frame(
        self,
        footer: &Footer,
        frame: &Range<u64>,
        kind: FrameKind,
    ) -> std::result::Result<(&'a [u8], u32), Damage> {
        let within = (frame.start - self.offset) as usize..(frame.end - self.offset) as usize;
        let bytes = self.bytes.get(within).ok_or("block is cut off")?;
        let header = verify_frame(bytes, kind, BlockKey { uid: footer.uid, offset: frame.start })?;
        Ok((&bytes[FRAME_HEADER_BYTES..], header.count))
    }
}

impl Layout {
    pub fn decode(path: Rc<Path>, footer: Footer, file: FileBytes<'_>) -> Result<Self> {
        let frame = footer.top_frame();
        let corruption = |what| Error::corruption(&path, frame.start, what);
        let (payload, count) =
            file.open_frame(&footer, &frame, FrameKind::TopIndex).map_err(corruption)?;
        if count != footer.index_blocks() {
            let expected = footer.index_blocks();
            let what = format!("top-level index has {count} blocks, the footer says {expected}");
            return Err(Error::corruption(&path, frame.start, what));
        }
        let top = Index::decode(payload, count, footer.index_offset..footer.filter_offset);
        let top = Rc::new(top.map_err(corruption)?);
        Ok(Layout { path, footer, top })
    }

    /// Both copies of index block `n`.
    pub fn index_frames(&self, n: usize) -> [Range<u64>; 2] {
        let first = self.top.handle(n);
        let distance = self.footer.filter_end() - self.footer.index_offset;
        [first.offset..first.end(), first.offset + distance..first.end() + distance]
    }

    /// Decodes the copy of index block `n` in `frame`.
    pub fn decode_index(&self, n: usize, frame: &Range<u64>, file: FileBytes<'_>) -> Result<Index> {
        self.parse_index(n, frame, file)
            .map_err(|what| Error::corruption(&self.path, frame.start, what))
    }

    fn parse_index(
        &self,
        n: usize,
        frame: &Range<u64>,
        file: FileBytes<'_>,
    ) -> std::result::Result<Index, Damage> {
        let (payload, count) = file.open_frame(&self.footer, frame, FrameKind::Index)?;
        let (start, end) =
            read_u64(payload, 0).zip(read_u64(payload, 8)).ok_or("index is truncated")?;
        if start > end || end > self.footer.index_offset {
            return Err("index block points outside the data");
        }
        let index = Index::decode(&payload[16..], count, start..end)?;
        let is_consistent =
            index.smallest() == self.top.lower_bound(n) && index.largest() == self.top.separator(n);
        is_consistent.then_some(index).ok_or("index block differs from the top-level index")
    }

    /// The leaf map of index block `n`.
    pub fn leaf_map_frame(&self, n: usize) -> Range<u64> {
        let all = self.footer.leaf_map_frames();
        let masks = u64::from(self.footer.index_block_entries) * LeafMask::BYTES as u64;
        let full_frame = FRAME_HEADER_BYTES as u64 + masks;
        let start = all.start + n as u64 * full_frame;
        start..all.end.min(start + full_frame)
    }

    pub fn decode_leaf_map(&self, n: usize, file: FileBytes<'_>) -> Result<Vec<LeafMask>> {
        let frame = self.leaf_map_frame(n);
        file.open_frame(&self.footer, &frame, FrameKind::LeafMap)
            .map(|(payload, _)| payload.as_chunks().0.iter().copied().map(LeafMask).collect())
            .map_err(|what| Error::corruption(&self.path, frame.start, what))
    }

    /// The filter block of a hash, and its line there.
    #[inline]
    pub fn locate_hash(&self, hash: u64) -> (usize, usize) {
        locate_hash(hash, self.footer.filter_lines)
    }

    pub fn filter_blocks(&self) -> usize {
        (self.footer.filter_lines as usize).div_ceil(LINES_PER_BLOCK)
    }

    pub fn filter_frame(&self, n: usize) -> Range<u64> {
        let start = self.footer.filter_offset + compute_frame_bytes(n * LINES_PER_BLOCK);
        start..self.footer.filter_end().min(start + compute_frame_bytes(LINES_PER_BLOCK))
    }

    pub fn decode_filter(&self, n: usize, file: FileBytes<'_>) -> Result<Filter> {
        let frame = self.filter_frame(n);
        file.open_frame(&self.footer, &frame, FrameKind::Filter)
            .and_then(|(payload, lines)| Filter::decode(payload, lines))
            .map_err(|what| Error::corruption(&self.path, frame.start, what))
    }
}
