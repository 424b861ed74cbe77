//! Cursors over memtables, SSTables and sorted runs, compared with an ordered map.

#![allow(clippy::unwrap_used)] // a failed step fails the test

use crate::engine_support::simulate;
use crate::table::{Model, make_entry};
use coronet_lsm::env::Env;
use coronet_lsm::inspect::check_table;
use coronet_lsm::read::{
    CursorOptions, MemtableCursor, MergeCursor, RunCursor, Source, TableCursor, VisibleCursor,
};
use coronet_lsm::table::{Bounds, Table, TableWriter, VirtualTable};
use coronet_lsm::{BlockCache, EntryKind, Memtable, Millis, Options, Seq, TableUid, key_hash};
use coronet_sim::SimEnv;
use proptest::prelude::*;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;

async fn write_table(env: &SimEnv, model: &Model) -> VirtualTable<SimEnv> {
    let uid = TableUid(env.random());
    let path = std::path::PathBuf::from(format!("/{:016x}", uid.0));
    // With 2 entries per index block, even a small SSTable has several.
    let index_block_entries = if model.len() < 1000 { 2 } else { 256 };
    let options = Options { block_bytes: 4096, index_block_entries, ..Options::tiny() };
    let mut writer = TableWriter::create(env.clone(), path.clone(), uid, &options).await.unwrap();
    for ((key, Reverse(seq)), value) in model {
        writer.add(make_entry(key, *seq, value)).await.unwrap();
    }
    writer.finish().await.unwrap();
    VirtualTable::whole(Rc::new(Table::open(env, &path, uid).await.unwrap()))
}

fn build_memtable(model: &Model) -> Rc<RefCell<Memtable>> {
    let mut table = Memtable::new();
    for ((key, Reverse(seq)), value) in model {
        table.insert(make_entry(key, *seq, value), key_hash(key));
    }
    Rc::new(RefCell::new(table))
}

/// Splits a model between keys into parts of about `len` versions.
fn split_at_keys(model: &Model, len: usize) -> Vec<Model> {
    let mut parts = vec![Model::new()];
    for ((key, seq), value) in model {
        let part = parts.last().unwrap();
        let is_same_key = part.last_key_value().is_some_and(|((k, _), _)| k == key);
        if part.len() >= len && !is_same_key {
            parts.push(Model::new());
        }
        parts.last_mut().unwrap().insert((key.clone(), *seq), value.clone());
    }
    parts.retain(|part| !part.is_empty());
    parts
}

/// Puts the parts of a model into a memtable, two SSTables and a sorted run.
async fn build_sources(
    env: &SimEnv,
    parts: &[Model; 4],
    options: &CursorOptions,
) -> Vec<Source<SimEnv>> {
    let mut sources = vec![Source::Memtable(MemtableCursor::new(build_memtable(&parts[0])))];
    for part in &parts[1..3] {
        if !part.is_empty() {
            let table = write_table(env, part).await;
            sources.push(Source::Table(TableCursor::new(table, options.clone())));
        }
    }
    let mut run = Vec::new();
    for part in split_at_keys(&parts[3], 12) {
        run.push(write_table(env, &part).await);
    }
    sources.push(Source::Run(RunCursor::new(Rc::new(run), options.clone())));
    sources
}

fn build_options(is_compaction: bool) -> CursorOptions {
    if is_compaction {
        CursorOptions::compaction()
    } else {
        CursorOptions::scan(Rc::new(BlockCache::new(64 << 10)))
    }
}

/// Random versions with unique sequence numbers, spread over four parts.
fn generate_parts() -> impl Strategy<Value = [Model; 4]> {
    let key = prop::collection::vec(0u8..4, 0..5);
    let value = prop_oneof![
        2 => Just(None),
        5 => (any::<u8>(), 0usize..1500).prop_map(|(b, len)| Some(vec![b; len])),
    ];
    prop::collection::vec((key, value, 0usize..4), 0..200).prop_map(|writes| {
        let mut parts: [Model; 4] = Default::default();
        for (seq, (key, value, part)) in writes.into_iter().enumerate() {
            parts[part].insert((key, Reverse(seq as u64 + 1)), value);
        }
        parts
    })
}

fn find_visible_entries(model: &Model, from: &[u8], at: u64) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut newest: BTreeMap<&[u8], &Option<Vec<u8>>> = BTreeMap::new();
    for ((key, _), value) in model.iter().filter(|((k, s), _)| k.as_slice() >= from && s.0 <= at) {
        newest.entry(key).or_insert(value);
    }
    let shown = newest.into_iter().filter_map(|(k, v)| Some((k.to_vec(), v.clone()?)));
    shown.collect()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64, failure_persistence: None, ..Default::default()
    })]

    #[test]
    fn merge_cursor_yields_every_version_in_order(
        parts in generate_parts(), is_compaction in any::<bool>(),
        seeks in prop::collection::vec(prop::collection::vec(0u8..4, 0..5), 6),
    ) {
        simulate(1, async |env| {
            let all: Model = parts.iter().flatten().map(|(k, v)| (k.clone(), v.clone())).collect();
            let sources = build_sources(&env, &parts, &build_options(is_compaction)).await;
            let mut merge = MergeCursor::new(sources);
            assert!(merge.entry().is_none());
            for from in std::iter::once(&Vec::new()).chain(&seeks) {
                merge.seek(from).await.unwrap();
                for ((key, seq), value) in all.range((from.clone(), Reverse(u64::MAX))..) {
                    assert_eq!(merge.entry(), Some(make_entry(key, seq.0, value)));
                    merge.advance().await.unwrap();
                }
                assert!(merge.entry().is_none());
                merge.advance().await.unwrap();
                assert!(merge.entry().is_none());
            }
        });
    }

    #[test]
    fn visible_cursor_shows_the_snapshot_of_its_sequence_number(
        parts in generate_parts(),
        ats in prop::collection::vec(0u64..210, 4),
        from in prop::collection::vec(0u8..4, 0..5),
    ) {
        simulate(2, async |env| {
            let all: Model = parts.iter().flatten().map(|(k, v)| (k.clone(), v.clone())).collect();
            for at in ats {
                let sources = build_sources(&env, &parts, &build_options(false)).await;
                let merge = MergeCursor::new(sources);
                let mut view = VisibleCursor::new(env.clone(), merge, Seq(at), Millis(0));
                assert!(view.entry().is_none());
                for from in [b"".as_slice(), &from] {
                    let mut shown = Vec::new();
                    view.seek(from).await.unwrap();
                    while let Some(e) = view.entry() {
                        assert!(e.kind == EntryKind::Put && e.seq <= Seq(at));
                        shown.push((e.key.to_vec(), e.value.to_vec()));
                        view.advance().await.unwrap();
                    }
                    assert_eq!(shown, find_visible_entries(&all, from, at));
                }
            }
        });
    }

    #[test]
    fn run_cursor_respects_the_bounds_of_each_table(
        parts in generate_parts(), first in prop::collection::vec(0u8..4, 0..4),
        last in prop::collection::vec(0u8..4, 0..4), from in prop::collection::vec(0u8..4, 0..5),
        is_compaction in any::<bool>(),
    ) {
        simulate(3, async |env| {
            let mut run = Vec::new();
            for part in split_at_keys(&parts[3], 20) {
                let mut table = write_table(&env, &part).await;
                table.bounds =
                    Bounds { first: first.as_slice().into(), last: last.as_slice().into() };
                if table.smallest() <= table.largest() {
                    run.push(table);
                }
            }
            let mut cursor = RunCursor::new(Rc::new(run), build_options(is_compaction));
            cursor.seek(&from).await.unwrap();
            let inside =
                parts[3].iter().filter(|((k, _), _)| *k >= first && *k <= last && *k >= from);
            for ((key, seq), value) in inside {
                assert_eq!(cursor.entry(), Some(make_entry(key, seq.0, value)));
                if !cursor.try_advance().unwrap() {
                    cursor.load().await.unwrap();
                }
            }
            assert!(cursor.entry().is_none());
        });
    }
}

#[test]
fn visible_cursor_ignores_concurrent_writes() {
    let before: Model = (0..500u32)
        .map(|i| (((i * 2).to_be_bytes().to_vec(), Reverse(u64::from(i) + 1)), Some(vec![1])))
        .collect();
    simulate(4, async |env| {
        let table = build_memtable(&before);
        let sources = vec![Source::Memtable(MemtableCursor::new(table.clone()))];
        let mut view = VisibleCursor::new(env, MergeCursor::new(sources), Seq(500), Millis(0));
        view.seek(b"").await.unwrap();
        let mut shown = 0;
        let mut seq = 500;
        while let Some(e) = view.entry() {
            assert_eq!(e.value, [1]);
            shown += 1;
            let key = u32::from_be_bytes(e.key.try_into().unwrap());
            for key in [key, key + 1, key + 2] {
                let key = key.to_be_bytes();
                seq += 1;
                table.borrow_mut().insert(make_entry(&key, seq, &None), key_hash(&key));
            }
            view.advance().await.unwrap();
        }
        assert_eq!(shown, 500);
    });
}

#[test]
fn scans_read_ahead_and_bypass_the_cache() {
    let model: Model = (0..2000u32)
        .map(|i| ((i.to_be_bytes().to_vec(), Reverse(1)), Some(vec![7; 900])))
        .collect();
    simulate(6, async |env| {
        let table = write_table(&env, &model).await;
        let file = &table.table;
        let blocks = file.info().data_bytes / 4096;
        let cache = Rc::new(BlockCache::new(64 << 20));
        let before = env.disk().stats().reads;
        let mut cursor = TableCursor::new(table.clone(), CursorOptions::scan(cache.clone()));
        cursor.seek(b"").await.unwrap();
        let mut seen = 0;
        while cursor.entry().is_some() {
            seen += 1;
            cursor.advance().await.unwrap();
        }
        assert_eq!(seen, 2000);
        let reads = env.disk().stats().reads - before;
        assert!(reads <= blocks / 30, "{reads} reads of {blocks} blocks");
        assert!(cache.stats().bytes < 2 * 8192, "only the first block is cached");
    });
}

#[test]
fn scans_of_successive_pages_read_a_table_about_once() {
    let to_value = |i: u32| i.to_be_bytes().repeat(225);
    let model: Model =
        (0..4000u32).map(|i| ((i.to_be_bytes().to_vec(), Reverse(1)), Some(to_value(i)))).collect();
    simulate(6, async |env| {
        let table = write_table(&env, &model).await;
        // The small cache has no room for a span.
        for (cache_bytes, percent) in [(64 << 20, 100..115), (64 << 10, 150..250)] {
            let cache = Rc::new(BlockCache::new(cache_bytes));
            for start in (0..4000u32).step_by(160) {
                let mut cursor =
                    TableCursor::new(table.clone(), CursorOptions::scan(cache.clone()));
                cursor.seek(&start.to_be_bytes()).await.unwrap();
                for i in start..start + 160 {
                    assert_eq!(cursor.entry().unwrap().value, to_value(i));
                    cursor.advance().await.unwrap();
                }
            }
            let read = cache.stats().ahead_bytes + cache.stats().loaded_bytes;
            let share = read * 100 / table.table.info().data_bytes;
            assert!(percent.contains(&share), "{share} % with a cache of {cache_bytes} bytes");
        }
    });
}

#[test]
fn damaged_block_stops_a_merge_cursor_with_an_error() {
    let model: Model =
        (0..200u32).map(|i| ((i.to_be_bytes().to_vec(), Reverse(1)), Some(vec![7; 300]))).collect();
    simulate(5, async |env| {
        let table = write_table(&env, &model).await;
        let file = &table.table;
        let bytes = env.disk().read_raw(file.path()).unwrap();
        let block = check_table(&bytes, |_, _| {}).blocks[5].offset;
        env.disk().flip(file.path(), block + 100, 1).unwrap();
        let source = Source::Table(TableCursor::new(table, CursorOptions::compaction()));
        let mut merge = MergeCursor::new(vec![source]);
        merge.seek(b"").await.unwrap();
        let mut read = 0;
        let error = loop {
            assert!(merge.entry().is_some());
            read += 1;
            if let Err(error) = merge.advance().await {
                break error;
            }
        };
        assert!((51..100).contains(&read), "{read}");
        assert!(error.to_string().contains(&format!("at offset {block}:")), "{error}");
    });
}
