//! Durable sums across flushes, restarts, checkpoints and changes of cores.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use crate::engine_support;

use coronet_lsm::env::Env;
use coronet_lsm::{
    Engine, Keyspace, KeyspaceId, KeyspaceOptions, Millis, Options, ScanRange, SummedPut, SyncMode,
    WriteBatch,
};
use coronet_sim::{Sim, SimEnv};
use engine_support::{
    TestEngine, compute_expiry, link_into, list_files, open_engine, simulate, sleep_until,
};
use std::path::Path;
use std::time::Duration;

const OTHER: KeyspaceId = KeyspaceId(3);

fn build_addition(keyspace: KeyspaceId, group: u16, slot: u8, delta: u64) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.in_keyspace(keyspace).add(group, slot, delta);
    batch
}

async fn commit_batch(engine: &TestEngine, batch: &WriteBatch) {
    engine.write(batch, SyncMode::Durable).unwrap().await.unwrap();
}

fn read_sum(keyspace: &Keyspace<SimEnv>, group: u16, slot: u8) -> u64 {
    keyspace.sums(group).map_or(0, |sums| sums[usize::from(slot)])
}

#[test]
fn addition_is_visible_before_its_commit() {
    simulate(1, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let keyspace = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        assert_eq!(keyspace.sums(700), None);
        assert_eq!(keyspace.total(700), 0);
        let mut batch = build_addition(KeyspaceId::DEFAULT, 700, 3, u64::MAX);
        batch.add(700, 9, 5);
        let commit = engine.write(&batch, SyncMode::Durable).unwrap();
        assert!(engine.visible_seq() < commit.seq());
        assert_eq!(read_sum(&keyspace, 700, 3), u64::MAX);
        assert_eq!(read_sum(&keyspace, 700, 9), 5);
        assert_eq!(keyspace.total(700), 4);
        commit.await.unwrap();
        assert_eq!(engine.stats().entries_written, 0, "additions do not count as entries");
        commit_batch(&engine, &build_addition(KeyspaceId::DEFAULT, 700, 3, 1)).await;
        commit_batch(&engine, &build_addition(KeyspaceId::DEFAULT, 700, 9, 0u64.wrapping_sub(5)))
            .await;
        assert_eq!(keyspace.sums(700), None, "all sums are zero again");
        engine.close().await.unwrap();
    });
}

#[test]
fn memtable_with_additions_alone_is_flushed_without_a_table() {
    simulate(2, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        commit_batch(&engine, &build_addition(KeyspaceId::DEFAULT, 1, 2, 3)).await;
        engine.flush().await.unwrap();
        assert_eq!(engine.stats().flushes, 1);
        assert!(list_files(&env, "sst").is_empty());
        commit_batch(&engine, &build_addition(KeyspaceId::DEFAULT, 1, 2, 4)).await;
        engine.close().await.unwrap();
        let engine = open_engine(&env, Options::tiny()).await;
        assert_eq!(engine.stats().replayed_entries, 1, "the first addition was flushed");
        assert_eq!(read_sum(&engine.keyspace(KeyspaceId::DEFAULT).unwrap(), 1, 2), 7);
        engine.close().await.unwrap();
    });
}

#[test]
fn flushed_and_recent_additions_add_up_and_can_cancel() {
    simulate(2, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let keyspace = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        let read_all =
            || (keyspace.sums(1).map(|sums| sums[2]), keyspace.sum(1, 2), keyspace.total(1));
        for (delta, sum) in [(3, 3), (4, 7), (7_u64.wrapping_neg(), 0)] {
            let expected = ((sum != 0).then_some(sum), sum, sum);
            commit_batch(&engine, &build_addition(KeyspaceId::DEFAULT, 1, 2, delta)).await;
            assert_eq!(read_all(), expected);
            engine.flush().await.unwrap();
            assert_eq!(read_all(), expected);
        }
        engine.close().await.unwrap();
    });
}

#[test]
fn recreated_keyspace_starts_without_sums() {
    simulate(3, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let keyspace = engine.create_keyspace(OTHER, KeyspaceOptions::default()).await.unwrap();
        commit_batch(&engine, &build_addition(OTHER, 1, 1, 1)).await;
        engine.flush().await.unwrap();
        commit_batch(&engine, &build_addition(OTHER, 1, 1, 1)).await;
        commit_batch(&engine, &build_addition(KeyspaceId::DEFAULT, 1, 1, 9)).await;
        engine.drop_keyspace(OTHER).await.unwrap();
        assert_eq!(keyspace.total(1), 0);
        engine.create_keyspace(OTHER, KeyspaceOptions::default()).await.unwrap();
        commit_batch(&engine, &build_addition(OTHER, 1, 1, 5)).await;
        engine.close().await.unwrap();
        let engine = open_engine(&env, Options::tiny()).await;
        assert_eq!(engine.keyspace(OTHER).unwrap().total(1), 5);
        assert_eq!(engine.keyspace(KeyspaceId::DEFAULT).unwrap().total(1), 9);
        engine.close().await.unwrap();
    });
}

#[test]
fn sums_stay_when_entries_expire() {
    simulate(4, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let expiry = compute_expiry(&env, 100);
        let mut batch = build_addition(KeyspaceId::DEFAULT, 0, 0, 1);
        batch.put_until(b"\0\0key", b"value", expiry);
        commit_batch(&engine, &batch).await;
        engine.flush().await.unwrap();
        sleep_until(&env, expiry).await;
        engine.compact().await.unwrap();
        assert_eq!(engine.get(b"\0\0key").await.unwrap(), None);
        assert_eq!(engine.keyspace(KeyspaceId::DEFAULT).unwrap().total(0), 1);
        engine.close().await.unwrap();
    });
}

#[test]
fn checkpoint_has_flushed_and_unflushed_sums() {
    simulate(5, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        commit_batch(&engine, &build_addition(KeyspaceId::DEFAULT, 8, 0, 1)).await;
        engine.flush().await.unwrap();
        commit_batch(&engine, &build_addition(KeyspaceId::DEFAULT, 8, 0, 10)).await;
        let dir = Path::new("/data/copy");
        engine.checkpoint(dir).await.unwrap();
        commit_batch(&engine, &build_addition(KeyspaceId::DEFAULT, 8, 0, 100)).await;
        engine.flush().await.unwrap();
        let copy = Engine::open(env.clone(), dir, Options::tiny()).await.unwrap();
        assert_eq!(copy.keyspace(KeyspaceId::DEFAULT).unwrap().total(8), 11);
        copy.close().await.unwrap();
        engine.close().await.unwrap();
    });
}

/// Keys of the partitions `from..to`.
fn make_partition_range(from: u16, to: u16) -> ScanRange {
    ScanRange { start: from.to_be_bytes().to_vec(), end: Some(to.to_be_bytes().to_vec()) }
}

#[test]
fn sums_follow_their_partition_when_the_number_of_cores_changes() {
    let sources = ["/data/old/0", "/data/old/1"].map(|dir| Path::new(dir).to_owned());
    simulate(6, async |env| {
        for (n, dir) in sources.iter().enumerate() {
            let engine = Engine::open(env.clone(), dir, Options::tiny()).await.unwrap();
            engine.create_keyspace(OTHER, KeyspaceOptions::default()).await.unwrap();
            for group in n as u16 * 300..(n as u16 + 1) * 300 {
                commit_batch(&engine, &build_addition(OTHER, group, 1, u64::from(group) + 1)).await;
            }
            engine.flush().await.unwrap();
            engine.close().await.unwrap();
        }
        for (n, (from, to)) in [(0, 200), (200, 400), (400, 600)].into_iter().enumerate() {
            let dir = format!("/data/new/{n}");
            let range = make_partition_range(from, to);
            link_into(&env, &sources, Path::new(&dir), &range, &Options::tiny()).await.unwrap();
            let engine = Engine::open(env.clone(), Path::new(&dir), Options::tiny()).await.unwrap();
            let keyspace = engine.keyspace(OTHER).unwrap();
            for group in 0..600 {
                let expected = if (from..to).contains(&group) { u64::from(group) + 1 } else { 0 };
                assert_eq!(keyspace.total(group), expected, "partition {group} in engine {n}");
            }
            engine.close().await.unwrap();
        }
    });
}

/// Manifest bytes as a percentage of user bytes, for random writes that change one sum each. The
/// memtable size and the number of sums have the same ratio as 64 MiB and 1024 partitions.
fn measure_manifest_percent(value_len: usize) -> f64 {
    let sim = Sim::new(7);
    let env = sim.node_env("a");
    let options =
        Options { memtable_bytes: 4 << 20, wal_segment_bytes: 4 << 20, ..Options::default() };
    let mut rng = sim.rng();
    sim.block_on(async {
        let engine = open_engine(&env, options).await;
        let mut batch = WriteBatch::new();
        while engine.stats().flushes < 4 {
            let group = rng.below(64) as u16;
            let key = [&group.to_be_bytes()[..], &rng.next_u64().to_be_bytes()].concat();
            batch.clear();
            batch.put(&key, &vec![0; value_len]);
            batch.add(group, rng.below(256) as u8, rng.next_u64());
            match engine.write(&batch, SyncMode::Buffered) {
                Ok(commit) if rng.below(100) == 0 => drop(commit.await.unwrap()),
                Ok(_) => {}
                Err(_) => env.sleep(Duration::from_millis(5)).await,
            }
        }
        let stats = engine.stats();
        engine.close().await.unwrap();
        100.0 * stats.manifest_bytes as f64 / stats.user_bytes as f64
    })
}

#[test]
fn sums_add_little_to_what_a_flush_writes() {
    let large = measure_manifest_percent(1024);
    let small = measure_manifest_percent(100);
    assert!(large < 1.0, "{large} % for values of 1 KiB");
    assert!(small < 6.0, "{small} % for values of 100 bytes");
}

#[test]
fn summed_put_is_replayed_and_a_refused_one_leaves_nothing() {
    simulate(9, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let ttl = Duration::from_secs(100);
        let options = KeyspaceOptions { default_ttl: Some(ttl), ..KeyspaceOptions::default() };
        engine.create_keyspace(OTHER, options).await.unwrap();
        let put = SummedPut { key: b"a", value: b"v", expires_at: None, additions: &[(1, 2, 3)] };
        for id in [KeyspaceId::DEFAULT, OTHER] {
            let write = |put| engine.keyspace(id).unwrap().put_summed(&put, SyncMode::Durable);
            let value = &vec![0; Options::tiny().max_value_bytes + 1];
            let expires_at = Some(Millis(env.wall_micros() / 1000 + 50_000));
            write(put).unwrap().await.unwrap();
            assert!(write(SummedPut { value, expires_at, ..put }).is_err());
            write(SummedPut { key: b"b", expires_at, ..put }).unwrap().await.unwrap();
            assert_eq!(engine.keyspace(id).unwrap().get(b"b").await.unwrap().unwrap(), b"v");
        }
        assert_eq!((engine.stats().entries_written, engine.stats().user_bytes), (4, 8));
        engine.close().await.unwrap();
        let engine = open_engine(&env, Options::tiny()).await;
        assert_eq!(engine.stats().replayed_entries, 8);
        env.sleep(ttl * 2).await;
        for id in [KeyspaceId::DEFAULT, OTHER] {
            let keyspace = engine.keyspace(id).unwrap();
            assert_eq!(read_sum(&keyspace, 1, 2), 6);
            assert_eq!(keyspace.get(b"a").await.unwrap().is_none(), id == OTHER);
            assert_eq!(keyspace.get(b"b").await.unwrap(), None);
        }
        engine.close().await.unwrap();
    });
}
