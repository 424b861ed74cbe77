//! Checks the requests of other nodes and of relays before they reach a data core.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use coronet_peer::PeerMessage;
use coronet_peer::record::Record;
use coronet_ring::rpc::{CallKind, ReplicaError};
use coronet_ring::{Cycle, KeyspaceId, PartitionId, PartitionMap};

use crate::node::ShardRequest;
use crate::node::cluster::peers::InboundRequest;
use crate::node::replica_sets::ReplicaSets;

pub struct Admission {
    partition_map: PartitionMap,
    max_key_bytes: usize,
    /// This node's cycle of garbage collection.
    cycle: Cycle,
    /// The version of the topology with which a restart would begin; 0 on a secondary control core.
    stored_topology: Rc<Cell<u64>>,
}

impl Admission {
    pub(super) fn new(partition_map: PartitionMap, max_key_bytes: usize) -> Self {
        Admission { partition_map, max_key_bytes, cycle: Cycle(0), stored_topology: Rc::default() }
    }

    pub fn cycle(&self) -> Cycle {
        self.cycle
    }

    pub fn set_cycle(&mut self, cycle: Cycle) {
        self.cycle = cycle;
    }

    /// The task that stores the view sets the cell once its write is durable.
    pub fn share_stored_topology(&self) -> Rc<Cell<u64>> {
        Rc::clone(&self.stored_topology)
    }

    /// Whether the partition exists and, if the request has a key, contains it.
    #[inline]
    pub fn is_valid_target(&self, partition: PartitionId, key: &[u8], kind: CallKind) -> bool {
        key.len() <= self.max_key_bytes
            && u32::from(partition.0) < self.partition_map.partitions()
            && (!kind.has_key()
                || (!key.is_empty() && self.partition_map.partition_of(key) == partition))
    }

    /// Whether a record belongs to a client's request, and [`Self::check_request`] would pass it.
    #[inline]
    pub(super) fn can_route(&self, record: &Record<'_>) -> bool {
        record.timeout_us > 0
            && (1..=self.max_key_bytes).contains(&record.key.len())
            && self.partition_map.partition_of(record.key) == record.partition
            && !self.cycle.is_outdated_in(record.cycle)
    }

    #[inline]
    pub(super) fn check_request(
        &self,
        request: &ShardRequest,
        kind: CallKind,
        sets: &ReplicaSets,
    ) -> Result<(), ReplicaError> {
        match self.is_valid_target(request.partition, &request.key, kind) {
            false => Err(ReplicaError::Invalid),
            true if self.cycle.is_outdated_in(request.cycle) => Err(ReplicaError::Outdated),
            true if self.is_listing_early(kind, sets) => Err(ReplicaError::Busy),
            true => Ok(()),
        }
    }

    /// Whether a transfer would list this node before it has stored the change. After a restart it
    /// would then accept writes that pass no fence and never reach the new replicas.
    #[inline]
    fn is_listing_early(&self, kind: CallKind, sets: &ReplicaSets) -> bool {
        (kind.is_transfer_listing() || kind == CallKind::ListRegisters)
            && sets.topology().is_some_and(|known| {
                known.target().is_some() && self.stored_topology.get() < known.placed_since()
            })
    }
}

/// The result still has the RPC id of the other node.
#[inline]
pub(super) fn to_shard_request(inbound: InboundRequest) -> Option<ShardRequest> {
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
