//! The steps of one proposer that await their responses.
//!
//! A round has six or seven RPCs, so they have no entries in the table of all RPCs. Their ids name the request.

use coronet_lsm::env::Nanos;
use coronet_probe::{Bug, seeded};
use coronet_ring::NodeId;
use smallvec::SmallVec;

#[derive(Clone, Copy)]
pub(super) struct SentStep {
    pub node: NodeId,
    pub sent_at: Nanos,
    number: u16,
}

#[derive(Default)]
pub(super) struct SentSteps {
    pending: SmallVec<SentStep, 3>,
    /// No operation has so many steps that a number returns.
    next_number: u16,
}

impl SentSteps {
    /// Returns the number of the step.
    pub(super) fn add(&mut self, node: NodeId, sent_at: Nanos) -> u16 {
        let number = self.next_number;
        self.next_number = number.wrapping_add(1);
        self.pending.push(SentStep { node, sent_at, number });
        number
    }

    /// False if no such step is pending.
    pub(super) fn remove(&mut self, node: NodeId, number: u16) -> bool {
        let is_answered = |it: &SentStep| {
            it.node == node && (it.number == number || seeded(Bug::StepAnswerCountsForNext))
        };
        self.pending.iter().position(is_answered).map(|at| self.pending.remove(at)).is_some()
    }

    pub(super) fn retain(&mut self, mut is_awaited: impl FnMut(NodeId) -> bool) {
        self.pending.retain(|step| is_awaited(step.node));
    }

    pub(super) fn is_awaiting(&self, node: NodeId) -> bool {
        self.pending.iter().any(|step| step.node == node)
    }

    pub(super) fn list(&self) -> &[SentStep] {
        &self.pending
    }
}

#[cfg(test)]
mod tests {
    use coronet_probe::Watch;

    use super::*;

    /// Whether a response to the accept, or one of another node, ends the commit.
    fn is_commit_ended_wrongly() -> bool {
        let (mut steps, node) = (SentSteps::default(), NodeId(1));
        let accept = steps.add(node, Nanos(0));
        steps.retain(|_| false);
        let commit = steps.add(node, Nanos(0));
        steps.remove(node, accept) || steps.remove(NodeId(2), commit) || !steps.remove(node, commit)
    }

    #[test]
    fn only_the_response_to_a_step_ends_it() {
        assert!(!is_commit_ended_wrongly());
        if coronet_probe::AVAILABLE {
            let _watch = Watch::start(Some(Bug::StepAnswerCountsForNext));
            assert!(is_commit_ended_wrongly());
        }
    }
}
