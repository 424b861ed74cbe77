//! Ordered scans of one point in time.

use super::{
    CheckpointReader, CursorOptions, MemtableCursor, MergeCursor, RunCursor, ScanRange, Source,
    TableCursor, VisibleCursor,
};
use crate::blob::Caching;
use crate::engine::KeyspaceTree;
use crate::env::Env;
use crate::scrub::Scrubber;
use crate::version::quarantine::Quarantine;
use crate::version::{Run, Version};
use crate::{BlockCache, EntryKind, LeafMask, Millis, Result, Seq};
use coronet_probe::{Bug, seeded};
use std::ops::{Bound, Range};
use std::path::Path;
use std::rc::Rc;

/// Which entries a scan returns.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScanOptions {
    /// The default covers all keys.
    pub range: ScanRange,
    /// Returns what is left of quarantined keys instead of failing: perhaps nothing, an older
    /// version, or a value that was deleted.
    pub include_quarantined: bool,
    /// Returns expired values that no compaction has removed yet. A caller that skips them itself
    /// can pause within a long range of expired keys.
    pub include_expired: bool,
    /// Returns only the keys of these leaves ([`crate::leaf_of_key`]), and reads only the blocks
    /// and blobs that hold them.
    pub leaves: Option<LeafMask>,
    /// Returns the head of a blob in place of its value, if it has one. See [`Scan::omitted_bytes`].
    pub prefer_heads: bool,
}

impl From<ScanRange> for ScanOptions {
    fn from(range: ScanRange) -> Self {
        ScanOptions { range, ..ScanOptions::default() }
    }
}

/// An ascending scan of the point in time at which it was created.
///
/// The scan holds the memtables and SSTables of that time, so drop it when done.
pub struct Scan<E: Env> {
    cursor: VisibleCursor<E>,
    /// The value of the current entry, if it is a blob and was read.
    blob: Option<Vec<u8>>,
    prefer_heads: bool,
    /// Valid while there is a `blob`.
    omitted_bytes: usize,
    cache: Rc<BlockCache>,
    range: ScanRange,
    /// Values that have expired at this time are not returned.
    now: Millis,
    version: Rc<Version<E>>,
    dir: Rc<Path>,
    scrubber: Rc<Scrubber>,
    /// The cursor sees all entries of the SSTables that overlap the range.
    is_unfiltered: bool,
}

impl<E: Env> Scan<E> {
    pub(super) async fn from_checkpoint(
        reader: &CheckpointReader<E>,
        version: Rc<Version<E>>,
        sources: Vec<Source<E>>,
        range: ScanRange,
    ) -> Result<Self> {
        let now = Millis(0);
        let cursor =
            VisibleCursor::new(reader.env.clone(), MergeCursor::new(sources), Seq(u64::MAX), now);
        let mut scan = Scan {
            cursor: cursor.with_end(range.end.clone()),
            blob: None,
            prefer_heads: false,
            omitted_bytes: 0,
            cache: reader.cache.clone(),
            range,
            now,
            version,
            dir: reader.dir.clone(),
            scrubber: Rc::default(),
            is_unfiltered: false,
        };
        scan.seek(&[]).await?;
        Ok(scan)
    }

    /// Returns a copy of the current entry and advances; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        let Some((key, value)) = self.entry() else { return Ok(None) };
        let entry = (key.to_vec(), value.to_vec());
        self.advance().await?;
        Ok(Some(entry))
    }

    /// The current key and value; `None` at the end.
    pub fn entry(&self) -> Option<(&[u8], &[u8])> {
        let entry = self.cursor.entry()?;
        let is_blob = entry.kind == EntryKind::Blob;
        let value = if is_blob { self.blob.as_deref()? } else { entry.visible(self.now)? };
        self.range.is_before_end(entry.key).then_some((entry.key, value))
    }

    /// Whether the current entry has expired by `now`; see [`ScanOptions::include_expired`].
    pub fn has_expired(&self, now: Millis) -> bool {
        self.cursor.entry().and_then(|entry| entry.expires()).is_some_and(|at| at <= now)
    }

    /// By how much the current value is shorter than the stored one; 0 unless it is a head.
    pub fn omitted_bytes(&self) -> usize {
        self.blob.as_ref().map_or(0, |_| self.omitted_bytes)
    }

    /// Size of the entries that were read so far, but belong to none of [`ScanOptions::leaves`].
    pub fn excluded_bytes(&self) -> u64 {
        self.cursor.excluded_bytes()
    }

    /// An inclusive lower bound of the keys that follow the range; `None` if there are none. Reads
    /// nothing, and exceeds the end of the range only once the scan has reached it.
    pub fn bound_later_keys(&self) -> Option<&[u8]> {
        let end = self.range.end.as_deref()?;
        let is_informed =
            self.is_unfiltered && self.quarantine().len() == 0 && self.cursor.is_settled();
        if !is_informed {
            return Some(end);
        }
        let runs = self.version.runs().filter(|_| !seeded(Bug::LaterTablesIgnored));
        let unopened = runs.filter_map(|run| run.tables().get(self.range.find_tables(run).end));
        let reached = self.cursor.entry().map(|entry| entry.key);
        unopened.map(|live| live.smallest()).chain(reached).min().map(|key| key.max(end))
    }

    /// The current key, even if its blob is not read yet.
    fn key_in_range(&self) -> Option<&[u8]> {
        let key = self.cursor.entry()?.key;
        self.range.is_before_end(key).then_some(key)
    }

    /// Reads the value of the current entry if it is a blob.
    async fn load_blob(&mut self) -> Result<()> {
        if let Some(table) = self.cursor.blob_table()
            && self.key_in_range().is_some()
            && let Some(entry) = self.cursor.entry()
            && let Some(blob) = table.find_blob(&entry)?
        {
            if let Some(head) = blob.handle.head.filter(|_| self.prefer_heads) {
                self.omitted_bytes = blob.handle.value_bytes.saturating_sub(head.len());
                self.blob = Some(head.to_vec());
                return Ok(());
            }
            let value = blob.read(Caching::Peek(&self.cache)).await;
            let value =
                value.inspect_err(|error| self.scrubber.report_damage_in(table.path(), error))?;
            self.omitted_bytes = 0;
            self.blob = Some(value);
        }
        Ok(())
    }

    /// Moves to the next entry.
    pub async fn advance(&mut self) -> Result<()> {
        let Some((key, _)) = self.entry() else { return Ok(()) };
        let previous_key = (self.quarantine().len() > 0).then(|| key.to_vec());
        self.blob = None;
        self.cursor.advance().await.inspect_err(|error| self.scrubber.report_damage(error))?;
        if let Some(mut key) = previous_key {
            key.push(0);
            self.check_quarantine(&key)?;
        }
        self.load_blob().await
    }

    /// Continues from the first key at or after `key`, within the range.
    pub async fn seek(&mut self, key: &[u8]) -> Result<()> {
        let from = key.max(&self.range.start[..]).to_vec();
        self.blob = None;
        self.cursor.seek(&from).await.inspect_err(|error| self.scrubber.report_damage(error))?;
        self.check_quarantine(&from)?;
        self.load_blob().await
    }

    fn quarantine(&self) -> &Quarantine {
        &self.version.quarantine
    }

    /// Fails if a key between `from` and the current entry may be lost.
    fn check_quarantine(&self, from: &[u8]) -> Result<()> {
        let to = self.key_in_range().map_or(self.range.end_bound(), Bound::Included);
        self.quarantine().check_range(&self.dir, from, to)
    }
}

impl<E: Env> KeyspaceTree<E> {
    /// Starts a scan as of `at`, which must be the newest committed number at the first poll.
    pub async fn scan(&self, options: ScanOptions, at: Seq) -> Result<Scan<E>> {
        self.check_readable()?;
        let started_at = self.env.now();
        let mut version = self.versions.current();
        if options.include_quarantined {
            version = Rc::new(version.with_quarantine(Quarantine::default()));
        }
        let now = if options.include_expired { Millis(0) } else { self.engine.now() };
        let (sources, pruning) = self.open_scan_sources(&version, &options, at).await;
        let cursor = VisibleCursor::new(self.env.clone(), MergeCursor::new(sources), at, now)
            .with_end(options.range.end.clone())
            .with_leaves(options.leaves);
        let mut scan = Scan {
            cursor,
            blob: None,
            prefer_heads: options.prefer_heads,
            omitted_bytes: 0,
            cache: self.cache.clone(),
            range: options.range,
            now,
            version,
            dir: self.dir().into(),
            scrubber: self.scrubber.clone(),
            is_unfiltered: pruning.skips == 0 && options.leaves.is_none(),
        };
        scan.seek(&[]).await?;
        let micros = self.env.now().since(started_at).as_micros();
        self.stats.update(|stats| {
            stats.scans += 1;
            stats.scan_latency.record(u64::try_from(micros).unwrap_or(u64::MAX));
        });
        Ok(scan)
    }

    /// Takes the memtables before the first wait, so that they fit `version`.
    async fn open_scan_sources(
        &self,
        version: &Version<E>,
        scan: &ScanOptions,
        at: Seq,
    ) -> (Vec<Source<E>>, FilterPruning) {
        let mut sources: Vec<_> = (self.memtables.borrow().newest_first())
            .map(|memtable| Source::Memtable(MemtableCursor::pinned(memtable.clone(), at)))
            .collect();
        let mut options = CursorOptions::scan(self.cache.clone());
        options.leaves = scan.leaves;
        if scan.include_quarantined {
            options = options.skip_damaged();
        }
        let mut pruning = FilterPruning::default();
        let prefix = scan.range.find_shared_prefix();
        for run in version.runs() {
            let selected = pruning.prune_tables(run, scan.range.find_tables(run), prefix).await;
            if !selected.is_empty() {
                sources.push(open_run_source(run, selected, options.clone()));
            }
        }
        self.stats.update(|stats| {
            stats.scan_filter_skips += pruning.skips;
            stats.scan_filter_probes += pruning.probes;
        });
        (sources, pruning)
    }
}

/// Excludes SSTables from a scan if their filters lack the prefix that all its keys share.
#[derive(Debug, Default)]
struct FilterPruning {
    /// Tables that their filter excluded.
    skips: u64,
    /// Tables that the scan reads although it checked their filter.
    probes: u64,
}

impl FilterPruning {
    /// Removes excluded tables from both ends of `selected`. A table between two others holds only
    /// keys with the prefix.
    async fn prune_tables<E: Env>(
        &mut self,
        run: &Run<E>,
        mut selected: Range<usize>,
        prefix: &[u8],
    ) -> Range<usize> {
        while selected.start < selected.end
            && self.try_exclude_table(run, selected.start, prefix).await
        {
            selected.start += 1;
        }
        while selected.start + 1 < selected.end
            && self.try_exclude_table(run, selected.end - 1, prefix).await
        {
            selected.end -= 1;
        }
        selected
    }

    /// Returns true if the filter of the table at `position` excludes all keys with the prefix.
    async fn try_exclude_table<E: Env>(
        &mut self,
        run: &Run<E>,
        position: usize,
        prefix: &[u8],
    ) -> bool {
        let Some(live) = run.tables().get(position) else { return false };
        match live.file().excludes_prefix(prefix).await {
            Some(true) => {
                self.skips += 1;
                true
            }
            Some(false) => {
                self.probes += 1;
                false
            }
            None => false,
        }
    }
}

/// A source for consecutive tables of a run.
pub(crate) fn open_run_source<E: Env>(
    run: &Rc<Run<E>>,
    positions: Range<usize>,
    options: CursorOptions,
) -> Source<E> {
    match run.tables().get(positions.start) {
        Some(live) if positions.len() == 1 => {
            Source::Table(TableCursor::new(live.table.clone(), options))
        }
        _ => Source::Run(RunCursor::new(run.clone(), options).select_tables(positions)),
    }
}
