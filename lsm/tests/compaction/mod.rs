//! Compaction: amplification of the policies, stepwise progress, preemption, pacing, crashes, FIFO.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use crate::engine_support;
mod fifo;

use coronet_lsm::env::{Env, TaskClass};
use coronet_lsm::{CompactionPolicy, Options, ScanRange, WriteBatch};
use coronet_sim::{Rng, Sim, SimEnv};
use engine_support::{
    TestEngine, collect_entries, make_key, make_value, open_engine, put_entry, simulate,
    write_batch,
};
use std::collections::BTreeMap;
use std::time::Duration;

fn build_options(policy: &str, first_run: u64, table: u64) -> Options {
    let policy = policy.parse::<CompactionPolicy>().unwrap().sized(first_run, table);
    Options { compaction: policy, cache_bytes: 16 << 10, ..Options::tiny() }
}

async fn write_keys(env: &SimEnv, engine: &TestEngine, keys: impl Iterator<Item = u64>) {
    let mut batch = WriteBatch::new();
    for n in keys {
        batch.put(&make_key(n), &make_value(n, 200));
        if batch.len() == 40 {
            write_batch(env, engine, &batch).await;
            batch.clear();
        }
    }
    write_batch(env, engine, &batch).await;
}

/// Amplification of a policy when a fixed set of keys is overwritten.
struct Costs {
    /// Bytes written by flushes and compactions per byte of keys and values.
    write_amplification: f64,
    /// Average number of disk reads of a 50-entry scan.
    reads_per_scan: f64,
}

fn measure_overwrites(policy: &str) -> Costs {
    const KEYS: u64 = 20_000;
    let sim = Sim::new(3);
    let env = sim.node_env("a");
    sim.block_on(async {
        // Without a cache every read reaches the disk. With this low `l0_slowdown`, compactions of
        // level 0 start at once.
        let options = build_options(policy, 64 << 10, 32 << 10);
        let options = Options { cache_bytes: 0, l0_slowdown: 5, l0_stop: 21, ..options };
        let engine = open_engine(&env, options).await;
        let mut rng = Rng::new(9);
        write_keys(&env, &engine, 0..KEYS).await;
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        let start = engine.stats();
        let mut reads = 0;
        let mut scans = 0u32;
        for _ in 0..40 {
            let keys: Vec<u64> = (0..500).map(|_| rng.below(KEYS)).collect();
            write_keys(&env, &engine, keys.into_iter()).await;
            engine.compact().await.unwrap();
            let before = env.disk().stats().reads;
            for _ in 0..10 {
                let range = ScanRange { start: make_key(rng.below(KEYS - 60)), end: None };
                let mut scan = engine.scan(range).await.unwrap();
                for _ in 0..50 {
                    assert!(scan.next().await.unwrap().is_some());
                }
                scans += 1;
            }
            reads += env.disk().stats().reads - before;
        }
        let stats = engine.stats();
        let written = stats.flush_bytes + stats.compaction_write_bytes;
        let written = written - start.flush_bytes - start.compaction_write_bytes;
        let user_bytes = stats.user_bytes - start.user_bytes;
        Costs {
            write_amplification: written as f64 / user_bytes as f64,
            reads_per_scan: reads as f64 / f64::from(scans),
        }
    })
}

#[test]
fn tiered_halves_writes_and_leveled_halves_reads() {
    let leveled = measure_overwrites("leveled");
    let tiered = measure_overwrites("tiered(fanout=6)");
    let lazy = measure_overwrites("lazy_leveled(fanout=6)");
    let report = format!(
        "write amplification: leveled {:.2}, lazy {:.2}, tiered {:.2}; \
         reads per scan: leveled {:.2}, lazy {:.2}, tiered {:.2}",
        leveled.write_amplification,
        lazy.write_amplification,
        tiered.write_amplification,
        leveled.reads_per_scan,
        lazy.reads_per_scan,
        tiered.reads_per_scan,
    );
    println!("{report}");
    assert!(tiered.write_amplification * 2.0 <= leveled.write_amplification, "{report}");
    // The ratio varies around 2 with the progress of the last compactions.
    assert!(leveled.reads_per_scan * 1.9 <= tiered.reads_per_scan, "{report}");
    assert!(lazy.write_amplification < leveled.write_amplification, "{report}");
    assert!(lazy.reads_per_scan < tiered.reads_per_scan, "{report}");
}

fn sum_table_bytes(env: &SimEnv) -> u64 {
    let files = env.disk().files();
    let tables = files.iter().filter(|path| path.extension().is_some_and(|e| e == "sst"));
    tables.map(|path| env.disk().read_raw(path).map_or(0, |bytes| bytes.len() as u64)).sum()
}

const TABLE_BYTES: u64 = 16 << 10;
/// Compacts only level 0, so that a later change of policy starts one large compaction.
const LEVEL_0_ONLY: &str = "tree(fanout=2,runs=99,last=99)";

/// Fills level 1 with several runs of many SSTables; returns all entries.
async fn write_runs(env: &SimEnv, engine: &TestEngine) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut model = BTreeMap::new();
    let mut rng = Rng::new(4);
    for _ in 0..16 {
        for _ in 0..5 {
            let mut batch = WriteBatch::new();
            for _ in 0..60 {
                let n = rng.next_u64();
                let k = make_key(n % 10_000);
                let v = make_value(n, 200);
                batch.put(&k, &v);
                model.insert(k, v);
            }
            write_batch(env, engine, &batch).await;
        }
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
    }
    // The engine deletes obsolete SSTables in the background.
    env.sleep(Duration::from_secs(1)).await;
    model
}

fn build_level_0_options() -> Options {
    let compaction = LEVEL_0_ONLY.parse::<CompactionPolicy>().unwrap().sized(64 << 10, TABLE_BYTES);
    Options { compaction, memtable_bytes: 1 << 20, ..Options::tiny() }
}

fn build_one_run_policy() -> CompactionPolicy {
    "leveled".parse::<CompactionPolicy>().unwrap().sized(1 << 20, TABLE_BYTES)
}

#[test]
fn long_compaction_frees_its_inputs_step_by_step() {
    let sim = Sim::new(11);
    let env = sim.node_env("a");
    let engine = sim.block_on(open_engine(&env, build_level_0_options()));
    let model = sim.block_on(write_runs(&env, &engine));
    let stats = engine.stats();
    let runs = stats.level_runs[1];
    assert!(runs >= 4 && stats.level_tables[1] >= 10 * runs, "{stats:?}");
    let before = sum_table_bytes(&env);
    sim.block_on(engine.set_policy(build_one_run_policy())).unwrap();
    let mut max_bytes = before;
    let mut min_bytes = before;
    while engine.stats().level_runs[1] > 1 || engine.stats().compactions == stats.compactions {
        sim.run_events(20);
        max_bytes = max_bytes.max(sum_table_bytes(&env));
        min_bytes = min_bytes.min(sum_table_bytes(&env));
    }
    // The allowance covers the output being written, one partly read input per run, and files about
    // to be deleted.
    let allowed = before + (runs + 3) * 2 * TABLE_BYTES;
    assert!(max_bytes <= allowed, "{max_bytes} bytes at most, {before} before, {allowed} allowed");
    assert!(min_bytes < before, "none of {before} bytes was freed");
    let steps = engine.stats().compaction_steps - stats.compaction_steps;
    assert!(steps >= 30, "{steps} steps");
    let found = sim.block_on(collect_entries(&engine, ScanRange::default()));
    assert_eq!(found, model.into_iter().collect::<Vec<_>>());
}

/// Each step writes one SSTable. The next step reads the read-ahead of its inputs again.
#[test]
fn stepwise_compaction_reads_its_inputs_about_once() {
    let options = Options {
        compaction: LEVEL_0_ONLY.parse::<CompactionPolicy>().unwrap().sized(64 << 10, 256 << 10),
        memtable_bytes: 1 << 20,
        ..Options::tiny()
    };
    simulate(12, async |env| {
        let engine = open_engine(&env, options).await;
        for round in 0..4 {
            write_keys(&env, &engine, (0..16_000).filter(|n| n % 4 == round)).await;
            engine.flush().await.unwrap();
        }
        engine.compact().await.unwrap();
        let input = sum_table_bytes(&env);
        let before = env.disk().stats().read_bytes;
        let policy = "leveled".parse::<CompactionPolicy>().unwrap();
        engine.set_policy(policy.sized(64 << 20, 256 << 10)).await.unwrap();
        engine.compact().await.unwrap();
        let read = env.disk().stats().read_bytes - before;
        let steps = engine.stats().compaction_steps;
        assert!(steps >= 10 && read <= input * 2, "{read} bytes of {input} in {steps} steps");
    });
}

#[test]
fn long_compaction_resumes_after_crashes() {
    let sim = Sim::new(12);
    let mut env = sim.node_env("a");
    let engine = sim.block_on(open_engine(&env, build_level_0_options()));
    let model = sim.block_on(write_runs(&env, &engine));
    let data = sum_table_bytes(&env);
    sim.block_on(engine.set_policy(build_one_run_policy())).unwrap();
    sim.run_events(400);
    let mut written = 0;
    let mut restarts = 0;
    let mut engine = Some(engine);
    let expected: Vec<_> = model.into_iter().collect();
    loop {
        let last = engine.take().unwrap();
        let stats = last.stats();
        if restarts > 0 {
            written += stats.compaction_write_bytes;
        }
        drop(last);
        env = if restarts % 2 == 0 { sim.crash(&env) } else { sim.kill(&env) };
        restarts += 1;
        let reopened = sim.block_on(open_engine(&env, build_level_0_options()));
        let policy = reopened.keyspace(coronet_lsm::KeyspaceId::DEFAULT).unwrap().policy();
        assert_eq!(policy, build_one_run_policy(), "the policy is stored");
        assert_eq!(sim.block_on(collect_entries(&reopened, ScanRange::default())), expected);
        if reopened.stats().level_runs[1] <= 1 {
            break;
        }
        sim.run_events(300);
        engine = Some(reopened);
        assert!(restarts < 500, "the compaction is unfinished after {restarts} restarts");
    }
    assert!(restarts >= 4, "the compaction ended after {restarts} crashes");
    assert!(written <= data * 3 / 2, "{written} bytes written for {data} bytes of tables");
}

#[test]
fn level_0_preempts_a_long_compaction() {
    let sim = Sim::new(13);
    let env = sim.node_env("a");
    let engine = sim.block_on(open_engine(&env, build_level_0_options()));
    sim.block_on(write_runs(&env, &engine));
    sim.block_on(engine.set_policy(build_one_run_policy())).unwrap();
    let start = engine.stats();
    let writer_env = env.clone();
    let writer_engine = engine.clone();
    env.spawn(TaskClass::Foreground, async move {
        for n in 0..12 {
            put_entry(&writer_env, &writer_engine, &make_key(n), &make_value(n, 100)).await;
            writer_engine.flush().await.unwrap();
        }
    });
    let mut has_level_0_finished = false;
    while engine.stats().level_runs[1] > 1 {
        sim.run_events(20);
        let stats = engine.stats();
        has_level_0_finished |= stats.compactions + stats.trivial_moves
            > start.compactions + start.trivial_moves
            && stats.level_runs[1] > 1;
    }
    assert!(has_level_0_finished, "no compaction of level 0 finished before the long one");
}

/// A compaction within level 1 is preempted by one of level 0 whose keys it has not reached yet.
/// Both compactions write to the same run.
#[test]
fn preempting_compaction_never_overlaps_the_output_of_the_preempted_one() {
    let sim = Sim::new(16);
    let mut env = sim.node_env("a");
    let engine = sim.block_on(open_engine(&env, build_level_0_options()));
    // The newest run has keys at both ends of the key range, the older ones in between.
    let rounds: Vec<Vec<u64>> = vec![
        (0..4_000).step_by(2).collect(),
        (0..4_000).skip(1).step_by(2).collect(),
        (0..60).chain(8_000..8_180).collect(),
    ];
    let mut model = BTreeMap::new();
    for keys in rounds {
        for part in keys.chunks(keys.len().div_ceil(4)) {
            sim.block_on(write_keys(&env, &engine, part.iter().copied()));
            model.extend(part.iter().map(|n| (make_key(*n), make_value(*n, 200))));
            sim.block_on(engine.flush()).unwrap();
        }
        sim.block_on(engine.compact()).unwrap();
    }
    assert_eq!(engine.stats().level_runs[..3], [0, 3, 0]);
    let one_run = CompactionPolicy::leveled().sized(16 << 20, TABLE_BYTES);
    sim.block_on(engine.set_policy(one_run)).unwrap();
    let writer_env = env.clone();
    let writer_engine = engine.clone();
    env.spawn(TaskClass::Foreground, async move {
        for n in 3_000..3_040 {
            put_entry(&writer_env, &writer_engine, &make_key(n), &make_value(n + 1, 100)).await;
            writer_engine.flush().await.unwrap();
        }
    });
    model.extend((3_000..3_040).map(|n| (make_key(n), make_value(n + 1, 100))));
    while engine.stats().level_runs[1] > 1 || engine.stats().flushes < 52 {
        sim.run_events(20);
    }
    sim.block_on(engine.compact()).unwrap();
    let expected: Vec<_> = model.into_iter().collect();
    assert_eq!(sim.block_on(collect_entries(&engine, ScanRange::default())), expected);
    drop(engine);
    env = sim.crash(&env);
    let engine = sim.block_on(open_engine(&env, build_level_0_options()));
    assert_eq!(sim.block_on(collect_entries(&engine, ScanRange::default())), expected);
}

/// Level 0 is compacted beside small commits, at the lowest rate. Not so without them, or after
/// the disk was full.
#[test]
fn compaction_is_spread_out_while_there_are_commits() {
    let cases = [(false, false), (true, false), (true, true)];
    let [alone, beside, after_full] = cases.map(|(has_commits, is_full)| {
        let sim = Sim::new(15);
        let env = &sim.node_env("a");
        sim.block_on(async {
            let compaction = CompactionPolicy::leveled().level0(8);
            let options = Options { compaction, wal_segment_bytes: 4 << 20, ..Options::default() };
            let engine = open_engine(env, options).await;
            for run in 0..4 {
                let mut batch = WriteBatch::new();
                (0..1024).for_each(|n| batch.put(&make_key(4 * n + run), &make_value(n, 1000)));
                write_batch(env, &engine, &batch).await;
                engine.flush().await.unwrap();
            }
            // Until the flushes no longer count as a burst.
            env.sleep(Duration::from_secs(5)).await;
            let capacity = is_full.then(|| env.disk().used() + (256 << 10));
            env.disk().set_faults(coronet_sim::Faults { capacity, ..coronet_sim::Faults::none() });
            engine.set_policy(CompactionPolicy::leveled()).await.unwrap();
            if is_full {
                env.sleep(Duration::from_millis(100)).await;
                env.disk().set_faults(coronet_sim::Faults::none());
            }
            while engine.stats().compactions == 0 {
                if has_commits {
                    crate::engine_support::delete_key(env, &engine, b"key").await;
                }
                env.sleep(Duration::from_micros(500)).await;
            }
            let stats = engine.stats();
            assert_eq!(stats.compaction_limit_bytes_per_second >> 20, 16 * u64::from(has_commits));
            assert_eq!(stats.commit_latency.count(), stats.wal_writes);
            assert_eq!(collect_entries(&engine, ScanRange::default()).await.len(), 4096);
            stats.compaction_paced_micros
        })
    });
    assert!(alone == 0 && (150_000..300_000).contains(&beside), "{alone}, {beside}");
    assert!((1..50_000).contains(&after_full), "{after_full}");
}

/// FIFO with short windows leaves one run per flush. After the switch to leveled compaction they
/// all are debt, far more than writers could cause without being delayed.
#[test]
fn inherited_compaction_debt_does_not_delay_writers() {
    const RUNS: u64 = 64; // the most that FIFO compaction leaves
    let sim = Sim::new(17);
    let mut env = sim.node_env("a");
    let options = Options {
        compaction: "fifo(max=1GiB,window=1ms)".parse().unwrap(),
        ..build_options("leveled", 64 << 10, TABLE_BYTES)
    };
    let measure_write_delays = async |env: &SimEnv, engine: &TestEngine, from: u64| {
        for n in from..from + 20 {
            put_entry(env, engine, &make_key(n), &make_value(n, 100)).await;
        }
        let stats = engine.stats();
        (stats.write_stall_micros, stats.write_delay_micros)
    };
    let engine = sim.block_on(open_engine(&env, options.clone()));
    sim.block_on(async {
        for round in 0..RUNS {
            write_keys(&env, &engine, (0..150).map(|n| n * RUNS + round)).await;
            engine.flush().await.unwrap();
        }
        assert!(engine.stats().level_runs[0] > options.l0_stop as u64);
        engine.set_policy(build_one_run_policy()).await.unwrap();
        let stats = engine.stats();
        assert!(stats.level_runs[0] >= RUNS - 32 && stats.compaction_debt_bytes > 1 << 20);
        assert_eq!(
            measure_write_delays(&env, &engine, 100_000).await,
            (0, 0),
            "after the change of policy"
        );
    });
    drop(engine);
    env = sim.crash(&env);
    let engine = sim.block_on(open_engine(&env, options));
    sim.block_on(async {
        let stats = engine.stats();
        assert!(stats.level_runs[0] >= 40, "only {} runs are left", stats.level_runs[0]);
        assert_eq!(measure_write_delays(&env, &engine, 200_000).await, (0, 0), "after the restart");
        engine.compact().await.unwrap();
        assert_eq!(
            measure_write_delays(&env, &engine, 300_000).await,
            (0, 0),
            "after the compactions"
        );
        assert_eq!(engine.stats().compaction_debt_bytes, 0);
        let found = collect_entries(&engine, ScanRange::default()).await;
        assert_eq!(found.len() as u64, 150 * RUNS + 60);
    });
}
