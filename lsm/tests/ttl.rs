//! Entries with an expiry: visibility in memtables and SSTables, after compaction and after replay.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::engine_support;

use coronet_lsm::env::Env;
use coronet_lsm::{
    CachedRead, KeyspaceId, KeyspaceOptions, Millis, Options, ScanOptions, ScanRange, SyncMode,
    WriteBatch,
};
use coronet_sim::{Sim, SimEnv};
use engine_support::{
    TestEngine, collect_entries, compute_expiry, delete_key, make_key, make_value, open_engine,
    put_entry, read_clock, simulate, sleep_until, write_batch,
};
use std::time::Duration;

const A: KeyspaceId = KeyspaceId(7);

async fn put_expiring_entry(
    env: &SimEnv,
    engine: &TestEngine,
    key: &[u8],
    value: &[u8],
    until: Millis,
) {
    let mut batch = WriteBatch::new();
    batch.put_until(key, value, until);
    write_batch(env, engine, &batch).await;
}

/// Reads a key with every kind of read; all results must agree.
async fn read_key(engine: &TestEngine, key: &[u8]) -> Option<Vec<u8>> {
    let found = engine.get(key).await.unwrap();
    assert_eq!(engine.get_latest(key).await.unwrap(), found);
    assert_eq!(engine.multi_get(&[key.to_vec()]).await.unwrap(), std::slice::from_ref(&found));
    let cached = engine.get_cached(key, |value| value.map(<[u8]>::to_vec)).unwrap();
    assert!(matches!(cached, CachedRead::Done(value) if value == found), "the key was just read");
    let all = collect_entries(engine, ScanRange::default()).await;
    assert_eq!(all.into_iter().find(|(k, _)| k == key).map(|(_, value)| value), found);
    found
}

fn sum_table_bytes(engine: &TestEngine) -> u64 {
    engine.stats().level_bytes.iter().sum()
}

/// Two SSTables in level 0 trigger a compaction, and level 1 is the last level.
fn build_options() -> Options {
    let policy = Options::tiny_policy("leveled(fanout=4)").level0(2).sized(1 << 20, 32 << 10);
    Options { compaction: policy, ..Options::tiny() }
}

/// Where an entry is stored when it expires.
#[derive(Debug, Clone, Copy)]
enum Location {
    Memtable,
    Table,
    Compacted,
    /// In a memtable, replayed from the WAL.
    Replayed,
    /// In an SSTable, after a restart.
    Reopened,
}

#[test]
fn entry_is_visible_until_its_expiry_wherever_it_is_stored() {
    use Location::*;
    for (seed, location) in [Memtable, Table, Compacted, Replayed, Reopened].into_iter().enumerate()
    {
        let sim = Sim::new(seed as u64);
        let mut env = sim.node_env("a");
        let until = compute_expiry(&env, 2_000);
        let mut engine = sim.block_on(async {
            let engine = open_engine(&env, build_options()).await;
            put_entry(&env, &engine, b"k", b"older, without expiry").await;
            engine.flush().await.unwrap();
            put_expiring_entry(&env, &engine, b"k", b"v", until).await;
            put_expiring_entry(&env, &engine, b"empty", b"", until).await;
            if matches!(location, Table | Compacted | Reopened) {
                engine.flush().await.unwrap();
            }
            if matches!(location, Compacted) {
                engine.compact().await.unwrap();
                assert_eq!(engine.stats().level_tables[0], 0, "not compacted");
            }
            engine
        });
        if matches!(location, Replayed | Reopened) {
            drop(engine);
            env = sim.crash(&env);
            engine = sim.block_on(open_engine(&env, build_options()));
        }
        sim.block_on(async {
            assert_eq!(read_key(&engine, b"k").await, Some(b"v".to_vec()), "{location:?}");
            assert_eq!(read_key(&engine, b"empty").await, Some(Vec::new()), "{location:?}");
            sleep_until(&env, Millis(until.0 - 1)).await;
            assert_eq!(engine.get(b"k").await.unwrap(), Some(b"v".to_vec()), "{location:?}");
            sleep_until(&env, until).await;
            assert_eq!(
                read_key(&engine, b"k").await,
                None,
                "{location:?}: an older version is visible"
            );
            assert_eq!(read_key(&engine, b"empty").await, None, "{location:?}");
            put_entry(&env, &engine, b"k", b"again").await;
            assert_eq!(read_key(&engine, b"k").await, Some(b"again".to_vec()), "{location:?}");
        });
    }
}

#[test]
fn entry_expired_in_a_memtable_is_flushed_as_a_tombstone() {
    simulate(11, async |env| {
        let engine = open_engine(&env, build_options()).await;
        put_entry(&env, &engine, b"k", b"old").await;
        engine.flush().await.unwrap();
        let until = compute_expiry(&env, 50);
        put_expiring_entry(&env, &engine, b"k", &make_value(1, 5_000), until).await;
        sleep_until(&env, until).await;
        let before = engine.stats().flush_bytes;
        engine.flush().await.unwrap();
        assert!(engine.stats().flush_bytes - before < 5 * 4096, "the expired value was flushed");
        assert_eq!(read_key(&engine, b"k").await, None);
        engine.compact().await.unwrap();
        assert_eq!(read_key(&engine, b"k").await, None);
        assert_eq!(sum_table_bytes(&engine), 0, "the value or its tombstone is left");
    });
}

#[test]
fn compaction_frees_the_space_of_expired_entries() {
    simulate(12, async |env| {
        let engine = open_engine(&env, build_options()).await;
        let until = compute_expiry(&env, 5_000);
        for n in 0..300 {
            put_expiring_entry(&env, &engine, &make_key(n), &make_value(n, 600), until).await;
            if n % 100 == 99 {
                engine.flush().await.unwrap();
            }
        }
        put_entry(&env, &engine, &make_key(150), b"stays").await;
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        let full = sum_table_bytes(&engine);
        assert!(full > 150_000, "{full} bytes before the expiry");
        sleep_until(&env, until).await;
        assert_eq!(collect_entries(&engine, ScanRange::default()).await.len(), 1);
        // Overwrite the first and the last key, so that compactions cover the whole key range.
        for round in 0..12 {
            for n in [0, 299] {
                put_entry(&env, &engine, &make_key(n), &make_value(round, 300)).await;
            }
            engine.flush().await.unwrap();
            engine.compact().await.unwrap();
        }
        let left = sum_table_bytes(&engine);
        assert!(left < full / 4, "{left} of {full} bytes are left");
        assert_eq!(collect_entries(&engine, ScanRange::default()).await.len(), 3);
    });
}

#[test]
fn open_scan_returns_entries_that_expire_later() {
    simulate(13, async |env| {
        let engine = open_engine(&env, build_options()).await;
        let until = compute_expiry(&env, 1_000);
        for n in 0..100 {
            put_expiring_entry(&env, &engine, &make_key(n), &make_value(n, 200), until).await;
        }
        let mut scan = engine.scan(ScanRange::default()).await.unwrap();
        sleep_until(&env, until).await;
        assert_eq!(collect_entries(&engine, ScanRange::default()).await.len(), 0);
        // The flush drops the values, but the scan holds the memtable.
        engine.flush().await.unwrap();
        let mut seen = 0;
        while scan.next().await.unwrap().is_some() {
            seen += 1;
        }
        assert_eq!(seen, 100);
    });
}

#[test]
fn entry_stays_expired_when_the_clock_goes_back() {
    simulate(14, async |env| {
        let engine = open_engine(&env, build_options()).await;
        let until = compute_expiry(&env, 100);
        put_expiring_entry(&env, &engine, b"k", b"v", until).await;
        sleep_until(&env, until).await;
        assert_eq!(engine.get(b"k").await.unwrap(), None);
        env.set_wall_offset(-3_600_000_000);
        assert_eq!(read_key(&engine, b"k").await, None);
        engine.set_wall_micros(env.now(), engine.wall_micros() - 900_000);
        assert_eq!(read_key(&engine, b"k").await, None);
        engine.flush().await.unwrap();
        assert_eq!(read_key(&engine, b"k").await, None);
    });
}

#[test]
fn kept_entry_survives_flush_and_compaction_under_a_clock_that_is_ahead() {
    for (keep_seconds, expected) in [(600, Some(b"v".to_vec())), (0, None)] {
        simulate(14, async |env| {
            let engine = open_engine(&env, build_options()).await;
            engine.keep_expired_for(Duration::from_secs(keep_seconds));
            engine.set_wall_micros(env.now(), env.wall_micros() + 3_600_000_000);
            for _ in 0..2 {
                put_expiring_entry(&env, &engine, b"k", b"v", compute_expiry(&env, 60_000)).await;
                engine.flush().await.unwrap();
            }
            engine.compact().await.unwrap();
            assert_eq!(read_key(&engine, b"k").await, None);
            engine.set_wall_micros(env.now(), env.wall_micros());
            assert_eq!(read_key(&engine, b"k").await, expected);
        });
    }
}

#[test]
fn expired_entry_is_not_absent_since_an_earlier_time_also_after_a_compaction() {
    simulate(16, async |env| {
        let engine = open_engine(&env, build_options()).await;
        engine.set_purge_delay(Millis(5000));
        let tree = engine.create_keyspace(A, KeyspaceOptions::default()).await.unwrap();
        let (before, expiry) = (compute_expiry(&env, 0), compute_expiry(&env, 1000));
        tree.put_until(b"k", b"v", expiry).unwrap().await.unwrap();
        env.sleep(Duration::from_secs(2)).await;
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        assert_eq!(tree.get(b"k").await.unwrap(), None);
        assert!(!tree.is_absent_since(b"k", before));
        assert!(tree.is_absent_since(b"k", compute_expiry(&env, 0)));
        assert!(tree.is_absent_since(b"other", before));
        env.sleep(Duration::from_secs(5)).await;
        assert!(!tree.is_absent_since(b"other", before));
    });
}

#[test]
fn default_ttl_applies_at_the_time_of_the_write() {
    let ttl = |millis| KeyspaceOptions {
        default_ttl: Some(Duration::from_millis(millis)),
        ..KeyspaceOptions::default()
    };
    simulate(15, async |env| {
        let engine = open_engine(&env, build_options()).await;
        let a = engine.create_keyspace(A, ttl(500)).await.unwrap();
        let written = read_clock(&env);
        a.put(b"short", b"v").unwrap().await.unwrap();
        a.put_until(b"own", b"v", Millis(written.0 + 5_000)).unwrap().await.unwrap();
        engine.alter_keyspace(A, ttl(2_000)).await.unwrap();
        let altered = read_clock(&env);
        a.put(b"long", b"v").unwrap().await.unwrap();
        put_entry(&env, &engine, b"default keyspace", b"v").await;
        a.flush().await.unwrap();
        engine.alter_keyspace(A, KeyspaceOptions::default()).await.unwrap();
        a.put(b"no expiry", b"v").unwrap().await.unwrap();
        let read_visibility = async || {
            let keys =
                [b"short".to_vec(), b"long".to_vec(), b"own".to_vec(), b"no expiry".to_vec()];
            let values = a.multi_get(&keys).await.unwrap();
            values.iter().map(|value| value.is_some()).collect::<Vec<_>>()
        };
        sleep_until(&env, Millis(written.0 + 499)).await;
        assert_eq!(read_visibility().await, [true; 4]);
        sleep_until(&env, Millis(altered.0 + 600)).await;
        assert_eq!(read_visibility().await, [false, true, true, true]);
        sleep_until(&env, Millis(altered.0 + 2_100)).await;
        assert_eq!(read_visibility().await, [false, false, true, true]);
        sleep_until(&env, Millis(written.0 + 5_000)).await;
        assert_eq!(read_visibility().await, [false, false, false, true]);
        assert_eq!(read_key(&engine, b"default keyspace").await, Some(b"v".to_vec()));
    });
}

#[test]
fn replay_restores_the_expiry_of_every_entry() {
    let sim = Sim::new(16);
    let env = sim.node_env("a");
    let until = compute_expiry(&env, 10_000);
    sim.block_on(async {
        let engine = open_engine(&env, build_options()).await;
        engine.create_keyspace(A, KeyspaceOptions::default()).await.unwrap();
        let mut batch = WriteBatch::new();
        batch.put(b"plain", b"1");
        batch.put_until(b"timed", b"2", until);
        batch.in_keyspace(A).put_until(b"timed", b"3", Millis(until.0 + 1_000));
        batch.put_until(b"dead on arrival", b"4", Millis(1));
        engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
        delete_key(&env, &engine, b"nothing").await;
    });
    let env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, build_options()).await;
        let a = engine.keyspace(A).unwrap();
        assert_eq!(read_key(&engine, b"plain").await, Some(b"1".to_vec()));
        assert_eq!(read_key(&engine, b"timed").await, Some(b"2".to_vec()));
        assert_eq!(a.get(b"timed").await.unwrap(), Some(b"3".to_vec()));
        assert_eq!(a.get(b"dead on arrival").await.unwrap(), None);
        sleep_until(&env, until).await;
        assert_eq!(read_key(&engine, b"timed").await, None);
        assert_eq!(a.get(b"timed").await.unwrap(), Some(b"3".to_vec()));
        sleep_until(&env, Millis(until.0 + 1_000)).await;
        assert_eq!(a.get(b"timed").await.unwrap(), None);
    });
}

#[test]
fn scan_does_not_read_the_expired_keys_beyond_its_range() {
    let sim = Sim::new(1);
    let env = sim.node_env("node");
    sim.block_on(async {
        let engine = open_engine(&env, Options::default()).await;
        let until = compute_expiry(&env, 10_000);
        for n in 0..1000 {
            put_expiring_entry(&env, &engine, &make_key(n), &make_value(n, 1000), until).await;
        }
        // With ten times as much live data, the expired entries trigger no compaction.
        for n in 1000..11_000 {
            put_entry(&env, &engine, &make_key(n), &make_value(n, 1000)).await;
        }
        engine.flush().await.unwrap();
        sleep_until(&env, until).await;
        let range = ScanRange { start: make_key(0), end: Some(make_key(2)) };
        assert!(collect_entries(&engine, range.clone()).await.is_empty());
        let stats = engine.stats();
        assert!(stats.block_read_bytes + stats.scan_read_bytes < 300_000, "{stats:?}");
        let expired = ScanOptions { range, include_expired: true, ..ScanOptions::default() };
        assert_eq!(collect_entries(&engine, expired).await.len(), 2);
    });
}
