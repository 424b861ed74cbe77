//! Memory budgets of block cache, indexes, filters and memtables.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use crate::engine_support;

use coronet_lsm::{EngineStats, KeyspaceId, KeyspaceOptions, Options, SyncMode, WriteBatch};
use coronet_sim::SimEnv;
use engine_support::{TestEngine, make_key, make_value, open_engine, simulate, write_batch};

const KEYS: u64 = 12_000;

/// At 60 bits per key, the filters alone exceed their part of a small cache.
fn build_options(cache_bytes: usize) -> Options {
    Options {
        filter_bits_per_key: 60,
        cache_bytes,
        memtable_bytes: 256 << 10,
        compaction: Options::tiny_policy("leveled(fanout=4)").sized(256 << 10, 64 << 10),
        ..Options::tiny()
    }
}

async fn fill_engine(env: &SimEnv, engine: &TestEngine) {
    for first in (0..KEYS).step_by(50) {
        let mut batch = WriteBatch::new();
        // Only even numbers, so that reads of odd ones miss.
        (first..first + 50)
            .for_each(|n| batch.put(&make_key(n * 7919 % KEYS * 2), &make_value(n, 20)));
        write_batch(env, engine, &batch).await;
    }
    engine.flush().await.unwrap();
    engine.compact().await.unwrap();
}

/// Reads existing and missing keys of the whole range; returns the engine's statistics.
async fn read_keys(engine: &TestEngine) -> EngineStats {
    for n in (0..KEYS).step_by(13) {
        assert_eq!(
            engine.get(&make_key(n * 7919 % KEYS * 2)).await.unwrap(),
            Some(make_value(n, 20))
        );
        assert_eq!(engine.get(&make_key(n * 2 + 1)).await.unwrap(), None);
    }
    engine.stats()
}

fn check_budget_with_missing_filters(stats: &EngineStats, total: u64) {
    assert!(stats.metadata_misses > 0, "all filters fit");
    check_budget(stats, total);
}

fn check_budget(stats: &EngineStats, total: u64) {
    assert!(stats.table_memory_bytes > 0 && stats.cache_bytes > 0);
    // Filters and indexes take at most 3/4 of the budget, and blocks get at least 1/4.
    let tables = stats.table_memory_bytes;
    assert!(tables <= total * 3 / 4, "tables hold {tables} of {total} bytes");
    assert_eq!(stats.cache_budget_bytes, total.saturating_sub(tables).max(total / 4));
    assert!(stats.cache_bytes <= stats.cache_budget_bytes);
}

#[test]
fn indexes_and_filters_count_toward_the_cache_budget() {
    simulate(1, async |env| {
        let total = 96 << 10;
        let engine = open_engine(&env, build_options(total)).await;
        fill_engine(&env, &engine).await;
        check_budget_with_missing_filters(&read_keys(&engine).await, total as u64);
        engine.close().await.unwrap();
        let engine = open_engine(&env, build_options(total)).await;
        let stats = read_keys(&engine).await;
        check_budget_with_missing_filters(&stats, total as u64);
        assert!(stats.table_probes < stats.gets * 51 / 100, "absent keys pass a filter");
        engine.close().await.unwrap();

        // With 1 MiB all filters are loaded, and blocks get the rest.
        let total = 1 << 20;
        let engine = open_engine(&env, build_options(total)).await;
        let stats = read_keys(&engine).await;
        assert_eq!(stats.metadata_misses, 0);
        assert!(stats.table_memory_bytes > KEYS * 60 / 8, "a filter is missing");
        assert_eq!(stats.cache_budget_bytes, total as u64 - stats.table_memory_bytes);
    });
}

#[test]
fn table_of_default_size_needs_four_kilobytes() {
    simulate(3, async |env| {
        // The SSTable gets as many blocks and keys as one of 64 MiB with values of 1 KiB.
        let options = Options {
            block_bytes: 512,
            cache_bytes: 0,
            memtable_bytes: 64 << 20,
            max_wal_bytes: 64 << 20,
            ..Options::tiny()
        };
        let engine = open_engine(&env, options).await;
        for first in (0..65_536).step_by(512) {
            let mut batch = WriteBatch::new();
            (first..first + 512).for_each(|n| batch.put(&make_key(n), &make_value(n, 130)));
            write_batch(&env, &engine, &batch).await;
        }
        engine.flush().await.unwrap();
        let bytes = engine.stats().table_memory_bytes;
        assert!((2000..4096).contains(&bytes), "{bytes}");
        assert_eq!(engine.get(&make_key(777)).await.unwrap(), Some(make_value(777, 130)));
        let stats = engine.stats();
        assert_eq!(stats.metadata_misses, 2);
        assert_eq!(stats.table_memory_bytes, bytes);
        assert!(stats.block_read_bytes < 24 << 10);
    });
}

#[test]
fn keyspaces_share_the_memory_of_flushed_memtables() {
    simulate(2, async |env| {
        let memtable_bytes = 3 << 20;
        let options = Options {
            memtable_bytes,
            wal_segment_bytes: 1 << 20,
            max_wal_bytes: 64 << 20,
            ..Options::tiny()
        };
        let engine = open_engine(&env, options).await;
        let mut keyspaces = Vec::new();
        for id in 1..=6 {
            let options = KeyspaceOptions::default();
            keyspaces.push(engine.create_keyspace(KeyspaceId(id), options).await.unwrap());
        }
        for keyspace in &keyspaces {
            for first in (0..2400).step_by(50) {
                let mut batch = WriteBatch::new();
                for n in first..first + 50 {
                    batch.in_keyspace(keyspace.id()).put(&make_key(n), &make_value(n, 1000));
                }
                let written = keyspace.write(&batch, SyncMode::Durable);
                written.unwrap().await.unwrap();
            }
            keyspace.flush().await.unwrap();
        }
        let stats = engine.stats();
        assert!(stats.pooled_bytes > 0, "no memory was reused");
        assert!(stats.pooled_bytes <= memtable_bytes as u64, "{} bytes", stats.pooled_bytes);
        assert!(stats.memtable_bytes < 1 << 20, "empty memtables hold memory");
    });
}

#[test]
fn compaction_frees_the_cached_blocks_of_its_inputs() {
    simulate(4, async |env| {
        let engine = open_engine(&env, build_options(64 << 20)).await;
        let mut cached = Vec::new();
        for _ in 0..8 {
            fill_engine(&env, &engine).await;
            cached.push(read_keys(&engine).await.cache_bytes);
        }
        // Each round replaces all keys; the cache has room for the blocks of every round.
        assert!(cached[7] < cached[0] * 4, "{cached:?}");
    });
}
