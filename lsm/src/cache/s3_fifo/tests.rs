use super::*;
use crate::TableUid;
use proptest::prelude::*;

fn build_key(n: u64) -> BlockKey {
    BlockKey { uid: TableUid(n % 7), offset: n / 7 * 4096 }
}

fn has_block(cache: &S3Fifo<u64>, at: u32) -> bool {
    cache.slots[at as usize].block.is_some()
}

fn check_invariants(cache: &S3Fifo<u64>) {
    let queued: Vec<u32> = cache.small.iter().chain(&cache.main).copied().collect();
    let weight = |at: &u32| u64::from(cache.slots[*at as usize].weight);
    assert_eq!(
        cache.bytes,
        queued.iter().filter(|at| has_block(cache, **at)).map(weight).sum::<u64>()
    );
    assert_eq!(cache.small_bytes, cache.small.iter().map(weight).sum::<u64>());
    assert!(cache.bytes <= cache.budget);
    assert_eq!(cache.by_key.len() + cache.removed, queued.len());
    assert!(cache.removed <= MAX_REMOVED_SLOTS + cache.by_key.len() / 2);
    assert!(
        queued
            .iter()
            .filter(|at| has_block(cache, **at))
            .all(|at| cache.by_key[&cache.slots[*at as usize].key] == *at)
    );
    assert!(cache.free.iter().all(|at| cache.slots[*at as usize].block.is_none()));
    assert_eq!(cache.slots.len(), queued.len() + cache.free.len());
    assert!(cache.ghost_keys.iter().all(|key| cache.ghosts.contains(key)));
}

proptest! {
    #[test]
    fn any_slot_hint_finds_the_right_block(
        steps in prop::collection::vec((0u64..60, 0usize..2000, 0u32..80, 0u8..5), 1..400),
        budget in 500u64..30_000,
    ) {
        let mut cache = S3Fifo::new(budget);
        for (n, bytes, slot_hint, action) in steps {
            let slot_hint = Cell::new(slot_hint);
            match cache.get(build_key(n), &slot_hint).map(|(block, _)| *block) {
                Some(_) if action == 4 => {
                    cache.remove(build_key(n));
                    prop_assert_eq!(cache.peek(build_key(n), &slot_hint), None);
                }
                Some(found) => {
                    prop_assert_eq!(found, n);
                    prop_assert_eq!(cache.slots[slot_hint.get() as usize].block, Some(n));
                }
                None if action < 2 => {
                    match action {
                        0 => cache.insert(build_key(n), n, bytes),
                        _ => cache.insert_warm(build_key(n), n, bytes),
                    }
                    let fits = bytes as u64 + SLOT_OVERHEAD_BYTES <= budget;
                    prop_assert_eq!(cache.peek(build_key(n), &slot_hint).is_some(), fits);
                }
                None => {}
            }
            check_invariants(&cache);
        }
    }
}

#[test]
fn slots_of_removed_blocks_are_reused() {
    let mut cache = S3Fifo::new(1 << 30);
    for n in 0..100_000 {
        cache.insert(build_key(n), n, 1000);
        sample_invariants(&cache, n);
        if n >= 10 {
            cache.remove(build_key(n - 10));
        }
    }
    assert_eq!(cache.by_key.len(), 10);
    assert!(cache.slots.len() < 1000, "{} slots for ten blocks", cache.slots.len());
}

fn sample_invariants(cache: &S3Fifo<u64>, n: u64) {
    if n.is_multiple_of(997) {
        check_invariants(cache);
    }
}

#[test]
fn scan_evicts_no_used_block() {
    let mut cache = S3Fifo::new(100 * (1000 + SLOT_OVERHEAD_BYTES));
    let slot_hint = Cell::new(0);
    for round in 0..3 {
        for n in 0..50 {
            if cache.get(build_key(n), &slot_hint).is_none() {
                assert_eq!(round, 0, "block {n} is gone");
                cache.insert(build_key(n), n, 1000);
            }
        }
    }
    for n in 1000..2000 {
        cache.insert(build_key(n), n, 1000);
    }
    assert!((0..50).all(|n| cache.peek(build_key(n), &slot_hint) == Some(&n)));
    check_invariants(&cache);
}

/// A cache of 100 blocks whose main queue is full of blocks that are no longer used.
fn build_settled_cache() -> (S3Fifo<u64>, Cell<u32>) {
    let mut cache = S3Fifo::new(100 * (1000 + SLOT_OVERHEAD_BYTES));
    let slot_hint = Cell::new(0);
    for n in 0..300 {
        cache.insert(build_key(n), n, 1000);
        cache.get(build_key(n), &slot_hint);
    }
    (cache, slot_hint)
}

#[test]
fn warm_blocks_survive_while_they_are_read() {
    let (mut cache, slot_hint) = build_settled_cache();
    // Half of the budget, five times the small queue.
    for n in 1000..1050 {
        cache.insert_warm(build_key(n), n, 1000);
    }
    assert!((1000..1050).all(|n| cache.get(build_key(n), &slot_hint).is_some()));
    check_invariants(&cache);
}

/// Offers warm blocks; returns the admitted ones.
fn offer_warm(cache: &mut S3Fifo<u64>, keys: std::ops::Range<u64>) -> Vec<u64> {
    let mut admitted = Vec::new();
    for n in keys {
        if cache.try_admit_warm() {
            cache.insert_warm(build_key(n), n, 1000);
            admitted.push(n);
        }
    }
    admitted
}

#[test]
fn unread_warm_blocks_are_sampled_until_read_again() {
    let (mut cache, slot_hint) = build_settled_cache();
    offer_warm(&mut cache, 1000..5000);
    let samples = offer_warm(&mut cache, 5000..5320).len();
    assert_eq!(samples, 320 / SAMPLE_ONE_IN as usize);
    // From here on every admitted block is read.
    for first in (6000..40_000).step_by(10) {
        for n in offer_warm(&mut cache, first..first + 10) {
            cache.get(build_key(n), &slot_hint);
        }
    }
    assert_eq!(offer_warm(&mut cache, 50_000..50_100).len(), 100, "all are admitted again");
    check_invariants(&cache);
}

#[test]
fn unread_warm_blocks_evict_no_used_block() {
    let (mut cache, slot_hint) = build_settled_cache();
    let mut lost = 0;
    for written in 1000..5000 {
        cache.insert_warm(build_key(written), written, 1000);
        // Rarer than one round of the main queue if all warm blocks entered it.
        for n in (500..530).filter(|_| written % 150 == 0) {
            if cache.get(build_key(n), &slot_hint).is_none() {
                cache.insert(build_key(n), n, 1000);
                cache.get(build_key(n), &slot_hint);
                lost += usize::from(written > 3000);
            }
        }
    }
    assert_eq!(lost, 0);
    check_invariants(&cache);
}

#[test]
fn block_that_returns_soon_enters_the_main_queue() {
    let mut cache = S3Fifo::new(20 * (1000 + SLOT_OVERHEAD_BYTES));
    let slot_hint = Cell::new(0);
    // The ghost queue is as long as the main queue.
    for n in 0..10 {
        cache.insert(build_key(n), n, 1000);
        cache.get(build_key(n), &slot_hint);
    }
    for n in 100..120 {
        cache.insert(build_key(n), n, 1000);
    }
    let evicted = (100..120).find(|n| cache.peek(build_key(*n), &slot_hint).is_none()).unwrap();
    cache.insert(build_key(evicted), evicted, 1000);
    for n in 200..230 {
        cache.insert(build_key(n), n, 1000);
    }
    assert_eq!(cache.peek(build_key(evicted), &slot_hint), Some(&evicted));
}

#[test]
fn slot_takes_one_cache_line() {
    assert_eq!(size_of::<Slot<crate::cache::CachedBlock>>(), 64);
}
