//! Messages for a control core.

use std::collections::BTreeMap;
use std::sync::Arc;

use coronet_front_end::view::Figures;
use coronet_net::report::ReportKind;
use coronet_ring::coordinate::feed::FeedRequest;
use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::coordinate::list::ListRequest;
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::rpc::{Advertisement, AppliedWrite, PutOptions, PutRequest, Reply};
use coronet_ring::{CoreId, Cycle, KeyspaceId, Micros, NodeId, PartitionId, Subpartition, rpc};

use super::control_layout::ControlId;
use super::{
    AdminCommand, ClientReply, ClusterCommand, CoreDone, DataBatch, IngestionResult,
    KeyspaceCommand, PageCall, ReplyAddress,
};
use crate::node::counters::{ClientStats, CoordinationCounters, CoreStats};
use crate::node::monitor::{CoreCondition, CoreReport, Viewer};

/// The first six variants go to any control core, the others to the primary one.
#[derive(Debug)]
pub enum ControlMessage {
    Coordinate(Box<CoordinatedRequest>),
    Propose(Box<ConsensusRequest>),
    /// An inquiry has found the write applied that another node has forwarded under this id.
    Applied {
        forwarded_as: u64,
        outcome: Box<RequestOutcome>,
    },
    /// The requests and answers of the fast path.
    Batch(Arc<DataBatch>),
    /// A data core's response to a [`ShardRequest`].
    Response {
        rpc_id: u64,
        response: Reply,
    },
    /// A data core will not respond: the request may or may not have been applied.
    ResponseLost {
        rpc_id: u64,
    },
    SecondaryStatus {
        from: ControlId,
        status: Box<SecondaryStatus>,
    },
    PageFetched(Box<(PageCall, Reply)>),
    Ingested(IngestionResult),
    DeliverHint(HintDelivery),
    DeliverPartitionHint(PartitionHint),
    /// All incomplete partitions of a data core.
    Rebuild(Vec<Loss>),
    Collected(CollectionReport),
    CleanedUp {
        core: CoreId,
        stage: u64,
    },
    /// A client creates, alters or lists keyspaces.
    Keyspace {
        reply_to: ReplyAddress,
        command: KeyspaceCommand,
    },
    KeyspaceDefined(DefinitionResult),
    /// A client requests members and placement.
    Topology(ReplyAddress),
    /// An operator changes the cluster, or a node wants to join it.
    Cluster {
        reply_to: ReplyAddress,
        command: ClusterCommand,
    },
    /// A client requests the counters of this node.
    Stats(ReplyAddress),
    Admin {
        reply_to: ReplyAddress,
        command: AdminCommand,
    },
    AdminDone(CoreDone),
    RespNews(Box<RespNews>),
    /// Precedes the `CoreStats` of a data core.
    ClientStats {
        collection: u64,
        clients: Box<ClientStats>,
    },
    CoreStats {
        collection: u64,
        stats: Box<CoreStats>,
        cpu_micros: Option<(CoreId, u64)>,
    },
    /// A client requests health, status or metrics.
    Report {
        reply_to: ReplyAddress,
        kind: ReportKind,
        viewer: Viewer,
    },
    CoreReport(Box<CoreReport>),
    /// Precedes the `Pong` of a core whose shell measures CPU time.
    CpuTime {
        core: CoreId,
        thread: CoreId,
        micros: u64,
    },
    Pong {
        core: CoreId,
        condition: CoreCondition,
    },
}

/// A client request that the owning data core cannot serve alone.
#[derive(Debug)]
pub struct CoordinatedRequest {
    pub reply_to: Box<ClientReply>,
    pub keyspace: KeyspaceId,
    /// N of the keyspace.
    pub n: u8,
    /// The leaf of the key; in [`PartitionId::NONE`] for listings.
    pub leaf: Subpartition,
    /// Empty for listings.
    pub key: Vec<u8>,
    pub operation: Operation,
    /// The cycle in which the data core did its part.
    pub cycle: Cycle,
}

#[derive(Debug)]
pub enum Operation {
    Get {
        request: GetRequest,
        /// The copy of this node, if it is a replica and had it in memory.
        own_copy: Option<Option<Vec<u8>>>,
    },
    Put {
        request: PutRequest,
        /// The first replica of the key is to issue the write, so that it does not collide.
        is_for_first_replica: bool,
    },
    /// A write that this node has applied already.
    PutApplied {
        options: PutOptions,
        applied: AppliedWrite,
        /// The data core chooses this id and reports the commit under it, see
        /// [`Self::first_rpc_id`].
        rpc_id: u64,
    },
    List(ListRequest),
    Watch(Box<FeedRequest>),
}

impl Operation {
    /// Each data core has its own range of RPC ids; the ids of the control core are below all of
    /// these ranges.
    pub(in crate::node) fn first_rpc_id(core: CoreId) -> u64 {
        (u64::from(core.0) + 1) << 48
    }
}

/// A conditional write or a linearizable read.
#[derive(Debug, Clone)]
pub struct ConsensusRequest {
    /// `None` for a sweep, and for the operation of another node.
    pub client: Option<Box<ClientReply>>,
    pub keyspace: KeyspaceId,
    pub leaf: Subpartition,
    pub key: Vec<u8>,
    pub deadline: Micros,
    pub operation: rpc::operation::Operation,
    /// The id under which a control core awaits the result for another node, while a data core tries a direct round.
    pub forwarded_as: Option<u64>,
    /// A direct round has proposed the write.
    pub has_lost_attempt: bool,
    /// That of the data core, which also sees the direct rounds of other nodes. 0 if it is unknown.
    pub highest_ballot: rpc::register::Ballot,
}

/// What a data core contributes to the [`NodeView`].
#[derive(Debug, Clone)]
pub enum RespNews {
    Figures(CoreId, Figures),
    /// Of another node.
    Advertisement(Advertisement),
    /// A client has sent CLUSTER.
    ClusterClient,
    /// A client has sent SCRIPT LOAD.
    ScriptLoaded,
    /// Those that another node has loaded.
    Scripts(Box<[u8]>),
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

#[derive(Debug, Clone, Copy)]
pub struct CollectionReport {
    pub core: CoreId,
    /// If false, the control core repeats the task.
    pub is_done: bool,
    /// A ghost may have spread since the previous report.
    pub is_disturbed: bool,
    /// The cycle of the core's newest candidate for collection.
    pub last_garbage: Cycle,
}

/// A partition of this node has lost data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loss {
    pub partition: PartitionId,
    /// Distinguishes a further loss during the rebuild.
    pub number: u64,
}

/// A replica has missed writes of a partition that have no hints of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionHint {
    pub target: NodeId,
    pub keyspace: KeyspaceId,
    pub partition: PartitionId,
}

/// A hint on its way to the replica that missed the object.
#[derive(Debug)]
pub struct HintDelivery {
    pub target: NodeId,
    /// The data core that stores the hint.
    pub core: CoreId,
    pub keyspace: KeyspaceId,
    pub partition: PartitionId,
    pub key: Vec<u8>,
    /// The object as it was stored when the hint was read.
    pub object: Vec<u8>,
    /// The cycle in which the object was read.
    pub cycle: Cycle,
}

/// A data core serves a keyspace as defined, or could not apply the definition.
#[derive(Debug)]
pub struct DefinitionResult {
    pub core: CoreId,
    pub keyspace: KeyspaceId,
    pub version: u64,
    pub error: Option<String>,
}
