//! The clock by which entries expire.

use crate::env::Nanos;
use coronet_probe::{Bug, seeded};
use std::cell::Cell;
use std::time::Duration;

/// Largest step of the wall clock against the monotonic clock that is accepted immediately.
const MAX_STEP: Duration = Duration::from_secs(1);
/// A step above [`MAX_STEP`] is accepted once it has lasted this long.
const MIN_STEP_DURATION: Duration = Duration::from_secs(60);

/// Follows the wall clock, but ignores a jump that is soon corrected: compaction would delete what
/// has not expired. Runs backward only after a lasting correction: without it, a clock that was a
/// year ahead when the engine opened would hide for a year what other nodes have written.
#[derive(Debug)]
pub(crate) struct ExpiryClock {
    last: Cell<Reading>,
    /// Replaces the wall clock once the owner of the engine has set the time.
    given: Cell<Option<GivenTime>>,
}

#[derive(Debug, Clone, Copy)]
struct GivenTime {
    /// Wall time minus monotonic time, in microseconds and modulo 2^64.
    base: u64,
    /// After a small adjustment backward the clock rests here, so that expired entries stay expired.
    floor: u64,
}

impl GivenTime {
    #[inline]
    fn read(self, monotonic: Nanos) -> u64 {
        self.base.wrapping_add(monotonic.0 / 1000).max(self.floor)
    }
}

#[derive(Debug, Clone, Copy)]
struct Reading {
    monotonic: Nanos,
    wall_micros: u64,
    step: Option<Step>,
}

/// An unconfirmed jump of the wall clock.
#[derive(Debug, Clone, Copy)]
struct Step {
    since: Nanos,
    is_ahead: bool,
    /// Smallest distance from the expected time since the jump.
    micros: u64,
}

impl Step {
    /// Whether a reading that is `distance` microseconds off belongs to this jump.
    fn is_continued_by(&self, is_ahead: bool, distance: u64) -> bool {
        self.is_ahead == is_ahead && distance <= self.micros.saturating_add(to_micros(MAX_STEP))
    }
}

fn to_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl ExpiryClock {
    pub fn new(monotonic: Nanos, wall_micros: u64) -> Self {
        let last = Cell::new(Reading { monotonic, wall_micros, step: None });
        ExpiryClock { last, given: Cell::new(None) }
    }

    pub fn set(&self, monotonic: Nanos, wall_micros: u64) {
        let shown = self.extrapolate(monotonic);
        let floor = if shown.abs_diff(wall_micros) <= to_micros(MAX_STEP) { shown } else { 0 };
        self.given
            .set(Some(GivenTime { base: wall_micros.wrapping_sub(monotonic.0 / 1000), floor }));
    }

    /// The last reading, advanced by the monotonic time since then.
    pub fn extrapolate(&self, monotonic: Nanos) -> u64 {
        if let Some(given) = self.given.get() {
            return given.read(monotonic);
        }
        let last = self.last.get();
        last.wall_micros.saturating_add(monotonic.0.saturating_sub(last.monotonic.0) / 1000)
    }

    /// Microseconds since the Unix epoch.
    #[inline]
    pub fn now(&self, monotonic: Nanos, wall_micros: u64) -> u64 {
        if let Some(given) = self.given.get() {
            return given.read(monotonic);
        }
        let last = self.last.get();
        let expected = self.extrapolate(monotonic);
        let is_ahead = wall_micros > expected;
        let distance = wall_micros.abs_diff(expected);
        let next = if distance <= to_micros(MAX_STEP) || seeded(Bug::ClockSpikeTrusted) {
            let wall_micros = wall_micros.max(last.wall_micros);
            Reading { monotonic, wall_micros, step: None }
        } else {
            let step = match last.step.filter(|step| step.is_continued_by(is_ahead, distance)) {
                Some(step) => Step { micros: step.micros.min(distance), ..step },
                None => Step { since: monotonic, is_ahead, micros: distance },
            };
            if monotonic.since(step.since) < MIN_STEP_DURATION {
                Reading { monotonic, wall_micros: expected, step: Some(step) }
            } else {
                let corrected = match is_ahead {
                    true => expected.saturating_add(step.micros),
                    false => expected.saturating_sub(step.micros),
                };
                Reading { monotonic, wall_micros: corrected, step: None }
            }
        };
        self.last.set(next);
        next.wall_micros
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Arguments and result are in seconds.
    fn read_clock(clock: &ExpiryClock, monotonic: u64, wall: u64) -> u64 {
        clock.now(Nanos(monotonic * 1_000_000_000), wall * 1_000_000) / 1_000_000
    }

    #[test]
    fn short_jump_of_the_wall_clock_is_ignored() {
        let clock = ExpiryClock::new(Nanos(0), 1_000_000_000);
        assert_eq!(read_clock(&clock, 5, 1_005), 1_005);
        assert_eq!(read_clock(&clock, 6, 900_000), 1_006, "ahead");
        assert_eq!(read_clock(&clock, 7, 900_001), 1_007);
        assert_eq!(read_clock(&clock, 8, 1_008), 1_008, "corrected");
        assert_eq!(read_clock(&clock, 9, 500), 1_009, "behind");
        assert_eq!(read_clock(&clock, 10, 1_010), 1_010, "corrected");
        assert_eq!(clock.now(Nanos(10_000_000_000), 1_009_900_000), 1_010_000_000, "adjusted");
    }

    #[test]
    fn lasting_jump_is_accepted_after_a_minute() {
        let clock = ExpiryClock::new(Nanos(0), 0);
        assert_eq!(read_clock(&clock, 10, 900_000), 10);
        assert_eq!(read_clock(&clock, 69, 900_059), 69);
        assert_eq!(read_clock(&clock, 70, 900_060), 900_060);
    }

    #[test]
    fn clock_that_was_ahead_at_first_is_corrected_after_a_minute() {
        let clock = ExpiryClock::new(Nanos(0), 900_000_000_000);
        assert_eq!(read_clock(&clock, 10, 1_010), 900_010);
        assert_eq!(read_clock(&clock, 69, 1_069), 900_069);
        assert_eq!(read_clock(&clock, 70, 1_070), 1_070);
    }

    #[test]
    fn jump_during_the_confirmation_of_another_is_not_accepted() {
        let clock = ExpiryClock::new(Nanos(0), 0);
        assert_eq!(read_clock(&clock, 10, 15), 10);
        assert_eq!(read_clock(&clock, 71, 900_000), 71);
        assert_eq!(read_clock(&clock, 72, 77), 72);
    }
}
