//! Tests the checkers: each seeded bug must be found within a bounded number of seeds.
//! `coronet sim --all-bugs` prints them as a table.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::ops::Range;

use clap::ValueEnum;
use coronet_probe::Bug;

use super::fault::Fault;
use super::{Options, Report, choose_promotion, run, run_with_promotion};

/// The bugs that the checkers must find. `docs/internals/TESTING.md` names the tests of the others.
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
        Bug::ReplaySeparatesPatch,
        Bug::PinnedRevisionFreed,
        Bug::VisibleValueReused,
        Bug::AnchorNotPinned,
        Bug::LostAnchorIgnored,
        Bug::Level0AwaitsLongJob,
        Bug::BacklogRewritesLevel1,
        Bug::OutageEndsBackup,
        Bug::FullDiskUnreported,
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
    Bug::ALL
        .iter()
        .copied()
        .filter(move |bug| !others.contains(bug) && !of_conditions.contains(bug))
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
    let all = Options { bug: Some(bug), ..Options::default() };
    let with_faults = |faults: &[Fault]| Options { faults: Some(faults.to_vec()), ..all.clone() };
    let with_applications = |nodes, faults: &[Fault]| Options {
        nodes: Some(nodes),
        clients: Some(0),
        millis: Some(12_000),
        ..with_faults(faults)
    };
    match bug {
        Bug::OwnClockTrusted => with_applications(3, &[Fault::Skew]),
        // The only node of a cluster sheds its actors at once.
        Bug::KeyWearsOut => Options { millis: Some(1_000), ..with_applications(2, &[Fault::Kill]) },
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
        Bug::WriteBackSkipped => Options { nodes: Some(3), ..with_faults(&[Fault::Partition]) },
        Bug::StuckReplicaAwaited => Options { nodes: Some(3), ..with_faults(&[Fault::StuckCore]) },
        Bug::OldIncarnation => with_faults(&[Fault::Power]),
        Bug::WalChecksumIgnored => Options {
            nodes: Some(1),
            clients: Some(12),
            millis: Some(20_000),
            ..with_faults(&[Fault::Power])
        },
        // Keys are absent only at the start.
        Bug::AbsentWithoutContext => Options {
            nodes: Some(3),
            clients: Some(12),
            millis: Some(1_000),
            ..with_faults(&[Fault::Slow])
        },
        // A power failure loses the hints, which would bring the missed writes.
        Bug::RepairSkipped => Options {
            nodes: Some(3),
            millis: Some(5_000),
            without_anti_entropy: true,
            ..with_faults(&[Fault::Partition, Fault::Power])
        },
        Bug::RepairOneWay => Options {
            nodes: Some(3),
            millis: Some(6_000),
            ..with_faults(&[Fault::Partition, Fault::Power])
        },
        Bug::EmptyReplicaAnswers | Bug::RebuildCopiesNothing => Options {
            nodes: Some(3),
            clients: Some(2),
            millis: Some(6_000),
            ..with_faults(&[Fault::EmptyDisk])
        },
        // A second replica would hide what a transfer has missed.
        Bug::TransferCopiesNothing | Bug::LeftoversKept => Options {
            nodes: Some(1),
            clients: Some(2),
            millis: Some(6_000),
            ..with_faults(&[Fault::Join, Fault::Leave])
        },
        Bug::AbsentNodeIgnored
        | Bug::FallbackCopiesKept
        | Bug::GarbageKept
        | Bug::RewrittenKeyCollected
        | Bug::CollectedDotsNotRecorded
        | Bug::GhostsKept => Options {
            nodes: Some(if bug == Bug::FallbackCopiesKept { 4 } else { 3 }),
            is_queue: true,
            repair_interval: Some(3),
            ..with_faults(&[Fault::Reset])
        },
        Bug::RemainingReplicasCopyNothing => Options {
            nodes: Some(3),
            is_queue: true,
            repair_interval: Some(3),
            ..with_faults(&[Fault::Replicas])
        },
        Bug::ForgottenDotsNotRecorded | Bug::StaleWritesDropped | Bug::StaleHintsKept => Options {
            nodes: Some(4),
            is_queue: true,
            repair_interval: Some(3),
            stale_after: Some(3),
            ..with_faults(&[Fault::Reset])
        },
        Bug::FeedSkipsNewLogs | Bug::FeedOmitsMerges => Options {
            nodes: Some(1),
            clients: Some(1),
            millis: Some(6_000),
            has_feed: true,
            ..with_faults(match bug {
                Bug::FeedSkipsNewLogs => &[Fault::Join],
                _ => &[Fault::Join, Fault::Leave],
            })
        },
        Bug::ActorsCombinedEarly | Bug::IncrementCountedTwice | Bug::RemovedMemberReturns => {
            Options {
                nodes: Some(3),
                clients: Some(1),
                millis: Some(8_000),
                has_data_types: true,
                ..with_faults(&[Fault::Partition])
            }
        }
        Bug::RestoreReadsOneCopy | Bug::RestoreSkipsDeletedKey | Bug::RestoreKeepsDots => Options {
            nodes: Some(3),
            clients: Some(1),
            millis: Some(8_000),
            has_backups: true,
            ..with_faults(&[Fault::Partition])
        },
        Bug::PartnersNotAwaited | Bug::JournalGapIgnored => Options {
            nodes: Some(1),
            is_queue: true,
            has_regions: true,
            repair_interval: Some(3),
            ..with_faults(&[Fault::Kill])
        },
        Bug::ListIgnoresSplit | Bug::CleanupIgnoresSplit => Options {
            nodes: Some(6),
            clients: Some(2),
            millis: Some(8_000),
            ..with_faults(&[Fault::Rebalance])
        },
        Bug::ClockSpikeTrusted => {
            Options { nodes: Some(1), millis: Some(8_000), ..with_faults(&[Fault::ClockSpike]) }
        }
        Bug::FullWindowIsFailure
        | Bug::ResponsesDropped
        | Bug::SlowMessageIsStall
        | Bug::HintsTrickle => Options { is_bulk: true, ..all },
        Bug::RecordAnsweredEarly => {
            Options { nodes: Some(3), ..with_faults(&[Fault::Power, Fault::SlowDisk]) }
        }
        Bug::LateAnswerCountsForNext => Options {
            nodes: Some(3),
            clients: Some(12),
            ..with_faults(&[Fault::Slow, Fault::SlowDisk])
        },
        Bug::NewReplicasNotAwaited | Bug::FastWriteIgnoresMove => with_faults(&[Fault::Rebalance]),
        Bug::WalTruncatedEarly | Bug::ManifestInParts | Bug::BlobNotSynced => Options {
            nodes: Some(1),
            clients: Some(40),
            millis: Some(40_000),
            ..with_faults(&[Fault::Power, Fault::SlowDisk])
        },
        // Anti-entropy repairs what a lost hint leaves behind.
        Bug::HintNotStored => Options { without_anti_entropy: true, ..all },
        Bug::HintsLostAtStart => Options {
            nodes: Some(4),
            without_anti_entropy: true,
            ..with_faults(&[Fault::Partition, Fault::Kill])
        },
        Bug::HintDeletedWhenSent => Options {
            nodes: Some(4),
            without_anti_entropy: true,
            millis: Some(8_000),
            ..with_faults(&[Fault::FullDisk])
        },
        // Large siblings arise when many clients write on both sides of a partition.
        Bug::LargeMergeRefused => Options {
            nodes: Some(3),
            clients: Some(12),
            millis: Some(10_000),
            ..with_faults(&[Fault::Partition])
        },
        Bug::LastWriteIgnoresDelete => Options {
            nodes: Some(3),
            clients: Some(12),
            ..with_faults(&[Fault::Partition, Fault::Slow, Fault::Clog])
        },
        // Many writes while a retry is under way, and clocks that do not jump.
        Bug::RetryUndoesLaterWrite => Options {
            nodes: Some(3),
            clients: Some(12),
            ..with_faults(&[Fault::Pause, Fault::Partition])
        },
        // Values expire only if no client writes the key within its time to live.
        Bug::DotsReissuedAfterExpiry => {
            Options { clients: Some(1), millis: Some(40_000), ..with_faults(&[Fault::Pause]) }
        }
        _ => all,
    }
}

/// Returns the report of the first seed that fails with the bug and passes without it.
pub fn find_bug(bug: Bug, mut seeds: Range<u64>) -> Option<Report> {
    let broken = choose_options(bug);
    let right = Options { bug: None, ..broken.clone() };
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
    if options.is_queue {
        text.push_str(" --queue");
    }
    if options.is_bulk {
        text.push_str(" --bulk");
    }
    if options.has_feed {
        text.push_str(" --feed");
    }
    if options.has_data_types {
        text.push_str(" --data-types");
    }
    if options.has_backups {
        text.push_str(" --backups");
    }
    if options.has_regions {
        text.push_str(" --regions");
    }
    if options.without_anti_entropy {
        text.push_str(" --without-anti-entropy");
    }
    text
}
