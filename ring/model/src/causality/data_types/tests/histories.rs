//! Random histories of three replicas, compared with a model that forgets nothing.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::*;

#[derive(Debug, Clone)]
enum Step {
    Write(Mutation),
    Retry(Index),
    /// Removes a field with the context of a read from this replica.
    Remove(&'static str, usize),
    Delete,
    MergeFrom(usize),
}

/// Writes by the time of their first attempt.
#[derive(Clone, Default)]
struct Model {
    writes: BTreeMap<u64, Mutation>,
    removed: BTreeSet<u64>,
}

impl Model {
    fn value(&self) -> Option<TypedValue> {
        let mut fields = BTreeMap::new();
        for (_, write) in self.writes.iter().filter(|(id, _)| !self.removed.contains(id)) {
            let value = match (write.op.clone(), fields.remove(&write.path[0])) {
                (MutationOp::Increment(amount), Some(TypedValue::Counter(count))) => {
                    TypedValue::Counter(count + amount)
                }
                (MutationOp::Increment(amount), _) => TypedValue::Counter(amount),
                (MutationOp::Add(new), Some(TypedValue::Set(old))) => {
                    TypedValue::Set(old.into_iter().chain(new).collect())
                }
                (MutationOp::Add(new), _) => TypedValue::Set(new.into_iter().collect()),
                // Writes come in the order of their first attempts, so the latest wins.
                (MutationOp::Assign(value), _) => TypedValue::Register(value),
                (other, _) => panic!("the model lacks {other:?}"),
            };
            fields.insert(write.path[0].clone(), value);
        }
        (!fields.is_empty()).then_some(TypedValue::Map(fields))
    }
}

/// Checks the replica of each step against its model.
fn run_history(steps: Vec<(usize, Step)>) -> [Replica; 3] {
    let mut replicas = create_replicas();
    let mut models: [Model; 3] = Default::default();
    let mut sent = Vec::new();
    for (at, step) in steps {
        let mut replica = replicas[at].clone();
        let mut model = models[at].clone();
        match step {
            Step::Write(mutation) => {
                let id = replica.advance_clock();
                replica.send_attempt(&mutation, id).unwrap();
                sent.push((id, mutation.clone()));
                model.writes.insert(id, mutation);
            }
            Step::Retry(index) if !sent.is_empty() => {
                let (id, mutation) = index.get(&sent);
                replica.send_attempt(mutation, *id).unwrap();
                model.writes.insert(*id, mutation.clone());
            }
            Step::Retry(_) => {}
            Step::Remove(field, from) => {
                let context = replicas[from].object().context();
                let options = Change { context: Some(&context), ..Change::default() };
                replica.mutate_with(&Mutation::remove_fields([field]), options).unwrap();
                let read = models[from]
                    .writes
                    .iter()
                    .filter(|(_, write)| write.path[0] == field.as_bytes());
                model.removed.extend(read.map(|(id, _)| id));
            }
            Step::Delete => {
                replica.apply_change(Change::default()).unwrap();
                model.removed.extend(model.writes.keys());
            }
            Step::MergeFrom(from) => {
                replica.merge_copy(&replicas[from]);
                model.writes.extend(models[from].writes.clone());
                model.removed.extend(&models[from].removed);
            }
        }
        assert_eq!(replica.value(), model.value());
        replicas[at] = replica;
        models[at] = model;
    }
    replicas
}

fn generate_write(members: u64) -> impl Strategy<Value = Step> {
    prop_oneof![
        (-99..99_i64).prop_map(|amount| Mutation::increment(amount).at(["counter"])),
        (0..members).prop_map(|member| Mutation::add_members([member.to_string()]).at(["set"])),
    ]
    .prop_map(Step::Write)
}

/// Retries and removals, few enough for all receipts to stay. Members are distinct, because a twin
/// replaces other additions of its member than the first attempt does.
fn generate_short_history() -> impl Strategy<Value = Vec<(usize, Step)>> {
    let step = (0..3_usize).prop_flat_map(|at| {
        let step = prop_oneof![
            3 => generate_write(u64::MAX),
            3 => (0..3_usize).prop_map(Step::MergeFrom),
            2 => any::<Index>().prop_map(Step::Retry),
            1 => select(vec!["counter", "set"]).prop_map(move |field| Step::Remove(field, at)),
            1 => Just(Step::Delete),
        ];
        (Just(at), step)
    });
    vec(step, 0..=MAX_RECEIPTS)
}

/// What is exact without receipts: increments, registers, and sets with removals from any replica.
fn generate_long_history() -> impl Strategy<Value = Vec<(usize, Step)>> {
    let step = prop_oneof![
        6 => generate_write(4),
        2 => any::<u8>().prop_map(|byte| Step::Write(Mutation::assign([byte]).at(["register"]))),
        2 => (0..3_usize).prop_map(Step::MergeFrom),
        1 => (0..3_usize).prop_map(|from| Step::Remove("set", from)),
    ];
    vec((0..3_usize, step), 0..150)
}

fn merge_states<'a>(a: &TypedState<'a>, b: &TypedState<'a>) -> TypedState<'a> {
    let mut merged = a.clone();
    merged.merge(b.clone());
    merged
}

fn check_algebra(replicas: &[Replica; 3]) {
    let [a, b, c] =
        &replicas.each_ref().map(|replica| TypedState::load(&replica.object(), 0).unwrap());
    assert_eq!(&merge_states(a, a), a);
    assert_eq!(merge_states(a, b), merge_states(b, a));
    assert_eq!(merge_states(&merge_states(a, b), c), merge_states(a, &merge_states(b, c)));
    let copies = replicas.iter().filter_map(|replica| replica.copy.as_deref());
    assert_eq!(merge_all(copies.clone()), merge_all(copies.rev()));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn retries_and_removals_match_the_model_while_receipts_last(steps in generate_short_history()) {
        check_algebra(&run_history(steps));
    }

    #[test]
    #[ignore = "simulates many histories"]
    fn counters_sets_and_registers_match_the_model_without_receipts(steps in generate_long_history()) {
        check_algebra(&run_history(steps));
    }

    #[test]
    fn renamed_actors_leave_the_value(steps in generate_short_history()) {
        let [replica, ..] = run_history(steps);
        let mut object = replica.object().to_owned();
        for sibling in object.siblings.iter_mut().filter(|sibling| sibling.typed) {
            sibling.value = rename_actors(&sibling.value, |actor| Actor(!actor.0)).unwrap();
        }
        let mut renamed = Vec::new();
        object.encode(&mut renamed).unwrap();
        prop_assert_eq!(read_value(&ObjectRef::decode(&renamed).unwrap(), 0), Ok(replica.value()));
    }

    #[test]
    fn damaged_bytes_never_panic(steps in generate_short_history(), at: Index, byte: u8) {
        let [mut replica, ..] = run_history(steps);
        let mutation = Mutation::assign_fields([("name", "value")]).at(["map"]);
        replica.mutate(mutation.clone()).unwrap();
        let state = replica.object().siblings().next().unwrap().value.to_vec();
        for mut bytes in [state, mutation.encode(), replica.value().unwrap().encode()] {
            *at.get_mut(&mut bytes) = byte;
            let _ = codec::decode_state(&bytes).map(|state| state.encode_value());
            let _ = Mutation::decode(&bytes);
            let _ = TypedValue::decode(&bytes);
        }
    }
}
