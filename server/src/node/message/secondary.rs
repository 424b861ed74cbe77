//! Messages for a secondary control core.

use std::collections::BTreeMap;

use coronet_peer::PeerHandshake;
use coronet_ring::rpc::Call;
use coronet_ring::{Cycle, KeyspaceId, NodeId, PartitionId};

use crate::node::replica_sets::PlacementView;

#[derive(Debug, Clone)]
pub enum SecondaryMessage {
    /// Sends the request of a transfer or rebuild, so that this core receives and decodes the page.
    FetchPage(Box<(PageCall, Call)>),
    /// Comes through every data core, ahead of the requests that the core has begun under this
    /// view. With an older view the coordinator of an applied write could leave out new replicas.
    Placement(PlacementView),
    Links(Box<LinkPlan>),
    /// A cycle of garbage collection has begun.
    Cycle(Cycle),
    CollectStats {
        collection: u64,
    },
    Ping,
}

#[derive(Debug, Clone, Copy)]
pub struct PageCall {
    pub session: u64,
    pub source: NodeId,
    pub keyspace: KeyspaceId,
    pub partition: PartitionId,
    pub cycle: Cycle,
}

/// The nodes to which the primary lane is linked, and how this node introduces itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkPlan {
    pub handshake: PeerHandshake,
    pub peers: BTreeMap<NodeId, LinkedPeer>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkedPeer {
    pub address: String,
    pub control_cores: u8,
}
