//! The speed of all workloads: full, except in the quiet spans of a soak run.

use std::cell::Cell;
use std::time::Duration;

use coronet_lsm::env::Nanos;

/// Longest pause of a client in a quiet span.
pub const MAX_QUIET_PAUSE: Duration = Duration::from_secs(40);

#[derive(Default)]
pub struct Pace {
    quiet_until: Cell<Nanos>,
    /// Sum of all quiet spans, including the remainder of the current one.
    quiet_time: Cell<Duration>,
}

impl Pace {
    /// Starts a quiet span that ends after `time`, or moves the end of the current one.
    pub fn set_quiet_span(&self, now: Nanos, time: Duration) {
        self.quiet_time.set(self.quiet_time.get() - self.quiet_time_left(now) + time);
        self.quiet_until.set(now.after(time));
    }

    pub(super) fn quiet_time_left(&self, now: Nanos) -> Duration {
        self.quiet_until.get().since(now)
    }

    /// A clock that stands still in quiet spans.
    pub fn busy_time(&self, now: Nanos) -> Duration {
        Duration::from_nanos(now.0) + self.quiet_time_left(now) - self.quiet_time.get()
    }

    /// Scales a pause of at most `max` to the current pace. No pause misses the next burst.
    pub fn stretch_pause(&self, now: Nanos, pause: Duration, max: Duration) -> Duration {
        let factor = (MAX_QUIET_PAUSE.as_micros() / max.as_micros()).max(1) as u32; // below 2^26
        (pause * factor).min(pause + self.quiet_time_left(now))
    }
}
