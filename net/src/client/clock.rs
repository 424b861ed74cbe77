//! The client's estimates of the nodes' clocks.
//!
//! Each connection has its own reading, so a wrong clock affects only the requests to its node.
//! The client's wall clock only reveals a suspend, during which its monotonic clock stops.

use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use super::host::{Instant, wall_time};
use super::lock;

/// The clocks of healthy nodes differ by less.
const MAX_SKEW_MICROS: u64 = 1_000_000;
/// A reading is outdated once the client's two clocks have moved this far apart.
const MAX_DIVERGENCE: Duration = Duration::from_millis(100);
/// Limits the readings that timestamps cause: a hybrid clock can stay ahead for hours.
const DOUBTED_MAX_AGE: Duration = Duration::from_secs(1);
/// Most groups of agreeing clocks; the oldest is dropped first.
const MAX_CLOCK_GROUPS: usize = 4;

/// A clock showed at least `time` at the instant `at`.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockReading {
    /// Microseconds since the Unix epoch.
    pub time: u64,
    pub at: Instant,
}

impl ClockReading {
    pub fn estimate_time(&self, at: Instant) -> u64 {
        let since = to_micros(at.saturating_duration_since(self.at));
        let before = to_micros(self.at.saturating_duration_since(at));
        self.time.saturating_add(since).saturating_sub(before)
    }

    fn agrees_with(&self, other: ClockReading) -> bool {
        self.estimate_time(other.at).abs_diff(other.time) <= MAX_SKEW_MICROS
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trust {
    Trusted,
    Doubted,
    Refuted,
}

/// The clock of a node according to its latest reply to HELLO on one connection.
#[derive(Debug)]
pub(super) struct NodeClock {
    reading: ClockReading,
    own_wall_time: SystemTime,
    trust: Trust,
}

impl NodeClock {
    pub fn new(time: u64) -> Self {
        let reading = ClockReading { time, at: Instant::now() };
        Self { reading, own_wall_time: wall_time(), trust: Trust::Trusted }
    }

    pub fn reading(&self) -> ClockReading {
        self.reading
    }

    pub fn is_outdated(&self, now: Instant, own_wall_time: SystemTime) -> bool {
        let age = now.saturating_duration_since(self.reading.at);
        let lead = own_wall_time.duration_since(self.own_wall_time + age);
        lead.unwrap_or_else(|lag| lag.duration()) > MAX_DIVERGENCE
            || self.trust == Trust::Refuted
            || (self.trust == Trust::Doubted && age >= DOUBTED_MAX_AGE)
    }

    /// The node has refused a write as too old.
    pub fn refute(&mut self) {
        self.trust = Trust::Refuted;
    }

    /// Returns whether the timestamp of a write fits the reading; if not, the reading is doubted.
    pub fn check_timestamp(&mut self, timestamp: ClockReading) -> bool {
        let fits = self.reading.agrees_with(timestamp);
        if !fits && self.trust == Trust::Trusted {
            self.trust = Trust::Doubted;
        }
        fits
    }
}

/// The latest time in each group of clocks that agree. Within a group, a write is therefore never
/// sent with an earlier time than a write that this client knows of.
#[derive(Debug, Default)]
pub(super) struct ServerClock {
    /// The group that was used last comes last.
    groups: Mutex<Vec<ClockReading>>,
}

impl ServerClock {
    /// Advances the group of the reading, and returns its latest time.
    pub fn observe_reading(&self, reading: ClockReading) -> ClockReading {
        let mut latest = reading;
        let mut groups = lock(&self.groups);
        groups.retain(|group| {
            let agrees = group.agrees_with(reading);
            if agrees && group.estimate_time(latest.at) > latest.time {
                latest = *group;
            }
            !agrees
        });
        if groups.len() == MAX_CLOCK_GROUPS {
            groups.remove(0);
        }
        groups.push(latest);
        latest
    }

    /// The time of the group that was used last, in microseconds since the Unix epoch.
    pub fn estimate_time(&self, at: Instant) -> u64 {
        lock(&self.groups).last().map_or(0, |group| group.estimate_time(at))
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
    fn reading_advances_to_the_latest_that_agrees_with_it() {
        let (clock, at) = (ServerClock::default(), Instant::now());
        let observe = |time| clock.observe_reading(ClockReading { time, at }).time;
        assert_eq!(observe(1_000_000), 1_000_000);
        assert_eq!(observe(60_000_000), 60_000_000);
        assert_eq!(observe(900_000), 1_000_000);
        assert_eq!(clock.estimate_time(at + SECOND), 2_000_000);
    }

    #[test]
    fn reading_is_extrapolated_in_both_directions() {
        let start = Instant::now();
        let node = ClockReading { time: 5_000_000, at: start + SECOND };
        assert_eq!(node.estimate_time(start), 4_000_000);
        assert_eq!(node.estimate_time(start + SECOND * 2), 6_000_000);
    }

    #[test]
    fn suspend_or_step_of_the_client_outdates_a_reading() {
        let clock = NodeClock::new(0);
        let now = clock.reading.at + SECOND * 60;
        let is_outdated =
            |seconds: u32| clock.is_outdated(now, clock.own_wall_time + SECOND * seconds);
        assert_eq!([59, 60, 61].map(is_outdated), [true, false, true]);
    }
}
