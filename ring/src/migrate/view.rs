//! The cluster view of format 1, and the keyspaces of a standalone node. Definitions of keyspaces
//! and the placement table have today's bytes.

use xxhash_rust::xxh3::xxh3_64;

use crate::bytes::{Reader, read_list, read_text};
use crate::gossip::codec::FormatError;
use crate::gossip::member::{MAX_ADDRESS_BYTES, Member, MemberStatus, MemberVersion};
use crate::gossip::message::{Body, ClusterFingerprint, Delta, Message};
use crate::gossip::snapshot::{self, Snapshot};
use crate::keyspace::{KeyspaceDefinition, MAX_KEYSPACES, read_keyspace};
use crate::placement::table::{MAX_NODES, MAX_RACK_BYTES};
use crate::{Incarnation, NodeId, PlacementTable, Topology};

const VERSION: u8 = 1;
const KIND_DELTA: u8 = 2;
/// Id, generation, revision and heartbeat of a member.
const HEARTBEAT_BYTES: usize = 16 + 3 * 8;

/// Decodes a view of format 1 or of today's format. The placement table is retained as it is:
/// today's algorithm may compute another one.
pub fn decode_view(stored: &[u8]) -> Result<Snapshot, FormatError> {
    match snapshot::decode(stored) {
        // The checksum is correct.
        Err(FormatError::Version(VERSION)) => {
            read_view(&mut Reader::new(&stored[1..stored.len() - 8])).ok_or(FormatError::Damaged)
        }
        decoded => decoded,
    }
}

/// Encodes a view in today's format.
pub fn encode_view(view: Snapshot) -> Vec<u8> {
    let mut bytes = Vec::new();
    let body = Body::Delta(view.delta);
    Message { cluster: view.cluster, from: view.from, body }.encode(&mut bytes);
    let check = xxh3_64(&bytes);
    bytes.extend_from_slice(&check.to_le_bytes());
    bytes
}

/// Decodes the content of the file `keyspaces`.
pub fn decode_standalone_keyspaces(stored: &[u8]) -> Result<Vec<KeyspaceDefinition>, FormatError> {
    let mut reader = Reader::new(stored.strip_prefix(&[VERSION]).ok_or(FormatError::Damaged)?);
    let keyspaces = read_list(&mut reader, MAX_KEYSPACES, read_keyspace);
    keyspaces.filter(|_| reader.is_empty()).ok_or(FormatError::Damaged)
}

fn read_view(reader: &mut Reader<'_>) -> Option<Snapshot> {
    reader.u8().filter(|kind| *kind == KIND_DELTA)?;
    let cluster = ClusterFingerprint { cluster_id: reader.u128()?, bootstrap_hash: reader.u64()? };
    let from = NodeId(reader.u128()?);
    let members = read_list(reader, MAX_NODES, read_member)?;
    read_list(reader, MAX_NODES, |reader| reader.take(HEARTBEAT_BYTES).map(drop))?;
    let keyspaces = read_list(reader, MAX_KEYSPACES, read_keyspace)?;
    let table_len = usize::try_from(reader.u32()?).ok()?;
    let topology = match reader.take(table_len)? {
        [] => None,
        table => {
            let mut topology = Vec::new();
            Topology::bootstrap(PlacementTable::decode(table).ok()?).encode(&mut topology);
            Some(topology)
        }
    };
    let delta = Delta { members, keyspaces, topology, digest: None };
    // A stored view has no digest.
    (reader.rest() == [0]).then_some(Snapshot { cluster, from, delta })
}

fn read_member(reader: &mut Reader<'_>) -> Option<Member> {
    let id = NodeId(reader.u128()?);
    let version = MemberVersion { generation: reader.u64()?, revision: reader.u64()? };
    let _heartbeat = reader.u64()?;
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
        topology: 0,
        cleaned: 0,
    })
}
