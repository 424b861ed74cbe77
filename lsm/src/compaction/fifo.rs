//! Picks under FIFO: keeps the writes of one time together, so that they expire together.
//!
//! Level 0 has one sorted run per flush. From the oldest on, neighbors form a *window* while the
//! times of their writes span at most [`FifoPolicy::window`] and their bytes 1/20 of the size
//! limit. A window is complete when the next run does not fit; it is then compacted into one run,
//! which is never written again. In the newest window, every [`FAN_IN`] runs of similar size are
//! compacted, so that reads search few runs there. An entry is thus written twice if a window has
//! up to [`FAN_IN`] flushes, three times up to about 130, and once more for each further factor of
//! 8.
//!
//! Flushes of uneven size, or windows that are far shorter than the time to live, would leave any
//! number of runs. Above [`MAX_RUNS`] the smallest neighbors are compacted, whatever their times.
//!
//! A table is [dropped](super::expired) once all of its entries have expired. One with longer
//! lifetimes among them is rewritten, which leaves a small *remainder*. Entries without an expiry
//! end in such a rewrite, once their table has outlived the policy's time to live.
//!
//! Only the size limit drops entries that have not expired, oldest run first.

use super::expired;
use super::picker::{Action, CompactionPick, MAX_INPUT_RUNS, PickContext, pick_in_place};
use super::policy::FifoPolicy;
use super::shape::{RunShape, Shape};
use crate::TableId;
use crate::version::{Expiry, WriteTimes};
use std::time::Duration;

/// Number of similar runs that are compacted before their window is complete.
const FAN_IN: usize = 16;
/// Bounds the cost of reading an absent key, which probes the filters of all runs.
const MAX_RUNS: usize = 64;
/// A window holds at most 1/20 of the size limit.
const WINDOWS_PER_SIZE_LIMIT: u64 = 20;

/// Dropping goes first: it costs only a manifest edit.
pub(super) fn pick_fifo(
    shape: &Shape,
    policy: &FifoPolicy,
    context: &PickContext<'_>,
) -> Option<CompactionPick> {
    (policy.max_bytes.and_then(|max_bytes| pick_excess(shape, max_bytes)))
        .or_else(|| pick_expired(shape, policy, context))
        .or_else(|| pick_window(shape, policy, context))
}

/// Picks the runs of one window to compact, of the oldest window first.
fn pick_window(
    shape: &Shape,
    policy: &FifoPolicy,
    context: &PickContext<'_>,
) -> Option<CompactionPick> {
    let mut runs = &shape.levels[0][..];
    while !runs.is_empty() {
        let (newer, window) = split_oldest_window(runs, policy);
        let pick = select_inputs(window, !newer.is_empty())
            .and_then(|inputs| pick_in_place(shape, 0, inputs))
            .filter(|pick| context.can_run(pick));
        if pick.is_some() {
            return pick;
        }
        runs = newer;
    }
    pick_smallest(shape, context)
}

/// Picks the neighbors with the fewest bytes if there are more than 64 runs.
fn pick_smallest(shape: &Shape, context: &PickContext<'_>) -> Option<CompactionPick> {
    let runs = &shape.levels[0];
    let smallest = runs
        .windows(FAN_IN)
        .filter(|runs| can_read_runs(runs, context))
        .min_by_key(|runs| sum_bytes(runs));
    smallest.filter(|_| runs.len() > MAX_RUNS).and_then(|inputs| pick_in_place(shape, 0, inputs))
}

fn can_read_runs(runs: &[RunShape], context: &PickContext<'_>) -> bool {
    runs.iter().all(|run| context.can_read(&run.all()))
}

fn sum_bytes(runs: &[RunShape]) -> u64 {
    runs.iter().map(RunShape::bytes).sum()
}

/// Splits off the runs of the oldest window. `runs` and both parts have the newest run first.
fn split_oldest_window<'a>(
    runs: &'a [RunShape],
    policy: &FifoPolicy,
) -> (&'a [RunShape], &'a [RunShape]) {
    let max_bytes = policy.max_bytes.map_or(u64::MAX, |max| max / WINDOWS_PER_SIZE_LIMIT);
    let max_micros = policy.window.map_or(u64::MAX, to_micros);
    let mut bytes = 0;
    let mut written = WriteTimes { oldest: u64::MAX, newest: 0 };
    let mut len = 0usize;
    for run in runs.iter().rev() {
        bytes += run.bytes();
        written = written.cover(run.written());
        if bytes > max_bytes || written.newest.saturating_sub(written.oldest) > max_micros {
            break;
        }
        len += 1;
    }
    // A single run may exceed the limits.
    runs.split_at(runs.len() - len.max(1))
}

/// The neighbors to compact next in a window, newest first.
fn select_inputs(window: &[RunShape], is_complete: bool) -> Option<&[RunShape]> {
    if is_complete && window.len() <= MAX_INPUT_RUNS {
        return (window.len() > 1).then_some(window);
    }
    let similar = window.windows(FAN_IN).rev().find(|runs| has_similar_sizes(runs));
    similar.or_else(|| is_complete.then(|| &window[window.len() - MAX_INPUT_RUNS..]))
}

/// Whether the largest run has at most 1/8 of all bytes. Then a compaction makes the run of every
/// entry that it writes at least eight times as large.
fn has_similar_sizes(runs: &[RunShape]) -> bool {
    let largest = runs.iter().map(RunShape::bytes).max().unwrap_or(0);
    largest <= sum_bytes(runs) / 8
}

/// When a table reaches its time to live: wall clock, microseconds since the Unix epoch.
pub(super) fn compute_drop_time(newest_entry: u64, ttl: Duration) -> u64 {
    newest_entry.saturating_add(to_micros(ttl))
}

fn to_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Rewrites what has expired but cannot be dropped, oldest run first. A remainder before that run
/// joins it, so that remainders stay few.
fn pick_expired(
    shape: &Shape,
    policy: &FifoPolicy,
    context: &PickContext<'_>,
) -> Option<CompactionPick> {
    expired::iter_oldest_first(shape).find_map(|(level, at, run)| {
        let due = find_due_table(run, policy, context);
        let runs = &shape.levels[level];
        let has_remainder =
            level == 0 && runs.get(at + 1).is_some_and(|older| older.bytes() <= run.bytes());
        // Tombstones alone never become due, and end only with the older run.
        let has_ended = || run.find_expired(context.now, |expiry| expiry.all).next().is_some();
        if has_remainder
            && (due.is_some() || has_ended())
            && can_read_runs(&runs[at..at + 2], context)
        {
            return pick_in_place(shape, 0, &runs[at..at + 2]);
        }
        Some(expired::pick_in_place(Action::Compact, level, run, vec![due?]))
    })
}

fn find_due_table(
    run: &RunShape,
    policy: &FifoPolicy,
    context: &PickContext<'_>,
) -> Option<TableId> {
    let table_at = |position| run.tables.get(position);
    let last_outlived = policy.ttl.and_then(|ttl| context.wall_micros.checked_sub(to_micros(ttl)));
    let outlived = last_outlived.into_iter().flat_map(|time| run.find_written_until(time));
    let undated = outlived.filter_map(table_at).filter(|table| table.expiry.all == Expiry::NEVER);
    // A table that expires as a whole within two windows is cheaper to drop then.
    let soon = context.now.0.saturating_add(policy.window.map_or(0, to_micros) / 1000 * 2);
    let halved = run.find_expired(context.now, |expiry| expiry.half).filter_map(table_at);
    let halved =
        halved.filter(|table| table.expiry.all <= context.now || table.expiry.all.0 > soon);
    undated.chain(halved).map(|table| table.id).find(|id| !context.unreadable.contains(id))
}

/// Drops the oldest run if it is in level 0, otherwise its oldest tables, until the others fit
/// `max_bytes`.
fn pick_excess(shape: &Shape, max_bytes: u64) -> Option<CompactionPick> {
    let mut excess = shape.visible_bytes().checked_sub(max_bytes).filter(|excess| *excess > 0)?;
    let level = shape.last_level();
    let run = shape.levels[level].last()?;
    let tables: Vec<TableId> = match level {
        0 => run.tables.iter().map(|table| table.id).collect(),
        _ => {
            let mut oldest = Vec::new();
            for table in run.list_oldest_tables() {
                if excess == 0 {
                    break;
                }
                excess = excess.saturating_sub(table.bytes - table.clipped_bytes);
                oldest.push(table.id);
            }
            oldest
        }
    };
    Some(expired::pick_in_place(Action::Drop, level, run, tables))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compaction::picker;
    use crate::compaction::{CompactionPolicy, TableShape};
    use crate::stats::LEVELS;
    use crate::{Millis, TableId};
    use std::collections::BTreeSet;
    use std::rc::Rc;

    const FLUSH_BYTES: u64 = 64 << 20;

    /// Measurements of one simulated series of flushes.
    struct Measurements {
        /// Peak number of runs: a read of an absent key searches all of them.
        max_runs: usize,
        /// Bytes written per byte flushed, the flush included.
        write_amplification: f64,
        /// Oldest age at which an entry was still there.
        max_age: Duration,
        max_bytes: u64,
    }

    /// A run with keys of the whole key space.
    fn build_run(number: u64, bytes: u64, written: WriteTimes, ttl: Option<Duration>) -> RunShape {
        let WriteTimes { oldest: oldest_entry, newest: newest_entry } = written;
        let expire =
            |at| ttl.map_or(Expiry::NEVER, |ttl| Millis(compute_drop_time(at, ttl) / 1000));
        let expiry =
            Expiry { all: expire(newest_entry), half: expire(oldest_entry.midpoint(newest_entry)) };
        let table = TableShape {
            id: TableId(number),
            first: Rc::from(&b"a"[..]),
            last: Rc::from(&b"z"[..]),
            bytes,
            clipped_bytes: 0,
            has_deletes: false,
            is_mostly_deletes: false,
            oldest_entry,
            newest_entry,
            expiry,
        };
        RunShape { number, tables: [table].into_iter().collect() }
    }

    /// Runs the picks as a compaction would, without overwritten keys.
    fn apply_pick(
        runs: &mut Vec<RunShape>,
        pick: &CompactionPick,
        ttl: Option<Duration>,
        now: u64,
    ) -> u64 {
        let names: Vec<u64> =
            pick.upper.iter().map(|(run, _)| *run).chain(pick.output_run).collect();
        let at = runs.iter().position(|run| names.contains(&run.number)).unwrap();
        let inputs: Vec<_> = runs.extract_if(.., |run| names.contains(&run.number)).collect();
        if pick.action == Action::Drop {
            return 0;
        }
        let tables = || inputs.iter().flat_map(|run| run.tables.iter());
        let bytes: u64 = tables().map(|table| table.bytes).sum();
        let first = tables().map(|table| table.oldest_entry).min().unwrap();
        let newest = tables().map(|table| table.newest_entry).max().unwrap();
        let oldest = first.max(ttl.map_or(0, |ttl| now.saturating_sub(to_micros(ttl))));
        if oldest >= newest {
            return 0;
        }
        let bytes = (bytes as f64 * (newest - oldest) as f64 / (newest - first) as f64) as u64;
        runs.insert(
            at,
            build_run(pick.output_run.unwrap(), bytes, WriteTimes { oldest, newest }, ttl),
        );
        bytes
    }

    /// Varies the size of flushes, because memtables are never equally full.
    fn simulate_policy(policy: &str, interval: Duration) -> Measurements {
        simulate_flushes(policy, interval, |n| FLUSH_BYTES / 2 + FLUSH_BYTES * (n * 7 % 16) / 16)
    }

    /// Flushes 3000 memtables, one per `interval`.
    fn simulate_flushes(
        policy: &str,
        interval: Duration,
        flush_bytes: impl Fn(u64) -> u64,
    ) -> Measurements {
        let policy: CompactionPolicy = policy.parse().unwrap();
        let interval = to_micros(interval);
        let mut shape = Shape { levels: vec![Vec::new(); LEVELS] };
        let mut outcome = Measurements {
            max_runs: 0,
            write_amplification: 0.0,
            max_age: Duration::ZERO,
            max_bytes: 0,
        };
        let mut flushed = 0;
        let mut written = 0;
        for n in 1..=3_000 {
            let now = n * interval;
            let bytes = flush_bytes(n);
            flushed += bytes;
            let times = WriteTimes { oldest: now - interval, newest: now };
            shape.levels[0].insert(0, build_run(n, bytes, times, policy.ttl()));
            let context = PickContext {
                allowance: Default::default(),
                positions: &[const { Vec::new() }; LEVELS],
                level0_trigger: None,
                load: None,
                wall_micros: now,
                now: Millis(now / 1000),
                unreadable: &BTreeSet::new(),
            };
            while let Some(pick) = picker::pick_job(&shape, &policy, &context) {
                assert!(
                    pick.upper.len() <= MAX_INPUT_RUNS,
                    "{} runs in one compaction",
                    pick.upper.len()
                );
                written += apply_pick(&mut shape.levels[0], &pick, policy.ttl(), now);
            }
            let runs = &shape.levels[0];
            let oldest =
                runs.iter().flat_map(|run| run.tables.iter()).map(|t| t.oldest_entry).min();
            let age = Duration::from_micros(now - oldest.unwrap_or(now));
            outcome.max_runs = outcome.max_runs.max(runs.len());
            outcome.max_age = outcome.max_age.max(age);
            outcome.max_bytes = outcome.max_bytes.max(shape.level_bytes(0));
        }
        outcome.write_amplification = (flushed + written) as f64 / flushed as f64;
        outcome
    }

    #[test]
    fn runs_stay_few_and_entries_are_written_twice() {
        // Ten flushes per window.
        let outcome = simulate_policy("fifo(ttl=1000s)", Duration::from_secs(10));
        assert!(outcome.max_runs <= 22, "{} runs", outcome.max_runs);
        let amplification = outcome.write_amplification;
        assert!((1.8..2.01).contains(&amplification), "written {amplification:.2} times");
        assert!(outcome.max_age <= Duration::from_secs(1_100), "{:?}", outcome.max_age);
    }

    #[test]
    fn windows_of_many_flushes_are_compacted_in_two_stages() {
        let outcome = simulate_policy("fifo(ttl=1000s)", Duration::from_secs(1));
        assert!(outcome.max_runs <= 35, "{} runs", outcome.max_runs);
        let amplification = outcome.write_amplification;
        assert!(amplification < 3.01, "written {amplification:.2} times");
        assert!(outcome.max_age <= Duration::from_secs(1_100), "{:?}", outcome.max_age);
    }

    #[test]
    fn size_limit_has_windows_of_its_own() {
        let outcome = simulate_policy("fifo(max=10GiB)", Duration::from_secs(1));
        assert!(outcome.max_runs <= 40, "{} runs", outcome.max_runs);
        let amplification = outcome.write_amplification;
        assert!(amplification < 2.01, "written {amplification:.2} times");
        assert!(outcome.max_bytes <= 10 << 30, "{} bytes", outcome.max_bytes);
        assert!(outcome.max_bytes >= 9 << 30, "{} bytes", outcome.max_bytes);
    }

    #[test]
    fn runs_stay_few_with_uneven_flushes_and_short_windows() {
        let uneven = |n: u64| if n.is_multiple_of(10) { FLUSH_BYTES } else { FLUSH_BYTES / 64 };
        let uneven = simulate_flushes("fifo(ttl=100000s)", Duration::from_secs(1), uneven);
        let short = simulate_policy("fifo(ttl=1000s,window=1s)", Duration::from_secs(1));
        for outcome in [uneven, short] {
            assert!(outcome.max_runs <= MAX_RUNS + 1, "{} runs", outcome.max_runs);
            let amplification = outcome.write_amplification;
            assert!(amplification < 10.0, "written {amplification:.2} times");
        }
    }

    #[test]
    fn rare_flushes_are_not_compacted() {
        let outcome = simulate_policy("fifo(ttl=1000s)", Duration::from_secs(100));
        assert_eq!(outcome.write_amplification, 1.0);
        assert!(outcome.max_runs <= 11, "{} runs", outcome.max_runs);
    }
}
