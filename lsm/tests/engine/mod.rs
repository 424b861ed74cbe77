//! Engine API: commits, reads, scans, flushes, compactions, backpressure and limits.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod compaction;
use crate::engine_support;

use coronet_lsm::env::Env;
use coronet_lsm::{CachedRead, Error, Options, ScanRange, SyncMode, WriteBatch};
use coronet_sim::{Latency, Sim};
use engine_support::{
    collect_entries, delete_key, list_files, make_key, make_value, open_engine, put_entry, simulate,
};
use std::collections::BTreeMap;
use std::time::Duration;

#[test]
fn committed_write_is_visible_to_every_kind_of_read() {
    simulate(1, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        put_entry(&env, &engine, b"a", b"1").await;
        put_entry(&env, &engine, b"b", b"2").await;
        delete_key(&env, &engine, b"a").await;
        assert_eq!(engine.get(b"a").await.unwrap(), None);
        assert_eq!(engine.get(b"b").await.unwrap(), Some(b"2".to_vec()));
        let cached = engine.get_cached(b"b", |value| value.map(<[u8]>::to_vec)).unwrap();
        assert!(matches!(cached, CachedRead::Done(Some(v)) if v == b"2"));
        let many = engine.multi_get(&[b"b".to_vec(), b"a".to_vec()]).await.unwrap();
        assert_eq!(many, [Some(b"2".to_vec()), None]);
        let all = collect_entries(&engine, ScanRange::default()).await;
        assert_eq!(all, [(b"b".to_vec(), b"2".to_vec())]);
        engine.close().await.unwrap();
        assert!(matches!(engine.get(b"b").await, Err(Error::Closed)));
    });
}

#[test]
fn cached_reads_stay_cached_across_flush_and_compaction() {
    simulate(6, async |env| {
        let engine = open_engine(&env, Options { cache_bytes: 4 << 20, ..Options::tiny() }).await;
        for n in 0..3000u64 {
            put_entry(&env, &engine, &make_key(n % 500), &make_value(n, 300)).await;
        }
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        let stats = engine.stats();
        assert!(stats.compactions > 0, "no compaction ran");
        for n in 2500..3000u64 {
            assert_eq!(engine.get(&make_key(n % 500)).await.unwrap(), Some(make_value(n, 300)));
        }
        assert_eq!(engine.stats().cache_misses, stats.cache_misses);
        // Blocks of removed SSTables are evicted.
        assert!(engine.stats().cache_bytes < 2 << 20, "{} bytes", engine.stats().cache_bytes);
        engine.close().await.unwrap();
    });
}

/// The row cache holds newest versions, so a write must invalidate the row before it is committed.
#[test]
fn cached_row_is_invalidated_by_a_write() {
    simulate(5, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let read = |key: &[u8]| match engine.get_cached(key, |value| value.map(<[u8]>::to_vec)) {
            Ok(CachedRead::Done(value)) => value,
            Ok(CachedRead::NeedsIo(_)) => panic!("key {key:?} is not cached"),
            Err(error) => panic!("{error}"),
        };
        for n in 0..50u64 {
            let key = make_key(n);
            let old = make_value(n, 100);
            let new = make_value(n + 1000, 100);
            put_entry(&env, &engine, &key, &old).await;
            if n % 2 == 0 {
                engine.flush().await.unwrap();
                assert_eq!(engine.get(&key).await.unwrap().as_ref(), Some(&old));
            }
            let before = engine.stats().row_cache_hits;
            for _ in 0..4 {
                assert_eq!(read(&key).as_ref(), Some(&old));
            }
            assert!(
                engine.stats().row_cache_hits > before,
                "key {n} was not admitted to the row cache"
            );
            let mut batch = WriteBatch::new();
            if n % 3 == 0 {
                batch.delete(&key);
            } else {
                batch.put(&key, &new);
            }
            let commit = engine.write(&batch, SyncMode::Durable).unwrap();
            // Until the commit, readers see the old value.
            for _ in 0..4 {
                assert_eq!(read(&key).as_ref(), Some(&old));
            }
            commit.await.unwrap();
            let expected = (n % 3 != 0).then_some(&new);
            for _ in 0..4 {
                assert_eq!(read(&key).as_ref(), expected);
            }
        }
        engine.close().await.unwrap();
    });
}

#[test]
fn prefetch_changes_neither_results_nor_statistics() {
    simulate(4, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let keys: Vec<Vec<u8>> = (0..400).map(make_key).collect();
        let refs: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        let prefetch_all = || {
            for keys in refs.chunks(16) {
                let group = engine.prefetch(keys);
                (0..20).for_each(|n| engine.prefetch_next(&group, n));
            }
        };
        prefetch_all();
        for n in 0..300 {
            put_entry(&env, &engine, &make_key(n), &make_value(n, 300)).await;
        }
        prefetch_all();
        // Four rounds, because later reads of a block build its hash index and admit rows.
        for _ in 0..4 {
            let before = engine.stats();
            prefetch_all();
            engine.prefetch(&refs);
            engine.prefetch(&[&[], b"no such key", &[]]);
            engine.prefetch(&[]);
            assert_eq!(engine.stats(), before);
            for n in 0..400 {
                let expected = (n < 300).then(|| make_value(n, 300));
                assert_eq!(engine.get(&make_key(n)).await.unwrap(), expected);
            }
        }
        let stats = engine.stats();
        assert!(stats.flushes > 0 && stats.cache_hits > 0, "{stats:?}");
    });
}

#[test]
fn uncommitted_write_is_visible_only_to_get_latest() {
    simulate(2, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        put_entry(&env, &engine, b"k", b"old").await;
        let mut batch = WriteBatch::new();
        batch.put(b"k", b"new");
        let commit = engine.write(&batch, SyncMode::Durable).unwrap();
        let seq = commit.seq();
        assert!(engine.visible_seq() < seq && engine.last_seq() == seq);
        assert_eq!(engine.get(b"k").await.unwrap(), Some(b"old".to_vec()));
        assert_eq!(engine.get_latest(b"k").await.unwrap(), Some(b"new".to_vec()));
        assert_eq!(commit.await.unwrap(), seq);
        assert_eq!(engine.visible_seq(), seq);
        assert_eq!(engine.get(b"k").await.unwrap(), Some(b"new".to_vec()));
    });
}

#[test]
fn concurrent_writes_share_one_batch_and_one_sync() {
    simulate(3, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        put_entry(&env, &engine, b"warm", b"up").await;
        let before = engine.stats();
        let mut batch = WriteBatch::new();
        let mut commits = Vec::new();
        for n in 0..100 {
            batch.clear();
            batch.put(&make_key(n), b"v");
            commits.push(engine.write(&batch, SyncMode::Durable).unwrap());
        }
        for commit in commits {
            commit.await.unwrap();
        }
        let after = engine.stats();
        assert_eq!(after.wal_writes - before.wal_writes, 1);
        assert_eq!(after.wal_syncs - before.wal_syncs, 1);
        assert_eq!(after.writes - before.writes, 100);
    });
}

#[test]
fn durable_write_is_one_operation_unless_earlier_bytes_are_unsynced() {
    simulate(3, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let mut batch = WriteBatch::new();
        batch.put(b"k", b"v");
        for (what, sync_mode, synced_writes) in [
            ("behind the header of a new segment", SyncMode::Durable, 0),
            ("behind a durable write", SyncMode::Durable, 1),
            ("buffered", SyncMode::Buffered, 0),
            ("behind a buffered write", SyncMode::Durable, 0),
            ("behind that sync", SyncMode::Durable, 1),
        ] {
            let before = env.disk().stats().synced_writes;
            engine.write(&batch, sync_mode).unwrap().await.unwrap();
            assert_eq!(env.disk().stats().synced_writes - before, synced_writes, "{what}");
        }
    });
}

#[test]
fn buffered_write_is_synced_within_the_sync_interval() {
    let sim = Sim::new(4);
    let env = sim.node_env("a");
    let options = Options::tiny();
    sim.block_on(async {
        let engine = open_engine(&env, options.clone()).await;
        let mut batch = WriteBatch::new();
        batch.put(b"k", b"v");
        engine.write(&batch, SyncMode::Buffered).unwrap().await.unwrap();
        assert_eq!(engine.get(b"k").await.unwrap(), Some(b"v".to_vec()));
        assert_eq!(engine.stats().wal_syncs, 0);
        env.sleep(options.sync_interval * 3).await;
        assert_eq!(engine.stats().wal_syncs, 1);
    });
    let env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, options.clone()).await;
        assert_eq!(engine.get(b"k").await.unwrap(), Some(b"v".to_vec()));
    });
}

#[test]
fn scan_retains_its_snapshot_during_writes_and_compactions() {
    simulate(9, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        for n in 0..300 {
            put_entry(&env, &engine, &make_key(n), &make_value(n, 300)).await;
        }
        let mut scan = engine.scan(ScanRange::default()).await.unwrap();
        for n in 0..900 {
            put_entry(&env, &engine, &make_key(n % 450), &make_value(n + 10_000, 300)).await;
        }
        delete_key(&env, &engine, &make_key(5)).await;
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        for n in 0..300 {
            assert_eq!(scan.next().await.unwrap(), Some((make_key(n), make_value(n, 300))));
        }
        assert_eq!(scan.next().await.unwrap(), None);
        scan.seek(&make_key(5)).await.unwrap();
        assert_eq!(scan.next().await.unwrap(), Some((make_key(5), make_value(5, 300))));
    });
}

#[test]
fn oversized_batch_is_rejected_as_a_whole() {
    simulate(10, async |env| {
        let options = Options::tiny();
        let engine = open_engine(&env, options.clone()).await;
        let mut batch = WriteBatch::new();
        batch.put(b"fine", b"v");
        batch.put(b"k", &vec![0; options.max_value_bytes + 1]);
        let rejected = engine.write(&batch, SyncMode::Durable).map(drop);
        assert!(matches!(rejected, Err(Error::TooLarge { what: "value", .. })));
        assert_eq!(engine.get_latest(b"fine").await.unwrap(), None);
        assert_eq!(engine.last_seq(), engine.visible_seq());
        batch.clear();
        let empty = engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
        assert_eq!(empty, engine.visible_seq());
    });
}

#[test]
fn batch_larger_than_a_wal_segment_is_committed_and_replayed() {
    let sim = Sim::new(11);
    let env = sim.node_env("a");
    let options = Options { wal_segment_bytes: 16 << 10, ..Options::tiny() };
    sim.block_on(async {
        let engine = open_engine(&env, options.clone()).await;
        let mut batch = WriteBatch::new();
        for n in 0..4 {
            batch.put(&make_key(n), &make_value(n, 15_000));
        }
        engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
        put_entry(&env, &engine, b"after", b"it").await;
    });
    let env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, options.clone()).await;
        for n in 0..4 {
            assert_eq!(engine.get(&make_key(n)).await.unwrap(), Some(make_value(n, 15_000)));
        }
        assert_eq!(engine.get(b"after").await.unwrap(), Some(b"it".to_vec()));
    });
}

#[test]
fn write_is_accepted_while_a_large_batch_takes_a_spare_segment() {
    simulate(14, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        env.sleep(Duration::from_secs(1)).await;
        let mut batch = WriteBatch::new();
        (0..3).for_each(|n| batch.put(&make_key(n), &make_value(n, 16_000)));
        let large = engine.write(&batch, SyncMode::Durable).unwrap();
        env.sleep(Duration::from_micros(1)).await;
        batch.clear();
        batch.put(b"next", &make_value(3, 4_000));
        engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
        large.await.unwrap();
    });
}

/// As on a saturated core, each write takes the same time, whatever its size.
#[test]
fn new_segments_keep_pace_with_full_commit_groups() {
    simulate(14, async |env| {
        let options = Options { wal_segment_bytes: 16 << 20, ..Options::default() };
        let engine = open_engine(&env, options).await;
        env.sleep(Duration::from_secs(1)).await;
        let write = Duration::from_millis(50);
        env.disk().set_latency(Latency { write, slow: 0, ..Latency::default() });
        let mut batch = WriteBatch::new();
        batch.put(b"k", &vec![7; 4_000_000]);
        for _ in 0..40 {
            engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
        }
        assert!(engine.stats().wal_preallocated_bytes >= 160 << 20);
        env.sleep(Duration::from_secs(60)).await;
        (0..4).for_each(|n| batch.put(&make_key(n), &vec![7; 4_000_000]));
        let before = env.now();
        engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
        assert!(env.now().since(before) < 12 * write, "a batch with a segment of its own");
    });
}

#[test]
fn writes_under_backpressure_are_delayed_and_never_lost() {
    let options = Options { l0_slowdown: 5, l0_stop: 8, ..Options::tiny() };
    simulate(14, async |env| {
        let engine = open_engine(&env, options).await;
        let mut commits = Vec::new();
        for n in 0..6_000u64 {
            let mut batch = WriteBatch::new();
            batch.put(&make_key(n * 31 % 3000), &make_value(n, 400));
            loop {
                match engine.write(&batch, SyncMode::Durable) {
                    Ok(commit) => break commits.push(commit),
                    Err(Error::Busy { retry_after_ms }) => {
                        let pause = Duration::from_millis(retry_after_ms.into());
                        env.sleep(pause).await;
                    }
                    Err(other) => panic!("{other}"),
                }
            }
            if commits.len() >= 64 {
                for commit in commits.drain(..) {
                    commit.await.unwrap();
                }
            }
        }
        for commit in commits {
            commit.await.unwrap();
        }
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        assert_eq!(collect_entries(&engine, ScanRange::default()).await.len(), 3_000);
    });
}

#[test]
fn sequence_numbers_rise_across_crashes() {
    let sim = Sim::new(15);
    let mut env = sim.node_env("a");
    let mut last = 0;
    for round in 0..4u64 {
        let seq = sim.block_on(async {
            let engine = open_engine(&env, Options::tiny()).await;
            let mut batch = WriteBatch::new();
            batch.put(&make_key(round), b"v");
            engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap().0
        });
        assert!(seq > last);
        last = seq;
        env = if round % 2 == 0 { sim.crash(&env) } else { sim.kill(&env) };
    }
}
