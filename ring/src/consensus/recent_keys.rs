//! Tells the keys that have had an operation lately, and so are likely to have competing ones.

use crate::coordinate::Micros;
use crate::key_hash;

/// 256 KiB, for the keys of 256 concurrent rounds while they are busy. A key that loses its slot
/// only costs a failed round.
const SLOTS: usize = 1 << 14;
/// A key is busy for the time of so many rounds, within these bounds. At whatever rate its operations
/// reach three replicas, a shortcut then meets another round in at most 1 of 40 of them.
const BUSY_ROUNDS: u64 = 32;
const MIN_BUSY_TIME: Micros = 250_000;
const MAX_BUSY_TIME: Micros = 10_000_000;

/// The hash of a key, and the time of its last operation.
#[derive(Debug)]
pub(super) struct RecentKeys(Vec<(u64, Micros)>);

impl RecentKeys {
    pub(super) fn new() -> Self {
        RecentKeys(vec![(0, 0); SLOTS])
    }

    /// Returns whether the key was busy before.
    pub(super) fn mark_busy(&mut self, key: &[u8], now: Micros, round_time: Micros) -> bool {
        let hash = key_hash(key);
        let (last, at) = std::mem::replace(&mut self.0[hash as usize % SLOTS], (hash, now));
        let busy_time = (BUSY_ROUNDS * round_time).clamp(MIN_BUSY_TIME, MAX_BUSY_TIME);
        last == hash && now < at.saturating_add(busy_time)
    }
}
