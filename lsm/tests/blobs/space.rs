//! Compaction reclaims the space of dead blobs.

use super::*;
use crate::engine_support::{delete, millis_from_now, write};
use coronet_lsm::env::OpenMode;
use coronet_lsm::{CompactionPolicy, WriteBatch};
use coronet_sim::{Faults, Rng};

/// Each flush is compacted into the only run, so that no garbage hides behind older versions.
pub fn one_level() -> Options {
    let compaction = "leveled(level0=1,level1=64MiB,table=1MiB)".parse().unwrap();
    Options { compaction, ..options() }
}

#[test]
fn overwrites_leave_bounded_garbage() {
    simulate(async |env| {
        let engine = open(env, options()).await;
        fill_engine(env, &engine).await;
        let mut rng = Rng::new(1);
        for _ in 0..5 * KEYS {
            let n = rng.below(KEYS);
            put(env, &engine, &key(n), &value(n, VALUE_BYTES)).await;
            let stats = engine.stats();
            assert!(stats.blob_garbage_bytes <= stats.table_bytes * 5 / 8);
        }
        flush_and_compact(env, &engine).await;
        let stats = engine.stats();
        assert!(stats.blob_relocated_bytes > 0);
        assert!(stats.blob_garbage_bytes <= stats.table_bytes / 4);
        assert!(stats.table_bytes < 2 * LIVE_BYTES, "{}", stats.table_bytes);
        assert_eq!(stats.blob_files, files(env, "blob").len() as u64);
        check_keys(&engine, 0..KEYS).await;
    });
}

#[test]
fn deletes_free_a_full_disk() {
    simulate(async |env| {
        let engine = open(env, Options { reserve_segments: 6, ..one_level() }).await;
        fill_engine(env, &engine).await;
        let full = env.disk().used();
        env.disk().set_faults(Faults { capacity: Some(full), ..Faults::none() });
        // Deleting 1/5 of the keys would start no round on a disk with free space.
        let mut batch = WriteBatch::new();
        (0..KEYS).step_by(5).for_each(|n| batch.delete(&key(n)));
        write(env, &engine, &batch).await;
        assert!(engine.flush().await.unwrap_err().is_disk_full());
        env.sleep(Duration::from_secs(60)).await;
        assert!(engine.stats().blob_bytes < LIVE_BYTES * 19 / 20);
        put(env, &engine, &key(1), &value(1, VALUE_BYTES)).await;
        check_keys(&engine, (0..KEYS).filter(|n| n % 5 > 0)).await;
    });
}

#[test]
fn expired_blobs_are_invisible_and_reclaimed_without_writes() {
    simulate(async |env| {
        let engine = open(env, options()).await;
        let expiry = millis_from_now(env, 100_000);
        for n in 0..KEYS {
            let mut batch = WriteBatch::new();
            match n % 4 {
                0 => batch.put(&key(n), &value(n, VALUE_BYTES)),
                _ => batch.put_until(&key(n), &value(n, VALUE_BYTES), expiry),
            }
            write(env, &engine, &batch).await;
        }
        flush_and_compact(env, &engine).await;
        check_keys(&engine, 0..KEYS).await;
        env.sleep(Duration::from_secs(200)).await;
        check_keys(&engine, (0..KEYS).step_by(4)).await;
        assert!(engine.stats().blob_bytes < LIVE_BYTES / 2);
    });
}

#[test]
fn size_limit_of_fifo_includes_blobs() {
    simulate(async |env| {
        let compaction = CompactionPolicy::fifo(None, Some(1 << 20));
        let engine = open(env, Options { compaction, ..options() }).await;
        fill_engine(env, &engine).await;
        let stats = engine.stats();
        assert!((1 << 19..=1 << 20).contains(&stats.table_bytes), "{}", stats.table_bytes);
        assert_eq!(stats.blob_files, files(env, "blob").len() as u64);
    });
}

#[test]
fn table_refers_to_a_bounded_number_of_files() {
    // With the large memtable the files count as small.
    for (memtable_bytes, max_files) in [(32 << 10, 129), (64 << 20, 1)] {
        simulate(async |env| {
            let engine = open(env, Options { memtable_bytes, ..one_level() }).await;
            for n in 1..=150 {
                put(env, &engine, &key(n), &value(n, 1000)).await;
                // Makes the flush overlap the only table.
                delete(env, &engine, &key(0)).await;
                flush_and_compact(env, &engine).await;
            }
            assert_eq!(files(env, "sst").len(), 1);
            assert!(files(env, "blob").len() <= max_files);
            let found = collect(&engine, ScanRange::default()).await;
            assert!(found.into_iter().eq((1..=150).map(|n| (key(n), value(n, 1000)))));
        });
    }
}

#[test]
fn start_deletes_blob_files_that_no_table_refers_to() {
    simulate(async |env| {
        open(env, options()).await.close().await.unwrap();
        let orphan = Path::new(DIR).join("00000000000000aa.blob");
        env.open(&orphan, OpenMode::CreateNew).await.unwrap();
        open(env, options()).await.close().await.unwrap();
        assert!(files(env, "blob").is_empty());
    });
}

#[test]
fn relocation_that_lacks_space_lets_a_compaction_free_some() {
    simulate(async |env| {
        let compaction = "leveled(level0=1,level1=64MiB,table=64MiB)".parse().unwrap();
        let options =
            Options { compaction, memtable_bytes: 8 << 20, max_wal_bytes: 32 << 20, ..options() };
        let engine = open(env, options).await;
        fill_engine(env, &engine).await;
        let capacity = Some(env.disk().used() + LIVE_BYTES / 8);
        env.disk().set_faults(Faults { capacity, ..Faults::none() });
        // The second half of the only blob file does not fit a second time.
        for deleted in [1..KEYS / 2, KEYS / 2..KEYS] {
            let mut batch = WriteBatch::new();
            deleted.for_each(|n| batch.delete(&key(n)));
            write(env, &engine, &batch).await;
            // Fails if it coincides with a relocation, and is then retried.
            let _ = engine.flush().await;
            env.sleep(Duration::from_secs(5)).await;
            assert!(engine.stats().background_errors > 0);
        }
        assert!(engine.stats().blob_bytes < 2 * VALUE_BYTES as u64);
        check_keys(&engine, 0..1).await;
    });
}
