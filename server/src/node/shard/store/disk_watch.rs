//! Decides whether the disk hangs.

use std::cell::Cell;
use std::time::Duration;

use coronet_lsm::env::Nanos;

/// A disk hangs if it has not completed a write or sync after 5 s.
const HANG_TIME: Duration = Duration::from_secs(5);
/// A longer gap between two ticks is a pause of this core, which says nothing of the disk.
const MAX_TICK_GAP: Duration = Duration::from_secs(1);

/// Times one series of numbered operations.
#[derive(Default)]
pub(super) struct DiskWatch {
    running: Cell<Option<u64>>,
    waited: Cell<Duration>,
    observed_at: Cell<Nanos>,
}

impl DiskWatch {
    /// `running`: the oldest operation that has not ended. Call it with every tick.
    pub fn observe(&self, running: Option<u64>, now: Nanos) {
        let gap = now.since(self.observed_at.replace(now)).min(MAX_TICK_GAP);
        let is_same = self.running.replace(running) == running && running.is_some();
        self.waited.set(if is_same { self.waited.get() + gap } else { Duration::ZERO });
    }

    pub fn is_hanging(&self) -> bool {
        self.waited.get() >= HANG_TIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_hanging_after(ticks: impl IntoIterator<Item = (u64, Option<u64>)>) -> bool {
        let watch = DiskWatch::default();
        for (second, running) in ticks {
            watch.observe(running, Nanos(0).after(Duration::from_secs(second)));
        }
        watch.is_hanging()
    }

    #[test]
    fn only_one_operation_that_lasts_is_a_hang() {
        let hang = || (0..=5).map(|second| (second, Some(7)));
        assert!(is_hanging_after(hang()));
        assert!(!is_hanging_after(hang().chain([(6, None)])), "it has ended");
        assert!(!is_hanging_after((0..60).map(|second| (second, Some(second / 4)))), "slow");
        assert!(!is_hanging_after([(0, Some(7)), (60, Some(7))]), "the process was paused");
    }
}
