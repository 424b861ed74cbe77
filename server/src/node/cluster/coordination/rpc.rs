//! Requests to replicas, on this node and on others, and their responses.

use std::sync::Arc;

use coronet_lsm::env::Nanos;
use coronet_peer::PeerMessage;
use coronet_peer::record::{Answer, Record, RecordAction};
use coronet_probe::Promotion;
use coronet_ring::rpc::step::EncodedStep;
use coronet_ring::rpc::{Call, CallKind, Durability, ReplicaError, Reply};
use coronet_ring::{Cycle, KeyspaceId, NodeId, PartitionId};

use super::admission::to_shard_request;
use super::fast::{Arrival, Origin};
use super::forwarders::Forwarder;
use super::pending_rpc::{PendingRpc, RpcPurpose};
use super::requests::{Input, RequestInfo};
use super::{Coordination, CoordinationEvent};
use crate::node::cluster::peers::{InboundRequest, LaneId, compute_timeout_micros, limit_response};
use crate::node::message::fast_id::FastId;
use crate::node::message::{ConsensusRequest, DataBatch, InboundRecord, MAX_RECORD_BYTES};
use crate::node::{ConnId, CoreMessage, NodeEnv, PartitionHint, ShardRequest, to_micros, to_nanos};

/// Two windows of large writes. Beyond this, a large hint waits as if its data core had refused it.
const MAX_UNSTORED_HINT_BYTES: usize = 32 << 20;
const MIN_LARGE_HINT_BYTES: usize = 1 << 20;

#[derive(Clone)]
pub struct OutgoingRequest {
    pub keyspace: KeyspaceId,
    pub partition: PartitionId,
    pub key: Vec<u8>,
    pub deadline: Option<Nanos>,
    /// The cycle in which the operation began.
    pub cycle: Cycle,
    pub request: Call,
}

impl OutgoingRequest {
    /// Merges an object into the copy of a replica, or into that of this node with a hint.
    pub(super) fn for_merge(info: &RequestInfo, object: Vec<u8>, hint_for: Option<NodeId>) -> Self {
        OutgoingRequest {
            keyspace: info.keyspace,
            partition: info.partition,
            key: info.key.clone(),
            cycle: info.cycle,
            deadline: None,
            request: build_merge_request(object, hint_for),
        }
    }

    /// Stores a partition hint on this node.
    pub(super) fn for_partition(hint: PartitionHint) -> Self {
        OutgoingRequest {
            keyspace: hint.keyspace,
            partition: hint.partition,
            key: Vec::new(),
            cycle: Cycle(u64::MAX), // without an object it is never outdated
            deadline: None,
            request: Call::HintPartition { target: hint.target },
        }
    }

    /// Bytes of the key and the object.
    pub(super) fn size(&self) -> usize {
        let object = if let Call::Merge { object, .. } = &self.request { object.len() } else { 0 };
        self.key.len() + object
    }

    fn into_shard_request(self, rpc_id: u64, topology: u64) -> ShardRequest {
        ShardRequest {
            rpc_id,
            topology,
            keyspace: self.keyspace,
            partition: self.partition,
            key: self.key,
            deadline: self.deadline,
            cycle: self.cycle,
            request: self.request,
        }
    }
}

pub fn build_merge_request(object: Vec<u8>, hint_for: Option<NodeId>) -> Call {
    Call::Merge { object, durability: Durability::Durable, hint_for }
}

#[inline]
fn is_step(rpc_id: u64) -> bool {
    matches!(FastId::decode(rpc_id), Some(FastId::Step { .. } | FastId::Round { .. }))
}

/// Feed reads and lookaheads scan and a leader queues, so their latency says nothing of a GET.
fn can_predict_reads(kind: CallKind, response: &Reply) -> bool {
    match kind {
        CallKind::Forward | CallKind::Decide => false,
        CallKind::ReadFeed => matches!(response, Reply::Refused(_)),
        CallKind::List => !matches!(response, Reply::Keys(chunk) if !chunk.ahead.is_empty()),
        _ => true,
    }
}

impl<E: NodeEnv> Coordination<E> {
    /// Sends a request to a node, which may be this one. After an error the request was not sent,
    /// and the caller treats it as refused by the replica.
    pub fn send_request(
        &mut self,
        to: NodeId,
        request: OutgoingRequest,
        purpose: RpcPurpose,
    ) -> Result<(), ReplicaError> {
        let now = self.env.now();
        let chosen_by = match purpose {
            RpcPurpose::Request { id, .. } => self.requests.get(id).and_then(|info| info.topology),
            _ => None,
        };
        let topology = chosen_by.unwrap_or_else(|| self.replica_sets.version());
        let lane = match purpose {
            RpcPurpose::Request { .. } | RpcPurpose::FireAndForget => {
                self.lanes.choose_lane(to, request.partition)
            }
            _ if !self.lanes.is_primary(LaneId::FIRST) => {
                self.lanes.choose_lane(to, request.partition)
            }
            // On the primary lane a request reaches the data core after the topology that its node
            // has gossiped. Transfers rely on that.
            _ => LaneId::FIRST,
        };
        let rpc_id = self.requests.add_rpc(PendingRpc { node: to, purpose, sent_at: now });
        if to == self.me {
            self.send_to_shard(request.into_shard_request(rpc_id, topology));
            return Ok(());
        }
        let deadline = request.deadline;
        let timeout_us = deadline.map_or(0, |deadline| compute_timeout_micros(deadline, now));
        let message = PeerMessage::Request {
            rpc_id,
            topology,
            timeout_us,
            cycle: request.cycle,
            keyspace: request.keyspace.0,
            partition: request.partition,
            key: request.key,
            request: request.request,
        };
        let sent =
            self.lanes[lane].links_mut().send_request(to, |into| message.write(into), deadline);
        if sent.is_err() {
            self.requests.remove_rpc(rpc_id);
        }
        sent
    }

    /// [`Self::send_request`] for a step of a proposer. A small one reaches the data core in a batch.
    pub(super) fn send_step(
        &mut self,
        id: u64,
        to: NodeId,
        step: EncodedStep,
    ) -> Result<(), ReplicaError> {
        let now = self.env.now();
        let Some((rpc_id, info)) = self.requests.add_step(id, to, now) else { return Ok(()) };
        let RequestInfo { keyspace, partition, cycle, .. } = *info;
        let deadline = to_nanos(info.deadline);
        let topology = info.topology.unwrap_or_else(|| self.replica_sets.version());
        let record = Record {
            rpc_id,
            topology,
            timeout_us: compute_timeout_micros(deadline, now),
            cycle,
            keyspace,
            partition,
            key: &info.key,
            action: RecordAction::Step(step.as_bytes()),
            head: None,
            sum: None,
        };
        if to != self.me {
            let lane = self.lanes.choose_lane(to, partition);
            let sent = self.lanes[lane].links_mut().send_request(
                to,
                |into| record.write(into),
                Some(deadline),
            );
            if sent.is_err() {
                self.requests.remove_step(rpc_id, to);
            }
            return sent;
        }
        if step.as_bytes().len() <= MAX_RECORD_BYTES && Promotion::has_fast_path() {
            let batch = self.outbox.open_batch(&self.env, self.partition_map.core_of(partition));
            let message = batch.arena.push_with(|into| record.write(into));
            batch.records.push(InboundRecord { rpc_id, deadline, message });
        } else {
            let (key, deadline, request) = (info.key.clone(), Some(deadline), Call::Step(step));
            self.send_to_shard(ShardRequest {
                rpc_id,
                keyspace,
                partition,
                key,
                deadline,
                topology,
                cycle,
                request,
            });
        }
        Ok(())
    }

    fn on_step_reply(&mut self, from: NodeId, rpc_id: u64, reply: Reply) {
        if let Some(id @ FastId::Round { .. }) = FastId::decode(rpc_id) {
            self.run_direct_rounds(|rounds| rounds.on_reply(from, id, Some(&reply)));
        } else if let Some(id) = self.requests.remove_step(rpc_id, from) {
            self.handle_input(id, Input::of_step(from, reply));
        }
    }

    /// Handles the records and answers of the fast path; all other messages become link events.
    pub fn receive(&mut self, conn: ConnId, bytes: &[u8]) {
        let find_sender = |lane| Some((lane, self.lanes[lane].links().sender(conn)?));
        let Some((lane, from)) = self.lanes.ids().find_map(find_sender) else {
            return self.lanes.find_links(conn).into_iter().for_each(|it| it.receive(conn, bytes));
        };
        // Part of a message shows that its sender is alive, too: on a slow network a large one
        // takes longer than the failure detector waits.
        if self.lanes.is_primary(lane) {
            self.events.push_back(CoordinationEvent::Contact(from));
        }
        let now = self.env.now();
        let origin = Origin { lane, node: from, arrived: now };
        let room = if Promotion::has_fast_path() { self.lanes[lane].count_room(from) } else { 0 };
        let mut started = 0;
        let mut first_sent_at = None;
        let mut step_replies = std::mem::take(&mut self.step_replies);
        // A step does not overtake the one before it.
        let mut has_general_step = false;
        self.lanes[lane].links_mut().receive_with(conn, bytes, &mut |message| {
            if let Some((rpc_id, answer)) = Answer::parse(message) {
                if let Some(answer) = answer.filter(|_| is_step(rpc_id)) {
                    step_replies.push((rpc_id, answer.to_reply()));
                    return true;
                }
                if answer.is_none() && self.fast_requests.take_report(from, rpc_id, message) {
                    return true;
                }
                let arrival = Arrival { from, rpc_id, answer, now };
                let sent_at = self.fast_requests.take_answer(arrival, &mut self.outbox);
                first_sent_at = first_sent_at.or(sent_at);
                return sent_at.is_some();
            }
            let has_room = started < room
                && message.len() <= MAX_RECORD_BYTES
                && !(has_general_step && Record::is_step(message));
            let Some(record) =
                Record::parse(message).filter(|it| has_room && self.admission.can_route(it))
            else {
                has_general_step |= Record::is_step(message);
                return false;
            };
            self.inbound_records.route_record(origin, &record, message, &mut self.outbox);
            started += 1;
            true
        });
        self.outbox.flush(&self.env);
        self.lanes[lane].inbound_mut().record_started(from, started);
        self.requests.counters_mut().peer_requests += started as u64;
        if let Some(sent_at) = first_sent_at {
            self.latencies.record_response(from, sent_at, now);
        }
        while let Some(rpc_id) = self.inbound_records.find_excess() {
            self.promote(rpc_id);
        }
        for (rpc_id, reply) in step_replies.drain(..) {
            self.on_step_reply(from, rpc_id, reply);
        }
        self.step_replies = step_replies;
    }

    /// The requests and answers of a data core of this node.
    pub fn on_batch(&mut self, batch: &Arc<DataBatch>) {
        self.start_fast_requests(batch);
        if !batch.rounds.is_empty() {
            self.run_direct_rounds(|rounds| rounds.start_rounds(batch));
        }
        let now = self.env.now();
        for &(rpc_id, answer) in &batch.answers {
            if self.inbound_records.take_answer((rpc_id, answer), &batch.arena, &mut self.lanes) {
                continue;
            }
            let answer = answer.resolve(&batch.arena);
            if is_step(rpc_id) {
                self.on_step_reply(self.me, rpc_id, answer.to_reply());
                continue;
            }
            let arrival = Arrival { from: self.me, rpc_id, answer: Some(answer), now };
            if self.fast_requests.take_answer(arrival, &mut self.outbox).is_none() {
                self.on_response(self.me, rpc_id, answer.to_reply());
            }
        }
        self.inbound_records.send_answers(&batch.arena, &mut self.lanes);
        self.outbox.flush(&self.env);
    }

    /// Starts the requests of other nodes for whose responses there is room.
    pub fn start_inbound_requests(&mut self) {
        for lane in self.lanes.ids() {
            while let Some((from, request)) = self.lanes[lane].start_next_request() {
                self.start_inbound_request(lane, from, request);
            }
        }
    }

    fn start_inbound_request(&mut self, lane: LaneId, from: NodeId, inbound: InboundRequest) {
        let bytes = inbound.bytes;
        let Some(mut request) = to_shard_request(inbound) else { return };
        let ShardRequest { rpc_id, deadline, .. } = request;
        let now = self.env.now();
        if deadline.is_some_and(|deadline| deadline <= now) {
            // The coordinator no longer waits for a response.
            return self.lanes[lane].finish_request(from, bytes);
        }
        let kind = request.request.kind();
        let sender = Forwarder { lane, node: from, rpc_id };
        if let Err(error) = self.admission.check_request(&request, kind, &self.replica_sets) {
            return self.refuse_inbound_request(sender, bytes, error);
        }
        let leaf = request.subpartition();
        if let Call::Forward(operation) = request.request {
            // Two nodes whose room is taken by each other's operations could finish none.
            self.lanes[lane].finish_request(from, bytes);
            let request = ConsensusRequest {
                client: None,
                keyspace: request.keyspace,
                leaf,
                key: request.key,
                deadline: to_micros(deadline.unwrap_or(now)),
                operation: Arc::unwrap_or_clone(operation),
                forwarded_as: None,
                has_lost_attempt: false,
                highest_ballot: 0,
            };
            return self.start_forwarded(request, sender);
        }
        let purpose = RpcPurpose::Inbound { lane, rpc_id, bytes: Some(bytes), deadline };
        request.rpc_id = self.requests.add_rpc(PendingRpc { node: from, purpose, sent_at: now });
        self.send_to_shard(request);
    }

    fn refuse_inbound_request(&mut self, sender: Forwarder, bytes: u64, error: ReplicaError) {
        let Forwarder { lane, node, rpc_id } = sender;
        let response = Reply::Refused(error);
        self.lanes[lane].links_mut().send(node, &PeerMessage::Response { rpc_id, response });
        self.lanes[lane].finish_request(node, bytes);
    }

    /// Drops the requests of a node that no longer waits for their responses; returns their size.
    pub(super) fn drop_inbound_requests(&mut self, lane: LaneId, from: NodeId) -> u64 {
        self.promote_all(self.inbound_records.list_from(from));
        self.requests.drop_inbound_rpcs(lane, from) + self.lanes[lane].inbound_mut().remove(from)
    }

    fn send_to_shard(&mut self, request: ShardRequest) {
        let core = self.partition_map.core_of(request.partition);
        self.outbox.flush_to(&self.env, core);
        self.env.send(core, CoreMessage::ShardRequest(request));
    }

    /// Ends RPCs that will get no response.
    pub(super) fn expire_rpcs(&mut self, now: Nanos) {
        self.promote_all(self.inbound_records.list_expired(now));
        for rpc in self.requests.take_expired_rpcs(now) {
            self.abandon_rpc(rpc);
        }
    }

    /// The RPC that expects a response; it ends with the last one.
    fn match_response(
        &mut self,
        from: NodeId,
        rpc_id: u64,
        is_report: bool,
        is_last: bool,
    ) -> Option<PendingRpc> {
        if is_report
            && from == self.me
            && let Some(rpc) = self.inbound_records.find(rpc_id)
        {
            return Some(rpc);
        }
        self.promote(rpc_id);
        let is_expected = self.requests.admit_response(rpc_id, from, self.me)
            && (!is_report || self.requests.takes_reports(rpc_id));
        is_expected.then(|| self.requests.on_response(rpc_id, is_last))?
    }

    /// A response from another node, or from a data core of this one (`from` is this node).
    pub fn on_response(&mut self, from: NodeId, rpc_id: u64, response: Reply) {
        if is_step(rpc_id) {
            return self.on_step_reply(from, rpc_id, response);
        }
        let is_report = matches!(response, Reply::Report(_));
        let is_last = !is_report
            && !matches!(response, Reply::Applied { is_stored: false, .. } | Reply::Waiting);
        let Some(rpc) = self.match_response(from, rpc_id, is_report, is_last) else { return };
        match rpc.purpose {
            RpcPurpose::Inbound { lane, rpc_id, bytes, .. } => {
                self.lanes[lane]
                    .inbound_mut()
                    .record_response(rpc.node, response.count_object_bytes());
                let response = limit_response(response, || {
                    self.lanes[lane].links().undelivered_bytes(rpc.node)
                });
                self.lanes[lane]
                    .links_mut()
                    .send(rpc.node, &PeerMessage::Response { rpc_id, response });
                if let Some(bytes) = bytes {
                    self.lanes[lane].finish_request(rpc.node, bytes);
                }
            }
            RpcPurpose::Request { id, partition, kind } => {
                if from != self.me && can_predict_reads(kind, &response) {
                    self.latencies.record_response(from, rpc.sent_at, self.env.now());
                }
                self.handle_input(id, Input::Response { from, partition, response });
            }
            RpcPurpose::HintDelivery(delivery) => {
                let is_stored = response == Reply::Stored;
                self.env.send(delivery.core, CoreMessage::HintResponse { delivery, is_stored });
            }
            purpose @ (RpcPurpose::Relay(_)
            | RpcPurpose::AntiEntropy(_)
            | RpcPurpose::Inventory(_)
            | RpcPurpose::Command(_)
            | RpcPurpose::Advertisement(_)
            | RpcPurpose::Scripts { .. }
            | RpcPurpose::KeyspaceCheck { .. }) => {
                self.events.push_back(CoordinationEvent::Response { from, purpose, response });
            }
            RpcPurpose::StoreHint(hint) => match response {
                Reply::Refused(ReplicaError::Busy | ReplicaError::DiskFull) => {
                    self.refused_hints.push(*hint, self.me);
                }
                // The object may be a ghost now, but the target still lacks the write.
                Reply::Refused(ReplicaError::Outdated) => {
                    self.refused_hints.push_partition(&hint, self.me);
                }
                _ => {}
            },
            RpcPurpose::FireAndForget => {}
        }
    }

    /// Records the time for which the coordinator has waited for a node in vain.
    pub(super) fn record_latency(&mut self, node: NodeId, sent_at: Nanos) {
        if node != self.me {
            let elapsed = self.env.now().since(sent_at).as_micros();
            self.latencies.record(node, u64::try_from(elapsed).unwrap_or(u64::MAX));
        }
    }

    /// A data core will not respond. Another node's coordinator gets no response either: it has to
    /// treat the request as in doubt.
    pub fn on_response_lost(&mut self, rpc_id: u64) {
        if let Some(id @ FastId::Round { .. }) = FastId::decode(rpc_id) {
            return self.run_direct_rounds(|rounds| rounds.on_reply(rounds.me, id, None));
        }
        if let Some(id) = self.requests.remove_step(rpc_id, self.me) {
            return self.handle_input(id, Input::NodeFailed(self.me));
        }
        self.promote(rpc_id);
        if let Some(rpc) = self.requests.remove_rpc(rpc_id) {
            self.abandon_rpc(rpc);
        }
    }

    fn abandon_rpc(&mut self, rpc: PendingRpc) {
        match rpc.purpose {
            RpcPurpose::Inbound { lane, bytes, .. } => {
                bytes.into_iter().for_each(|it| self.lanes[lane].finish_request(rpc.node, it))
            }
            RpcPurpose::Request { id, .. } => self.handle_input(id, Input::NodeFailed(rpc.node)),
            purpose => self.events.push_back(CoordinationEvent::ResponseLost(purpose)),
        }
    }

    pub(super) fn store_hint(&mut self, hint: OutgoingRequest) {
        let core = self.partition_map.core_of(hint.partition);
        let measure_ahead = || -> usize {
            let unstored = self.requests.list_unstored_hints();
            let ahead = unstored.filter(|it| self.partition_map.core_of(it.partition) == core);
            ahead.map(OutgoingRequest::size).sum()
        };
        if hint.size() >= MIN_LARGE_HINT_BYTES && measure_ahead() >= MAX_UNSTORED_HINT_BYTES {
            return self.refused_hints.push(hint, self.me);
        }
        let purpose = RpcPurpose::StoreHint(Box::new(hint.clone()));
        let rpc = PendingRpc { node: self.me, purpose, sent_at: self.env.now() };
        let request =
            hint.into_shard_request(self.requests.add_rpc(rpc), self.replica_sets.version());
        self.env.send(core, CoreMessage::StoreHint(request));
    }

    pub(super) fn store_refused_hints(&mut self) {
        let (hints, dropped) = self.refused_hints.take();
        if dropped > 0 {
            self.env.log(&format!(
                "replaced {dropped} hints by hints for their whole partitions, because the data \
                 cores are busy or their disk is full; their delivery takes longer; check load and \
                 disk of this node"
            ));
        }
        hints.into_iter().for_each(|hint| self.store_hint(hint));
    }
}
