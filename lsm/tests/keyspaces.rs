//! Keyspaces of one engine: isolation, atomic batches, shared WAL and memory, options, drops.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::engine_support;

use coronet_lsm::env::Env;
use coronet_lsm::{
    Engine, Error, Keyspace, KeyspaceId, KeyspaceOptions, Options, ScanRange, SyncMode, WriteBatch,
};
use coronet_sim::{Faults, Sim, SimEnv};
use engine_support::{
    DIR, TestEngine, link_into, list_files, make_key, make_value, open_engine, put_entry, simulate,
    write_batch,
};
use std::collections::BTreeSet;
use std::time::Duration;

const A: KeyspaceId = KeyspaceId(7);
const B: KeyspaceId = KeyspaceId(9);

/// Commits a put durably; retries while the engine is busy.
async fn commit_put(env: &SimEnv, keyspace: &Keyspace<SimEnv>, key: &[u8], value: &[u8]) {
    loop {
        match keyspace.put(key, value) {
            Ok(commit) => {
                commit.await.unwrap();
                return;
            }
            Err(Error::Busy { retry_after_ms }) => {
                env.sleep(Duration::from_millis(retry_after_ms.into())).await;
            }
            Err(other) => panic!("{other}"),
        }
    }
}

async fn count_entries(keyspace: &Keyspace<SimEnv>) -> usize {
    let mut scan = keyspace.scan(ScanRange::default()).await.unwrap();
    let mut count = 0;
    while scan.next().await.unwrap().is_some() {
        count += 1;
    }
    count
}

#[test]
fn same_key_has_its_own_value_in_every_keyspace() {
    let sim = Sim::new(1);
    let env = sim.node_env("a");
    let check = async |engine: &TestEngine| {
        let a = engine.keyspace(A).unwrap();
        let b = engine.keyspace(B).unwrap();
        assert_eq!(engine.get(b"k").await.unwrap(), Some(b"default".to_vec()));
        assert_eq!(a.get(b"k").await.unwrap(), Some(b"in a".to_vec()));
        assert_eq!(b.get(b"k").await.unwrap(), None);
        assert_eq!(b.multi_get(&[b"only b".to_vec()]).await.unwrap(), [Some(b"b".to_vec())]);
        assert_eq!(count_entries(&a).await, 1);
        assert_eq!(count_entries(&b).await, 1);
    };
    sim.block_on(async {
        // With room for three memtables, only the test starts a flush.
        let engine =
            open_engine(&env, Options { memtable_bytes: 1 << 20, ..Options::tiny() }).await;
        assert!(matches!(engine.keyspace(A), Err(Error::Keyspace { id: A, .. })));
        let a = engine.create_keyspace(A, KeyspaceOptions::default()).await.unwrap();
        let b = engine.create_keyspace(B, KeyspaceOptions::default()).await.unwrap();
        let again = engine.create_keyspace(A, KeyspaceOptions::default()).await;
        assert!(matches!(again, Err(Error::Keyspace { id: A, .. })));
        put_entry(&env, &engine, b"k", b"default").await;
        commit_put(&env, &a, b"k", b"in a").await;
        commit_put(&env, &b, b"only b", b"b").await;
        check(&engine).await;
        a.flush().await.unwrap();
        assert_eq!(a.stats().flushes, 1);
        assert_eq!(b.stats().flushes, 0);
        assert_eq!(engine.stats().flushes, 1);
        check(&engine).await;
    });
    let env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, Options::tiny()).await;
        check(&engine).await;
        engine.flush().await.unwrap();
        check(&engine).await;
        let ids: Vec<_> = engine.keyspaces().await.into_iter().map(|(id, _)| id).collect();
        assert_eq!(ids, [KeyspaceId::DEFAULT, A, B]);
    });
}

#[test]
fn batch_over_several_keyspaces_is_atomic() {
    simulate(2, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let a = engine.create_keyspace(A, KeyspaceOptions::default()).await.unwrap();
        commit_put(&env, &a, b"gone", b"x").await;
        let mut batch = WriteBatch::new();
        batch.put(b"k", b"default");
        batch.in_keyspace(A).put(b"k", b"in a");
        batch.delete(b"gone");
        let before = engine.stats();
        let commit = engine.write(&batch, SyncMode::Durable).unwrap();
        assert_eq!(a.get(b"k").await.unwrap(), None);
        assert_eq!(a.get_latest(b"k").await.unwrap(), Some(b"in a".to_vec()));
        assert_eq!(a.get(b"gone").await.unwrap(), Some(b"x".to_vec()));
        commit.await.unwrap();
        assert_eq!(a.get(b"k").await.unwrap(), Some(b"in a".to_vec()));
        assert_eq!(a.get(b"gone").await.unwrap(), None);
        assert_eq!(engine.get(b"k").await.unwrap(), Some(b"default".to_vec()));
        assert_eq!(engine.stats().writes - before.writes, 1);
        // An unknown keyspace rejects the whole batch.
        batch.in_keyspace(B).put(b"k", b"nowhere");
        batch.in_keyspace(KeyspaceId::DEFAULT).put(b"k", b"not applied");
        let rejected = engine.write(&batch, SyncMode::Durable);
        assert!(matches!(rejected, Err(Error::Keyspace { id: B, .. })));
        assert_eq!(engine.get_latest(b"k").await.unwrap(), Some(b"default".to_vec()));
    });
}

#[test]
fn idle_keyspace_does_not_retain_the_wal() {
    let sim = Sim::new(3);
    let env = sim.node_env("a");
    let options = Options::tiny();
    sim.block_on(async {
        let engine = open_engine(&env, options.clone()).await;
        let a = engine.create_keyspace(A, KeyspaceOptions::default()).await.unwrap();
        commit_put(&env, &a, b"quiet", b"waits").await;
        let mut max_segments = 0;
        for n in 0..4_000 {
            put_entry(&env, &engine, &make_key(n % 300), &make_value(n, 700)).await;
            max_segments = max_segments.max(engine.stats().wal_segments);
        }
        // The limit covers the budget, segments filled during the flush, and the active segment.
        let limit = options.max_wal_bytes / options.wal_segment_bytes + 4;
        assert!(max_segments <= limit, "{max_segments} WAL segments, {limit} are allowed");
        assert_eq!(a.stats().flushes, 1);
        assert_eq!(a.get(b"quiet").await.unwrap(), Some(b"waits".to_vec()));
    });
    let env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, options.clone()).await;
        let a = engine.keyspace(A).unwrap();
        assert_eq!(a.get(b"quiet").await.unwrap(), Some(b"waits".to_vec()));
    });
}

#[test]
fn keyspaces_share_the_memtable_budget() {
    let options = Options { memtable_bytes: 256 << 10, ..Options::tiny() };
    simulate(4, async |env| {
        let engine = open_engine(&env, options.clone()).await;
        let mut keyspaces = Vec::new();
        for id in 1..=6 {
            keyspaces.push(
                engine.create_keyspace(KeyspaceId(id), KeyspaceOptions::default()).await.unwrap(),
            );
        }
        for n in 0..3_000 {
            let keyspace = &keyspaces[n as usize % keyspaces.len()];
            commit_put(&env, keyspace, &make_key(n), &make_value(n, 300)).await;
            let held = engine.stats().memtable_bytes;
            // The limit covers active memtables within the budget, plus immutable ones that are
            // being flushed.
            assert!(held < 3 * options.memtable_bytes as u64, "{held} bytes of memtables");
        }
        assert!(engine.stats().flushes >= 3);
    });
}

#[test]
fn keyspaces_share_the_memory_that_waits_for_flushes_and_a_drop_or_a_flush_frees_it() {
    for is_dropped in [false, true] {
        let options =
            Options { memtable_bytes: 256 << 10, max_wal_bytes: 64 << 20, ..Options::tiny() };
        simulate(4, async |env| {
            let engine = open_engine(&env, options.clone()).await;
            let path_contains = Some(".sst".to_owned());
            env.disk().set_faults(Faults {
                write_error: 1_000_000,
                path_contains,
                ..Faults::none()
            });
            let mut written = Vec::new();
            for id in (1..=8).map(KeyspaceId) {
                let keyspace =
                    engine.create_keyspace(id, KeyspaceOptions::default()).await.unwrap();
                for n in 0..300 {
                    match keyspace.put(&make_key(n), &make_value(n, 1000)) {
                        Ok(commit) => written.push((commit.await.map(|_| id).unwrap(), n)),
                        Err(error) => assert!(matches!(error, Error::Busy { .. }), "{error}"),
                    }
                }
            }
            // The last write may add a chunk.
            let stats = engine.stats();
            assert!(stats.memtable_bytes < 5 * (256 << 10), "{} bytes", stats.memtable_bytes);
            assert!(stats.write_stall_micros > 0 && written.len() >= 500, "{}", written.len());
            if is_dropped {
                engine.drop_keyspace(KeyspaceId(1)).await.unwrap();
                written.retain(|(id, _)| id.0 > 1);
            } else {
                env.disk().set_faults(Faults::none());
                env.sleep(Duration::from_secs(5)).await;
            }
            engine.keyspace(A).unwrap().put(b"k", b"v").unwrap().await.unwrap();
            for (id, n) in written {
                let found = engine.keyspace(id).unwrap().get(&make_key(n)).await.unwrap();
                assert_eq!(found, Some(make_value(n, 1000)));
            }
        });
    }
}

#[test]
fn dropped_keyspace_frees_its_files_and_its_id() {
    let sim = Sim::new(5);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open_engine(&env, Options::tiny()).await;
        let a = engine.create_keyspace(A, KeyspaceOptions::default()).await.unwrap();
        for n in 0..500 {
            commit_put(&env, &a, &make_key(n), &make_value(n, 500)).await;
        }
        a.flush().await.unwrap();
        commit_put(&env, &a, b"in the WAL only", b"x").await;
        assert!(!list_files(&env, "sst").is_empty());
        let mut scan = a.scan(ScanRange::default()).await.unwrap();
        engine.drop_keyspace(A).await.unwrap();
        assert!(matches!(a.get(b"k").await, Err(Error::Keyspace { id: A, .. })));
        assert!(matches!(a.put(b"k", b"v"), Err(Error::Keyspace { id: A, .. })));
        assert!(matches!(engine.keyspace(A), Err(Error::Keyspace { id: A, .. })));
        let mut seen = 0;
        while scan.next().await.unwrap().is_some() {
            seen += 1;
        }
        assert_eq!(seen, 501, "the open scan lost entries");
        drop((scan, a));
        env.sleep(Duration::from_secs(1)).await;
        assert!(list_files(&env, "sst").is_empty(), "tables of the dropped keyspace are left");
        let dropped = engine.drop_keyspace(KeyspaceId::DEFAULT).await;
        assert!(matches!(dropped, Err(Error::Keyspace { .. })));
        let again = engine.create_keyspace(A, KeyspaceOptions::default()).await.unwrap();
        assert_eq!(count_entries(&again).await, 0);
        commit_put(&env, &again, b"new", b"life").await;
    });
    let env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, Options::tiny()).await;
        let a = engine.keyspace(A).unwrap();
        assert_eq!(count_entries(&a).await, 1, "replay restored entries of the dropped keyspace");
        assert_eq!(a.get(b"new").await.unwrap(), Some(b"life".to_vec()));
        engine.drop_keyspace(A).await.unwrap();
    });
    let env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, Options::tiny()).await;
        assert!(matches!(engine.keyspace(A), Err(Error::Keyspace { id: A, .. })));
    });
}

#[test]
fn keyspace_with_many_tables_is_dropped_in_steps() {
    simulate(15, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let a = engine.create_keyspace(A, KeyspaceOptions::default()).await.unwrap();
        for n in 0..1_000 {
            commit_put(&env, &a, &make_key(n), &make_value(n, 10_000)).await;
        }
        a.flush().await.unwrap();
        let tables = || a.stats().level_tables.iter().sum::<u64>();
        let all = tables();
        assert!(all > 200, "{all} tables");
        let mut seen = BTreeSet::new();
        let mut dropped = std::pin::pin!(engine.drop_keyspace(A));
        let polled = std::future::poll_fn(|task| {
            let polled = dropped.as_mut().poll(task);
            seen.insert(tables());
            polled
        });
        polled.await.unwrap();
        assert!(seen.len() >= 3, "only {seen:?} of {all} tables were seen");
    });
}

#[test]
fn options_are_validated_applied_live_and_stored() {
    let sim = Sim::new(6);
    let env = sim.node_env("a");
    let small = KeyspaceOptions { memtable_percent: Some(25), ..KeyspaceOptions::default() };
    sim.block_on(async {
        let engine =
            open_engine(&env, Options { memtable_bytes: 400 << 10, ..Options::tiny() }).await;
        let bad = KeyspaceOptions { block_bytes: Some(1), ..KeyspaceOptions::default() };
        let rejected = engine.create_keyspace(A, bad.clone()).await;
        assert!(matches!(rejected, Err(Error::BadOptions(what)) if what.contains("block_bytes")));
        let a = engine.create_keyspace(A, KeyspaceOptions::default()).await.unwrap();
        let rejected = engine.alter_keyspace(A, bad).await;
        assert!(matches!(rejected, Err(Error::BadOptions(_))));
        for n in 0..100 {
            commit_put(&env, &a, &make_key(n), &make_value(n, 1500)).await;
        }
        assert_eq!(a.stats().flushes, 0);
        engine.alter_keyspace(A, small.clone()).await.unwrap();
        env.sleep(Duration::from_secs(1)).await;
        assert_eq!(a.stats().flushes, 1, "the memtable exceeds its new limit and must be flushed");
        engine.close().await.unwrap();
    });
    let env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, Options::tiny()).await;
        assert_eq!(engine.keyspaces().await[1], (A, small));
    });
}

#[test]
fn keyspace_durability_applies_to_its_writes() {
    simulate(7, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let options =
            KeyspaceOptions { durability: Some(SyncMode::Buffered), ..KeyspaceOptions::default() };
        let a = engine.create_keyspace(A, options).await.unwrap();
        let b = engine.create_keyspace(B, KeyspaceOptions::default()).await.unwrap();
        a.put(b"k", b"v").unwrap().await.unwrap();
        assert_eq!(engine.stats().wal_syncs, 0);
        b.delete(b"k").unwrap().await.unwrap();
        assert_eq!(engine.stats().wal_syncs, 1);
    });
}

#[test]
fn change_of_cores_preserves_keyspaces() {
    let options = KeyspaceOptions { block_bytes: Some(2048), ..KeyspaceOptions::default() };
    simulate(8, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let a = engine.create_keyspace(A, options.clone()).await.unwrap();
        put_entry(&env, &engine, b"k", b"default").await;
        commit_put(&env, &a, b"k", b"in a").await;
        let mut batch = WriteBatch::new();
        batch.in_keyspace(A).put(b"z", b"other half");
        write_batch(&env, &engine, &batch).await;
        engine.flush().await.unwrap();
        engine.close().await.unwrap();
        let dest = std::path::Path::new("/data/new");
        let range = ScanRange { start: Vec::new(), end: Some(b"m".to_vec()) };
        let sources = [std::path::PathBuf::from(DIR)];
        link_into(&env, &sources, dest, &range, &Options::tiny()).await.unwrap();
        let engine = Engine::open(env.clone(), dest, Options::tiny()).await.unwrap();
        let a = engine.keyspace(A).unwrap();
        assert_eq!(engine.get(b"k").await.unwrap(), Some(b"default".to_vec()));
        assert_eq!(a.get(b"k").await.unwrap(), Some(b"in a".to_vec()));
        assert_eq!(a.get(b"z").await.unwrap(), None);
        assert_eq!(engine.keyspaces().await[1], (A, options));
    });
}

#[test]
fn flush_of_one_keyspace_leaves_batches_atomic() {
    for seed in 20..30 {
        let sim = Sim::new(seed);
        let env = sim.node_env("a");
        let options = Options { sync_interval: Duration::from_secs(60), ..Options::tiny() };
        sim.block_on(async {
            let engine = open_engine(&env, options.clone()).await;
            let a = engine.create_keyspace(A, KeyspaceOptions::default()).await.unwrap();
            let mut batch = WriteBatch::new();
            batch.put(b"k", b"default");
            batch.in_keyspace(A).put(b"k", b"in a");
            engine.write(&batch, SyncMode::Buffered).unwrap().await.unwrap();
            a.flush().await.unwrap();
        });
        // Only the flush has synced the WAL.
        let env = sim.crash(&env);
        sim.block_on(async {
            let engine = open_engine(&env, options.clone()).await;
            let a = engine.keyspace(A).unwrap();
            assert_eq!(a.get(b"k").await.unwrap(), Some(b"in a".to_vec()));
            assert_eq!(engine.get(b"k").await.unwrap(), Some(b"default".to_vec()));
        });
    }
}
