//! Requests to replicas, on this node and on others, and their responses.

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::peer::PeerMessage;
use coronet_probe::{Bug, seeded};
use coronet_ring::coordinate::message::{
    Durability, ReplicaError, ReplicaRequest, ReplicaResponse,
};
use coronet_ring::coordinate::quorum::ReplicaSet;
use coronet_ring::{Cycle, KeyspaceId, NodeId, PartitionId, Topology, key_hash};

use super::ClusterState;
use super::inbound::InboundRequest;
use super::link::compute_timeout_micros;
use super::pending_rpc::{PendingRpc, RpcPurpose};
use super::requests::{Input, RequestInfo, count_object_bytes};
use crate::node::{CoreMessage, HintDelivery, NodeEnv, PartitionHint, ShardRequest};

#[derive(Clone)]
pub(super) struct OutgoingRequest {
    pub keyspace: KeyspaceId,
    pub partition: PartitionId,
    pub key: Vec<u8>,
    pub deadline: Option<Nanos>,
    /// The cycle in which the operation began.
    pub cycle: Cycle,
    pub request: ReplicaRequest,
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

    /// Stores a partition hint on this node: a merge without key and object.
    pub(super) fn for_partition(hint: PartitionHint) -> Self {
        OutgoingRequest {
            keyspace: hint.keyspace,
            partition: hint.partition,
            key: Vec::new(),
            cycle: Cycle(u64::MAX), // without an object it is never outdated
            deadline: None,
            request: build_merge_request(Vec::new(), Some(hint.target)),
        }
    }

    /// Bytes of the key and the object.
    pub(super) fn size(&self) -> usize {
        let object = match &self.request {
            ReplicaRequest::Merge { object, .. } => object.len(),
            _ => 0,
        };
        self.key.len() + object
    }

    fn into_shard_request(self, rpc_id: u64) -> ShardRequest {
        ShardRequest {
            rpc_id,
            keyspace: self.keyspace,
            partition: self.partition,
            key: self.key,
            deadline: self.deadline,
            cycle: self.cycle,
            request: self.request,
        }
    }
}

fn build_merge_request(object: Vec<u8>, hint_for: Option<NodeId>) -> ReplicaRequest {
    ReplicaRequest::Merge { object, durability: Durability::Durable, hint_for }
}

impl<E: NodeEnv> ClusterState<E> {
    /// Sends a request to a node, which may be this one. After an error the request was not sent,
    /// and the caller treats it as refused by the replica.
    pub(super) fn send_request(
        &mut self,
        to: NodeId,
        request: OutgoingRequest,
        purpose: RpcPurpose,
    ) -> Result<(), ReplicaError> {
        let now = self.env.now();
        let rpc_id = self.requests.add_rpc(PendingRpc { node: to, purpose, sent_at: now });
        if to == self.config.node_id() {
            self.send_to_shard(request.into_shard_request(rpc_id));
            return Ok(());
        }
        let deadline = request.deadline;
        let timeout_us = deadline.map_or(0, |deadline| compute_timeout_micros(deadline, now));
        let message = PeerMessage::Request {
            rpc_id,
            topology: self.members.topology_version(),
            timeout_us,
            cycle: request.cycle,
            keyspace: request.keyspace.0,
            partition: request.partition,
            key: request.key,
            request: request.request,
        };
        let sent = self.links.send_request(to, &message, deadline);
        if sent.is_err() {
            self.requests.remove_rpc(rpc_id);
        }
        sent
    }

    fn send_to_shard(&self, request: ShardRequest) {
        let core = self.partition_map.core_of(request.partition);
        self.env.send(core, CoreMessage::ShardRequest(request));
    }

    /// Starts the requests of other nodes for whose responses there is room.
    pub(super) fn start_inbound_requests(&mut self) {
        while let Some((from, request)) =
            self.inbound.start_next_request(|node| self.links.undelivered_bytes(node))
        {
            self.start_inbound_request(from, request);
        }
    }

    fn start_inbound_request(&mut self, from: NodeId, inbound: InboundRequest) {
        let InboundRequest { message, bytes, arrived } = inbound;
        let PeerMessage::Request {
            rpc_id,
            topology,
            timeout_us,
            keyspace,
            partition,
            key,
            cycle,
            mut request,
        } = message
        else {
            return;
        };
        let now = self.env.now();
        let timeout = Duration::from_micros(u64::from(timeout_us));
        let deadline = (timeout_us > 0).then(|| arrived.after(timeout));
        if deadline.is_some_and(|deadline| deadline <= now) {
            // The coordinator no longer waits for a response.
            return self.finish_inbound_request(from, bytes);
        }
        let has_key = request.has_key();
        let is_valid = key.len() <= self.config.max_key_bytes
            && u32::from(partition.0) < self.partition_map.partitions()
            && (!has_key
                || (!key.is_empty()
                    && self.partition_map.partition_of_hash(key_hash(&key)) == partition));
        let keyspace = KeyspaceId(keyspace);
        let refusal = match is_valid {
            false => Some(ReplicaError::Invalid),
            true if self.collection.cycle().is_outdated_in(cycle) => Some(ReplicaError::Outdated),
            true => self.check_replica(topology, keyspace, partition, &request).err(),
        };
        if let Some(error) = refusal {
            let response = ReplicaResponse::Refused(error);
            self.links.send(from, &PeerMessage::Response { rpc_id, response });
            return self.finish_inbound_request(from, bytes);
        }
        // A coordinator that does not know of the change leaves out the new replicas.
        if Some(topology) < self.members.topology().and_then(Topology::changing_since)
            && let ReplicaRequest::Apply { hint_for, .. } | ReplicaRequest::Merge { hint_for, .. } =
                &mut request
        {
            *hint_for =
                hint_for.or(self.find_successor(self.config.node_id(), keyspace, partition));
        }
        let purpose = RpcPurpose::Inbound { rpc_id, bytes, deadline };
        let rpc_id = self.requests.add_rpc(PendingRpc { node: from, purpose, sent_at: now });
        self.send_to_shard(ShardRequest {
            rpc_id,
            keyspace,
            partition,
            key,
            deadline,
            cycle,
            request,
        });
    }

    /// Refuses requests of a coordinator that takes this node for a replica because its topology is
    /// outdated: it would miss what the present replicas have.
    fn check_replica(
        &self,
        topology: u64,
        keyspace: KeyspaceId,
        partition: PartitionId,
        request: &ReplicaRequest,
    ) -> Result<(), ReplicaError> {
        let known = self.members.topology();
        let is_recent = known.is_none_or(|known| topology >= known.compatible_since());
        let is_fallback = matches!(
            request,
            ReplicaRequest::Apply { hint_for: Some(_), .. }
                | ReplicaRequest::Merge { hint_for: Some(_), .. }
        );
        match is_recent
            || is_fallback
            || self.is_replica(self.config.node_id(), keyspace, partition)
        {
            true => Ok(()),
            false => Err(ReplicaError::NotReplica),
        }
    }

    /// Whether writes go to a node, by the topology that this node knows.
    fn is_replica(&self, node: NodeId, keyspace: KeyspaceId, partition: PartitionId) -> bool {
        let replicas = self.find_replicas(keyspace, partition);
        replicas.replicas.iter().any(|peer| peer.node == node)
            || replicas.moving.iter().any(|moving| moving.peer.node == node)
    }

    fn find_replicas(&self, keyspace: KeyspaceId, partition: PartitionId) -> Rc<ReplicaSet> {
        self.members.replicas(partition, self.replica_count(keyspace))
    }

    /// N of a keyspace; `cluster.replicas` if it has no definition.
    pub(super) fn replica_count(&self, keyspace: KeyspaceId) -> u8 {
        self.members.gossip.keyspace(keyspace).map_or(self.config.replicas, |defined| defined.n)
    }

    fn find_successor(
        &self,
        node: NodeId,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) -> Option<NodeId> {
        self.members.topology()?.successor(node, partition, self.replica_count(keyspace))
    }

    /// `bytes`: size of the request, returned as credit.
    fn finish_inbound_request(&mut self, from: NodeId, bytes: u64) {
        self.links.record_consumed(from, bytes);
        self.inbound.finish_request(from);
    }

    /// Drops the requests of a node that no longer waits for their responses; returns their size.
    pub(super) fn drop_inbound_requests(&mut self, from: NodeId) -> u64 {
        self.requests.drop_inbound_rpcs(from) + self.inbound.remove(from)
    }

    /// Ends RPCs that will get no response.
    pub(super) fn expire_rpcs(&mut self, now: Nanos) {
        for rpc in self.requests.take_expired_rpcs(now) {
            match &rpc.purpose {
                RpcPurpose::Inbound { bytes, .. } => self.finish_inbound_request(rpc.node, *bytes),
                RpcPurpose::AntiEntropy { session, key, .. } => {
                    self.on_session_response_lost(*session, key);
                }
                _ => {}
            }
        }
    }

    /// A response from another node, or from a data core of this one (`from` is this node).
    pub(super) fn on_response(&mut self, from: NodeId, rpc_id: u64, response: ReplicaResponse) {
        if !self.requests.admit_response(rpc_id, from, self.config.node_id()) {
            return;
        }
        let is_last = !matches!(response, ReplicaResponse::Applied { stored: false, .. });
        let Some(rpc) = self.requests.on_response(rpc_id, is_last) else { return };
        match rpc.purpose {
            RpcPurpose::Inbound { rpc_id, bytes, .. } => {
                self.inbound.record_response(rpc.node, count_object_bytes(&response));
                self.links.send(rpc.node, &PeerMessage::Response { rpc_id, response });
                if is_last {
                    self.finish_inbound_request(rpc.node, bytes);
                }
            }
            RpcPurpose::Request { id, partition } => {
                self.record_latency(from, rpc.sent_at);
                self.handle_input(id, Input::Response { from, partition, response });
            }
            RpcPurpose::HintDelivery(delivery) => {
                let is_stored = response == ReplicaResponse::Stored;
                self.env.send(delivery.core, CoreMessage::HintResponse { delivery, is_stored });
            }
            RpcPurpose::AntiEntropy { session, key, cycle } => {
                self.on_session_response(session, from, &key, cycle, response);
            }
            RpcPurpose::KeyspaceCheck { keyspace, core } => {
                self.on_keyspace_check(from, keyspace, core, &response);
            }
            RpcPurpose::StoreHint(hint) => {
                if let ReplicaResponse::Refused(ReplicaError::Busy | ReplicaError::DiskFull) =
                    response
                {
                    self.refused_hints.push(*hint, self.config.node_id());
                }
            }
            RpcPurpose::FireAndForget => {}
        }
    }

    /// Records the time until a node responded, or until the coordinator stopped waiting.
    pub(super) fn record_latency(&mut self, node: NodeId, sent_at: Nanos) {
        if node != self.config.node_id() {
            let elapsed = self.env.now().since(sent_at).as_micros();
            self.members.latencies.record(node, u64::try_from(elapsed).unwrap_or(u64::MAX));
        }
    }

    /// A data core will not respond. Another node's coordinator gets no response either: it has to
    /// treat the request as in doubt.
    pub(super) fn on_response_lost(&mut self, rpc_id: u64) {
        let Some(rpc) = self.requests.remove_rpc(rpc_id) else { return };
        match &rpc.purpose {
            RpcPurpose::Inbound { bytes, .. } => self.finish_inbound_request(rpc.node, *bytes),
            RpcPurpose::Request { id, .. } => self.handle_input(*id, Input::NodeFailed(rpc.node)),
            RpcPurpose::AntiEntropy { session, key, .. } => {
                self.on_session_response_lost(*session, key);
            }
            _ => {}
        }
    }

    /// A node will not respond to pending requests.
    pub(super) fn on_node_lost(&mut self, node: NodeId) {
        self.refresh_placement();
        for id in self.requests.fail_rpcs(node) {
            self.handle_input(id, Input::NodeFailed(node));
        }
        self.abort_sessions_with(node);
    }

    /// Stores a hint on this node.
    pub(super) fn store_hint(&mut self, hint: OutgoingRequest) {
        let purpose = RpcPurpose::StoreHint(Box::new(hint.clone()));
        let rpc = PendingRpc { node: self.config.node_id(), purpose, sent_at: self.env.now() };
        let request = hint.into_shard_request(self.requests.add_rpc(rpc));
        self.env
            .send(self.partition_map.core_of(request.partition), CoreMessage::StoreHint(request));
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

    /// The target of a hint, or a reachable replica if the target is no longer a replica.
    fn choose_hint_receiver(&self, delivery: &HintDelivery) -> NodeId {
        let keyspace = delivery.keyspace;
        let partition = delivery.partition;
        if self.members.topology().is_some_and(Topology::is_settling)
            && let Some(successor) = self.find_successor(delivery.target, keyspace, partition)
        {
            return successor;
        }
        if self.is_replica(delivery.target, keyspace, partition) {
            return delivery.target;
        }
        let replicas = self.find_replicas(keyspace, partition);
        let mut reachable = replicas.replicas.iter().filter(|peer| peer.alive);
        reachable.next().map_or(delivery.target, |peer| peer.node)
    }

    pub(super) fn deliver_hint(&mut self, delivery: HintDelivery) {
        let target = self.choose_hint_receiver(&delivery);
        // The target's successor may have copied the partition already.
        let hint_for = self.find_successor(target, delivery.keyspace, delivery.partition);
        let core = delivery.core;
        let request = OutgoingRequest {
            keyspace: delivery.keyspace,
            partition: delivery.partition,
            key: delivery.key.clone(),
            cycle: delivery.cycle,
            deadline: None,
            request: build_merge_request(delivery.object.clone(), hint_for),
        };
        let delivery = Box::new(delivery);
        if seeded(Bug::HintDeletedWhenSent) {
            let _ = self.send_request(target, request, RpcPurpose::FireAndForget);
            let response = CoreMessage::HintResponse { delivery, is_stored: true };
            return self.env.send(core, response);
        }
        // After a failure the next replay sends the hint again.
        let _ = self.send_request(target, request, RpcPurpose::HintDelivery(delivery));
    }
}
