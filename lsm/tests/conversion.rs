//! Opens an engine of release 57a38a05. `golden/57a38a05` is the sample that the release had of its
//! own formats: three keyspaces, two levels, expiry, unflushed writes and a quarantined block.

use coronet_lsm::env::{Env, OpenMode, TaskClass};
use coronet_lsm::{Engine, Error, KeyspaceId, Options, Result, ScanRange};
use coronet_sim::{Faults, Sim, SimEnv};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

const DIR: &str = "/data/gen-000001/core-000";

fn create_file(sim: &Sim, env: &SimEnv, path: &Path, bytes: Vec<u8>) {
    sim.block_on(env.open(path, OpenMode::CreateNew)).unwrap();
    env.disk().write_raw(path, bytes).unwrap();
}

fn load_sample(seed: u64) -> (Sim, SimEnv) {
    let sim = Sim::new(seed);
    let env = sim.node_env("a");
    sim.block_on(env.create_dir_all(Path::new(DIR))).unwrap();
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/57a38a05");
    let mut names: Vec<_> = sample.read_dir().unwrap().map(|e| e.unwrap().file_name()).collect();
    names.sort();
    for name in names {
        create_file(
            &sim,
            &env,
            &Path::new(DIR).join(&name),
            std::fs::read(sample.join(&name)).unwrap(),
        );
    }
    Path::new(DIR).ancestors().for_each(|dir| sim.block_on(env.sync_dir(dir)).unwrap());
    (sim, env)
}

fn read_files(env: &SimEnv) -> BTreeMap<PathBuf, Vec<u8>> {
    let disk = env.disk();
    disk.files().into_iter().map(|path| (path.clone(), disk.read_raw(&path).unwrap())).collect()
}

async fn open_engine(env: SimEnv) -> Result<Engine<SimEnv>> {
    Engine::open(env, Path::new(DIR), Options::tiny()).await
}

/// A write of `None` is a delete, or has expired.
async fn check_keyspace(
    engine: &Engine<SimEnv>,
    id: KeyspaceId,
    writes: impl Iterator<Item = (String, Option<String>)>,
) {
    let mut scan = engine.keyspace(id).unwrap().scan(ScanRange::default()).await.unwrap();
    for (key, value) in writes.collect::<BTreeMap<_, _>>() {
        if let Some(value) = value {
            assert_eq!(scan.next().await.unwrap(), Some((key.into(), value.into())));
        }
    }
    assert_eq!(scan.next().await.unwrap(), None);
}

async fn check_sample(env: &SimEnv) {
    let engine = open_engine(env.clone()).await.unwrap();
    let writes = (0..125usize).map(|n| {
        let value = format!("value {n} of a golden file, {}", "abc".repeat(n % 40));
        (format!("user/{:03}/name", n * 7 % 90), (!n.is_multiple_of(11)).then_some(value))
    });
    check_keyspace(&engine, KeyspaceId::DEFAULT, writes).await;
    let writes = (0..310).map(|n| {
        let value = format!("value {n} of a keyspace, {}", "repeated ".repeat(n % 50));
        (format!("entry/{:04}", n * 13 % 120), (!matches!(n % 5, 1 | 2)).then_some(value))
    });
    check_keyspace(&engine, KeyspaceId(7), writes).await;
    assert_eq!(engine.keyspaces().await[1].1.filter_prefix_bytes, Some(9));

    let damaged = engine.keyspace(KeyspaceId(9)).unwrap();
    let mut quarantined = 0;
    for n in 0..90 {
        match damaged.get(format!("entry/{n:04}").as_bytes()).await {
            Err(Error::Corruption { .. }) => quarantined += 1,
            value => assert_eq!(value.unwrap(), Some(vec![n; 200])),
        }
    }
    assert!((5..60).contains(&quarantined), "{quarantined}");
    engine.close().await.unwrap();
}

/// Returns the message; fails if the engine opens or a file changes.
fn expect_refusal(sim: &Sim, env: &SimEnv) -> String {
    let before = read_files(env);
    let error = sim.block_on(open_engine(env.clone())).map(drop).unwrap_err().to_string();
    assert!(read_files(env) == before, "files have changed: {error}");
    error
}

#[test]
fn old_engine_opens_with_its_data_and_takes_writes() {
    let (sim, env) = load_sample(1);
    create_file(&sim, &env, &Path::new(DIR).join("000008.sst"), b"an orphan".into());
    sim.block_on(async {
        check_sample(&env).await;
        let engine = open_engine(env.clone()).await.unwrap();
        let keyspace = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        keyspace.put(b"user/007/name", b"new").unwrap().await.unwrap();
        engine.flush().await.unwrap();
        engine.compact().await.unwrap();
        assert_eq!(engine.get(b"user/007/name").await.unwrap().unwrap(), b"new");
    });
}

#[test]
fn log_file_of_the_program_is_not_removed() {
    let (sim, env) = load_sample(1);
    let path = Path::new(DIR).join("2026.log");
    create_file(&sim, &env, &path, b"started".into());
    sim.block_on(check_sample(&env));
    assert_eq!(env.disk().read_raw(&path).unwrap(), b"started");
}

/// Returns whether the engine has opened and closed within `events`.
fn open_for(sim: &Sim, env: &SimEnv, events: u64) -> bool {
    let is_done = Rc::new(Cell::new(false));
    let (opening, done) = (open_engine(env.clone()), is_done.clone());
    env.spawn(TaskClass::Foreground, async move {
        opening.await.unwrap().close().await.unwrap();
        done.set(true);
    });
    sim.run_events(events);
    is_done.get()
}

#[test]
fn crash_or_kill_at_each_disk_operation_loses_nothing() {
    for stop in [Sim::crash, Sim::kill] {
        for events in 0.. {
            let (sim, mut env) = load_sample(events);
            let old_files = env.disk().files();
            let is_done = open_for(&sim, &env, events);
            env = stop(&sim, &env);
            // The power also fails in the attempt that follows.
            open_for(&sim, &env, sim.rng().below(events + 1));
            env = sim.crash(&env);
            sim.block_on(check_sample(&env));
            let mut left = env.disk().files();
            left.retain(|path| old_files.contains(path));
            assert_eq!(left, [Path::new(DIR).join("000007.sst")], "only the damaged file stays");
            if is_done {
                assert!(events > 100, "{events}");
                break;
            }
        }
    }
}

#[test]
fn engine_of_a_node_is_refused_and_unchanged() {
    let (sim, env) = load_sample(1);
    create_file(&sim, &env, Path::new("/data/node"), Vec::new());
    assert!(expect_refusal(&sim, &env).contains("start coronetd"));
}

#[test]
fn full_disk_leaves_the_old_engine() {
    let (sim, env) = load_sample(1);
    env.disk()
        .set_faults(Faults { capacity: Some(env.disk().used() + 20_000), ..Faults::default() });
    expect_refusal(&sim, &env);
    env.disk().set_faults(Faults::default());
    sim.block_on(check_sample(&env));
}

#[test]
fn damaged_table_leaves_the_old_engine() {
    let (sim, env) = load_sample(1);
    env.disk().flip(&Path::new(DIR).join("000006.sst"), 30, 1).unwrap();
    assert!(expect_refusal(&sim, &env).contains("000006.sst"));
}

#[test]
fn old_wal_without_a_manifest_is_not_taken_for_an_empty_engine() {
    let (sim, env) = load_sample(1);
    for path in env.disk().files().iter().filter(|path| path.extension() != Some("log".as_ref())) {
        sim.block_on(env.remove(path)).unwrap();
    }
    assert!(expect_refusal(&sim, &env).contains("no manifest"));
}
