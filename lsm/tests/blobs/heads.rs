//! The head of a value in the handle of its blob.

use super::{VALUE_BYTES, build_options, flush_and_compact, run_simulation};
use crate::engine_support::{
    compute_expiry, delete_key, make_key, make_value, open_engine, put_entry,
};
use coronet_lsm::env::Env;
use coronet_lsm::{KeyspaceId, Options, ScanOptions};
use std::time::Duration;

fn cut_head(value: &[u8]) -> Option<Vec<u8>> {
    Some(value[..10].to_vec())
}

#[test]
fn head_outlasts_compactions_and_a_restart_and_costs_one_block() {
    run_simulation(async |env| {
        let options = Options { cache_bytes: 1 << 20, ..build_options() };
        let engine = open_engine(env, options.clone()).await;
        put_entry(env, &engine, b"old", &make_value(0, VALUE_BYTES)).await;
        engine.flush().await.unwrap();
        engine.keyspace(KeyspaceId::DEFAULT).unwrap().store_heads(cut_head);
        for n in (0..100).map(|n| n * 37 % 100) {
            put_entry(env, &engine, &make_key(n), &make_value(n, VALUE_BYTES)).await;
        }
        flush_and_compact(env, &engine).await;
        engine.close().await.unwrap();
        let engine = open_engine(env, options).await;
        let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        let (key, value) = (&make_key(7), make_value(7, VALUE_BYTES));
        assert_eq!(tree.find_head_cached(key), None);
        assert_eq!(
            tree.get_latest_or_head(key, &|_| true).await.unwrap(),
            (cut_head(&value), true)
        );
        tree.store_heads(cut_head);
        assert_eq!(tree.find_head(key).await.unwrap(), cut_head(&value));
        assert!(engine.stats().block_read_bytes <= 8 << 10);
        let heads = ScanOptions { prefer_heads: true, ..ScanOptions::default() };
        let mut scan = tree.scan(heads).await.unwrap();
        while let Some((key, value)) = scan.entry() {
            let bytes = if key == b"old" { VALUE_BYTES } else { 10 };
            assert_eq!((value.len(), scan.omitted_bytes()), (bytes, VALUE_BYTES - bytes));
            scan.advance().await.unwrap();
        }
        assert_eq!(tree.find_head_cached(key), cut_head(&value));
        assert_eq!(tree.get_latest_or_head(key, &|_| false).await.unwrap(), (Some(value), false));
        let old = tree.get_latest_or_head(b"old", &|_| true).await.unwrap();
        assert_eq!(old, (Some(make_value(0, VALUE_BYTES)), false));
    });
}

#[test]
fn head_of_a_deleted_or_expired_value_is_not_returned() {
    run_simulation(async |env| {
        let engine = open_engine(env, build_options()).await;
        let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        tree.store_heads(cut_head);
        let value = &make_value(0, VALUE_BYTES);
        put_entry(env, &engine, b"deleted", value).await;
        tree.put_until(b"expired", value, compute_expiry(env, 1000)).unwrap().await.unwrap();
        engine.flush().await.unwrap();
        for key in [b"deleted", b"expired"] {
            tree.get(key).await.unwrap();
            assert_eq!(tree.find_head_cached(key), cut_head(value));
        }
        delete_key(env, &engine, b"deleted").await;
        env.sleep(Duration::from_secs(1)).await;
        for key in [b"deleted", b"expired"] {
            assert_eq!(tree.find_head_cached(key), None);
            assert_eq!(tree.get_latest_or_head(key, &|_| true).await.unwrap(), (None, false));
        }
    });
}
