//! Removals that reach another replica late.

use super::*;

const TWO_DAYS_MICROS: u64 = 2 * 86_400_000_000;

fn load_state(replica: &Replica) -> TypedState<'_> {
    TypedState::load(&replica.object(), 0).unwrap()
}

fn remove_member(replica: &mut Replica, member: &str, context: &CausalContext) {
    let options = Change { context: Some(context), ..Change::default() };
    replica.mutate_with(&Mutation::remove_members([member]), options).unwrap();
}

fn evict_receipts(replica: &mut Replica, stable_point: u64) {
    for _ in 0..=MAX_RECEIPTS {
        let now = replica.advance_clock();
        let attempt = Some(Attempt { first: now, now, stable_point });
        let options = Change { attempt, ..Change::default() };
        replica.mutate_with(&Mutation::add_members(["new"]), options).unwrap();
    }
}

#[test]
fn removal_waits_for_an_absent_node_however_long() {
    for (has_stale_nodes, stable_point) in [(false, 0), (true, TWO_DAYS_MICROS)] {
        let [mut absent, mut b] = create_peers();
        absent.mutate(Mutation::add_members(["x"])).unwrap();
        remove_member(&mut b, "x", &absent.read_context());
        b.clock.set(TWO_DAYS_MICROS);
        b.surroundings.has_stale_nodes = has_stale_nodes;
        evict_receipts(&mut b, stable_point);
        absent.merge_copy(&b);
        assert_eq!(absent.value(), build_set(&["new"]));

        b.surroundings.has_stale_nodes = false;
        evict_receipts(&mut b, TWO_DAYS_MICROS);
        assert!(load_state(&b).removals.is_empty(), "no replica has the awaited write");
    }
}

#[test]
fn removal_does_not_wait_for_a_collected_actor() {
    let [mut a] = create_peers();
    a.mutate(Mutation::add_members(["x"])).unwrap();
    a.actor = Actor(9);
    a.mutate(Mutation::add_members(["y"])).unwrap();
    a.mutate(Mutation::remove_members(["x"])).unwrap();
    a.copy = crate::causality::garbage::strip_garbage(&a.object()).unwrap();
    evict_receipts(&mut a, 0);
    assert!(load_state(&a).removals.is_empty());
}

#[test]
fn counter_is_exact_after_100_deletions_that_its_replica_misses() {
    let [mut a, mut b] = create_peers();
    for _ in 0..100 {
        increment_often(&mut a, 3);
        b.merge_copy(&a);
        b.apply_change(Change::default()).unwrap();
    }
    increment_often(&mut a, 50);
    a.merge_copy(&b);
    assert_eq!(a.value(), Some(TypedValue::Counter(50)));
}

#[test]
fn loop_of_concurrent_increments_and_deletions_stays_small() {
    let [mut a, mut b] = create_peers();
    for _ in 0..200 {
        increment_often(&mut a, 1);
        b.apply_change(Change::default()).unwrap();
        a.merge_copy(&b);
        b.merge_copy(&a);
        assert!(load_state(&a).shares.deductions.len() <= 12);
    }
}

/// Replica 0 increments and the others delete; copies arrive late and in any order.
#[test]
fn deletions_with_delayed_copies_match_the_model() {
    for seed in 0..2 {
        // With each copy: how many increments it has seen, and how many of them are deleted.
        let mut all = create_peers::<3>().map(|replica| (replica, 0, 0));
        let mut sent = vec![all.clone()];
        for step in 0..600 {
            let draw = |salt, bound: usize| {
                let hash = crate::key_hash([seed, step, salt].map(u64::to_le_bytes).as_flattened());
                hash as usize % bound
            };
            let at = draw(0, 3);
            let (replica, seen, deleted) = &mut all[at];
            let is_cut_off = step / 100 % 3 == at as u64;
            if !is_cut_off {
                let source = &sent[sent.len() - 1 - draw(1, sent.len().min(8))][draw(2, 3)];
                replica.merge_copy(&source.0);
                (*seen, *deleted) = (source.1.max(*seen), source.2.max(*deleted));
            }
            let count = (seen > deleted).then(|| TypedValue::Counter((*seen - *deleted) as i64));
            assert_eq!(replica.value(), count, "seed {seed}, step {step}");
            if at == 0 {
                let times = if draw(3, 8) == 0 { MAX_RECEIPTS + 1 } else { 1 };
                increment_often(replica, times);
                *seen += times;
            } else if draw(3, 3) > 0 {
                replica.apply_change(Change::default()).unwrap();
                *deleted = *seen;
            }
            sent.push(all.clone());
        }
    }
}

fn increment(field: &str) -> Mutation {
    Mutation::increment(1).at([field])
}

/// The second replica has removed the counter `x` of the first.
fn create_peers_with_missed_removal() -> [Replica; 2] {
    let [mut absent, mut b] = create_peers();
    absent.mutate(increment("x")).unwrap();
    b.merge_copy(&absent);
    b.mutate(Mutation::remove_fields(["x"])).unwrap();
    [absent, b]
}

#[test]
fn counters_that_come_and_go_leave_the_deduction_for_an_absent_replica() {
    let [mut absent, mut b] = create_peers_with_missed_removal();
    for number in 0..100 {
        let field = format!("{number:01000}");
        b.mutate(increment(&field)).unwrap();
        b.mutate(Mutation::remove_fields([field])).unwrap();
        absent.mutate(increment("x")).unwrap();
    }
    b.merge_copy(&absent);
    assert_eq!(b.mutate(increment("x")), Ok(101));
}

#[test]
fn removal_on_a_copy_that_misses_an_extension_outlasts_its_receipt() {
    for removed_at in [1_000, 6_000] {
        let [mut a, mut lagging] = create_peers();
        let until = |millis| Change::default().with_expiry(Some(Expiry(millis)));
        a.mutate_with(&Mutation::add_members(["x", "y"]), until(5)).unwrap();
        lagging.merge_copy(&a);
        let context = a.read_context();
        a.mutate_with(&MutationOp::Touch.into(), until(100)).unwrap();
        a.clock.set(removed_at);
        remove_member(&mut lagging, "x", &context);
        a.clock.set(7_000);
        evict_receipts(&mut lagging, 0);
        a.merge_copy(&lagging);
        assert_eq!(a.value(), build_set(&["new", "y"]), "removed at {removed_at}");
    }
}

#[test]
fn deletion_of_increments_that_the_copy_lacks_is_exact_after_a_lookup() {
    let [mut a, mut lagging] = create_peers();
    increment_often(&mut a, 10);
    let context = a.read_context();
    let needs_lookup = |replica: &Replica, mutation: Option<Mutation>| {
        let value = mutation.map(|mutation| mutation.encode());
        let kind = if value.is_some() { WriteKind::Mutation } else { WriteKind::Plain };
        let change =
            Change { kind, value: value.as_deref(), context: Some(&context), ..Change::default() };
        can_lack_read_increments(replica.copy.as_deref(), &change, 0)
    };
    assert!(needs_lookup(&lagging, None));
    assert!(needs_lookup(&lagging, Some(Mutation::remove_fields(["x"]))));
    assert!(!needs_lookup(&lagging, Some(Mutation::remove_members(["x"]))));
    lagging.merge_copy(&a);
    assert!(!needs_lookup(&lagging, None));
    lagging.delete_with(&context).unwrap();
    increment_often(&mut a, 50);
    a.merge_copy(&lagging);
    assert_eq!(a.value(), Some(TypedValue::Counter(50)));
}

#[test]
fn counter_that_three_replicas_increment_and_delete_stays_small() {
    let mut all = create_peers::<3>();
    let mut most = 0;
    for step in 0..1500 {
        let draw =
            |salt| crate::key_hash([step, salt].map(u64::to_le_bytes).as_flattened()) as usize % 3;
        let source = all[draw(0)].clone();
        let replica = &mut all[draw(1)];
        replica.merge_copy(&source);
        if draw(2) == 0 {
            replica.apply_change(Change::default()).unwrap();
        } else {
            increment_often(replica, 1);
        }
        most = most.max(load_state(replica).shares.deductions.len());
    }
    assert!(most <= 48, "{most} deductions");
}

/// Each of the removed counters has an actor of its own, which never confirms the deduction.
#[test]
fn increments_are_refused_before_a_needed_deduction_is_dropped() {
    let [mut absent, mut b] = create_peers_with_missed_removal();
    let field = "f".repeat(19_000);
    let refusal = (2..240).find_map(|number| {
        let refusal = b.mutate(increment(&field)).err();
        b.actor = Actor(number);
        b.mutate(Mutation::remove_fields([&*field])).unwrap();
        refusal
    });
    assert_eq!(refusal, Some(MutationError::TooLarge.into()));
    for _ in 0..50 {
        absent.mutate(increment("x")).unwrap();
    }
    b.merge_copy(&absent);
    b.mutate(MutationOp::Touch.into()).unwrap();
    b.copy = crate::causality::garbage::strip_garbage(&b.object()).unwrap();
    assert_eq!(b.mutate(increment("x")), Ok(51));
    assert!(b.copy.unwrap().len() < 100_000);
}
