//! One version of a keyspace: its levels, sorted runs and SSTables.

use super::Expiry;
use super::quarantine::{DamagedRange, Quarantine, key_after};
use super::run::{Run, RunChange};
use crate::blob::TableBlobs;
use crate::env::Env;
use crate::stats::LEVELS;
use crate::table::{Bounds, Index, Table, TableInfo, VirtualTable};
use crate::trash::Trash;
use crate::{EntryRef, ScanRange, TableId};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

pub fn build_table_path(dir: &Path, id: TableId) -> PathBuf {
    dir.join(format!("{:06}.sst", id.0))
}

/// The table id in a file name.
pub fn parse_table_id(path: &Path) -> Option<TableId> {
    path.file_name()?.to_str()?.strip_suffix(".sst")?.parse().ok().map(TableId)
}

/// Shared by every [`LiveTable`] of a file, in all versions. When the last one is dropped, an
/// obsolete file is deleted; a damaged one is kept under another name for the operator.
struct FileGuard<E: Env> {
    file: Rc<Table<E>>,
    is_obsolete: Cell<bool>,
    trash: Rc<Trash>,
}

impl<E: Env> Drop for FileGuard<E> {
    fn drop(&mut self) {
        if self.is_obsolete.get() {
            let path = self.file.path().to_owned();
            if self.file.has_damage() {
                self.trash.set_aside(path)
            } else {
                self.trash.discard(path)
            }
        }
    }
}

/// When the entries of an SSTable or memtable were written, wall clock in microseconds since the
/// Unix epoch. A compaction passes on the times of its inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WriteTimes {
    /// Lower bound for the oldest entry.
    pub oldest: u64,
    /// Upper bound for the newest entry.
    pub newest: u64,
}

impl WriteTimes {
    /// The smallest span that covers both.
    pub fn cover(self, other: WriteTimes) -> WriteTimes {
        WriteTimes { oldest: self.oldest.min(other.oldest), newest: self.newest.max(other.newest) }
    }
}

/// An SSTable, or the rest of one that a compaction has read in part.
pub struct LiveTable<E: Env> {
    pub id: TableId,
    pub table: VirtualTable<E>,
    pub written: WriteTimes,
    /// Expiry of the whole file, and so an upper bound for the visible part.
    pub expiry: Expiry,
    guard: Rc<FileGuard<E>>,
}

impl<E: Env> LiveTable<E> {
    pub fn new(
        id: TableId,
        table: VirtualTable<E>,
        written: WriteTimes,
        expiry: Expiry,
        trash: Rc<Trash>,
    ) -> Rc<Self> {
        let file = table.file().clone();
        let guard = Rc::new(FileGuard { file, is_obsolete: Cell::new(false), trash });
        Rc::new(LiveTable { id, table, written, expiry, guard })
    }

    /// The same file without the keys up to and including `key`, which lies within its bounds.
    pub fn clip_after(&self, key: &[u8]) -> Rc<Self> {
        self.clip_to(&Bounds { first: key_after(key), last: self.bounds().last.clone() })
    }

    /// The same file without the keys outside `range`, which overlaps its bounds.
    pub fn clip_to(&self, range: &Bounds) -> Rc<Self> {
        let bounds = Bounds {
            first: self.bounds().first.clone().max(range.first.clone()),
            last: self.bounds().last.clone().min(range.last.clone()),
        };
        Rc::new(LiveTable {
            id: self.id,
            table: VirtualTable { table: self.file().clone(), bounds },
            written: self.written,
            expiry: self.expiry,
            guard: self.guard.clone(),
        })
    }

    /// Deletes the file once no version uses it. Versions created later must not use it.
    pub fn mark_obsolete(&self) {
        self.guard.is_obsolete.set(true);
    }

    /// The whole file, regardless of bounds.
    pub fn file(&self) -> &Rc<Table<E>> {
        self.table.file()
    }

    /// The blocks of `index` that may have visible keys.
    pub(crate) fn blocks(&self, index: &Index) -> Range<usize> {
        self.table.blocks(index)
    }

    pub fn bounds(&self) -> &Bounds {
        &self.table.bounds
    }

    /// Inclusive lower bound of the visible keys.
    pub fn smallest(&self) -> &[u8] {
        self.table.smallest()
    }

    /// Inclusive upper bound of the visible keys.
    pub fn largest(&self) -> &[u8] {
        self.table.largest()
    }

    pub fn info(&self) -> &TableInfo {
        self.file().info()
    }

    pub(crate) fn blobs(&self) -> &TableBlobs<E> {
        self.file().blobs()
    }

    /// Size of the file.
    pub fn bytes(&self) -> u64 {
        self.info().file_bytes
    }
}

/// Position of a sorted run in the tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunId {
    /// A deeper level holds older data.
    pub level: usize,
    /// Number of the run; a lower number means older data, within a level.
    pub run: u64,
}

/// An SSTable with its sorted run.
pub type PlacedTable<E> = (RunId, Rc<LiveTable<E>>);

/// An immutable set of SSTables. A reader holds it while it reads.
pub struct Version<E: Env> {
    /// [`LEVELS`] levels, each with its runs, newest first. Successive versions share the runs that
    /// did not change.
    pub levels: Vec<Vec<Rc<Run<E>>>>,
    pub quarantine: Quarantine,
}

impl<E: Env> Version<E> {
    pub fn new(tables: &[PlacedTable<E>], quarantine: Quarantine) -> Self {
        let levels = (0..LEVELS).map(|_| Vec::new()).collect();
        Version { levels, quarantine }.with_changes(&[], tables)
    }

    /// A version without the `removed` tables and with the `added` ones. A table that moved, or
    /// lost a part of its keys, is in both.
    pub fn with_changes(&self, removed: &[PlacedTable<E>], added: &[PlacedTable<E>]) -> Self {
        let mut changes: BTreeMap<RunId, RunChange<E>> = BTreeMap::new();
        for (id, live) in removed {
            changes.entry(*id).or_default().removed.push(live.clone());
        }
        for (id, live) in added {
            changes.entry(*id).or_default().added.push(live.clone());
        }
        let mut levels = self.levels.clone();
        for (id, change) in changes {
            let runs = &mut levels[id.level];
            let at = runs.partition_point(|run| run.number > id.run);
            let old = runs.get(at).filter(|run| run.number == id.run);
            let new = Run::apply_change(id.run, old.map(|run| &**run), change);
            runs.splice(at..at + usize::from(old.is_some()), new.map(Rc::new));
        }
        Version { levels, quarantine: self.quarantine.clone() }
    }

    /// Lets reads skip the blocks in quarantine that have keys in one of `accepted`. Reads of their
    /// other keys still fail, because these stay in quarantine.
    pub fn skip_quarantined_blocks(&self, accepted: &[ScanRange]) {
        for damaged in
            self.quarantine.ranges().iter().filter(|damaged| damaged.overlaps_any(accepted))
        {
            self.find_overlapping_tables(damaged)
                .filter(|live| live.id == damaged.table)
                .for_each(|live| live.file().skip_block_at(damaged.offset));
        }
    }

    /// The tables of all runs that may have keys of a damaged range.
    pub fn find_overlapping_tables(
        &self,
        damaged: &DamagedRange,
    ) -> impl Iterator<Item = &Rc<LiveTable<E>>> {
        self.runs().flat_map(|run| {
            let tables = run.tables().range(run.position(&damaged.start)..run.tables().len());
            tables.take_while(|live| live.smallest() < &*damaged.end)
        })
    }

    pub fn with_quarantine(&self, quarantine: Quarantine) -> Self {
        Version { levels: self.levels.clone(), quarantine }
    }

    pub fn find_run(&self, id: RunId) -> Option<&Rc<Run<E>>> {
        let runs = self.levels.get(id.level)?;
        let at = runs.partition_point(|run| run.number > id.run);
        runs.get(at).filter(|run| run.number == id.run)
    }

    /// All runs, newest data first.
    pub fn runs(&self) -> impl Iterator<Item = &Rc<Run<E>>> {
        self.levels.iter().flatten()
    }

    /// All tables, newest data first.
    pub fn tables(&self) -> impl Iterator<Item = (RunId, &Rc<LiveTable<E>>)> {
        self.levels.iter().enumerate().flat_map(|(level, runs)| {
            runs.iter().flat_map(move |run| {
                let id = RunId { level, run: run.number };
                run.tables().iter().map(move |table| (id, table))
            })
        })
    }
}

/// The runs older than a compaction's output. Checks for ascending keys whether any run may hold
/// the key.
pub struct OlderRuns<E: Env> {
    runs: Vec<RunPosition<E>>,
}

/// Progress through one run.
struct RunPosition<E: Env> {
    run: Rc<Run<E>>,
    /// The first table that does not end before the last key checked; `None` at the end.
    next: Option<Rc<LiveTable<E>>>,
}

impl<E: Env> OlderRuns<E> {
    /// Everything older than run `output`, except the runs of its level that are `inputs`.
    pub fn new(version: &Version<E>, output: RunId, inputs: &[u64]) -> Self {
        let mut positions = Vec::new();
        for (level, runs) in version.levels.iter().enumerate().skip(output.level) {
            for run in runs {
                let is_older = run.number < output.run && !inputs.contains(&run.number);
                if level > output.level || is_older {
                    let next = run.tables().get(0).cloned();
                    positions.push(RunPosition { run: run.clone(), next });
                }
            }
        }
        OlderRuns { runs: positions }
    }

    /// Whether the range of an older table covers the entry's key. Keys must ascend from call to
    /// call.
    pub fn may_contain(&mut self, entry: &EntryRef<'_>) -> bool {
        self.runs.iter_mut().any(|RunPosition { run, next }| {
            if next.as_ref().is_some_and(|live| live.largest() < entry.key) {
                *next = run.tables().get(run.position(entry.key)).cloned();
            }
            next.as_ref().is_some_and(|live| live.table.covers(entry.key))
        })
    }
}
