//! The space of deleted entries is freed without further writes.

use crate::engine_support::{delete_key, make_key, make_value, open_engine, put_entry};

use coronet_lsm::env::Env;
use coronet_lsm::{EngineStats, Options};
use coronet_sim::Sim;
use std::time::Duration;

/// Deletes some keys of an SSTable; returns the statistics after an idle minute.
fn delete_and_idle(keys: u64, deleted: u64) -> EngineStats {
    let sim = Sim::new(1);
    let env = sim.node_env("a");
    sim.block_on(async {
        let engine = open_engine(&env, Options::default()).await;
        for n in 0..keys {
            put_entry(&env, &engine, &make_key(n), &make_value(n, 100)).await;
        }
        engine.flush().await.unwrap();
        // Long enough for the flush task to give up its timer.
        env.sleep(Duration::from_secs(60)).await;
        for n in 0..deleted {
            delete_key(&env, &engine, &make_key(n)).await;
        }
        env.sleep(Duration::from_secs(60)).await;
        engine.stats()
    })
}

#[test]
fn emptied_keyspace_ends_without_sstables() {
    assert_eq!(delete_and_idle(1500, 1500).table_bytes, 0);
}

#[test]
fn small_share_of_tombstones_stays_in_the_memtable() {
    assert_eq!(delete_and_idle(4000, 1000).flushes, 1);
}
