//! Messages between the cores of one node: plain data, below all code that handles it.

mod address;
mod batch;
mod commands;
mod control_core;
pub(super) mod control_layout;
mod data_core;
pub(super) mod fast_id;
mod held_request;
mod ingestion;
pub(super) mod outbox;
mod reply;
mod secondary;

pub use address::{
    ClientReply, ConnId, Inquiry, PendingReply, ReplyAddress, ReplyDetail, Sequel, Waiter,
};
pub use batch::{
    Arena, BatchedAnswer, ControlBatch, DataBatch, DirectRound, DirectStep, FastGet, FastOperation,
    FastPut, FastRequest, InboundRecord, MAX_DIRECT_BYTES, MAX_RECORD_BYTES, RoundNews, Ticket,
};
pub use commands::{
    AdminCommand, AdminResult, ClusterCommand, CoreDone, KeyspaceCommand, RepairCommand,
    ReplicaCommand,
};
pub use control_core::{
    CollectionReport, ConsensusRequest, ControlMessage, CoordinatedRequest, DefinitionResult,
    HintDelivery, Loss, Operation, PartitionHint, RespNews, SecondaryStatus,
};
pub use data_core::{
    AdminTask, ClusterTime, CollectionTask, CoreMessage, KeyReads, PasswordVerdict, ShardRequest,
};
pub use held_request::HeldRequest;
pub use ingestion::{CopiedPage, IngestionResult};
pub use secondary::{LinkPlan, LinkedPeer, PageCall, SecondaryMessage};
