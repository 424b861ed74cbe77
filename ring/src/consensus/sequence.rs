//! Decides the operations of a round in turn, each on the object that the previous one has left.

use coronet_probe::{Bug, seeded};

use super::action::Stamp;
use super::decision::{Decision, decide_write};
use super::operation::{LoneRound, Operation, Results, Verdict};
use super::register::{Refusal, Register};
use super::request::{Action, Condition, ConditionalWrite};
use super::script::Interpreter;
use crate::causality::token_clock::TokenClock;
use crate::{Dot, Hlc, ObjectError, ObjectRef};

/// Bounds the time for which a round occupies its core, and the size of its verdicts. Each
/// operation counts with its own bytes and those of the object that it finds.
pub(super) const MAX_ROUND_BYTES: usize = 512 << 10;
/// So a round has at most 512 operations.
const OPERATION_OVERHEAD_BYTES: usize = 1 << 10;
/// Or 64 scripts.
const SCRIPT_OVERHEAD_BYTES: usize = 8 << 10;
/// An overwrite only copies its bytes, and its verdict has no object. So a round takes 8 MiB of them.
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
}

impl Operation {
    /// `found_bytes`: the size of the object that the operation finds; 0 while that is unknown.
    pub(super) fn weigh(&self, found_bytes: usize) -> usize {
        let bytes = self.estimate_bytes();
        match self.write.as_ref().and_then(|write| ConditionalWrite::decode(&write.body)) {
            Some(ConditionalWrite { action: Action::Script(_), .. }) => {
                bytes + found_bytes + SCRIPT_OVERHEAD_BYTES
            }
            Some(ConditionalWrite {
                condition: Condition::Always | Condition::Present,
                action: Action::Put(_),
                returns_previous: false,
                needs_string: false,
                ..
            }) => bytes.max(found_bytes) / OVERWRITE_DIVISOR + OPERATION_OVERHEAD_BYTES,
            _ => bytes + found_bytes + OPERATION_OVERHEAD_BYTES,
        }
    }

    /// Each value of a record has a dot of its own.
    pub(super) fn count_dots(&self) -> u64 {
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
        interpreter: Option<&dyn Interpreter>,
        register: &mut Register,
    ) -> Result<Decisions, ObjectError> {
        let last_dot = Dot::new(self.actor, self.ballot - 1);
        let runner = interpreter.map(Interpreter::start_round);
        let runner = runner.as_deref();
        let stamp = Stamp { last_dot, clock, stable_point, must_reserve: false, runner };
        let operations = self.operations.iter().map(|operation| (operation, false));
        decide_in_turn(operations, current, stamp, &mut register.refusals)
    }
}

/// The flag of an operation says whether an extension needs a reservation first. `stamp` is that of
/// the first operation; each further one gets the next dot.
pub(super) fn decide_in_turn<'a>(
    operations: impl Iterator<Item = (&'a Operation, bool)>,
    current: Option<&[u8]>,
    mut stamp: Stamp<'_>,
    refusals: &mut Vec<Refusal>,
) -> Result<Decisions, ObjectError> {
    let mut all = Decisions { results: Vec::new(), object: None, is_reservation: false };
    let mut bytes = 0;
    for (operation, must_reserve) in operations {
        let is_first = all.results.is_empty();
        let found = all.object.as_deref().filter(|_| !seeded(Bug::RiderSeesOldObject)).or(current);
        let weight = operation.weigh(found.map_or(0, <[u8]>::len));
        bytes += weight;
        if bytes > MAX_ROUND_BYTES && !is_first {
            break;
        }
        let decision = decide(operation, found, Stamp { must_reserve, ..stamp }, refusals)?;
        if decision.is_reservation && !is_first {
            break;
        }
        if let Ok(Verdict { written, found, .. }) = &decision.result {
            bytes += written.as_ref().map_or(0, |written| written.script_reply.len());
            // An overwrite whose condition fails returns the object, which may have expired values.
            bytes += found.as_ref().map_or(0, |found| found.len().saturating_sub(weight));
        }
        all.results.push(decision.result);
        all.object = decision.object.or(all.object);
        all.is_reservation = decision.is_reservation;
        if all.is_reservation {
            break;
        }
        stamp.last_dot.counter = stamp.last_dot.counter.saturating_add(operation.count_dots());
    }
    Ok(all)
}

fn decide(
    operation: &Operation,
    found: Option<&[u8]>,
    stamp: Stamp<'_>,
    refusals: &mut Vec<Refusal>,
) -> Result<Decision, ObjectError> {
    let Some(write) = &operation.write else {
        let found = found.filter(|_| !operation.is_sweep).map(<[u8]>::to_vec);
        let tested_at = stamp.clock.wall_micros / 1000;
        return Ok(Decision::without_change(Ok(Verdict { written: None, found, tested_at })));
    };
    let found = found.map_or(Ok(ObjectRef::default()), ObjectRef::decode)?;
    Ok(decide_write(write, found, stamp, refusals))
}
