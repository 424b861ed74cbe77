//! Drives the coordinators: passes inputs and turns to them and carries out their effects.

use std::collections::VecDeque;

use crate::node::overload::transit;
use coronet_peer::PeerMessage;
use coronet_probe::{Bug, seeded};
use coronet_ring::consensus::{Proposer, World};
use coronet_ring::coordinate::Effect;
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::rpc::{Call, CoordinationError, ReplicaError, Reply};
use coronet_ring::{NodeId, PartitionId, Replication};

use super::Coordination;
use super::direct::{Errand, RoundRunner};
use super::explain::ExplainedTurn;
use super::forwarders::Forwarder;
use super::pending_rpc::RpcPurpose;
use super::requests::{Cue, Input, RequestInfo};
use super::rpc::OutgoingRequest;
use super::turns::Leaf;
use crate::node::cluster::peers::limit_response;
use crate::node::message::ClientReply;
use crate::node::replica_sets::KeyspacePlacement;
use crate::node::{CoreMessage, NodeEnv, to_micros, to_nanos};

impl<E: NodeEnv> Coordination<E> {
    pub(super) fn handle_input(&mut self, id: u64, input: Input) {
        let effects = self.step_coordinator(id, input);
        self.run_effects(id, effects);
        self.grant_turns();
    }

    pub(super) fn grant_turns(&mut self) {
        while self.round_window.has_room()
            && let Some(id) = self.turns.pop_granted(|| to_micros(self.env.now()))
        {
            self.round_window.start_round(id, to_micros(self.env.now()));
            let effects = self.step_proposer(id, Cue::Turn);
            self.run_effects(id, effects);
        }
    }

    pub(super) fn tick_round_window(&mut self) {
        let now = to_micros(self.env.now());
        self.round_window.tick(now, self.turns.is_advancing(now));
        self.grant_turns();
        if !self.round_window.has_room() && self.turns.has_granted() {
            self.turns.ballots(&self.env).record_backlog(now);
        }
    }

    fn step_proposer(&mut self, id: u64, cue: Cue) -> Vec<Effect> {
        let Some(info) = self.requests.get(id) else { return Vec::new() };
        let RequestInfo { keyspace, n, leaf: Some(leaf), .. } = *info else { return Vec::new() };
        let explained = ExplainedTurn::new(&self.env, info).map(|turn| match &cue {
            Cue::Input(input) => turn.with_input(input),
            Cue::Turn | Cue::Yield | Cue::Fate(_) => turn,
        });
        let is_in = |phase: fn(&Proposer) -> bool, all: &Self| {
            all.requests.find_proposer(id).is_some_and(phase)
        };
        let was_queued = is_in(Proposer::is_queued, self);
        let was_riding = is_in(Proposer::is_riding, self);
        if matches!(cue, Cue::Turn)
            || (seeded(Bug::RiderJoinsLate) && self.turns.list_holders().contains(&id))
        {
            self.board_riders(id, (keyspace, leaf));
        }
        if let Cue::Input(Input::Response { response, .. }) = &cue
            && let Some(bytes) = measure_stored_value(response)
        {
            self.round_window.record_response(id, bytes);
        }
        let mut world = World {
            me: self.me,
            replicas: &self.replica_sets.get(leaf, Replication::new(keyspace, n)),
            topology: self.replica_sets.version(),
            cycle: self.admission.cycle(),
            now: to_micros(self.env.now()),
            random: self.env.random(),
            ballots: self.turns.ballots(&self.env),
        };
        let yields = matches!(cue, Cue::Yield);
        let effects = self.requests.step_proposer(id, cue, &mut world);
        let has_replied = effects.iter().any(|effect| matches!(effect, Effect::Reply(_)));
        if !was_riding && (has_replied || yields || is_in(Proposer::is_routing, self)) {
            self.end_turn(id, (keyspace, leaf));
        } else if !was_riding && !was_queued && is_in(Proposer::is_queued, self) {
            self.turns.join((keyspace, leaf), id);
        }
        if let Some(explained) = explained {
            explained.send_steps(&self.env, &effects);
        }
        effects
    }

    /// An explained request waits for its own turn, because it shows the steps of its rounds.
    fn board_riders(&mut self, id: u64, leaf: Leaf) {
        let now = to_micros(self.env.now());
        let mut has_room = true;
        self.turns.take_riders(leaf, |rider| {
            has_room = has_room
                && self.requests.find_proposer(id).is_some_and(Proposer::has_room_for_rider);
            has_room
                && self
                    .requests
                    .get(rider)
                    .is_some_and(|it| ExplainedTurn::new(&self.env, it).is_none())
                && self.requests.offer_ride(id, rider, now)
        });
    }

    /// Replies to the riders. Those without a result get their places in the queue back.
    fn end_turn(&mut self, id: u64, leaf: Leaf) {
        let Some(proposer) = self.requests.find_proposer_mut(id) else { return };
        let (fates, succession) = proposer.take_fates();
        match proposer.is_routing() {
            true => self.round_window.end_round(id),
            false => self.round_window.record_result(id),
        }
        let mut undecided = Vec::new();
        for (rider, fate) in fates {
            let effects = self.step_proposer(rider, Cue::Fate(fate));
            self.run_effects(rider, effects);
            undecided.extend(self.requests.find_proposer(rider).map(|_| rider));
        }
        self.turns.return_riders(leaf, &undecided);
        self.turns.leave(leaf, id, succession, (to_micros(self.env.now()), self.env.random()));
    }

    pub(super) fn tick_forwarders(&mut self) {
        let now = to_micros(self.env.now());
        if self.turns.is_advancing(now) {
            for Forwarder { lane, node, rpc_id } in self.forwarders.take_due_notices(now) {
                let notice = PeerMessage::Response { rpc_id, response: Reply::Waiting };
                self.lanes[lane].links_mut().send(node, &notice);
            }
        }
        self.refuse_queued(self.forwarders.list_overdue(now));
    }

    /// Ends those of the operations that still wait for their turn, as "busy".
    pub(super) fn refuse_queued(&mut self, ids: Vec<u64>) {
        for id in ids {
            if self.requests.find_proposer_mut(id).is_some_and(Proposer::end_wait) {
                self.handle_input(id, Input::Tick);
            }
        }
    }

    fn must_yield(&self, id: u64, leaf: Leaf) -> bool {
        let now = to_micros(self.env.now());
        let find_oldest = || self.requests.find_proposer(self.turns.find_oldest_waiting(leaf)?);
        self.requests.find_proposer(id).is_some_and(|it| it.can_yield_turn(now))
            && find_oldest().is_some_and(|it| it.is_held_up(now))
            && !seeded(Bug::WideWriteHoldsTurn)
    }

    fn step_coordinator(&mut self, id: u64, input: Input) -> Vec<Effect> {
        let now = self.env.now();
        let Some(info) = self.requests.get(id) else { return Vec::new() };
        if let Some(leaf) = info.leaf {
            let yields = matches!(input, Input::Tick) && self.must_yield(id, (info.keyspace, leaf));
            return self.step_proposer(id, if yields { Cue::Yield } else { Cue::Input(input) });
        }
        let replication = Replication::new(info.keyspace, info.n);
        let placement = KeyspacePlacement { sets: &self.replica_sets, replication };
        let turn = ExplainedTurn::new(&self.env, info).map(|turn| turn.with_input(&input));
        let effects = self.requests.handle_input(id, input, &placement, now);
        if let Some(turn) = turn {
            turn.send_steps(&self.env, &effects);
        }
        effects
    }

    /// Runs effects in order; the effects of failed sends join the end of the queue.
    pub(super) fn run_effects(&mut self, id: u64, effects: Vec<Effect>) {
        let mut queue = VecDeque::from(effects);
        while let Some(effect) = queue.pop_front() {
            match effect {
                Effect::Send { to, request: Call::Step(step) } => {
                    if let Err(error) = self.send_step(id, to, step) {
                        queue.extend(self.step_coordinator(id, Input::of_step(to, error.into())));
                    }
                }
                Effect::Send { to, request } => {
                    let Some(partition) = self.requests.find_partition(id, &request) else {
                        continue;
                    };
                    let Some(info) = self.requests.get(id) else { continue };
                    let kind = request.kind();
                    let request =
                        match request.must_see_held_records() && self.can_pass(info, partition) {
                            true => Call::Passing(Box::new(request)),
                            false => request,
                        };
                    let request = OutgoingRequest {
                        keyspace: info.keyspace,
                        partition,
                        key: info.key.clone(),
                        cycle: info.cycle,
                        deadline: Some(to_nanos(info.deadline)),
                        request,
                    };
                    let purpose = RpcPurpose::Request { id, partition, kind };
                    if let Err(error) = self.send_request(to, request, purpose) {
                        let response = Reply::Refused(error);
                        let input = Input::Response { from: to, partition, response };
                        queue.extend(self.step_coordinator(id, input));
                    }
                }
                Effect::Reply(outcome) => self.reply_to_client(id, outcome),
                Effect::Repair { to, object } => {
                    let Some(info) = self.requests.get(id) else { continue };
                    let request = OutgoingRequest::for_merge(info, object, None);
                    // If the send fails, the next read repairs the replica.
                    let _ = self.send_request(to, request, RpcPurpose::FireAndForget);
                }
                Effect::Hint { target, .. } if !self.needs_hint(target) => {}
                Effect::Hint { target, object } => {
                    let Some(info) = self.requests.get(id) else { continue };
                    // If this node itself has missed the object, it needs no hint to merge it.
                    let hint_for = (target != self.me).then_some(target);
                    self.store_hint(OutgoingRequest::for_merge(info, object, hint_for));
                }
                Effect::Done => {
                    self.round_window.end_round(id);
                    for (node, sent_at) in self.requests.finish_request(id) {
                        self.record_latency(node, sent_at);
                    }
                }
            }
        }
        self.requests.recycle_effect_buffer(queue.into());
    }

    /// Whether the request has no majority of the replicas, and so promises no order.
    fn can_pass(&self, info: &RequestInfo, partition: PartitionId) -> bool {
        if !info.key.is_empty() {
            return info.can_pass;
        }
        let (sets, replication) = (&self.replica_sets, Replication::new(info.keyspace, info.n));
        sets.split_partition(partition).any(|it| !sets.get(it, replication).has_majority())
    }

    /// A stale node compares all keys when it returns. Garbage collection does not wait for a node
    /// that is not placed yet, so its hints could become ghosts; anti-entropy repairs the target instead.
    pub(super) fn needs_hint(&self, target: NodeId) -> bool {
        !self.replica_sets.is_replaced(target)
            && !self.replica_sets.is_absent(target)
            && self.is_placed()
    }

    #[inline]
    pub(super) fn run_direct_rounds(&mut self, run: impl FnOnce(&mut RoundRunner<'_, E>)) {
        let mut rounds = RoundRunner {
            direct: &mut self.direct,
            env: &self.env,
            me: self.me,
            partition_map: self.partition_map,
            replica_sets: &self.replica_sets,
            lanes: &mut self.lanes,
            outbox: &mut self.outbox,
            requests: &mut self.requests,
            turns: &mut self.turns,
            latencies: &mut self.latencies,
            errands: Vec::new(),
        };
        run(&mut rounds);
        for errand in rounds.errands {
            match errand {
                Errand::Reply(id, outcome) => self.reply_to_client(id, outcome),
                Errand::Hint(target, hint) if self.needs_hint(target) => self.store_hint(*hint),
                Errand::Hint(..) => {}
            }
        }
    }

    fn is_placed(&self) -> bool {
        let Some(topology) = self.replica_sets.topology() else { return false };
        let mut tables = std::iter::once(topology.table()).chain(topology.other_table());
        tables.any(|table| table.node(self.me).is_some())
    }

    pub fn reply_to_client(&mut self, id: u64, outcome: RequestOutcome) {
        if let Some(reply_to) = self.requests.take_reply_address(id) {
            return self.send_outcome(reply_to, outcome);
        }
        if let Some(Forwarder { lane, node, rpc_id }) = self.forwarders.take(id) {
            let links = self.lanes[lane].links_mut();
            let response = match to_leader_reply(outcome) {
                refusal @ Reply::Refused(_) => refusal,
                verdict => match limit_response(verdict, || links.undelivered_bytes(node)) {
                    Reply::Refused(_) => Reply::InDoubt,
                    verdict => verdict,
                },
            };
            links.send(node, &PeerMessage::Response { rpc_id, response });
        }
    }

    /// Sends the outcome to the core that holds the client's connection, which encodes the reply.
    pub(super) fn send_outcome(&self, reply_to: Box<ClientReply>, mut outcome: RequestOutcome) {
        if !transit::has_room_for_outcome(&self.env, &outcome, reply_to.address().core) {
            outcome = RequestOutcome::Failed(CoordinationError::Refused(ReplicaError::Busy));
        }
        self.env.send(reply_to.address().core, CoreMessage::Outcome { reply_to, outcome });
    }

    pub fn tick_requests(&mut self) {
        self.run_direct_rounds(|rounds| rounds.tick(rounds.env.now()));
        let now = to_micros(self.env.now());
        for rpc_id in self.fast_requests.list_due(now) {
            let hedges = &mut self.requests.budgets().hedge;
            match self.fast_requests.prolong_read(rpc_id, hedges, &mut self.lanes) {
                Some((slow, sent_at)) => {
                    slow.into_iter().for_each(|node| self.record_latency(node, sent_at));
                }
                None => {
                    self.promote(rpc_id);
                    self.tick_coordinators();
                }
            }
        }
        self.tick_coordinators();
    }

    fn tick_coordinators(&mut self) {
        self.turns.tick(to_micros(self.env.now()));
        self.grant_turns();
        for id in self.requests.find_due_requests(self.env.now()) {
            // A read ends 2 s after its reply if a replica is silent. Until then that replica would
            // keep its rank, and delay each read that chooses it.
            for (node, sent_at) in self.requests.list_pending_reads(id) {
                self.record_latency(node, sent_at);
            }
            self.handle_input(id, Input::Tick);
        }
    }
}

/// A promise carries the stored value. The only replica tells its size with the results.
fn measure_stored_value(response: &Reply) -> Option<usize> {
    match response {
        Reply::Results { stored_bytes, .. } => Some(*stored_bytes as usize),
        _ => response.measure_copy(),
    }
}

/// The reply to a forwarded operation.
fn to_leader_reply(outcome: RequestOutcome) -> Reply {
    match outcome {
        RequestOutcome::Decided { verdict, acks } => {
            Reply::Verdict { verdict: verdict.encode(), acks }
        }
        RequestOutcome::Failed(CoordinationError::Refused(error)) => error.into(),
        RequestOutcome::Failed(CoordinationError::Unavailable { .. }) => {
            ReplicaError::NotReplica.into()
        }
        _ => Reply::InDoubt,
    }
}
