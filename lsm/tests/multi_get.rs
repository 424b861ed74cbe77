//! Multi-get: the number of concurrent disk reads is bounded, and each block is read once.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::engine_support;

use coronet_lsm::Options;
use coronet_lsm::env::{Env, TaskClass};
use coronet_sim::{Sim, SimEnv};
use engine_support::{
    TestEngine, list_files, make_key, make_value, open_engine, put_entry, read_block_offsets,
};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

const KEYS: u64 = 400;

/// Opens an idle engine with all keys in SSTables and an empty cache.
async fn open_filled_engine(env: &SimEnv, len: usize) -> TestEngine {
    let options = Options { scrub_bytes_per_second: 0, ..Options::tiny() };
    let engine = open_engine(env, options.clone()).await;
    for n in 0..KEYS {
        put_entry(env, &engine, &make_key(n), &make_value(n, len)).await;
    }
    engine.flush().await.unwrap();
    engine.compact().await.unwrap();
    // Flushes and compactions fill the cache: reopen to empty it.
    engine.close().await.unwrap();
    let engine = open_engine(env, options).await;
    env.sleep(Duration::from_secs(1)).await;
    env.disk().reset_max_concurrent_reads();
    engine
}

type MultiGetResult = Rc<RefCell<Option<Vec<Option<Vec<u8>>>>>>;

/// Starts a multi-get of all keys, whose result appears in the returned cell.
fn start_multi_get(env: &SimEnv, engine: &TestEngine) -> MultiGetResult {
    let engine = engine.clone();
    let result: MultiGetResult = Rc::default();
    let output = result.clone();
    env.spawn(TaskClass::Foreground, async move {
        let keys: Vec<_> = (0..KEYS).map(make_key).collect();
        *output.borrow_mut() = Some(engine.multi_get(&keys).await.unwrap());
    });
    result
}

fn check_values(result: &MultiGetResult, len: usize) {
    let values: Vec<_> = (0..KEYS).map(|n| Some(make_value(n, len))).collect();
    assert!(result.borrow().as_ref() == Some(&values));
}

#[test]
fn multi_get_of_400_blocks_reads_64_at_a_time() {
    let sim = Sim::new(1);
    let env = sim.node_env("a");
    // Each value of 3,900 bytes fills a block.
    let engine = sim.block_on(open_filled_engine(&env, 3_900));
    let before = env.disk().stats().reads;
    let result = start_multi_get(&env, &engine);
    sim.run_for(Duration::from_secs(1));
    let stats = env.disk().stats();
    assert_eq!(stats.reads - before, KEYS);
    assert_eq!(stats.max_concurrent_reads, 64);
    check_values(&result, 3_900);
}

#[test]
fn block_with_many_requested_keys_is_read_once() {
    let sim = Sim::new(2);
    let env = sim.node_env("a");
    let engine = sim.block_on(open_filled_engine(&env, 100));
    let tables = list_files(&env, "sst");
    let blocks = tables.iter().map(|path| read_block_offsets(&env, path).len() as u64).sum();
    assert!(blocks > 5 && blocks < KEYS / 10, "{blocks} blocks");
    let before = env.disk().stats().reads;
    // Concurrent calls share the reads.
    let results = [start_multi_get(&env, &engine), start_multi_get(&env, &engine)];
    sim.run_for(Duration::from_secs(1));
    assert_eq!(env.disk().stats().reads - before, blocks);
    results.iter().for_each(|result| check_values(result, 100));
    let repeated = start_multi_get(&env, &engine);
    sim.run_for(Duration::from_secs(1));
    check_values(&repeated, 100);
    assert_eq!(env.disk().stats().reads - before, blocks, "all blocks are cached");
}
