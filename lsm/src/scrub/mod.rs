//! Scrubbing: finds damaged SSTables before reads do, and puts lost keys into quarantine.
//!
//! The scrub task of each keyspace reads every block of every live SSTable at a paced rate. It also
//! reads a table from start to end as soon as a read or compaction reports damage in it. A pass
//! ends with the blobs that compactions have carried to newer tables meanwhile ([`blob_sweep`]).
//!
//! - A block that is damaged in two reads in a row goes into quarantine
//!   ([`crate::version::quarantine`]): reads of its keys fail and compactions skip it; the other
//!   blocks stay readable.
//! - If footer, index or filter are damaged, compaction rewrites the table while memory, or the
//!   other copy of an index block, still has what it needs. An index block without any intact copy
//!   goes into quarantine like a data block.
//! - A block that the disk fails to read is only reported, since the failure may pass while a
//!   quarantine stays. It is quarantined if a compaction needs it for longer than
//!   [`crate::Options::unreadable_timeout`] ([`crate::unreadable`]).
//!
//! The operator gets one line per incident. The task also loads the summaries of SSTables, and a pass
//! builds those that are missing.

mod blob_sweep;
mod quarantine;
mod table;

pub(crate) use table::{BlockRef, TableScrub};

use crate::engine::{Alerts, EngineInner, KeyspaceTree};
use crate::env::{Env, Nanos};
use crate::signal::Signal;
use crate::table::Table;
use crate::unreadable::UnreadableTables;
use crate::version::{TABLES_PER_YIELD, parse_table_id};
use crate::{Error, Result, TableId};
use blob_sweep::BlobSweep;
use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// Incidents stored until the next [`Scrubber::take_incidents`]; later ones only count in the
/// statistics.
const MAX_INCIDENTS: usize = 64;

/// State of a keyspace's scrub task, as the rest of the engine sees it.
#[derive(Debug, Default)]
pub(crate) struct Scrubber {
    /// Files in which damage was reported, until their scrub starts.
    damaged_files: RefCell<Vec<PathBuf>>,
    is_scrubbing_damage: Cell<bool>,
    needs_summary_load: Cell<bool>,
    incidents: RefCell<Vec<String>>,
    alerts: Rc<Alerts>,
    pub wake: Signal,
    pub unreadable: UnreadableTables,
}

impl Scrubber {
    pub fn new(alerts: &Rc<Alerts>) -> Self {
        Scrubber { alerts: alerts.clone(), ..Scrubber::default() }
    }

    pub fn wake_task(&self) {
        self.wake.notify();
    }

    pub fn request_summary_load(&self) {
        self.needs_summary_load.set(true);
        self.wake.notify();
    }

    /// Schedules a scrub of the file if `error` is corruption.
    pub fn report_damage(&self, error: &Error) {
        if let Error::Corruption { path, .. } = error {
            self.report_damage_in(path, error);
        }
    }

    /// Schedules a scrub of an SSTable if `error`, of the table or one of its blobs, is corruption.
    pub fn report_damage_in(&self, table: &Path, error: &Error) {
        if matches!(error, Error::Corruption { .. }) {
            self.schedule_file(table);
        }
    }

    fn schedule_file(&self, table: &Path) {
        let mut files = self.damaged_files.borrow_mut();
        if files.iter().all(|path| path != table) {
            files.push(table.to_owned());
            self.wake.notify();
        }
    }

    fn take_damaged_file(&self) -> Option<PathBuf> {
        self.damaged_files.borrow_mut().pop()
    }

    fn has_reported_damage(&self) -> bool {
        self.is_scrubbing_damage.get() || !self.damaged_files.borrow().is_empty()
    }

    /// Adds a line for the operator.
    pub fn add_incident(&self, line: String) {
        let mut incidents = self.incidents.borrow_mut();
        if incidents.len() < MAX_INCIDENTS {
            incidents.push(line);
            self.alerts.incidents.raise();
        }
    }

    /// The incidents since the last call.
    pub fn take_incidents(&self) -> Vec<String> {
        std::mem::take(&mut *self.incidents.borrow_mut())
    }
}

/// Schedule that the scrub tasks of all keyspaces follow.
#[derive(Debug)]
pub(crate) struct ScrubSchedule {
    /// Bytes per second, all keyspaces together; zero turns scrubbing off.
    rate: Cell<u64>,
    /// Passes requested by the operator so far.
    requested_passes: Cell<u64>,
    /// When the reads of all keyspaces so far are within the rate.
    paid_at: Cell<Nanos>,
}

impl ScrubSchedule {
    pub fn new(rate: u64) -> Self {
        ScrubSchedule {
            rate: Cell::new(rate),
            requested_passes: Cell::new(0),
            paid_at: Cell::default(),
        }
    }

    fn rate(&self) -> u64 {
        self.rate.get()
    }

    fn set_rate(&self, bytes_per_second: u64) {
        self.rate.set(bytes_per_second);
        self.paid_at.take();
    }

    /// Returns the pause that follows a read. The keyspaces with something to read take turns.
    fn charge_read(&self, bytes: u64, now: Nanos) -> Duration {
        let cost = Duration::from_secs_f64(bytes as f64 / self.rate().max(1) as f64);
        self.paid_at.set(self.paid_at.get().max(now).after(cost));
        self.paid_at.get().since(now)
    }

    fn request_pass(&self) {
        self.requested_passes.set(self.requested_passes.get() + 1);
    }

    pub fn requested_passes(&self) -> u64 {
        self.requested_passes.get()
    }
}

impl<E: Env> EngineInner<E> {
    /// Bytes per second, all keyspaces together.
    fn scrub_rate(&self) -> u64 {
        self.scrub.rate()
    }

    /// See [`crate::Engine::set_scrub_rate`].
    pub fn set_scrub_rate(&self, bytes_per_second: u64) {
        self.scrub.set_rate(bytes_per_second);
        self.all_trees().iter().for_each(|tree| tree.scrubber.wake_task());
    }

    /// See [`crate::Engine::quarantine_damage`].
    pub async fn quarantine_damage(&self, error: Error) -> Result<()> {
        if !matches!(error, Error::Corruption { .. }) {
            return Err(error);
        }
        for tree in self.all_trees() {
            let health = tree.compaction_health();
            let failures = health.failures();
            tree.scrubber.report_damage(&error);
            while tree.scrubber.has_reported_damage() && !tree.closing.get() {
                tree.progress.wait_changed(tree.progress.epoch()).await;
                // A compaction may meet the same damage; other errors block the manifest.
                match health.error_since(failures) {
                    None | Some(Error::Corruption { .. }) => {}
                    Some(failure) => return Err(failure),
                }
            }
        }
        Ok(())
    }

    /// See [`crate::Engine::scrub_now`].
    pub fn scrub_now(&self) -> u64 {
        if self.scrub_rate() == 0 {
            return 0;
        }
        self.scrub.request_pass();
        let trees = self.all_trees();
        trees.iter().for_each(|tree| tree.scrubber.wake_task());
        trees.len() as u64
    }
}

/// Progress of a pass over all SSTables of a keyspace.
struct Pass<E: Env> {
    /// Tables left, with the size of their data; the last one is next.
    tables: Vec<(TableId, u64)>,
    /// Size of the tables left, including any that were compacted away since the pass began.
    bytes_left: u64,
    current: Option<TableScrub<E>>,
    sweep: BlobSweep<E>,
    /// All of `tables` are done, and `current` comes from `sweep`.
    is_sweeping: bool,
}

impl<E: Env> Pass<E> {
    /// Advances by one table or key range, which may have nothing to read; false at the end.
    fn select_next_table(&mut self, tree: &KeyspaceTree<E>) -> bool {
        if let Some((id, bytes)) = self.tables.pop() {
            // `None` if the table was compacted away since the pass began.
            self.current = tree.versions.find(id).map(|(_, live)| TableScrub::new(live));
            self.sweep.skip_table(id);
            tree.stats.update(|stats| stats.scrub_remaining_bytes = self.bytes_left);
            self.bytes_left -= bytes;
            return true;
        }
        self.is_sweeping = true;
        self.current = self.sweep.take_part().map(TableScrub::new);
        let has_blobs = tree.versions.blobs().total_bytes() > 0;
        self.current.is_some()
            || (has_blobs && self.sweep.enter_next_range(&tree.versions.current()))
    }
}

/// Scrubs a keyspace until the engine closes. `passes_seen` is
/// [`ScrubSchedule::requested_passes`] when the keyspace was opened, so that a pass requested
/// before the task first runs is not missed.
pub(crate) async fn run_scrubs<E: Env>(tree: Rc<KeyspaceTree<E>>, mut passes_seen: u64) {
    let mut pass = None;
    let mut due = tree.env.now().after(tree.options().scrub_pause);
    let schedule = &tree.engine.scrub;
    let scrubber = &tree.scrubber;
    while !tree.closing.get() {
        let epoch = scrubber.wake.epoch();
        if passes_seen != schedule.requested_passes() {
            passes_seen = schedule.requested_passes();
            pass = None;
            due = tree.env.now();
        }
        let now = tree.env.now();
        let retry_at = tree.unreadable_tables().next_attempt();
        if let Some(path) = scrubber.take_damaged_file() {
            scrubber.is_scrubbing_damage.set(true);
            // A scrub fails only if the engine closes, which ends this loop.
            let _ = tree.scrub_file(&path).await;
            scrubber.is_scrubbing_damage.set(false);
            tree.progress.notify();
        } else if retry_at.is_some_and(|at| at <= now) {
            tree.retry_unreadable_table().await;
        } else if scrubber.needs_summary_load.take() {
            tree.load_all_summaries().await;
        } else if schedule.rate() > 0 && due <= now {
            let pause = tree.scrub_step(&mut pass).await;
            due = tree.env.now().after(pause);
        } else {
            let step_at = (schedule.rate() > 0).then_some(due);
            match [step_at, retry_at].into_iter().flatten().min() {
                None => scrubber.wake.wait_changed(epoch).await,
                Some(at) => {
                    scrubber.wake.wait_changed_within(&tree.env, epoch, at.since(now)).await;
                }
            }
        }
    }
    tree.on_task_end();
}

impl<E: Env> KeyspaceTree<E> {
    /// Scrubs one file from start to end, if it is live.
    async fn scrub_file(&self, path: &Path) -> Result<()> {
        let Some((_, live)) = parse_table_id(path).and_then(|id| self.versions.find(id)) else {
            return Ok(());
        };
        let mut scrub = TableScrub::new(live);
        self.scrub_blocks(&mut scrub).await;
        self.report_unreadable_blocks(&scrub);
        self.quarantine_damaged_blocks(scrub).await
    }

    /// Runs the next read of the current pass, or the first of a new one. Returns the pause until
    /// the next step.
    async fn scrub_step(&self, pass: &mut Option<Pass<E>>) -> Duration {
        let progress = match pass {
            Some(progress) => progress,
            None => pass.insert(self.start_pass().await),
        };
        let is_new_table = progress.current.is_none();
        if is_new_table && !progress.select_next_table(self) {
            *pass = None;
            self.stats.update(|stats| {
                stats.scrub_passes += 1;
                stats.scrub_remaining_bytes = 0;
            });
            return self.options().scrub_pause;
        }
        let Some(scrub) = &mut progress.current else {
            self.env.coop().await;
            return Duration::ZERO;
        };
        if is_new_table && !progress.is_sweeping {
            scrub.summaries = RefCell::new(self.restore_summaries(scrub.live.file()).await);
        }
        let Some(read) = self.scrub_next_blocks(scrub).await else {
            if let Some(scrub) = progress.current.take() {
                if let Some(summaries) = scrub.take_summaries() {
                    self.finish_summaries(summaries, scrub.live.file()).await;
                }
                if !progress.is_sweeping {
                    self.stats.update(|stats| stats.scrub_tables += 1);
                    self.check_metadata(&scrub).await;
                }
                self.report_unreadable_blocks(&scrub);
                let _ = self.quarantine_damaged_blocks(scrub).await;
            }
            return Duration::ZERO;
        };
        self.stats.update(|stats| {
            stats.scrub_bytes += read;
            stats.scrub_remaining_bytes = stats.scrub_remaining_bytes.saturating_sub(read);
        });
        self.engine.scrub.charge_read(read, self.env.now())
    }

    /// Lists the tables, the oldest last.
    async fn start_pass(&self) -> Pass<E> {
        let version = self.versions.current();
        let mut tables = Vec::new();
        for (n, (_, live)) in version.tables().enumerate() {
            if n % TABLES_PER_YIELD == TABLES_PER_YIELD - 1 {
                self.env.coop().await;
            }
            tables.push((live.id, live.info().data_bytes + live.blobs().bytes()));
        }
        tables.sort_unstable_by_key(|(id, _)| std::cmp::Reverse(*id));
        let bytes_left = tables.iter().map(|(_, bytes)| bytes).sum();
        let sweep = BlobSweep::new(self.wal.last_seq());
        Pass { tables, bytes_left, current: None, sweep, is_sweeping: false }
    }

    /// Reads footer, index and filter from disk. If that fails twice in a row, requests a rewrite
    /// of the table.
    async fn check_metadata(&self, scrub: &TableScrub<E>) {
        let table = scrub.live.file();
        // If the disk returns nothing of the file, the whole device may be gone for a while.
        let is_file_unreadable = !scrub.unreadable.is_empty() && !scrub.has_read_data;
        for is_second_read in [false, true] {
            let error = match Table::open(&self.env, table.path(), table.info().uid).await {
                Err(error @ (Error::Corruption { .. } | Error::UnknownVersion { .. })) => error,
                Err(error @ Error::Io { op: "read", .. }) if !is_file_unreadable => error,
                // Other errors, such as too many open files, say nothing about this file.
                Err(_) => return,
                Ok(_) => return table.retry_bad_filters(),
            };
            if is_second_read && self.compactor.try_request_rewrite(scrub.live.id) {
                self.scrubber.add_incident(format!(
                    "{error}; the table is rewritten with a new index and filter; check the disk"
                ));
                self.compactor.wake_task();
            }
        }
    }

    fn report_unreadable_blocks(&self, scrub: &TableScrub<E>) {
        if let Some(error) = &scrub.error {
            let blocks = scrub.unreadable.len();
            self.scrubber.add_incident(format!(
                "{error}; {blocks} blocks of the table are unreadable; reads are retried; check \
                 the disk"
            ));
            self.stats.update(|stats| stats.unreadable_blocks += blocks as u64);
        }
    }
}
