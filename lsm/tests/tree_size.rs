//! Work that must not grow with the number of SSTables.

use crate::engine_support::simulate;
use coronet_lsm::CompactionPolicy;
use coronet_lsm::bench::LargeTree;
use std::path::Path;

/// Upper bound of the SSTable references in the chunks that one compaction step copies.
const MAX_COPIED_TABLES: usize = 260;

#[test]
fn versions_share_what_a_flush_or_compaction_step_leaves_unchanged() {
    for tables in [300, 3_000] {
        simulate(1, async |env| {
            let tree = LargeTree::create(&env, Path::new("/tree"), tables).await.unwrap();
            for n in 0..20 {
                let before = tree.snapshot();
                let table = tree.create_flushed_table().await.unwrap();
                tree.install_flush(&table).await.unwrap();
                let flushed = tree.snapshot();
                assert_eq!(flushed.count_copied_tables(&before), 1, "only the new table");
                tree.install_step(table, n * 97).await.unwrap();
                let copied = tree.snapshot().count_copied_tables(&flushed);
                assert!((1..=MAX_COPIED_TABLES).contains(&copied), "{copied} of {tables} tables");
            }
            tree.engine().close().await.unwrap();
        });
    }
}

#[test]
fn run_of_many_tables_moves_in_several_steps() {
    simulate(2, async |env| {
        let tree = LargeTree::create(&env, Path::new("/tree"), 500).await.unwrap();
        let engine = tree.engine();
        let before = engine.stats();
        assert_eq!(before.level_tables[3], 450);
        // With sizes of 1 byte, only the last level may hold SSTables.
        engine.set_policy(CompactionPolicy::tiered().sized(1, 1)).await.unwrap();
        engine.compact().await.unwrap();
        let stats = engine.stats();
        assert!(stats.trivial_moves >= 450, "{stats:?}");
        assert_eq!(stats.level_tables[..6], [0; 6]);
        assert_eq!(engine.get(&[0; 10]).await.unwrap(), Some(b"v".to_vec()));
        engine.close().await.unwrap();
    });
}
