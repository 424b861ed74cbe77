//! Mutations that follow each other in a round change a large value that is decoded and encoded once.
//!
//! [`decide_write`](super::decision::decide_write) is the definition: a write that it would not simply
//! apply ends the group.

use super::action::{Stamp, Subject};
use super::decision::is_unhindered;
use super::{Action, ConditionalWrite};
use crate::causality::repetition::remember_tokens;
use crate::data_types::Surroundings;
use crate::rpc::operation::{Verdict, Write, Written};
use crate::rpc::register::Refusal;
use crate::{CausalContext, ObjectRef};

/// A smaller value is changed about as fast one by one. Most values in simulations are short.
const MIN_GROUP_BYTES: usize = if cfg!(debug_assertions) { 1 } else { 1024 };
/// A group that ends early has tested all these in vain.
const MAX_GROUP_WRITES: usize = 64;

pub(super) struct Group {
    /// Those of the first writes; at least one.
    pub verdicts: Vec<Verdict>,
    pub object: Vec<u8>,
}

/// `stamp` is that of the first write. `None` if that one has to be decided alone.
pub(super) fn decide_group<'a>(
    writes: impl Iterator<Item = &'a Write>,
    current: ObjectRef<'_>,
    stamp: Stamp<'_>,
    refusals: &[Refusal],
) -> Option<Group> {
    if current.as_bytes().len() < MIN_GROUP_BYTES || !current.has_typed_sibling() {
        return None;
    }
    let mut members: Vec<(&Write, ConditionalWrite<'_>)> = Vec::new();
    for write in writes.take(MAX_GROUP_WRITES) {
        let fits = members.first().is_none_or(|(first, _)| has_same_settings(first, write))
            && members.iter().all(|(other, _)| other.token != write.token)
            && is_unhindered(write, &current, stamp, refusals);
        let Some(request) = find_simple_mutation(write).filter(|_| fits) else { break };
        members.push((write, request));
    }
    if members.len() < 2 {
        return None;
    }
    let mut object = Vec::new();
    let results = Subject::apply_together(&members, current, stamp, &mut object)?;
    let tokens = members.iter().zip(&results).map(|((write, _), (hlc, _))| (&write.token, *hlc));
    remember_tokens(&mut object, &Vec::from_iter(tokens), None, stamp.clock).ok()?;
    let verdicts = results.into_iter().map(|(hlc, result)| {
        // The client gets the result in place of a context.
        let context = CausalContext::default();
        let written = Written {
            hlc,
            context,
            result: Some(result),
            has_siblings: false,
            is_retry: false,
            script_reply: Vec::new(),
        };
        Verdict { written: Some(written), found: None, tested_at: stamp.clock.wall_micros / 1000 }
    });
    Some(Group { verdicts: verdicts.collect(), object })
}

/// The request, if the write is a mutation without a condition, a context or an expiry.
fn find_simple_mutation(write: &Write) -> Option<ConditionalWrite<'_>> {
    let is_simple = write.rules.expiry.is_none()
        && write.terms.lifetime.is_none()
        && !write.terms.spares_unseen
        && write.context == CausalContext::default();
    ConditionalWrite::decode(&write.body).filter(|it| {
        is_simple && it.is_blind() && !it.returns_previous && matches!(it.action, Action::Mutate(_))
    })
}

/// The nodes that have sent the writes may differ in these for a moment.
fn has_same_settings(a: &Write, b: &Write) -> bool {
    let list_settings = |it: &Write| {
        let Surroundings { has_peers, has_partners, has_stale_nodes, .. } = it.surroundings;
        let of_cluster = [has_peers, has_partners, has_stale_nodes, it.can_have_imports];
        (of_cluster, it.ttl, it.conflicts, it.max_value_bytes)
    };
    list_settings(a) == list_settings(b)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Conflicts;
    use crate::causality::repetition::{Repetition, knows_token};
    use crate::consensus::Condition;
    use crate::consensus::sequence::decide_in_turn;
    use crate::consensus::tests::{build_stamp, to_operation};
    use crate::data_types::{Mutation, read_siblings};
    use crate::rpc::operation::{Operation, Results};

    const NOW: u64 = 1 << 50;

    fn build_operation(mutation: &Mutation, token: u8) -> Operation {
        let bytes = mutation.encode();
        to_operation(Write {
            body: ConditionalWrite::new(Condition::Always, Action::Mutate(&bytes)).encode(),
            token: [token; 16],
            first_attempt: NOW,
            max_value_bytes: 1 << 24,
            surroundings: Surroundings { has_peers: true, ..Surroundings::default() },
            ..Write::default()
        })
    }

    fn run_round(
        operations: &[Operation],
        object: &mut Option<Vec<u8>>,
        counter: usize,
        refusals: &mut Vec<Refusal>,
    ) -> Results {
        let stamp = build_stamp(counter as u64, NOW);
        let round = operations.iter().map(|operation| (operation, false));
        let all = decide_in_turn(round, object.as_deref(), stamp, refusals).unwrap();
        *object = all.object.or(object.take());
        all.results
    }

    fn create_set(members: u32) -> Option<Vec<u8>> {
        let mut object = None;
        let names = Mutation::add_members((0..members).map(|it| format!("member {it}")));
        run_round(&[build_operation(&names, 255)], &mut object, 0, &mut Vec::new());
        object
    }

    #[test]
    fn one_round_takes_a_hundred_additions_to_a_large_set() {
        let add = |token| build_operation(&Mutation::add_members([[token]]), token);
        let operations = Vec::from_iter((0..100).map(add));
        assert_eq!(run_round(&operations, &mut create_set(5000), 1, &mut Vec::new()).len(), 100);
    }

    prop_compose! {
        /// Mostly simple ones. Some are repeated, late, of the wrong type, or remove all members.
        fn any_mutation()(
            kind in 0..12u8,
            member in 95..105u32,
            token in 0..60u8,
            is_plain: bool,
            is_late in prop::bool::weighted(0.05),
            repetition in prop::option::weighted(0.05, Just(Repetition::Retry)),
        ) -> Operation {
            let name = [format!("member {member}")];
            let mutation = match kind {
                0 => Mutation::increment(1),
                1 => Mutation::remove_members((0..105).map(|it| format!("member {it}"))),
                2..6 => Mutation::remove_members(name),
                _ => Mutation::add_members(name),
            };
            let mut operation = build_operation(&mutation, token);
            let write = operation.write.as_mut().unwrap();
            write.is_plain = is_plain;
            (write.repetition, write.terms.is_dated) = (repetition, is_plain);
            write.first_attempt -= u64::from(is_late) * 10_000_000;
            operation
        }
    }

    proptest! {
        #[test]
        fn group_ends_like_a_round_for_each_mutation(
            operations in prop::collection::vec(any_mutation(), 2..12),
        ) {
            let [together, apart] = [operations.len(), 1].map(|size| {
                let (mut object, mut results) = (create_set(100), Vec::new());
                let mut refusals = Vec::new();
                for round in operations.chunks(size) {
                    results.extend(run_round(round, &mut object, 1 + results.len(), &mut refusals));
                }
                let object = object.unwrap();
                let object = ObjectRef::decode(&object).unwrap();
                let values = read_siblings(&object, Conflicts::Siblings, NOW / 1000).unwrap();
                let values = Vec::from_iter(values.into_iter().map(|(_, typed)| typed));
                let writes = operations.iter().flat_map(|it| &it.write);
                let known = Vec::from_iter(writes.map(|it| knows_token(&object, &it.token)));
                let to_reply = |it: Verdict| it.written.map(|it| (it.hlc, it.result));
                let replies = Vec::from_iter(results.into_iter().map(|it| it.map(to_reply)));
                (replies, values, known, object.context(), refusals)
            });
            prop_assert_eq!(together, apart);
        }
    }
}
