//! Bounds the bytes per second that anti-entropy reads and sends.

use crate::Micros;

/// Unused time that later work may spend. Callers check a closed throttle every 50 ms; without this
/// allowance each check would admit one key, whatever the rate.
const MAX_BURST: Micros = 100_000;

/// Work starts while the throttle is open; spending bytes closes it for `bytes / rate` seconds.
#[derive(Debug, Clone, Copy)]
pub struct Throttle {
    bytes_per_second: u64,
    opens_at: Micros,
}

impl Throttle {
    pub fn new(bytes_per_second: u64) -> Self {
        Throttle { bytes_per_second: bytes_per_second.max(1), opens_at: 0 }
    }

    pub fn is_open(&self, now: Micros) -> bool {
        now >= self.opens_at
    }

    pub fn spend(&mut self, bytes: u64, now: Micros) {
        let time = u128::from(bytes) * 1_000_000 / u128::from(self.bytes_per_second);
        let time = Micros::try_from(time).unwrap_or(Micros::MAX);
        self.opens_at = self.opens_at.max(now.saturating_sub(MAX_BURST)).saturating_add(time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_keys_reach_the_rate_with_a_check_every_50_ms() {
        let mut throttle = Throttle::new(1_000_000);
        let mut bytes = 0;
        for now in (0..=10_000_000).step_by(50_000) {
            while throttle.is_open(now) {
                throttle.spend(100, now);
                bytes += 100;
            }
        }
        assert!((9_900_000..=10_100_000).contains(&bytes), "{bytes} bytes in 10 s");
    }

    #[test]
    fn spent_bytes_close_the_throttle_for_their_transfer_time() {
        let mut throttle = Throttle::new(1000);
        assert!(throttle.is_open(0));
        throttle.spend(500, MAX_BURST + 100);
        throttle.spend(500, MAX_BURST + 100);
        assert!(!throttle.is_open(1_000_099) && throttle.is_open(1_000_100));
        throttle.spend(u64::MAX, 0);
        assert!(!throttle.is_open(u64::MAX - 1), "no overflow");
    }
}
