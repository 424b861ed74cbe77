//! A sorted run: SSTables in key order that do not overlap.
//!
//! A run of the last level can have 16,000 tables, and every compaction step changes a few of them.
//! So the tables lie in chunks ([`crate::chunks`]), and a changed run shares the chunks that the
//! change did not touch.

use super::LiveTable;
use crate::chunks::{Chunk, ChunkList};
use crate::compaction::{RunShape, ShapeChunk, TableShape};
use crate::env::Env;
use crate::prefix::{InfixLearner, KeyAbbreviator};
use crate::table::{RunTables, VirtualTable};
use std::collections::BTreeMap;
use std::rc::Rc;

/// What a version edit changes in one run.
pub struct RunChange<E: Env> {
    pub removed: Vec<Rc<LiveTable<E>>>,
    pub added: Vec<Rc<LiveTable<E>>>,
}

impl<E: Env> RunChange<E> {
    fn is_removed(&self, live: &LiveTable<E>) -> bool {
        self.removed.iter().any(|other| other.id == live.id)
    }
}

impl<E: Env> Default for RunChange<E> {
    fn default() -> Self {
        RunChange { removed: Vec::new(), added: Vec::new() }
    }
}

/// Sizes of the files of several SSTables, bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct RunBytes {
    pub files: u64,
    /// Data blocks on disk.
    pub data: u64,
    /// Data blocks before compression.
    pub raw: u64,
}

pub struct RunChunk<E: Env> {
    tables: Vec<Rc<LiveTable<E>>>,
    shape: Rc<ShapeChunk>,
    bytes: RunBytes,
    abbreviator: KeyAbbreviator,
    /// Abbreviated first and last keys, so that finding a table reads few keys.
    first_keys: Vec<u128>,
    last_keys: Vec<u128>,
}

impl<E: Env> Chunk for RunChunk<E> {
    type Item = Rc<LiveTable<E>>;

    /// `tables` must ascend by key without overlap.
    fn new(tables: Vec<Rc<LiveTable<E>>>) -> Rc<Self> {
        let is_disjoint = tables.windows(2).all(|pair| pair[0].largest() < pair[1].smallest());
        assert!(is_disjoint, "tables of a run overlap");
        let mut learner = InfixLearner::default();
        for live in &tables {
            learner.add(live.smallest());
            learner.add(live.largest());
        }
        let abbreviator = learner.abbreviator();
        let abbreviate = |key| abbreviator.abbreviate(key);
        Rc::new(RunChunk {
            shape: ShapeChunk::new(tables.iter().map(|live| describe_table(live)).collect()),
            bytes: RunBytes {
                files: tables.iter().map(|live| live.bytes()).sum(),
                data: tables.iter().map(|live| live.info().data_bytes).sum(),
                raw: tables.iter().map(|live| live.info().raw_bytes).sum(),
            },
            first_keys: tables.iter().map(|live| abbreviate(live.smallest())).collect(),
            last_keys: tables.iter().map(|live| abbreviate(live.largest())).collect(),
            tables,
            abbreviator,
        })
    }

    fn items(&self) -> &[Rc<LiveTable<E>>] {
        &self.tables
    }
}

impl<E: Env> RunChunk<E> {
    fn smallest(&self) -> &[u8] {
        self.tables.first().map_or(&[], |live| live.smallest())
    }

    fn largest(&self) -> &[u8] {
        self.tables.last().map_or(&[], |live| live.largest())
    }

    fn find(&self, key: &[u8]) -> Option<&LiveTable<E>> {
        let short = self.abbreviator.abbreviate(key);
        let mut at = self.last_keys.partition_point(|last| *last < short);
        while self.last_keys.get(at) == Some(&short) && self.tables[at].largest() < key {
            at += 1;
        }
        // The table ends at or after the key. Equal abbreviations leave open where it starts.
        let first = *self.first_keys.get(at)?;
        let live = &*self.tables[at];
        (first < short || first == short && live.smallest() <= key).then_some(live)
    }
}

/// Assumes that the first bytes of the keys spread evenly, as partitions do.
fn estimate_clipped_bytes<E: Env>(live: &LiveTable<E>) -> u64 {
    let to_number = |key: &[u8]| {
        (0..8).fold(0.0, |sum, at| sum * 256.0 + f64::from(*key.get(at).unwrap_or(&0)))
    };
    let whole = to_number(&live.info().largest) - to_number(&live.info().smallest);
    let visible = to_number(live.largest()) - to_number(live.smallest());
    let share = if whole > 0.0 { 1.0 - visible / whole } else { 0.0 };
    (live.bytes() as f64 * share.clamp(0.0, 1.0)) as u64
}

fn describe_table<E: Env>(live: &LiveTable<E>) -> TableShape {
    let info = live.info();
    TableShape {
        id: live.id,
        first: live.bounds().first.clone(),
        last: live.bounds().last.clone(),
        bytes: live.bytes() + live.blobs().bytes(),
        clipped_bytes: estimate_clipped_bytes(live),
        has_deletes: info.deletes > 0,
        is_mostly_deletes: info.deletes * 2 >= info.entries,
        oldest_entry: live.written.oldest,
        newest_entry: live.written.newest,
        expiry: live.expiry,
    }
}

pub struct Run<E: Env> {
    /// A higher number means newer data, within a level.
    pub number: u64,
    tables: ChunkList<RunChunk<E>>,
    /// The run's tables as the compaction picker sees them.
    pub shape: RunShape,
    pub bytes: RunBytes,
    abbreviator: KeyAbbreviator,
    /// Abbreviated last keys of the chunks.
    chunk_ends: Vec<u128>,
}

impl<E: Env> Run<E> {
    fn new(number: u64, tables: ChunkList<RunChunk<E>>) -> Self {
        let chunks = tables.chunks();
        let is_disjoint = chunks.windows(2).all(|pair| pair[0].largest() < pair[1].smallest());
        assert!(is_disjoint, "tables of run {number} overlap");
        let mut learner = InfixLearner::default();
        chunks.iter().for_each(|chunk| learner.add(chunk.largest()));
        let abbreviator = learner.abbreviator();
        let sum = |part: fn(&RunBytes) -> u64| chunks.iter().map(|chunk| part(&chunk.bytes)).sum();
        let shapes = chunks.iter().map(|chunk| chunk.shape.clone()).collect();
        Run {
            number,
            shape: RunShape { number, tables: shapes },
            bytes: RunBytes {
                files: sum(|bytes| bytes.files),
                data: sum(|bytes| bytes.data),
                raw: sum(|bytes| bytes.raw),
            },
            chunk_ends: chunks
                .iter()
                .map(|chunk| abbreviator.abbreviate(chunk.largest()))
                .collect(),
            abbreviator,
            tables,
        }
    }

    /// The run after a change; `old` is `None` if it is new. Returns `None` if no table is left.
    pub fn apply_change(number: u64, old: Option<&Run<E>>, change: RunChange<E>) -> Option<Self> {
        let old_tables = old.map(|run| run.tables.clone()).unwrap_or_default();
        let old_chunks = old_tables.chunks();
        let chunk_of = |live: &LiveTable<E>| {
            let at = old.map_or(0, |run| run.find_chunk(live.smallest()));
            at.min(old_chunks.len().saturating_sub(1))
        };
        let mut changes: BTreeMap<usize, RunChange<E>> = BTreeMap::new();
        for live in change.removed {
            changes.entry(chunk_of(&live)).or_default().removed.push(live);
        }
        for live in change.added {
            changes.entry(chunk_of(&live)).or_default().added.push(live);
        }
        let change_chunk = |(at, change): (usize, RunChange<E>)| {
            let old = old_chunks.get(at).into_iter().flat_map(|chunk| chunk.items());
            let mut tables: Vec<_> = old.filter(|live| !change.is_removed(live)).cloned().collect();
            tables.extend(change.added);
            tables.sort_by(|a, b| a.smallest().cmp(b.smallest()));
            (at, tables)
        };
        let tables = old_tables.replace(changes.into_iter().map(change_chunk).collect());
        (tables.len() > 0).then(|| Run::new(number, tables))
    }

    /// The tables, ascending by key.
    pub fn tables(&self) -> &ChunkList<RunChunk<E>> {
        &self.tables
    }

    /// The first chunk that does not end before `key`.
    fn find_chunk(&self, key: &[u8]) -> usize {
        let chunks = self.tables.chunks();
        if chunks.len() == 1 {
            return 0;
        }
        let short = self.abbreviator.abbreviate(key);
        let mut at = self.chunk_ends.partition_point(|end| *end < short);
        while self.chunk_ends.get(at) == Some(&short) && chunks[at].largest() < key {
            at += 1;
        }
        at
    }

    /// The only table whose range holds `key`.
    pub fn find(&self, key: &[u8]) -> Option<&LiveTable<E>> {
        self.tables.chunks().get(self.find_chunk(key))?.find(key)
    }

    /// Position of the first table that does not end before `key`.
    pub fn position(&self, key: &[u8]) -> usize {
        self.tables.partition_point(|live| live.largest() < key)
    }
}

impl<E: Env> RunTables<E> for Run<E> {
    fn count(&self) -> usize {
        self.tables.len()
    }

    fn get(&self, position: usize) -> Option<&VirtualTable<E>> {
        self.tables.get(position).map(|live| &live.table)
    }
}
