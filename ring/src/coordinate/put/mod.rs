//! Coordinates a write.
//!
//! One replica, the issuing replica, applies the client's write first, because the write's dot and
//! the siblings that it supersedes depend on a stored copy. It is the coordinator's own node if
//! that is a replica, otherwise the first reachable one. The resulting object then goes to all
//! other replicas at once; they merge it, so repeated messages do no harm. A coordinator may also
//! start with a write that its own node has applied already ([`PutCoordinator::start_applied`]).
//!
//! After a mutation the replicas get a delta, and the whole object only if they lack its base.
//!
//! A busy replica gets the object again after a backoff while the quorum needs it, otherwise a
//! hint. Likewise, a second step goes to busy replicas again: its write can no longer be refused.
//!
//! While a partition moves it has two sets of replicas. The write goes to all of them and needs W
//! acknowledgments from each set, so that it survives whichever set serves reads next. A sloppy
//! quorum does not await an unreachable new replica, but at least one copy must outlast the move.
//!
//! A lost apply request may have been executed. It is retried on another replica only if the write
//! has a token: then the write may get two dots, but readers see it once.

mod probe;
mod reservations;
mod rounds;
mod slots;
mod start;

pub use start::IssuerResponse;

use crate::rpc::{
    AppliedWrite, Call, ClientWrite, CoordinationError, Preface, PutOptions, ReplicaError, Reply,
};
use coronet_probe::{Bug, Mark, mark, seeded};

use super::outcome::RequestOutcome;
use super::{Effect, LATE_RESPONSE_TIMEOUT, Phase};
use crate::Micros;
use crate::causality::repetition::Repetition;
use crate::causality::update::WriteKind;
use crate::ids::NodeId;
use crate::quorum::{QuorumSize, saturate_to_u8};
use rounds::Round;
use slots::{SlotState, WriteSlots};

/// Initial backoff before a busy replica gets the object again; doubles per attempt, up to 640 ms.
const MIN_BUSY_BACKOFF: Micros = 10_000;
/// Each repetition adds to the load of a busy replica, so an object is resent at no more than 20 MB/s.
const RESENT_BYTES_PER_MICRO: u64 = 20;
/// The issuing replica of a large write gets the time that it takes at 4 MB/s, too. A failover
/// would add to the load that has made it slow.
const TRANSFER_UNIT_BYTES: usize = 64 << 10;
const TRANSFER_UNIT_TIME: Micros = 16_000;

#[derive(Debug, Clone)]
pub struct PutCoordinator {
    options: PutOptions,
    /// `None` if the coordinator started with an applied write.
    write: Option<ClientWrite>,
    preface: Preface,
    /// W as a number.
    required: usize,
    /// W of the second replica set; 0 unless the partition moves.
    required_moving: usize,
    slots: WriteSlots,
    /// Slot of the issuing replica.
    issuer: usize,
    apply_deadline: Micros,
    applied: Option<AppliedWrite>,
    round: Round,
    /// What replicas have read or reported in this round.
    copies: Vec<Vec<u8>>,
    /// For hints, in case that the second step fails.
    first_object: Option<Vec<u8>>,
    /// When busy replicas get the object again.
    busy_retry_at: Micros,
    busy_retries: u32,
    /// A replica refused to apply the write because it was busy.
    was_busy: bool,
    /// A replica refused because its disk is full.
    was_full: bool,
    /// An apply request timed out or its node failed: the write may have been applied there.
    maybe_applied: bool,
    /// The apply requests, except for those that were refused as too old.
    open_applies: usize,
    /// Until then, the reply also waits for the replicas beyond W.
    awaits_all_until: Option<Micros>,
    phase: Phase,
}

impl PutCoordinator {
    /// Holds the client to the pace of the slowest replica, for at most half of the write's time.
    pub fn await_all_replicas(&mut self, now: Micros) {
        let time = LATE_RESPONSE_TIMEOUT.min(self.options.deadline.saturating_sub(now) / 2);
        self.awaits_all_until = Some(now + time);
    }

    pub fn on_response(
        &mut self,
        from: NodeId,
        mut reply: Reply,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) {
        let Some(at) = self.slots.find(from) else {
            return;
        };
        if self.phase.is_done() {
            return;
        }
        if self.collect_copy(at, &mut reply, effects) {
            return self.advance_request(now, effects);
        }
        if !matches!(reply, Reply::Applied { is_stored: false, .. }) {
            self.slots[at].record_last_response();
        }
        if matches!(reply, Reply::Refused(ReplicaError::TooOld))
            && self.slots[at].state.is_pending()
        {
            self.open_applies = self.open_applies.saturating_sub(1);
        }
        match reply {
            Reply::Applied { write, is_stored } if self.round.is_answered_by(&write) => {
                self.on_applied(at, write, is_stored, effects);
            }
            Reply::Stored if self.applied.is_some() => {
                let slot = &self.slots[at];
                let is_early = slot.is_in_doubt()
                    && (slot.successor.is_some() || self.round == Round::Spread || self.is_blind());
                if slot.state != SlotState::Failed && !is_early {
                    self.slots[at].state = SlotState::Stored;
                }
            }
            // Only the slow replica can apply the write, and it may still respond.
            Reply::Refused(ReplicaError::TooOld) if self.is_apply_pending_beside(at) => {
                self.slots[at].state = SlotState::Unsent;
                self.apply_deadline = self.options.deadline;
            }
            Reply::Refused(error) if self.applied.is_none() && error.is_final() => {
                // "In doubt" would ask for another repetition, which ends like this one.
                let is_futile = error == ReplicaError::TooOld
                    && matches!(self.round, Round::SecondStep { is_retry: true, .. });
                let is_refused_by_all = self.open_applies == 0 && self.is_first_plain_attempt();
                let error = match self.maybe_applied && !is_futile && !is_refused_by_all {
                    true => self.build_in_doubt_error(),
                    false => CoordinationError::Refused(error),
                };
                self.fail_request(error, effects);
                return self.finish_request(effects);
            }
            Reply::Refused(ReplicaError::Busy)
                if self.applied.is_some() && !self.phase.has_replied() =>
            {
                self.postpone_request(at, now);
            }
            Reply::Refused(ReplicaError::Busy) if self.can_repeat_second_step(at) => {
                self.postpone_second_step(at, now, effects);
            }
            Reply::Refused(ReplicaError::Busy)
                if self.needs_busy_issuer(at) && !self.can_hide_second_step(at) =>
            {
                self.was_busy = true;
                self.send_apply(now, effects);
                self.slots[at].state = SlotState::Unsent;
            }
            Reply::Refused(ReplicaError::Incomplete) if !self.slots[at].is_incomplete => {
                self.slots[at].is_incomplete = true;
                // An incomplete replica counts toward W once another has applied the write.
                if self.applied.is_none() && self.slots[at].state == SlotState::Pending {
                    self.slots[at].state = SlotState::Unsent;
                    self.pass_to_next_issuer(now, effects);
                }
            }
            // Either may be the late reply to an earlier call.
            Reply::NeedsCopies | Reply::Refused(ReplicaError::MissingBase) => match self.applied {
                _ if self.slots[at].state != SlotState::Pending => {}
                None => self.inform_issuer(at, now, effects),
                Some(_) => self.send_merge(at, effects),
            },
            Reply::Refused(error) => {
                self.was_busy |= error == ReplicaError::Busy;
                self.was_full |= error == ReplicaError::DiskFull;
                self.replace_node(at, self.can_hide_second_step(at), now, effects);
            }
            // Of an earlier round, or no reply to a write.
            _ => {}
        }
        self.advance_request(now, effects);
    }

    fn postpone_request(&mut self, at: usize, now: Micros) {
        if self.slots[at].state == SlotState::Pending {
            self.slots[at].state = SlotState::Busy;
            let bytes = match &self.applied {
                Some(applied) => applied.object.len() as u64,
                None => self.preface.count_copy_bytes() as u64,
            };
            let backoff = MIN_BUSY_BACKOFF << self.busy_retries.min(6);
            self.busy_retry_at = now.saturating_add(backoff.max(bytes / RESENT_BYTES_PER_MICRO));
        }
    }

    /// Handles a node that became unreachable.
    pub fn on_failed(&mut self, node: NodeId, now: Micros, effects: &mut Vec<Effect>) {
        self.slots.record_unreachable(node);
        if let Some(at) = self.slots.find(node)
            && !self.phase.is_done()
        {
            self.replace_node(at, true, now, effects);
            self.advance_request(now, effects);
        }
    }

    /// Retries or times out; due at [`next_tick`](PutCoordinator::next_tick).
    pub fn tick(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        if self.phase.is_done() {
            return;
        }
        if now >= self.options.deadline {
            if !self.phase.has_replied() {
                let error = self.build_in_doubt_error();
                self.fail_request(error, effects);
            }
            for at in 0..self.slots.len() {
                if self.slots[at].state.is_open() {
                    self.slots[at].state = SlotState::Failed;
                    self.send_hint(at, effects);
                }
            }
            return self.finish_request(effects);
        }
        if self.awaits_all_until.take_if(|until| now >= *until).is_some() {
            return self.advance_request(now, effects);
        }
        if self.round == Round::Probe {
            self.advance_probe(now, effects);
        } else if self.can_retry_apply() && now >= self.apply_deadline {
            // The slow replica may still respond: its slot stays pending.
            self.maybe_applied = true;
            mark(Mark::ApplyRetried);
            self.send_apply(now, effects);
        }
        if now >= self.busy_retry_at && self.slots.has_state(SlotState::is_busy) {
            self.busy_retries += 1;
            self.retry_busy_replicas(now, effects);
            self.advance_request(now, effects);
        }
    }

    pub fn next_tick(&self) -> Option<Micros> {
        let mut next = self.options.deadline.min(self.awaits_all_until.unwrap_or(Micros::MAX));
        if self.applied.is_none() && (self.round == Round::Probe || self.can_retry_apply()) {
            next = next.min(self.apply_deadline);
        }
        if self.slots.has_state(SlotState::is_busy) {
            next = next.min(self.busy_retry_at);
        }
        (!self.phase.is_done()).then_some(next)
    }

    fn can_retry_apply(&self) -> bool {
        self.applied.is_none() && self.has_token() && !matches!(self.round, Round::Lookup { .. })
    }

    /// Whether the quorum needs a replica that was too busy to apply the write, and another one can
    /// apply it. Two busy replicas mean overload, and the write is refused.
    fn needs_busy_issuer(&self, at: usize) -> bool {
        let slot = &self.slots[at];
        if self.applied.is_some() || self.was_busy || !slot.state.is_pending() || slot.is_reading()
        {
            return false;
        }
        let mut others = self.slots.clone();
        others.assign_fallback(at);
        let left = others.count_serving(SlotState::is_usable);
        let is_needed = usize::from(left.acknowledgments) < self.required
            || left.racks < self.options.min_racks
            || others.count_moving(SlotState::is_usable) < self.required_moving;
        is_needed && self.is_quorum(SlotState::is_usable) && self.slots.find_unsent().is_some()
    }

    /// Whether a refusal may answer the object of the first step, so that the node can still apply a
    /// second step that nobody would recognize.
    fn can_hide_second_step(&self, at: usize) -> bool {
        matches!(self.round, Round::SecondStep { has_token: false, .. })
            && self.slots[at].is_in_doubt()
    }

    fn is_first_plain_attempt(&self) -> bool {
        self.round == Round::FirstStep
            && self.preface.repetition.is_none()
            && self.write.as_ref().is_some_and(|write| write.kind == WriteKind::Plain)
    }

    fn is_apply_pending_beside(&self, at: usize) -> bool {
        let is_mutation = self.write.as_ref().is_some_and(|write| write.kind.is_mutation());
        self.can_retry_apply()
            && (is_mutation || self.is_first_plain_attempt())
            && (0..self.slots.len())
                .any(|other| other != at && self.slots[other].state.is_pending())
    }

    fn has_token(&self) -> bool {
        match self.round {
            Round::SecondStep { has_token, .. } => has_token,
            _ => self.write.as_ref().is_some_and(|write| write.token.is_some()),
        }
    }

    /// Sends the object or the second step again, or leaves hints once the client has its reply.
    fn retry_busy_replicas(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        for at in 0..self.slots.len() {
            if self.slots[at].state != SlotState::Busy {
                continue;
            }
            if self.phase.has_replied() {
                self.slots[at].state = SlotState::Failed;
                self.send_hint(at, effects);
            } else if self.applied.is_some() {
                self.send_merge(at, effects);
            } else {
                self.slots[at].state = SlotState::Unsent;
            }
        }
        self.resume_second_step(now, effects);
    }

    /// Sends the client's write to the first node that has not received it, replicas before
    /// fallbacks.
    fn send_apply(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        match self.slots.find_unsent() {
            Some(at) => self.send_apply_to(at, now, effects),
            None => self.apply_deadline = self.options.deadline,
        }
    }

    fn send_apply_to(&mut self, at: usize, now: Micros, effects: &mut Vec<Effect>) {
        let Some(mut write) = self.write.clone() else { return };
        if self.maybe_applied && write.kind.is_mutation() {
            write.kind = WriteKind::RetriedMutation;
        }
        let mut preface = self.preface.clone();
        if self.maybe_applied {
            // Another issuing replica may have applied the write.
            // For a second step the flag is always set, because the first one is applied.
            let is_refused =
                matches!(self.round, Round::SecondStep { .. }) && !self.is_apply_pending();
            debug_assert!(
                self.has_token() || is_refused,
                "a write without a token could get two dots"
            );
            preface.repetition.get_or_insert(Repetition::Failover);
        }
        self.issuer = at;
        self.open_applies += 1;
        let bytes = write.value.as_ref().map_or(0, Vec::len)
            + write.context.len()
            + preface.count_copy_bytes();
        let transfer_time = (bytes / TRANSFER_UNIT_BYTES) as u64 * TRANSFER_UNIT_TIME;
        let transfer_time = transfer_time.min(self.options.deadline.saturating_sub(now) / 4);
        let timeout = self.options.apply_timeout.max(1).saturating_add(transfer_time);
        self.apply_deadline = now.saturating_add(timeout);
        let slot = &mut self.slots[at];
        slot.record_request();
        let request = Call::Apply {
            write: ClientWrite { is_last_resort: slot.is_incomplete, ..write },
            preface,
            durability: self.options.durability,
            hint_for: slot.hint_for(),
        };
        effects.push(Effect::Send { to: slot.assigned.node, request });
    }

    fn on_applied(
        &mut self,
        at: usize,
        applied: AppliedWrite,
        stored: bool,
        effects: &mut Vec<Effect>,
    ) {
        if self.applied.is_some() {
            // A duplicate response, or a late one from a replica whose apply request had timed out.
            // The late replica stored the write under another dot and must merge the object that
            // the others have.
            if at != self.issuer && self.slots[at].state == SlotState::Pending {
                mark(Mark::WriteHasTwoDots);
                self.send_merge(at, effects);
            }
            if at == self.issuer && stored && self.round != Round::Spread {
                self.slots[at].state = SlotState::Stored;
            }
            return;
        }
        self.applied = Some(applied);
        self.issuer = at;
        let stored = stored || seeded(Bug::IssuerCountsEarly);
        self.slots[at].state = if stored { SlotState::Stored } else { SlotState::Pending };
        for at in 0..self.slots.len() {
            match self.slots[at].state {
                SlotState::Unsent => self.send_delta(at, effects),
                // This replica's apply request timed out without a response.
                SlotState::Pending if at != self.issuer => self.send_merge(at, effects),
                SlotState::Failed => self.send_hint(at, effects),
                SlotState::Pending | SlotState::Busy | SlotState::Stored => {}
            }
        }
    }

    /// A fallback gets the whole object, because it rarely has the base.
    fn send_delta(&mut self, at: usize, effects: &mut Vec<Effect>) {
        let slot = &mut self.slots[at];
        let delta = self.applied.as_ref().and_then(|applied| applied.delta.clone());
        let Some(delta) = delta.filter(|_| slot.hint_for().is_none()) else {
            return self.send_merge(at, effects);
        };
        slot.record_request();
        let durability = self.options.durability;
        let request = Call::MergeDelta { delta, durability, hint_for: None };
        effects.push(Effect::Send { to: slot.assigned.node, request });
    }

    fn send_merge(&mut self, at: usize, effects: &mut Vec<Effect>) {
        let Some(applied) = &self.applied else { return };
        let slot = &mut self.slots[at];
        slot.record_request();
        let request = Call::Merge {
            object: applied.object.clone(),
            durability: self.options.durability,
            hint_for: slot.successor.or(slot.hint_for()),
        };
        effects.push(Effect::Send { to: slot.assigned.node, request });
    }

    /// A node refused or failed: assigns a fallback to its slot, or leaves a hint.
    /// `is_unsure`: the last request to the node may have been executed.
    fn replace_node(&mut self, at: usize, is_unsure: bool, now: Micros, effects: &mut Vec<Effect>) {
        if matches!(self.slots[at].state, SlotState::Stored | SlotState::Failed) {
            return;
        }
        let had_apply = self.applied.is_none() && self.slots[at].state == SlotState::Pending;
        let was_postponed = self.slots[at].state.is_busy();
        self.maybe_applied |= had_apply && is_unsure;
        self.slots.assign_fallback(at);
        if self.applied.is_some() {
            match self.slots[at].state {
                SlotState::Unsent => self.send_merge(at, effects),
                _ => self.send_hint(at, effects),
            }
        } else if had_apply && (!is_unsure || self.has_token()) {
            // With too few nodes left the write fails; no other node may apply it then.
            if self.is_quorum(SlotState::is_usable) {
                self.pass_to_next_issuer(now, effects);
            }
        } else if had_apply {
            let error = self.build_in_doubt_error();
            self.fail_request(error, effects);
            self.finish_request(effects);
        } else if was_postponed && !self.slots.has_state(SlotState::is_busy) {
            self.resume_second_step(now, effects);
        }
    }

    fn send_hint(&self, at: usize, effects: &mut Vec<Effect>) {
        let applied = self.applied.as_ref().map(|applied| &applied.object);
        if let Some(object) = applied.or(self.first_object.as_ref()) {
            let target = self.slots[at].replica.node;
            effects.push(Effect::Hint { target, object: object.clone() });
        }
    }

    /// Replies once the outcome is known, and finishes once no response is pending.
    fn advance_request(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        if self.phase.is_done() {
            return;
        }
        if !self.phase.has_replied() {
            match self.round {
                Round::Probe => self.advance_probe(now, effects),
                Round::Lookup { missing } => self.advance_lookup(missing, now, effects),
                Round::FirstStep
                | Round::BeforeSpread
                | Round::Spread
                | Round::SecondStep { .. } => {}
            }
            self.ensure_lasting_copy(effects);
            let is_acknowledged = self.is_acknowledged()
                && !self.start_second_step(now, effects)
                && !self.spread_reservation(effects);
            let is_possible = is_acknowledged || self.is_quorum(SlotState::is_usable);
            match &self.applied {
                Some(_) if is_acknowledged && self.awaits_slow_replica() => {}
                Some(applied) if is_acknowledged => {
                    let acks = self.slots.summarize_acks();
                    effects.push(Effect::Reply(RequestOutcome::Written {
                        result: self.round.build_result(applied),
                        hlc: applied.hlc,
                        siblings: applied.siblings,
                        acks,
                    }));
                    self.phase = Phase::Replied;
                }
                None if !is_possible && !self.maybe_applied && !self.is_apply_pending() => {
                    // Every replica that received the write refused it.
                    self.fail_unavailable(effects);
                    return self.finish_request(effects);
                }
                _ if !is_possible => {
                    let error = self.build_in_doubt_error();
                    self.fail_request(error, effects);
                }
                _ => {}
            }
            if self.phase.has_replied() {
                let latest = now.saturating_add(LATE_RESPONSE_TIMEOUT);
                self.options.deadline = self.options.deadline.min(latest);
            }
        }
        if !self.slots.has_state(SlotState::is_open) {
            self.finish_request(effects);
        }
    }

    /// Makes an old replica store a hint before its copy counts. The coordinator's own hint would
    /// not do, because the reply does not wait for it.
    fn ensure_lasting_copy(&mut self, effects: &mut Vec<Effect>) {
        while let Some((at, successor)) = self.slots.find_copy_in_need_of_hint()
            && self.is_acknowledged()
        {
            self.slots[at].successor = Some(successor);
            self.send_merge(at, effects);
        }
    }

    fn awaits_slow_replica(&self) -> bool {
        self.awaits_all_until.is_some() && self.slots.has_state(SlotState::is_pending)
    }

    fn is_acknowledged(&self) -> bool {
        self.is_quorum(SlotState::is_stored)
            && (self.options.quorum != QuorumSize::AVAILABLE || self.slots.has_all_available())
    }

    fn is_quorum(&self, is_counted: impl Fn(SlotState) -> bool) -> bool {
        let required = self.required - usize::from(seeded(Bug::AckOneShort));
        let min_racks = self.options.min_racks;
        self.slots.count_serving_nodes(&is_counted) >= required.max(min_racks.into())
            && (min_racks <= 1 || self.slots.count_serving(&is_counted).racks >= min_racks)
            && self.is_moving_quorum(is_counted)
    }

    fn is_moving_quorum(&self, is_counted: impl Fn(SlotState) -> bool) -> bool {
        self.slots.count_moving(is_counted) >= self.required_moving
            || seeded(Bug::NewReplicasNotAwaited)
    }

    fn is_apply_pending(&self) -> bool {
        self.applied.is_none() && self.slots.has_state(SlotState::is_pending)
    }

    fn fail_unavailable(&mut self, effects: &mut Vec<Effect>) {
        mark(Mark::TooFewReplicas);
        let usable = self.slots.count_serving(SlotState::is_usable);
        let mut alive = usable.acknowledgments;
        let mut required = saturate_to_u8(self.required);
        if alive >= required && !self.is_moving_quorum(SlotState::is_usable) {
            alive = saturate_to_u8(self.slots.count_moving(SlotState::is_usable));
            required = saturate_to_u8(self.required_moving);
        }
        // Clients give up at a full disk, but another coordinator may reach enough other replicas.
        let missing = usize::from(required.saturating_sub(alive));
        let is_cut_off = (1..=self.slots.count_unreachable()).contains(&missing);
        let error = if self.was_busy {
            CoordinationError::Refused(ReplicaError::Busy)
        } else if self.was_full && !is_cut_off {
            CoordinationError::Refused(ReplicaError::DiskFull)
        } else if alive < required {
            CoordinationError::Unavailable { alive, required }
        } else {
            let required = self.options.min_racks;
            CoordinationError::TooFewRacks { racks: usable.racks, required }
        };
        self.fail_request(error, effects);
    }

    fn build_in_doubt_error(&self) -> CoordinationError {
        let acks = self.slots.count_serving(SlotState::is_stored);
        let acknowledgments = acks.acknowledgments;
        let required = saturate_to_u8(self.required);
        if seeded(Bug::DoubtIsRefusal) {
            return CoordinationError::Unavailable { alive: acknowledgments, required };
        }
        mark(Mark::InDoubt);
        CoordinationError::InDoubt { acknowledgments, required }
    }

    fn fail_request(&mut self, error: CoordinationError, effects: &mut Vec<Effect>) {
        if !self.phase.has_replied() {
            debug_assert!(
                !matches!(
                    error,
                    CoordinationError::Unavailable { .. } | CoordinationError::TooFewRacks { .. }
                ) || (self.applied.is_none() && !self.maybe_applied)
                    || seeded(Bug::DoubtIsRefusal),
                "a write that may be applied is reported as not applied"
            );
            effects.push(Effect::Reply(RequestOutcome::Failed(error)));
            self.phase = Phase::Replied;
        }
    }

    fn finish_request(&mut self, effects: &mut Vec<Effect>) {
        debug_assert!(self.phase.has_replied(), "a write ends without a reply");
        if !self.phase.is_done() {
            self.phase = Phase::Done;
            effects.push(Effect::Done);
        }
    }
}
