//! The conditional write that stores a whole record.

use coronet_ring::causality::token_clock::{Reading, TokenClock};
use coronet_ring::causality::update::{Change, apply};
use coronet_ring::consensus::{Action, Condition, ConditionalWrite, Decisions, RecordValue};
use coronet_ring::data_types::{MutationError, TypedValue, plan_creation};
use coronet_ring::rpc::operation::{LoneRound, Operation, Write};
use coronet_ring::rpc::register::Register;
use coronet_ring::{Actor, Conflicts, Dot, Hlc, ObjectRef, merge_all, select_visible};

const NOW_MICROS: u64 = 1 << 50;

/// Imports two siblings if the key is absent, always with the same token.
fn import(stored: Option<&[u8]>) -> Decisions {
    let values = [b"a", b"b"].map(|bytes| RecordValue { is_typed: false, expiry: None, bytes });
    let record = RecordValue::encode_all(&values);
    let write = Write {
        body: ConditionalWrite::new(Condition::Absent, Action::Import(&record)).encode(),
        first_attempt: NOW_MICROS,
        max_value_bytes: 1000,
        token: [7; 16],
        ..Write::default()
    };
    let operation = Operation { write: Some(write), ..Operation::default() };
    let round = LoneRound { actor: Actor(1), ballot: 1, operations: vec![operation.into()] };
    let clock = TokenClock::new(NOW_MICROS, Reading::default(), false);
    round.decide(stored, clock, Hlc(0), None, &mut Register::default()).unwrap()
}

#[test]
fn plain_write_that_the_round_has_missed_is_newer_than_the_record() {
    let mut plain = Vec::new();
    let change = Change { value: Some(b"new"), ..Change::default() };
    let earlier = Hlc::from_micros(NOW_MICROS - 1_000_000);
    apply(None, &change, Dot::new(Actor(2), 0), earlier, &mut plain).unwrap();
    assert_eq!(import(Some(&plain)).object, None);
    let merged = merge_all([&plain[..], &import(None).object.unwrap()]).unwrap().unwrap();
    let merged = ObjectRef::decode(&merged).unwrap();
    assert_eq!(select_visible(&merged, Conflicts::Siblings, 0).count(), 3);
    assert_eq!(select_visible(&merged, Conflicts::LastWriteWins, 0).next().unwrap().value, b"new");
}

#[test]
fn repeated_request_succeeds_without_a_change() {
    let again = import(import(None).object.as_deref());
    assert!(again.object.is_none() && again.results[0].as_ref().unwrap().written.is_some());
}

#[test]
fn invalid_and_oversized_values_are_refused() {
    let nest = |value, name: &[u8]| TypedValue::Map([(name.to_vec(), value)].into());
    let deep = (0..9).fold(TypedValue::Counter(1), |value, _| nest(value, b"a"));
    let mut twice = nest(TypedValue::Counter(1), b"a").encode();
    twice.extend_from_within(5..);
    twice[1] = 2;
    for bytes in [deep.encode(), twice, TypedValue::Set([].into()).encode(), vec![3, 0], vec![]] {
        assert_eq!(plan_creation(&bytes), Err(MutationError::Malformed));
    }
    // Each member repeats the name.
    let wide = nest(TypedValue::Set((0..=255).map(|byte| vec![byte]).collect()), &[0; 4096]);
    assert_eq!(plan_creation(&wide.encode()), Err(MutationError::TooLarge));
    let typed = RecordValue { is_typed: true, expiry: None, bytes: &[] };
    for values in [&[][..], &[typed; 2], &[RecordValue { is_typed: false, ..typed }; 65]] {
        assert_eq!(RecordValue::decode_all(&RecordValue::encode_all(values)), None);
    }
}
