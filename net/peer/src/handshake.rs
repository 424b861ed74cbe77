//! Handshake: the first frame in each direction identifies the node and its protocol versions.

use coronet_ring::bytes::Reader;
use coronet_ring::topology::ClusterVersion;
use coronet_ring::topology::is_foreign_origin;
use coronet_ring::{Epoch, Incarnation, NodeId};
use thiserror::Error;

use super::{PEER_VERSION, peer_version_of};

/// As the whole body of a handshake frame, asks a node for its release. Every release refuses it as
/// malformed; from 0.4.0 on, the oldest and the newest protocol version follow the reason.
pub const VERSION_QUESTION: &[u8] = &[0];

/// Identity of a node at one end of a link. Body: oldest and newest protocol version u8 each,
/// cluster u64, node u128, incarnation u64, epoch u64, origin u64, address hash u64, number of
/// control cores u8, sending and receiving control core u8 each. Later versions may append fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerHandshake {
    pub min_version: u8,
    pub max_version: u8,
    /// Hash of the cluster's fingerprint.
    pub cluster: u64,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Epoch of the node's placement table.
    pub epoch: Epoch,
    /// See [`coronet_ring::Topology::origin`].
    pub origin: u64,
    /// Hash of the node's peer address.
    pub address_hash: u64,
    pub control_cores: u8,
    pub ends: LinkEnds,
}

/// The control cores that a connection links, as the sender of a handshake sees them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LinkEnds {
    pub sender: u8,
    pub receiver: u8,
}

impl LinkEnds {
    #[must_use]
    pub fn reversed(self) -> Self {
        LinkEnds { sender: self.receiver, receiver: self.sender }
    }
}

/// Why a node refuses a link. Body: code u8.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[repr(u8)]
pub enum HandshakeError {
    #[error("the nodes have no peer protocol version in common: upgrade the older node")]
    VersionMismatch = 1,
    #[error(
        "the other node belongs to another cluster or was bootstrapped with other settings: use \
         the same cluster.name, cluster.initial_nodes and partitions on both"
    )]
    ClusterMismatch = 2,
    #[error(
        "the other node has this node's id: it is this node, or runs on a copy of its data \
         directory; give each node its own data directory"
    )]
    SameNode = 3,
    #[error("the handshake is malformed: check that the address is the peer port of a node")]
    Malformed = 4,
    #[error(
        "this node was removed from the cluster and cannot return: to add the machine again, start \
         coronetd with an empty data directory and --join"
    )]
    Removed = 5,
    #[error(
        "refused, because a node with this id is connected from another address; unless this node \
         has just moved, it runs on a copy of that node's data directory: stop it, and use an \
         empty one"
    )]
    Duplicate = 6,
    #[error(
        "the nodes belong to two clusters that were bootstrapped with the same settings; a node \
         that has lost its data directory joins once a listed member runs, or on an empty directory \
         with --join"
    )]
    OtherOrigin = 7,
    #[error(
        "a certificate does not permit the id of its node: issue one with `coronet certs create \
         --node-id`"
    )]
    NotCertified = 8,
}

impl HandshakeError {
    pub fn from_u8(code: u8) -> Option<Self> {
        let all = [
            Self::VersionMismatch,
            Self::ClusterMismatch,
            Self::SameNode,
            Self::Malformed,
            Self::Removed,
            Self::Duplicate,
            Self::OtherOrigin,
            Self::NotCertified,
        ];
        all.into_iter().find(|error| *error as u8 == code)
    }
}

impl PeerHandshake {
    pub fn new(cluster: u64, node: NodeId, incarnation: Incarnation, epoch: Epoch) -> Self {
        PeerHandshake {
            min_version: peer_version_of(ClusterVersion::OLDEST),
            max_version: PEER_VERSION,
            cluster,
            node,
            incarnation,
            epoch,
            origin: 0,
            address_hash: 0,
            control_cores: 1,
            ends: LinkEnds::default(),
        }
    }

    pub fn write(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(&[self.min_version, self.max_version]);
        into.extend_from_slice(&self.cluster.to_le_bytes());
        into.extend_from_slice(&self.node.0.to_le_bytes());
        into.extend_from_slice(&self.incarnation.0.to_le_bytes());
        into.extend_from_slice(&self.epoch.0.to_le_bytes());
        into.extend_from_slice(&self.origin.to_le_bytes());
        into.extend_from_slice(&self.address_hash.to_le_bytes());
        into.extend_from_slice(&[self.control_cores, self.ends.sender, self.ends.receiver]);
    }

    /// `None` if the body is too short.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(body);
        Some(PeerHandshake {
            min_version: reader.u8()?,
            max_version: reader.u8()?,
            cluster: reader.u64()?,
            node: NodeId(reader.u128()?),
            incarnation: Incarnation(reader.u64()?),
            epoch: Epoch(reader.u64()?),
            origin: reader.u64()?,
            address_hash: reader.u64()?,
            control_cores: reader.u8()?,
            ends: LinkEnds { sender: reader.u8()?, receiver: reader.u8()? },
        })
    }

    /// The version of a link to a node that has passed [`Self::check_peer`].
    pub fn choose_version(&self, other: &PeerHandshake) -> u8 {
        self.max_version.min(other.max_version)
    }

    /// Checks that this node can talk to `other`.
    pub fn check_peer(&self, other: &PeerHandshake) -> Result<(), HandshakeError> {
        if other.min_version > self.max_version || other.max_version < self.min_version {
            Err(HandshakeError::VersionMismatch)
        } else if other.cluster != self.cluster {
            Err(HandshakeError::ClusterMismatch)
        } else if is_foreign_origin(other.origin, self.origin) {
            Err(HandshakeError::OtherOrigin)
        } else if other.node == self.node {
            Err(HandshakeError::SameNode)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_handshake(node: u128) -> PeerHandshake {
        PeerHandshake::new(7, NodeId(node), Incarnation(3), Epoch(2))
    }

    #[test]
    fn handshake_round_trips_and_ignores_appended_fields() {
        let mut body = Vec::new();
        new_handshake(1).write(&mut body);
        for len in 0..body.len() {
            assert_eq!(PeerHandshake::decode(&body[..len]), None);
        }
        body.push(99);
        assert_eq!(PeerHandshake::decode(&body), Some(new_handshake(1)));
    }

    #[test]
    fn incompatible_peers_are_refused() {
        let me = new_handshake(1);
        assert_eq!(me.check_peer(&new_handshake(2)), Ok(()));
        assert_eq!(me.check_peer(&me), Err(HandshakeError::SameNode));
        let other = PeerHandshake { cluster: 8, ..new_handshake(2) };
        assert_eq!(me.check_peer(&other), Err(HandshakeError::ClusterMismatch));
        let newer = PeerHandshake { min_version: 11, max_version: 11, ..new_handshake(2) };
        assert_eq!(me.check_peer(&newer), Err(HandshakeError::VersionMismatch));
        for error in [
            HandshakeError::VersionMismatch,
            HandshakeError::ClusterMismatch,
            HandshakeError::SameNode,
            HandshakeError::Malformed,
            HandshakeError::Removed,
            HandshakeError::Duplicate,
            HandshakeError::OtherOrigin,
            HandshakeError::NotCertified,
        ] {
            assert_eq!(HandshakeError::from_u8(error as u8), Some(error));
        }
        assert_eq!(HandshakeError::from_u8(0), None);
    }
}
