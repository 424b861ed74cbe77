//! Picks for particular trees.

use super::*;

fn build_tree(policy: &CompactionPolicy, flushes: impl Iterator<Item = Vec<(u16, bool)>>) -> Tree {
    let mut tree = Tree::default();
    let mut positions = [const { Vec::new() }; LEVELS];
    for keys in flushes {
        tree.flush_keys(&keys);
        compact_all(&mut tree, policy, &mut positions);
    }
    tree
}

/// Flushes whose keys are spread over the whole range.
fn generate_spread_flushes(count: u16) -> impl Iterator<Item = Vec<(u16, bool)>> {
    (0..count).map(|n| (0..6).map(|k| ((n * 31 + k * 67) % 400, false)).collect())
}

#[test]
fn presets_build_their_shapes() {
    let sized = |policy: CompactionPolicy| policy.sized(240, 60);
    let runs = |policy: &CompactionPolicy| -> Vec<usize> {
        let shape = build_tree(policy, generate_spread_flushes(200)).to_shape();
        shape.levels.iter().map(Vec::len).collect()
    };
    let leveled = runs(&sized(CompactionPolicy::leveled()));
    assert!(leveled[1..].iter().all(|runs| *runs <= 1), "{leveled:?}");
    let tiered = runs(&sized(CompactionPolicy::tiered()));
    assert!(tiered[1..].iter().any(|runs| *runs > 1), "{tiered:?}");
    assert!(tiered[1..].iter().all(|runs| *runs <= 3), "{tiered:?}");
    let lazy = sized(CompactionPolicy::lazy_leveled());
    let shape = build_tree(&lazy, generate_spread_flushes(200)).to_shape();
    assert!(shape.last_level() > 1);
    assert_eq!(shape.levels[shape.last_level()].len(), 1);
}

#[test]
fn ascending_keys_are_moved_not_rewritten() {
    for policy in [CompactionPolicy::leveled(), CompactionPolicy::tiered()] {
        let policy = policy.sized(240, 60);
        let mut tree = Tree::default();
        let positions = [const { Vec::new() }; LEVELS];
        for n in 0..60u16 {
            tree.flush_keys(&(0..6).map(|k| (n * 6 + k, false)).collect::<Vec<_>>());
            while let Some(job) = pick_job(&tree.to_shape(), &policy, &build_context(&positions)) {
                assert_eq!(job.action, Action::Move, "{policy}: {job:?}");
                tree.run_compaction(&job, &policy, None);
            }
        }
    }
}

#[test]
fn table_that_hides_older_versions_is_not_dropped_at_its_fifo_ttl() {
    let mut tree = Tree::default();
    tree.flush_keys(&[(1, false), (9, false)]);
    tree.flush_keys(&[(1, false)]);
    tree.flush_keys(&[(50, false)]);
    // The oldest data has a later write time than the table that hides it, as after compactions.
    let mut tables: Vec<Table> = std::mem::take(&mut tree.runs).into_values().flatten().collect();
    tables[0].flushed = 1_000_000_000;
    let second = tables[1].id;
    tree.runs.insert(RunId { level: 1, run: 2 }, tables.split_off(1));
    tree.runs.insert(RunId { level: 2, run: 1 }, tables);
    let positions = [const { Vec::new() }; LEVELS];
    let at = |wall_micros| PickContext { wall_micros, ..build_context(&positions) };
    let by_age = CompactionPolicy::fifo(Some(Duration::from_secs(100)), None);
    assert_eq!(pick_job(&tree.to_shape(), &by_age, &at(5)), None);
    let expired = pick_job(&tree.to_shape(), &by_age, &at(200_000_000)).unwrap();
    assert_eq!(expired.action, Action::Compact, "a tombstone must take the place of its entry");
    assert_eq!(expired.upper, [(2, vec![second])]);
    let by_size = CompactionPolicy::fifo(None, Some(3 * ENTRY_BYTES));
    let first = pick_job(&tree.to_shape(), &by_size, &at(0)).unwrap();
    assert_eq!(first.upper, [(1, vec![TableId(1)])]);
    tree.run_compaction(&first, &by_size, None);
    assert_eq!(pick_job(&tree.to_shape(), &by_size, &at(0)), None);
}

#[test]
fn backlog_above_an_unreadable_table_keeps_few_runs() {
    let policy = CompactionPolicy::leveled().sized(240, 60);
    let mut tree = build_tree(&policy, generate_spread_flushes(20));
    let unreadable = tree.to_shape().levels[2][0].all().ids().into_iter().collect();
    let positions = [const { Vec::new() }; LEVELS];
    let load = Some(Load { level0_runs: 2, is_burst: true, suspended_level: None });
    let context = PickContext { load, unreadable: &unreadable, ..build_context(&positions) };
    for keys in generate_spread_flushes(40) {
        tree.flush_keys(&keys);
        while let Some(job) = pick_job(&tree.to_shape(), &policy, &context) {
            tree.run_compaction(&job, &policy, None);
        }
        assert!(tree.runs.len() <= 7, "{:?}", tree.runs.keys());
    }
    tree.check_invariants();
}
