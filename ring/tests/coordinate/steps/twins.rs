//! A touch reaches every dot of its write.

use super::*;

const SOON: Expiry = Expiry(NOW / 1000 + 500);

impl Replica {
    fn touch_own(&mut self, expiry: Expiry) {
        self.touch(&self.clone(), expiry).unwrap();
    }

    /// The distinct expiries of the siblings with this value.
    fn list_expiries(&self, value: u8) -> Vec<Expiry> {
        let siblings = self.object().siblings().filter(|it| it.value == [value; 16]);
        let mut expiries: Vec<_> = siblings.map(|it| it.expiry).collect();
        expiries.dedup();
        expiries
    }
}

/// The first attempt of value 1, its retry, and an empty replica.
fn apply_twice() -> [Replica; 3] {
    let [mut first, mut retry, other] = start_replicas();
    first.put(1);
    retry.clock += 1000;
    retry.write(&build_blind(&[1; 16]), Some(Repetition::Failover)).unwrap();
    [first, retry, other]
}

fn merge_in_every_order(copies: [&Replica; 3]) -> Replica {
    let [merged, others @ ..] = [[0, 1, 2], [2, 0, 1], [1, 2, 0]].map(|order| {
        let mut merged = copies[order[0]].clone();
        order.iter().for_each(|at| merged.merge(copies[*at]));
        merged
    });
    assert!(others.iter().all(|other| other.bytes() == merged.bytes()));
    merged
}

#[test]
fn last_touch_of_either_attempt_reaches_the_other() {
    for touched in [0, 1] {
        let mut replicas = apply_twice();
        replicas[touched].touch_own(Expiry(NOW));
        replicas[2] = replicas[touched].clone();
        replicas[touched].touch_own(SOON);
        assert_eq!(merge_in_every_order(replicas.each_ref()).list_expiries(1), [SOON]);
    }
}

#[test]
fn touch_reaches_an_attempt_that_has_arrived_since_its_read() {
    let [first, mut retry, _] = apply_twice();
    let read = retry.clone();
    retry.merge(&first);
    retry.touch(&read, SOON).unwrap();
    assert_eq!(retry.list_expiries(1), [SOON]);
}

#[test]
fn longer_of_two_concurrent_touches_wins_until_the_next() {
    for expiries in [[SOON, Expiry(NOW)], [Expiry(NOW), SOON]] {
        let [mut first, mut retry, _] = apply_twice();
        first.touch_own(expiries[0]);
        retry.touch_own(expiries[1]);
        first.merge(&retry);
        assert_eq!(first.list_expiries(1), [Expiry(NOW)]);
        first.touch_own(SOON);
        retry.merge(&first);
        assert_eq!(retry.list_expiries(1), [SOON]);
    }
}

#[test]
fn touch_outlasts_its_marker_and_the_touched_attempt() {
    let [first, mut retry, mut other] = apply_twice();
    retry.touch_own(SOON);
    other.merge(&retry);
    other.put(2);
    assert_eq!(other.object().len(), 1);
    assert_eq!(merge_in_every_order([&first, &retry, &other]).list_expiries(1), [SOON]);
}

#[test]
fn touch_between_the_steps_of_a_write_reaches_its_twin() {
    for token in [None, Some(&[2; 16])] {
        let [mut a, mut b, mut c] = start_replicas();
        b.put(1);
        let (first, applied) = a.start_blind(token);
        b.merge(&applied);
        c.merge(&applied);
        c.touch_own(SOON);
        a.take_second_step(first, [&applied, &b]);
        assert_eq!(merge_in_every_order([&a, &b, &c]).list_expiries(2), [SOON]);
    }
}

#[test]
fn touches_are_forgotten_with_their_tokens() {
    let [mut replica, ..] = start_replicas();
    let sizes = Vec::from_iter((0..40).map(|value| {
        replica.put(value);
        replica.touch_own(SOON);
        replica.bytes().len()
    }));
    assert_eq!(sizes[10], sizes[39]);
}

#[test]
fn record_has_fixed_bytes() {
    let [untouched, ..] = apply_twice();
    let mut replica = untouched.clone();
    replica.touch_own(SOON);
    let fields = [xxhash_rust::xxh3::xxh3_64(&[1; 16]), 1, SOON.0].map(u64::to_le_bytes);
    let record = [&[8, 24, 0, 0, 0], fields.as_flattened()].concat();
    assert!(replica.bytes().ends_with(&record));
}
