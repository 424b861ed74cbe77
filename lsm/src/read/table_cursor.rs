//! A cursor over one SSTable, with readahead.

use super::CursorOptions;
use crate::block::{Block, BlockCursor, Damage};
use crate::env::{Env, PAGE_BYTES};
use crate::table::{BlockSpan, Index, Table, VirtualTable};
use crate::{EntryRef, Error, LeafMask, Result};
use std::ops::Range;
use std::rc::Rc;

/// First readahead of a scan; it doubles with each read.
const INITIAL_READAHEAD_BYTES: usize = 16 << 10;

/// All versions in one SSTable, within its bounds.
pub struct TableCursor<E: Env> {
    table: VirtualTable<E>,
    options: CursorOptions,
    /// Position in the current block.
    in_block: BlockCursor,
    /// The current index block, to which `block`, `blocks_left` and `span` refer. The top-level
    /// index until one is entered.
    index: Rc<Index>,
    /// The leaves of each block of `index`. Empty if the cursor reads all blocks.
    leaf_map: Vec<LeafMask>,
    /// Index blocks within the bounds that the cursor has not entered yet.
    index_blocks_left: Range<usize>,
    /// Position of the current data block in `index`.
    block: usize,
    /// Blocks within the bounds not entered yet.
    blocks_left: Range<usize>,
    span: Option<BlockSpan>,
    /// Size of the next read; zero for one block through the cache.
    readahead: usize,
    /// Key of the last seek, raised to the lower bound, until its block is entered.
    target: Option<Vec<u8>>,
    needs_load: bool,
    is_warm: bool,
}

impl<E: Env> Drop for TableCursor<E> {
    fn drop(&mut self) {
        // A cursor that has failed has no entry, so the next one reads the disk again.
        if self.entry().is_some()
            && let (Some(cache), Some(span)) = (&self.options.cache, self.span.take())
        {
            cache.parked.park(self.table.file().block_key(&self.index, 0), span);
        }
    }
}

impl<E: Env> TableCursor<E> {
    /// Creates a cursor that has no entry until the first seek.
    pub fn new(table: VirtualTable<E>, options: CursorOptions) -> Self {
        TableCursor {
            index: table.file().top_index().clone(),
            leaf_map: Vec::new(),
            index_blocks_left: 0..0,
            table,
            options,
            in_block: BlockCursor::default(),
            block: 0,
            blocks_left: 0..0,
            span: None,
            readahead: 0,
            target: None,
            needs_load: false,
            is_warm: false,
        }
    }

    /// Moves to the first entry at or after `key`.
    pub async fn seek(&mut self, key: &[u8]) -> Result<()> {
        if !self.try_seek(key)? {
            self.load().await?;
        }
        Ok(())
    }

    /// [`TableCursor::seek`] without I/O. If it returns false, call [`TableCursor::load`].
    pub fn try_seek(&mut self, key: &[u8]) -> Result<bool> {
        let mut target = self.target.take().unwrap_or_default();
        key.max(&*self.table.bounds.first).clone_into(&mut target);
        self.target = Some(target);
        self.index_blocks_left = self.select_blocks(self.table.file().top_index());
        self.blocks_left = 0..0;
        self.readahead = if self.options.cache.is_some() { 0 } else { self.options.max_readahead };
        self.in_block.clear();
        self.enter_next_block()
    }

    /// The blocks of `index` between the target and the upper bound.
    fn select_blocks(&self, index: &Index) -> Range<usize> {
        let bounds = &self.table.bounds;
        match &self.target {
            Some(target) => index.find_block(target)..index.find_block_after(&bounds.last, true),
            None => self.table.blocks(index),
        }
    }

    /// The current entry; `None` at the end or while a step waits for I/O.
    #[inline]
    pub fn entry(&self) -> Option<EntryRef<'_>> {
        self.in_block.entry()
    }

    pub(crate) fn table(&self) -> &Rc<Table<E>> {
        self.table.file()
    }

    /// Whether the cache of [`CursorOptions::with_warm_cache`] holds the current block.
    pub fn is_warm(&self) -> bool {
        self.is_warm
    }

    /// Moves to the next entry; false if that needs I/O.
    pub fn try_advance(&mut self) -> Result<bool> {
        if self.needs_load {
            return Ok(false);
        }
        if self.entry().is_none() {
            return Ok(true);
        }
        if self.in_block.advance().map_err(|what| self.describe_damage(what))? {
            self.end_outside_bounds();
            return Ok(true);
        }
        self.enter_next_block()
    }

    /// Completes a step or seek that needs I/O.
    pub async fn load(&mut self) -> Result<()> {
        while self.needs_load {
            let table = self.table.file().clone();
            let parked = self.take_parked_span();
            match &self.options.cache {
                cache if self.blocks_left.is_empty() => {
                    let n = self.index_blocks_left.start;
                    let index = match cache {
                        Some(_) => table.load_index(n).await?,
                        None => table.read_index(n).await?,
                    };
                    if self.options.leaves.is_some() {
                        // An unreadable leaf map excludes nothing; the scrub rewrites its table.
                        self.leaf_map = table.read_leaf_map(n).await.unwrap_or_default();
                    }
                    self.enter_index(index);
                }
                Some(_) if parked.is_some() => {
                    self.span = parked;
                    self.readahead = self.readahead.max(INITIAL_READAHEAD_BYTES);
                }
                Some(cache) if self.readahead == 0 => {
                    let cache = cache.clone();
                    let block =
                        table.load_block(&cache, &self.index, self.blocks_left.start).await?;
                    self.readahead = INITIAL_READAHEAD_BYTES;
                    self.needs_load = false;
                    if self.enter_block(block)? {
                        return Ok(());
                    }
                }
                _ => {
                    let next = self.blocks_left.start;
                    let span = match table.read_blocks(&self.index, self.plan_span()).await {
                        // Perhaps only a later block is unreadable. Reading restarts with single
                        // blocks, because a bad sector takes long to fail.
                        Err(Error::Io { .. }) => {
                            self.readahead = 1;
                            table.read_blocks(&self.index, next..next + 1).await?
                        }
                        read => read?,
                    };
                    if let Some(cache) = &self.options.cache {
                        cache.record_read_ahead(span.bytes());
                    }
                    self.span = Some(span);
                    self.readahead = (self.readahead * 2).min(self.options.max_readahead);
                }
            }
            self.enter_next_block()?;
        }
        Ok(())
    }

    /// Moves to the next entry.
    pub async fn advance(&mut self) -> Result<()> {
        if !self.try_advance()? {
            self.load().await?;
        }
        Ok(())
    }

    /// Enters the next index block.
    fn enter_index(&mut self, index: Rc<Index>) {
        self.index_blocks_left.start += 1;
        self.blocks_left = self.select_blocks(&index);
        if index.offset(0) != self.index.offset(0) {
            self.span = None;
        }
        self.index = index;
    }

    /// Enters or skips the next index block; false if that needs I/O.
    fn try_enter_index(&mut self) -> bool {
        let n = self.index_blocks_left.start;
        let table = self.table.file();
        if self.is_skipped(table.top_index(), n) {
            self.index_blocks_left.start += 1;
            return true;
        }
        if self.options.leaves.is_some() {
            return false; // leaf maps are not cached
        }
        let index = table.cached_index(n).as_deref().cloned();
        let Some(index) = index else { return false };
        self.enter_index(index);
        true
    }

    /// Enters blocks until one has an entry or none is left; false if that needs I/O.
    fn enter_next_block(&mut self) -> Result<bool> {
        self.needs_load = false;
        while !self.blocks_left.is_empty() || !self.index_blocks_left.is_empty() {
            if self.blocks_left.is_empty() {
                if self.try_enter_index() {
                    continue;
                }
                self.needs_load = true;
                return Ok(false);
            }
            let next = self.blocks_left.start;
            if !self.is_selected(next) {
                self.blocks_left.start += 1;
                continue;
            }
            let Some(block) = self.find_block_in_memory(next)? else {
                self.needs_load = true;
                return Ok(false);
            };
            if self.enter_block(block)? {
                return Ok(true);
            }
        }
        self.in_block.clear();
        self.span = None;
        Ok(true)
    }

    /// Whether the cursor skips block `i` because it is damaged.
    fn is_skipped(&self, index: &Index, i: usize) -> bool {
        let table = self.table.file();
        (self.options.skips_damaged && table.is_damaged(index, i)) || table.is_skipped(index, i)
    }

    /// Whether the cursor reads data block `i` of the current index block.
    fn is_selected(&self, i: usize) -> bool {
        let masks = self.options.leaves.as_ref().zip(self.leaf_map.get(i));
        let is_excluded = masks.is_some_and(|(selected, stored)| selected.is_disjoint(stored));
        !is_excluded && !self.is_skipped(&self.index, i)
    }

    fn take_parked_span(&self) -> Option<BlockSpan> {
        let cache = self.options.cache.as_ref().filter(|_| !self.blocks_left.is_empty())?;
        cache.parked.take(self.table().block_key(&self.index, 0), self.blocks_left.start)
    }

    fn find_block_in_memory(&self, i: usize) -> Result<Option<Block>> {
        let table = self.table.file();
        if let Some(span) = &self.span
            && span.contains(i)
        {
            return table.open_block(span, &self.index, i).map(Some);
        }
        Ok(self.options.cache.as_ref().and_then(|cache| table.cached_block(cache, &self.index, i)))
    }

    /// Enters the next block; false if it has no entry at or after the target.
    fn enter_block(&mut self, block: Block) -> Result<bool> {
        self.block = self.blocks_left.start;
        self.blocks_left.start += 1;
        self.is_warm = self.is_in_warm_cache();
        let found = match &self.target {
            Some(target) => self.in_block.seek(block, target),
            None => self.in_block.seek_to_first(block),
        };
        let found = found.map_err(|what| self.describe_damage(what))?;
        self.target = None;
        self.end_outside_bounds();
        Ok(found)
    }

    /// Moves to the end if the current entry is outside the bounds.
    fn end_outside_bounds(&mut self) {
        // Only the last block can extend past the upper bound.
        if self.blocks_left.is_empty()
            && self.entry().is_some_and(|entry| *entry.key > *self.table.bounds.last)
        {
            self.in_block.clear();
        }
    }

    fn is_in_warm_cache(&self) -> bool {
        let Some(cache) = &self.options.warm_cache else { return false };
        self.table().is_cached(cache, &self.index, self.block)
    }

    fn describe_damage(&self, what: Damage) -> Error {
        self.table().describe_damage(&self.index, self.block, what)
    }

    /// The next blocks that fit the readahead, measured in whole pages; at least one.
    fn plan_span(&self) -> Range<usize> {
        let index = &self.index;
        let next = self.blocks_left.start;
        let limit = self.options.read_limit.as_ref().map_or(usize::MAX, |bytes| bytes.get());
        let readahead = self.readahead.min(limit) as u64;
        let start = index.offset(next);
        let limit = start - start % PAGE_BYTES as u64 + readahead;
        let last = (next + 1..self.blocks_left.end)
            .take_while(|i| index.handle(*i).end() <= limit && self.is_selected(*i))
            .last();
        next..last.map_or(next + 1, |i| i + 1)
    }
}
