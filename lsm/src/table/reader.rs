//! An open SSTable: index and filter in memory, data blocks through the block cache.

use super::TableInfo;
use super::filter::Filter;
use super::footer::{BadFooter, Footer, VERSION};
use super::index::{BlockHandle, Index};
use super::open_files::{OpenFiles, TableFile};
use crate::blob::{Blob, BlobHandle, TableBlobs};
use crate::block::{Block, BlockKey, Damage, FrameHeader, FrameKind, verify};
use crate::cache::{Depth, TableReservation};
use crate::env::{AlignedBuf, Env, File, OpenMode, PAGE};
use crate::types::prefix_hash;
use crate::{BlockCache, EntryRef, Error, Result, TableUid};
use coronet_probe::{Bug, seeded};
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

/// Blocks evicted between two yields.
const EVICTIONS_PER_YIELD: usize = 256;

/// Consecutive data blocks from one read, not verified yet.
#[derive(Debug)]
pub(crate) struct BlockSpan {
    buf: Rc<AlignedBuf>,
    /// File offset of `buf`, at or before the first block.
    offset: u64,
    blocks: Range<usize>,
}

impl BlockSpan {
    pub fn contains(&self, i: usize) -> bool {
        self.blocks.contains(&i)
    }

    /// Bytes read.
    pub fn bytes(&self) -> usize {
        self.buf.len()
    }
}

/// An open SSTable.
pub struct Table<E: Env> {
    file: Rc<TableFile<E>>,
    path: Rc<Path>,
    info: TableInfo,
    index: Index,
    blobs: TableBlobs<E>,
    /// Empty while the cache budget has no room for it.
    filter: OnceCell<Filter>,
    /// Memory of index and filter.
    reservation: Option<TableReservation>,
    /// Blocks known to be damaged: compactions skip them.
    damaged: RefCell<BTreeSet<usize>>,
    /// Damaged blocks whose loss the operator accepted: reads and compactions skip them.
    skipped: RefCell<BTreeSet<usize>>,
}

impl<E: Env> std::fmt::Debug for Table<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table").field("path", &self.path).field("info", &self.info).finish()
    }
}

impl<E: Env> Table<E> {
    /// Opens a file and verifies footer, index and filter. `uid` is the id that the manifest names.
    pub async fn open(env: &E, path: &Path, uid: TableUid) -> Result<Table<E>> {
        let file = env.open(path, OpenMode::Read).await;
        let file = file.map_err(|error| match error.kind() {
            // The manifest knows the keys that are lost with it.
            ErrorKind::NotFound => Error::corruption(path, 0, "the file is missing"),
            _ => Error::io("open", path, &error),
        })?;
        let bytes = file.len().await.map_err(|e| Error::io("read length of", path, &e))?;
        let page = PAGE as u64;
        if bytes < 2 * page || !bytes.is_multiple_of(page) {
            return Err(Error::corruption(
                path,
                0,
                format!("{bytes} bytes are too short for an SSTable"),
            ));
        }
        let last_page = read_range(&file, path, bytes - page..bytes).await?.0;
        let footer = Footer::decode(&last_page, bytes).map_err(|bad| match bad {
            BadFooter::Damaged(what) => Error::corruption(path, bytes - page, what),
            BadFooter::Version(found) => {
                Error::UnknownVersion { path: path.to_owned(), found, supported: VERSION }
            }
        })?;
        if footer.uid != uid {
            let what = format!("the file is table {:016x}, expected {:016x}", footer.uid.0, uid.0);
            return Err(Error::corruption(path, footer.offset(), what));
        }
        // The footer guarantees that index and filter lie inside the file, one after the other.
        let (meta, at) = read_range(&file, path, footer.index_offset..footer.offset()).await?;
        let (index, filter) = decode_meta(&meta[at..], &footer, path)?;
        let path = Rc::<Path>::from(path);
        Ok(Table {
            file: TableFile::new(env, path.clone(), file),
            path,
            info: footer.info(&index),
            index,
            filter: OnceCell::from(filter),
            reservation: None,
            blobs: TableBlobs::default(),
            damaged: RefCell::default(),
            skipped: RefCell::default(),
        })
    }

    /// Reserves the memory of index and filter in the cache budget while the table is open. A
    /// filter that does not fit is dropped; reads then search the table for every key in its range.
    pub(crate) fn reserve_memory(mut self, cache: &Rc<BlockCache>, depth: Depth) -> Self {
        let index_bytes = self.index.memory_bytes();
        let filter_bytes = self.filter_bytes();
        let reservation = TableReservation::new(cache.clone(), index_bytes, filter_bytes, depth);
        if !reservation.has_filter() {
            self.filter.take();
        }
        self.reservation = Some(reservation);
        self
    }

    /// Lets `files` close the file while nothing reads it.
    pub(crate) fn limit_open_files(self, files: &Rc<OpenFiles<E>>) -> Self {
        self.file.limit_by(files);
        self
    }

    /// Sets the blob files that the entries refer to.
    pub(crate) fn with_blobs(mut self, blobs: TableBlobs<E>) -> Self {
        self.blobs = blobs;
        self
    }

    pub(crate) fn blobs(&self) -> &TableBlobs<E> {
        &self.blobs
    }

    /// The blob that an entry of this table refers to; `None` if it is of another kind.
    pub(crate) fn find_blob<'a>(&'a self, entry: &EntryRef<'a>) -> Result<Option<Blob<'a, E>>> {
        let Some(handle) = BlobHandle::of(entry) else { return Ok(None) };
        let invalid = || Error::corruption(&self.path, 0, "an entry refers to an unknown blob");
        self.blobs.find(handle, entry.seq).ok_or_else(invalid).map(Some)
    }

    /// Properties from footer and index.
    pub fn info(&self) -> &TableInfo {
        &self.info
    }

    /// Path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Memory of index and filter, bytes.
    pub fn memory_bytes(&self) -> usize {
        self.index.memory_bytes() + self.filter_bytes()
    }

    fn filter_bytes(&self) -> usize {
        self.filter.get().map_or(0, Filter::memory_bytes)
    }

    /// Whether a key with this hash may be in the table. True if the filter is not in memory.
    pub fn may_contain(&self, hash: u64) -> bool {
        self.filter.get().is_none_or(|filter| filter.may_contain(hash))
    }

    /// Prefetches the filter, the first step of a point read.
    pub(crate) fn prefetch_filter(&self, hash: u64) {
        self.filter.get().iter().for_each(|filter| filter.prefetch(hash));
    }

    /// Whether the filter excludes all keys that start with `prefix`. `None` if it cannot tell: it
    /// is not in memory, or `prefix` is shorter than [`TableInfo::filter_prefix_bytes`].
    pub fn excludes_prefix(&self, prefix: &[u8]) -> Option<bool> {
        let prefix = prefix.get(..self.info.filter_prefix_bytes as usize)?;
        let filter = self.filter.get().filter(|_| !prefix.is_empty())?;
        let excludes_all = seeded(Bug::FilterDeniesPrefix);
        Some(excludes_all || !filter.may_contain(prefix_hash(prefix)))
    }

    /// Reads the filter that [`Table::reserve_memory`] dropped, if there is room for it now.
    pub(crate) async fn try_load_filter(&self, depth: Depth) -> Result<()> {
        let Some(reservation) = self.reservation.as_ref().filter(|r| r.reserve_filter(depth))
        else {
            return Ok(());
        };
        match self.read_filter().await {
            Ok(filter) => {
                drop(self.filter.set(filter));
                Ok(())
            }
            Err(error) => {
                reservation.release_filter();
                Err(error)
            }
        }
    }

    async fn read_filter(&self) -> Result<Filter> {
        let file = &self.file.get().await?;
        let path = &self.path;
        let len = self.info.file_bytes;
        let at = len - PAGE as u64;
        let footer = Footer::decode(&read_range(file, path, at..len).await?.0, len);
        let footer = footer.map_err(|_| Error::corruption(path, at, "the footer is damaged"))?;
        if footer.uid != self.info.uid {
            return Err(Error::corruption(path, at, "the footer is another table's"));
        }
        let (bytes, at) = read_range(file, path, footer.filter_offset..footer.offset()).await?;
        decode_filter(&bytes[at..], &footer, path)
    }

    /// Whether `key` lies between the smallest and the largest key.
    pub fn covers(&self, key: &[u8]) -> bool {
        *self.info.smallest <= *key && *key <= *self.info.largest
    }

    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    /// The error for damage in block `i`.
    pub(crate) fn corruption(&self, i: usize, what: Damage) -> Error {
        Error::corruption(&self.path, self.index.offset(i), what)
    }

    pub(super) fn block_key(&self, i: usize) -> BlockKey {
        BlockKey { uid: self.info.uid, offset: self.index.offset(i) }
    }

    pub(crate) fn cached_block(&self, cache: &BlockCache, i: usize) -> Option<Block> {
        cache.get(self.block_key(i), self.index.cache_slot(i))
    }

    pub(crate) fn is_cached(&self, cache: &BlockCache, i: usize) -> bool {
        cache.contains(self.block_key(i), self.index.cache_slot(i))
    }

    /// Evicts all blocks of an obsolete table.
    pub(crate) async fn evict_blocks(&self, env: &E, cache: &BlockCache) {
        for i in 0..self.index.len() {
            cache.remove_block(self.block_key(i));
            if i % EVICTIONS_PER_YIELD == EVICTIONS_PER_YIELD - 1 {
                env.coop().await;
            }
        }
    }

    /// Reads block `i` into the cache, after a lookup that missed.
    pub(crate) async fn load_block(&self, cache: &BlockCache, i: usize) -> Result<Block> {
        cache
            .get_or_load(self.block_key(i), self.index.cache_slot(i), || self.read_block(cache, i))
            .await
    }

    async fn read_block(&self, cache: &BlockCache, i: usize) -> Result<Block> {
        let handle = self.index.handle(i);
        let file = self.file.get().await?;
        let units = align_to_read_units(&file, &(handle.offset..handle.end()));
        cache.record_load(units.end - units.start);
        let (buf, at) = read_range(&file, &self.path, handle.offset..handle.end()).await?;
        Block::open(Rc::new(buf), at, handle.len, self.block_key(i))
            .map(Block::shrink_to_fit)
            .map_err(|what| self.corruption(i, what))
    }

    /// Marks the blocks at these file offsets as damaged.
    pub(crate) fn mark_damaged(&self, offsets: impl Iterator<Item = u64>) {
        let offsets: BTreeSet<u64> = offsets.collect();
        if !offsets.is_empty() {
            let blocks = 0..self.index.len();
            let damaged = blocks.filter(|i| offsets.contains(&self.index.offset(*i)));
            self.damaged.borrow_mut().extend(damaged);
        }
    }

    pub(crate) fn is_damaged(&self, i: usize) -> bool {
        self.damaged.borrow().contains(&i)
    }

    /// Lets reads skip all blocks damaged so far, because the operator accepted their loss.
    pub(crate) fn skip_damaged_blocks(&self) {
        self.skipped.borrow_mut().extend(self.damaged.borrow().iter());
    }

    /// The operator accepted the loss of the damaged block at this file offset. A compaction may
    /// quarantine it at the same time, so that it is not marked as damaged yet.
    pub(crate) fn skip_block_at(&self, offset: u64) {
        let block = (0..self.index.len()).find(|i| self.index.offset(*i) == offset);
        self.damaged.borrow_mut().extend(block);
        self.skipped.borrow_mut().extend(block);
    }

    /// Whether reads skip block `i`.
    pub(crate) fn is_skipped(&self, i: usize) -> bool {
        self.skipped.borrow().contains(&i)
    }

    pub(crate) fn has_damage(&self) -> bool {
        !self.damaged.borrow().is_empty()
    }

    /// Reads consecutive blocks, at least one, in a single operation.
    pub(crate) async fn read_blocks(&self, blocks: Range<usize>) -> Result<BlockSpan> {
        let start = self.index.offset(blocks.start);
        let end = self.index.handle(blocks.end - 1).end();
        let (buf, at) = read_range(&self.file.get().await?, &self.path, start..end).await?;
        Ok(BlockSpan { buf: Rc::new(buf), offset: start - at as u64, blocks })
    }

    /// Reads the last page and ignores its content: fails if the disk returns nothing of the file.
    pub(crate) async fn probe_disk(&self) -> Result<()> {
        let end = self.info.file_bytes;
        let file = self.file.get().await?;
        read_range(&file, &self.path, end - PAGE as u64..end).await.map(drop)
    }

    /// Verifies block `i` of a span.
    pub(crate) fn open_block(&self, span: &BlockSpan, i: usize) -> Result<Block> {
        let BlockHandle { offset, len } = self.index.handle(i);
        let at = (offset - span.offset) as usize;
        Block::open(span.buf.clone(), at, len, self.block_key(i))
            .map_err(|what| self.corruption(i, what))
    }
}

/// Decodes index and filter; `meta` starts at the index.
pub(super) fn decode_meta(meta: &[u8], footer: &Footer, path: &Path) -> Result<(Index, Filter)> {
    let index_at = footer.index_offset;
    let corruption = |what: Damage| Error::corruption(path, index_at, what);

    let frame = &meta[..footer.index_len as usize];
    let key = BlockKey { uid: footer.uid, offset: index_at };
    let header = verify(frame, FrameKind::Index, key).map_err(corruption)?;
    let payload = &frame[frame.len() - header.payload_len..];
    let index = Index::decode(payload, footer.blocks, index_at).map_err(corruption)?;
    if header.count != footer.blocks {
        return Err(corruption("index and footer count different blocks"));
    }

    let filter_at = (footer.filter_offset - index_at) as usize;
    let filter = decode_filter(&meta[filter_at..], footer, path)?;
    Ok((index, filter))
}

/// Decodes the filter; `bytes` start with its frame.
fn decode_filter(bytes: &[u8], footer: &Footer, path: &Path) -> Result<Filter> {
    let at = footer.filter_offset;
    let corruption = |what: Damage| Error::corruption(path, at, what);
    let frame = &bytes[..footer.filter_len as usize];
    let key = BlockKey { uid: footer.uid, offset: at };
    let FrameHeader { payload_len, count, .. } =
        verify(frame, FrameKind::Filter, key).map_err(corruption)?;
    Filter::decode(&frame[frame.len() - payload_len..], count).map_err(corruption)
}

/// Reads a range of the file, extended to whole read units. Returns the bytes and the position of
/// the range in them.
pub(crate) async fn read_range<F: File>(
    file: &F,
    path: &Path,
    range: Range<u64>,
) -> Result<(AlignedBuf, usize)> {
    let units = align_to_read_units(file, &range);
    let len = (units.end - units.start) as usize;
    let buf = file.read_at(units.start, len).await.map_err(|e| Error::io("read", path, &e))?;
    if buf.len() != len {
        return Err(Error::corruption(path, range.start, "the file is truncated"));
    }
    Ok((buf, (range.start - units.start) as usize))
}

/// Direct I/O reads whole units.
fn align_to_read_units<F: File>(file: &F, range: &Range<u64>) -> Range<u64> {
    let unit = file.read_unit() as u64;
    range.start - range.start % unit..range.end.next_multiple_of(unit)
}
