//! A point read that starts where an earlier search for its key has stopped.

use crate::engine_support::{TestEngine, delete_key, make_key, make_value, open_engine, put_entry};
use coronet_lsm::{CachedRead, KeyspaceId, KeyspaceOptions, Options};
use coronet_sim::{Sim, SimEnv};

const KEYS: u64 = 300;
const VALUE_BYTES: usize = 500;

/// Leaves the location of a key whose block is not cached.
type Search = fn(&TestEngine, &[u8]);

const SEARCHES: [Search; 2] = [
    |engine, key| _ = engine.prefetch(&[key]),
    |engine, key| assert!(matches!(engine.get_cached(key, |_| ()), Ok(CachedRead::NeedsIo(_)))),
];

/// Two overlapping SSTables, the older with the even keys. No data block is cached.
async fn open_cold_engine(env: &SimEnv) -> TestEngine {
    let compaction = "leveled".parse().unwrap();
    let options =
        Options { memtable_bytes: 1 << 20, cache_bytes: 1 << 20, compaction, ..Options::tiny() };
    let engine = open_engine(env, options.clone()).await;
    for first in 0..2 {
        for n in (first..KEYS).step_by(2) {
            put_entry(env, &engine, &make_key(n), &make_value(n, VALUE_BYTES)).await;
        }
        engine.flush().await.unwrap();
    }
    engine.close().await.unwrap();
    drop(engine);
    let engine = open_engine(env, options).await;
    // Loads indexes and filters, if the start has not.
    engine.multi_get(&[make_key(1), make_key(2)]).await.unwrap();
    engine
}

fn run_with_each_search(test: impl AsyncFn(&SimEnv, &TestEngine, Search)) {
    for search in SEARCHES {
        let sim = Sim::new(1);
        let env = sim.node_env("a");
        sim.block_on(async { test(&env, &open_cold_engine(&env).await, search).await });
    }
}

#[test]
fn resumed_read_counts_each_table_once() {
    run_with_each_search(async |_, engine, search| {
        let before = engine.stats();
        search(engine, &make_key(200));
        assert_eq!(engine.get(&make_key(200)).await.unwrap(), Some(make_value(200, VALUE_BYTES)));
        let after = engine.stats();
        assert_eq!(after.filter_skips - before.filter_skips, 1);
        assert_eq!(after.table_probes - before.table_probes, 1);
        assert_eq!(after.cache_misses - before.cache_misses, 1);
    });
}

#[test]
fn resumed_read_sees_later_writes_in_memtables_and_tables() {
    run_with_each_search(async |env, engine, search| {
        let [written, flushed, deleted] = [100, 200, 250].map(make_key);
        for key in [&written, &flushed, &deleted] {
            search(engine, key);
        }
        put_entry(env, engine, &written, b"new").await;
        assert_eq!(engine.get(&written).await.unwrap().unwrap(), b"new");
        put_entry(env, engine, &flushed, b"new").await;
        delete_key(env, engine, &deleted).await;
        engine.flush().await.unwrap();
        assert_eq!(engine.get(&flushed).await.unwrap().unwrap(), b"new");
        assert_eq!(engine.get(&deleted).await.unwrap(), None);
    });
}

#[test]
fn location_holds_for_no_other_keyspace() {
    run_with_each_search(async |_, engine, search| {
        let key = make_key(200);
        let other =
            engine.create_keyspace(KeyspaceId(5), KeyspaceOptions::default()).await.unwrap();
        other.put(&key, b"other").unwrap().await.unwrap();
        other.flush().await.unwrap();
        search(engine, &key);
        assert_eq!(other.get(&key).await.unwrap().unwrap(), b"other");
        assert_eq!(engine.get(&key).await.unwrap(), Some(make_value(200, VALUE_BYTES)));
    });
}

#[test]
fn keys_that_share_a_slot_get_their_own_values() {
    run_with_each_search(async |_, engine, search| {
        (50..KEYS).for_each(|n| search(engine, &make_key(n)));
        for n in 50..KEYS {
            assert_eq!(engine.get(&make_key(n)).await.unwrap(), Some(make_value(n, VALUE_BYTES)));
        }
    });
}
