//! The commands of operators, on their way to the primary control core.

use coronet_net::ErrorCode;
use coronet_net::codec::{ClusterRequest, KeyspaceAction, KeyspaceRequest};
use coronet_ring::rpc::Call;
use coronet_ring::{CoreId, KeyspaceId, NodeId};

use super::AdminTask;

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
    pub(in crate::node) fn is_for_keyspace(&self, name: &str) -> bool {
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
    Create,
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
            ClusterRequest::Create => ClusterCommand::Create,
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

/// An ADMIN request, classified by the cores that run it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdminCommand {
    /// Runs on all data cores.
    Cores(AdminTask),
    /// Runs on the control core.
    Repair(RepairCommand),
    Replicas(ReplicaCommand),
    /// Changes a live setting, first on the control core.
    Set {
        name: String,
        value: String,
    },
    /// Looks for the masked `hash` among the hashes of some keys.
    FindMasked {
        keyspace: String,
        hash: u64,
        key_hashes: Box<[u64]>,
    },
}

/// A call for each data core of this node or of all. The reply sums their counters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaCommand {
    pub keyspace: KeyspaceId,
    pub is_for_all_nodes: bool,
    pub call: Box<Call>,
}

/// Starts a round of anti-entropy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairCommand {
    /// An empty name selects all keyspaces.
    pub keyspace: String,
    /// Compares each key, whatever the sums of its leaf are.
    pub is_full: bool,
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
