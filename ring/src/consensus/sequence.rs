//! Decides the operations of a round in turn, each on the object that the previous one has left.

use coronet_probe::{Bug, seeded};

use super::action::Stamp;
use super::decision::Decision;
use super::latest::{Latest, find_omissible};
use super::script::ScriptRunner;
use super::{Action, ConditionalWrite};
use crate::causality::token_clock::TokenClock;
use crate::rpc::operation::{LoneRound, Operation, Results, Verdict};
use crate::rpc::register::{Refusal, Register};
use crate::{Dot, Hlc, ObjectError, ObjectRef};

/// Bounds the time for which a round occupies its core, and the size of its verdicts. Each
/// operation counts with its own bytes and those of the object that it finds.
pub(super) const MAX_ROUND_BYTES: usize = 512 << 10;
/// So a round has at most 512 operations.
const OPERATION_OVERHEAD_BYTES: usize = 1 << 10;
/// Or 64 scripts.
const SCRIPT_OVERHEAD_BYTES: usize = 8 << 10;
/// An overwrite at most copies its bytes, and its verdict has no object. So a round copies 8 MiB of them.
/// Most conditions hold for only one write of a crowd, so the others would join a round in vain.
const OVERWRITE_DIVISOR: usize = 16;

#[derive(Debug)]
pub struct Decisions {
    pub results: Results,
    /// The last object, if the key changes.
    pub object: Option<Vec<u8>>,
    /// The object is the current one with a reservation for the first operation, and all need
    /// another round.
    pub(super) is_reservation: bool,
    /// A write before the last one may have left found values, which count for its size limit.
    pub(super) has_spared_early: bool,
}

impl Decisions {
    /// Whether nothing of the found object's values is left in the new one or in a verdict. Then its
    /// head gives the same decisions. `first_dot` is that of the round's first write.
    pub(super) fn has_replaced_all(&self, first_dot: Dot) -> bool {
        let is_new = |dot: Dot| dot.actor == first_dot.actor && dot.counter >= first_dot.counter;
        let object = self.object.as_deref().and_then(|object| ObjectRef::skim(object).ok());
        let is_replaced = object.is_some_and(|it| it.siblings().all(|sibling| is_new(sibling.dot)));
        ((is_replaced && !self.has_spared_early) || seeded(Bug::HeadOutlastsRound))
            && self.results.iter().flatten().all(|verdict| verdict.found.is_none())
    }
}

impl Operation {
    /// `found_bytes`: the size of the object that the operation finds; 0 while that is unknown.
    pub(super) fn weigh(&self, found_bytes: usize) -> usize {
        let bytes = self.estimate_bytes();
        match self.write.as_ref().and_then(|write| ConditionalWrite::decode(&write.body)) {
            Some(ConditionalWrite { action: Action::Script(_), .. }) => {
                bytes + found_bytes + SCRIPT_OVERHEAD_BYTES
            }
            Some(request) if request.is_overwrite() => {
                bytes.max(found_bytes) / OVERWRITE_DIVISOR + OPERATION_OVERHEAD_BYTES
            }
            // The excerpt counts once it is cut.
            None if !self.selection.is_empty() => bytes + OPERATION_OVERHEAD_BYTES,
            _ => bytes + found_bytes + OPERATION_OVERHEAD_BYTES,
        }
    }

    /// The weight before the round, which is expected to [leave out](super::latest) the values that it can.
    pub(super) fn estimate_weight(&self) -> usize {
        match self.write.as_ref().and_then(find_omissible) {
            Some(_) => OPERATION_OVERHEAD_BYTES,
            None => self.weigh(0),
        }
    }

    /// Each value of a record has a dot of its own.
    pub fn count_dots(&self) -> u64 {
        let request = self.write.as_ref().and_then(|write| ConditionalWrite::decode(&write.body));
        match request.map(|request| request.action) {
            Some(Action::Import(&[values @ 1..=u8::MAX, ..])) => values.into(),
            _ => 1,
        }
    }
}

impl LoneRound {
    /// `register` must be committed. The replica stores it if it or the key changes.
    pub fn decide(
        &self,
        current: Option<&[u8]>,
        clock: TokenClock,
        stable_point: Hlc,
        runner: Option<&dyn ScriptRunner>,
        register: &mut Register,
    ) -> Result<Decisions, ObjectError> {
        let last_dot = Dot::new(self.actor, self.ballot - 1);
        let stamp = Stamp { last_dot, clock, stable_point, must_reserve: false, runner };
        let operations = self.operations.iter().map(|operation| (&**operation, false));
        decide_in_turn(operations, current, stamp, &mut register.refusals)
    }
}

/// The flag of an operation says whether an extension needs a reservation first. `stamp` is that of
/// the first operation; each further one gets the next dot.
pub(super) fn decide_in_turn<'a>(
    operations: impl Iterator<Item = (&'a Operation, bool)> + Clone,
    current: Option<&[u8]>,
    mut stamp: Stamp<'_>,
    refusals: &mut Vec<Refusal>,
) -> Result<Decisions, ObjectError> {
    let (mut latest, mut results, mut bytes) = (Latest::new(current), Vec::new(), 0);
    let (mut operations, mut has_spared_early) = (operations.peekable(), false);
    while let Some((operation, must_reserve)) = operations.next() {
        let own = Stamp { must_reserve, ..stamp };
        stamp.last_dot.counter = stamp.last_dot.counter.saturating_add(operation.count_dots());
        let is_first = results.is_empty();
        if (!is_first || operations.peek().is_some())
            && bytes + OPERATION_OVERHEAD_BYTES <= MAX_ROUND_BYTES
            && let Some(verdict) = latest.overwrite(operation, own, refusals)?
        {
            bytes += OPERATION_OVERHEAD_BYTES;
            results.push(Ok(verdict));
            continue;
        }
        let weight = operation.weigh(latest.count_bytes());
        bytes += weight;
        if bytes > MAX_ROUND_BYTES && !is_first {
            break;
        }
        if operations.peek().is_some() {
            let all = [operation].into_iter().chain(operations.clone().map(|(other, _)| other));
            if let Some(verdicts) =
                latest.mutate(all.map_while(|it| it.write.as_ref()), own, refusals)?
            {
                for (member, _) in operations.by_ref().take(verdicts.len() - 1) {
                    stamp.last_dot.counter = stamp.last_dot.counter.saturating_add(1);
                    bytes += member.weigh(0);
                }
                results.extend(verdicts.into_iter().map(Ok));
                continue;
            }
        }
        has_spared_early |= operation.terms().spares_unseen && operations.peek().is_some();
        let Decision { result, object, is_reservation } =
            latest.decide(operation, own, refusals)?;
        if is_reservation && is_first {
            return Ok(Decisions {
                results: vec![result],
                object,
                is_reservation,
                has_spared_early,
            });
        } else if is_reservation {
            break;
        }
        if let Ok(Verdict { written, found, .. }) = &result {
            bytes += written.as_ref().map_or(0, |written| written.script_reply.len());
            // An overwrite whose condition fails returns the object, which may have expired values.
            bytes += found.as_ref().map_or(0, |found| found.len().saturating_sub(weight));
        }
        results.push(result);
        object.into_iter().for_each(|object| latest.replace(object));
    }
    Ok(Decisions { results, object: latest.finish()?, is_reservation: false, has_spared_early })
}
