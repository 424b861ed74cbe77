//! Bounds on the numbers of replicas and of the copies of a write.

use super::{Acknowledgment, History, Write};

impl History {
    /// Lower bound of the replicas of a key during the whole run.
    pub fn min_replicas(&self) -> u8 {
        if self.is_resizing { 1 } else { self.replicas }
    }

    /// Upper bound of the replicas of a key during the whole run.
    pub(super) fn max_replicas(&self) -> usize {
        if self.is_resizing { self.hosts } else { self.replicas.max(1).into() }
    }

    /// Lower bound of the copies left: each disk replaced since the write may have had one.
    pub(super) fn count_copies_left(&self, write: &Write, ack: &Acknowledgment) -> u8 {
        let lost = self.disk_losses.iter().filter(|at| **at >= write.start_time).count();
        ack.acks.saturating_sub(u8::try_from(lost + self.corrupt_disks.len()).unwrap_or(u8::MAX))
    }

    /// Lower bound of the replicas that return the write or refuse the read. A replica that loses
    /// the write after the acknowledgment rebuilds it, if any copy is left.
    pub(super) fn count_witnesses(&self, write: &Write, ack: &Acknowledgment) -> u8 {
        let span = write.start_time..=ack.at;
        let lost = self.disk_losses.iter().filter(|at| span.contains(*at)).count();
        match self.count_copies_left(write, ack) {
            0 => 0,
            _ => ack.acks.saturating_sub(u8::try_from(lost).unwrap_or(u8::MAX)),
        }
    }
}
