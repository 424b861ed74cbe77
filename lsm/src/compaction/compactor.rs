//! State of a keyspace's compaction task, as the rest of the engine sees it.

use super::CompactionPolicy;
use super::blobs::BlobCollector;
use super::job::{JobProgress, JobPurpose};
use super::reclamation::Reclamation;
use crate::engine::Health;
use crate::env::Nanos;
use crate::signal::Signal;
use crate::stats::LEVELS;
use crate::{TableId, TableUid};
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// Flushes at this rate, bytes per second, are a burst. It ends when a memtable takes longer to
/// fill.
const BURST_RATE: f64 = 16.0 * 1024.0 * 1024.0;

/// Where the policy of a keyspace comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PolicySource {
    Options,
    /// See [`crate::Keyspace::propose_policy`].
    Proposal,
    Manifest,
}

pub(crate) struct Compactor {
    policy: RefCell<Rc<CompactionPolicy>>,
    pub(super) policy_source: Cell<PolicySource>,
    pub progress: Cell<JobProgress>,
    pub(super) reclamation: Reclamation,
    /// Levels, policy or options changed: there may be work.
    pub wake: Signal,
    pub health: Health,
    is_running: Cell<bool>,
    /// As of the last pick.
    pub(super) is_disk_half_empty: Cell<bool>,
    /// The key at which the next compaction of each level begins.
    positions: RefCell<[Vec<u8>; LEVELS]>,
    /// Tables whose index, filter or footer is damaged.
    tables_to_rewrite: RefCell<BTreeSet<TableId>>,
    blobs: RefCell<BlobCollector>,
    /// The last job that found the disk full; `None` once any job has finished since.
    job_without_space: Cell<Option<JobPurpose>>,
    burst_until: Cell<Nanos>,
    manual_compactions: Cell<usize>,
}

impl Compactor {
    pub fn new(policy: CompactionPolicy, source: PolicySource) -> Self {
        Compactor {
            policy: RefCell::new(Rc::new(policy)),
            policy_source: Cell::new(source),
            progress: Cell::default(),
            reclamation: Reclamation::default(),
            wake: Signal::default(),
            health: Health::default(),
            is_running: Cell::new(false),
            is_disk_half_empty: Cell::new(false),
            positions: RefCell::new([const { Vec::new() }; LEVELS]),
            tables_to_rewrite: RefCell::default(),
            blobs: RefCell::default(),
            job_without_space: Cell::new(None),
            burst_until: Cell::default(),
            manual_compactions: Cell::new(0),
        }
    }

    pub fn wake_task(&self) {
        self.wake.notify();
    }

    pub fn is_running(&self) -> bool {
        self.is_running.get()
    }

    pub fn set_running(&self, is_running: bool) {
        self.is_running.set(is_running);
    }

    pub(super) fn job_without_space(&self) -> Option<JobPurpose> {
        self.job_without_space.get()
    }

    pub(super) fn set_job_without_space(&self, purpose: Option<JobPurpose>) {
        self.job_without_space.set(purpose);
    }

    pub fn positions(&self) -> Ref<'_, [Vec<u8>; LEVELS]> {
        self.positions.borrow()
    }

    pub fn positions_mut(&self) -> RefMut<'_, [Vec<u8>; LEVELS]> {
        self.positions.borrow_mut()
    }

    pub fn tables_to_rewrite_mut(&self) -> RefMut<'_, BTreeSet<TableId>> {
        self.tables_to_rewrite.borrow_mut()
    }

    pub fn blobs(&self) -> Ref<'_, BlobCollector> {
        self.blobs.borrow()
    }

    pub fn blobs_mut(&self) -> RefMut<'_, BlobCollector> {
        self.blobs.borrow_mut()
    }

    /// Whether the current round of blob garbage collection empties this file.
    pub fn is_victim(&self, uid: TableUid) -> bool {
        self.blobs.borrow().is_victim(uid)
    }

    /// Returns false if the rewrite is already requested.
    pub fn try_request_rewrite(&self, id: TableId) -> bool {
        self.tables_to_rewrite.borrow_mut().insert(id)
    }

    pub fn policy(&self) -> Rc<CompactionPolicy> {
        self.policy.borrow().clone()
    }

    pub fn set_policy(&self, policy: CompactionPolicy) {
        *self.policy.borrow_mut() = Rc::new(policy);
    }

    /// Lets the burst last until a memtable could fill at [`BURST_RATE`].
    pub fn extend_burst(&self, now: Nanos, memtable_bytes: usize) {
        let next = Duration::from_secs_f64(memtable_bytes as f64 / BURST_RATE);
        self.burst_until.set(now.after(next));
    }

    /// Time until the current burst of flushes ends. `None` if there is none, or if a caller waits
    /// for compaction.
    pub fn burst_left(&self, now: Nanos) -> Option<Duration> {
        let until = self.burst_until.get();
        (!self.is_awaited() && now < until).then(|| until.since(now))
    }

    pub fn is_awaited(&self) -> bool {
        self.manual_compactions.get() > 0
    }

    /// Counts a caller that waits for compaction until the guard is dropped.
    pub fn start_manual(&self) -> ManualCompaction<'_> {
        self.manual_compactions.set(self.manual_compactions.get() + 1);
        ManualCompaction(self)
    }
}

pub(crate) struct ManualCompaction<'a>(&'a Compactor);

impl Drop for ManualCompaction<'_> {
    fn drop(&mut self) {
        let callers = &self.0.manual_compactions;
        callers.set(callers.get() - 1);
    }
}
