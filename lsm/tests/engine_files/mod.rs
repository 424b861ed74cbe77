//! Damaged, missing and unknown files, and the change to another number of data cores.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod change_of_cores;
use crate::engine_support;

use coronet_lsm::env::{Env, OpenMode};
use coronet_lsm::{CompactionPolicy, Engine, Error, Options, ScanRange, WriteBatch};
use coronet_sim::{Latency, Sim, SimEnv, for_each_seed};
use engine_support::{DIR, link_into, make_value, put_entry, simulate, write_batch};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

async fn scan_contents(engine: &Engine<SimEnv>, range: ScanRange) -> Contents {
    let mut scan = engine.scan(range).await.unwrap();
    let mut all = Contents::new();
    while let Some((key, value)) = scan.next().await.unwrap() {
        all.insert(key, value);
    }
    all
}

fn find_files(env: &SimEnv, pattern: &str) -> Vec<PathBuf> {
    let files = env.disk().files().into_iter();
    files.filter(|path| path.to_string_lossy().contains(pattern)).collect()
}

/// Kills an engine that has one SSTable and 20 batches in the WAL.
fn build_and_kill_engine(seed: u64) -> (Sim, SimEnv) {
    let sim = Sim::new(seed);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = Engine::open(env.clone(), Path::new(DIR), Options::tiny()).await.unwrap();
        put_entry(&env, &engine, b"in-table", &[7; 300]).await;
        engine.flush().await.unwrap();
        for n in 0..20u8 {
            put_entry(&env, &engine, &[b'k', n], &[n; 100]).await;
        }
    });
    let env = sim.kill(&env);
    (sim, env)
}

fn has_magic(env: &SimEnv, path: &Path, magic: &[u8]) -> bool {
    env.disk().read_raw(path).unwrap().starts_with(magic)
}

fn expect_open_error(sim: &Sim, env: &SimEnv) -> Error {
    let opened = sim.block_on(Engine::open(env.clone(), Path::new(DIR), Options::tiny()));
    opened.err().expect("the engine must not open")
}

/// Offset of the batch with key `n` in a WAL segment.
fn find_batch_offset(raw: &[u8], n: u8) -> Option<usize> {
    let record = [1, 2, 100, b'k', n, n, n, n];
    let at = raw.windows(record.len()).position(|window| window == record)?;
    Some(at / 4096 * 4096)
}

/// The WAL segment with key `n`, and the offset of its batch.
fn find_batch(env: &SimEnv, n: u8) -> (PathBuf, u64) {
    let found = find_files(env, ".wal").into_iter().find_map(|path| {
        let at = find_batch_offset(&env.disk().read_raw(&path).unwrap(), n)?;
        Some((path, at as u64))
    });
    found.unwrap()
}

#[test]
fn damaged_wal_batch_is_reported_with_file_and_offset() {
    // Key 3 is in a sealed segment, key 17 in the last one.
    for n in [3, 17] {
        let (sim, env) = build_and_kill_engine(1);
        let (segment, at) = find_batch(&env, n);
        env.disk().flip(&segment, at + 80, 0x10).unwrap();
        match expect_open_error(&sim, &env) {
            Error::Corruption { path, offset, .. } => assert_eq!((path, offset), (segment, at)),
            other => panic!("{other}"),
        }
    }
}

#[test]
fn torn_last_batch_is_dropped_and_counted() {
    let (sim, env) = build_and_kill_engine(2);
    let (segment, at) = find_batch(&env, 19);
    env.disk().flip(&segment, at + 80, 0x10).unwrap();
    sim.block_on(async {
        let engine = Engine::open(env.clone(), Path::new(DIR), Options::tiny()).await.unwrap();
        assert_eq!(engine.stats().torn_tails, 1);
        assert_eq!(engine.stats().torn_tail_bytes, 4096 * 2);
        assert_eq!(engine.get(&[b'k', 19]).await.unwrap(), None);
        assert_eq!(engine.get(&[b'k', 18]).await.unwrap(), Some(vec![18; 100]));
        put_entry(&env, &engine, b"next", b"life").await;
    });
    let env = sim.crash(&env);
    sim.block_on(async {
        let engine = Engine::open(env.clone(), Path::new(DIR), Options::tiny()).await.unwrap();
        assert_eq!(scan_contents(&engine, ScanRange::default()).await.len(), 21);
    });
}

#[test]
fn damaged_manifest_is_reported() {
    let (sim, env) = build_and_kill_engine(3);
    let manifest = find_files(&env, "MANIFEST").remove(0);
    env.disk().flip(&manifest, 4096 + 40, 1).unwrap();
    assert!(
        matches!(expect_open_error(&sim, &env), Error::Corruption { path, .. } if path == manifest)
    );
}

/// On a full disk every attempt to create an engine leaves an empty manifest.
#[test]
fn empty_manifests_are_corruption_only_next_to_data() {
    let (sim, env) = build_and_kill_engine(6);
    let manifests = find_files(&env, "MANIFEST");
    let engine_files = env.disk().files().into_iter().filter(|path| path.starts_with(DIR));
    let others: Vec<PathBuf> = engine_files.filter(|path| !manifests.contains(path)).collect();
    for path in &manifests {
        env.disk().write_raw(path, Vec::new()).unwrap();
    }
    assert!(
        matches!(expect_open_error(&sim, &env), Error::Corruption { .. }),
        "the data has no manifest"
    );
    others.iter().chain(&manifests).for_each(|path| sim.block_on(env.remove(path)).unwrap());
    for number in [1, 2, 3] {
        let path = Path::new(DIR).join(format!("MANIFEST-{number:06}"));
        sim.block_on(env.open(&path, OpenMode::CreateNew)).unwrap();
    }
    sim.block_on(async {
        let engine = Engine::open(env.clone(), Path::new(DIR), Options::tiny()).await.unwrap();
        assert_eq!(engine.get(b"k").await.unwrap(), None);
    });
}

#[test]
fn unknown_format_version_is_rejected() {
    let (sim, env) = build_and_kill_engine(4);
    let image = env.disk().image();
    for (pattern, magic) in [("MANIFEST", &b"CRNTMAN\0"[..]), (".wal", b"CRNTLOG\0")] {
        env.disk().restore(&image);
        let file = find_files(&env, pattern)
            .into_iter()
            .find(|path| has_magic(&env, path, magic))
            .unwrap();
        env.disk().flip(&file, 8, 0x40).unwrap();
        match expect_open_error(&sim, &env) {
            Error::UnknownVersion { path, found, supported } => {
                assert_eq!(path, file);
                assert_eq!(found, supported ^ 0x40);
            }
            other => panic!("{other}"),
        }
    }
}

#[test]
fn missing_wal_segment_is_reported() {
    let sim = Sim::new(5);
    let env = sim.node_env("a");
    let options = Options { memtable_bytes: 1 << 20, ..Options::tiny() };
    sim.block_on(async {
        let engine = Engine::open(env.clone(), Path::new(DIR), options.clone()).await.unwrap();
        for n in 0..60u8 {
            put_entry(&env, &engine, &[n], &[n; 3000]).await;
        }
        assert!(engine.stats().wal_segments >= 3);
    });
    let env = sim.kill(&env);
    let first = find_files(&env, ".wal")
        .into_iter()
        .find(|path| has_magic(&env, path, b"CRNTLOG\0"))
        .unwrap();
    sim.block_on(env.remove(&first)).unwrap();
    assert!(matches!(expect_open_error(&sim, &env), Error::Corruption { .. }));
}

/// A late deletion would let the next user of the directory list a file and fail to open it.
#[test]
fn closed_engine_changes_no_file() {
    for_each_seed(0..20, |seed| {
        let sim = Sim::new(seed);
        let env = sim.node_env("a");
        let directory = Duration::from_millis(20);
        env.disk().set_latency(Latency { directory, ..Latency::default() });
        sim.block_on(async {
            let engine = Engine::open(env.clone(), Path::new(DIR), Options::tiny()).await.unwrap();
            for n in 0..sim.rng().range(50, 300) {
                put_entry(&env, &engine, &[n as u8 % 50], &[n as u8; 900]).await;
            }
            engine.close().await.unwrap();
        });
        let files = env.disk().files();
        sim.run_for(Duration::from_secs(5));
        assert_eq!(env.disk().files(), files);
    });
}

/// The list of SSTables exceeds 4 MiB, the size below which a manifest is never rewritten.
#[test]
fn large_manifest_is_not_rewritten_at_every_edit() {
    let sim = Sim::new(8);
    let env = sim.node_env("a");
    let options = Options {
        // Every flush is a window of its own, so nothing is compacted.
        compaction: "fifo(max=1TiB,window=1ms)".parse().unwrap(),
        max_key_bytes: 64 << 10,
        memtable_bytes: 1 << 20,
        wal_segment_bytes: 1 << 20,
        max_wal_bytes: 8 << 20,
        ..Options::tiny()
    };
    let flush_two = async |engine: &Engine<SimEnv>| {
        for n in 0..2 {
            put_entry(&env, engine, &[n; 60_000], b"").await;
        }
        engine.flush().await.unwrap();
    };
    sim.block_on(async {
        let engine = Engine::open(env.clone(), Path::new(DIR), options.clone()).await.unwrap();
        for _ in 0..40 {
            flush_two(&engine).await;
        }
        engine.close().await.unwrap();
        let engine = Engine::open(env.clone(), Path::new(DIR), options).await.unwrap();
        for _ in 0..10 {
            flush_two(&engine).await;
        }
        assert_eq!(engine.stats().manifest_edits, 10);
        assert_eq!(engine.stats().manifest_rewrites, 0);
    });
}

#[test]
fn tables_beyond_the_limit_of_open_files_are_opened_on_demand() {
    let options = Options {
        compaction: CompactionPolicy::fifo(Some(Duration::from_secs(1 << 20)), None),
        max_open_tables: 5,
        cache_bytes: 0,
        ..Options::tiny()
    };
    simulate(9, async |env| {
        let engine = Engine::open(env.clone(), Path::new(DIR), options.clone()).await.unwrap();
        for n in 0..60u8 {
            put_entry(&env, &engine, &[n], &[n; 500]).await;
            engine.flush().await.unwrap();
        }
        engine.close().await.unwrap();
        drop(engine);
        let engine = Engine::open(env.clone(), Path::new(DIR), options).await.unwrap();
        for n in (0..60u8).chain(0..60) {
            assert_eq!(engine.get(&[n]).await.unwrap(), Some(vec![n; 500]));
        }
        // The WAL and the manifest have open files too.
        assert!(env.disk().open_files() < 15, "{} files are open", env.disk().open_files());
        assert_eq!(scan_contents(&engine, ScanRange::default()).await.len(), 60);
    });
}
