//! The consumer's side of the change feed.

pub mod repeats;

/// Longest encoded position; holds the offsets of 14,000 data cores.
pub const MAX_POSITION_BYTES: usize = 256 << 10;

/// Where a consumer without a position begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FeedOrigin {
    #[default]
    Now = 0,
    Oldest = 1,
}

impl FeedOrigin {
    pub fn from_u8(number: u8) -> Option<Self> {
        [FeedOrigin::Now, FeedOrigin::Oldest].get(usize::from(number)).copied()
    }
}
