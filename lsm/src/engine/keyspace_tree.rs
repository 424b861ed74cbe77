//! One keyspace: its LSM tree, the state of its background tasks, and the pressure on its writers.

use super::{EngineInner, Health, MemtableSet};
use crate::blob::HeadCutter;
use crate::cache::{BlockCache, RowNamespace};
use crate::compaction::{Compactor, PolicySource, Shape};
use crate::env::Env;
use crate::flush::Flusher;
use crate::pacing::{CompactionDebt, DebtTracker, WritePressure};
use crate::scrub::Scrubber;
use crate::signal::Signal;
use crate::stats::{Counters, EngineStats, ProbeCounters};
use crate::unreadable::UnreadableTables;
use crate::version::VersionSet;
use crate::wal::Wal;
use crate::{CompactionPolicy, Error, KeyspaceId, Options, Result, Seq};
use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;

/// The pressure on writers follows the fill of the active memtable in 32 steps.
const PRESSURE_STEPS: usize = 32;

/// Each keyspace runs a flush, a compaction and a scrub task.
const TASKS_PER_KEYSPACE: usize = 3;

/// What a keyspace starts with. After a restart its memtables hold the replayed WAL.
pub(super) struct KeyspaceSetup {
    pub options: Options,
    pub policy: CompactionPolicy,
    pub policy_source: PolicySource,
    pub memtables: MemtableSet,
}

pub(crate) struct KeyspaceTree<E: Env> {
    pub keyspace: KeyspaceId,
    pub engine: Rc<EngineInner<E>>,
    pub env: E,
    pub wal: Wal<E>,
    pub cache: Rc<BlockCache>,
    options: RefCell<Rc<Options>>,
    pub memtables: RefCell<MemtableSet>,
    pub versions: VersionSet<E>,
    /// Identifies this keyspace in the row cache. A new one invalidates all of its rows.
    pub row_namespace: Cell<RowNamespace>,
    /// `None` if SSTables get no summaries.
    pub summarizer: Cell<Option<crate::Summarizer>>,
    pub head_cutter: Cell<Option<HeadCutter>>,
    pub flusher: Flusher,
    pub compactor: Compactor,
    pub scrubber: Rc<Scrubber>,
    pub stats: Rc<Counters>,
    pub probes: ProbeCounters,
    debt: Cell<DebtTracker>,
    /// Notified when a flush or compaction succeeds or fails, and when a task ends.
    pub progress: Signal,
    /// Set when the engine closes or the keyspace is dropped; never cleared.
    pub closing: Cell<bool>,
    /// The background tasks, and the calls of ingestions that write files.
    running_tasks: Cell<usize>,
    /// SSTables that ingestions have begun and not committed.
    pub open_ingestions: Cell<usize>,
    /// Size of the active memtable as last reported to the engine.
    reported_bytes: Cell<usize>,
}

impl<E: Env> KeyspaceTree<E> {
    /// The caller starts the background tasks.
    pub(super) fn new(
        keyspace: KeyspaceId,
        engine: &Rc<EngineInner<E>>,
        setup: KeyspaceSetup,
        versions: VersionSet<E>,
    ) -> Rc<Self> {
        let tree = KeyspaceTree {
            keyspace,
            engine: engine.clone(),
            env: engine.env.clone(),
            wal: engine.wal.clone(),
            cache: engine.cache.clone(),
            options: RefCell::new(Rc::new(setup.options)),
            memtables: RefCell::new(setup.memtables),
            versions,
            summarizer: Cell::new(None),
            head_cutter: Cell::new(None),
            row_namespace: Cell::new(engine.cache.new_row_namespace()),
            flusher: Flusher::default(),
            compactor: Compactor::new(setup.policy, setup.policy_source),
            scrubber: Rc::new(Scrubber::new(&engine.alerts)),
            stats: Rc::default(),
            probes: ProbeCounters::default(),
            debt: Cell::default(),
            progress: Signal::default(),
            closing: Cell::new(false),
            running_tasks: Cell::new(TASKS_PER_KEYSPACE),
            open_ingestions: Cell::new(0),
            reported_bytes: Cell::new(0),
        };
        tree.report_active_bytes();
        Rc::new(tree)
    }

    pub fn dir(&self) -> &Path {
        &self.engine.dir
    }

    pub fn flush_health(&self) -> &Health {
        &self.flusher.health
    }

    pub fn compaction_health(&self) -> &Health {
        &self.compactor.health
    }

    pub fn unreadable_tables(&self) -> &UnreadableTables {
        &self.scrubber.unreadable
    }

    pub fn options(&self) -> Rc<Options> {
        self.options.borrow().clone()
    }

    pub fn set_options(&self, options: Options) {
        *self.options.borrow_mut() = Rc::new(options);
        self.on_memtable_change();
        self.update_pressure();
        self.compactor.wake_task();
    }

    /// Whether the last flush or compaction failed for lack of space.
    pub fn is_disk_full(&self) -> bool {
        self.flush_health().is_disk_full() || self.compaction_health().is_disk_full()
    }

    /// Fails unless the keyspace accepts writes now. A write that `frees_space` is accepted even on
    /// a full disk.
    #[inline]
    pub fn admit_write(&self, frees_space: bool) -> Result<()> {
        if self.closing.get() {
            return Err(Error::Closed);
        }
        if self.is_disk_full() && !frees_space {
            return Err(Error::DiskFull);
        }
        // Bounds memory against callers that do not wait for their commits, which stall much
        // earlier.
        let memtables = self.memtables.borrow();
        let options = self.options.borrow();
        let limit = options.memtable_bytes * 2 + options.max_batch_bytes().min(64 << 20);
        let is_exhausted = memtables.immutable_count() >= options.max_immutable_memtables
            && memtables.active_bytes() > limit;
        if is_exhausted || self.engine.is_memory_exhausted() {
            return Err(Error::Busy { retry_after_ms: 100 });
        }
        Ok(())
    }

    /// Fails if the engine is closed or the keyspace was dropped.
    pub fn check_readable(&self) -> Result<()> {
        match self.closing.get() {
            false => Ok(()),
            true if self.engine.is_closing() => Err(Error::Closed),
            true => {
                Err(Error::Keyspace { id: self.keyspace, what: "was dropped: create it again" })
            }
        }
    }

    /// An operation on all keyspaces succeeds on one that was dropped in the meantime.
    pub fn ignore_if_dropped(&self, outcome: Result<()>) -> Result<()> {
        let is_dropped = self.closing.get() && !self.engine.is_closing();
        if is_dropped { Ok(()) } else { outcome }
    }

    /// Makes a full memtable immutable, within [`Options::max_immutable_memtables`], and updates
    /// the pressure on writers.
    pub fn on_memtable_change(&self) {
        self.flusher.end_idleness();
        let previous_bytes = self.reported_bytes.get();
        self.report_active_bytes();
        let options = self.options();
        if self.reported_bytes.get() >= options.memtable_bytes && !self.engine.has_flush_backlog() {
            self.rotate_memtable_if_room();
        } else if self.engine.is_memory_full() {
            self.engine.rotate_largest_memtable();
        } else if self.memtables.borrow().immutable_count() < options.max_immutable_memtables {
            let step = |bytes: usize| bytes / options.memtable_bytes.div_ceil(PRESSURE_STEPS);
            let bytes = self.reported_bytes.get();
            if bytes == previous_bytes || step(bytes) == step(previous_bytes) {
                return;
            }
        }
        self.update_pressure();
    }

    /// Updates the debt after a flush or compaction changed the version.
    pub fn on_tree_change(&self) {
        self.flusher.end_idleness();
        self.update_debt(DebtTracker::on_tree_change);
    }

    /// Exempts the current debt from backpressure, after a policy change or when the tree opens.
    pub fn on_policy_change(&self) {
        let l0_slowdown = self.options().l0_slowdown;
        self.update_debt(|tracker, debt| tracker.on_policy_change(debt, l0_slowdown));
    }

    fn update_debt(&self, update: impl FnOnce(&mut DebtTracker, &CompactionDebt)) {
        let policy = self.compactor.policy();
        let progress = self.compactor.progress.get();
        let debt = policy.tree().map(|tree| {
            self.versions.with(Shape::of).compute_debt(tree, &progress, self.allowance())
        });
        let mut tracker = self.debt.get();
        update(&mut tracker, &debt.unwrap_or_default());
        self.debt.set(tracker);
        // The pacer also counts inherited debt, because all debt slows reads.
        let l0_slowdown = self.options().l0_slowdown;
        self.wal.pacer().set_debt(self.keyspace, tracker.current(), l0_slowdown);
        self.env.set_compaction_urgency(self.wal.pacer().urgency());
        self.update_pressure();
    }

    /// See [`CompactionDebt::level0_backlog`].
    pub fn level0_backlog(&self) -> usize {
        self.debt.get().current().level0_backlog(self.options().l0_slowdown)
    }

    /// Whether one more run brings level 0 to the number that stalls writers.
    pub fn is_last_level0_run(&self) -> bool {
        let options = self.options();
        let debt = self.debt.get().without_inherited();
        debt.level0_runs + 1 >= debt.level0_slowdown(options.l0_slowdown) + options.l0_delay_runs()
    }

    /// Whether `runs` more runs in level 0 would leave writers at full speed.
    pub fn has_room_for_runs(&self, runs: usize) -> bool {
        self.debt.get().without_inherited().has_room(runs, self.options().l0_slowdown)
    }

    /// Makes the active memtable immutable and requests its flush, unless
    /// [`Options::max_immutable_memtables`] is reached.
    pub fn rotate_memtable_if_room(&self) {
        if self.memtables.borrow().immutable_count() < self.options().max_immutable_memtables {
            self.rotate_memtable();
        }
    }

    pub fn rotate_memtable(&self) {
        self.memtables.borrow_mut().rotate_memtable(self.engine.now_micros());
        self.report_active_bytes();
        self.engine.recount_backlog();
        self.update_pressure();
        self.flusher.wake_task();
    }

    /// Updates the engine's sum of active memtables.
    #[inline(always)]
    pub fn report_active_bytes(&self) {
        let bytes = self.memtables.borrow().active_bytes();
        self.engine.replace_active_bytes(self.reported_bytes.get(), bytes);
        self.reported_bytes.set(bytes);
    }

    /// Invalidates cached rows after the newest version of some key disappeared.
    pub fn invalidate_rows(&self) {
        self.row_namespace.set(self.cache.new_row_namespace());
    }

    pub fn update_pressure(&self) {
        let memtables = self.memtables.borrow();
        let options = self.options();
        let own_fill = memtables.active_bytes() as f64 / options.memtable_bytes as f64;
        let pressure = WritePressure {
            debt: self.debt.get().without_inherited(),
            immutable_memtables: memtables.immutable_count(),
            active_fill: own_fill.max(self.engine.memory_fill()),
            immutable_through: memtables.immutable_through().unwrap_or(Seq(0)),
        };
        self.wal.throttle().update(self.keyspace, &pressure, &options);
    }

    /// Records a failed flush or compaction. If the disk is full, the next attempt gets the space
    /// of the WAL's reserve.
    pub fn record_failure(&self, health: &Health, error: Error) {
        if error.is_disk_full() {
            self.engine.release_wal_reserve();
            self.engine.alerts.disk_full.raise();
        }
        self.stats.update(|stats| stats.background_errors += 1);
        self.scrubber.report_damage(&error);
        health.record_failure(error);
        self.progress.notify();
    }

    /// Leaves the space of the WAL's reserve to a running flush or compaction whose last attempt
    /// found the disk full.
    pub fn extend_reserve_release(&self, health: &Health) {
        if health.is_disk_full() {
            self.wal.extend_release();
        }
    }

    /// Records a failed manifest change and waits before the next attempt; fails if the engine
    /// closes.
    pub async fn wait_manifest_retry(&self, health: &Health, error: Error) -> Result<()> {
        self.record_failure(health, error);
        if self.closing.get() {
            return Err(Error::Closed);
        }
        self.env.sleep(self.options().full_probe_interval).await;
        Ok(())
    }

    /// Signals the background tasks to end.
    pub fn stop(&self) {
        self.closing.set(true);
        self.flusher.wake_task();
        self.compactor.wake_task();
        self.scrubber.wake_task();
        self.stop_watch();
        self.progress.notify();
    }

    pub fn on_task_start(&self) {
        self.running_tasks.set(self.running_tasks.get() + 1);
    }

    pub fn on_task_end(&self) {
        self.running_tasks.set(self.running_tasks.get() - 1);
        self.progress.notify();
    }

    /// Waits until all background tasks ended.
    pub async fn wait_stopped(&self) {
        loop {
            let epoch = self.progress.epoch();
            if self.running_tasks.get() == 0 {
                return;
            }
            self.progress.wait_changed(epoch).await;
        }
    }

    /// Counters and current sizes.
    pub fn stats(&self) -> EngineStats {
        let mut stats = self.counters();
        let memtables = self.memtables.borrow();
        stats.memtable_bytes = memtables.bytes() as u64;
        stats.compaction_debt_bytes = self.debt.get().current().bytes + self.estimate_blob_debt();
        stats.immutable_memtables = memtables.immutable_count() as u64;
        stats.unreadable_tables = self.unreadable_tables().len() as u64;
        self.versions.with(|version| {
            stats.quarantined_ranges = version.quarantine.len() as u64;
            for run in version.runs() {
                stats.block_raw_bytes += run.bytes.raw;
                stats.block_disk_bytes += run.bytes.data;
            }
            for (n, runs) in version.levels.iter().enumerate() {
                stats.level_runs[n] = runs.len() as u64;
                stats.level_tables[n] = runs.iter().map(|run| run.tables().len() as u64).sum();
                stats.level_bytes[n] = runs.iter().map(|run| run.shape.bytes()).sum();
            }
        });
        let last_level = stats.level_bytes.iter().rev().find(|bytes| **bytes > 0);
        stats.last_level_bytes = last_level.copied().unwrap_or(0);
        stats.table_bytes = self.versions.disk_bytes();
        let blobs = self.versions.blobs();
        stats.blob_files = blobs.len() as u64;
        stats.blob_bytes = blobs.total_bytes();
        stats.blob_garbage_bytes = blobs.garbage_bytes();
        stats
    }

    /// Counters without current sizes.
    pub fn counters(&self) -> EngineStats {
        let mut stats = self.stats.snapshot();
        self.probes.write_to(&mut stats);
        stats
    }
}
