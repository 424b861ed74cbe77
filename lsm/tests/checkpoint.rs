//! Checkpoints of an engine under load: each opens as an engine of its own and holds a prefix of
//! the history that covers every write committed before the call.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::crash_support;

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_lsm::{Engine, Error, KeyspaceId, Options, SyncMode, WriteBatch};
use coronet_sim::{Rng, Sim, SimEnv, for_each_seed};

use crash_support::model::{Contents, End, Model};
use crash_support::workload::Workload;
use crash_support::{
    DIR, create_keyspaces, create_parent_dirs, draw_options, scan_keyspaces, scan_with_time,
};

fn make_checkpoint_path(n: usize) -> PathBuf {
    PathBuf::from(format!("/data/checkpoint-{n}"))
}

async fn open_engine(env: &SimEnv, dir: &Path, options: &Options) -> Engine<SimEnv> {
    Engine::open(env.clone(), dir, options.clone()).await.expect("open")
}

/// Opens checkpoint `n` and checks that it holds a prefix of `from` to `to` batches.
fn check_checkpoint(world: &World, n: usize, from: usize, to: usize) {
    let (now, contents) = world.sim.block_on(async {
        let copy = open_engine(&world.env, &make_checkpoint_path(n), &world.options).await;
        let found = scan_with_time(&world.env, &copy).await;
        copy.close().await.expect("close");
        found
    });
    world.model.borrow().check_scan(&contents.expect("scan"), from, to, now);
}

struct World {
    sim: Sim,
    env: SimEnv,
    rng: Rng,
    options: Options,
    model: Rc<RefCell<Model>>,
}

impl World {
    fn new(seed: u64) -> Self {
        let sim = Sim::new(seed);
        let env = sim.node_env("node");
        let mut rng = sim.rng();
        let options = draw_options(&mut rng);
        sim.block_on(create_parent_dirs(&env));
        World { sim, env, rng, options, model: Rc::default() }
    }

    /// Opens the engine and runs a workload on it for a random time.
    fn start_workload(&mut self) -> Rc<Workload> {
        let engine = self.sim.block_on(async {
            let engine = open_engine(&self.env, Path::new(DIR), &self.options).await;
            create_keyspaces(&engine).await;
            engine
        });
        let workload = Workload::with_width(&self.env, engine, &self.model, self.rng.fork(), true);
        workload.start();
        let events = self.rng.below(4_000);
        self.sim.run_events(events);
        workload
    }
}

#[test]
fn checkpoint_under_load_is_a_prefix_of_the_history() {
    let tables = Cell::new(0);
    let copied = Cell::new(0);
    for_each_seed(0..40, |seed| {
        let mut world = World::new(seed);
        let workload = world.start_workload();
        let mut spans = Vec::new();
        for n in 0..3 {
            let from = world.model.borrow().committed_len();
            let done = world
                .sim
                .block_on(workload.engine.checkpoint(&make_checkpoint_path(n)))
                .expect("copy");
            spans.push((from, world.model.borrow().len()));
            tables.set(tables.get() + done.tables);
            copied.set(copied.get() + done.copied_bytes);
            let events = world.rng.below(3_000);
            world.sim.run_events(events);
            // The checkpoint must open while the engine is still running.
            check_checkpoint(&world, n, spans[n].0, spans[n].1);
        }
        world.sim.block_on(workload.stop());
        for (n, (from, to)) in spans.into_iter().enumerate() {
            // The engine has since compacted the shared SSTables and recycled the WAL segments.
            check_checkpoint(&world, n, from, to);
        }
        let found = world.sim.block_on(scan_with_time(&world.env, &workload.engine));
        let all = world.model.borrow().len();
        world.model.borrow().check_scan(&found.1.expect("scan"), all, all, found.0);
    });
    assert!(tables.get() > 40 && copied.get() > 1 << 20, "{tables:?} tables, {copied:?} bytes");
}

#[test]
fn crash_during_checkpoint_leaves_all_of_it_or_nothing() {
    let whole = Cell::new(0);
    let nothing = Cell::new(0);
    for_each_seed(100..180, |seed| {
        let mut world = World::new(seed);
        let workload = world.start_workload();
        let from = world.model.borrow().committed_len();
        let engine = workload.engine.clone();
        let returned = Rc::new(Cell::new(false));
        let reported = returned.clone();
        world.env.spawn(TaskClass::Background, async move {
            engine.checkpoint(&make_checkpoint_path(0)).await.expect("copy");
            reported.set(true);
        });
        let events = world.rng.below(600);
        world.sim.run_events(events);
        let end = [End::Power, End::Process][world.rng.index(2)];
        drop(workload);
        world.env = match end {
            End::Power => world.sim.crash(&world.env),
            End::Process | End::Closed => world.sim.kill(&world.env),
        };
        let World { sim, env, options, model, .. } = &world;
        let to = model.borrow().len();
        let exists = sim.block_on(env.list(&make_checkpoint_path(0))).is_ok();
        assert!(exists || !returned.get(), "a completed checkpoint is missing");
        if exists {
            check_checkpoint(&world, 0, from, to);
        }
        let engine = sim.block_on(open_engine(env, Path::new(DIR), options));
        let (now, contents) = sim.block_on(scan_with_time(env, &engine));
        let contents = contents.expect("scan");
        model.borrow_mut().check_recovered(&contents, end, now);
        let again = sim.block_on(engine.checkpoint(&make_checkpoint_path(0)));
        if exists {
            whole.set(whole.get() + 1);
            assert!(matches!(again, Err(Error::Io { .. })), "{again:?}");
        } else {
            nothing.set(nothing.get() + 1);
            again.expect("the remains of the crashed checkpoint are removed");
            check_checkpoint(&world, 0, 0, 0);
        }
    });
    let is_single_seed = std::env::var_os("CORONET_SIM_SEED").is_some();
    assert!(is_single_seed || (whole.get() > 5 && nothing.get() > 5), "{whole:?} {nothing:?}");
}

#[test]
fn write_to_engine_or_checkpoint_leaves_the_other_unchanged() {
    let sim = Sim::new(7);
    let env = sim.node_env("node");
    let options = Options::tiny();
    let put = async |engine: &Engine<SimEnv>, key: &[u8], value: &[u8]| {
        let mut batch = WriteBatch::new();
        batch.put(key, value);
        engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
    };
    let to_contents = |pairs: &[(&[u8], &[u8])]| -> Contents {
        pairs.iter().map(|(k, v)| (k.to_vec(), v.to_vec())).collect()
    };
    sim.block_on(async {
        create_parent_dirs(&env).await;
        let engine = open_engine(&env, Path::new(DIR), &options).await;
        put(&engine, b"table", b"1").await;
        engine.flush().await.unwrap();
        put(&engine, b"wal", b"1").await;
        let made = engine.checkpoint(&make_checkpoint_path(0)).await.unwrap();
        assert_eq!(made.tables, 1);
        assert!(made.copied_bytes > 0 && made.linked_bytes > 0);
        let copy = open_engine(&env, &make_checkpoint_path(0), &options).await;
        put(&engine, b"engine", b"2").await;
        put(&copy, b"copy", b"2").await;
        for engine in [&engine, &copy] {
            put(engine, b"table", b"3").await;
            engine.flush().await.unwrap();
            engine.compact().await.unwrap();
        }
        let common: [(&[u8], &[u8]); 2] = [(b"table", b"3"), (b"wal", b"1")];
        let own = to_contents(&[common[0], common[1], (b"engine", b"2")]);
        assert_eq!(scan_keyspaces(&engine).await.unwrap(), own);
        let own = to_contents(&[common[0], common[1], (b"copy", b"2")]);
        assert_eq!(scan_keyspaces(&copy).await.unwrap(), own);
        // An empty engine has nothing to copy; missing parent directories are created.
        let empty = open_engine(&env, Path::new("/data/empty"), &options).await;
        let made = empty.checkpoint(Path::new("/backups/today/empty")).await.unwrap();
        assert_eq!(made.tables, 0);
        assert_eq!(made.copied_bytes, 0);
        let copy = open_engine(&env, Path::new("/backups/today/empty"), &options).await;
        assert!(scan_keyspaces(&copy).await.unwrap().is_empty());
        empty.close().await.unwrap();
        let rejected = empty.checkpoint(&make_checkpoint_path(1)).await;
        assert!(matches!(rejected, Err(Error::Closed)), "{rejected:?}");
    });
}

#[test]
fn wal_segments_are_recycled_after_a_checkpoint() {
    let sim = Sim::new(8);
    let env = sim.node_env("node");
    let options = Options::tiny();
    sim.block_on(async {
        create_parent_dirs(&env).await;
        let engine = open_engine(&env, Path::new(DIR), &options).await;
        for n in 0..600u64 {
            let mut batch = WriteBatch::new();
            batch.put(&n.to_be_bytes(), &[7; 700]);
            let written = loop {
                match engine.write(&batch, SyncMode::Durable) {
                    Ok(written) => break written,
                    Err(error) => assert!(matches!(error, Error::Busy { .. }), "{error}"),
                }
                env.sleep(Duration::from_millis(5)).await;
            };
            if n == 300 {
                // The checkpoint must contain everything committed so far.
                written.await.unwrap();
                let engine = engine.clone();
                env.spawn(TaskClass::Background, async move {
                    engine.checkpoint(&make_checkpoint_path(0)).await.unwrap();
                });
            }
            env.sleep(Duration::from_micros(100)).await;
        }
        engine.flush().await.unwrap();
        env.sleep(Duration::from_secs(1)).await;
        assert!(engine.stats().wal_segments <= 1, "{}", engine.stats().wal_segments);
        let copy = open_engine(&env, &make_checkpoint_path(0), &options).await;
        assert!(copy.keyspace(KeyspaceId::DEFAULT).is_ok());
        let rows = scan_keyspaces(&copy).await.unwrap().len();
        assert!(rows >= 300, "{rows}");
    });
}
