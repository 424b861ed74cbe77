//! The shape of a tree under saturating writes. Sizes and times are 1/800 of a node's, rates the same.
#![allow(clippy::unwrap_used)] // a failed step fails the test

mod shared_core;

use crate::engine_support::DIR;
use coronet_lsm::env::{Env, TaskClass};
use coronet_lsm::{Commit, CompactionPolicy, Engine, Error, Options, SyncMode, WriteBatch};
use coronet_sim::{Latency, Sim};
use shared_core::{Costs, SharedCore};
use std::path::Path;
use std::time::Duration;

const SCALE: u64 = 800;
const PARTITIONS: u64 = 1024;
const VALUE: [u8; 960] = [1; 960];
const BATCH_ENTRIES: u64 = 4;
/// Writers alone would reach 67 MB/s and compactions 200 MB/s, about as with values of 100 bytes.
const COSTS: Costs = [15.0, 3.0, 5.0];
/// The second backlog joins the first, which takes twice as long. Memtables this small seem half
/// full at most, so the delay for that job comes late, as a stall.
const WARMUP_FLUSHES: u64 = 24;
const MAX_TAIL: f64 = 2.5;

#[derive(Debug, Default)]
struct Outcome {
    max_level0_runs: u64,
    max_runs: u64,
    /// Bytes that compactions wrote per byte flushed. With the costs it determines the rate.
    amplification: f64,
    /// Whether writes stalled after [`WARMUP_FLUSHES`].
    has_stalled: bool,
    /// The p99 of the writes as a multiple of their mean, in the second half of the run.
    tail: f64,
}

fn build_options(policy: CompactionPolicy) -> Options {
    let table_bytes = (64 << 20) / SCALE;
    Options {
        // The arena of a small memtable doubles, so a flush has half of this.
        memtable_bytes: 128 << 10,
        compaction: policy.sized(4 * table_bytes, table_bytes),
        wal_segment_bytes: 256 << 10,
        max_wal_bytes: 8 << 20,
        block_bytes: 8 << 10,
        cache_bytes: 4 << 20,
        ..Options::tiny()
    }
}

async fn write_when_ready(
    core: &SharedCore,
    engine: &Engine<SharedCore>,
    batch: &WriteBatch,
) -> Commit {
    loop {
        match engine.write(batch, SyncMode::Buffered) {
            Err(Error::Busy { .. }) => core.sleep(Duration::from_micros(10)).await,
            result => return result.unwrap(),
        }
    }
}

/// Its disk takes no time.
fn start_fast_core(sim: &Sim) -> SharedCore {
    sim.make_polls_instant();
    let env = sim.node_env("a");
    let time = Duration::from_nanos(100);
    let latency =
        Latency { read: time, write: time, sync: time, directory: time, slow: 0, slow_factor: 1 };
    env.disk().set_latency(latency);
    SharedCore::new(env, COSTS)
}

/// Writes new keys, in order within each partition, as fast as the engine commits them.
fn fill_tree(policy: CompactionPolicy, gigabytes: u64) -> Outcome {
    let sim = Sim::new(1);
    let core = start_fast_core(&sim);
    let mut rng = sim.rng();
    sim.block_on(async {
        let engine =
            Engine::open(core.clone(), Path::new(DIR), build_options(policy)).await.unwrap();
        let mut outcome = Outcome::default();
        let mut warmup_stall_micros = 0;
        let mut latencies = Vec::new();
        let entries = gigabytes * 1_000_000_000 / SCALE / VALUE.len() as u64;
        for first in (0..entries).step_by(BATCH_ENTRIES as usize) {
            let mut batch = WriteBatch::new();
            for number in first..first + BATCH_ENTRIES {
                batch.put(&(rng.below(PARTITIONS) << 48 | number).to_be_bytes(), &VALUE);
            }
            let started_at = core.now();
            core.process_bytes(TaskClass::Foreground, batch.len() * VALUE.len()).await;
            write_when_ready(&core, &engine, &batch).await.await.unwrap();
            latencies.push(core.now().since(started_at).as_secs_f64());
            let stats = engine.stats();
            if stats.flushes <= WARMUP_FLUSHES {
                warmup_stall_micros = stats.write_stall_micros;
            }
            let runs = stats.level_runs;
            outcome.max_level0_runs = outcome.max_level0_runs.max(runs[0]);
            outcome.max_runs = outcome.max_runs.max(runs.iter().sum());
        }
        let stats = engine.stats();
        outcome.amplification = stats.compaction_write_bytes as f64 / stats.flush_bytes as f64;
        outcome.has_stalled = stats.write_stall_micros > warmup_stall_micros;
        outcome.tail = compute_tail(latencies.split_off(latencies.len() / 2));
        outcome
    })
}

fn compute_tail(mut latencies: Vec<f64>) -> f64 {
    latencies.sort_by(f64::total_cmp);
    let mean = latencies.iter().sum::<f64>() / latencies.len() as f64;
    latencies[latencies.len() * 99 / 100] / mean
}

/// Batches of 32 runs from level 0 would need 38 runs in all and an amplification of 4.6.
#[test]
fn saturated_leveled_tree_has_few_runs_and_large_batches() {
    let outcome = fill_tree(CompactionPolicy::leveled(), 20);
    assert!(outcome.max_level0_runs < 12 && outcome.max_runs <= 25, "{outcome:?}");
    assert!(outcome.amplification < 3.6 && !outcome.has_stalled, "{outcome:?}");
    assert!(outcome.tail < MAX_TAIL, "{outcome:?}");
}

/// Batches of 32 runs from level 0 would need an amplification of 2.3.
#[test]
fn saturated_tiered_tree_has_few_runs_and_large_batches() {
    let outcome = fill_tree(CompactionPolicy::tiered(), 20);
    assert!(outcome.max_level0_runs < 12 && outcome.max_runs <= 32, "{outcome:?}");
    assert!(outcome.amplification < 2.2 && !outcome.has_stalled, "{outcome:?}");
    assert!(outcome.tail < MAX_TAIL, "{outcome:?}");
}

#[test]
fn saturated_bounded_tree_has_few_runs_and_an_even_pace() {
    let outcome = fill_tree(CompactionPolicy::bounded(), 20);
    assert!(outcome.max_level0_runs < 12 && outcome.max_runs <= 32, "{outcome:?}");
    assert!(outcome.amplification < 3.6 && !outcome.has_stalled, "{outcome:?}");
    assert!(outcome.tail < MAX_TAIL, "{outcome:?}");
}

/// The SSTables at their peak beyond a full level 0, as a multiple of the keys and values, while all
/// keys are overwritten five times at full speed.
fn overwrite_tree(gigabytes: f64) -> f64 {
    let sim = Sim::new(1);
    let core = start_fast_core(&sim);
    let mut rng = sim.rng();
    sim.block_on(async {
        let options = build_options(CompactionPolicy::bounded());
        let engine = Engine::open(core.clone(), Path::new(DIR), options).await.unwrap();
        let keys = (gigabytes * 1e9) as u64 / SCALE / VALUE.len() as u64;
        let mut max_bytes = 0;
        for _ in 0..5 * keys / BATCH_ENTRIES {
            let mut batch = WriteBatch::new();
            (0..BATCH_ENTRIES).for_each(|_| batch.put(&rng.below(keys).to_be_bytes(), &VALUE));
            core.process_bytes(TaskClass::Foreground, batch.len() * VALUE.len()).await;
            write_when_ready(&core, &engine, &batch).await.await.unwrap();
            max_bytes = max_bytes.max(engine.stats().table_bytes);
        }
        let stats = engine.stats();
        let level0_bytes = Options::default().l0_stop as u64 * stats.flush_bytes / stats.flushes;
        max_bytes.saturating_sub(level0_bytes) as f64 / (keys * (8 + VALUE.len() as u64)) as f64
    })
}

#[test]
fn saturated_bounded_tree_takes_at_most_twice_its_data_plus_level_0() {
    let peaks = [0.3, 0.6, 1.2, 2.5, 5.0].map(overwrite_tree);
    assert!(peaks.iter().all(|peak| *peak <= 2.0), "{peaks:.2?}");
}

/// Each commit group fills a memtable, so a flush waits for every entry.
#[test]
fn level_0_is_bounded_with_a_memtable_of_writes_in_flight() {
    let sim = Sim::new(1);
    let core = SharedCore::new(sim.node_env("a"), [0.0, 0.0, 1000.0]);
    let mut rng = sim.rng();
    sim.block_on(async {
        let engine = Engine::open(core.clone(), Path::new(DIR), Options::tiny()).await.unwrap();
        for _ in 0..150 {
            let mut commits = Vec::new();
            for _ in 0..8 {
                let mut batch = WriteBatch::new();
                (0..4).for_each(|_| batch.put(&rng.below(200).to_be_bytes(), &VALUE));
                commits.push(write_when_ready(&core, &engine, &batch).await);
            }
            for commit in commits {
                commit.await.unwrap();
            }
            let runs = engine.stats().level_runs;
            assert!(runs[0] < 12 && runs.iter().sum::<u64>() <= 32, "{runs:?}");
        }
        assert!(engine.stats().flushes > 100);
    });
}

#[cfg(debug_assertions)]
#[test]
fn level_0_that_depends_on_long_jobs_stalls_writers() {
    use coronet_probe::{Bug, Watch};
    for bug in [Bug::Level0AwaitsLongJob, Bug::BacklogRewritesLevel1] {
        let _watch = Watch::start(Some(bug));
        let outcome = fill_tree(CompactionPolicy::leveled(), 6);
        assert!(outcome.has_stalled, "{bug}: {outcome:?}");
    }
}

#[test]
fn forced_flushes_wait_for_room_in_level_0() {
    let sim = Sim::new(1);
    let core = SharedCore::new(sim.node_env("a"), [0.0, 0.0, 100_000.0]);
    sim.block_on(async {
        let engine = Engine::open(core, Path::new(DIR), Options::tiny()).await.unwrap();
        let mut batch = WriteBatch::new();
        batch.put(b"key", &VALUE);
        let mut max_runs = 0;
        for _ in 0..30 {
            engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
            engine.flush().await.unwrap();
            max_runs = max_runs.max(engine.stats().level_runs[0]);
        }
        assert_eq!(max_runs, 11);
    });
}
