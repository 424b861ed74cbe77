//! Tells the keys whose blind writes keep colliding, because several replicas issue them.
//!
//! A collision costs both writes a second step. At a low rate that is cheaper than to send all writes
//! of the key to one replica, unless its value is large.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use coronet_lsm::env::Nanos;

/// 8 KiB. A key that loses its slot only collides again.
const SLOTS: usize = 256;
/// So many collisions make a key contended, if none of them is longer after the last one than the gap.
const MIN_COLLISIONS: usize = 8;
const MAX_GAP: Duration = Duration::from_millis(20);
/// A collision counts once more for each 4 KiB of its objects.
const BYTES_PER_COLLISION: usize = 4 << 10;
const CONTENDED_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Default)]
struct Slot {
    hash: u64,
    collisions: usize,
    collided_at: Nanos,
    contended_until: Nanos,
}

/// Keys are named by the hash of key and keyspace.
pub(in crate::node::shard) struct Contention {
    slots: RefCell<Vec<Slot>>,
    /// The latest time of any slot.
    any_until: Cell<Nanos>,
}

impl Contention {
    pub fn new() -> Self {
        Contention { slots: RefCell::new(vec![Slot::default(); SLOTS]), any_until: Cell::default() }
    }

    pub fn record_collision(&self, hash: u64, bytes: usize, now: Nanos) {
        let mut slots = self.slots.borrow_mut();
        let slot = &mut slots[hash as usize % SLOTS];
        if slot.hash != hash && now < slot.contended_until {
            return;
        }
        if slot.hash != hash || now.since(slot.collided_at) > MAX_GAP {
            slot.collisions = 0;
        }
        (slot.hash, slot.collided_at) = (hash, now);
        slot.collisions = slot.collisions.saturating_add(1 + bytes / BYTES_PER_COLLISION);
        if slot.collisions >= MIN_COLLISIONS {
            self.mark_contended(slot, now);
        }
    }

    /// The writes of a contended key no longer collide. It stays so while they overlap on this core.
    pub fn record_overlap(&self, hash: u64, now: Nanos) {
        if self.is_contended(hash, now) {
            self.mark_contended(&mut self.slots.borrow_mut()[hash as usize % SLOTS], now);
        }
    }

    fn mark_contended(&self, slot: &mut Slot, now: Nanos) {
        slot.contended_until = now.after(CONTENDED_TIME);
        self.any_until.set(slot.contended_until);
    }

    #[inline]
    pub fn has_contended_keys(&self, now: Nanos) -> bool {
        now < self.any_until.get()
    }

    pub fn is_contended(&self, hash: u64, now: Nanos) -> bool {
        let slot = self.slots.borrow()[hash as usize % SLOTS];
        slot.hash == hash && now < slot.contended_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Nanos {
        Nanos(millis * 1_000_000)
    }

    #[test]
    fn key_is_contended_after_a_run_of_collisions_or_a_large_one() {
        let contention = Contention::new();
        for step in 0..8 {
            contention.record_collision(1, 100, at(step * 50));
            contention.record_collision(2, 100, at(350 + step));
        }
        contention.record_collision(3, 32 << 10, at(360));
        let contended = [1, 2, 3, 2 + SLOTS as u64].map(|it| contention.is_contended(it, at(360)));
        assert_eq!(contended, [false, true, true, false]);
        [1, 2].into_iter().for_each(|hash| contention.record_overlap(hash, at(2000)));
        assert_eq!([1, 2, 3].map(|it| contention.is_contended(it, at(3000))), [false, true, false]);
        assert!(!contention.has_contended_keys(at(4000)));
    }
}
