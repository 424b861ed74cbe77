//! The object between the operations of a round.
//!
//! Of overwrites that follow each other, only the last one's value is ever read or stored. So each is
//! decided with an empty value, and the object is *hollow* until another operation, or the end of the
//! round, needs it. The results and the last object are the same as with all values.

use std::cell::RefCell;

use coronet_probe::{Bug, seeded};

use super::action::Stamp;
use super::decision::{Decision, decide_write};
use super::group::{Group, decide_group};
use super::{Action, ConditionalWrite};
use crate::causality::object;
use crate::data_types::ExcerptCutter;
use crate::rpc::operation::{Operation, Verdict, Write};
use crate::rpc::register::Refusal;
use crate::{ObjectError, ObjectRef, SiblingRef};

/// A shorter value is copied faster than it is left out. Most values in simulations are short.
const MIN_OMITTED_BYTES: usize = if cfg!(debug_assertions) { 1 } else { 4096 };

pub(super) struct Latest<'a> {
    /// What the round has read.
    current: Option<&'a [u8]>,
    /// What its last write has left.
    changed: Option<Vec<u8>>,
    /// The value of the only sibling of `changed`, while that is hollow.
    omitted: Option<&'a [u8]>,
    /// Walks once over the entries of a state, for all reads of its parts.
    cutter: RefCell<ExcerptCutter>,
}

impl<'a> Latest<'a> {
    pub(super) fn new(current: Option<&'a [u8]>) -> Self {
        let cutter = RefCell::new(ExcerptCutter::new(usize::MAX));
        Latest { current, changed: None, omitted: None, cutter }
    }

    pub(super) fn count_bytes(&self) -> usize {
        [self.find_object(), self.omitted].into_iter().flatten().map(<[u8]>::len).sum()
    }

    fn find_object(&self) -> Option<&[u8]> {
        self.changed.as_deref().filter(|_| !seeded(Bug::RiderSeesOldObject)).or(self.current)
    }

    /// Returns `None`, and changes nothing, unless the operation replaces all that the key has.
    pub(super) fn overwrite(
        &mut self,
        operation: &'a Operation,
        stamp: Stamp<'_>,
        refusals: &mut Vec<Refusal>,
    ) -> Result<Option<Verdict>, ObjectError> {
        let Some(write) = &operation.write else { return Ok(None) };
        let Some(request) = find_omissible(write) else { return Ok(None) };
        let body = ConditionalWrite { action: Action::Put(&[]), ..request }.encode();
        let hollow = Write { body, context: write.context.clone(), ..*write };
        let decision = decide_write(&hollow, self.decode_object()?, stamp, refusals);
        let (Ok(verdict), Some(object)) = (decision.result, decision.object) else {
            return Ok(None);
        };
        if decision.is_reservation || ObjectRef::skim(&object)?.len() != 1 {
            return Ok(None);
        }
        (self.changed, self.omitted) = (Some(object), Some(request.value()));
        Ok(Some(verdict))
    }

    /// The caller passes the object of the decision to [`Self::replace`].
    pub(super) fn decide(
        &mut self,
        operation: &Operation,
        stamp: Stamp<'_>,
        refusals: &mut Vec<Refusal>,
    ) -> Result<Decision, ObjectError> {
        if !seeded(Bug::RiderSeesHollowObject) {
            self.fill()?;
        }
        let Some(write) = &operation.write else {
            let object = self.find_object().filter(|_| !operation.is_sweep());
            let excerpt = self.cutter.borrow_mut().cut_for_read(0, object, &operation.selection);
            let found = excerpt.or_else(|| object.map(<[u8]>::to_vec));
            let tested_at = stamp.clock.wall_micros / 1000;
            return Ok(Decision::without_change(Ok(Verdict { written: None, found, tested_at })));
        };
        Ok(decide_write(write, self.decode_object()?, stamp, refusals))
    }

    /// Decides the first writes together. Returns `None`, and changes nothing, if they form no group.
    pub(super) fn mutate(
        &mut self,
        writes: impl Iterator<Item = &'a Write>,
        stamp: Stamp<'_>,
        refusals: &[Refusal],
    ) -> Result<Option<Vec<Verdict>>, ObjectError> {
        // A hollow object is a plain one, which forms no group.
        let group = decide_group(writes, self.decode_object()?, stamp, refusals);
        let Some(Group { verdicts, object }) = group else { return Ok(None) };
        self.replace(object);
        Ok(Some(verdicts))
    }

    pub(super) fn replace(&mut self, object: Vec<u8>) {
        (self.changed, self.omitted) = (Some(object), None);
    }

    /// `None` if the key has not changed.
    pub(super) fn finish(mut self) -> Result<Option<Vec<u8>>, ObjectError> {
        self.fill()?;
        Ok(self.changed)
    }

    fn decode_object(&self) -> Result<ObjectRef<'_>, ObjectError> {
        self.find_object().map_or(Ok(ObjectRef::default()), ObjectRef::decode)
    }

    fn fill(&mut self) -> Result<(), ObjectError> {
        let (Some(hollow), Some(value)) = (&self.changed, self.omitted) else { return Ok(()) };
        let mut full = Vec::with_capacity(hollow.len() + value.len());
        let hollow = ObjectRef::skim(hollow)?;
        let siblings: Vec<_> = hollow.siblings().map(|it| SiblingRef { value, ..it }).collect();
        object::encode(&hollow.context(), &siblings, &hollow.superseded(), &mut full)?;
        self.replace(full);
        Ok(())
    }
}

/// The request, if the write can be decided without its value. A repetition is decided only once,
/// because the register remembers its refusal. A restore reads its value.
pub(super) fn find_omissible(write: &Write) -> Option<ConditionalWrite<'_>> {
    let is_restore = write.terms.is_restore;
    if write.body.len() < MIN_OMITTED_BYTES || write.repetition.is_some() || is_restore {
        return None;
    }
    ConditionalWrite::decode(&write.body).filter(ConditionalWrite::is_overwrite)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::causality::repetition::Repetition;
    use crate::causality::replacement::cut_head;
    use crate::causality::rules::WriteRules;
    use crate::consensus::Condition;
    use crate::consensus::sequence::decide_in_turn;
    use crate::consensus::tests::{build_stamp, to_operation};
    use crate::data_types::Mutation;
    use crate::rpc::operation::Terms;
    use crate::{Actor, Dot, Expiry};

    const NOW_MILLIS: u64 = 1_000_000_000;

    fn build_body(kind: u8, value: &[u8]) -> Vec<u8> {
        let increment = Mutation::increment(1).encode();
        let (condition, action) = match kind {
            0 => (Condition::Always, Action::Delete),
            1 => (Condition::Always, Action::Mutate(&increment)),
            2 => (Condition::Always, Action::Touch),
            3 => (Condition::Equal(value), Action::Put(b"7")),
            4..10 => (Condition::Present, Action::Put(value)),
            _ => (Condition::Always, Action::Put(value)),
        };
        let (returns_previous, keeps_expiry) = (kind == 10, kind == 11);
        ConditionalWrite {
            returns_previous,
            keeps_expiry,
            ..ConditionalWrite::new(condition, action)
        }
        .encode()
    }

    prop_compose! {
        /// Mostly overwrites. Some have the same token, leave siblings, or expire at once.
        fn any_write()(
            kind in 0..20u8,
            value in 0..3u8,
            token in 0..30u8,
            is_plain: bool,
            spares_unseen in prop::bool::weighted(0.1),
            repetition in prop::option::weighted(0.1, Just(Repetition::Retry)),
            expiry in prop::option::weighted(0.2, NOW_MILLIS - 1..NOW_MILLIS + 3),
            ttl in prop::option::weighted(0.1, Just(Duration::from_secs(1))),
        ) -> Write {
            Write {
                body: build_body(kind, &[b'0' + value; 4096]),
                token: [token; 16],
                repetition,
                first_attempt: NOW_MILLIS * 1000,
                rules: WriteRules { expiry: expiry.map(Expiry), ..WriteRules::default() },
                ttl,
                max_value_bytes: 10_000,
                is_plain,
                terms: Terms { spares_unseen, is_linearizable: true, ..Terms::default() },
                ..Write::default()
            }
        }
    }

    /// Returns the results, the last object and the refusals of rounds with `size` operations each.
    fn run_rounds(
        operations: &[Operation],
        size: usize,
    ) -> impl PartialEq + std::fmt::Debug + use<> {
        let (mut results, mut object, mut refusals) = (Vec::new(), None::<Vec<u8>>, Vec::new());
        for round in operations.chunks(size) {
            let stamp = build_stamp(results.len() as u64, NOW_MILLIS * 1000);
            let round = round.iter().map(|operation| (operation, false));
            let all = decide_in_turn(round, object.as_deref(), stamp, &mut refusals).unwrap();
            results.extend(all.results);
            object = all.object.or(object);
        }
        (results, object, refusals)
    }

    proptest! {
        #[test]
        fn round_that_replaces_all_of_a_head_ends_as_with_its_object(
            earlier in prop::collection::vec(any_write(), 1..4),
            writes in prop::collection::vec(any_write(), 1..4),
        ) {
            let decide = |writes: &[Write], current: Option<&[u8]>, counter| {
                let operations = Vec::from_iter(writes.iter().cloned().map(to_operation));
                let round = operations.iter().map(|operation| (operation, false));
                let stamp = build_stamp(counter, NOW_MILLIS * 1000);
                decide_in_turn(round, current, stamp, &mut Vec::new()).unwrap()
            };
            let mut writes = writes;
            writes.retain(|it| ConditionalWrite::decode(&it.body).unwrap().ignores_values());
            let object = decide(&earlier, None, 0).object.unwrap_or_default();
            let Some(head) = cut_head(&object) else { return Ok(()) };
            let [short, whole] = [head, object].map(|it| decide(&writes, Some(&it), 10));
            if short.has_replaced_all(Dot::new(Actor(1), 11)) {
                prop_assert_eq!((short.results, short.object), (whole.results, whole.object));
            }
        }

        #[test]
        fn shared_round_ends_like_a_round_for_each_operation(
            writes in prop::collection::vec(prop::option::weighted(0.9, any_write()), 2..16),
        ) {
            let operations: Vec<_> =
                writes.into_iter().map(|write| Operation { write, ..Operation::default() }).collect();
            prop_assert_eq!(run_rounds(&operations, operations.len()), run_rounds(&operations, 1));
        }
    }
}
