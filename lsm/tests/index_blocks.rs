//! Damage of index blocks and filter blocks that are not in memory.

use crate::engine_support::{
    TestEngine, collect_entries, list_files, make_key, make_value, open_engine, simulate,
    write_batch,
};
use coronet_lsm::env::Env;
use coronet_lsm::{CachedRead, Error, Options, ScanRange, WriteBatch};
use coronet_sim::SimEnv;
use std::path::PathBuf;
use std::time::Duration;

const KEYS: u64 = 2000;

fn build_options() -> Options {
    Options {
        cache_bytes: 0,
        block_bytes: 512,
        index_block_entries: 8,
        filter_bits_per_key: 60,
        memtable_bytes: 1 << 20,
        ..Options::tiny()
    }
}

/// Writes one SSTable. Returns it with offsets in the middle of index, filter and second index.
async fn write_table(env: &SimEnv) -> (PathBuf, [u64; 3]) {
    let engine = open_engine(env, build_options()).await;
    for first in (0..KEYS).step_by(100) {
        let mut batch = WriteBatch::new();
        (first..first + 100).for_each(|n| batch.put(&make_key(n), &make_value(n, 150)));
        write_batch(env, &engine, &batch).await;
    }
    engine.flush().await.unwrap();
    engine.close().await.unwrap();
    let [path] = &list_files(env, "sst")[..] else { panic!("expected exactly one SSTable") };
    let bytes = env.disk().read_raw(path).unwrap();
    let footer = &bytes[bytes.len() - 4096..];
    let read_field =
        |at: usize| u64::from(u32::from_le_bytes(footer[at..at + 4].try_into().unwrap()));
    let index = read_field(32);
    let filter = read_field(40);
    let index_len = read_field(48);
    let filter_len = read_field(52);
    (
        path.clone(),
        [index + index_len / 2, filter + filter_len / 2, filter + filter_len + index_len / 2],
    )
}

async fn count_unreadable_keys(engine: &TestEngine) -> usize {
    let mut unreadable = 0;
    for n in 0..KEYS {
        match engine.get(&make_key(n)).await {
            Ok(found) => assert_eq!(found, Some(make_value(n, 150)), "key {n}"),
            Err(Error::Corruption { .. } | Error::Io { .. }) => unreadable += 1,
            Err(other) => panic!("{other}"),
        }
    }
    unreadable
}

#[test]
fn only_damage_of_both_copies_of_an_index_block_loses_keys() {
    let cases = [[0, 1], [1, 2], [0, 2]].into_iter();
    for (parts, is_unreadable) in cases.flat_map(|parts| [(parts, false), (parts, true)]) {
        simulate(1, async |env| {
            let (path, offsets) = write_table(&env).await;
            for offset in parts.map(|part| offsets[part]) {
                match is_unreadable {
                    true => env.disk().break_sector(&path, offset).unwrap(),
                    false => env.disk().flip(&path, offset, 1).unwrap(),
                }
            }
            let engine = open_engine(&env, build_options()).await;
            let unreadable = count_unreadable_keys(&engine).await;
            let expected = if parts == [0, 2] { 1..100 } else { 0..1 };
            assert!(expected.contains(&unreadable), "{parts:?}: {unreadable}");
            engine.scrub_now();
            env.sleep(Duration::from_secs(1000)).await;
            assert!(!list_files(&env, "sst").contains(&path), "{parts:?}: not rewritten");
            assert_eq!(count_unreadable_keys(&engine).await, unreadable);
        });
    }
}

#[test]
fn reads_skip_an_index_block_whose_loss_was_accepted() {
    simulate(1, async |env| {
        let (path, [first, _, second]) = write_table(&env).await;
        env.disk().flip(&path, first, 1).unwrap();
        env.disk().flip(&path, second, 1).unwrap();
        let engine = open_engine(&env, build_options()).await;
        let unreadable = count_unreadable_keys(&engine).await;
        env.sleep(Duration::from_secs(10)).await;
        engine.accept_loss().await.unwrap();
        engine.close().await.unwrap();

        let engine = open_engine(&env, build_options()).await;
        let left = KEYS as usize - unreadable;
        let found = engine.multi_get(&(0..KEYS).map(make_key).collect::<Vec<_>>()).await.unwrap();
        assert_eq!(found.iter().flatten().count(), left);
        assert_eq!(collect_entries(&engine, ScanRange::default()).await.len(), left);
    });
}

#[test]
fn bad_filter_block_is_not_read_again_until_a_scrub_finds_it_intact() {
    for is_unreadable in [false, true] {
        simulate(1, async |env| {
            let (path, [_, filter, _]) = write_table(&env).await;
            match is_unreadable {
                true => env.disk().break_sector(&path, filter).unwrap(),
                false => env.disk().flip(&path, filter, 1).unwrap(),
            }
            let engine =
                open_engine(&env, Options { cache_bytes: 8 << 20, ..build_options() }).await;
            let count_disk_reads = async || {
                let mut reads = 0;
                for absent in (0..200).map(|n| [make_key(n), vec![0]].concat()) {
                    let cached = engine.get_cached(&absent, |_| ()).unwrap();
                    reads += u32::from(matches!(cached, CachedRead::NeedsIo(_)));
                    assert_eq!(engine.get(&absent).await.unwrap(), None);
                }
                reads
            };
            count_disk_reads().await;
            assert_eq!(count_disk_reads().await, 0);
            if is_unreadable {
                env.disk().repair_sectors();
                engine.scrub_now();
                env.sleep(Duration::from_secs(10)).await;
                assert_eq!(count_disk_reads().await, 1, "only the filter block is read again");
            }
        });
    }
}
