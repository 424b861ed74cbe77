//! State shared by the WAL's handle and its tasks.

use super::format::BATCH_HEADER_BYTES;
use super::pin::{ActiveExtent, Pins};
use super::replay::RecoveredWal;
use super::running_io::RunningIo;
use super::segments::{SealedSegment, Segment, TARGET_SPARE_SEGMENTS};
use super::syncer::SyncState;
use crate::env::{AlignedBuf, Env, Nanos, PAGE_BYTES};
use crate::pacing::{Pacer, WriteThrottle};
use crate::signal::{Completion, Signal};
use crate::stats::Counters;
use crate::{Error, Options, Result, Seq};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// Limits a commit group to 4 MiB, which bounds the duration of one WAL write.
const MAX_GROUP_BYTES: usize = 4 << 20;
/// Group buffers kept for reuse.
const MAX_POOLED_BUFFERS: usize = 3;
/// Longest sleep of a delayed writer before it checks the pressure again.
const MAX_DELAY_STEP: Duration = Duration::from_millis(2);

#[derive(Debug, Clone)]
pub(super) enum Phase {
    Open,
    /// New writes are refused; the writer commits the pending ones.
    Closing,
    Closed,
    /// The first failure, or [`Error::Closed`] when the WAL was abandoned. Final.
    Failed(Error),
}

/// Writes that share one WAL write and one sync.
pub(super) struct CommitGroup {
    /// Space for the header, then records.
    pub buf: AlignedBuf,
    pub first: Seq,
    pub count: u32,
    /// At least one of the writes requires a sync.
    pub is_durable: bool,
    /// When the group's first write arrived.
    pub opened_at: Nanos,
    pub completion: Rc<Completion>,
}

impl CommitGroup {
    pub fn new(mut buf: AlignedBuf, first: Seq, opened_at: Nanos) -> Self {
        buf.clear();
        buf.extend_from_slice(&[0; BATCH_HEADER_BYTES]);
        CommitGroup {
            buf,
            first,
            count: 0,
            is_durable: false,
            opened_at,
            completion: Rc::default(),
        }
    }

    /// Sequence number of the last record.
    pub fn last(&self) -> Seq {
        Seq(self.first.0 + u64::from(self.count) - 1)
    }
}

pub(super) struct WalState<F> {
    pub phase: Phase,
    pub next_seq: u64,
    /// The group that accepts new writes.
    pub open_group: Option<CommitGroup>,
    /// Groups that wait for the writer, oldest first.
    pub full_groups: VecDeque<CommitGroup>,
    /// Bytes of groups that are not written yet.
    pub pending_bytes: usize,
    /// The pending bytes for which the writer has taken a spare segment.
    pub placed_bytes: usize,
    pub buffers: Vec<AlignedBuf>,
    pub active_segment: Option<ActiveExtent<F>>,
    /// Bytes left in the active segment.
    pub active_room: u64,
    pub next_generation: u64,
    /// Number of the next segment file.
    pub next_id: u64,
    pub sealed_segments: Vec<SealedSegment<F>>,
    pub spare_segments: Vec<Segment<F>>,
    pub pins: Pins,
    /// The last attempt to prepare a segment found no space, or the reserve is released: only
    /// deletes are accepted.
    pub is_disk_full: bool,
    /// The reserve is not prepared again before this time.
    pub reserve_released_until: Nanos,
    /// A failure that was not reported to the operator yet.
    pub incident: Option<String>,
}

/// What replay and the running WAL need of their engine.
pub(crate) struct WalContext<'a, E: Env> {
    pub env: &'a E,
    pub dir: &'a Path,
    pub options: &'a Rc<Options>,
    pub stats: &'a Rc<Counters>,
}

pub(super) struct WalInner<E: Env> {
    pub env: E,
    pub dir: PathBuf,
    pub options: Rc<Options>,
    pub throttle: WriteThrottle,
    pub pacer: Pacer,
    pub stats: Rc<Counters>,
    pub state: RefCell<WalState<E::File>>,
    /// Newest committed sequence number.
    pub visible: Cell<Seq>,
    /// Newest sequence number that survives a power failure.
    pub synced: Cell<Seq>,
    /// Highest sequence number whose sync a caller has requested.
    pub sync_requested: Cell<Seq>,
    pub sync: SyncState<E::File>,
    pub io: RunningIo,
    /// Counts the running tasks that change files: the writer and [`WalInner::prepare_spares`].
    pub running_tasks: Cell<usize>,
    /// Fills new segments; at most 1 MiB.
    pub zeros: Cell<AlignedBuf>,
    /// Wakes the writer.
    pub wake: Signal,
    /// Wakes the syncer.
    pub sync_wake: Signal,
    /// A group committed or was synced, or the phase changed.
    pub committed: Signal,
    /// Segments were prepared, activated or released, the phase changed, or a task ended.
    pub segments_changed: Signal,
}

impl<E: Env> WalInner<E> {
    pub fn new(context: &WalContext<'_, E>, replayed: RecoveredWal<E::File>, last: Seq) -> Self {
        let state = WalState {
            phase: Phase::Open,
            next_seq: last.0 + 1,
            open_group: None,
            full_groups: VecDeque::new(),
            pending_bytes: 0,
            placed_bytes: 0,
            buffers: Vec::new(),
            active_segment: None,
            active_room: 0,
            next_generation: replayed.next_generation,
            next_id: replayed.next_id,
            sealed_segments: replayed.sealed,
            spare_segments: replayed.spare,
            pins: Pins::default(),
            is_disk_full: false,
            reserve_released_until: Nanos::default(),
            incident: None,
        };
        WalInner {
            env: context.env.clone(),
            dir: context.dir.to_owned(),
            options: context.options.clone(),
            throttle: WriteThrottle::default(),
            pacer: Pacer::default(),
            stats: context.stats.clone(),
            state: RefCell::new(state),
            visible: Cell::new(last),
            synced: Cell::new(last),
            sync_requested: Cell::new(last),
            sync: SyncState::default(),
            io: RunningIo::default(),
            zeros: Cell::default(),
            running_tasks: Cell::new(2),
            wake: Signal::default(),
            sync_wake: Signal::default(),
            committed: Signal::default(),
            segments_changed: Signal::default(),
        }
    }

    /// The failure that ended the WAL, if any.
    pub fn check_failure(&self) -> Result<()> {
        match &self.state.borrow().phase {
            Phase::Failed(error) => Err(error.clone()),
            Phase::Open | Phase::Closing | Phase::Closed => Ok(()),
        }
    }

    /// Fails once no further group can commit.
    pub fn check_running(&self) -> Result<()> {
        match &self.state.borrow().phase {
            Phase::Failed(error) => Err(error.clone()),
            Phase::Closed => Err(Error::Closed),
            Phase::Open | Phase::Closing => Ok(()),
        }
    }

    pub fn is_closing(&self) -> bool {
        matches!(self.state.borrow().phase, Phase::Closing)
    }

    pub fn start_closing(&self) {
        let mut state = self.state.borrow_mut();
        if matches!(state.phase, Phase::Open) {
            state.phase = Phase::Closing;
        }
        drop(state);
        self.wake.notify();
        self.segments_changed.notify();
    }

    /// Moves to [`Phase::Closed`] after the writer ended, unless the WAL has failed.
    pub fn finish_closing(&self) {
        let mut state = self.state.borrow_mut();
        if !matches!(state.phase, Phase::Failed(_)) {
            state.phase = Phase::Closed;
        }
        drop(state);
        self.committed.notify();
        self.sync_wake.notify();
    }

    /// Records the end of a task that changes files.
    pub fn end_task(&self) {
        self.running_tasks.set(self.running_tasks.get() - 1);
        self.segments_changed.notify();
    }

    /// Ends the WAL: pending and later writes fail with the first cause.
    pub fn fail(&self, cause: &Error) {
        let mut state = self.state.borrow_mut();
        if !matches!(state.phase, Phase::Failed(_)) {
            state.phase = Phase::Failed(cause.to_wal_failure());
            if !matches!(cause, Error::Closed) {
                state.incident = Some(format!(
                    "the WAL has failed ({cause}); the node stores nothing more; check the disk, \
                     then restart the node"
                ));
            }
        }
        let Phase::Failed(error) = state.phase.clone() else { return };
        let groups = std::mem::take(&mut state.full_groups);
        let open_group = state.open_group.take();
        state.pending_bytes = 0;
        drop(state);
        let unwritten = groups.into_iter().chain(open_group).map(|group| group.completion);
        let unsynced = self.sync.take_unsynced().into_iter().map(|group| group.completion);
        for completion in unsynced.chain(unwritten) {
            completion.complete(Err(error.clone()));
        }
        self.wake.notify();
        self.sync_wake.notify();
        self.segments_changed.notify();
        self.committed.notify();
    }

    pub fn max_group_bytes(&self) -> usize {
        let half = usize::try_from(self.options.wal_segment_bytes / 2).unwrap_or(MAX_GROUP_BYTES);
        half.min(MAX_GROUP_BYTES)
    }

    /// Bytes that may wait for the writer before further writes are refused. The last accepted
    /// batch may exceed this limit by any amount.
    fn max_pending_bytes(&self) -> usize {
        (self.options.max_batch_bytes() * 2).clamp(32 << 20, 128 << 20)
    }

    /// Whether `bytes` more may wait for the writer. An accepted write cannot be refused later, so
    /// while spare segments are missing and the disk may be full, it has to fit the prepared space.
    #[inline]
    pub fn has_room(&self, state: &WalState<E::File>, bytes: usize) -> bool {
        if state.spare_segments.len() >= TARGET_SPARE_SEGMENTS && !state.is_disk_full {
            return state.pending_bytes <= self.max_pending_bytes();
        }
        let padding = 2 * PAGE_BYTES * (state.full_groups.len() + 2);
        let need = (state.pending_bytes + bytes + padding) as u64;
        let spare = state.spare_segments.iter().map(|segment| segment.len).max().unwrap_or(0);
        let available = (spare + state.placed_bytes as u64).max(state.active_room);
        // A batch larger than a segment gets a segment of its own, created when it is written. A
        // full disk has no space for that.
        let segment_bytes = (BATCH_HEADER_BYTES + bytes).next_multiple_of(PAGE_BYTES) + PAGE_BYTES;
        let is_oversized = segment_bytes as u64 > self.options.wal_segment_bytes;
        let has_segment = state.spare_segments.len() >= TARGET_SPARE_SEGMENTS
            || need <= available
            || (need > self.options.wal_segment_bytes && state.pending_bytes == 0);
        state.pending_bytes <= self.max_pending_bytes()
            && has_segment
            && !(is_oversized && state.is_disk_full)
    }

    /// How long the throttle delays the group that starts at `first`, if at all.
    pub fn compute_write_delay(
        &self,
        state: &WalState<E::File>,
        first: Seq,
        now: Nanos,
    ) -> Option<Duration> {
        if matches!(state.phase, Phase::Closing) {
            return None;
        }
        let pause = self.throttle.compute_delay(first, now).min(MAX_DELAY_STEP);
        if pause.is_zero() {
            return None;
        }
        let is_stalled = self.throttle.is_stalled();
        self.stats.update(|stats| {
            let counter = if is_stalled {
                &mut stats.write_stall_micros
            } else {
                &mut stats.write_delay_micros
            };
            *counter += to_micros(pause);
        });
        Some(pause)
    }

    /// Removes a written or failed group from the bytes that wait for the writer.
    pub fn release_pending(&self, bytes: usize) {
        let mut state = self.state.borrow_mut();
        state.pending_bytes = state.pending_bytes.saturating_sub(bytes);
        state.placed_bytes = 0;
    }

    pub fn request_sync(&self, seq: Seq) {
        self.sync_requested.set(self.sync_requested.get().max(seq));
        self.sync_wake.notify();
    }

    /// Records one latency for the whole group whose first write arrived at `opened_at`.
    pub fn record_commit_latency(&self, opened_at: Nanos) {
        let now = self.env.now();
        let micros = to_micros(now.since(opened_at));
        self.stats.update(|stats| stats.commit_latency.record(micros));
    }

    /// Records a group of `len` bytes that was written from `buf`. Afterwards the active segment
    /// has `written` bytes in use and `room` bytes free.
    pub fn record_write(&self, len: u64, buf: AlignedBuf, written: u64, room: u64) {
        self.stats.update(|stats| {
            stats.wal_writes += 1;
            stats.wal_bytes += len;
        });
        let mut state = self.state.borrow_mut();
        state.active_room = room;
        if let Some(active) = &mut state.active_segment {
            active.written = written;
        }
        self.throttle.record_commit(buf.len(), self.env.now());
        if state.buffers.len() < MAX_POOLED_BUFFERS && buf.capacity() <= 2 * MAX_GROUP_BYTES {
            state.buffers.push(buf);
        }
    }
}

fn to_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
