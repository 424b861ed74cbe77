//! Gossip messages as bytes. Format 2, little endian:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | version, 2 |
//! | 1 | kind: 1 digest, 2 delta, 3 summary, 4 heartbeat, 5 probe |
//! | 16, 8 | cluster id, hash of the bootstrap settings |
//! | 16 | sender |
//! | | by kind: digest, delta, XXH3-64 of the digest 8, nothing, suspects (id 16) |
//!
//! The parts, with sizes in bytes. Text has a length (2) and UTF-8, a list its length (2) and
//! items.
//!
//! * Version: generation 8, revision 8.
//! * Digest: topology version 8, topology hash 8, members (id 16, version), keyspaces
//!   (id 4, version 8, author 16).
//! * Delta: members, keyspaces, topology (length 4, bytes; length 0
//!   for none), 1 and a digest, or 0.
//! * Member: id 16, version, incarnation 8, status 1, client address, peer address, rack, weight 4,
//!   cores 2, topology version 8, cleaned stage 8.
//! * Keyspace: name, version 8, author 16, dropped 1, N 1, R 1, W 1, conflicts 1 (0 siblings, 1
//!   last write wins), options (name, value).
//!
//! There is no checksum: the enclosing frame has one.

use super::member::{MAX_ADDRESS_BYTES, Member, MemberStatus, MemberVersion};
use super::message::{Body, ClusterFingerprint, Delta, Digest, MAX_REPORTED_SUSPECTS, Message};
use crate::KeyspaceId;
use crate::bytes::{
    Reader, describe_version, read_bool, read_list, read_text, write_list, write_text,
};
use crate::ids::{Incarnation, NodeId};
use crate::keyspace::{MAX_KEYSPACES, read_keyspace, write_keyspace};
use crate::placement::table::{MAX_NODES, MAX_RACK_BYTES};
use crate::topology::ClusterVersion;
use crate::topology::codec::MAX_TOPOLOGY_BYTES;

/// Format version of messages, and of the snapshot that a joining node gets.
pub const VERSION: u8 = 2;
/// Newest format version of a stored [snapshot](super::snapshot).
pub const STORED_VERSION: u8 = ClusterVersion::NEWEST.0 + 1;

/// Why a file that this node stored cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// Written by an older or a newer release.
    #[error("has {}", describe_version((*.0).into(), STORED_VERSION.into()))]
    Version(u8),
    /// Truncated, corrupt, or with invalid content.
    #[error("is damaged; restore it from a backup")]
    Damaged,
}

/// Checks the version in the first byte of a stored file.
pub(super) fn check_version(bytes: &[u8]) -> Result<(), FormatError> {
    match bytes.first() {
        Some(VERSION..=STORED_VERSION) => Ok(()),
        Some(found) => Err(FormatError::Version(*found)),
        None => Err(FormatError::Damaged),
    }
}

impl Message {
    pub fn encode(&self, into: &mut Vec<u8>) {
        let kind = match self.body {
            Body::Digest(_) => 1,
            Body::Delta(_) => 2,
            Body::Summary(_) => 3,
            Body::Heartbeat => 4,
            Body::Probe { .. } => 5,
        };
        into.extend_from_slice(&[VERSION, kind]);
        into.extend_from_slice(&self.cluster.cluster_id.to_le_bytes());
        into.extend_from_slice(&self.cluster.bootstrap_hash.to_le_bytes());
        into.extend_from_slice(&self.from.0.to_le_bytes());
        match &self.body {
            Body::Digest(digest) => write_digest(digest, into),
            Body::Delta(delta) => write_delta(delta, into),
            Body::Summary(hash) => into.extend_from_slice(&hash.to_le_bytes()),
            Body::Heartbeat => {}
            Body::Probe { suspects } => {
                write_list(suspects, into, |id, into| into.extend_from_slice(&id.0.to_le_bytes()));
            }
        }
    }

    /// `None` if the bytes are malformed or of another version.
    pub fn decode(bytes: &[u8]) -> Option<Message> {
        Self::decode_after_version(bytes.strip_prefix(&[VERSION])?)
    }

    pub(super) fn decode_after_version(bytes: &[u8]) -> Option<Message> {
        let mut reader = Reader::new(bytes);
        let kind = reader.u8()?;
        let cluster =
            ClusterFingerprint { cluster_id: reader.u128()?, bootstrap_hash: reader.u64()? };
        let from = NodeId(reader.u128()?);
        let body = match kind {
            1 => Body::Digest(read_digest(&mut reader)?),
            2 => Body::Delta(read_delta(&mut reader)?),
            3 => Body::Summary(reader.u64()?),
            4 => Body::Heartbeat,
            5 => Body::Probe {
                suspects: read_list(&mut reader, MAX_REPORTED_SUSPECTS, |reader| {
                    reader.u128().map(NodeId)
                })?,
            },
            _ => return None,
        };
        reader.is_empty().then_some(Message { cluster, from, body })
    }
}

fn write_member_version((id, version): &(NodeId, MemberVersion), into: &mut Vec<u8>) {
    into.extend_from_slice(&id.0.to_le_bytes());
    into.extend_from_slice(&version.generation.to_le_bytes());
    into.extend_from_slice(&version.revision.to_le_bytes());
}

fn read_member_version(reader: &mut Reader<'_>) -> Option<(NodeId, MemberVersion)> {
    let id = NodeId(reader.u128()?);
    let generation = reader.u64()?;
    let revision = reader.u64()?;
    Some((id, MemberVersion { generation, revision }))
}

pub(super) fn write_digest(digest: &Digest, into: &mut Vec<u8>) {
    into.extend_from_slice(&digest.topology_version.to_le_bytes());
    into.extend_from_slice(&digest.topology_hash.to_le_bytes());
    write_list(&digest.members, into, write_member_version);
    write_list(&digest.keyspaces, into, |(id, version, author), into| {
        into.extend_from_slice(&id.0.to_le_bytes());
        into.extend_from_slice(&version.to_le_bytes());
        into.extend_from_slice(&author.0.to_le_bytes());
    });
}

fn read_digest(reader: &mut Reader<'_>) -> Option<Digest> {
    let topology_version = reader.u64()?;
    let topology_hash = reader.u64()?;
    let members = read_list(reader, MAX_NODES, read_member_version)?;
    let keyspaces = read_list(reader, MAX_KEYSPACES, |reader| {
        Some((KeyspaceId(reader.u32()?), reader.u64()?, NodeId(reader.u128()?)))
    })?;
    Some(Digest { members, keyspaces, topology_version, topology_hash })
}

fn write_delta(delta: &Delta, into: &mut Vec<u8>) {
    write_list(&delta.members, into, write_member);
    write_list(&delta.keyspaces, into, write_keyspace);
    let topology = delta.topology.as_deref().unwrap_or_default();
    into.extend_from_slice(&(topology.len() as u32).to_le_bytes()); // at most MAX_TOPOLOGY_BYTES
    into.extend_from_slice(topology);
    into.push(u8::from(delta.digest.is_some()));
    delta.digest.iter().for_each(|digest| write_digest(digest, into));
}

fn read_delta(reader: &mut Reader<'_>) -> Option<Delta> {
    let members = read_list(reader, MAX_NODES, read_member)?;
    let keyspaces = read_list(reader, MAX_KEYSPACES, read_keyspace)?;
    let len = usize::try_from(reader.u32()?).ok()?;
    let topology = reader.take(len).filter(|_| len <= MAX_TOPOLOGY_BYTES)?;
    let topology = (len > 0).then(|| topology.to_vec());
    let digest = match read_bool(reader)? {
        true => Some(read_digest(reader)?),
        false => None,
    };
    Some(Delta { members, keyspaces, topology, digest })
}

fn write_member(member: &Member, into: &mut Vec<u8>) {
    write_member_version(&(member.id, member.version), into);
    into.extend_from_slice(&member.incarnation.0.to_le_bytes());
    into.push(member.status as u8);
    write_text(&member.client_address, into);
    write_text(&member.peer_address, into);
    write_text(&member.rack, into);
    into.extend_from_slice(&member.weight.to_le_bytes());
    into.extend_from_slice(&member.cores.to_le_bytes());
    into.extend_from_slice(&member.topology.to_le_bytes());
    into.extend_from_slice(&member.cleaned.to_le_bytes());
}

fn read_member(reader: &mut Reader<'_>) -> Option<Member> {
    let (id, version) = read_member_version(reader)?;
    Some(Member {
        id,
        version,
        incarnation: Incarnation(reader.u64()?),
        status: MemberStatus::from_u8(reader.u8()?)?,
        client_address: read_text(reader, MAX_ADDRESS_BYTES)?,
        peer_address: read_text(reader, MAX_ADDRESS_BYTES)?,
        rack: read_text(reader, MAX_RACK_BYTES)?,
        weight: reader.u32()?,
        cores: reader.u16()?,
        topology: reader.u64()?,
        cleaned: reader.u64()?,
    })
}
