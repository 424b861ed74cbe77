//! What flushes and compactions retain, drop and free.

use super::*;
use crate::engine_support::simulate;

#[test]
fn flush_writes_tables_and_frees_the_wal() {
    simulate(5, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        for n in 0..500 {
            put_entry(&env, &engine, &make_key(n % 100), &make_value(n, 700)).await;
        }
        engine.flush().await.unwrap();
        let stats = engine.stats();
        assert_eq!(stats.immutable_memtables, 0);
        assert!(stats.flushes > 5 && stats.flush_bytes > 0, "{stats:?}");
        assert!(stats.wal_segments <= 1, "{} WAL segments are left", stats.wal_segments);
        assert!(stats.level_tables.iter().sum::<u64>() > 0);
        for n in 400..500 {
            assert_eq!(engine.get(&make_key(n % 100)).await.unwrap(), Some(make_value(n, 700)));
        }
        let segments = list_files(&env, "wal").len();
        assert!((1..=5).contains(&segments), "{segments} WAL segments: they are not recycled");
    });
}

#[test]
fn compaction_reduces_runs_and_retains_the_newest_versions() {
    let sim = Sim::new(6);
    let env = sim.node_env("a");
    let options = Options::tiny();
    sim.block_on(async {
        let engine = open_engine(&env, options.clone()).await;
        for n in 0..3_000u64 {
            let k = make_key(n * 7919 % 1000);
            if n % 10 == 9 {
                delete_key(&env, &engine, &k).await
            } else {
                put_entry(&env, &engine, &k, &make_value(n, 300)).await
            }
        }
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        let stats = engine.stats();
        assert!(stats.compactions > 0, "{stats:?}");
        assert!(stats.level_runs[0] < 4, "{stats:?}");
        assert!(stats.compaction_dropped > 0);
        let mut model = BTreeMap::new();
        for n in 0..3_000u64 {
            let k = make_key(n * 7919 % 1000);
            if n % 10 == 9 {
                model.remove(&k);
            } else {
                model.insert(k, make_value(n, 300));
            }
        }
        let all = collect_entries(&engine, ScanRange::default()).await;
        assert_eq!(all, model.into_iter().collect::<Vec<_>>());
    });
    sim.run_for(Duration::from_secs(5));
    let live = sim.block_on(async {
        let engine = open_engine(&sim.crash(&env), options).await;
        engine.stats().level_tables.iter().sum::<u64>()
    });
    sim.run_for(Duration::from_secs(5));
    let tables = list_files(&env, "sst");
    assert_eq!(tables.len() as u64, live, "orphans are left: {tables:?}");
}

#[test]
fn tombstones_are_dropped_at_the_last_level() {
    simulate(7, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        for n in 0..400 {
            put_entry(&env, &engine, &make_key(n), &make_value(n, 500)).await;
        }
        for n in 0..400 {
            delete_key(&env, &engine, &make_key(n)).await;
        }
        for n in 0..400 {
            put_entry(&env, &engine, &make_key(1000 + n), &make_value(n, 500)).await;
            delete_key(&env, &engine, &make_key(1000 + n)).await;
        }
        engine.flush().await.unwrap();
        // Overwrite the first and the last key until everything has reached the last level.
        for n in 0..600u64 {
            put_entry(&env, &engine, &make_key(n % 2 * 2000), &make_value(n, 500)).await;
            if n % 50 == 0 {
                engine.flush().await.unwrap();
            }
        }
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        assert_eq!(collect_entries(&engine, ScanRange::default()).await.len(), 2);
        let bytes: u64 = engine.stats().level_bytes.iter().sum();
        assert!(bytes < 150_000, "{bytes} bytes of tables hold two entries");
    });
}
