//! How wrong the clocks of the nodes were at each time.

use std::time::Duration;

use coronet_lsm::env::Nanos;

/// Time until nodes and clients have noticed that a clock was corrected.
const RECOVERY_TIME: Duration = Duration::from_secs(3);
/// An engine trusts the time at which it opened until another one has lasted for a minute.
const ENGINE_RECOVERY_TIME: Duration = Duration::from_secs(65);

/// The largest error in each second of the run.
#[derive(Debug, Default)]
pub(super) struct ClockErrors(Vec<Duration>);

fn to_second(time: Nanos) -> usize {
    (time.0 / 1_000_000_000) as usize
}

impl ClockErrors {
    pub fn record(&mut self, now: Nanos, error: Duration, is_starting: bool) {
        let recovery = if is_starting { ENGINE_RECOVERY_TIME } else { RECOVERY_TIME };
        let end = to_second(now.after(recovery)) + 1;
        self.0.resize(end.max(self.0.len()), Duration::ZERO);
        self.0[to_second(now)..end].iter_mut().for_each(|known| *known = error.max(*known));
    }

    /// Upper bound of the difference between two clocks in the given span.
    pub fn find_skew(&self, from: Nanos, until: Nanos) -> Duration {
        let span = self.0.iter().take(to_second(until) + 1).skip(to_second(from));
        span.max().map_or(Duration::ZERO, |error| *error * 2)
    }
}
