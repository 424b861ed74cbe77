//! Changes to which cluster a stored view belongs.

use super::member::MemberVersion;
use super::message::{ClusterFingerprint, Delta};
use super::snapshot::Snapshot;
use crate::hash::key_hash;
use crate::ids::NodeId;
use crate::topology::Topology;

/// The address of a member that has not told its own yet. Clients require a valid address; the
/// kernel fails a TCP connection to this one without sending a packet.
pub const UNKNOWN_ADDRESS: &str = "255.255.255.255:1";
const OLDEST_VERSION: MemberVersion = MemberVersion { generation: 0, revision: 1 };

impl Snapshot {
    /// The [replacements](MemberVersion::replacements) of the node that starts with this view. A
    /// member that starts with the view of another node is a new replacement.
    pub fn count_replacements(&self, me: NodeId) -> u8 {
        let known = self.delta.members.iter().find(|member| member.id == me);
        known.map_or(0, |it| it.version.replacements().saturating_add((self.from != me).into()))
    }

    /// Every entry that a member has published replaces the one that remains.
    pub fn forget_addresses(&mut self) {
        for member in &mut self.delta.members {
            member.version = OLDEST_VERSION.with_replacements(member.version.replacements());
            UNKNOWN_ADDRESS.clone_into(&mut member.peer_address);
            UNKNOWN_ADDRESS.clone_into(&mut member.client_address);
        }
    }

    /// Retains only the keyspaces; the next start computes the placement.
    #[must_use]
    pub fn into_standalone(self) -> Snapshot {
        let cluster_id = ClusterFingerprint::STANDALONE_ID;
        Snapshot {
            cluster: ClusterFingerprint { cluster_id, bootstrap_hash: 0 },
            from: self.from,
            delta: Delta { keyspaces: self.delta.keyspaces, ..Delta::default() },
        }
    }

    /// The same members and placement as another cluster; `None` without a topology. The views of
    /// all members yield the same new identity.
    pub fn into_detached(mut self, cluster_id: u128) -> Option<Snapshot> {
        let topology = self.decode_topology()?;
        let origin = hash_pair(cluster_id, topology.origin() ^ self.cluster.bootstrap_hash).max(1);
        topology.detach(origin).encode(self.delta.topology.insert(Vec::new()));
        let bootstrap_hash = hash_pair(cluster_id, origin);
        self.cluster = ClusterFingerprint { cluster_id, bootstrap_hash };
        self.forget_addresses();
        // One copy may be from before a replacement that another one knows.
        self.delta.members.iter_mut().for_each(|member| member.version = OLDEST_VERSION);
        Some(self)
    }

    /// Whether the cluster got its identity from [`Self::into_detached`].
    pub fn is_detached(&self) -> bool {
        let ClusterFingerprint { cluster_id, bootstrap_hash } = self.cluster;
        self.decode_topology()
            .is_some_and(|topology| bootstrap_hash == hash_pair(cluster_id, topology.origin()))
    }

    /// `None` before the bootstrap, and for a topology that this release cannot read.
    pub fn decode_topology(&self) -> Option<Topology> {
        Topology::decode(self.delta.topology.as_deref()?).ok()
    }
}

fn hash_pair(cluster_id: u128, number: u64) -> u64 {
    key_hash(&[&cluster_id.to_le_bytes()[..], &number.to_le_bytes()].concat())
}
