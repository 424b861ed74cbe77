//! Large values in blob files: reads, compaction, checkpoints and changes of cores.

mod change_of_cores;
mod damage;
mod heads;
mod joined;
#[cfg(debug_assertions)]
mod patched;
mod space;

use crate::engine_support::{
    DIR, TestEngine, collect_entries, link_into, list_files, make_key, make_value, open_engine,
    put_entry,
};
use coronet_lsm::env::Env;
use coronet_lsm::inspect::check_blob_file;
use coronet_lsm::{CachedRead, Codec, Engine, Error, KeyspaceId, Options, ScanRange};
use coronet_sim::{Latency, Sim, SimEnv};
use futures_util::FutureExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const KEYS: u64 = 400;
const VALUE_BYTES: usize = 12_000;
const LIVE_BYTES: u64 = KEYS * VALUE_BYTES as u64;

fn build_options() -> Options {
    Options {
        blob_threshold: 1000,
        memtable_bytes: 128 << 10,
        compaction: "leveled(fanout=4,level0=2,level1=512KiB,table=256KiB)".parse().unwrap(),
        ..Options::tiny()
    }
}

fn run_simulation(test: impl AsyncFnOnce(&SimEnv)) {
    let sim = Sim::new(1);
    sim.block_on(test(&sim.node_env("a")));
}

/// Writes every key once, in scattered order.
async fn fill_engine(env: &SimEnv, engine: &TestEngine) {
    for n in (0..KEYS).map(|n| n * 157 % KEYS) {
        put_entry(env, engine, &make_key(n), &make_value(n, VALUE_BYTES)).await;
    }
    flush_and_compact(env, engine).await;
}

/// Flushes, compacts, and waits for the deletion of obsolete files.
async fn flush_and_compact(env: &SimEnv, engine: &TestEngine) {
    engine.flush().await.unwrap();
    engine.compact().await.unwrap();
    env.sleep(Duration::from_secs(1)).await;
}

async fn check_keys(engine: &TestEngine, keys: impl Iterator<Item = u64>) {
    let found = collect_entries(engine, ScanRange::default()).await;
    assert!(found.into_iter().eq(keys.map(|n| (make_key(n), make_value(n, VALUE_BYTES)))));
}

#[test]
fn values_of_any_size_are_stored_in_pieces_and_read_back() {
    const PIECE_BYTES: usize = 68 << 10;
    for codec in [Codec::None, Codec::Lz4, Codec::Zstd] {
        run_simulation(async |env| {
            let compression = [codec; 7];
            let options = Options { compression, max_value_bytes: 2 << 20, ..build_options() };
            let engine = open_engine(env, options.clone()).await;
            let sizes = [
                0,
                999,
                1000,
                PIECE_BYTES - 1,
                PIECE_BYTES,
                PIECE_BYTES + 1,
                2 * PIECE_BYTES,
                1 << 20,
            ];
            let entry = |(n, len)| {
                (make_key(n), make_value(n, 777).into_iter().cycle().take(len).collect())
            };
            let all: Vec<(Vec<u8>, Vec<u8>)> = (0..).zip(sizes).map(entry).collect();
            for (key, value) in &all {
                put_entry(env, &engine, key, value).await;
            }
            flush_and_compact(env, &engine).await;
            engine.close().await.unwrap();
            let mut stored = 0;
            for path in list_files(env, "blob") {
                let report = check_blob_file(&env.disk().read_raw(&path).unwrap(), |_, piece| {
                    assert!(piece.value.len() <= PIECE_BYTES);
                    stored += piece.value.len();
                });
                assert_eq!(report.findings, []);
            }
            assert_eq!(stored, sizes[2..].iter().sum());

            let engine = open_engine(env, options).await;
            for (key, value) in &all {
                assert!(engine.get(key).await.unwrap().as_ref() == Some(value));
            }
            engine.get(&make_key(2)).await.unwrap();
            let cached = engine.get_cached(&make_key(2), |value| value == Some(&all[2].1)).unwrap();
            assert!(matches!(cached, CachedRead::Done(true)));
            assert!(collect_entries(&engine, ScanRange::default()).await == all);
        });
    }
}

#[test]
fn compactions_do_not_rewrite_blobs() {
    for (blob_threshold, expected) in [(1000, 1.0..1.5), (0, 3.0..10.0)] {
        run_simulation(async |env| {
            let engine = open_engine(env, Options { blob_threshold, ..build_options() }).await;
            fill_engine(env, &engine).await;
            check_keys(&engine, 0..KEYS).await;
            let stats = engine.stats();
            let written = stats.flush_bytes + stats.compaction_write_bytes;
            let amplification = written as f64 / stats.user_bytes as f64;
            assert!(expected.contains(&amplification), "{blob_threshold}: {amplification}");
            assert_eq!(stats.blob_relocated_bytes, 0);
            assert!(stats.table_bytes > LIVE_BYTES);
        });
    }
}

#[test]
fn checkpoint_and_scan_retain_blobs_that_the_engine_deletes() {
    run_simulation(async |env| {
        let engine = open_engine(env, space::build_one_level_options()).await;
        fill_engine(env, &engine).await;
        let dir = Path::new("/data/checkpoint");
        assert!(engine.checkpoint(dir).await.unwrap().linked_bytes > LIVE_BYTES);
        let mut scan = engine.scan(ScanRange::default()).await.unwrap();
        for n in 0..KEYS {
            put_entry(env, &engine, &make_key(n), b"small").await;
        }
        flush_and_compact(env, &engine).await;
        for n in 0..KEYS {
            assert!(scan.next().await.unwrap() == Some((make_key(n), make_value(n, VALUE_BYTES))));
        }
        drop(scan);
        engine.close().await.unwrap();
        assert!(list_files(env, "blob").iter().all(|path| path.starts_with(dir)));
        check_keys(&Engine::open(env.clone(), dir, build_options()).await.unwrap(), 0..KEYS).await;
    });
}

#[test]
fn huge_blobs_are_read_in_steps_and_few_at_a_time() {
    run_simulation(async |env| {
        let options =
            Options { max_value_bytes: 2 << 20, cache_bytes: 16 << 20, ..build_options() };
        let engine = open_engine(env, options.clone()).await;
        put_entry(env, &engine, b"large", &make_value(1, 1 << 20)).await;
        put_entry(env, &engine, b"huge", &make_value(2, 2 << 20)).await;
        flush_and_compact(env, &engine).await;
        let large = engine.get_cached(b"large", |found| found == Some(&make_value(1, 1 << 20)));
        assert!(matches!(large, Ok(CachedRead::Done(true))));
        assert!(matches!(engine.get_cached(b"huge", |_| ()), Ok(CachedRead::NeedsIo(_))));
        engine.close().await.unwrap();

        let engine = open_engine(env, options).await;
        let found = engine.multi_get(&vec![b"huge".to_vec(); 8]).await.unwrap();
        assert!(found == vec![Some(make_value(2, 2 << 20)); 8]);
        // Concurrent reads would each miss all 31 pieces.
        assert!(engine.stats().cache_misses < 2 * 31);
    });
}

/// With four at a time, its pieces would wait for the disk 15 times.
#[test]
fn point_read_of_4_mb_waits_for_its_pieces_together_and_copies_them_in_one_step() {
    run_simulation(async |env| {
        let options =
            Options { max_value_bytes: 4 << 20, cache_bytes: 16 << 20, ..build_options() };
        let (engine, value) = (open_engine(env, options.clone()).await, make_value(1, 4_000_000));
        put_entry(env, &engine, b"huge", &value).await;
        flush_and_compact(env, &engine).await;
        engine.close().await.unwrap();
        let engine = open_engine(env, options).await;
        let (read, before) = (Duration::from_millis(10), env.now());
        env.disk().set_latency(Latency { read, slow: 0, ..Latency::default() });
        assert!(engine.get(b"huge").await.unwrap().as_ref() == Some(&value));
        assert!((read / 2..8 * read).contains(&env.now().since(before)));
        // The simulation grants only half of the yields.
        for _ in 0..10 {
            let cached = engine.get(b"huge").now_or_never().expect("no yield");
            assert!(cached.unwrap().as_ref() == Some(&value));
        }
    });
}

/// In operations of 512 KiB, it would wait for the disk 46 times.
#[test]
fn flush_writes_each_large_value_in_one_operation() {
    run_simulation(async |env| {
        let options =
            Options { max_value_bytes: 8 << 20, memtable_bytes: 64 << 20, ..build_options() };
        let engine = open_engine(env, options).await;
        for n in 0..3 {
            put_entry(env, &engine, &make_key(n), &make_value(n, 8_000_000)).await;
        }
        let (write, before) = (Duration::from_secs(1), env.now());
        env.disk().set_latency(Latency { write, slow: 0, ..Latency::default() });
        engine.flush().await.unwrap();
        assert!((write..15 * write).contains(&env.now().since(before)));
        for n in 0..3 {
            assert!(engine.get(&make_key(n)).await.unwrap() == Some(make_value(n, 8_000_000)));
        }
    });
}

#[test]
fn only_huge_blobs_are_refused_and_only_behind_others() {
    run_simulation(async |env| {
        let options = Options { max_value_bytes: 2 << 20, ..build_options() };
        let engine = open_engine(env, options.clone()).await;
        put_entry(env, &engine, b"large", &make_value(1, 1 << 20)).await;
        put_entry(env, &engine, b"huge", &make_value(2, 2 << 20)).await;
        flush_and_compact(env, &engine).await;
        let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        // The second wave finds the queue empty again.
        for _ in 0..2 {
            let keys = ["huge", "huge", "huge", "huge", "large"];
            let reads = keys.map(|key| tree.get_or_refuse(key.as_bytes(), 3 << 20));
            let results = futures_util::future::join_all(reads).await;
            let lens = results.iter().flatten().flatten().map(|value| value.len() >> 20);
            assert_eq!(Vec::from_iter(lens), [2, 2, 1]);
            assert!(results.iter().all(|it| matches!(it, Ok(_) | Err(Error::Busy { .. }))));
        }
    });
}
