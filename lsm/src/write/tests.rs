use super::*;
use proptest::prelude::*;

/// Keyspace, key, value, and a number: expiry or delta.
type Op = (u32, OpKind, Vec<u8>, Vec<u8>, u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OpKind {
    Entry(EntryKind),
    /// Group and slot.
    Add(u16, u8),
}

const PUT: OpKind = OpKind::Entry(EntryKind::Put);
const PUT_UNTIL: OpKind = OpKind::Entry(EntryKind::PutUntil);
const DELETE: OpKind = OpKind::Entry(EntryKind::Delete);

fn generate_op() -> impl Strategy<Value = Op> {
    let add = any::<(u16, u8)>().prop_map(|(group, slot)| OpKind::Add(group, slot));
    let kind = prop_oneof![Just(PUT), Just(DELETE), Just(PUT_UNTIL), add];
    let bytes = || proptest::collection::vec(any::<u8>(), 0..300);
    (prop_oneof![Just(0), Just(1), any::<u32>()], kind, bytes(), bytes(), any::<u64>())
}

fn build_batch(ops: &[Op]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for (keyspace, kind, key, value, number) in ops {
        batch.in_keyspace(KeyspaceId(*keyspace));
        match *kind {
            OpKind::Entry(EntryKind::Put) => batch.put(key, value),
            OpKind::Entry(EntryKind::Delete) => batch.delete(key),
            OpKind::Entry(EntryKind::PutUntil | EntryKind::Blob) => {
                batch.put_until(key, value, Millis(*number))
            }
            OpKind::Add(group, slot) => batch.add(group, slot, *number),
        }
    }
    batch
}

proptest! {
    #[test]
    fn records_round_trip(ops in proptest::collection::vec(generate_op(), 0..20)) {
        let batch = build_batch(&ops);
        prop_assert_eq!(batch.len(), ops.len());
        let entries = ops.iter().filter(|(_, kind, ..)| matches!(kind, OpKind::Entry(_)));
        prop_assert_eq!(batch.entries(), entries.count());
        let read: Vec<_> = Records::new(batch.encoded()).map(|r| r.unwrap()).collect();
        prop_assert_eq!(read.len(), ops.len());
        for (record, (keyspace, written, written_key, written_value, number)) in
            read.iter().zip(&ops)
        {
            prop_assert_eq!(record.keyspace, KeyspaceId(*keyspace));
            prop_assert!(batch.keyspaces().contains(&record.keyspace));
            match record.change {
                RecordChange::Entry { kind, key, value } => {
                    prop_assert_eq!(OpKind::Entry(kind), *written);
                    prop_assert_eq!(key, &written_key[..]);
                    let seen = kind.visible(value, Millis(number.saturating_sub(1)));
                    let is_visible = match kind {
                        EntryKind::Put => true,
                        EntryKind::Delete => false,
                        EntryKind::PutUntil | EntryKind::Blob => *number > 0,
                    };
                    prop_assert_eq!(seen, is_visible.then_some(&written_value[..]));
                }
                RecordChange::Patch { .. } => prop_assert!(false, "only the engine adds patches"),
                RecordChange::Addition(Addition { group, slot, delta }) => {
                    prop_assert_eq!(OpKind::Add(group, slot), *written);
                    prop_assert_eq!(delta, *number);
                }
            }
        }
    }

    #[test]
    fn default_expiry_changes_only_puts_of_its_keyspace(
        ops in proptest::collection::vec(generate_op(), 0..20), ttl in 0u64..1000)
    {
        let ttl_of = |id: KeyspaceId| (id.0 == 1).then(|| Duration::from_millis(ttl));
        let batch = build_batch(&ops).with_default_expiry(Millis(5000), ttl_of);
        let expected: Vec<Op> = ops.into_iter().map(|op| match op {
            (1, PUT, key, value, _) => (1, PUT_UNTIL, key, value, 5000 + ttl),
            op => op,
        }).collect();
        let expected = build_batch(&expected);
        prop_assert_eq!(batch.encoded(), expected.encoded());
        prop_assert_eq!(batch.entries(), expected.entries());
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let records = Records::new(&bytes).count();
        prop_assert!(records <= bytes.len());
    }
}

/// The record bytes that `docs/internals/FORMATS.md` documents.
#[test]
fn every_record_kind_encodes_to_its_golden_bytes() {
    let mut batch = WriteBatch::new();
    batch.put(b"key", b"value");
    batch.delete(b"key");
    batch.put_until(b"k", b"v", Millis(0x0102_0304));
    batch.add(0x0506, 7, 0x0809);
    batch.in_keyspace(KeyspaceId(300)).put(b"k", b"");
    batch.delete(b"");
    batch.add(1, 2, 3);
    let golden: [&[u8]; 7] = [
        b"\x01\x03\x05keyvalue",
        b"\x02\x03\x00key",
        b"\x03\x01\x09k\x04\x03\x02\x01\0\0\0\0v",
        b"\x04\x06\x05\x07\x09\x08\0\0\0\0\0\0",
        b"\x81\xac\x02\x01\x00k",
        b"\x82\xac\x02\x00\x00",
        b"\x84\xac\x02\x01\0\x02\x03\0\0\0\0\0\0\0",
    ];
    assert_eq!(batch.encoded(), golden.concat());
    let invalid: [&[u8]; 6] = [
        b"\x00\x00\x00",                     // invalid kind
        b"\x02\x00\x01v",                    // a delete with a value
        b"\x03\x01\x07k1234567",             // no room for the expiry
        b"\x04\x01\0\x02\x03\0\0\0\0\0\0",   // a truncated delta
        b"\x81\xff\xff\xff\xff\x10\x00\x00", // a keyspace beyond 32 bits
        b"\x41\x00\x00",                     // an unknown flag
    ];
    for bytes in invalid {
        assert_eq!(Records::new(bytes).next(), Some(Err(0)), "{bytes:?}");
    }
}

#[test]
fn oversized_key_or_value_is_named_in_the_error() {
    let options = Options::tiny();
    let mut batch = WriteBatch::new();
    batch.put(&vec![0; options.max_key_bytes + 1], b"");
    assert!(matches!(batch.check_limits(&options), Err(Error::TooLarge { what: "key", .. })));
    batch.clear();
    batch.put(b"k", &vec![0; options.max_value_bytes + 1]);
    assert!(matches!(batch.check_limits(&options), Err(Error::TooLarge { what: "value", .. })));
    batch.clear();
    batch.put(b"k", b"v");
    assert!(batch.check_limits(&options).is_ok());
}
