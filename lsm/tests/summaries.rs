//! A summary confirms only the newest value of its key, within a share of the cache.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use crate::engine_support::{
    TestEngine, list_files, make_key, open_engine, read_block_offsets, simulate,
};

use coronet_lsm::env::Env;
use coronet_lsm::{KeyspaceId, Millis, Options};
use coronet_probe::{Bug, Watch};
use coronet_sim::{Sim, SimEnv};
use std::time::Duration;

fn summarize(_: &[u8], value: &[u8]) -> Option<u64> {
    value.first().copied().map(u64::from)
}

#[test]
fn replaced_value_is_not_confirmed() {
    for bug in [None, coronet_probe::AVAILABLE.then_some(Bug::SummaryOfOlderTable)] {
        let _watch = Watch::start(bug);
        simulate(1, async |env| {
            let engine = open_engine(&env, Options::tiny()).await;
            let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
            tree.keep_summaries(summarize);
            let confirm = |hash| [b"a", b"b", b"c", b"d"].map(|key| tree.confirm_value(key, hash));
            for key in [b"a", b"b", b"c", b"d"] {
                tree.put(key, &[9]).unwrap().await.unwrap();
                tree.put(key, &[1; 5]).unwrap().await.unwrap();
            }
            engine.flush().await.unwrap();
            assert_eq!([confirm(1), confirm(9)], [[true; 4], [false; 4]]);
            drop(tree.put(b"a", &[2]).unwrap());
            drop(tree.delete(b"b").unwrap());
            drop(tree.put_until(b"c", &[1; 5], Millis(u64::MAX - 1)).unwrap());
            assert_eq!(confirm(1), [false, false, false, true]);
            engine.flush().await.unwrap();
            assert_eq!(confirm(1) == [false, false, false, true], bug.is_none());
            engine.close().await.unwrap();
        });
    }
}

#[test]
fn summaries_take_at_most_half_of_the_cache() {
    simulate(2, async |env| {
        let engine = open_engine(&env, Options::tiny()).await;
        let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        tree.keep_summaries(summarize);
        let keys = || (0..10_000_u32).map(u32::to_be_bytes);
        for key in keys() {
            tree.put(&key, &[1; 100]).unwrap().await.unwrap();
        }
        engine.flush().await.unwrap();
        let count = keys().filter(|key| tree.confirm_value(key, 1)).count();
        assert!((500..=Options::tiny().cache_bytes / 2 / 9).contains(&count), "{count}");
        engine.close().await.unwrap();
    });
}

/// Returns once the files of summaries are loaded.
async fn open_with_summaries(env: &SimEnv, options: Options) -> TestEngine {
    let engine = open_engine(env, options).await;
    engine.keyspace(KeyspaceId::DEFAULT).unwrap().keep_summaries(summarize);
    env.sleep(Duration::from_secs(1)).await;
    engine
}

async fn flush_version(engine: &TestEngine, keys: u64, version: u8) {
    let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
    for n in 0..keys {
        drop(tree.put(&make_key(n), &[version; 20]).unwrap());
    }
    engine.flush().await.unwrap();
}

fn count_confirmed(engine: &TestEngine, keys: u64, version: u8) -> u64 {
    let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
    (0..keys).filter(|n| tree.confirm_value(&make_key(*n), version.into())).count() as u64
}

fn build_large_options() -> Options {
    Options {
        memtable_bytes: 8 << 20,
        max_wal_bytes: 64 << 20,
        cache_bytes: 8 << 20,
        ..Options::tiny()
    }
}

/// The counts put the checksum at the end of the first page, after it, and after a whole write.
#[test]
fn kept_summaries_of_any_size_outlast_a_restart() {
    for keys in [1, 450, 451, 452, 453, 14_559, 14_560, 14_561, 20_000] {
        simulate(keys, async |env| {
            let engine = open_with_summaries(&env, build_large_options()).await;
            flush_version(&engine, keys, 1).await;
            engine.close().await.unwrap();
            let engine = open_with_summaries(&env, build_large_options()).await;
            assert_eq!([1, 2].map(|version| count_confirmed(&engine, keys, version)), [keys, 0]);
            let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
            assert!(tree.is_likely_summarized(&make_key(0)));
            engine.close().await.unwrap();
        });
    }
}

#[test]
fn displaced_summaries_return_once_a_compaction_has_made_room() {
    simulate(3, async |env| {
        let options = Options { cache_bytes: 128 << 10, ..build_large_options() };
        let engine = open_with_summaries(&env, options).await;
        let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        for _ in 0..4 {
            flush_version(&engine, 2000, 1).await;
        }
        let mut counts = Vec::new();
        for _ in 0..4 {
            env.sleep(Duration::from_secs(1)).await;
            counts.push(count_confirmed(&engine, 2000, 1));
            for n in 2000..4000 {
                drop(tree.put(&make_key(n), &[2; 20]).unwrap());
            }
            engine.flush().await.unwrap();
        }
        env.sleep(Duration::from_secs(1)).await;
        assert!(counts[0] == 2000 && counts[3] < 2000, "{counts:?}");
        assert_eq!(count_confirmed(&engine, 2000, 1), 2000);
        engine.close().await.unwrap();
    });
}

#[test]
fn file_of_another_table_confirms_nothing() {
    for bug in [None, coronet_probe::AVAILABLE.then_some(Bug::SummariesOfOtherTable)] {
        let _watch = Watch::start(bug);
        simulate(3, async |env| {
            let engine = open_with_summaries(&env, Options::tiny()).await;
            flush_version(&engine, 100, 1).await;
            flush_version(&engine, 100, 2).await;
            engine.close().await.unwrap();
            let [old, new] = &list_files(&env, "sum")[..] else { panic!("not two files") };
            env.disk().write_raw(new, env.disk().read_raw(old).unwrap()).unwrap();
            let engine = open_with_summaries(&env, Options::tiny()).await;
            assert_eq!(count_confirmed(&engine, 100, 1) == 0, bug.is_none());
            engine.close().await.unwrap();
        });
    }
}

#[test]
fn scrub_replaces_a_damaged_or_missing_file() {
    let damages: [fn(&mut Vec<u8>); 6] = [
        Vec::clear,
        |file| file.truncate(4096),
        |file| file[7] += 1,
        |file| file[16..24].fill(0xff),
        |file| file[24..].fill(0),
        |file| file[5000] ^= 1,
    ];
    for damage in damages.map(Some).into_iter().chain([None]) {
        simulate(4, async |env| {
            let engine = open_with_summaries(&env, build_large_options()).await;
            flush_version(&engine, 1000, 1).await;
            engine.close().await.unwrap();
            let path = &list_files(&env, "sum")[0];
            let intact = env.disk().read_raw(path).unwrap();
            let mut file = intact.clone();
            match damage {
                Some(damage) => {
                    damage(&mut file);
                    env.disk().write_raw(path, file).unwrap();
                }
                None => env.remove(path).await.unwrap(),
            }
            let engine = open_with_summaries(&env, build_large_options()).await;
            assert_eq!(count_confirmed(&engine, 1000, 1), 0);
            engine.scrub_now();
            env.sleep(Duration::from_secs(5)).await;
            assert_eq!(count_confirmed(&engine, 1000, 1), 1000);
            assert_eq!(env.disk().read_raw(path).unwrap(), intact);
            engine.close().await.unwrap();
        });
    }
}

#[test]
fn scrub_builds_no_summaries_of_a_table_with_an_unreadable_block() {
    simulate(5, async |env| {
        let engine = open_engine(&env, build_large_options()).await;
        flush_version(&engine, 1000, 1).await;
        engine.close().await.unwrap();
        let table = &list_files(&env, "sst")[0];
        env.disk().break_sector(table, read_block_offsets(&env, table)[1] + 2000).unwrap();
        let engine = open_with_summaries(&env, build_large_options()).await;
        for expected in [0, 1000] {
            engine.scrub_now();
            env.sleep(Duration::from_secs(5)).await;
            assert_eq!(count_confirmed(&engine, 1000, 1), expected);
            env.disk().repair_sectors();
        }
        engine.close().await.unwrap();
    });
}

#[test]
fn power_failures_leave_no_wrong_summary_and_no_file_without_its_table() {
    let mut confirmed = 0;
    for seed in 0..20 {
        let sim = Sim::new(seed);
        let mut env = sim.node_env("a");
        for round in 0..4_u8 {
            let writer = env.clone();
            env.spawn(coronet_lsm::env::TaskClass::Foreground, async move {
                let engine = open_with_summaries(&writer, Options::tiny()).await;
                for version in 1..=60 {
                    flush_version(&engine, 300, round * 60 + version).await;
                }
            });
            sim.run_for(Duration::from_micros(1_005_000 + sim.rng().below(60_000)));
            env = sim.crash(&env);
        }
        sim.block_on(async {
            let engine = open_with_summaries(&env, Options::tiny()).await;
            let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
            for key in (0..300).map(make_key) {
                let stored = engine.get(&key).await.unwrap().map(|value| value[0]);
                for version in (1..=240).filter(|it| tree.confirm_value(&key, (*it).into())) {
                    assert_eq!(Some(version), stored, "seed {seed}");
                    confirmed += 1;
                }
            }
            engine.compact().await.unwrap();
            engine.close().await.unwrap();
            let tables = list_files(&env, "sst");
            for file in list_files(&env, "sum") {
                assert!(tables.contains(&file.with_extension("sst")), "seed {seed}: {file:?}");
            }
        });
    }
    assert!(confirmed > 0);
}
