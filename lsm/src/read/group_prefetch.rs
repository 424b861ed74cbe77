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
use crate::Memtable;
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

/// How far the chain of one read was followed.
struct ReadChain<'a> {
    key: &'a [u8],
    hash: u64,
    /// Memtable, counted from the newest, and record in it.
    record: Option<(usize, u32)>,
}

/// The part of a chain that lies in an SSTable.
struct TableChain<'a, E: Env> {
    key: &'a [u8],
    hash: u64,
    table: &'a Table<E>,
    index: Rc<Index>,
    location: Location,
}

/// One chain per read; `None` if the read is served from a row.
type Chains<'a> = [Option<ReadChain<'a>>];

impl<E: Env> KeyspaceTree<E> {
    /// Prefetches for point reads or writes of `keys` that follow immediately.
    pub fn prefetch_keys(&self, keys: &[&[u8]]) -> PrefetchedGroup {
        let mut chains = [const { None }; MAX_GROUP_READS];
        let chains = &mut chains[..keys.len().min(MAX_GROUP_READS)];
        for (chain, key) in chains.iter_mut().zip(keys).filter(|(_, key)| !key.is_empty()) {
            *chain = Some(ReadChain { key, hash: key_hash(key), record: None });
        }
        let mut group = PrefetchedGroup::default();
        if self.split_off_rows(chains, &mut group) {
            self.follow_chains(&self.versions.current(), chains);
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

    /// Removes the chains of keys that probably have a row. Returns whether any chain is left.
    fn split_off_rows(&self, chains: &mut Chains<'_>, group: &mut PrefetchedGroup) -> bool {
        let rows = self.cache.rows();
        let namespace = self.row_namespace.get();
        chains.iter().flatten().for_each(|chain| rows.prefetch_index(namespace, chain.hash));
        let mut has_chains = false;
        for (chain, row) in chains.iter_mut().zip(&mut group.rows) {
            if let Some(found) = chain.take_if(|chain| rows.prefetch_head(namespace, chain.hash)) {
                *row = found.hash;
            }
            has_chains |= chain.is_some();
        }
        has_chains
    }

    fn follow_chains(&self, version: &Rc<Version<E>>, chains: &mut Chains<'_>) {
        self.for_each_memtable(|_, memtable| {
            chains.iter().flatten().for_each(|chain| memtable.prefetch_slot(chain.hash));
        });
        self.for_each_memtable(|n, memtable| {
            for chain in chains.iter_mut().flatten().filter(|chain| chain.record.is_none()) {
                chain.record = memtable.prefetch_key(chain.hash).map(|record| (n, record));
            }
        });
        // The search of the runs is the longest step, and a key in a memtable needs none.
        let mut candidates = SmallVec::<[Candidate<'_, E>; MAX_INLINE_CANDIDATES]>::new();
        let mut ranges = [const { 0..0 }; MAX_GROUP_READS];
        for (chain, range) in
            chains.iter().flatten().zip(&mut ranges).filter(|(it, _)| it.record.is_none())
        {
            let start = candidates.len();
            for candidate in find_candidates_from(0, version, chain.key) {
                candidate.live.file().prefetch_filter(chain.hash);
                candidates.push(candidate);
            }
            *range = start..candidates.len();
        }
        let mut in_tables = SmallVec::<[TableChain<'_, E>; MAX_GROUP_READS]>::new();
        for (chain, range) in chains.iter().flatten().zip(ranges) {
            if chain.record.is_none()
                && let Some(found) = TableChain::start(chain, &candidates[range])
            {
                in_tables.push(found);
            }
        }
        self.for_each_record(chains, |memtable, record| memtable.prefetch_version(record));
        for TableChain { key, hash, index, location, .. } in &mut in_tables {
            location.start.block = Some(index.find_block(key)).filter(|i| *i < index.len());
            location.start.block.inspect(|block| prefetch(index.cache_slot(*block)));
            self.engine.locations.insert(version, key, *hash, *location);
        }
        self.for_each_record(chains, |memtable, record| memtable.prefetch_value(record));
        for step in [PrefetchStep::Slot, PrefetchStep::Block, PrefetchStep::Entry] {
            for TableChain { hash, table, index, location, .. } in &in_tables {
                if let Some(i) = location.start.block {
                    table.prefetch_block(&self.cache, step, BlockPosition { index, i }, *hash);
                }
            }
        }
    }

    /// Runs `f` on each memtable, newest first.
    fn for_each_memtable(&self, mut f: impl FnMut(usize, &Memtable)) {
        let memtables = self.memtables.borrow();
        memtables.newest_first().enumerate().for_each(|(n, memtable)| f(n, &memtable.borrow()));
    }

    /// Runs `f` on the record of each chain that has one.
    fn for_each_record(&self, chains: &Chains<'_>, mut f: impl FnMut(&Memtable, u32)) {
        self.for_each_memtable(|n, memtable| {
            let records = chains.iter().flatten().filter_map(|chain| chain.record);
            records.filter(|(m, _)| *m == n).for_each(|(_, record)| f(memtable, record));
        });
    }
}

impl<'a, E: Env> TableChain<'a, E> {
    /// Prefetches the index block of the first table that may hold the key, if that is cached.
    fn start(chain: &ReadChain<'a>, candidates: &[Candidate<'a, E>]) -> Option<Self> {
        let ReadChain { key, hash, .. } = *chain;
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
