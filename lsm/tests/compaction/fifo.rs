//! FIFO compaction drops the oldest SSTables at its age limit or its size limit.

use super::*;
use crate::engine_support::simulate;

#[test]
fn fifo_drops_tables_by_age_and_by_size() {
    simulate(14, async |env| {
        let policy = CompactionPolicy::fifo(Some(Duration::from_secs(100)), Some(60 << 10));
        let engine = open_engine(&env, Options { compaction: policy, ..Options::tiny() }).await;
        for n in 0..40 {
            put_entry(&env, &engine, &make_key(n), &make_value(n, 3000)).await;
            engine.flush().await.unwrap();
        }
        engine.compact().await.unwrap();
        let stats = engine.stats();
        assert!(stats.level_bytes[0] <= 60 << 10 && stats.tables_dropped > 0, "{stats:?}");
        assert_eq!(stats.compaction_write_bytes, 0);
        assert!(engine.get(&make_key(0)).await.unwrap().is_none());
        assert!(engine.get(&make_key(39)).await.unwrap().is_some());
        env.sleep(Duration::from_secs(120)).await;
        assert_eq!(engine.stats().level_tables[0], 0, "all tables have expired");
        engine.close().await.unwrap();
    });
}

#[test]
fn fifo_drop_invalidates_cached_rows() {
    simulate(17, async |env| {
        let policy = CompactionPolicy::fifo(Some(Duration::from_secs(100)), None);
        let cache_bytes = 1 << 20;
        let options = Options { compaction: policy, cache_bytes, ..Options::tiny() };
        let engine = open_engine(&env, options).await;
        for n in 0..40 {
            put_entry(&env, &engine, &make_key(n), &make_value(n, 100)).await;
        }
        for is_flushed in [false, true] {
            if is_flushed {
                engine.flush().await.unwrap();
            }
            for n in (0..40).chain(0..40) {
                assert_eq!(engine.get(&make_key(n)).await.unwrap(), Some(make_value(n, 100)));
            }
        }
        assert!(engine.stats().row_cache_hits > 0, "no read was served from the row cache");
        env.sleep(Duration::from_secs(120)).await;
        assert_eq!(engine.stats().table_bytes, 0);
        for n in 0..40 {
            assert_eq!(engine.get(&make_key(n)).await.unwrap(), None, "key {n}");
        }
    });
}
