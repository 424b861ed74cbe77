//! Messages between the cores of one node: plain data, below all code that handles it.

mod batch;
mod ingestion;
mod secondary;

pub use batch::{
    Arena, BatchedAnswer, ControlBatch, DataBatch, FastGet, FastOperation, FastPut, FastRequest,
    InboundRecord, MAX_RECORD_BYTES, Ticket,
};
pub use ingestion::{CopiedPage, IngestionResult};
pub use secondary::{
    ClusterTime, ConsensusRequest, LinkPlan, LinkedPeer, PageCall, RespNews, SecondaryMessage,
    SecondaryStatus,
};

use std::fmt;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_net::codec::{ChangeFormat, ClusterRequest, KeyspaceAction, KeyspaceRequest};
use coronet_net::report::{ReportKind, Step};
use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::coordinate::list::ListRequest;
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::coordinate::put::{PutOptions, PutRequest};
use coronet_ring::feed::coordinator::FeedRequest;
use coronet_ring::gossip::keyspace::KeyspaceDefinition;
use coronet_ring::rpc::{AppliedWrite, Call, Reply};
use coronet_ring::{
    Conflicts, CoreId, Cycle, Epoch, Horizon, KeyspaceId, NodeId, PartitionId, Subpartition,
};

use super::control_layout::ControlId;
use super::counters::CoreStats;
use super::live_settings::LiveSettings;
use super::monitor::{CoreCondition, CoreReport, RequestTag};
use super::replica_sets::PlacementView;

/// A connection of one core. The shell assigns the ids and never reuses one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u64);

impl fmt::Display for ConnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "connection {}", self.0)
    }
}

/// Where the reply to a client request goes. Travels with the request through all cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyAddress {
    /// The core that holds the connection.
    pub core: CoreId,
    pub conn: ConnId,
    /// Chosen by the client, returned in the reply.
    pub request_id: u64,
    /// Wire code of the operation.
    pub op: u8,
    /// When the request reached this node: its deadline and its latency count from here.
    pub arrived: Nanos,
    /// Bytes that the request is expected to hold at its connection, with its reply.
    pub cost: usize,
    pub tag: RequestTag,
}

/// The reply to a request in progress: its destination and the fields of its header.
#[derive(Debug, Clone)]
pub struct PendingReply {
    pub to: ReplyAddress,
    /// The request arrived at another core than the one that owns its key.
    pub is_forwarded: bool,
    pub deadline: Option<Nanos>,
    /// The key's partition, or [`PartitionId::NONE`].
    pub partition: PartitionId,
    /// The core that owns the partition, or [`CoreId::ANY`].
    pub owner: CoreId,
    /// Epoch of the placement table that this node uses.
    pub epoch: Epoch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PasswordVerdict {
    Correct,
    Wrong,
    /// Too many passwords wait to be hashed.
    Busy,
}

#[derive(Debug)]
pub enum CoreMessage {
    /// From the shell: the result of a login on a connection of this core.
    PasswordChecked {
        conn: ConnId,
        verdict: PasswordVerdict,
    },
    /// A request that arrived at another core than the one that owns its key.
    Request {
        reply_to: ReplyAddress,
        /// The whole frame as received.
        frame: Vec<u8>,
    },
    /// The reply to a forwarded request, or to one that the control core served itself.
    Reply {
        to: ReplyAddress,
        /// The whole reply frame.
        frame: Vec<u8>,
    },
    /// Keys of a MULTI_GET that the receiver owns.
    ReadKeys(KeyReads),
    /// The outcome of a coordinated request, or of one key of a MULTI_GET.
    Outcome {
        reply_to: ReplyTo,
        outcome: RequestOutcome,
    },
    Secondary(SecondaryMessage),
    /// A message for a control core. Control cores send all variants below except
    /// [`Self::RenewIncarnation`].
    Control(ControlMessage),
    /// Placement or reachability has changed.
    Placement(PlacementView),
    ShardRequest(ShardRequest),
    /// A merge that counts toward no quorum, so that a [`PartitionHint`] may replace it.
    StoreHint(ShardRequest),
    /// The data core responds with [`ControlMessage::Ingested`].
    Ingest(Box<CopiedPage>),
    /// `target` is reachable again: send its hints.
    ReplayHints {
        target: NodeId,
    },
    /// The target has responded to a hint.
    HintResponse {
        delivery: Box<HintDelivery>,
        is_stored: bool,
    },
    /// From another data core: this node has lost writes, so the incarnation must not issue
    /// further dots.
    RenewIncarnation,
    /// The partition has everything that its other replicas have.
    Rebuilt(Loss),
    /// A cycle of garbage collection has begun.
    Horizon(Horizon),
    /// The data core responds with [`ControlMessage::Collected`].
    CollectGarbage(CollectionTask),
    /// Delete the leftovers of the stage that began with this version of the topology; in the
    /// settling stage, wait until no hints are left. The data core responds with
    /// [`ControlMessage::CleanedUp`].
    CleanUp {
        stage: u64,
    },
    PartitionHintDelivered(PartitionHint),
    /// Create the keyspace, or change it to this definition.
    DefineKeyspace(Box<KeyspaceDefinition>),
    /// What the coordinator of an explained request has done.
    ExplainedSteps {
        to: ReplyAddress,
        steps: Vec<Step>,
    },
    /// The data core responds with [`ControlMessage::CoreReport`].
    CollectReport,
    CollectStats {
        /// Returned in [`ControlMessage::CoreStats`].
        collection: u64,
    },
    Admin {
        /// Returned in [`CoreDone`].
        job: u64,
        task: AdminTask,
    },
    /// The data core responds with [`ControlMessage::Pong`].
    Ping,
}

/// The first three variants go to any control core, the others to the primary one.
#[derive(Debug)]
pub enum ControlMessage {
    Coordinate(Box<CoordinatedRequest>),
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
    /// Also carries the CPU time of a core after a ping, under a reserved `collection`.
    CoreStats {
        collection: u64,
        stats: Box<CoreStats>,
        cpu_micros: Option<(CoreId, u64)>,
    },
    /// A client requests health, status or metrics.
    Report {
        reply_to: ReplyAddress,
        kind: ReportKind,
    },
    CoreReport(Box<CoreReport>),
    Pong {
        core: CoreId,
        condition: CoreCondition,
    },
}

/// A client request that the owning data core cannot serve alone.
#[derive(Debug)]
pub struct CoordinatedRequest {
    pub reply_to: ReplyTo,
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
    Put(PutRequest),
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
    pub(super) fn first_rpc_id(core: CoreId) -> u64 {
        (u64::from(core.0) + 1) << 48
    }
}

/// Where the outcome of a coordinated request goes.
#[derive(Debug)]
pub enum ReplyTo {
    Client(Box<ClientReply>),
    /// One key of a MULTI_GET, at the core that holds the connection.
    MultiGet {
        core: CoreId,
        multi_get: u64,
        /// Position of the key in the request.
        index: u16,
        /// The request, if its explanation lists the steps of this key.
        explained: Option<Box<ReplyAddress>>,
    },
}

impl ReplyTo {
    /// The core that holds the connection.
    pub fn core(&self) -> CoreId {
        match self {
            ReplyTo::Client(client) => client.address().core,
            ReplyTo::MultiGet { core, .. } => *core,
        }
    }
}

/// Not derived, which would offer it.
impl Clone for ReplyTo {
    fn clone(&self) -> Self {
        match *self {
            ReplyTo::Client(ref client) => ReplyTo::Client(client.clone()),
            ReplyTo::MultiGet { core, multi_get, index, ref explained } => {
                ReplyTo::MultiGet { core, multi_get, index, explained: explained.clone() }
            }
        }
    }
}

impl From<ClientReply> for ReplyTo {
    fn from(client: ClientReply) -> Self {
        ReplyTo::Client(Box::new(client))
    }
}

/// A pending reply and what its encoding needs beyond the outcome.
#[derive(Debug, Clone)]
pub struct ClientReply {
    /// Applies to WATCH only.
    pub change_format: ChangeFormat,
    pub reply: PendingReply,
    pub keyspace: KeyspaceId,
    /// Hash of key and keyspace, to which causal contexts are bound.
    pub hash: u64,
    pub conflicts: Conflicts,
    /// Prefix of a listing, to which its cursor is bound; the encoded selection of a GET; or the
    /// frame of a MUTATE that is to be spread after its agreement.
    pub prefix: Vec<u8>,
}

impl ClientReply {
    pub fn address(&self) -> &ReplyAddress {
        &self.reply.to
    }
}

/// Some keys of a MULTI_GET, all owned by one data core.
#[derive(Debug)]
pub struct KeyReads {
    /// The core that holds the connection.
    pub reply_to: CoreId,
    pub multi_get: u64,
    pub keyspace: KeyspaceId,
    pub request: GetRequest,
    /// Each key with its position in the request.
    pub keys: Vec<(u16, Vec<u8>)>,
    /// The request, if it is explained.
    pub explained: Option<Box<ReplyAddress>>,
}

/// An owned copy of a KEYSPACE request, which outlives its frame.
#[derive(Debug, Clone)]
pub struct KeyspaceCommand {
    pub action: KeyspaceAction,
    /// An empty name selects all keyspaces.
    pub name: String,
    /// Pairs of name and value.
    pub settings: Vec<(String, String)>,
}

impl KeyspaceCommand {
    pub(super) fn is_for_keyspace(&self, name: &str) -> bool {
        self.name.is_empty() || self.name == name
    }
}

impl From<&KeyspaceRequest<'_>> for KeyspaceCommand {
    fn from(request: &KeyspaceRequest<'_>) -> Self {
        let settings = request.settings.iter();
        KeyspaceCommand {
            action: request.action,
            name: request.name.to_owned(),
            settings: settings.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        }
    }
}

/// An owned copy of a CLUSTER request, which outlives its frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterCommand {
    View,
    /// An encoded command for the topology log.
    Change(Vec<u8>),
    RegionState {
        known_version: u64,
    },
    Relay {
        node: NodeId,
        message: Vec<u8>,
    },
    RelayReport(Vec<u8>),
}

impl From<&ClusterRequest<'_>> for ClusterCommand {
    fn from(request: &ClusterRequest<'_>) -> Self {
        match request {
            ClusterRequest::View => ClusterCommand::View,
            ClusterRequest::Change(command) => ClusterCommand::Change(command.to_vec()),
            &ClusterRequest::RegionState { known_version } => {
                ClusterCommand::RegionState { known_version }
            }
            &ClusterRequest::Relay { node, message } => {
                ClusterCommand::Relay { node, message: message.to_vec() }
            }
            ClusterRequest::RelayReport(report) => ClusterCommand::RelayReport(report.to_vec()),
        }
    }
}

/// A request from the control core to a data core, as a replica.
#[derive(Debug)]
pub struct ShardRequest {
    pub rpc_id: u64,
    pub keyspace: KeyspaceId,
    pub partition: PartitionId,
    /// Empty when the request concerns the partition.
    pub key: Vec<u8>,
    /// When the coordinator gives up. The data core does not start the request after that.
    pub deadline: Option<Nanos>,
    /// The version of the coordinator's topology.
    pub topology: u64,
    /// The cycle in which the operation began.
    pub cycle: Cycle,
    pub request: Call,
}

impl ShardRequest {
    /// The leaf of the key, or the whole partition if the request has none.
    pub fn subpartition(&self) -> Subpartition {
        match self.key.is_empty() {
            true => Subpartition::whole(self.partition),
            false => Subpartition::of_key(self.partition, &self.key),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub enum CollectionTask {
    /// Skip the cycles that the cluster has run without this node.
    CatchUp(Horizon),
    /// Begin the return of this stale node to the cluster, which is in this cycle.
    Fence(Cycle),
    /// End the return: the ghosts are dropped.
    Resume(Horizon),
    /// Delete the fallback copies, collect the garbage up to a cycle, and sync the WAL.
    FinishCycle { collectable: Option<Cycle> },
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

/// An ADMIN request, classified by the cores that run it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdminCommand {
    /// Runs on all data cores.
    Cores(AdminTask),
    /// Runs on the control core.
    Repair(RepairCommand),
    /// Changes a live setting, first on the control core.
    Set { name: String, value: String },
}

/// Starts a round of anti-entropy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairCommand {
    /// An empty name selects all keyspaces.
    pub keyspace: String,
    /// Compares each key, whatever the sums of its leaf are.
    pub is_full: bool,
}

/// One core's part of an operator's command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdminTask {
    ApplySettings(LiveSettings),
    /// Sets the scrub rate, in bytes per second of the whole node.
    SetScrubRate(u64),
    /// Starts a new pass of the scrub.
    StartScrub,
    /// Takes every key range out of quarantine.
    AcceptLoss,
    /// Links and copies the core's engine to the checkpoint of this name.
    Checkpoint {
        name: String,
    },
    /// Turns a checkpoint with all engines into a data directory: adds the keyspace definitions
    /// and the identity of the node.
    SealCheckpoint {
        name: String,
    },
    /// Core 0 reports size and state of each checkpoint.
    ListCheckpoints,
    /// Core 0 deletes the checkpoint of this name.
    RemoveCheckpoint {
        name: String,
    },
}

/// Counters for the operator by name, or why the task failed.
pub type AdminResult = Result<Vec<(String, u64)>, (ErrorCode, String)>;

/// A core has finished its part of an admin job.
#[derive(Debug)]
pub struct CoreDone {
    pub job: u64,
    pub core: CoreId,
    pub result: AdminResult,
}
