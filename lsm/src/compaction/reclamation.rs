//! Frees the space of deleted, replaced and expired values where the policy sees no reason to compact.
//!
//! A policy weighs runs by their own size, and a tombstone that hides a MiB is tiny. So a task
//! samples how many bytes are hidden. If they are too many, it flushes the memtables, and the
//! compactor joins all runs (`docs/decisions/0084-hidden-bytes.md`). It then rewrites in place the
//! tables that the join has only moved, or all if there was a single run. None of this is stored.

use super::expired::{iter_oldest_first, pick_in_place};
use super::job::{CompactionJob, JobPurpose};
use super::join::pick_whole_tree;
use super::picker::{Action, CompactionPick};
use super::{CompactionPolicy, Shape};
use crate::engine::KeyspaceTree;
use crate::env::{Env, Nanos, TaskClass};
use crate::signal::Signal;
use crate::{Millis, Result, TableId};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// A smaller keyspace has no task.
const MIN_WATCHED_BYTES: u64 = 16 << 20;
const TICK: Duration = Duration::from_secs(1);
/// The pause between two samples, and the time without a write after which a keyspace is at rest.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);
/// Obsolete data may take 1/5 of a keyspace, or two memtables if that is more.
const MAX_OBSOLETE_DIVISOR: u64 = 5;
const MAX_OBSOLETE_MEMTABLES: u64 = 2;
/// On a full disk it may take 1/16.
const FULL_DISK_OBSOLETE_DIVISOR: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct Reclamation {
    is_watched: Cell<bool>,
    is_join_due: Cell<bool>,
    /// Set until no table with a lower id is left, and no job of the reclamation.
    rewrite_below: Cell<Option<TableId>>,
    /// Ends the pause of the task.
    wake: Signal,
}

impl Reclamation {
    pub fn is_due(&self) -> bool {
        self.rewrite_below.get().is_some()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Writing,
    AtRest,
    DiskFull,
}

/// What a sample depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sampled {
    condition: Condition,
    changes: u64,
    disk_bytes: u64,
}

impl<E: Env> KeyspaceTree<E> {
    /// Starts the task if the keyspace has become large enough.
    pub(super) fn watch_hidden_bytes(self: &Rc<Self>) {
        let is_watched = &self.compactor.reclamation.is_watched;
        if !is_watched.get() && self.needs_watch() {
            is_watched.set(true);
            self.on_task_start();
            self.env.spawn(TaskClass::Background, self.clone().run_watch());
        }
    }

    /// See [`crate::Keyspace::reclaim_space`].
    pub async fn reclaim_space(&self) -> Result<()> {
        let _manual = self.compactor.start_manual();
        let reclamation = &self.compactor.reclamation;
        let failures = self.compaction_health().failures();
        match self.flush().await {
            // The SSTables may still hide enough to make room.
            Err(error) if error.is_disk_full() => {}
            flushed => flushed?,
        }
        self.start_reclamation();
        self.compactor.blobs_mut().rewrite_files(self.versions.blobs().list_files());
        loop {
            let epoch = self.progress.epoch();
            self.check_readable()?;
            if let Some(error) = self.compaction_health().error_since(failures) {
                return Err(error);
            }
            if !reclamation.is_due() && !self.has_blob_work() {
                return self.unreadable_tables().error().map_or(Ok(()), Err);
            }
            self.compactor.wake_task();
            self.progress.wait_changed(epoch).await;
        }
    }

    fn start_reclamation(&self) {
        self.compactor.reclamation.is_join_due.set(!self.compactor.policy().is_fifo());
        self.compactor.reclamation.rewrite_below.set(Some(self.versions.new_table_id()));
    }

    pub fn stop_watch(&self) {
        self.compactor.reclamation.wake.notify();
    }

    fn needs_watch(&self) -> bool {
        !self.closing.get()
            && self.versions.disk_bytes() >= MIN_WATCHED_BYTES
            && !self.compactor.policy().is_fifo()
    }

    async fn run_watch(self: Rc<Self>) {
        let reclamation = &self.compactor.reclamation;
        let (mut changes, mut changed_at) = (0, self.env.now());
        let mut sampled = None;
        let mut sampled_at: Nanos = self.env.now();
        let mut next_expiry = None;
        while self.needs_watch() {
            let epoch = reclamation.wake.epoch();
            let now = self.env.now();
            let latest = self.memtables.borrow().count_changes();
            if latest != changes {
                (changes, changed_at) = (latest, now);
            }
            let condition = if self.is_disk_full() || self.wal.is_disk_full() {
                Condition::DiskFull
            } else if now.since(changed_at) >= SAMPLE_INTERVAL {
                Condition::AtRest
            } else {
                Condition::Writing
            };
            let state = Sampled { condition, changes, disk_bytes: self.versions.disk_bytes() };
            let can_sample = match condition {
                Condition::Writing => now.since(sampled_at) >= SAMPLE_INTERVAL,
                Condition::AtRest => !self.compactor.is_running(),
                Condition::DiskFull => true,
            };
            let has_aged = now.since(sampled_at) >= SAMPLE_INTERVAL
                && next_expiry.is_some_and(|at| at <= self.engine.purge_time());
            if can_sample && (sampled != Some(state) || has_aged) && !reclamation.is_due() {
                (sampled, sampled_at) = (Some(state), now);
                next_expiry = self.reclaim_if_worthwhile(condition).await;
            }
            reclamation.wake.wait_changed_within(&self.env, epoch, TICK).await;
        }
        reclamation.is_watched.set(false);
        self.on_task_end();
    }

    /// Returns when the next entry of the sample expires.
    async fn reclaim_if_worthwhile(&self, condition: Condition) -> Option<Millis> {
        let disk_bytes = self.versions.disk_bytes();
        let memtables = self.options().memtable_bytes as u64 * MAX_OBSOLETE_MEMTABLES;
        let allowed = match condition {
            Condition::DiskFull => disk_bytes / FULL_DISK_OBSOLETE_DIVISOR,
            Condition::Writing | Condition::AtRest => {
                memtables.max(disk_bytes / MAX_OBSOLETE_DIVISOR)
            }
        };
        if disk_bytes <= allowed {
            return None;
        }
        let newer_bytes = self.count_newer_bytes();
        // The scrub reports damage.
        let (hidden, next_expiry) = self.estimate_hidden_bytes().await.ok()?;
        let (hidden, blob_garbage) = match condition {
            // The policy has chosen how much overwrites may hide, and collects blobs in time.
            Condition::Writing => (hidden.saturating_sub(newer_bytes), 0),
            Condition::AtRest | Condition::DiskFull => {
                (hidden, self.versions.blobs().garbage_bytes())
            }
        };
        if hidden + blob_garbage <= allowed {
            return next_expiry;
        }
        if hidden > allowed / 2 {
            // Without space for a flush, the SSTables may still hide enough to make some.
            if self.memtables.borrow().immutable_count() < self.options().max_immutable_memtables {
                let _ = self.flush().await;
            }
            self.start_reclamation();
        }
        self.compactor.blobs_mut().collect_thoroughly();
        self.compactor.wake_task();
        next_expiry
    }

    /// Bytes of the memtables and of all runs but the oldest.
    fn count_newer_bytes(&self) -> u64 {
        let shape = self.versions.with(Shape::of);
        let runs = shape.levels.iter().flatten().rev().skip(1);
        runs.map(|run| run.bytes()).sum::<u64>() + self.memtables.borrow().bytes() as u64
    }

    /// The next job of a due reclamation. It waits for the `suspended` ones, unless they lack space.
    pub(super) fn pick_reclamation_job(
        &self,
        policy: &Rc<CompactionPolicy>,
        suspended: &mut Vec<CompactionJob<E>>,
        unreadable: &BTreeSet<TableId>,
    ) -> Option<CompactionJob<E>> {
        let Reclamation { is_join_due, rewrite_below, .. } = &self.compactor.reclamation;
        let bound = rewrite_below.get()?;
        if self.compaction_health().is_disk_full() {
            suspended.retain(|job| job.purpose != JobPurpose::Policy);
        }
        if !suspended.is_empty() {
            return None;
        }
        let pick_join =
            || self.pick_with(|shape, _, it| pick_whole_tree(shape, it), None, unreadable);
        let join = (is_join_due.get() && !policy.is_fifo()).then(pick_join).flatten();
        is_join_due.set(join.as_ref().is_some_and(|pick| pick.action == Action::Move));
        let pick = join.or_else(|| pick_older(&self.versions.with(Shape::of), bound, unreadable));
        rewrite_below.set(pick.as_ref().map(|_| bound));
        let job = CompactionJob::new(pick?, &self.versions, policy.clone())?;
        Some(job.with_purpose(JobPurpose::Reclamation))
    }
}

/// Rewrites in place consecutive tables with ids below `bound`, of the oldest run first.
fn pick_older(
    shape: &Shape,
    bound: TableId,
    unreadable: &BTreeSet<TableId>,
) -> Option<CompactionPick> {
    let is_due = |id: &TableId| *id < bound && !unreadable.contains(id);
    iter_oldest_first(shape).find_map(|(level, _, run)| {
        let ids = run.tables.iter().map(|table| table.id);
        let due: Vec<_> = ids.skip_while(|id| !is_due(id)).take_while(is_due).collect();
        (!due.is_empty()).then(|| pick_in_place(Action::Compact, level, run, due))
    })
}
