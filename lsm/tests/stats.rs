//! Engine statistics: counters match what happened on the simulated disk, in most cases to the
//! byte.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::engine_support;

use coronet_lsm::env::{Env, File, OpenMode};
use coronet_lsm::{CompactionPolicy, ScanOptions, WriteBatch};
use coronet_lsm::{EngineStats, KeyspaceId, KeyspaceOptions, Options, ScanRange, SyncMode};
use coronet_sim::{Sim, SimEnv};
use engine_support::{DIR, collect, key, open, put, value};
use std::path::Path;

const OTHER: KeyspaceId = KeyspaceId(5);
const KEYS: u64 = 100;
const VALUE_BYTES: usize = 100;
/// Length of a [`key`] and its [`value`].
const ENTRY_BYTES: u64 = 10 + VALUE_BYTES as u64;

/// Nothing is flushed or compacted before the test demands it.
fn options() -> Options {
    let compaction: CompactionPolicy = "leveled".parse().unwrap();
    Options { memtable_bytes: 1 << 20, compaction, ..Options::tiny() }
}

async fn table_file_bytes(env: &SimEnv) -> u64 {
    let mut bytes = 0;
    for path in env.list(Path::new(DIR)).await.unwrap() {
        if path.extension().is_some_and(|extension| extension == "sst") {
            bytes += env.open(&path, OpenMode::Read).await.unwrap().len().await.unwrap();
        }
    }
    bytes
}

/// Totals must equal the sum over the levels.
fn check_sums(stats: &EngineStats) {
    assert_eq!(stats.level_written_bytes.iter().sum::<u64>(), {
        stats.flush_bytes + stats.compaction_write_bytes
    });
    assert_eq!(stats.level_read_bytes.iter().sum::<u64>(), stats.compaction_read_bytes);
    assert_eq!(stats.level_probes.iter().sum::<u64>(), stats.table_probes);
    assert_eq!(stats.level_filter_skips.iter().sum::<u64>(), stats.filter_skips);
    assert_eq!(stats.level_bytes.iter().sum::<u64>(), stats.table_bytes);
}

#[test]
fn byte_counters_match_the_file_sizes() {
    let sim = Sim::new(1);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open(&env, options()).await;
        for n in 0..KEYS {
            put(&env, &engine, &key(n), &value(n, VALUE_BYTES)).await;
        }
        let stats = engine.stats();
        assert_eq!((stats.writes, stats.entries_written), (KEYS, KEYS));
        assert_eq!(stats.user_bytes, KEYS * ENTRY_BYTES);
        assert!(stats.wal_bytes >= stats.user_bytes && stats.commit_latency.count() > 0);
        assert_eq!((stats.flush_bytes, stats.table_bytes, stats.last_level_bytes), (0, 0, 0));

        engine.flush().await.unwrap();
        let first = table_file_bytes(&env).await;
        let stats = engine.stats();
        assert_eq!(stats.flush_bytes, first);
        assert_eq!((stats.table_bytes, stats.last_level_bytes), (first, first));
        assert_eq!(stats.space_amplification(), 1.0);
        let wal = stats.wal_bytes + stats.wal_preallocated_bytes;
        let device = wal + first + stats.manifest_bytes;
        assert_eq!(stats.write_amplification(), device as f64 / (KEYS * ENTRY_BYTES) as f64);
        assert_eq!(stats.table_write_amplification(), first as f64 / (KEYS * ENTRY_BYTES) as f64);

        // Overwrite all keys: the compaction reads both SSTables and drops half of the entries.
        for n in 0..KEYS {
            put(&env, &engine, &key(n), &value(n + 1, VALUE_BYTES)).await;
        }
        engine.flush().await.unwrap();
        let both = table_file_bytes(&env).await;
        assert_eq!(engine.stats().flush_bytes, both);
        engine.set_policy(Options::tiny_policy("leveled(fanout=4)").level0(1)).await.unwrap();
        engine.compact().await.unwrap();
        let stats = engine.stats();
        assert_eq!(stats.compaction_read_bytes, both);
        assert_eq!(stats.level_read_bytes[0], both);
        assert_eq!(stats.compaction_dropped, KEYS);
        assert_eq!(stats.table_bytes, stats.compaction_write_bytes);
        assert_eq!(stats.last_level_bytes, stats.table_bytes);
        assert_eq!(stats.device_read_bytes(), both);
        check_sums(&stats);
    });
}

#[test]
fn scan_reads_only_tables_with_keys_in_its_range() {
    let sim = Sim::new(6);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open(&env, options()).await;
        for prefix in ["a/", "c/", "e/"] {
            for n in 0..KEYS {
                let key = [prefix.as_bytes(), &key(n)].concat();
                put(&env, &engine, &key, &value(n, VALUE_BYTES)).await;
            }
            engine.flush().await.unwrap();
        }
        engine.close().await.unwrap();
        // First a run per prefix in level 0, then one run with an SSTable per prefix in level 1.
        for is_compacted in [false, true] {
            let engine = open(&env, options()).await;
            if is_compacted {
                let policy = Options::tiny_policy("leveled(fanout=4)").level0(1);
                engine.set_policy(policy).await.unwrap();
                engine.compact().await.unwrap();
                let stats = engine.stats();
                assert_eq!(
                    (stats.level_runs[1], stats.level_tables[1]),
                    (1, 3),
                    "the SSTables were moved, not rewritten"
                );
            }
            engine.close().await.unwrap();
            let engine = open(&env, options()).await;
            let before = engine.stats().block_read_bytes;
            for prefix in ["0", "b", "d", "f"] {
                let range = ScanRange::prefix(prefix.as_bytes());
                let backward = ScanOptions::backward(range.clone());
                assert!(collect(&engine, range).await.is_empty());
                assert!(collect(&engine, backward).await.is_empty());
            }
            assert_eq!(engine.stats().block_read_bytes, before, "is_compacted: {is_compacted}");
            let found = collect(&engine, ScanRange::prefix(b"c/")).await;
            assert_eq!(found.len() as u64, KEYS);
            let read = engine.stats().block_read_bytes - before;
            assert!(read > 0 && read * 2 < engine.stats().block_disk_bytes, "{read}");
            engine.close().await.unwrap();
        }
    });
}

#[test]
fn reads_are_counted_by_what_they_touch() {
    let sim = Sim::new(2);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open(&env, options()).await;
        for n in 0..KEYS {
            put(&env, &engine, &key(n), &value(n, VALUE_BYTES)).await;
        }
        engine.get(&key(0)).await.unwrap();
        assert_eq!((engine.stats().gets, engine.stats().gets_cached), (1, 1));
        assert_eq!(engine.stats().table_probes, 0);
        engine.flush().await.unwrap();
        // The flush filled the cache: reopen to empty it.
        engine.close().await.unwrap();
        let engine = open(&env, options()).await;

        engine.get(&key(7)).await.unwrap();
        let stats = engine.stats();
        assert_eq!((stats.gets, stats.gets_cached), (1, 0));
        assert_eq!((stats.cache_hits, stats.cache_misses, stats.level_probes[0]), (0, 1, 1));
        assert_eq!((stats.read_latency.count(), stats.multi_get_latency.count()), (1, 0));
        let block = stats.block_read_bytes;
        assert!(block > 0 && block.is_multiple_of(512) && block <= stats.block_disk_bytes);

        // The block is cached now.
        engine.get(&key(7)).await.unwrap();
        let stats = engine.stats();
        assert_eq!((stats.cache_hits, stats.cache_misses), (1, 1));
        assert_eq!(stats.block_read_bytes, block);
        assert_eq!(stats.read_latency.count(), 1);

        // Missing keys within the key range of the SSTable.
        let mut skipped = 0;
        for n in 0..KEYS {
            let absent = [&key(n)[..], b"x"].concat();
            assert_eq!(engine.get(&absent).await.unwrap(), None);
            skipped = engine.stats().level_filter_skips[0];
        }
        let stats = engine.stats();
        // The last absent key is beyond the range. The filter rejects most of the others.
        assert_eq!(skipped + stats.level_probes[0], KEYS - 1 + 2);
        assert!(skipped > KEYS / 2, "{skipped}");

        let absent = [b"key-000003x".to_vec(), key(KEYS / 2), key(KEYS - 1)];
        engine.multi_get(&absent).await.unwrap();
        assert_eq!(engine.stats().multi_get_latency.count(), 1);
        assert_eq!(engine.stats().scans, 0);
        assert_eq!(collect(&engine, ScanRange::default()).await.len() as u64, KEYS);
        let stats = engine.stats();
        assert_eq!((stats.scans, stats.scan_latency.count()), (1, 1));
        let data = stats.block_disk_bytes;
        assert!(stats.block_read_bytes + stats.scan_read_bytes >= data, "{stats:?}");
        check_sums(&stats);
    });
}

#[test]
fn get_counts_every_probed_table() {
    let sim = Sim::new(4);
    let env = sim.node_env("a");
    sim.block_on(async {
        // Filters that have to be read from disk count like cached ones.
        let options = Options { cache_bytes: 1, ..options() };
        let engine = open(&env, options.clone()).await;
        for part in 0..2 {
            for n in (part..KEYS).step_by(2) {
                put(&env, &engine, &key(n), &value(n, VALUE_BYTES)).await;
            }
            engine.flush().await.unwrap();
        }
        let tables = engine.stats().level_runs[0];
        assert_eq!(tables, 2, "two overlapping runs");
        assert_eq!(engine.get(&key(4)).await.unwrap(), Some(value(4, VALUE_BYTES)));
        let stats = engine.stats();
        assert_eq!((stats.gets_cached, stats.level_probes[0]), (0, 1));
        assert_eq!(stats.level_filter_skips[0], 1);
        check_sums(&stats);
    });
}

#[test]
fn keyspace_counters_add_up_even_after_a_drop() {
    let sim = Sim::new(3);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open(&env, options()).await;
        let other = engine.create_keyspace(OTHER, KeyspaceOptions::default()).await.unwrap();
        put(&env, &engine, b"one", b"1").await;
        other.put(b"three", b"333").unwrap().await.unwrap();
        let mut both = WriteBatch::new();
        both.put(b"k", b"v");
        both.in_keyspace(OTHER).put(b"k", b"vv");
        both.delete(b"gone");
        engine.write(&both, SyncMode::Durable).unwrap().await.unwrap();
        engine.flush().await.unwrap();
        other.get(b"three").await.unwrap();

        let per: Vec<_> = engine.keyspace_stats();
        let [(KeyspaceId::DEFAULT, default), (OTHER, other)] = &per[..] else {
            panic!("{:?}", per.iter().map(|(id, _)| id).collect::<Vec<_>>())
        };
        assert_eq!((default.entries_written, default.user_bytes), (2, 4 + 2));
        assert_eq!((other.entries_written, other.user_bytes), (3, 8 + 3 + 4));
        assert_eq!((default.gets, other.gets), (0, 1));
        assert!(other.flush_bytes > 0 && other.wal_bytes == 0);
        let all = engine.stats();
        assert_eq!(all.writes, 3);
        assert_eq!(all.user_bytes, default.user_bytes + other.user_bytes);
        assert_eq!(all.flush_bytes, default.flush_bytes + other.flush_bytes);
        assert_eq!(all.table_bytes, table_file_bytes(&env).await);
        assert_eq!(all.space_amplification(), 1.0);

        engine.drop_keyspace(OTHER).await.unwrap();
        let after = engine.stats();
        assert_eq!(after.table_bytes, default.table_bytes);
        assert_eq!(
            (after.user_bytes, after.flush_bytes, after.gets),
            (all.user_bytes, all.flush_bytes, all.gets)
        );
        check_sums(&engine.keyspace_stats()[0].1);
    });
}
