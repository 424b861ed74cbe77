//! What follows the fields of a handshake between primary control cores.

use coronet_ring::bytes::Reader;
use coronet_ring::gossip::runs::Runs;

/// The bytes of an encoded [`PeerHandshake`](super::PeerHandshake).
const HANDSHAKE_BYTES: usize = 61;

/// Hashes of settings that all nodes of a cluster share, and which data directory the sender has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SettingsDigest {
    /// Depends only on `cluster.name`.
    pub cluster_id: u128,
    /// One-way hash of the key that authenticates causal contexts.
    pub secret_hash: u32,
    /// See [`MemberVersion::replacements`](coronet_ring::gossip::member::MemberVersion::replacements).
    pub replacements: u8,
    pub runs: Runs,
}

impl SettingsDigest {
    pub fn new(cluster_id: u128, secret_hash: u32) -> Self {
        SettingsDigest { cluster_id, secret_hash, replacements: 0, runs: Runs::default() }
    }

    pub fn write(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.cluster_id.to_le_bytes());
        into.extend_from_slice(&self.secret_hash.to_le_bytes());
        into.push(self.replacements);
        into.extend_from_slice(&self.runs.previous.to_le_bytes());
        into.extend_from_slice(&self.runs.current.to_le_bytes());
    }

    /// `body` is the whole body of a handshake frame.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(body.get(HANDSHAKE_BYTES..)?);
        Some(SettingsDigest {
            cluster_id: reader.u128()?,
            secret_hash: reader.u32()?,
            replacements: reader.u8()?,
            runs: Runs { previous: reader.u32()?, current: reader.u32()? },
        })
    }
}
