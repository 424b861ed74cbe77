//! The engine's handle to the WAL.

use super::replay::RecoveredWal;
use super::segments::count_max_spares;
use super::state::{CommitGroup, Phase, WalContext, WalInner, WalState};
use super::syncer;
use super::writer::Writer;
use crate::env::{Env, TaskClass};
use crate::pacing::{Pacer, WriteThrottle};
use crate::prefetch::prefetch_bytes;
use crate::signal::Commit;
use crate::{Error, Result, Seq, SyncMode, WriteBatch};
use coronet_probe::{Mark, mark};
use std::cell::{Ref, RefMut};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

pub(crate) struct Wal<E: Env> {
    pub(super) inner: Rc<WalInner<E>>,
}

impl<E: Env> Clone for Wal<E> {
    fn clone(&self) -> Self {
        Wal { inner: self.inner.clone() }
    }
}

impl<E: Env> Wal<E> {
    /// Opens the WAL after a replay and starts its tasks. New writes follow `last`, the highest
    /// sequence number in use.
    pub async fn start(
        context: &WalContext<'_, E>,
        replayed: RecoveredWal<E::File>,
        last: Seq,
    ) -> Self {
        let replayed_through = replayed.last;
        let inner = Rc::new(WalInner::new(context, replayed, last));
        if inner.state.borrow().spare_segments.is_empty() {
            // After a failure, such as a full disk, the engine opens for reading; the spare task
            // retries.
            let _ = inner.add_spare(inner.options.wal_segment_bytes).await;
        }
        context
            .env
            .spawn(TaskClass::Foreground, Writer::new(inner.clone(), replayed_through).run());
        context.env.spawn(TaskClass::Foreground, syncer::run_syncs(inner.clone()));
        context.env.spawn(TaskClass::Background, inner.clone().prepare_spares());
        Wal { inner }
    }

    fn state(&self) -> Ref<'_, WalState<E::File>> {
        self.inner.state.borrow()
    }

    pub(super) fn state_mut(&self) -> RefMut<'_, WalState<E::File>> {
        self.inner.state.borrow_mut()
    }

    pub fn throttle(&self) -> &WriteThrottle {
        &self.inner.throttle
    }

    pub fn pacer(&self) -> &Pacer {
        &self.inner.pacer
    }

    pub fn is_disk_full(&self) -> bool {
        self.state().is_disk_full
    }

    /// Fails unless the WAL accepts a batch of `bytes` now. A batch that `frees_space` is accepted
    /// even on a full disk, while the prepared segments have room.
    #[inline(always)]
    pub fn admit_batch(&self, bytes: usize, frees_space: bool) -> Result<()> {
        let state = self.state();
        let has_room = self.inner.has_room(&state, bytes);
        match &state.phase {
            Phase::Failed(error) => Err(error.clone()),
            Phase::Closing | Phase::Closed => Err(Error::Closed),
            Phase::Open if state.is_disk_full && !(frees_space && has_room) => Err(Error::DiskFull),
            Phase::Open if !has_room => {
                mark(Mark::WalOutrun);
                Err(Error::Busy { retry_after_ms: 5 })
            }
            Phase::Open => Ok(()),
        }
    }

    /// Appends a batch; returns the sequence number of its first entry and its commit.
    pub fn append(&self, batch: &WriteBatch, sync_mode: SyncMode) -> (Seq, Commit) {
        let size = (batch.len(), batch.bytes());
        self.append_with(size, sync_mode, |_, into| into.copy_from_slice(batch.encoded()))
    }

    /// [`Self::append`] for records that `encode` writes in place. It receives their first sequence
    /// number, and must not call the WAL.
    #[inline]
    pub fn append_with(
        &self,
        (records, bytes): (usize, usize),
        sync_mode: SyncMode,
        encode: impl FnOnce(Seq, &mut [u8]),
    ) -> (Seq, Commit) {
        let inner = &*self.inner;
        let mut guard = inner.state.borrow_mut();
        let state = &mut *guard;
        let max_bytes = inner.max_group_bytes();
        if let Some(full) = state.open_group.take_if(|group| group.buf.len() + bytes > max_bytes) {
            state.full_groups.push_back(full);
        }
        let first = Seq(state.next_seq);
        state.next_seq += records as u64;
        state.pending_bytes += bytes;
        let last = Seq(state.next_seq - 1);
        let group = state.open_group.get_or_insert_with(|| {
            CommitGroup::new(state.buffers.pop().unwrap_or_default(), first, inner.env.now())
        });
        let start = group.buf.len();
        group.buf.reserve(bytes);
        group.buf.set_len(start + bytes);
        encode(first, &mut group.buf[start..]);
        // The buffer has left the processor cache since its last write, and the next record is similar.
        group.buf.spare_mut()[start + bytes..].get(..bytes).into_iter().for_each(prefetch_bytes);
        group.count += records as u32;
        group.is_durable |= sync_mode == SyncMode::Durable;
        let commit = Commit::new(last, group.completion.clone());
        drop(guard);
        inner.wake.notify();
        (first, commit)
    }

    /// The newest committed sequence number.
    pub fn visible_seq(&self) -> Seq {
        self.inner.visible.get()
    }

    /// The newest assigned sequence number.
    pub fn last_seq(&self) -> Seq {
        Seq(self.state().next_seq - 1)
    }

    /// Waits until everything up to `seq` is committed; fails if the WAL ends first.
    pub async fn wait_committed(&self, seq: Seq) -> Result<()> {
        loop {
            let epoch = self.inner.committed.epoch();
            if self.visible_seq() >= seq {
                return Ok(());
            }
            self.inner.check_running()?;
            self.inner.committed.wait_changed(epoch).await;
        }
    }

    /// Requests a sync of everything up to `seq`, which is committed, ahead of the interval.
    pub fn request_sync(&self, seq: Seq) {
        self.inner.request_sync(seq);
    }

    pub fn synced_seq(&self) -> Seq {
        self.inner.synced.get()
    }

    /// Waits until everything up to `seq` is synced; fails if the WAL ends first.
    pub async fn wait_synced(&self, seq: Seq) -> Result<()> {
        self.request_sync(seq);
        loop {
            let epoch = self.inner.committed.epoch();
            if self.inner.synced.get() >= seq {
                return Ok(());
            }
            self.inner.check_running()?;
            self.inner.committed.wait_changed(epoch).await;
        }
    }

    /// The lowest generation that a restart needs once everything up to `flushed` is in SSTables.
    pub fn find_floor_after(&self, flushed: Seq) -> u64 {
        let state = self.state();
        let needed = state
            .sealed_segments
            .iter()
            .filter(|sealed| sealed.last > flushed)
            .map(|sealed| sealed.generation);
        let active = state.active_segment.as_ref().map(|active| active.generation);
        needed.chain(active).min().unwrap_or(state.next_generation)
    }

    /// Recycles segments below generation `floor`, which the manifest no longer needs; returns the
    /// paths of those to delete. Does nothing while a checkpoint pins the WAL.
    pub fn release_segments(&self, floor: u64) -> Vec<PathBuf> {
        let mut state = self.state_mut();
        let Some(floor) = state.pins.raise_floor(floor) else { return Vec::new() };
        let max_spares = match self.inner.reserve_pause(&state) {
            Duration::ZERO => count_max_spares(&self.inner.options),
            _ => self.inner.required_spares(&state),
        };
        let mut removable = Vec::new();
        for sealed in std::mem::take(&mut state.sealed_segments) {
            if sealed.generation >= floor {
                state.sealed_segments.push(sealed);
            } else if sealed.segment.len == self.inner.options.wal_segment_bytes
                && state.spare_segments.len() < max_spares
            {
                state.spare_segments.push(sealed.segment);
                state.is_disk_full &= state.spare_segments.len() < self.inner.target_spares();
            } else {
                removable.push(sealed.segment.path);
            }
        }
        drop(state);
        self.inner.segments_changed.notify();
        removable
    }

    /// The epoch to pass to [`Wal::wait_segments_changed`].
    pub fn segments_epoch(&self) -> u64 {
        self.inner.segments_changed.epoch()
    }

    /// Completes when segments were activated or released since `epoch`, or when the WAL ended.
    pub async fn wait_segments_changed(&self, epoch: u64) {
        self.inner.segments_changed.wait_changed(epoch).await;
    }

    /// Wakes the callers of [`Wal::wait_segments_changed`].
    pub fn wake_segment_waiters(&self) {
        self.inner.segments_changed.notify();
    }

    /// Number of segments that hold data.
    pub fn segments_in_use(&self) -> usize {
        let state = self.state();
        state.sealed_segments.len() + usize::from(state.active_segment.is_some())
    }

    /// Size of the full segments in use. One that holds a large batch exceeds the configured size.
    pub fn measure_sealed_bytes(&self) -> u64 {
        self.state().sealed_segments.iter().map(|sealed| sealed.segment.len).sum()
    }

    /// Refuses further writes, commits and syncs the pending ones, and stops the tasks. No file of
    /// the WAL changes after this.
    pub async fn close(&self) -> Result<()> {
        self.inner.start_closing();
        let outcome = self.wait_closed().await;
        loop {
            let epoch = self.inner.segments_changed.epoch();
            if self.inner.running_tasks.get() == 0 {
                return outcome;
            }
            self.inner.segments_changed.wait_changed(epoch).await;
        }
    }

    /// Closes the files, so that the next engine of this process can open them. Call it only after
    /// [`Wal::close`], when no flush needs [`Wal::find_floor_after`].
    pub fn close_files(&self) {
        let mut state = self.state_mut();
        state.active_segment = None;
        state.sealed_segments.clear();
        state.spare_segments.clear();
        self.inner.sync.close_file();
    }

    async fn wait_closed(&self) -> Result<()> {
        loop {
            let epoch = self.inner.committed.epoch();
            let phase = self.state().phase.clone();
            match phase {
                Phase::Failed(error) => return Err(error),
                Phase::Closed => return Ok(()),
                Phase::Open | Phase::Closing => self.inner.committed.wait_changed(epoch).await,
            }
        }
    }

    pub fn find_running_io(&self) -> Option<u64> {
        self.inner.io.find_oldest()
    }

    /// A failure that was not reported to the operator yet.
    pub fn take_incident(&self) -> Option<String> {
        self.state_mut().incident.take()
    }

    /// Stops the tasks without waiting; pending writes fail with [`Error::Closed`].
    pub fn abandon(&self) {
        self.inner.fail(&Error::Closed);
    }
}
