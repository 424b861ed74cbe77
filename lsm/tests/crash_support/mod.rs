//! Shared by the crash tests: a workload that runs until the crash, and a model of what the engine
//! may hold afterwards.
#![allow(clippy::unwrap_used, clippy::expect_used, dead_code)]

pub mod model;
use crate::policy_support;
pub mod recreated;
pub mod workload;

use std::path::Path;
use std::time::Duration;

pub use crate::engine_support::read_clock;
use coronet_lsm::env::Env;
use coronet_lsm::{
    Codec, Engine, Keyspace, KeyspaceId, KeyspaceOptions, Millis, Options, Scan, ScanRange,
};
use coronet_sim::{Rng, SimEnv};
use futures_util::future::join_all;

use model::Contents;
#[allow(unused_imports)] // not every test file uses it
pub use policy_support::draw_policy;

pub const DIR: &str = "/data/engine";

/// Creates the parents of the engine's directory durably, which the engine leaves to its owner.
pub async fn create_parent_dirs(env: &SimEnv) {
    env.create_dir_all(Path::new(DIR)).await.unwrap();
    env.sync_dir(Path::new("/data")).await.unwrap();
    env.sync_dir(Path::new("/")).await.unwrap();
}

/// Random small sizes, so that WAL segments, SSTables and levels change often.
pub fn draw_options(rng: &mut Rng) -> Options {
    Options {
        memtable_bytes: 8 << (10 + rng.below(3)),
        wal_segment_bytes: 32 << (10 + rng.below(2)),
        compaction: draw_policy(rng),
        max_immutable_memtables: 1 + rng.index(2),
        sync_interval: Duration::from_millis(1 + rng.below(30)),
        full_probe_interval: Duration::from_millis(20),
        reserve_segments: 2,
        max_open_tables: 3,
        filter_prefix_bytes: rng.below(16) as u32,
        compression: std::array::from_fn(|_| [Codec::None, Codec::Lz4, Codec::Zstd][rng.index(3)]),
        blob_threshold: [0, 0, 100, 1000][rng.index(4)],
        index_block_entries: [1, 3, 256][rng.index(3)],
        cache_bytes: [4 << 10, 128 << 10, 128 << 10][rng.index(3)],
        ..Options::tiny()
    }
}

/// The keyspaces of a wide workload; the last one has `DEFAULT_TTL`.
pub const KEYSPACES: [KeyspaceId; 3] = [KeyspaceId::DEFAULT, KeyspaceId(5), KeyspaceId(8)];
pub const DEFAULT_TTL: Duration = Duration::from_millis(40);

/// The key in the model, which has all keyspaces in one map: every keyspace but the default one
/// adds a prefix.
pub fn to_model_key(keyspace: KeyspaceId, key: &[u8]) -> Vec<u8> {
    match keyspace {
        KeyspaceId::DEFAULT => key.to_vec(),
        KeyspaceId(id) => [format!("keyspace {id}:").as_bytes(), key].concat(),
    }
}

/// Creates each of `KEYSPACES` that does not exist yet.
pub async fn create_keyspaces(engine: &Engine<SimEnv>) {
    for id in KEYSPACES {
        let default_ttl = (id == KEYSPACES[2]).then_some(DEFAULT_TTL);
        if engine.keyspace(id).is_err() {
            let options = KeyspaceOptions { default_ttl, ..KeyspaceOptions::default() };
            engine.create_keyspace(id, options).await.unwrap();
        }
    }
}

/// [`scan_keyspaces`] with the time of its snapshot.
pub async fn scan_with_time(
    env: &SimEnv,
    engine: &Engine<SimEnv>,
) -> (Millis, coronet_lsm::Result<Contents>) {
    (read_clock(env), scan_keyspaces(engine).await)
}

/// Scan prefixes, both shorter and longer than the random prefix length of the filters.
const PREFIXES: [&[u8]; 3] = [b"key/0000", b"key/00012", b"key/00030/with"];

/// All entries of all keyspaces, from one snapshot, which is taken at the first poll. Also checks
/// prefix scans.
pub async fn scan_keyspaces(engine: &Engine<SimEnv>) -> coronet_lsm::Result<Contents> {
    let keyspaces = KEYSPACES.iter().filter_map(|id| engine.keyspace(*id).ok());
    let keyspaces: Vec<_> = keyspaces.collect();
    if keyspaces.is_empty() {
        // The engine is closed: return its error.
        engine.scan(ScanRange::default()).await?;
    }
    // A scan takes its snapshot at its first poll. `join_all` polls all of them at once if it knows
    // that there are at most 30, so it gets a `Vec`.
    let scans = keyspaces.iter().flat_map(|keyspace| {
        let prefixes = PREFIXES.map(ScanRange::prefix);
        [ScanRange::default()].into_iter().chain(prefixes).map(|range| keyspace.scan(range))
    });
    let scans: Vec<_> = scans.collect();
    let mut scans = join_all(scans).await.into_iter();
    let mut found = Contents::new();
    for keyspace in &keyspaces {
        let mut entries = Contents::new();
        if let Some(all) = scans.next() {
            entries = drain_scan(all?).await?;
        }
        for (prefix, scan) in PREFIXES.into_iter().zip(scans.by_ref()) {
            let some = drain_scan(scan?).await?;
            let all = entries.iter().filter(|(key, _)| key.starts_with(prefix));
            assert!(some.iter().eq(all), "prefix {} differs", String::from_utf8_lossy(prefix));
        }
        found.extend(
            entries.into_iter().map(|(key, value)| (to_model_key(keyspace.id(), &key), value)),
        );
    }
    Ok(found)
}

/// All entries of a keyspace; checks their order, and that a second pass returns the same.
pub async fn scan_keyspace(keyspace: &Keyspace<SimEnv>) -> coronet_lsm::Result<Contents> {
    drain_scan(keyspace.scan(ScanRange::default()).await?).await
}

async fn drain_scan(mut scan: Scan<SimEnv>) -> coronet_lsm::Result<Contents> {
    let mut found = Contents::new();
    while let Some((key, value)) = scan.next().await? {
        assert!(
            found.last_key_value().is_none_or(|(last, _)| *last < key),
            "scan yields {} out of order",
            String::from_utf8_lossy(&key)
        );
        found.insert(key, value);
    }
    // A seek preserves the snapshot of the scan.
    scan.seek(&[]).await?;
    for (key, value) in &found {
        assert_eq!(scan.entry(), Some((&key[..], &value[..])), "second pass");
        scan.advance().await?;
    }
    assert!(scan.entry().is_none(), "the second pass returns more entries");
    Ok(found)
}
