//! Retries and removals beyond the receipts are exact or refused.

use super::*;

#[test]
fn retry_without_a_receipt_is_refused_unless_the_node_is_alone() {
    for mutation in [Mutation::increment(1), Mutation::add_members(["x"]), Mutation::assign("x")] {
        let [mut a, mut b] = create_peers();
        let first = a.advance_clock();
        a.send_attempt(&mutation, first).unwrap();
        assert_eq!(b.send_attempt(&mutation, first), Err(ChangeError::TooOld));
        let mut alone = b.clone();
        alone.surroundings.has_peers = false;
        assert_eq!(alone.send_attempt(&mutation, first), Ok(1));
        b.merge_copy(&a);
        assert_eq!(b.send_attempt(&mutation, first), Ok(1));
    }
}

#[test]
fn deletions_leave_only_concurrent_increments_however_many() {
    let [mut a, mut b, mut c] = create_peers();
    for _ in 0..2 {
        for remover in [&mut b, &mut c] {
            increment_often(&mut a, 35);
            remover.merge_copy(&a);
            remover.apply_change(Change::default()).unwrap();
        }
    }
    increment_often(&mut a, 50);
    a.merge_copy(&b);
    assert_eq!(a.mutate(Mutation::increment(0)), Ok(85));
    a.merge_copy(&c);
    assert_eq!(a.value(), Some(TypedValue::Counter(50)));
}

#[test]
fn deletion_is_refused_if_its_context_ends_within_a_share() {
    let [mut a] = create_peers();
    increment_often(&mut a, 10);
    let context = a.read_context();
    increment_often(&mut a, MAX_RECEIPTS + 1);
    assert_eq!(a.delete_with(&context), Err(ChangeError::Changed));
    a.delete_with(&a.read_context()).unwrap();
    assert_eq!(a.value(), None);
}

#[test]
fn deletion_by_a_replica_without_the_value_removes_what_was_read() {
    for has_plain_value in [false, true] {
        let [mut a, mut lagging] = create_peers();
        if has_plain_value {
            lagging.apply_change(Change { value: Some(b"plain"), ..Change::default() }).unwrap();
        }
        a.mutate(Mutation::add_members(["old"])).unwrap();
        lagging.delete_with(&a.read_context()).unwrap();
        a.mutate(Mutation::add_members(["new"])).unwrap();
        a.merge_copy(&lagging);
        assert_eq!(a.value(), build_set(&["new"]));
        assert_eq!(a.object().values().any(|value| !value.typed), has_plain_value);
        assert_eq!(a.object().dot_entries().count(), 0);
    }
}
