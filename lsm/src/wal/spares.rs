//! Spare segments: prepared for the writer, and in reserve for a full disk.
//!
//! Besides the spares that the writer needs, `reserve_segments` more are kept ready. When the disk
//! is full, puts are refused, and deletes may use all spares. A flush or compaction that runs out
//! of space gets the reserve's space, because its result frees more; so does an accepted batch that
//! needs a segment of its own. The reserve is prepared again 10 probe intervals after the last such
//! failure, but not while the flush or compaction is still writing. After that, puts are accepted
//! again.

use super::handle::Wal;
use super::segments::{
    PREPARE_CHUNK_BYTES, Segment, TARGET_SPARE_SEGMENTS, URGENT_CHUNK_BYTES, prepare_segment,
};
use super::state::{Phase, WalInner, WalState};
use crate::env::{Env, Nanos};
use crate::{Error, Result};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// Backoff after the first failure to prepare a segment; doubles up to `full_probe_interval`.
const MIN_PREPARE_BACKOFF: Duration = Duration::from_millis(10);
/// The reserve stays released for 10 times `full_probe_interval` after the last failure.
const RELEASE_INTERVALS: u32 = 10;
/// Spare segments kept for deletes while the reserve is released.
const SPARES_FOR_DELETES: usize = 1;

impl<E: Env> WalInner<E> {
    /// Number of spare segments, including the reserve, while the disk has free space.
    pub fn target_spares(&self) -> usize {
        TARGET_SPARE_SEGMENTS + self.options.reserve_segments
    }

    /// Time until the reserve may be prepared again; zero unless the reserve is released.
    pub fn reserve_pause(&self, state: &WalState<E::File>) -> Duration {
        state.reserve_released_until.since(self.env.now())
    }

    /// Number of spare segments to prepare now; fewer while the reserve is released.
    pub fn required_spares(&self, state: &WalState<E::File>) -> usize {
        if self.reserve_pause(state).is_zero() { self.target_spares() } else { SPARES_FOR_DELETES }
    }

    fn has_required_spares(&self) -> bool {
        let state = self.state.borrow();
        state.spare_segments.len() >= self.required_spares(&state)
    }

    /// Task that prepares spare segments. A failure, such as too many open files, affects no
    /// written data, so the task retries until the WAL closes.
    pub async fn prepare_spares(self: Rc<Self>) {
        let mut backoff = MIN_PREPARE_BACKOFF;
        while matches!(self.state.borrow().phase, Phase::Open) {
            let epoch = self.segments_changed.epoch();
            let released_for = self.reserve_pause(&self.state.borrow());
            if self.has_required_spares() {
                match released_for {
                    Duration::ZERO => self.segments_changed.wait_changed(epoch).await,
                    time => self.segments_changed.wait_changed_within(&self.env, epoch, time).await,
                }
                continue;
            }
            let Err(error) = self.add_spare(self.options.wal_segment_bytes).await else {
                backoff = MIN_PREPARE_BACKOFF;
                continue;
            };
            let max_backoff = self.options.full_probe_interval;
            if error.is_disk_full() {
                backoff = max_backoff;
            } else if backoff == MIN_PREPARE_BACKOFF {
                self.report_missing_spare(&error);
            }
            self.segments_changed.wait_changed_within(&self.env, epoch, backoff).await;
            backoff = (backoff * 2).min(max_backoff);
        }
        self.end_task();
    }

    fn report_missing_spare(&self, error: &Error) {
        self.stats.update(|stats| stats.background_errors += 1);
        self.state.borrow_mut().incident = Some(format!(
            "cannot prepare a WAL segment ({error}): retrying, writes are refused as busy once the \
             prepared segments are full; check the process's limits of open files and memory"
        ));
    }

    /// Prepares one segment and records whether the disk had room for it.
    pub async fn add_spare(&self, len: u64) -> Result<()> {
        let id = {
            let mut state = self.state.borrow_mut();
            state.next_id += 1;
            state.next_id - 1
        };
        // The writer waits for an oversized segment.
        let is_urgent = len > self.options.wal_segment_bytes
            || self.state.borrow().spare_segments.len() + 1 < self.target_spares();
        let chunk_bytes = if is_urgent { URGENT_CHUNK_BYTES } else { PREPARE_CHUNK_BYTES };
        let prepared =
            prepare_segment(&self.env, &self.dir, id, len, chunk_bytes, &self.zeros).await;
        if prepared.is_ok() {
            self.stats.update(|stats| stats.wal_preallocated_bytes += len);
        }
        let mut state = self.state.borrow_mut();
        match prepared {
            Ok(segment) => {
                state.spare_segments.push(segment);
                state.is_disk_full &= state.spare_segments.len() < self.target_spares();
                drop(state);
                self.segments_changed.notify();
                Ok(())
            }
            Err(error) => {
                if error.is_disk_full() {
                    // Segments released in the meantime make room even on a full disk.
                    let is_full = state.spare_segments.len() < self.target_spares();
                    let was_full = std::mem::replace(&mut state.is_disk_full, is_full);
                    drop(state);
                    if is_full && !was_full {
                        self.segments_changed.notify();
                    }
                }
                Err(error)
            }
        }
    }

    pub fn take_spare(&self, min_len: u64) -> Option<Segment<E::File>> {
        let spares = &mut self.state.borrow_mut().spare_segments;
        let at = spares.iter().position(|segment| segment.len >= min_len)?;
        Some(spares.swap_remove(at))
    }

    /// See [`Wal::release_reserve`].
    pub fn release_reserve(&self) -> Vec<PathBuf> {
        if self.options.reserve_segments == 0 {
            return Vec::new();
        }
        let mut state = self.state.borrow_mut();
        state.reserve_released_until = self.compute_release_end();
        state.is_disk_full = true;
        let kept = state.spare_segments.len().min(SPARES_FOR_DELETES);
        let released = state.spare_segments.drain(kept..).map(|segment| segment.path).collect();
        drop(state);
        self.segments_changed.notify();
        released
    }

    /// The deadline of a release that starts or is extended now.
    fn compute_release_end(&self) -> Nanos {
        self.env.now().after(self.options.full_probe_interval * RELEASE_INTERVALS)
    }
}

impl<E: Env> Wal<E> {
    /// Gives the space of the reserve to work that failed for lack of it. Returns the files to
    /// delete.
    pub fn release_reserve(&self) -> Vec<PathBuf> {
        self.inner.release_reserve()
    }

    /// Extends a running release of the reserve, for work that still needs its space.
    pub fn extend_release(&self) {
        let mut state = self.state_mut();
        if !self.inner.reserve_pause(&state).is_zero() {
            state.reserve_released_until = self.inner.compute_release_end();
        }
    }
}
