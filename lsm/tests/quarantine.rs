//! Damaged SSTables: reads and the scrub detect the damage and report file and offset, only the
//! affected keys are quarantined, and compaction never copies the damage.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use crate::engine_support;

use coronet_lsm::env::Env;
use coronet_lsm::{CompactionPolicy, Error, KeyspaceId, KeyspaceOptions, Options, ScanRange};
use coronet_sim::{Faults, Sim, SimEnv};
use engine_support::{
    TestEngine, collect_entries, list_files, make_key, make_value, open_engine, put_entry,
    read_block_offsets,
};
use std::path::Path;
use std::time::Duration;

const KEYS: u64 = 400;

fn build_options(scrub: u64) -> Options {
    Options {
        memtable_bytes: 1 << 20,
        compaction: CompactionPolicy::leveled().sized(128 << 10, 64 << 10),
        scrub_bytes_per_second: scrub,
        scrub_pause: Duration::from_secs(60),
        full_probe_interval: Duration::from_millis(20),
        ..Options::tiny()
    }
}

/// Creates and closes an engine with one version of every key, on a deep level.
async fn build_engine(env: &SimEnv) {
    let engine = open_engine(env, build_options(0)).await;
    for round in 0..4 {
        for n in (0..KEYS).filter(|n| n % 4 == round) {
            put_entry(env, &engine, &make_key(n), &make_value(n, 200)).await;
        }
        engine.flush().await.unwrap();
    }
    engine.compact().await.unwrap();
    // The engine deletes obsolete SSTables in the background.
    env.sleep(Duration::from_secs(1)).await;
    engine.close().await.unwrap();
}

/// Reads all keys: returns those that fail because of the damage, and checks the values of the
/// others.
async fn find_unreadable_keys(engine: &TestEngine, path: &Path, offset: Option<u64>) -> Vec<u64> {
    let mut quarantined = Vec::new();
    for n in 0..KEYS {
        match engine.get(&make_key(n)).await {
            Ok(found) => assert_eq!(found, Some(make_value(n, 200)), "key {n}"),
            Err(Error::Corruption { path: named, offset: at, .. }) => {
                assert_eq!(named, path);
                assert!(offset.is_none_or(|offset| offset == at), "{at}");
                quarantined.push(n);
            }
            Err(other) => panic!("{other}"),
        }
    }
    quarantined
}

#[test]
fn damaged_block_is_quarantined_and_all_other_keys_are_served() {
    let sim = Sim::new(1);
    let mut env = sim.node_env("node");
    let quarantined = sim.block_on(async {
        build_engine(&env).await;
        let path = list_files(&env, "sst")[0].clone();
        let block = read_block_offsets(&env, &path)[2];
        env.disk().flip(&path, block + 700, 4).unwrap();
        let engine = open_engine(&env, build_options(0)).await;
        let quarantined = find_unreadable_keys(&engine, &path, Some(block)).await;
        assert!((5..50).contains(&quarantined.len()), "{quarantined:?}");
        env.sleep(Duration::from_secs(1)).await;
        assert_eq!(engine.stats().quarantined_ranges, 1);
        assert_eq!(engine.stats().damaged_blocks, 1);
        let incidents = engine.take_incidents();
        assert!(
            incidents.len() == 1 && incidents[0].contains(&format!("offset {block}")),
            "{incidents:?}"
        );
        assert!(engine.take_incidents().is_empty());

        // Compaction succeeds and retains everything that is readable.
        for n in (0..KEYS).filter(|n| n % 3 == 0) {
            put_entry(&env, &engine, &make_key(n), &make_value(n, 200)).await;
        }
        engine.flush().await.unwrap();
        for _ in 0..4 {
            put_entry(&env, &engine, &make_key(KEYS), b"x").await;
            put_entry(&env, &engine, b"a", b"x").await;
            engine.flush().await.unwrap();
        }
        engine.compact().await.unwrap();
        env.sleep(Duration::from_secs(1)).await;
        assert!(!list_files(&env, "sst").contains(&path), "the damaged table is left");
        let still_quarantined = find_unreadable_keys(&engine, &path, Some(block)).await;
        // Overwritten keys are newer than the damage and therefore readable.
        assert!(
            still_quarantined.iter().all(|n| quarantined.contains(n) && n % 3 != 0),
            "{still_quarantined:?}"
        );
        assert_eq!(still_quarantined.len(), quarantined.iter().filter(|n| *n % 3 != 0).count());

        // A scan fails at the quarantined range and can continue after it.
        let mut scan = engine.scan(ScanRange::default()).await.unwrap();
        let stopped = loop {
            match scan.next().await {
                Ok(Some(_)) => {}
                Ok(None) => panic!("the scan skipped quarantined keys"),
                Err(error) => break error,
            }
        };
        assert!(matches!(stopped, Error::Corruption { .. }), "{stopped}");
        scan.seek(&make_key(quarantined[quarantined.len() - 1] + 2)).await.unwrap();
        while scan.next().await.unwrap().is_some() {}
        engine.close().await.unwrap();
        quarantined
    });
    env = sim.crash(&env);
    sim.block_on(async {
        let engine = open_engine(&env, build_options(0)).await;
        assert_eq!(engine.stats().quarantined_ranges, 1, "the quarantine is lost");
        assert!(
            engine.get(&make_key(quarantined[1])).await.is_err()
                || quarantined[1].is_multiple_of(3)
        );
        let files = env.disk().files();
        assert!(
            files.iter().any(|path| is_marked_damaged(path)),
            "the damaged file is gone: {files:?}"
        );
        engine.accept_loss().await.unwrap();
        assert_eq!(engine.stats().quarantined_ranges, 0);
        let left = collect_entries(&engine, ScanRange::prefix(b"key")).await.len() as u64;
        assert_eq!(left, KEYS + 1 - quarantined.iter().filter(|n| *n % 3 != 0).count() as u64);
        engine.close().await.unwrap();
        let engine = open_engine(&env, build_options(0)).await;
        assert_eq!(engine.stats().quarantined_ranges, 0);
    });
}

#[test]
fn accepted_loss_reads_as_absent_and_can_be_overwritten() {
    let sim = Sim::new(6);
    let mut env = sim.node_env("node");
    let quarantined = sim.block_on(async {
        build_engine(&env).await;
        let path = list_files(&env, "sst")[0].clone();
        let block = read_block_offsets(&env, &path)[2];
        env.disk().flip(&path, block + 700, 4).unwrap();
        let engine = open_engine(&env, build_options(0)).await;
        let quarantined = find_unreadable_keys(&engine, &path, Some(block)).await;
        env.sleep(Duration::from_secs(1)).await;
        assert_eq!(engine.stats().quarantined_ranges, 1);
        // No compaction has removed the damaged block yet.
        engine.accept_loss().await.unwrap();
        for n in 0..KEYS {
            let left = (!quarantined.contains(&n)).then(|| make_value(n, 200));
            assert_eq!(engine.get(&make_key(n)).await.unwrap(), left, "key {n}");
        }
        let left = collect_entries(&engine, ScanRange::prefix(b"key")).await.len();
        assert_eq!(left, KEYS as usize - quarantined.len());
        put_entry(&env, &engine, &make_key(quarantined[0]), b"again").await;
        assert_eq!(engine.get(&make_key(quarantined[0])).await.unwrap(), Some(b"again".to_vec()));
        assert_eq!(engine.stats().quarantined_ranges, 0);
        quarantined
    });
    // The second restart reads the manifest that the first one has written.
    for _ in 0..2 {
        env = sim.crash(&env);
        sim.block_on(check_accepted_loss(&env, &quarantined));
    }
}

#[test]
fn accepted_loss_is_not_served_from_the_cache() {
    let sim = Sim::new(12);
    let env = sim.node_env("node");
    sim.block_on(async {
        build_engine(&env).await;
        let path = list_files(&env, "sst")[0].clone();
        let block = read_block_offsets(&env, &path)[2];
        let engine =
            open_engine(&env, Options { cache_bytes: 4 << 20, ..build_options(1 << 30) }).await;
        // Fill the cache while the file is intact.
        assert_eq!(find_unreadable_keys(&engine, &path, None).await, []);
        env.disk().flip(&path, block + 700, 4).unwrap();
        engine.scrub_now();
        env.sleep(Duration::from_secs(1)).await;
        let misses = engine.stats().cache_misses;
        assert!(!find_unreadable_keys(&engine, &path, Some(block)).await.is_empty());
        assert_eq!(
            engine.stats().cache_misses,
            misses,
            "the cache did not serve the intact blocks"
        );

        engine.accept_loss().await.unwrap();
        let scanned = collect_entries(&engine, ScanRange::prefix(b"key")).await;
        assert!(scanned.len() < KEYS as usize);
        for n in 0..KEYS {
            let left = scanned.iter().any(|(found, _)| *found == make_key(n));
            let got = engine.get(&make_key(n)).await.unwrap();
            assert_eq!(got, left.then(|| make_value(n, 200)), "key {n}");
        }
        engine.close().await.unwrap();
    });
}

#[test]
fn loss_can_be_accepted_during_quarantine_and_compaction() {
    let mut accepted = 0;
    for delay in (0..4_000).step_by(50).map(Duration::from_micros) {
        let sim = Sim::new(13);
        let env = sim.node_env("node");
        sim.block_on(async {
            build_engine(&env).await;
            let path = list_files(&env, "sst")[0].clone();
            let block = read_block_offsets(&env, &path)[2];
            env.disk().flip(&path, block + 700, 4).unwrap();
            let engine = open_engine(&env, build_options(1 << 30)).await;
            for n in (0..KEYS).filter(|n| n % 3 == 0) {
                put_entry(&env, &engine, &make_key(n), &make_value(n, 200)).await;
            }
            engine.flush().await.unwrap();
            engine.scrub_now();
            let accept = async {
                env.sleep(delay).await;
                engine.accept_loss().await
            };
            let (compacted, outcome) = futures_util::join!(engine.compact(), accept);
            compacted.and(outcome).unwrap();
            env.sleep(Duration::from_secs(1)).await;
            let stats = engine.stats();
            if stats.quarantined_ranges > 0 {
                return; // the engine found the damage after `accept_loss`
            }
            accepted += stats.damaged_blocks;
            for n in 0..KEYS {
                let found = engine.get(&make_key(n)).await;
                assert!(found.is_ok(), "accepted after {delay:?}: {found:?}");
            }
        });
    }
    assert!(accepted > 0, "the damage was always found after the loss was accepted");
}

fn is_marked_damaged(path: &Path) -> bool {
    path.extension().is_some_and(|ext| ext == "damaged")
}

async fn check_accepted_loss(env: &SimEnv, quarantined: &[u64]) {
    let engine = open_engine(env, build_options(0)).await;
    assert_eq!(engine.get(&make_key(quarantined[0])).await.unwrap(), Some(b"again".to_vec()));
    // No compaction has removed the damaged block.
    for n in quarantined.iter().skip(1) {
        assert_eq!(engine.get(&make_key(*n)).await.unwrap(), None, "key {n}");
    }
    let left = collect_entries(&engine, ScanRange::prefix(b"key")).await.len();
    assert_eq!(left, KEYS as usize - quarantined.len() + 1);
    assert_eq!(engine.stats().quarantined_ranges, 0);
}

#[test]
fn scrub_can_be_started_and_paced_at_runtime() {
    let sim = Sim::new(7);
    let env = sim.node_env("node");
    sim.block_on(async {
        build_engine(&env).await;
        let engine = open_engine(&env, build_options(0)).await;
        assert_eq!(engine.scrub_now(), 0, "the scrub is disabled");
        env.sleep(Duration::from_secs(1000)).await;
        assert_eq!(engine.stats().scrub_bytes, 0);
        let total = engine.stats().block_disk_bytes;
        engine.set_scrub_rate(total / 10);
        assert_eq!(engine.scrub_now(), 1, "one keyspace");
        env.sleep(Duration::from_secs(3)).await;
        let stats = engine.stats();
        assert!(stats.scrub_bytes > 0 && stats.scrub_remaining_bytes > 0, "{stats:?}");
        engine.set_scrub_rate(1 << 30);
        env.sleep(Duration::from_secs(10)).await;
        let stats = engine.stats();
        assert_eq!(stats.scrub_passes, 1);
        assert_eq!(stats.scrub_remaining_bytes, 0);
        // `scrub_now` does not wait for the pause between passes.
        engine.scrub_now();
        env.sleep(Duration::from_secs(1)).await;
        assert_eq!(engine.stats().scrub_passes, 2);
    });
}

#[test]
fn scrub_finds_unread_damage_at_the_configured_rate() {
    let sim = Sim::new(2);
    let env = sim.node_env("node");
    sim.block_on(async {
        build_engine(&env).await;
        let path = list_files(&env, "sst")[0].clone();
        env.disk().flip(&path, 4096 + 9, 1).unwrap();
        let engine = open_engine(&env, build_options(16 << 10)).await;
        let total = engine.stats().block_disk_bytes;
        env.sleep(Duration::from_secs(59)).await;
        assert_eq!(engine.stats().scrub_bytes, 0, "the scrub started before its pause was over");
        env.sleep(Duration::from_secs(3)).await;
        let stats = engine.stats();
        assert!(
            stats.scrub_bytes > 0 && stats.scrub_remaining_bytes > 0 && stats.scrub_passes == 0
        );
        env.sleep(Duration::from_secs(total / (16 << 10) + 2)).await;
        let stats = engine.stats();
        assert_eq!(stats.scrub_passes, 1);
        assert_eq!(stats.scrub_bytes, total);
        assert_eq!(stats.damaged_blocks, 1);
        assert_eq!(stats.quarantined_ranges, 1);
        assert_eq!(engine.take_incidents().len(), 1);
        env.sleep(Duration::from_secs(70 + total / (16 << 10))).await;
        let stats = engine.stats();
        assert_eq!(stats.scrub_passes, 2, "reported once");
        assert_eq!(stats.damaged_blocks, 1, "reported once");
    });
}

#[test]
fn empty_keyspaces_take_none_of_the_scrub_rate() {
    let sim = Sim::new(2);
    let env = sim.node_env("node");
    sim.block_on(async {
        build_engine(&env).await;
        let engine = open_engine(&env, build_options(16 << 10)).await;
        for id in 1..20 {
            engine.create_keyspace(KeyspaceId(id), KeyspaceOptions::default()).await.unwrap();
        }
        let total = engine.stats().block_disk_bytes;
        env.sleep(Duration::from_secs(64 + total / (16 << 10))).await;
        assert_eq!(engine.stats().scrub_bytes, total);
    });
}

/// The footer of an open SSTable is in memory and its index blocks are stored twice, so the table
/// can be rewritten completely when the scrub finds footer, index or filter damaged on disk.
#[test]
fn table_with_damaged_metadata_is_rewritten_without_loss() {
    // Damage the footer, or the filter or index frame, whose offsets are at bytes 40 and 32 of the
    // footer.
    let frames = [None, Some(40), Some(32)];
    let cases =
        frames.into_iter().flat_map(|frame_field| [(frame_field, false), (frame_field, true)]);
    for (seed, (frame_field, is_unreadable)) in (20..).zip(cases) {
        let sim = Sim::new(seed);
        let mut env = sim.node_env("node");
        sim.block_on(async {
            build_engine(&env).await;
            let engine = open_engine(&env, build_options(1 << 20)).await;
            let path = list_files(&env, "sst")[0].clone();
            let bytes = env.disk().read_raw(&path).unwrap();
            let footer = bytes.len() - 4096;
            let frame = |at| u64::from_le_bytes(bytes[footer + at..][..8].try_into().unwrap());
            let damaged = frame_field.map_or(footer as u64, frame) + 30;
            if is_unreadable {
                // Rounding up selects a sector that holds no part of a data block.
                env.disk().break_sector(&path, damaged.next_multiple_of(512)).unwrap();
            } else {
                env.disk().flip(&path, damaged, 1).unwrap();
            }
            engine.scrub_now();
            env.sleep(Duration::from_secs(3)).await;
            let incidents = engine.take_incidents();
            assert!(incidents.len() == 1 && incidents[0].contains("rewritten"), "{incidents:?}");
            let stats = engine.stats();
            assert_eq!(stats.rewritten_tables, 1);
            assert_eq!(stats.quarantined_ranges, 0);
            assert!(!list_files(&env, "sst").contains(&path), "the damaged table is left");
        });
        env = sim.crash(&env);
        sim.block_on(async {
            let engine = open_engine(&env, build_options(0)).await;
            assert_eq!(engine.stats().damaged_tables, 0);
            assert_eq!(find_unreadable_keys(&engine, Path::new(""), None).await, [0; 0]);
        });
    }
}

#[test]
fn rewrite_of_a_damaged_table_survives_a_policy_change() {
    let sim = Sim::new(30);
    let env = sim.node_env("node");
    sim.block_on(async {
        build_engine(&env).await;
        let sized = |table| CompactionPolicy::leveled().sized(1 << 20, table);
        let engine =
            open_engine(&env, Options { compaction: sized(8 << 10), ..build_options(1 << 30) })
                .await;
        let path = list_files(&env, "sst")[0].clone();
        let footer = env.disk().read_raw(&path).unwrap().len() as u64 - 4096;
        env.disk().flip(&path, footer + 30, 1).unwrap();
        engine.scrub_now();
        while engine.stats().compaction_steps == 0 {
            env.sleep(Duration::from_micros(100)).await;
        }
        assert_eq!(engine.stats().rewritten_tables, 0, "the rewrite takes only one step");
        engine.set_policy(sized(16 << 10)).await.unwrap();
        env.sleep(Duration::from_secs(3)).await;
        assert_eq!(engine.stats().rewritten_tables, 1);
        assert!(!list_files(&env, "sst").contains(&path), "the damaged table is left");
        assert_eq!(find_unreadable_keys(&engine, Path::new(""), None).await, [0; 0]);
        engine.close().await.unwrap();
    });
}

/// A bad sector or an unavailable device is reported, but not treated as damage.
#[test]
fn scrub_reports_unreadable_blocks_once_and_retries_them_in_the_next_pass() {
    let sim = Sim::new(11);
    let env = sim.node_env("node");
    sim.block_on(async {
        build_engine(&env).await;
        let engine = open_engine(&env, build_options(1 << 20)).await;
        let path = list_files(&env, "sst")[0].clone();
        env.disk().flip(&path, 4096 + 9, 1).unwrap();
        let only = Some(path.display().to_string());
        env.disk().set_faults(Faults {
            read_error: 1_000_000,
            path_contains: only,
            ..Faults::none()
        });
        engine.scrub_now();
        env.sleep(Duration::from_secs(3)).await;
        let stats = engine.stats();
        let incidents = engine.take_incidents();
        assert!(stats.unreadable_blocks > 5 && stats.damaged_blocks == 0, "{stats:?}");
        let all = format!("{} blocks of the table are unreadable", stats.unreadable_blocks);
        assert!(incidents.len() == 1 && incidents[0].contains(&all), "{incidents:?}");
        assert_eq!(stats.scrub_passes, 1);
        env.disk().set_faults(Faults::none());
        engine.scrub_now();
        env.sleep(Duration::from_secs(3)).await;
        let after = engine.stats();
        assert_eq!(after.unreadable_blocks, stats.unreadable_blocks);
        assert_eq!(after.damaged_blocks, 1);
    });
}

#[test]
fn table_that_cannot_be_opened_is_quarantined() {
    let sim = Sim::new(3);
    let env = sim.node_env("node");
    sim.block_on(async {
        build_engine(&env).await;
        let path = list_files(&env, "sst")[0].clone();
        let len = env.disk().read_raw(&path).unwrap().len() as u64;
        env.disk().flip(&path, len - 4096 + 30, 1).unwrap();
        for _ in 0..2 {
            let engine = open_engine(&env, build_options(0)).await;
            let quarantined = find_unreadable_keys(&engine, &path, Some(0)).await;
            assert!(
                !quarantined.is_empty() && quarantined.len() < KEYS as usize,
                "{}",
                quarantined.len()
            );
            engine.close().await.unwrap();
        }
        env.sleep(Duration::from_secs(1)).await;
        assert!(env.disk().files().contains(&path.with_extension("sst.damaged")));
        assert!(!env.disk().files().contains(&path));
    });
}

#[test]
fn summary_confirms_no_lost_value() {
    let sim = Sim::new(1);
    let env = sim.node_env("node");
    sim.block_on(async {
        let engine = open_engine(&env, build_options(1 << 20)).await;
        let tree = engine.keyspace(KeyspaceId::DEFAULT).unwrap();
        tree.keep_summaries(|_, _| Some(1));
        put_entry(&env, &engine, b"k", &make_value(0, 200)).await;
        engine.flush().await.unwrap();
        assert!(tree.confirm_value(b"k", 1));
        env.disk().flip(&list_files(&env, "sst")[0], 100, 4).unwrap();
        engine.scrub_now();
        env.sleep(Duration::from_secs(5)).await;
        assert!(engine.has_quarantine());
        assert!(!tree.confirm_value(b"k", 1));
        engine.accept_loss().await.unwrap();
        assert!(!tree.confirm_value(b"k", 1));
        engine.close().await.unwrap();
    });
}
