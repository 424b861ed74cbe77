//! Pins the on-disk formats: `golden/current` holds the files of one engine.
//!
//! They belong to release 4d45d51d: never edit, replace or remove them. `golden/lz4_flex_1` has
//! those that differ with today's compressor. An engine must open both sets and read what was
//! written to them, and must write the same bytes as the latter. A new format gets a new directory
//! beside them, which `CORONET_GOLDEN_OUT=DIR` writes.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use crate::golden_support;

use coronet_lsm::env::{AlignedBuf, Env, File, OpenMode};
use coronet_lsm::{Codec, Engine, Options, ScanRange, SyncMode, WriteBatch};
use coronet_sim::{Sim, SimEnv};
use golden_support::Contents;
use std::collections::BTreeMap;
use std::path::Path;

const DIR: &str = "/data/engine";
const DIRS: &[&str] = &["current", "lz4_flex_1"];

/// Writes to the default keyspace: the first `FLUSHED_WRITES` are in an SSTable, the others in the
/// WAL.
const WRITES: u32 = 125;
const FLUSHED_WRITES: u32 = 120;

type Files = BTreeMap<String, Vec<u8>>;

fn build_options() -> Options {
    let mut options = Options {
        wal_segment_bytes: 16 << 10,
        memtable_bytes: 1 << 20,
        max_wal_bytes: 4 << 20,
        index_block_entries: 3,
        ..Options::tiny()
    };
    options.compression[0] = Codec::Lz4;
    options.compression[1] = Codec::Zstd;
    options
}

/// Write `n` to the default keyspace; `None` is a delete.
fn make_write(n: u32) -> (Vec<u8>, Option<Vec<u8>>) {
    let key = format!("user/{:03}/name", n * 7 % 90).into_bytes();
    let value = format!("value {n} of a golden file, {}", "abc".repeat(n as usize % 40));
    (key, (!n.is_multiple_of(11)).then(|| value.into_bytes()))
}

fn build_expected_contents() -> Contents {
    let mut all = Contents::new();
    for (key, value) in (0..WRITES).map(make_write) {
        match value {
            Some(value) => drop(all.insert(key, value)),
            None => drop(all.remove(&key)),
        }
    }
    all
}

async fn write_engine(env: &SimEnv) {
    // Reads must reach the disk to find the damaged block.
    let options = Options { cache_bytes: 0, ..build_options() };
    let engine = Engine::open(env.clone(), Path::new(DIR), options).await.unwrap();
    for n in 0..WRITES {
        let (key, value) = make_write(n);
        let mut batch = WriteBatch::new();
        match value {
            Some(value) => batch.put(&key, &value),
            None => batch.delete(&key),
        }
        engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
        if n + 1 == FLUSHED_WRITES {
            engine.flush().await.unwrap();
            golden_support::write_keyspaces(env, &engine).await;
        }
    }
    engine.close().await.unwrap();
}

/// The files that an engine writes today, without WAL segments that were never used.
fn write_current_files() -> Files {
    let sim = Sim::new(1);
    let env = sim.node_env("node");
    sim.block_on(write_engine(&env));
    let files = env.disk().files().into_iter().map(|path| {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        (name, env.disk().read_raw(&path).unwrap())
    });
    files.filter(|(_, bytes)| bytes.iter().any(|byte| *byte != 0)).collect()
}

/// Files of later directories replace those of earlier ones.
fn read_golden_files(dirs: &[&str]) -> Files {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let entries = dirs.iter().flat_map(|dir| std::fs::read_dir(root.join(dir)).unwrap());
    let paths = entries.map(|entry| entry.unwrap().path());
    let files = paths.map(|path| {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        (name, std::fs::read(path).unwrap())
    });
    files.collect()
}

async fn copy_files_to_disk(env: &SimEnv, files: &Files) {
    env.create_dir_all(Path::new(DIR)).await.unwrap();
    for (name, bytes) in files {
        let file = env.open(&Path::new(DIR).join(name), OpenMode::CreateNew).await.unwrap();
        let mut buf = AlignedBuf::default();
        buf.extend_from_slice(bytes);
        file.write_at(0, buf).await.0.unwrap();
        file.sync().await.unwrap();
    }
    env.sync_dir(Path::new(DIR)).await.unwrap();
}

#[test]
fn golden_files_open_with_their_recorded_contents() {
    check_contents(&read_golden_files(&DIRS[..1]));
    check_contents(&read_golden_files(DIRS));
}

fn check_contents(files: &Files) {
    let sim = Sim::new(5);
    let env = sim.node_env("node");
    sim.block_on(async {
        copy_files_to_disk(&env, files).await;
        let engine = Engine::open(env.clone(), Path::new(DIR), build_options()).await.unwrap();
        let mut found = Contents::new();
        let mut scan = engine.scan(ScanRange::default()).await.unwrap();
        while let Some((key, value)) = scan.next().await.unwrap() {
            assert_eq!(engine.get(&key).await.unwrap().as_ref(), Some(&value));
            found.insert(key, value);
        }
        assert_eq!(found, build_expected_contents());
        let tables = files.keys().filter(|name| name.ends_with(".sst")).count() as u64;
        assert_eq!(engine.stats().level_tables.iter().sum::<u64>(), tables);
        golden_support::check_keyspaces(&engine).await;
    });
}

#[test]
fn engine_writes_the_golden_bytes() {
    let written = write_current_files();
    if let Some(out) = std::env::var_os("CORONET_GOLDEN_OUT") {
        // Fails if the directory exists.
        std::fs::create_dir(&out).unwrap();
        for (name, bytes) in &written {
            std::fs::write(Path::new(&out).join(name), bytes).unwrap();
        }
        return;
    }
    let golden = read_golden_files(DIRS);
    assert!(written.keys().eq(golden.keys()), "{:?}, not {:?}", written.keys(), golden.keys());
    for (name, bytes) in &written {
        let mismatch = bytes.iter().zip(&golden[name]).position(|(new, old)| new != old);
        assert_eq!(mismatch, None, "{name} differs at this offset");
        assert_eq!(bytes.len(), golden[name].len(), "length of {name}");
    }
}
