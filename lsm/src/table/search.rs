//! Point reads of one SSTable.

use super::Index;
use super::reader::Table;
use crate::block::{Block, BlockCursor, BlockHashIndex, Damage, SearchResult, ValueRange};
use crate::cache::PrefetchStep;
use crate::env::Env;
use crate::{BlockCache, EntryKind, EntryRef, Millis, Result, Seq};
use std::ops::Range;
use std::rc::Rc;

/// Result of a point read that does no I/O.
#[derive(Debug)]
pub enum Lookup {
    /// The newest visible version, a value or a tombstone.
    Found(Hit),
    /// The table has no visible version.
    Absent,
    /// A block of filter, index or data is not cached.
    NeedsIo,
}

/// The version that a point read found; pins its block in memory.
#[derive(Debug, Clone)]
pub struct Hit {
    block: Block,
    value: ValueRange,
    seq: Seq,
    kind: EntryKind,
}

impl Hit {
    /// Sequence number of the version.
    pub fn seq(&self) -> Seq {
        self.seq
    }

    /// Value or tombstone.
    pub fn kind(&self) -> EntryKind {
        self.kind
    }

    /// `key` is the key that was read.
    pub(crate) fn entry<'a>(&'a self, key: &'a [u8]) -> EntryRef<'a> {
        EntryRef { key, seq: self.seq, kind: self.kind, value: self.value() }
    }

    /// The value as stored, see [`crate::EntryRef::value`].
    pub fn value(&self) -> &[u8] {
        self.block.value(self.value)
    }

    /// The value for a reader at `now`; `None` if it is deleted or expired.
    pub fn visible(&self, now: Millis) -> Option<&[u8]> {
        self.visible_at(|| now)
    }

    /// [`Hit::visible`] that reads the clock only if the value can expire.
    pub fn visible_at(&self, now: impl FnOnce() -> Millis) -> Option<&[u8]> {
        self.kind.visible_at(self.value(), now)
    }
}

/// Data block `i` of an index block.
#[derive(Clone, Copy)]
pub(crate) struct BlockPosition<'a> {
    pub index: &'a Index,
    pub i: usize,
}

impl BlockPosition<'_> {
    pub fn offset(self) -> u64 {
        self.index.offset(self.i)
    }
}

/// The first block of a table that may hold a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SearchStart {
    pub index_block: usize,
    /// `None` if that index block has not been searched.
    pub block: Option<usize>,
}

impl SearchStart {
    /// The first block of index block `n` that may hold the key.
    fn find_block(&mut self, n: usize, index: &Index, key: &[u8]) -> usize {
        match n == self.index_block {
            true => *self.block.get_or_insert_with(|| index.find_block(key)),
            false => index.find_block(key),
        }
    }
}

/// How a search continues after one block.
enum SearchStep {
    Found(Hit),
    Absent,
    NextBlock,
}

impl<E: Env> Table<E> {
    /// Finds the newest version of `key` with a sequence number of at most `at`, without I/O.
    /// `hash` is the key's [`crate::key_hash`].
    pub fn get_cached(&self, cache: &BlockCache, key: &[u8], hash: u64, at: Seq) -> Result<Lookup> {
        if !self.covers(key) {
            return Ok(Lookup::Absent);
        }
        match self.may_contain_cached(hash) {
            Some(true) => self.search_cached(cache, key, hash, at, &mut self.start_search(key)),
            Some(false) => Ok(Lookup::Absent),
            None => Ok(Lookup::NeedsIo),
        }
    }

    pub(crate) fn start_search(&self, key: &[u8]) -> SearchStart {
        SearchStart { index_block: self.top_index().find_block(key), block: None }
    }

    /// [`Table::get_cached`] for a key that passed range and filter. Completes `start`.
    pub(crate) fn search_cached(
        &self,
        cache: &BlockCache,
        key: &[u8],
        hash: u64,
        at: Seq,
        start: &mut SearchStart,
    ) -> Result<Lookup> {
        let top = self.top_index();
        for n in self.list_index_blocks(*start, at) {
            // A skipped block may still be cached; its values must not reappear until it is
            // evicted.
            let index = self.cached_index(n).filter(|_| !self.is_skipped(top, n));
            let Some(index) = index else { return Ok(Lookup::NeedsIo) };
            for i in start.find_block(n, &index, key)..index.len() {
                if self.is_skipped(&index, i) {
                    return Ok(Lookup::NeedsIo);
                }
                let position = BlockPosition { index: &index, i };
                let search = |block: &Block, hash_index: &BlockHashIndex| {
                    self.decide_next_step(
                        position,
                        block,
                        hash_index.search(block, key, hash, at),
                        key,
                    )
                };
                let Some(step) =
                    cache.lookup(self.block_key(&index, i), index.cache_slot(i), search)
                else {
                    return Ok(Lookup::NeedsIo);
                };
                match step? {
                    SearchStep::Found(hit) => return Ok(Lookup::Found(hit)),
                    SearchStep::Absent => return Ok(Lookup::Absent),
                    SearchStep::NextBlock => {}
                }
            }
        }
        Ok(Lookup::Absent)
    }

    /// [`Table::get_cached`] that reads missing blocks.
    pub async fn get(
        &self,
        cache: &BlockCache,
        key: &[u8],
        hash: u64,
        at: Seq,
    ) -> Result<Option<Hit>> {
        if !(self.covers(key) && self.may_contain(hash).await) {
            return Ok(None);
        }
        self.search(cache, key, hash, at).await
    }

    /// [`Table::get`] for a key that passed range and filter.
    pub(crate) async fn search(
        &self,
        cache: &BlockCache,
        key: &[u8],
        hash: u64,
        at: Seq,
    ) -> Result<Option<Hit>> {
        let mut start = self.start_search(key);
        match self.search_cached(cache, key, hash, at, &mut start)? {
            Lookup::Found(hit) => Ok(Some(hit)),
            Lookup::Absent => Ok(None),
            Lookup::NeedsIo => self.search_on_disk(cache, key, at, start).await,
        }
    }

    /// Repeats a search that returned [`Lookup::NeedsIo`].
    pub(crate) async fn search_on_disk(
        &self,
        cache: &BlockCache,
        key: &[u8],
        at: Seq,
        mut start: SearchStart,
    ) -> Result<Option<Hit>> {
        let top = self.top_index();
        for n in self.list_index_blocks(start, at) {
            if self.is_skipped(top, n) {
                match top.continues_after(n, key) {
                    true => continue,
                    false => break,
                }
            }
            let index = self.load_index(n).await?;
            for i in start.find_block(n, &index, key)..index.len() {
                if self.is_skipped(&index, i) {
                    match index.continues_after(i, key) {
                        true => continue,
                        false => return Ok(None),
                    }
                }
                let block = self.load_block(cache, &index, i).await?;
                let position = BlockPosition { index: &index, i };
                match self.decide_next_step(position, &block, block.search(key, at), key)? {
                    SearchStep::Found(hit) => return Ok(Some(hit)),
                    SearchStep::Absent => return Ok(None),
                    SearchStep::NextBlock => {}
                }
            }
        }
        Ok(None)
    }

    /// The largest key before `end` outside damaged blocks. Reads single blocks, without the cache.
    pub async fn find_key_before(&self, end: &[u8]) -> Result<Option<Vec<u8>>> {
        let list_intact = |index: &Index| {
            let blocks = (0..index.find_block_after(end, false)).rev();
            blocks
                .filter(|i| !self.is_damaged(index, *i) && !self.is_skipped(index, *i))
                .collect::<Vec<_>>()
        };
        for n in list_intact(self.top_index()) {
            let index = self.read_index(n).await?;
            for i in list_intact(&index) {
                let span = self.read_blocks(&index, i..i + 1).await?;
                let describe = |what| self.describe_damage(&index, i, what);
                let mut cursor = BlockCursor::default();
                cursor.seek_to_first(self.open_block(&span, &index, i)?).map_err(describe)?;
                let mut last = None;
                while let Some(entry) = cursor.entry().filter(|entry| entry.key < end) {
                    last = Some(entry.key.to_vec());
                    cursor.advance().map_err(describe)?;
                }
                if last.is_some() {
                    return Ok(last);
                }
            }
        }
        Ok(None)
    }

    /// The index blocks that may lead to a visible version of the key.
    fn list_index_blocks(&self, start: SearchStart, at: Seq) -> Range<usize> {
        if at >= self.info().min_seq { start.index_block..self.top_index().len() } else { 0..0 }
    }

    /// Prefetches the first index block of a search, and returns it if it is cached.
    pub(crate) fn prefetch_index(&self, start: SearchStart) -> Option<Rc<Index>> {
        self.peek_index(start.index_block).inspect(|index| index.prefetch())
    }

    /// Prefetches what the cache reads of a block in this step.
    pub(crate) fn prefetch_block(
        &self,
        cache: &BlockCache,
        step: PrefetchStep,
        position: BlockPosition<'_>,
        hash: u64,
    ) {
        let BlockPosition { index, i } = position;
        cache.prefetch(step, index.cache_slot(i), || self.block_key(index, i), hash);
    }

    /// How the search for `key` continues after `result` of a block.
    fn decide_next_step(
        &self,
        position: BlockPosition<'_>,
        block: &Block,
        result: std::result::Result<SearchResult, Damage>,
        key: &[u8],
    ) -> Result<SearchStep> {
        let BlockPosition { index, i } = position;
        match result.map_err(|what| self.describe_damage(index, i, what))? {
            SearchResult::Found { seq, kind, value } => {
                Ok(SearchStep::Found(Hit { block: block.clone(), value, seq, kind }))
            }
            SearchResult::PastEnd if index.continues_after(i, key) => Ok(SearchStep::NextBlock),
            SearchResult::PastEnd | SearchResult::Absent => Ok(SearchStep::Absent),
        }
    }
}
