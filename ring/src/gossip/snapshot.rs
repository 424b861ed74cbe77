//! Snapshots: everything that a node has learned through gossip, for its data directory. Without
//! them a cluster that stops as a whole would lose its keyspaces and its topology.
//!
//! Format: a gossip message with a delta of everything, then the XXH3-64 of its bytes (8). In a
//! stored snapshot the first byte, the format version, is 1 more than the cluster version that the
//! node has [pledged](crate::upgrade). So a release that supports less refuses to start on it.

use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{FormatError, check_version};
use super::member::Member;
use super::message::{Body, ClusterFingerprint, Delta, Message};
use super::state::{BootstrapConfig, Gossip};
use crate::ids::NodeId;
use crate::keyspace::KeyspaceDefinition;
use crate::topology::ClusterVersion;

/// A snapshot cannot be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SnapshotError {
    #[error("the stored cluster state {0}")]
    Format(#[from] FormatError),
    /// The snapshot has another cluster id or other bootstrap settings.
    #[error(
        "the stored cluster state belongs to another cluster or to other bootstrap settings: start \
         with the original settings"
    )]
    OtherCluster,
}

impl Gossip {
    /// Appends an encoded snapshot. The caller stores one after each local change, and when
    /// [`on_message`](Gossip::on_message) reports an event.
    pub fn encode_snapshot(&self, into: &mut Vec<u8>) {
        self.encode_pledged_snapshot(ClusterVersion::FIRST, into);
    }

    /// Appends a snapshot that only releases with support for this version read.
    pub fn encode_pledged_snapshot(&self, pledge: ClusterVersion, into: &mut Vec<u8>) {
        self.to_snapshot().encode_pledged(pledge, into);
    }

    pub fn to_snapshot(&self) -> Snapshot {
        let topology = self.topology.as_ref().map(|topology| {
            let mut bytes = Vec::new();
            topology.encode(&mut bytes);
            bytes
        });
        let delta = Delta {
            members: self.members.values().cloned().collect(),
            keyspaces: self.keyspaces.values().cloned().collect(),
            topology,
            ..Delta::default()
        };
        Snapshot { cluster: self.cluster, from: self.me, delta }
    }

    /// Restarts a node from its snapshot. `me` replaces the node's own stored entry, except
    /// for [`Member::cleaned`].
    pub fn restore(
        me: Member,
        bootstrap: BootstrapConfig,
        stored: &[u8],
    ) -> Result<Gossip, SnapshotError> {
        let Snapshot { cluster, from, delta } = decode(stored)?;
        let stored_me = delta.members.iter().find(|member| member.id == me.id);
        let cleaned = stored_me.map_or(0, |member| member.cleaned);
        let mut gossip = Gossip::without_topology(Member { cleaned, ..me }, bootstrap);
        if cluster != gossip.cluster {
            return Err(SnapshotError::OtherCluster);
        }
        gossip.apply_delta(from, delta, &mut Vec::new());
        Ok(gossip)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    pub cluster: ClusterFingerprint,
    /// The node that stored the snapshot.
    pub from: NodeId,
    pub delta: Delta,
}

impl Snapshot {
    /// Appends bytes that only releases with support for this version read.
    pub fn encode_pledged(self, pledge: ClusterVersion, into: &mut Vec<u8>) {
        let start = into.len();
        Message { cluster: self.cluster, from: self.from, body: Body::Delta(self.delta) }
            .encode(into);
        into[start] = pledge.0.saturating_add(1);
        let check = xxh3_64(&into[start..]);
        into.extend_from_slice(&check.to_le_bytes());
    }
}

/// The keyspaces of a snapshot, of any cluster, without the dropped ones.
pub fn decode_keyspaces(stored: &[u8]) -> Result<Vec<KeyspaceDefinition>, FormatError> {
    let keyspaces = decode(stored)?.delta.keyspaces;
    Ok(keyspaces.into_iter().filter(|keyspace| !keyspace.dropped).collect())
}

/// The pledge of a snapshot, for a release that supports cluster versions up to `supported`.
pub fn decode_pledge(
    stored: &[u8],
    supported: ClusterVersion,
) -> Result<ClusterVersion, FormatError> {
    check_version(stored)?;
    let pledge = ClusterVersion(stored[0] - 1);
    if pledge <= supported { Ok(pledge) } else { Err(FormatError::Version(stored[0])) }
}

/// Decodes a snapshot of any cluster.
pub fn decode(stored: &[u8]) -> Result<Snapshot, FormatError> {
    let (payload, check) = stored.split_last_chunk::<8>().ok_or(FormatError::Damaged)?;
    if xxh3_64(payload) != u64::from_le_bytes(*check) {
        return Err(FormatError::Damaged);
    }
    check_version(payload)?;
    let message = Message::decode_after_version(&payload[1..]).ok_or(FormatError::Damaged)?;
    let Body::Delta(delta) = message.body else { return Err(FormatError::Damaged) };
    Ok(Snapshot { cluster: message.cluster, from: message.from, delta })
}
