use super::*;
use crate::causality::context::MAX_DOTS;
use crate::causality::merge::merge_all;
use crate::causality::tests::{build_put, write_object};
use crate::ids::Actor;

const ME: Dot = Dot { actor: Actor(7), counter: 0 };

fn apply_change(stored: &mut Option<Vec<u8>>, change: &Change<'_>) -> AppliedChange {
    let mut bytes = Vec::new();
    let applied = apply(stored.as_deref(), change, ME, Hlc(5), &mut bytes).unwrap();
    *stored = Some(bytes);
    applied
}

fn decode_values(stored: &Option<Vec<u8>>) -> Vec<Vec<u8>> {
    let object = ObjectRef::decode(stored.as_deref().unwrap()).unwrap();
    object.values().map(|sibling| sibling.value.to_vec()).collect()
}

fn apply_first_attempt(stored: &mut Option<Vec<u8>>, change: &Change<'_>) -> CausalContext {
    let applied = apply_change(stored, change);
    assert!(!applied.is_retry);
    applied.context
}

#[test]
fn write_supersedes_only_what_its_context_has_seen() {
    let mut stored = None;
    let first = apply_first_attempt(&mut stored, &build_put(b"a"));
    apply_change(&mut stored, &build_put(b"b"));
    assert_eq!(decode_values(&stored), [b"a".to_vec(), b"b".to_vec()]);
    apply_change(&mut stored, &Change { context: Some(&first), ..build_put(b"c") });
    assert_eq!(decode_values(&stored), [b"b".to_vec(), b"c".to_vec()]);
}

#[test]
fn returned_context_excludes_concurrent_siblings() {
    let mut stored = None;
    apply_change(&mut stored, &build_put(b"a"));
    let second = apply_first_attempt(&mut stored, &build_put(b"b"));
    apply_change(&mut stored, &Change { context: Some(&second), ..build_put(b"c") });
    assert_eq!(decode_values(&stored), [b"a".to_vec(), b"c".to_vec()]);
}

/// While a concurrent sibling stays, each reply adds one single dot to the client's context.
#[test]
fn chained_write_contexts_stay_encodable() {
    let mut stored = None;
    apply_change(&mut stored, &build_put(b"other"));
    let mut context = apply_first_attempt(&mut stored, &build_put(b"0"));
    for n in 1..3 * MAX_DOTS {
        let value = n.to_string();
        let change = Change { context: Some(&context), ..build_put(value.as_bytes()) };
        context = apply_first_attempt(&mut stored, &change);
        assert_eq!(decode_values(&stored), [b"other".to_vec(), value.into_bytes()]);
        context.encode(1, 2, &mut Vec::new()).unwrap();
    }
}

#[test]
fn replacing_write_leaves_one_sibling() {
    let mut stored = None;
    apply_change(&mut stored, &build_put(b"a"));
    apply_change(&mut stored, &build_put(b"b"));
    let context = apply_first_attempt(&mut stored, &build_put(b"c").with_replace(true));
    assert_eq!(decode_values(&stored), [b"c".to_vec()]);
    apply_change(&mut stored, &Change { context: Some(&context), ..build_put(b"d") });
    assert_eq!(decode_values(&stored), [b"d".to_vec()]);
}

#[test]
fn repeated_token_changes_nothing() {
    let mut stored = None;
    let token = [3; 16];
    let once = Change { token: Some(&token), ..build_put(b"a") };
    apply_change(&mut stored, &once);
    let before = stored.clone();
    assert!(apply_change(&mut stored, &once).is_retry);
    assert_eq!(stored, before);
}

/// Replicas 1 and 2 each applied the same write, of the value `a`; replica 3 applied another
/// write. Returns the merged object and the first two contexts.
fn apply_write_twice() -> (Option<Vec<u8>>, [CausalContext; 2]) {
    let token = [3; 16];
    let once = Change { token: Some(&token), ..build_put(b"a") };
    let apply_as = |actor, change: &Change<'_>, into: &mut Vec<u8>| {
        let last_dot = Dot { actor: Actor(actor), counter: 0 };
        apply(None, change, last_dot, Hlc(5), into).unwrap().context
    };
    let mut first = Vec::new();
    let mut second = Vec::new();
    let mut other = Vec::new();
    let contexts = [apply_as(1, &once, &mut first), apply_as(2, &once, &mut second)];
    apply_as(3, &build_put(b"other"), &mut other);
    (merge_all([&first[..], &second, &other]).unwrap(), contexts)
}

#[test]
fn context_with_one_dot_of_a_retried_write_supersedes_both() {
    for by in 0..2 {
        let (mut stored, contexts) = apply_write_twice();
        apply_change(&mut stored, &Change { context: Some(&contexts[by]), ..build_put(b"b") });
        assert_eq!(decode_values(&stored), [b"other".to_vec(), b"b".to_vec()], "context {by}");
    }
}

#[test]
fn retry_returns_a_context_with_all_dots_of_the_write() {
    let token = [3; 16];
    let (mut stored, _) = apply_write_twice();
    let retried = apply_change(&mut stored, &Change { token: Some(&token), ..build_put(b"a") });
    assert!(retried.is_retry);
    // The next write must replace it on replicas that hold only one of the two.
    for actor in [1, 2] {
        assert!(retried.context.contains(Dot { actor: Actor(actor), counter: 1 }));
    }
    assert!(!retried.context.contains(Dot { actor: Actor(3), counter: 1 }));
}

#[test]
fn deletion_does_not_reset_the_counter() {
    let mut stored = None;
    let context = apply_first_attempt(&mut stored, &build_put(b"a"));
    apply_change(&mut stored, &Change { value: None, ..build_put(b"") });
    assert!(decode_values(&stored).is_empty());
    apply_change(&mut stored, &build_put(b"b"));
    apply_change(&mut stored, &Change { context: Some(&context), ..build_put(b"c") });
    assert_eq!(
        decode_values(&stored),
        [b"b".to_vec(), b"c".to_vec()],
        "the context has seen only `a`"
    );
}

#[test]
fn dots_lost_in_a_crash_are_not_reissued() {
    let mut lost = None;
    let mut stored = None;
    let old = apply_first_attempt(&mut lost, &build_put(b"lost"));
    let after = Dot { counter: 100, ..ME };
    let new = apply(None, &build_put(b"new"), after, Hlc(5), stored.insert(Vec::new())).unwrap();
    assert!(!old.contains(Dot { counter: 101, ..ME }) && new.context.contains(after));
    let change = Change { context: Some(&old), ..build_put(b"old") };
    let bytes = write_object(stored.as_deref(), &change, after, Hlc(6));
    assert_eq!(decode_values(&Some(bytes)), [b"new".to_vec(), b"old".to_vec()]);
}

#[test]
fn too_many_siblings_are_refused_until_resolved() {
    let mut stored = None;
    for n in 0..MAX_WRITE_SIBLINGS {
        apply_change(&mut stored, &build_put(&[n as u8]));
    }
    let refused = apply(stored.as_deref(), &build_put(b"x"), ME, Hlc(5), &mut Vec::new());
    assert_eq!(refused, Err(ChangeError::TooManySiblings));
    let all = CausalContext::new(ObjectRef::decode(stored.as_deref().unwrap()).unwrap().vector());
    apply_change(&mut stored, &Change { context: Some(&all), ..build_put(b"x") });
    assert_eq!(decode_values(&stored), [b"x".to_vec()]);
}

#[test]
fn oversized_write_is_refused_only_if_it_adds_a_sibling() {
    let mut stored = None;
    let token = [3; 16];
    let once = Change { token: Some(&token), ..build_put(&[1; 60]) };
    let first = apply_change(&mut stored, &once);
    assert_eq!(first.check_size(&once, 101, 100), Ok(()), "a single value");
    let beside = build_put(&[2; 60]);
    let second = apply_change(&mut stored, &beside);
    let refused = Err(ChangeError::TooLarge { bytes: 101, limit: 100 });
    assert_eq!(second.check_size(&beside, 101, 100), refused);
    assert_eq!(apply_change(&mut stored, &once).check_size(&once, 101, 100), Ok(()), "a retry");
}

#[test]
fn corrupt_object_is_not_overwritten() {
    let refused = apply(Some(&[9, 9]), &build_put(b"x"), ME, Hlc(5), &mut Vec::new());
    assert!(matches!(refused, Err(ChangeError::Stored(_))));
}
