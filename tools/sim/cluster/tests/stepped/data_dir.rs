//! The data directory: identity, incarnations, and changes of the number of cores with crashes.

use std::path::Path;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_lsm::{Engine, Error, Options, SyncMode, WriteBatch};
use coronet_ring::PartitionMap;
use coronet_server::daemon::DaemonError;
use coronet_server::data_dir::{DataDir, DataDirError, DataDirOptions};
use coronet_sim::{Faults, Sim, SimEnv, for_each_seed};
use coronet_sim_cluster::SimNodeEnv;
use std::collections::BTreeSet;

const DIR: &str = "/data";
const PARTITIONS: u32 = 16;
const KEYS: u32 = 200;

fn build_options(cores: u16) -> DataDirOptions {
    DataDirOptions { cores, partitions: PARTITIONS, engine: Options::tiny() }
}

async fn open_data_dir(env: &SimEnv, cores: u16) -> Result<DataDir, DataDirError> {
    DataDir::open(&SimNodeEnv::offline(env), Path::new(DIR), &build_options(cores)).await
}

fn encode_engine_key(n: u32) -> (Vec<u8>, Vec<u8>) {
    let key = format!("key-{n}").into_bytes();
    let map = PartitionMap::new(PARTITIONS, 1).unwrap();
    let mut full = map.partition_of(&key).0.to_be_bytes().to_vec();
    full.extend_from_slice(&key);
    (key, full)
}

async fn open_engines(env: &SimEnv, data: &DataDir) -> Vec<Engine<SimNodeEnv>> {
    let mut engines = Vec::new();
    for core in 0..data.identity().cores {
        let dir = data.core_dir(core);
        engines.push(Engine::open(SimNodeEnv::offline(env), &dir, Options::tiny()).await.unwrap());
    }
    engines
}

async fn write_keys(env: &SimEnv, data: &DataDir, from: u32, to: u32) {
    let map = PartitionMap::new(PARTITIONS, data.identity().cores).unwrap();
    let engines = open_engines(env, data).await;
    for n in from..to {
        let (key, full) = encode_engine_key(n);
        let mut batch = WriteBatch::new();
        batch.put(&full, &n.to_le_bytes());
        let engine = &engines[map.core_of_key(&key).index()];
        let commit = loop {
            match engine.write(&batch, SyncMode::Durable) {
                Ok(commit) => break commit,
                Err(Error::Busy { retry_after_ms }) => {
                    env.sleep(Duration::from_millis(u64::from(retry_after_ms))).await;
                }
                Err(error) => panic!("{error}"),
            }
        };
        commit.await.unwrap();
    }
    for engine in engines {
        engine.close().await.unwrap();
    }
}

/// Checks that each key is in the engine that owns it and in no other.
async fn check_keys(env: &SimEnv, data: &DataDir, keys: u32) {
    let map = PartitionMap::new(PARTITIONS, data.identity().cores).unwrap();
    let engines = open_engines(env, data).await;
    for n in 0..keys {
        let (key, full) = encode_engine_key(n);
        for (core, engine) in engines.iter().enumerate() {
            let owner = map.core_of_key(&key).index() == core;
            let expected = owner.then(|| n.to_le_bytes().to_vec());
            assert_eq!(engine.get(&full).await.unwrap(), expected, "key {n} on core {core}");
        }
    }
    for engine in engines {
        engine.close().await.unwrap();
    }
}

#[test]
fn reopening_preserves_identity_and_partitions() {
    let sim = Sim::new(3);
    let env = sim.node_env("a");
    sim.block_on(async {
        let first = open_data_dir(&env, 2).await.unwrap();
        let again = open_data_dir(&env, 2).await.unwrap();
        assert_eq!(first.identity().node_id, again.identity().node_id);
        let other = DataDirOptions { partitions: 64, ..build_options(2) };
        let reopened =
            DataDir::open(&SimNodeEnv::offline(&env), Path::new(DIR), &other).await.unwrap();
        assert_eq!(reopened.identity().partitions, PARTITIONS);
        assert!(matches!(open_data_dir(&env, 17).await, Err(DataDirError::Placement(_))));
    });
}

#[test]
fn missing_or_damaged_identity_is_refused() {
    let sim = Sim::new(4);
    let env = sim.node_env("a");
    sim.block_on(async {
        open_data_dir(&env, 1).await.unwrap();
        let identity = Path::new("/data/node");
        env.disk().flip(identity, 20, 1).unwrap();
        let error = open_data_dir(&env, 1).await.unwrap_err().to_string();
        assert!(error.contains("/data/node") && error.contains("checksum"), "{error}");
        env.disk().flip(identity, 20, 1).unwrap();
        open_data_dir(&env, 1).await.unwrap();
        env.remove(identity).await.unwrap();
        assert!(matches!(open_data_dir(&env, 1).await, Err(DataDirError::Orphaned { .. })));
    });
}

#[test]
fn number_of_cores_can_grow_and_shrink() {
    let sim = Sim::new(5);
    let env = sim.node_env("a");
    sim.block_on(async {
        let mut keys = 0;
        for cores in [1, 3, 2, 5, 1, 4] {
            let data = open_data_dir(&env, cores).await.unwrap();
            check_keys(&env, &data, keys).await;
            write_keys(&env, &data, keys, keys + KEYS).await;
            keys += KEYS;
            check_keys(&env, &data, keys).await;
        }
        let generations = env.list(Path::new(DIR)).await.unwrap();
        let old = generations.iter().filter(|path| path.to_string_lossy().contains("gen-"));
        assert_eq!(old.count(), 1, "old generations are gone: {generations:?}");
    });
}

/// Power fails at a random point; the next start completes or reverts the change.
#[test]
fn crash_during_a_change_of_cores_loses_nothing() {
    for_each_seed(0..60, |seed| {
        let sim = Sim::new(seed);
        let mut rng = sim.rng();
        let mut env = sim.node_env("a");
        let before = 1 + rng.below(4) as u16;
        sim.block_on(async {
            let data = open_data_dir(&env, before).await.unwrap();
            write_keys(&env, &data, 0, KEYS).await;
        });
        for _ in 0..3 {
            let cores = 1 + rng.below(4) as u16;
            let task = {
                let env = env.clone();
                async move { drop(open_data_dir(&env, cores).await) }
            };
            env.spawn(coronet_lsm::env::TaskClass::Foreground, task);
            sim.run_events(rng.below(1500));
            env = sim.crash(&env);
        }
        let after = 1 + rng.below(4) as u16;
        sim.block_on(async {
            let data = open_data_dir(&env, after).await.unwrap();
            assert_eq!(data.identity().cores, after);
            check_keys(&env, &data, KEYS).await;
        });
    });
}

#[test]
fn each_start_renews_the_incarnation_also_on_a_copy() {
    let sim = Sim::new(1);
    let env = sim.node_env("node");
    let start = async |cores| {
        let data = open_data_dir(&env, cores).await.unwrap();
        write_keys(&env, &data, 0, 1).await;
        data.identity().clone()
    };
    let first = sim.block_on(start(1));
    let copy = env.disk().image();
    let second = sim.block_on(start(3));
    env.disk().restore(&copy);
    let restored = sim.block_on(start(1));
    assert_eq!([second.node_id, restored.node_id], [first.node_id; 2]);
    assert_eq!(BTreeSet::from([first, second, restored].map(|it| it.incarnation.0)).len(), 3);
}

fn limit_disk(env: &SimEnv, capacity: Option<u64>) {
    env.disk().set_faults(Faults { capacity, ..Faults::none() });
}

#[test]
fn node_stops_and_starts_on_a_disk_without_a_free_block() {
    for is_copy_on_write in [false, true] {
        let sim = Sim::new(5);
        let env = sim.node_env("a");
        if is_copy_on_write {
            env.disk().enable_copy_on_write();
        }
        sim.block_on(async {
            let before = open_data_dir(&env, 2).await.unwrap();
            write_keys(&env, &before, 0, KEYS).await;
            limit_disk(&env, Some(env.disk().used()));
            let after = open_data_dir(&env, 2).await.unwrap();
            assert_ne!(after.identity().incarnation, before.identity().incarnation);
            limit_disk(&env, Some(env.disk().used()));
            check_keys(&env, &after, KEYS).await;

            // Another writer takes all that is freed: only spare segments may go.
            limit_disk(&env, Some(0));
            let error = open_data_dir(&env, 2).await.unwrap_err();
            assert_eq!(DaemonError::from(error).exit_code(), 76);
            limit_disk(&env, None);
            check_keys(&env, &open_data_dir(&env, 2).await.unwrap(), KEYS).await;
        });
    }
}

#[test]
fn change_of_cores_on_a_full_disk_names_the_space_that_suffices() {
    let sim = Sim::new(1);
    let env = sim.node_env("node");
    sim.block_on(async {
        write_keys(&env, &open_data_dir(&env, 2).await.unwrap(), 0, KEYS).await;
        let used = env.disk().used();
        limit_disk(&env, Some(used));
        let Err(DataDirError::NoRoomForCores { from: 2, to: 1, needed_bytes }) =
            open_data_dir(&env, 1).await
        else {
            panic!("the error does not name the change");
        };
        limit_disk(&env, Some(used + needed_bytes));
        check_keys(&env, &open_data_dir(&env, 1).await.unwrap(), KEYS).await;
    });
}

#[test]
fn wal_outlasts_a_full_disk_that_copies_on_write() {
    let sim = Sim::new(6);
    let env = sim.node_env("a");
    env.disk().enable_copy_on_write();
    let open = |env: &SimEnv| {
        let options = Options { reserve_segments: 1, ..Options::tiny() };
        sim.block_on(Engine::open(SimNodeEnv::offline(env), Path::new(DIR), options)).unwrap()
    };
    let engine = open(&env);
    // The first write meets the full disk with the header of a segment, the second with its batch.
    for key in [b"a", b"b"] {
        sim.run_for(Duration::from_secs(30));
        limit_disk(&env, Some(0));
        let mut batch = WriteBatch::new();
        batch.put(key, b"v");
        let commit = engine.write(&batch, SyncMode::Durable).unwrap();
        sim.run_for(Duration::from_secs(30));
        assert!(engine.check_writable().unwrap_err().is_disk_full());
        limit_disk(&env, None);
        sim.block_on(commit).unwrap();
    }
    drop(engine);
    let engine = open(&sim.crash(&env));
    for key in [b"a", b"b"] {
        assert_eq!(sim.block_on(engine.get(key)).unwrap(), Some(b"v".to_vec()));
    }
}
