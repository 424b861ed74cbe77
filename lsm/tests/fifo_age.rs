//! FIFO with a time to live. An entry with an expiry ends then; any other within 1.1 times the time
//! to live, even if writes are rare or restarts frequent.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::engine_support;

use coronet_lsm::env::{Env, Nanos};
use coronet_lsm::{CompactionPolicy, Options, WriteBatch};
use coronet_sim::{Sim, SimEnv};
use engine_support::{
    TestEngine, compute_expiry, make_key, make_value, open_engine, put_entry, simulate, write_batch,
};
use std::time::Duration;

const TTL: Duration = Duration::from_secs(100);
/// Oldest age at which an entry may still be readable: 1.1 times `TTL`, and 3 s to flush and to
/// check the SSTables.
const MAX_AGE: Duration = Duration::from_secs(110 + 3);

fn build_fifo_options() -> Options {
    let compaction = CompactionPolicy::fifo(Some(TTL), None);
    Options { compaction, memtable_bytes: 1 << 20, ..Options::tiny() }
}

async fn has_entry(engine: &TestEngine, n: u64) -> bool {
    engine.get(&make_key(n)).await.unwrap().is_some()
}

async fn sleep_until_elapsed(env: &SimEnv, start: Nanos, after: Duration) {
    env.sleep(start.after(after).since(env.now())).await;
}

#[test]
fn entry_expires_in_time_although_writes_are_rare() {
    simulate(1, async |env| {
        let engine = open_engine(&env, build_fifo_options()).await;
        // Start at an arbitrary time after the opening.
        env.sleep(Duration::from_millis(123_456)).await;
        let start = env.now();
        for n in 0..60 {
            sleep_until_elapsed(&env, start, Duration::from_secs(7 * n)).await;
            put_entry(&env, &engine, &make_key(n), &make_value(n, 100)).await;
            for older in 0..=n {
                let age = Duration::from_secs(7 * (n - older));
                let found = has_entry(&engine, older).await;
                assert!(found || age >= TTL, "entry {older} was dropped after {age:?}");
                assert!(!found || age <= MAX_AGE, "entry {older} is still readable after {age:?}");
            }
        }
        let stats = engine.stats();
        assert!(stats.flushes > 20 && stats.level_tables[0] <= 12, "{stats:?}");
        env.sleep(MAX_AGE).await;
        assert_eq!(engine.stats().table_bytes, 0);
        assert!(!has_entry(&engine, 59).await);
    });
}

/// Crashes the engine and opens it again.
fn restart_engine(
    sim: &Sim,
    env: &mut SimEnv,
    engine: TestEngine,
    is_power_failure: bool,
) -> TestEngine {
    drop(engine);
    *env = if is_power_failure { sim.crash(env) } else { sim.kill(env) };
    sim.block_on(open_engine(env, build_fifo_options()))
}

/// No run of the engine lasts long enough to flush a memtable by its age since the opening.
#[test]
fn entry_expires_in_time_despite_frequent_restarts() {
    for is_power_failure in [false, true] {
        let sim = Sim::new(2);
        let mut env = sim.node_env("a");
        let mut engine = sim.block_on(open_engine(&env, build_fifo_options()));
        let mut written = Vec::new();
        for run in 0..40 {
            written.push(env.now());
            sim.block_on(async {
                put_entry(&env, &engine, &make_key(run), b"v").await;
                env.sleep(Duration::from_secs(3)).await;
            });
            engine = restart_engine(&sim, &mut env, engine, is_power_failure);
            // 2 s are enough for the flush that follows the opening.
            sim.run_for(Duration::from_secs(2));
            for n in [0, run / 2, run] {
                let age = env.now().since(written[n as usize]);
                let found = sim.block_on(has_entry(&engine, n));
                assert!(found || age >= TTL, "entry {n} was dropped after {age:?}");
                assert!(!found || age <= MAX_AGE, "entry {n} is still readable after {age:?}");
            }
        }
        assert!(!sim.block_on(has_entry(&engine, 0)));
    }
}

/// Writes after the opening must not share an SSTable with replayed entries that have expired.
#[test]
fn entry_that_expired_while_closed_is_dropped_after_opening() {
    let sim = Sim::new(3);
    let mut env = sim.node_env("a");
    let engine = sim.block_on(async {
        let engine = open_engine(&env, build_fifo_options()).await;
        put_entry(&env, &engine, &make_key(0), b"old").await;
        engine.close().await.unwrap();
        engine
    });
    sim.run_for(5 * TTL);
    let engine = restart_engine(&sim, &mut env, engine, true);
    sim.block_on(async {
        assert!(has_entry(&engine, 0).await, "the entry has not been flushed yet");
        put_entry(&env, &engine, &make_key(1), b"young").await;
        env.sleep(Duration::from_secs(3)).await;
        assert!(!has_entry(&engine, 0).await);
        assert!(has_entry(&engine, 1).await);
    });
}

#[test]
fn switch_to_fifo_flushes_old_memtable_entries() {
    simulate(4, async |env| {
        let options = Options { compaction: CompactionPolicy::leveled(), ..build_fifo_options() };
        let engine = open_engine(&env, options).await;
        put_entry(&env, &engine, &make_key(0), b"v").await;
        env.sleep(10 * TTL).await;
        assert_eq!(engine.stats().flushes, 0, "other policies ignore the age of a memtable");
        engine.set_policy(build_fifo_options().compaction).await.unwrap();
        env.sleep(Duration::from_secs(1)).await;
        assert_eq!(engine.stats().flushes, 1);
        // FIFO drops an SSTable by the age of its youngest entry.
        env.sleep(TTL).await;
        assert!(!has_entry(&engine, 0).await);
    });
}

/// The number of sorted runs matters: a read of an absent key probes the filter of each.
#[test]
fn sorted_runs_stay_few_and_entries_are_written_twice() {
    simulate(5, async |env| {
        let engine = open_engine(&env, build_fifo_options()).await;
        let start = env.now();
        for n in 0..600 {
            sleep_until_elapsed(&env, start, Duration::from_secs(n)).await;
            // Each flush covers the whole key space.
            for part in [0, 1, 2] {
                put_entry(&env, &engine, &make_key(part * 100_000 + n), &make_value(n, 10_000))
                    .await;
            }
            engine.flush().await.unwrap();
            // The bound allows for eleven windows, and ten flushes in the newest one.
            let runs = engine.stats().level_runs[0];
            assert!(runs <= 22, "{runs} sorted runs after {n} flushes");
            let oldest = n.saturating_sub(99);
            assert!(has_entry(&engine, oldest).await, "entry {oldest} was dropped before {TTL:?}");
            let expired = n.checked_sub(MAX_AGE.as_secs());
            if let Some(expired) = expired {
                assert!(!has_entry(&engine, expired).await, "entry {expired} was not dropped");
            }
        }
        let stats = engine.stats();
        // The ratio is below 1, because compacted SSTables have less metadata.
        let compacted = stats.compaction_write_bytes as f64 / stats.flush_bytes as f64;
        assert!((0.75..=1.0).contains(&compacted), "compacted {compacted:.2} times");
    });
}

/// No later read or write could evict the blocks, so the drop has to.
#[test]
fn blocks_of_dropped_tables_leave_the_cache() {
    simulate(3, async |env| {
        let engine = open_engine(&env, build_fifo_options()).await;
        for n in 0..100 {
            put_entry(&env, &engine, &make_key(n), &make_value(n, 500)).await;
        }
        engine.flush().await.unwrap();
        for n in 0..100 {
            assert!(has_entry(&engine, n).await);
        }
        let block_bytes = || engine.stats().cache_bytes - engine.stats().row_cache_bytes;
        assert!(block_bytes() > 50_000, "{} bytes of blocks are cached", block_bytes());
        env.sleep(MAX_AGE).await;
        assert_eq!(engine.stats().table_bytes, 0);
        assert_eq!(block_bytes(), 0);
    });
}

/// Writes for 10 times `TTL`. Every `long_every`th entry lives for 100 times as long.
fn write_events(long_every: u64) -> (coronet_lsm::EngineStats, u64) {
    let sim = Sim::new(6);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open_engine(&env, build_fifo_options()).await;
        let (start, mut peak_bytes) = (env.now(), 0);
        let key = |n: u64| n * 37 % 1000;
        for n in 1..=1000 {
            sleep_until_elapsed(&env, start, Duration::from_secs(n)).await;
            let lifetime = if n % long_every == 0 { 100 * TTL } else { TTL };
            let mut batch = WriteBatch::new();
            let expiry = compute_expiry(&env, lifetime.as_millis() as u64);
            batch.put_until(&make_key(key(n)), &make_value(n, 10_000), expiry);
            write_batch(&env, &engine, &batch).await;
            peak_bytes = peak_bytes.max(engine.stats().table_bytes);
        }
        for n in 1..=1000 {
            assert_eq!(has_entry(&engine, key(n)).await, n > 900 || n % long_every == 0, "{n}");
        }
        (engine.stats(), peak_bytes)
    })
}

#[test]
fn entries_with_one_lifetime_are_dropped_without_a_rewrite() {
    let (stats, peak_bytes) = write_events(u64::MAX);
    assert_eq!(stats.compaction_write_bytes, 0);
    assert!(peak_bytes < 100 * 13_000, "{peak_bytes}");
}

#[test]
fn entries_with_a_longer_lifetime_stay_in_few_runs_without_their_neighbors() {
    let (stats, peak_bytes) = write_events(50);
    assert!(stats.level_runs[0] <= 25 && peak_bytes < 120 * 15_000, "{peak_bytes}: {stats:?}");
    assert!(stats.compaction_write_bytes < stats.flush_bytes / 2, "{stats:?}");
}
