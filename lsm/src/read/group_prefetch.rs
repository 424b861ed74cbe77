//! Prefetches into the CPU caches what a group of point reads will touch.
//!
//! A read follows a chain of dependent cache misses: row; or hash slot, record and value of a
//! memtable; or filter, index, block and entry of an SSTable. Each step here advances all reads by
//! one link of the chain, so that their misses overlap. Rows are prefetched while earlier reads of
//! the group run, because a CPU stalls when its miss buffers are full.
//!
//! Prefetching changes no state and yields no result. A read that was not prefetched, or whose data
//! moved since, is only slower.

use super::get::find_candidates;
use crate::Memtable;
use crate::cache::PrefetchStep;
use crate::engine::KeyspaceTree;
use crate::env::Env;
use crate::key_hash;
use crate::prefetch::prefetch;
use crate::table::{BlockPosition, Index, Table};
use crate::version::Version;
use std::rc::Rc;

/// Reads prefetched at once: what they touch must fit the L1 cache.
const MAX_GROUP_READS: usize = 16;
/// Rows prefetched ahead of the read that runs.
const ROWS_AHEAD: usize = 3;

/// Rows left to prefetch while the reads of a group run, see
/// [`Engine::prefetch_next`](crate::Engine::prefetch_next).
#[derive(Debug, Default)]
pub struct PrefetchedGroup {
    /// The hash of each key that probably has a row, zero for the others.
    rows: [u64; MAX_GROUP_READS],
}

/// How far the chain of one read was followed.
struct ReadChain<'a, E: Env> {
    key: &'a [u8],
    hash: u64,
    /// Memtable, counted from the newest, and record in it.
    record: Option<(usize, u32)>,
    /// The SSTable that may hold the key, the index block, and the data block's position in it.
    table: Option<(&'a Table<E>, Rc<Index>, usize)>,
}

/// One chain per read; `None` if the read is served from a row.
type Chains<'a, E> = [Option<ReadChain<'a, E>>];

impl<E: Env> KeyspaceTree<E> {
    /// Prefetches for point reads or writes of `keys` that follow immediately.
    pub fn prefetch_keys(&self, keys: &[&[u8]]) -> PrefetchedGroup {
        let group = self.versions.with(|version| {
            let mut chains = [const { None }; MAX_GROUP_READS];
            let chains = &mut chains[..keys.len().min(MAX_GROUP_READS)];
            for (chain, key) in chains.iter_mut().zip(keys).filter(|(_, key)| !key.is_empty()) {
                *chain = Some(ReadChain { key, hash: key_hash(key), record: None, table: None });
            }
            let mut group = PrefetchedGroup::default();
            if self.split_off_rows(chains, &mut group) {
                self.follow_chains(version, chains);
            }
            group
        });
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
    fn split_off_rows(&self, chains: &mut Chains<'_, E>, group: &mut PrefetchedGroup) -> bool {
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

    fn follow_chains<'a>(&self, version: &'a Version<E>, chains: &mut Chains<'a, E>) {
        self.for_each_memtable(|_, memtable| {
            chains.iter().flatten().for_each(|chain| memtable.prefetch_slot(chain.hash));
        });
        for chain in chains.iter().flatten() {
            find_candidates(version, chain.key)
                .for_each(|(_, live)| live.file().prefetch_filter(chain.hash));
        }
        self.for_each_memtable(|n, memtable| {
            for chain in chains.iter_mut().flatten().filter(|chain| chain.record.is_none()) {
                chain.record = memtable.prefetch_key(chain.hash).map(|record| (n, record));
            }
        });
        for chain in chains.iter_mut().flatten().filter(|chain| chain.record.is_none()) {
            let mut tables = find_candidates(version, chain.key);
            let table =
                tables.find(|(_, live)| live.file().may_contain_cached(chain.hash) != Some(false));
            chain.table = table.and_then(|(_, live)| {
                Some((&**live.file(), live.file().prefetch_index(chain.key)?, 0))
            });
        }
        self.for_each_record(chains, |memtable, record| memtable.prefetch_version(record));
        for chain in chains.iter_mut().flatten() {
            chain.table = chain.table.take().and_then(|(table, index, _)| {
                let block = Some(index.find_block(chain.key)).filter(|i| *i < index.len())?;
                prefetch(index.cache_slot(block));
                Some((table, index, block))
            });
        }
        self.for_each_record(chains, |memtable, record| memtable.prefetch_value(record));
        if chains.iter().flatten().all(|chain| chain.table.is_none()) {
            return;
        }
        for step in [PrefetchStep::Slot, PrefetchStep::Block, PrefetchStep::Entry] {
            for chain in chains.iter().flatten() {
                if let Some((table, index, block)) = &chain.table {
                    let position = BlockPosition { index, i: *block };
                    table.prefetch_block(&self.cache, step, position, chain.hash);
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
    fn for_each_record(&self, chains: &Chains<'_, E>, mut f: impl FnMut(&Memtable, u32)) {
        self.for_each_memtable(|n, memtable| {
            let records = chains.iter().flatten().filter_map(|chain| chain.record);
            records.filter(|(m, _)| *m == n).for_each(|(_, record)| f(memtable, record));
        });
    }
}
