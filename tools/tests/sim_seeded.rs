//! Tests the checkers of the cluster simulation: each seeded bug (`coronet_probe::Bug`) is found
//! within a bounded number of seeds that pass without it.
#![cfg(debug_assertions)]
#![allow(clippy::expect_used)]

use coronet_probe::Bug;
use coronet_tools::sim::cluster::seeded::{checker_of, cluster_bugs, find_bug};
use coronet_tools::sim::cluster::{Options, run};

/// Several times as many seeds as any bug needs.
const MAX_SEEDS_PER_BUG: u64 = 300;

#[test]
fn every_seeded_bug_is_found() {
    let mut missed = Vec::new();
    for bug in cluster_bugs() {
        match find_bug(bug, 0..MAX_SEEDS_PER_BUG) {
            Some(report) => {
                let line = &report.violations[0];
                println!("{bug}: seed {}, {}: {line}", report.seed, checker_of(line));
            }
            None => missed.push(bug.name()),
        }
    }
    assert!(missed.is_empty(), "not found within {MAX_SEEDS_PER_BUG} seeds: {missed:?}");
}

#[test]
fn seeded_bug_replays_and_affects_only_its_run() {
    let broken = Options { bug: Some(Bug::AckOneShort), ..Options::default() };
    let first = run(0, &broken);
    let right = run(0, &Options::default());
    assert_eq!(first, run(0, &broken));
    assert_ne!(first.hash, right.hash);
    assert!(right.violations.is_empty(), "{:?}", right.violations);
}
