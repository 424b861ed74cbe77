//! Finds a replica that responds, before it gets a mutation.
//!
//! No other replica applies a mutation that one may have received. Without a probe, all mutations
//! for a node that has stopped would end in doubt until the failure detector notices it.

use super::PutCoordinator;
use super::rounds::Round;
use super::slots::ReadState;
use crate::coordinate::message::ReplicaRequest;
use crate::coordinate::{Effect, Micros};

impl PutCoordinator {
    /// Sends the write to the best node if it has responded. Otherwise probes that node, once the
    /// earlier probes have failed or are overdue.
    pub(super) fn advance_probe(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        let is_due = now >= self.apply_deadline || !self.slots.is_reading();
        let Some(at) = self.slots.find_unsent().filter(|_| self.has_enough_nodes()) else { return };
        match self.slots[at].read {
            ReadState::Answered | ReadState::Refused(_) => {
                self.round = Round::FirstStep;
                self.send_apply(now, effects);
            }
            ReadState::Unsent if is_due => {
                self.slots[at].read = ReadState::Pending;
                self.apply_deadline = now.saturating_add(self.options.apply_timeout.max(1));
                let request = ReplicaRequest::Read { max_inline_bytes: 0 };
                effects.push(Effect::Send { to: self.slots[at].assigned.node, request });
            }
            ReadState::Pending if is_due => self.apply_deadline = self.options.deadline,
            ReadState::Unsent | ReadState::Pending => {}
        }
    }
}
