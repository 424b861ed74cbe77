//! SSTables that a compaction needs and the disk fails to read.
//!
//! Compactions skip such a table and continue with others, while the scrub task retries the
//! failed blocks at growing intervals. If a retry succeeds, compactions use the table again. If
//! reads still fail after [`crate::Options::unreadable_timeout`], the keys of the blocks go into
//! quarantine, and compactions skip them like damaged blocks.
//!
//! Only the quarantine is durable: after a restart the timeout starts again.

use crate::engine::KeyspaceTree;
use crate::env::{Env, Nanos};
use crate::scrub::{BlockRef, TableScrub};
use crate::version::parse_table_id;
use crate::{Error, Result, TableId};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

/// Failed retries before a block can go into quarantine.
const MIN_READ_ATTEMPTS: u32 = 4;
/// The backoff between retries is at most 1/8 of the timeout.
const MAX_BACKOFF_DIVISOR: u32 = 8;
/// While writers are slowed down by a full level, only 1/5 of the timeout applies.
const SLOWDOWN_TIMEOUT_DIVISOR: u32 = 5;

#[derive(Debug)]
struct UnreadableTable {
    error: Error,
    /// When the timeout started.
    since: Nanos,
    /// Failed retries since the timeout started.
    attempts: u32,
    backoff: Duration,
    next_attempt: Nanos,
    /// The blocks that failed; `None` until the first retry has read the whole table.
    blocks: Option<Vec<BlockRef>>,
}

/// The SSTables of one keyspace that compactions skip.
#[derive(Debug, Default)]
pub(crate) struct UnreadableTables(RefCell<BTreeMap<TableId, UnreadableTable>>);

impl UnreadableTables {
    pub fn ids(&self) -> BTreeSet<TableId> {
        self.0.borrow().keys().copied().collect()
    }

    pub fn len(&self) -> usize {
        self.0.borrow().len()
    }

    /// When the next table is due for a retry.
    pub fn next_attempt(&self) -> Option<Nanos> {
        self.0.borrow().values().map(|table| table.next_attempt).min()
    }

    /// The read error of the table with the lowest id.
    pub fn error(&self) -> Option<Error> {
        self.0.borrow().values().next().map(|table| table.error.clone())
    }

    fn insert(&self, id: TableId, error: Error, now: Nanos, backoff: Duration) {
        let table = UnreadableTable {
            error,
            since: now,
            attempts: 0,
            backoff,
            next_attempt: now.after(backoff),
            blocks: None,
        };
        self.0.borrow_mut().insert(id, table);
    }

    fn remove(&self, id: TableId) {
        self.0.borrow_mut().remove(&id);
    }

    /// A table due for a retry, with its failed blocks.
    fn find_due(&self, now: Nanos) -> Option<(TableId, Option<Vec<BlockRef>>)> {
        let tables = self.0.borrow();
        let (id, table) = tables.iter().find(|(_, table)| table.next_attempt <= now)?;
        Some((*id, table.blocks.clone()))
    }

    /// Records that a retry failed to read `blocks`. Returns the number of attempts and the time
    /// since the timeout started.
    fn record_failure(
        &self,
        id: TableId,
        blocks: &[BlockRef],
        now: Nanos,
        max_backoff: Duration,
    ) -> (u32, Duration) {
        let mut tables = self.0.borrow_mut();
        let Some(table) = tables.get_mut(&id) else { return (0, Duration::ZERO) };
        table.blocks = Some(blocks.to_vec());
        table.attempts += 1;
        table.backoff = (table.backoff * 2).min(max_backoff);
        table.next_attempt = now.after(table.backoff);
        (table.attempts, now.since(table.since))
    }

    fn restart_timeout(&self, id: TableId, now: Nanos) {
        if let Some(table) = self.0.borrow_mut().get_mut(&id) {
            table.since = now;
            table.attempts = 0;
            table.next_attempt = now.after(table.backoff);
        }
    }
}

impl<E: Env> KeyspaceTree<E> {
    pub fn unreadable_ids(&self) -> BTreeSet<TableId> {
        self.unreadable_tables().ids()
    }

    /// Excludes an input from compactions and returns true, if `error` says that the disk failed to
    /// read it.
    pub fn try_exclude_unreadable_table(&self, error: &Error) -> bool {
        let Error::Io { op: "read", path, .. } = error else { return false };
        self.try_exclude_table(path, error)
    }

    /// Excludes the table at `path` from compactions, if it is live.
    pub fn try_exclude_table(&self, path: &Path, error: &Error) -> bool {
        let id = parse_table_id(path).filter(|id| self.versions.find(*id).is_some());
        let Some(id) = id else { return false };
        let backoff = self.options().full_probe_interval;
        self.unreadable_tables().insert(id, error.clone(), self.env.now(), backoff);
        self.scrubber.add_incident(format!(
            "{error}; compaction skips the table and retries; check the disk"
        ));
        self.scrubber.wake_task();
        true
    }

    /// Retries the failed blocks of one table that is due.
    pub async fn retry_unreadable_table(&self) {
        let Some((id, blocks)) = self.unreadable_tables().find_due(self.env.now()) else { return };
        let Some((_, live)) = self.versions.find(id) else {
            return self.include_in_compactions(id);
        };
        let table = live.file().clone();
        let mut scrub = TableScrub::new(live);
        match blocks {
            Some(blocks) => self.recheck_blocks(&mut scrub, &blocks).await,
            None => self.scrub_blocks(&mut scrub).await,
        }
        if self.closing.get() {
            return;
        }
        let unreadable = std::mem::take(&mut scrub.unreadable);
        let Some(error) = scrub.error.take().filter(|_| !unreadable.is_empty()) else {
            if self.quarantine_damaged_blocks(scrub).await.is_ok() {
                self.include_in_compactions(id);
            }
            return;
        };
        if scrub.has_unreadable_file().await {
            // Unlike a bad sector, the failure of a whole file or device is likely to pass.
            return self.unreadable_tables().restart_timeout(id, self.env.now());
        }
        let timeout = self.options().unreadable_timeout;
        let max_backoff = (timeout / MAX_BACKOFF_DIVISOR).max(self.options().full_probe_interval);
        let (attempts, waited) =
            self.unreadable_tables().record_failure(id, &unreadable, self.env.now(), max_backoff);
        let timeout =
            if self.has_write_delay() { timeout / SLOWDOWN_TIMEOUT_DIVISOR } else { timeout };
        let has_timed_out = attempts >= MIN_READ_ATTEMPTS && waited >= timeout;
        let quarantined = self.quarantine_damaged_blocks(scrub).await;
        if has_timed_out && quarantined.is_ok() {
            let reason = format!("{error}; {attempts} reads in {} s failed", waited.as_secs());
            if self
                .quarantine_unreadable_blocks(id, unreadable, table.path(), &reason)
                .await
                .is_ok()
            {
                self.include_in_compactions(id);
            }
        }
    }

    async fn quarantine_unreadable_blocks(
        &self,
        id: TableId,
        blocks: Vec<BlockRef>,
        path: &Path,
        reason: &str,
    ) -> Result<()> {
        let describe = |offset: u64| {
            let path = path.display();
            format!(
                "{reason}; reads of the keys in {path} at offset {offset} fail until the damage is \
                 resolved; follow docs/operating/DAMAGE.md"
            )
        };
        let added = self.quarantine_blocks(id, &blocks, describe).await?;
        self.stats.update(|stats| stats.unreadable_blocks_quarantined += added);
        Ok(())
    }

    fn include_in_compactions(&self, id: TableId) {
        self.unreadable_tables().remove(id);
        self.compactor.wake_task();
    }

    /// Whether a level is so full that writes are delayed.
    fn has_write_delay(&self) -> bool {
        self.versions.with(|version| version.levels[0].len()) >= self.options().l0_slowdown
            || !self.has_room_for_runs(0)
    }
}
