//! Helpers of the engine's functional tests.
#![allow(dead_code)] // each test file uses only some of them

use coronet_lsm::env::Env;
use coronet_lsm::inspect::check_table;
use coronet_lsm::reshard::link_with_groups;
use coronet_lsm::{Engine, Error, Millis, Options, ScanOptions, ScanRange, SyncMode, WriteBatch};
use coronet_sim::{Rng, Sim, SimEnv};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::policy_support;
#[allow(unused_imports)] // not every test file uses it
pub use policy_support::draw_policy;

pub const DIR: &str = "/data/core-000";

pub type TestEngine = Engine<SimEnv>;

/// Runs a test on one simulated node.
pub fn simulate(seed: u64, test: impl AsyncFnOnce(SimEnv)) {
    let sim = Sim::new(seed);
    let env = sim.node_env("a");
    sim.block_on(test(env.clone()));
}

pub async fn open_engine(env: &SimEnv, options: Options) -> TestEngine {
    Engine::open(env.clone(), Path::new(DIR), options).await.unwrap()
}

/// Reshards with one group of sums per partition.
pub async fn link_into(
    env: &SimEnv,
    sources: &[PathBuf],
    dest: &Path,
    range: &ScanRange,
    options: &Options,
) -> Result<(), Error> {
    link_with_groups(env, sources, dest, (range, |group| group), options).await
}

/// Commits a batch durably; retries while the engine is busy.
pub async fn write_batch(env: &SimEnv, engine: &TestEngine, batch: &WriteBatch) {
    loop {
        match engine.write(batch, SyncMode::Durable) {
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

pub async fn put_entry(env: &SimEnv, engine: &TestEngine, key: &[u8], value: &[u8]) {
    let mut batch = WriteBatch::new();
    batch.put(key, value);
    write_batch(env, engine, &batch).await;
}

pub async fn delete_key(env: &SimEnv, engine: &TestEngine, key: &[u8]) {
    let mut batch = WriteBatch::new();
    batch.delete(key);
    write_batch(env, engine, &batch).await;
}

pub async fn collect_entries(
    engine: &TestEngine,
    options: impl Into<ScanOptions>,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut scan = engine.scan(options).await.unwrap();
    let mut all = Vec::new();
    while let Some(entry) = scan.next().await.unwrap() {
        all.push(entry);
    }
    all
}

pub fn make_key(n: u64) -> Vec<u8> {
    format!("key-{n:06}").into_bytes()
}

pub fn make_value(n: u64, len: usize) -> Vec<u8> {
    let mut rng = Rng::new(n);
    let mut bytes = vec![0; len];
    rng.fill(&mut bytes);
    bytes
}

/// `change` at some place in 1200 bytes that all revisions share.
pub fn make_revision(change: &[u8]) -> Vec<u8> {
    let shared = make_value(0, 1200);
    let (before, after) = shared.split_at(change.len() * 37 % shared.len());
    [before, change, after].concat()
}

pub fn list_files(env: &SimEnv, extension: &str) -> Vec<PathBuf> {
    let mut files = env.disk().files();
    files.retain(|path| path.extension().is_some_and(|ext| ext == extension));
    files
}

pub fn read_clock(env: &SimEnv) -> Millis {
    Millis(env.wall_micros() / 1000)
}

/// The wall-clock time `millis` milliseconds from now.
pub fn compute_expiry(env: &SimEnv, millis: u64) -> Millis {
    Millis(read_clock(env).0 + millis)
}

pub async fn sleep_until(env: &SimEnv, time: Millis) {
    let micros = (time.0 * 1000).saturating_sub(env.wall_micros());
    env.sleep(Duration::from_micros(micros)).await;
}

/// Offsets of the data blocks of an intact SSTable.
pub fn read_block_offsets(env: &SimEnv, path: &Path) -> Vec<u64> {
    let report = check_table(&env.disk().read_raw(path).unwrap(), |_, _| {});
    assert!(report.findings.is_empty(), "{:?}", report.findings);
    report.blocks.iter().map(|block| block.offset).collect()
}
