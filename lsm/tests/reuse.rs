//! Overwrites reuse the memory of the memtable, and no reader notices.

use std::ops::Range;

use coronet_lsm::{Options, ScanRange, SyncMode, WriteBatch};
use coronet_probe::{Bug, Watch};
use coronet_sim::{Sim, SimEnv};

use crate::engine_support::{TestEngine, open_engine, write_batch};

fn build_value(number: u16) -> Vec<u8> {
    number.to_le_bytes().repeat(500)
}

fn build_batch(key: &[u8], number: u16) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(key, &build_value(number));
    batch
}

async fn overwrite(env: &SimEnv, engine: &TestEngine, numbers: Range<u16>) {
    for number in numbers {
        write_batch(env, engine, &build_batch(b"k", number)).await;
    }
}

fn run_with_engine<T>(test: impl AsyncFnOnce(&SimEnv, TestEngine) -> T) -> T {
    let sim = Sim::new(0);
    let env = sim.node_env("a");
    sim.block_on(async { test(&env, open_engine(&env, Options::tiny()).await).await })
}

fn check_trap(bug: Bug, ends_well: impl AsyncFn(&SimEnv, TestEngine) -> bool) {
    assert!(run_with_engine(&ends_well));
    if coronet_probe::AVAILABLE {
        let _watch = Watch::start(Some(bug));
        assert!(!run_with_engine(&ends_well), "{bug}");
    }
}

#[test]
fn hot_key_is_flushed_only_for_the_limit_of_the_wal_also_after_a_restart() {
    run_with_engine(async |env, engine| {
        overwrite(env, &engine, 0..70).await;
        assert_eq!(engine.stats().flushes, 0);
        engine.close().await.unwrap();
        let engine = open_engine(env, Options::tiny()).await;
        assert!(engine.stats().memtable_bytes < 16 << 10);
        assert!(engine.get(b"k").await.unwrap() == Some(build_value(69)));
        for number in 70..500 {
            overwrite(env, &engine, number..number + 1).await;
            assert!(engine.stats().wal_segments <= 10, "{}", engine.stats().wal_segments);
        }
        assert!((1..=5).contains(&engine.stats().flushes), "{}", engine.stats().flushes);
    });
}

#[test]
fn reader_sees_the_committed_value_behind_uncommitted_ones() {
    check_trap(Bug::VisibleValueReused, async |env, engine| {
        overwrite(env, &engine, 0..3).await;
        let _commits =
            [3, 4, 5].map(|n| engine.write(&build_batch(b"k", n), SyncMode::Durable).unwrap());
        engine.get(b"k").await.unwrap() == Some(build_value(2))
    });
}

#[test]
fn scan_reads_the_value_of_its_snapshot() {
    check_trap(Bug::PinnedRevisionFreed, async |env, engine| {
        write_batch(env, &engine, &build_batch(b"first", 0)).await;
        overwrite(env, &engine, 0..2).await;
        let mut scan = engine.scan(ScanRange::default()).await.unwrap();
        overwrite(env, &engine, 2..8).await;
        scan.advance().await.unwrap();
        scan.entry().is_some_and(|(_, value)| value == build_value(1))
    });
}
