//! The bytes of a refusal: its number, and the fields of those that have any.

use crate::bytes::Reader;
use crate::coordinate::message::ReplicaError;
use crate::data_types::MutationError;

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

/// Wire number of [`ReplicaError::TooLarge`], which is followed by `bytes` and `limit`.
const REFUSED_TOO_LARGE: u8 = 13;

impl ReplicaError {
    pub fn write(self, into: &mut Vec<u8>) {
        let ReplicaError::TooLarge { bytes, limit } = self else {
            let number = REPLICA_ERRORS.iter().position(|known| *known == self);
            return into.push(number.unwrap_or_default() as u8);
        };
        into.push(REFUSED_TOO_LARGE);
        into.extend_from_slice(&bytes.to_le_bytes());
        into.extend_from_slice(&limit.to_le_bytes());
    }

    /// Reads what follows the number. `None` if bytes are missing; `Some(None)` for an unknown number.
    pub fn read(number: u8, reader: &mut Reader<'_>) -> Option<Option<Self>> {
        if number == REFUSED_TOO_LARGE {
            return Some(Some(ReplicaError::TooLarge {
                bytes: reader.u64()?,
                limit: reader.u64()?,
            }));
        }
        Some(REPLICA_ERRORS.get(usize::from(number)).copied())
    }
}
