//! Blocks that the disk cannot read while a compaction needs them. Other compactions continue, a
//! block is quarantined only after a timeout, and every readable key survives.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use crate::engine_support;

use coronet_lsm::env::Env;
use coronet_lsm::inspect::check_table;
use coronet_lsm::{CompactionPolicy, Error, Options, ScanRange, WriteBatch};
use coronet_sim::{Sim, SimEnv};
use engine_support::{TestEngine, list_files, make_key, make_value, open_engine};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

const KEYS: u64 = 2_000;
const UNREADABLE_TIMEOUT: Duration = Duration::from_secs(4);

fn build_options() -> Options {
    Options {
        memtable_bytes: 32 << 10,
        compaction: CompactionPolicy::leveled().sized(128 << 10, 64 << 10),
        scrub_bytes_per_second: 0,
        full_probe_interval: Duration::from_millis(20),
        unreadable_timeout: UNREADABLE_TIMEOUT,
        ..Options::tiny()
    }
}

/// The expected value of every key.
type Model = BTreeMap<u64, Vec<u8>>;

/// A data block of an SSTable.
struct BlockLocation {
    path: PathBuf,
    offset: u64,
}

impl BlockLocation {
    fn break_sector(&self, env: &SimEnv) {
        env.disk().break_sector(&self.path, self.offset + 600).unwrap();
    }
}

/// Writes `keys` in one batch; the values depend on `seed`.
async fn write_keys(
    env: &SimEnv,
    engine: &TestEngine,
    model: &mut Model,
    keys: impl Iterator<Item = u64>,
    seed: u64,
) {
    let mut batch = WriteBatch::new();
    for n in keys {
        let bytes = make_value(seed ^ n, 200);
        batch.put(&make_key(n), &bytes);
        model.insert(n, bytes);
    }
    engine_support::write_batch(env, engine, &batch).await;
}

/// Creates and closes an engine with one version of every key, on deep levels.
async fn build_engine(env: &SimEnv) -> Model {
    let engine = open_engine(env, build_options()).await;
    let mut model = Model::new();
    for first in (0..KEYS).step_by(20) {
        // Random order makes the SSTables overlap, so that they must be compacted.
        let keys = (first..first + 20).map(|n| n * 919 % KEYS);
        write_keys(env, &engine, &mut model, keys, 0).await;
    }
    engine.flush().await.unwrap();
    engine.compact().await.unwrap();
    // The engine deletes obsolete SSTables in the background.
    env.sleep(Duration::from_secs(1)).await;
    engine.close().await.unwrap();
    model
}

/// Finds the block with the first key from `n` on. Skips the first block of an SSTable, and the
/// last 8 KiB, which the engine reads with the index when it opens.
fn find_block_from(env: &SimEnv, n: u64) -> BlockLocation {
    let mut blocks = Vec::new();
    for path in list_files(env, "sst") {
        let mut found = Vec::new();
        let bytes = env.disk().read_raw(&path).unwrap();
        check_table(&bytes, |block, entry| found.push((entry.key.to_vec(), block)));
        let first = found[0].1;
        let last = found[found.len() - 1].1;
        found.retain(|(key, block)| *key >= make_key(n) && *block > first && block + 8192 < last);
        blocks.extend(found.into_iter().map(|(key, block)| (key, path.clone(), block)));
    }
    let (_, path, offset) = blocks.into_iter().min().unwrap();
    BlockLocation { path, offset }
}

/// Reads all keys: returns those that fail, and checks the values of the others.
async fn find_unreadable_keys(engine: &TestEngine, model: &Model) -> Vec<u64> {
    let mut unreadable = Vec::new();
    for (n, value) in model {
        match engine.get(&make_key(*n)).await {
            Ok(found) => assert_eq!(found.as_ref(), Some(value), "key {n}"),
            Err(Error::Corruption { .. } | Error::Io { op: "read", .. }) => unreadable.push(*n),
            Err(other) => panic!("{other}"),
        }
    }
    unreadable
}

/// Overwrites random keys of `range` for `time`, so that the engine flushes and compacts.
async fn overwrite_keys(
    env: &SimEnv,
    engine: &TestEngine,
    model: &mut Model,
    range: std::ops::Range<u64>,
    time: Duration,
) {
    let end = env.now().after(time);
    while env.now() < end {
        let keys = (0..20).map(|_| range.start + env.random() % (range.end - range.start));
        write_keys(env, engine, model, keys, env.random()).await;
        env.sleep(Duration::from_millis(1)).await;
    }
}

/// Overwrites random keys until a compaction has hit the unreadable block.
async fn overwrite_until_unreadable(env: &SimEnv, engine: &TestEngine, model: &mut Model) {
    for _ in 0..200 {
        if engine.stats().unreadable_tables > 0 {
            return;
        }
        overwrite_keys(env, engine, model, 0..KEYS, Duration::from_millis(20)).await;
    }
    panic!("no compaction read the bad block in 200 rounds of overwrites");
}

/// Breaks a sector in the block of key 1,000; keys at least 50 away from it stay readable.
fn break_middle_block(env: &SimEnv) -> BlockLocation {
    let block = find_block_from(env, KEYS / 2);
    block.break_sector(env);
    block
}

#[test]
fn bad_sector_is_quarantined_after_the_timeout_and_loses_only_its_keys() {
    let sim = Sim::new(1);
    let mut env = sim.node_env("node");
    let mut model = Model::new();
    let quarantined = sim.block_on(async {
        model = build_engine(&env).await;
        let mut engine = open_engine(&env, build_options()).await;
        let BlockLocation { path, offset } = break_middle_block(&env);
        // Reopening empties the block cache, so that reads reach the bad sector.
        engine.close().await.unwrap();
        engine = open_engine(&env, build_options()).await;
        let unreadable = find_unreadable_keys(&engine, &model).await;
        assert!((5..50).contains(&unreadable.len()), "{unreadable:?}");

        // Overwrites keys around the block until the policy cannot be satisfied without it.
        let mut compacted = Ok(());
        for keys in [0..KEYS / 2 - 50, KEYS / 2 + 50..KEYS].into_iter().cycle().take(200) {
            overwrite_keys(&env, &engine, &mut model, keys, UNREADABLE_TIMEOUT / 40).await;
            // The job that hits the block fails even if another one can satisfy the policy.
            if engine.compact().await.is_err() {
                engine.flush().await.unwrap();
                compacted = engine.compact().await;
            }
            if compacted.is_err() {
                break;
            }
        }
        assert!(matches!(compacted, Err(Error::Io { op: "read", .. })), "{compacted:?}");
        let stats = engine.stats();
        assert_eq!(stats.unreadable_tables, 1);
        assert_eq!(stats.unreadable_blocks_quarantined, 0);
        assert_eq!(stats.quarantined_ranges, 0);
        let incidents = engine.take_incidents();
        assert!(incidents[0].contains(&*path.to_string_lossy()), "{incidents:?}");
        // Only the unreadable SSTable is left to compact, so a second attempt fails too.
        engine.flush().await.unwrap();
        let retried = engine.compact().await;
        assert!(matches!(retried, Err(Error::Io { op: "read", .. })), "{retried:?}");
        // The engine retries the read fewer than 20 times in 1 s.
        let before = env.disk().stats();
        env.sleep(UNREADABLE_TIMEOUT / 4).await;
        let after = env.disk().stats();
        let tries = after.faults - before.faults + after.reads - before.reads;
        assert!(tries < 20, "{tries} disk reads without any request, the limit is 19");

        overwrite_keys(&env, &engine, &mut model, 0..KEYS / 2 - 50, UNREADABLE_TIMEOUT).await;
        let stats = engine.stats();
        assert_eq!(stats.unreadable_tables, 0);
        assert_eq!(stats.damaged_blocks, 0);
        // Blocks that share a read with the sector are unreadable too.
        assert!(
            (1..=3).contains(&stats.unreadable_blocks_quarantined),
            "{} blocks are quarantined, expected 1 to 3",
            stats.unreadable_blocks_quarantined
        );
        assert_eq!(stats.quarantined_ranges, stats.unreadable_blocks_quarantined);
        let incidents = engine.take_incidents();
        let expected = format!("keys in {} at offset {offset} fail", path.display());
        assert!(incidents.iter().any(|line| line.contains(&expected)), "{incidents:?}");
        engine.compact().await.unwrap();
        assert_eq!(find_unreadable_keys(&engine, &model).await, unreadable);
        // A new write makes a quarantined key readable.
        write_keys(&env, &engine, &mut model, unreadable[..1].iter().copied(), 1).await;
        env.sleep(Duration::from_secs(1)).await;
        let set_aside = path.with_extension("sst.damaged");
        assert!(
            list_files(&env, "damaged").contains(&set_aside)
                && !list_files(&env, "sst").contains(&path)
        );
        env.disk().repair_sectors();
        assert_eq!(
            find_unreadable_keys(&engine, &model).await,
            unreadable[1..],
            "the repaired block must not return old values"
        );
        unreadable
    });
    env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, build_options()).await;
        assert_eq!(find_unreadable_keys(&engine, &model).await, quarantined[1..]);
        engine.accept_loss().await.unwrap();
        assert_eq!(engine.get(&make_key(quarantined[1])).await.unwrap(), None);
    });
}

#[test]
fn transient_read_error_loses_nothing() {
    let sim = Sim::new(2);
    let env = sim.node_env("node");
    sim.block_on(async {
        let mut model = build_engine(&env).await;
        let engine = open_engine(&env, build_options()).await;
        let path = break_middle_block(&env).path;
        overwrite_until_unreadable(&env, &engine, &mut model).await;
        overwrite_keys(&env, &engine, &mut model, 0..KEYS, UNREADABLE_TIMEOUT / 8).await;
        assert_eq!(engine.stats().unreadable_tables, 1);
        env.disk().repair_sectors();
        overwrite_keys(&env, &engine, &mut model, 0..KEYS, UNREADABLE_TIMEOUT * 2).await;
        engine.compact().await.unwrap();
        env.sleep(Duration::from_secs(1)).await;
        let stats = engine.stats();
        assert_eq!(stats.unreadable_tables, 0);
        assert_eq!(stats.unreadable_blocks_quarantined, 0);
        assert_eq!(stats.quarantined_ranges, 0);
        assert_eq!(find_unreadable_keys(&engine, &model).await, [0; 0]);
        assert!(!list_files(&env, "sst").contains(&path), "the SSTable was not compacted");
        assert!(list_files(&env, "damaged").is_empty());
    });
}

#[test]
fn other_compactions_continue_while_a_block_is_unreadable() {
    let sim = Sim::new(3);
    let env = sim.node_env("node");
    sim.block_on(async {
        let mut model = build_engine(&env).await;
        let long_timeout =
            Options { unreadable_timeout: Duration::from_secs(3600), ..build_options() };
        let engine = open_engine(&env, long_timeout).await;
        // Empties level 1: an unreadable SSTable there would block compactions of level 0.
        engine
            .set_policy("leveled(fanout=100,level1=8KiB,table=64KiB)".parse().unwrap())
            .await
            .unwrap();
        engine.compact().await.unwrap();
        engine.set_policy(build_options().compaction).await.unwrap();
        env.sleep(Duration::from_secs(1)).await;
        find_block_from(&env, 100).break_sector(&env);
        overwrite_until_unreadable(&env, &engine, &mut model).await;
        let before = engine.stats();
        for _ in 0..20 {
            overwrite_keys(&env, &engine, &mut model, 1_000..KEYS, Duration::from_secs(1)).await;
            let stats = engine.stats();
            assert!(stats.level_runs[0] < 12, "{:?}", stats.level_runs);
        }
        let stats = engine.stats();
        assert!(stats.compactions > before.compactions + 20, "{}", stats.compactions);
        assert_eq!(
            stats.background_errors, before.background_errors,
            "the failing compaction was retried"
        );
        assert_eq!(stats.unreadable_tables, 1);
        assert_eq!(stats.quarantined_ranges, 0);
        env.disk().repair_sectors();
        env.sleep(Duration::from_secs(600)).await;
        engine.compact().await.unwrap();
        assert_eq!(find_unreadable_keys(&engine, &model).await, [0; 0]);
    });
}

/// A file that is unreadable as a whole indicates a device outage, which may pass.
#[test]
fn unreadable_file_is_retried_and_never_quarantined() {
    let sim = Sim::new(4);
    let env = sim.node_env("node");
    sim.block_on(async {
        let mut model = build_engine(&env).await;
        let engine = open_engine(&env, build_options()).await;
        let path = find_block_from(&env, KEYS / 2).path;
        let len = env.disk().read_raw(&path).unwrap().len() as u64;
        (0..len).step_by(512).for_each(|at| env.disk().break_sector(&path, at).unwrap());
        overwrite_keys(&env, &engine, &mut model, 0..KEYS, UNREADABLE_TIMEOUT * 4).await;
        let stats = engine.stats();
        assert_eq!(stats.unreadable_tables, 1);
        assert_eq!(stats.quarantined_ranges, 0);
        env.disk().repair_sectors();
        env.sleep(UNREADABLE_TIMEOUT * 4).await;
        engine.compact().await.unwrap();
        assert_eq!(find_unreadable_keys(&engine, &model).await, [0; 0]);
    });
}

/// The engine stores the quarantine in the manifest, but the start of the timeout only in memory.
#[test]
fn crash_restarts_the_unreadable_timeout() {
    let sim = Sim::new(5);
    let mut env = sim.node_env("node");
    let mut model = sim.block_on(build_engine(&env));
    for run in 0..3 {
        sim.block_on(async {
            let engine = open_engine(&env, build_options()).await;
            if run == 0 {
                break_middle_block(&env);
            }
            overwrite_keys(&env, &engine, &mut model, 0..KEYS / 2 - 50, UNREADABLE_TIMEOUT / 2)
                .await;
            let stats = engine.stats();
            assert_eq!(stats.unreadable_tables, 1, "run {run}");
            assert_eq!(stats.quarantined_ranges, 0, "run {run}");
        });
        env = sim.crash(&env);
    }
    sim.block_on(async {
        let engine = open_engine(&env, build_options()).await;
        overwrite_keys(&env, &engine, &mut model, 0..KEYS / 2 - 50, UNREADABLE_TIMEOUT * 2).await;
        let stats = engine.stats();
        assert_eq!(stats.unreadable_tables, 0);
        assert!(
            stats.unreadable_blocks_quarantined > 0
                && stats.unreadable_blocks_quarantined == stats.quarantined_ranges
        );
    });
}

/// The scan reads ahead across the bad sector, but must not fail before it gets there.
#[test]
fn scan_returns_every_key_before_a_bad_sector() {
    let sim = Sim::new(6);
    let env = sim.node_env("node");
    sim.block_on(async {
        let model = build_engine(&env).await;
        for n in (100..1_500).step_by(100) {
            find_block_from(&env, n).break_sector(&env);
            let engine = open_engine(&env, build_options()).await;
            let unreadable = find_unreadable_keys(&engine, &model).await;
            engine.close().await.unwrap();
            let engine = open_engine(&env, build_options()).await;
            let mut scan = engine.scan(ScanRange::default()).await.unwrap();
            let mut returned = 0;
            let stopped = loop {
                match scan.next().await {
                    Ok(Some((found, _))) => assert_eq!(found, make_key(returned)),
                    Ok(None) => panic!("the scan skipped keys"),
                    Err(error) => break error,
                }
                returned += 1;
            };
            assert!(matches!(stopped, Error::Io { op: "read", .. }), "{stopped}");
            // The read that fails may start up to 5 keys before the block.
            assert!(
                returned <= unreadable[0] && returned + 6 > unreadable[0],
                "{returned} of {}",
                unreadable[0]
            );
            env.disk().repair_sectors();
            engine.close().await.unwrap();
        }
    });
}
