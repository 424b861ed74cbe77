//! The tree as the picker sees it: plain data, so that picking is tested without files.

use super::job::JobProgress;
use super::join::{Allowance, Tiers};
use super::policy::TreePolicy;
use crate::chunks::{Chunk, ChunkList};
use crate::pacing::{CompactionDebt, MAX_SLOWDOWN_RATIO, discount_ratio};
use crate::stats::LEVELS;
use crate::version::{Expiry, WriteTimes};
use crate::{Millis, TableId};
use std::ops::Range;
use std::rc::Rc;

/// Two runs that a backlog brings to level 1 have up to 4 times its capacity, in the presets.
const LEVEL1_BATCH_SLACK: f64 = 4.0;
/// Level 0 counts in the debt of level 1 as the run that it will be, and the beginning of the next.
const MAX_LEVEL0_BATCHES: f64 = 1.5;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableShape {
    pub id: TableId,
    /// Inclusive lower bound of the visible keys.
    pub first: Rc<[u8]>,
    /// Inclusive upper bound of the visible keys.
    pub last: Rc<[u8]>,
    /// Size of the file and of the blobs that it refers to.
    pub bytes: u64,
    /// The part of `bytes` outside the visible keys, as an estimate.
    pub clipped_bytes: u64,
    pub has_deletes: bool,
    /// At least half of the entries are tombstones.
    pub is_mostly_deletes: bool,
    /// Lower bound for the time of the oldest write, wall clock in microseconds since the Unix
    /// epoch.
    pub oldest_entry: u64,
    /// Upper bound for the time of the newest write.
    pub newest_entry: u64,
    pub expiry: Expiry,
}

/// Consecutive tables of a run, with what the picker needs of all of them.
#[derive(Debug)]
pub(crate) struct ShapeChunk {
    tables: Vec<TableShape>,
    bytes: u64,
    clipped_bytes: u64,
    has_deletes: bool,
    has_mostly_deletes: bool,
    /// The first time of any [`TableShape::expiry`].
    first_expiry: Millis,
    /// The earliest [`TableShape::newest_entry`].
    first_newest_entry: u64,
    /// Times of the oldest and the newest write.
    written: WriteTimes,
}

impl ShapeChunk {
    fn find_next_expiry(&self, now: Millis) -> Option<Millis> {
        match self.first_expiry {
            Expiry::NEVER => None,
            first if first > now => Some(first),
            _ => self.tables.iter().filter_map(|table| table.expiry.next(now)).min(),
        }
    }

    fn find_next_newest_entry(&self, after: u64) -> Option<u64> {
        if self.first_newest_entry > after {
            return Some(self.first_newest_entry);
        }
        self.tables.iter().map(|table| table.newest_entry).filter(|time| *time > after).min()
    }
}

impl Chunk for ShapeChunk {
    type Item = TableShape;

    fn new(tables: Vec<TableShape>) -> Rc<Self> {
        let expiries = tables.iter().map(|table| table.expiry.all.min(table.expiry.half));
        let newest_entries = tables.iter().map(|table| table.newest_entry);
        let written = tables.iter().map(TableShape::written).reduce(WriteTimes::cover);
        Rc::new(ShapeChunk {
            bytes: tables.iter().map(|table| table.bytes).sum(),
            clipped_bytes: tables.iter().map(|table| table.clipped_bytes).sum(),
            has_deletes: tables.iter().any(|table| table.has_deletes),
            has_mostly_deletes: tables.iter().any(|table| table.is_mostly_deletes),
            first_expiry: expiries.min().unwrap_or(Expiry::NEVER),
            first_newest_entry: newest_entries.min().unwrap_or(u64::MAX),
            written: written.unwrap_or_default(),
            tables,
        })
    }

    fn items(&self) -> &[TableShape] {
        #[cfg(test)]
        VISITED_CHUNKS.with(|visited| visited.set(visited.get() + 1));
        &self.tables
    }
}

#[cfg(test)]
thread_local! {
    static VISITED_CHUNKS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Number of times that this thread has read the tables of a chunk.
#[cfg(test)]
pub(super) fn visited_chunks() -> usize {
    VISITED_CHUNKS.with(std::cell::Cell::get)
}

/// Builds chunks of 3 tables, so that the picker's tests cross chunk boundaries.
#[cfg(test)]
impl FromIterator<TableShape> for ChunkList<ShapeChunk> {
    fn from_iter<I: IntoIterator<Item = TableShape>>(tables: I) -> Self {
        let tables: Vec<TableShape> = tables.into_iter().collect();
        tables.chunks(3).map(|chunk| ShapeChunk::new(chunk.to_vec())).collect()
    }
}

#[derive(Debug, Clone)]
pub(crate) struct RunShape {
    /// A higher number means newer data, within a level.
    pub number: u64,
    /// Sorted by key, without overlap.
    pub tables: ChunkList<ShapeChunk>,
}

/// Costs one clone per run: the tables are shared with the version.
#[derive(Debug, Clone, Default)]
pub(crate) struct Shape {
    /// [`LEVELS`] levels, each with its runs, newest first.
    pub levels: Vec<Vec<RunShape>>,
}

/// An inclusive key range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyRange<'a> {
    pub first: &'a [u8],
    pub last: &'a [u8],
}

impl TableShape {
    pub fn key_range(&self) -> KeyRange<'_> {
        KeyRange { first: &self.first, last: &self.last }
    }

    fn written(&self) -> WriteTimes {
        WriteTimes { oldest: self.oldest_entry, newest: self.newest_entry }
    }
}

impl RunShape {
    pub fn bytes(&self) -> u64 {
        self.tables.chunks().iter().map(|chunk| chunk.bytes).sum()
    }

    /// Times of the oldest and the newest write.
    pub fn written(&self) -> WriteTimes {
        let chunks = self.tables.chunks().iter().map(|chunk| chunk.written);
        chunks.reduce(WriteTimes::cover).unwrap_or_default()
    }

    /// Positions of the tables without writes after `time`.
    pub fn find_written_until(&self, time: u64) -> impl Iterator<Item = usize> {
        self.tables.search(
            move |chunk| chunk.first_newest_entry <= time,
            move |table| table.newest_entry <= time,
        )
    }

    /// The tables of the chunk that holds the oldest table, oldest first.
    pub fn list_oldest_tables(&self) -> Vec<&TableShape> {
        let oldest = self.tables.chunks().iter().min_by_key(|chunk| chunk.first_newest_entry);
        let mut tables: Vec<_> = oldest.iter().flat_map(|chunk| chunk.items()).collect();
        tables.sort_by_key(|table| (table.newest_entry, table.id));
        tables
    }

    pub fn all(&self) -> TableSpan<'_> {
        self.span(0..self.tables.len())
    }

    pub fn span(&self, positions: Range<usize>) -> TableSpan<'_> {
        TableSpan { run: self, positions }
    }

    /// The tables that overlap a key range.
    pub fn find_overlapping(&self, range: KeyRange<'_>) -> TableSpan<'_> {
        let start = self.tables.partition_point(|table| *table.last < *range.first);
        let end = self.tables.partition_point(|table| *table.first <= *range.last);
        self.span(start..end.max(start))
    }

    /// Positions of the tables that hold mostly tombstones.
    pub fn find_mostly_deletes(&self) -> impl Iterator<Item = usize> {
        self.tables.search(|chunk| chunk.has_mostly_deletes, |table| table.is_mostly_deletes)
    }

    /// Positions of the tables whose expiry, as `time` selects it, is reached.
    pub fn find_expired(
        &self,
        now: Millis,
        time: impl Fn(&Expiry) -> Millis,
    ) -> impl Iterator<Item = usize> {
        self.tables
            .search(move |chunk| chunk.first_expiry <= now, move |table| time(&table.expiry) <= now)
    }
}

/// Consecutive tables of a run.
#[derive(Debug, Clone)]
pub(crate) struct TableSpan<'a> {
    pub run: &'a RunShape,
    positions: Range<usize>,
}

impl<'a> TableSpan<'a> {
    pub fn is_empty(&self) -> bool {
        self.positions.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &'a TableShape> + Clone + use<'a> {
        self.run.tables.range(self.positions.clone())
    }

    pub fn bytes(&self) -> u64 {
        let parts = self.run.tables.parts(self.positions.clone());
        let bytes = parts.map(|(chunk, tables)| {
            let is_whole = tables.len() == chunk.tables.len();
            if is_whole { chunk.bytes } else { tables.iter().map(|table| table.bytes).sum() }
        });
        bytes.sum()
    }

    pub fn ids(&self) -> Vec<TableId> {
        self.iter().map(|table| table.id).collect()
    }

    pub fn has_deletes(&self) -> bool {
        let mut parts = self.run.tables.parts(self.positions.clone());
        parts.any(|(chunk, tables)| {
            chunk.has_deletes && tables.iter().any(|table| table.has_deletes)
        })
    }

    /// The smallest range that covers all tables; `None` without tables.
    pub fn key_range(&self) -> Option<KeyRange<'a>> {
        let tables = &self.run.tables;
        let first = tables.get(self.positions.start).filter(|_| !self.is_empty())?;
        let last = tables.get(self.positions.end - 1)?;
        Some(KeyRange { first: &first.first, last: &last.last })
    }

    /// Whether any table overlaps one of `other`. Skips from gap to gap, so that it costs little
    /// where one span lies between two tables of the other.
    pub fn overlaps(&self, other: &TableSpan<'_>) -> bool {
        let tables = &self.run.tables;
        let others = &other.run.tables;
        let mut at = self.positions.start;
        while let Some(table) = tables.get(at).filter(|_| at < self.positions.end) {
            let next = others.partition_point(|other| other.last < table.first);
            let next = next.max(other.positions.start);
            let Some(next) = others.get(next).filter(|_| next < other.positions.end) else {
                return false;
            };
            if next.first <= table.last {
                return true;
            }
            at = tables.partition_point(|table| table.last < next.first);
        }
        false
    }
}

/// The smallest range that covers all spans; `None` without tables.
pub(crate) fn find_covering_range<'a>(
    spans: impl Iterator<Item = &'a TableSpan<'a>> + Clone,
) -> Option<KeyRange<'a>> {
    let ranges = spans.filter_map(TableSpan::key_range);
    let first = ranges.clone().map(|range| range.first).min()?;
    let last = ranges.map(|range| range.last).max()?;
    Some(KeyRange { first, last })
}

impl Shape {
    pub fn level_bytes(&self, level: usize) -> u64 {
        self.levels[level].iter().map(RunShape::bytes).sum()
    }

    /// After a change of cores, several engines share a file. Each counts its own part.
    pub fn visible_bytes(&self) -> u64 {
        self.chunks().map(|chunk| chunk.bytes - chunk.clipped_bytes).sum()
    }

    /// The deepest level that has tables.
    pub fn last_level(&self) -> usize {
        self.levels.iter().rposition(|runs| !runs.is_empty()).unwrap_or(0)
    }

    /// The first time after `now` at which a table expires, by half or as a whole.
    pub fn find_next_expiry(&self, now: Millis) -> Option<Millis> {
        self.chunks().filter_map(|chunk| chunk.find_next_expiry(now)).min()
    }

    /// The earliest [`TableShape::newest_entry`] after `after`.
    pub fn find_next_newest_entry(&self, after: u64) -> Option<u64> {
        self.chunks().filter_map(|chunk| chunk.find_next_newest_entry(after)).min()
    }

    fn chunks(&self) -> impl Iterator<Item = &ShapeChunk> {
        self.levels.iter().flatten().flat_map(|run| run.tables.chunks()).map(|chunk| &**chunk)
    }

    /// Ratio of a level to what the policy allows; a score of 1 or more requires a compaction.
    pub fn compute_score(&self, level: usize, policy: &TreePolicy) -> f64 {
        self.compute_score_of(self.levels[level].len() as f64, level, policy)
    }

    fn compute_score_of(&self, runs: f64, level: usize, policy: &TreePolicy) -> f64 {
        if level == 0 {
            return runs / f64::from(policy.level0_runs);
        }
        let max_runs = policy.runs(level, self.last_level());
        let by_runs = runs / (max_runs + 1) as f64;
        if level + 1 == LEVELS {
            return by_runs;
        }
        // The number of runs decides for a tiered level. Its bytes count only if it has twice its
        // capacity, as after a policy change.
        let slack = if max_runs == 1 { 1.0 } else { 2.0 };
        by_runs.max(self.level_bytes(level) as f64 / (policy.capacity(level) as f64 * slack))
    }

    /// Whether all runs of a level fit into one, so that compacting within the level suffices.
    pub fn can_compact_in_place(&self, policy: &TreePolicy, level: usize) -> bool {
        let max_runs = policy.runs(level, self.last_level()) as u64;
        let fits = self.level_bytes(level) <= policy.capacity(level) / max_runs;
        self.levels[level].len() > 1 && (fits || level + 1 == LEVELS)
    }

    /// Whether a level over its capacity moves down with all of its runs, not table by table.
    pub fn is_compacted_whole(&self, policy: &TreePolicy, level: usize) -> bool {
        let is_leveled =
            policy.shape(level).runs == 1 && policy.runs(level + 1, self.last_level()) == 1;
        !is_leveled || self.levels[level].len() != 1
    }

    /// Like [`Shape::compute_score`], for levels from 1 on. A leveled level 1 collects the batches
    /// of a [backlog](super::backlog), so its bytes count less.
    pub fn compute_debt_ratio(&self, level: usize, policy: &TreePolicy) -> f64 {
        self.compute_debt_ratio_of(self.levels[level].len() as f64, level, policy)
    }

    fn compute_debt_ratio_of(&self, runs: f64, level: usize, policy: &TreePolicy) -> f64 {
        let score = self.compute_score_of(runs, level, policy);
        if level > 1 || policy.runs(level, self.last_level()) > 1 {
            return score;
        }
        (runs / 2.0).max(score / LEVEL1_BATCH_SLACK)
    }

    /// Runs vanish only when their job ends, but their debt falls with each of its steps.
    pub fn compute_debt(
        &self,
        policy: &TreePolicy,
        progress: &JobProgress,
        allowance: Allowance,
    ) -> CompactionDebt {
        let tiers = Tiers::of(self, policy, allowance);
        let level0_batches = self.levels[0].len() as f64 / f64::from(2 * policy.level0_runs);
        // This level receives all runs of a join at once, so its overrun counts instead of them.
        let joining = tiers.map(|_| self.last_level() - 1);
        let overrun =
            tiers.map_or(0.0, |it| 1.0 + it.compute_overrun() * (MAX_SLOWDOWN_RATIO - 1.0));
        let ratios = (1..self.levels.len()).filter(|level| Some(*level) != joining).map(|level| {
            let arriving = if level == 1 { level0_batches.min(MAX_LEVEL0_BATCHES) } else { 0.0 };
            let runs = self.levels[level].len() as f64 - progress.unwritten[level] + arriving;
            let by_bytes = self.compute_debt_ratio_of(0.0, level, policy);
            let ratio = self.compute_debt_ratio_of(runs, level, policy);
            discount_ratio(ratio, progress.done[level]).max(by_bytes)
        });
        CompactionDebt {
            level0_runs: self.levels[0].len(),
            level0_done: progress.done[0],
            level0_trigger: policy.level0_runs as usize,
            level_ratio: ratios.fold(overrun.max(0.0), f64::max),
            bytes: self.estimate_debt_bytes(policy, allowance).max(progress.bytes_left),
        }
    }

    /// Estimates the bytes that compactions have to write until the policy is satisfied: follows
    /// the excess of each level down the tree.
    pub fn estimate_debt_bytes(&self, policy: &TreePolicy, allowance: Allowance) -> u64 {
        let last_level = self.last_level();
        let mut debt = 0u64;
        let mut arriving = 0u64;
        for level in 0..LEVELS {
            if self.levels[level].is_empty() && arriving == 0 {
                continue;
            }
            let needs_compaction = self.compute_score(level, policy) >= 1.0;
            if level > 0 && needs_compaction && self.can_compact_in_place(policy, level) {
                debt = debt.saturating_add(self.level_bytes(level));
                arriving = 0;
                continue;
            }
            if level + 1 == LEVELS {
                break;
            }
            let bytes = self.level_bytes(level).saturating_add(arriving);
            let excess = match level {
                _ if arriving == 0 && !needs_compaction => 0,
                0 => bytes,
                _ if needs_compaction && self.is_compacted_whole(policy, level) => bytes,
                _ => bytes.saturating_sub(policy.capacity(level)),
            };
            if excess == 0 {
                arriving = 0;
                continue;
            }
            let next_level_bytes = self.level_bytes(level + 1);
            // Leveling also rewrites the part of the next level that the excess overlaps.
            let overlapped = match policy.runs(level + 1, last_level) {
                1 => (excess as f64 * next_level_bytes as f64 / bytes.max(1) as f64) as u64,
                _ => 0,
            };
            debt = debt.saturating_add(excess).saturating_add(overlapped.min(next_level_bytes));
            arriving = excess;
        }
        debt.max(Tiers::of(self, policy, allowance).map_or(0, Tiers::estimate_debt_bytes))
    }
}
