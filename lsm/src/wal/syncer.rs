//! The syncer task: makes written groups durable and completes their writers.
//!
//! It runs concurrently with the writer, so that buffered groups are written while earlier ones
//! are synced. One sync runs at a time and covers everything written before it started.

use super::state::{Phase, WalInner};
use crate::env::{Env, File, Nanos};
use crate::signal::Completion;
use crate::{Error, Result, Seq};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// A written group that has not committed.
pub(super) struct UnsyncedGroup {
    /// Sequence number of the group's newest entry.
    pub last: Seq,
    /// The group commits only when it is synced.
    pub is_durable: bool,
    /// When the group's first write arrived.
    pub opened_at: Nanos,
    pub completion: Rc<Completion>,
}

impl UnsyncedGroup {
    fn is_covered_by(&self, sync: Option<Seq>) -> bool {
        sync.is_some_and(|through| self.last <= through)
    }

    fn can_commit(&self, synced: Seq) -> bool {
        !self.is_durable || self.last <= synced
    }
}

/// The active segment up to `end`.
pub(super) struct WrittenExtent<F> {
    pub file: F,
    pub path: PathBuf,
    pub generation: u64,
    pub end: u64,
    /// Newest entry before `end`.
    pub last: Seq,
    /// The last write has made all of it durable.
    pub is_synced: bool,
}

pub(super) struct SyncState<F> {
    /// Written groups that have not committed, in commit order.
    unsynced: RefCell<VecDeque<UnsyncedGroup>>,
    /// What the next sync covers.
    target: RefCell<Option<WrittenExtent<F>>>,
    /// Arrival time of the oldest write that no sync covers.
    dirty_since: Cell<Option<Nanos>>,
    /// Newest entry covered by the running sync.
    running: Cell<Option<Seq>>,
    /// Generation of the last synced segment, and its synced length.
    synced_extent: Cell<(u64, u64)>,
}

impl<F> Default for SyncState<F> {
    fn default() -> Self {
        SyncState {
            unsynced: RefCell::default(),
            target: RefCell::new(None),
            dirty_since: Cell::default(),
            running: Cell::default(),
            synced_extent: Cell::default(),
        }
    }
}

impl<F> SyncState<F> {
    /// Synced bytes of the segment `generation`.
    pub fn synced_bytes(&self, generation: u64) -> u64 {
        let (synced, bytes) = self.synced_extent.get();
        if synced == generation { bytes } else { 0 }
    }

    pub fn is_running(&self) -> bool {
        self.running.get().is_some()
    }

    /// Whether a durable group waits for a sync that has not started.
    pub fn has_backlog(&self) -> bool {
        let running = self.running.get();
        self.unsynced.borrow().iter().any(|group| group.is_durable && !group.is_covered_by(running))
    }

    pub fn close_file(&self) {
        self.target.take();
    }

    pub fn take_unsynced(&self) -> VecDeque<UnsyncedGroup> {
        std::mem::take(&mut self.unsynced.borrow_mut())
    }
}

enum Step {
    Sync,
    Wait(Option<Duration>),
    Stop,
}

/// Syncs until the WAL is closed or fails.
pub(super) async fn run_syncs<E: Env>(inner: Rc<WalInner<E>>) {
    loop {
        let epoch = inner.sync_wake.epoch();
        match inner.choose_sync_step() {
            Step::Sync => {
                if let Err(error) = inner.sync_once().await {
                    return inner.fail(&error);
                }
            }
            Step::Wait(None) => inner.sync_wake.wait_changed(epoch).await,
            Step::Wait(Some(limit)) => {
                inner.sync_wake.wait_changed_within(&inner.env, epoch, limit).await;
            }
            Step::Stop => return,
        }
    }
}

impl<E: Env> WalInner<E> {
    /// Queues a written group for its commit. `target` is the active segment up to the group's end.
    pub fn add_written(&self, group: UnsyncedGroup, target: WrittenExtent<E::File>) {
        if let Err(error) = self.check_failure() {
            return group.completion.complete(Err(error));
        }
        let sync = &self.sync;
        sync.unsynced.borrow_mut().push_back(group);
        if target.is_synced {
            return self.record_sync(&target);
        }
        sync.dirty_since.set(sync.dirty_since.get().or_else(|| Some(self.env.now())));
        *sync.target.borrow_mut() = Some(target);
        self.commit_ready_groups();
        self.sync_wake.notify();
    }

    /// Syncs everything up to `seq`, which is written.
    pub async fn sync_through(&self, seq: Seq) -> Result<()> {
        self.request_sync(seq);
        loop {
            let epoch = self.committed.epoch();
            self.check_failure()?;
            if self.synced.get() >= seq {
                return Ok(());
            }
            self.committed.wait_changed(epoch).await;
        }
    }

    fn choose_sync_step(&self) -> Step {
        if matches!(self.state.borrow().phase, Phase::Failed(_) | Phase::Closed) {
            return Step::Stop;
        }
        let Some(since) = self.sync.dirty_since.get() else { return Step::Wait(None) };
        let is_urgent = self.sync_requested.get() > self.synced.get() || self.sync.has_backlog();
        let wait = self.options.sync_interval.saturating_sub(self.env.now().since(since));
        if is_urgent || wait.is_zero() { Step::Sync } else { Step::Wait(Some(wait)) }
    }

    async fn sync_once(&self) -> Result<()> {
        let Some(target) = self.sync.target.take() else { return Ok(()) };
        self.sync.dirty_since.set(None);
        self.sync.running.set(Some(target.last));
        self.io.start_sync();
        let synced = target.file.sync().await;
        self.io.end_sync();
        self.sync.running.set(None);
        synced.map_err(|error| Error::io("sync", &target.path, &error))?;
        if self.check_failure().is_ok() {
            self.record_sync(&target);
        }
        Ok(())
    }

    fn record_sync(&self, target: &WrittenExtent<E::File>) {
        self.sync.synced_extent.set((target.generation, target.end));
        self.synced.set(target.last);
        self.stats.update(|stats| stats.wal_syncs += 1);
        self.commit_ready_groups();
        self.committed.notify();
        self.wake.notify();
    }

    /// Commits groups in order, up to the first that still needs a sync.
    fn commit_ready_groups(&self) {
        loop {
            let mut unsynced = self.sync.unsynced.borrow_mut();
            let Some(group) = unsynced.pop_front_if(|group| group.can_commit(self.synced.get()))
            else {
                return;
            };
            drop(unsynced);
            self.record_commit_latency(group.opened_at);
            self.visible.set(group.last);
            group.completion.complete(Ok(()));
            self.committed.notify();
        }
    }
}
