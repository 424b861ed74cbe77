//! A write that omits entries gives the same bytes as one that decodes all.

use std::fmt::Debug;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

thread_local!(static CAN_SPLICE: Cell<bool> = const { Cell::new(true) });

pub fn can_splice() -> bool {
    CAN_SPLICE.get()
}

/// Runs the write in both ways. Each write of all histories passes here.
pub(super) fn compare<T: Debug>(into: &mut Vec<u8>, write: impl Fn(&mut Vec<u8>) -> T) -> T {
    let mut whole = Vec::new();
    CAN_SPLICE.set(false);
    let expected = write(&mut whole);
    CAN_SPLICE.set(true);
    let result = write(into);
    assert_eq!((format!("{result:?}"), &*into), (format!("{expected:?}"), &whole));
    result
}

#[derive(Debug, Clone)]
enum Step {
    Write(Mutation),
    Group(Vec<Mutation>),
    /// A removal and an assignment under one dot.
    Parts(u8, u8),
    ExpireIn(u64),
    MergeFromOther,
    Restart,
}

fn name(number: u8) -> String {
    "n".repeat(usize::from(number % 3)) + &number.to_string()
}

fn any_mutation(is_set: bool) -> BoxedStrategy<Mutation> {
    let names = || vec((0..40_u8).prop_map(name), 1..4);
    let field = || (0..40_u8).prop_map(|it| [name(it)]);
    if is_set {
        return prop_oneof![
            8 => names().prop_map(Mutation::add_members),
            4 => names().prop_map(Mutation::remove_members),
            1 => Just(Mutation::increment(1)),
        ]
        .boxed();
    }
    prop_oneof![
        8 => field().prop_map(|it| Mutation::increment(1).at(it)),
        4 => names().prop_map(|all| Mutation::assign_fields(all.into_iter().map(|it| (it, "7")))),
        1 => (field(), names()).prop_map(|(at, all)| Mutation::add_members(all).at(at)),
        1 => (field(), field()).prop_map(|([a], [b])| Mutation::increment(2).at([a, b])),
        2 => names().prop_map(Mutation::remove_fields),
    ]
    .boxed()
}

fn any_history() -> impl Strategy<Value = Vec<(usize, Step)>> {
    any::<bool>().prop_flat_map(|is_set| {
        let step = prop_oneof![
            40 => any_mutation(is_set).prop_map(Step::Write),
            4 => vec(any_mutation(is_set), 2..6).prop_map(Step::Group),
            2 => (0..20_u8, 20..40_u8).prop_map(|(a, b)| Step::Parts(a, b)),
            1 => (0..3_u64).prop_map(Step::ExpireIn),
            6 => Just(Step::MergeFromOther),
            8 => Just(Step::Restart),
        ];
        vec((prop::sample::select(&[0, 0, 0, 1][..]), step), 0..150)
    })
}

fn apply_at_once(
    replica: &mut Replica,
    write: impl Fn(&[u8], (Issuer, Surroundings), &mut Vec<u8>) -> bool,
) {
    let now = replica.advance_clock();
    replica.clock.set(now + 10);
    let issuer = build_issuer(Dot::new(replica.actor, now), Hlc::from_micros(now));
    let surroundings = Surroundings { wall_micros: now, ..replica.surroundings };
    let Some(stored) = &replica.copy else { return };
    let mut object = Vec::new();
    if compare(&mut object, |into| write(stored, (issuer, surroundings), into)) {
        replica.copy = Some(object);
    }
}

fn take_step(replica: &mut Replica, other: &Replica, step: Step) {
    match step {
        Step::Write(mutation) => _ = replica.mutate(mutation),
        Step::Group(mutations) => {
            let encoded = Vec::from_iter(mutations.iter().map(Mutation::encode));
            let changes = Vec::from_iter(encoded.iter().map(|it| build_mutation(it)));
            apply_at_once(replica, |stored, by, into| {
                apply_together(stored, &changes, by, into).is_some()
            });
        }
        Step::Parts(removed, assigned) => {
            let parts = match replica.value() {
                Some(TypedValue::Set(_)) => [
                    Mutation::remove_members([name(removed)]),
                    Mutation::add_members([name(assigned)]),
                ],
                _ => [
                    Mutation::remove_fields([name(removed)]),
                    Mutation::assign("a").at([name(assigned + 99)]),
                ],
            };
            let parts = (&parts.map(Some)[..], None);
            apply_at_once(replica, |stored, by, into| {
                apply_parts(ObjectRef::decode(stored).unwrap(), &Change::default(), parts, by, into)
                    .is_ok()
            });
        }
        Step::ExpireIn(millis) => {
            let expiry = Some(Expiry(replica.clock.get() / 1000 + millis));
            _ = replica.mutate_with(&Mutation::touch(), Change::default().with_expiry(expiry));
        }
        Step::MergeFromOther => replica.merge_copy(other),
        Step::Restart => replica.actor = Actor(replica.advance_clock() + 2),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn spliced_state_has_the_bytes_of_an_encoded_one(steps in any_history(), has_peers: bool) {
        let mut replicas: [_; 2] = if has_peers { create_peers() } else { create_replicas() };
        for (at, step) in steps {
            let other = replicas[1 - at].clone();
            replicas[at].clock.update(|now| now + 10);
            take_step(&mut replicas[at], &other, step);
            replicas[at].value();
        }
    }
}

#[test]
fn write_decodes_its_field_the_open_counters_and_one_more_entry() {
    let [mut replica] = create_replicas();
    replica.mutate(Mutation::assign_fields((0..100).map(|it| (name(it), "")))).unwrap();
    for field in 100..200 {
        replica.mutate(Mutation::increment(1).at([name(field)])).unwrap();
    }
    let path = path::encode_fields(&[name(50).into()]);
    let object = replica.object();
    let state = TypedState::load_for(&object, 0, [&path[..]]).unwrap();
    assert_eq!(state.entries.len(), 1 + MAX_RECEIPTS + 1);
    assert_eq!(state.measure_entries(), TypedState::load(&object, 0).unwrap().measure_entries());
}
