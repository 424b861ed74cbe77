//! Ingested entries behave like written ones: under later writes, compactions and crashes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_lsm::{Error, Ingestion, KeyspaceId, Options, Result, ScanRange, SyncMode, WriteBatch};
use coronet_sim::{Faults, Rng, Sim, SimEnv, for_each_seed};

use crate::crash_support::{create_parent_dirs, draw_options};
use crate::engine_support::{
    DIR, TestEngine, collect_entries, compute_expiry, list_files, make_key, make_value,
    open_engine, put_entry,
};

const VALUE_BYTES: usize = 200;

/// Each key adds 1 to the first sum.
fn build_batch(keys: Range<u64>) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for n in keys {
        batch.put(&make_key(n), &make_value(n, VALUE_BYTES));
        batch.add(0, 0, 1);
    }
    batch
}

async fn start_ingestion(engine: &TestEngine, keys: Range<u64>) -> Result<Ingestion<SimEnv>> {
    let mut ingestion = engine.keyspace(KeyspaceId::DEFAULT)?.start_ingestion();
    ingestion.append(build_batch(keys)).await?;
    Ok(ingestion)
}

async fn ingest_keys(engine: &TestEngine, keys: Range<u64>) -> Result<()> {
    start_ingestion(engine, keys).await?.commit().await
}

fn run_with_engine(options: Options, test: impl AsyncFnOnce(&SimEnv, TestEngine)) {
    let sim = Sim::new(1);
    let env = sim.node_env("node");
    sim.block_on(async { test(&env, open_engine(&env, options).await).await });
}

#[test]
fn only_a_small_ingestion_goes_through_the_wal() {
    run_with_engine(Options::default(), async |_, engine| {
        ingest_keys(&engine, 0..12_000).await.unwrap();
        assert_eq!((engine.stats().ingested_tables, engine.stats().writes), (1, 0));
        ingest_keys(&engine, 12_000..12_100).await.unwrap();
        assert_eq!((engine.stats().ingested_tables, engine.stats().writes), (1, 1));
        assert_eq!(collect_entries(&engine, ScanRange::default()).await.len(), 12_100);
        assert_eq!(engine.keyspace(KeyspaceId::DEFAULT).unwrap().total(0), 12_100);
    });
}

#[test]
fn ingested_tables_move_down_without_a_rewrite() {
    run_with_engine(Options::tiny(), async |_, engine| {
        // Two partitions take turns.
        for start in (0..20).map(|n| n % 2 * 10_000 + n / 2 * 100) {
            ingest_keys(&engine, start..start + 100).await.unwrap();
        }
        engine.compact().await.unwrap();
        let stats = engine.stats();
        assert_eq!((stats.ingested_tables, stats.compaction_write_bytes), (20, 0));
        assert!(stats.level_runs[0] < 4, "{stats:?}");
    });
}

#[test]
fn dropped_ingestion_leaves_nothing() {
    run_with_engine(Options { blob_threshold: 100, ..Options::tiny() }, async |env, engine| {
        let ingestion = start_ingestion(&engine, 0..100).await.unwrap();
        let count_files = || list_files(env, "sst").len() + list_files(env, "blob").len();
        assert_eq!(count_files(), 2);
        assert_eq!(engine.get(&make_key(0)).await.unwrap(), None);
        drop(ingestion);
        env.sleep(Duration::from_secs(1)).await;
        assert_eq!(count_files(), 0);
    });
}

#[test]
fn ingestions_beyond_the_room_of_level_0_go_through_the_wal() {
    run_with_engine(Options { l0_slowdown: 8, ..Options::tiny() }, async |_, engine| {
        let mut ingestions = Vec::new();
        for n in 0..10 {
            ingestions.push(start_ingestion(&engine, n * 10..n * 10 + 10).await.unwrap());
        }
        assert_eq!(ingestions.iter().filter(|ingestion| ingestion.is_full()).count(), 2);
        for ingestion in ingestions {
            ingestion.commit().await.unwrap();
        }
        assert_eq!((engine.stats().ingested_tables, engine.stats().writes), (8, 2));
    });
}

#[test]
fn key_can_be_ingested_once_its_expired_entry_is_gone() {
    run_with_engine(Options::tiny(), async |env, engine| {
        let keyspace = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        let key = make_key(0);
        assert!(!keyspace.may_have_entry(&key));
        keyspace.put_until(&key, b"old", compute_expiry(env, 1000)).unwrap().await.unwrap();
        for _ in 0..10 {
            assert!(engine.get(&key).await.unwrap().is_some());
        }
        assert!(engine.stats().row_cache_hits > 0);
        env.sleep(Duration::from_secs(2)).await;
        assert!(keyspace.may_have_entry(&key));
        engine.set_policy(Options::tiny_policy("leveled(level0=1)")).await.unwrap();
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        assert!(!keyspace.may_have_entry(&key));
        ingest_keys(&engine, 0..10).await.unwrap();
        assert!(keyspace.may_have_entry(&key));
        assert_eq!(engine.get(&key).await.unwrap(), Some(make_value(0, VALUE_BYTES)));
    });
}

/// FIFO compacts runs of level 0 into the newest of them.
#[test]
fn ingestion_that_overtakes_a_flush_does_not_hide_it() {
    for_each_seed(0..10, |seed| {
        let sim = Sim::new(seed);
        let env = sim.node_env("node");
        let compaction = "fifo(ttl=1d)".parse().unwrap();
        let options = Options { compaction, min_ingested_bytes: 1, ..Options::default() };
        sim.block_on(async {
            let engine = open_engine(&env, options).await;
            for _ in 0..15 {
                put_entry(&env, &engine, b"key", b"old").await;
                engine.flush().await.unwrap();
            }
            put_entry(&env, &engine, b"key", b"new").await;
            // A large flush takes many writes.
            put_entry(&env, &engine, b"large", &vec![0; 16 << 20]).await;
            let (flushed, ingested) =
                futures_util::join!(engine.flush(), ingest_keys(&engine, 0..1));
            flushed.and(ingested).unwrap();
            engine.compact().await.unwrap();
            assert_eq!(engine.get(b"key").await.unwrap().unwrap(), b"new");
        });
    });
}

#[test]
fn damaged_edit_of_an_ingestion_is_not_taken_for_a_torn_one() {
    run_with_engine(Options::tiny(), async |env, engine| {
        let is_manifest = |path: &PathBuf| path.to_string_lossy().contains("MANIFEST");
        let manifest = env.disk().files().into_iter().find(is_manifest).unwrap();
        let edit_offset = env.disk().read_raw(&manifest).unwrap().len() as u64;
        ingest_keys(&engine, 0..10).await.unwrap();
        engine.close().await.unwrap();
        env.disk().flip(&manifest, edit_offset + 40, 1).unwrap();
        let opened = TestEngine::open(env.clone(), Path::new(DIR), Options::tiny()).await;
        assert!(matches!(opened, Err(Error::Corruption { .. })));
    });
}

#[test]
fn damage_in_an_older_table_leaves_ingested_keys_readable() {
    run_with_engine(Options::tiny(), async |env, engine| {
        put_entry(env, &engine, b"a", b"before").await;
        put_entry(env, &engine, b"z", b"after").await;
        engine.flush().await.unwrap();
        let older = list_files(env, "sst").remove(0);
        put_entry(env, &engine, b"zz", b"later").await;
        ingest_keys(&engine, 0..10).await.unwrap();
        engine.close().await.unwrap();
        env.disk().flip(&older, 20, 1).unwrap();
        let engine = open_engine(env, Options::tiny()).await;
        engine.quarantine_damage(engine.get(b"a").await.unwrap_err()).await.unwrap();
        assert!(engine.keyspace(KeyspaceId::DEFAULT).unwrap().may_have_entry(&make_key(10)));
        assert_eq!(engine.get(&make_key(0)).await.unwrap(), Some(make_value(0, VALUE_BYTES)));
    });
}

const KEYS_PER_INGESTION: u64 = 10;

/// What is acknowledged. The last ingestion and the last write may be in doubt.
#[derive(Default)]
struct Model {
    started_ingestions: u64,
    /// `None` for a deleted key.
    values: BTreeMap<u64, Option<Vec<u8>>>,
    pending_write: Option<u64>,
}

async fn run_ingestions(engine: TestEngine, model: Rc<RefCell<Model>>) -> Result<()> {
    for _ in 0..100 {
        let start = model.borrow().started_ingestions * KEYS_PER_INGESTION;
        model.borrow_mut().started_ingestions += 1;
        let keys = start..start + KEYS_PER_INGESTION;
        ingest_keys(&engine, keys.clone()).await?;
        model.borrow_mut().values.extend(keys.map(|n| (n, Some(make_value(n, VALUE_BYTES)))));
    }
    Ok(())
}

/// Overwrites and deletes ingested keys.
async fn run_writes(
    env: SimEnv,
    engine: TestEngine,
    model: Rc<RefCell<Model>>,
    mut rng: Rng,
) -> Result<()> {
    for _ in 0..1000 {
        env.sleep(Duration::from_micros(rng.below(500))).await;
        let n = rng.below(model.borrow().started_ingestions * KEYS_PER_INGESTION + 1);
        if !model.borrow().values.contains_key(&n) {
            continue;
        }
        let value = (rng.below(3) > 0).then(|| make_value(rng.next_u64(), 1000));
        let mut batch = WriteBatch::new();
        match &value {
            Some(value) => batch.put(&make_key(n), value),
            None => batch.delete(&make_key(n)),
        }
        model.borrow_mut().pending_write = Some(n);
        engine.write(&batch, SyncMode::Durable)?.await?;
        let mut model = model.borrow_mut();
        model.pending_write = None;
        model.values.insert(n, value);
    }
    Ok(())
}

/// Adopts the outcome of what was in doubt. Returns whether the sums are right.
async fn check_model(engine: &TestEngine, model: &mut Model) -> bool {
    let scanned = BTreeMap::from_iter(collect_entries(engine, ScanRange::default()).await);
    for n in 0..model.started_ingestions * KEYS_PER_INGESTION {
        let found = engine.get(&make_key(n)).await.unwrap();
        assert_eq!(found.as_ref(), scanned.get(&make_key(n)), "read and scan of key {n}");
        if model.pending_write == Some(n) || (found.is_some() && !model.values.contains_key(&n)) {
            model.values.insert(n, found.clone());
        }
        assert_eq!(found, model.values.get(&n).cloned().flatten(), "key {n}");
    }
    model.pending_write = None;
    let ingested = model.values.len() as u64;
    assert_eq!(ingested % KEYS_PER_INGESTION, 0, "a batch is atomic");
    engine.keyspace(KeyspaceId::DEFAULT).unwrap().total(0) == ingested
}

/// Returns whether the sums were right after each of 3 crashes.
fn run_history(seed: u64) -> bool {
    let sim = Sim::new(seed);
    let mut env = sim.node_env("node");
    let mut rng = sim.rng();
    let options = draw_options(&mut rng);
    sim.block_on(create_parent_dirs(&env));
    let mut model = Model::default();
    (0..3).all(|_| {
        let engine = sim.block_on(open_engine(&env, options.clone()));
        if seed % 2 == 1 {
            env.disk().set_faults(Faults::io_errors(&mut rng));
        }
        let shared = Rc::new(RefCell::new(std::mem::take(&mut model)));
        // An injected fault ends a task.
        let ingestions = run_ingestions(engine.clone(), shared.clone());
        env.spawn(TaskClass::Background, async { drop(ingestions.await) });
        let writes = run_writes(env.clone(), engine.clone(), shared.clone(), rng.fork());
        env.spawn(TaskClass::Foreground, async { drop(writes.await) });
        sim.run_events(rng.below(8000));
        env.disk().set_faults(Faults::none());
        env = if rng.below(3) > 0 { sim.crash(&env) } else { sim.kill(&env) };
        model = shared.take();
        let engine = sim.block_on(open_engine(&env, options.clone()));
        let has_right_sums = sim.block_on(check_model(&engine, &mut model));
        drop(engine);
        env = sim.crash(&env);
        has_right_sums
    })
}

#[test]
#[ignore = "simulates many histories"]
fn ingested_entries_and_their_sums_survive_writes_faults_and_crashes() {
    for_each_seed(0..80, |seed| assert!(run_history(seed), "wrong sums"));
}

#[cfg(debug_assertions)]
#[test]
fn ingestion_that_loses_sums_is_found() {
    use coronet_probe::{Bug, Watch};
    let _watch = Watch::start(Some(Bug::IngestionLosesSums));
    assert!(!(0..10).all(run_history));
}
