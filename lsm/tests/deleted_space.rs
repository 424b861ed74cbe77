//! The space of deleted and expired entries is freed without further writes.

use crate::engine_support::{
    TestEngine, compute_expiry, delete_key, make_key, make_value, open_engine, put_entry,
    write_batch,
};

use coronet_lsm::env::Env;
use coronet_lsm::{Codec, EngineStats, KeyspaceId, KeyspaceOptions, Options, WriteBatch};
use coronet_sim::{Sim, SimEnv};
use std::time::Duration;

/// Deletes some keys of an SSTable; returns the statistics after an idle minute.
fn delete_and_idle(keys: u64, deleted: u64) -> EngineStats {
    let sim = Sim::new(1);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open_engine(&env, Options::default()).await;
        for n in 0..keys {
            put_entry(&env, &engine, &make_key(n), &make_value(n, 100)).await;
        }
        engine.flush().await.unwrap();
        // Long enough for the flush task to give up its timer.
        env.sleep(Duration::from_secs(60)).await;
        for n in 0..deleted {
            delete_key(&env, &engine, &make_key(n)).await;
        }
        env.sleep(Duration::from_secs(60)).await;
        engine.stats()
    })
}

#[test]
fn emptied_keyspace_ends_without_sstables() {
    assert_eq!(delete_and_idle(1500, 1500).table_bytes, 0);
}

#[test]
fn small_share_of_tombstones_stays_in_the_memtable() {
    assert_eq!(delete_and_idle(4000, 1000).flushes, 1);
}

const LARGE_KEYS: u64 = 100;
const LARGE_BYTES: usize = 200 << 10;

/// One run of 20 MB in large values, among `small_keys` small ones.
async fn store_large_values(env: &SimEnv, options: Options, small_keys: u64) -> TestEngine {
    let options = Options { memtable_bytes: 1 << 20, ..options };
    let engine = open_engine(env, options).await;
    let value = make_value(0, LARGE_BYTES);
    for n in (0..LARGE_KEYS).map(|n| n * 37 % LARGE_KEYS) {
        put_entry(env, &engine, &make_key(n), &value).await;
        let mut batch = WriteBatch::new();
        for small in 0..small_keys / LARGE_KEYS {
            batch.put(&[make_key(n), make_key(small)].concat(), b"small");
        }
        write_batch(env, &engine, &batch).await;
    }
    engine.flush().await.unwrap();
    engine.compact().await.unwrap();
    engine
}

#[test]
fn few_deletions_of_large_values_free_their_space_under_any_policy() {
    for (policy, blob_threshold, small_keys) in [
        ("leveled", 16 << 10, 20_000),
        ("bounded", 16 << 10, 0),
        ("tiered", 16 << 10, 0),
        ("bounded", 0, 0),
    ] {
        let sim = Sim::new(1);
        let env = &sim.node_env("a");
        sim.block_on(async {
            let compaction = Options::tiny_policy(policy).sized(2 << 20, 1 << 20);
            let options = Options { compaction, blob_threshold, ..Options::default() };
            let engine = store_large_values(env, options, small_keys).await;
            let before = engine.stats().table_bytes;
            for n in (0..LARGE_KEYS).step_by(2) {
                delete_key(env, &engine, &make_key(n)).await;
            }
            env.sleep(Duration::from_secs(100)).await;
            let live = before - LARGE_KEYS / 2 * LARGE_BYTES as u64;
            let after = engine.stats().table_bytes;
            assert!(after < live + live / 8, "{policy}: {after} bytes for {live}");
            for n in 0..LARGE_KEYS {
                let found = engine.get(&make_key(n)).await.unwrap().map(|value| value.len());
                assert_eq!(found, (n % 2 == 1).then_some(LARGE_BYTES), "{policy}: key {n}");
            }
        });
    }
}

#[test]
fn space_comes_back_while_writes_go_on() {
    let sim = Sim::new(1);
    let env = &sim.node_env("a");
    sim.block_on(async {
        let compaction = Options::tiny_policy("bounded").sized(2 << 20, 1 << 20);
        let engine = store_large_values(env, Options { compaction, ..Options::default() }, 0).await;
        for n in 0..LARGE_KEYS {
            delete_key(env, &engine, &make_key(n)).await;
        }
        for _ in 0..20 {
            put_entry(env, &engine, b"other", b"value").await;
            env.sleep(Duration::from_secs(5)).await;
        }
        assert!(engine.stats().table_bytes < 1 << 20, "{}", engine.stats().table_bytes);
    });
}

#[test]
fn tree_with_little_hidden_data_is_left_alone() {
    let sim = Sim::new(1);
    let env = &sim.node_env("a");
    sim.block_on(async {
        let compaction = Options::tiny_policy("tiered").sized(2 << 20, 1 << 20);
        let engine = store_large_values(env, Options { compaction, ..Options::default() }, 0).await;
        for n in (0..LARGE_KEYS).step_by(20) {
            delete_key(env, &engine, &make_key(n)).await;
        }
        let before = engine.stats();
        env.sleep(Duration::from_secs(100)).await;
        let after = engine.stats();
        assert_eq!((after.flushes, after.compactions), (before.flushes, before.compactions));
    });
}

#[test]
fn power_failure_during_a_reclamation_loses_nothing_and_frees_the_space_later() {
    for seed in 0..6 {
        let sim = Sim::new(seed);
        let env = &sim.node_env("a");
        let compaction = Options::tiny_policy("tiered").sized(2 << 20, 1 << 20);
        let options = Options { compaction, memtable_bytes: 1 << 20, ..Options::default() };
        let _engine = sim.block_on(async {
            let engine = store_large_values(env, options.clone(), 0).await;
            for n in (0..LARGE_KEYS).step_by(2) {
                delete_key(env, &engine, &make_key(n)).await;
            }
            let flushes = engine.stats().flushes;
            while engine.stats().flushes == flushes {
                env.sleep(Duration::from_millis(2)).await;
            }
            env.sleep(Duration::from_millis(seed * seed * 3)).await;
            engine
        });
        let env = &sim.crash(env);
        sim.block_on(async {
            let engine = open_engine(env, options).await;
            env.sleep(Duration::from_secs(100)).await;
            for n in 0..LARGE_KEYS {
                let found = engine.get(&make_key(n)).await.unwrap().map(|value| value.len());
                assert_eq!(found, (n % 2 == 1).then_some(LARGE_BYTES), "seed {seed}: key {n}");
            }
            let bytes = engine.stats().table_bytes;
            assert!(bytes < 14 << 20, "seed {seed}: {bytes} bytes");
        });
    }
}

#[test]
fn space_is_reclaimed_on_request_although_little_is_hidden_and_writes_go_on() {
    for (policy, blob_threshold) in [("bounded", 0), ("leveled", 0), ("tiered", 16 << 10)] {
        let sim = Sim::new(1);
        let env = &sim.node_env("a");
        sim.block_on(async {
            let compaction = Options::tiny_policy(policy).sized(2 << 20, 1 << 20);
            let options = Options { compaction, blob_threshold, ..Options::default() };
            let engine = store_large_values(env, options, 20_000).await;
            let before = engine.stats().table_bytes;
            for n in 0..LARGE_KEYS / 6 {
                delete_key(env, &engine, &make_key(n)).await;
            }
            let is_done = std::cell::Cell::new(false);
            let reclaim = async {
                engine.keyspace(KeyspaceId::DEFAULT).unwrap().reclaim_space().await.unwrap();
                is_done.set(true);
            };
            let write = async {
                while !is_done.get() {
                    put_entry(env, &engine, b"other", b"value").await;
                }
            };
            futures_util::join!(reclaim, write);
            let freed = before - engine.stats().table_bytes;
            assert!(freed > LARGE_KEYS / 10 * LARGE_BYTES as u64, "{policy}: {freed}");
            let last = engine.get(&make_key(LARGE_KEYS - 1)).await.unwrap();
            assert_eq!(last.map(|value| value.len()), Some(LARGE_BYTES));
        });
    }
}

/// 20 MB in tables that only a reclamation rewrites. Two fifths expire after 10 minutes.
async fn store_expiring_values(env: &SimEnv, policy: &str, blob_threshold: usize) -> TestEngine {
    let (compaction, compression) = (policy.parse().unwrap(), [Codec::None; _]);
    let options = Options {
        compaction,
        compression,
        blob_threshold,
        memtable_bytes: 1 << 20,
        ..Options::default()
    };
    let engine = open_engine(env, options).await;
    let expiry = compute_expiry(env, 600_000);
    for n in 0..1000 {
        let mut batch = WriteBatch::new();
        match n % 5 {
            0 | 1 => batch.put_until(&make_key(n), &[7; 20_000], expiry),
            _ => batch.put(&make_key(n), &[7; 20_000]),
        }
        write_batch(env, &engine, &batch).await;
    }
    engine.keyspace(KeyspaceId::DEFAULT).unwrap().reclaim_space().await.unwrap();
    engine
}

#[test]
fn values_that_expire_in_a_resting_run_free_their_space_below_half_of_it() {
    for blob_threshold in [0, 16 << 10] {
        let sim = Sim::new(1);
        let env = &sim.node_env("a");
        sim.block_on(async {
            let engine = store_expiring_values(env, "bounded", blob_threshold).await;
            env.sleep(Duration::from_secs(500)).await;
            assert!(engine.stats().table_bytes > 20_000_000);
            env.sleep(Duration::from_secs(200)).await;
            assert!(engine.stats().table_bytes < 13_500_000, "{:?}", engine.stats());
        });
    }
}

#[test]
fn reclamation_on_request_gives_all_data_the_current_options() {
    for (policy, old_threshold, new_threshold) in
        [("bounded", 0, 0), ("fifo(max=1GiB)", 0, 0), ("bounded", 512, 512), ("bounded", 512, 0)]
    {
        let sim = Sim::new(1);
        let env = &sim.node_env("a");
        sim.block_on(async {
            let engine = store_expiring_values(env, policy, old_threshold).await;
            let (compression, blob_threshold) = (Some([Codec::Zstd; _]), Some(new_threshold));
            let options =
                KeyspaceOptions { compression, blob_threshold, ..KeyspaceOptions::default() };
            engine.alter_keyspace(KeyspaceId::DEFAULT, options).await.unwrap();
            engine.keyspace(KeyspaceId::DEFAULT).unwrap().reclaim_space().await.unwrap();
            let stats = engine.stats();
            assert!(stats.table_bytes < 2_000_000, "{policy}: {stats:?}");
            assert_eq!(stats.blob_files > 0, new_threshold > 0, "{policy}");
            assert_eq!(engine.get(&make_key(0)).await.unwrap(), Some(vec![7; 20_000]));
            env.sleep(Duration::from_secs(601)).await;
            assert_eq!(engine.get(&make_key(0)).await.unwrap(), None);
            assert!(engine.get(&make_key(2)).await.unwrap().is_some());
        });
    }
}
