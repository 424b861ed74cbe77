//! The bytes of a refusal: its number, and the fields of those that have any.

use coronet_ring::bytes::Reader;
use coronet_ring::data_types::MutationError;
use coronet_ring::rpc::ReplicaError;

use super::fields::{DecodeResult, require_field};
use super::message::MessageError;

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
    // No node sends this number: the search finds the earlier one.
    ReplicaError::Mutation(MutationError::TooLarge),
    ReplicaError::Mutation(MutationError::Malformed),
];

/// Wire number of [`ReplicaError::TooLarge`], which is followed by `bytes` and `limit`.
const REFUSED_TOO_LARGE: u8 = 13;

pub(super) fn write_refusal(error: ReplicaError, into: &mut Vec<u8>) -> u8 {
    if let ReplicaError::TooLarge { bytes, limit } = error {
        into.push(REFUSED_TOO_LARGE);
        into.extend_from_slice(&bytes.to_le_bytes());
        into.extend_from_slice(&limit.to_le_bytes());
    } else {
        into.push(REPLICA_ERRORS.iter().position(|known| *known == error).unwrap_or_default() as u8);
    }
    super::kinds::REPLY_REFUSED
}

pub(super) fn read_refusal(reader: &mut Reader<'_>) -> DecodeResult<ReplicaError> {
    let value = require_field(reader.u8())?;
    if value == REFUSED_TOO_LARGE {
        let (bytes, limit) = (require_field(reader.u64())?, require_field(reader.u64())?);
        return Ok(ReplicaError::TooLarge { bytes, limit });
    }
    let error = REPLICA_ERRORS.get(usize::from(value)).copied();
    error.ok_or(MessageError::Unknown { what: "replica error", value })
}
