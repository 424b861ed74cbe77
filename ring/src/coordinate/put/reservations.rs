//! A replica has both a [`reservation`] and a write that replaces its value. Its report tells the
//! coordinator of whichever came second: the reservation fails, or the write spreads it to W
//! replicas. A blind write does that in its second step.

use super::PutCoordinator;
use super::rounds::Round;
use super::slots::SlotState;
use crate::ObjectRef;
use crate::causality::reservation;
use crate::coordinate::Effect;
use crate::rpc::{CoordinationError, ReplicaError, WriteResult};

impl PutCoordinator {
    /// For a write that is not blind, and has no reply yet.
    #[cold]
    pub(super) fn compare_reservations(&mut self, report: &[u8], effects: &mut Vec<Effect>) {
        let Some(applied) = &mut self.applied else { return };
        let [Ok(own), Ok(report)] = [&applied.object[..], report].map(ObjectRef::decode) else {
            return;
        };
        let is_replaced = || {
            (own.values().filter(|value| !value.typed))
                .any(|value| report.siblings().all(|sibling| sibling.dot != value.dot))
        };
        match applied.result {
            WriteResult::Reservation { is_in_doubt: false } if is_replaced() => {
                self.fail_request(CoordinationError::Refused(ReplicaError::Changed), effects);
            }
            WriteResult::Reservation { is_in_doubt: true } if is_replaced() => {
                self.fail_request(self.build_in_doubt_error(), effects);
            }
            WriteResult::Reservation { .. } | WriteResult::Number(_) => {}
            WriteResult::Context(_) => {
                let (until, mut object) = (reservation::find_end(&report), Vec::new());
                if until > own.expiry() && reservation::encode(&own, until, &mut object).is_ok() {
                    applied.object = object;
                    self.round = Round::BeforeSpread;
                }
            }
        }
    }

    /// Sends a write that has its acknowledgments again, if it has gained a reservation.
    pub(super) fn spread_reservation(&mut self, effects: &mut Vec<Effect>) -> bool {
        if self.round != Round::BeforeSpread {
            return false;
        }
        self.round = Round::Spread;
        self.slots.reopen();
        for at in 0..self.slots.len() {
            if self.slots[at].state == SlotState::Unsent {
                self.send_merge(at, effects);
            }
        }
        true
    }
}
