//! The space of expired entries is freed without any write, and older versions stay hidden.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::engine_support;

use coronet_lsm::env::{Env, PAGE_BYTES};
use coronet_lsm::{Engine, Millis, Options, ScanRange, WriteBatch};
use coronet_sim::{Faults, Rng, Sim, SimEnv, for_each_seed};
use engine_support::{
    TestEngine, collect_entries, compute_expiry, draw_policy, make_key, make_value, open_engine,
    put_entry, read_clock, simulate, sleep_until, write_batch,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// A regular compaction starts only at four sorted runs.
fn build_options() -> Options {
    let policy = Options::tiny_policy("tiered(fanout=4)").level0(4).sized(4 << 20, 32 << 10);
    Options { compaction: policy, memtable_bytes: 1 << 20, ..Options::tiny() }
}

async fn flush_puts(
    env: &SimEnv,
    engine: &TestEngine,
    keys: impl Iterator<Item = u64>,
    until: Option<Millis>,
) {
    for n in keys {
        let mut batch = WriteBatch::new();
        match until {
            Some(until) => batch.put_until(&make_key(n), &make_value(n, 500), until),
            None => batch.put(&make_key(n), &make_value(n, 500)),
        }
        write_batch(env, engine, &batch).await;
    }
    engine.flush().await.unwrap();
}

fn sum_table_bytes(engine: &TestEngine) -> u64 {
    engine.stats().level_bytes.iter().sum()
}

#[test]
fn expired_tables_are_dropped_without_any_write() {
    let sim = Sim::new(1);
    let mut env = sim.node_env("a");
    let until = compute_expiry(&env, 30_000);
    let engine = sim.block_on(async {
        let engine = open_engine(&env, build_options()).await;
        flush_puts(&env, &engine, 0..100, Some(until)).await;
        flush_puts(&env, &engine, 50..150, Some(until)).await;
        env.sleep(Duration::from_secs(10)).await;
        engine
    });
    drop(engine);
    env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, build_options()).await;
        assert!(sum_table_bytes(&engine) > 90_000, "an SSTable was dropped before it expired");
        let mut scan = engine.scan(ScanRange::default()).await.unwrap();
        sleep_until(&env, until).await;
        env.sleep(Duration::from_secs(2)).await;
        let stats = engine.stats();
        assert_eq!(stats.table_bytes, 0, "{stats:?}");
        assert_eq!(stats.compaction_write_bytes, 0, "{stats:?}");
        assert_eq!(collect_entries(&engine, ScanRange::default()).await, []);
        // A scan that started before the expiry still returns all entries.
        let mut seen = 0;
        while scan.next().await.unwrap().is_some() {
            seen += 1;
        }
        assert_eq!(seen, 150);
    });
}

#[test]
fn expired_values_are_freed_while_older_versions_stay_hidden() {
    let sim = Sim::new(2);
    let mut env = sim.node_env("a");
    let engine = sim.block_on(async {
        let engine = open_engine(&env, build_options()).await;
        flush_puts(&env, &engine, 0..50, None).await;
        let until = compute_expiry(&env, 5_000);
        flush_puts(&env, &engine, 0..100, Some(until)).await;
        let full = sum_table_bytes(&engine);
        sleep_until(&env, until).await;
        env.sleep(Duration::from_secs(2)).await;
        assert_eq!(engine.stats().level_runs[0], 2, "the runs were compacted");
        let left = sum_table_bytes(&engine);
        assert!(left * 3 < full * 2, "{left} of {full} bytes are left");
        assert_eq!(collect_entries(&engine, ScanRange::default()).await, []);
        engine
    });
    drop(engine);
    env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, build_options()).await;
        assert_eq!(collect_entries(&engine, ScanRange::default()).await, []);
        put_entry(&env, &engine, &make_key(200), b"stays").await;
        let one_run = Options::tiny_policy("leveled(fanout=4)").level0(1).sized(4 << 20, 32 << 10);
        engine.flush().await.unwrap();
        engine.set_policy(one_run).await.unwrap();
        engine.compact().await.unwrap();
        let found = collect_entries(&engine, ScanRange::default()).await;
        assert_eq!(found, [(make_key(200), b"stays".to_vec())]);
        assert!(sum_table_bytes(&engine) <= 5 * 4096, "expired entries are left");
    });
}

#[test]
fn half_expired_table_is_rewritten_once() {
    simulate(3, async |env| {
        let engine = open_engine(&env, build_options()).await;
        flush_puts(&env, &engine, 200..300, None).await;
        let until = compute_expiry(&env, 5_000);
        let mut batch = WriteBatch::new();
        for n in 0..90 {
            batch.put_until(
                &make_key(n),
                &make_value(n, 500),
                if n < 60 { until } else { Millis(1 << 50) },
            );
        }
        write_batch(&env, &engine, &batch).await;
        engine.flush().await.unwrap();
        let full = sum_table_bytes(&engine);
        let written = engine.stats().compaction_write_bytes;
        sleep_until(&env, until).await;
        env.sleep(Duration::from_secs(2)).await;
        let left = sum_table_bytes(&engine);
        assert!(left + 25_000 < full, "{left} of {full} bytes are left");
        let steps = engine.stats().compaction_steps;
        assert!(steps >= 1 && engine.stats().compaction_write_bytes - written < 50_000);
        env.sleep(Duration::from_secs(300)).await;
        assert_eq!(engine.stats().compaction_steps, steps, "the table was rewritten again");
        assert_eq!(collect_entries(&engine, ScanRange::default()).await.len(), 130);
    });
}

#[test]
fn checkpoint_preserves_the_expiry_of_its_tables() {
    simulate(4, async |env| {
        let engine = open_engine(&env, build_options()).await;
        let until = compute_expiry(&env, 30_000);
        flush_puts(&env, &engine, 0..100, Some(until)).await;
        engine.checkpoint(Path::new("/data/copy")).await.unwrap();
        let copy =
            Engine::open(env.clone(), Path::new("/data/copy"), build_options()).await.unwrap();
        assert!(sum_table_bytes(&copy) > 50_000);
        sleep_until(&env, until).await;
        env.sleep(Duration::from_secs(2)).await;
        assert_eq!(sum_table_bytes(&copy), 0);
        assert_eq!(copy.stats().compaction_write_bytes, 0);
    });
}

/// A rewrite fails for lack of space, and the drop of another SSTable makes room for it.
#[test]
fn expired_table_is_dropped_although_a_rewrite_waits_for_space() {
    let options = Options { full_probe_interval: Duration::from_millis(100), ..build_options() };
    simulate(5, async |env| {
        let engine = open_engine(&env, options).await;
        let first = compute_expiry(&env, 10_000);
        let second = compute_expiry(&env, 20_000);
        let mut batch = WriteBatch::new();
        for n in 0..90 {
            let until = if n < 60 { first } else { Millis(1 << 50) };
            batch.put_until(&make_key(n), &make_value(n, 500), until);
        }
        write_batch(&env, &engine, &batch).await;
        engine.flush().await.unwrap();
        flush_puts(&env, &engine, 100..200, Some(second)).await;
        env.sleep(Duration::from_secs(1)).await;
        // Enough space for version edits, but not for an SSTable.
        let capacity = Some(env.disk().used() + 3 * PAGE_BYTES as u64);
        env.disk().set_faults(Faults { capacity, ..Faults::none() });
        let full = sum_table_bytes(&engine);
        sleep_until(&env, first).await;
        env.sleep(Duration::from_secs(5)).await;
        assert!(engine.stats().background_errors > 0, "the rewrite did not fail");
        assert_eq!(sum_table_bytes(&engine), full);
        sleep_until(&env, second).await;
        env.sleep(Duration::from_secs(5)).await;
        let left = sum_table_bytes(&engine);
        assert!(left < full / 4, "{left} of {full} bytes are left");
        assert_eq!(collect_entries(&engine, ScanRange::default()).await.len(), 30);
    });
}

/// Every key with its value and expiry.
type Model = BTreeMap<Vec<u8>, (Vec<u8>, Millis)>;

/// Checks happen every 100 ms, and entries expire halfway between two checks.
const STEP_MILLIS: u64 = 100;

async fn check_contents(env: &SimEnv, engine: &TestEngine, model: &Model) {
    let now = Millis((env.wall_micros() / 1000 + STEP_MILLIS) / STEP_MILLIS * STEP_MILLIS);
    sleep_until(env, now).await;
    let shown = model.iter().filter(|(_, (_, until))| *until > now);
    let expected: Vec<_> = shown.map(|(key, (value, _))| (key.clone(), value.clone())).collect();
    assert_eq!(collect_entries(engine, ScanRange::default()).await, expected);
}

async fn run_step(
    env: &SimEnv,
    engine: &TestEngine,
    rng: &mut Rng,
    model: &mut Model,
    has_permanent: bool,
) {
    match rng.below(20) {
        0..10 => {
            let now = read_clock(env).0 / STEP_MILLIS * STEP_MILLIS;
            let mut batch = WriteBatch::new();
            for _ in 0..rng.range(1, 30) {
                let k = make_key(rng.below(120));
                let v = make_value(rng.next_u64(), 200);
                let until = Millis(now + (2 + rng.below(100)) * STEP_MILLIS + STEP_MILLIS / 2);
                match rng.below(8) {
                    0 => {
                        batch.delete(&k);
                        model.remove(&k);
                    }
                    1 if has_permanent => {
                        batch.put(&k, &v);
                        model.insert(k, (v, Millis(u64::MAX)));
                    }
                    _ => {
                        batch.put_until(&k, &v, until);
                        model.insert(k, (v, until));
                    }
                }
            }
            write_batch(env, engine, &batch).await;
        }
        10..14 => engine.flush().await.unwrap(),
        14 => engine.set_policy(draw_policy(rng)).await.unwrap(),
        15 => engine.compact().await.unwrap(),
        16..18 => env.sleep(Duration::from_millis(rng.below(4_000))).await,
        _ => check_contents(env, engine, model).await,
    }
}

/// In half of the histories every entry expires: then no SSTable may be left at the end.
fn run_history(seed: u64) {
    let sim = Sim::new(seed);
    let mut rng = sim.rng();
    let mut env = sim.node_env("a");
    let mut model = Model::new();
    let has_permanent = seed.is_multiple_of(2);
    for run in 0..3 {
        sim.block_on(async {
            let engine = open_engine(&env, Options::tiny()).await;
            check_contents(&env, &engine, &model).await;
            for _ in 0..rng.range(20, 120) {
                run_step(&env, &engine, &mut rng, &mut model, has_permanent).await;
            }
            if run == 2 {
                engine.flush().await.unwrap();
                env.sleep(Duration::from_secs(30)).await;
                check_contents(&env, &engine, &model).await;
                let stats = engine.stats();
                assert!(has_permanent || stats.table_bytes == 0, "{stats:?}");
            }
        });
        env = if rng.below(2) == 0 { sim.crash(&env) } else { sim.kill(&env) };
    }
}

#[test]
fn random_history_with_expiries_matches_a_map() {
    for_each_seed(0..40, run_history);
}
