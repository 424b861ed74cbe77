//! SSTables as bytes in memory, for offline inspection and fuzzing.

use super::TableInfo;
use super::filter::{Filter, locate_hash};
use super::footer::{BadFooter, Footer, VERSION};
use super::index::{BlockHandle, Index};
use super::layout::{FileBytes, Layout};
use crate::block::{
    Block, BlockCursor, BlockKey, BlockMemory, Codec, Damage, FRAME_HEADER_BYTES, FrameCounts,
    FrameKind, SearchResult, compute_checksum, read_u32, read_u64, seal_frame, verify_frame,
};
use crate::env::{AlignedBuf, PAGE_BYTES};
use crate::error::describe_version;
use crate::{Error, LeafMask, Seq, TableUid};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

/// An SSTable without its data blocks.
pub(crate) struct TableMetadata {
    pub info: TableInfo,
    /// Index blocks with at least one intact copy.
    pub indexes: Vec<Index>,
    /// Damage that leaves the rest readable, with its file offset.
    pub damage: Vec<(u64, String)>,
    pub version: u32,
    pub index_bytes: u64,
    pub filter_bytes: u64,
    pub leaf_map_bytes: u64,
    /// By the file offset of the data block; lacks the blocks of damaged leaf maps.
    pub leaf_masks: BTreeMap<u64, LeafMask>,
    /// `None` for a damaged block.
    filters: Vec<Option<Filter>>,
    filter_lines: u32,
    uid: TableUid,
}

impl TableMetadata {
    /// Whether the filter may contain this hash of a key or prefix.
    pub fn may_contain(&self, hash: u64) -> bool {
        let (n, line) = locate_hash(hash, self.filter_lines);
        self.filters[n].as_ref().is_none_or(|filter| filter.has_in_line(line, hash))
    }

    /// The prefix of `key` that the filter holds; `None` if it holds none of this key.
    pub fn prefix_of<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        key.get(..self.info.filter_prefix_bytes as usize).filter(|prefix| !prefix.is_empty())
    }

    fn block_key(&self, offset: u64) -> BlockKey {
        BlockKey { uid: self.uid, offset }
    }

    /// Verifies the block whose frame is all of `buf`.
    pub fn open_block(
        &self,
        buf: Rc<BlockMemory>,
        handle: BlockHandle,
    ) -> Result<(Block, Codec), Damage> {
        let codec = verify_frame(&buf, FrameKind::Data, self.block_key(handle.offset))?.codec;
        let len = buf.len();
        Block::open(buf, 0, len, self.block_key(handle.offset)).map(|block| (block, codec))
    }
}

/// Decodes footer, index and filter. An error comes with the file offset of the damage.
pub(crate) fn decode_metadata(bytes: &[u8]) -> Result<TableMetadata, (u64, String)> {
    let len = bytes.len() as u64;
    if bytes.len() < 2 * PAGE_BYTES || !bytes.len().is_multiple_of(PAGE_BYTES) {
        return Err((
            0,
            format!(
                "the file has {len} bytes, an SSTable has 2 or more whole pages of {PAGE_BYTES}: \
                 it is truncated, or another kind of file"
            ),
        ));
    }
    let page = &bytes[bytes.len() - PAGE_BYTES..];
    let footer = Footer::decode(page, len).map_err(|bad| match bad {
        BadFooter::Damaged(what) => (len - PAGE_BYTES as u64, what.to_owned()),
        BadFooter::Version(found) => {
            (len - PAGE_BYTES as u64 + 8, describe_version(found, VERSION))
        }
    })?;
    let file = FileBytes { offset: 0, bytes };
    let layout = Layout::decode(Path::new("").into(), footer, file).map_err(describe_error)?;
    Ok(decode_blocks(&layout, file))
}

/// Whether `tail`, the end of a file of `file_bytes`, ends with an intact footer.
pub(crate) fn has_valid_footer(tail: &[u8], file_bytes: u64) -> bool {
    tail.last_chunk::<PAGE_BYTES>().is_some_and(|page| Footer::decode(page, file_bytes).is_ok())
}

/// The version in an intact footer of another release, and the one that this release reads.
pub(crate) fn find_other_version(bytes: &[u8]) -> Option<(u32, u32)> {
    match Footer::decode(bytes.last_chunk::<PAGE_BYTES>()?, bytes.len() as u64) {
        Err(BadFooter::Version(found)) => Some((found, VERSION)),
        Ok(_) | Err(BadFooter::Damaged(_)) => None,
    }
}

fn decode_blocks(layout: &Layout, file: FileBytes<'_>) -> TableMetadata {
    let footer = &layout.footer;
    let mut damage = Vec::new();
    let mut report = |error| damage.push(describe_error(error));
    let mut leaf_masks = BTreeMap::new();
    let indexes = (0..layout.top.len()).filter_map(|n| {
        let decode = |frame| layout.decode_index(n, &frame, file).map_err(&mut report).ok();
        let [first, second] = layout.index_frames(n).map(decode);
        let masks = layout.decode_leaf_map(n, file).map_err(&mut report).unwrap_or_default();
        let index = first.or(second)?;
        leaf_masks.extend((0..index.len()).map(|i| index.offset(i)).zip(masks));
        Some(index)
    });
    let indexes = indexes.collect();
    let decode = |n| layout.decode_filter(n, file).map_err(&mut report).ok();
    let filters = (0..layout.filter_blocks()).map(decode).collect();
    // A node ignores this damage: the padding holds no data.
    let end = footer.top_frame().end;
    if file.bytes[end as usize..footer.offset() as usize].iter().any(|byte| *byte != 0) {
        damage.push((end, "padding before the footer is not zero".to_owned()));
    }
    TableMetadata {
        info: footer.info(layout.top.smallest(), layout.top.largest()),
        indexes,
        damage,
        version: VERSION,
        index_bytes: 2 * u64::from(footer.index_len) + u64::from(footer.top_len),
        filter_bytes: footer.filter_len.into(),
        leaf_map_bytes: footer.leaf_map_bytes(),
        leaf_masks,
        filters,
        filter_lines: footer.filter_lines,
        uid: footer.uid,
    }
}

fn describe_error(error: Error) -> (u64, String) {
    match error {
        Error::Corruption { offset, what, .. } => (offset, what),
        other => (0, other.to_string()),
    }
}

/// Writes a footer's magic, file length and checksum, so that fuzzing gets past them.
pub(crate) fn seal_footer(file: &mut [u8]) {
    let len = file.len() as u64;
    let page = file.len() - PAGE_BYTES;
    file[page..page + 8].copy_from_slice(&super::footer::MAGIC);
    file[page + 24..page + 32].copy_from_slice(&len.to_le_bytes());
    let uid = TableUid(read_u64(file, page + 16).unwrap_or(0));
    let crc = compute_checksum(
        BlockKey { uid, offset: page as u64 },
        &[&file[page..page + 12], &file[page + 16..]],
    );
    file[page + 12..page + 16].copy_from_slice(&crc.to_le_bytes());
}

/// Reads a data block with a valid checksum: two bytes select codec and number of restarts, the
/// rest is the payload.
pub(crate) fn fuzz_block(bytes: &[u8]) {
    let Some((&[codec, restarts], payload)) = bytes.split_first_chunk() else { return };
    let key = BlockKey { uid: TableUid(1), offset: 0 };
    let codec = Codec::from_byte(codec % 3).unwrap_or_default();
    let mut frame = vec![0; FRAME_HEADER_BYTES];
    frame.extend_from_slice(payload);
    let restarts = u32::from(restarts % 8);
    let counts = FrameCounts { items: restarts + 3, restarts };
    seal_frame(&mut frame, FrameKind::Data, codec, counts, key);
    let mut buf = AlignedBuf::default();
    buf.extend_from_slice(&frame);
    let len = buf.len();
    let Ok(block) = Block::open(BlockMemory::share(buf), 0, len, key) else { return };
    let key = &payload[..payload.len().min(4)];
    if let Ok(SearchResult::Found { value, .. }) = block.search(key, Seq(u64::MAX / 2)) {
        assert!(block.value(value).len() <= block.payload_len());
    }
    let mut cursor = BlockCursor::default();
    let mut has_entry = cursor.seek_to_first(block.clone());
    while has_entry == Ok(true) {
        has_entry = cursor.advance();
    }
    let _ = cursor.seek(block, key);
}

/// Decodes an index: the first byte is the number of blocks that the footer claims.
pub(crate) fn fuzz_index(bytes: &[u8]) {
    let Some((&count, payload)) = bytes.split_first() else { return };
    let lens = payload.get(4..).unwrap_or_default().as_chunks::<8>().0;
    let lens = lens.iter().take(count.into()).filter_map(|block| read_u32(block, 0));
    let end = lens.map(u64::from).sum();
    if let Ok(index) = Index::decode(payload, count.into(), 0..end) {
        let at = index.find_block(&payload[..payload.len().min(6)]);
        assert!(at <= index.len());
        assert!((0..index.len()).all(|i| index.handle(i).end() <= end));
    }
}

/// Decodes a filter: the first byte is the number of lines that its frame claims.
pub(crate) fn fuzz_filter(bytes: &[u8]) {
    let Some((lines, payload)) = bytes.split_first() else { return };
    if let Ok(filter) = Filter::decode(payload, u32::from(*lines)) {
        let mut encoded = Vec::new();
        filter.encode(&mut encoded);
        assert_eq!(encoded, payload);
        let _ = filter.has_in_line(0, u64::MAX / 3);
    }
}
