//! Finds a replica that responds, before it gets a mutation.
//!
//! No other replica applies a mutation that one may have received. Without a probe, all mutations
//! for a node that has stopped would end in doubt until the failure detector notices it.

use super::PutCoordinator;
use super::rounds::Round;
use super::slots::ReadState;
use crate::Micros;
use crate::coordinate::Effect;
use crate::rpc::Call;

impl PutCoordinator {
    /// A node has refused to apply the write. The caller advances the request.
    pub(super) fn pass_to_next_issuer(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        let is_mutation = self.write.as_ref().is_some_and(|write| write.kind.is_mutation());
        if is_mutation
            && self.round == Round::FirstStep
            && !self.maybe_applied
            && !self.phase.has_replied()
        {
            self.round = Round::Probe;
            if self.slots.find_unsent().is_some_and(|at| !self.slots[at].is_reading()) {
                self.apply_deadline = now;
            }
        } else {
            self.send_apply(now, effects);
        }
    }

    /// Sends the write to the best node if it has responded. Otherwise probes that node, once the
    /// earlier probes have failed or are overdue.
    pub(super) fn advance_probe(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        let is_due = now >= self.apply_deadline || !self.slots.is_reading();
        let Some(at) = self.slots.find_unsent().filter(|_| self.has_enough_nodes()) else { return };
        let slot = &self.slots[at];
        match if slot.is_incomplete { ReadState::Answered } else { slot.read } {
            ReadState::Answered | ReadState::Refused(_) => self.end_probe(at, now, effects),
            ReadState::Unsent if is_due => {
                self.slots[at].read = ReadState::Pending;
                self.apply_deadline = now.saturating_add(self.options.apply_timeout.max(1));
                let request = Call::Read { max_inline_bytes: 0 };
                effects.push(Effect::Send { to: self.slots[at].assigned.node, request });
            }
            ReadState::Pending if is_due => match self.slots.find_last_resort() {
                Some(at) => self.end_probe(at, now, effects),
                None => self.apply_deadline = self.options.deadline,
            },
            ReadState::Unsent | ReadState::Pending => {}
        }
    }

    fn end_probe(&mut self, at: usize, now: Micros, effects: &mut Vec<Effect>) {
        self.round = Round::FirstStep;
        self.send_apply_to(at, now, effects);
    }
}
