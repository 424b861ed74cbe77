//! What flushes and compactions keep, drop and free.

use super::*;

#[test]
fn flush_writes_tables_and_frees_the_wal() {
    let sim = Sim::new(5);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open(&env, Options::tiny()).await;
        for n in 0..500 {
            put(&env, &engine, &key(n % 100), &value(n, 700)).await;
        }
        engine.flush().await.unwrap();
        let stats = engine.stats();
        assert_eq!(stats.immutable_memtables, 0);
        assert!(stats.flushes > 5 && stats.flush_bytes > 0, "{stats:?}");
        assert!(stats.wal_segments <= 1, "{} WAL segments are left", stats.wal_segments);
        assert!(stats.level_tables.iter().sum::<u64>() > 0);
        for n in 400..500 {
            assert_eq!(engine.get(&key(n % 100)).await.unwrap(), Some(value(n, 700)));
        }
        let segments = files(&env, "wal").len();
        assert!((1..=5).contains(&segments), "{segments} WAL segments: they are not recycled");
    });
}

#[test]
fn compaction_reduces_runs_and_keeps_the_newest_versions() {
    let sim = Sim::new(6);
    let env = sim.node_env("a");
    let options = Options::tiny();
    sim.block_on(async {
        let engine = open(&env, options.clone()).await;
        for n in 0..3_000u64 {
            let k = key(n * 7919 % 1000);
            if n % 10 == 9 {
                delete(&env, &engine, &k).await
            } else {
                put(&env, &engine, &k, &value(n, 300)).await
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
            let k = key(n * 7919 % 1000);
            if n % 10 == 9 {
                model.remove(&k);
            } else {
                model.insert(k, value(n, 300));
            }
        }
        let all = collect(&engine, ScanRange::default()).await;
        assert_eq!(all, model.into_iter().collect::<Vec<_>>());
    });
    sim.run_for(Duration::from_secs(5));
    let live = sim.block_on(async {
        let engine = open(&sim.crash(&env), options).await;
        engine.stats().level_tables.iter().sum::<u64>()
    });
    sim.run_for(Duration::from_secs(5));
    let tables = files(&env, "sst");
    assert_eq!(tables.len() as u64, live, "orphans are left: {tables:?}");
}

#[test]
fn deletes_are_dropped_at_the_last_level() {
    let sim = Sim::new(7);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open(&env, Options::tiny()).await;
        for n in 0..400 {
            put(&env, &engine, &key(n), &value(n, 500)).await;
        }
        for n in 0..400 {
            delete(&env, &engine, &key(n)).await;
        }
        for n in 0..400 {
            put(&env, &engine, &key(1000 + n), &value(n, 500)).await;
            delete(&env, &engine, &key(1000 + n)).await;
        }
        engine.flush().await.unwrap();
        // Overwrite the first and the last key until everything has reached the last level.
        for n in 0..600u64 {
            put(&env, &engine, &key(n % 2 * 2000), &value(n, 500)).await;
            if n % 50 == 0 {
                engine.flush().await.unwrap();
            }
        }
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        assert_eq!(collect(&engine, ScanRange::default()).await.len(), 2);
        let bytes: u64 = engine.stats().level_bytes.iter().sum();
        assert!(bytes < 150_000, "{bytes} bytes of tables hold two entries");
    });
}

#[test]
fn compaction_filter_drops_entries_at_the_last_level() {
    let sim = Sim::new(8);
    let env = sim.node_env("a");
    sim.block_on(async {
        let filter: CompactionFilter = Box::new(|_, value| {
            if value.starts_with(b"dead") { FilterDecision::Drop } else { FilterDecision::Keep }
        });
        let options = Options::tiny();
        let engine =
            Engine::open_with(env.clone(), Path::new(DIR), options, Some(filter)).await.unwrap();
        for n in 0..600u64 {
            let v = if n % 2 == 0 { b"dead".to_vec() } else { value(n, 400) };
            put(&env, &engine, &key(n), &v).await;
        }
        for round in 0..8u64 {
            put(&env, &engine, &key(0), &value(round, 100)).await;
            put(&env, &engine, &key(599), &value(round, 100)).await;
            engine.flush().await.unwrap();
        }
        engine.compact().await.unwrap();
        let all = collect(&engine, ScanRange::default()).await;
        assert!(all.len() < 400, "{} entries left", all.len());
        assert!((1..600).step_by(2).all(|n| all.iter().any(|(k, _)| *k == key(n))));
    });
}
