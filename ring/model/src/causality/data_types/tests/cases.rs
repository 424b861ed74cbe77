//! Retries beyond the receipts, limits, and what typed values mean to other parts.

use std::time::Duration;

use super::*;
use crate::causality::garbage::strip_garbage;
use crate::leaves::compute_contribution;
use crate::{Conflicts, Expiry, select_visible};

#[test]
fn retry_returns_the_first_result_until_it_is_refused() {
    let [mut a] = create_replicas();
    let first = a.advance_clock();
    assert_eq!(a.send_attempt(&Mutation::increment(5), first), Ok(5));
    increment_often(&mut a, MAX_RECEIPTS - 1);
    assert_eq!(a.send_attempt(&Mutation::increment(5), first), Ok(5));
    increment_often(&mut a, 1);
    assert_eq!(a.send_attempt(&Mutation::increment(5), first), Err(ChangeError::TooOld));
}

#[test]
fn twin_counts_once_unless_the_first_replica_outruns_its_receipt() {
    for (increments, expected) in [(0, 1300), (MAX_RECEIPTS - 1, 1331), (MAX_RECEIPTS, 2332)] {
        let [mut a, mut b] = create_replicas();
        let first = a.advance_clock();
        a.send_attempt(&Mutation::increment(1000), first).unwrap();
        b.send_attempt(&Mutation::increment(1000), first).unwrap();
        increment_often(&mut a, increments);
        a.actor = Actor(9); // a restart after a crash
        increment_often(&mut a, 100);
        increment_often(&mut b, 100);
        b.merge_copy(&a);
        increment_often(&mut b, 100);
        assert_eq!(b.value(), Some(TypedValue::Counter(expected)));
        assert!(b.copy.unwrap().len() < 9000);
    }
}

#[test]
fn receipts_before_the_stable_point_are_evicted_unless_the_value_expires() {
    let [mut a] = create_replicas();
    increment_often(&mut a, 50);
    let now = 200_000_000;
    a.clock.set(now);
    let attempt = Some(Attempt { first: now, now, stable_point: now - 1 });
    let mut expiring = a.clone();
    let options = Change { attempt, ..Change::default().with_expiry(Some(Expiry(now))) };
    expiring.mutate_with(&Mutation::increment(1), options).unwrap();
    assert!(expiring.copy.unwrap().len() > 2000);
    assert_eq!(
        a.mutate_with(&Mutation::increment(1), Change { attempt, ..Change::default() }),
        Ok(51)
    );
    assert!(a.copy.unwrap().len() < 250);
}

#[test]
fn twin_from_another_region_counts_once_after_the_stable_point() {
    let [mut first, mut second, mut remote] = create_replicas();
    remote.can_have_imports = true;
    let increment = Mutation::increment(1);
    first.send_attempt(&increment, 1).unwrap();
    second.send_attempt(&increment, 1).unwrap();
    remote.merge_copy(&second);

    let now = 200_000_000;
    remote.clock.set(now);
    let attempt = Some(Attempt { first: now, now, stable_point: now - 1 });
    remote.mutate_with(&increment, Change { attempt, ..Change::default() }).unwrap();
    remote.merge_copy(&first);
    assert_eq!(remote.value(), Some(TypedValue::Counter(2)));
}

#[test]
fn deletion_leaves_a_concurrent_addition_and_anti_entropy_notices_it() {
    let [mut a, mut b] = create_replicas();
    a.mutate(Mutation::add_members(["old"])).unwrap();
    b.merge_copy(&a);
    b.mutate(Mutation::add_members(["new"])).unwrap();
    a.apply_change(Change::default()).unwrap();
    assert_eq!(strip_garbage(&a.object()), Ok(None));
    assert_eq!(compute_contribution(0, a.copy.as_deref()), 0);
    a.merge_copy(&b);
    assert_eq!(a.value(), build_set(&["new"]));
    assert_eq!(select_visible(&a.object(), Conflicts::LastWriteWins, 0).count(), 1);
    assert_ne!(
        compute_contribution(0, a.copy.as_deref()),
        compute_contribution(0, b.copy.as_deref())
    );
}

#[test]
fn collection_retains_the_actors_of_entries() {
    let [mut a] = create_replicas();
    for (actor, member) in ["old", "x", "x", "x"].into_iter().enumerate() {
        a.actor = Actor(actor as u64);
        a.mutate(Mutation::add_members([member])).unwrap();
    }
    a.copy = strip_garbage(&a.object()).unwrap();
    assert_eq!(a.object().vector().len(), 2);
    assert_eq!(a.mutate(Mutation::remove_members(["old"])), Ok(1));
}

#[test]
fn fallback_that_drops_its_copy_loses_no_increment() {
    let [mut a, mut fallback] = create_replicas();
    increment_often(&mut a, 40);
    for actor in 10..12 {
        fallback.actor = Actor(actor);
        increment_often(&mut fallback, 40);
        a.merge_copy(&fallback);
        fallback.copy = None;
    }
    assert_eq!(a.value(), Some(TypedValue::Counter(120)));
}

#[test]
fn later_of_concurrent_assignments_wins() {
    let [mut a, mut b] = create_replicas();
    b.mutate(Mutation::assign("z")).unwrap();
    a.mutate(Mutation::assign("later")).unwrap();
    b.merge_copy(&a);
    assert_eq!(b.value(), Some(TypedValue::Register(b"later".to_vec())));
}

#[test]
fn concurrent_types_hide_each_other_without_loss() {
    let [mut a, mut b, mut c] = create_replicas();
    c.apply_change(Change { value: Some(b"plain"), ..Change::default() }).unwrap();
    a.mutate(Mutation::add_members(["x"])).unwrap();
    increment_often(&mut b, 1);
    a.merge_copy(&b);
    assert_eq!(a.value(), build_set(&["x"]));
    assert_eq!(a.mutate(Mutation::increment(1)), Err(MutationError::WrongType.into()));
    a.mutate(Mutation::remove_members(["x"])).unwrap();
    a.merge_copy(&c);
    assert_eq!(a.mutate(Mutation::increment(1)), Err(MutationError::WrongType.into()));
    let last_write_wins = Change::default().with_replace(true);
    assert_eq!(a.mutate_with(&Mutation::increment(1), last_write_wins), Ok(2));
}

#[test]
fn mutation_without_effect_neither_hides_a_plain_value_nor_reveals_one() {
    let count_winners = |replica: &Replica, other: &Replica| {
        let mut merged = replica.clone();
        merged.merge_copy(other);
        select_visible(&merged.object(), Conflicts::LastWriteWins, 0).count()
    };
    for mutation in [MutationOp::Touch.into(), Mutation::remove_members(["x"])] {
        let [mut a, mut lagging] = create_replicas();
        a.apply_change(Change { value: Some(b"plain"), ..Change::default() }).unwrap();
        assert_eq!(lagging.mutate(mutation.clone()), Ok(0));
        assert_eq!(count_winners(&a, &lagging), 1);
        assert!(find_write_time(&lagging.object()) > find_write_time(&a.object()));
        lagging.apply_change(Change::default()).unwrap();
        assert_eq!(lagging.mutate(mutation), Ok(0));
        assert_eq!(count_winners(&a, &lagging), 0, "the deletion is newer");
    }
}

#[test]
fn chosen_expiry_outlasts_concurrent_mutations_but_not_the_value() {
    let [mut a, mut b] = create_replicas();
    let expiring = Change::default().with_expiry(Some(Expiry(5)));
    a.mutate_with(&Mutation::increment(1), expiring).unwrap();
    increment_often(&mut b, 1);
    b.merge_copy(&a);
    assert_eq!(find_concurrent_expiry(&b.object(), 0), Some(Expiry(5)));
    assert_eq!(read_value(&b.object(), 5), Ok(None));
    assert_eq!(b.mutate(Mutation::increment(1)), Ok(3));
    b.clock.set(5000);
    assert_eq!(b.value(), None);
    increment_often(&mut b, 1);
    assert_eq!(b.value(), Some(TypedValue::Counter(1)));
}

#[test]
fn oversized_value_accepts_only_removals() {
    let [mut a, mut b] = create_replicas();
    a.mutate(Mutation::add_members([vec![1; 15_000], vec![b'x']])).unwrap();
    b.mutate(Mutation::add_members([vec![2; 15_000]])).unwrap();
    a.merge_copy(&b);
    assert_eq!(a.mutate(Mutation::add_members(["y"])), Err(MutationError::TooLarge.into()));
    assert_eq!(a.mutate(Mutation::remove_members(["x"])), Ok(1));
}

#[test]
fn counter_refuses_an_overflow_and_saturates_at_a_merge() {
    let [mut a, mut b] = create_replicas();
    a.mutate(Mutation::increment(i64::MAX)).unwrap();
    increment_often(&mut b, 2);
    a.merge_copy(&b);
    assert_eq!(a.value(), Some(TypedValue::Counter(i64::MAX)));
    assert_eq!(a.mutate(Mutation::increment(1)), Err(MutationError::Overflow.into()));
    assert_eq!(a.mutate(Mutation::increment(-i64::MAX)), Ok(2));
}

#[test]
fn depth_is_limited() {
    let [mut b] = create_replicas();
    let nest = |depth| Mutation::assign_fields([("f", "v")]).at(vec!["map"; depth]);
    assert_eq!(b.mutate(nest(MAX_PATH_FIELDS + 1)), Err(MutationError::Malformed.into()));
    b.mutate(nest(MAX_PATH_FIELDS)).unwrap();
    let encoded = b.value().unwrap().encode();
    assert!(encoded.ends_with(b"v") && TypedValue::decode(&encoded) == b.value());
}

#[test]
fn removal_outlasts_its_own_expiry_and_a_concurrent_plain_write() {
    let [mut a, mut b] = create_replicas();
    let options = Change { ttl: Some(Duration::from_millis(10)), ..Change::default() };
    a.mutate_with(&Mutation::add_members(["x"]), options).unwrap();
    b.merge_copy(&a);
    a.mutate_with(&Mutation::remove_members(["x"]), options).unwrap();
    b.clock.set(5_000);
    b.mutate_with(&Mutation::add_members(["y"]), options).unwrap();
    b.merge_copy(&a);
    b.clock.set(12_000);
    b.apply_change(Change { value: Some(b"plain"), ..options }).unwrap();
    assert_eq!(b.value(), build_set(&["y"]));
}

#[test]
fn expired_copy_does_not_affect_a_later_value() {
    let [mut a, mut b] = create_replicas();
    let expiring = Change::default().with_expiry(Some(Expiry(5)));
    a.mutate_with(&Mutation::increment(10), expiring).unwrap();
    b.clock.set(6_000);
    increment_often(&mut b, 1);
    b.merge_copy(&a);
    assert_eq!(b.value(), Some(TypedValue::Counter(1)));
}

#[test]
fn removed_members_take_bounded_space() {
    let [mut a] = create_replicas();
    for byte in 0..20 {
        a.mutate(Mutation::add_members([vec![byte; 10_000]])).unwrap();
        a.mutate(Mutation::remove_members([vec![byte; 10_000]])).unwrap();
    }
    assert!(a.copy.unwrap().len() < 20_000);
}

#[test]
fn increments_add_to_an_assigned_number_whether_or_not_their_replica_has_it() {
    let [mut a, mut b, mut c] = create_peers();
    let increment = |field: &str| Mutation::increment(1).at([field]);
    a.mutate(Mutation::assign_fields([("n", "10"), ("text", "010")])).unwrap();
    b.merge_copy(&a);
    assert_eq!(a.mutate(increment("text")), Err(MutationError::WrongType.into()));
    assert_eq!([&mut a, &mut b, &mut c].map(|it| it.mutate(increment("n")).unwrap()), [11, 11, 1]);
    a.merge_copy(&b);
    a.merge_copy(&c);
    assert_eq!(a.value().unwrap().get_field("n"), Some(&TypedValue::Counter(13)));
}
