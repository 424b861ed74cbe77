//! Hybrid logical clock: unique, rising timestamps close to wall time, which the caller passes in.

use std::fmt;

use thiserror::Error;

/// A clock that is further from the cluster time is reported as wrong.
pub const MAX_OFFSET_MICROS: u64 = 2_000_000;

/// Width of the counter that orders up to 4096 events within one microsecond.
const LOGICAL_BITS: u32 = 12;

/// A remote timestamp further than this ahead of the local wall clock is refused.
pub const MAX_AHEAD_MICROS: u64 = 60_000_000;

/// Microseconds since the Unix epoch in the upper 52 bits, a counter in the lower 12. Ordered as a
/// number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The earliest timestamp within a microsecond. Saturates in the year 2112.
    pub fn from_micros(micros: u64) -> Self {
        Hlc(micros.min(u64::MAX >> LOGICAL_BITS) << LOGICAL_BITS)
    }

    /// Microseconds since the Unix epoch.
    pub fn micros(self) -> u64 {
        self.0 >> LOGICAL_BITS
    }
}

impl fmt::Display for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}.{:06}+{}",
            self.micros() / 1_000_000,
            self.micros() % 1_000_000,
            self.0 & 0xfff
        )
    }
}

/// A remote timestamp was refused because it is more than [`MAX_AHEAD_MICROS`] ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "timestamp {stamp} is more than {MAX_AHEAD_MICROS} us ahead of this node's clock: synchronize \
     the clocks of all nodes"
)]
pub struct ClockSkewError {
    pub stamp: Hlc,
}

/// Issues timestamps, each later than all that it issued or observed before.
#[derive(Debug, Clone, Copy, Default)]
pub struct HybridClock {
    pub(crate) last: Hlc,
}

impl HybridClock {
    /// The next timestamp, never before the wall time.
    pub fn tick(&mut self, wall_micros: u64) -> Hlc {
        // A full counter carries into the microseconds.
        self.last = Hlc(self.last.0.saturating_add(1)).max(Hlc::from_micros(wall_micros));
        self.last
    }

    pub fn has_passed(&self, stamp: Hlc) -> bool {
        stamp <= self.last
    }

    /// Advances to a remote timestamp. Refuses one that is too far ahead: a node with a bad clock
    /// must not drag the whole cluster into the future.
    pub fn observe(&mut self, stamp: Hlc, wall_micros: u64) -> Result<(), ClockSkewError> {
        if stamp.micros() > wall_micros.saturating_add(MAX_AHEAD_MICROS) {
            return Err(ClockSkewError { stamp });
        }
        self.last = self.last.max(stamp);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ticks_rise_and_stay_close_to_wall_time(
            walls in prop::collection::vec(1_000_000_u64..2_000_000, 1..50),
            observed in 0_u64..2_000_000,
        ) {
            let mut clock = HybridClock::default();
            let mut last = Hlc::default();
            let mut highest = observed;
            clock.observe(Hlc::from_micros(observed), 1_000_000).unwrap();
            for wall in walls {
                highest = highest.max(wall);
                let stamp = clock.tick(wall);
                prop_assert!(stamp > last && stamp > Hlc::from_micros(observed));
                prop_assert!(stamp.micros() >= wall);
                prop_assert!(stamp.micros() <= highest + 1);
                last = stamp;
            }
        }
    }

    #[test]
    fn timestamp_too_far_ahead_is_refused() {
        let mut clock = HybridClock::default();
        let stamp = Hlc::from_micros(MAX_AHEAD_MICROS + 11);
        assert_eq!(clock.observe(stamp, 10), Err(ClockSkewError { stamp }));
        assert_eq!(clock.last, Hlc::default());
        assert_eq!(clock.observe(Hlc::from_micros(MAX_AHEAD_MICROS + 10), 10), Ok(()));
    }

    #[test]
    fn tick_saturates_at_the_last_timestamp() {
        let mut clock = HybridClock { last: Hlc(u64::MAX) };
        assert_eq!(clock.tick(u64::MAX), Hlc(u64::MAX));
    }
}
