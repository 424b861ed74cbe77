//! Compaction: rewrites SSTables in the background until the tree satisfies its policy.
//!
//! The [`policy`] describes the target tree: capacities and numbers of sorted runs per level, or
//! FIFO. The [`picker`] compares it with the [`shape`] of the current version and picks the most
//! urgent job; it is a pure function. A [`job::CompactionJob`] then runs in steps ([`step`]), each
//! of which writes at most one SSTable.
//!
//! Each step commits a complete version: it adds the output, and the inputs lose the keys that the
//! output holds. Hence a job needs free space for one SSTable only, and it can be suspended for a
//! more urgent one, discarded when the policy changes, or interrupted by a crash. The picker
//! continues from the tree it finds. One job runs at a time; [`crate::pacing`] slows it down while
//! commits and disk reads are slow. While writers are ahead, the [`backlog`] decides the order.
//! A bounded policy, and the [`reclamation`] of deleted data under any policy, [`join`] several levels.
//!
//! Invariant: for each key, data stays ordered by age across levels and runs.

#[cfg(test)]
mod amplification_tests;
mod backlog;
mod blobs;
mod compactor;
mod expired;
mod fifo;
mod job;
mod join;
mod picker;
#[cfg(test)]
mod picker_tests;
mod policy;
mod policy_text;
mod reclamation;
mod shape;
#[cfg(test)]
mod shape_tests;
mod step;
mod tombstones;

pub(crate) use compactor::{Compactor, PolicySource};
pub use policy::{CompactionPolicy, FifoPolicy, LastLevel, LevelShape, TreePolicy};
pub(crate) use shape::{RunShape, Shape, ShapeChunk, TableShape};
pub(crate) use tombstones::TombstoneShare;

use crate::engine::KeyspaceTree;
use crate::env::Env;
use crate::version::set::Change;
use crate::{Error, Millis, Result, TableId};
use backlog::Load;
use job::{CompactionJob, JobInput, JobProgress, JobPurpose};
use join::Allowance;
use picker::{Action, CompactionPick, PickContext, pick_job};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// Shortest wait between two checks for expired SSTables.
const MIN_EXPIRY_WAIT: Duration = Duration::from_secs(1);
/// Longest wait between two checks for expired SSTables: the wall clock may be set forward.
const MAX_EXPIRY_WAIT: Duration = Duration::from_secs(60);

/// Time at which the task checked for a job.
#[derive(Debug, Clone, Copy)]
struct CheckTime {
    /// Decides which entries have expired.
    now: Millis,
    /// Wall clock, microseconds since the Unix epoch.
    wall_micros: u64,
}

/// Compacts a keyspace until the engine closes.
pub(crate) async fn run_compactions<E: Env>(tree: Rc<KeyspaceTree<E>>) {
    let mut suspended: Vec<CompactionJob<E>> = Vec::new();
    let wake = &tree.compactor.wake;
    while !tree.closing.get() {
        let epoch = wake.epoch();
        tree.check_disk_fill();
        tree.watch_hidden_bytes();
        tree.plan_blob_round().await;
        let checked_at = tree.read_clocks();
        let Some(mut job) = tree.choose_job(&mut suspended) else {
            tree.compactor.set_running(false);
            tree.compactor.blobs_mut().on_idle();
            if tree.compactor.progress.take().bytes_left > 0 {
                // A suspended job was discarded.
                tree.on_tree_change();
            }
            // The job that failed is gone, or only a manifest change had failed and its retry
            // succeeded.
            tree.compaction_health().record_success();
            tree.progress.notify();
            tree.wait_for_job(epoch, checked_at).await;
            continue;
        };
        tree.compactor.set_running(true);
        let is_reclamation = job.purpose == JobPurpose::Reclamation && job.action == Action::Move;
        match tree.run_step(&mut job).await {
            Ok(true) => tree.finish_job(&job),
            Ok(false) => suspended.push(job),
            Err(Error::Closed) => break,
            Err(error) => {
                let is_excluded = tree.try_exclude_unreadable_table(&error);
                if error.is_disk_full() {
                    tree.compactor.set_job_without_space(Some(job.purpose));
                }
                // A failed relocation is not suspended: its round picks the table again after other
                // jobs.
                if job.purpose != JobPurpose::Relocation {
                    suspended.push(job);
                }
                tree.record_failure(tree.compaction_health(), error);
                if !is_excluded {
                    let pause = tree.options().full_probe_interval;
                    wake.wait_changed_within(&tree.env, epoch, pause).await;
                }
                continue;
            }
        }
        tree.compaction_health().record_success();
        if !tree.has_room_for_runs(1) {
            // The next flush may be late only because writers were delayed.
            tree.compactor.extend_burst(tree.env.now(), tree.options().memtable_bytes);
        }
        tree.compactor.progress.set(JobProgress::of(&suspended));
        // Writers have not caused the runs that a reclamation brings to the last level.
        if is_reclamation {
            tree.on_policy_change()
        } else {
            tree.on_tree_change()
        }
        tree.progress.notify();
    }
    tree.compactor.set_running(false);
    tree.on_task_end();
}

impl<E: Env> KeyspaceTree<E> {
    /// Waits until the tree satisfies its policy.
    pub async fn compact(&self) -> Result<()> {
        let _manual = self.compactor.start_manual();
        let failures = self.compaction_health().failures();
        loop {
            let epoch = self.progress.epoch();
            self.check_readable()?;
            if !self.compactor.is_running()
                && !self.has_blob_work()
                && !self.compactor.reclamation.is_due()
                && self.pick_job(&self.unreadable_ids()).is_none()
            {
                // Fails if the only jobs left need an unreadable SSTable.
                let is_blocked = self.pick_job(&BTreeSet::new()).is_some();
                let error = self.unreadable_tables().error().filter(|_| is_blocked);
                return error.map_or(Ok(()), Err);
            }
            if let Some(error) = self.compaction_health().error_since(failures) {
                return Err(error);
            }
            self.compactor.wake_task();
            self.progress.wait_changed(epoch).await;
        }
    }

    /// Makes a policy durable. The next step follows it.
    pub async fn set_policy(&self, policy: CompactionPolicy) -> Result<()> {
        self.check_readable()?;
        policy.validate().map_err(Error::Policy)?;
        self.store_policy(policy.clone()).await?;
        self.compactor.set_policy(policy);
        self.on_policy_change();
        self.compactor.wake_task();
        self.flusher.wake_task();
        Ok(())
    }

    async fn store_policy(&self, policy: CompactionPolicy) -> Result<()> {
        self.compactor.policy_source.set(PolicySource::Manifest);
        self.install_change(Change { policy: Some(policy), ..Change::default() }).await
    }

    /// See [`crate::Keyspace::propose_policy`].
    pub fn propose_policy(&self, policy: CompactionPolicy) {
        let is_empty = self.versions.with(|version| version.runs().next().is_none())
            && self.memtables.borrow().oldest_entry(false).is_none();
        if is_empty && self.compactor.policy_source.get() == PolicySource::Options {
            self.compactor.policy_source.set(PolicySource::Proposal);
            self.compactor.set_policy(policy);
            self.on_policy_change();
        }
    }

    pub async fn store_proposed_policy(&self) -> Result<()> {
        if self.compactor.policy_source.get() != PolicySource::Proposal {
            return Ok(());
        }
        self.check_readable()?;
        self.store_policy((*self.compactor.policy()).clone()).await
    }

    /// Waits until a job may have become due since `checked_at`.
    async fn wait_for_job(&self, epoch: u64, checked_at: CheckTime) {
        let wake = &self.compactor.wake;
        let burst = self.compactor.burst_left(self.env.now());
        match burst.into_iter().chain(self.compute_expiry_wait(checked_at)).min() {
            Some(pause) => wake.wait_changed_within(&self.env, epoch, pause).await,
            None => wake.wait_changed(epoch).await,
        }
    }

    /// Time until the first event after `checked_at`: an SSTable exceeds its time to live, or half
    /// or all of its entries expire.
    fn compute_expiry_wait(&self, checked_at: CheckTime) -> Option<Duration> {
        let time = self.read_clocks();
        let shape = self.versions.with(Shape::of);
        let expiry = shape.find_next_expiry(checked_at.now);
        let expiry = expiry.map(|at| Duration::from_millis(at.0.saturating_sub(time.now.0)));
        let ttl_left = self.compactor.policy().ttl().and_then(|ttl| {
            let checked_through =
                checked_at.wall_micros.saturating_sub(fifo::compute_drop_time(0, ttl));
            let drop_at =
                fifo::compute_drop_time(shape.find_next_newest_entry(checked_through)?, ttl);
            Some(Duration::from_micros(drop_at.saturating_sub(time.wall_micros)))
        });
        let shortest = expiry.into_iter().chain(ttl_left).min()?;
        Some(shortest.clamp(MIN_EXPIRY_WAIT, MAX_EXPIRY_WAIT))
    }

    pub fn allowance(&self) -> Allowance {
        Allowance {
            is_disk_half_empty: self.compactor.is_disk_half_empty.get(),
            memtable_bytes: self.options().memtable_bytes as u64,
        }
    }

    /// Writers have not caused the debt of a lower bound.
    fn check_disk_fill(&self) {
        let is_half_empty = self.env.is_disk_half_empty(self.dir());
        if self.compactor.is_disk_half_empty.replace(is_half_empty) != is_half_empty {
            self.on_policy_change();
        }
    }

    fn read_clocks(&self) -> CheckTime {
        CheckTime { now: self.engine.purge_time(), wall_micros: self.engine.purge_micros() }
    }

    /// Runs in level 0 that start a compaction outside a burst.
    fn choose_level0_trigger(&self, policy: &CompactionPolicy) -> u32 {
        let level0_runs = policy.tree().map_or(1, |tree| tree.level0_runs);
        let has_many_tombstones =
            level0_runs > 1 && self.versions.with(TombstoneShare::of).is_worth_compacting();
        if has_many_tombstones { 1 } else { level0_runs }
    }

    /// Whether a burst is going on, and the policy leaves room for it below the write delay.
    fn can_postpone_jobs(&self, policy: &CompactionPolicy) -> bool {
        let slowdown = self.options().l0_slowdown;
        self.compactor.burst_left(self.env.now()).is_some()
            && policy.tree().is_some_and(|tree| tree.level0_runs as usize + 1 < slowdown)
    }

    pub fn pick_job(&self, unreadable: &BTreeSet<TableId>) -> Option<CompactionPick> {
        self.pick_job_above(None, unreadable)
    }

    fn pick_job_above(
        &self,
        suspended_level: Option<usize>,
        unreadable: &BTreeSet<TableId>,
    ) -> Option<CompactionPick> {
        self.pick_with(pick_job, suspended_level, unreadable)
    }

    fn pick_with(
        &self,
        pick: impl Fn(&Shape, &CompactionPolicy, &PickContext<'_>) -> Option<CompactionPick>,
        suspended_level: Option<usize>,
        unreadable: &BTreeSet<TableId>,
    ) -> Option<CompactionPick> {
        let mut shape = self.versions.with(Shape::of);
        // An ingestion may overtake a flush. Its run must not take in older runs, which would put
        // their entries above those of the flush.
        if let Some(pending) = self.flusher.pending_table.get() {
            shape.levels[0].retain(|run| run.number < pending.0);
        }
        let positions = self.compactor.positions();
        let policy = self.compactor.policy();
        let context = PickContext {
            positions: &positions,
            allowance: self.allowance(),
            level0_trigger: Some(self.choose_level0_trigger(&policy)),
            load: Some(Load {
                level0_runs: self.level0_backlog(),
                is_burst: self.can_postpone_jobs(&policy),
                suspended_level,
            }),
            unreadable,
            wall_micros: self.engine.purge_micros(),
            now: self.engine.purge_time(),
        };
        pick(&shape, &policy, &context)
    }

    /// The job for the next step: the one suspended last, unless a new one is more urgent.
    fn choose_job(&self, suspended: &mut Vec<CompactionJob<E>>) -> Option<CompactionJob<E>> {
        let version = self.versions.current();
        let policy = self.compactor.policy();
        let unreadable = self.unreadable_ids();
        if version.levels[0].len() >= self.level0_backlog() {
            // A backlog has a shorter way out of level 0.
            suspended.retain(|job| !job.is_holding_up_level0());
        }
        suspended.retain(|job| {
            let is_valid =
                job.is_current(&version, &policy) && job.can_read(&self.versions, &unreadable);
            if job.purpose == JobPurpose::Rewrite && !is_valid {
                // The rest of the table still needs its rewrite.
                let mut tables = self.compactor.tables_to_rewrite_mut();
                tables.extend(job.inputs.iter().flat_map(JobInput::tables).map(|live| live.id));
            }
            is_valid
        });
        if let Some(job) = self.pick_rewrite_job(&policy, suspended, &unreadable) {
            return Some(job);
        }
        if let Some(job) = self.pick_reclamation_job(&policy, suspended, &unreadable) {
            return Some(job);
        }
        let suspended_level = suspended.iter().map(|job| job.level).min();
        // Dropping SSTables writes only an edit. It goes first on a full disk, because it frees
        // space, and under FIFO, where data must not outlive its time because a compaction takes
        // long.
        let drops_first = self.compaction_health().is_disk_full() || policy.is_fifo();
        // Any other pick could be a suspended job again.
        let pick = self.pick_job_above(suspended_level, &unreadable).filter(|pick| {
            suspended_level.is_none_or(|level| pick.level < level && !policy.is_fifo())
                || (drops_first && pick.action == Action::Drop)
        });
        let is_idle = suspended.is_empty() && pick.is_none();
        let can_wait = pick.as_ref().is_none_or(|pick| pick.action == Action::Compact);
        if (is_idle || (can_wait && self.is_relocation_first(suspended)))
            && let Some(job) = self.pick_blob_job()
        {
            return Some(job);
        }
        pick.and_then(|pick| CompactionJob::new(pick, &self.versions, policy))
            .or_else(|| suspended.pop())
    }

    /// The rewrite of an SSTable whose footer, index or filter is damaged on disk. It goes first
    /// once no job is suspended, because the next start would lose the table.
    fn pick_rewrite_job(
        &self,
        policy: &Rc<CompactionPolicy>,
        suspended: &[CompactionJob<E>],
        unreadable: &BTreeSet<TableId>,
    ) -> Option<CompactionJob<E>> {
        let mut tables = self.compactor.tables_to_rewrite_mut();
        if tables.is_empty() || !suspended.is_empty() {
            return None;
        }
        while let Some(id) = tables.difference(unreadable).next().copied() {
            tables.remove(&id);
            let job =
                CompactionJob::in_place(id, JobPurpose::Rewrite, &self.versions, policy.clone());
            if job.is_some() {
                return job;
            }
        }
        None
    }

    /// Runs one step of a job. Returns whether the job is complete.
    async fn run_step(&self, job: &mut CompactionJob<E>) -> Result<bool> {
        match job.action {
            Action::Compact => self.compact_step(job).await,
            Action::Move => self.move_tables(job).await,
            Action::Drop => self.drop_tables(job).await,
        }
    }

    fn finish_job(&self, job: &CompactionJob<E>) {
        self.compactor.set_job_without_space(None);
        self.compactor.positions_mut()[job.level] = job.position.clone();
        self.request_displaced_summaries();
        if job.action == Action::Compact {
            self.stats.update(|stats| stats.compactions += 1);
        }
        if job.purpose == JobPurpose::Rewrite {
            self.stats.update(|stats| stats.rewritten_tables += 1);
        }
    }

    async fn move_tables(&self, job: &mut CompactionJob<E>) -> Result<bool> {
        let output_run = job.ensure_output_run(|| self.versions.new_table_id().0);
        let (removed, finished) = job.select_next_tables();
        let moved = removed.len() as u64;
        let added = removed.iter().map(|(_, live)| (output_run, live.clone())).collect();
        self.install_change(Change { added, removed, ..Change::default() }).await?;
        self.versions.with(|version| job.advance(version, &finished));
        self.stats.update(|stats| stats.trivial_moves += moved);
        Ok(job.inputs.is_empty())
    }

    async fn drop_tables(&self, job: &mut CompactionJob<E>) -> Result<bool> {
        let (removed, finished) = job.select_next_tables();
        let dropped = removed.len() as u64;
        self.install_change(Change { removed: removed.clone(), ..Change::default() }).await?;
        self.versions.with(|version| job.advance(version, &finished));
        // Cached rows would bring dropped values back, unless all of them have expired.
        let now = self.engine.now();
        if removed.iter().any(|(_, live)| live.expiry.all > now) {
            self.invalidate_rows();
        }
        self.stats.update(|stats| stats.tables_dropped += dropped);
        for (_, live) in &removed {
            live.file().evict_blocks(&self.env, &self.cache).await;
        }
        Ok(job.inputs.is_empty())
    }

    async fn install_change(&self, change: Change<E>) -> Result<()> {
        let retry = async |error| self.wait_manifest_retry(self.compaction_health(), error).await;
        self.versions.apply_change(change, self.wal.last_seq(), retry).await
    }
}
