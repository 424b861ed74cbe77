//! Point reads.
//!
//! The memtables and the current version are searched in one step without waiting, so a read sees
//! one point in time. If it needs the disk, it continues in that version.

use super::locations::Location;
use crate::blob::Caching;
use crate::engine::{KeyspaceTree, read_head};
use crate::env::{Env, Nanos};
use crate::histogram::Histogram;
use crate::stats::{EngineStats, LEVELS, ProbeCounters};
use crate::table::{Hit, Lookup, SearchStart, Table};
use crate::version::{LiveTable, Version};
use crate::{EntryKind, Error, Millis, ReadValue, Result, Seq, key_hash};
use futures_util::lock::Mutex;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::cell::Cell;
use std::rc::Rc;

/// Keys of one [`KeyspaceTree::multi_get`] that read from disk concurrently: enough to saturate a
/// device, and a bound on the memory for their blocks.
const MAX_CONCURRENT_READS: usize = 64;
const READ_RETRY_MS: u32 = 100;

/// Reads the newest version, even if it is not committed yet.
const LATEST_SEQ: Seq = Seq(u64::MAX);

/// Result of a read that never waits.
#[derive(Debug)]
pub enum CachedRead<R, F> {
    /// What the closure returned.
    Done(R),
    /// The value is not in memory. Returns the closure unused.
    NeedsIo(F),
}

/// [`CachedRead`] with the position at which the read continues.
enum Attempt<R, F, E: Env> {
    Done(R),
    NeedsIo(F, DiskRead<E>),
}

/// What follows if the value is not in memory.
#[derive(Clone, Copy)]
enum OnMiss {
    Read,
    /// The attempt counts as nothing: a caller that needs the value starts a read, which counts.
    GiveUp,
}

/// The counters that a search in the SSTables changes.
struct LookupCounts {
    probes: ProbeCounters,
    cache: (u64, u64),
}

/// Result of a search in the SSTables that does no I/O.
enum TableLookup<E: Env> {
    Found(Hit),
    /// The entry refers to a blob of this table.
    Blob(Rc<Table<E>>, Hit),
    Absent,
    NeedsIo(DiskRead<E>),
}

/// The position in a version at which a read needs the disk.
enum DiskRead<E: Env> {
    Search {
        /// The table whose filter the key has passed, if it waits for an index or data block.
        passed: Option<(Rc<Table<E>>, SearchStart)>,
        /// The search then continues at this run.
        next: usize,
    },
    /// The entry was found, and its blob has to be read.
    Blob(Rc<Table<E>>, Hit),
}

/// A read sees the entries up to `at` that have not expired at `now`.
#[derive(Clone, Copy)]
struct ReadTerms {
    at: Seq,
    now: Millis,
    /// A huge blob is refused behind more bytes of others.
    max_queued_bytes: usize,
}

impl ReadTerms {
    fn new(at: Seq, now: Millis) -> Self {
        ReadTerms { at, now, max_queued_bytes: usize::MAX }
    }
}

/// Counts the bytes of a read until it ends or is dropped.
struct QueuedBytes<'a> {
    total: &'a Cell<usize>,
    bytes: usize,
}

impl<'a> QueuedBytes<'a> {
    fn add(total: &'a Cell<usize>, bytes: usize) -> Self {
        total.update(|total| total + bytes);
        QueuedBytes { total, bytes }
    }
}

impl Drop for QueuedBytes<'_> {
    fn drop(&mut self) {
        self.total.update(|total| total - self.bytes);
    }
}

/// What a read found on disk.
enum Value {
    Absent,
    Inline(Hit),
    Blob(Vec<u8>),
}

impl Value {
    fn as_visible(&self, now: Millis) -> Option<&[u8]> {
        match self {
            Value::Absent => None,
            Value::Inline(hit) => hit.visible(now),
            Value::Blob(value) => Some(value),
        }
    }

    fn into_visible(self, now: Millis) -> Option<Vec<u8>> {
        match self {
            Value::Blob(value) => Some(value),
            other => other.as_visible(now).map(<[u8]>::to_vec),
        }
    }
}

impl<E: Env> KeyspaceTree<E> {
    /// Calls `f` with the newest value as of `at`, if that is known without I/O.
    pub fn get_cached<R, F>(&self, key: &[u8], at: Seq, f: F) -> Result<CachedRead<R, F>>
    where
        F: FnOnce(Option<&[u8]>) -> R,
    {
        Ok(match self.try_get(key, at, || self.engine.now(), OnMiss::GiveUp, f)? {
            Attempt::Done(result) => CachedRead::Done(result),
            Attempt::NeedsIo(f, _) => CachedRead::NeedsIo(f),
        })
    }

    /// See [`crate::Keyspace::is_absent_since`].
    pub fn is_absent_since(&self, key: &[u8], since: Millis) -> bool {
        let now = self.engine.now();
        let read =
            self.try_get(key, LATEST_SEQ, || since.min(now), OnMiss::GiveUp, |it| it.is_none());
        matches!(read, Ok(Attempt::Done(true)))
            && now.0 <= since.0.saturating_add(self.engine.purge_delay.get().0)
    }

    #[inline(always)]
    fn try_get<R, F>(
        &self,
        key: &[u8],
        at: Seq,
        now: impl FnOnce() -> Millis,
        on_miss: OnMiss,
        f: F,
    ) -> Result<Attempt<R, F, E>>
    where
        F: FnOnce(Option<&[u8]>) -> R,
    {
        self.check_readable()?;
        let hash = key_hash(key);
        if at == LATEST_SEQ {
            // A write follows. Its sum would be a cache miss.
            self.memtables.borrow().prefetch_sum(key);
        }
        let namespace = self.row_namespace.get();
        if let Some(row) = self.cache.rows().get(namespace, key, hash).filter(|row| row.seq <= at) {
            self.count_row_cache_hit();
            return Ok(Attempt::Done(f(row.visible_at(now))));
        }
        // Only the newest version of a key may become a row. A read of uncommitted data precedes a
        // write of the key, which would invalidate the row.
        let mut can_cache_row = at != LATEST_SEQ;
        for memtable in self.memtables.borrow().newest_first() {
            let memtable = memtable.borrow();
            let Some(mut entry) = memtable.get(key, hash, LATEST_SEQ) else { continue };
            if entry.seq > at {
                can_cache_row = false;
                match memtable.get(key, hash, at) {
                    Some(older) => entry = older,
                    None => continue,
                }
            }
            if can_cache_row {
                self.cache.offer_row(namespace, hash, &entry);
            }
            self.count_get(true);
            return Ok(Attempt::Done(f(entry.visible_at(now))));
        }
        let counts = self.save_lookup_counts();
        let found = self.search_tables(key, hash, at)?;
        let attempt = match found {
            TableLookup::Found(hit) => {
                if can_cache_row {
                    self.cache.offer_row(namespace, hash, &hit.entry(key));
                }
                Attempt::Done(f(hit.visible_at(now)))
            }
            TableLookup::Absent => Attempt::Done(f(None)),
            TableLookup::NeedsIo(read) => Attempt::NeedsIo(f, read),
            TableLookup::Blob(table, hit) => self.try_get_blob(table, hit, now(), f)?,
        };
        match (&attempt, on_miss) {
            (Attempt::Done(_), _) => self.count_get(true),
            (Attempt::NeedsIo(..), OnMiss::Read) => self.count_get(false),
            (Attempt::NeedsIo(..), OnMiss::GiveUp) => self.restore_lookup_counts(&counts),
        }
        Ok(attempt)
    }

    /// A huge blob always counts as I/O, so that other tasks run while it is copied.
    fn try_get_blob<R, F>(
        &self,
        table: Rc<Table<E>>,
        hit: Hit,
        now: Millis,
        f: F,
    ) -> Result<Attempt<R, F, E>>
    where
        F: FnOnce(Option<&[u8]>) -> R,
    {
        if hit.visible(now).is_none() {
            return Ok(Attempt::Done(f(None)));
        }
        if let Some(blob) = table.find_blob(&hit.entry(&[]))?
            && let Some(block) = blob.get_cached(&self.cache)?
        {
            return Ok(Attempt::Done(f(Some(blob.extract_cached(&block)?))));
        }
        Ok(Attempt::NeedsIo(f, DiskRead::Blob(table, hit)))
    }

    /// Calls `f` with the newest value as of `at`, without copying it.
    pub async fn get_with<R, F>(&self, key: &[u8], at: Seq, f: F) -> Result<R>
    where
        F: FnOnce(Option<&[u8]>) -> R,
    {
        let now = self.engine.now();
        match self.try_get(key, at, || now, OnMiss::Read, f)? {
            Attempt::Done(result) => Ok(result),
            Attempt::NeedsIo(f, read) => {
                Ok(f(self.finish_get(key, ReadTerms::new(at, now), read).await?.as_visible(now)))
            }
        }
    }

    /// The newest value as of `at`. A blob from disk is not copied again.
    pub async fn get(&self, key: &[u8], at: Seq) -> Result<Option<Vec<u8>>> {
        self.get_or_refuse(key, at, usize::MAX).await
    }

    /// See [`crate::Keyspace::get_latest_shared`].
    pub async fn get_latest_shared(&self, key: &[u8]) -> Result<Option<ReadValue>> {
        self.check_readable()?;
        let has_revisions = self.memtables.borrow().active().has_revisions();
        let share = || self.memtables.borrow().active().share_revision(key, self.engine.now());
        if let Some(shared) = has_revisions.then(share).flatten() {
            self.count_get(true);
            return Ok(Some(shared));
        }
        Ok(self.get(key, LATEST_SEQ).await?.map(ReadValue::Owned))
    }

    /// See [`crate::Keyspace::get_or_refuse`].
    pub async fn get_or_refuse(
        &self,
        key: &[u8],
        at: Seq,
        max_queued_bytes: usize,
    ) -> Result<Option<Vec<u8>>> {
        let now = self.engine.now();
        match self.try_get(key, at, || now, OnMiss::Read, |value| value.map(<[u8]>::to_vec))? {
            Attempt::Done(value) => Ok(value),
            Attempt::NeedsIo(_, read) => {
                let terms = ReadTerms { at, now, max_queued_bytes };
                Ok(self.finish_get(key, terms, read).await?.into_visible(now))
            }
        }
    }

    /// See [`crate::Keyspace::get_latest_or_head`].
    pub async fn get_latest_or_head(
        &self,
        key: &[u8],
        is_enough: &dyn Fn(&[u8]) -> bool,
    ) -> Result<(Option<Vec<u8>>, bool)> {
        let terms = ReadTerms::new(LATEST_SEQ, self.engine.now());
        let to_vec = |value: Option<&[u8]>| value.map(<[u8]>::to_vec);
        let read = match self.try_get(key, terms.at, || terms.now, OnMiss::Read, to_vec)? {
            Attempt::Done(value) => return Ok((value, false)),
            Attempt::NeedsIo(_, read) => read,
        };
        let version = self.versions.current();
        let started_at = self.env.now();
        let found = self.search_on_disk(&version, key, terms.at, read).await?;
        let visible = found.as_ref().filter(|(_, hit)| hit.visible(terms.now).is_some());
        let head = visible.and_then(|(_, hit)| read_head(hit)).filter(|head| is_enough(head));
        let read = match head {
            Some(head) => (Some(head.to_vec()), true),
            None => (self.read_value(found, key, terms).await?.into_visible(terms.now), false),
        };
        self.record_disk_read(started_at, |stats| &mut stats.read_latency);
        Ok(read)
    }

    async fn finish_get(&self, key: &[u8], terms: ReadTerms, read: DiskRead<E>) -> Result<Value> {
        let version = self.versions.current();
        let started_at = self.env.now();
        let value = self.read_value_from_disk(&version, key, terms, read).await;
        self.record_disk_read(started_at, |stats| &mut stats.read_latency);
        value
    }

    /// The newest values as of `at`, from one point in time. Keys in the same block share its read.
    pub async fn multi_get(&self, keys: &[Vec<u8>], at: Seq) -> Result<Vec<Option<Vec<u8>>>> {
        let mut values = vec![None; keys.len()];
        self.multi_get_each(keys, at, |n, value| values[n] = value).await?;
        Ok(values)
    }

    /// Like [`Self::multi_get`], but passes on each value, with its position, once it is read.
    pub async fn multi_get_each(
        &self,
        keys: &[Vec<u8>],
        at: Seq,
        mut deliver: impl FnMut(usize, Option<Vec<u8>>),
    ) -> Result<()> {
        let now = self.engine.now();
        let mut missing = Vec::new();
        for (n, key) in keys.iter().enumerate() {
            match self.try_get(key, at, || now, OnMiss::Read, |value| value.map(<[u8]>::to_vec))? {
                Attempt::Done(value) => deliver(n, value),
                Attempt::NeedsIo(_, read) => missing.push((n, read)),
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let version = self.versions.current();
        let started_at = self.env.now();
        let reads = missing.into_iter().map(|(n, read)| {
            let value =
                self.read_value_from_disk(&version, &keys[n], ReadTerms::new(at, now), read);
            async move { value.await.map(|value| (n, value)) }
        });
        let mut reads = stream::iter(reads).buffer_unordered(MAX_CONCURRENT_READS);
        while let Some((n, value)) = reads.try_next().await? {
            deliver(n, value.into_visible(now));
        }
        self.record_disk_read(started_at, |stats| &mut stats.multi_get_latency);
        Ok(())
    }

    /// Records the latency of a read that went to disk. Reads from memory are not timed, because
    /// reading the clock would cost too much.
    fn record_disk_read(
        &self,
        started_at: Nanos,
        histogram: impl FnOnce(&mut EngineStats) -> &mut Histogram,
    ) {
        let now = self.env.now();
        let micros = u64::try_from(now.since(started_at).as_micros()).unwrap_or(u64::MAX);
        self.stats.update(|stats| histogram(stats).record(micros));
        self.wal.pacer().record_request(0, now);
        self.cache.trim_summaries();
    }

    async fn read_value_from_disk(
        &self,
        version: &Rc<Version<E>>,
        key: &[u8],
        terms: ReadTerms,
        read: DiskRead<E>,
    ) -> Result<Value> {
        let found = self.search_on_disk(version, key, terms.at, read).await?;
        self.read_value(found, key, terms).await
    }

    async fn read_value(
        &self,
        found: Option<(Rc<Table<E>>, Hit)>,
        key: &[u8],
        terms: ReadTerms,
    ) -> Result<Value> {
        let Some((table, hit)) = found.filter(|(_, hit)| hit.visible(terms.now).is_some()) else {
            return Ok(Value::Absent);
        };
        let Some(blob) = table.find_blob(&hit.entry(key))? else { return Ok(Value::Inline(hit)) };
        let queued = &self.engine.huge_read_bytes;
        if blob.is_huge() && queued.get() > terms.max_queued_bytes {
            return Err(Error::Busy { retry_after_ms: READ_RETRY_MS });
        }
        let _queued = blob.is_huge().then(|| QueuedBytes::add(queued, blob.handle.value_bytes));
        let (locks, free) = if blob.is_huge() {
            (&self.engine.huge_reads[..], None)
        } else {
            let locks = &self.engine.blob_reads[..];
            (locks, locks.iter().find_map(Mutex::try_lock))
        };
        let _guard = match free {
            Some(guard) => guard,
            None => locks[key_hash(key) as usize % locks.len()].lock().await,
        };
        let value = blob.read(Caching::Fill(&self.cache)).await;
        value
            .map(Value::Blob)
            .inspect_err(|error| self.scrubber.report_damage_in(table.path(), error))
    }

    /// The newest entry of `key` in the SSTables, if it is known without I/O to be a blob.
    pub(crate) fn find_flushed_blob_cached(&self, key: &[u8]) -> Option<(Rc<Table<E>>, Hit)> {
        let found = self.search_tables(key, key_hash(key), LATEST_SEQ);
        let Ok(TableLookup::Blob(table, hit)) = found else { return None };
        Some((table, hit))
    }

    /// The newest entry of `key` in the SSTables.
    pub(crate) async fn find_flushed(&self, key: &[u8]) -> Result<Option<(Rc<Table<E>>, Hit)>> {
        let read = DiskRead::Search { passed: None, next: 0 };
        self.search_on_disk(&self.versions.current(), key, LATEST_SEQ, read).await
    }

    /// The newest entry of `key`, with its table.
    async fn search_on_disk(
        &self,
        version: &Rc<Version<E>>,
        key: &[u8],
        at: Seq,
        read: DiskRead<E>,
    ) -> Result<Option<(Rc<Table<E>>, Hit)>> {
        let (passed, next) = match read {
            DiskRead::Blob(table, hit) => return Ok(Some((table, hit))),
            DiskRead::Search { passed, next } => (passed, next),
        };
        let report = |error: &Error| self.scrubber.report_damage(error);
        let mut found = None;
        if let Some((table, start)) = passed {
            let hit =
                table.search_on_disk(&self.cache, key, at, start).await.inspect_err(report)?;
            found = hit.map(|hit| (table, hit));
        }
        let mut candidates = find_candidates_from(next, version, key);
        while found.is_none()
            && let Some(Candidate { level, live, .. }) = candidates.next()
        {
            let (table, hash) = (live.file(), key_hash(key));
            if table.may_contain(hash).await {
                self.probes.record_probe(level);
                let hit = table.search(&self.cache, key, hash, at).await.inspect_err(report)?;
                found = hit.map(|hit| (table.clone(), hit));
            } else {
                self.probes.record_filter_skip(level);
            }
        }
        let newest = found.as_ref().map(|(_, hit)| hit.seq());
        version.quarantine.check_key(self.dir(), key, newest)?;
        Ok(found)
    }

    fn search_tables(&self, key: &[u8], hash: u64, at: Seq) -> Result<TableLookup<E>> {
        let version = &self.versions.current();
        let known = self.engine.locations.find(version, key, hash);
        known.inspect(|it| self.probes.record_filter_skips(it.filter_skips));
        let mut needs_location = known.is_none();
        let mut filter_skips = [0; LEVELS];
        let mut found = TableLookup::Absent;
        let first_run = known.map_or(0, |it| it.run);
        for Candidate { run, level, live } in find_candidates_from(first_run, version, key) {
            let table = live.file();
            let Some(may_contain) = table.may_contain_cached(hash) else {
                return Ok(TableLookup::NeedsIo(DiskRead::Search { passed: None, next: run }));
            };
            if !may_contain {
                self.probes.record_filter_skip(level);
                filter_skips[level] += 1;
                continue;
            }
            self.probes.record_probe(level);
            let start = known.filter(|it| it.run == run).map(|it| it.start);
            let mut start = start.unwrap_or_else(|| table.start_search(key));
            found = match table.search_cached(&self.cache, key, hash, at, &mut start)? {
                Lookup::Absent => {
                    // A later reader may see a version in this table.
                    needs_location = false;
                    continue;
                }
                Lookup::Found(hit) if hit.kind() == EntryKind::Blob => {
                    TableLookup::Blob(table.clone(), hit)
                }
                Lookup::Found(hit) => TableLookup::Found(hit),
                Lookup::NeedsIo => {
                    if needs_location {
                        let location = Location { run, filter_skips, start };
                        self.engine.locations.insert(version, key, hash, location);
                    }
                    let passed = Some((table.clone(), start));
                    TableLookup::NeedsIo(DiskRead::Search { passed, next: run + 1 })
                }
            };
            break;
        }
        let newest = match &found {
            TableLookup::Found(hit) | TableLookup::Blob(_, hit) => Some(hit.seq()),
            TableLookup::Absent => None,
            TableLookup::NeedsIo(_) => return Ok(found),
        };
        version.quarantine.check_key(self.dir(), key, newest)?;
        Ok(found)
    }

    /// The SSTables that may hold `key`, as far as their cached filters tell, newest data first.
    pub(crate) fn find_possible_tables<'a>(
        &self,
        version: &'a Version<E>,
        key: &'a [u8],
        hash: u64,
    ) -> impl Iterator<Item = &'a Rc<Table<E>>> {
        let first_run = self.engine.locations.find(version, key, hash).map_or(0, |it| it.run);
        let tables = find_candidates_from(first_run, version, key).map(|it| it.live.file());
        tables.filter(move |table| table.may_contain_cached(hash) != Some(false))
    }

    /// Leaves the point reads of `repeat` out of the statistics.
    pub fn repeat_reads<R>(&self, repeat: impl FnOnce() -> R) -> R {
        let counts = self.save_lookup_counts();
        let mut gets = (0, 0, 0);
        self.stats.update(|stats| gets = (stats.gets, stats.gets_cached, stats.row_cache_hits));
        let result = repeat();
        self.stats.update(|stats| (stats.gets, stats.gets_cached, stats.row_cache_hits) = gets);
        self.restore_lookup_counts(&counts);
        result
    }

    fn save_lookup_counts(&self) -> LookupCounts {
        LookupCounts { probes: self.probes.clone(), cache: self.cache.hits_and_misses() }
    }

    fn restore_lookup_counts(&self, counts: &LookupCounts) {
        self.probes.reset_to(&counts.probes);
        self.cache.reset_hits_and_misses(counts.cache);
    }

    fn count_row_cache_hit(&self) {
        self.stats.update(|stats| {
            stats.gets += 1;
            stats.gets_cached += 1;
            stats.row_cache_hits += 1;
        });
    }

    fn count_get(&self, is_cached: bool) {
        self.stats.update(|stats| {
            stats.gets += 1;
            stats.gets_cached += u64::from(is_cached);
        });
    }
}

/// The SSTables whose range holds `key`, with their levels, newest data first.
pub(crate) fn find_candidates<'a, E: Env>(
    version: &'a Version<E>,
    key: &'a [u8],
) -> impl Iterator<Item = (usize, &'a LiveTable<E>)> {
    find_candidates_from(0, version, key).map(|candidate| (candidate.level, candidate.live))
}

/// An SSTable whose range holds a key.
pub(super) struct Candidate<'a, E: Env> {
    /// Counted over all levels, from the newest.
    pub run: usize,
    pub level: usize,
    pub live: &'a LiveTable<E>,
}

pub(super) fn find_candidates_from<'a, E: Env>(
    first_run: usize,
    version: &'a Version<E>,
    key: &'a [u8],
) -> impl Iterator<Item = Candidate<'a, E>> {
    // Nested adapters cost 190 instructions per key even in an empty tree (`perf/counts`).
    let (mut level, mut in_level, mut next_run) = (0, first_run, first_run);
    std::iter::from_fn(move || {
        loop {
            let runs = version.levels.get(level)?;
            let Some(run) = runs.get(in_level) else {
                in_level -= runs.len();
                level += 1;
                continue;
            };
            in_level += 1;
            next_run += 1;
            if let Some(live) = run.find(key) {
                return Some(Candidate { run: next_run - 1, level, live });
            }
        }
    })
}
