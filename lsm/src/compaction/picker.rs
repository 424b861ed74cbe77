//! Picks the next compaction: a pure function of the tree's shape, the policy and the context.
//!
//! Data stays ordered by age by construction. A compaction takes the oldest runs of a level, or
//! part of its only run. The output joins the newest run of the next level, or becomes a new run
//! above that one, or, within its own level, joins the next newer run. Everything between input and
//! output in age is part of the compaction.

use super::backlog::{Load, pick_backlog};
use super::join::Allowance;
use super::policy::{CompactionPolicy, TreePolicy};
use super::shape::{RunShape, Shape, TableSpan, find_covering_range};
use super::{expired, fifo, join};
use crate::stats::LEVELS;
use crate::{Millis, TableId};
use std::collections::BTreeSet;

/// Maximum number of runs compacted at once. The others wait for the next compaction.
pub(super) const MAX_INPUT_RUNS: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Rewrites the entries into new SSTables.
    Compact,
    /// Moves the SSTables to another run without rewriting them: nothing there overlaps.
    Move,
    Drop,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CompactionPick {
    pub action: Action,
    /// Level of the upper inputs.
    pub level: usize,
    /// Upper inputs: run numbers and tables by key, newest run first.
    pub upper: Vec<(u64, Vec<TableId>)>,
    /// The whole run between `level` and `output_level`, if the compaction skips a level.
    pub middle: Option<(u64, Vec<TableId>)>,
    /// Tables of the output run that overlap the other inputs, by key.
    pub lower: Vec<TableId>,
    /// `level`, the next one, or the one after that.
    pub output_level: usize,
    /// The run that the output joins; `None` for a new run, the newest of its level.
    pub output_run: Option<u64>,
}

/// What the picker considers besides shape and policy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PickContext<'a> {
    /// The largest key of each level's last compaction of part of a run; the next one continues
    /// after it.
    pub positions: &'a [Vec<u8>; LEVELS],
    /// Runs in level 0 that start a compaction; `None` follows the policy.
    pub level0_trigger: Option<u32>,
    /// `None`: only the policy decides.
    pub load: Option<Load>,
    pub allowance: Allowance,
    /// Wall clock, microseconds since the Unix epoch.
    pub wall_micros: u64,
    /// Decides which entries have expired.
    pub now: Millis,
    /// Tables that can be moved and dropped, but not read.
    pub unreadable: &'a BTreeSet<TableId>,
}

impl PickContext<'_> {
    pub(super) fn can_run(&self, pick: &CompactionPick) -> bool {
        let tables = pick.upper.iter().chain(&pick.middle).flat_map(|(_, tables)| tables);
        pick.action != Action::Compact
            || self.unreadable.is_empty()
            || !tables.chain(&pick.lower).any(|id| self.unreadable.contains(id))
    }

    /// An unreadable table would stop a join after its runs have left their levels.
    pub(super) fn can_join(&self) -> bool {
        self.unreadable.is_empty()
    }

    pub(super) fn can_read(&self, span: &TableSpan<'_>) -> bool {
        self.unreadable.is_empty() || !span.iter().any(|table| self.unreadable.contains(&table.id))
    }
}

/// The most urgent compaction, if the policy is not satisfied.
pub(crate) fn pick_job(
    shape: &Shape,
    policy: &CompactionPolicy,
    context: &PickContext<'_>,
) -> Option<CompactionPick> {
    // Dropping expired tables costs only a manifest edit.
    expired::pick_drop(shape, context.now).or_else(|| match policy {
        CompactionPolicy::Tree(tree) => pick_tree(shape, tree, context),
        CompactionPolicy::Fifo(policy) => fifo::pick_fifo(shape, policy, context),
    })
}

fn pick_tree(
    shape: &Shape,
    policy: &TreePolicy,
    context: &PickContext<'_>,
) -> Option<CompactionPick> {
    if let Some(load) = context.load {
        let pick = pick_backlog(shape, policy, context, load);
        if pick.is_some() || load.suspended_level.is_some() {
            return pick;
        }
    }
    let score = |level| match level {
        _ if context.load.is_some_and(|load| load.is_burst) => 0.0,
        0 => {
            let trigger = context.level0_trigger.unwrap_or(policy.level0_runs);
            shape.levels[0].len() as f64 / f64::from(trigger)
        }
        _ => shape.compute_score(level, policy),
    };
    join::pick_bound(shape, policy, context)
        .or_else(|| {
            sort_due_levels(score).find_map(|level| pick_for_level(shape, policy, level, context))
        })
        .or_else(|| pick_mostly_deletes(shape, policy, context))
        .or_else(|| expired::pick_rewrite(shape, context))
}

/// The levels with a score of at least 1, highest first.
pub(super) fn sort_due_levels(score: impl Fn(usize) -> f64) -> impl Iterator<Item = usize> {
    let scores = (0..LEVELS).map(|level| (level, score(level))).filter(|(_, score)| *score >= 1.0);
    let mut scores: Vec<(usize, f64)> = scores.collect();
    // The sort is stable: among equal scores the upper level goes first.
    scores.sort_by(|a, b| b.1.total_cmp(&a.1));
    scores.into_iter().map(|(level, _)| level)
}

/// Brings a level closer to the policy; `None` if that needs an unreadable table.
pub(super) fn pick_for_level(
    shape: &Shape,
    policy: &TreePolicy,
    level: usize,
    context: &PickContext<'_>,
) -> Option<CompactionPick> {
    let pick = match level {
        0 => pick_level0(shape, policy, context),
        _ if shape.can_compact_in_place(policy, level) => {
            pick_in_place(shape, level, select_oldest(&shape.levels[level]))
        }
        _ => pick_level(shape, policy, level, context),
    };
    pick.filter(|pick| context.can_run(pick))
}

/// Compacts the oldest runs of a level into a new run of the next one.
pub(super) fn pick_into_new_run(
    shape: &Shape,
    level: usize,
    context: &PickContext<'_>,
) -> Option<CompactionPick> {
    let upper = select_all(select_readable(&shape.levels[level], context));
    build_pick(shape, level, &upper, Output { level: level + 1, run: None })
}

/// Like [`select_oldest`]. The age order makes everything newer than an unreadable table wait.
fn select_readable<'a>(runs: &'a [RunShape], context: &PickContext<'_>) -> &'a [RunShape] {
    let runs = select_oldest(runs);
    let unreadable = runs.iter().rposition(|run| !context.can_read(&run.all()));
    &runs[unreadable.map_or(0, |at| at + 1)..]
}

/// The oldest runs of a level that fit one compaction, newest first.
pub(super) fn select_oldest(runs: &[RunShape]) -> &[RunShape] {
    &runs[runs.len().saturating_sub(MAX_INPUT_RUNS)..]
}

fn pick_level0(
    shape: &Shape,
    policy: &TreePolicy,
    context: &PickContext<'_>,
) -> Option<CompactionPick> {
    let runs = select_readable(&shape.levels[0], context);
    let all = pick_into_next_level(shape, policy, 0, &select_all(runs), context)?;
    if all.action == Action::Move {
        return Some(all);
    }
    // The oldest run may overlap nothing, so that it can move alone.
    let (last, newer) = shape.levels[0].split_last()?;
    let range = last.all().key_range()?;
    let is_overlapped = newer.iter().any(|run| !run.find_overlapping(range).is_empty());
    let single = (!is_overlapped)
        .then(|| pick_into_next_level(shape, policy, 0, &[last.all()], context))
        .flatten();
    let moved = single.filter(|pick| pick.action == Action::Move);
    let skipping =
        || pick_skipping_level1(shape, policy, runs).filter(|pick| context.can_run(pick));
    Some(moved.or_else(skipping).unwrap_or(all))
}

/// Compacts levels 0 and 1 together into level 2, if that writes less than compacting into level 1
/// first and then its excess into level 2. This is so while level 2 is small, and after a burst of
/// writes.
fn pick_skipping_level1(
    shape: &Shape,
    policy: &TreePolicy,
    runs: &[RunShape],
) -> Option<CompactionPick> {
    let is_leveled = (1..=2).all(|level| policy.runs(level, shape.last_level()) == 1);
    if !is_leveled {
        return None;
    }
    let [output_run] = &shape.levels[2][..] else { return None };
    let middle = match &shape.levels[1][..] {
        [] => None,
        [run] => Some(run),
        _ => return None,
    };
    let mut upper = select_all(runs);
    upper.extend(middle.map(RunShape::all));
    let input_bytes: u64 = upper.iter().map(TableSpan::bytes).sum();
    let overlapped_bytes = output_run.find_overlapping(find_covering_range(upper.iter())?).bytes();
    let excess = input_bytes.saturating_sub(policy.capacity(1));
    let bytes_per_input = 1.0 + overlapped_bytes as f64 / input_bytes.max(1) as f64;
    if overlapped_bytes == 0 || overlapped_bytes as f64 >= excess as f64 * bytes_per_input {
        return None;
    }
    let mut pick = build_pick(shape, 0, &upper, Output { level: 2, run: Some(output_run) })?;
    pick.middle = middle.and_then(|_| pick.upper.pop());
    Some(pick)
}

/// Compacts neighboring runs of a level, newest first, into the newest of them.
pub(super) fn pick_in_place(
    shape: &Shape,
    level: usize,
    runs: &[RunShape],
) -> Option<CompactionPick> {
    let (newest, older) = runs.split_first()?;
    build_pick(shape, level, &select_all(older), Output { level, run: Some(newest) })
}

/// Compacts a level that is over its capacity into the next one: a single table where both levels
/// have one run, otherwise all runs together.
pub(super) fn pick_level(
    shape: &Shape,
    policy: &TreePolicy,
    level: usize,
    context: &PickContext<'_>,
) -> Option<CompactionPick> {
    let runs = select_oldest(&shape.levels[level]);
    let [run] = runs else {
        return pick_into_next_level(shape, policy, level, &select_all(runs), context);
    };
    if shape.is_compacted_whole(policy, level) {
        return pick_into_next_level(shape, policy, level, &select_all(runs), context);
    }
    let position = &context.positions[level][..];
    let next = run.tables.partition_point(|table| *table.first <= *position);
    let mut picks = (next..run.tables.len()).chain(0..next).filter_map(|at| {
        pick_into_next_level(shape, policy, level, &[run.span(at..at + 1)], context)
    });
    picks.find(|pick| context.can_run(pick))
}

/// Compacts a table above the last level that holds mostly tombstones. They slow down scans and
/// disappear only in the last level. Applies between levels with one run, where a table can go
/// alone.
fn pick_mostly_deletes(
    shape: &Shape,
    policy: &TreePolicy,
    context: &PickContext<'_>,
) -> Option<CompactionPick> {
    (1..shape.last_level()).find_map(|level| {
        let [run] = &shape.levels[level][..] else { return None };
        if shape.levels[level + 1].len() > 1 {
            return None;
        }
        run.find_mostly_deletes().find_map(|at| {
            let upper = [run.span(at..at + 1)];
            let pick = pick_into_next_level(shape, policy, level, &upper, context);
            pick.filter(|pick| context.can_run(pick))
        })
    })
}

/// Where a compaction writes.
struct Output<'a> {
    level: usize,
    /// The run that the output joins; `None` for a new one.
    run: Option<&'a RunShape>,
}

fn select_all(runs: &[RunShape]) -> Vec<TableSpan<'_>> {
    runs.iter().map(RunShape::all).collect()
}

/// Compacts the inputs into the newest run of the next level, or into a new run if that one has no
/// room or cannot be read.
fn pick_into_next_level(
    shape: &Shape,
    policy: &TreePolicy,
    level: usize,
    upper: &[TableSpan<'_>],
    context: &PickContext<'_>,
) -> Option<CompactionPick> {
    let output_level = level + 1;
    let range = find_covering_range(upper.iter())?;
    let bytes: u64 = upper.iter().map(TableSpan::bytes).sum();
    let max_runs = policy.runs(output_level, shape.last_level());
    let output_run = shape.levels[output_level].first().filter(|newest| {
        let max_run_bytes = policy.capacity(output_level) / max_runs as u64;
        let fits = newest.bytes().saturating_add(bytes) <= max_run_bytes;
        let overlapping = newest.find_overlapping(range);
        max_runs == 1 || fits && context.can_read(&overlapping) || overlapping.is_empty()
    });
    let output = Output { level: output_level, run: output_run };
    build_pick(shape, level, upper, output)
}

fn build_pick(
    shape: &Shape,
    level: usize,
    upper: &[TableSpan<'_>],
    output: Output<'_>,
) -> Option<CompactionPick> {
    let range = find_covering_range(upper.iter())?;
    let lower = output.run.map(|run| run.find_overlapping(range));
    // Where nothing older follows, only a rewrite removes tombstones.
    let newest = output.run.map_or(u64::MAX, |run| run.number);
    let is_last = output.level >= shape.last_level()
        && !has_older_run(&shape.levels[output.level], newest, upper);
    let needs_rewrite = is_last && upper.iter().any(TableSpan::has_deletes);
    let is_alone = lower.as_ref().is_none_or(TableSpan::is_empty);
    let can_move = is_alone && !needs_rewrite && is_disjoint(upper);
    Some(CompactionPick {
        action: if can_move { Action::Move } else { Action::Compact },
        level,
        upper: upper.iter().map(|span| (span.run.number, span.ids())).collect(),
        middle: None,
        lower: lower.as_ref().map(TableSpan::ids).unwrap_or_default(),
        output_level: output.level,
        output_run: output.run.map(|run| run.number),
    })
}

/// Whether a run older than run `newest` stays out of the compaction of `inputs`.
fn has_older_run(runs: &[RunShape], newest: u64, inputs: &[TableSpan<'_>]) -> bool {
    let mut older = runs.iter().filter(|run| run.number < newest);
    older.any(|run| inputs.iter().all(|span| span.run.number != run.number))
}

/// Whether no two spans have tables that overlap.
fn is_disjoint(spans: &[TableSpan<'_>]) -> bool {
    let mut pairs =
        spans.iter().enumerate().flat_map(|(n, a)| spans[..n].iter().map(move |b| (a, b)));
    !pairs.any(|(a, b)| a.overlaps(b))
}
