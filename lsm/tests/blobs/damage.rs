//! A damaged blob costs the keys of one block, and never brings an older version back.

use super::*;
use crate::engine_support::delete_key;
use coronet_lsm::Error;

/// The file with the value of key `n`, and an offset in the middle of that value.
pub fn locate_value(env: &SimEnv, n: u64) -> (PathBuf, u64) {
    let mut found = None;
    for path in list_files(env, "blob") {
        check_blob_file(&env.disk().read_raw(&path).unwrap(), |offset, piece| {
            if piece.key == make_key(n) {
                found = Some((path.clone(), offset + VALUE_BYTES as u64 / 2));
            }
        });
    }
    found.unwrap()
}

/// The keys whose reads fail; the others must have their values.
pub async fn find_unreadable_keys(
    engine: &TestEngine,
    keys: impl Iterator<Item = u64>,
) -> Vec<u64> {
    let mut unreadable = Vec::new();
    for n in keys {
        match engine.get(&make_key(n)).await {
            Ok(found) => assert!(found == Some(make_value(n, VALUE_BYTES)), "key {n}"),
            Err(Error::Corruption { .. }) => unreadable.push(n),
            Err(other) => panic!("{other}"),
        }
    }
    unreadable
}

#[test]
fn damage_found_by_scrub_get_or_scan_is_quarantined() {
    for finder in ["scrub", "get", "scan"] {
        run_simulation(async |env| {
            let engine = open_engine(env, Options { cache_bytes: 0, ..build_options() }).await;
            fill_engine(env, &engine).await;
            let (path, offset) = locate_value(env, 200);
            env.disk().flip(&path, offset, 1).unwrap();
            let report = check_blob_file(&env.disk().read_raw(&path).unwrap(), |_, _| {});
            assert_eq!(report.findings.len(), 1);
            match finder {
                "scrub" => drop(engine.scrub_now()),
                "get" => assert!(engine.get(&make_key(200)).await.is_err()),
                _ => assert!(engine.scan(ScanRange::prefix(&make_key(200))).await.is_err()),
            }
            env.sleep(Duration::from_secs(10)).await;
            assert!(engine.take_incidents()[0].contains(path.to_str().unwrap()));
            engine.close().await.unwrap();

            let engine = open_engine(env, build_options()).await;
            assert_eq!(engine.stats().quarantined_ranges, 1);
            let unreadable = find_unreadable_keys(&engine, 0..KEYS).await;
            assert!(unreadable.contains(&200) && unreadable.len() < 20, "{unreadable:?}");
            engine.accept_loss().await.unwrap();
            assert_eq!(engine.get(&make_key(200)).await.unwrap(), None);
            assert!(collect_entries(&engine, ScanRange::default()).await.len() as u64 >= KEYS - 5);
        });
    }
}

#[test]
fn damaged_blob_does_not_stop_garbage_collection() {
    for fault in ["flip", "bad sector", "missing file"] {
        run_simulation(async |env| {
            let options = Options { scrub_bytes_per_second: 0, ..space::build_one_level_options() };
            let engine = open_engine(env, options.clone()).await;
            fill_engine(env, &engine).await;
            engine.close().await.unwrap();
            let (path, offset) = locate_value(env, 200);
            match fault {
                "flip" => env.disk().flip(&path, offset, 1).unwrap(),
                "bad sector" => env.disk().break_sector(&path, offset).unwrap(),
                _ => env.remove(&path).await.unwrap(),
            }
            let engine = open_engine(env, options).await;
            engine.checkpoint(Path::new("/data/checkpoint")).await.unwrap();
            for n in (0..KEYS).filter(|n| n % 20 > 0) {
                delete_key(env, &engine, &make_key(n)).await;
            }
            engine.flush().await.unwrap();
            env.sleep(Duration::from_secs(1000)).await;
            assert!(!list_files(env, "blob").contains(&path), "{fault}");
            let unreadable = find_unreadable_keys(&engine, (0..KEYS).step_by(20)).await;
            assert!(unreadable.contains(&200) && unreadable.len() <= 5, "{fault}: {unreadable:?}");
        });
    }
}

#[test]
fn scrub_pass_finds_damage_whose_table_is_compacted_meanwhile() {
    // During the compaction the scrub is reading the SSTable of key 50, and has not reached that of
    // key 390.
    for damaged in [50, 390] {
        run_simulation(async |env| {
            let options =
                Options { scrub_bytes_per_second: 16 << 10, ..space::build_one_level_options() };
            let engine = open_engine(env, options).await;
            fill_engine(env, &engine).await;
            let rewrite_tables = async || {
                for n in [0, KEYS - 1] {
                    put_entry(env, &engine, &make_key(n), b"small").await;
                }
                flush_and_compact(env, &engine).await;
            };
            rewrite_tables().await;
            let (path, offset) = locate_value(env, damaged);
            env.disk().flip(&path, offset, 1).unwrap();
            engine.scrub_now();
            env.sleep(Duration::from_secs(1)).await;
            rewrite_tables().await;
            while engine.stats().scrub_passes == 0 {
                env.sleep(Duration::from_secs(1)).await;
            }
            assert_eq!(engine.stats().quarantined_ranges, 1, "key {damaged}");
            assert!(engine.stats().scrub_bytes < 2 * LIVE_BYTES);
        });
    }
}

#[test]
fn blob_file_that_is_unreadable_as_a_whole_loses_no_keys() {
    run_simulation(async |env| {
        let engine =
            open_engine(env, Options { cache_bytes: 0, ..space::build_one_level_options() }).await;
        fill_engine(env, &engine).await;
        let (path, _) = locate_value(env, 200);
        for offset in (0..env.disk().read_raw(&path).unwrap().len() as u64).step_by(512) {
            env.disk().break_sector(&path, offset).unwrap();
        }
        for n in (0..KEYS).filter(|n| n % 20 > 0) {
            delete_key(env, &engine, &make_key(n)).await;
        }
        engine.flush().await.unwrap();
        env.sleep(Duration::from_secs(1000)).await;
        let stats = engine.stats();
        assert_eq!(stats.quarantined_ranges, 0);
        assert_eq!(stats.unreadable_tables, 1);
        env.disk().repair_sectors();
        env.sleep(Duration::from_secs(100)).await;
        assert!(!list_files(env, "blob").contains(&path));
        check_keys(&engine, (0..KEYS).step_by(20)).await;
    });
}
