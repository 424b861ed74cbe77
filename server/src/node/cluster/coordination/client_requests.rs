//! Starts the coordinators of client requests, at their arrival or when they leave the fast path.

use std::rc::Rc;
use std::sync::Arc;

use coronet_probe::{Mark, mark};
use coronet_ring::consensus::Proposer;
use coronet_ring::coordinate::Effect;
use coronet_ring::coordinate::feed::FeedCoordinator;
use coronet_ring::coordinate::get::GetCoordinator;
use coronet_ring::coordinate::list::ListCoordinator;
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::coordinate::put::{IssuerResponse, PutCoordinator};
use coronet_ring::rpc::operation::Purpose;
use coronet_ring::rpc::{CallKind, CoordinationError, ReplicaError, Reply};
use coronet_ring::{Micros, Replication, rpc};

use super::Coordination;
use super::explain::ExplainedTurn;
use super::fast::Slot;
use super::forwarders::Forwarder;
use super::pending_rpc::{PendingRpc, RpcPurpose};
use super::requests::{Coordinator, Input, RequestInfo};
use crate::node::message::{
    ClientReply, ConsensusRequest, CoordinatedRequest, DataBatch, MAX_RECORD_BYTES, Operation,
};
use crate::node::replica_sets::KeyspacePlacement;
use crate::node::{CoreMessage, NodeEnv, to_micros};

impl Operation {
    fn deadline(&self) -> Micros {
        match self {
            Operation::Get { request, .. } => request.deadline,
            Operation::Put { request: put, .. } => put.options.deadline,
            Operation::PutApplied { options, .. } => options.deadline,
            Operation::List(list) => list.deadline,
            Operation::Watch(watch) => watch.deadline,
        }
    }

    /// Approximate size of the values that the operation carries.
    fn estimate_bytes(&self) -> usize {
        match self {
            Operation::Get { own_copy, .. } => {
                own_copy.iter().flatten().map(Vec::len).sum::<usize>()
            }
            Operation::Put { request: put, .. } => put.write.value.as_ref().map_or(0, Vec::len),
            Operation::PutApplied { applied, .. } => applied.object.len(),
            Operation::List(_) => 0,
            Operation::Watch(watch) => watch.prefix.len(),
        }
    }
}

impl CoordinatedRequest {
    /// Whether this is a read of a linearizable keyspace, which equal copies have not answered.
    fn needs_round(&self) -> bool {
        self.reply_to.address().route.is_linearizable()
    }

    fn into_round(self) -> ConsensusRequest {
        let CoordinatedRequest { reply_to, keyspace, n, leaf, key, .. } = self;
        let (purpose, selection) = (Purpose::Look, reply_to.selection().to_vec());
        let operation = rpc::operation::Operation { n, purpose, write: None, selection };
        let deadline = self.operation.deadline();
        ConsensusRequest {
            client: Some(reply_to),
            keyspace,
            leaf,
            key,
            deadline,
            operation,
            forwarded_as: None,
            has_lost_attempt: false,
            highest_ballot: 0,
        }
    }
}

impl<E: NodeEnv> Coordination<E> {
    pub fn coordinate_request(&mut self, request: CoordinatedRequest) {
        if request.needs_round() {
            self.start_proposer(request.into_round());
        } else if let Some((id, effects)) = self.start_coordinator(request, None) {
            self.requests.record_starts(1);
            self.run_effects(id, effects);
        }
    }

    pub fn start_proposer(&mut self, request: ConsensusRequest) {
        self.requests.record_starts(request.client.is_some().into());
        let forwarder = request.forwarded_as.map(|id| self.forwarders.take(id));
        // Otherwise the link to the forwarder is lost.
        if forwarder.is_none_or(|it| it.is_some()) {
            self.run_proposer(request, forwarder.flatten());
        }
    }

    /// An operation that waits for no other goes to its data core first.
    pub(super) fn start_forwarded(&mut self, request: ConsensusRequest, forwarder: Forwarder) {
        let ConsensusRequest { keyspace, leaf, ref operation, .. } = request;
        let replicas = self.replica_sets.get(leaf, Replication::new(keyspace, operation.n));
        if !operation.can_be_direct(&replicas)
            || operation.estimate_bytes() > MAX_RECORD_BYTES
            || self.turns.is_taken((keyspace, leaf))
            || !self.forwarders.has_room()
        {
            return self.run_proposer(request, Some(forwarder));
        }
        let id = self.requests.next_request_id();
        self.forwarders.add(id, forwarder, to_micros(self.env.now()));
        let core = self.partition_map.core_of(leaf.partition);
        self.outbox.flush_to(&self.env, core);
        self.env.send(
            core,
            CoreMessage::Decide(Box::new(ConsensusRequest { forwarded_as: Some(id), ..request })),
        );
    }

    fn run_proposer(&mut self, request: ConsensusRequest, forwarder: Option<Forwarder>) {
        let ConsensusRequest {
            client,
            keyspace,
            leaf,
            key,
            deadline,
            operation,
            has_lost_attempt,
            highest_ballot,
            ..
        } = request;
        self.turns.ballots(&self.env).observe(highest_ballot);
        let bytes = key.len() + operation.estimate_bytes();
        let has_room = self.requests.has_room_for(bytes);
        let id = self.requests.next_request_id();
        let info = RequestInfo {
            reply_to: client,
            keyspace,
            n: operation.n,
            partition: leaf.partition,
            key: key.clone(),
            deadline,
            cycle: self.admission.cycle(),
            topology: None,
            leaf: Some(leaf),
            can_pass: false,
        };
        if let Some(forwarder) = forwarder {
            self.forwarders.add(id, forwarder, to_micros(self.env.now()));
        }
        let mut proposer = Proposer::new(key, operation, forwarder.is_some(), deadline);
        if has_lost_attempt {
            proposer.record_lost_attempt();
        }
        self.requests.insert(id, info, Coordinator::Consensus(proposer), bytes);
        if has_room {
            return self.handle_input(id, Input::Tick);
        }
        let busy = RequestOutcome::Failed(match has_lost_attempt {
            true => CoordinationError::InDoubt { acknowledgments: 0, required: 2 },
            false => CoordinationError::Refused(ReplicaError::Busy),
        });
        self.run_effects(id, vec![Effect::Reply(busy), Effect::Done]);
    }

    pub(super) fn start_fast_requests(&mut self, batch: &Arc<DataBatch>) {
        let count = batch.requests.len() as u32; // a batch is far below 4 GiB
        self.requests.record_starts(count);
        self.requests.counters_mut().fast_requests += u64::from(count);
        for slot in self.fast_requests.start_requests(batch, &self.replica_sets, &mut self.lanes) {
            self.promote_request(slot);
        }
    }

    /// Moves the request of an RPC to the general path, unless it is there.
    pub(super) fn promote(&mut self, rpc_id: u64) {
        if let Some(rpc) = self.inbound_records.remove(rpc_id) {
            self.requests.add_rpc_as(rpc_id, rpc);
        } else if let Some(slot) = self.fast_requests.remove(rpc_id) {
            self.promote_request(slot);
        }
    }

    pub(super) fn promote_all(&mut self, rpc_ids: Vec<u64>) {
        rpc_ids.into_iter().for_each(|rpc_id| self.promote(rpc_id));
    }

    /// Brings a coordinator into the state that it would have if it had run the request.
    fn promote_request(&mut self, mut slot: Slot) {
        mark(Mark::Promoted);
        self.requests.counters_mut().promoted_requests += 1;
        let request = slot.to_general_request();
        if request.needs_round() {
            // Its RPCs end here, so a silent replica must lose its rank now.
            slot.list_pending().for_each(|node| self.record_latency(node, slot.sent_at()));
            if !slot.has_replied() {
                self.run_proposer(request.into_round(), None);
            }
            return;
        }
        let partition = request.leaf.partition;
        let Some((id, mut effects)) = self.start_coordinator(request, Some(&slot)) else { return };
        if slot.has_replied() {
            self.requests.take_reply_address(id);
        }
        effects.retain(|effect| {
            let Effect::Send { to: node, ref request } = *effect else { return true };
            let Some(rpc_id) = slot.find_rpc_id(node) else { return true };
            let purpose = RpcPurpose::Request { id, partition, kind: request.kind() };
            self.requests.add_rpc_as(rpc_id, PendingRpc { node, purpose, sent_at: slot.sent_at() });
            false
        });
        self.run_effects(id, effects);
        if let Some((from, response)) = slot.remove_report() {
            self.handle_input(id, Input::Response { from, partition, response });
        }
        for (from, rpc_id, response) in slot.list_responses() {
            self.requests.remove_rpc(rpc_id);
            self.handle_input(id, Input::Response { from, partition, response });
        }
    }

    /// Returns the id of the request and its first effects; `None` if it was refused.
    fn start_coordinator(
        &mut self,
        request: CoordinatedRequest,
        promoted: Option<&Slot>,
    ) -> Option<(u64, Vec<Effect>)> {
        let CoordinatedRequest { reply_to, keyspace, n, leaf, key, operation, cycle } = request;
        let partition = leaf.partition;
        let bytes = key.len() + operation.estimate_bytes();
        let is_applied = matches!(operation, Operation::PutApplied { .. });
        let is_excess_watch =
            matches!(operation, Operation::Watch(_)) && !self.requests.has_room_for_watch();
        if is_excess_watch || (!is_applied && !self.requests.has_room_for(bytes)) {
            let outcome = RequestOutcome::Failed(CoordinationError::Refused(ReplicaError::Busy));
            self.send_outcome(reply_to, outcome);
            return None;
        }
        let deadline = operation.deadline();
        let id = self.requests.next_request_id();
        let replication = Replication::new(keyspace, n);
        let current = || (self.replica_sets.get(leaf, replication), self.replica_sets.version());
        let (mut replicas, topology) = promoted.map_or_else(current, Slot::placement);
        if let Operation::Put { is_for_first_replica: true, .. } = operation {
            let first = self.replica_sets.find_first_replica(leaf);
            Rc::make_mut(&mut replicas).replicas.sort_by_key(|peer| Some(peer.node) != first);
        }
        let info = RequestInfo {
            reply_to: Some(reply_to),
            keyspace,
            n,
            partition,
            key,
            deadline,
            cycle,
            topology: Some(topology),
            leaf: None,
            can_pass: !replicas.has_majority(),
        };
        let now = to_micros(self.env.now());
        let mut effects = self.requests.take_effect_buffer();
        let turn = ExplainedTurn::new(&self.env, &info);
        let turn = turn.map(|turn| turn.with_start(self.me, &operation));
        let mut commit_rpc = None;
        let mut coordinator = match operation {
            Operation::Get { request, own_copy: Some(copy) }
                if self.replica_sets.contains_me(&replicas) =>
            {
                let budgets = self.requests.budgets();
                Coordinator::Get(GetCoordinator::start_with_copy(
                    request,
                    &replicas,
                    copy,
                    now,
                    budgets,
                    &mut effects,
                ))
            }
            Operation::Get { request, .. } => {
                let selection = info.reply_to.as_deref().map_or(&[][..], ClientReply::selection);
                let get = GetCoordinator::start(request, &replicas, selection, &mut effects);
                Coordinator::Get(get)
            }
            Operation::Put { request: put, .. } => {
                let is_responsive =
                    |node| node == self.me || self.latencies.is_responsive(node, self.env.now());
                let put = PutCoordinator::start_with_probe(
                    put,
                    &replicas,
                    is_responsive,
                    now,
                    &mut effects,
                );
                Coordinator::Put(put)
            }
            Operation::PutApplied { options, applied, rpc_id } => {
                commit_rpc = Some(rpc_id);
                let applied = IssuerResponse {
                    from: self.me,
                    body: Reply::Applied { write: applied, is_stored: false },
                };
                let put =
                    PutCoordinator::start_applied(options, applied, &replicas, now, &mut effects);
                Coordinator::Put(put)
            }
            Operation::Watch(watch) => {
                Coordinator::Feed(FeedCoordinator::start(*watch, now, &mut effects))
            }
            Operation::List(list) => {
                let placement = KeyspacePlacement { sets: &self.replica_sets, replication };
                Coordinator::List(ListCoordinator::start(list, &placement, now, &mut effects))
            }
        };
        if let Coordinator::Put(put) = &mut coordinator
            && self.requests.needs_all_replicas(bytes)
        {
            put.await_all_replicas(now);
        }
        self.requests.insert(id, info, coordinator, bytes);
        if let Some(rpc_id) = commit_rpc {
            let node = self.me;
            let sent_at = self.env.now();
            let purpose = RpcPurpose::Request { id, partition, kind: CallKind::Apply };
            self.requests.add_rpc_as(rpc_id, PendingRpc { node, purpose, sent_at });
        }
        if let Some(turn) = turn {
            turn.send_steps(&self.env, &effects);
        }
        Some((id, effects))
    }
}
