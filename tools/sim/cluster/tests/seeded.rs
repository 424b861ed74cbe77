//! Tests the checkers of the cluster simulation: each seeded bug (`coronet_probe::Bug`) is found
//! within a bounded number of seeds that pass without it.
#![cfg(debug_assertions)]

use std::sync::atomic::{AtomicUsize, Ordering};

use coronet_probe::Bug;
use coronet_sim_cluster::cluster::seeded::{find_bug, find_checker, list_cluster_bugs};
use coronet_sim_cluster::cluster::{Options, run, upgrade};

use crate::support::search_bug;

/// A bug that 300 seeds do not expose counts as missed.
const MAX_SEEDS_PER_BUG: u64 = 300;

/// Where the search for a rare bug begins: its seed in `coronet sim --all-bugs`. An outdated entry
/// costs only time, because the search goes on through all other seeds.
const FIRST_SEEDS: &[(Bug, u64)] = &[
    (Bug::IssuerCountsEarly, 4),
    (Bug::DigestAlwaysMatches, 6),
    (Bug::StuckReplicaAwaited, 23),
    (Bug::FallbackDeniesValue, 41),
    (Bug::AvailableNeedsMajority, 38),
    (Bug::SuspectsHidden, 45),
    (Bug::RepairSkipped, 30),
    (Bug::WriteBackSkipped, 66),
    (Bug::ListIgnoresSplit, 14),
    (Bug::CleanupIgnoresSplit, 4),
    (Bug::ContextDropped, 30),
    (Bug::AbsentWithoutContext, 5),
    (Bug::LastWriteIgnoresDelete, 199),
    (Bug::RetryUndoesLaterWrite, 23),
    (Bug::SecondStepSkipped, 88),
    (Bug::ExpiryRewritesValue, 33),
    (Bug::ClockSpikeTrusted, 56),
    (Bug::KeyWearsOut, 11),
    (Bug::ExpirySkipped, 114),
    (Bug::DotsReissuedAfterExpiry, 181),
    (Bug::OldIncarnation, 181),
    (Bug::LargeMergeRefused, 68),
    (Bug::HintNotStored, 66),
    (Bug::HintsLostAtStart, 15),
    (Bug::LeafNotCompared, 76),
    (Bug::RepairOneWay, 2),
    (Bug::TransferCopiesNothing, 4),
    (Bug::RemainingReplicasCopyNothing, 15),
    (Bug::AbsentNodeIgnored, 7),
    (Bug::AckBeforeSync, 77),
    (Bug::WalChecksumIgnored, 38),
    (Bug::TableNotSynced, 6),
    (Bug::RecordAnsweredEarly, 11),
    (Bug::LateAnswerCountsForNext, 49),
    (Bug::FastWriteIgnoresMove, 16),
];

#[test]
#[ignore = "searches seeds for seeded bugs"]
fn every_seeded_bug_is_found() {
    let next_bug = AtomicUsize::new(0);
    std::thread::scope(|threads| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            threads.spawn(|| search_remaining_bugs(&next_bug));
        }
    });
}

fn search_remaining_bugs(next_bug: &AtomicUsize) {
    let mut missed = Vec::new();
    while let Some(bug) = list_cluster_bugs().nth(next_bug.fetch_add(1, Ordering::Relaxed)) {
        let first = FIRST_SEEDS.iter().find(|(rare, _)| *rare == bug).map_or(0, |(_, seed)| *seed);
        match find_bug(bug, first..MAX_SEEDS_PER_BUG).or_else(|| find_bug(bug, 0..first)) {
            Some(report) => {
                let line = &report.violations[0];
                println!("{bug}: seed {}, {}: {line}", report.seed, find_checker(line));
            }
            None => missed.push(bug.name()),
        }
    }
    assert!(missed.is_empty(), "not found within {MAX_SEEDS_PER_BUG} seeds: {missed:?}");
}

#[test]
#[ignore = "searches seeds for seeded bugs"]
fn upgrade_finds_a_raise_without_all_pledges() {
    search_bug(Bug::PledgesNotAwaited, "upgrade: ", 0..MAX_SEEDS_PER_BUG, upgrade::run_with_bug);
}

#[test]
fn seeded_bug_replays_and_affects_only_its_run() {
    let broken = Options { bug: Some(Bug::AckOneShort), ..Options::default() };
    let first = run(0, &broken);
    let correct = run(0, &Options::default());
    assert_eq!(first, run(0, &broken));
    assert_ne!(first.hash, correct.hash);
    assert!(correct.violations.is_empty(), "{:?}", correct.violations);
}
