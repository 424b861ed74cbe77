//! Simulated clusters uphold their guarantees under faults of nodes, network, disks and clocks.
//!
//! `CORONET_SIM_SEED=7` repeats one seed, `1000..2000` runs other ones.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use coronet_probe::{AVAILABLE, Bug, Mark};
use coronet_sim::for_each_seed;
use coronet_sim_cluster::checkers::staleness::Staleness;
use coronet_sim_cluster::cluster::fault::{ALL, Fault, MEMBERSHIP};
use coronet_sim_cluster::cluster::operations::{Operation, StepSelection};
use coronet_sim_cluster::cluster::{Options, Report, recovery_time, run, upgrade};

use crate::parallel::map_seeds;

/// Coverage marks that the seeds of this file do not reach.
const RARE_MARKS: [Mark; 11] = [
    // Need more data than the cache holds; `repair.rs` has such runs.
    Mark::ColdBaseMatches,
    Mark::ColdCopyMatches,
    Mark::ColdPromiseConfirms,
    Mark::HeadReplacesRead,
    // Needs many writes of a key without a read in between.
    Mark::TooManySiblings,
    // Needs two concurrent writes of a key whose versions are only on disk.
    Mark::KeyLocked,
    // Needs a replica that applies a write after the coordinator has retried on another one.
    Mark::WriteHasTwoDots,
    // Needs a node that lost data and retained its incarnation. Nodes of this simulation never stop
    // cleanly, so each start has a new incarnation.
    Mark::IncarnationRenewed,
    // Needs a damaged block that is read before its disk is replaced.
    Mark::DamageDropped,
    // Needs a power failure in the middle of a WAL write.
    Mark::TornTail,
    // Needs a burst of writes while the disk is slow to prepare a segment.
    Mark::WalOutrun,
];

/// The seeded bug that `CORONET_SIM_BUG` names; used by the test of failure messages.
fn read_seeded_bug() -> Option<Bug> {
    let name = std::env::var("CORONET_SIM_BUG").ok()?;
    Some(Bug::from_name(&name).expect("a bug of tools/probe/src/bugs.rs"))
}

fn check_seed(seed: u64) -> Report {
    let bug = read_seeded_bug();
    let report = run(seed, &Options { bug, ..Options::default() });
    let with = bug.map(|bug| format!(" --bug {bug}")).unwrap_or_default();
    assert!(
        report.violations.is_empty(),
        "seed {seed} ({}):\n{}\nrepeat with: coronet sim --seed {seed}{with}",
        report.setting,
        report.violations.join("\n")
    );
    report
}

#[track_caller]
fn assert_passes(seed: u64, options: &Options) -> Report {
    let report = run(seed, options);
    assert!(
        report.violations.is_empty(),
        "seed {seed}, {options:?}:\n{}",
        report.violations.join("\n")
    );
    report
}

#[test]
#[ignore = "simulates many histories"]
fn clusters_pass_all_checkers_and_coverage_marks() {
    let results = map_seeds(0..200, |seed| {
        let report = check_seed(seed);
        (report.acknowledged, report.marks)
    });
    if std::env::var("CORONET_SIM_SEED").is_ok() {
        return;
    }
    let acknowledged: u64 = results.iter().map(|(count, _)| count).sum();
    assert!(acknowledged > 500, "{acknowledged} writes were acknowledged, expected over 500");
    let expected = Mark::ALL.iter().filter(|mark| AVAILABLE && !RARE_MARKS.contains(mark));
    let mut unreached = Vec::from_iter(expected);
    unreached.retain(|mark| results.iter().all(|(_, marks)| !marks.contains_key(mark)));
    // A write meets the ingestion of its key in one seed of some hundred, and any change of timing moves it.
    for first in (200..1200).step_by(20) {
        if !unreached.is_empty() {
            let further = map_seeds(first..first + 20, |seed| check_seed(seed).marks);
            unreached.retain(|mark| further.iter().all(|marks| !marks.contains_key(mark)));
        }
    }
    assert!(unreached.is_empty(), "marks that no seed reached: {unreached:?}");
}

#[test]
#[ignore = "simulates many histories"]
fn nodes_go_forward_and_back_under_faults_until_the_version_is_raised() {
    map_seeds(0..16, |seed| {
        let report = upgrade::run(seed);
        println!("seed {seed}: {} writes, {} faults", report.acknowledged, report.faults);
        assert_eq!(report.violations, Vec::<String>::new(), "{}", report.setting);
    });
}

#[test]
#[ignore = "simulates many histories"]
fn deleted_queue_items_are_collected_and_never_return() {
    map_seeds(0..12, |seed| {
        // The default interval takes 20 times as long.
        let repair_interval = (seed > 0).then_some(3);
        let nodes = Some(3 + seed as usize % 2);
        let options = Options { is_queue: true, nodes, repair_interval, ..Options::default() };
        let report = assert_passes(seed, &options);
        assert!(report.marks.contains_key(&Mark::GarbageCollected) || !AVAILABLE);
    });
}

#[test]
#[ignore = "simulates a heavy load"]
fn large_values_and_many_hints_pass_links_of_limited_bandwidth() {
    map_seeds(0..3, |seed| assert_passes(seed, &Options { is_bulk: true, ..Options::default() }));
}

#[test]
fn stale_nodes_stop_no_collection_and_neither_resurrect_nor_lose_items() {
    map_seeds(0..3, |seed| {
        let options = Options {
            stale_after: Some(3),
            ..Options::new(3 + seed as usize % 3, &[Fault::Reset]).queue()
        };
        assert_passes(seed, &options);
    });
}

#[test]
#[ignore = "simulates many histories"]
fn two_regions_converge_and_collect_without_resurrecting_items() {
    map_seeds(0..2, |seed| {
        let options = Options {
            has_regions: true,
            ..Options::new(2 + seed as usize, &[Fault::Kill, Fault::Partition]).queue()
        };
        assert_passes(seed, &options);
    });
}

/// Runs seeds derived from the clock; a failure names its seed.
#[test]
fn random_seeds_pass() {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let first = now.as_nanos() as u64 >> 8;
    for_each_seed(first..first + 10, |seed| {
        check_seed(seed);
    });
}

/// The output of `random_seeds_pass` in continuous integration is enough to repeat the failure.
#[cfg(debug_assertions)]
#[test]
fn failing_random_seed_is_printed_and_repeatable() {
    let bug = Bug::AckOneShort;
    let fresh = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "cluster::random_seeds_pass"])
        .env("CORONET_SIM_BUG", bug.name())
        .env_remove("CORONET_SIM_SEED")
        .output()
        .unwrap();
    assert!(!fresh.status.success(), "the bug is not found");
    let text = String::from_utf8_lossy(&fresh.stdout) + String::from_utf8_lossy(&fresh.stderr);
    let command = text.lines().find_map(|line| line.strip_prefix("repeat with: coronet sim "));
    let seed = command.and_then(|command| command.strip_suffix(" --bug ack-one-short"));
    let seed = seed.and_then(|seed| seed.strip_prefix("--seed ")?.parse().ok());
    let seed: u64 = seed.unwrap_or_else(|| panic!("no seed is printed:\n{text}"));
    let report = run(seed, &Options { bug: Some(bug), ..Options::default() });
    assert!(!report.violations.is_empty(), "seed {seed} does not fail again");
    report.violations.iter().for_each(|line| assert!(text.contains(line), "{line}\n{text}"));
}

#[test]
fn same_seed_replays_same_cluster() {
    // The last two have applications.
    for seed in [3, 4, 7, 8] {
        let first = run(seed, &Options::default());
        assert_eq!(first, run(seed, &Options::default()), "seed={seed}");
    }
}

/// Runs three nodes with one kind of fault, which must occur at least once.
fn assert_survives(fault: Fault, seeds: [u64; 2]) {
    let mut injected = 0;
    for seed in seeds {
        let options = Options::new(3, &[fault]).seconds(8);
        injected += assert_passes(seed, &options).faults;
    }
    assert!(injected > 0, "{fault:?} was never injected");
}

#[test]
#[ignore = "simulates many histories"]
fn cluster_survives_each_fault_alone() {
    for (number, fault) in (0..).zip(ALL) {
        assert_survives(fault, [100 + number, 200 + number]);
    }
}

#[test]
fn nodes_join_leave_and_are_removed_amid_crashes() {
    let faults = Some([&MEMBERSHIP[..], &[Fault::Rebalance, Fault::Power]].concat());
    let options = Options { nodes: Some(4), faults, millis: Some(12_000), ..Options::default() };
    map_seeds(0..8, |seed| assert_passes(seed, &options));
}

#[test]
fn n_grows_and_shrinks_amid_crashes() {
    let options = Options::new(4, &[Fault::Replicas, Fault::Power, Fault::Partition]).seconds(15);
    for_each_seed(0..4, |seed| {
        assert_passes(seed, &options);
    });
}

/// Regression, seed 106: a frame with a corrupt length stalled its link for minutes.
#[test]
fn corrupt_frame_length_does_not_stall_link() {
    assert_survives(Fault::Corrupt, [106, 206]);
}

/// Regression: a fallback replica with a slow disk searched for hints between the write of a hint
/// and its commit, missed it and never searched again. The object was not delivered.
#[test]
fn hint_committed_late_is_delivered() {
    assert_passes(7_600_000_786, &Options { nodes: Some(5), ..Options::default() });
}

/// Regression: with seven nodes, one suspected another after 1.25 s without a heartbeat through the
/// others, while a listing was in progress.
#[test]
fn node_known_through_others_is_not_suspected() {
    assert_passes(8_112_000_061, &Options::default());
}

#[test]
fn write_succeeds_although_a_change_begins_right_after_another() {
    check_seed(31_000_457);
}

#[test]
fn write_with_a_short_time_to_live_passes_a_silent_replica() {
    check_seed(37_003_275);
}

#[test]
fn library_leaves_a_node_that_is_full_and_partly_cut_off() {
    check_seed(31_000_809);
}

/// Regression: with one replica cut off, a DEL was refused because the first of the others was busy.
#[test]
fn write_succeeds_beside_one_busy_and_one_unreachable_replica() {
    check_seed(8_000_611);
}

/// Regression: an EXPIRE ended in doubt after its first replica had stopped, because another one had
/// overtaken it.
#[test]
fn overtaken_change_of_expiry_succeeds_without_its_first_replica() {
    check_seed(8_001_407);
}

/// Regression: a transfer skipped a key whose values had expired, and with it a pinned token.
#[test]
fn repetition_is_recognized_after_an_expiry_and_a_move() {
    check_seed(9_000_718);
}

/// Regression: a context from between the steps of a blind write with a token missed its twin.
#[test]
fn context_with_the_first_dot_covers_the_twin() {
    check_seed(9_001_765);
}

/// Regression: a second step superseded the acknowledged replacement of its own write.
#[test]
fn second_step_spares_its_descendant() {
    check_seed(9_001_791);
}

/// Regression: an increment went to a replica that had lost power, or whose data core was stuck.
#[test]
fn increment_avoids_a_replica_that_has_stopped() {
    check_seed(9_000_233);
    check_seed(8_002_448);
}

/// Regression: a monotonic read failed because the WAL of a replica had no room for a moment.
#[test]
fn monotonic_read_outlasts_a_briefly_busy_replica() {
    check_seed(9_000_583);
    check_seed(9_000_710);
}

/// Regression: the other nodes dialed a restarted node only after their backoff; until then it
/// waited for responses that they could not send.
#[test]
fn restarted_node_is_used_within_one_second() {
    map_seeds(0..40, |seed| {
        let downtime = Duration::from_millis(500 + seed % 8 * 1_500);
        let found = recovery_time::measure_restart(seed, downtime);
        // A start waits up to 500 ms for its links.
        assert!(found.refusals == 0 || found.restarted.as_millis() > 450, "seed {seed}: {found:?}");
        let slowest = found.restarted.max(found.other);
        assert!(slowest < Duration::from_secs(1), "seed {seed}, away {downtime:?}: {found:?}");
    });
}

#[test]
fn skipped_fault_preserves_others_and_recording_changes_nothing() {
    let options = Options::new(3, &[Fault::Kill, Fault::Partition]).seconds(8);
    let seed = (0..).find(|seed| run(*seed, &options).fault_ids.len() > 2).unwrap();
    let whole = run(seed, &options);
    assert_eq!(run(seed, &Options { record: true, ..options.clone() }).hash, whole.hash);
    let selected = whole.fault_ids[1];
    let fault_ids = Some([selected].into());
    let smaller = run(seed, &Options { fault_ids, record: true, ..options });
    assert_eq!(smaller.fault_ids, vec![selected]);
    assert_eq!(smaller.faults, 1);
    assert!(smaller.events.iter().any(|event| event.text.ends_with(&format!("#{selected}"))));
}

/// A minimized run preserves the content and the start times of the operations that are left.
#[test]
fn skipped_operations_preserve_start_times_of_others() {
    let options = Options { nodes: Some(3), millis: Some(6_000), ..Options::default() };
    let mut all_planned = 0;
    let mut all = 0;
    let mut all_in_time = 0;
    for seed in 1..17 {
        let whole = run(seed, &options);
        let chosen = |of: &[Operation]| Options {
            operations: Some(StepSelection::from_operations(of)),
            ..options.clone()
        };
        let again = run(seed, &chosen(&whole.operations));
        assert_eq!(again.operations, whole.operations, "seed {seed}");
        assert_eq!(again.hash, whole.hash, "seed {seed}: selecting all operations changes the run");
        let mut selected = whole.operations.clone();
        let mut number = 0;
        selected.retain(|_| {
            number += 1;
            number % 3 != 0
        });
        assert!(selected.len() > 10);
        assert!(selected.len() < whole.operations.len());
        let left = run(seed, &chosen(&selected)).operations;
        // A client that waits on a clogged connection may miss the end of the chaos phase.
        let planned = selected.len();
        selected.retain(|then| left.iter().any(|now| now.step == then.step));
        assert_eq!(left.len(), selected.len(), "seed {seed}");
        assert!(selected.len() * 4 >= planned * 3, "seed {seed}: {} of {planned}", selected.len());
        all_planned += planned;
        // A client that waits milliseconds longer for a response starts its next steps late.
        let pairs = || left.iter().zip(&selected);
        assert!(pairs().all(|(now, then)| now.step == then.step && now.at >= then.at));
        let in_time = pairs().filter(|(now, then)| now.at == then.at).count();
        assert!(in_time * 4 >= selected.len() * 3, "seed {seed}: {in_time} of {}", selected.len());
        all += selected.len();
        all_in_time += in_time;
    }
    assert!(all * 10 >= all_planned * 9, "{all} of {all_planned}");
    assert!(all_in_time * 10 >= all * 9, "{all_in_time} of {all}");
}

/// Where R + W <= N, reads are as stale as message delays and quorums predict, and stale often
/// enough that a prediction of zero would be refuted.
#[test]
#[ignore = "simulates many histories"]
fn reads_are_as_stale_as_predicted() {
    let mut seen = Staleness::default();
    for seed in 0..240 {
        let fault_ids = Some(BTreeSet::new());
        let options =
            Options { nodes: Some(3), fault_ids, millis: Some(6_000), ..Options::default() };
        seen.merge(&run(seed, &options).staleness);
    }
    println!("{:?}\n{}", seen.sum(), seen.format_table(1).join("\n"));
    assert_eq!(seen.find_divergence(), None);
    seen.0.values_mut().for_each(|count| count.expected = 0);
    assert!(seen.find_divergence().is_some(), "{:?}", seen.sum());
}

#[test]
fn change_feed_misses_no_acknowledged_write() {
    let crashes = [Fault::Power, Fault::Cores, Fault::Partition, Fault::Skew];
    let faults = [&[][..], &crashes, &[Fault::Join, Fault::Leave], &[Fault::EmptyDisk]];
    for (seed, faults) in (0..).zip(faults) {
        let options = Options { has_feed: true, ..Options::new(3, faults).clients(1).seconds(8) };
        assert_passes(seed, &options);
    }
}

#[test]
fn mutations_count_once_despite_partitions_and_crashes() {
    let options = Options {
        has_data_types: true,
        ..Options::new(4, &[Fault::Partition, Fault::Power, Fault::Pause]).clients(1).seconds(8)
    };
    for seed in 0..4 {
        assert_passes(seed, &options);
    }
}

#[test]
fn backups_under_faults_restore_all_acknowledged_writes() {
    let options =
        Options { has_backups: true, clients: Some(1), millis: Some(8_000), ..Options::default() };
    for seed in 0..4 {
        assert_passes(seed, &options);
    }
}

/// Two bursts on small clusters; the quiet spans are 20 times shorter than by default.
fn build_soak_options() -> Options {
    Options {
        is_soak: true,
        ..Options::new(1, &[Fault::Power, Fault::Join]).clients(1).seconds(9).short_cycles()
    }
}

#[test]
fn soak_run_on_two_regions_passes_with_all_workloads() {
    let report = assert_passes(0, &Options { has_regions: true, ..build_soak_options() });
    let activity = report.activity;
    let counts = [activity.mutations, activity.feed_changes, activity.restores, report.faults];
    assert!(!counts.contains(&0), "{activity}");
}

#[cfg(debug_assertions)]
#[test]
fn soak_run_finds_seeded_bug() {
    let report = run(4, &Options { bug: Some(Bug::RestoreKeepsDots), ..build_soak_options() });
    assert!(report.violations.iter().any(|line| line.contains("restore: ")), "{report:?}");
}

/// Regression: with short cycles, garbage collection dropped the token of an `Idempotency-Key`.
#[test]
fn repetition_is_recognized_after_cycles_of_garbage_collection() {
    let options = Options { clients: Some(0), repair_interval: Some(3), ..Options::default() };
    for seed in [2019, 2099, 2159] {
        assert_passes(seed, &options);
    }
}
