//! The client's estimate of the servers' clocks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// Largest accepted lead of a write's timestamp; the clocks of healthy nodes differ by less.
const MAX_LEAD_MICROS: u64 = 1_000_000;

/// What a node's clock showed when this client connected.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockReading {
    /// Microseconds since the Unix epoch.
    pub time: u64,
    /// When the reading arrived, so the node's clock was at least at `time` then.
    pub at: Instant,
}

impl ClockReading {
    /// Limits the time of a first attempt, made at the instant `at`, to what this node's clock
    /// showed then. If the time came from a node whose clock is ahead, it could lie in this node's
    /// future, and other clients' writes since the first attempt would count as older.
    pub fn limit_to_node(&self, time: u64, at: Instant) -> u64 {
        let since = to_micros(at.saturating_duration_since(self.at));
        let before = to_micros(self.at.saturating_duration_since(at));
        time.min(self.time.saturating_add(since).saturating_sub(before))
    }
}

/// The latest time that any node has reported, plus the time elapsed since. A write is therefore
/// never sent with an earlier time than a write that this client knows of.
#[derive(Debug)]
pub(super) struct ServerClock {
    created: Instant,
    /// Microseconds since the Unix epoch when this clock was created.
    offset: AtomicU64,
}

impl ServerClock {
    pub fn new() -> Self {
        Self { created: Instant::now(), offset: AtomicU64::new(0) }
    }

    /// Advances the clock to a write's timestamp. Ignores a timestamp more than 1 s ahead, which
    /// comes from a wrong clock.
    pub fn observe_write(&self, time: u64, at: Instant) {
        if time <= self.estimate_time(at).saturating_add(MAX_LEAD_MICROS) {
            self.observe_reading(ClockReading { time, at });
        }
    }

    pub fn observe_reading(&self, reading: ClockReading) {
        let offset = reading.time.saturating_sub(self.measure_age_micros(reading.at));
        self.offset.fetch_max(offset, Ordering::Relaxed);
    }

    /// Server time at the instant `at`, in microseconds since the Unix epoch.
    pub fn estimate_time(&self, at: Instant) -> u64 {
        self.offset.load(Ordering::Relaxed).saturating_add(self.measure_age_micros(at))
    }

    fn measure_age_micros(&self, at: Instant) -> u64 {
        to_micros(at.saturating_duration_since(self.created))
    }
}

fn to_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn differing_readings_advance_the_clock_to_the_latest() {
        let clock = ServerClock::new();
        let start = clock.created;
        clock.observe_reading(ClockReading { time: 1_000_000, at: start });
        clock.observe_reading(ClockReading { time: 900_000, at: start });
        assert_eq!(clock.estimate_time(start), 1_000_000);
        assert_eq!(clock.estimate_time(start + SECOND), 2_000_000);
        clock.observe_reading(ClockReading { time: 2_500_000, at: start + SECOND });
        assert_eq!(clock.estimate_time(start + SECOND * 2), 3_500_000);
    }

    #[test]
    fn first_attempt_ahead_of_the_node_is_capped() {
        let start = Instant::now();
        let node = ClockReading { time: 5_000_000, at: start + SECOND };
        assert_eq!(node.limit_to_node(9_000_000, start), 4_000_000);
        assert_eq!(node.limit_to_node(9_000_000, start + SECOND * 2), 6_000_000);
        assert_eq!(node.limit_to_node(3_000_000, start), 3_000_000);
    }
}
