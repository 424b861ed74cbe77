//! The secret with which a node masks keys at its start.

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use coronet_ring::gossip::mask_secret::MaskSecret;

use crate::node::state_file::{MASK_SECRET, decode_mask_secret};

/// A damaged file counts as none: the other nodes still have the secret, and no data depends on it.
pub(super) fn read_mask_secret(data_dir: &Path) -> Option<MaskSecret> {
    decode_mask_secret(&std::fs::read(data_dir.join(MASK_SECRET.name)).ok()?).ok()
}

pub(super) fn draw_mask_secret() -> MaskSecret {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // Its key of 128 bits comes from the kernel.
    let random = RandomState::new();
    let [high, low] = [0, 1].map(|half| u128::from(random.hash_one(half)));
    let drawn_at = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
    MaskSecret { drawn_at, bytes: (high << 64 | low).to_le_bytes() }
}
