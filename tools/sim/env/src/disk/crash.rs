//! What a power failure or a killed process leaves on the disk.

use std::time::Duration;

use super::inode::{Inode, SECTOR_BYTES};
use super::{Disk, to_usize};

/// Bounds in microseconds for the delay of writes that outlive their process; one is drawn. The
/// short one hits the next process while it recovers, the long one when it reuses files.
const MAX_LATE_MICROS: [u64; 2] = [1_000, 50_000];

impl Disk {
    /// Preserves a random part of the unsynced changes and of the writes in progress.
    pub(crate) fn lose_power(&self) {
        let state = &mut *self.state.borrow_mut();
        state.free_unreachable_files();
        state.reading = 0;
        let writes = std::mem::take(&mut state.late).into_values();
        for write in writes.chain(std::mem::take(&mut state.inflight).into_values()) {
            state.inode(write.ino).write(to_usize(write.offset), &write.buf);
        }
        for file in state.inodes.values_mut() {
            file.lose_power(&mut state.rng);
        }
        state.directories.lose_power(&mut state.rng);
        state.free_unreachable_files();
    }

    /// Closes all files. Writes in progress end complete, partial or absent, or stay in flight.
    /// Returns the id of each write in flight and the delay until [`Disk::complete_late_write`].
    pub(crate) fn kill_process(&self) -> Vec<(u64, Duration)> {
        let state = &mut *self.state.borrow_mut();
        state.reading = 0;
        let mut late = Vec::new();
        for (id, write) in std::mem::take(&mut state.inflight) {
            let sectors = write.buf.len() / SECTOR_BYTES;
            let written = match state.rng.below(3) {
                0 => 0,
                1 => sectors,
                _ => state.rng.index(sectors + 1),
            };
            let data = &write.buf[..written * SECTOR_BYTES];
            state.inodes.entry(write.ino).or_default().write(to_usize(write.offset), data);
            if state.rng.chance(300_000) {
                let bound = MAX_LATE_MICROS[state.rng.index(MAX_LATE_MICROS.len())];
                late.push((id, Duration::from_micros(state.rng.below(bound))));
                state.late.insert(id, write);
            }
        }
        state.inodes.values_mut().for_each(Inode::close_all);
        state.free_unreachable_files();
        late
    }

    /// Completes a write that has outlived its process, unless a power failure came first.
    pub(crate) fn complete_late_write(&self, id: u64) {
        let state = &mut *self.state.borrow_mut();
        if let Some(write) = state.late.remove(&id) {
            state.inode(write.ino).write(to_usize(write.offset), &write.buf);
            state.free_unreachable_files();
        }
    }
}
