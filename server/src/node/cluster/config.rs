//! What a node is given when it starts its part in the cluster.

use std::path::PathBuf;
use std::time::Duration;

use coronet_peer::{PeerHandshake, peer_version_of};
use coronet_ring::gossip::member::Member;
use coronet_ring::gossip::snapshot::{self, SnapshotError};
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::topology::ClusterVersion;
use coronet_ring::upgrade::Release;
use coronet_ring::{Epoch, Horizon, NodeId, PartitionMap, key_hash};

use crate::node::message::control_layout::ControlLayout;

#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// Must be equal on all initial nodes.
    pub bootstrap: BootstrapConfig,
    /// The node is empty, and founds a cluster only at an operator's command.
    pub awaits_founding: bool,
    /// The member entry that this node gossips about itself.
    pub me: Member,
    pub stored: StoredCluster,
    /// N of keyspaces that do not set it. May exceed the number of nodes.
    pub replicas: u8,
    pub data_dir: PathBuf,
    pub max_key_bytes: usize,
    /// Bytes per second that anti-entropy may list, read and send; 0 turns it off.
    pub repair_rate: u64,
    /// Time of a round of anti-entropy in which all replicas are equal.
    pub repair_interval: Duration,
    /// Time after which garbage is collected without an unreachable node.
    pub stale_after: Duration,
    /// Bytes per second that transfers and rebuilds may list, read and fetch.
    pub transfer_rate: u64,
    /// A node is a suspect at or above this phi.
    pub phi_threshold: u8,
    pub control_cores: u8,
}

impl ClusterConfig {
    pub(super) fn node_id(&self) -> NodeId {
        self.me.id
    }

    pub(super) fn peer_address(&self) -> &str {
        &self.me.peer_address
    }

    pub(super) fn initial_addresses(&self) -> impl Iterator<Item = &str> {
        self.bootstrap.addresses.iter().map(String::as_str)
    }

    pub(super) fn is_initial_node(&self) -> bool {
        self.bootstrap.joined.is_none()
    }

    pub(super) fn to_control_layout(&self, map: PartitionMap) -> ControlLayout {
        ControlLayout {
            data_cores: map.cores(),
            control_cores: self.control_cores,
            partitions: map.partitions(),
        }
    }

    pub(super) fn is_standalone(&self) -> bool {
        self.bootstrap.is_standalone()
    }

    /// The handshake that this node sends.
    pub(super) fn introduce_node(&self, release: &Release, epoch: Epoch) -> PeerHandshake {
        let fingerprint = self.bootstrap.fingerprint();
        let mut cluster = fingerprint.cluster_id.to_le_bytes().to_vec();
        cluster.extend_from_slice(&fingerprint.bootstrap_hash.to_le_bytes());
        let me = &self.me;
        PeerHandshake {
            min_version: peer_version_of(release.oldest),
            max_version: peer_version_of(release.supported),
            address_hash: key_hash(me.peer_address.as_bytes()),
            ..PeerHandshake::new(key_hash(&cluster), me.id, me.incarnation, epoch)
        }
    }
}

/// What a node has saved of its cluster; empty on its first start.
#[derive(Debug, Clone, Default)]
pub struct StoredCluster {
    /// Members, keyspaces and topology.
    pub view: Option<Vec<u8>>,
    /// The state of the topology log.
    pub topology_log: Option<Vec<u8>>,
    pub horizon: Horizon,
}

impl StoredCluster {
    /// `None` without a view; an error if the release does not support what the node has pledged.
    pub(super) fn decode_pledge(
        &self,
        release: &Release,
    ) -> Result<Option<ClusterVersion>, SnapshotError> {
        let decode = |view| snapshot::decode_pledge(view, release.supported);
        Ok(self.view.as_deref().map(decode).transpose()?)
    }
}
