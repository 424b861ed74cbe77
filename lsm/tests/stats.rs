//! Engine statistics: counters match what happened on the simulated disk, in most cases to the
//! byte.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::engine_support;

use coronet_lsm::env::{Env, File, OpenMode};
use coronet_lsm::{CompactionPolicy, WriteBatch};
use coronet_lsm::{EngineStats, KeyspaceId, KeyspaceOptions, Options, ScanRange, SyncMode};
use coronet_sim::SimEnv;
use engine_support::{
    DIR, collect_entries, make_key, make_value, open_engine, put_entry, simulate,
};
use std::path::Path;

const OTHER: KeyspaceId = KeyspaceId(5);
const KEYS: u64 = 100;
const VALUE_BYTES: usize = 100;
/// Every key has 10 bytes.
const ENTRY_BYTES: u64 = 10 + VALUE_BYTES as u64;

/// The memtable holds all test data, so only the test starts flushes and compactions.
fn build_options() -> Options {
    let compaction: CompactionPolicy = "leveled".parse().unwrap();
    Options { memtable_bytes: 1 << 20, compaction, ..Options::tiny() }
}

async fn sum_sstable_bytes(env: &SimEnv) -> u64 {
    let mut bytes = 0;
    for path in env.list(Path::new(DIR)).await.unwrap() {
        if path.extension().is_some_and(|extension| extension == "sst") {
            bytes += env.open(&path, OpenMode::Read).await.unwrap().len().await.unwrap();
        }
    }
    bytes
}

/// Totals must equal the sum over the levels.
fn check_totals(stats: &EngineStats) {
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
    simulate(1, async |env| {
        let engine = open_engine(&env, build_options()).await;
        for n in 0..KEYS {
            put_entry(&env, &engine, &make_key(n), &make_value(n, VALUE_BYTES)).await;
        }
        let stats = engine.stats();
        assert_eq!(stats.writes, KEYS);
        assert_eq!(stats.entries_written, KEYS);
        assert_eq!(stats.user_bytes, KEYS * ENTRY_BYTES);
        assert!(stats.wal_bytes >= stats.user_bytes && stats.commit_latency.count() > 0);
        assert_eq!(stats.flush_bytes, 0);
        assert_eq!(stats.table_bytes, 0);
        assert_eq!(stats.last_level_bytes, 0);

        engine.flush().await.unwrap();
        let first = sum_sstable_bytes(&env).await;
        let stats = engine.stats();
        assert_eq!(stats.flush_bytes, first);
        assert_eq!(stats.table_bytes, first);
        assert_eq!(stats.last_level_bytes, first);
        let wal = stats.wal_bytes + stats.wal_preallocated_bytes;
        let device = wal + first + stats.manifest_bytes;
        assert_eq!(stats.device_bytes(), device);
        assert_eq!(stats.compaction_write_bytes, 0);

        // Overwrite all keys: the compaction reads both SSTables and drops half of the entries.
        for n in 0..KEYS {
            put_entry(&env, &engine, &make_key(n), &make_value(n + 1, VALUE_BYTES)).await;
        }
        engine.flush().await.unwrap();
        let both = sum_sstable_bytes(&env).await;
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
        check_totals(&stats);
    });
}

#[test]
fn scan_reads_only_tables_with_keys_in_its_range() {
    simulate(6, async |env| {
        let engine = open_engine(&env, build_options()).await;
        for prefix in ["a/", "c/", "e/"] {
            for n in 0..KEYS {
                let key = [prefix.as_bytes(), &make_key(n)].concat();
                put_entry(&env, &engine, &key, &make_value(n, VALUE_BYTES)).await;
            }
            engine.flush().await.unwrap();
        }
        engine.close().await.unwrap();
        // First a run per prefix in level 0, then one run with an SSTable per prefix in level 1.
        for is_compacted in [false, true] {
            let engine = open_engine(&env, build_options()).await;
            if is_compacted {
                let policy = Options::tiny_policy("leveled(fanout=4)").level0(1);
                engine.set_policy(policy).await.unwrap();
                engine.compact().await.unwrap();
                let stats = engine.stats();
                assert_eq!(stats.level_runs[1], 1, "the SSTables were moved, not rewritten");
                assert_eq!(stats.level_tables[1], 3, "the SSTables were moved, not rewritten");
            }
            engine.close().await.unwrap();
            let engine = open_engine(&env, build_options()).await;
            let before = engine.stats().block_read_bytes;
            for prefix in ["0", "b", "d", "f"] {
                let range = ScanRange::prefix(prefix.as_bytes());
                assert!(collect_entries(&engine, range).await.is_empty());
            }
            assert_eq!(engine.stats().block_read_bytes, before, "is_compacted: {is_compacted}");
            let found = collect_entries(&engine, ScanRange::prefix(b"c/")).await;
            assert_eq!(found.len() as u64, KEYS);
            let read = engine.stats().block_read_bytes - before;
            assert!(read > 0 && read * 2 < engine.stats().block_disk_bytes, "{read}");
            engine.close().await.unwrap();
        }
    });
}

#[test]
fn reads_are_counted_by_what_they_touch() {
    simulate(2, async |env| {
        let engine = open_engine(&env, build_options()).await;
        for n in 0..KEYS {
            put_entry(&env, &engine, &make_key(n), &make_value(n, VALUE_BYTES)).await;
        }
        engine.get(&make_key(0)).await.unwrap();
        assert_eq!(engine.stats().gets, 1);
        assert_eq!(engine.stats().gets_cached, 1);
        assert_eq!(engine.stats().table_probes, 0);
        engine.flush().await.unwrap();
        // The flush filled the cache: reopen to empty it.
        engine.close().await.unwrap();
        let engine = open_engine(&env, build_options()).await;

        engine.get(&make_key(7)).await.unwrap();
        let stats = engine.stats();
        assert_eq!(stats.gets, 1);
        assert_eq!(stats.gets_cached, 0);
        assert_eq!(stats.cache_hits, 0);
        assert_eq!(stats.cache_misses, 1);
        assert_eq!(stats.level_probes[0], 1);
        assert_eq!(stats.read_latency.count(), 1);
        assert_eq!(stats.multi_get_latency.count(), 0);
        let block = stats.block_read_bytes;
        assert!(block > 0 && block.is_multiple_of(512) && block <= stats.block_disk_bytes);

        // The first get has cached the block, so the second one reads nothing.
        engine.get(&make_key(7)).await.unwrap();
        let stats = engine.stats();
        assert_eq!(stats.cache_hits, 1);
        assert_eq!(stats.cache_misses, 1);
        assert_eq!(stats.block_read_bytes, block);
        assert_eq!(stats.read_latency.count(), 1);

        // Absent keys within the key range of the SSTable reach its filter.
        let mut skipped = 0;
        for n in 0..KEYS {
            let absent = [&make_key(n)[..], b"x"].concat();
            assert_eq!(engine.get(&absent).await.unwrap(), None);
            skipped = engine.stats().level_filter_skips[0];
        }
        let stats = engine.stats();
        // The last absent key is beyond the range. The filter rejects over half of the others.
        assert_eq!(skipped + stats.level_probes[0], KEYS - 1 + 2);
        assert!(skipped > KEYS / 2, "{skipped}");

        let absent = [b"key-000003x".to_vec(), make_key(KEYS / 2), make_key(KEYS - 1)];
        engine.multi_get(&absent).await.unwrap();
        assert_eq!(engine.stats().multi_get_latency.count(), 1);
        assert_eq!(engine.stats().scans, 0);
        assert_eq!(collect_entries(&engine, ScanRange::default()).await.len() as u64, KEYS);
        let stats = engine.stats();
        assert_eq!(stats.scans, 1);
        assert_eq!(stats.scan_latency.count(), 1);
        let data = stats.block_disk_bytes;
        assert!(stats.block_read_bytes + stats.scan_read_bytes >= data, "{stats:?}");
        check_totals(&stats);
    });
}

#[test]
fn get_counts_every_probed_table() {
    simulate(4, async |env| {
        // Filters that have to be read from disk count like cached ones.
        let options = Options { cache_bytes: 1, ..build_options() };
        let engine = open_engine(&env, options.clone()).await;
        for part in 0..2 {
            for n in (part..KEYS).step_by(2) {
                put_entry(&env, &engine, &make_key(n), &make_value(n, VALUE_BYTES)).await;
            }
            engine.flush().await.unwrap();
        }
        let tables = engine.stats().level_runs[0];
        assert_eq!(tables, 2, "two overlapping runs");
        assert_eq!(engine.get(&make_key(4)).await.unwrap(), Some(make_value(4, VALUE_BYTES)));
        let stats = engine.stats();
        assert_eq!(stats.gets_cached, 0);
        assert_eq!(stats.level_probes[0], 1);
        assert_eq!(stats.level_filter_skips[0], 1);
        check_totals(&stats);
    });
}

#[test]
fn keyspace_counters_add_up_even_after_a_drop() {
    simulate(3, async |env| {
        let engine = open_engine(&env, build_options()).await;
        let other = engine.create_keyspace(OTHER, KeyspaceOptions::default()).await.unwrap();
        put_entry(&env, &engine, b"one", b"1").await;
        other.put(b"three", b"333").unwrap().await.unwrap();
        let mut both = WriteBatch::new();
        both.put(b"k", b"v");
        both.in_keyspace(OTHER).put(b"k", b"vv");
        both.delete(b"gone");
        engine.write(&both, SyncMode::Durable).unwrap().await.unwrap();
        engine.flush().await.unwrap();
        other.get(b"three").await.unwrap();

        let per_keyspace: Vec<_> = engine.keyspace_stats();
        let [(KeyspaceId::DEFAULT, default), (OTHER, other)] = &per_keyspace[..] else {
            panic!("{:?}", per_keyspace.iter().map(|(id, _)| id).collect::<Vec<_>>())
        };
        assert_eq!(default.entries_written, 2);
        assert_eq!(default.user_bytes, 4 + 2);
        assert_eq!(other.entries_written, 3);
        assert_eq!(other.user_bytes, 8 + 3 + 4);
        assert_eq!(default.gets, 0);
        assert_eq!(other.gets, 1);
        assert!(other.flush_bytes > 0 && other.wal_bytes == 0);
        let all = engine.stats();
        assert_eq!(all.writes, 3);
        assert_eq!(all.user_bytes, default.user_bytes + other.user_bytes);
        assert_eq!(all.flush_bytes, default.flush_bytes + other.flush_bytes);
        assert_eq!(all.table_bytes, sum_sstable_bytes(&env).await);
        assert_eq!(all.table_bytes, all.last_level_bytes);

        engine.drop_keyspace(OTHER).await.unwrap();
        let after = engine.stats();
        assert_eq!(after.table_bytes, default.table_bytes);
        assert_eq!(after.user_bytes, all.user_bytes);
        assert_eq!(after.flush_bytes, all.flush_bytes);
        assert_eq!(after.gets, all.gets);
        check_totals(&engine.keyspace_stats()[0].1);
    });
}

/// An idle keyspace retains the WAL up to its limit, and then releases all of it at once.
#[test]
fn wal_with_the_default_reserve_is_zeroed_once() {
    let reserve_segments = Options::default().reserve_segments;
    let options = Options { reserve_segments, ..Options::tiny() };
    simulate(1, async |env| {
        let engine = open_engine(&env, options.clone()).await;
        let idle = engine.create_keyspace(OTHER, KeyspaceOptions::default()).await.unwrap();
        for n in 0..2000 {
            if n % 100 == 0 {
                idle.put(b"rare", b"value").unwrap().await.unwrap();
            }
            put_entry(&env, &engine, &make_key(n % KEYS), &make_value(n, 4000)).await;
        }
        let stats = engine.stats();
        assert!(stats.wal_bytes > 15 * options.max_wal_bytes);
        let zeroed = stats.wal_preallocated_bytes;
        assert!(zeroed <= 3 * options.max_wal_bytes, "{zeroed} bytes were zeroed");
    });
}
