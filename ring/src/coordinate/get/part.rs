//! Reads of a part: one replica sends the excerpt, and the others the hash of their head.
//!
//! Excerpts can neither be merged nor repair a replica. So at the first difference, the read goes on
//! with whole copies.

use coronet_probe::{Bug, seeded};

use super::GetCoordinator;
use super::slots::{ReadSlot, SlotState};
use crate::coordinate::outcome::RequestOutcome;
use crate::coordinate::{Effect, Phase};
use crate::quorum::AckSummary;

#[derive(Debug, Clone)]
pub(super) struct PartRead {
    pub selection: Vec<u8>,
    /// With the hash of its copy's head.
    pub excerpt: Option<(u64, Vec<u8>)>,
}

impl GetCoordinator {
    /// Replies once R nodes have the copy of the excerpt. Ends the read of the part if they cannot.
    pub(super) fn advance_part(&mut self, effects: &mut Vec<Effect>) {
        let Some(part) = &mut self.part else { return };
        let find_head = |slot: &ReadSlot| match slot.state {
            SlotState::Digest(head) => Some(head),
            _ => None,
        };
        let head = part.excerpt.as_ref().map(|(head, _)| *head);
        let head = head.or_else(|| self.slots.iter().find_map(find_head));
        let agrees = |slot: &ReadSlot| match slot.state {
            SlotState::Digest(other) => Some(other) == head || seeded(Bug::ExcerptIgnoresHead),
            SlotState::Copy(ref copy) => copy.is_none() && slot.is_fallback,
            SlotState::Unsent | SlotState::Pending | SlotState::Failed => true,
        };
        if !self.slots.iter().all(agrees) {
            return self.part = None;
        }
        let holders = self.slots.iter().filter(|slot| find_head(slot).is_some());
        let acks = AckSummary::count(holders.map(|slot| (slot.peer, slot.is_fallback)));
        let is_due =
            usize::from(acks.acknowledgments) >= self.required && !self.phase.has_replied();
        if let Some((_, excerpt)) = part.excerpt.as_mut().filter(|_| is_due) {
            let acks = AckSummary { hedged: self.hedged, ..acks };
            let excerpt = std::mem::take(excerpt);
            effects.push(Effect::Reply(RequestOutcome::Excerpt { excerpt, acks }));
            self.phase = Phase::Replied;
        } else if !self.phase.has_replied() && !self.slots.has_pending() {
            self.part = None;
        }
    }
}
