use super::*;
use crate::key_hash;
use proptest::prelude::*;
use std::cmp::Reverse;
use std::collections::BTreeMap;

type Model = BTreeMap<(Vec<u8>, Reverse<u64>), (EntryKind, Vec<u8>)>;

fn put_value(table: &mut Memtable, seq: u64, key: &[u8], value: &[u8]) {
    table.insert(EntryRef { key, seq: Seq(seq), kind: EntryKind::Put, value }, key_hash(key));
}

fn collect_entries(
    table: &Memtable,
    mut pos: Option<Pos>,
) -> Vec<(Vec<u8>, u64, EntryKind, Vec<u8>)> {
    let mut all = Vec::new();
    while let Some(at) = pos {
        let e = table.entry(at);
        all.push((e.key.to_vec(), e.seq.0, e.kind, e.value.to_vec()));
        pos = table.next(at);
    }
    all
}

#[test]
fn large_value_is_stored_once() {
    let mut table = Memtable::new();
    let large = vec![42; 16 << 20];
    put_value(&mut table, 1, b"k", &large);
    put_value(&mut table, 2, b"small", b"v");
    let found = table.get(b"k", key_hash(b"k"), Seq(u64::MAX)).unwrap();
    assert!(found.value == large);
    assert!(table.bytes() < (16 << 20) + (32 << 10), "{} bytes", table.bytes());
}

#[test]
fn empty_memtable_is_small() {
    let table = Memtable::new();
    assert!(table.is_empty());
    assert!(table.first().is_none());
    assert!(table.seek(b"").is_none());
    assert!(table.get(b"", key_hash(b""), Seq(u64::MAX)).is_none());
    assert!(table.bytes() < 4096);
}

#[test]
fn scan_continues_during_inserts() {
    let mut table = Memtable::new();
    for i in (0..1000u32).step_by(2) {
        put_value(&mut table, u64::from(i) + 1, &i.to_be_bytes(), b"old");
    }
    let mut seen = Vec::new();
    let mut pos = table.first();
    while let Some(at) = pos {
        let e = table.entry(at);
        if e.seq <= Seq(1000) {
            seen.push(e.key.to_vec());
        }
        let n = u64::from_be_bytes([0, 0, 0, 0, e.key[0], e.key[1], e.key[2], e.key[3]]) as u32;
        if n < 2000 {
            put_value(&mut table, 10_000 + u64::from(n), &(n + 1).to_be_bytes(), b"new");
            put_value(&mut table, 20_000 + u64::from(n), &n.to_be_bytes(), b"new");
        }
        pos = table.next(at);
    }
    assert_eq!(seen.len(), 500);
    assert!(seen.is_sorted());
}

#[test]
fn random_keys_are_scanned_in_order() {
    let mut table = Memtable::new();
    let mut model = BTreeMap::new();
    let mut state = 7u64;
    for seq in 1..50_000u64 {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let key = format!("user{:06}", (state >> 33) % 30_000);
        put_value(&mut table, seq, key.as_bytes(), &seq.to_le_bytes());
        model.insert((key.into_bytes(), Reverse(seq)), seq);
    }
    let all = collect_entries(&table, table.first());
    assert_eq!(all.len(), model.len());
    for ((key, seq, _, _), ((model_key, Reverse(model_seq)), _)) in all.iter().zip(&model) {
        assert_eq!(key, model_key);
        assert_eq!(seq, model_seq);
    }
}

proptest! {
    #[test]
    fn reads_after_random_writes_match_an_ordered_map(
        ops in prop::collection::vec(
            (prop::collection::vec(0u8..4, 0..10), 0u64..40, any::<bool>(), 0usize..40), 0..400),
        probes in prop::collection::vec((prop::collection::vec(0u8..4, 0..10), 0u64..42), 50),
    ) {
        let mut table = Memtable::new();
        let mut model = Model::new();
        for (key, seq, is_delete, len) in ops {
            let (kind, value) = if is_delete { (EntryKind::Delete, vec![]) }
                else { (EntryKind::Put, vec![len as u8; len]) };
            let entry = EntryRef { key: &key, seq: Seq(seq), kind, value: &value };
            table.insert(entry, key_hash(&key));
            model.insert((key, Reverse(seq)), (kind, value));
        }
        let flat = |from: &[u8]| -> Vec<_> {
            model.range((from.to_vec(), Reverse(u64::MAX))..)
                .map(|((k, s), (kind, v))| (k.clone(), s.0, *kind, v.clone())).collect()
        };
        prop_assert_eq!(table.len(), model.len());
        prop_assert_eq!(collect_entries(&table, table.first()), flat(b""));
        for (key, at) in probes {
            prop_assert_eq!(collect_entries(&table, table.seek(&key)), flat(&key));
            let found =
                table.get(&key, key_hash(&key), Seq(at)).map(|e| (e.seq.0, e.kind, e.value));
            let expected = model.range((key.clone(), Reverse(at))..).next()
                .filter(|((k, _), _)| *k == key)
                .map(|((_, s), (kind, v))| (s.0, *kind, v.as_slice()));
            prop_assert_eq!(found, expected);
        }
    }
}
