//! SSTables on the simulated disk: round trips, bounds, caching, compression, and damage.

#![allow(clippy::unwrap_used)] // a failed step fails the test

mod allocation;
mod damage;
mod reads;

use crate::engine_support::simulate;
use coronet_lsm::env::{Env, File, OpenMode, PAGE_BYTES};
use coronet_lsm::inspect::check_table;
use coronet_lsm::read::{CursorOptions, TableCursor};
use coronet_lsm::table::{Bounds, Hit, Lookup, Table, TableInfo, TableWriter, VirtualTable};
use coronet_lsm::{
    BlockCache, Codec, EntryKind, EntryRef, Error, Options, Seq, TableUid, key_hash,
};
use coronet_sim::{Sim, SimEnv};
use futures_util::FutureExt;
use proptest::prelude::*;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

const UID: TableUid = TableUid(0xfeed);

/// Key and sequence number to value; `None` is a delete.
pub type Model = BTreeMap<(Vec<u8>, Reverse<u64>), Option<Vec<u8>>>;

pub fn make_entry<'a>(key: &'a [u8], seq: u64, value: &'a Option<Vec<u8>>) -> EntryRef<'a> {
    let kind = if value.is_some() { EntryKind::Put } else { EntryKind::Delete };
    EntryRef { key, seq: Seq(seq), kind, value: value.as_deref().unwrap_or_default() }
}

async fn write_table(env: &SimEnv, path: &str, uid: TableUid, model: &Model) -> TableInfo {
    write_prefixed_table(env, path, uid, model, 2).await
}

async fn write_prefixed_table(
    env: &SimEnv,
    path: &str,
    uid: TableUid,
    model: &Model,
    filter_prefix_bytes: u32,
) -> TableInfo {
    // With 2 entries per index block, even a small SSTable has several.
    let index_block_entries = if model.len() < 1000 { 2 } else { 256 };
    let options =
        Options { block_bytes: 4096, index_block_entries, filter_prefix_bytes, ..Options::tiny() };
    let mut writer = TableWriter::create(env.clone(), path.into(), uid, &options).await.unwrap();
    for ((key, Reverse(seq)), value) in model {
        writer.add(make_entry(key, *seq, value)).await.unwrap();
    }
    let estimate = writer.bytes();
    let info = writer.finish().await.unwrap();
    assert!(info.file_bytes.abs_diff(estimate) <= 4 * PAGE_BYTES as u64);
    info
}

async fn open_table(env: &SimEnv, path: &str) -> Result<Rc<Table<SimEnv>>, Error> {
    Table::open(env, Path::new(path), UID).await.map(Rc::new)
}

type OwnedHit = (u64, EntryKind, Vec<u8>);

fn copy_hit(hit: &Hit) -> OwnedHit {
    (hit.seq().0, hit.kind(), hit.value().to_vec())
}

fn find_newest_version(model: &Model, key: &[u8], at: u64) -> Option<OwnedHit> {
    let ((k, seq), value) = model.range((key.to_vec(), Reverse(at))..).next()?;
    let e = make_entry(k, seq.0, value);
    (k == key).then(|| (e.seq.0, e.kind, e.value.to_vec()))
}

async fn scan_entries_from(cursor: &mut TableCursor<SimEnv>, from: &[u8]) -> Result<Model, Error> {
    let mut all = Model::new();
    cursor.seek(from).await?;
    while let Some(e) = cursor.entry() {
        let value = (e.kind == EntryKind::Put).then(|| e.value.to_vec());
        assert!(all.insert((e.key.to_vec(), Reverse(e.seq.0)), value).is_none());
        cursor.advance().await?;
    }
    Ok(all)
}

fn scan_model(model: &Model, first: &[u8], last: &[u8]) -> Model {
    let rest = model.range((first.to_vec(), Reverse(u64::MAX))..);
    rest.filter(|((k, _), _)| k.as_slice() <= last).map(|(k, v)| (k.clone(), v.clone())).collect()
}

/// `Some(true)` if the filter excludes `prefix`; `None` if it cannot decide.
fn probe_prefix_filter(table: &Table<SimEnv>, prefix: &[u8]) -> Option<bool> {
    table.excludes_prefix(prefix).now_or_never().unwrap()
}

/// Checks the table's prefix filter, which was built for prefixes of `length` bytes.
fn check_prefixes(table: &Table<SimEnv>, model: &Model, length: usize) {
    for (key, _) in model.keys() {
        for prefix in (0..=key.len()).map(|len| &key[..len]) {
            // Shorter prefixes are unknown to the filter; longer ones are cut to its length.
            let known = (length > 0 && prefix.len() >= length).then_some(false);
            assert_eq!(probe_prefix_filter(table, prefix), known, "{prefix:?}");
        }
    }
    let prefixes: BTreeSet<_> = model.keys().filter_map(|(key, _)| key.get(..length)).collect();
    let prefixes = if length > 0 { prefixes.len() } else { 0 };
    assert_eq!(table.info().filter_prefixes, prefixes as u64);
    assert_eq!(table.info().filter_prefix_bytes, length as u32);
    let excluded =
        (5..=255u8).filter(|byte| probe_prefix_filter(table, &[*byte; 9]) == Some(true)).count();
    assert!(if length > 0 { excluded > 200 } else { excluded == 0 }, "{excluded}");
}

fn generate_key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(0u8..4, 0..6)
}

fn generate_model() -> impl Strategy<Value = Model> {
    let value = prop_oneof![
        1 => Just(None),
        4 => (any::<u8>(), 0usize..400).prop_map(|(b, len)| Some(vec![b; len])),
        1 => (any::<u8>(), 3000usize..14_000).prop_map(|(b, len)| Some(vec![b; len])),
    ];
    prop::collection::btree_map((generate_key(), (1u64..60).prop_map(Reverse)), value, 1..150)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 96, failure_persistence: None, ..Default::default()
    })]

    #[test]
    fn reads_match_the_written_entries(
        model in generate_model(),
        probes in prop::collection::vec((generate_key(), 0u64..62), 40),
        first in generate_key(), last in generate_key(), prefix_bytes in 0u32..5, seed in 0..2u64,
        cache_bytes in prop_oneof![Just(0usize), Just(64 << 10), Just(8 << 20)],
    ) {
        // The seeds differ in the disk's read unit: a sector or a page.
        simulate(seed, async |env| {
            let info = write_prefixed_table(&env, "/t", UID, &model, prefix_bytes).await;
            let table = open_table(&env, "/t").await.unwrap();
            assert_eq!(&info, table.info());
            check_prefixes(&table, &model, prefix_bytes as usize);
            let report = check_table(&env.disk().read_raw(Path::new("/t")).unwrap(), |_, _| {});
            assert_eq!(report.findings, []);
            assert_eq!(info.entries, model.len() as u64);
            assert_eq!(info.deletes, model.values().filter(|v| v.is_none()).count() as u64);
            assert_eq!(info.min_seq.0, model.keys().map(|k| k.1.0).min().unwrap());
            assert_eq!(info.max_seq.0, model.keys().map(|k| k.1.0).max().unwrap());

            let cache = Rc::new(BlockCache::new(cache_bytes));
            let bounds = Bounds { first: first.as_slice().into(), last: last.as_slice().into() };
            let bounded = VirtualTable { table: table.clone(), bounds };
            for (key, at) in &probes {
                let hash = key_hash(key);
                let want = find_newest_version(&model, key, *at);
                let got = table.get(&cache, key, hash, Seq(*at)).await.unwrap();
                assert_eq!(got.as_ref().map(copy_hit), want);
                match table.get_cached(&cache, key, hash, Seq(*at)).unwrap() {
                    Lookup::Found(hit) => assert_eq!(Some(copy_hit(&hit)), want),
                    Lookup::Absent => assert_eq!(want, None),
                    Lookup::NeedsIo => assert!(cache_bytes < 8 << 20),
                }
                let is_inside = first <= *key && *key <= last;
                assert!(want.is_none() || bounded.covers(key) == is_inside);
                let before = model.keys().map(|(k, _)| k).rfind(|k| *k < key);
                assert_eq!(table.find_key_before(key).await.unwrap().as_ref(), before);
            }
            for options in [CursorOptions::scan(cache.clone()), CursorOptions::compaction()] {
                let whole = VirtualTable::whole(table.clone());
                let mut cursor = TableCursor::new(whole, options.clone());
                assert!(cursor.entry().is_none());
                assert_eq!(scan_entries_from(&mut cursor, b"").await.unwrap(), model);
                let mut part = TableCursor::new(bounded.clone(), options);
                for (key, _) in &probes[..10] {
                    let got = scan_entries_from(&mut cursor, key).await.unwrap();
                    assert_eq!(got, scan_model(&model, key, &[4]));
                    let got = scan_entries_from(&mut part, key).await.unwrap();
                    assert_eq!(got, scan_model(&model, key.max(&first), &last));
                }
            }
        });
    }
}

/// 21 entries of about 15 KiB in total; the versions of one key span two blocks.
fn build_small_model() -> Model {
    let mut model = Model::new();
    for i in 0..12u8 {
        model.insert((vec![b'k', i], Reverse(u64::from(i) + 1)), Some(vec![i + 1; 700]));
    }
    for seq in 20..28 {
        model.insert((b"k\x05".to_vec(), Reverse(seq)), Some(vec![seq as u8; 900]));
    }
    model.insert((b"k\x07".to_vec(), Reverse(40)), None);
    model
}

/// Checks that every get and a scan return the correct entries or an error; returns the last error.
async fn check_reads(env: &SimEnv, model: &Model) -> Result<(), Error> {
    let table = open_table(env, "/t").await?;
    let cache = Rc::new(BlockCache::new(1 << 20));
    let mut outcome = Ok(());
    for (key, _) in model.keys() {
        for at in [10, 23, 100] {
            match table.get(&cache, key, key_hash(key), Seq(at)).await {
                Ok(hit) => {
                    assert_eq!(hit.as_ref().map(copy_hit), find_newest_version(model, key, at))
                }
                Err(e) => outcome = Err(e),
            }
        }
    }
    let mut cursor = TableCursor::new(VirtualTable::whole(table), CursorOptions::compaction());
    match scan_entries_from(&mut cursor, b"").await {
        Ok(all) => assert_eq!(&all, model),
        Err(e) => outcome = Err(e),
    }
    outcome
}

#[test]
fn value_of_16_mib_can_be_written_and_read() {
    let sim = Sim::new(5);
    let env = sim.node_env("a");
    let large: Vec<u8> = (0..16 << 20).map(|i: u32| ((i * 31) >> 3) as u8).collect();
    let model = Model::from([
        ((b"a".to_vec(), Reverse(1)), Some(b"small".to_vec())),
        ((b"b".to_vec(), Reverse(2)), Some(large)),
        ((b"c".to_vec(), Reverse(3)), None),
    ]);
    sim.block_on(async {
        write_table(&env, "/t", UID, &model).await;
        check_reads(&env, &model).await.unwrap();
    });
}

#[test]
fn write_to_a_full_disk_fails_with_disk_full() {
    simulate(8, async |env| {
        let mut faults = env.disk().faults();
        faults.capacity = Some(2 * PAGE_BYTES as u64);
        env.disk().set_faults(faults);
        let options = Options::tiny();
        let path = "/t".into();
        let mut writer = TableWriter::create(env.clone(), path, UID, &options).await.unwrap();
        for i in 0..40u32 {
            let value = Some(vec![0; 1000]);
            writer.add(make_entry(&i.to_be_bytes(), 1, &value)).await.unwrap();
        }
        assert!(writer.finish().await.unwrap_err().is_disk_full());
        assert!(env.remove(Path::new("/t")).await.is_ok());
    });
}

/// Pins the format: a new checksum means that existing SSTables cannot be read.
#[test]
fn same_entries_produce_the_pinned_bytes() {
    simulate(9, async |env| {
        write_table(&env, "/t", UID, &build_small_model()).await;
        let bytes = env.disk().read_raw(Path::new("/t")).unwrap();
        assert_eq!(bytes.len() / PAGE_BYTES, 6);
        assert_eq!(crc32c::crc32c(&bytes), 0xa6cb632c);
    });
}

/// Writes rows that compress to about a quarter, like text.
async fn write_rows(env: &SimEnv, path: &str, codec: Codec) -> (Model, TableInfo) {
    let rows = (0..2000u64).map(|n| {
        let noise: String =
            (0..12).map(|i| char::from(b'a' + (n * 7 + i * n / 3) as u8 % 26)).collect();
        let row = format!("{{\"name\":\"{noise}\",\"city\":\"somewhere\",\"balance\":{}}}", n * 31);
        ((format!("row/{n:05}").into_bytes(), Reverse(n + 1)), Some(row.into_bytes()))
    });
    let model: Model = rows.collect();
    let options = Options { block_bytes: 8192, ..Options::tiny() };
    let writer = TableWriter::create(env.clone(), path.into(), UID, &options).await.unwrap();
    let mut writer = writer.with_codec(codec);
    for ((key, Reverse(seq)), value) in &model {
        writer.add(make_entry(key, *seq, value)).await.unwrap();
    }
    (model, writer.finish().await.unwrap())
}

#[test]
fn compressed_table_is_smaller_and_reads_the_same() {
    simulate(9, async |env| {
        let (_, plain) = write_rows(&env, "/none", Codec::None).await;
        assert!(plain.raw_bytes <= plain.data_bytes);
        for (codec, path, max_ratio) in [(Codec::Lz4, "/lz4", 0.55), (Codec::Zstd, "/zstd", 0.4)] {
            let (model, info) = write_rows(&env, path, codec).await;
            let ratio = info.data_bytes as f64 / plain.data_bytes as f64;
            assert!(ratio < max_ratio, "{path}: {ratio}");
            assert!(info.raw_bytes > info.data_bytes);
            let table = open_table(&env, path).await.unwrap();
            assert_eq!(*table.info(), info);
            let cache = BlockCache::new(1 << 20);
            for ((key, Reverse(seq)), value) in &model {
                let hit = table.get(&cache, key, key_hash(key), Seq(u64::MAX)).await.unwrap();
                let e = make_entry(key, *seq, value);
                assert_eq!(hit.map(|h| copy_hit(&h)), Some((e.seq.0, e.kind, e.value.to_vec())));
            }
            let mut cursor =
                TableCursor::new(VirtualTable::whole(table), CursorOptions::compaction());
            assert_eq!(scan_entries_from(&mut cursor, b"").await.unwrap(), model);
        }
    });
}
