//! Coordinates a read.
//!
//! The first replica sends its whole copy. The others send theirs only up to 512 bytes, otherwise a
//! digest: a short copy costs no more than the message that carries it, long copies would cost R
//! times the bandwidth and rarely differ. A digest that matches no copy is followed by a request
//! for the whole copy.
//!
//! A slow replica costs a delay, not an error: one hedge goes out early, within a budget, and at
//! `failover_at` the read is sent to all other replicas, whatever the budget.
//!
//! A fallback replica without a copy proves little, because it has only what the replicas missed.
//! Its "no copy" counts toward R only if no replica can still respond, and "no value" needs the word
//! of at least one replica. A fallback is read only in place of a replica that has failed, never as
//! a hedge: serving its copy postpones garbage collection.

mod part;
mod second_set;
mod slots;
mod write_back;

use std::borrow::Cow;

use coronet_probe::{Bug, Mark, mark, seeded};

use super::budget::Budgets;
use super::outcome::RequestOutcome;
use super::{Effect, LATE_RESPONSE_TIMEOUT, Phase};
use crate::Micros;
use crate::causality::object::ObjectRef;
use crate::ids::NodeId;
use crate::quorum::{AckSummary, QuorumMode, QuorumSize, ReplicaSet, saturate_to_u8};
use crate::rpc::{Call, CoordinationError, ReplicaError, Reply};
use part::PartRead;
use second_set::SecondSet;
use slots::{ReadSlots, SlotState, WriteBackState};
use write_back::WriteBack;

/// Copies up to this size are sent whole instead of as a digest.
pub const MAX_INLINE_BYTES: u32 = 512;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetRequest {
    /// Responses required for the reply (R).
    pub quorum: QuorumSize,
    pub mode: QuorumMode,
    /// Before the reply, write the merged object to N + 1 - R replicas, so that every later read
    /// with the same R includes one of them.
    pub monotonic: bool,
    pub deadline: Micros,
    /// If R replicas have not responded by then, one more gets the request, if the budget allows.
    pub hedge_at: Micros,
    /// If R replicas have not responded by then, all others get the request.
    pub failover_at: Micros,
}

#[derive(Debug, Clone)]
pub struct GetCoordinator {
    request: GetRequest,
    /// R as a number.
    required: usize,
    slots: ReadSlots,
    /// A whole copy was requested; other nodes may send a digest.
    full_copy_requested: bool,
    hedged: bool,
    failed_over: bool,
    /// Why a replica refused the read, if a retry will succeed later.
    refusal: Option<ReplicaError>,
    /// Why a replica cannot read its copy.
    damage: Option<ReplicaError>,
    repaired: bool,
    write_back: Option<WriteBack>,
    /// Only for a monotonic read of a partition that moves.
    second_set: Option<Box<SecondSet>>,
    /// Set while an excerpt may answer the read.
    part: Option<Box<PartRead>>,
    phase: Phase,
}

impl GetCoordinator {
    /// Reads what an encoded selection names; all if that is empty. The outcome may be an excerpt.
    pub fn start(
        request: GetRequest,
        replicas: &ReplicaSet,
        selection: &[u8],
        effects: &mut Vec<Effect>,
    ) -> GetCoordinator {
        // A monotonic read writes the whole object back.
        let part = (!selection.is_empty() && !request.monotonic)
            .then(|| Box::new(PartRead { selection: selection.to_vec(), excerpt: None }));
        Self::start_reads(request, replicas, false, part, effects)
    }

    /// Starts with the copy of the first replica, which the caller has read already.
    pub fn start_with_copy(
        request: GetRequest,
        replicas: &ReplicaSet,
        copy: Option<Vec<u8>>,
        now: Micros,
        budgets: &mut Budgets,
        effects: &mut Vec<Effect>,
    ) -> GetCoordinator {
        let mut get = Self::start_reads(request, replicas, true, None, effects);
        if let Some(own) = replicas.replicas.first() {
            get.on_response(own.node, Reply::Copy(copy), now, budgets, effects);
        }
        get
    }

    /// Sends the first reads; with `has_first`, the caller has already read the first replica.
    fn start_reads(
        request: GetRequest,
        replicas: &ReplicaSet,
        has_first: bool,
        part: Option<Box<PartRead>>,
        effects: &mut Vec<Effect>,
    ) -> GetCoordinator {
        let request = match seeded(Bug::StuckReplicaAwaited) {
            true => {
                GetRequest { hedge_at: request.deadline, failover_at: request.deadline, ..request }
            }
            false => request,
        };
        let slots = ReadSlots::new(replicas, request.mode);
        let replica_count = slots.replica_count();
        let alive = slots.count_alive();
        let required = request.quorum.count_awaited(replica_count, alive);
        let mut get = GetCoordinator {
            required: required.unwrap_or(0),
            slots,
            full_copy_requested: false,
            hedged: false,
            failed_over: false,
            refusal: None,
            damage: None,
            repaired: false,
            write_back: None,
            second_set: if request.monotonic { SecondSet::new(replicas) } else { None },
            part,
            phase: Phase::AwaitingQuorum,
            request,
        };
        if required.is_none() {
            get.fail_request(get.request.quorum.to_out_of_range_error(replica_count), effects);
        } else if alive < get.required {
            let alive = saturate_to_u8(alive);
            let required = saturate_to_u8(get.required);
            get.fail_request(CoordinationError::Unavailable { alive, required }, effects);
        } else {
            if has_first && replica_count > 0 {
                get.slots[0].state = SlotState::Pending;
                get.full_copy_requested = true;
            }
            (usize::from(has_first)..get.required).for_each(|_| get.read_next(effects));
            // Also read the fallbacks of unreachable replicas: they may have what the others lack.
            let unreachable = get.slots.count_failed_replicas();
            let already_sent = get.slots.count_pending_fallbacks();
            (already_sent..unreachable).for_each(|_| get.read_next_fallback(effects));
        }
        get
    }

    pub fn on_response(
        &mut self,
        from: NodeId,
        reply: Reply,
        now: Micros,
        budgets: &mut Budgets,
        effects: &mut Vec<Effect>,
    ) {
        if matches!(reply, Reply::Refused(ReplicaError::Busy))
            && self.postpone_write_back(from, now)
        {
            return;
        }
        if let Some(set) = &mut self.second_set
            && matches!(reply, Reply::Stored | Reply::Refused(_))
            && set.finish_write_back(from, reply == Reply::Stored)
        {
            return self.advance_request(now, budgets, effects);
        }
        let Some(at) = self.slots.find(from) else {
            return;
        };
        if self.phase.is_done() {
            return;
        }
        let slot = &mut self.slots[at];
        match reply {
            Reply::Copy(Some(copy)) if ObjectRef::decode(&copy).is_err() => {
                self.fail_slot(at, effects);
            }
            Reply::Copy(copy) if slot.state != SlotState::Failed => {
                slot.record_copy(copy);
            }
            Reply::Digest(digest) if slot.state == SlotState::Pending => {
                slot.state = SlotState::Digest(digest);
            }
            Reply::Excerpt { head, excerpt } if slot.state == SlotState::Pending => {
                slot.state = SlotState::Digest(head);
                if let Some(part) = &mut self.part {
                    part.excerpt.get_or_insert((head, excerpt));
                }
            }
            Reply::Stored if slot.write_back == WriteBackState::Sent => {
                slot.write_back = WriteBackState::Stored;
            }
            Reply::Refused(error) => {
                self.slots.has_incomplete |=
                    error == ReplicaError::Incomplete && !self.slots[at].is_fallback;
                if matches!(
                    error,
                    ReplicaError::Busy | ReplicaError::Incomplete | ReplicaError::Outdated
                ) {
                    self.refusal = Some(error);
                } else if matches!(error, ReplicaError::Corrupt | ReplicaError::Io) {
                    self.damage = Some(error);
                }
                self.fail_slot(at, effects);
            }
            _ => {}
        }
        self.advance_request(now, budgets, effects);
    }

    /// Handles a node that became unreachable.
    pub fn on_failed(
        &mut self,
        node: NodeId,
        now: Micros,
        budgets: &mut Budgets,
        effects: &mut Vec<Effect>,
    ) {
        if self.second_set.as_mut().is_some_and(|set| set.finish_write_back(node, false)) {
            self.advance_request(now, budgets, effects);
        }
        if let Some(at) = self.slots.find(node)
            && !self.phase.is_done()
        {
            self.fail_slot(at, effects);
            self.advance_request(now, budgets, effects);
        }
    }

    /// Hedges, fails over or times out; due at [`next_tick`](GetCoordinator::next_tick).
    pub fn tick(&mut self, now: Micros, budgets: &mut Budgets, effects: &mut Vec<Effect>) {
        if self.phase.is_done() {
            return;
        }
        if now >= self.request.deadline {
            if !self.phase.has_replied() {
                let responses = self.count_acks().acknowledgments;
                let required = saturate_to_u8(self.required);
                let late = CoordinationError::TooFewResponses { responses, required };
                return self
                    .fail_request(self.refusal.map_or(late, CoordinationError::Refused), effects);
            }
            return self.finish_request(now, budgets, effects);
        }
        if self.phase.has_replied() {
            return;
        }
        if let Some(write_back) = &mut self.write_back {
            write_back.retry_busy_replicas(now, effects);
        }
        if now >= self.request.hedge_at && !self.hedged {
            let has_unsent = self.slots.has_unsent_replica();
            // At most one hedge per read, so that hedges do not load a cluster that is slow as a
            // whole.
            self.hedged = has_unsent && budgets.hedge.try_withdraw(now);
            self.request.hedge_at = self.request.deadline;
            if self.hedged {
                mark(Mark::Hedge);
                // The slow node may be the one that was to send the whole copy.
                self.full_copy_requested = self.slots.has_long_copy();
                self.read_next(effects);
            }
        }
        if now >= self.request.failover_at && !self.failed_over {
            self.failed_over = true;
            self.fail_over(effects);
        }
    }

    pub fn next_tick(&self) -> Option<Micros> {
        let mut next = self.request.deadline;
        if !self.phase.has_replied() {
            next = next.min(self.request.hedge_at);
            next =
                next.min(self.write_back.as_ref().and_then(WriteBack::next_retry).unwrap_or(next));
            if !self.failed_over {
                next = next.min(self.request.failover_at);
            }
        }
        (!self.phase.is_done()).then_some(next)
    }

    /// Reads all replicas that have not received the read: each of the pending ones may be stuck.
    fn fail_over(&mut self, effects: &mut Vec<Effect>) {
        for at in 0..self.slots.replica_count() {
            if self.slots[at].state == SlotState::Unsent {
                self.hedged = true;
                self.full_copy_requested = self.slots.has_long_copy();
                self.send_read(at, effects);
            }
        }
    }

    fn read_next(&mut self, effects: &mut Vec<Effect>) {
        if let Some(at) = self.slots.find_unsent() {
            self.send_read(at, effects);
        }
    }

    fn read_next_fallback(&mut self, effects: &mut Vec<Effect>) {
        if let Some(at) = self.slots.find_unsent_fallback() {
            mark(Mark::FallbackReads);
            self.send_read(at, effects);
        }
    }

    fn send_read(&mut self, at: usize, effects: &mut Vec<Effect>) {
        let is_whole = !std::mem::replace(&mut self.full_copy_requested, true);
        self.slots[at].state = SlotState::Pending;
        effects.push(Effect::Send {
            to: self.slots[at].peer.node,
            request: self.build_read(is_whole),
        });
    }

    fn build_read(&self, is_whole: bool) -> Call {
        let max_inline_bytes = if is_whole { u32::MAX } else { MAX_INLINE_BYTES };
        match &self.part {
            Some(part) if is_whole => Call::ReadPart { selection: part.selection.clone() },
            Some(_) => Call::ReadPart { selection: Vec::new() },
            None if self.request.monotonic => Call::MonotonicRead { is_whole },
            None => Call::Read { max_inline_bytes },
        }
    }

    fn fail_slot(&mut self, at: usize, effects: &mut Vec<Effect>) {
        let slot = &mut self.slots[at];
        slot.write_back = WriteBackState::Unsent;
        if matches!(slot.state, SlotState::Copy(_)) {
            return;
        }
        let was_awaited = matches!(slot.state, SlotState::Pending | SlotState::Digest(_));
        slot.state = SlotState::Failed;
        if was_awaited && !self.phase.has_replied() {
            self.full_copy_requested = self.slots.has_pending();
            self.read_next(effects);
        }
    }

    fn count_acks(&self) -> AckSummary {
        let counted = self.slots.list_counted();
        let acks = AckSummary::count(counted.map(|slot| (slot.peer, slot.is_fallback)));
        AckSummary { hedged: self.hedged, repaired: self.repaired, ..acks }
    }

    /// Takes the next steps after a response or a failure.
    fn advance_request(&mut self, now: Micros, budgets: &mut Budgets, effects: &mut Vec<Effect>) {
        if self.phase.is_done() {
            return;
        }
        let was_replied = self.phase.has_replied();
        self.advance_part(effects);
        if self.part.is_none() {
            self.fetch_differing_copies(effects);
        }
        let was_pending = self.slots.has_pending();
        if !self.phase.has_replied() && self.write_back.is_none() {
            let responses = usize::from(self.count_acks().acknowledgments);
            // A replica that is busy can be reached, so the client should repeat the read.
            let is_available = self.request.quorum == QuorumSize::AVAILABLE
                && self.refusal != Some(ReplicaError::Busy);
            if is_available && !was_pending && self.slots.find_unsent().is_none() {
                self.required = responses.clamp(1, self.required);
            }
            let is_quorum = responses >= self.required && self.slots.has_evidence();
            if is_quorum && self.request.monotonic && !seeded(Bug::WriteBackSkipped) {
                self.start_write_back(effects);
            } else if is_quorum {
                match self.slots.merge_copies() {
                    Ok(object) => self.send_reply(object.map(Cow::into_owned), effects),
                    Err(error) => self.fail_request(CoordinationError::Unmergeable(error), effects),
                }
            } else if !was_pending {
                match self.slots.find_unsent().is_some() {
                    true => self.read_next(effects),
                    false if responses >= self.required => self.end_without_evidence(effects),
                    false => self.fail_without_replicas(responses, self.required, effects),
                }
            }
        }
        self.check_write_back(effects);
        if self.phase.has_replied() && !was_replied {
            let latest = now.saturating_add(LATE_RESPONSE_TIMEOUT);
            self.request.deadline = self.request.deadline.min(latest);
        }
        if self.phase.has_replied() && !self.phase.is_done() && !self.slots.has_pending() {
            self.finish_request(now, budgets, effects);
        }
    }

    /// No replica has responded, and no fallback has a copy.
    fn end_without_evidence(&mut self, effects: &mut Vec<Effect>) {
        if let Some(error) = self.refusal {
            self.fail_request(CoordinationError::Refused(error), effects);
        } else if self.request.quorum == QuorumSize::AVAILABLE && !self.request.monotonic {
            let acks = AckSummary { sloppy: true, ..AckSummary::default() };
            effects.push(Effect::Reply(RequestOutcome::Read { object: None, acks }));
            self.phase = Phase::Replied;
        } else {
            self.fail_request(CoordinationError::Unavailable { alive: 0, required: 1 }, effects);
        }
    }

    /// Requests the whole copy of each node whose digest matches no copy. Waits until a copy has
    /// arrived, unless none is pending.
    fn fetch_differing_copies(&mut self, effects: &mut Vec<Effect>) {
        let is_copy_awaited = !self.slots.has_copy() && self.slots.has_pending();
        for at in 0..self.slots.len() {
            let SlotState::Digest(digest) = self.slots[at].state else { continue };
            let differs = !is_copy_awaited && !self.slots.has_copy_with(digest);
            if differs && !seeded(Bug::DigestAlwaysMatches) {
                mark(Mark::DigestDiffers);
                self.slots[at].state = SlotState::Pending;
                effects.push(Effect::Send {
                    to: self.slots[at].peer.node,
                    request: self.build_read(true),
                });
            }
        }
    }

    fn send_reply(&mut self, object: Option<Vec<u8>>, effects: &mut Vec<Effect>) {
        let mut acks = match &self.write_back {
            Some(write_back) => AckSummary { hedged: self.hedged, ..write_back.acks },
            None => self.count_acks(),
        };
        let has_stale_replica = object.as_deref().is_some_and(|merged| {
            let mut counted = self.slots.list_counted();
            counted.any(|slot| !slot.is_fallback && !self.slots.has_object(slot, merged))
        });
        self.repaired |= has_stale_replica;
        acks.repaired = self.repaired;
        effects.push(Effect::Reply(RequestOutcome::Read { object, acks }));
        self.phase = Phase::Replied;
    }

    /// Repairs the replicas that returned a stale copy, within the budget.
    fn finish_request(&mut self, now: Micros, budgets: &mut Budgets, effects: &mut Vec<Effect>) {
        if let Ok(Some(merged)) = self.slots.merge_copies() {
            for slot in self.slots.replicas() {
                let has_responded = matches!(slot.state, SlotState::Copy(_) | SlotState::Digest(_));
                let is_stale = has_responded
                    && !self.slots.has_object(slot, &merged)
                    && slot.write_back == WriteBackState::Unsent;
                if is_stale
                    && !seeded(Bug::RepairSkipped)
                    && budgets.repair.try_withdraw_for(merged.len(), now)
                {
                    mark(Mark::ReadRepair);
                    effects.push(Effect::Repair { to: slot.peer.node, object: merged.to_vec() });
                }
            }
        }
        self.phase = Phase::Done;
        effects.push(Effect::Done);
    }

    /// No replica is left to ask, so a longer timeout would not help.
    fn fail_without_replicas(&mut self, alive: usize, required: usize, effects: &mut Vec<Effect>) {
        let (alive, required) = (saturate_to_u8(alive), saturate_to_u8(required));
        let too_few = CoordinationError::Unavailable { alive, required };
        let refusal = self.refusal.or(self.damage);
        self.fail_request(refusal.map_or(too_few, CoordinationError::Refused), effects);
    }

    fn fail_request(&mut self, error: CoordinationError, effects: &mut Vec<Effect>) {
        if !self.phase.has_replied() {
            effects.push(Effect::Reply(RequestOutcome::Failed(error)));
        }
        self.phase = Phase::Done;
        effects.push(Effect::Done);
    }
}
