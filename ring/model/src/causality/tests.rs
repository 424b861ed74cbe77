//! Helpers for tests that need encoded objects. The tests of `coronet-ring` include this file, too.

use crate::causality::object::{Object, Sibling};
use crate::causality::update::{Change, apply};
use crate::{Actor, Dot, Expiry, Hlc, ObjectRef};

/// Returns the object after the change.
pub(crate) fn write_object(
    stored: Option<&[u8]>,
    change: &Change<'_>,
    last_dot: Dot,
    now: Hlc,
) -> Vec<u8> {
    let mut object = Vec::new();
    apply(stored, change, last_dot, now, &mut object).unwrap();
    object
}

/// Returns the object after the first write of actor 1, at time 1.
#[allow(dead_code, reason = "the tests of coronet-ring use it")]
pub(crate) fn create_object(change: &Change<'_>) -> Vec<u8> {
    write_object(None, change, Dot::new(Actor(1), 0), Hlc(1))
}

pub(crate) fn build_put(value: &[u8]) -> Change<'_> {
    Change { value: Some(value), ..Change::default() }
}

pub(super) fn build_sibling(value: &[u8]) -> Sibling {
    Sibling {
        dot: Dot::new(Actor(7), 2),
        hlc: Hlc(0x0102),
        tombstone: false,
        repeated: false,
        typed: false,
        token: None,
        expiry: Expiry::NEVER,
        value: value.to_vec(),
    }
}

pub(super) fn encode_object(object: &Object) -> Vec<u8> {
    let mut bytes = Vec::new();
    object.encode(&mut bytes).unwrap();
    bytes
}

pub(super) fn decode_object(bytes: &[u8]) -> ObjectRef<'_> {
    ObjectRef::decode(bytes).unwrap()
}
