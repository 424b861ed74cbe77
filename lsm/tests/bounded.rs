//! The bounded policy, and how a keyspace comes to have it.

use crate::engine_support::{make_key, make_value, open_engine, put_entry, write_batch};

use coronet_lsm::env::{Env, File, OpenMode};
use coronet_lsm::{CompactionPolicy, KeyspaceId, Options, WriteBatch};
use coronet_sim::{Faults, Sim};
use std::path::Path;

const KEYS: u64 = 4000;
const BALLAST_BYTES: usize = 16 << 20;

/// Bytes that compactions write per byte flushed, and the largest size as a multiple of the first,
/// while each key is overwritten once on average and compactions keep up.
fn overwrite_tree(policy: &str, capacity: Option<u64>) -> (f64, f64) {
    let sim = Sim::new(1);
    let env = &sim.node_env("a");
    env.disk().set_faults(Faults { capacity, ..Faults::none() });
    let mut rng = sim.rng();
    sim.block_on(async {
        let ballast = env.open(Path::new("/ballast"), OpenMode::CreateNew).await.unwrap();
        ballast.set_len(BALLAST_BYTES as u64).await.unwrap();
        let compaction = Options::tiny_policy(policy).level0(2).sized(32 << 10, 64 << 10);
        let engine = open_engine(env, Options { compaction, ..Options::tiny() }).await;
        let value = make_value(0, 1000);
        let write_keys = async |keys: Vec<u64>| {
            let mut batch = WriteBatch::new();
            keys.into_iter().for_each(|n| batch.put(&make_key(n), &value));
            write_batch(env, &engine, &batch).await;
            engine.flush().await.unwrap();
            engine.compact().await.unwrap();
        };
        for first in (0..KEYS).step_by(50) {
            write_keys((first..first + 50).collect()).await;
        }
        let loaded = engine.stats();
        let mut max_bytes = 0;
        for _ in 0..KEYS / 16 {
            write_keys((0..16).map(|_| rng.below(KEYS)).collect()).await;
            max_bytes = max_bytes.max(engine.stats().table_bytes);
        }
        let stats = engine.stats();
        let written = stats.compaction_write_bytes - loaded.compaction_write_bytes;
        let writes = written as f64 / (stats.flush_bytes - loaded.flush_bytes) as f64;
        (writes, max_bytes as f64 / loaded.table_bytes as f64)
    })
}

#[test]
fn bounded_tree_writes_less_than_leveled_and_takes_less_space_than_lazy_leveled() {
    let [roomy, lazy, leveled] =
        ["bounded", "lazy_leveled", "leveled"].map(|it| overwrite_tree(it, None));
    let tight = overwrite_tree("bounded", Some(2 * BALLAST_BYTES as u64));
    let all = format!(
        "bounded {roomy:.2?}, on a half full disk {tight:.2?}, lazy {lazy:.2?}, leveled {leveled:.2?}"
    );
    assert!(tight.1 < 1.3 && lazy.1 > 1.4 && roomy.1 < 1.55, "{all}");
    assert!(tight.0 < leveled.0 * 0.7 && roomy.0 < tight.0 * 0.85, "{all}");
}

#[test]
fn level_1_grows_only_for_large_memtables() {
    let fit = |mib: u64| CompactionPolicy::bounded().fit_to_memtable(mib << 20);
    assert_eq!(
        [1, 64, 256].map(|mib| fit(mib).tree().unwrap().level1_bytes >> 20),
        [768, 768, 3072]
    );
}

#[test]
fn proposed_policy_is_for_empty_keyspaces_and_lasts_once_it_is_stored() {
    let (old, new) = (Options::tiny().compaction, CompactionPolicy::bounded());
    for is_stored in [false, true] {
        let sim = Sim::new(1);
        let env = &sim.node_env("a");
        sim.block_on(async {
            let engine = open_engine(env, Options::tiny()).await;
            let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
            tree.propose_policy(new.clone());
            assert_eq!(tree.policy(), new);
            put_entry(env, &engine, b"key", b"value").await;
            if is_stored {
                tree.store_proposed_policy().await.unwrap();
            }
            engine.close().await.unwrap();
            let engine = open_engine(env, Options::tiny()).await;
            let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
            tree.propose_policy(CompactionPolicy::tiered());
            assert_eq!(&tree.policy(), if is_stored { &new } else { &old });
        });
    }
}

#[test]
fn proposal_does_not_replace_a_policy_that_was_set() {
    let sim = Sim::new(1);
    let env = &sim.node_env("a");
    sim.block_on(async {
        let engine = open_engine(env, Options::tiny()).await;
        let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        tree.propose_policy(CompactionPolicy::bounded());
        tree.set_policy(CompactionPolicy::tiered()).await.unwrap();
        tree.store_proposed_policy().await.unwrap();
        engine.close().await.unwrap();
        let tree = open_engine(env, Options::tiny()).await.keyspace(KeyspaceId::DEFAULT).unwrap();
        tree.propose_policy(CompactionPolicy::bounded());
        assert_eq!(tree.policy(), CompactionPolicy::tiered());
    });
}
