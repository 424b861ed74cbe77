//! Messages for a data core.

use std::sync::Arc;

use coronet_front_end::view::NodeView;
use coronet_lsm::env::Nanos;
use coronet_net::report::Step;
use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::gossip::mask_secret::MaskSecret;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::rpc::Call;
use coronet_ring::time::TimeBase;
use coronet_ring::{Cycle, Horizon, KeyspaceId, NodeId, PartitionId, Subpartition};

use super::{
    ClientReply, ConnId, ConsensusRequest, ControlBatch, ControlMessage, CopiedPage, HeldRequest,
    HintDelivery, Loss, PartitionHint, PendingReply, ReplyAddress, SecondaryMessage,
};
use crate::node::live_settings::LiveSettings;
use crate::node::replica_sets::PlacementView;

/// For a data core, except for `Control` and `Secondary`.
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
        request: Box<HeldRequest>,
    },
    /// The reply to a forwarded request, or to one that the control core served itself.
    Reply {
        to: ReplyAddress,
        /// The whole reply frame.
        frame: Vec<u8>,
    },
    /// The operation of another node, which may be a direct round.
    Decide(Box<ConsensusRequest>),
    /// Keys of a MULTI_GET that the receiver owns.
    ReadKeys(KeyReads),
    /// The outcome of a coordinated request, or of one key of a MULTI_GET.
    Outcome {
        reply_to: Box<ClientReply>,
        outcome: RequestOutcome,
    },
    Control(ControlMessage),
    Secondary(SecondaryMessage),
    /// The records and replies of the fast path.
    Batch(Arc<ControlBatch>),
    Time(ClusterTime),
    MaskSecret(MaskSecret),
    /// This version of the definition would outlast a restart.
    DefinitionStored {
        keyspace: KeyspaceId,
        version: u64,
    },
    RespView(Arc<NodeView>),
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PasswordVerdict {
    Correct,
    Wrong,
    /// Too many passwords wait to be hashed.
    Busy,
}

/// Some keys of a MULTI_GET, all owned by one data core.
#[derive(Debug)]
pub struct KeyReads {
    /// That of the MULTI_GET.
    pub reply: Box<PendingReply>,
    pub batch: u32,
    pub keyspace: KeyspaceId,
    pub request: GetRequest,
    /// Each key with its position in the request.
    pub keys: Vec<(u16, Vec<u8>)>,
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterTime {
    pub(crate) base: TimeBase,
    pub(crate) is_confirmed: bool,
    /// When a node last returned, which may have had another time.
    pub(crate) linked_at: Nanos,
}
