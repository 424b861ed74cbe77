//! A hot blob of several pieces is cached as one value.

use coronet_lsm::{Options, ScanRange};

use crate::engine_support::{collect_entries, make_value, open_engine, put_entry, simulate};

#[test]
fn hot_blob_is_cached_once_and_read_in_one_lookup() {
    simulate(0, async |env| {
        let options =
            Options { max_value_bytes: 1 << 20, cache_bytes: 16 << 20, ..Options::tiny() };
        let engine = open_engine(&env, options).await;
        let value = make_value(0, 400_000);
        put_entry(&env, &engine, b"k", &value).await;
        engine.flush().await.unwrap();
        let mut before = engine.stats();
        for _ in 0..3 {
            before = engine.stats();
            assert_eq!(engine.get(b"k").await.unwrap().as_ref(), Some(&value));
        }
        assert_eq!(engine.stats().cache_hits - before.cache_hits, 2, "the handle and the value");
        assert!(engine.stats().cache_bytes < 700_000);
        assert_eq!(collect_entries(&engine, ScanRange::default()).await, [(b"k".to_vec(), value)]);
        assert!(engine.stats().scan_read_bytes - before.scan_read_bytes < 50_000);
    });
}
