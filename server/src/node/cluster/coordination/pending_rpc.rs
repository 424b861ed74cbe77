//! One request to a replica whose response is pending.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::rpc::CallKind;
use coronet_ring::{CoreId, Cycle, KeyspaceId, NodeId, PartitionId};

use super::rpc::OutgoingRequest;
use crate::node::HintDelivery;
use crate::node::cluster::peers::LaneId;

/// Longest wait for the response to a read repair, an anti-entropy request, a hint or a keyspace
/// check, beyond the time that its object takes on a slow network.
pub const BACKGROUND_RPC_TIMEOUT: Duration = Duration::from_secs(30);
/// At 1 Mbit/s, each MiB of a hinted object extends the timeout by 8 s.
const SLOWEST_NETWORK_BYTES_PER_SECOND: usize = 128 << 10;
/// A request of another node counts as processed 1 s after its deadline, so that a stuck data core
/// does not block requests to the other cores.
const INBOUND_GRACE_PERIOD: Duration = Duration::from_secs(1);

pub struct SessionRpc {
    pub session: u64,
    /// Empty if the request concerns the partition.
    pub key: Vec<u8>,
    pub cycle: Cycle,
}

/// The kind of an inventory, with the number that its planner has chosen.
#[derive(Clone, Copy)]
pub enum InventoryRpc {
    Totals(u64),
    Garbage(u64),
}

pub enum RpcPurpose {
    Request {
        id: u64,
        partition: PartitionId,
        kind: CallKind,
    },
    /// Read repair: the response is ignored.
    FireAndForget,
    /// Stores a hint on a data core of this node; holds the request for a retry.
    StoreHint(Box<OutgoingRequest>),
    HintDelivery(Box<HintDelivery>),
    /// A request of a relay, with its number in the gateway.
    Relay(u64),
    /// A request of a session that compares or repairs replicas.
    AntiEntropy(SessionRpc),
    Inventory(InventoryRpc),
    /// An operator's command, with the number of its job.
    Command(u64),
    /// Tells another node where Redis clients reach this one; with the revision of that message.
    Advertisement(u64),
    /// The loaded scripts with a lower number.
    Scripts {
        end: u64,
    },
    /// Checks whether a data core of another node serves a new keyspace.
    KeyspaceCheck {
        keyspace: KeyspaceId,
        core: CoreId,
    },
    /// A request of another node's coordinator, which chose `rpc_id`. `bytes` are returned as
    /// credit with the last response, unless the request has left its room at its arrival.
    Inbound {
        lane: LaneId,
        rpc_id: u64,
        bytes: Option<u64>,
        deadline: Option<Nanos>,
    },
}

pub(super) struct PendingRpc {
    /// The node that responds; for [`RpcPurpose::Inbound`] the node that has sent the request.
    pub node: NodeId,
    pub purpose: RpcPurpose,
    pub sent_at: Nanos,
}

impl PendingRpc {
    /// Credit that is owed for the request of another node.
    pub(super) fn inbound_bytes(&self) -> u64 {
        match self.purpose {
            RpcPurpose::Inbound { bytes, .. } => bytes.unwrap_or(0),
            _ => 0,
        }
    }

    pub(super) fn is_inbound(&self) -> bool {
        matches!(self.purpose, RpcPurpose::Inbound { .. })
    }

    pub(super) fn is_inbound_from(&self, on_lane: LaneId, node: NodeId) -> bool {
        self.node == node
            && matches!(self.purpose, RpcPurpose::Inbound { lane, .. } if lane == on_lane)
    }

    pub(super) fn is_hint_delivery_to(&self, node: NodeId) -> bool {
        self.node == node && matches!(self.purpose, RpcPurpose::HintDelivery(_))
    }

    pub(super) fn is_expired(&self, now: Nanos) -> bool {
        let age = now.since(self.sent_at);
        match &self.purpose {
            RpcPurpose::FireAndForget
            | RpcPurpose::StoreHint(_)
            | RpcPurpose::Relay(_)
            | RpcPurpose::AntiEntropy(_)
            | RpcPurpose::Inventory(_)
            | RpcPurpose::Command(_)
            | RpcPurpose::Advertisement(_)
            | RpcPurpose::Scripts { .. }
            | RpcPurpose::KeyspaceCheck { .. } => age >= BACKGROUND_RPC_TIMEOUT,
            RpcPurpose::HintDelivery(delivery) => {
                let seconds = delivery.object.len() / SLOWEST_NETWORK_BYTES_PER_SECOND;
                age >= BACKGROUND_RPC_TIMEOUT + Duration::from_secs(seconds as u64)
            }
            RpcPurpose::Inbound { deadline: Some(deadline), .. } => {
                now.since(*deadline) >= INBOUND_GRACE_PERIOD
            }
            RpcPurpose::Inbound { deadline: None, .. } => age >= BACKGROUND_RPC_TIMEOUT,
            // The RPC ends with its client request.
            RpcPurpose::Request { .. } => false,
        }
    }
}
