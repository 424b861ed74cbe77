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
use crate::prefetch::prefetch;
use crate::stats::LEVELS;
use crate::table::{BlockPosition, Index, Table};
use crate::version::Version;
use smallvec::SmallVec;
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
    pub fn prefetch_keys(&self, keys: &[&[u8]]) -> PrefetchedGroup {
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
        let chains = self.follow_memtables(chains);
        if !chains.is_empty() {
            self.follow_tables(&self.versions.current(), keys, chains);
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
    fn follow_memtables<'a>(&self, mut chains: &'a mut [ReadChain]) -> &'a [ReadChain] {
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
            found[..count].iter().flatten().for_each(|key| memtable.prefetch_value(key));
        }
        chains
    }

    #[inline(never)] // its lists take 8 KiB of the stack
    fn follow_tables(&self, version: &Rc<Version<E>>, keys: &[&[u8]], chains: &[ReadChain]) {
        let mut candidates = SmallVec::<[Candidate<'_, E>; MAX_INLINE_CANDIDATES]>::new();
        let mut ranges = [const { 0..0 }; MAX_GROUP_READS];
        for (chain, range) in chains.iter().zip(&mut ranges) {
            let start = candidates.len();
            for candidate in find_candidates_from(0, version, keys[chain.at]) {
                candidate.live.file().prefetch_filter(chain.hash);
                candidates.push(candidate);
            }
            *range = start..candidates.len();
        }
        let mut in_tables = SmallVec::<[TableChain<'_, E>; MAX_GROUP_READS]>::new();
        for (chain, range) in chains.iter().zip(ranges) {
            if let Some(found) = TableChain::start(keys[chain.at], chain.hash, &candidates[range]) {
                in_tables.push(found);
            }
        }
        for TableChain { key, hash, index, location, .. } in &mut in_tables {
            location.start.block = Some(index.find_block(key)).filter(|i| *i < index.len());
            location.start.block.inspect(|block| prefetch(index.cache_slot(*block)));
            self.engine.locations.insert(version, key, *hash, *location);
        }
        for step in [PrefetchStep::Slot, PrefetchStep::Block, PrefetchStep::Entry] {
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

impl<'a, E: Env> TableChain<'a, E> {
    /// Prefetches the index block of the first table that may hold the key, if that is cached.
    fn start(key: &'a [u8], hash: u64, candidates: &[Candidate<'a, E>]) -> Option<Self> {
        let mut filter_skips = [0; LEVELS];
        for &Candidate { run, level, live } in candidates {
            let table = &**live.file();
            if table.may_contain_cached(hash) == Some(false) {
                filter_skips[level] += 1;
                continue;
            }
            let location = Location { run, filter_skips, start: table.start_search(key) };
            let index = table.prefetch_index(location.start)?;
            return Some(TableChain { key, hash, table, index, location });
        }
        None
    }
}
