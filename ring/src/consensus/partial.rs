//! Reads the members of a large set or map as the commands of a script name them.

use crate::data_types::{Selection, TypedValue, read_part, read_value};
use crate::{ObjectError, ObjectRef};

/// A smaller value is decoded faster than it is searched. Most values in simulations are short.
const MIN_PARTIAL_BYTES: usize = if cfg!(debug_assertions) { 1 } else { 2 << 10 };
/// Each search walks over all entries. So many cost about half as much as decoding them.
const MAX_SEARCHES: u32 = 16;

/// Whether a draft may have only a [part](read_part) of the value.
pub(super) fn can_be_partial(object: &ObjectRef<'_>) -> bool {
    object.as_bytes().len() >= MIN_PARTIAL_BYTES && object.len() == 1 && object.has_typed_sibling()
}

/// The stored value of which a draft has a part.
#[derive(Debug, Clone)]
pub(super) struct PartialValue {
    object: Vec<u8>,
    /// Milliseconds since the Unix epoch.
    now: u64,
    /// The encoded selection of all names so far. The further member of a part is none of them, so
    /// no command has removed it.
    named: Vec<u8>,
    searches: u32,
}

pub(super) enum Loaded {
    /// The last part is enough.
    Nothing,
    Part(Option<TypedValue>),
    Whole(Option<TypedValue>),
}

impl PartialValue {
    pub(super) fn new(object: &ObjectRef<'_>, now: u64) -> Self {
        PartialValue { object: object.as_bytes().to_vec(), now, named: Vec::new(), searches: 0 }
    }

    /// Reads what is selected now, and what was before. An empty selection asks for the whole value.
    pub(super) fn load(&mut self, selection: &[u8]) -> Result<Loaded, ObjectError> {
        let object = ObjectRef::decode(&self.object)?;
        let wanted = Selection::decode(selection);
        if let Some(wanted) = wanted.as_ref().and_then(Selection::find_prefixes) {
            let known = Selection::decode(&self.named);
            let known = known.as_ref().and_then(Selection::find_prefixes).unwrap_or_default();
            if wanted.iter().all(|prefix| known.binary_search(prefix).is_ok()) {
                return Ok(Loaded::Nothing);
            }
            self.named.extend_from_slice(selection);
            self.searches += 1;
            if let Some(all) =
                Selection::decode(&self.named).filter(|_| self.searches <= MAX_SEARCHES)
            {
                return read_part(&object, self.now, &all).map(Loaded::Part);
            }
        }
        read_value(&object, self.now).map(Loaded::Whole)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::causality::update::{Change, WriteKind};
    use crate::consensus::{Action, BatchStep, Condition, ConditionalWrite, Draft};
    use crate::data_types::{self, Issuer, Mutation, Outline, cut_part};
    use crate::{Actor, Dot, Expiry, Hlc};

    /// Few names, so that steps meet each other and empty the value. Some have the wrong type.
    fn any_mutation(is_map: bool) -> impl Strategy<Value = Mutation> {
        let names = prop::collection::vec((0..5u8).prop_map(|it| vec![it; 200]), 1..3);
        (0..20u8, names).prop_map(move |(kind, names)| match (is_map == (kind > 0), kind % 4) {
            (true, 0) => Mutation::assign_fields(names.into_iter().map(|it| (it, "7"))),
            (true, 1) => Mutation::increment(2).at(names.into_iter().take(1)),
            (true, _) => Mutation::remove_fields(names),
            (false, 0 | 1) => Mutation::add_members(names),
            (false, _) => Mutation::remove_members(names),
        })
    }

    fn any_history() -> impl Strategy<Value = (Vec<u8>, Vec<Mutation>)> {
        let list = |is_map, len| prop::collection::vec(any_mutation(is_map), len);
        let both = any::<bool>().prop_flat_map(move |it| (list(it, 1..30), list(it, 1..24)));
        both.prop_map(|(earlier, steps)| (store_all(&earlier), steps))
    }

    /// Leaves out two of three removals.
    fn store_all(mutations: &[Mutation]) -> Vec<u8> {
        let mut stored = None;
        for (at, mutation) in
            (1..).zip(mutations).filter(|(at, it)| at % 3 == 0 || !it.is_removal())
        {
            let (value, mut object) = (mutation.encode(), Vec::new());
            let change =
                Change { kind: WriteKind::Mutation, value: Some(&value), ..Change::default() };
            let (last_dot, now) = (Dot::new(Actor(1), at), Hlc::from_micros(at));
            let issuer =
                Issuer { last_dot, now, max_value_bytes: 1 << 20, can_have_imports: false };
            if data_types::apply(stored.as_deref(), &change, issuer, &mut object).is_ok() {
                stored = Some(object);
            }
        }
        stored.unwrap_or_default()
    }

    fn to_draft(value: Option<TypedValue>) -> Draft {
        value.map_or_else(Draft::default, |value| Draft::new(value, Expiry::NEVER, false))
    }

    fn apply(draft: &mut Draft, mutation: &Mutation) -> impl PartialEq + std::fmt::Debug + use<> {
        let bytes = mutation.encode();
        let write = ConditionalWrite::new(Condition::Always, Action::Mutate(&bytes));
        (draft.apply_step(&BatchStep::new(write, None), 0), draft.value().is_some())
    }

    proptest! {
        #[test]
        fn draft_that_loads_its_members_ends_like_a_whole_one((stored, steps) in any_history()) {
            let Ok(object) = ObjectRef::decode(&stored) else { return Ok(()) };
            let mut whole = to_draft(read_value(&object, 0).unwrap());
            let outline = Selection::Outline(Outline::NO_BYTES);
            let mut lazy = to_draft(read_part(&object, 0, &outline).unwrap());
            lazy.leave_rest_in(&object, 0);
            for step in &steps {
                lazy.load(&Selection::encode_targets(step)).unwrap();
                prop_assert_eq!(apply(&mut lazy, step), apply(&mut whole, step));
                prop_assert_eq!(lazy.build_write(), whole.build_write());
            }
            lazy.load(&[]).unwrap();
            prop_assert_eq!(lazy.value(), whole.value());
        }

        #[test]
        fn steps_on_the_excerpt_of_their_members_end_as_on_the_whole_value((stored, steps) in any_history()) {
            let Ok(object) = ObjectRef::decode(&stored) else { return Ok(()) };
            let steps = &steps[..steps.len().min(3)];
            let names = Vec::from_iter(steps.iter().flat_map(Selection::encode_targets));
            let excerpt = Selection::decode(&names).and_then(|it| cut_part(&object, &it));
            let excerpt = excerpt.as_deref().map_or(object, |it| ObjectRef::decode(it).unwrap());
            let [mut part, mut whole] = [excerpt, object].map(|it| to_draft(read_value(&it, 0).unwrap()));
            for step in steps {
                prop_assert_eq!(apply(&mut part, step), apply(&mut whole, step));
            }
            prop_assert_eq!(part.build_write(), whole.build_write());
        }
    }
}
