//! A model of direct rounds beside the rounds of proposers (`consensus`). It checks the design, and
//! runs no code of the product.
//!
//! The state is one leaf with two keys, on three or five replicas. An object is the set of the writes
//! that it has seen. There is no network: a step that was sent can arrive at any later time, again, or
//! never, and a coordinator can stop at any time. Requests without a round are covered in any number
//! (`reads`).
//!
//! Each test visits all states of a few configurations. Without a flaw, no state may violate a
//! [`Check`], and each round must have its reply in some state. The search then runs with each
//! [`Flaw`] of the test, and must violate the check beside it. `--nocapture` prints a shortest trace.
//!
//! The model assumes:
//!
//! - A clock never steps back, also when its replica restarts.
//! - A coordinator stops counting a replica that has lost its disk before the rebuild lists any source.
//!
//! It leaves out:
//!
//! - Progress: timeouts, hedging, leaders, and the marks that keep rounds out of each other's way.
//! - More than three rounds, one plain write, one expiry, one lost disk, or one replica that crashes.
//! - One or two replicas, changes of N, a lost disk or a plain write during a move, and the time
//!   between the listing of a page of registers and its adoption.
//! - Tokens, refusals, riders, dots and siblings. A retry is a write of its own.
//! - Garbage collection, and with it the dropping of a proposal after two cycles.
//! - The second pass of a plain write: the model checks only that a majority shows what it must replace.
//! - Reservations, sloppy quorums, hints, and requests that pass a doubt because they reach no majority.
//! - Reads that wait for the disk, heads in place of copies, damaged blocks and full disks.
//! - A slow clock that shows the *old* value again after "absent". Only the extended value is checked.

mod checks;
mod config;
mod direct;
mod flaws;
mod handover;
mod proposer;
mod reads;
mod replica;
mod search;
mod state;
mod steps;
mod store;

use checks::Check::{self, *};
use config::Event::{self, *};
use config::Intent::{Create, Extend, Put, Read};
use config::Topology::{Moving, New};
use config::{Config, Request, direct, proposer};
use flaws::Flaw::{self, *};

fn verify(replicas: usize, requests: &[Request], events: &[Event], flaws: &[(Flaw, Check)]) {
    let config = Config { replicas, requests, events, flaw: None };
    let outcome = search::run(&config, Check::ALL);
    println!("{} states", outcome.states);
    assert_eq!(outcome.violation, None, "{config:?}");
    for (request, has_replied) in requests.iter().zip(outcome.has_replied) {
        assert_eq!(has_replied, config.can_run(*request), "{request:?} in {config:?}");
    }
    for &(flaw, check) in flaws {
        let outcome = search::run(&Config { flaw: Some(flaw), ..config }, &[check]);
        let Some((_, trace)) = outcome.violation else { panic!("{flaw:?} passes {check:?}") };
        println!("{flaw:?}, after {} states: {trace:?}", outcome.states);
    }
}

#[test]
fn competing_direct_rounds_have_one_order() {
    let flaws = [
        (DeciderPromisesNothing, OneOrder),
        (RegisterNotCompared, OneOrder),
        (HolderPromisesNothing, OneOrder),
        (HolderMergesAtOnce, OneOrder),
        (ChoiceIgnoresPromise, OneOrder),
        (ChoiceWithoutHold, FreshReads),
        (OneHoldChooses, FreshReads),
        (ReadPassesDoubt, FreshReads),
        (ReleaseOverwritesNewer, WritesLast),
    ];
    verify(3, &[direct(1, Put), direct(2, Put)], &[Repair], &flaws);
    verify(3, &[direct(1, Put), direct(1, Put)], &[], &[(EqualBallotHeld, OneOrder)]);
}

#[test]
fn direct_rounds_and_proposers_have_one_order() {
    let flaws = [
        (OverwriteEndsDoubt, FreshReads),
        (OlderReleaseEndsDoubt, FreshReads),
        (UnequalCopiesAnswer, FreshReads),
        (HeldRecordIgnored, OneOrder),
        (ReplyBeforeMerge, FreshReads),
    ];
    verify(3, &[direct(1, Put), direct(2, Put), proposer(3, Create)], &[], &flaws);
    verify(3, &[direct(1, Put), proposer(2, Put), direct(3, Put)], &[], &[]);
    verify(3, &[proposer(1, Create), direct(2, Put), direct(2, Put)], &[], &[]);
    verify(3, &[direct(1, Create), proposer(1, Create), proposer(2, Read)], &[], &[]);
}

#[test]
fn round_without_change_ends_doubts() {
    let flaws = [(ReleaseWithoutObject, FreshReads), (ReadBuriesNothing, BuriedStaysBuried)];
    verify(3, &[direct(1, Put), proposer(2, Read), proposer(3, Read)], &[], &flaws);
}

#[test]
fn two_keys_share_a_register() {
    let flaws = [(OpenRegisterDecides, FreshRounds), (OtherKeyEndsDoubt, FreshReads)];
    verify(3, &[direct(1, Put), direct(2, Put).on_other_key(), proposer(3, Read)], &[], &flaws);
    let requests = [direct(1, Put), proposer(2, Put).on_other_key(), proposer(3, Read)];
    verify(3, &requests, &[], &[(KeyChangedEarly, FreshRounds)]);
}

#[test]
fn crash_loses_no_acknowledged_write() {
    let flaws = [
        (VoteNotSynced, FreshReads),
        (UnsyncedCopyShown, FreshReads),
        (RestartEndsDoubt, FreshReads),
        (RestartEndsPromise, OneOrder),
    ];
    verify(3, &[direct(1, Put), proposer(2, Put)], &[Crash], &flaws);
    let flaws = [(PromiseShowsUnsynced, FreshReads)];
    verify(3, &[proposer(1, Put), proposer(2, Read)], &[Crash], &flaws);
    verify(3, &[direct(1, Put), direct(2, Put).on_other_key()], &[Crash], &[]);
}

#[test]
fn plain_and_ordered_writes_see_each_other() {
    let flaws = [(CopyNotCompared, FreshRounds)];
    verify(3, &[direct(1, Put), proposer(2, Read)], &[PlainWrite], &flaws);
    verify(3, &[direct(1, Put)], &[PlainWrite, Crash], &[(ChoiceLocksNothing, ChosenCopies)]);
}

#[test]
fn rebuild_loses_no_write_and_no_doubt() {
    let flaws = [
        (EmptyReplicaVotes, FreshReads),
        (LostVoteCounted, FreshReads),
        (ChoiceOutlastsListing, FreshReads),
        (RegistersNotAdopted, FreshRounds),
        (NotesNotAdopted, FreshReads),
        (OlderRecordNotNoted, FreshReads),
    ];
    verify(3, &[direct(1, Put), proposer(2, Read)], &[LostDisk], &flaws);
    verify(3, &[proposer(1, Put), direct(2, Put)], &[LostDisk], &[(PromisesNotAdopted, OneOrder)]);
    let flaws = [(ProposalOutlastsRebuild, WritesLast)];
    verify(3, &[direct(1, Put), direct(1, Put)], &[LostDisk], &flaws);
    verify(3, &[direct(1, Put), direct(2, Put).on_other_key()], &[LostDisk], &[]);
}

#[test]
fn absent_value_is_not_extended_directly() {
    let flaws = [(DirectExtensionNotNoted, AbsenceLasts), (ClockNotCompared, AbsenceLasts)];
    verify(3, &[direct(1, Extend), proposer(2, Read)], &[Expiry], &flaws);
    verify(3, &[direct(1, Extend)], &[Expiry, Crash], &[(DoubtBeginsAtSync, AbsenceLasts)]);
    verify(3, &[direct(1, Extend)], &[Expiry, LostDisk], &[]);
    let flaws = [(ExpiredCopyDroppedAtOnce, AbsenceLasts)];
    verify(3, &[direct(1, Extend)], &[Expiry, MissedValue, Repair], &flaws);
    verify(3, &[direct(1, Extend), proposer(2, Create)], &[Expiry, MissedValue], &[]);
}

#[test]
fn absent_value_is_not_extended_by_proposer() {
    let flaws = [
        (ExtensionNotNoted, AbsenceLasts),
        (NotedAfterExpiry, AbsenceLasts),
        (OneClockSaysAbsent, AbsenceLasts),
    ];
    verify(3, &[proposer(1, Read), proposer(2, Extend)], &[Expiry], &flaws);
    verify(3, &[proposer(1, Extend), proposer(2, Read)], &[Expiry], &[]);
    verify(3, &[proposer(1, Extend), direct(2, Extend)], &[Expiry], &[]);
    verify(3, &[proposer(1, Extend)], &[Expiry, LostDisk], &[]);
    let flaws = [(ExpiredCopyDroppedAtOnce, AbsenceLasts)];
    verify(3, &[proposer(1, Extend)], &[Expiry, MissedValue], &flaws);
}

#[test]
fn five_replicas_need_proposers() {
    verify(5, &[proposer(1, Create), proposer(2, Create)], &[], &[]);
    let flaws = [(DirectAmongFive, FreshProposals)];
    verify(5, &[direct(1, Put), proposer(2, Read)], &[PlainWrite], &flaws);
}

#[test]
fn move_loses_no_write_and_no_doubt() {
    let flaws = [(OlderRecordNotNoted, FreshReads)];
    verify(3, &[direct(1, Put), proposer(2, Read)], &[Move], &flaws);
    let flaws = [(OldTopologyVotes, FreshReads)];
    verify(3, &[direct(1, Put), direct(2, Put).knowing(New)], &[Move], &flaws);
    let flaws = [(MoveCountsOldSetOnly, FreshReads)];
    verify(3, &[proposer(1, Put).knowing(Moving)], &[Move], &flaws);
    verify(3, &[direct(1, Put).knowing(Moving)], &[Move], &[(DirectDuringMove, FreshReads)]);
}

#[test]
#[ignore = "searches 1.2 million states"]
fn crash_amid_further_requests_is_safe() {
    let requests =
        [direct(1, Put), direct(2, Put).on_other_key(), proposer(3, Read).on_other_key()];
    verify(3, &requests, &[Crash], &[(UnsyncedRegisterDecides, WritesLast)]);
    verify(3, &[direct(1, Put), proposer(2, Read)], &[PlainWrite, Crash], &[]);
    let flaws = [(NoteNotSynced, AbsenceLasts)];
    verify(3, &[direct(1, Extend), proposer(2, Read)], &[Expiry, Crash], &flaws);
}

#[test]
#[ignore = "searches 1.5 million states, and most of them again"]
fn buried_extension_stays_buried() {
    let requests = [direct(1, Extend), proposer(2, Read), proposer(3, Read)];
    verify(3, &requests, &[Expiry], &[(ReleaseBeforeCommit, AbsenceLasts)]);
}

#[test]
#[ignore = "searches 1 million states"]
fn handover_amid_further_rounds_is_safe() {
    verify(3, &[proposer(1, Put), direct(2, Put), proposer(3, Read)], &[LostDisk], &[]);
    verify(3, &[direct(1, Put), proposer(2, Read).knowing(Moving)], &[Move], &[]);
    verify(3, &[direct(1, Extend)], &[Expiry, Move], &[]);
}
