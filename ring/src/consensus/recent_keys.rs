//! Tells the keys that have had an operation lately, and so are likely to have competing ones.

use crate::coordinate::Micros;
use crate::key_hash;

/// 16 KiB. A key that loses its slot only costs a failed round.
const SLOTS: usize = 1024;
/// Longer than a round on slow disks.
const BUSY_TIME: Micros = 250_000;

/// The hash of a key, and until when it is busy.
#[derive(Debug)]
pub(super) struct RecentKeys(Vec<(u64, Micros)>);

impl RecentKeys {
    pub(super) fn new() -> Self {
        RecentKeys(vec![(0, 0); SLOTS])
    }

    /// Returns whether the key was busy before.
    pub(super) fn mark_busy(&mut self, key: &[u8], now: Micros) -> bool {
        let hash = key_hash(key);
        let slot = &mut self.0[hash as usize % SLOTS];
        let (last, until) = std::mem::replace(slot, (hash, now.saturating_add(BUSY_TIME)));
        last == hash && now < until
    }
}
