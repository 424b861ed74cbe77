use super::*;
use crate::version::manifest_state::ManifestState;
use proptest::prelude::*;
use std::path::Path;
use std::time::Duration;

fn generate_keyspace() -> impl Strategy<Value = KeyspaceId> {
    prop_oneof![Just(KeyspaceId::DEFAULT), any::<u32>().prop_map(KeyspaceId)]
}

fn generate_table() -> impl Strategy<Value = TableMeta> {
    let key = || proptest::collection::vec(any::<u8>(), 0..40);
    (generate_keyspace(), 0..LEVELS as u8, any::<[u64; 7]>(), key(), key()).prop_map(
        |(keyspace, level, [run, id, uid, oldest, newest, all, half], first, last)| TableMeta {
            keyspace,
            level,
            run,
            id: TableId(id),
            uid: TableUid(uid),
            first: first.into(),
            last: last.into(),
            written: WriteTimes { oldest, newest },
            expiry: Expiry { all: Millis(all), half: Millis(half) },
            blobs: (0..id % 3)
                .map(|n| BlobRef {
                    uid: TableUid(n),
                    total_bytes: uid >> 30,
                    share_bytes: uid >> 32,
                    bytes: uid >> 31,
                })
                .collect(),
        },
    )
}

fn generate_accepted_loss() -> impl Strategy<Value = AcceptedLoss> {
    (generate_keyspace(), any::<u64>().prop_map(TableId), any::<u64>())
        .prop_map(|(keyspace, table, offset)| AcceptedLoss { keyspace, table, offset })
}

fn generate_sums() -> impl Strategy<Value = Rc<Sums>> {
    let sum = (0u16..600, any::<u8>(), 1..=u64::MAX);
    proptest::collection::vec(sum, 1..9).prop_map(|sums| build_sums(&sums))
}

fn generate_range() -> impl Strategy<Value = ScanRange> {
    let key = |min| proptest::collection::vec(any::<u8>(), min..9);
    (key(0), proptest::option::of(key(1))).prop_map(|(start, end)| ScanRange { start, end })
}

fn generate_options() -> impl Strategy<Value = KeyspaceOptions> {
    proptest::option::of(0u64..1000).prop_map(|ttl| KeyspaceOptions {
        default_ttl: ttl.map(Duration::from_secs),
        ..KeyspaceOptions::default()
    })
}

proptest! {
    #[test]
    fn edit_round_trips_and_truncation_is_detected(
        added in proptest::collection::vec(generate_table(), 0..8),
        removed in proptest::collection::vec(any::<u64>().prop_map(TableId), 0..8),
        dropped in proptest::collection::vec(generate_keyspace(), 0..3),
        defined in proptest::collection::vec((generate_keyspace(), generate_options()), 0..3),
        policies in proptest::collection::vec((generate_keyspace(), "\\PC{0,20}"), 0..3),
        flushed in proptest::collection::vec(
            (generate_keyspace(), any::<u64>().prop_map(Seq)), 0..3,
        ),
        sums in proptest::collection::btree_map(generate_keyspace(), generate_sums(), 0..3),
        damaged in proptest::collection::vec(generate_table(), 0..4),
        accepted in proptest::collection::vec((generate_keyspace(), generate_range()), 0..2),
        accepted_losses in proptest::collection::vec(generate_accepted_loss(), 0..3),
        numbers in any::<(u64, u64, u64)>(),
        cut in any::<proptest::sample::Index>(),
    ) {
        let counters = ManifestCounters {
            next_table: numbers.0, last_seq: Seq(numbers.1), wal_floor: numbers.2,
        };
        let file = Path::new("000001.sst");
        let damage_table = |meta| DamagedRange::whole_table(meta, file, Seq(7));
        let damaged = damaged.iter().map(damage_table).collect();
        let edit = VersionEdit {
            removed, dropped, defined, policies, added, accepted, damaged, accepted_losses,
            flushed, sums: sums.into_iter().collect(), counters,
        };
        let bytes = edit.encode();
        prop_assert_eq!(VersionEdit::decode(&bytes), Ok(edit));
        prop_assert!(VersionEdit::decode(&bytes[..cut.index(bytes.len())]).is_err());
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let decoded = VersionEdit::decode(&bytes);
        prop_assert!(decoded.is_err() || !bytes.is_empty());
    }
}

/// Sums by group and slot.
fn build_sums(sums: &[(u16, u8, u64)]) -> Rc<Sums> {
    let mut all = Sums::default();
    sums.iter().for_each(|(group, slot, delta)| {
        all.add(Addition { group: *group, slot: *slot, delta: *delta });
    });
    Rc::new(all)
}

fn build_meta() -> TableMeta {
    TableMeta {
        keyspace: KeyspaceId::DEFAULT,
        level: 0,
        run: 1,
        id: TableId(1),
        uid: TableUid(9),
        first: (*b"a").into(),
        last: (*b"b").into(),
        written: WriteTimes { oldest: 5, newest: 6 },
        expiry: Expiry::default(),
        blobs: Rc::default(),
    }
}

fn as_edit(state: &ManifestState) -> VersionEdit {
    VersionEdit { added: state.tables.iter().cloned().collect(), ..state.as_edit_without_tables() }
}

#[test]
fn contradictory_edits_are_rejected_with_the_reason() {
    let mut state = ManifestState::default();
    let edit = VersionEdit { removed: vec![TableId(3)], ..VersionEdit::default() };
    assert!(state.apply(&edit).unwrap_err().contains("table 3"));
    let add = VersionEdit { added: vec![build_meta()], ..VersionEdit::default() };
    state.apply(&add).unwrap();
    assert!(state.apply(&add).unwrap_err().contains("twice"));
    let moved = TableMeta { level: 1, ..build_meta() };
    let edit = VersionEdit {
        added: vec![moved.clone()],
        removed: vec![TableId(1)],
        ..VersionEdit::default()
    };
    state.apply(&edit).unwrap();
    assert_eq!(as_edit(&state).added, vec![moved]);
    let stray = TableMeta { keyspace: KeyspaceId(7), id: TableId(2), ..build_meta() };
    let edit = VersionEdit { added: vec![stray], ..VersionEdit::default() };
    assert!(state.apply(&edit).unwrap_err().contains("unknown keyspace 7"));
    let edit = VersionEdit { flushed: vec![(KeyspaceId(7), Seq(1))], ..VersionEdit::default() };
    assert!(state.apply(&edit).unwrap_err().contains("unknown keyspace 7"));
    for id in [KeyspaceId::DEFAULT, KeyspaceId(7)] {
        let edit = VersionEdit { dropped: vec![id], ..VersionEdit::default() };
        assert!(state.apply(&edit).unwrap_err().contains("does not exist"));
    }
}

#[test]
fn edit_that_makes_a_run_overlap_is_rejected() {
    let mut state = ManifestState::default();
    let table = |id, run, first: &[u8], last: &[u8]| TableMeta {
        id: TableId(id),
        level: 1,
        run,
        first: first.into(),
        last: last.into(),
        ..build_meta()
    };
    let add = |added| VersionEdit { added, ..VersionEdit::default() };
    let disjoint = vec![table(1, 1, b"a", b"c"), table(2, 1, b"d", b"f"), table(3, 2, b"b", b"e")];
    state.apply(&add(disjoint)).unwrap();
    for (first, last) in [(b"c", b"c"), (b"e", b"e"), (b"f", b"g"), (b"a", b"z")] {
        let result = state.clone().apply(&add(vec![table(4, 1, first, last)]));
        assert!(result.unwrap_err().contains("of one run overlap"), "{first:?} to {last:?}");
    }
    // A table that the same edit removes does not count.
    let edit = VersionEdit { removed: vec![TableId(2)], ..add(vec![table(4, 1, b"e", b"g")]) };
    state.apply(&edit).unwrap();
}

#[test]
fn recreated_keyspace_starts_without_its_old_tables() {
    let id = KeyspaceId(7);
    let mut state = ManifestState::default();
    let own = TableMeta { keyspace: id, id: TableId(2), ..build_meta() };
    let define = (id, KeyspaceOptions::default());
    let edit = VersionEdit {
        defined: vec![define.clone()],
        added: vec![build_meta(), own],
        flushed: vec![(id, Seq(5))],
        ..VersionEdit::default()
    };
    state.apply(&edit).unwrap();
    assert!(state.is_unflushed(id, Seq(6)));
    assert!(!state.is_unflushed(id, Seq(5)));
    assert_eq!(state.min_flushed(), Seq(0));
    assert_eq!(state.max_flushed(), Seq(5));
    let rebuilt = VersionEdit::decode(&as_edit(&state).encode()).unwrap();
    let mut copy = ManifestState::default();
    copy.apply(&rebuilt).unwrap();
    assert_eq!(copy, state);
    state.apply(&VersionEdit { dropped: vec![id], ..VersionEdit::default() }).unwrap();
    assert_eq!(state.tables.iter().map(|table| table.id).collect::<Vec<_>>(), [TableId(1)]);
    assert!(!state.is_unflushed(id, Seq(6)));
    let recreated = VersionEdit {
        defined: vec![define],
        flushed: vec![(id, Seq(9))],
        ..VersionEdit::default()
    };
    state.apply(&recreated).unwrap();
    assert!(state.is_unflushed(id, Seq(10)));
    assert!(!state.is_unflushed(id, Seq(9)));
}

#[test]
fn accepted_loss_is_kept_while_its_table_is_live() {
    let block = DamagedRange {
        offset: 4096,
        ..DamagedRange::whole_table(&build_meta(), "1.sst".as_ref(), Seq(6))
    };
    let whole = DamagedRange::whole_table(&build_meta(), "1.sst".as_ref(), Seq(6));
    let mut state = ManifestState::default();
    let found = VersionEdit {
        added: vec![build_meta()],
        damaged: vec![block, whole],
        ..VersionEdit::default()
    };
    state.apply(&found).unwrap();
    let accepted = VersionEdit {
        accepted: vec![(KeyspaceId::DEFAULT, ScanRange::default())],
        ..VersionEdit::default()
    };
    state.apply(&accepted).unwrap();
    let loss = AcceptedLoss { keyspace: KeyspaceId::DEFAULT, table: build_meta().id, offset: 4096 };
    assert_eq!(state.accepted_losses, [loss]);
    assert_eq!(state.damaged, []);
    let mut copy = ManifestState::default();
    copy.apply(&VersionEdit::decode(&as_edit(&state).encode()).unwrap()).unwrap();
    assert_eq!(copy, state);
    let moved = TableMeta { level: 1, ..build_meta() };
    let edit =
        VersionEdit { removed: vec![TableId(1)], added: vec![moved], ..VersionEdit::default() };
    state.apply(&edit).unwrap();
    assert_eq!(state.accepted_losses.len(), 1, "the table has only changed its level");
    state.apply(&VersionEdit { removed: vec![TableId(1)], ..VersionEdit::default() }).unwrap();
    assert_eq!(state.accepted_losses, []);
}

#[test]
fn sums_are_added_and_end_with_their_keyspace() {
    let id = KeyspaceId(7);
    let mut state = ManifestState::default();
    let add = VersionEdit { sums: vec![(id, build_sums(&[(1, 2, 3)]))], ..VersionEdit::default() };
    assert!(state.apply(&add).unwrap_err().contains("unknown keyspace 7"));
    let define =
        VersionEdit { defined: vec![(id, KeyspaceOptions::default())], ..VersionEdit::default() };
    state.apply(&define).unwrap();
    state.apply(&add).unwrap();
    state.apply(&add).unwrap();
    assert_eq!(state.keyspaces[&id].sums, build_sums(&[(1, 2, 6)]));
    let mut copy = ManifestState::default();
    copy.apply(&VersionEdit::decode(&as_edit(&state).encode()).unwrap()).unwrap();
    assert_eq!(copy, state);
    state.apply(&VersionEdit { dropped: vec![id], ..VersionEdit::default() }).unwrap();
    state.apply(&define).unwrap();
    assert_eq!(state.keyspaces[&id].sums, Rc::default());
}

/// The bytes of an edit with every item, see `docs/internals/FORMATS.md`, "Manifest".
#[test]
fn encoding_matches_the_documented_bytes() {
    let id = KeyspaceId(258);
    let options = KeyspaceOptions { memtable_percent: Some(25), ..KeyspaceOptions::default() };
    let damaged = TableMeta { keyspace: id, ..build_meta() };
    let edit = VersionEdit {
        removed: vec![TableId(3)],
        dropped: vec![KeyspaceId(1)],
        defined: vec![(id, options)],
        policies: vec![(id, "t".into())],
        added: vec![TableMeta { keyspace: id, level: 2, id: TableId(4), ..build_meta() }],
        accepted: vec![(id, ScanRange { start: b"s".to_vec(), end: Some(b"t".to_vec()) })],
        damaged: vec![DamagedRange::whole_table(&damaged, "4.sst".as_ref(), Seq(6))],
        accepted_losses: vec![AcceptedLoss { keyspace: id, table: TableId(9), offset: 4096 }],
        flushed: vec![(id, Seq(50))],
        sums: vec![(id, build_sums(&[(513, 9, 3), (513, 255, 4)]))],
        counters: ManifestCounters { next_table: 5, last_seq: Seq(100), wal_floor: 7 },
    };
    let golden = b"\x02\x03\0\0\0\0\0\0\0\
        \x08\x01\0\0\0\x0a\
        \x08\x02\x01\0\0\x09\x09\0\0\0\x01\x19\0\0\0\0\0\0\0\
        \x07\x01\0\0\0t\
        \x0e\x02\x01\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\
        \x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\
        \xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\0\0\0a\x01\0\0\0b\
        \x0f\x01\x02\0\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\
        \0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x80\
        \x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\
        \x05\x01\0\0\0s\x01\0\0\0t\
        \x04\x01\0\0\0\0\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff\x06\0\0\0\0\0\0\0\
        \x05\0\0\x004.sst\x01\0\0\0a\x02\0\0\0b\0\
        \x0d\x09\0\0\0\0\0\0\0\0\x10\0\0\0\0\0\0\
        \x0b\x32\0\0\0\0\0\0\0\
        \x0c\x05\0\0\0\0\0\0\0\x64\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0";
    assert_eq!(edit.encode(), golden);
    assert_eq!(VersionEdit::decode(golden), Ok(edit));
}
