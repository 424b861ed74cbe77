//! The rounds that a healthy write does without: the lookup before a write for which its issuing
//! replica may know too little, and the second step of a blind one.

use coronet_probe::{Bug, seeded};

use super::PutCoordinator;
use super::slots::{ReadState, Refusal, SlotState};
use crate::Micros;
use crate::causality::merge::merge_all;
use crate::causality::second_step::FirstStep;
use crate::coordinate::Effect;
use crate::ids::NodeId;
use crate::rpc::{
    AppliedWrite, Call, ClientWrite, OwnedNote, Preface, ReplicaError, Reply, WriteResult,
};

/// The objects of a second step must fit into one message between nodes.
const MAX_STEP_BYTES: usize = 256 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Round {
    /// Waits for a response of the node that is to apply a mutation.
    Probe,
    /// Reads W replicas, one of which knows any acknowledged attempt or extension.
    Lookup {
        missing: usize,
    },
    FirstStep,
    /// The first step has met a [reservation](super::reservations).
    BeforeSpread,
    Spread,
    /// `removed`: the result of the first step of a removal.
    SecondStep {
        has_token: bool,
        /// The first step has only recognized an earlier attempt of the client.
        is_retry: bool,
        removed: Option<i64>,
    },
}

impl Round {
    /// Whether a response belongs to this round, not to an apply request that had timed out.
    pub(super) fn is_answered_by(self, applied: &AppliedWrite) -> bool {
        !matches!(self, Round::SecondStep { .. })
            || applied.note.as_ref().is_some_and(OwnedNote::is_second_step)
    }

    /// The client's next context, or the result of its mutation.
    pub(super) fn build_result(self, applied: &AppliedWrite) -> WriteResult {
        match (self, &applied.result) {
            // Both steps may have removed the same member.
            (Round::SecondStep { removed: Some(first), .. }, &WriteResult::Number(second)) => {
                WriteResult::Number(first.max(second))
            }
            (_, result) => result.clone(),
        }
    }
}

impl PutCoordinator {
    /// There is no room for the copy of a replica: a write that needs it ends in doubt.
    pub fn abandon_write(&mut self, effects: &mut Vec<Effect>) {
        if self.is_blind() || matches!(self.round, Round::Lookup { .. }) {
            self.fail_request(self.build_in_doubt_error(), effects);
        }
    }

    pub(super) fn start_first_round(
        &mut self,
        is_responsive: impl Fn(NodeId) -> bool,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) {
        match self.preface.repetition {
            Some(_) => self.start_lookup(now, effects),
            None if self.write.as_ref().is_some_and(|write| write.kind.is_mutation())
                && self
                    .slots
                    .find_unsent()
                    .is_some_and(|at| !is_responsive(self.slots[at].assigned.node)) =>
            {
                self.round = Round::Probe;
                self.advance_probe(now, effects);
            }
            None => self.send_apply(now, effects),
        }
    }

    /// The node in slot `at` applies the write only after a lookup.
    pub(super) fn inform_issuer(&mut self, at: usize, now: Micros, effects: &mut Vec<Effect>) {
        self.slots[at].state = SlotState::Unsent;
        match self.round {
            Round::FirstStep if !self.preface.is_informed => self.start_lookup(now, effects),
            Round::FirstStep if !self.is_apply_pending() => self.send_apply(now, effects),
            _ => {}
        }
    }

    fn start_lookup(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        let usable = self.slots.count_serving(SlotState::is_usable).acknowledgments.into();
        let missing = self.options.quorum.count_awaited(self.slots.count_replicas(), usable);
        if missing <= Some(1) {
            return self.finish_lookup(now, effects);
        }
        self.round = Round::Lookup { missing: missing.unwrap_or(0) };
        for at in 0..self.slots.len() {
            if self.slots[at].start_lookup() {
                let request = Call::Read { max_inline_bytes: u32::MAX };
                effects.push(Effect::Send { to: self.slots[at].assigned.node, request });
            }
        }
    }

    /// Sends the write with the copies once W replicas have responded, or all that can.
    pub(super) fn advance_lookup(
        &mut self,
        missing: usize,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) {
        // A slow replica may have applied the write meanwhile.
        if self.applied.is_some() {
            self.round = Round::FirstStep;
            self.copies.clear();
        } else if missing == 0 || !self.slots.is_reading() {
            if missing > 0 && !self.slots.has_read_all_complete() {
                self.exclude_unread_nodes();
            }
            self.finish_lookup(now, effects);
        }
    }

    /// Counting a node that has refused the lookup would claim an overlap that the write lacks.
    fn exclude_unread_nodes(&mut self) {
        for at in 0..self.slots.len() {
            if let ReadState::Refused(refusal) = self.slots[at].read
                // At the level `available`, the last node takes the write.
                && self.slots.count_serving_nodes(SlotState::is_usable) > 1
            {
                self.was_busy |= refusal == Refusal::Busy;
                self.slots.assign_fallback(at);
            }
        }
    }

    fn finish_lookup(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        self.round = Round::FirstStep;
        let copies = std::mem::take(&mut self.copies);
        let merged = merge_all(copies.iter().map(Vec::as_slice)).ok().flatten();
        self.preface.copies = merged.into_iter().collect();
        self.preface.is_informed = true;
        if self.is_quorum(SlotState::is_usable) {
            self.send_apply(now, effects);
        }
    }

    /// Whether the write is blind. Only the response to a replica's last request then counts: an
    /// earlier one may lack the report, or belong to the first step.
    pub(super) fn is_blind(&self) -> bool {
        self.applied.as_ref().is_some_and(|applied| applied.note.is_some())
    }

    /// Takes reports and the responses to reads; false for any other response.
    #[inline]
    pub(super) fn collect_copy(
        &mut self,
        at: usize,
        reply: &mut Reply,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let has_one_attempt = self.applied.is_none() && !self.has_token();
        let slot = &mut self.slots[at];
        match reply {
            Reply::Copy(_) | Reply::Digest(_) | Reply::Refused(_)
                if let Some(held) = slot.held_refusal =>
            {
                // The node has answered both, and applied nothing.
                (slot.read, slot.held_refusal) = (ReadState::Answered, None);
                if !matches!(reply, Reply::Refused(_)) {
                    *reply = Reply::Refused(held);
                }
                return false;
            }
            // Without a token, no other node may get a write that this one may still apply.
            Reply::Refused(error)
                if has_one_attempt
                    && slot.is_reading()
                    && slot.state.is_pending()
                    && !error.is_final()
                    && *error != ReplicaError::MissingBase =>
            {
                slot.held_refusal = Some(*error);
            }
            Reply::Report(object) => {
                let is_needed = matches!(self.round, Round::FirstStep | Round::BeforeSpread)
                    && !self.phase.has_replied();
                if is_needed && !self.is_blind() {
                    self.compare_reservations(object, effects);
                } else if is_needed && !self.copies.contains(object) {
                    self.copies.push(std::mem::take(object));
                }
            }
            // The late response to a probe lacks the copy.
            Reply::Digest(_) if matches!(self.round, Round::Lookup { .. }) => {
                slot.read = ReadState::Refused(Refusal::Other);
            }
            Reply::Digest(_) => slot.read = ReadState::Answered,
            Reply::Copy(copy) if slot.is_reading() => {
                slot.read = ReadState::Answered;
                if let Round::Lookup { missing } = &mut self.round {
                    *missing = missing.saturating_sub(1);
                    self.copies.extend(copy.take());
                }
            }
            Reply::Copy(_) => {}
            Reply::Refused(_) | Reply::NeedsCopies
                if slot.is_reading() && slot.state.is_pending() =>
            {
                // The node may have refused the read, and apply the write.
                self.maybe_applied = true;
                return false;
            }
            Reply::Refused(error) if slot.is_reading() => {
                slot.read = ReadState::Refused(Refusal::classify(error));
            }
            Reply::NeedsCopies if slot.is_reading() => {
                slot.read = ReadState::Refused(Refusal::Other);
            }
            _ => return false,
        }
        true
    }

    /// Whether a node that has answered "busy" may get the second step later. If it owes a further
    /// response, it may still be executing that step.
    pub(super) fn can_repeat_second_step(&self, at: usize) -> bool {
        matches!(self.round, Round::SecondStep { .. })
            && !self.phase.has_replied()
            && !self.slots[at].is_in_doubt()
    }

    /// Tries the next node, unless that owes a response: it may hang.
    pub(super) fn postpone_second_step(
        &mut self,
        at: usize,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) {
        // Otherwise the node has refused the object of the first step.
        if self.slots[at].state.is_pending() {
            self.postpone_request(at, now);
            if self.slots.find_unsent().is_none_or(|next| !self.slots[next].is_in_doubt()) {
                self.send_apply(now, effects);
            }
        }
    }

    /// Sends a postponed second step again, unless a node may still be about to apply it.
    pub(super) fn resume_second_step(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        if self.applied.is_some() || self.phase.has_replied() {
            return;
        }
        // No failover is planned after one that has found all other nodes busy.
        let is_overdue = self.can_retry_apply() && self.apply_deadline >= self.options.deadline;
        if is_overdue || !self.is_apply_pending() {
            self.send_apply(now, effects);
        }
    }

    /// Starts the second step of a write that has its acknowledgments, if it needs one.
    pub(super) fn start_second_step(&mut self, now: Micros, effects: &mut Vec<Effect>) -> bool {
        let Some(applied) = &self.applied else { return false };
        let Some(note) = &applied.note else { return false };
        let is_unfinished = note.first_step().can_be_unfinished(&applied.object);
        let is_needed = !note.is_second_step() && (is_unfinished || !self.copies.is_empty());
        if !is_needed || seeded(Bug::SecondStepSkipped) {
            return false;
        }
        let reports = std::mem::take(&mut self.copies);
        if reports.iter().map(Vec::len).sum::<usize>() + applied.object.len() > MAX_STEP_BYTES {
            self.abandon_write(effects);
            return true;
        }
        let copies = [applied.object.clone()].into_iter().chain(reports).collect();
        self.preface = Preface { note: Some(Box::new(note.clone())), copies, ..Preface::default() };
        let has_sent_write = self.write.replace(ClientWrite::default()).is_some();
        let removed = match applied.result {
            WriteResult::Number(removed) => Some(removed),
            WriteResult::Context(_) | WriteResult::Reservation { .. } => None,
        };
        let FirstStep { has_token, is_retry, .. } = note.first_step();
        let has_failed_over = self.maybe_applied && has_sent_write;
        let is_retry = is_retry && !has_failed_over;
        self.round = Round::SecondStep { has_token, is_retry, removed };
        self.first_object = self.applied.take().map(|applied| applied.object);
        self.slots.reopen();
        // The first request of this step is no failover.
        self.maybe_applied = false;
        self.send_apply(now, effects);
        self.maybe_applied = true;
        true
    }
}
