//! The index blocks and filter blocks of an open SSTable: cached, and read when they are missing.

use super::filter::Filter;
use super::index::Index;
use super::layout::{FileBytes, Layout};
use super::reader::{Table, read_range};
use crate::cache::{MetadataSlot, SlotOwner};
use crate::env::Env;
use crate::types::hash_prefix;
use crate::{BlockCache, Error, LeafMask, Result, TableUid};
use coronet_probe::{Bug, seeded};
use std::cell::{Ref, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

/// Turns of the eviction clock that an index block survives without a use.
const INDEX_LIVES: u8 = 1;
/// A filter block outlives an index block: it also serves reads of absent keys, and so every put of
/// a new key.
const FILTER_LIVES: u8 = 3;

/// The slots of one SSTable; those of the filter are numbered after those of the index.
pub(super) struct MetadataSlots {
    indexes: Box<[MetadataSlot<Rc<Index>>]>,
    filters: Box<[MetadataSlot<Filter>]>,
    /// Filter blocks that were damaged or unreadable twice in a row; they exclude no key.
    bad_filters: RefCell<BTreeSet<usize>>,
    /// `None` for a table without an engine, whose blocks are never evicted.
    cache: Option<Rc<BlockCache>>,
    /// Memory of the table with empty slots.
    fixed_bytes: usize,
    uid: TableUid,
}

impl MetadataSlots {
    pub fn new(layout: &Layout, cache: Option<&Rc<BlockCache>>) -> Rc<Self> {
        let indexes: Box<[_]> = (0..layout.top.len()).map(|_| MetadataSlot::default()).collect();
        let filters: Box<[_]> =
            (0..layout.filter_blocks()).map(|_| MetadataSlot::default()).collect();
        let fixed_bytes =
            layout.top.memory_bytes() + size_of_val(&*indexes) + size_of_val(&*filters);
        if let Some(cache) = cache {
            cache.reserve(fixed_bytes);
        }
        let bad_filters = RefCell::default();
        Rc::new(MetadataSlots {
            indexes,
            filters,
            bad_filters,
            cache: cache.cloned(),
            fixed_bytes,
            uid: layout.footer.uid,
        })
    }

    fn insert_index(self: &Rc<Self>, n: usize, index: Rc<Index>) {
        let bytes = index.memory_bytes() + size_of::<Index>();
        if self.indexes[n].fill(index, bytes as u32) {
            self.register_slot(n, self.indexes[n].bytes());
        }
    }

    fn insert_filter(self: &Rc<Self>, n: usize, filter: Filter) {
        let bytes = filter.memory_bytes();
        if self.filters[n].fill(filter, bytes as u32) {
            self.register_slot(self.indexes.len() + n, bytes);
        }
    }

    fn register_slot(self: &Rc<Self>, slot: usize, bytes: usize) {
        if let Some(cache) = &self.cache {
            cache.add_slot(Rc::<Self>::downgrade(self), slot, bytes);
        }
    }

    fn is_filter_bad(&self, n: usize) -> bool {
        self.bad_filters.borrow().contains(&n)
    }

    fn mark_filter_bad(&self, n: usize) {
        self.bad_filters.borrow_mut().insert(n);
    }

    fn clear_bad_filters(&self) {
        self.bad_filters.borrow_mut().clear();
    }

    fn can_preload(&self, bytes: usize) -> bool {
        self.cache.as_ref().is_none_or(|cache| cache.can_preload(bytes))
    }

    fn record_miss(&self, frame: &Range<u64>) {
        if let Some(cache) = &self.cache {
            cache.record_metadata_miss(frame.end - frame.start);
        }
    }

    /// The bytes of each filled slot.
    fn filled_sizes(&self) -> impl Iterator<Item = usize> {
        let indexes = self.indexes.iter().map(MetadataSlot::bytes);
        indexes.chain(self.filters.iter().map(MetadataSlot::bytes)).filter(|bytes| *bytes > 0)
    }

    fn memory_bytes(&self) -> usize {
        self.fixed_bytes + self.filled_sizes().sum::<usize>()
    }
}

impl SlotOwner for MetadataSlots {
    fn evict(&self, slot: usize, can_spare: bool) -> Option<usize> {
        match slot.checked_sub(self.indexes.len()) {
            None => self.indexes[slot].evict(can_spare),
            Some(n) => self.filters[n].evict(can_spare),
        }
    }
}

impl Drop for MetadataSlots {
    fn drop(&mut self) {
        if let Some(cache) = &self.cache {
            cache.remove_summaries(self.uid);
            cache.release(self.memory_bytes(), self.filled_sizes().count());
        }
    }
}

impl<E: Env> Table<E> {
    /// The index of the index blocks.
    pub(crate) fn top_index(&self) -> &Rc<Index> {
        &self.layout.top
    }

    /// Index block `n` if it is cached. Drop it before anything is added to the cache.
    #[inline]
    pub(crate) fn cached_index(&self, n: usize) -> Option<Ref<'_, Rc<Index>>> {
        self.slots.indexes.get(n)?.get(INDEX_LIVES)
    }

    /// [`Table::cached_index`] that does not count as a use.
    pub(crate) fn peek_index(&self, n: usize) -> Option<Rc<Index>> {
        self.slots.indexes.get(n)?.peek().as_deref().cloned()
    }

    /// Index block `n`, through the cache.
    pub(crate) async fn load_index(&self, n: usize) -> Result<Rc<Index>> {
        if let Some(index) = self.cached_index(n) {
            return Ok(index.clone());
        }
        self.slots.record_miss(&self.layout.index_frames(n)[0]);
        let index = self.read_index(n).await?;
        self.slots.insert_index(n, index.clone());
        Ok(index)
    }

    /// Index block `n`, without adding it to the cache. Corruption means that both copies are
    /// damaged.
    pub(crate) async fn read_index(&self, n: usize) -> Result<Rc<Index>> {
        if let Some(index) = self.peek_index(n) {
            return Ok(index);
        }
        let [first, second] = self.layout.index_frames(n);
        let read = self.read_frame(&first, |file| self.layout.decode_index(n, &first, file)).await;
        let Err(first_error) = read else { return read.map(Rc::new) };
        match self.read_frame(&second, |file| self.layout.decode_index(n, &second, file)).await {
            Err(Error::Corruption { .. }) => Err(first_error),
            read => read.map(Rc::new),
        }
    }

    /// The leaves of each data block of index block `n`.
    pub(crate) async fn read_leaf_map(&self, n: usize) -> Result<Vec<LeafMask>> {
        let frame = self.layout.leaf_map_frame(n);
        self.read_frame(&frame, |file| self.layout.decode_leaf_map(n, file)).await
    }

    async fn read_frame<T>(
        &self,
        frame: &Range<u64>,
        decode: impl FnOnce(FileBytes<'_>) -> Result<T>,
    ) -> Result<T> {
        let (buf, at) = read_range(&self.file.get().await?, self.path(), frame.clone()).await?;
        decode(FileBytes { offset: frame.start, bytes: &buf[at..] })
    }

    /// Whether a key with this hash may be in the table; `None` if its filter block is not cached.
    #[inline]
    pub fn may_contain_cached(&self, hash: u64) -> Option<bool> {
        let (n, line) = self.layout.locate_hash(hash);
        match self.slots.filters[n].get(FILTER_LIVES) {
            Some(filter) => Some(filter.has_in_line(line, hash)),
            None => self.slots.is_filter_bad(n).then_some(true),
        }
    }

    /// Whether a key with this hash may be in the table. True if the filter block cannot be read,
    /// which only slows the read; the scrub requests a rewrite of the table.
    pub async fn may_contain(&self, hash: u64) -> bool {
        if let Some(may_contain) = self.may_contain_cached(hash) {
            return may_contain;
        }
        let (n, line) = self.layout.locate_hash(hash);
        let Some(filter) = self.read_filter(n).await else { return true };
        let may_contain = filter.has_in_line(line, hash);
        self.slots.insert_filter(n, filter);
        may_contain
    }

    /// Reads filter block `n`, or records it as bad.
    async fn read_filter(&self, n: usize) -> Option<Filter> {
        let frame = self.layout.filter_frame(n);
        self.slots.record_miss(&frame);
        for _ in 0..2 {
            if let Ok(filter) =
                self.read_frame(&frame, |file| self.layout.decode_filter(n, file)).await
            {
                return Some(filter);
            }
        }
        // An outage of the whole file must not cost the filter until the next scrub.
        if self.probe_disk().await.is_ok() {
            self.slots.mark_filter_bad(n);
        }
        None
    }

    /// Lets lookups read all filter blocks again, because a scrub has found them intact.
    pub(crate) fn retry_bad_filters(&self) {
        self.slots.clear_bad_filters();
    }

    /// Prefetches the filter, the first step of a point read.
    pub(crate) fn prefetch_filter(&self, hash: u64) {
        let (n, line) = self.layout.locate_hash(hash);
        if let Some(filter) = self.slots.filters[n].peek() {
            filter.prefetch(line);
        }
    }

    /// Whether the filter excludes all keys that start with `prefix`. `None` if the filter holds no
    /// prefixes, or `prefix` is shorter than [`super::TableInfo::filter_prefix_bytes`].
    pub async fn excludes_prefix(&self, prefix: &[u8]) -> Option<bool> {
        let prefix = prefix.get(..self.info().filter_prefix_bytes as usize);
        let hash = hash_prefix(prefix.filter(|prefix| !prefix.is_empty())?);
        Some(seeded(Bug::FilterDeniesPrefix) || !self.may_contain(hash).await)
    }

    /// Loads index and filter if the cache has room. Errors are left to the reads that need them.
    pub(crate) async fn preload_metadata(&self, env: &E) {
        let footer = &self.layout.footer;
        if self.slots.can_preload(footer.index_len as usize + footer.filter_len as usize) {
            let _ = self.load_metadata(env).await;
        }
    }

    /// Verifies all frames between the data and the top-level index.
    pub(crate) async fn verify_metadata(&self, env: &E) -> Result<()> {
        self.load_metadata(env).await?;
        let layout = &self.layout;
        self.read_frame(&layout.footer.leaf_map_frames(), |file| {
            (0..layout.top.len()).try_for_each(|n| layout.decode_leaf_map(n, file).map(drop))
        })
        .await
    }

    /// Verifies the filter and both copies of the index, and caches them while there is room.
    async fn load_metadata(&self, env: &E) -> Result<()> {
        let layout = &self.layout;
        let offset = layout.footer.index_offset;
        let range = offset..layout.footer.leaf_map_frames().start;
        let (buf, at) = read_range(&self.file.get().await?, self.path(), range).await?;
        let file = FileBytes { offset, bytes: &buf[at..] };
        for n in 0..layout.filter_blocks() {
            let filter = layout.decode_filter(n, file)?;
            if self.slots.can_preload(filter.memory_bytes()) {
                self.slots.insert_filter(n, filter);
            }
            env.coop().await;
        }
        for n in 0..layout.top.len() {
            for frame in layout.index_frames(n) {
                let index = layout.decode_index(n, &frame, file)?;
                if self.slots.can_preload(index.memory_bytes()) {
                    self.slots.insert_index(n, Rc::new(index));
                }
            }
            env.coop().await;
        }
        Ok(())
    }
}
