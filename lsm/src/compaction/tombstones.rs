//! Decides when tombstones alone justify a flush and a compaction of level 0.
//!
//! Tombstones are small: without further writes they fill neither a memtable nor level 0, so the
//! deleted values would stay on disk and every scan would step over them.

use crate::Memtable;
use crate::env::Env;
use crate::version::Version;

/// Fewer tombstones cost a scan less than a millisecond.
const MIN_TOMBSTONES: u64 = 1000;
/// Bounds the entries that are rewritten for the sake of one tombstone.
const MAX_ENTRIES_PER_TOMBSTONE: u64 = 4;

/// Counts the entries down to level 1, and the tombstones above it.
#[derive(Debug, Default)]
pub(crate) struct TombstoneShare {
    tombstones: u64,
    entries: u64,
}

impl TombstoneShare {
    /// Requires a tree policy, which bounds the tables of both levels.
    pub fn of<E: Env>(version: &Version<E>) -> Self {
        let mut share = TombstoneShare::default();
        for (run, live) in version.tables().take_while(|(run, _)| run.level <= 1) {
            share.entries += live.info().entries;
            if run.level == 0 {
                share.tombstones += live.info().deletes;
            }
        }
        share
    }

    pub fn add_memtable(&mut self, memtable: &Memtable) {
        self.tombstones += memtable.deletes();
        self.entries += memtable.key_count() as u64;
    }

    pub fn is_worth_compacting(&self) -> bool {
        self.tombstones >= MIN_TOMBSTONES.max(self.entries / MAX_ENTRIES_PER_TOMBSTONE)
    }
}
