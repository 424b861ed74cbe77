//! Runs the direct rounds that the data cores have decided: carries out the moves of each [`Relay`].

use std::rc::Rc;
use std::sync::Arc;

use coronet_lsm::env::Nanos;
use coronet_peer::record::{Record, RecordAction};
use coronet_ring::consensus::{ABSENT_HEAD, Move, Relay};
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::quorum::ReplicaSet;
use coronet_ring::rpc::step::{ShortStep, StoreRole, write_commit};
use coronet_ring::rpc::{ReplicaError, Reply};
use coronet_ring::{Micros, NodeId, PartitionMap, Replication};

use super::fast::Slab;
use super::latency::Latencies;
use super::requests::Coordinators;
use super::rpc::{OutgoingRequest, build_merge_request};
use super::turns::Turns;
use crate::node::cluster::peers::{Lanes, compute_timeout_micros};
use crate::node::message::fast_id::FastId;
use crate::node::message::outbox::Outbox;
use crate::node::message::{
    ControlBatch, DataBatch, DirectStep, InboundRecord, MAX_RECORD_BYTES, RoundNews, Ticket,
};
use crate::node::replica_sets::ReplicaSets;
use crate::node::{ControlId, NodeEnv, to_micros, to_nanos};

/// Beyond it the oldest rounds end early: with hints, or at a proposer.
const MAX_SLAB_BYTES: usize = 64 << 20;

struct RoundSlot {
    ticket: Ticket,
    /// This node is the first.
    replicas: Rc<ReplicaSet>,
    relay: Relay,
    started_at: Nanos,
}

#[derive(Clone, Copy)]
enum Sent {
    FirstStep,
    /// Short if the proposal is.
    Commit(StoreRole),
    /// For a replica that could not expand the short one.
    WholeCommit(StoreRole),
}

pub(super) struct DirectRounds {
    control: ControlId,
    slab: Slab<RoundSlot>,
    /// Lower bound of the times at which rounds are due.
    next_due: Micros,
    /// Reused for the commit that is being sent.
    commit: Vec<u8>,
}

impl DirectRounds {
    pub(super) fn new(control: ControlId) -> Self {
        DirectRounds { control, slab: Slab::new(), next_due: Micros::MAX, commit: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.slab.iter().count()
    }

    pub(super) fn next_tick(&self) -> Option<Micros> {
        Some(self.next_due).filter(|due| *due < Micros::MAX)
    }

    pub(super) fn is_awaiting(&self, node: NodeId) -> bool {
        self.slab.iter().any(|(_, slot)| {
            slot.relay.list_pending().any(|at| slot.replicas.replicas[at].node == node)
        })
    }

    fn list(&self, matches: impl Fn(&RoundSlot) -> bool) -> Vec<u64> {
        self.slab.iter().filter(|(_, slot)| matches(slot)).map(|(sequence, _)| sequence).collect()
    }
}

/// What a round leaves to the owner of the coordinators.
pub(super) enum Errand {
    /// For the forwarder of the request with this id.
    Reply(u64, RequestOutcome),
    /// A replica lacks the object.
    Hint(NodeId, Box<OutgoingRequest>),
}

/// The rounds of a core, with the parts of its coordination that they use.
pub(super) struct RoundRunner<'a, E> {
    pub direct: &'a mut DirectRounds,
    pub env: &'a E,
    pub me: NodeId,
    pub partition_map: PartitionMap,
    pub replica_sets: &'a ReplicaSets,
    pub lanes: &'a mut Lanes,
    pub outbox: &'a mut Outbox<ControlBatch>,
    pub requests: &'a mut Coordinators,
    pub turns: &'a mut Turns,
    pub latencies: &'a mut Latencies,
    pub errands: Vec<Errand>,
}

impl<E: NodeEnv> RoundRunner<'_, E> {
    pub(super) fn start_rounds(&mut self, batch: &Arc<DataBatch>) {
        let now = self.env.now();
        self.requests.counters_mut().fast_requests += batch.rounds.len() as u64;
        for (index, round) in batch.rounds.iter().enumerate() {
            let request = &round.request;
            self.turns.ballots(self.env).observe(round.ballot);
            let replicas = self
                .replica_sets
                .get(request.leaf, Replication::new(request.keyspace, request.operation.n));
            let is_read = matches!(round.step, DirectStep::Confirm { .. });
            let mut relay = Relay::new(&replicas, is_read, to_micros(now), request.deadline);
            let is_current = round.topology == self.replica_sets.version()
                && request.operation.can_be_direct(&replicas)
                && replicas
                    .replicas
                    .first()
                    .is_some_and(|first| first.node == self.me && first.alive);
            if !is_current {
                relay.end();
            }
            // Any of its rounds holds the whole batch.
            let bytes = request.operation.estimate_bytes()
                + round.whole.as_ref().map_or(0, Vec::len)
                + if index + 1 == batch.rounds.len() { batch.arena.0.capacity() } else { 0 };
            let ticket = Ticket { batch: Arc::clone(batch), index };
            let sequence = self
                .direct
                .slab
                .push(RoundSlot { ticket, replicas, relay, started_at: now }, bytes);
            self.advance_round(sequence, now);
        }
        while let Some(oldest) = self.direct.slab.find_excess(MAX_SLAB_BYTES) {
            self.direct.slab.get_mut(oldest).into_iter().for_each(|slot| slot.relay.end());
            self.advance_round(oldest, now);
        }
    }

    /// Without a reply, the replica will send none.
    pub(super) fn on_reply(&mut self, from: NodeId, id: FastId, reply: Option<&Reply>) {
        let FastId::Round { sequence, position, is_release } = id else { return };
        let is_sender = |slot: &&mut RoundSlot| {
            slot.replicas.replicas.get(position).is_some_and(|it| it.node == from)
        };
        let Some(slot) = self.direct.slab.get_mut(sequence).filter(is_sender) else {
            return self.requests.counters_mut().late_responses += 1;
        };
        let (round, now) = (slot.ticket.round(), self.env.now());
        if matches!(reply, Some(Reply::Refused(ReplicaError::MissingBase)))
            && let Some(role) = slot.relay.find_pending_commit(position, is_release)
        {
            self.send_round_step(sequence, position, Sent::WholeCommit(role), now);
            return self.advance_round(sequence, now);
        }
        let agrees = reply.map(|reply| match round.step {
            DirectStep::Confirm { head } => *reply == Reply::Digest(head),
            DirectStep::Propose { .. } => matches!(reply, Reply::Stored),
        });
        if let Some(&Reply::Outbid(ballot)) = reply {
            let owner = self.partition_map.core_of(round.request.leaf.partition);
            self.outbox
                .open_batch(self.env, owner)
                .rounds
                .push((slot.ticket.clone(), RoundNews::Outbid(ballot)));
        }
        // Only the first of the other replicas is asked at the start.
        if position == 1 && !is_release {
            self.latencies.record_response(from, slot.started_at, now);
        }
        match reply {
            Some(Reply::Outbid(_)) if !is_release => slot.relay.record_difference(position),
            _ => slot.relay.record(position, is_release, agrees),
        }
        self.advance_round(sequence, now);
    }

    pub(super) fn on_link_lost(&mut self, node: NodeId) {
        for sequence in self.direct.list(|_| true) {
            let Some(slot) = self.direct.slab.get_mut(sequence) else { continue };
            if let Some(position) = slot.replicas.replicas.iter().position(|it| it.node == node) {
                slot.relay.record_lost_link(position);
                self.advance_round(sequence, self.env.now());
            }
        }
    }

    pub(super) fn tick(&mut self, now: Nanos) {
        if to_micros(now) < self.direct.next_due && !self.direct.slab.is_empty() {
            return;
        }
        for sequence in self.direct.list(|slot| slot.relay.due() <= to_micros(now)) {
            let Some(slot) = self.direct.slab.get_mut(sequence) else { continue };
            let request = &slot.ticket.round().request;
            let current = self
                .replica_sets
                .get(request.leaf, Replication::new(request.keyspace, request.operation.n));
            let silent: Vec<_> =
                slot.relay.list_pending().map(|at| slot.replicas.replicas[at].node).collect();
            let is_reachable = current.has_majority()
                && current.replicas.iter().all(|it| it.alive || !silent.contains(&it.node));
            slot.relay.tick(to_micros(now), is_reachable, &mut self.requests.budgets().hedge);
            let waited = to_micros(now) - to_micros(slot.started_at);
            for node in silent.into_iter().filter(|node| *node != self.me) {
                self.latencies.record(node, waited);
            }
            self.advance_round(sequence, now);
        }
        let dues = self.direct.slab.iter().map(|(_, slot)| slot.relay.due());
        self.direct.next_due = dues.min().unwrap_or(Micros::MAX);
    }

    fn advance_round(&mut self, sequence: u64, now: Nanos) {
        while let Some(slot) = self.direct.slab.get_mut(sequence) {
            let Some(next) = slot.relay.next_move(&slot.replicas, to_micros(now)) else {
                return self.direct.next_due = self.direct.next_due.min(slot.relay.due());
            };
            let request = &slot.ticket.round().request;
            let owner = self.partition_map.core_of(request.leaf.partition);
            match next {
                Move::Ask(position) => {
                    self.send_round_step(sequence, position, Sent::FirstStep, now)
                }
                Move::Choose => {
                    self.send_round_step(sequence, 0, Sent::Commit(StoreRole::Choice), now)
                }
                Move::Release(position) => {
                    self.send_round_step(sequence, position, Sent::Commit(StoreRole::Release), now)
                }
                Move::Reply(acks) if let Some(id) = request.forwarded_as => {
                    let verdict = Box::new(slot.ticket.round().verdict.clone());
                    self.errands.push(Errand::Reply(id, RequestOutcome::Decided { verdict, acks }));
                }
                Move::Reply(acks) => {
                    let to = request.client.as_ref().map_or(owner, |client| client.address().core);
                    self.outbox
                        .open_batch(self.env, to)
                        .rounds
                        .push((slot.ticket.clone(), RoundNews::Decided(acks)));
                    self.requests.record_starts(1);
                }
                Move::Hint(position) => {
                    let (target, ticket) =
                        (slot.replicas.replicas[position].node, slot.ticket.clone());
                    self.hint_round(target, &ticket);
                }
                Move::Abandon { is_in_doubt } => {
                    self.outbox
                        .open_batch(self.env, owner)
                        .rounds
                        .push((slot.ticket.clone(), RoundNews::Abandoned { is_in_doubt }));
                    self.requests.counters_mut().promoted_requests += 1;
                    self.direct.slab.remove(sequence);
                }
                Move::Done => drop(self.direct.slab.remove(sequence)),
            }
        }
    }

    fn send_round_step(&mut self, sequence: u64, position: usize, sent: Sent, now: Nanos) {
        let DirectRounds { control, slab, commit, .. } = &mut self.direct;
        let Some(RoundSlot { ticket, replicas, relay, .. }) = slab.get_mut(sequence) else {
            return;
        };
        let role = match sent {
            Sent::FirstStep => None,
            Sent::Commit(role) | Sent::WholeCommit(role) => Some(role),
        };
        let (round, is_release) = (ticket.round(), role == Some(StoreRole::Release));
        let (action, head) = match (round.step, role) {
            (DirectStep::Confirm { head }, _) => {
                (RecordAction::Read { max_inline_bytes: 0 }, Some(head))
            }
            (DirectStep::Propose { proposal, .. }, None) => {
                (RecordAction::Step(ticket.bytes(proposal)), None)
            }
            (DirectStep::Propose { base, .. }, Some(role)) => {
                commit.clear();
                commit.shrink_to(2 * MAX_RECORD_BYTES);
                let whole = round.whole.as_deref().filter(|_| matches!(sent, Sent::WholeCommit(_)));
                if round.whole.is_some() && whole.is_none() {
                    ShortStep::write_start(commit);
                }
                if let Some(register) = ticket.find_proposal()
                    && let Some(object) = whole.or(register.find_proposal())
                {
                    write_commit((register, object), base, role, commit);
                }
                (RecordAction::Step(commit), None)
            }
        };
        let (request, to) = (&round.request, replicas.replicas[position].node);
        // The client may have its reply, so its deadline does not limit a release.
        let deadline = to_nanos(if is_release { relay.due() } else { request.deadline });
        let record = Record {
            rpc_id: FastId::Round { sequence, position, is_release }.encode(*control),
            topology: round.topology,
            timeout_us: compute_timeout_micros(deadline, now),
            cycle: round.cycle,
            keyspace: request.keyspace,
            partition: request.leaf.partition,
            key: &request.key,
            action,
            head,
            sum: (head == Some(ABSENT_HEAD)).then_some(round.verdict.tested_at),
        };
        if to == self.me {
            let batch =
                self.outbox.open_batch(self.env, self.partition_map.core_of(record.partition));
            let message = batch.arena.push_with(|into| record.write(into));
            return batch.records.push(InboundRecord { rpc_id: record.rpc_id, deadline, message });
        }
        let lane = self.lanes.choose_lane(to, record.partition);
        if self.lanes[lane]
            .links_mut()
            .send_request(to, |into| record.write(into), Some(deadline))
            .is_err()
        {
            relay.record(position, is_release, Some(false));
        }
    }

    fn hint_round(&mut self, target: NodeId, ticket: &Ticket) {
        let round = ticket.round();
        if let Some(object) = ticket.find_object() {
            let hint = OutgoingRequest {
                keyspace: round.request.keyspace,
                partition: round.request.leaf.partition,
                key: round.request.key.clone(),
                cycle: round.cycle,
                deadline: None,
                request: build_merge_request(
                    object.to_vec(),
                    (target != self.me).then_some(target),
                ),
            };
            self.errands.push(Errand::Hint(target, Box::new(hint)));
        }
    }
}
