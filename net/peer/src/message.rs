//! Messages between nodes.
//!
//! Format: kind u8, then the fields in declaration order, little endian. Byte strings follow a u32
//! length, options a byte 0 or 1. Each message ends with a number u8 of
//! [extensions](coronet_ring::extensions):
//!
//! | type | message | content |
//! |---|---|---|
//! | 1 | apply request | the client's first attempt, microseconds since the Unix epoch u64 |
//! | 2 | apply request | none: even an incomplete replica applies the write |
//! | 3 | merge or read request | hash of a head u64, see [`Record`](super::record::Record) |
//! | 128 | apply request | expiry of the value, milliseconds since the Unix epoch u64 |
//! | 129 | apply request | none: refuse the write if the context does not cover all earlier ones |
//! | 130 | apply request | u8, 1 for a retry: the value is a mutation |
//! | 140 | apply request | none: the value is an object from a backup |

use coronet_ring::bytes::Reader;
use coronet_ring::causality::update::WriteKind;
use coronet_ring::collection::cycles::Progress;
use coronet_ring::extensions::{self, ExtensionError, ExtensionWriter};
use coronet_ring::region::message::RelayReport;
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::{Cycle, Expiry, PartitionId};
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
    Response { rpc_id: u64, response: Reply },
    /// An encoded [`gossip`](coronet_ring::gossip) message.
    Gossip(Vec<u8>),
    /// An encoded message for the receiver's [`topology log`](coronet_ring::topology::log).
    TopologyLog(Vec<u8>),
    /// The sender's progress in [garbage collection](coronet_ring::collection).
    Progress(Progress),
    /// What the relay of this [region](coronet_ring::region) has reported to the sender.
    RelayReport(RelayReport),
}

/// Why a message could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum MessageError {
    #[error("peer message is truncated: run the same release on both nodes")]
    Truncated,
    #[error("peer message has {0} trailing bytes: run the same release on both nodes")]
    Trailing(usize),
    /// A field has a value that this version does not know.
    #[error("peer message has unknown {what} {value}: upgrade the older node")]
    Unknown { what: &'static str, value: u8 },
    #[error("peer message: {0}")]
    Extension(#[from] ExtensionError),
}

const EXTENSION_FIRST_ATTEMPT: u8 = 1;
const EXTENSION_LAST_RESORT: u8 = 2;
const EXTENSION_EXPIRY: u8 = 128;
const EXTENSION_IF_UNCHANGED: u8 = 129;
const EXTENSION_MUTATION: u8 = 130;
const EXTENSION_RESTORE: u8 = 140;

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
                into.push(kinds::KIND_GOSSIP);
                write_bytes(gossip, into);
            }
            PeerMessage::Progress(progress) => {
                into.push(kinds::KIND_PROGRESS);
                progress.write(into);
            }
            PeerMessage::RelayReport(report) => {
                into.push(kinds::KIND_RELAY_REPORT);
                report.write(into);
            }
            PeerMessage::TopologyLog(message) => {
                into.push(kinds::KIND_TOPOLOGY_LOG);
                write_bytes(message, into);
            }
        }
        let count_at = into.len();
        into.push(0);
        if let PeerMessage::Request { request: Call::Apply { write, .. }, .. } = self {
            let mut extensions = ExtensionWriter::new(into, count_at);
            if let Some(time) = write.first_attempt {
                extensions.push(EXTENSION_FIRST_ATTEMPT, |into| {
                    into.extend_from_slice(&time.to_le_bytes())
                });
            }
            if write.is_last_resort {
                extensions.push(EXTENSION_LAST_RESORT, |_| {});
            }
            if let Some(Expiry(time)) = write.expiry {
                extensions
                    .push(EXTENSION_EXPIRY, |into| into.extend_from_slice(&time.to_le_bytes()));
            }
            if write.if_unchanged {
                extensions.push(EXTENSION_IF_UNCHANGED, |_| {});
            }
            if write.kind == WriteKind::Restore {
                extensions.push(EXTENSION_RESTORE, |_| {});
            }
            if write.kind.is_mutation() {
                let is_retry = write.kind == WriteKind::RetriedMutation;
                extensions.push(EXTENSION_MUTATION, |into| into.push(u8::from(is_retry)));
            }
        }
    }

    /// Replaces `timeout_us` of an encoded request.
    pub fn set_timeout(encoded: &mut [u8], timeout_us: u32) {
        if let Some(field) = encoded.get_mut(TIMEOUT_OFFSET..TIMEOUT_OFFSET + 4) {
            field.copy_from_slice(&timeout_us.to_le_bytes());
        }
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, MessageError> {
        let mut reader = Reader::new(bytes);
        let mut message = read_message(&mut reader)?;
        let count = require_field(reader.u8())?;
        extensions::read(&mut reader, count, |kind, body| {
            let PeerMessage::Request { request: Call::Apply { write, .. }, .. } = &mut message
            else {
                return Ok(false);
            };
            let number = || {
                let bytes = <[u8; 8]>::try_from(body);
                bytes.map(u64::from_le_bytes).map_err(|_| ExtensionError::Malformed(kind))
            };
            match kind {
                EXTENSION_FIRST_ATTEMPT => write.first_attempt = Some(number()?),
                EXTENSION_EXPIRY => write.expiry = Some(Expiry(number()?)),
                EXTENSION_IF_UNCHANGED if body.is_empty() => write.if_unchanged = true,
                EXTENSION_LAST_RESORT if body.is_empty() => write.is_last_resort = true,
                EXTENSION_RESTORE if body.is_empty() => write.kind = WriteKind::Restore,
                EXTENSION_MUTATION if body == [0] => write.kind = WriteKind::Mutation,
                EXTENSION_MUTATION if body == [1] => write.kind = WriteKind::RetriedMutation,
                EXTENSION_IF_UNCHANGED
                | EXTENSION_LAST_RESORT
                | EXTENSION_MUTATION
                | EXTENSION_RESTORE => {
                    return Err(ExtensionError::Malformed(kind));
                }
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        match reader.len() {
            0 => Ok(message),
            trailing => Err(MessageError::Trailing(trailing)),
        }
    }
}

fn read_message(reader: &mut Reader<'_>) -> DecodeResult<PeerMessage> {
    let kind = require_field(reader.u8())?;
    match kind {
        kinds::REQUEST_APPLY..=kinds::REQUEST_MERGE_DELTA | kinds::REQUEST_RELAY => {
            let rpc_id = require_field(reader.u64())?;
            let topology = require_field(reader.u64())?;
            let timeout_us = require_field(reader.u32())?;
            let cycle = Cycle(require_field(reader.u64())?);
            let keyspace = require_field(reader.u32())?;
            let partition = PartitionId(require_field(reader.u16())?);
            let key = read_bytes(reader)?;
            let request = read_call(kind, reader)?;
            Ok(PeerMessage::Request {
                rpc_id,
                topology,
                timeout_us,
                cycle,
                keyspace,
                partition,
                key,
                request,
            })
        }
        kinds::RESPONSE_APPLIED..=kinds::RESPONSE_NUMBERED | kinds::RESPONSE_KEY_PAGE => {
            let rpc_id = require_field(reader.u64())?;
            Ok(PeerMessage::Response { rpc_id, response: read_reply(kind, reader)? })
        }
        kinds::KIND_PROGRESS => Ok(PeerMessage::Progress(require_field(Progress::read(reader))?)),
        kinds::KIND_RELAY_REPORT => {
            Ok(PeerMessage::RelayReport(require_field(RelayReport::read(reader))?))
        }
        kinds::KIND_GOSSIP => Ok(PeerMessage::Gossip(read_bytes(reader)?)),
        kinds::KIND_TOPOLOGY_LOG => Ok(PeerMessage::TopologyLog(read_bytes(reader)?)),
        value => Err(MessageError::Unknown { what: "kind", value }),
    }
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
