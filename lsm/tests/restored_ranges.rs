//! What a caller needs to restore damaged keys from another replica: the ranges, what is left of
//! them, and their release from quarantine, as a whole or in parts.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use crate::engine_support;

use coronet_lsm::env::Env;
use coronet_lsm::{
    CompactionPolicy, Engine, Error, Keyspace, KeyspaceId, Options, ScanOptions, ScanRange,
};
use coronet_sim::{Faults, Sim, SimEnv};
use engine_support::{
    DIR, TestEngine, list_files, make_key, make_value, open_engine, put_entry, read_block_offsets,
    simulate,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

const KEYS: u64 = 300;

/// Compacts as soon as level 0 has `runs` sorted runs.
fn build_policy(runs: u32) -> CompactionPolicy {
    CompactionPolicy::leveled().sized(256 << 10, 256 << 10).level0(runs)
}

fn build_options() -> Options {
    Options {
        memtable_bytes: 1 << 20,
        max_wal_bytes: 64 << 20,
        compaction: build_policy(9),
        scrub_bytes_per_second: 0,
        full_probe_interval: Duration::from_millis(20),
        ..Options::tiny()
    }
}

fn make_old_value(n: u64) -> Vec<u8> {
    make_value(n, 200)
}

fn make_new_value(n: u64) -> Vec<u8> {
    make_value(n + KEYS, 200)
}

/// Writes an old version of every key to one SSTable, and a new one to another. Returns the path of
/// the latter.
async fn build_engine(env: &SimEnv) -> PathBuf {
    let engine = open_engine(env, build_options()).await;
    for version in [make_old_value, make_new_value] {
        for n in 0..KEYS {
            put_entry(env, &engine, &make_key(n), &version(n)).await;
        }
        engine.flush().await.unwrap();
    }
    env.sleep(Duration::from_secs(1)).await;
    engine.close().await.unwrap();
    list_files(env, "sst").into_iter().max().unwrap()
}

fn get_default_keyspace(engine: &TestEngine) -> Keyspace<SimEnv> {
    engine.keyspace(KeyspaceId::DEFAULT).unwrap()
}

/// Reads every key; returns those that fail. `expected` is the value of the others.
async fn find_quarantined_keys(engine: &TestEngine, expected: impl Fn(u64) -> Vec<u8>) -> Vec<u64> {
    let mut failed = Vec::new();
    for n in 0..KEYS {
        match engine.get(&make_key(n)).await {
            Ok(found) => assert_eq!(found, Some(expected(n)), "key {n}"),
            Err(_) => failed.push(n),
        }
    }
    failed
}

fn has_key(range: &ScanRange, n: u64) -> bool {
    range.start <= make_key(n) && range.end.as_ref().is_none_or(|end| make_key(n) < *end)
}

/// Damages a block with new versions. Returns the engine, and the range in quarantine with its
/// keys.
async fn open_damaged_engine(env: &SimEnv) -> (TestEngine, ScanRange, Vec<u64>) {
    let table = build_engine(env).await;
    let block = read_block_offsets(env, &table)[2];
    env.disk().flip(&table, block + 700, 4).unwrap();
    let engine = open_engine(env, build_options()).await;
    let keyspace = get_default_keyspace(&engine);
    let generation = keyspace.quarantine_generation();
    assert_eq!(keyspace.quarantined_ranges(9), []);
    let quarantined = find_quarantined_keys(&engine, make_new_value).await;
    env.sleep(Duration::from_secs(1)).await;
    assert_ne!(keyspace.quarantine_generation(), generation);
    let ranges = keyspace.quarantined_ranges(9);
    assert_eq!(ranges.len(), 1, "{ranges:?}");
    let range = ranges[0].clone();
    assert_eq!((0..KEYS).filter(|n| has_key(&range, *n)).collect::<Vec<_>>(), quarantined);
    assert!(quarantined.len() > 5);
    (engine, range, quarantined)
}

#[test]
fn damaged_range_is_written_again_and_released() {
    let sim = Sim::new(1);
    let mut env = sim.node_env("a");
    let unrestored = sim.block_on(async {
        let (engine, range, quarantined) = open_damaged_engine(&env).await;
        let keyspace = get_default_keyspace(&engine);
        let left = ScanOptions {
            range: range.clone(),
            include_quarantined: true,
            ..ScanOptions::default()
        };
        let mut scan = engine.scan(left).await.unwrap();
        for n in &quarantined {
            assert_eq!(scan.next().await.unwrap(), Some((make_key(*n), make_old_value(*n))));
        }
        assert_eq!(scan.next().await.unwrap(), None);
        let (unrestored, restored) = quarantined.split_last().unwrap();
        for n in restored {
            put_entry(&env, &engine, &make_key(*n), &make_new_value(*n)).await;
        }
        assert_eq!(find_quarantined_keys(&engine, make_new_value).await, [*unrestored]);
        engine.flush().await.unwrap();
        let generation = keyspace.quarantine_generation();
        keyspace.accept_loss(range).await.unwrap();
        assert_ne!(keyspace.quarantine_generation(), generation);
        assert_eq!(keyspace.quarantined_ranges(9), []);
        *unrestored
    });
    // Reads return what is left of a key that was not written again.
    let expected = |n| if n == unrestored { make_old_value(n) } else { make_new_value(n) };
    for _ in 0..2 {
        env = sim.crash(&env);
        sim.block_on(async {
            let engine = open_engine(&env, build_options()).await;
            assert_eq!(find_quarantined_keys(&engine, expected).await, []);
            engine.set_policy(build_policy(1)).await.unwrap();
            engine.compact().await.unwrap();
            assert_eq!(find_quarantined_keys(&engine, expected).await, []);
        });
    }
}

#[test]
fn damage_that_is_found_during_a_release_stays_in_quarantine() {
    simulate(4, async |env| {
        let table = build_engine(&env).await;
        env.disk().flip(&table, read_block_offsets(&env, &table)[2] + 700, 4).unwrap();
        let engine = open_engine(&env, build_options()).await;
        let keyspace = get_default_keyspace(&engine);
        let generation = keyspace.quarantine_generation();
        let quarantined = find_quarantined_keys(&engine, make_new_value).await;
        // The incident is reported just before the quarantine goes to the manifest.
        while engine.take_incidents().is_empty() {
            env.sleep(Duration::from_micros(1)).await;
        }
        let release = |generation| keyspace.accept_known_loss(ScanRange::default(), generation);
        assert!(!release(generation).await.unwrap());
        assert_eq!(find_quarantined_keys(&engine, make_new_value).await, quarantined);
        assert!(release(keyspace.quarantine_generation()).await.unwrap());
        assert_eq!(keyspace.quarantined_ranges(9), []);
    });
}

#[test]
fn range_is_released_in_parts() {
    let sim = Sim::new(2);
    let mut env = sim.node_env("a");
    let (range, quarantined) = sim.block_on(async {
        let (engine, range, quarantined) = open_damaged_engine(&env).await;
        let keyspace = get_default_keyspace(&engine);
        // Releasing the middle splits the range in two.
        let part =
            ScanRange { start: make_key(quarantined[2]), end: Some(make_key(quarantined[4])) };
        keyspace.accept_loss(part).await.unwrap();
        assert_eq!(keyspace.quarantined_ranges(9).len(), 2);
        assert_eq!(keyspace.quarantined_ranges(1).len(), 1);
        (range, quarantined)
    });
    let expected =
        |n| if quarantined[2..4].contains(&n) { make_old_value(n) } else { make_new_value(n) };
    let still_quarantined = [&quarantined[..2], &quarantined[4..]].concat();
    for _ in 0..2 {
        env = sim.crash(&env);
        sim.block_on(async {
            let engine = open_engine(&env, build_options()).await;
            assert_eq!(find_quarantined_keys(&engine, expected).await, still_quarantined);
            engine.set_policy(build_policy(1)).await.unwrap();
            engine.compact().await.unwrap();
            assert_eq!(find_quarantined_keys(&engine, expected).await, still_quarantined);
        });
    }
    sim.block_on(async {
        let engine = open_engine(&env, build_options()).await;
        get_default_keyspace(&engine).accept_loss(range).await.unwrap();
        let expected =
            |n| if quarantined.contains(&n) { make_old_value(n) } else { make_new_value(n) };
        assert_eq!(find_quarantined_keys(&engine, expected).await, []);
        engine.close().await.unwrap();
    });
}

#[test]
fn engine_opens_without_a_missing_table_and_quarantines_its_keys() {
    let sim = Sim::new(3);
    let mut env = sim.node_env("a");
    let table = sim.block_on(build_engine(&env));
    sim.block_on(async {
        env.remove(&table).await.unwrap();
        env.sync_dir(table.parent().unwrap()).await.unwrap();
        let engine = open_engine(&env, build_options()).await;
        let incidents = engine.take_incidents();
        assert!(incidents.len() == 1 && incidents[0].contains("missing"), "{incidents:?}");
        let keyspace = get_default_keyspace(&engine);
        let ranges = keyspace.quarantined_ranges(9);
        assert!(ranges.len() == 1 && (0..KEYS).all(|n| has_key(&ranges[0], n)), "{ranges:?}");
        put_entry(&env, &engine, &make_key(7), &make_new_value(7)).await;
        assert_eq!(find_quarantined_keys(&engine, make_new_value).await.len() as u64, KEYS - 1);
        put_entry(&env, &engine, b"zzz", b"outside").await;
        assert_eq!(engine.get(b"zzz").await.unwrap(), Some(b"outside".to_vec()));
        let part = ScanRange { start: Vec::new(), end: Some(make_key(100)) };
        keyspace.accept_loss(part).await.unwrap();
    });
    env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, build_options()).await;
        assert!(engine.take_incidents().is_empty(), "reported once");
        let expected = |n| if n == 7 { make_new_value(n) } else { make_old_value(n) };
        assert_eq!(find_quarantined_keys(&engine, expected).await, (100..KEYS).collect::<Vec<_>>());
        get_default_keyspace(&engine).accept_loss(ScanRange::default()).await.unwrap();
        assert_eq!(find_quarantined_keys(&engine, expected).await, []);
        engine.close().await.unwrap();
    });
}

#[test]
fn bad_sector_in_a_footer_costs_only_the_keys_of_the_table() {
    simulate(4, async |env| {
        let table = build_engine(&env).await;
        let len = env.disk().read_raw(&table).unwrap().len() as u64;
        env.disk().break_sector(&table, len - 512).unwrap();
        let engine = open_engine(&env, build_options()).await;
        assert_eq!(get_default_keyspace(&engine).quarantined_ranges(9).len(), 1);
        assert_eq!(find_quarantined_keys(&engine, make_new_value).await.len() as u64, KEYS);
        engine.close().await.unwrap();
    });
}

/// The disk may be only temporarily unavailable, so the engine must not quarantine the file.
#[test]
fn engine_does_not_open_while_a_whole_file_is_unreadable() {
    simulate(5, async |env| {
        let table = build_engine(&env).await;
        let path_contains = Some(table.display().to_string());
        env.disk().set_faults(Faults { read_error: 1_000_000, path_contains, ..Faults::none() });
        let opened = Engine::open(env.clone(), Path::new(DIR), build_options()).await;
        assert!(matches!(opened, Err(Error::Io { op: "read", .. })));
        env.disk().set_faults(Faults::none());
        let engine = open_engine(&env, build_options()).await;
        assert_eq!(find_quarantined_keys(&engine, make_new_value).await, []);
        engine.close().await.unwrap();
    });
}
