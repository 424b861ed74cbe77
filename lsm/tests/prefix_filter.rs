//! Prefix filters: scans skip SSTables and return the same entries.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use crate::engine_support;

use coronet_lsm::{EngineStats, KeyspaceId, KeyspaceOptions, Options, ScanRange, WriteBatch};
use coronet_sim::Sim;
use engine_support::{TestEngine, collect_entries, open_engine, simulate, write_batch};
use proptest::prelude::*;
use std::collections::BTreeMap;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Level 0 may grow to 30 runs, so compactions start when the test requests them.
fn build_options() -> Options {
    let compaction = Options::tiny_policy("leveled(fanout=4)").level0(30);
    Options { compaction, cache_bytes: 1 << 20, l0_slowdown: 90, l0_stop: 99, ..Options::tiny() }
}

async fn compact_all_levels(engine: &TestEngine) {
    engine.set_policy(Options::tiny_policy("leveled(fanout=4)").level0(1)).await.unwrap();
    engine.compact().await.unwrap();
    engine.set_policy(build_options().compaction).await.unwrap();
}

async fn set_prefix_bytes(engine: &TestEngine, bytes: u32) {
    let options =
        KeyspaceOptions { filter_prefix_bytes: Some(bytes), ..KeyspaceOptions::default() };
    engine.alter_keyspace(KeyspaceId::DEFAULT, options).await.unwrap();
}

/// Keys of up to 5 bytes, drawn from four byte values, among them 0 and 255.
fn generate_key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop_oneof![Just(0), Just(7), Just(8), Just(0xff)], 0..6)
}

#[derive(Debug, Clone)]
enum Step {
    Write(Vec<(Vec<u8>, bool)>),
    Prefix(u32),
    Flush,
    Compact,
    Reopen,
    ScanPrefix(Vec<u8>),
    Scan(Vec<u8>, Option<Vec<u8>>),
}

fn generate_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => prop::collection::vec((generate_key(), prop::bool::weighted(0.8)), 1..12)
            .prop_map(Step::Write),
        1 => (0u32..6).prop_map(Step::Prefix),
        3 => Just(Step::Flush),
        1 => Just(Step::Compact),
        1 => Just(Step::Reopen),
        4 => generate_key().prop_map(Step::ScanPrefix),
        4 => (generate_key(), prop::option::of(generate_key()))
            .prop_map(|(start, end)| Step::Scan(start, end)),
    ]
}

/// Compares a scan with the map: in one pass and after seeks.
async fn check_scan(engine: &TestEngine, model: &Model, range: ScanRange) {
    let expected: Vec<_> = model
        .range(range.start.clone()..)
        .take_while(|(key, _)| range.end.as_ref().is_none_or(|end| *key < end))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    assert_eq!(collect_entries(engine, range.clone()).await, expected, "{range:?}");
    let mut scan = engine.scan(range.clone()).await.unwrap();
    for (key, value) in &expected {
        scan.seek(key).await.unwrap();
        assert_eq!(scan.entry(), Some((&key[..], &value[..])), "{range:?}");
    }
}

async fn run_steps(env: &coronet_sim::SimEnv, steps: Vec<Step>) {
    let mut engine = open_engine(env, build_options()).await;
    let mut model = Model::new();
    for (n, step) in steps.into_iter().enumerate() {
        match step {
            Step::Write(entries) => {
                let mut batch = WriteBatch::new();
                for (key, put) in entries {
                    let value = format!("{n} of {key:?}").into_bytes();
                    if put {
                        batch.put(&key, &value);
                        model.insert(key, value);
                    } else {
                        batch.delete(&key);
                        model.remove(&key);
                    }
                }
                write_batch(env, &engine, &batch).await;
            }
            Step::Prefix(bytes) => set_prefix_bytes(&engine, bytes).await,
            Step::Flush => engine.flush().await.unwrap(),
            Step::Compact => compact_all_levels(&engine).await,
            Step::Reopen => {
                engine.close().await.unwrap();
                engine = open_engine(env, build_options()).await;
            }
            Step::ScanPrefix(prefix) => {
                check_scan(&engine, &model, ScanRange::prefix(&prefix)).await
            }
            Step::Scan(start, end) => check_scan(&engine, &model, ScanRange { start, end }).await,
        }
    }
    engine.close().await.unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 128, failure_persistence: None, ..Default::default()
    })]

    #[test]
    fn scans_match_a_map_while_the_prefix_length_changes(
        steps in prop::collection::vec(generate_step(), 10..80),
    ) {
        let sim = Sim::new(3);
        let env = sim.node_env("a");
        sim.block_on(run_steps(&env, steps));
    }
}

/// Writes keys to an SSTable of their own.
async fn flush_keys(env: &coronet_sim::SimEnv, engine: &TestEngine, keys: &[&str]) {
    let mut batch = WriteBatch::new();
    keys.iter().for_each(|key| batch.put(key.as_bytes(), b"value"));
    write_batch(env, engine, &batch).await;
    engine.flush().await.unwrap();
}

/// Scans a prefix. Returns the number of keys, of SSTables that were skipped, and of those whose
/// filter did not exclude the prefix.
async fn measure_scan(engine: &TestEngine, prefix: &str) -> (usize, u64, u64) {
    let before = engine.stats();
    let range = ScanRange::prefix(prefix.as_bytes());
    let found = collect_entries(engine, range).await;
    assert!(found.iter().all(|(key, _)| key.starts_with(prefix.as_bytes())));
    let after = engine.stats();
    let count = |of: fn(&EngineStats) -> u64| of(&after) - of(&before);
    (found.len(), count(|stats| stats.scan_filter_skips), count(|stats| stats.scan_filter_probes))
}

#[test]
fn prefix_scan_skips_tables_without_the_prefix() {
    simulate(4, async |env| {
        let engine = open_engine(&env, build_options()).await;
        // The key ranges of the SSTables exclude none of the prefixes below.
        set_prefix_bytes(&engine, 4).await;
        flush_keys(&env, &engine, &["a", "bob/1", "bob/2", "z"]).await;
        flush_keys(&env, &engine, &["a", "eve/1", "z"]).await;
        set_prefix_bytes(&engine, 0).await;
        flush_keys(&env, &engine, &["a", "dan/1", "z"]).await;
        set_prefix_bytes(&engine, 6).await;
        flush_keys(&env, &engine, &["a", "eve/12", "eve/13", "eve/2", "z"]).await;
        assert_eq!(engine.stats().level_tables[0], 4);

        // The SSTable without prefixes is never skipped, the one with prefixes of 6 bytes only for
        // prefixes of at least that length.
        assert_eq!(measure_scan(&engine, "bob/").await, (2, 1, 1));
        assert_eq!(measure_scan(&engine, "bob/2").await, (1, 1, 1));
        assert_eq!(measure_scan(&engine, "bob/2x").await, (0, 2, 1));
        assert_eq!(measure_scan(&engine, "eve/1").await, (3, 1, 1));
        assert_eq!(measure_scan(&engine, "eve/12").await, (1, 1, 2));
        assert_eq!(measure_scan(&engine, "dan/").await, (1, 2, 0));
        assert_eq!(measure_scan(&engine, "cy/").await, (0, 0, 0));
        assert_eq!(measure_scan(&engine, "cy/-").await, (0, 2, 0));
        assert_eq!(measure_scan(&engine, "").await, (9, 0, 0));

        // Compaction writes prefixes of the current length, also for keys that had none. A scan
        // that skips every SSTable reads no block.
        set_prefix_bytes(&engine, 4).await;
        compact_all_levels(&engine).await;
        assert_eq!(engine.stats().level_tables.iter().sum::<u64>(), 1);
        let before = engine.stats();
        assert_eq!(measure_scan(&engine, "cat/").await, (0, 1, 0));
        let after = engine.stats();
        assert_eq!(after.cache_hits + after.cache_misses, before.cache_hits + before.cache_misses);
        assert_eq!(measure_scan(&engine, "dan/").await, (1, 0, 1));

        // An SSTable retains its prefixes when the option changes.
        set_prefix_bytes(&engine, 0).await;
        engine.close().await.unwrap();
        let engine = open_engine(&env, build_options()).await;
        assert_eq!(measure_scan(&engine, "cat/").await, (0, 1, 0));
        assert_eq!(measure_scan(&engine, "eve/").await, (4, 0, 1));
        engine.close().await.unwrap();
    });
}

#[test]
fn prefix_scan_skips_tables_within_a_run() {
    simulate(6, async |env| {
        let options = Options { filter_prefix_bytes: 4, ..build_options() };
        let engine = open_engine(&env, options).await;
        for group in 0..8 {
            let mut batch = WriteBatch::new();
            for n in 0..60 {
                let key = format!("{}/{n:04}", group * 2 + 100);
                batch.put(key.as_bytes(), &[group as u8; 900]);
            }
            write_batch(&env, &engine, &batch).await;
        }
        engine.flush().await.unwrap();
        compact_all_levels(&engine).await;
        let stats = engine.stats();
        assert!(stats.level_tables[1..].iter().any(|tables| *tables > 2), "{stats:?}");
        for group in 0..8 {
            let (found, skips, probes) =
                measure_scan(&engine, &format!("{}/", group * 2 + 100)).await;
            assert_eq!(found, 60);
            assert!(probes >= 1 && skips <= 1, "{group}: {skips} {probes}");
            // No key has this prefix, which lies between two groups.
            let blocks = |stats: EngineStats| stats.cache_hits + stats.cache_misses;
            let before = blocks(engine.stats());
            let (found, skips, probes) =
                measure_scan(&engine, &format!("{}/", group * 2 + 101)).await;
            assert_eq!(found, 0, "{group}: {skips}");
            assert_eq!(probes, 0, "{group}: {skips}");
            assert_eq!(blocks(engine.stats()), before, "{group}");
        }
        engine.close().await.unwrap();
    });
}

#[test]
fn scan_loads_a_filter_that_is_not_in_memory() {
    simulate(5, async |env| {
        let options = Options { cache_bytes: 0, filter_prefix_bytes: 2, ..build_options() };
        let engine = open_engine(&env, options).await;
        flush_keys(&env, &engine, &["a", "z"]).await;
        assert_eq!(measure_scan(&engine, "k/").await, (0, 1, 0));
        assert_eq!(engine.stats().metadata_misses, 1);
        engine.close().await.unwrap();
    });
}

/// Proves that `measure_scan` detects a broken filter.
#[cfg(debug_assertions)]
#[test]
fn false_negative_of_a_filter_hides_keys() {
    use coronet_probe::{Bug, Watch};
    let _watch = Watch::start(Some(Bug::FilterDeniesPrefix));
    simulate(4, async |env| {
        let engine = open_engine(&env, build_options()).await;
        set_prefix_bytes(&engine, 4).await;
        flush_keys(&env, &engine, &["a", "bob/1", "bob/2", "z"]).await;
        assert_eq!(measure_scan(&engine, "bob").await.0, 2);
        assert_eq!(measure_scan(&engine, "bob/").await.0, 0);
        assert_eq!(engine.get(b"bob/1").await.unwrap(), Some(b"value".to_vec()));
        engine.close().await.unwrap();
    });
}
