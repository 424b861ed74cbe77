//! Tests the checkers: each seeded bug must be found within a bounded number of seeds.
//! `coronet sim --all-bugs` prints them as a table.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::ops::Range;

use clap::ValueEnum;
use coronet_probe::Bug;

use super::fault::Fault;
use super::{Options, Report, choose_promotion, run, run_with_promotion};

/// The bugs that the checkers must find; each of the others has its own test.
pub fn list_cluster_bugs() -> impl Iterator<Item = Bug> {
    let others = [
        Bug::VotersIgnoreRacks,
        Bug::RefusedChangeProposed,
        Bug::MembershipFollowsSettings,
        Bug::OlderMembersIgnored,
        Bug::ReplacementsNotCounted,
        Bug::LookaheadGapIsEmpty,
        Bug::LookaheadNotAdmitted,
        Bug::LaterTablesIgnored,
        Bug::CreationNotAgreed,
        Bug::DefaultExpiryFrozen,
        Bug::LaterIncrementsHidden,
        Bug::ConversionDropsTouch,
        Bug::ConversionRetainsDeleted,
        Bug::ExtensionNotReserved,
        Bug::GivenTokenNotAgreed,
        Bug::FailoverAppliedTwice,
        Bug::MissedRunIgnored,
        Bug::FlushLosesSums,
        Bug::TableCutAfterSync,
        Bug::AllocationFailsTable,
        Bug::SumsIgnoreExpiring,
        Bug::RewindOneWay,
        Bug::ResidueNotAligned,
        Bug::TallyIgnoresWrites,
        Bug::SumsNotScrambled,
        Bug::GarbageNotFetched,
        Bug::InventoryNotAwaited,
        Bug::OldTotalsReported,
        Bug::MissingTotalsCountAsEqual,
        Bug::ChangedKeyspaceNotSearched,
        Bug::EntryIndexOutdated,
        Bug::ExcerptRepairsReplica,
        Bug::ExcerptIgnoresHead,
        Bug::ReplaySeparatesPatch,
        Bug::PinnedRevisionFreed,
        Bug::VisibleValueReused,
        Bug::AnchorNotPinned,
        Bug::LostAnchorIgnored,
        Bug::Level0AwaitsLongJob,
        Bug::BacklogRewritesLevel1,
        Bug::OutageEndsBackup,
        Bug::FullDiskUnreported,
        Bug::BrokenNodeCounts,
        Bug::IngestionLosesSums,
        Bug::IngestedKeysNotLocked,
        Bug::PledgesNotAwaited,
        Bug::RecordIgnoresKeyLock,
        Bug::SummaryOfOlderTable,
        Bug::SummariesOfOtherTable,
        Bug::HeadOutlastsWrite,
        Bug::HeadOutlastsRound,
        Bug::PromiseConfirmsAnyCopy,
        Bug::StepAnswerCountsForNext,
        Bug::WideWriteHoldsTurn,
        Bug::RecordPassesFence,
        Bug::RecordEndsWithReply,
        Bug::AnswerOvertakesReport,
        Bug::ReporterCounts,
        Bug::MessageOvertakesBatch,
        Bug::IncompleteReplicaCompares,
    ];
    let of_conditions = Bug::ReadIgnoresProposal..=Bug::ScriptRunsTwice;
    let of_direct_rounds = Bug::ProposalPassesCopy..=Bug::ExpiredBaseLost;
    Bug::ALL.iter().copied().filter(move |bug| {
        !others.contains(bug) && !of_conditions.contains(bug) && !of_direct_rounds.contains(bug)
    })
}

pub(super) fn is_on_fast_path(bug: Bug) -> bool {
    (Bug::BaseNotCompared..=Bug::IncompleteReplicaCompares).contains(&bug)
}

/// Names of checkers and a part of the violations they report; the first match counts.
const CHECKERS: [(&str, &str); 40] = [
    ("blind write", "blind write: "),
    ("lifetime", "lifetime: "),
    ("no value", "no value: "),
    ("always writable", "always writable: "),
    ("repetition", "repetition: "),
    ("counter", "counter: two increments"),
    ("routing", "routing: "),
    ("worn key", "worn: "),
    ("bulk", "bulk: "),
    ("feed", "feed: "),
    ("data type", "data type: "),
    ("garbage", "garbage: "),
    ("leftover", "leftover: "),
    ("restore", "restore: "),
    ("reply quorum", "quorum: "),
    ("context binding", "context: "),
    ("phantom", "phantom: "),
    ("regular register", "irregular: "),
    ("linearizable register", "not linearizable"),
    ("session", "session: "),
    ("duplicate value", "is returned twice"),
    ("availability", "availability: "),
    ("lost write", "lost: "),
    ("undone write", "undone: "),
    ("expiry", "expired: "),
    ("actor bound", "vector: "),
    ("resurrected value", "resurrected: "),
    ("false sibling", "false sibling: "),
    ("unique dots", "identifies two writes"),
    ("invalid object", "invalid object"),
    ("copy count", "copies: "),
    ("equality", "equality: "),
    ("convergence", "replicas differ"),
    ("regions", "regions differ"),
    ("listing", "listing"),
    ("panic", "panic: "),
    ("cart", "missing from the cart"),
    ("sibling bound", "sibling explosion"),
    ("start", "does not start"),
    ("liveness", "liveness"),
];

/// The checker that reported a violation.
pub fn find_checker(violation: &str) -> &'static str {
    let known = CHECKERS.iter().find(|(_, piece)| violation.contains(piece));
    known.map_or("", |(name, _)| name)
}

/// Options of the runs that search for a bug: the faults that can reveal it, if few can.
fn choose_options(bug: Bug) -> Options {
    let all = Options::default();
    let with_faults = |faults: &[Fault]| Options { faults: Some(faults.to_vec()), ..all.clone() };
    let with_applications = |nodes, faults| Options::new(nodes, faults).clients(0).seconds(12);
    let with_feed =
        |faults| Options { has_feed: true, ..Options::new(1, faults).clients(1).seconds(6) };
    match bug {
        Bug::OwnClockTrusted => with_applications(3, &[Fault::Skew]),
        // The only node of a cluster sheds its actors at once.
        Bug::KeyWearsOut => with_applications(2, &[Fault::Kill]).seconds(1),
        Bug::FallbackDeniesValue => with_applications(5, &[Fault::Partition]),
        Bug::ExpiryRewritesValue | Bug::PinnedTokenForgotten => {
            with_applications(3, &[Fault::Reset])
        }
        Bug::SecondStepSkipped
        | Bug::AvailableAwaitsOne
        | Bug::AvailableNeedsMajority
        | Bug::SuspectsHidden => with_applications(3, &[Fault::Partition]),
        Bug::IssuerCountsEarly | Bug::AckBeforeSync => {
            with_faults(&[Fault::Power, Fault::SlowDisk])
        }
        Bug::WriteBackSkipped => Options::new(3, &[Fault::Partition]),
        Bug::StuckReplicaAwaited => Options::new(3, &[Fault::StuckCore]),
        Bug::OldIncarnation => with_faults(&[Fault::Power]),
        Bug::WalChecksumIgnored => Options::new(1, &[Fault::Power]).clients(12).seconds(20),
        // Keys are absent only at the start.
        Bug::AbsentWithoutContext => Options::new(3, &[Fault::Slow]).clients(12).seconds(1),
        // A power failure loses the hints, which would bring the missed writes.
        Bug::RepairSkipped => Options {
            without_anti_entropy: true,
            ..Options::new(3, &[Fault::Partition, Fault::Power]).seconds(5)
        },
        Bug::RepairOneWay => Options::new(3, &[Fault::Partition, Fault::Power]).seconds(6),
        Bug::EmptyReplicaAnswers | Bug::RebuildCopiesNothing => {
            Options::new(3, &[Fault::EmptyDisk]).clients(2).seconds(6)
        }
        // A second replica would hide what a transfer has missed.
        Bug::TransferCopiesNothing | Bug::LeftoversKept => {
            Options::new(1, &[Fault::Join, Fault::Leave]).clients(2).seconds(6)
        }
        Bug::AbsentNodeIgnored
        | Bug::GarbageKept
        | Bug::RewrittenKeyCollected
        | Bug::CollectedDotsNotRecorded
        | Bug::GhostsKept => Options::new(3, &[Fault::Reset]).queue(),
        Bug::FallbackCopiesKept => Options::new(4, &[Fault::Reset]).queue(),
        Bug::RemainingReplicasCopyNothing => Options::new(3, &[Fault::Replicas]).queue(),
        Bug::ForgottenDotsNotRecorded | Bug::StaleWritesDropped | Bug::StaleHintsKept => {
            Options { stale_after: Some(3), ..Options::new(4, &[Fault::Reset]).queue() }
        }
        Bug::FeedSkipsNewLogs => with_feed(&[Fault::Join]),
        Bug::FeedOmitsMerges => with_feed(&[Fault::Join, Fault::Leave]),
        Bug::ActorsCombinedEarly | Bug::IncrementCountedTwice | Bug::RemovedMemberReturns => {
            Options {
                has_data_types: true,
                ..Options::new(3, &[Fault::Partition]).clients(1).seconds(8)
            }
        }
        Bug::RestoreReadsOneCopy | Bug::RestoreSkipsDeletedKey | Bug::RestoreKeepsDots => Options {
            has_backups: true,
            ..Options::new(3, &[Fault::Partition]).clients(1).seconds(8)
        },
        Bug::PartnersNotAwaited | Bug::JournalGapIgnored => {
            Options { has_regions: true, ..Options::new(1, &[Fault::Kill]).queue() }
        }
        Bug::ListIgnoresSplit | Bug::CleanupIgnoresSplit => {
            Options::new(6, &[Fault::Rebalance]).clients(2).seconds(8)
        }
        Bug::ClockSpikeTrusted => Options::new(1, &[Fault::ClockSpike]).seconds(8),
        Bug::FullWindowIsFailure
        | Bug::ResponsesDropped
        | Bug::SlowMessageIsStall
        | Bug::HintsTrickle => Options { is_bulk: true, ..all },
        Bug::RecordAnsweredEarly => Options::new(3, &[Fault::Power, Fault::SlowDisk]),
        Bug::LateAnswerCountsForNext => {
            Options::new(3, &[Fault::Slow, Fault::SlowDisk]).clients(12)
        }
        Bug::NewReplicasNotAwaited | Bug::FastWriteIgnoresMove => with_faults(&[Fault::Rebalance]),
        Bug::WalTruncatedEarly | Bug::ManifestInParts | Bug::BlobNotSynced => {
            Options::new(1, &[Fault::Power, Fault::SlowDisk]).clients(40).seconds(40)
        }
        // Anti-entropy repairs what a lost hint leaves behind.
        Bug::HintNotStored => Options { without_anti_entropy: true, ..all },
        Bug::HintsLostAtStart => Options {
            without_anti_entropy: true,
            ..Options::new(4, &[Fault::Partition, Fault::Kill])
        },
        Bug::HintDeletedWhenSent => {
            Options { without_anti_entropy: true, ..Options::new(4, &[Fault::FullDisk]).seconds(8) }
        }
        // Large siblings arise when many clients write on both sides of a partition.
        Bug::LargeMergeRefused => Options::new(3, &[Fault::Partition]).clients(12).seconds(10),
        Bug::LastWriteIgnoresDelete => {
            Options::new(3, &[Fault::Partition, Fault::Slow, Fault::Clog]).clients(12)
        }
        // Many writes while a retry is under way, and clocks that do not jump.
        Bug::RetryUndoesLaterWrite => {
            Options::new(3, &[Fault::Pause, Fault::Partition]).clients(12)
        }
        // Values expire only if no client writes the key within its time to live.
        Bug::DotsReissuedAfterExpiry => with_faults(&[Fault::Pause]).clients(1).seconds(40),
        _ => all,
    }
}

/// Returns the report of the first seed that fails with the bug and passes without it.
pub fn find_bug(bug: Bug, mut seeds: Range<u64>) -> Option<Report> {
    let right = choose_options(bug);
    let broken = Options { bug: Some(bug), ..right.clone() };
    seeds.find_map(|seed| {
        let report = run(seed, &broken);
        let promotion = choose_promotion(seed, Some(bug));
        let found = !report.violations.is_empty()
            && run_with_promotion(seed, &right, promotion).violations.is_empty();
        found.then_some(report)
    })
}

/// A row of `--all-bugs`: the bug, its first seed from 0 on, the checkers that find it
/// there. `Err` if no seed below `max_seeds` finds it.
pub fn build_report_row(bug: Bug, max_seeds: u64) -> Result<String, String> {
    let text = bug.text();
    let Some(report) = find_bug(bug, 0..max_seeds) else {
        return Err(format!("| `{bug}` | {text} | not found below seed {max_seeds} | |"));
    };
    let checkers: BTreeSet<_> = report.violations.iter().map(|line| find_checker(line)).collect();
    let checkers: Vec<_> = checkers.into_iter().collect();
    let seed = format!("`--seed {}{}`", report.seed, format_arguments(&choose_options(bug)));
    Ok(format!("| `{bug}` | {text} | {seed} | {} |", checkers.join(", ")))
}

/// Arguments of `coronet sim` that repeat a run, without the seed.
fn format_arguments(options: &Options) -> String {
    let faults = options.faults.iter().flatten().filter_map(ValueEnum::to_possible_value);
    let faults: Vec<_> = faults.map(|name| name.get_name().to_owned()).collect();
    let numbers = [
        ("nodes", options.nodes.map(|nodes| nodes as u64)),
        ("clients", options.clients),
        ("repair-interval", options.repair_interval),
        ("stale-after", options.stale_after),
        ("seconds", options.millis.map(|millis| millis / 1_000)),
    ];
    let mut text = String::new();
    if !faults.is_empty() {
        // Writing to a String cannot fail.
        let _ = write!(text, " --faults {}", faults.join(","));
    }
    for (name, number) in numbers {
        if let Some(number) = number {
            let _ = write!(text, " --{name} {number}");
        }
    }
    let flags = [
        (" --queue", options.is_queue),
        (" --bulk", options.is_bulk),
        (" --feed", options.has_feed),
        (" --data-types", options.has_data_types),
        (" --backups", options.has_backups),
        (" --regions", options.has_regions),
        (" --without-anti-entropy", options.without_anti_entropy),
    ];
    text.extend(flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)));
    text
}
