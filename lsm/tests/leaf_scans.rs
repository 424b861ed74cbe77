//! Scans for some leaves: what they return, and what they read.

use crate::engine_support::{
    DIR, TestEngine, collect_entries, draw_policy, link_into, list_files, make_value, open_engine,
    simulate, write_batch,
};
use coronet_lsm::env::Env;
use coronet_lsm::inspect::check_table;
use coronet_lsm::{Engine, Options, ScanOptions, ScanRange, WriteBatch, leaf_of_key};
use coronet_sim::{Rng, Sim, SimEnv, for_each_seed};
use std::path::Path;
use std::time::Duration;

const KEYS: u64 = 2000;

/// Spreads the keys over 4 partitions.
fn make_key(n: u64) -> Vec<u8> {
    [&[0, (n % 4) as u8], format!("key-{n:04}").as_bytes()].concat()
}

fn select_leaves(leaves: &[u8]) -> ScanOptions {
    ScanOptions { leaves: Some(leaves.iter().copied().collect()), ..ScanOptions::default() }
}

async fn write_random_batches(env: &SimEnv, engine: &TestEngine, rng: &mut Rng) {
    for _ in 0..60 {
        let mut batch = WriteBatch::new();
        for _ in 0..20 {
            let key = make_key(rng.below(KEYS));
            match rng.below(4) {
                0 => batch.delete(&key),
                _ => batch.put(&key, &make_value(rng.below(1000), rng.index(300))),
            }
        }
        write_batch(env, engine, &batch).await;
    }
}

async fn compare_with_full_scan(engine: &TestEngine, rng: &mut Rng) {
    let all = collect_entries(engine, ScanRange::default()).await;
    for count in [0, 1, 1, 3, 20, 20, 100, 1000] {
        let leaves: Vec<_> = (0..count).map(|_| rng.below(256) as u8).collect();
        let mut bounds = [make_key(rng.below(KEYS)), make_key(rng.below(KEYS))];
        bounds.sort();
        let [start, end] = bounds;
        let mut expected = all.clone();
        expected
            .retain(|(key, _)| start <= *key && *key < end && leaves.contains(&leaf_of_key(key)));
        let options =
            ScanOptions { range: ScanRange { start, end: Some(end) }, ..select_leaves(&leaves) };
        assert!(collect_entries(engine, options.clone()).await == expected, "{options:?}");
    }
}

async fn check_random_tree(env: &SimEnv, rng: &mut Rng) {
    let options = Options {
        block_bytes: 512,
        index_block_entries: rng.range(1, 12) as u32,
        blob_threshold: 260,
        compaction: draw_policy(rng),
        ..Options::tiny()
    };
    let engine = open_engine(env, options.clone()).await;
    let mut has_seen_levels = false;
    for _ in 0..4 {
        write_random_batches(env, &engine, rng).await;
        has_seen_levels |= engine.stats().level_tables.iter().filter(|n| **n > 0).count() > 1;
        compare_with_full_scan(&engine, rng).await;
    }
    assert!(has_seen_levels);
    engine.flush().await.unwrap();
    engine.close().await.unwrap();

    let resharded = Path::new("/data/resharded");
    let range = ScanRange { start: vec![0, 1], end: Some(vec![0, 3]) };
    link_into(env, &[DIR.into()], resharded, &range, &options).await.unwrap();
    let engine = Engine::open(env.clone(), resharded, options).await.unwrap();
    compare_with_full_scan(&engine, rng).await;
}

#[test]
fn scan_of_leaves_equals_filtered_full_scan() {
    for_each_seed(0..6, |seed| {
        let sim = Sim::new(seed);
        sim.block_on(check_random_tree(&sim.node_env("a"), &mut sim.rng()));
    });
}

/// Values of 4000 bytes or more become blobs.
async fn write_one_table(env: &SimEnv, value_bytes: usize) -> TestEngine {
    let options = Options {
        cache_bytes: 0,
        blob_threshold: 4000,
        memtable_bytes: 32 << 20,
        max_wal_bytes: 128 << 20,
        ..Options::tiny()
    };
    let engine = open_engine(env, options).await;
    for first in (0..KEYS).step_by(10) {
        let mut batch = WriteBatch::new();
        (first..first + 10).for_each(|n| batch.put(&make_key(n), &make_value(n, value_bytes)));
        write_batch(env, &engine, &batch).await;
    }
    engine.flush().await.unwrap();
    engine
}

#[test]
fn scan_of_one_leaf_reads_only_its_blocks_and_blobs() {
    for value_bytes in [1000, 4000] {
        simulate(1, async |env| {
            let engine = write_one_table(&env, value_bytes).await;
            let before = env.disk().stats().read_bytes;
            let found = collect_entries(&engine, select_leaves(&[leaf_of_key(&make_key(0))]))
                .await
                .len() as u64;
            let read = env.disk().stats().read_bytes - before;
            assert!((1..20).contains(&found));
            // The bound allows two pages for each block and each blob, and 64 KiB of metadata.
            assert!(read < found * (16 << 10) + (64 << 10), "{read} bytes for {found} keys");
        });
    }
}

#[test]
fn damaged_leaf_map_hides_no_key_and_is_rewritten() {
    simulate(1, async |env| {
        let engine = write_one_table(&env, 100).await;
        let leaves = select_leaves(&[0, 1, 2, 3, 4, 5, 6, 7]);
        let expected = collect_entries(&engine, leaves.clone()).await;
        let path = &list_files(&env, "sst")[0];
        let check = || check_table(&env.disk().read_raw(path).unwrap(), |_, _| {});
        let report = check();
        let leaf_map = report.info.unwrap().data_bytes + report.index_bytes + report.filter_bytes;
        (leaf_map..leaf_map + 500).for_each(|at| env.disk().flip(path, at, 0xFF).unwrap());
        assert_eq!(check().findings.len(), 1);
        assert!(collect_entries(&engine, leaves.clone()).await == expected);
        engine.scrub_now();
        env.sleep(Duration::from_secs(1000)).await;
        assert!(!list_files(&env, "sst").contains(path));
        assert!(collect_entries(&engine, leaves).await == expected);
    });
}
