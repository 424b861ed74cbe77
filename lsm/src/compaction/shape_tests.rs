//! Spans of tables against plain vectors, and the work of a pick in a large tree.

use super::picker::{PickContext, pick_job};
use super::policy::CompactionPolicy;
use super::shape::{RunShape, Shape, ShapeChunk, TableShape, visited_chunks};
use crate::chunks::ChunkList;
use crate::stats::LEVELS;
use crate::version::Expiry;
use crate::{Millis, TableId};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

const TABLE_BYTES: u64 = 10;

fn build_table(id: u64, first: u32, last: u32) -> TableShape {
    TableShape {
        id: TableId(id),
        first: Rc::from(&first.to_be_bytes()[..]),
        last: Rc::from(&last.to_be_bytes()[..]),
        bytes: TABLE_BYTES,
        clipped_bytes: 0,
        has_deletes: false,
        is_mostly_deletes: false,
        oldest_entry: id,
        newest_entry: id,
        expiry: Expiry::default(),
    }
}

/// Tables with gaps between them; the numbers are lengths of gaps and tables.
fn generate_run() -> impl Strategy<Value = Vec<TableShape>> {
    prop::collection::vec((1..9u32, 0..4u32, 0..60u64), 0..20).prop_map(|lengths| {
        let mut at = 0;
        let tables = lengths.into_iter().map(|(gap, len, expiry)| {
            let first = at + gap;
            at = first + len;
            let expiry = Expiry { all: Millis(expiry + 5), half: Millis(expiry) };
            TableShape { expiry, ..build_table(expiry.all.0, first, at) }
        });
        tables.collect()
    })
}

fn has_overlap(table: &TableShape, others: &[TableShape]) -> bool {
    others.iter().any(|other| other.first <= table.last && table.first <= other.last)
}

proptest! {
    #[test]
    fn spans_behave_like_vectors(
        (a, b) in (generate_run(), generate_run()),
        (from, to) in (0..20usize, 0..20usize), now in 0..70u64,
    ) {
        let shape = |tables: &[TableShape]| RunShape {
            number: 1,
            tables: tables.iter().cloned().collect(),
        };
        let run_a = shape(&a);
        let run_b = shape(&b);
        let from = from.min(a.len());
        let to = to.min(a.len());
        let selected = a.get(from..to).unwrap_or_default();
        let span = run_a.span(from..to.max(from));
        prop_assert!(span.iter().eq(selected));
        prop_assert_eq!(span.bytes(), selected.len() as u64 * TABLE_BYTES);
        let expected = selected.iter().any(|table| has_overlap(table, &b));
        prop_assert_eq!(span.overlaps(&run_b.all()), expected);
        let expiry = a.iter().chain(&b).filter_map(|table| table.expiry.next(Millis(now))).min();
        let newest = a.iter().chain(&b).map(|t| t.newest_entry).filter(|time| *time > now).min();
        let shape = Shape { levels: vec![vec![run_a], vec![run_b]] };
        prop_assert_eq!(shape.find_next_expiry(Millis(now)), expiry);
        prop_assert_eq!(shape.find_next_newest_entry(now), newest);
    }
}

/// A tree of one run per level, each with ten times the tables of the one above.
fn build_leveled_tree(last_level: usize) -> Shape {
    let mut levels = vec![Vec::new(); LEVELS];
    for (level, runs) in levels.iter_mut().enumerate().take(last_level + 1).skip(1) {
        let count = 10u32.pow(level as u32);
        let step = 10u32.pow(last_level as u32) / count;
        let tables =
            (0..count).map(|n| build_table(n.into(), n * step, (n + 1) * step - 1)).collect();
        let tables = ChunkList::<ShapeChunk>::default().replace(BTreeMap::from([(0, tables)]));
        runs.push(RunShape { number: 1, tables });
    }
    Shape { levels }
}

#[test]
fn pick_in_a_large_tree_visits_few_chunks() {
    let positions = [const { Vec::new() }; LEVELS];
    let ttl = Duration::from_secs(1);
    let context = PickContext {
        allowance: Default::default(),
        positions: &positions,
        level0_trigger: None,
        load: None,
        // The oldest table of each level has just expired by its age.
        wall_micros: 1_000_000,
        now: Millis(1),
        unreadable: &BTreeSet::new(),
    };
    for (last_level, tables) in [(3, 1_110), (5, 111_110)] {
        let tree = build_leveled_tree(last_level);
        assert_eq!(tree.levels.iter().flatten().map(|run| run.tables.len()).sum::<usize>(), tables);
        let leveled = |tables| CompactionPolicy::leveled().sized(tables * TABLE_BYTES, TABLE_BYTES);
        for (policy, has_work) in [
            (leveled(11), false),
            (leveled(5), true),
            (CompactionPolicy::fifo(Some(2 * ttl), Some(1 << 40)), false),
            (CompactionPolicy::fifo(Some(ttl), None), true),
            (CompactionPolicy::fifo(None, Some(100 * TABLE_BYTES)), true),
        ] {
            let before = visited_chunks();
            assert_eq!(pick_job(&tree, &policy, &context).is_some(), has_work);
            let visited = visited_chunks() - before;
            assert!(visited < 100, "{policy}: {visited} chunks of {tables} tables");
        }
    }
}
