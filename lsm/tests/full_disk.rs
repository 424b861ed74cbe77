//! An engine on a full disk can be opened and accepts deletes; it accepts puts once there is space.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use crate::engine_support;

use coronet_lsm::env::Env;
use coronet_lsm::{Error, KeyspaceId, KeyspaceOptions, Options, SyncMode, WriteBatch};
use coronet_sim::{Faults, Sim, SimEnv, for_each_seed};
use engine_support::{TestEngine, delete_key, make_key, make_value, open_engine, simulate};
use std::time::Duration;

fn build_options() -> Options {
    Options {
        reserve_segments: 3,
        full_probe_interval: Duration::from_millis(100),
        // Each flush is compacted into the only run of level 1, which drops tombstones.
        compaction: "leveled(level0=1,level1=64MiB,table=32KiB)".parse().unwrap(),
        ..Options::tiny()
    }
}

/// Puts one key; retries while the engine is busy.
async fn put_key(env: &SimEnv, engine: &TestEngine, n: u64) -> Result<(), Error> {
    let mut batch = WriteBatch::new();
    batch.put(&make_key(n), &make_value(n, 900));
    loop {
        match engine.write(&batch, SyncMode::Durable) {
            Err(Error::Busy { .. }) => env.sleep(Duration::from_millis(5)).await,
            written => return written?.await.map(drop),
        }
    }
}

/// Writes keys from 0 on until the disk is full; returns their number.
async fn fill_disk(env: &SimEnv, engine: &TestEngine, free_bytes: u64) -> u64 {
    let capacity = Some(env.disk().used() + free_bytes);
    env.disk().set_faults(Faults { capacity, ..Faults::none() });
    for n in 0..5_000 {
        match put_key(env, engine, n).await {
            Err(error) if error.is_disk_full() => return n,
            written => written.unwrap(),
        }
    }
    panic!("a full disk accepted 5000 writes");
}

#[test]
fn engine_opens_without_free_space() {
    for_each_seed(0..20, |seed| {
        let sim = Sim::new(seed);
        let env = sim.node_env("a");
        let written = sim.block_on(async {
            let engine = open_engine(&env, build_options()).await;
            env.sleep(Duration::from_secs(1)).await;
            fill_disk(&env, &engine, sim.rng().range(0, 1_000_000)).await
        });
        let env = sim.crash(&env);
        freeze_disk_usage(&env);
        sim.block_on(async {
            let engine = open_engine(&env, build_options()).await;
            for n in 0..written {
                assert_eq!(engine.get(&make_key(n)).await.unwrap(), Some(make_value(n, 900)));
            }
            delete_key(&env, &engine, &make_key(0)).await;
        });
    });
}

#[test]
fn full_disk_frees_the_wal_that_a_quiet_keyspace_holds() {
    let sim = Sim::new(1);
    let env = &sim.node_env("a");
    sim.block_on(async {
        let engine = open_engine(env, Options { max_wal_bytes: 8 << 20, ..build_options() }).await;
        let quiet =
            engine.create_keyspace(KeyspaceId(1), KeyspaceOptions::default()).await.unwrap();
        quiet.put(b"key", b"value").unwrap().await.unwrap();
        fill_disk(env, &engine, 1_500_000).await;
        env.sleep(Duration::from_secs(5)).await;
        assert!(engine.stats().wal_segments <= 3, "{}", engine.stats().wal_segments);
        put_key(env, &engine, 0).await.unwrap();
    });
}

#[test]
fn full_disk_frees_the_wal_that_hot_keys_hold() {
    let sim = Sim::new(1);
    let env = &sim.node_env("a");
    sim.block_on(async {
        let options =
            Options { max_wal_bytes: 8 << 20, memtable_bytes: 256 << 10, ..build_options() };
        let engine = open_engine(env, options).await;
        let capacity = Some(env.disk().used() + 1_500_000);
        env.disk().set_faults(Faults { capacity, ..Faults::none() });
        for n in 0..1000 {
            if put_key(env, &engine, n % 50).await.is_err() {
                env.sleep(Duration::from_secs(5)).await;
                put_key(env, &engine, n % 50).await.unwrap();
            }
        }
        assert!(engine.stats().writes_disk_full > 0);
    });
}

/// Leaves no free space.
fn freeze_disk_usage(env: &SimEnv) {
    let capacity = Some(env.disk().used());
    env.disk().set_faults(Faults { capacity, ..Faults::none() });
}

/// Frees the disk and checks that the engine accepts puts again.
async fn check_recovery(env: &SimEnv, engine: &TestEngine) {
    env.disk().set_faults(Faults::none());
    env.sleep(Duration::from_secs(2)).await;
    put_key(env, engine, 0).await.unwrap();
}

#[test]
fn puts_resume_after_a_manifest_change_found_no_space() {
    for_each_seed(0..4, |seed| {
        simulate(seed, async |env| {
            let engine = open_engine(&env, build_options()).await;
            env.sleep(Duration::from_secs(1)).await;
            freeze_disk_usage(&env);
            while engine.stats().background_errors == 0 {
                engine.accept_loss().await.unwrap();
            }
            check_recovery(&env, &engine).await;
        });
    });
}

#[test]
fn batch_larger_than_a_segment_gets_the_space_of_the_reserve() {
    for_each_seed(0..4, |seed| {
        simulate(seed, async |env| {
            let engine = open_engine(&env, build_options()).await;
            env.sleep(Duration::from_secs(1)).await;
            freeze_disk_usage(&env);
            let mut batch = WriteBatch::new();
            (0..4).for_each(|n| batch.put(&make_key(n), &make_value(n, 16 << 10)));
            engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
            let rejected = engine.write(&batch, SyncMode::Durable).unwrap_err();
            assert!(rejected.is_disk_full(), "{rejected}");
            check_recovery(&env, &engine).await;
        });
    });
}
