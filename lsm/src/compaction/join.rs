//! Joins the runs of several levels with the oldest one, which frees all space that they hide.
//!
//! The runs first move to one level, oldest first, which costs only manifest edits. The rewrite is
//! then an ordinary job. It is long, but leaves the levels above it free for new data.

use super::picker::{
    Action, CompactionPick, PickContext, pick_for_level, pick_in_place, pick_level, select_oldest,
};
use super::policy::{LastLevel, TreePolicy};
use super::shape::Shape;

/// In a burst the upper levels hold at least so many memtables before a join. A small tree would
/// otherwise be rewritten for every batch from level 0.
const MIN_BACKLOG_MEMTABLES: u64 = 2;
/// Writers are slowed the most when the upper levels exceed the backlog by a third of the last
/// one, or by so many memtables, which is one batch from level 0.
const MIN_OVERRUN_MEMTABLES: u64 = 8;

/// How much obsolete data a bounded tree may hold.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Allowance {
    /// The upper levels then join the last one at half of its size, otherwise at a quarter.
    pub is_disk_half_empty: bool,
    pub memtable_bytes: u64,
}

/// The bytes of a bounded tree from level 1 on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tiers {
    upper_bytes: u64,
    last_bytes: u64,
    allowance: Allowance,
}

impl Tiers {
    pub fn of(shape: &Shape, policy: &TreePolicy, allowance: Allowance) -> Option<Tiers> {
        let last = shape.last_level();
        let last_bytes = match last {
            0 => return None,
            // In a lone level 1, all runs but the largest count as upper levels.
            1 => shape.levels[1].iter().map(|run| run.bytes()).max()?,
            _ => shape.level_bytes(last),
        };
        let upper_bytes =
            (1..=last).map(|level| shape.level_bytes(level)).sum::<u64>() - last_bytes;
        (policy.last == LastLevel::Bounded).then_some(Tiers { upper_bytes, last_bytes, allowance })
    }

    fn bound(self) -> u64 {
        self.last_bytes.div_ceil(if self.allowance.is_disk_half_empty { 2 } else { 4 })
    }

    fn backlog_bytes(self) -> u64 {
        self.bound().max(self.allowance.memtable_bytes * MIN_BACKLOG_MEMTABLES)
    }

    pub fn is_join_due(self, is_burst: bool) -> bool {
        self.upper_bytes >= if is_burst { self.backlog_bytes() } else { self.bound() }
    }

    /// Bytes that the join writes at most; 0 if it is not due.
    pub fn estimate_debt_bytes(self) -> u64 {
        if self.is_join_due(false) { self.upper_bytes + self.last_bytes } else { 0 }
    }

    /// 0 when the join is due in a burst, 1 when writers are to be slowed the most. Falls while the
    /// join proceeds.
    pub fn compute_overrun(self) -> f64 {
        let range =
            self.last_bytes.div_ceil(3).max(self.allowance.memtable_bytes * MIN_OVERRUN_MEMTABLES);
        (self.upper_bytes as f64 - self.backlog_bytes() as f64) / range as f64
    }
}

/// The next job that brings the upper levels of a bounded tree into the last one, if that is due.
pub(super) fn pick_bound(
    shape: &Shape,
    policy: &TreePolicy,
    context: &PickContext<'_>,
) -> Option<CompactionPick> {
    let is_burst = context.load.is_some_and(|load| load.is_burst);
    Tiers::of(shape, policy, context.allowance)
        .filter(|tiers| tiers.is_join_due(is_burst) && context.can_join())?;
    let last = shape.last_level();
    if shape.compute_score(last, policy) >= 1.0 {
        // A last level that has outgrown its place moves down, and so makes room for another tier.
        return pick_for_level(shape, policy, last, context);
    }
    let above_last = last - 1;
    pick_move(shape, 1, above_last).or_else(|| pick_level(shape, policy, above_last, context))
}

/// The next job that leaves a single run, under any policy.
pub(super) fn pick_whole_tree(shape: &Shape, context: &PickContext<'_>) -> Option<CompactionPick> {
    if !context.can_join() || shape.levels.iter().flatten().count() < 2 {
        return None;
    }
    let last = shape.last_level().max(1);
    pick_move(shape, 0, last)
        .or_else(|| pick_in_place(shape, last, select_oldest(&shape.levels[last])))
}

/// Makes the oldest run of the levels `first..target` the newest run of `target`.
fn pick_move(shape: &Shape, first: usize, target: usize) -> Option<CompactionPick> {
    (first..target).rev().find_map(|level| {
        let run = shape.levels[level].last()?;
        Some(CompactionPick {
            action: Action::Move,
            level,
            upper: vec![(run.number, run.all().ids())],
            middle: None,
            lower: Vec::new(),
            output_level: target,
            output_run: None,
        })
    })
}
