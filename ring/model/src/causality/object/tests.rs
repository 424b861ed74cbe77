use proptest::prelude::*;

use super::*;
use crate::causality::context::tests::generate_context;
use crate::causality::tests::{build_sibling, encode_object};
use crate::ids::Actor;

fn generate_sibling() -> impl Strategy<Value = Sibling> {
    let value = prop::collection::vec(any::<u8>(), 0..40);
    let expiry = prop_oneof![Just(Expiry::NEVER), any::<u64>().prop_map(Expiry)];
    let dot = (0_u64..5, 1_u64..9).prop_map(|(actor, counter)| Dot::new(Actor(actor), counter));
    let flags = (any::<bool>(), any::<bool>());
    let written = (any::<u64>().prop_map(Hlc), flags, any::<Option<Token>>(), expiry);
    (dot, written, value).prop_map(|(dot, (hlc, flags, token, expiry), value)| {
        let (tombstone, repeated) = flags;
        Sibling { dot, hlc, tombstone, repeated, typed: false, token, expiry, value }
    })
}

fn generate_object() -> impl Strategy<Value = Object> {
    let siblings = || prop::collection::vec(generate_sibling(), 0..4);
    (generate_context(), siblings(), siblings()).prop_map(|(context, mut siblings, old)| {
        siblings.sort_by_key(|sibling| sibling.dot);
        let mut superseded = SupersededWrites::default();
        old.iter().for_each(|old| superseded.add(&old.borrow(), old.tombstone));
        superseded.prune_tokens(&siblings.iter().map(Sibling::borrow).collect::<Vec<_>>());
        Object { context, siblings, superseded }
    })
}

proptest! {
    #[test]
    fn encoded_object_decodes_unchanged(object in generate_object()) {
        let bytes = encode_object(&object);
        let view = ObjectRef::decode(&bytes).unwrap();
        prop_assert_eq!(view.len(), object.siblings.len());
        prop_assert_eq!(view.siblings().len(), object.siblings.len());
        prop_assert_eq!(view.context(), object.context.clone());
        prop_assert_eq!(view.to_owned(), object);
    }

    #[test]
    fn truncated_or_extended_bytes_are_refused(
        object in generate_object(), at: prop::sample::Index,
    ) {
        let mut bytes = encode_object(&object);
        prop_assert!(ObjectRef::decode(&bytes[..at.index(bytes.len())]).is_err());
        bytes.push(0);
        prop_assert_eq!(ObjectRef::decode(&bytes).err(), Some(ObjectError::Length));
    }

    #[test]
    fn random_bytes_never_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Some(version) = bytes.first_mut() {
            *version = VERSION;
        }
        if let Ok(view) = ObjectRef::decode(&bytes) {
            let object = view.to_owned();
            let is_known = view.extension_count == 0 && object.siblings.is_sorted_by_key(|s| s.dot);
            prop_assert!(!is_known || encode_object(&object) == bytes);
        }
    }

    #[test]
    fn changed_byte_never_panics(object in generate_object(), at: prop::sample::Index, to: u8) {
        let mut bytes = encode_object(&object);
        let at = at.index(bytes.len());
        bytes[at] = to;
        if let Ok(view) = ObjectRef::decode(&bytes) {
            prop_assert_eq!(view.siblings().count(), view.len());
        }
    }
}

#[test]
fn repeated_siblings_count_only_if_there_are_no_others() {
    let sibling = |counter, repeated: bool| Sibling {
        dot: Dot::new(Actor(7), counter),
        tombstone: !repeated,
        repeated,
        ..build_sibling(b"")
    };
    let shown = |siblings: &[Sibling]| {
        let bytes = encode_object(&Object { siblings: siblings.to_vec(), ..Object::default() });
        let object = ObjectRef::decode(&bytes).unwrap();
        let counters: Vec<_> = object.current().map(|sibling| sibling.dot.counter).collect();
        (counters, object.is_deleted())
    };
    let old = sibling(1, true);
    let older = sibling(2, true);
    assert_eq!(shown(&[old.clone(), older.clone(), sibling(3, false)]), (vec![3], true));
    assert_eq!(shown(&[old, older]), (vec![1, 2], false));
    assert_eq!(shown(&[]), (vec![], true));
}

#[test]
fn unknown_version_is_refused() {
    for version in [2, 4] {
        let header = [version, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(ObjectRef::decode(&header).err(), Some(ObjectError::Version(version)));
    }
    assert_eq!(ObjectRef::decode(&[]).err(), Some(ObjectError::Length));
}

#[test]
fn limits_apply_to_encode_and_decode() {
    let object =
        Object { siblings: vec![build_sibling(b""); MAX_SIBLINGS + 1], ..Object::default() };
    assert!(matches!(object.encode(&mut Vec::new()), Err(ObjectError::TooLarge { .. })));
    let huge_counts = [VERSION, 0, 0xff, 0xff, 0, 0, 0, 0];
    assert_eq!(ObjectRef::decode(&huge_counts).err(), Some(ObjectError::Malformed));
}

#[test]
fn encoding_of_one_value_is_stable() {
    let context = CausalContext::new([Dot::new(Actor(7), 2)].into_iter().collect());
    let object = Object { context, siblings: vec![build_sibling(b"hi")], ..Object::default() };
    let expected = [
        &[3, 0, 1, 0, 1, 0, 0, 0][..],
        &[7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0],
        &[7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0],
        &[2, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0],
        b"hi",
    ]
    .concat();
    assert_eq!(encode_object(&object), expected);
}

#[test]
fn encoding_of_optional_parts_is_stable() {
    let mut context = CausalContext::new([Dot::new(Actor(7), 2)].into_iter().collect());
    context.observe(Dot::new(Actor(9), 5));
    let token = Some([8; 16]);
    let sibling = Sibling { token, repeated: true, expiry: Expiry(0x0304), ..build_sibling(b"") };
    let mut superseded = SupersededWrites::default();
    let old = Sibling { token: Some([6; 16]), expiry: Expiry(0x0506), ..build_sibling(b"old") };
    superseded.add(&old.borrow(), true);
    superseded.prune_tokens(&[sibling.borrow()]);
    let object = Object { context, siblings: vec![sibling], superseded };
    let expected = [
        &[3, 2, 1, 0, 1, 0, 1, 0][..],
        &[7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0],
        &[9, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0],
        &[7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0],
        &[2, 1, 0, 0, 0, 0, 0, 0, 14, 0, 0, 0, 0],
        &[8; 16],
        &[4, 3, 0, 0, 0, 0, 0, 0],
        &[1, 17, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0],
        &xxhash_rust::xxh3::xxh3_64(&[6; 16]).to_le_bytes(),
        &[1],
        &[3, 8, 0, 0, 0, 6, 5, 0, 0, 0, 0, 0, 0],
    ]
    .concat();
    assert_eq!(encode_object(&object), expected);
    let covered = [&[3, 0, 0, 0, 1, 0, 1, 0], &expected[8..24], &expected[8..24]].concat();
    assert_eq!(ObjectRef::decode(&covered).err(), Some(ObjectError::Malformed));
}
