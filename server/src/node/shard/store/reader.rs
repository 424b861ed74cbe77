//! The engine and its trees as other components get them: without a way to change an entry.

use std::future::Future;
use std::path::Path;

use coronet_lsm::env::Nanos;
use coronet_lsm::{
    CachedRead, Checkpoint, CompactionPolicy, Engine, EngineStats, Keyspace, LeafMask,
    PrefetchedGroup, ReadValue, Result, Scan, ScanOptions, ScanRange, Seq,
};
use coronet_probe::{Mark, mark};
use coronet_ring::causality::replacement::Replacement;
use coronet_ring::causality::update::Change;
use coronet_ring::leaves::{LeafSet, LeafSums, sum_leaves};

use crate::node::NodeEnv;

/// Entries read before other tasks get a turn.
pub(in crate::node::shard) const ENTRIES_PER_YIELD: u32 = 32;

/// Also controls scrubs, syncs and checkpoints, which change no entry.
#[derive(Clone)]
pub(in crate::node::shard) struct EngineReader<E: NodeEnv>(Engine<E>);

impl<E: NodeEnv> EngineReader<E> {
    pub(super) fn new(engine: Engine<E>) -> Self {
        EngineReader(engine)
    }

    pub fn wall_micros(&self) -> u64 {
        self.0.wall_micros()
    }

    pub fn wall_micros_at(&self, now: Nanos) -> u64 {
        self.0.wall_micros_at(now)
    }

    pub fn visible_seq(&self) -> Seq {
        self.0.visible_seq()
    }

    pub fn check_writable(&self) -> Result<()> {
        self.0.check_writable()
    }

    pub fn prefetch(&self, keys: &[&[u8]]) -> PrefetchedGroup {
        self.0.prefetch(keys)
    }

    /// The metadata of an object surrounds its value.
    pub fn prefetch_heads(&self, keys: &[&[u8]]) -> PrefetchedGroup {
        self.0.prefetch_ends(keys)
    }

    pub fn prefetch_next(&self, group: &PrefetchedGroup, n: usize) {
        self.0.prefetch_next(group, n);
    }

    pub fn stats(&self) -> EngineStats {
        self.0.stats()
    }

    pub fn keyspace_stats(&self) -> Vec<(coronet_lsm::KeyspaceId, EngineStats)> {
        self.0.keyspace_stats()
    }

    pub fn set_scrub_rate(&self, bytes_per_second: u64) {
        self.0.set_scrub_rate(bytes_per_second);
    }

    pub fn scrub_now(&self) -> u64 {
        self.0.scrub_now()
    }

    pub fn sync_wal(&self) -> impl Future<Output = Result<()>> {
        self.0.sync_wal()
    }

    pub fn checkpoint(&self, dir: &Path) -> impl Future<Output = Result<Checkpoint>> {
        self.0.checkpoint(dir)
    }
}

#[derive(Clone)]
pub(in crate::node::shard) struct TreeReader<E: NodeEnv>(Keyspace<E>);

impl<E: NodeEnv> TreeReader<E> {
    pub(super) fn new(tree: Keyspace<E>) -> Self {
        TreeReader(tree)
    }

    /// Must stay private to the store.
    pub(super) fn writable(&self) -> &Keyspace<E> {
        &self.0
    }

    pub fn has_damage(&self) -> bool {
        !self.0.quarantined_ranges(1).is_empty()
    }

    pub(super) fn id(&self) -> coronet_lsm::KeyspaceId {
        self.0.id()
    }

    pub(super) fn policy(&self) -> CompactionPolicy {
        self.0.policy()
    }

    pub fn get_cached<R, F>(&self, key: &[u8], read: F) -> Result<CachedRead<R, F>>
    where
        F: FnOnce(Option<&[u8]>) -> R,
    {
        self.0.get_cached(key, read)
    }

    pub fn get_latest_cached<R, F>(&self, key: &[u8], read: F) -> Result<CachedRead<R, F>>
    where
        F: FnOnce(Option<&[u8]>) -> R,
    {
        self.0.get_latest_cached(key, read)
    }

    /// See [`EngineReader::prefetch_heads`].
    pub fn prefetch_heads(&self, keys: &[&[u8]]) -> PrefetchedGroup {
        self.0.prefetch_ends(keys)
    }

    pub fn prefetch_next(&self, group: &PrefetchedGroup, n: usize) {
        self.0.prefetch_next(group, n);
    }

    pub fn get(&self, key: &[u8]) -> impl Future<Output = Result<Option<Vec<u8>>>> {
        self.0.get(key)
    }

    /// Reads a key into the cache; of a blob with a head, only that.
    pub async fn load(&self, key: &[u8]) -> Result<()> {
        match self.can_have_heads() {
            true => self.0.get_latest_or_head(key, &|_| true).await.map(drop),
            false => self.load_value(key).await,
        }
    }

    /// Reads a key into the cache with its value.
    pub async fn load_value(&self, key: &[u8]) -> Result<()> {
        self.0.get_with(key, |_| ()).await
    }

    /// Reads a key into the cache with its value, and returns that. `None` also after a failure.
    pub async fn load_whole(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.0.get_latest(key).await.ok().flatten()
    }

    pub fn reclaim_space(&self) -> impl Future<Output = Result<()>> {
        self.0.reclaim_space()
    }

    /// Bytes of the SSTables and blob files.
    pub fn disk_bytes(&self) -> u64 {
        self.0.stats().table_bytes
    }

    pub fn count_changes(&self) -> u64 {
        self.writable().count_changes()
    }

    pub fn compaction_bytes_left(&self) -> u64 {
        self.0.compaction_bytes_left()
    }

    pub fn can_have_heads(&self) -> bool {
        self.0.can_have_heads()
    }

    /// The head of the stored object, if it is in memory and enough for this write.
    #[cold]
    pub fn find_head_cached(&self, key: &[u8], change: &Change<'_>) -> Option<Vec<u8>> {
        let replacement = self.can_have_heads().then(|| Replacement::of_change(change))??;
        let head = self.0.find_head_cached(key).filter(|head| replacement.can_use(head));
        head.inspect(|_| mark(Mark::HeadReplacesRead))
    }

    /// The head of the newest object, if its value is in a blob file.
    pub fn find_head(&self, key: &[u8]) -> impl Future<Output = Result<Option<Vec<u8>>>> {
        self.0.find_head(key)
    }

    /// Runs `repeat` after a [`Self::load`], which has counted as its read.
    pub fn repeat_reads<R>(&self, repeat: impl FnOnce() -> R) -> R {
        self.0.repeat_reads(repeat)
    }

    pub(super) fn get_latest_shared(
        &self,
        key: &[u8],
    ) -> impl Future<Output = Result<Option<ReadValue>>> {
        self.0.get_latest_shared(key)
    }

    pub fn multi_get_each(
        &self,
        keys: &[Vec<u8>],
        deliver: impl FnMut(usize, Option<Vec<u8>>),
    ) -> impl Future<Output = Result<()>> {
        self.0.multi_get_each(keys, deliver)
    }

    pub fn scan(&self, options: impl Into<ScanOptions>) -> impl Future<Output = Result<Scan<E>>> {
        self.0.scan(options)
    }

    pub(super) fn may_have_entry(&self, key: &[u8]) -> bool {
        self.0.may_have_entry(key)
    }

    pub(super) fn quarantined_ranges(&self, limit: usize) -> Vec<ScanRange> {
        self.0.quarantined_ranges(limit)
    }

    pub(super) fn sum(&self, group: u16, slot: u8) -> u64 {
        self.0.sum(group, slot)
    }

    pub(super) fn sums(&self, group: u16) -> Option<Box<LeafSums>> {
        self.0.sums(group)
    }

    /// Adds up the sums of some leaves.
    pub fn total_of(&self, group: u16, leaves: &LeafSet) -> u64 {
        if *leaves == LeafSet::ALL {
            return self.0.total(group);
        }
        let Some(mut sums) = self.0.sums(group) else { return 0 };
        leaves.retain(&mut sums);
        sum_leaves(&sums)
    }

    pub fn total(&self, group: u16) -> u64 {
        self.0.total(group)
    }
}

/// `None` for all leaves, so that the scan reads no leaf maps.
pub(in crate::node::shard) fn to_leaf_mask(leaves: &LeafSet) -> Option<LeafMask> {
    (*leaves != LeafSet::ALL).then(|| (0..=u8::MAX).filter(|leaf| leaves.contains(*leaf)).collect())
}

/// Listings skip expired objects themselves, so that a page can end among them.
pub(in crate::node::shard) fn build_scan_options(range: ScanRange) -> ScanOptions {
    ScanOptions { range, include_expired: true, ..ScanOptions::default() }
}

/// A listing of keys needs only the lengths of their values.
pub(in crate::node::shard) fn build_listing_options(range: ScanRange) -> ScanOptions {
    ScanOptions { prefer_heads: true, ..build_scan_options(range) }
}
