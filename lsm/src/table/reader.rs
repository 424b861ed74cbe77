//! An open SSTable: its data blocks, through the block cache, and its damage.
//!
//! A block is identified by an [`Index`] and its position there.

use super::TableInfo;
use super::footer::{BadFooter, Footer, VERSION};
use super::index::{BlockHandle, Index};
use super::layout::{FileBytes, Layout};
use super::metadata::MetadataSlots;
use super::open_files::{OpenFiles, TableFile};
use crate::blob::{Blob, BlobHandle, TableBlobs};
use crate::block::{Block, BlockKey, BlockMemory, Damage};
use crate::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES};
use crate::{BlockCache, EntryRef, Error, Result, TableUid};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

/// Consecutive data blocks from one read, not verified yet.
#[derive(Debug)]
pub(crate) struct BlockSpan {
    buf: Rc<BlockMemory>,
    /// File offset of `buf`, at or before the first block.
    offset: u64,
    blocks: Range<usize>,
}

impl BlockSpan {
    pub fn contains(&self, i: usize) -> bool {
        self.blocks.contains(&i)
    }

    pub fn bytes(&self) -> usize {
        self.buf.len()
    }
}

/// An open SSTable.
pub struct Table<E: Env> {
    pub(super) file: Rc<TableFile<E>>,
    info: TableInfo,
    pub(super) layout: Layout,
    pub(super) slots: Rc<MetadataSlots>,
    blobs: TableBlobs<E>,
    /// File offsets of damaged data blocks and index blocks: compactions skip them.
    damaged: RefCell<BTreeSet<u64>>,
    /// Damaged blocks whose loss the operator accepted: reads and compactions skip them.
    skipped: RefCell<BTreeSet<u64>>,
    /// Spares further attempts to load it.
    pub(crate) lacks_summary_file: Cell<bool>,
}

impl<E: Env> std::fmt::Debug for Table<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table").field("path", &self.layout.path).field("info", &self.info).finish()
    }
}

impl<E: Env> Table<E> {
    /// Opens a file and verifies footer, index and filter, which stay in memory. `uid` is the id
    /// that the manifest names.
    pub async fn open(env: &E, path: &Path, uid: TableUid) -> Result<Table<E>> {
        let table = Self::open_lazily(env, path, uid, None).await?;
        table.verify_metadata(env).await?;
        Ok(table)
    }

    /// Reads only footer and top-level index. The memory of the table counts toward `cache`.
    pub(crate) async fn open_lazily(
        env: &E,
        path: &Path,
        uid: TableUid,
        cache: Option<&Rc<BlockCache>>,
    ) -> Result<Table<E>> {
        let file = env.open(path, OpenMode::Read).await;
        let file = file.map_err(|error| {
            if error.kind() == ErrorKind::NotFound {
                // Reported as corruption, so that the table's key range goes into quarantine.
                Error::corruption(path, 0, "the file is missing")
            } else {
                Error::io("open", path, &error)
            }
        })?;
        let bytes = file.len().await.map_err(|e| Error::io("read length of", path, &e))?;
        let page = PAGE_BYTES as u64;
        if bytes < 2 * page || !bytes.is_multiple_of(page) {
            return Err(Error::corruption(
                path,
                0,
                format!("the file has {bytes} bytes, an SSTable has 2 or more whole 4 KiB pages"),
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
        // The footer guarantees that the frame lies inside the file.
        let (top, at) = read_range(&file, path, footer.top_frame()).await?;
        let top = FileBytes { offset: footer.top_frame().start, bytes: &top[at..] };
        let layout = Layout::decode(path.into(), footer, top)?;
        Ok(Table {
            file: TableFile::new(env, layout.path.clone(), file),
            info: footer.info(layout.top.smallest(), layout.top.largest()),
            slots: MetadataSlots::new(&layout, cache),
            layout,
            blobs: TableBlobs::default(),
            damaged: RefCell::default(),
            skipped: RefCell::default(),
            lacks_summary_file: Cell::new(false),
        })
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
        let Some(blob) = self.blobs.find(handle, entry.seq) else {
            let uid = handle.uid.0;
            let what = format!("an entry refers to an unknown blob in file {uid:016x}");
            return Err(Error::corruption(self.path(), 0, what));
        };
        Ok(Some(blob))
    }

    /// Properties from footer and index.
    pub fn info(&self) -> &TableInfo {
        &self.info
    }

    /// The path under which the table was opened; hard links may give it others.
    pub fn path(&self) -> &Path {
        &self.layout.path
    }

    /// Whether `key` lies between the smallest and the largest key.
    pub fn covers(&self, key: &[u8]) -> bool {
        *self.info.smallest <= *key && *key <= *self.info.largest
    }

    /// The error for damage in block `i`.
    pub(crate) fn describe_damage(&self, index: &Index, i: usize, what: Damage) -> Error {
        Error::corruption(self.path(), index.offset(i), what)
    }

    pub(crate) fn block_key(&self, index: &Index, i: usize) -> BlockKey {
        BlockKey { uid: self.info.uid, offset: index.offset(i) }
    }

    pub(crate) fn cached_block(
        &self,
        cache: &BlockCache,
        index: &Index,
        i: usize,
    ) -> Option<Block> {
        cache.get(self.block_key(index, i), index.cache_slot(i))
    }

    pub(crate) fn is_cached(&self, cache: &BlockCache, index: &Index, i: usize) -> bool {
        cache.contains(self.block_key(index, i), index.cache_slot(i))
    }

    /// Evicts the blocks of an obsolete table. Data blocks whose index block is not cached are cold
    /// and left to regular eviction.
    pub(crate) async fn evict_blocks(&self, env: &E, cache: &BlockCache) {
        for index in (0..self.top_index().len()).filter_map(|n| self.peek_index(n)) {
            (0..index.len()).for_each(|i| cache.remove_block(self.block_key(&index, i)));
            env.coop().await;
        }
    }

    /// Reads block `i` into the cache, after a lookup that missed.
    pub(crate) async fn load_block(
        &self,
        cache: &BlockCache,
        index: &Index,
        i: usize,
    ) -> Result<Block> {
        cache
            .get_or_load(self.block_key(index, i), index.cache_slot(i), || {
                self.read_block(cache, index, i)
            })
            .await
    }

    async fn read_block(&self, cache: &BlockCache, index: &Index, i: usize) -> Result<Block> {
        let handle = index.handle(i);
        let file = self.file.get().await?;
        let units = align_to_read_units(&file, &(handle.offset..handle.end()));
        cache.record_load(units.end - units.start);
        let (buf, at) = read_range(&file, self.path(), handle.offset..handle.end()).await?;
        Block::open(BlockMemory::share(buf), at, handle.len, self.block_key(index, i))
            .map(Block::shrink_to_fit)
            .map_err(|what| self.describe_damage(index, i, what))
    }

    /// Marks the blocks at these file offsets as damaged.
    pub(crate) fn mark_damaged(&self, offsets: impl Iterator<Item = u64>) {
        self.damaged.borrow_mut().extend(offsets);
    }

    pub(crate) fn is_damaged(&self, index: &Index, i: usize) -> bool {
        self.damaged.borrow().contains(&index.offset(i))
    }

    /// Lets reads skip all blocks damaged so far, because the operator accepted their loss.
    pub(crate) fn skip_damaged_blocks(&self) {
        self.skipped.borrow_mut().extend(self.damaged.borrow().iter());
    }

    /// Lets reads skip the block at this file offset, whose loss the operator accepted. Also marks
    /// it as damaged, which a concurrent quarantine may not have done yet.
    pub(crate) fn skip_block_at(&self, offset: u64) {
        self.damaged.borrow_mut().insert(offset);
        self.skipped.borrow_mut().insert(offset);
    }

    /// Whether reads skip block `i`.
    pub(crate) fn is_skipped(&self, index: &Index, i: usize) -> bool {
        self.skipped.borrow().contains(&index.offset(i))
    }

    pub(crate) fn has_damage(&self) -> bool {
        !self.damaged.borrow().is_empty()
    }

    /// Reads consecutive blocks, at least one, in a single operation.
    pub(crate) async fn read_blocks(
        &self,
        index: &Index,
        blocks: Range<usize>,
    ) -> Result<BlockSpan> {
        let start = index.offset(blocks.start);
        let end = index.handle(blocks.end - 1).end();
        let (buf, at) = read_range(&self.file.get().await?, self.path(), start..end).await?;
        Ok(BlockSpan { buf: BlockMemory::share(buf), offset: start - at as u64, blocks })
    }

    /// Reads the last page and ignores its content: fails if the disk returns nothing of the file.
    pub(crate) async fn probe_disk(&self) -> Result<()> {
        let end = self.info.file_bytes;
        let file = self.file.get().await?;
        read_range(&file, self.path(), end - PAGE_BYTES as u64..end).await.map(drop)
    }

    /// Verifies block `i` of a span.
    pub(crate) fn open_block(&self, span: &BlockSpan, index: &Index, i: usize) -> Result<Block> {
        let BlockHandle { offset, len } = index.handle(i);
        let at = (offset - span.offset) as usize;
        Block::open(span.buf.clone(), at, len, self.block_key(index, i))
            .map_err(|what| self.describe_damage(index, i, what))
    }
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
        let what = format!("the file is truncated: read {} of {len} bytes", buf.len());
        return Err(Error::corruption(path, range.start, what));
    }
    Ok((buf, (range.start - units.start) as usize))
}

/// Direct I/O reads whole units.
fn align_to_read_units<F: File>(file: &F, range: &Range<u64>) -> Range<u64> {
    let unit = file.read_unit() as u64;
    range.start - range.start % unit..range.end.next_multiple_of(unit)
}
