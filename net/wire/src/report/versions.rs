//! The version of a cluster and the releases of its nodes: the member `versions` of a status.

use coronet_model::topology::ClusterVersion;
use serde::{Deserialize, Serialize};

use super::{
    ClockStatus, Concern, HistoryPoint, KeyspaceStorage, MachineStatus, NodeStatus, UsersStatus,
    VoterStatus,
};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VersionStatus {
    pub cluster_version: u8,
    /// Omits the members that have not been linked since the reporting node started.
    pub nodes: Vec<NodeRelease>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeRelease {
    pub node: String,
    /// What `coronetd --version` prints.
    pub release: String,
    /// The newest cluster version that the release supports.
    pub supported_version: u8,
    /// The node can go back to any release that supports this version.
    pub pledged_version: u8,
}

/// The document of [`ReportKind::Status`](super::ReportKind::Status).
#[derive(Serialize)]
pub struct StatusDocument<'a> {
    #[serde(flatten)]
    pub status: &'a NodeStatus,
    pub versions: &'a VersionStatus,
    pub clocks: &'a ClockStatus,
    pub concerns: &'a [Concern],
    pub voters: &'a VoterStatus,
    pub storage: &'a [KeyspaceStorage],
    /// `None` if no data core has reported.
    pub users: Option<&'a UsersStatus>,
    /// The partitions of which the node has yet to rebuild keys.
    pub rebuilding: &'a [u16],
    /// Oldest first.
    pub history: &'a [HistoryPoint],
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineStatus>,
}

impl StatusDocument<'_> {
    pub fn encode(&self) -> String {
        // Strings and numbers can always be encoded.
        serde_json::to_string(self).unwrap_or_default()
    }
}

impl VersionStatus {
    pub fn new(cluster_version: ClusterVersion, nodes: Vec<NodeRelease>) -> Self {
        VersionStatus { cluster_version: cluster_version.0, nodes }
    }
}
