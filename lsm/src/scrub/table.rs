//! Checks the blocks of one SSTable, and the blobs that they refer to.

use crate::blob::Caching;
use crate::block::BlockCursor;
use crate::cache::SummaryBuilder;
use crate::engine::KeyspaceTree;
use crate::env::{Env, PAGE_BYTES};
use crate::table::{BlockSpan, Index};
use crate::version::LiveTable;
use crate::{Error, Result};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

/// Bounds one read of several blocks; a single block may be larger.
const MAX_READ_BYTES: u64 = 256 << 10;
/// A step ends after the block whose blobs reach this total.
const MAX_BLOB_BYTES_PER_STEP: u64 = 2 << 20;

/// A data block, or an index block if `index` is the top-level index.
#[derive(Debug, Clone)]
pub(crate) struct BlockRef {
    pub index: Rc<Index>,
    pub i: usize,
}

impl BlockRef {
    fn new(index: &Rc<Index>, i: usize) -> Self {
        BlockRef { index: index.clone(), i }
    }
}

/// Progress through one SSTable.
pub(crate) struct TableScrub<E: Env> {
    pub(super) live: Rc<LiveTable<E>>,
    index_blocks_left: Range<usize>,
    /// The index block that lists `blocks_left`.
    index: Rc<Index>,
    blocks_left: Range<usize>,
    pub(super) damaged: Vec<BlockRef>,
    /// Blocks before this one are read one at a time, because a read of several failed.
    single_until: usize,
    pub(super) has_read_data: bool,
    /// Blocks that the disk failed to read.
    pub unreadable: Vec<BlockRef>,
    /// Error of the first unreadable block.
    pub error: Option<Error>,
    /// The files in which reads failed: the SSTable, or blob files.
    failed_files: BTreeSet<PathBuf>,
    /// Set if the table needs summaries.
    pub(super) summaries: RefCell<Option<SummaryBuilder>>,
}

impl<E: Env> TableScrub<E> {
    pub fn new(live: Rc<LiveTable<E>>) -> Self {
        let top = live.file().top_index().clone();
        TableScrub {
            index_blocks_left: live.blocks(&top),
            index: top,
            blocks_left: 0..0,
            live,
            damaged: Vec::new(),
            single_until: 0,
            has_read_data: false,
            unreadable: Vec::new(),
            error: None,
            failed_files: BTreeSet::new(),
            summaries: RefCell::default(),
        }
    }

    /// `None` if a block was left out: the next one may begin with an older version of its last key.
    pub(super) fn take_summaries(&self) -> Option<SummaryBuilder> {
        let is_whole = self.damaged.is_empty() && self.unreadable.is_empty();
        self.summaries.take().filter(|_| is_whole && !self.live.file().has_damage())
    }

    /// Whether the disk returns nothing of the SSTable, or of a blob file in which a read failed.
    pub async fn has_unreadable_file(&self) -> bool {
        for (sizes, file) in self.live.blobs().iter() {
            if self.failed_files.contains(file.path())
                && file.is_unreadable(sizes.total_bytes).await
            {
                return true;
            }
        }
        self.live.file().probe_disk().await.is_err()
    }

    /// Whether block `i` can be part of a read that ends at file offset `limit` or before.
    fn can_extend_read(&self, i: usize, limit: u64) -> bool {
        i >= self.single_until && self.index.handle(i).end() <= limit
    }

    async fn reread_block(&self, BlockRef { index, i }: &BlockRef) -> Result<()> {
        let table = self.live.file();
        if Rc::ptr_eq(index, table.top_index()) {
            return table.read_index(*i).await.map(drop);
        }
        let span = table.read_blocks(index, *i..*i + 1).await?;
        self.check_block(&span, index, *i).await.map(drop)
    }

    /// Verifies one block of a span and decodes all of its entries. Returns the bytes of its blobs.
    async fn check_block(&self, span: &BlockSpan, index: &Index, i: usize) -> Result<u64> {
        let table = self.live.file();
        let corruption = |what| table.describe_damage(index, i, what);
        let mut cursor = BlockCursor::default();
        let mut has_entry =
            cursor.seek_to_first(table.open_block(span, index, i)?).map_err(corruption)?;
        let mut blob_bytes = 0;
        while has_entry {
            if let Some(entry) = cursor.entry() {
                let is_visible = || self.live.bounds().contains(entry.key);
                if let Some(blob) = table.find_blob(&entry)?.filter(|_| is_visible()) {
                    blob.read(Caching::Bypass).await?;
                    blob_bytes += blob.handle.disk_bytes();
                }
                if let Some(summaries) =
                    self.summaries.borrow_mut().as_mut().filter(|_| is_visible())
                {
                    summaries.add(&entry);
                }
            }
            has_entry = cursor.advance().map_err(corruption)?;
        }
        Ok(blob_bytes)
    }
}

impl<E: Env> KeyspaceTree<E> {
    /// Reads all blocks that are left, unless the engine closes.
    pub async fn scrub_blocks(&self, scrub: &mut TableScrub<E>) {
        while !self.closing.get() && self.scrub_next_blocks(scrub).await.is_some() {
            self.env.coop().await;
        }
    }

    /// Reads the given blocks one at a time.
    pub async fn recheck_blocks(&self, scrub: &mut TableScrub<E>, blocks: &[BlockRef]) {
        for block in blocks {
            self.recheck_block(scrub, block.clone()).await;
            self.env.coop().await;
        }
    }

    /// Reads and checks the next blocks. Returns the number of bytes, `None` at the end.
    pub(super) async fn scrub_next_blocks(&self, scrub: &mut TableScrub<E>) -> Option<u64> {
        while scrub.blocks_left.is_empty() {
            let n = scrub.index_blocks_left.next()?;
            self.enter_index_block(scrub, n).await;
        }
        let table = scrub.live.file().clone();
        let index = scrub.index.clone();
        let first = scrub.blocks_left.start;
        let start = index.offset(first);
        let limit = start - start % PAGE_BYTES as u64 + MAX_READ_BYTES;
        let others = first + 1..scrub.blocks_left.end;
        let mut end = others
            .take_while(|i| scrub.can_extend_read(*i, limit))
            .last()
            .map_or(first + 1, |i| i + 1);
        let mut blob_bytes = 0;
        match table.read_blocks(&index, first..end).await {
            Ok(span) => {
                scrub.has_read_data = true;
                for i in (first..end).filter(|i| !table.is_damaged(&index, *i)) {
                    match scrub.check_block(&span, &index, i).await {
                        Ok(bytes) => blob_bytes += bytes,
                        Err(_) => self.recheck_block(scrub, BlockRef::new(&index, i)).await,
                    }
                    self.env.coop().await;
                    if blob_bytes >= MAX_BLOB_BYTES_PER_STEP {
                        end = i + 1;
                        break;
                    }
                }
            }
            Err(_) if end > first + 1 => {
                scrub.single_until = end;
                return Some(0);
            }
            Err(_) if table.is_damaged(&index, first) => {}
            Err(_) => self.recheck_block(scrub, BlockRef::new(&index, first)).await,
        }
        scrub.blocks_left.start = end;
        Some(index.handle(end - 1).end() - start + blob_bytes)
    }

    async fn enter_index_block(&self, scrub: &mut TableScrub<E>, n: usize) {
        let table = scrub.live.file().clone();
        if table.is_damaged(table.top_index(), n) {
            return;
        }
        // An index block counts as bad only after two failed reads.
        let read = match table.read_index(n).await {
            Err(_) => table.read_index(n).await,
            read => read,
        };
        match read {
            Ok(index) => {
                scrub.blocks_left = scrub.live.blocks(&index);
                scrub.single_until = 0;
                scrub.index = index;
            }
            Err(error) => {
                let block = BlockRef::new(table.top_index(), n);
                self.record_bad_block(scrub, block, error);
            }
        }
    }

    /// Reads a block again that was damaged or unreadable: only a second failure counts.
    async fn recheck_block(&self, scrub: &mut TableScrub<E>, block: BlockRef) {
        match scrub.reread_block(&block).await {
            Ok(()) => self.stats.update(|stats| stats.damage_not_confirmed += 1),
            Err(error) => self.record_bad_block(scrub, block, error),
        }
    }

    fn record_bad_block(&self, scrub: &mut TableScrub<E>, block: BlockRef, error: Error) {
        let Error::Corruption { path, .. } = &error else {
            if let Error::Io { path, .. } = &error {
                scrub.failed_files.insert(path.clone());
            }
            scrub.unreadable.push(block);
            scrub.error.get_or_insert(error);
            return;
        };
        let table = scrub.live.file().path();
        if path != table && scrub.damaged.is_empty() {
            let table = table.display();
            self.scrubber.add_incident(format!(
                "{error}; the blocks of {table} that refer to it go into quarantine; check the disk"
            ));
        }
        scrub.damaged.push(block);
    }
}
