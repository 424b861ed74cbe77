//! Entries with an expiry: visibility in memtables and SSTables, after compaction and after replay.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::engine_support;

use coronet_lsm::{
    CachedRead, KeyspaceId, KeyspaceOptions, Millis, Options, ScanOptions, ScanRange, SyncMode,
    WriteBatch,
};
use coronet_sim::{Sim, SimEnv};
use engine_support::{
    TestEngine, collect, delete, key, millis_from_now, open, put, sleep_until, value, write,
};
use std::time::Duration;

const A: KeyspaceId = KeyspaceId(7);

async fn put_until(env: &SimEnv, engine: &TestEngine, key: &[u8], value: &[u8], until: Millis) {
    let mut batch = WriteBatch::new();
    batch.put_until(key, value, until);
    write(env, engine, &batch).await;
}

/// Reads a key with every kind of read; all results must agree.
async fn read_key(engine: &TestEngine, key: &[u8]) -> Option<Vec<u8>> {
    let found = engine.get(key).await.unwrap();
    assert_eq!(engine.get_latest(key).await.unwrap(), found);
    assert_eq!(engine.multi_get(&[key.to_vec()]).await.unwrap(), std::slice::from_ref(&found));
    let cached = engine.get_cached(key, |value| value.map(<[u8]>::to_vec)).unwrap();
    assert!(matches!(cached, CachedRead::Done(value) if value == found), "the key was just read");
    let all = collect(engine, ScanRange::default()).await;
    let mut backward = collect(engine, ScanOptions::backward(ScanRange::default())).await;
    backward.reverse();
    assert_eq!(backward, all);
    assert_eq!(all.into_iter().find(|(k, _)| k == key).map(|(_, value)| value), found);
    found
}

fn table_bytes(engine: &TestEngine) -> u64 {
    engine.stats().level_bytes.iter().sum()
}

/// Two SSTables in level 0 trigger a compaction, and level 1 is the last level.
fn options() -> Options {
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
        let until = millis_from_now(&env, 2_000);
        let mut engine = sim.block_on(async {
            let engine = open(&env, options()).await;
            put(&env, &engine, b"k", b"older, without expiry").await;
            engine.flush().await.unwrap();
            put_until(&env, &engine, b"k", b"v", until).await;
            put_until(&env, &engine, b"empty", b"", until).await;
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
            engine = sim.block_on(open(&env, options()));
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
            put(&env, &engine, b"k", b"again").await;
            assert_eq!(read_key(&engine, b"k").await, Some(b"again".to_vec()), "{location:?}");
        });
    }
}

#[test]
fn entry_expired_in_a_memtable_is_flushed_as_a_delete() {
    let sim = Sim::new(11);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open(&env, options()).await;
        put(&env, &engine, b"k", b"old").await;
        engine.flush().await.unwrap();
        let until = millis_from_now(&env, 50);
        put_until(&env, &engine, b"k", &value(1, 5_000), until).await;
        sleep_until(&env, until).await;
        let before = engine.stats().flush_bytes;
        engine.flush().await.unwrap();
        assert!(engine.stats().flush_bytes - before < 5 * 4096, "the expired value was flushed");
        assert_eq!(read_key(&engine, b"k").await, None);
        engine.compact().await.unwrap();
        assert_eq!(read_key(&engine, b"k").await, None);
        assert_eq!(table_bytes(&engine), 0, "the value or its delete is left");
    });
}

#[test]
fn compaction_frees_the_space_of_expired_entries() {
    let sim = Sim::new(12);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open(&env, options()).await;
        let until = millis_from_now(&env, 5_000);
        for n in 0..300 {
            put_until(&env, &engine, &key(n), &value(n, 600), until).await;
            if n % 100 == 99 {
                engine.flush().await.unwrap();
            }
        }
        put(&env, &engine, &key(150), b"stays").await;
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        let full = table_bytes(&engine);
        assert!(full > 150_000, "{full} bytes before the expiry");
        sleep_until(&env, until).await;
        assert_eq!(collect(&engine, ScanRange::default()).await.len(), 1);
        // Overwrite the first and the last key, so that compactions cover the whole key range.
        for round in 0..12 {
            for n in [0, 299] {
                put(&env, &engine, &key(n), &value(round, 300)).await;
            }
            engine.flush().await.unwrap();
            engine.compact().await.unwrap();
        }
        let left = table_bytes(&engine);
        assert!(left < full / 4, "{left} of {full} bytes are left");
        assert_eq!(collect(&engine, ScanRange::default()).await.len(), 3);
    });
}

#[test]
fn open_scan_keeps_entries_that_expire_later() {
    let sim = Sim::new(13);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open(&env, options()).await;
        let until = millis_from_now(&env, 1_000);
        for n in 0..100 {
            put_until(&env, &engine, &key(n), &value(n, 200), until).await;
        }
        let mut scan = engine.scan(ScanRange::default()).await.unwrap();
        sleep_until(&env, until).await;
        assert_eq!(collect(&engine, ScanRange::default()).await.len(), 0);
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
    let sim = Sim::new(14);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open(&env, options()).await;
        let until = millis_from_now(&env, 100);
        put_until(&env, &engine, b"k", b"v", until).await;
        sleep_until(&env, until).await;
        assert_eq!(engine.get(b"k").await.unwrap(), None);
        env.set_wall_offset(-3_600_000_000);
        assert_eq!(read_key(&engine, b"k").await, None);
        engine.flush().await.unwrap();
        assert_eq!(read_key(&engine, b"k").await, None);
    });
}

#[test]
fn default_ttl_applies_at_the_time_of_the_write() {
    let sim = Sim::new(15);
    let env = sim.node_env("a");
    let ttl = |millis| KeyspaceOptions {
        default_ttl: Some(Duration::from_millis(millis)),
        ..KeyspaceOptions::default()
    };
    sim.block_on(async {
        let engine = open(&env, options()).await;
        let a = engine.create_keyspace(A, ttl(500)).await.unwrap();
        let written = millis_from_now(&env, 0);
        a.put(b"short", b"v").unwrap().await.unwrap();
        a.put_until(b"own", b"v", Millis(written.0 + 5_000)).unwrap().await.unwrap();
        engine.alter_keyspace(A, ttl(2_000)).await.unwrap();
        let altered = millis_from_now(&env, 0);
        a.put(b"long", b"v").unwrap().await.unwrap();
        put(&env, &engine, b"default keyspace", b"v").await;
        a.flush().await.unwrap();
        engine.alter_keyspace(A, KeyspaceOptions::default()).await.unwrap();
        a.put(b"no expiry", b"v").unwrap().await.unwrap();
        let visible = async || {
            let keys =
                [b"short".to_vec(), b"long".to_vec(), b"own".to_vec(), b"no expiry".to_vec()];
            let values = a.multi_get(&keys).await.unwrap();
            values.iter().map(|value| value.is_some()).collect::<Vec<_>>()
        };
        sleep_until(&env, Millis(written.0 + 499)).await;
        assert_eq!(visible().await, [true; 4]);
        sleep_until(&env, Millis(altered.0 + 600)).await;
        assert_eq!(visible().await, [false, true, true, true]);
        sleep_until(&env, Millis(altered.0 + 2_100)).await;
        assert_eq!(visible().await, [false, false, true, true]);
        sleep_until(&env, Millis(written.0 + 5_000)).await;
        assert_eq!(visible().await, [false, false, false, true]);
        assert_eq!(read_key(&engine, b"default keyspace").await, Some(b"v".to_vec()));
    });
}

#[test]
fn replay_restores_the_expiry_of_every_entry() {
    let sim = Sim::new(16);
    let env = sim.node_env("a");
    let until = millis_from_now(&env, 10_000);
    sim.block_on(async {
        let engine = open(&env, options()).await;
        engine.create_keyspace(A, KeyspaceOptions::default()).await.unwrap();
        let mut batch = WriteBatch::new();
        batch.put(b"plain", b"1");
        batch.put_until(b"timed", b"2", until);
        batch.in_keyspace(A).put_until(b"timed", b"3", Millis(until.0 + 1_000));
        batch.put_until(b"dead on arrival", b"4", Millis(1));
        engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
        delete(&env, &engine, b"nothing").await;
    });
    let env = sim.crash(&env);
    sim.block_on(async {
        let engine = open(&env, options()).await;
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
fn scan_does_not_read_the_expired_keys_behind_its_range() {
    let sim = Sim::new(1);
    let env = sim.node_env("node");
    sim.block_on(async {
        let engine = open(&env, Options::default()).await;
        let until = millis_from_now(&env, 10_000);
        for n in 0..1000 {
            put_until(&env, &engine, &key(n), &value(n, 1000), until).await;
        }
        // With this much live data, the expired entries trigger no compaction.
        for n in 1000..11_000 {
            put(&env, &engine, &key(n), &value(n, 1000)).await;
        }
        engine.flush().await.unwrap();
        sleep_until(&env, until).await;
        let range = ScanRange { start: key(0), end: Some(key(2)) };
        assert!(collect(&engine, range.clone()).await.is_empty());
        let stats = engine.stats();
        assert!(stats.block_read_bytes + stats.scan_read_bytes < 300_000, "{stats:?}");
        let expired = ScanOptions { range, include_expired: true, ..ScanOptions::default() };
        assert_eq!(collect(&engine, expired).await.len(), 2);
    });
}
