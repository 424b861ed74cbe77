//! Pins the WAL for a checkpoint: segments that hold data are not recycled while it copies them.

use super::handle::Wal;
use super::segments::Segment;
use crate::env::Env;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The written part of the active segment, which the writer owns.
pub(super) struct ActiveExtent<F> {
    pub file: F,
    pub path: PathBuf,
    pub generation: u64,
    /// Bytes written, in whole batches; zero until the first batch.
    pub written: u64,
}

impl<F: Clone> ActiveExtent<F> {
    pub fn new(segment: &Segment<F>, generation: u64) -> Self {
        ActiveExtent {
            file: segment.file.clone(),
            path: segment.path.clone(),
            generation,
            written: 0,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Pins {
    /// Checkpoints in progress.
    count: usize,
    /// Segments below this generation are released after the last unpin.
    floor: u64,
}

impl Pins {
    /// Returns the new floor unless the WAL is pinned.
    pub fn raise_floor(&mut self, floor: u64) -> Option<u64> {
        self.floor = self.floor.max(floor);
        (self.count == 0).then_some(self.floor)
    }
}

/// A segment that holds data and is not recycled until the last unpin.
pub(crate) struct PinnedSegment<F> {
    pub file: F,
    pub path: Rc<Path>,
    pub generation: u64,
    /// Length of the written prefix of the segment, which does not change.
    pub bytes: u64,
}

impl<E: Env> Wal<E> {
    /// The segments from generation `floor` on, oldest first. They are recycled only after every
    /// `pin` has had its [`Wal::unpin`].
    pub fn pin(&self, floor: u64) -> Vec<PinnedSegment<E::File>> {
        let mut state = self.state_mut();
        state.pins.count += 1;
        let sealed = state.sealed_segments.iter().map(|sealed| PinnedSegment {
            file: sealed.segment.file.clone(),
            path: sealed.segment.path.as_path().into(),
            generation: sealed.generation,
            bytes: sealed.end,
        });
        let active = state.active_segment.iter().map(|active| PinnedSegment {
            file: active.file.clone(),
            path: active.path.as_path().into(),
            generation: active.generation,
            bytes: active.written,
        });
        let mut pinned: Vec<_> = sealed
            .chain(active)
            .filter(|pinned| pinned.generation >= floor && pinned.bytes > 0)
            .collect();
        pinned.sort_by_key(|pinned| pinned.generation);
        pinned
    }

    /// Reverts one [`Wal::pin`]; returns files to delete, like [`Wal::release_segments`].
    pub fn unpin(&self) -> Vec<PathBuf> {
        let floor = {
            let pins = &mut self.state_mut().pins;
            pins.count -= 1;
            pins.floor
        };
        self.release_segments(floor)
    }
}
