//! Write amplification of the policies, on a deterministic model of the tree that stores only keys:
//! a change of the picker shows in these numbers.

use super::backlog::Load;
use super::picker::{Action, CompactionPick, MAX_INPUT_RUNS, PickContext, pick_job};
use super::policy::CompactionPolicy;
use super::shape::{RunShape, Shape, TableShape};
use crate::stats::LEVELS;
use crate::version::{Expiry, RunId};
use crate::{Millis, TableId};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Model bytes of one entry.
const ENTRY_BYTES: u64 = 10;
const ALL_READABLE: &BTreeSet<TableId> = &BTreeSet::new();
/// Entries per flush.
const FLUSH_ENTRIES: usize = 64;

/// Id and sorted keys.
type Table = (u64, Vec<u32>);

#[derive(Default)]
struct Tree {
    runs: BTreeMap<RunId, Vec<Table>>,
    positions: [Vec<u8>; LEVELS],
    next: u64,
    flushed: u64,
    written: u64,
}

impl Tree {
    fn allocate_number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn to_shape(&self) -> Shape {
        let mut levels = vec![Vec::new(); LEVELS];
        for (RunId { level, run: number }, tables) in self.runs.iter().rev() {
            let tables = tables.iter().map(|(id, keys)| TableShape {
                id: TableId(*id),
                first: Rc::from(&keys[0].to_be_bytes()[..]),
                last: Rc::from(&keys[keys.len() - 1].to_be_bytes()[..]),
                bytes: keys.len() as u64 * ENTRY_BYTES,
                clipped_bytes: 0,
                has_deletes: false,
                is_mostly_deletes: false,
                oldest_entry: 0,
                newest_entry: 0,
                expiry: Expiry::default(),
            });
            levels[*level].push(RunShape { number: *number, tables: tables.collect() });
        }
        Shape { levels }
    }

    fn flush_keys(&mut self, mut keys: Vec<u32>) {
        keys.sort_unstable();
        keys.dedup();
        self.flushed += keys.len() as u64;
        let id = self.allocate_number();
        self.runs.insert(RunId { level: 0, run: id }, vec![(id, keys)]);
    }

    /// Compacts until the policy is satisfied.
    fn compact_levels(&mut self, policy: &CompactionPolicy, burst_runs: usize) {
        loop {
            let positions = &self.positions;
            let context = PickContext {
                allowance: Default::default(),
                positions,
                level0_trigger: None,
                load: (burst_runs > 0).then_some(Load {
                    level0_runs: burst_runs,
                    is_burst: true,
                    suspended_level: None,
                }),
                wall_micros: 0,
                unreadable: ALL_READABLE,
                now: Millis(0),
            };
            let Some(job) = pick_job(&self.to_shape(), policy, &context) else { return };
            self.run_compaction(&job, policy);
        }
    }

    fn take_tables(&mut self, run: RunId, ids: &[TableId]) -> Vec<Table> {
        let all = self.runs.remove(&run).unwrap_or_default();
        let (taken, kept): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|(id, _)| ids.contains(&TableId(*id)));
        if !kept.is_empty() {
            self.runs.insert(run, kept);
        }
        taken
    }

    fn run_compaction(&mut self, job: &CompactionPick, policy: &CompactionPolicy) {
        let mut inputs = Vec::new();
        for (run, ids) in &job.upper {
            inputs.extend(self.take_tables(RunId { level: job.level, run: *run }, ids));
        }
        let last = inputs.iter().filter_map(|(_, keys)| keys.last()).max().copied();
        self.positions[job.level] = last.unwrap_or_default().to_be_bytes().to_vec();
        if let Some((run, ids)) = &job.middle {
            inputs.extend(self.take_tables(RunId { level: job.level + 1, run: *run }, ids));
        }
        if let Some(run) = job.output_run {
            inputs.extend(self.take_tables(RunId { level: job.output_level, run }, &job.lower));
        }
        let number = self.allocate_number();
        let target = RunId { level: job.output_level, run: job.output_run.unwrap_or(number) };
        let outputs = match job.action {
            Action::Move => inputs,
            _ => {
                let mut keys: Vec<u32> = inputs.into_iter().flat_map(|(_, keys)| keys).collect();
                keys.sort_unstable();
                keys.dedup();
                self.written += keys.len() as u64;
                let per_table =
                    policy.tree().map_or(FLUSH_ENTRIES, |t| (t.table_bytes / ENTRY_BYTES) as usize);
                keys.chunks(per_table).map(|keys| (self.allocate_number(), keys.to_vec())).collect()
            }
        };
        let tables = self.runs.entry(target).or_default();
        tables.extend(outputs);
        tables.sort_by_key(|(_, keys)| keys[0]);
    }
}

/// Tables as large as a flush, and a level 1 of four flushes.
fn scale_policy(policy: CompactionPolicy) -> CompactionPolicy {
    let flush = FLUSH_ENTRIES as u64 * ENTRY_BYTES;
    policy.sized(4 * flush, flush)
}

/// Entries that compactions write per entry flushed, while `keys` keys are inserted in random
/// order, and while random ones are overwritten `rounds` times as often. Both phases end with a
/// complete compaction.
fn measure_amplification(
    policy: &CompactionPolicy,
    keys: u32,
    rounds: u32,
    burst_runs: usize,
) -> [f64; 2] {
    let mut tree = Tree::default();
    // Linear congruential generator with the constants of Numerical Recipes.
    let mut state = 1u32;
    let mut random = move || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        state >> 8
    };
    // An odd factor makes a permutation of a power of two.
    let fill: Vec<u32> = (0..keys).map(|n| n.wrapping_mul(2_654_435_761) % keys).collect();
    let overwrite: Vec<u32> = (0..keys * rounds).map(|_| random() % keys).collect();
    [fill, overwrite].map(|written| {
        let flushed_before = tree.flushed;
        let written_before = tree.written;
        for keys in written.chunks(FLUSH_ENTRIES) {
            tree.flush_keys(keys.to_vec());
            tree.compact_levels(policy, burst_runs);
        }
        tree.compact_levels(policy, 0);
        (tree.written - written_before) as f64 / (tree.flushed - flushed_before) as f64
    })
}

/// 32 flushes of data: two levels below level 0.
#[test]
fn compacting_a_burst_at_once_writes_less() {
    let policy = scale_policy(CompactionPolicy::leveled());
    let [fill, overwrite] = measure_amplification(&policy, 2048, 4, 0);
    let [burst_fill, burst_overwrite] = measure_amplification(&policy, 2048, 4, 16);
    assert!(fill < 4.5, "{fill:.2}");
    assert!(overwrite < 6.8, "{overwrite:.2}");
    assert!(burst_fill < 1.8, "{burst_fill:.2}");
    assert!(burst_overwrite < 2.8, "{burst_overwrite:.2}");
}

/// 512 flushes of data: three levels below level 0.
#[test]
fn tiered_writes_less_than_half_of_leveled() {
    let leveled = measure_amplification(&scale_policy(CompactionPolicy::leveled()), 32 << 10, 1, 0);
    let tiered = measure_amplification(&scale_policy(CompactionPolicy::tiered()), 32 << 10, 1, 0);
    assert!(tiered[0] < leveled[0] / 2.0, "leveled {leveled:.2?}, tiered {tiered:.2?}");
    assert!(tiered[1] < leveled[1] / 2.0, "leveled {leveled:.2?}, tiered {tiered:.2?}");
}

/// After a change from FIFO, every compaction has a bounded number of inputs, and the debt shrinks.
#[test]
fn hundreds_of_runs_are_compacted_in_bounded_steps() {
    for policy in [CompactionPolicy::leveled(), CompactionPolicy::tiered()].map(scale_policy) {
        let mut tree = Tree::default();
        for n in 0..300u32 {
            tree.flush_keys((0..FLUSH_ENTRIES as u32).map(|at| at * 1_000 + n % 250).collect());
        }
        let shape = policy.tree().unwrap();
        let first = tree.to_shape().estimate_debt_bytes(shape, Default::default());
        let mut jobs = 0;
        let mut last = first;
        loop {
            let positions = &tree.positions;
            let context = PickContext {
                allowance: Default::default(),
                positions,
                level0_trigger: None,
                load: None,
                wall_micros: 0,
                unreadable: ALL_READABLE,
                now: Millis(0),
            };
            let Some(job) = pick_job(&tree.to_shape(), &policy, &context) else { break };
            let runs = job.upper.len() + usize::from(job.middle.is_some());
            assert!(runs <= MAX_INPUT_RUNS + 1, "{runs} runs in one compaction");
            tree.run_compaction(&job, &policy);
            let debt = tree.to_shape().estimate_debt_bytes(shape, Default::default());
            // The estimate may grow when a level turns out to overlap more of the next one.
            assert!(debt < last + first / 4, "{debt} bytes left after job {jobs}, {last} before");
            last = debt;
            jobs += 1;
        }
        assert!(jobs >= 9, "{jobs} jobs");
        assert_eq!(last, 0, "debt is left at the end");
        assert!(tree.to_shape().levels[0].len() < 4);
    }
}
