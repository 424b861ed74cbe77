//! Shared by all keyspaces of an engine: WAL, manifest, caches, clock and memory budget.

use super::clock::ExpiryClock;
use super::{Alerts, KeyspaceTree};
use crate::cache::BlockCache;
use crate::env::Env;
use crate::memtable::ChunkPool;
use crate::pacing::{Pace, Work};
use crate::read::RecentLocations;
use crate::scrub::ScrubSchedule;
use crate::stats::{Counters, EngineStats};
use crate::table::OpenFiles;
use crate::trash::Trash;
use crate::version::{ManifestStore, build_table_path};
use crate::wal::Wal;
use crate::{Error, KeyspaceId, Millis, Options, Result, Seq, TableId, WriteBatch};
use futures_util::lock::Mutex;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// A manifest change that moves the WAL floor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FloorChange {
    None,
    /// The keyspace's oldest immutable memtable is in an SSTable.
    Flushed(KeyspaceId),
    Dropped(KeyspaceId),
}

pub(crate) struct EngineInner<E: Env> {
    pub env: E,
    pub dir: PathBuf,
    /// The defaults from which each keyspace derives its options.
    pub options: Rc<Options>,
    /// Counters that belong to no single keyspace.
    pub stats: Rc<Counters>,
    pub wal: Wal<E>,
    pub manifest: Rc<ManifestStore<E>>,
    pub cache: Rc<BlockCache>,
    pub table_files: Rc<OpenFiles<E>>,
    /// Memory of flushed memtables, reused by the next ones of any keyspace.
    pub pool: Rc<ChunkPool>,
    pub trash: Rc<Trash>,
    pub clock: ExpiryClock,
    /// Flushes and compactions drop nothing for its age before this moment.
    pub keep_expired_until: Cell<crate::env::Nanos>,
    /// How long each entry stays on disk after its expiry.
    pub purge_delay: Cell<Millis>,
    pub scrub: ScrubSchedule,
    pub alerts: Rc<Alerts>,
    /// Emptied when the engine stops, because the trees point back here.
    pub trees: RefCell<BTreeMap<KeyspaceId, Rc<KeyspaceTree<E>>>>,
    /// Serializes changes to the set of keyspaces.
    pub keyspace_changes: Mutex<()>,
    /// Point reads of huge blobs hold one of these, which bounds the memory of half-read values.
    pub huge_reads: [Mutex<()>; 4],
    /// The values of the reads that hold or await one of those.
    pub huge_read_bytes: Cell<usize>,
    /// Point reads of other blobs hold one of these: at most 64 MiB, and enough to saturate a device.
    pub blob_reads: [Mutex<()>; 64],
    pub locations: RecentLocations<E>,
    /// Memory of all active memtables, bytes.
    pub active_bytes: Cell<usize>,
    /// That of all immutable ones, if they fill [`Options::max_immutable_memtables`]; otherwise 0.
    pub backlog_bytes: Cell<usize>,
    pub closing: Cell<bool>,
}

impl<E: Env> EngineInner<E> {
    pub fn is_closing(&self) -> bool {
        self.closing.get()
    }

    pub fn check_open(&self) -> Result<()> {
        if self.closing.get() { Err(Error::Closed) } else { Ok(()) }
    }

    pub fn tree(&self, id: KeyspaceId) -> Result<Rc<KeyspaceTree<E>>> {
        self.check_open()?;
        let tree = self.trees.borrow().get(&id).cloned();
        // A keyspace stays in the map until its drop is durable.
        tree.filter(|tree| !tree.closing.get())
            .ok_or(Error::Keyspace { id, what: "does not exist: create it first" })
    }

    /// Queues the file of an SSTable that no version lists for deletion.
    pub fn discard_table(&self, id: TableId) {
        self.trash.discard(build_table_path(&self.dir, id));
    }

    /// Every keyspace that is not being dropped, by id.
    pub fn all_trees(&self) -> Vec<Rc<KeyspaceTree<E>>> {
        let trees = self.trees.borrow();
        trees.values().filter(|tree| !tree.closing.get()).cloned().collect()
    }

    /// The current time of the clock by which entries expire.
    pub fn now(&self) -> Millis {
        Millis(self.now_micros() / 1000)
    }

    /// [`EngineInner::now`] in microseconds since the Unix epoch.
    #[inline]
    pub fn now_micros(&self) -> u64 {
        self.clock.now(self.env.now(), self.env.wall_micros())
    }

    /// The time by which flushes and compactions drop entries; 0 while they must keep all.
    pub fn purge_time(&self) -> Millis {
        Millis(self.purge_micros() / 1000)
    }

    /// [`EngineInner::purge_time`] in microseconds since the Unix epoch.
    pub fn purge_micros(&self) -> u64 {
        if self.env.now() < self.keep_expired_until.get() {
            0
        } else {
            self.now_micros().saturating_sub(self.purge_delay.get().0 * 1000)
        }
    }

    /// The first WAL generation that a restart needs once `change` is durable. Fails when the
    /// engine has stopped, because its memtables are gone.
    pub fn compute_wal_floor(&self, change: FloorChange) -> Result<u64> {
        self.check_open()?;
        let trees = self.trees.borrow();
        let oldest = trees
            .iter()
            .filter(|(id, _)| change != FloorChange::Dropped(**id))
            .filter_map(|(id, tree)| {
                let is_flushed = change == FloorChange::Flushed(*id);
                tree.memtables.borrow().oldest_entry(is_flushed)
            })
            .min();
        let flushed = oldest.map_or(self.wal.last_seq(), |first| Seq(first.0 - 1));
        Ok(self.wal.find_floor_after(flushed))
    }

    /// Deletes the WAL's reserve segments, to make room on a full disk.
    pub fn release_wal_reserve(&self) {
        self.wal.release_reserve().into_iter().for_each(|path| self.trash.discard(path));
    }

    /// Recycles or deletes the WAL segments below the floor.
    pub fn release_wal(&self, floor: u64) {
        self.wal.release_segments(floor).into_iter().for_each(|path| self.trash.discard(path));
    }

    /// Adds the default expiry of each keyspace to plain puts; `None` if no keyspace has one.
    pub fn with_default_expiry(
        &self,
        batch: &WriteBatch,
        trees: &[Rc<KeyspaceTree<E>>],
    ) -> Option<WriteBatch> {
        if trees.iter().all(|tree| tree.options().default_ttl.is_none()) {
            return None;
        }
        let ttl_of = |id| {
            let tree = trees.iter().find(|tree| tree.keyspace == id)?;
            tree.options().default_ttl
        };
        // A wall clock that has jumped may be right, and a late expiry is safer than an early one.
        let now = self.now_micros().max(self.env.wall_micros());
        Some(batch.with_default_expiry(Millis(now / 1000), ttl_of))
    }

    /// Updates the sum after the active memtable of one keyspace grew or shrank.
    pub fn replace_active_bytes(&self, before: usize, now: usize) {
        self.active_bytes.set(self.active_bytes.get() + now - before);
        if self.has_flush_backlog() {
            self.wal.throttle().set_shared_fill(self.memory_fill());
        }
    }

    /// Call after a keyspace has gained or lost an immutable memtable.
    pub fn recount_backlog(&self) {
        let (mut count, mut bytes) = (0, 0);
        for tree in self.all_trees() {
            let memtables = tree.memtables.borrow();
            count += memtables.immutable_count();
            bytes += memtables.bytes() - memtables.active_bytes();
        }
        let Options { memtable_bytes, max_immutable_memtables: max_count, .. } = *self.options;
        let is_full = count >= max_count && bytes / max_count >= memtable_bytes;
        self.backlog_bytes.set(if is_full { bytes } else { 0 });
        self.wal.throttle().set_shared_fill(if is_full { self.memory_fill() } else { 0.0 });
    }

    /// Whether full memtables must stay active until a flush of any keyspace has ended.
    #[inline]
    pub fn has_flush_backlog(&self) -> bool {
        self.backlog_bytes.get() > 0
    }

    /// Whether the memtables of all keyspaces have used up their memory. The active ones retain their
    /// budget, so that an engine takes writes after a long replay.
    #[inline]
    pub fn is_memory_exhausted(&self) -> bool {
        self.has_flush_backlog() && self.is_memory_full() && {
            let Options { memtable_bytes, max_immutable_memtables, .. } = *self.options;
            let margin = (2 * memtable_bytes).max(self.options.max_batch_bytes().min(64 << 20));
            self.backlog_bytes.get() + self.active_bytes.get()
                > max_immutable_memtables * memtable_bytes + margin
        }
    }

    /// The size of the next read or write of a flush or compaction.
    pub fn max_io_bytes(&self) -> usize {
        self.compaction_pace().io_bytes
    }

    fn compaction_pace(&self) -> Pace {
        self.pace(Work::Compaction, self.wal.pacer().urgency())
    }

    fn pace(&self, work: Work, urgency: f64) -> Pace {
        self.wal.pacer().pace(work, urgency, self.wal.throttle().pressure(), self.env.now())
    }

    /// Yields after `bytes` of work, or sleeps if it is ahead of its pace. Returns the pause.
    pub async fn pause_after(&self, work: Work, urgency: f64, bytes: usize) -> Duration {
        let (pace, now) = (self.pace(work, urgency), self.env.now());
        let pause = self.wal.pacer().compute_pause(pace, bytes, now, || self.env.random());
        match pause {
            Some(pause) => self.env.sleep(pause).await,
            None => self.env.coop().await,
        }
        pause.unwrap_or_default()
    }

    pub fn is_memory_full(&self) -> bool {
        self.active_bytes.get() >= self.options.memtable_bytes
    }

    /// Share of the budget taken by all active memtables; 1.0 is full.
    pub fn memory_fill(&self) -> f64 {
        self.active_bytes.get() as f64 / self.options.memtable_bytes as f64
    }

    /// Makes the largest active memtable immutable if all of them together exceed the budget.
    pub fn rotate_largest_memtable(&self) {
        if !self.is_memory_full() || self.has_flush_backlog() {
            return;
        }
        let trees = self.all_trees();
        if let Some(tree) = trees.iter().max_by_key(|tree| tree.memtables.borrow().active_bytes()) {
            tree.rotate_memtable_if_room();
        }
    }

    /// Task that limits the WAL to [`Options::max_wal_bytes`] by flushing the keyspace that
    /// holds the oldest segment, and shortens it on a full disk.
    pub async fn limit_wal_size(self: Rc<Self>) {
        while !self.closing.get() {
            let epoch = self.wal.segments_epoch();
            let bytes = self.wal.measure_sealed_bytes() + self.options.wal_segment_bytes;
            if bytes > self.options.max_wal_bytes {
                self.flush_oldest_keyspace();
            }
            if self.wal.is_disk_full() {
                self.flush_pinning_keyspaces();
            }
            self.wal.wait_segments_changed(epoch).await;
        }
    }

    /// Starts a flush of the keyspace with the oldest unflushed entry, unless it is flushing.
    fn flush_oldest_keyspace(&self) {
        let trees = self.all_trees();
        let oldest = trees
            .iter()
            .filter_map(|tree| Some((tree.memtables.borrow().oldest_entry(false)?, tree)))
            .min_by_key(|(first, _)| *first);
        if let Some((_, tree)) = oldest
            && tree.memtables.borrow().immutable_count() == 0
        {
            tree.rotate_memtable_if_room();
        }
    }

    /// A few records of a quiet keyspace or of hot keys hold all later segments. Their flush needs less
    /// space than it frees.
    fn flush_pinning_keyspaces(&self) {
        let newest_floor = self.wal.find_floor_after(self.wal.last_seq());
        let is_pinning = |first: Seq| self.wal.find_floor_after(Seq(first.0 - 1)) < newest_floor;
        let max_bytes = self.wal.measure_sealed_bytes().max(self.options.wal_segment_bytes) / 2;
        for tree in self.all_trees() {
            let memtables = tree.memtables.borrow();
            let is_due = memtables.immutable_count() == 0
                && memtables.active_bytes() as u64 <= max_bytes
                && memtables.oldest_entry(false).is_some_and(is_pinning);
            drop(memtables);
            if is_due {
                tree.rotate_memtable_if_room();
            }
        }
    }

    /// Signals every task to end; returns the keyspaces to wait for.
    pub fn stop(&self) -> Vec<Rc<KeyspaceTree<E>>> {
        self.closing.set(true);
        let trees = std::mem::take(&mut *self.trees.borrow_mut());
        let trees: Vec<_> = trees.into_values().collect();
        trees.iter().for_each(|tree| tree.stop());
        self.wal.wake_segment_waiters();
        trees
    }

    /// Counters and current sizes, summed over all keyspaces.
    pub fn stats(&self) -> EngineStats {
        let mut stats = self.stats.snapshot();
        for tree in self.trees.borrow().values() {
            stats.add(&tree.stats());
        }
        let rate = self.compaction_pace().rate;
        stats.compaction_limit_bytes_per_second = rate.map_or(0, |rate| rate as u64);
        stats.wal_segments = self.wal.segments_in_use() as u64;
        stats.obsolete_files = self.trash.len() as u64;
        let cache = self.cache.stats();
        stats.cache_hits = cache.hits;
        stats.cache_misses = cache.misses;
        stats.cache_bytes = cache.bytes;
        stats.cache_budget_bytes = cache.budget;
        stats.table_memory_bytes = cache.table_bytes;
        stats.metadata_misses = cache.metadata_misses;
        stats.pooled_bytes = self.pool.bytes() as u64;
        stats.row_cache_bytes = cache.row_bytes;
        stats.block_read_bytes = cache.loaded_bytes;
        stats.scan_read_bytes = cache.ahead_bytes;
        stats
    }
}
