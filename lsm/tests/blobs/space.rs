//! Compaction reclaims the space of dead blobs.

use super::*;
use crate::engine_support::{compute_expiry, delete_key, write_batch};
use coronet_lsm::env::OpenMode;
use coronet_lsm::{CompactionPolicy, WriteBatch};
use coronet_sim::{Faults, Rng};

/// Each flush is compacted into the only run, so that no garbage hides behind older versions.
pub fn build_one_level_options() -> Options {
    let compaction = "leveled(level0=1,level1=64MiB,table=1MiB)".parse().unwrap();
    Options { compaction, ..build_options() }
}

#[test]
fn overwrites_leave_bounded_garbage() {
    run_simulation(async |env| {
        let engine = open_engine(env, build_options()).await;
        fill_engine(env, &engine).await;
        let mut rng = Rng::new(1);
        for _ in 0..5 * KEYS {
            let n = rng.below(KEYS);
            put_entry(env, &engine, &make_key(n), &make_value(n, VALUE_BYTES)).await;
            let stats = engine.stats();
            assert!(stats.blob_garbage_bytes <= stats.table_bytes * 5 / 8);
            assert!(
                stats.blob_garbage_bytes <= stats.table_bytes / 2
                    || stats.compaction_debt_bytes > 0
            );
        }
        flush_and_compact(env, &engine).await;
        let stats = engine.stats();
        assert!(stats.blob_relocated_bytes > 0);
        assert!(stats.blob_garbage_bytes <= stats.table_bytes / 4);
        // Overwritten values count as garbage only once a compaction has met their successors.
        assert!(stats.table_bytes < LIVE_BYTES * 9 / 4, "{}", stats.table_bytes);
        assert_eq!(stats.blob_files, list_files(env, "blob").len() as u64);
        check_keys(&engine, 0..KEYS).await;
    });
}

#[test]
fn deletes_free_a_full_disk() {
    run_simulation(async |env| {
        let engine =
            open_engine(env, Options { reserve_segments: 6, ..build_one_level_options() }).await;
        fill_engine(env, &engine).await;
        let full = env.disk().used();
        env.disk().set_faults(Faults { capacity: Some(full), ..Faults::none() });
        // Deleting 1/5 of the keys would trigger no relocation on a disk with free space.
        let mut batch = WriteBatch::new();
        (0..KEYS).step_by(5).for_each(|n| batch.delete(&make_key(n)));
        write_batch(env, &engine, &batch).await;
        assert!(engine.flush().await.unwrap_err().is_disk_full());
        env.sleep(Duration::from_secs(60)).await;
        assert!(engine.stats().blob_bytes < LIVE_BYTES * 19 / 20);
        put_entry(env, &engine, &make_key(1), &make_value(1, VALUE_BYTES)).await;
        check_keys(&engine, (0..KEYS).filter(|n| n % 5 > 0)).await;
    });
}

#[test]
fn expired_blobs_are_invisible_and_reclaimed_without_writes() {
    run_simulation(async |env| {
        let engine = open_engine(env, build_options()).await;
        let expiry = compute_expiry(env, 100_000);
        for n in 0..KEYS {
            let mut batch = WriteBatch::new();
            match n % 4 {
                0 => batch.put(&make_key(n), &make_value(n, VALUE_BYTES)),
                _ => batch.put_until(&make_key(n), &make_value(n, VALUE_BYTES), expiry),
            }
            write_batch(env, &engine, &batch).await;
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
    run_simulation(async |env| {
        let compaction = CompactionPolicy::fifo(None, Some(1 << 20));
        let engine = open_engine(env, Options { compaction, ..build_options() }).await;
        fill_engine(env, &engine).await;
        let stats = engine.stats();
        assert!((1 << 19..=1 << 20).contains(&stats.table_bytes), "{}", stats.table_bytes);
        assert_eq!(stats.blob_files, list_files(env, "blob").len() as u64);
    });
}

#[test]
fn table_refers_to_a_bounded_number_of_files() {
    // Relative to a memtable of 64 MiB the blob files are small, so compactions combine them.
    for (memtable_bytes, max_files) in [(32 << 10, 129), (64 << 20, 1)] {
        run_simulation(async |env| {
            let engine =
                open_engine(env, Options { memtable_bytes, ..build_one_level_options() }).await;
            for n in 1..=150 {
                put_entry(env, &engine, &make_key(n), &make_value(n, 1000)).await;
                // The tombstone makes the flush overlap the only SSTable.
                delete_key(env, &engine, &make_key(0)).await;
                flush_and_compact(env, &engine).await;
            }
            assert_eq!(list_files(env, "sst").len(), 1);
            assert!(list_files(env, "blob").len() <= max_files);
            let found = collect_entries(&engine, ScanRange::default()).await;
            assert!(found.into_iter().eq((1..=150).map(|n| (make_key(n), make_value(n, 1000)))));
        });
    }
}

#[test]
fn start_deletes_blob_files_that_no_table_refers_to() {
    run_simulation(async |env| {
        open_engine(env, build_options()).await.close().await.unwrap();
        let orphan = Path::new(DIR).join("00000000000000aa.blob");
        env.open(&orphan, OpenMode::CreateNew).await.unwrap();
        open_engine(env, build_options()).await.close().await.unwrap();
        assert!(list_files(env, "blob").is_empty());
    });
}

#[test]
fn relocation_that_lacks_space_lets_a_compaction_free_some() {
    run_simulation(async |env| {
        let compaction = "leveled(level0=1,level1=64MiB,table=64MiB)".parse().unwrap();
        let options = Options {
            compaction,
            memtable_bytes: 8 << 20,
            max_wal_bytes: 32 << 20,
            ..build_options()
        };
        let engine = open_engine(env, options).await;
        fill_engine(env, &engine).await;
        let capacity = Some(env.disk().used() + LIVE_BYTES / 8);
        env.disk().set_faults(Faults { capacity, ..Faults::none() });
        // The second half of the only blob file does not fit a second time.
        for deleted in [1..KEYS / 2, KEYS / 2..KEYS] {
            let mut batch = WriteBatch::new();
            deleted.for_each(|n| batch.delete(&make_key(n)));
            write_batch(env, &engine, &batch).await;
            // The flush fails if it coincides with a relocation; the engine then retries it.
            let _ = engine.flush().await;
            env.sleep(Duration::from_secs(5)).await;
            assert!(engine.stats().background_errors > 0);
        }
        assert!(engine.stats().blob_bytes < 2 * VALUE_BYTES as u64);
        check_keys(&engine, 0..1).await;
    });
}

#[test]
fn relocation_reads_small_blobs_in_batches() {
    const KEYS: u64 = 6000;
    run_simulation(async |env| {
        let options = Options { memtable_bytes: 1 << 20, ..build_one_level_options() };
        let engine = open_engine(env, Options { max_wal_bytes: 8 << 20, ..options }).await;
        let mut rng = Rng::new(1);
        let mut versions = std::collections::BTreeMap::new();
        for version in 0..3 * KEYS {
            let n = rng.below(KEYS);
            put_entry(env, &engine, &make_key(n), &make_value(version, 1000)).await;
            versions.insert(make_key(n), make_value(version, 1000));
        }
        flush_and_compact(env, &engine).await;
        let relocated = engine.stats().blob_relocated_bytes / 1100;
        let reads = env.disk().stats().reads;
        assert!(
            relocated > KEYS / 2 && reads < relocated / 2,
            "{reads} reads for {relocated} blobs"
        );
        assert!(collect_entries(&engine, ScanRange::default()).await.into_iter().eq(versions));
    });
}

#[test]
fn bad_sector_among_dead_blobs_does_not_stop_a_relocation() {
    run_simulation(async |env| {
        let options = Options { memtable_bytes: 1 << 20, ..build_one_level_options() };
        let engine = open_engine(env, options).await;
        for n in 0..100 {
            put_entry(env, &engine, &make_key(n), &make_value(n, 1000)).await;
        }
        flush_and_compact(env, &engine).await;
        let [file] = &list_files(env, "blob")[..] else { panic!("not one blob file") };
        env.disk().break_sector(file, 14_000).unwrap();
        for n in 5..60 {
            delete_key(env, &engine, &make_key(n)).await;
        }
        flush_and_compact(env, &engine).await;
        assert!(!list_files(env, "blob").contains(file));
        let kept = (0..5).chain(60..100).map(|n| (make_key(n), make_value(n, 1000)));
        assert!(collect_entries(&engine, ScanRange::default()).await.into_iter().eq(kept));
    });
}
