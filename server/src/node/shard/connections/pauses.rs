//! Measures the longest time in which a core has shown no sign of work.

use std::cell::Cell;
use std::time::Duration;

use coronet_lsm::env::Nanos;

#[derive(Default)]
pub(in crate::node::shard) struct Pauses {
    last_activity: Cell<Nanos>,
    longest: Cell<Duration>,
}

impl Pauses {
    #[inline]
    pub(super) fn record_activity(&self, now: Nanos) {
        let pause = now.since(self.last_activity.replace(now));
        self.longest.update(|longest| longest.max(pause));
    }

    /// The longest pause since the last call.
    #[inline]
    pub fn take_longest(&self, now: Nanos) -> Duration {
        now.since(self.last_activity.replace(now)).max(self.longest.take())
    }
}
