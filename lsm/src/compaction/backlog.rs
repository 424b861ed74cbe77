//! Picks compactions while writers are ahead: in large batches, but with few runs.
//!
//! A large batch rewrites the levels below only once. Level 0 cannot hold it, because it has a run
//! per flush. So a full level 0 becomes one new run of level 1, which is a short job whatever the
//! size of the tree, and the batch collects there.

use super::join::pick_bound;
use super::picker::{
    Action, CompactionPick, MAX_INPUT_RUNS, PickContext, pick_for_level, pick_in_place,
    pick_into_new_run, select_oldest, sort_due_levels,
};
use super::policy::TreePolicy;
use super::shape::Shape;
use crate::stats::LEVELS;
use coronet_probe::{Bug, seeded};

/// [`Shape::compute_debt_ratio`] from which a leveled level 1 has a backlog: 6 runs.
const LEVEL1_BACKLOG_RATIO: f64 = 3.0;
/// The same for a tiered level: 6 runs with the preset.
const TIERED_BACKLOG_RATIO: f64 = 1.5;

/// What the picker has to know about the load.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    /// Runs with which level 0 has a backlog.
    pub level0_runs: usize,
    /// More flushes are about to follow: only levels with a backlog are compacted.
    pub is_burst: bool,
    /// The uppermost level that a suspended job reads.
    pub suspended_level: Option<usize>,
}

/// The most urgent compaction of a level with a backlog. It lies above all suspended jobs.
pub(super) fn pick_backlog(
    shape: &Shape,
    policy: &TreePolicy,
    context: &PickContext<'_>,
    load: Load,
) -> Option<CompactionPick> {
    let is_tiered = |level| policy.runs(level, shape.last_level()) > 1;
    let is_busy = |level| load.suspended_level.is_some_and(|suspended| level >= suspended);
    let ratio = |level| shape.compute_debt_ratio(level, policy);
    let score = |level| match level {
        _ if is_busy(level) => 0.0,
        0 if load.suspended_level.is_some() && seeded(Bug::Level0AwaitsLongJob) => 0.0,
        0 if shape.levels[0].len() >= load.level0_runs && has_room(shape, policy) => f64::MAX,
        0 => 0.0,
        _ if is_tiered(level) => ratio(level) / TIERED_BACKLOG_RATIO,
        1 => ratio(level) / LEVEL1_BACKLOG_RATIO,
        _ => ratio(level),
    };
    // A join takes all tiered levels, so compacting one of them before it would be wasted.
    if load.suspended_level.is_none()
        && score(0) == 0.0
        && let Some(pick) = pick_bound(shape, policy, context)
    {
        return Some(pick);
    }
    sort_due_levels(score).find_map(|level| match pick_for_level(shape, policy, level, context) {
        // A job that changes the inputs of a suspended one would make it start over.
        Some(pick) if !is_busy(pick.output_level) && (level > 0 || is_short(shape, &pick)) => {
            Some(pick)
        }
        _ if level == 0 => pick_into_new_run(shape, level, context),
        Some(_) if is_tiered(level + 1) => pick_into_new_run(shape, level, context),
        // An unreadable SSTable blocks the batch. A single run can pass it table by table.
        None if !is_tiered(level) => {
            pick_in_place(shape, level, select_oldest(&shape.levels[level]))
                .filter(|pick| context.can_run(pick))
        }
        _ => None,
    })
}

/// Whether level 1 can take another run. Otherwise level 0 fills up and stalls writers.
fn has_room(shape: &Shape, policy: &TreePolicy) -> bool {
    shape.levels[1].len() < policy.runs(1, shape.last_level()) + MAX_INPUT_RUNS
}

/// Whether a compaction of level 0 rewrites at most as much of other levels as of its own.
fn is_short(shape: &Shape, pick: &CompactionPick) -> bool {
    let below: u64 = (1..LEVELS).map(|level| shape.level_bytes(level)).sum();
    pick.action == Action::Move
        || below <= shape.level_bytes(0)
        || seeded(Bug::BacklogRewritesLevel1)
}
