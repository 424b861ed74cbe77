//! Messages between nodes.
//!
//! Format: kind u8, then the fields in declaration order, little endian. Byte strings follow a u32
//! length, options a byte 0 or 1. Each message ends with a number u8 of
//! [extensions](coronet_ring::extensions):
//!
//! | type | message | content |
//! |---|---|---|
//! | 1 | apply request | the client's first attempt, microseconds since the Unix epoch u64 |
//! | 2 | apply request | none: an incomplete replica applies the write, too |
//! | 128 | apply request | expiry of the value, milliseconds since the Unix epoch u64 |
//! | 129 | apply request | none: refuse the write if the context does not cover all earlier ones |
//! | 130 | apply request | u8, 1 for a retry: the value is a mutation |
//! | 140 | apply request | none: the value is an object from a backup |

use coronet_ring::anti_entropy::leaves::{LEAVES, LeafSet};
use coronet_ring::bytes::Reader;
use coronet_ring::causality::update::WriteKind;
use coronet_ring::collection::cycles::Progress;
use coronet_ring::coordinate::message::{
    ClientWrite, Durability, KeyDigest, KeySummary, LeafKeysPage, ReplicaError, ReplicaRequest,
    ReplicaResponse,
};
use coronet_ring::data_types::MutationError;
use coronet_ring::extensions::{self, ExtensionError, ExtensionWriter};
use coronet_ring::region::message::{KeyPage, RelayReport, RelayRequest};
use coronet_ring::{Actor, Cycle, Dot, Expiry, Hlc, NodeId, PartitionId};
use thiserror::Error;

use super::feed;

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
        request: ReplicaRequest,
    },
    /// A replica's response. A client write may get two: `Applied`, then `Stored` once durable.
    Response { rpc_id: u64, response: ReplicaResponse },
    /// An encoded [`gossip`](coronet_ring::gossip) message.
    Gossip(Vec<u8>),
    /// An encoded message for the receiver's [`topology log`](coronet_ring::topology::log).
    TopologyLog(Vec<u8>),
    /// The sender's part in [garbage collection](coronet_ring::collection).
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

const REQUEST_APPLY: u8 = 1;
const REQUEST_MERGE: u8 = 2;
const REQUEST_READ: u8 = 3;
const REQUEST_LIST: u8 = 4;
const REQUEST_SUM_LEAVES: u8 = 5;
const REQUEST_LIST_LEAVES: u8 = 6;
const REQUEST_RECOUNT_LEAVES: u8 = 7;
const REQUEST_FETCH: u8 = 8;
const REQUEST_LIST_GARBAGE: u8 = 9;
const REQUEST_TAKE_OVER: u8 = 10;
const REQUEST_LIST_FORGOTTEN: u8 = 11;
const REQUEST_DROP_GHOSTS: u8 = 12;
const REQUEST_READ_FEED: u8 = 13;
const REQUEST_MERGE_DELTA: u8 = 15;
const RESPONSE_APPLIED: u8 = 16;
const RESPONSE_STORED: u8 = 17;
const RESPONSE_COPY: u8 = 18;
const RESPONSE_DIGEST: u8 = 19;
const RESPONSE_KEYS: u8 = 20;
const RESPONSE_REFUSED: u8 = 21;
const RESPONSE_LEAF_SUMS: u8 = 22;
const RESPONSE_LEAF_KEYS: u8 = 23;
const RESPONSE_FEED_CHUNK: u8 = 24;
const KIND_GOSSIP: u8 = 32;
const KIND_TOPOLOGY_LOG: u8 = 33;
const KIND_PROGRESS: u8 = 34;
const KIND_RELAY_REPORT: u8 = 35;
const REQUEST_RELAY: u8 = 48;
const RESPONSE_KEY_PAGE: u8 = 49;

const EXTENSION_FIRST_ATTEMPT: u8 = 1;
const EXTENSION_LAST_RESORT: u8 = 2;
const EXTENSION_EXPIRY: u8 = 128;
const EXTENSION_IF_UNCHANGED: u8 = 129;
const EXTENSION_MUTATION: u8 = 130;
const EXTENSION_RESTORE: u8 = 140;

/// Flags in place of the field `stored`; a delta follows them.
const APPLIED_STORED: u8 = 1;
const APPLIED_HAS_DELTA: u8 = 2;

/// Offset of `timeout_us` in an encoded request: after kind, `rpc_id` and `topology`.
const TIMEOUT_OFFSET: usize = 1 + 8 + 8;

/// Errors of replicas, indexed by their number on the wire.
const REPLICA_ERRORS: [ReplicaError; 22] = [
    ReplicaError::Busy,
    ReplicaError::NotReplica,
    ReplicaError::DiskFull,
    ReplicaError::ShuttingDown,
    ReplicaError::Corrupt,
    ReplicaError::Fenced,
    ReplicaError::BadContext,
    ReplicaError::TooManySiblings,
    ReplicaError::Invalid,
    ReplicaError::UnknownKeyspace,
    ReplicaError::Io,
    ReplicaError::TooOld,
    ReplicaError::Changed,
    ReplicaError::TooLarge { bytes: 0, limit: 0 },
    ReplicaError::Incomplete,
    ReplicaError::Outdated,
    ReplicaError::MissingBase,
    ReplicaError::Mutation(MutationError::WrongType),
    ReplicaError::Mutation(MutationError::Overflow),
    ReplicaError::Mutation(MutationError::TooLarge),
    ReplicaError::Mutation(MutationError::TooManyActors),
    ReplicaError::Mutation(MutationError::Malformed),
];

/// [`ReplicaError::TooLarge`], followed by its two numbers.
const REFUSED_TOO_LARGE: u8 = 13;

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
                into.push(match request {
                    ReplicaRequest::Apply { .. } => REQUEST_APPLY,
                    ReplicaRequest::Merge { .. } => REQUEST_MERGE,
                    ReplicaRequest::MergeDelta { .. } => REQUEST_MERGE_DELTA,
                    ReplicaRequest::Read { .. } => REQUEST_READ,
                    ReplicaRequest::Fetch => REQUEST_FETCH,
                    ReplicaRequest::Relay(_) => REQUEST_RELAY,
                    ReplicaRequest::List { .. } => REQUEST_LIST,
                    ReplicaRequest::ReadFeed(_) => REQUEST_READ_FEED,
                    ReplicaRequest::SumLeaves { .. } => REQUEST_SUM_LEAVES,
                    ReplicaRequest::ListLeaves { .. } => REQUEST_LIST_LEAVES,
                    ReplicaRequest::RecountLeaves => REQUEST_RECOUNT_LEAVES,
                    ReplicaRequest::ListGarbage { .. } => REQUEST_LIST_GARBAGE,
                    ReplicaRequest::TakeOver { .. } => REQUEST_TAKE_OVER,
                    ReplicaRequest::ListForgotten { .. } => REQUEST_LIST_FORGOTTEN,
                    ReplicaRequest::DropGhosts { .. } => REQUEST_DROP_GHOSTS,
                });
                into.extend_from_slice(&rpc_id.to_le_bytes());
                into.extend_from_slice(&topology.to_le_bytes());
                into.extend_from_slice(&timeout_us.to_le_bytes());
                into.extend_from_slice(&cycle.0.to_le_bytes());
                into.extend_from_slice(&keyspace.to_le_bytes());
                into.extend_from_slice(&partition.0.to_le_bytes());
                write_bytes(key, into);
                write_request(request, into);
            }
            PeerMessage::Response { rpc_id, response } => {
                into.push(match response {
                    ReplicaResponse::Applied { .. } => RESPONSE_APPLIED,
                    ReplicaResponse::Stored => RESPONSE_STORED,
                    ReplicaResponse::Copy(_) => RESPONSE_COPY,
                    ReplicaResponse::Digest(_) => RESPONSE_DIGEST,
                    ReplicaResponse::KeyPage(_) => RESPONSE_KEY_PAGE,
                    ReplicaResponse::Keys { .. } => RESPONSE_KEYS,
                    ReplicaResponse::Refused(_) => RESPONSE_REFUSED,
                    ReplicaResponse::LeafSums(_) => RESPONSE_LEAF_SUMS,
                    ReplicaResponse::LeafKeys(_) => RESPONSE_LEAF_KEYS,
                    ReplicaResponse::FeedChunk(_) => RESPONSE_FEED_CHUNK,
                });
                into.extend_from_slice(&rpc_id.to_le_bytes());
                write_response(response, into);
            }
            PeerMessage::Gossip(gossip) => {
                into.push(KIND_GOSSIP);
                write_bytes(gossip, into);
            }
            PeerMessage::Progress(progress) => {
                into.push(KIND_PROGRESS);
                progress.write(into);
            }
            PeerMessage::RelayReport(report) => {
                into.push(KIND_RELAY_REPORT);
                report.write(into);
            }
            PeerMessage::TopologyLog(message) => {
                into.push(KIND_TOPOLOGY_LOG);
                write_bytes(message, into);
            }
        }
        let count_at = into.len();
        into.push(0);
        if let PeerMessage::Request { request: ReplicaRequest::Apply { write, .. }, .. } = self {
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
            let PeerMessage::Request { request: ReplicaRequest::Apply { write, .. }, .. } =
                &mut message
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

pub(super) fn write_bytes(bytes: &[u8], into: &mut Vec<u8>) {
    into.extend_from_slice(&(bytes.len() as u32).to_le_bytes()); // values are far below 4 GiB
    into.extend_from_slice(bytes);
}

fn write_option<T: ?Sized>(
    value: Option<&T>,
    into: &mut Vec<u8>,
    write: impl Fn(&T, &mut Vec<u8>),
) {
    into.push(u8::from(value.is_some()));
    if let Some(value) = value {
        write(value, into);
    }
}

fn write_target(durability: Durability, hint_for: Option<NodeId>, into: &mut Vec<u8>) {
    into.push(durability as u8);
    write_option(hint_for.as_ref(), into, |node, into| {
        into.extend_from_slice(&node.0.to_le_bytes());
    });
}

fn write_request(request: &ReplicaRequest, into: &mut Vec<u8>) {
    match request {
        ReplicaRequest::Apply { write, durability, hint_for } => {
            write_option(write.value.as_deref(), into, write_bytes);
            write_bytes(&write.context, into);
            into.push(u8::from(write.replace));
            write_option(write.token.as_ref(), into, |token, into| into.extend_from_slice(token));
            write_target(*durability, *hint_for, into);
        }
        ReplicaRequest::Merge { object, durability, hint_for }
        | ReplicaRequest::MergeDelta { delta: object, durability, hint_for } => {
            write_bytes(object, into);
            write_target(*durability, *hint_for, into);
        }
        ReplicaRequest::Read { max_inline_bytes } => {
            into.extend_from_slice(&max_inline_bytes.to_le_bytes());
        }
        ReplicaRequest::List { prefix, after, limit } => {
            write_bytes(prefix, into);
            write_option(after.as_deref(), into, write_bytes);
            into.extend_from_slice(&limit.to_le_bytes());
        }
        ReplicaRequest::SumLeaves { known_total } => {
            write_option(known_total.as_ref(), into, |total, into| {
                into.extend_from_slice(&total.to_le_bytes());
            });
        }
        ReplicaRequest::Fetch | ReplicaRequest::RecountLeaves => {}
        ReplicaRequest::Relay(request) => request.write(into),
        ReplicaRequest::TakeOver { copy } => write_option(copy.as_deref(), into, write_bytes),
        ReplicaRequest::ListForgotten { after } => {
            write_option(after.as_deref(), into, write_bytes)
        }
        ReplicaRequest::DropGhosts { dots } => write_dots(dots, into),
        ReplicaRequest::ReadFeed(read) => feed::write_log_read(read, into),
        ReplicaRequest::ListGarbage { cycle, after } => {
            into.extend_from_slice(&cycle.0.to_le_bytes());
            write_option(after.as_deref(), into, write_bytes);
        }
        ReplicaRequest::ListLeaves { leaves, after } => {
            leaves.write(into);
            write_option(after.as_deref(), into, write_bytes);
        }
    }
}

fn write_response(response: &ReplicaResponse, into: &mut Vec<u8>) {
    match response {
        ReplicaResponse::Applied { object, delta, context, hlc, siblings, stored } => {
            write_bytes(object, into);
            write_bytes(context, into);
            into.extend_from_slice(&hlc.0.to_le_bytes());
            into.extend_from_slice(&siblings.to_le_bytes());
            let flags = if *stored { APPLIED_STORED } else { 0 };
            into.push(flags | if delta.is_some() { APPLIED_HAS_DELTA } else { 0 });
            delta.iter().for_each(|delta| write_bytes(delta, into));
        }
        ReplicaResponse::Stored => {}
        ReplicaResponse::FeedChunk(chunk) => feed::write_chunk(chunk, into),
        ReplicaResponse::Copy(copy) => write_option(copy.as_deref(), into, write_bytes),
        ReplicaResponse::KeyPage(page) => page.write(into),
        ReplicaResponse::Digest(digest) => into.extend_from_slice(&digest.to_le_bytes()),
        ReplicaResponse::Keys { entries, complete } => {
            into.extend_from_slice(&(entries.len() as u32).to_le_bytes());
            for entry in entries {
                write_bytes(&entry.key, into);
                write_bytes(&entry.object, into);
            }
            into.push(u8::from(*complete));
        }
        ReplicaResponse::LeafSums(sums) => write_option(sums.as_deref(), into, |sums, into| {
            sums.iter().for_each(|sum| into.extend_from_slice(&sum.to_le_bytes()));
        }),
        ReplicaResponse::LeafKeys(page) => {
            into.extend_from_slice(&(page.entries.len() as u32).to_le_bytes());
            for entry in &page.entries {
                write_bytes(&entry.key, into);
                into.extend_from_slice(&entry.digest.to_le_bytes());
                into.extend_from_slice(&entry.bytes.to_le_bytes());
            }
            write_option(page.next.as_deref(), into, write_bytes);
            into.extend_from_slice(&page.read_bytes.to_le_bytes());
        }
        ReplicaResponse::Refused(ReplicaError::TooLarge { bytes, limit }) => {
            into.push(REFUSED_TOO_LARGE);
            into.extend_from_slice(&bytes.to_le_bytes());
            into.extend_from_slice(&limit.to_le_bytes());
        }
        ReplicaResponse::Refused(error) => {
            let number = REPLICA_ERRORS.iter().position(|known| known == error);
            into.push(number.unwrap_or_default() as u8);
        }
    }
}

type DecodeResult<T> = Result<T, MessageError>;

pub(super) fn require_field<T>(value: Option<T>) -> DecodeResult<T> {
    value.ok_or(MessageError::Truncated)
}

pub(super) fn read_bytes(reader: &mut Reader<'_>) -> DecodeResult<Vec<u8>> {
    let len = require_field(reader.u32())?;
    Ok(require_field(reader.take(len as usize))?.to_vec())
}

fn read_bool(reader: &mut Reader<'_>, what: &'static str) -> DecodeResult<bool> {
    match require_field(reader.u8())? {
        0 => Ok(false),
        1 => Ok(true),
        value => Err(MessageError::Unknown { what, value }),
    }
}

fn read_option<T>(
    reader: &mut Reader<'_>,
    what: &'static str,
    read: impl FnOnce(&mut Reader<'_>) -> DecodeResult<T>,
) -> DecodeResult<Option<T>> {
    if read_bool(reader, what)? { read(reader).map(Some) } else { Ok(None) }
}

fn read_message(reader: &mut Reader<'_>) -> DecodeResult<PeerMessage> {
    let kind = require_field(reader.u8())?;
    match kind {
        REQUEST_APPLY..=REQUEST_READ_FEED | REQUEST_MERGE_DELTA | REQUEST_RELAY => {
            let rpc_id = require_field(reader.u64())?;
            let topology = require_field(reader.u64())?;
            let timeout_us = require_field(reader.u32())?;
            let cycle = Cycle(require_field(reader.u64())?);
            let keyspace = require_field(reader.u32())?;
            let partition = PartitionId(require_field(reader.u16())?);
            let key = read_bytes(reader)?;
            let request = read_request(kind, reader)?;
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
        RESPONSE_APPLIED..=RESPONSE_FEED_CHUNK | RESPONSE_KEY_PAGE => {
            let rpc_id = require_field(reader.u64())?;
            Ok(PeerMessage::Response { rpc_id, response: read_response(kind, reader)? })
        }
        KIND_PROGRESS => Ok(PeerMessage::Progress(require_field(Progress::read(reader))?)),
        KIND_RELAY_REPORT => {
            Ok(PeerMessage::RelayReport(require_field(RelayReport::read(reader))?))
        }
        KIND_GOSSIP => Ok(PeerMessage::Gossip(read_bytes(reader)?)),
        KIND_TOPOLOGY_LOG => Ok(PeerMessage::TopologyLog(read_bytes(reader)?)),
        value => Err(MessageError::Unknown { what: "kind", value }),
    }
}

fn read_durability(reader: &mut Reader<'_>) -> DecodeResult<Durability> {
    match require_field(reader.u8())? {
        0 => Ok(Durability::Durable),
        1 => Ok(Durability::Buffered),
        value => Err(MessageError::Unknown { what: "durability", value }),
    }
}

fn read_hint_target(reader: &mut Reader<'_>) -> DecodeResult<Option<NodeId>> {
    read_option(reader, "hint", |reader| require_field(reader.u128()).map(NodeId))
}

fn read_request(kind: u8, reader: &mut Reader<'_>) -> DecodeResult<ReplicaRequest> {
    Ok(match kind {
        REQUEST_APPLY => {
            let value = read_option(reader, "value", read_bytes)?;
            let context = read_bytes(reader)?;
            let replace = read_bool(reader, "replace")?;
            let token = read_option(reader, "token", |reader| require_field(reader.array::<16>()))?;
            let write = ClientWrite { value, context, replace, token, ..ClientWrite::default() };
            ReplicaRequest::Apply {
                write,
                durability: read_durability(reader)?,
                hint_for: read_hint_target(reader)?,
            }
        }
        REQUEST_MERGE => ReplicaRequest::Merge {
            object: read_bytes(reader)?,
            durability: read_durability(reader)?,
            hint_for: read_hint_target(reader)?,
        },
        REQUEST_MERGE_DELTA => ReplicaRequest::MergeDelta {
            delta: read_bytes(reader)?,
            durability: read_durability(reader)?,
            hint_for: read_hint_target(reader)?,
        },
        REQUEST_READ => ReplicaRequest::Read { max_inline_bytes: require_field(reader.u32())? },
        REQUEST_RELAY => ReplicaRequest::Relay(require_field(RelayRequest::read(reader))?),
        REQUEST_FETCH => ReplicaRequest::Fetch,
        REQUEST_READ_FEED => ReplicaRequest::ReadFeed(feed::read_log_read(reader)?),
        REQUEST_LIST => ReplicaRequest::List {
            prefix: read_bytes(reader)?,
            after: read_option(reader, "position", read_bytes)?,
            limit: require_field(reader.u32())?,
        },
        REQUEST_SUM_LEAVES => {
            let known_total = read_option(reader, "total", |reader| require_field(reader.u64()))?;
            ReplicaRequest::SumLeaves { known_total }
        }
        REQUEST_RECOUNT_LEAVES => ReplicaRequest::RecountLeaves,
        REQUEST_TAKE_OVER => {
            ReplicaRequest::TakeOver { copy: read_option(reader, "copy", read_bytes)? }
        }
        REQUEST_LIST_FORGOTTEN => {
            ReplicaRequest::ListForgotten { after: read_option(reader, "position", read_bytes)? }
        }
        REQUEST_DROP_GHOSTS => {
            ReplicaRequest::DropGhosts { dots: require_field(read_dots(reader))? }
        }
        REQUEST_LIST_GARBAGE => ReplicaRequest::ListGarbage {
            cycle: Cycle(require_field(reader.u64())?),
            after: read_option(reader, "position", read_bytes)?,
        },
        _ => ReplicaRequest::ListLeaves {
            leaves: require_field(LeafSet::read(reader))?,
            after: read_option(reader, "position", read_bytes)?,
        },
    })
}

fn read_response(kind: u8, reader: &mut Reader<'_>) -> DecodeResult<ReplicaResponse> {
    Ok(match kind {
        RESPONSE_APPLIED => read_applied(reader)?,
        RESPONSE_STORED => ReplicaResponse::Stored,
        RESPONSE_COPY => ReplicaResponse::Copy(read_option(reader, "copy", read_bytes)?),
        RESPONSE_KEY_PAGE => {
            ReplicaResponse::KeyPage(Box::new(require_field(KeyPage::read(reader))?))
        }
        RESPONSE_DIGEST => ReplicaResponse::Digest(require_field(reader.u64())?),
        RESPONSE_KEYS => {
            let count = require_field(reader.u32())?;
            // An entry has at least two lengths of 4 bytes: a forged count cannot reserve more
            // memory.
            let max_entries = reader.len() / 8;
            let mut entries = Vec::with_capacity(max_entries.min(count as usize));
            for _ in 0..count {
                let key = read_bytes(reader)?;
                let object = read_bytes(reader)?;
                entries.push(KeySummary { key, object });
            }
            ReplicaResponse::Keys { entries, complete: read_bool(reader, "complete")? }
        }
        RESPONSE_LEAF_SUMS => ReplicaResponse::LeafSums(read_option(reader, "sums", |reader| {
            let mut sums = Box::new([0; LEAVES]);
            for sum in sums.iter_mut() {
                *sum = require_field(reader.u64())?;
            }
            Ok(sums)
        })?),
        RESPONSE_LEAF_KEYS => ReplicaResponse::LeafKeys(read_leaf_keys(reader)?),
        RESPONSE_FEED_CHUNK => ReplicaResponse::FeedChunk(Box::new(feed::read_chunk(reader)?)),
        _ => {
            let value = require_field(reader.u8())?;
            if value == REFUSED_TOO_LARGE {
                let bytes = require_field(reader.u64())?;
                let limit = require_field(reader.u64())?;
                return Ok(ReplicaResponse::Refused(ReplicaError::TooLarge { bytes, limit }));
            }
            let error = REPLICA_ERRORS.get(usize::from(value)).copied();
            ReplicaResponse::Refused(
                error.ok_or(MessageError::Unknown { what: "replica error", value })?,
            )
        }
    })
}

fn read_applied(reader: &mut Reader<'_>) -> DecodeResult<ReplicaResponse> {
    let object = read_bytes(reader)?;
    let context = read_bytes(reader)?;
    let hlc = Hlc(require_field(reader.u64())?);
    let siblings = require_field(reader.u16())?;
    let flags = require_field(reader.u8())?;
    if flags & !(APPLIED_STORED | APPLIED_HAS_DELTA) != 0 {
        return Err(MessageError::Unknown { what: "flags", value: flags });
    }
    let stored = flags & APPLIED_STORED != 0;
    let delta = (flags & APPLIED_HAS_DELTA != 0).then(|| read_bytes(reader)).transpose()?;
    Ok(ReplicaResponse::Applied { object, delta, context, hlc, siblings, stored })
}

fn read_leaf_keys(reader: &mut Reader<'_>) -> DecodeResult<LeafKeysPage> {
    let count = require_field(reader.u32())?;
    // An entry has at least 16 bytes: a forged count cannot reserve more than 3 times the size of
    // the message.
    let mut entries = Vec::with_capacity((reader.len() / 16).min(count as usize));
    for _ in 0..count {
        let key = read_bytes(reader)?;
        let digest = require_field(reader.u64())?;
        entries.push(KeyDigest { key, digest, bytes: require_field(reader.u32())? });
    }
    let next = read_option(reader, "position", read_bytes)?;
    Ok(LeafKeysPage { entries, next, read_bytes: require_field(reader.u64())? })
}

fn write_dots(dots: &[Dot], into: &mut Vec<u8>) {
    into.extend_from_slice(&(dots.len() as u32).to_le_bytes()); // at most the siblings of an object
    for dot in dots {
        into.extend_from_slice(&dot.actor.0.to_le_bytes());
        into.extend_from_slice(&dot.counter.to_le_bytes());
    }
}

fn read_dots(reader: &mut Reader<'_>) -> Option<Vec<Dot>> {
    (0..reader.u32()?).map(|_| Some(Dot::new(Actor(reader.u64()?), reader.u64()?))).collect()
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
            request: ReplicaRequest::Read { max_inline_bytes: 9 },
        };
        let mut encoded = Vec::new();
        request(10_000_000).write(&mut encoded);
        PeerMessage::set_timeout(&mut encoded, 70_000);
        assert_eq!(PeerMessage::decode(&encoded), Ok(request(70_000)));
    }
}
