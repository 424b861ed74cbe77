//! SSTable version 4. It has today's data frames, and a single index frame.

use super::check_version;
use crate::block::{
    Block, BlockCursor, BlockKey, BlockMemory, FRAME_HEADER_BYTES, FrameKind, compute_checksum,
    read_u32, read_u64, verify_frame,
};
use crate::env::{Env, File, OpenMode, PAGE_BYTES};
use crate::table::read_range;
use crate::version::quarantine::key_after;
use crate::{Error, Result, TableUid};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

const VERSION: u32 = 4;
/// Data frames are read in chunks of this size, or of one larger frame.
const READ_CHUNK_BYTES: u64 = 1 << 20;

pub(super) struct OldTable<E: Env> {
    file: E::File,
    path: PathBuf,
    uid: TableUid,
    file_bytes: u64,
    footer: OldFooter,
    chunk: Rc<BlockMemory>,
    /// File offset of `chunk`.
    chunk_start: u64,
}

struct OldFooter {
    /// The data frames end where the index frame starts.
    index: Range<u64>,
    /// Size of the data frames before compression.
    raw_bytes: u64,
}

/// A data frame, with inclusive bounds for the keys whose newest version it may hold.
pub(super) struct OldBlock {
    pub offset: u64,
    pub len: usize,
    pub first: Rc<[u8]>,
    pub last: Rc<[u8]>,
}

impl<E: Env> OldTable<E> {
    /// Reads the footer.
    pub async fn open(env: &E, path: PathBuf, uid: TableUid) -> Result<Self> {
        let file = env.open(&path, OpenMode::Read).await;
        let file = file.map_err(|e| Error::io("open", &path, &e))?;
        let file_bytes = file.len().await.map_err(|e| Error::io("length", &path, &e))?;
        let offset = file_bytes.saturating_sub(PAGE_BYTES as u64);
        let (buf, at) = read_range(&file, &path, offset..offset + PAGE_BYTES as u64).await?;
        let page = &buf[at..at + PAGE_BYTES];
        let damage = |what| Error::corruption(&path, offset, what);
        // The checksum also covers the magic, the uid and, by the offset, the length of the file.
        let checksum = compute_checksum(BlockKey { uid, offset }, &[&page[..12], &page[16..]]);
        if read_u32(page, 12) != Some(checksum) {
            return Err(damage("footer checksum mismatch"));
        }
        check_version(&path, read_u32(page, 8).unwrap_or(0), VERSION)?;
        let footer = decode_footer(page).filter(|footer| footer.index.end <= offset);
        let footer = footer.ok_or_else(|| damage("footer places the index outside the file"))?;
        Ok(OldTable {
            file,
            path,
            uid,
            file_bytes,
            footer,
            chunk: BlockMemory::copy_of(&[]),
            chunk_start: 0,
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Size of the file if no block were compressed.
    pub fn uncompressed_bytes(&self) -> u64 {
        (self.file_bytes - self.footer.index.start).saturating_add(self.footer.raw_bytes)
    }

    /// The blocks with keys from `first` to `last`, inclusive, and their part of that range. The
    /// others belong to another engine or were compacted, so their damage does not count.
    pub async fn list_blocks(&self, first: &[u8], last: &[u8]) -> Result<Vec<OldBlock>> {
        let index = self.footer.index.clone();
        let damage = |what| Error::corruption(&self.path, index.start, what);
        let (buf, at) = read_range(&self.file, &self.path, index.clone()).await?;
        let frame = &buf[at..at + (index.end - index.start) as usize];
        let key = BlockKey { uid: self.uid, offset: index.start };
        let header = verify_frame(frame, FrameKind::Index, key).map_err(damage)?;
        let blocks = decode_index(&frame[FRAME_HEADER_BYTES..], header.count as usize, index.start);
        let mut blocks = blocks.ok_or_else(|| damage("index is malformed"))?;
        let (first, last) = (Rc::<[u8]>::from(first), Rc::<[u8]>::from(last));
        blocks.retain_mut(|block| {
            block.first = block.first.clone().max(first.clone());
            block.last = block.last.clone().min(last.clone());
            block.first <= block.last
        });
        Ok(blocks)
    }

    /// Verifies a block and returns a cursor at its first entry.
    pub async fn read_block(&mut self, block: &OldBlock) -> Result<BlockCursor> {
        let end = block.offset + block.len as u64;
        if block.offset < self.chunk_start || end > self.chunk_start + self.chunk.len() as u64 {
            let chunk_end = end.max(block.offset + READ_CHUNK_BYTES).min(self.footer.index.start);
            let (buf, at) = read_range(&self.file, &self.path, block.offset..chunk_end).await?;
            self.chunk = BlockMemory::share(buf);
            self.chunk_start = block.offset - at as u64;
        }
        let at = (block.offset - self.chunk_start) as usize;
        let key = BlockKey { uid: self.uid, offset: block.offset };
        let mut cursor = BlockCursor::default();
        Block::open(self.chunk.clone(), at, block.len, key)
            .and_then(|opened| cursor.seek_to_first(opened))
            .map_err(|what| Error::corruption(&self.path, block.offset, what))?;
        Ok(cursor)
    }
}

fn decode_footer(page: &[u8]) -> Option<OldFooter> {
    let start = read_u64(page, 32)?;
    let end = start.checked_add(read_u32(page, 48)?.into())?;
    Some(OldFooter { index: start..end, raw_bytes: read_u64(page, 96)? })
}

/// `None` unless the `count` blocks end at `data_end`.
fn decode_index(payload: &[u8], count: usize, data_end: u64) -> Option<Vec<OldBlock>> {
    let (entries, keys) = payload.get(4..)?.split_at_checked(count.checked_mul(8)?)?;
    let (smallest, separators) = keys.split_at_checked(read_u32(payload, 0)? as usize)?;
    let mut blocks = Vec::with_capacity(count);
    let mut first = Rc::from(smallest);
    let mut offset = 0;
    let mut separator_start = 0;
    for entry in entries.as_chunks::<8>().0 {
        let len = read_u32(entry, 0)?;
        let separator_end = read_u32(entry, 4)? as usize;
        let last = separators.get(separator_start..separator_end)?;
        blocks.push(OldBlock { offset, len: len as usize, first, last: last.into() });
        // A key that equals the separator has its newest version in this block or before it.
        first = key_after(last);
        offset += u64::from(len);
        separator_start = separator_end;
    }
    (offset == data_end).then_some(blocks)
}
