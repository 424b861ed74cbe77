//! Checks the requests of other nodes and passes them to the data cores.

use std::time::Duration;

use coronet_net::peer::PeerMessage;
use coronet_ring::coordinate::message::{ReplicaError, ReplicaRequest, ReplicaResponse};
use coronet_ring::{KeyspaceId, NodeId, PartitionId};

use super::coordination::Coordination;
use super::inbound::InboundRequest;
use super::lanes::{Lane, LaneId};
use super::pending_rpc::{PendingRpc, RpcPurpose};
use crate::node::{NodeEnv, ShardRequest};

impl Lane {
    fn start_next_request(&mut self) -> Option<(NodeId, InboundRequest)> {
        self.inbound.start_next_request(|node| self.links.undelivered_bytes(node))
    }

    /// `bytes`: size of the request, returned as credit.
    pub(super) fn finish_request(&mut self, from: NodeId, bytes: u64) {
        self.links.record_consumed(from, bytes);
        self.inbound.finish_request(from);
    }
}

impl<E: NodeEnv> Coordination<E> {
    /// Starts the requests of other nodes for whose responses there is room.
    pub(super) fn start_inbound_requests(&mut self) {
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
        if let Err(error) = self.check_request(&request) {
            let response = ReplicaResponse::Refused(error);
            self.lanes[lane].links.send(from, &PeerMessage::Response { rpc_id, response });
            return self.lanes[lane].finish_request(from, bytes);
        }
        let purpose = RpcPurpose::Inbound { lane, rpc_id, bytes, deadline };
        request.rpc_id = self.requests.add_rpc(PendingRpc { node: from, purpose, sent_at: now });
        self.send_to_shard(request);
    }

    /// Whether the partition exists and, if the request has a key, contains it.
    pub(super) fn is_valid_target(
        &self,
        partition: PartitionId,
        key: &[u8],
        request: &ReplicaRequest,
    ) -> bool {
        key.len() <= self.max_key_bytes
            && u32::from(partition.0) < self.partition_map.partitions()
            && (!request.has_key()
                || (!key.is_empty() && self.partition_map.partition_of(key) == partition))
    }

    fn check_request(&self, request: &ShardRequest) -> Result<(), ReplicaError> {
        match self.is_valid_target(request.partition, &request.key, &request.request) {
            false => Err(ReplicaError::Invalid),
            true if self.cycle.is_outdated_in(request.cycle) => Err(ReplicaError::Outdated),
            true if self.is_listing_early(&request.request) => Err(ReplicaError::Busy),
            true => Ok(()),
        }
    }

    /// Whether a transfer would list this node before it has stored the change. After a restart it
    /// would then accept writes that pass no fence and never reach the new replicas.
    fn is_listing_early(&self, request: &ReplicaRequest) -> bool {
        matches!(request, ReplicaRequest::ListLeaves { is_transfer: true, .. })
            && self.replica_sets.topology().is_some_and(|known| {
                known.target().is_some() && self.stored_topology.get() < known.placed_since()
            })
    }

    /// Drops the requests of a node that no longer waits for their responses; returns their size.
    pub(super) fn drop_inbound_requests(&mut self, lane: LaneId, from: NodeId) -> u64 {
        self.requests.drop_inbound_rpcs(lane, from) + self.lanes[lane].inbound.remove(from)
    }
}

/// The result still has the RPC id of the other node.
fn to_shard_request(inbound: InboundRequest) -> Option<ShardRequest> {
    let PeerMessage::Request {
        rpc_id,
        topology,
        timeout_us,
        keyspace,
        partition,
        key,
        cycle,
        request,
    } = inbound.message
    else {
        return None;
    };
    let timeout = Duration::from_micros(u64::from(timeout_us));
    let deadline = (timeout_us > 0).then(|| inbound.arrived.after(timeout));
    let keyspace = KeyspaceId(keyspace);
    Some(ShardRequest { rpc_id, keyspace, partition, key, deadline, topology, cycle, request })
}
