//! Limits the bytes per second of concurrent tasks.

use std::cell::Cell;
use std::time::Duration;

/// Unused time up to 100 ms may be caught up, because timers are coarser than small requests.
const MAX_BURST: Duration = Duration::from_millis(100);

pub struct RateLimit {
    /// 0 means unlimited.
    bytes_per_second: u64,
    /// When all bytes reserved so far are due.
    reserved_until: Cell<Duration>,
}

impl RateLimit {
    pub fn new(bytes_per_second: u64) -> Self {
        RateLimit { bytes_per_second, reserved_until: Cell::default() }
    }

    /// Returns how long the caller must wait before it transfers the bytes, if at all.
    pub fn reserve_bytes(&self, bytes: usize, now: Duration) -> Option<Duration> {
        let nanos = (bytes as u64 * 1_000_000_000).checked_div(self.bytes_per_second)?;
        let start = self.reserved_until.get().max(now.saturating_sub(MAX_BURST));
        self.reserved_until.set(start + Duration::from_nanos(nanos));
        self.reserved_until.get().checked_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_add_up_and_idle_time_is_not_saved() {
        let limit = RateLimit::new(1000);
        let millis = Duration::from_millis;
        assert_eq!(limit.reserve_bytes(500, millis(0)), Some(millis(500)));
        assert_eq!(limit.reserve_bytes(500, millis(0)), Some(millis(1000)));
        assert_eq!(limit.reserve_bytes(500, millis(60_000)), Some(millis(400)));
        assert_eq!(RateLimit::new(0).reserve_bytes(1 << 20, millis(0)), None);
    }
}
