//! The keyspaces of the golden files, which use every feature that affects a file format.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use coronet_lsm::env::Env;
use coronet_lsm::inspect::check_table;
use coronet_lsm::{
    Codec, CompactionPolicy, Engine, Error, KeyspaceId, KeyspaceOptions, Millis, Options,
    ScanRange, SyncMode, WriteBatch,
};
use coronet_sim::SimEnv;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

pub type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

/// Keyspace that sets every option and has SSTables on two levels.
const CUSTOM: KeyspaceId = KeyspaceId(7);
const DROPPED: KeyspaceId = KeyspaceId(8);
/// Keyspace of one SSTable, whose second block is damaged.
const DAMAGED: KeyspaceId = KeyspaceId(9);

/// The year 2100.
const FAR_FUTURE: Millis = Millis(4_102_444_800_000);
const PAST: Millis = Millis(1);

/// Number of writes to `CUSTOM`. A flush follows each of `FLUSHES`; the rest stays in the WAL.
const CUSTOM_WRITES: u32 = 310;
const FLUSHES: [u32; 3] = [100, 200, 300];
/// Flush after which `CUSTOM` is compacted; the next SSTable stays on level 0.
const WRITES_BEFORE_COMPACTION: u32 = 200;

const DAMAGED_KEYS: u32 = 90;
/// Inclusive upper bound of the offset of the damaged block.
const MAX_DAMAGED_OFFSET: u64 = 4096;

fn build_custom_options() -> KeyspaceOptions {
    let mut compression = Options::tiny().compression;
    compression[0] = Codec::Lz4;
    compression[1] = Codec::Zstd;
    KeyspaceOptions {
        memtable_percent: Some(50),
        max_memtable_bytes: None,
        block_bytes: Some(8192),
        compression: Some(compression),
        blob_threshold: Some(400),
        filter_bits_per_key: Some(12),
        // The length of "entry/012", which ten keys begin with.
        filter_prefix_bytes: Some(9),
        default_ttl: Some(Duration::from_secs(100 * 365 * 86_400)),
        durability: Some(SyncMode::Buffered),
    }
}

/// Compacts two SSTables of level 0 into level 1, which then needs no further compaction.
fn build_custom_policy() -> CompactionPolicy {
    let policy: CompactionPolicy = "tiered(fanout=3)".parse().unwrap();
    policy.sized(1 << 20, 64 << 10).level0(2)
}

fn make_key(n: u32) -> Vec<u8> {
    format!("entry/{n:04}").into_bytes()
}

fn make_custom_key(n: u32) -> Vec<u8> {
    make_key(n * 13 % 120)
}

fn make_custom_value(n: u32) -> Vec<u8> {
    format!("value {n} of a keyspace, {}", "repeated ".repeat(n as usize % 50)).into_bytes()
}

/// Every hundredth write to `CUSTOM` changes a sum of this partition. The last of these writes
/// stays in the WAL.
const SUMS_PARTITION: u16 = 258;

/// Write `n` to `CUSTOM`: a put that expires late, has expired or never expires, or a delete.
fn add_custom_write(batch: &mut WriteBatch, n: u32) {
    if n.is_multiple_of(100) {
        batch.add(SUMS_PARTITION, n as u8, n.into());
    }
    let key = make_custom_key(n);
    let value = make_custom_value(n);
    match n % 5 {
        0 => batch.put_until(&key, &value, FAR_FUTURE),
        1 => batch.put_until(&key, &value, PAST),
        2 => batch.delete(&key),
        _ => batch.put(&key, &value),
    }
}

fn build_custom_contents() -> Contents {
    let mut all = Contents::new();
    for n in 0..CUSTOM_WRITES {
        match n % 5 {
            1 | 2 => drop(all.remove(&make_custom_key(n))),
            _ => drop(all.insert(make_custom_key(n), make_custom_value(n))),
        }
    }
    all
}

pub async fn write_keyspaces(env: &SimEnv, engine: &Engine<SimEnv>) {
    let custom = engine.create_keyspace(CUSTOM, build_custom_options()).await.unwrap();
    custom.set_policy(build_custom_policy()).await.unwrap();
    for n in 0..CUSTOM_WRITES {
        let mut batch = WriteBatch::new();
        add_custom_write(batch.in_keyspace(CUSTOM), n);
        engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
        if FLUSHES.contains(&(n + 1)) {
            custom.flush().await.unwrap();
        }
        if n + 1 == WRITES_BEFORE_COMPACTION {
            custom.compact().await.unwrap();
        }
    }
    let dropped = engine.create_keyspace(DROPPED, KeyspaceOptions::default()).await.unwrap();
    dropped.put(b"gone", b"with its keyspace").unwrap().await.unwrap();
    engine.drop_keyspace(DROPPED).await.unwrap();
    write_damaged_keyspace(env, engine).await;
    // The engine deletes obsolete SSTables in the background.
    env.sleep(Duration::from_secs(1)).await;
}

fn is_table(path: &Path) -> bool {
    path.extension().is_some_and(|ext| ext == "sst")
}

async fn write_damaged_keyspace(env: &SimEnv, engine: &Engine<SimEnv>) {
    let files_before = env.disk().files();
    let damaged = engine.create_keyspace(DAMAGED, KeyspaceOptions::default()).await.unwrap();
    let mut batch = WriteBatch::new();
    for n in 0..DAMAGED_KEYS {
        batch.in_keyspace(DAMAGED).put(&make_key(n), &[n as u8; 200]);
    }
    engine.write(&batch, SyncMode::Durable).unwrap().await.unwrap();
    damaged.flush().await.unwrap();
    let files = env.disk().files();
    let table = files.iter().find(|path| is_table(path) && !files_before.contains(path)).unwrap();
    let block = check_table(&env.disk().read_raw(table).unwrap(), |_, _| {}).blocks[1].offset;
    env.disk().flip(table, block + 100, 3).unwrap();
    // Reads report the damage, and the keys of the block are quarantined.
    for n in 0..DAMAGED_KEYS {
        let _ = damaged.get(&make_key(n)).await;
    }
    env.sleep(Duration::from_secs(1)).await;
    assert_eq!(damaged.stats().quarantined_ranges, 1);
}

pub async fn check_keyspaces(engine: &Engine<SimEnv>) {
    let expected = [
        (KeyspaceId::DEFAULT, KeyspaceOptions::default()),
        (CUSTOM, build_custom_options()),
        (DAMAGED, KeyspaceOptions::default()),
    ];
    assert_eq!(engine.keyspaces().await, expected);
    check_custom_keyspace(engine).await;
    check_damaged_keyspace(engine).await;
}

async fn check_custom_keyspace(engine: &Engine<SimEnv>) {
    let custom = engine.keyspace(CUSTOM).unwrap();
    assert_eq!(custom.policy(), build_custom_policy());
    let stats = custom.stats();
    assert_eq!(stats.level_tables[..3], [1, 1, 0]);
    assert!(stats.block_disk_bytes < stats.block_raw_bytes, "the blocks are not compressed");
    for (prefix, keys) in [("entry/004", 6), ("entry/013", 0)] {
        let mut scan = custom.scan(ScanRange::prefix(prefix.as_bytes())).await.unwrap();
        let mut count = 0;
        while scan.next().await.unwrap().is_some() {
            count += 1;
        }
        assert_eq!(count, keys, "{prefix}");
    }
    let mut found = Contents::new();
    let mut scan = custom.scan(ScanRange::default()).await.unwrap();
    while let Some((key, value)) = scan.next().await.unwrap() {
        assert_eq!(custom.get(&key).await.unwrap().as_ref(), Some(&value));
        found.insert(key, value);
    }
    assert_eq!(found, build_custom_contents());
    let sums = custom.sums(SUMS_PARTITION).unwrap();
    for n in [100, 200, 300u16] {
        assert_eq!(sums[usize::from(n as u8)], n.into());
    }
    assert_eq!(custom.total(SUMS_PARTITION), 600);
}

async fn check_damaged_keyspace(engine: &Engine<SimEnv>) {
    let damaged = engine.keyspace(DAMAGED).unwrap();
    assert_eq!(damaged.stats().quarantined_ranges, 1);
    let mut quarantined_keys = 0;
    let mut damaged_offset = None;
    for n in 0..DAMAGED_KEYS {
        match damaged.get(&make_key(n)).await {
            Ok(value) => assert_eq!(value, Some(vec![n as u8; 200])),
            Err(Error::Corruption { offset, .. }) => {
                assert!((1..=MAX_DAMAGED_OFFSET).contains(&offset));
                assert_eq!(*damaged_offset.get_or_insert(offset), offset);
                quarantined_keys += 1;
            }
            Err(other) => panic!("{other}"),
        }
    }
    assert!((5..60).contains(&quarantined_keys), "{quarantined_keys} keys are quarantined");
}
