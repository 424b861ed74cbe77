//! The estimate of the live bytes is close to the truth, and no counter or cache notices it.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use coronet_lsm::env::Env;
use coronet_lsm::{KeyspaceId, Options};
use coronet_sim::Sim;

use crate::engine_support::{delete_key, make_key, make_value, open_engine, put_entry, simulate};

const KEY_BYTES: usize = 10;
/// Of each value; the rest stands for metadata.
const PAYLOAD_PERCENT: usize = 50;

/// Stores the keys, overwrites them twice at random and deletes every fourth. Returns the estimate
/// per live byte of keys and values, and the bytes on disk per such byte.
fn estimate_tree(policy: &str, keys: u64, value_bytes: usize, blob_threshold: usize) -> (f64, f64) {
    let sim = Sim::new(1);
    let env = sim.node_env("a");
    sim.block_on(async {
        let compaction = Options::tiny_policy(policy);
        let engine =
            open_engine(&env, Options { compaction, blob_threshold, ..Options::tiny() }).await;
        for n in (0..keys).chain((0..2 * keys).map(|_| env.random() % keys)) {
            put_entry(&env, &engine, &make_key(n), &make_value(n, value_bytes)).await;
        }
        for n in (0..keys).step_by(4) {
            delete_key(&env, &engine, &make_key(n)).await;
        }
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        let before = engine.stats();
        let measure = |key: &[u8], value: &[u8]| key.len() + value.len() * PAYLOAD_PERCENT / 100;
        let estimate = tree.estimate_live_bytes(measure).await.unwrap();
        let after = engine.stats();
        assert_eq!((after.gets, after.cache_misses), (before.gets, before.cache_misses));
        assert_eq!(after.cache_bytes, before.cache_bytes);
        let live = (keys * 3 / 4) as f64 * (KEY_BYTES + value_bytes) as f64;
        (estimate as f64 / live, after.table_bytes as f64 / live)
    })
}

#[test]
fn estimate_omits_replaced_and_deleted_values_and_metadata() {
    for policy in ["leveled(fanout=4)", "tiered"] {
        let (estimate, stored) = estimate_tree(policy, 3000, 190, 0);
        let payload = (KEY_BYTES + 95) as f64 / 200.0;
        assert!(stored > 1.2, "{policy} has no garbage: {stored}");
        assert!((estimate / payload - 1.0).abs() < 0.1, "{policy}: {estimate}");
    }
}

#[test]
fn small_entries_between_large_ones_are_sampled_as_often() {
    simulate(1, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let mut live = 0;
        for n in 0..4000 {
            let value_bytes = if env.random().is_multiple_of(5) { 1000 } else { 10 };
            put_entry(&env, &engine, &make_key(n), &make_value(n, value_bytes)).await;
            live += value_bytes;
        }
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        let estimate = tree.estimate_live_bytes(|_, value| value.len()).await.unwrap();
        assert!((estimate as f64 / live as f64 - 1.0).abs() < 0.2, "{estimate} of {live}");
    });
}

#[test]
fn blobs_count_whole() {
    let (estimate, stored) = estimate_tree("tiered", 400, 4000, 1000);
    assert!(stored > 1.2 && (estimate - 1.0).abs() < 0.1, "{estimate}, {stored}");
}
