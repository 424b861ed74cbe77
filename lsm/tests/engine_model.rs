//! Random histories of writes, reads, flushes, compactions and crashes: the engine returns the same
//! as a map.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::engine_support;

use coronet_lsm::{Options, ScanRange, WriteBatch};
use coronet_sim::{Rng, Sim, SimEnv, for_each_seed};
use engine_support::{
    TestEngine, collect_entries, draw_policy, make_key, make_revision, make_value, open_engine,
    write_batch,
};
use std::collections::BTreeMap;

fn run_history(seed: u64) {
    let sim = Sim::new(seed);
    let mut rng = sim.rng();
    let mut env = sim.node_env("a");
    let mut model: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
    for run in 0..4 {
        let steps = rng.range(50, 600);
        sim.block_on(async {
            let filter_prefix_bytes = rng.below(11) as u32;
            let blob_threshold = [0, 0, 1, 500][rng.index(4)];
            let options = Options {
                filter_prefix_bytes,
                blob_threshold,
                index_block_entries: 1 + rng.below(4) as u32,
                cache_bytes: [0, 8 << 10, 128 << 10][rng.index(3)],
                ..Options::tiny()
            };
            let engine = open_engine(&env, options).await;
            let found = collect_entries(&engine, ScanRange::default()).await;
            assert_eq!(found, model.clone().into_iter().collect::<Vec<_>>(), "run {run}");
            for _ in 0..steps {
                run_step(&env, &engine, &mut rng, &mut model).await;
            }
            if rng.below(2) == 0 {
                engine.close().await.unwrap();
            }
        });
        env = if rng.below(2) == 0 { sim.crash(&env) } else { sim.kill(&env) };
    }
}

async fn run_step(
    env: &SimEnv,
    engine: &TestEngine,
    rng: &mut Rng,
    model: &mut BTreeMap<Vec<u8>, Vec<u8>>,
) {
    match rng.below(100) {
        0..15 => {
            let mut batch = WriteBatch::new();
            batch.mark_revisions();
            for _ in 0..rng.range(1, 4) {
                let k = make_key(100 * rng.below(3));
                let v = make_revision(&make_value(rng.next_u64(), rng.index(100)));
                batch.put(&k, &v);
                model.insert(k, v);
            }
            write_batch(env, engine, &batch).await;
        }
        15..60 => {
            let mut batch = WriteBatch::new();
            for _ in 0..rng.range(1, 8) {
                let k = make_key(rng.below(300));
                if rng.below(4) == 0 {
                    batch.delete(&k);
                    model.remove(&k);
                } else {
                    let v = make_value(rng.next_u64(), rng.below(900) as usize);
                    batch.put(&k, &v);
                    model.insert(k, v);
                }
            }
            write_batch(env, engine, &batch).await;
        }
        60..80 => {
            let k = make_key(rng.below(300));
            assert_eq!(engine.get(&k).await.unwrap().as_ref(), model.get(&k));
        }
        80..90 => {
            let keys: Vec<_> = (0..10).map(|_| make_key(rng.below(300))).collect();
            let expected: Vec<_> = keys.iter().map(|k| model.get(k).cloned()).collect();
            assert_eq!(engine.multi_get(&keys).await.unwrap(), expected);
        }
        90..96 => {
            let start = make_key(rng.below(300));
            let mut end = Some(make_key(rng.below(300)));
            if rng.below(2) == 0 {
                let prefix = &start[..rng.index(start.len() + 1)];
                end = ScanRange::prefix(prefix).end;
            }
            let range = ScanRange { start: start.clone(), end: end.clone() };
            let expected: Vec<_> = model
                .range(start.clone()..)
                .take_while(|(k, _)| end.as_ref().is_none_or(|end| *k < end))
                .map(|(k, v)| (k.clone(), v.clone()))
                .collect();
            assert_eq!(collect_entries(engine, range.clone()).await, expected);
            move_scan_randomly(engine, rng, &expected, range).await;
        }
        96..98 => engine.flush().await.unwrap(),
        98 => engine.set_policy(draw_policy(rng)).await.unwrap(),
        _ => engine.compact().await.unwrap(),
    }
}

/// Steps and seeks a scan at random. `all` holds the entries of its range in order.
async fn move_scan_randomly(
    engine: &TestEngine,
    rng: &mut Rng,
    all: &[(Vec<u8>, Vec<u8>)],
    range: ScanRange,
) {
    let mut scan = engine.scan(range).await.unwrap();
    let mut at = 0;
    for _ in 0..40 {
        assert_eq!(scan.entry(), all.get(at).map(|(key, value)| (&key[..], &value[..])));
        if rng.below(5) == 0 {
            let from = make_key(rng.below(320));
            scan.seek(&from).await.unwrap();
            at = all.partition_point(|(k, _)| *k < from);
        } else {
            scan.advance().await.unwrap();
            at += 1;
        }
    }
}

#[test]
#[ignore = "simulates many histories"]
fn random_history_matches_a_map_across_crashes() {
    for_each_seed(0..60, run_history);
}
