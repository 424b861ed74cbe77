use super::*;
use crate::{Seq, key_hash};
use proptest::prelude::*;
use std::collections::BTreeMap;

const BUDGET_BYTES: usize = 1 << 20;

fn build_put<'a>(key: &'a [u8], value: &'a [u8], seq: u64) -> EntryRef<'a> {
    EntryRef { key, seq: Seq(seq), kind: EntryKind::Put, value }
}

fn offer_row(rows: &mut RowCache, namespace: RowNamespace, entry: EntryRef<'_>, max_bytes: usize) {
    let hash = key_hash(entry.key);
    if rows.try_admit(namespace, hash, &entry) {
        rows.insert(namespace, hash, &entry, max_bytes);
    }
}

fn get_row(rows: &RowCache, namespace: RowNamespace, key: &[u8]) -> Option<(u64, Vec<u8>)> {
    rows.get(namespace, key, key_hash(key)).map(|row| (row.seq.0, row.value.to_vec()))
}

#[test]
fn row_is_cached_from_the_second_read_until_removed() {
    let mut rows = RowCache::new(BUDGET_BYTES);
    offer_row(&mut rows, RowNamespace(1), build_put(b"k", b"v", 7), BUDGET_BYTES);
    assert_eq!(get_row(&rows, RowNamespace(1), b"k"), None, "read once");
    offer_row(&mut rows, RowNamespace(1), build_put(b"k", b"v", 7), BUDGET_BYTES);
    assert_eq!(get_row(&rows, RowNamespace(1), b"k"), Some((7, b"v".to_vec())));
    assert_eq!(get_row(&rows, RowNamespace(2), b"k"), None, "another namespace");
    rows.remove(RowNamespace(2), b"k", key_hash(b"k"));
    rows.remove(RowNamespace(1), b"other", key_hash(b"other"));
    assert!(get_row(&rows, RowNamespace(1), b"k").is_some());
    rows.remove(RowNamespace(1), b"k", key_hash(b"k"));
    assert_eq!(get_row(&rows, RowNamespace(1), b"k"), None);
}

#[test]
fn large_rows_and_tombstones_are_not_admitted() {
    let mut rows = RowCache::new(BUDGET_BYTES);
    let large = vec![1; BUDGET_BYTES / 16];
    let hash = key_hash(b"k");
    for (kind, value) in [(EntryKind::Put, &large[..]), (EntryKind::Delete, &b""[..])] {
        let entry = EntryRef { key: b"k", seq: Seq(1), kind, value };
        assert!(!rows.try_admit(RowNamespace(1), hash, &entry), "first read");
        assert!(!rows.try_admit(RowNamespace(1), hash, &entry), "second read");
    }
    let mut too_small = RowCache::new(4096);
    let entry = EntryRef { key: b"k", seq: Seq(1), kind: EntryKind::Put, value: b"v" };
    assert!(!too_small.try_admit(RowNamespace(1), hash, &entry), "first read");
    assert!(!too_small.try_admit(RowNamespace(1), hash, &entry), "second read");
    assert_eq!(too_small.bytes(), 0);
}

#[test]
fn hot_rows_survive_a_flood_within_the_limit() {
    let mut rows = RowCache::new(BUDGET_BYTES);
    let max_bytes = BUDGET_BYTES / 4;
    let hot = |n: u32| format!("hot{n}").into_bytes();
    for n in 0..2 {
        (0..50).for_each(|key| {
            offer_row(&mut rows, RowNamespace(1), build_put(&hot(key), &[3; 100], n), max_bytes)
        });
    }
    for n in 0..20_000u32 {
        let key = format!("flood{n}").into_bytes();
        offer_row(&mut rows, RowNamespace(1), build_put(&key, &[4; 100], 1), max_bytes);
        offer_row(&mut rows, RowNamespace(1), build_put(&key, &[4; 100], 1), max_bytes);
        get_row(&rows, RowNamespace(1), &hot(n % 50));
        assert!(rows.bytes() <= max_bytes, "{} bytes after {n}", rows.bytes());
    }
    let kept = (0..50).filter(|n| get_row(&rows, RowNamespace(1), &hot(*n)).is_some()).count();
    assert!(kept >= 45, "{kept} of 50 hot rows are left");
    while rows.shrink() {}
    assert!((0..50).all(|n| get_row(&rows, RowNamespace(1), &hot(n)).is_none()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn found_row_is_the_newest_version(
        ops in proptest::collection::vec((0u8..5, 0u16..300, 0usize..400, 1u32..3), 1..2000))
    {
        let mut rows = RowCache::new(128 << 10);
        let mut newest: BTreeMap<(u32, Vec<u8>), (u64, Vec<u8>)> = BTreeMap::new();
        for (seq, (op, key, len, namespace)) in ops.into_iter().enumerate() {
            let key = format!("{key}").into_bytes();
            let id = (namespace, key.clone());
            match op {
                0 => {
                    rows.remove(RowNamespace(namespace), &key, key_hash(&key));
                    newest.insert(id, (seq as u64, vec![seq as u8; len]));
                }
                4 => {
                    rows.shrink();
                }
                _ => match get_row(&rows, RowNamespace(namespace), &key) {
                    Some(found) => prop_assert_eq!(Some(&found), newest.get(&id)),
                    None => {
                        if let Some((seq, value)) = newest.get(&id) {
                            let entry = build_put(&key, value, *seq);
                            offer_row(&mut rows, RowNamespace(namespace), entry, 64 << 10);
                        }
                    }
                },
            }
        }
    }
}

#[test]
fn used_rows_of_an_evicted_chunk_leave_room_for_the_new_row() {
    let mut rows = RowCache::new(BUDGET_BYTES);
    // Three such rows fill less than 3/4 of a chunk, and five do not fit.
    let value = vec![1; rows.arena.chunk_bytes() * 22 / 100];
    let mut inserted = 0;
    for key in (0..2000_u32).map(u32::to_le_bytes) {
        for _ in 0..2 {
            offer_row(&mut rows, RowNamespace(1), build_put(&key, &value, 1), BUDGET_BYTES);
        }
        inserted += usize::from(get_row(&rows, RowNamespace(1), &key).is_some());
    }
    assert!(inserted * value.len() > BUDGET_BYTES, "no chunk was evicted");
}

#[test]
fn no_read_clears_much_of_a_large_index() {
    let budget = 1 << 30;
    let mut rows = RowCache::new(budget);
    for _ in 0..4000 {
        let before = rows.bytes() - rows.arena.bytes();
        rows.remove(RowNamespace(1), b"k", key_hash(b"k"));
        offer_row(&mut rows, RowNamespace(1), build_put(b"k", b"v", 7), budget);
        assert!(rows.bytes() - rows.arena.bytes() - before < 2 << 20);
    }
    assert_eq!(get_row(&rows, RowNamespace(1), b"k"), Some((7, b"v".to_vec())));
}
