//! The messages of a gossip exchange and of failure detection, as plain data.

use super::member::{Member, MemberVersion};
use crate::KeyspaceId;
use crate::ids::NodeId;
use crate::keyspace::KeyspaceDefinition;

/// Most suspects that one probe names.
pub const MAX_REPORTED_SUSPECTS: usize = 8;

/// Identifies the cluster in every message, so that two clusters never mix, even if one has a node
/// of the other among its initial nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterFingerprint {
    /// Drawn at random when the cluster is created.
    pub cluster_id: u128,
    /// Hash of the settings that determine the first placement table.
    pub bootstrap_hash: u64,
}

impl ClusterFingerprint {
    /// The cluster id of every standalone node.
    pub(super) const STANDALONE_ID: u128 = 0;

    pub fn is_standalone(&self) -> bool {
        self.cluster_id == Self::STANDALONE_ID
    }
}

/// The versions of everything that a node knows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Digest {
    /// Ascending by id.
    pub members: Vec<(NodeId, MemberVersion)>,
    /// Id, version and author, ascending by id.
    pub keyspaces: Vec<(KeyspaceId, u64, NodeId)>,
    /// 0 without a topology.
    pub topology_version: u64,
    /// Hash of the encoded topology; detects two with the same version.
    pub topology_hash: u64,
}

/// What is newer at the receiver of a digest than at its sender.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Delta {
    pub members: Vec<Member>,
    pub keyspaces: Vec<KeyspaceDefinition>,
    /// The encoded topology.
    pub topology: Option<Vec<u8>>,
    /// The sender's digest, which requests a delta; `None` in the last message of an exchange.
    pub digest: Option<Digest>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// A hash of the sender's digest; starts an exchange.
    Summary(u64),
    Digest(Digest),
    Delta(Delta),
    Heartbeat,
    /// Requests a heartbeat, and names members that the sender suspects.
    Probe {
        suspects: Vec<NodeId>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub cluster: ClusterFingerprint,
    pub from: NodeId,
    pub body: Body,
}
