//! Replicas that disagree on the lifetime of a value.

use std::time::Duration;

use super::*;

fn expire_at(replica: &mut Replica, millis: u64) {
    let options = Change::default().with_expiry(Some(Expiry(millis)));
    replica.mutate_with(&MutationOp::Touch.into(), options).unwrap();
}

fn create_expiring_replicas<const N: usize>() -> [Replica; N] {
    create_peers().map(|mut replica| {
        replica.surroundings.can_have_expired = true;
        replica
    })
}

#[test]
fn replica_that_misses_an_extension_deletes_nothing() {
    for is_dropped in [false, true] {
        let [mut a, mut lagging] = create_expiring_replicas();
        increment_often(&mut a, 40);
        lagging.merge_copy(&a);
        increment_often(&mut lagging, 40);
        expire_at(&mut lagging, 5);
        a.merge_copy(&lagging);
        expire_at(&mut a, 100);
        a.clock.set(6_000);
        lagging.copy.take_if(|_| is_dropped);
        for round in 1..=3 {
            increment_often(&mut lagging, 40);
            a.merge_copy(&lagging);
            assert_eq!(a.mutate(Mutation::increment(0)), Ok(80 + 40 * round));
        }
        lagging.merge_copy(&a);
        assert_eq!(lagging.value(), Some(TypedValue::Counter(200)));
        assert_eq!(read_value(&lagging.object(), 100), Ok(None));
    }
}

#[test]
fn increment_beside_an_extension_outlasts_the_old_expiry() {
    let [mut a, mut b] = create_expiring_replicas();
    increment_often(&mut a, 1);
    expire_at(&mut a, 5);
    b.merge_copy(&a);
    increment_often(&mut b, 1);
    expire_at(&mut a, 100);
    a.clock.set(6_000);
    increment_often(&mut a, 1);
    a.merge_copy(&b);
    assert_eq!(a.value(), Some(TypedValue::Counter(3)));
}

#[test]
fn replica_that_misses_a_shorter_lifetime_revives_nothing() {
    for is_recreated in [false, true] {
        let [mut a, mut lagging] = create_expiring_replicas();
        increment_often(&mut a, 10);
        lagging.merge_copy(&a);
        expire_at(&mut a, 5);
        a.clock.set(6_000);
        increment_often(&mut a, is_recreated.into());
        increment_often(&mut lagging, 1);
        a.merge_copy(&lagging);
        assert_eq!(a.value(), Some(TypedValue::Counter(1 + i64::from(is_recreated))));
    }
}

#[test]
fn extension_that_misses_a_removal_does_not_undo_it() {
    let [mut a, mut b] = create_expiring_replicas();
    let options = Change { ttl: Some(Duration::from_millis(10)), ..Change::default() };
    a.mutate_with(&Mutation::add_members(["x", "y"]), options).unwrap();
    b.merge_copy(&a);
    a.mutate_with(&Mutation::remove_members(["x"]), options).unwrap();
    assert_eq!(a.object().expiry(), Expiry::NEVER, "the engine retains the removal");
    expire_at(&mut b, 100);
    a.clock.set(20_000);
    a.mutate_with(&Mutation::add_members(["z"]), options).unwrap();
    b.merge_copy(&a);
    assert_eq!(b.value(), build_set(&["y", "z"]));
}

#[test]
fn keyspace_lifetime_counts_from_the_wall_clock() {
    let [mut a, mut b] = create_expiring_replicas();
    let options = Change { ttl: Some(Duration::from_secs(40)), ..Change::default() };
    for (replica, second) in [(&mut a, 1), (&mut b, 18)] {
        replica.hybrid_lead = 3_600_000_000;
        replica.clock.set(second * 1_000_000);
        replica.mutate_with(&Mutation::increment(1), options).unwrap();
    }
    a.merge_copy(&b);
    assert_eq!(read_value(&a.object(), 57_999), Ok(Some(TypedValue::Counter(2))));
    assert_eq!(read_value(&a.object(), 58_000), Ok(None));
}
