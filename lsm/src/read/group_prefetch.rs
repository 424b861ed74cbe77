//! Prefetches into the CPU caches what a group of point reads will touch.
//!
//! A read follows a chain of dependent cache misses: row; or hash slot, record and value of a
//! memtable; or filter, index, block and entry of an SSTable. Each step here advances all reads by
//! one link of the chain, so that their misses overlap. Rows are prefetched while earlier reads of
//! the group run, because a CPU stalls when its miss buffers are full.
//!
//! Prefetching yields no result, and leaves only the [`locations`](super::locations) that it has
//! found. A read that was not prefetched, or whose data moved since, is only slower.

use super::get::{Candidate, find_candidates_from};
use super::locations::Location;
use crate::cache::PrefetchStep;
use crate::engine::KeyspaceTree;
use crate::env::Env;
use crate::key_hash;
use crate::prefetch::{ValuePart, prefetch};
use crate::stats::LEVELS;
use crate::table::{BlockPosition, Index, Table};
use crate::version::Version;
use smallvec::SmallVec;
use std::ops::Range;
use std::rc::Rc;

/// Reads prefetched at once: what they touch must fit the L1 cache.
const MAX_GROUP_READS: usize = 16;
/// Rows prefetched ahead of the read that runs.
const ROWS_AHEAD: usize = 3;
/// The SSTables of a full group in a tree of 16 runs.
const MAX_INLINE_CANDIDATES: usize = 16 * MAX_GROUP_READS;

/// Rows left to prefetch while the reads of a group run, see
/// [`Engine::prefetch_next`](crate::Engine::prefetch_next).
#[derive(Debug, Default)]
pub struct PrefetchedGroup {
    /// The hash of each key that probably has a row, zero for the others.
    rows: [u64; MAX_GROUP_READS],
}

/// A read whose key has not been found yet.
#[derive(Clone, Copy)]
struct ReadChain {
    /// Position in the group.
    at: usize,
    hash: u64,
}

/// The part of a chain that lies in the filters of the runs.
struct RunSearch<'a> {
    key: &'a [u8],
    hash: u64,
    next_run: usize,
    /// Its next ones, among those of the group.
    candidates: Range<usize>,
    filter_skips: [u32; LEVELS],
}

/// The part of a chain that lies in an SSTable.
struct TableChain<'a, E: Env> {
    key: &'a [u8],
    hash: u64,
    table: &'a Table<E>,
    index: Rc<Index>,
    location: Location,
}

impl<E: Env> KeyspaceTree<E> {
    /// Prefetches for point reads or writes of `keys` that follow immediately.
    pub fn prefetch_keys(&self, keys: &[&[u8]], part: ValuePart) -> PrefetchedGroup {
        let mut all = [ReadChain { at: 0, hash: 0 }; MAX_GROUP_READS];
        let mut count = 0;
        let (rows, namespace) = (self.cache.rows(), self.row_namespace.get());
        for (at, key) in keys[..keys.len().min(MAX_GROUP_READS)].iter().enumerate() {
            if !key.is_empty() {
                all[count] = ReadChain { at, hash: key_hash(key) };
                rows.prefetch_index(namespace, all[count].hash);
                count += 1;
            }
        }
        let mut group = PrefetchedGroup::default();
        let chains = retain_chains(&mut all[..count], |ReadChain { at, hash }| {
            let has_row = rows.prefetch_head(namespace, hash);
            if has_row {
                group.rows[at] = hash;
            }
            !has_row
        });
        drop(rows);
        let chains = self.follow_memtables(chains, part);
        if !chains.is_empty() {
            self.follow_tables(&self.versions.current(), keys, chains, part);
        }
        for n in 0..ROWS_AHEAD {
            self.prefetch_row(&group, n);
        }
        group
    }

    /// Call before read `n` of the group runs: prefetches the row of a later one.
    pub fn prefetch_next_row(&self, group: &PrefetchedGroup, n: usize) {
        self.prefetch_row(group, n + ROWS_AHEAD);
    }

    fn prefetch_row(&self, group: &PrefetchedGroup, n: usize) {
        if let Some(hash) = group.rows.get(n).filter(|hash| **hash != 0) {
            self.cache.rows().prefetch_row(self.row_namespace.get(), *hash);
        }
    }

    /// Returns the chains of the keys that are in no memtable.
    fn follow_memtables<'a>(
        &self,
        mut chains: &'a mut [ReadChain],
        part: ValuePart,
    ) -> &'a [ReadChain] {
        for memtable in self.memtables.borrow().newest_first() {
            if chains.is_empty() {
                break;
            }
            let memtable = memtable.borrow();
            chains.iter().for_each(|chain| memtable.prefetch_slot(chain.hash));
            let (mut found, mut count) = ([None; MAX_GROUP_READS], 0);
            chains = retain_chains(chains, |chain| {
                let key = memtable.prefetch_key(chain.hash);
                found[count] = key;
                count += usize::from(key.is_some());
                key.is_none()
            });
            found[..count].iter().flatten().for_each(|key| memtable.prefetch_version(key));
            found[..count].iter().flatten().for_each(|key| memtable.prefetch_value(key, part));
        }
        chains
    }

    #[inline(never)] // its lists take 8 KiB of the stack
    fn follow_tables(
        &self,
        version: &Rc<Version<E>>,
        keys: &[&[u8]],
        chains: &[ReadChain],
        part: ValuePart,
    ) {
        let mut in_tables = SmallVec::<TableChain<'_, E>, MAX_GROUP_READS>::new();
        let mut searches: SmallVec<_, MAX_GROUP_READS> =
            chains.iter().map(|chain| RunSearch::new(keys[chain.at], chain.hash)).collect();
        let mut candidates = SmallVec::<Candidate<'_, E>, MAX_INLINE_CANDIDATES>::new();
        // A key that is written often is in the newest run, and needs no filter of another.
        for max_runs in [1, usize::MAX] {
            for search in &mut searches {
                let start = candidates.len();
                for found in
                    find_candidates_from(search.next_run, version, search.key).take(max_runs)
                {
                    found.live.file().prefetch_filter(search.hash);
                    candidates.push(found);
                }
                search.candidates = start..candidates.len();
            }
            searches.retain_mut(|search| {
                let Some(found) = search.probe_filters(&candidates) else {
                    return !search.candidates.is_empty();
                };
                in_tables.extend(TableChain::start(search, found));
                false
            });
        }
        let mut groups = [None; MAX_GROUP_READS];
        for (chain, group) in in_tables.iter().zip(&mut groups) {
            *group = chain.index.find_group(chain.key);
        }
        for (TableChain { key, hash, index, location, .. }, group) in
            in_tables.iter_mut().zip(groups)
        {
            location.start.block =
                Some(index.find_block_in(group, key)).filter(|i| *i < index.len());
            location.start.block.inspect(|block| prefetch(index.cache_slot(*block)));
            self.engine.locations.insert(version, key, *hash, *location);
        }
        for step in [PrefetchStep::Slot, PrefetchStep::Block, PrefetchStep::Entry(part)] {
            for TableChain { hash, table, index, location, .. } in &in_tables {
                if let Some(i) = location.start.block {
                    table.prefetch_block(&self.cache, step, BlockPosition { index, i }, *hash);
                }
            }
        }
    }
}

/// Moves the chains that go on to the front, and returns them.
#[inline(always)]
fn retain_chains(
    chains: &mut [ReadChain],
    mut goes_on: impl FnMut(ReadChain) -> bool,
) -> &mut [ReadChain] {
    let mut count = 0;
    for at in 0..chains.len() {
        if goes_on(chains[at]) {
            chains[count] = chains[at];
            count += 1;
        }
    }
    &mut chains[..count]
}

impl<'a> RunSearch<'a> {
    fn new(key: &'a [u8], hash: u64) -> Self {
        RunSearch { key, hash, next_run: 0, candidates: 0..0, filter_skips: [0; LEVELS] }
    }

    /// The first of its candidates that may hold the key.
    fn probe_filters<'b, E: Env>(
        &mut self,
        all: &'b [Candidate<'a, E>],
    ) -> Option<&'b Candidate<'a, E>> {
        for candidate in &all[self.candidates.clone()] {
            if candidate.live.file().may_contain_cached(self.hash) != Some(false) {
                return Some(candidate);
            }
            self.filter_skips[candidate.level] += 1;
            self.next_run = candidate.run + 1;
        }
        None
    }
}

impl<'a, E: Env> TableChain<'a, E> {
    /// Prefetches the index block for the key, if that is cached.
    fn start(search: &RunSearch<'a>, found: &Candidate<'a, E>) -> Option<Self> {
        let RunSearch { key, hash, filter_skips, .. } = *search;
        let table = &**found.live.file();
        let location = Location { run: found.run, filter_skips, start: table.start_search(key) };
        let index = table.prefetch_index(location.start)?;
        Some(TableChain { key, hash, table, index, location })
    }
}
