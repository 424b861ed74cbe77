//! Puts the keys of damaged blocks into quarantine, and lifts it.

use super::{BlockRef, TableScrub};
use crate::engine::KeyspaceTree;
use crate::env::Env;
use crate::version::LiveTable;
use crate::version::quarantine::{DamagedRange, file_name, key_after};
use crate::{Error, Result, ScanRange, TableId};
use std::path::Path;

impl<E: Env> KeyspaceTree<E> {
    /// Lifts the quarantine of a key range. From then on reads skip its damaged blocks, even after
    /// a restart.
    pub async fn accept_loss(&self, range: ScanRange, generation: Option<u64>) -> Result<bool> {
        self.check_readable()?;
        let retry = async |error| self.wait_manifest_retry(self.compaction_health(), error).await;
        let is_lifted =
            self.versions.accept_loss(range, generation, self.wal.last_seq(), retry).await?;
        self.compactor.wake_task();
        // Otherwise the row cache would serve lost values until it evicts them.
        self.invalidate_rows();
        Ok(is_lifted)
    }

    /// Puts the keys of the damaged blocks into quarantine.
    pub async fn quarantine_damaged_blocks(&self, scrub: TableScrub<E>) -> Result<()> {
        let path = scrub.live.file().path().to_owned();
        let describe = |offset| describe_damaged_block(&path, offset);
        let added = self.quarantine_blocks(scrub.live.id, &scrub.damaged, describe).await?;
        self.scrub_successors(&scrub);
        self.stats.update(|stats| stats.damaged_blocks += added);
        Ok(())
    }

    /// Schedules a scrub of the tables to which a compaction may have carried damaged blobs while
    /// `scrub` was reading them.
    fn scrub_successors(&self, scrub: &TableScrub<E>) {
        let old = &scrub.live;
        let rest = self.versions.find(old.id);
        let is_unchanged = rest.is_some_and(|(_, rest)| rest.smallest() <= old.smallest());
        if is_unchanged || old.blobs().bytes() == 0 {
            return;
        }
        let version = self.versions.current();
        for block in &scrub.damaged {
            version
                .find_overlapping_tables(&self.build_damaged_range(old, block))
                .filter(|live| live.id > old.id && live.blobs().bytes() > 0)
                .for_each(|live| self.scrubber.schedule_file(live.file().path()));
        }
    }

    /// Puts the keys of blocks into quarantine, durably. Ignores blocks that are in quarantine
    /// already or whose keys a compaction has carried over. `describe` returns the operator's line
    /// for the block at a file offset. Returns the number of blocks added.
    pub async fn quarantine_blocks(
        &self,
        id: TableId,
        blocks: &[BlockRef],
        describe: impl Fn(u64) -> String,
    ) -> Result<u64> {
        let Some((_, live)) = self.versions.find(id) else { return Ok(0) };
        let table = live.file();
        let new = blocks.iter().filter(|block| is_new_damage(&live, block));
        let damaged: Vec<_> = new.map(|block| self.build_damaged_range(&live, block)).collect();
        if damaged.is_empty() {
            return Ok(0);
        }
        let offsets: Vec<u64> = damaged.iter().map(|range| range.offset).collect();
        for offset in &offsets {
            self.scrubber.add_incident(describe(*offset));
        }
        let retry = async |error| self.wait_manifest_retry(self.compaction_health(), error).await;
        let stored = self.versions.quarantine_ranges(damaged, self.wal.last_seq(), retry).await;
        self.engine.alerts.quarantine.raise();
        stored?;
        let added = offsets.len() as u64;
        // Compactions skip a block only once its quarantine is durable.
        table.mark_damaged(offsets.into_iter());
        self.compactor.wake_task();
        Ok(added)
    }

    /// The keys that may be lost with a block.
    fn build_damaged_range(&self, live: &LiveTable<E>, block: &BlockRef) -> DamagedRange {
        let table = live.file();
        let bounds = live.bounds();
        let BlockRef { ref index, i } = *block;
        let is_first = index.offset(i) == 0 || index.offset(i) == table.top_index().offset(0);
        // The newest version of a key equal to the previous separator is in a previous block.
        let start =
            if is_first { index.smallest().into() } else { key_after(&index.lower_bound(i)) };
        DamagedRange {
            keyspace: self.keyspace,
            table: live.id,
            offset: index.offset(i),
            through: table.info().max_seq,
            file: file_name(table.path()),
            start: start.max(bounds.first.clone()),
            end: key_after(index.separator(i).as_slice().min(&*bounds.last)),
        }
    }
}

/// Whether the block is still within the table's bounds and not yet in quarantine.
fn is_new_damage<E: Env>(live: &LiveTable<E>, block: &BlockRef) -> bool {
    live.blocks(&block.index).contains(&block.i) && !live.file().is_damaged(&block.index, block.i)
}

fn describe_damaged_block(path: &Path, offset: u64) -> String {
    let error = Error::corruption(path, offset, "the block is damaged");
    format!("{error}; reads of its keys fail until the damage is resolved; check the disk")
}
