//! Revisions cost what they change, and every reader gets them whole.

use std::path::Path;

use coronet_lsm::inspect::{WalContent, check_segment_contents};
use coronet_lsm::{CheckpointReader, KeyspaceId, Options, ScanRange, SyncMode, WriteBatch};
use coronet_sim::{Sim, SimEnv};

use crate::engine_support::{TestEngine, list_files, make_value, open_engine, write_batch};

const LEN: usize = 50_000;

fn build_options() -> Options {
    Options { memtable_bytes: 8 * LEN, max_value_bytes: 2 * LEN, ..Options::tiny() }
}

fn build_value(number: usize) -> Vec<u8> {
    let mut value = make_value(0, LEN);
    value.splice(number * 100..number * 100, number.to_le_bytes());
    value
}

fn build_batch(key: &[u8], number: usize) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.mark_revisions();
    let value = coronet_lsm::SharedBytes::new(build_value(number));
    let expiry = number.is_multiple_of(3).then_some(coronet_lsm::Millis(1 << 60));
    match (number % 4, expiry) {
        (0 | 1, _) => batch.put_shared(key, (&value, Some(&value)), expiry),
        (2, _) => batch.put_shared(key, (&value, None), expiry),
        (_, Some(at)) => batch.put_until(key, &value, at),
        (_, None) => batch.put(key, &value),
    }
    batch
}

async fn revise(env: &SimEnv, engine: &TestEngine, numbers: std::ops::Range<usize>) {
    for number in numbers {
        write_batch(env, engine, &build_batch(b"k", number)).await;
    }
}

fn run_with_engine<T>(test: impl AsyncFnOnce(&SimEnv, TestEngine) -> T) -> T {
    let sim = Sim::new(0);
    let env = sim.node_env("a");
    sim.block_on(async { test(&env, open_engine(&env, build_options()).await).await })
}

#[test]
fn revision_takes_one_page_and_no_flush_even_beside_scans() {
    run_with_engine(async |env, engine| {
        for first in (0..60).step_by(3) {
            let _scan = engine.scan(ScanRange::default()).await.unwrap();
            revise(env, &engine, first..first + 3).await;
        }
        let stats = engine.stats();
        assert_eq!(stats.flushes, 0);
        assert!(stats.wal_bytes < LEN as u64 + 70 * 4096, "{}", stats.wal_bytes);
        let mut patches = Vec::new();
        for path in list_files(env, "wal") {
            check_segment_contents(&env.disk().read_raw(&path).unwrap(), |content| {
                if let WalContent::Patch { patch, .. } = content {
                    patches.push(patch.len());
                }
            });
        }
        assert_eq!(patches.iter().filter(|len| **len < 200).count(), 59, "{patches:?}");
    });
}

#[test]
fn shared_read_outlives_its_revision_and_a_flush() {
    run_with_engine(async |env, engine| {
        let keyspace = engine.keyspace(coronet_lsm::KeyspaceId::default()).unwrap();
        let mut reads = Vec::new();
        for number in 0..12 {
            revise(env, &engine, number..number + 1).await;
            reads.push(keyspace.get_latest_shared(b"k").await.unwrap().unwrap());
            assert!(matches!(reads[number], coronet_lsm::ReadValue::Shared { .. }));
        }
        engine.flush().await.unwrap();
        assert!(*keyspace.get_latest_shared(b"k").await.unwrap().unwrap() == build_value(11));
        assert!(reads.iter().zip(0..).all(|(read, number)| **read == build_value(number)));
    });
}

#[test]
fn reader_sees_the_committed_revision_behind_uncommitted_ones() {
    run_with_engine(async |env, engine| {
        revise(env, &engine, 0..3).await;
        let _commits =
            [3, 4, 5].map(|n| engine.write(&build_batch(b"k", n), SyncMode::Durable).unwrap());
        assert!(engine.get(b"k").await.unwrap() == Some(build_value(2)));
        assert!(engine.get_latest(b"k").await.unwrap() == Some(build_value(5)));
    });
}

#[test]
fn checkpoint_has_the_whole_value() {
    run_with_engine(async |env, engine| {
        revise(env, &engine, 0..3).await;
        engine.flush().await.unwrap();
        revise(env, &engine, 3..6).await;
        let dir = Path::new("/data/copy");
        engine.checkpoint(dir).await.unwrap();
        let reader = CheckpointReader::open(env.clone(), dir).await.unwrap();
        let scan = reader.scan(KeyspaceId::DEFAULT, ScanRange::default()).await.unwrap().unwrap();
        assert!(scan.entry().unwrap().1 == build_value(5));
    });
}

#[cfg(debug_assertions)]
mod seeded {
    use coronet_probe::{Bug, Watch};

    use super::*;
    use crate::engine_support::DIR;

    #[test]
    fn scan_reads_the_revision_of_its_snapshot() {
        for bug in [None, Some(Bug::PinnedRevisionFreed)] {
            let _watch = Watch::start(bug);
            run_with_engine(async |env, engine| {
                write_batch(env, &engine, &build_batch(b"first", 0)).await;
                revise(env, &engine, 0..2).await;
                let mut scan = engine.scan(ScanRange::default()).await.unwrap();
                revise(env, &engine, 2..8).await;
                scan.advance().await.unwrap();
                assert_eq!(scan.entry().unwrap().1 == build_value(1), bug.is_none());
            });
        }
    }

    #[test]
    fn patch_finds_its_base_after_a_start_with_smaller_memtables() {
        for bug in [None, Some(Bug::ReplaySeparatesPatch)] {
            let _watch = Watch::start(bug);
            run_with_engine(async |env, engine| {
                revise(env, &engine, 0..3).await;
                engine.close().await.unwrap();
                let options = Options { memtable_bytes: LEN, ..build_options() };
                match TestEngine::open(env.clone(), Path::new(DIR), options).await {
                    Ok(engine) => assert!(
                        bug.is_none() && engine.get(b"k").await.unwrap() == Some(build_value(2))
                    ),
                    Err(error) => {
                        assert!(bug.is_some() && error.to_string().contains("patch"), "{error}")
                    }
                }
            });
        }
    }
}
