//! Reclaims the space of expired entries where no writes trigger compactions.
//!
//! An expired entry still hides older versions of its key. So a table is dropped only if no older
//! run overlaps it. Otherwise a rewrite in place replaces the expired values with tombstones.

use super::picker::{Action, CompactionPick, PickContext};
use super::shape::{RunShape, Shape, TableShape};
use crate::{Millis, TableId};

/// Bounds one pick, which drops tables of a single run.
const MAX_DROPPED_TABLES: usize = 256;

/// Drops the tables of one run whose entries have all expired, oldest run first.
pub(super) fn pick_drop(shape: &Shape, now: Millis) -> Option<CompactionPick> {
    iter_oldest_first(shape).find_map(|(level, at, run)| {
        let droppable = (run.find_expired(now, |expiry| expiry.all))
            .filter_map(|position| run.tables.get(position))
            .filter(|table| !has_older_overlap(shape, level, at, table))
            .take(MAX_DROPPED_TABLES);
        let tables: Vec<TableId> = droppable.map(|table| table.id).collect();
        (!tables.is_empty()).then(|| pick_in_place(Action::Drop, level, run, tables))
    })
}

/// Rewrites in place a table that has expired by at least half, oldest run first. Each entry is
/// rewritten at most once per halving of its table.
pub(super) fn pick_rewrite(shape: &Shape, context: &PickContext<'_>) -> Option<CompactionPick> {
    iter_oldest_first(shape).find_map(|(level, _, run)| {
        let due = run.find_expired(context.now, |expiry| expiry.half);
        let mut due = due.filter_map(|position| run.tables.get(position));
        let table = due.find(|table| !context.unreadable.contains(&table.id))?;
        Some(pick_in_place(Action::Compact, level, run, vec![table.id]))
    })
}

/// Each run with its level and its index there.
pub(super) fn iter_oldest_first(shape: &Shape) -> impl Iterator<Item = (usize, usize, &RunShape)> {
    let levels = shape.levels.iter().enumerate().rev();
    levels.flat_map(|(level, runs)| {
        runs.iter().enumerate().rev().map(move |(at, run)| (level, at, run))
    })
}

/// Whether a run older than run `at` of `level` overlaps the table.
fn has_older_overlap(shape: &Shape, level: usize, at: usize, table: &TableShape) -> bool {
    let deeper = shape.levels[level + 1..].iter().flatten();
    let mut older = shape.levels[level][at + 1..].iter().chain(deeper);
    older.any(|run| !run.find_overlapping(table.key_range()).is_empty())
}

pub(super) fn pick_in_place(
    action: Action,
    level: usize,
    run: &RunShape,
    tables: Vec<TableId>,
) -> CompactionPick {
    CompactionPick {
        action,
        level,
        upper: vec![(run.number, tables)],
        middle: None,
        lower: Vec::new(),
        output_level: level,
        output_run: Some(run.number),
    }
}
