//! Cache of one engine: data blocks and hot rows in one memory budget.
//!
//! A point read checks the row cache first, which holds the newest version of hot keys, and then
//! the block cache, which holds verified and decompressed data blocks. Concurrent misses of a block
//! share one load (single-flight). Long scans and compactions bypass the cache, so that they evict
//! nothing; blocks just written by a flush or compaction may enter it (*warm* blocks).
//!
//! Index blocks and filter blocks are charged to the same budget first, and evict only each other
//! ([`metadata`]); data blocks and rows keep at least 1/4 of it. Rows may always take 1/4 of
//! what is left, and up to 1/2 while blocks do not use it.
//!
//! Blocks of deleted SSTables are removed by the compaction that deleted them. Blocks that a reader
//! of an older version loads afterwards are evicted like any other.
//!
//! Invariant: a cached row is the newest version of its key, committed or not. Every write
//! invalidates the row of its key.

mod metadata;
mod parked_spans;
mod row_arena;
mod row_cache;
mod s3_fifo;
mod single_flight;
mod summaries;

use crate::block::{Block, BlockHashIndex, BlockKey};
use crate::prefetch::ValuePart;
use crate::{EntryRef, Result};
use metadata::MetadataClock;
pub(crate) use metadata::{MetadataSlot, SlotOwner};
use parked_spans::ParkedSpans;
pub(crate) use row_cache::{RowCache, RowNamespace};
use s3_fifo::S3Fifo;
use single_flight::{LoadRole, SingleFlight};
use std::cell::{Cell, OnceCell, Ref, RefCell};
use summaries::Summaries;
pub use summaries::Summarizer;
pub(crate) use summaries::{SummaryBuilder, TableSummaries};

/// Rows may take 1/4 of the budget at the expense of blocks.
const MIN_ROWS_DIVISOR: usize = 4;
/// Rows never take more than 1/2 of the budget.
const MAX_ROWS_DIVISOR: usize = 2;
/// A joined blob takes at most 1/16 of the budget.
const MAX_JOINED_DIVISOR: usize = 16;

/// Steps of a prefetch, each of which needs the memory that the one before it requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PrefetchStep {
    Slot,
    /// The block's header and its hash index.
    Block,
    Entry(ValuePart),
}

#[derive(Debug)]
struct CachedBlock {
    block: Block,
    /// Built when the block is used for the second time, or with a warm block of few entries.
    hash_index: OnceCell<BlockHashIndex>,
}

/// Statistics of a [`BlockCache`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// Lookups that found their block.
    pub hits: u64,
    /// Lookups that did not find their block.
    pub misses: u64,
    /// Bytes held by blocks and rows.
    pub bytes: u64,
    /// Bytes read from the device after misses.
    pub loaded_bytes: u64,
    /// Bytes that scans read ahead, bypassing the cache.
    pub ahead_bytes: u64,
    /// Bytes that blocks and rows may hold: what SSTables leave of the total.
    pub budget: u64,
    /// Bytes held by rows.
    pub row_bytes: u64,
    /// Bytes held by indexes, filters and summaries of open SSTables.
    pub table_bytes: u64,
    /// Index blocks and filter blocks that reads had to load.
    pub metadata_misses: u64,
}

/// Data blocks and rows in memory, shared by all readers of one engine.
pub struct BlockCache {
    /// Bytes that blocks, rows, indexes and filters may hold together.
    total: usize,
    /// Bytes that data blocks and rows may hold.
    budget: Cell<usize>,
    /// Bytes held by indexes, filters and summaries of open SSTables.
    reserved: Cell<usize>,
    metadata: RefCell<MetadataClock>,
    summaries: RefCell<Summaries>,
    metadata_misses: Cell<u64>,
    blocks: RefCell<S3Fifo<CachedBlock>>,
    rows: RefCell<RowCache>,
    last_namespace: Cell<u32>,
    loads: SingleFlight,
    hits: Cell<u64>,
    misses: Cell<u64>,
    loaded_bytes: Cell<u64>,
    ahead_bytes: Cell<u64>,
    pub(crate) parked: ParkedSpans,
}

impl std::fmt::Debug for BlockCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("BlockCache").field(&self.stats()).finish()
    }
}

impl BlockCache {
    /// Creates an empty cache that holds up to `budget_bytes`.
    pub fn new(budget_bytes: usize) -> Self {
        BlockCache {
            total: budget_bytes,
            budget: Cell::new(budget_bytes),
            reserved: Cell::new(0),
            metadata: RefCell::default(),
            summaries: RefCell::default(),
            metadata_misses: Cell::new(0),
            blocks: RefCell::new(S3Fifo::new(budget_bytes as u64)),
            rows: RefCell::new(RowCache::new(budget_bytes)),
            last_namespace: Cell::new(0),
            loads: SingleFlight::default(),
            hits: Cell::new(0),
            misses: Cell::new(0),
            loaded_bytes: Cell::new(0),
            ahead_bytes: Cell::new(0),
            parked: ParkedSpans::new(budget_bytes),
        }
    }

    /// Counters and current sizes.
    pub fn stats(&self) -> CacheStats {
        let row_bytes = self.rows.borrow().bytes() as u64;
        CacheStats {
            hits: self.hits.get(),
            misses: self.misses.get(),
            bytes: self.blocks.borrow().bytes() + row_bytes,
            budget: self.budget.get() as u64,
            row_bytes,
            table_bytes: self.reserved.get() as u64,
            metadata_misses: self.metadata_misses.get(),
            loaded_bytes: self.loaded_bytes.get(),
            ahead_bytes: self.ahead_bytes.get(),
        }
    }

    /// An unused namespace for rows.
    pub(crate) fn new_row_namespace(&self) -> RowNamespace {
        self.last_namespace.set(self.last_namespace.get() + 1);
        RowNamespace(self.last_namespace.get())
    }

    #[inline]
    pub(crate) fn rows(&self) -> Ref<'_, RowCache> {
        self.rows.borrow()
    }

    /// Offers the newest version of a key after a row cache miss. It is admitted if the key was
    /// read recently.
    pub(crate) fn offer_row(&self, namespace: RowNamespace, hash: u64, entry: &EntryRef<'_>) {
        let mut rows = self.rows.borrow_mut();
        let mut blocks = self.blocks.borrow_mut();
        if !rows.try_admit(namespace, hash, entry) {
            // Recording the read may have allocated the index.
            return self.update_block_budget(&rows, &mut blocks);
        }
        let budget = self.budget.get();
        let free = budget.saturating_sub(blocks.bytes() as usize);
        let max_row_bytes = free.clamp(budget / MIN_ROWS_DIVISOR, budget / MAX_ROWS_DIVISOR);
        rows.insert(namespace, hash, entry, max_row_bytes);
        self.update_block_budget(&rows, &mut blocks);
    }

    /// Removes the row of a key that is written or deleted.
    #[inline]
    pub(crate) fn remove_row(&self, namespace: RowNamespace, key: &[u8], hash: u64) {
        self.rows.borrow_mut().remove(namespace, key, hash);
    }

    /// Gives blocks the budget that rows do not use.
    fn update_block_budget(&self, rows: &RowCache, blocks: &mut S3Fifo<CachedBlock>) {
        let budget = self.budget.get().saturating_sub(rows.bytes()) as u64;
        if budget != blocks.budget() {
            blocks.set_budget(budget);
        }
    }

    /// Whether the block is cached. Does not count as a use.
    pub(crate) fn contains(&self, key: BlockKey, slot_hint: &Cell<u32>) -> bool {
        self.blocks.borrow().peek(key, slot_hint).is_some()
    }

    /// Whether to copy a block that was just written into the cache. Call it once per block.
    pub(crate) fn try_admit_warm(&self) -> bool {
        self.blocks.borrow_mut().try_admit_warm()
    }

    /// Inserts a block that was just written from entries in memory.
    pub(crate) fn insert_warm(&self, key: BlockKey, block: &Block) {
        self.insert_with(key, block, |blocks, key, cached, bytes| {
            if BlockHashIndex::is_cheap(block) {
                cached.hash_index.get_or_init(|| BlockHashIndex::build(block));
            }
            blocks.insert_warm(key, cached, bytes);
        });
    }

    /// Replaces the pieces of a blob by their [concatenation](Block::join), unless that is too
    /// large. It counts as used, like the pieces.
    pub(crate) fn insert_joined(
        &self,
        key: BlockKey,
        joined: &Block,
        pieces: impl Iterator<Item = BlockKey>,
    ) {
        if joined.memory_bytes() <= self.budget.get() / MAX_JOINED_DIVISOR {
            pieces.for_each(|piece| self.remove_block(piece));
            self.insert_with(key, joined, S3Fifo::insert);
            self.blocks.borrow().get(key, &Cell::new(u32::MAX));
        }
    }

    /// Counts no miss, because the reader looks for the pieces next.
    pub(crate) fn get_joined(&self, key: BlockKey) -> Option<Block> {
        let joined = self.blocks.borrow().get(key, &Cell::new(u32::MAX))?.0.block.clone();
        self.hits.set(self.hits.get() + 1);
        Some(joined)
    }

    /// Removes a block of a deleted SSTable.
    pub(crate) fn remove_block(&self, key: BlockKey) {
        self.blocks.borrow_mut().remove(key);
    }

    /// Inserts a block after evicting rows beyond their guaranteed share.
    fn insert_with(
        &self,
        key: BlockKey,
        block: &Block,
        insert: impl FnOnce(&mut S3Fifo<CachedBlock>, BlockKey, CachedBlock, usize),
    ) {
        let bytes = block.memory_bytes() + BlockHashIndex::max_bytes(block);
        let mut rows = self.rows.borrow_mut();
        let mut blocks = self.blocks.borrow_mut();
        while blocks.bytes() + bytes as u64 > blocks.budget()
            && rows.bytes() > self.budget.get() / MIN_ROWS_DIVISOR
            && rows.shrink()
        {
            self.update_block_budget(&rows, &mut blocks);
        }
        let cached = CachedBlock { block: block.clone(), hash_index: OnceCell::new() };
        insert(&mut blocks, key, cached, bytes);
    }

    pub(crate) fn hits_and_misses(&self) -> (u64, u64) {
        (self.hits.get(), self.misses.get())
    }

    pub(crate) fn reset_hits_and_misses(&self, (hits, misses): (u64, u64)) {
        self.hits.set(hits);
        self.misses.set(misses);
    }

    /// Counts the bytes of a read that follows a miss.
    pub(crate) fn record_load(&self, bytes: u64) {
        self.loaded_bytes.set(self.loaded_bytes.get() + bytes);
    }

    pub(crate) fn record_read_ahead(&self, bytes: usize) {
        self.ahead_bytes.set(self.ahead_bytes.get() + bytes as u64);
    }

    /// Calls `read_block` if the block is cached. `slot_hint` belongs to the caller and stores the
    /// block's last slot.
    pub(crate) fn lookup<R>(
        &self,
        key: BlockKey,
        slot_hint: &Cell<u32>,
        read_block: impl FnOnce(&Block, &BlockHashIndex) -> R,
    ) -> Option<R> {
        let blocks = self.blocks.borrow();
        let found = blocks.get(key, slot_hint).map(|(cached, was_used)| {
            if was_used || cached.hash_index.get().is_some() {
                let build = || BlockHashIndex::build(&cached.block);
                read_block(&cached.block, cached.hash_index.get_or_init(build))
            } else {
                read_block(&cached.block, &BlockHashIndex::default())
            }
        });
        let counter = if found.is_some() { &self.hits } else { &self.misses };
        counter.set(counter.get() + 1);
        found
    }

    pub(crate) fn get(&self, key: BlockKey, slot_hint: &Cell<u32>) -> Option<Block> {
        self.lookup(key, slot_hint, |block, _| block.clone())
    }

    /// Prefetches into the processor cache what a [`BlockCache::lookup`] of a key with this hash
    /// needs. Does not count as a use.
    pub(crate) fn prefetch(
        &self,
        step: PrefetchStep,
        slot_hint: &Cell<u32>,
        key: impl FnOnce() -> BlockKey,
        hash: u64,
    ) {
        let blocks = self.blocks.borrow();
        if step == PrefetchStep::Slot {
            return blocks.prefetch(slot_hint);
        }
        let Some(CachedBlock { block, hash_index }) = blocks.peek(key(), slot_hint) else { return };
        match (step, hash_index.get()) {
            (PrefetchStep::Block, hash_index) => {
                block.prefetch();
                hash_index.into_iter().for_each(BlockHashIndex::prefetch);
            }
            (PrefetchStep::Entry(part), Some(hash_index)) => {
                hash_index.prefetch_entry(block, hash, part)
            }
            _ => {}
        }
    }

    /// Returns the block after a [`BlockCache::lookup`] missed it. Concurrent callers share one
    /// `load`.
    pub(crate) async fn get_or_load(
        &self,
        key: BlockKey,
        slot_hint: &Cell<u32>,
        mut load: impl AsyncFnMut() -> Result<Block>,
    ) -> Result<Block> {
        loop {
            // Another reader may have loaded it since the lookup.
            if let Some(cached) = self.blocks.borrow().peek(key, slot_hint) {
                return Ok(cached.block.clone());
            }
            match self.loads.join(key) {
                LoadRole::Leader(leader) => {
                    let block = load().await;
                    if let Ok(block) = &block {
                        self.insert_with(key, block, S3Fifo::insert);
                    }
                    leader.finish(block.clone());
                    return block;
                }
                LoadRole::Follower(load) => {
                    if let Some(block) = load.wait().await {
                        return block;
                    }
                }
            }
        }
    }
}
