//! A summary confirms only the newest value of its key, within a share of the cache.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use crate::engine_support::open_engine;

use coronet_lsm::env::Env;
use coronet_lsm::{KeyspaceId, Millis, Options};
use coronet_probe::{Bug, Watch};
use coronet_sim::Sim;
use std::time::Duration;

fn summarize(_: &[u8], value: &[u8]) -> Option<(u64, u64)> {
    Some((u64::from(*value.first()?), value.len() as u64))
}

#[test]
fn replaced_value_is_not_confirmed() {
    for bug in [None, Some(Bug::SummaryOfOlderTable).filter(|_| coronet_probe::AVAILABLE)] {
        let _watch = Watch::start(bug);
        let sim = Sim::new(1);
        let env = sim.node_env("a");
        sim.block_on(async {
            let engine = open_engine(&env, Options::tiny()).await;
            let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
            tree.request_summaries(summarize);
            let confirm = |hash| [b"a", b"b", b"c", b"d"].map(|key| tree.confirm_value(key, hash));
            for key in [b"a", b"b", b"c", b"d"] {
                tree.put(key, &[9]).unwrap().await.unwrap();
                tree.put(key, &[1; 5]).unwrap().await.unwrap();
            }
            engine.flush().await.unwrap();
            assert_eq!([confirm(1), confirm(9)], [[Some(5); 4], [None; 4]]);
            drop(tree.put(b"a", &[2]).unwrap());
            drop(tree.delete(b"b").unwrap());
            drop(tree.put_until(b"c", &[1; 5], Millis(u64::MAX - 1)).unwrap());
            assert_eq!(confirm(1), [None, None, None, Some(5)]);
            engine.flush().await.unwrap();
            assert_eq!(confirm(1) == [None, None, None, Some(5)], bug.is_none());
            engine.close().await.unwrap();
        });
    }
}

#[test]
fn summaries_are_bounded_and_end_with_their_request() {
    let sim = Sim::new(2);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open_engine(&env, Options::tiny()).await;
        let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        tree.request_summaries(summarize);
        let keys = || (0..5000_u32).map(u32::to_be_bytes);
        for key in keys() {
            tree.put(&key, &[1; 100]).unwrap().await.unwrap();
        }
        engine.flush().await.unwrap();
        let count = || keys().filter_map(|key| tree.confirm_value(&key, 1)).count();
        assert!((500..=Options::tiny().cache_bytes / 4 / 20).contains(&count()), "{}", count());
        env.sleep(Duration::from_secs(600)).await;
        for key in keys() {
            assert!(tree.get(&key).await.unwrap().is_some());
        }
        assert_eq!(count(), 0);
        engine.close().await.unwrap();
    });
}
