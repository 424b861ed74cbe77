//! The version of a cluster, and the two commands that raise it.

use std::fmt;

use crate::bytes::Reader;

/// Both share their first byte with the kinds of a change of the topology.
const KIND_REQUEST: u8 = 32;
const KIND_RAISE: u8 = 33;

/// Names the formats and messages that the nodes of a cluster may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterVersion(pub u8);

impl ClusterVersion {
    /// Of a topology whose log has not raised it yet.
    pub const FIRST: ClusterVersion = ClusterVersion(1);
    /// The formats and messages that this release always uses, whatever the topology says.
    pub const OLDEST: ClusterVersion = ClusterVersion(5);
    /// The newest version that this release supports.
    pub const NEWEST: ClusterVersion = ClusterVersion(5);

    /// The change by which an operator asks a node to raise the cluster to this version.
    pub fn encode_request(self) -> [u8; 2] {
        [KIND_REQUEST, self.0]
    }

    pub fn decode_request(bytes: &[u8]) -> Option<ClusterVersion> {
        match *bytes {
            [KIND_REQUEST, version] => Some(ClusterVersion(version)),
            _ => None,
        }
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The entry of the topology log that raises the version: kind 1, version 1, `placed_since` 8.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionRaise {
    pub to: ClusterVersion,
    /// The stage whose nodes have pledged. In another stage the entry changes nothing.
    pub placed_since: u64,
}

impl VersionRaise {
    pub fn encode(self) -> Vec<u8> {
        [&[KIND_RAISE, self.to.0][..], &self.placed_since.to_le_bytes()].concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<VersionRaise> {
        let mut reader = Reader::new(bytes.strip_prefix(&[KIND_RAISE])?);
        let raise = VersionRaise { to: ClusterVersion(reader.u8()?), placed_since: reader.u64()? };
        reader.is_empty().then_some(raise)
    }
}
