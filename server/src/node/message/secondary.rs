//! Messages between the primary control core and the secondary ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use coronet_lsm::env::Nanos;
use coronet_net::codec::OperatorCommand;
use coronet_net::front_end::view::{Figures, NodeView};
use coronet_net::peer::PeerHandshake;
use coronet_ring::consensus::Operation;
use coronet_ring::coordinate::Micros;
use coronet_ring::rpc::{Advertisement, Call, Reply};
use coronet_ring::time::TimeBase;
use coronet_ring::{CoreId, Cycle, KeyspaceId, NodeId, PartitionId, Subpartition};

use super::batch::{ControlBatch, DataBatch};
use super::{ReplyAddress, ReplyTo};
use crate::node::counters::{ClientStats, CoordinationCounters};
use crate::node::live_settings::RespSettings;
use crate::node::replica_sets::PlacementView;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterTime {
    pub(crate) base: TimeBase,
    pub(crate) is_confirmed: bool,
    /// When a node last returned, which may have had another time.
    pub(crate) linked_at: Nanos,
}

/// The first ten go to other cores; the released `CoreMessage` can get no further variant.
#[derive(Debug, Clone)]
pub enum SecondaryMessage {
    /// For a data core.
    Time(ClusterTime),
    /// For a data core.
    FromControl(Arc<ControlBatch>),
    /// For a data core.
    RespSettings(RespSettings),
    /// For a data core.
    RespView(Arc<NodeView>),
    /// For the primary control core.
    RespNews(Box<RespNews>),
    /// For any control core.
    FromData(Arc<DataBatch>),
    /// For any control core.
    Consensus(Box<ConsensusRequest>),
    /// For the primary control core.
    PageFetched(Box<(PageCall, Reply)>),
    /// For the primary control core.
    Command(Box<(ReplyAddress, OperatorCommand)>),
    /// For the primary control core, ahead of the other counters of a data core.
    ClientStats {
        collection: u64,
        clients: Box<ClientStats>,
    },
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

/// What a data core contributes to the [`NodeView`].
#[derive(Debug, Clone)]
pub enum RespNews {
    Figures(CoreId, Figures),
    /// Of another node.
    Advertisement(Advertisement),
    /// A client has sent CLUSTER.
    ClusterClient,
}

#[derive(Debug, Clone, Copy)]
pub struct PageCall {
    pub session: u64,
    pub source: NodeId,
    pub keyspace: KeyspaceId,
    pub partition: PartitionId,
    pub cycle: Cycle,
}

/// A conditional write or a linearizable read.
#[derive(Debug, Clone)]
pub struct ConsensusRequest {
    /// `None` for a sweep, and for the operation of another node.
    pub client: Option<ReplyTo>,
    pub keyspace: KeyspaceId,
    pub leaf: Subpartition,
    pub key: Vec<u8>,
    pub deadline: Micros,
    pub operation: Operation,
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

/// Sent at once when a link changes or overload begins, otherwise with the next tick.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SecondaryStatus {
    /// The nodes to which all links of the core are up, with their latency class.
    pub connected: BTreeMap<NodeId, u8>,
    pub is_overloaded: bool,
    pub has_refused_hints: bool,
    pub counters: CoordinationCounters,
}
