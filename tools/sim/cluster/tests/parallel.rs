//! Spreads the seeds of one test over all cores.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use coronet_sim::for_each_seed;

/// Like [`for_each_seed`], on one thread per core. Returns the results in no particular order.
pub fn map_seeds<T: Send>(seeds: Range<u64>, check: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let first_unclaimed = AtomicU64::new(0);
    let results = Mutex::new(Vec::new());
    // Every thread passes all seeds in ascending order; the first one to reach a seed runs it.
    let run_if_unclaimed = |seed| {
        if first_unclaimed.fetch_max(seed + 1, Ordering::Relaxed) <= seed {
            let result = check(seed);
            results.lock().unwrap().push(result);
        }
    };
    std::thread::scope(|threads| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            threads.spawn(|| for_each_seed(seeds.clone(), run_if_unclaimed));
        }
    });
    results.into_inner().unwrap()
}

#[test]
fn each_seed_runs_once() {
    let expected = Mutex::new(Vec::new());
    for_each_seed(0..1000, |seed| expected.lock().unwrap().push(seed));
    let mut seeds = map_seeds(0..1000, |seed| seed);
    seeds.sort_unstable();
    assert_eq!(seeds, expected.into_inner().unwrap());
}
