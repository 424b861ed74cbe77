//! A model of ordered writes with terms and held records, searched by stateright. It checks the
//! design of decision 0095, and runs no code of the product.
//!
//! The state is one key on three or five replicas. An object is the set of the writes that it has
//! seen, so to merge is to unite. There is no network: a record that was sent can reach any replica
//! at any later step, or never, and a leader can pause for good at any step. With expiry, the key
//! begins with a value whose end each clock passes at a step of its own.
//!
//! Each test searches one configuration. The search must find no violation of `checks::ALL`, and
//! must reach the states that the test names. It then runs again with each of the test's flaws, and
//! must find a violation of the check beside it. `--nocapture` prints the steps that lead there.
//!
//! Tests with `Exhaustive` visit all states: those have at most two terms and two ordered requests.
//! Tests with `Walks` take random walks from a fixed seed, and so prove nothing about the other
//! states. They have the larger configurations: three or four terms, several faults at once,
//! and five replicas with a second request, a plain write or an expiry.
//!
//! The decision lists what the model leaves out.

mod checks;
mod clients;
mod config;
mod migration;
mod nodes;
mod records;
mod search;
mod state;
mod steps;
mod takeover;

use checks::*;
use config::Fault::{ClockStepsBack, LostDisk, Restart};
use config::Flaw::*;
use config::{Config, Flaw};
use search::Search::{self, Exhaustive, Walks};
use state::Kind::{Barrier, Create, Extend, Write};

const THREE: Config = Config {
    replicas: 3,
    leaders: &[&[0, 1]],
    kinds: &[Write],
    max_requests: 2,
    max_reads: 0,
    faults: &[],
    max_faults: 1,
    has_plain_write: false,
    has_repair: false,
    has_move: false,
    has_migration: false,
    flaw: None,
};

const FIVE: Config = Config { replicas: 5, ..THREE };

const EVERYTHING: Config = Config {
    leaders: &[&[0, 1, 2, 0], &[0, 1, 0, 1], &[0, 0, 1, 2]],
    kinds: &[Write, Barrier],
    max_requests: 4,
    max_reads: 4,
    faults: &[Restart, LostDisk],
    max_faults: 3,
    has_plain_write: true,
    has_repair: true,
    ..THREE
};

const EVERYTHING_EXPIRING: Config = Config {
    kinds: &[Extend, Create, Barrier],
    faults: &[Restart, LostDisk, ClockStepsBack],
    has_plain_write: false,
    ..EVERYTHING
};

/// Replica 3 takes the place of replica 2.
const LEADERS_OF_MOVE: &[&[u8]] = &[&[0, 1, 3, 0], &[0, 0, 1, 3], &[0, 3, 2, 1], &[0, 2, 3, 3]];

fn verify(config: Config, search: Search, goals: &[Check], flaws: &[(Flaw, Check)]) {
    let outcome = search::run(config, [&ALL, goals].concat(), search);
    println!("{} states", outcome.states);
    assert_eq!(outcome.violation, None);
    assert!(outcome.unreached.is_empty(), "never reached: {:?}", outcome.unreached);
    // The search for a flaw ends at the first violation, so a higher limit costs nothing.
    let search = if let Walks(steps) = search { Walks(20 * steps) } else { search };
    for (flaw, check) in flaws {
        let flawed = Config { flaw: Some(*flaw), ..config };
        let outcome = search::run(flawed, vec![check.clone()], search);
        let Some((_, steps)) = outcome.violation else { panic!("{flaw:?} passes: {}", check.name) };
        println!("{flaw:?}, after {} states: {steps:?}", outcome.states);
    }
}

#[test]
fn takeover_keeps_one_order() {
    let flaws = [
        (TermNotCompared, ONE_ORDER),
        (CopyNotCompared, FRESH_WRITES),
        (FollowerAppliesAtOnce, ONE_ORDER),
        (DeposedLeaderWrites, ONE_ORDER),
        (LeaderForgetsItsRecord, ONE_ORDER),
        (RecordNotProposedAgain, ONE_ORDER),
        (SettledIgnored, ONE_ORDER),
        (SettledBeforeApplied, ONE_ORDER),
        (SenderIsNoWitness, DECIDABLE),
    ];
    verify(THREE, Exhaustive, &[WITHDRAWN_WRITE_CHOSEN, TWO_TERMS_WRITE], &flaws);
}

#[test]
fn restart_loses_no_acknowledged_write() {
    let config = Config { max_requests: 1, faults: &[Restart], ..THREE };
    let flaws = [(HoldNotSynced, DURABLE), (ReplyBeforeSync, DURABLE)];
    verify(config, Exhaustive, &[REPLY_OUTLIVES_LEADER], &flaws);
}

#[test]
fn reads_and_passing_write_miss_nothing() {
    let config =
        Config { leaders: &[&[0]], max_requests: 1, max_reads: 2, has_plain_write: true, ..THREE };
    let flaws = [
        (ReadPassesHeldRecord, FRESH_READS),
        (UnequalCopiesAnswer, FRESH_READS),
        (SettledDropsHeldRecord, FRESH_READS),
        (ReleaseOverwritesCopy, DURABLE),
        (PassingWriteNotSloppy, FRESH_READS),
    ];
    verify(config, Exhaustive, &[READ_SPANS_WRITE, PLAIN_SIBLING], &flaws);
}

#[test]
fn absent_value_stays_absent_under_wrong_clocks() {
    let config = Config {
        leaders: &[&[0]],
        kinds: &[Extend, Create],
        max_requests: 1,
        max_reads: 2,
        faults: &[ClockStepsBack],
        ..THREE
    };
    let flaws = [
        (ExpiredValueExtended, NO_REVIVAL),
        (LeaderAloneEndsValue, NO_EARLY_END),
        (OneClockSaysAlive, NO_REVIVAL),
        (OneClockSaysAbsent, NO_EARLY_END),
        (ClockGoesBack, NO_REVIVAL),
    ];
    verify(config, Exhaustive, &[ABSENT_AFTER_EXTENSION, VALUE_REPLACED], &flaws);
}

#[test]
fn lost_disk_loses_no_acknowledged_write() {
    let config =
        Config { leaders: &[&[0, 1], &[0, 0]], max_requests: 1, faults: &[LostDisk], ..THREE };
    let flaws = [(EmptyReplicaVotes, DURABLE), (RebuildInOldTerm, DURABLE)];
    verify(config, Exhaustive, &[REBUILT_REPLICA_VOTES], &flaws);
}

#[test]
fn absent_value_stays_absent_after_lost_disk() {
    let config = Config {
        leaders: &[&[0, 0]],
        kinds: &[Extend],
        max_requests: 0,
        max_reads: 2,
        faults: &[LostDisk],
        ..THREE
    };
    verify(config, Exhaustive, &[REBUILT_CLOCK_BEHIND], &[(ClocksNotHandedOver, NO_REVIVAL)]);
}

#[test]
fn move_loses_no_acknowledged_write() {
    let config = Config {
        leaders: LEADERS_OF_MOVE,
        max_requests: 3,
        has_plain_write: true,
        has_move: true,
        ..THREE
    };
    let flaws = [
        (MoveCountsOldSetOnly, DURABLE),
        (MoveCountsNewSetOnly, DURABLE),
        (MoveEndsInOldTerm, DURABLE),
        (RecordJudgedByLaterSets, DURABLE),
    ];
    verify(config, Walks(50_000), &[WRITE_AFTER_MOVE, UNDECIDED], &flaws);
}

#[test]
fn migrated_registers_keep_one_order() {
    let config = Config { leaders: &[&[0]], max_requests: 1, has_migration: true, ..THREE };
    let flaws = [(RegistersDropped, ONE_ORDER), (RegisterOfOtherKeyIgnored, ONE_ORDER)];
    verify(config, Exhaustive, &[MIGRATED_WRITE_CHOSEN], &flaws);
}

#[test]
fn five_replicas_keep_one_order() {
    let flaws = [
        (UnwitnessedRecordProposed, ONE_ORDER),
        (UndecidedRecordDropped, DURABLE),
        (NewerRecordReplacesOlder, DURABLE),
        (RefutationIgnored, RARELY_UNDECIDED),
    ];
    let config = Config { leaders: &[&[0, 1, 2]], ..FIVE };
    verify(config, Walks(50_000), &[TWO_TERMS_WRITE, UNDECIDED], &flaws);
}

#[test]
#[ignore = "searches 700,000 states"]
fn restart_during_takeover_keeps_one_order() {
    let flaws = [
        (PromiseNotSynced, ONE_ORDER),
        (PromiseOvertakesRecord, ONE_ORDER),
        (SettledBeforeSync, ONE_ORDER),
    ];
    let config = Config { faults: &[Restart], ..THREE };
    verify(config, Exhaustive, &[REPLY_OUTLIVES_LEADER, TWO_TERMS_WRITE], &flaws);
    let flaws = [(UnsyncedRecordShown, ONE_ORDER)];
    verify(Config { has_repair: true, ..config }, Walks(100_000), &[TWO_TERMS_WRITE], &flaws);
}

#[test]
#[ignore = "searches 1,600,000 states"]
fn takeover_beside_plain_write_misses_nothing() {
    let config = Config { has_plain_write: true, ..THREE };
    verify(config, Exhaustive, &[PLAIN_SIBLING, TWO_TERMS_WRITE], &[]);
}

#[test]
#[ignore = "searches 400,000 states"]
fn takeover_or_barrier_revives_no_value() {
    let config = Config { kinds: &[Extend], max_requests: 1, max_reads: 1, ..THREE };
    verify(config, Exhaustive, &[LATE_EXTENSION, ABSENT_AFTER_EXTENSION], &[]);
    let config = Config { leaders: &[&[0]], kinds: &[Extend, Barrier], max_requests: 2, ..config };
    verify(config, Exhaustive, &[BARRIER_FREES_KEY], &[]);
}

#[test]
#[ignore = "walks 250,000 steps"]
fn second_takeover_revives_no_value() {
    let config =
        Config { leaders: &[&[0, 2, 1]], kinds: &[Extend], max_requests: 1, max_reads: 5, ..THREE };
    let flaws = [(LeaderConfirmsAbsence, NO_REVIVAL)];
    verify(config, Walks(250_000), &[LATE_EXTENSION, ABSENT_AFTER_EXTENSION], &flaws);
}

#[test]
#[ignore = "searches 1,200,000 states"]
fn rebuild_or_move_between_two_writes_keeps_one_order() {
    let config = Config { faults: &[LostDisk], ..THREE };
    verify(config, Exhaustive, &[REBUILT_REPLICA_VOTES, TWO_TERMS_WRITE], &[]);
    verify(Config { has_move: true, ..THREE }, Exhaustive, &[WRITE_MOVED, TWO_TERMS_WRITE], &[]);
}

#[test]
#[ignore = "searches 400,000 states"]
fn five_replicas_lose_no_write_in_takeover() {
    let config = Config { max_requests: 1, ..FIVE };
    verify(config, Exhaustive, &[WITHDRAWN_WRITE_CHOSEN, UNDECIDED], &[]);
}

#[test]
#[ignore = "walks 500,000 steps"]
fn five_replicas_miss_no_plain_write_and_revive_no_value() {
    let flaws = [(PromiseWitnessesLaterRecord, FRESH_WRITES), (PlainWriteRefutes, ONE_ORDER)];
    let config = Config { has_plain_write: true, ..FIVE };
    verify(config, Walks(250_000), &[PLAIN_SIBLING, UNDECIDED], &flaws);
    let config = Config { kinds: &[Extend], max_requests: 1, max_reads: 1, ..FIVE };
    verify(config, Walks(250_000), &[LATE_EXTENSION], &[(ExtensionWitnessedLate, NO_REVIVAL)]);
}

#[test]
#[ignore = "walks 500,000 steps"]
fn guess_of_takeover_loses_no_acknowledged_write() {
    let config = Config { faults: &[LostDisk], max_faults: 2, has_plain_write: true, ..THREE };
    let five = Config { replicas: 5, leaders: &[&[0, 1, 2]], ..config };
    verify(five, Walks(250_000), &[GUESSED], &[]);
    let moving =
        Config { leaders: &[&[0, 1, 3], &[0, 0, 1], &[0, 3, 2]], has_move: true, ..config };
    verify(moving, Walks(250_000), &[GUESSED], &[]);
}

#[test]
#[ignore = "walks 1,200,000 steps"]
fn all_faults_together_break_no_check() {
    for (three, goal) in [(EVERYTHING, PLAIN_SIBLING), (EVERYTHING_EXPIRING, LATE_EXTENSION)] {
        let goals = [goal, REBUILT_REPLICA_VOTES, WRITE_AFTER_MOVE];
        verify(three, Walks(200_000), &goals[..2], &[]);
        verify(Config { replicas: 5, ..three }, Walks(200_000), &goals[..2], &[]);
        let moving = Config { leaders: LEADERS_OF_MOVE, has_move: true, ..three };
        verify(moving, Walks(200_000), &goals, &[]);
    }
}
