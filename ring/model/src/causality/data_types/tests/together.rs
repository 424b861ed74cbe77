//! A group of mutations leaves the object that they leave one by one.

use super::*;

/// A map of counters, sets and registers. Some mutations have the wrong type, overflow or remove.
fn draw_mutation(draw: impl Fn(u64) -> u64) -> Mutation {
    let (field, name) = (draw(3), draw(20).to_string());
    let (op, kind) = match draw(60) {
        0 => (MutationOp::Increment(i64::MAX), 0),
        1 => (MutationOp::Increment(1), 1),
        2..5 => (Mutation::remove_members([name]).op, 1),
        5..30 => (MutationOp::Increment(draw(9).cast_signed() - 4), 0),
        30..50 => (Mutation::add_members([name]).op, 1),
        _ => (Mutation::assign(format!("text{name}")).op, 2),
    };
    Mutation { path: vec![format!("{kind}/{field}").into_bytes()], op }
}

#[test]
fn group_has_the_results_and_the_bytes_of_its_mutations_in_turn() {
    compare_groups(create_peers());
    compare_groups(create_replicas());
}

/// The clients have read an older copy, the present one, or one with an addition that it lacks.
#[test]
fn removals_with_contexts_share_a_step_and_take_only_what_each_has_read() {
    let [mut own, mut other] = create_peers();
    own.mutate(Mutation::add_members(["a", "b", "kept"])).unwrap();
    let old = own.read_context();
    own.mutate(Mutation::add_members(["b", "c"])).unwrap();
    other.merge_copy(&own);
    other.mutate(Mutation::add_members(["d"])).unwrap();
    let (present, ahead) = (own.read_context(), other.read_context());
    let removals = [("a", &old), ("b", &old), ("d", &ahead), ("c", &present), ("a", &present)];
    let values = removals.map(|(member, _)| Mutation::remove_members([member]).encode());
    let changes = values
        .iter()
        .zip(removals)
        .map(|(value, (_, seen))| Change { context: Some(seen), ..build_mutation(value) });
    let mut changes = Vec::from_iter(changes);
    changes.push(Change { context: None, ..changes[1] });
    let issuer = build_issuer(Dot::new(own.actor, 9), Hlc::from_micros(9));
    let (mut expected, mut object) = (own.copy.clone().unwrap(), Vec::new());
    let group =
        apply_together(&expected, &changes, (issuer, own.surroundings), &mut object).unwrap();
    assert_eq!(Vec::from_iter(group.results.iter().map(|it| it.1)), [1, 0, 0, 1, 0]);
    assert!(group.removal.is_empty());
    let mut single = own.clone();
    for change in &changes[..5] {
        let stored = std::mem::take(&mut expected);
        apply_in(Some(&stored), change, issuer, own.surroundings, &mut expected).unwrap();
    }
    (own.copy, single.copy) = (Some(object), Some(expected));
    for mut replica in [own, single] {
        replica.merge_copy(&other);
        assert_eq!(replica.value(), build_set(&["b", "kept"]));
    }
}

#[test]
fn removals_share_a_second_step_only_if_each_has_found_its_members() {
    let [mut replica] = create_peers();
    replica.mutate(Mutation::add_members(["a", "b", "c", "d"])).unwrap();
    let apply = |members: &[&str]| {
        let values =
            Vec::from_iter(members.iter().map(|it| Mutation::remove_members([*it]).encode()));
        let changes = Vec::from_iter(values.iter().map(|value| build_mutation(value)));
        let issuer = build_issuer(Dot::new(replica.actor, 9), Hlc::from_micros(9));
        let stored = replica.copy.as_ref().unwrap();
        let group =
            apply_together(stored, &changes, (issuer, replica.surroundings), &mut Vec::new());
        Mutation::decode(&group.unwrap().removal).unwrap()
    };
    assert_eq!(apply(&["a", "b", "x", "c"]), Mutation::remove_members(["a", "b"]));
    assert_eq!(apply(&["x", "a"]), Mutation::remove_members(["x"]));
}

fn compare_groups([mut own, mut other]: [Replica; 2]) {
    let counter = Cell::new(0_u64);
    let draw = |bound| {
        counter.update(|it| it + 1);
        crate::key_hash(&counter.get().to_le_bytes()) % bound
    };
    let (mut grouped, mut ended_early) = (0, 0);
    for _ in 0..200 {
        let _ = other.mutate(draw_mutation(draw));
        own.merge_copy(&other);
        own.clock.update(|now| now + 1000);
        let now = own.clock.get();
        let values = Vec::from_iter((0..=draw(50)).map(|_| draw_mutation(draw).encode()));
        let tokens =
            Vec::from_iter(values.iter().map(|_| u128::from(now + draw(400)).to_le_bytes()));
        let changes = Vec::from_iter(values.iter().zip(&tokens).map(|(value, token)| Change {
            token: Some(token),
            attempt: Some(Attempt { first: now, now, stable_point: 0 }),
            ..build_mutation(value)
        }));
        let issuer = build_issuer(Dot::new(own.actor, now), Hlc::from_micros(now));
        let surroundings = Surroundings { wall_micros: now, ..own.surroundings };
        let mut expected = own.copy.clone().unwrap_or_default();
        let mut object = Vec::new();
        let group = apply_together(&expected, &changes, (issuer, surroundings), &mut object);
        let Some(AppliedGroup { results, .. }) = group else { continue };
        for (change, result) in changes.iter().zip(&results) {
            let mut next = Vec::new();
            let applied =
                apply_in(Some(&expected), change, issuer, surroundings, &mut next).unwrap();
            assert_eq!(
                (applied.is_retry, (applied.hlc, applied.result.unwrap())),
                (false, *result)
            );
            expected = next;
        }
        assert_eq!(object, expected);
        grouped += results.len();
        ended_early += usize::from(results.len() < changes.len());
        own.copy = Some(object);
        if draw(3) == 0 {
            other.merge_copy(&own);
        }
    }
    assert!(grouped > 600 && ended_early > 20, "{grouped}, {ended_early}");
}
