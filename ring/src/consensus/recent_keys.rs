//! Tells the keys that have had an operation lately, and so are likely to have competing ones.

use super::maxima::Maxima;
use crate::{Micros, key_hash};

/// A key is busy for the time of so many rounds. At whatever rate its operations reach three replicas,
/// at most 1 of 40 is then a shortcut that meets another round.
const BUSY_ROUNDS: u64 = 32;
const MIN_BUSY_TIME: Micros = 250_000;
const MAX_BUSY_TIME: Micros = 10_000_000;

/// By the hash of a key, the time of its last operation. While more than some 10,000 keys are busy,
/// others count as busy too, which costs them the round trip to their leader.
#[derive(Debug, Default)]
pub(super) struct RecentKeys(Maxima);

impl RecentKeys {
    /// Returns whether the key was busy before.
    pub(super) fn mark_busy(&mut self, key: &[u8], now: Micros, round_time: Micros) -> bool {
        let last = std::mem::replace(self.0.find_number(key_hash(key)), now.max(1));
        let busy_time = (BUSY_ROUNDS * round_time).clamp(MIN_BUSY_TIME, MAX_BUSY_TIME);
        last > 0 && now < last.saturating_add(busy_time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warm_keys_do_not_push_each_other_out() {
        let mut keys = RecentKeys::default();
        let mut count_busy =
            |now| (0..1000_u32).filter(|key| keys.mark_busy(&key.to_le_bytes(), now, 0)).count();
        assert_eq!([0, 1000, MIN_BUSY_TIME + 1000].map(&mut count_busy), [0, 1000, 0]);
    }
}
