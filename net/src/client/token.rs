//! Generates idempotency tokens and jitter.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use super::host::with_simulated;
use crate::frame::TOKEN_BYTES;

/// Generates tokens that are unique among all clients: two keyed hashes of a counter, with random
/// 128-bit keys per instance.
#[derive(Debug)]
pub(super) struct TokenGenerator {
    keys: [RandomState; 2],
    /// The children of a `fork` inherit the source of the keys.
    origin: (u32, SystemTime),
    counter: AtomicU64,
}

impl TokenGenerator {
    pub fn new() -> Self {
        Self {
            keys: [RandomState::new(), RandomState::new()],
            origin: (std::process::id(), SystemTime::now()),
            counter: AtomicU64::new(0),
        }
    }

    pub fn next(&self) -> [u8; TOKEN_BYTES] {
        let count = self.counter.fetch_add(1, Ordering::Relaxed);
        let mut token = [0; TOKEN_BYTES];
        for (half, key) in token.as_chunks_mut().0.iter_mut().zip(&self.keys) {
            *half = self.draw_number(key, count).to_le_bytes();
        }
        token
    }

    /// Random number that spreads the retries of many clients over time.
    pub fn draw_jitter(&self) -> u64 {
        self.draw_number(&self.keys[0], self.counter.fetch_add(1, Ordering::Relaxed))
    }

    fn draw_number(&self, key: &RandomState, count: u64) -> u64 {
        with_simulated(|host| host.random()).unwrap_or_else(|| key.hash_one((self.origin, count)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn tokens_are_unique_within_and_across_clients() {
        let first = TokenGenerator::new();
        let second = TokenGenerator::new();
        let all: BTreeSet<_> = (0..1000).flat_map(|_| [first.next(), second.next()]).collect();
        assert_eq!(all.len(), 2000);
    }
}
