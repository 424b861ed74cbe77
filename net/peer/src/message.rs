//! Messages between nodes.
//!
//! Format: kind u8, then the fields in declaration order, little endian. Byte strings follow a u32
//! length, options a byte 0 or 1. Each message ends with a number u8 of
//! [extensions](coronet_ring::extensions), by which a later release adds a field. Today only a
//! [`Record`](super::record::Record) has any.
//!
//! A call of an unknown kind is refused, and an unknown reply counts as a failure of its replica.

use coronet_ring::bytes::Reader;
use coronet_ring::collection::cycles::Progress;
use coronet_ring::extensions::{self, ExtensionError};
use coronet_ring::gossip::mask_secret::MaskSecret;
use coronet_ring::region::message::RelayReport;
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::time::ClockMessage;
use coronet_ring::upgrade::Announcement;
use coronet_ring::{Cycle, PartitionId};
use thiserror::Error;

use super::call::{read_call, write_call};
use super::fields::{DecodeResult, read_bytes, require_field, write_bytes};
use super::kinds;
use super::reply::{read_reply, write_reply};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerMessage {
    /// A coordinator's request to a replica.
    Request {
        /// Repeated in the responses.
        rpc_id: u64,
        /// Version of the topology by which the coordinator has chosen the replica.
        topology: u64,
        /// Microseconds until the coordinator gives up; 0 for no limit. The replica skips expired
        /// requests.
        timeout_us: u32,
        /// The cycle of garbage collection in which the operation began.
        cycle: Cycle,
        /// Keyspace id; 0 for the default keyspace.
        keyspace: u32,
        partition: PartitionId,
        /// Empty if the request concerns the whole partition.
        key: Vec<u8>,
        request: Call,
    },
    /// A replica's response. A client write may get two: `Applied`, then `Stored` once durable.
    Response {
        rpc_id: u64,
        response: Reply,
    },
    /// An encoded [`gossip`](coronet_ring::gossip) message.
    Gossip(Vec<u8>),
    /// An encoded message for the receiver's [`topology log`](coronet_ring::topology::log).
    TopologyLog(Vec<u8>),
    /// The sender's progress in [garbage collection](coronet_ring::collection).
    Progress(Progress),
    /// What the relay of this [region](coronet_ring::region) has reported to the sender.
    RelayReport(RelayReport),
    /// The sender's release, and its part in an [upgrade](coronet_ring::upgrade).
    Announcement(Announcement),
    Clock(ClockMessage),
    MaskSecret(MaskSecret),
}

/// Why a message could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum MessageError {
    #[error("peer message is truncated: run the same release on both nodes")]
    Truncated,
    #[error("peer message has {0} trailing bytes: run the same release on both nodes")]
    Trailing(usize),
    #[error("peer message has a malformed {0}: run the same release on both nodes")]
    Malformed(&'static str),
    /// A field has a value that this version does not know.
    #[error("peer message has unknown {what} {value}: upgrade the older node")]
    Unknown { what: &'static str, value: u8 },
    #[error("peer message: {0}")]
    Extension(#[from] ExtensionError),
}

/// Offset of `timeout_us` in an encoded request: after kind, `rpc_id` and `topology`.
const TIMEOUT_OFFSET: usize = 1 + 8 + 8;

impl PeerMessage {
    pub fn write(&self, into: &mut Vec<u8>) {
        match self {
            PeerMessage::Request {
                rpc_id,
                topology,
                timeout_us,
                cycle,
                keyspace,
                partition,
                key,
                request,
            } => {
                let kind_at = into.len();
                into.push(0);
                into.extend_from_slice(&rpc_id.to_le_bytes());
                into.extend_from_slice(&topology.to_le_bytes());
                into.extend_from_slice(&timeout_us.to_le_bytes());
                into.extend_from_slice(&cycle.0.to_le_bytes());
                into.extend_from_slice(&keyspace.to_le_bytes());
                into.extend_from_slice(&partition.0.to_le_bytes());
                write_bytes(key, into);
                into[kind_at] = write_call(request, into);
            }
            PeerMessage::Response { rpc_id, response } => {
                let kind_at = into.len();
                into.push(0);
                into.extend_from_slice(&rpc_id.to_le_bytes());
                into[kind_at] = write_reply(response, into);
            }
            PeerMessage::Gossip(gossip) => {
                into.push(kinds::NOTICE_GOSSIP);
                write_bytes(gossip, into);
            }
            PeerMessage::Progress(progress) => {
                into.push(kinds::NOTICE_PROGRESS);
                progress.write(into);
            }
            PeerMessage::RelayReport(report) => {
                into.push(kinds::NOTICE_RELAY_REPORT);
                report.write(into);
            }
            PeerMessage::TopologyLog(message) => {
                into.push(kinds::NOTICE_TOPOLOGY_LOG);
                write_bytes(message, into);
            }
            PeerMessage::Announcement(announcement) => {
                into.push(kinds::NOTICE_ANNOUNCEMENT);
                announcement.write(into);
            }
            PeerMessage::Clock(message) => {
                into.push(kinds::NOTICE_CLOCK);
                message.write(into);
            }
            PeerMessage::MaskSecret(secret) => {
                into.push(kinds::NOTICE_MASK_SECRET);
                secret.write(into);
            }
        }
        into.push(0); // no extensions
    }

    /// Replaces `timeout_us` of an encoded request.
    pub fn set_timeout(encoded: &mut [u8], timeout_us: u32) {
        if let Some(field) = encoded.get_mut(TIMEOUT_OFFSET..TIMEOUT_OFFSET + 4) {
            field.copy_from_slice(&timeout_us.to_le_bytes());
        }
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, MessageError> {
        let reader = &mut Reader::new(bytes);
        let kind = require_field(reader.u8())?;
        if kinds::is_call(kind) {
            read_request(kind, reader)
        } else if kinds::is_reply(kind) {
            let rpc_id = require_field(reader.u64())?;
            let response = finish_message(read_reply(kind, reader)?, reader)?;
            Ok(PeerMessage::Response { rpc_id, response: response.unwrap_or(Reply::Unknown) })
        } else {
            let notice = finish_message(read_notice(kind, reader)?, reader)?;
            notice.ok_or(MessageError::Unknown { what: "kind", value: kind })
        }
    }
}

/// Checks what follows the fields, unless the kind is unknown: then their end is unknown, too.
fn finish_message<T>(known: Option<T>, reader: &mut Reader<'_>) -> DecodeResult<Option<T>> {
    if known.is_none() {
        return Ok(None);
    }
    let count = require_field(reader.u8())?;
    extensions::read(reader, count, |_, _| Ok(false))?;
    match reader.len() {
        0 => Ok(known),
        trailing => Err(MessageError::Trailing(trailing)),
    }
}

fn read_request(kind: u8, reader: &mut Reader<'_>) -> DecodeResult<PeerMessage> {
    Ok(PeerMessage::Request {
        rpc_id: require_field(reader.u64())?,
        topology: require_field(reader.u64())?,
        timeout_us: require_field(reader.u32())?,
        cycle: Cycle(require_field(reader.u64())?),
        keyspace: require_field(reader.u32())?,
        partition: PartitionId(require_field(reader.u16())?),
        key: read_bytes(reader)?,
        request: finish_message(read_call(kind, reader)?, reader)?.unwrap_or(Call::Unknown),
    })
}

/// `None` for a kind that this release does not know.
fn read_notice(kind: u8, reader: &mut Reader<'_>) -> DecodeResult<Option<PeerMessage>> {
    let notice = match kind {
        kinds::NOTICE_GOSSIP => Some(PeerMessage::Gossip(read_bytes(reader)?)),
        kinds::NOTICE_TOPOLOGY_LOG => Some(PeerMessage::TopologyLog(read_bytes(reader)?)),
        kinds::NOTICE_PROGRESS => Progress::read(reader).map(PeerMessage::Progress),
        kinds::NOTICE_RELAY_REPORT => RelayReport::read(reader).map(PeerMessage::RelayReport),
        kinds::NOTICE_ANNOUNCEMENT => Announcement::read(reader).map(PeerMessage::Announcement),
        kinds::NOTICE_CLOCK => ClockMessage::read(reader).map(PeerMessage::Clock),
        kinds::NOTICE_MASK_SECRET => MaskSecret::read(reader).map(PeerMessage::MaskSecret),
        _ => return Ok(None),
    };
    require_field(notice).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_of_an_encoded_request_can_be_replaced() {
        let request = |timeout_us| PeerMessage::Request {
            rpc_id: u64::MAX,
            topology: u64::MAX,
            timeout_us,
            cycle: Cycle(u64::MAX),
            keyspace: u32::MAX,
            partition: PartitionId(1),
            key: b"k".to_vec(),
            request: Call::Read { max_inline_bytes: 9 },
        };
        let mut encoded = Vec::new();
        request(10_000_000).write(&mut encoded);
        PeerMessage::set_timeout(&mut encoded, 70_000);
        assert_eq!(PeerMessage::decode(&encoded), Ok(request(70_000)));
    }
}
