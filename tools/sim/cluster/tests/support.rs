//! Requests and checks that the tests of clusters and of single nodes share.

use std::ops::Range;

use coronet_net::codec::{PutBody, Request};
use coronet_net::{ErrorCode, Status};
use coronet_probe::Bug;
use coronet_sim_cluster::cluster::Report;

use crate::parallel::map_seeds;

pub const BUSY: Status = Status::Error(ErrorCode::Busy);

/// A write without a context.
pub fn build_put<'a>(key: &'a [u8], value: &'a [u8]) -> Request<'a> {
    Request::Put(PutBody { key, context: &[], value })
}

/// Seeded bugs exist only with debug assertions.
#[track_caller]
pub fn assert_holds_only_without(bug: Bug, holds: impl Fn(Option<Bug>) -> bool) {
    assert!(holds(None));
    assert!(!cfg!(debug_assertions) || !holds(Some(bug)), "{bug} is not found");
}

/// No run may have a violation, and writes must outnumber faults.
pub fn check_random_runs(seeds: Range<u64>, run: fn(u64, Option<Bug>) -> Report) {
    let reports = map_seeds(seeds, |seed| {
        let report = run(seed, None);
        if let Some(first) = report.violations.first() {
            println!("seed {seed} FAILED: {}: {first}", report.setting);
        }
        [report.acknowledged, report.reads, report.faults, report.violations.len() as u64]
    });
    let [writes, reads, faults, violations] =
        [0, 1, 2, 3].map(|at| reports.iter().map(|report| report[at]).sum::<u64>());
    println!("{} seeds, {writes} writes, {reads} reads, {faults} faults", reports.len());
    assert_eq!(violations, 0);
    assert!(writes > faults);
}

/// One of the seeds must report a violation that contains `text`, and pass without the bug.
#[cfg(debug_assertions)]
pub fn search_bug(
    bug: Bug,
    text: &str,
    mut seeds: impl Iterator<Item = u64>,
    run: impl Fn(u64, Option<Bug>) -> Report,
) {
    let finds = |seed: &u64| run(*seed, Some(bug)).violations.iter().any(|it| it.contains(text));
    let seed = seeds.find(finds).unwrap_or_else(|| panic!("{bug} is not found"));
    println!("{bug}: seed {seed}");
    assert_eq!(run(seed, None).violations, Vec::<String>::new(), "seed {seed}");
}
