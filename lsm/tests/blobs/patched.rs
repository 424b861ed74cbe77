//! Revisions of flushed values share a blob, which outlasts compactions, crashes and checkpoints.

use super::damage::locate_value;
use super::*;
use crate::engine_support::{compute_expiry, delete_key, sleep_until, write_batch};
use coronet_lsm::{CheckpointReader, Error, KeyspaceId, WriteBatch};
use coronet_probe::{Bug, Watch};
use coronet_sim::{Latency, for_each_seed};

fn build_options() -> Options {
    Options { cache_bytes: 32 << 20, max_value_bytes: 1 << 20, ..super::build_options() }
}

/// Reads the value, inserts 35 bytes and returns the result.
async fn revise(env: &SimEnv, engine: &TestEngine, n: u64) -> Vec<u8> {
    let mut value = engine.get(&make_key(n)).await.unwrap().unwrap();
    let at = env.random() as usize % value.len();
    value.splice(at..at, make_value(env.random(), 35));
    let mut batch = WriteBatch::new();
    batch.mark_revisions();
    batch.put(&make_key(n), &value);
    write_batch(env, engine, &batch).await;
    value
}

async fn open_with_keys(env: &SimEnv, options: Options, keys: u64, len: usize) -> TestEngine {
    let engine = open_engine(env, options).await;
    for n in 0..keys {
        put_entry(env, &engine, &make_key(n), &make_value(n, len)).await;
    }
    engine.flush().await.unwrap();
    engine
}

#[test]
#[ignore = "simulates a heavy load"]
fn tenfold_value_writes_less_than_twice_as_much_although_each_revision_is_flushed() {
    let [small, large] = [35_000, 350_000].map(|len| {
        let mut bytes = 0;
        run_simulation(async |env| {
            let options = Options { compression: [Codec::None; 7], ..Options::default() };
            let engine = open_with_keys(env, options, 4, len).await;
            // Enough for the patches to outgrow their limit.
            for _ in 0..250 {
                let mut values = Vec::new();
                for n in 0..4 {
                    values.push((make_key(n), revise(env, &engine, n).await));
                }
                engine.flush().await.unwrap();
                assert!(collect_entries(&engine, ScanRange::default()).await == values);
            }
            let stats = engine.stats();
            assert!(stats.blob_write_bytes > 8 * len as u64);
            bytes = (stats.wal_bytes + stats.flush_bytes + stats.compaction_write_bytes) / 1000;
        });
        bytes
    });
    println!("{small} and {large} bytes per revision");
    assert!(large < 2 * small && large < 35_000);
}

#[test]
fn original_is_the_base_of_patches_and_shares_no_earlier_blob() {
    run_simulation(async |env| {
        let engine = open_with_keys(env, build_options(), 1, 100_000).await;
        let mut batch = WriteBatch::new();
        batch.mark_originals();
        batch.put(&make_key(0), &make_value(0, 100_000));
        write_batch(env, &engine, &batch).await;
        let before = engine.stats();
        let value = revise(env, &engine, 0).await;
        assert!(engine.stats().wal_bytes - before.wal_bytes <= 2 * 4096);
        engine.flush().await.unwrap();
        assert!(engine.stats().blob_write_bytes >= 2 * before.blob_write_bytes);
        assert!(engine.get(&make_key(0)).await.unwrap() == Some(value));
    });
}

#[test]
fn patched_value_has_its_own_expiry() {
    run_simulation(async |env| {
        let engine = open_with_keys(env, build_options(), 1, VALUE_BYTES).await;
        let (mut batch, expiry) = (WriteBatch::new(), compute_expiry(env, 5000));
        batch.mark_revisions();
        batch.put_until(&make_key(0), &make_value(0, VALUE_BYTES), expiry);
        write_batch(env, &engine, &batch).await;
        engine.flush().await.unwrap();
        assert!(engine.stats().blob_write_bytes < 2 * VALUE_BYTES as u64);
        check_keys(&engine, 0..1).await;
        sleep_until(env, expiry).await;
        check_keys(&engine, 0..0).await;
    });
}

/// Leaves a patch of key 0 in the WAL whose blob has been relocated. Returns the value and the file.
async fn outlive_blob(env: &SimEnv) -> (TestEngine, Vec<u8>, PathBuf) {
    let lazy = "leveled(level0=8)".parse().unwrap();
    let options = Options { compaction: lazy, memtable_bytes: 1 << 20, ..build_options() };
    let engine = open_with_keys(env, options, 8, VALUE_BYTES).await;
    let (file, _) = locate_value(env, 0);
    for n in 1..8 {
        put_entry(env, &engine, &make_key(n), b"").await;
    }
    engine.flush().await.unwrap();
    revise(env, &engine, 0).await;
    let value = revise(env, &engine, 0).await;
    engine.set_policy(build_options().compaction).await.unwrap();
    env.sleep(Duration::from_secs(5)).await;
    assert!(engine.stats().blob_relocated_bytes > 0 && engine.stats().flushes == 2);
    (engine, value, file)
}

#[test]
fn anchor_outlasts_its_relocation_and_restarts_but_not_the_flush() {
    for bug in [None, Some(Bug::AnchorNotPinned)] {
        let _watch = Watch::start(bug);
        run_simulation(async |env| {
            let (mut engine, value, file) = outlive_blob(env).await;
            for _ in 0..2 {
                drop(engine);
                env.sleep(Duration::from_secs(1)).await;
                engine = open_engine(env, build_options()).await;
                let found = engine.get(&make_key(0)).await.ok().flatten();
                assert_eq!(found.as_ref() == Some(&value), bug.is_none());
            }
            env.sleep(Duration::from_secs(70)).await;
            assert!(!list_files(env, "blob").contains(&file));
        });
    }
}

#[test]
fn checkpoint_has_the_anchor_that_no_table_refers_to() {
    run_simulation(async |env| {
        let (engine, value, file) = outlive_blob(env).await;
        let dir = Path::new("/data/copy");
        engine.checkpoint(dir).await.unwrap();
        env.sleep(Duration::from_secs(70)).await;
        assert!(!list_files(env, "blob").contains(&file));
        let reader = CheckpointReader::open(env.clone(), dir).await.unwrap();
        let scan = reader.scan(KeyspaceId::DEFAULT, ScanRange::default()).await.unwrap().unwrap();
        assert!(scan.entry().unwrap().1 == value);
        let copy = Engine::open(env.clone(), dir, build_options()).await.unwrap();
        assert!(copy.get(&make_key(0)).await.unwrap() == Some(value));
    });
}

#[test]
fn lost_anchor_puts_only_its_key_into_quarantine() {
    for bug in [None, Some(Bug::LostAnchorIgnored)] {
        let _watch = Watch::start(bug);
        run_simulation(async |env| {
            let (engine, _, file) = outlive_blob(env).await;
            engine.close().await.unwrap();
            env.disk().flip(&file, 100, 1).unwrap();
            let reader = CheckpointReader::open(env.clone(), Path::new(DIR)).await.unwrap();
            let scan = reader.scan(KeyspaceId::DEFAULT, ScanRange::default()).await;
            assert_eq!(scan.is_err(), bug.is_none());
            for is_accepted in [false, true] {
                let engine = open_engine(env, build_options()).await;
                let is_lost = bug.is_none() && !is_accepted;
                let found = engine.get(&make_key(0)).await;
                assert_eq!(matches!(found, Err(Error::Corruption { .. })), is_lost);
                assert_eq!(engine.has_quarantine(), is_lost);
                assert_eq!(engine.get(&make_key(1)).await.unwrap().unwrap(), b"");
                engine.accept_loss().await.unwrap();
                env.sleep(Duration::from_secs(1)).await;
                engine.close().await.unwrap();
            }
        });
    }
}

#[test]
fn flush_replaces_a_blob_that_is_intact_only_in_the_cache() {
    run_simulation(async |env| {
        let engine = open_with_keys(env, build_options(), 1, VALUE_BYTES).await;
        let value = revise(env, &engine, 0).await;
        let (file, offset) = locate_value(env, 0);
        env.disk().flip(&file, offset, 1).unwrap();
        engine.flush().await.unwrap();
        engine.close().await.unwrap();
        let engine = open_engine(env, build_options()).await;
        assert!(engine.get(&make_key(0)).await.unwrap() == Some(value));
    });
}

/// Overwrites leave garbage, so relocations race the writes and flushes that share a blob.
#[test]
fn revisions_survive_relocations_and_crashes_and_leave_no_file() {
    for_each_seed(0..20, |seed| {
        let sim = Sim::new(seed);
        let (mut env, mut rng) = (sim.node_env("a"), sim.rng());
        let options = Options { memtable_bytes: 32 << 10, ..build_options() };
        let mut model = Vec::from_iter((0..24).map(|n| (make_key(n), make_value(n, 4000))));
        let mut engine = sim.block_on(open_with_keys(&env, options.clone(), 24, 4000));
        for _ in 0..8 {
            env.disk().set_latency(Latency { slow: 50_000, slow_factor: 30, ..Latency::default() });
            sim.block_on(async {
                for _ in 0..rng.below(150) {
                    let n = rng.below(24);
                    let (key, value) = &mut model[n as usize];
                    if rng.below(3) == 0 {
                        *value = make_value(rng.next_u64(), 4000);
                        put_entry(&env, &engine, key, value).await;
                    } else {
                        *value = revise(&env, &engine, n).await;
                    }
                }
            });
            env = if rng.below(2) == 0 { sim.crash(&env) } else { sim.kill(&env) };
            engine = sim.block_on(open_engine(&env, options.clone()));
            assert!(sim.block_on(collect_entries(&engine, ScanRange::default())) == model);
        }
        sim.block_on(async {
            delete_key(&env, &engine, &make_key(0)).await;
            flush_and_compact(&env, &engine).await;
            assert_eq!(list_files(&env, "blob").len() as u64, engine.stats().blob_files);
        });
    });
}
