//! Leaves a mutation to a replica, the *delegate*, which coordinates it together with others.
//!
//! The request takes the place of the first apply request, so a lost one fails over as that does.

use crate::rpc::{Call, Coordinated, CoordinationError, Preface, PutRequest, ReplicaError, Reply};
use coronet_probe::{Bug, seeded};

use super::PutCoordinator;
use super::rounds::Round;
use super::slots::SlotState;
use crate::Micros;
use crate::coordinate::Effect;
use crate::coordinate::outcome::RequestOutcome;

impl PutCoordinator {
    /// Call with the effects of the start, for the first attempt of a mutation that
    /// [can share a step](crate::data_types::can_apply_together).
    pub fn delegate(&mut self, now: Micros, effects: &mut [Effect]) {
        self.awaits_delegate = self.round == Round::Probe;
        let [.., Effect::Send { request, .. }] = effects else { return };
        let Call::Apply { write, preface, hint_for: None, .. } = request else { return };
        // The refusal of a probe would pass for that of the delegate.
        if self.slots[self.issuer].is_reading() || *preface != Preface::default() {
            return;
        }
        let put = PutRequest {
            write: std::mem::take(write),
            repetition: None,
            options: self.options.clone(),
        };
        *request = Call::Delegate(Box::new(put));
        self.is_delegated = true;
        // The delegate replies only with its quorum, after the mutations that wait before this one.
        self.apply_deadline = now.midpoint(self.options.deadline);
    }

    /// False for any other reply than that of a delegate.
    pub(super) fn take_delegate_reply(
        &mut self,
        at: usize,
        reply: &Reply,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let is_open =
            self.applied.is_none() && self.round == Round::FirstStep && !self.phase.has_replied();
        let is_delegate = self.is_delegated && at == self.issuer;
        let is_declined = matches!(reply, Reply::Refused(_))
            || (matches!(reply, Reply::Coordinated(None)) && seeded(Bug::DelegateDoubtIgnored));
        match *reply {
            Reply::Refused(busy @ ReplicaError::Busy) if is_delegate => {
                self.fail_request(CoordinationError::Refused(busy), effects);
            }
            // The usual way finds the error, or another replica.
            _ if is_declined && is_delegate => {
                self.slots[at].state = SlotState::Unsent;
                self.send_apply(now, effects);
                return true;
            }
            Reply::Coordinated(Some(Coordinated { hlc, result, acks })) if is_open => {
                let context = result.to_le_bytes().to_vec();
                let outcome = RequestOutcome::Written { context, hlc, siblings: 1, acks };
                effects.push(Effect::Reply(outcome));
            }
            Reply::Coordinated(None) if is_open => {
                self.fail_request(self.build_in_doubt_error(), effects);
            }
            _ => return false,
        }
        self.finish_request(effects);
        true
    }
}
