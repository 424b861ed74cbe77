//! Model test of the picker on a tree of maps: after any sequence of flushes, complete or partial
//! compactions and policy changes, reads find the newest version, data is ordered by age, and the
//! debt reaches zero.

mod examples;

use super::backlog::Load;
use super::picker::{Action, CompactionPick, PickContext, pick_job};
use super::policy::{CompactionPolicy, FifoPolicy, LastLevel, LevelShape, TreePolicy};
use super::shape::{RunShape, Shape, TableShape};
use crate::stats::LEVELS;
use crate::version::{Expiry, RunId};
use crate::{Millis, TableId};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Model bytes of one entry.
const ENTRY_BYTES: u64 = 10;
const ALL_READABLE: &BTreeSet<TableId> = &BTreeSet::new();

/// Sequence number, and the time from which the value is not visible.
type Entry = (u64, u64);

const TOMBSTONE_EXPIRY: u64 = 0;
/// Expiry of an entry that does not expire.
const NEVER: u64 = u64::MAX;

#[derive(Debug, Clone)]
struct Table {
    id: TableId,
    /// All entries of the file; keys before `from` are cut off.
    file: BTreeMap<u16, Entry>,
    from: Option<u16>,
    flushed: u64,
}

impl Table {
    fn iter_live(&self) -> impl Iterator<Item = (u16, Entry)> + '_ {
        let from = self.from.unwrap_or(0);
        self.file.range(from..).map(|(key, entry)| (*key, *entry))
    }

    fn contains(&self, key: u16) -> bool {
        self.iter_live().any(|(stored, _)| stored == key)
    }

    fn to_shape(&self) -> TableShape {
        let deletes = self.file.values().filter(|(_, until)| *until == TOMBSTONE_EXPIRY).count();
        let mut expiries: Vec<u64> = self.file.values().map(|(_, until)| *until).collect();
        expiries.sort_unstable();
        let half = expiries.get(deletes + self.file.len().div_ceil(2) - 1);
        let expiry = Expiry {
            all: Millis(*expiries.last().unwrap()),
            half: half.map_or(Expiry::NEVER, |until| Millis(*until)),
        };
        let (first, _) = self.file.first_key_value().unwrap();
        let (last, _) = self.file.last_key_value().unwrap();
        let mut bound = self.from.map_or(*first, |from| from - 1).to_be_bytes().to_vec();
        bound.extend(self.from.map(|_| 0));
        TableShape {
            id: self.id,
            first: bound.into(),
            last: Rc::from(&last.to_be_bytes()[..]),
            bytes: self.file.len() as u64 * ENTRY_BYTES,
            clipped_bytes: 0,
            has_deletes: deletes > 0,
            is_mostly_deletes: deletes * 2 >= self.file.len(),
            oldest_entry: self.flushed,
            newest_entry: self.flushed,
            expiry,
        }
    }
}

#[derive(Debug, Default)]
struct Tree {
    runs: BTreeMap<RunId, Vec<Table>>,
    /// The newest version of each key.
    expected: BTreeMap<u16, Entry>,
    next: u64,
    clock: u64,
    now: u64,
}

impl Tree {
    fn allocate_number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Flushes keys without expiry; `true` is a tombstone.
    fn flush_keys(&mut self, keys: &[(u16, bool)]) {
        let expiry = |is_delete| if is_delete { TOMBSTONE_EXPIRY } else { NEVER };
        let keys: Vec<_> = keys.iter().map(|(key, is_delete)| (*key, expiry(*is_delete))).collect();
        self.flush_with_expiry(&keys);
    }

    fn flush_with_expiry(&mut self, keys: &[(u16, u64)]) {
        let id = TableId(self.allocate_number());
        self.clock += 1;
        let mut file = BTreeMap::new();
        for (key, until) in keys {
            let seq = self.allocate_number();
            file.insert(*key, (seq, *until));
            self.expected.insert(*key, (seq, *until));
        }
        let table = Table { id, file, from: None, flushed: self.clock };
        self.runs.insert(RunId { level: 0, run: id.0 }, vec![table]);
    }

    fn to_shape(&self) -> Shape {
        let mut levels = vec![Vec::new(); LEVELS];
        for (RunId { level, run: number }, tables) in self.runs.iter().rev() {
            let tables = tables.iter().map(Table::to_shape).collect();
            levels[*level].push(RunShape { number: *number, tables });
        }
        Shape { levels }
    }

    fn take_tables(&mut self, run: RunId, ids: &[TableId]) -> Vec<Table> {
        let all = self.runs.remove(&run).unwrap_or_default();
        let (taken, kept): (Vec<_>, Vec<_>) = all.into_iter().partition(|t| ids.contains(&t.id));
        assert_eq!(taken.len(), ids.len(), "the job names tables that are not in run {run:?}");
        if !kept.is_empty() {
            self.runs.insert(run, kept);
        }
        taken
    }

    fn insert_table(&mut self, run: RunId, table: Table) {
        let tables = self.runs.entry(run).or_default();
        tables.push(table);
        tables.sort_by_key(|t| t.to_shape().first);
    }

    /// Runs a job up to the key `cut`, or to its end.
    fn run_compaction(
        &mut self,
        job: &CompactionPick,
        policy: &CompactionPolicy,
        cut: Option<u16>,
    ) {
        let run = job.output_run.unwrap_or(self.next + 1);
        let target = RunId { level: job.output_level, run };
        self.next += 1;
        let mut inputs = Vec::new();
        let upper = job.upper.iter().map(|(run, ids)| (job.level, *run, ids));
        let middle = job.middle.iter().map(|(run, ids)| (job.level + 1, *run, ids));
        let lower = job.output_run.map(|run| (job.output_level, run, &job.lower));
        for (level, run, ids) in upper.chain(middle).chain(lower) {
            let run = RunId { level, run };
            inputs.extend(self.take_tables(run, ids).into_iter().map(|table| (run, table)));
        }
        match job.action {
            // `check_invariants` finds older versions that reappear.
            Action::Drop => {}
            Action::Move => {
                inputs.into_iter().for_each(|(_, table)| self.insert_table(target, table))
            }
            Action::Compact => self.compact_tables(inputs, target, policy, cut),
        }
    }

    fn compact_tables(
        &mut self,
        inputs: Vec<(RunId, Table)>,
        target: RunId,
        policy: &CompactionPolicy,
        cut: Option<u16>,
    ) {
        let mut compacted: BTreeMap<u16, Entry> = BTreeMap::new();
        let flushed = inputs.iter().map(|(_, table)| table.flushed).max().unwrap();
        for (run, mut table) in inputs {
            for (key, entry) in
                table.iter_live().filter(|(key, _)| cut.is_none_or(|cut| *key <= cut))
            {
                let newest = compacted.entry(key).or_insert(entry);
                *newest = (*newest).max(entry);
            }
            let last = *table.file.last_key_value().unwrap().0;
            if let Some(cut) = cut.filter(|cut| last > *cut) {
                if *table.to_shape().first <= cut.to_be_bytes()[..] {
                    table.from = Some(cut + 1);
                }
                self.insert_table(run, table);
            }
        }
        let expired = compacted.values_mut().filter(|(_, until)| *until <= self.now);
        expired.for_each(|(_, until)| *until = TOMBSTONE_EXPIRY);
        compacted.retain(|key, (_, until)| {
            *until > TOMBSTONE_EXPIRY || self.is_in_older_run(target, *key)
        });
        let per_table =
            policy.tree().map_or(8, |tree| (tree.table_bytes / ENTRY_BYTES).max(1)) as usize;
        let entries: Vec<_> = compacted.into_iter().collect();
        for chunk in entries.chunks(per_table) {
            let id = TableId(self.allocate_number());
            let file = chunk.iter().copied().collect();
            self.insert_table(target, Table { id, file, from: None, flushed });
        }
    }

    fn is_in_older_run(&self, output: RunId, key: u16) -> bool {
        self.runs.iter().any(|(id, tables)| {
            (id.level > output.level || (id.level == output.level && id.run < output.run))
                && tables.iter().any(|table| table.contains(key))
        })
    }

    /// Checks that data is ordered by age, that tables of a run do not overlap, and that reads find
    /// the newest version.
    fn check_invariants(&self) {
        let mut seen: BTreeMap<u16, Entry> = BTreeMap::new();
        let mut last: BTreeMap<u16, u64> = BTreeMap::new();
        let mut levels: Vec<_> = self.runs.iter().collect();
        levels.sort_by_key(|(id, _)| (id.level, std::cmp::Reverse(id.run)));
        for (run, tables) in levels {
            let spans: Vec<_> = tables.iter().map(Table::to_shape).collect();
            let is_disjoint = spans.windows(2).all(|pair| pair[0].last < pair[1].first);
            assert!(is_disjoint, "tables of run {run:?} overlap");
            for (key, entry) in tables.iter().flat_map(Table::iter_live) {
                seen.entry(key).or_insert(entry);
                let newer = last.insert(key, entry.0);
                assert!(
                    newer.is_none_or(|newer| newer > entry.0),
                    "key {key}: an older version comes first"
                );
            }
        }
        let visible = |map: &BTreeMap<u16, Entry>| -> Vec<(u16, u64)> {
            let shown = map.iter().filter(|(_, (_, until))| *until > self.now);
            shown.map(|(key, (seq, _))| (*key, *seq)).collect()
        };
        assert_eq!(visible(&seen), visible(&self.expected));
    }
}

#[derive(Debug, Clone)]
enum Op {
    Flush(Vec<(u16, u64)>),
    AdvanceTime(u64),
    Compact {
        /// Stops the job after this key.
        cut: Option<u16>,
        level0_trigger: u32,
        load: Option<Load>,
        /// Tables whose id has this remainder modulo 5 cannot be read.
        unreadable: Option<u64>,
    },
    SetPolicy(CompactionPolicy),
    CompactAll,
}

fn generate_policies() -> impl Strategy<Value = CompactionPolicy> {
    let shape = (2..6u32, 1..6u32).prop_map(|(fanout, runs)| LevelShape { fanout, runs });
    let levels = proptest::collection::vec(shape, 1..4);
    let custom = (1..6u32, 10..800u64, 10..200u64, levels, 0..6u32).prop_map(
        |(level0_runs, level1_bytes, table_bytes, levels, last_runs)| {
            let last = if last_runs == 0 { LastLevel::Bounded } else { LastLevel::Runs(last_runs) };
            let tree = TreePolicy { level0_runs, level1_bytes, table_bytes, levels, last };
            CompactionPolicy::Tree(tree)
        },
    );
    let small = |policy: CompactionPolicy| policy.sized(120, 60);
    prop_oneof![
        Just(small(CompactionPolicy::leveled())),
        Just(small(CompactionPolicy::tiered())),
        Just(small(CompactionPolicy::lazy_leveled())),
        Just(small(CompactionPolicy::bounded())),
        custom,
    ]
}

fn generate_loads() -> impl Strategy<Value = Option<Load>> {
    let fields = (1..5usize, any::<bool>(), proptest::option::of(0..4usize));
    proptest::option::of(fields.prop_map(|(level0_runs, is_burst, suspended_level)| Load {
        level0_runs,
        is_burst,
        suspended_level,
    }))
}

fn generate_ops() -> impl Strategy<Value = Vec<Op>> {
    let key = || prop_oneof![0..400u16, 0..30u16];
    let until = prop_oneof![2 => Just(TOMBSTONE_EXPIRY), 4 => Just(NEVER), 4 => 1..500u64];
    let entry = (key(), until);
    let flush = proptest::collection::vec(entry, 1..40).prop_map(Op::Flush);
    let op = prop_oneof![
        6 => flush,
        1 => (1..60u64).prop_map(Op::AdvanceTime),
        6 => (proptest::option::of(key()), 0..12u32, generate_loads(), proptest::option::of(0..5u64))
            .prop_map(|(cut, level0_trigger, load, unreadable)| {
                Op::Compact { cut, level0_trigger, load, unreadable }
            }),
        1 => generate_policies().prop_map(Op::SetPolicy),
        1 => Just(Op::CompactAll),
    ];
    proptest::collection::vec(op, 1..80)
}

fn build_context(positions: &[Vec<u8>; LEVELS]) -> PickContext<'_> {
    PickContext {
        allowance: Default::default(),
        positions,
        level0_trigger: None,
        load: None,
        wall_micros: 0,
        now: Millis(0),
        unreadable: ALL_READABLE,
    }
}

/// Compacts until the policy is satisfied.
fn compact_all(tree: &mut Tree, policy: &CompactionPolicy, positions: &mut [Vec<u8>; LEVELS]) {
    let mut jobs = 0;
    loop {
        let context = PickContext { now: Millis(tree.now), ..build_context(positions) };
        let Some(job) = pick_job(&tree.to_shape(), policy, &context) else { break };
        let ids: Vec<TableId> = job.upper.iter().flat_map(|(_, ids)| ids.clone()).collect();
        let shape = tree.to_shape();
        let is_alone = job.upper.len() == 1 && job.lower.is_empty();
        if job.action == Action::Compact
            && (job.level == job.output_level && !is_alone || job.upper.len() > 1)
        {
            assert!(
                shape.estimate_debt_bytes(policy.tree().unwrap(), Default::default()) > 0,
                "{policy}: no debt of {job:?}"
            );
        }
        let tables = shape.levels[job.level].iter().flat_map(|run| run.tables.iter());
        let last = tables.filter(|table| ids.contains(&table.id)).map(|t| t.last.to_vec()).max();
        tree.run_compaction(&job, policy, None);
        positions[job.level] = last.unwrap();
        tree.check_invariants();
        jobs += 1;
        assert!(jobs < 2_000, "{policy} never finishes: {job:?}");
    }
    let shape = tree.to_shape();
    let scores = (0..LEVELS).map(|level| shape.compute_score(level, policy.tree().unwrap()));
    assert!(scores.fold(0.0, f64::max) < 1.0, "{policy} leaves debt");
    assert_eq!(
        shape.estimate_debt_bytes(policy.tree().unwrap(), Default::default()),
        0,
        "{policy}"
    );
    let mut tables = shape.levels.iter().flatten().flat_map(|run| run.tables.iter());
    assert!(tables.all(|table| table.expiry.half.0 > tree.now), "{policy} leaves expired entries");
    let bottom = shape.levels.iter().flatten().last();
    let mut oldest = bottom.iter().flat_map(|run| run.tables.iter());
    assert!(oldest.all(|table| table.expiry.all.0 > tree.now), "{policy} leaves expired entries");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]
    #[test]
    fn data_stays_ordered_by_age_and_debt_reaches_zero(
        first in generate_policies(), ops in generate_ops(),
    ) {
        let mut tree = Tree::default();
        let mut policy = first;
        let mut positions = [const { Vec::new() }; LEVELS];
        for op in ops {
            match op {
                Op::Flush(keys) => tree.flush_with_expiry(&keys),
                Op::AdvanceTime(time) => tree.now += time,
                Op::SetPolicy(next) => policy = next,
                Op::CompactAll => compact_all(&mut tree, &policy, &mut positions),
                Op::Compact { cut, level0_trigger, load, unreadable } => {
                    let ids = tree.runs.values().flatten().map(|table| table.id);
                    let unreadable = ids.filter(|id| Some(id.0 % 5) == unreadable).collect();
                    let context = PickContext {
                        level0_trigger: (level0_trigger > 0).then_some(level0_trigger),
                        load,
                        now: Millis(tree.now),
                        unreadable: &unreadable,
                        ..build_context(&positions)
                    };
                    if let Some(job) = pick_job(&tree.to_shape(), &policy, &context) {
                        let tables = job.upper.iter().chain(&job.middle).flat_map(|(_, ids)| ids);
                        let mut inputs = tables.chain(&job.lower);
                        let is_compaction = job.action == Action::Compact;
                        let needs_unreadable =
                            is_compaction && inputs.any(|id| unreadable.contains(id));
                        prop_assert!(!needs_unreadable, "{:?}", job);
                        tree.run_compaction(&job, &policy, cut);
                    }
                }
            }
            tree.check_invariants();
        }
        compact_all(&mut tree, &policy, &mut positions);
    }

    #[test]
    fn fifo_compactions_retain_the_newest_versions(
        flushes in proptest::collection::vec(
            (proptest::collection::vec((0..60u16, any::<bool>()), 1..12), 0..60u16),
            1..120,
        ),
        window in 1..40u64,
    ) {
        let policy = CompactionPolicy::fifo(Some(Duration::from_secs(100)), None);
        let CompactionPolicy::Fifo(fifo) = policy else { unreachable!() };
        let policy = FifoPolicy { window: Some(Duration::from_micros(window)), ..fifo };
        let policy = CompactionPolicy::Fifo(policy);
        let mut tree = Tree::default();
        let positions = [const { Vec::new() }; LEVELS];
        for (keys, cut) in flushes {
            tree.flush_keys(&keys);
            // Every other compaction stops after the key `cut`, as if the engine was restarted.
            for cut in [Some(cut), None] {
                let context = build_context(&positions);
                if let Some(job) = pick_job(&tree.to_shape(), &policy, &context) {
                    tree.run_compaction(&job, &policy, cut);
                    tree.check_invariants();
                }
            }
        }
        let mut jobs = 0;
        let context = build_context(&positions);
        while let Some(job) = pick_job(&tree.to_shape(), &policy, &context) {
            tree.run_compaction(&job, &policy, None);
            tree.check_invariants();
            jobs += 1;
            prop_assert!(jobs < 200, "never finishes: {:?}", job);
        }
    }

    #[test]
    fn same_shape_yields_same_pick(policy in generate_policies(), flushes in 1..20u16) {
        let mut tree = Tree::default();
        for n in 0..flushes {
            tree.flush_keys(&[(n * 3 % 17, false), (n + 20, n % 4 == 0)]);
        }
        let positions = [const { Vec::new() }; LEVELS];
        let shape = tree.to_shape();
        let context = build_context(&positions);
        let first = pick_job(&shape, &policy, &context);
        prop_assert_eq!(first, pick_job(&shape, &policy, &context));
    }
}
