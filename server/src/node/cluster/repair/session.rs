//! What passes between the planners and the runner.

use coronet_ring::anti_entropy::session::{Session, SessionEffect};
use coronet_ring::{KeyspaceId, NodeId, PartitionId};

use super::copies::CopyBatch;
use crate::node::PartitionHint;
use crate::node::cluster::coordination::InventoryRpc;
use coronet_ring::rpc::inventory::InventoryRequest;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionPurpose {
    /// Part of the round with this number.
    Round(u64),
    Pull(CopyBatch),
    Directed(PartitionHint, CopyBatch),
}

/// A session that the runner has not taken yet.
pub(super) struct PlannedSession {
    pub session: Session,
    /// The effects of its start.
    pub effects: Vec<SessionEffect>,
    pub keyspace: KeyspaceId,
    pub partition: PartitionId,
    pub purpose: SessionPurpose,
}

pub(super) struct SessionResult {
    pub purpose: SessionPurpose,
    pub is_equal: bool,
    pub is_undecided: bool,
    /// The session was aborted, and its source may have lost data.
    pub has_incomplete_source: bool,
}

pub(super) struct PlannedInventory {
    pub to: NodeId,
    pub rpc: InventoryRpc,
    pub first: PartitionId,
    pub request: InventoryRequest,
}
