//! The clocks by which pinned tokens age.
//!
//! A wall clock can step, and differ between nodes that are apart. So only two readings of the same
//! monotonic clock show that time has passed.

use crate::ids::Actor;

/// Lets a clock that has just started date tokens that are older.
const START_SECONDS: u64 = 3600;

/// Names one monotonic clock. A later start has a greater name, if the wall clocks are right.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ClockId(pub(super) u64);

impl ClockId {
    /// `wall_micros`: the start, since the Unix epoch.
    pub fn new(wall_micros: u64, owner: Actor) -> Self {
        ClockId((wall_micros / 1_000_000) << 32 | (wall_micros ^ owner.0) & u64::from(u32::MAX))
    }

    pub fn read(self, monotonic_micros: u64) -> Reading {
        let seconds = START_SECONDS + monotonic_micros / 1_000_000;
        Reading { clock: self, seconds: seconds.try_into().unwrap_or(u32::MAX) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Reading {
    pub(super) clock: ClockId,
    pub(super) seconds: u32,
}

/// The time of a write on its issuing replica.
#[derive(Debug, Clone, Copy, Default)]
pub struct TokenClock {
    pub wall_micros: u64,
    pub reading: Reading,
    /// A write that can still be repeated may have a timestamp by another wall clock: this one has
    /// started or stepped since, or a node has returned.
    pub is_unsteady: bool,
}

impl TokenClock {
    pub fn new(wall_micros: u64, reading: Reading, is_unsteady: bool) -> Self {
        TokenClock { wall_micros, reading, is_unsteady }
    }
}
