//! The messages of rounds.
//!
//! The released [`ReplicaRequest`] can get no further variant. So a request travels as a delta for
//! an object of 0 bytes, and a response with content as a copy. A replica that has promised a
//! higher ballot responds with its highest one as a digest.

use super::codec::{read_object, read_string, write_object, write_string, write_u64};
use super::operation::{Operation, Verdict};
use super::register::{Ballot, Register};
use crate::Hlc;
use crate::bytes::Reader;
use crate::coordinate::message::{Durability, ReplicaError, ReplicaRequest, ReplicaResponse};
use crate::coordinate::outcome::RequestOutcome;
use crate::coordinate::quorum::{AckSummary, CoordinationError};

/// Digest and length of the delta's object.
const PREFIX: [u8; 12] = [0; 12];
const PREPARE: u8 = 1;
const STORE: u8 = 2;
const FORWARD: u8 = 3;

fn wrap(kind: u8, capacity: usize, write: impl FnOnce(&mut Vec<u8>)) -> ReplicaRequest {
    let mut delta = Vec::with_capacity(capacity + 32);
    delta.extend_from_slice(&PREFIX);
    delta.push(kind);
    write(&mut delta);
    ReplicaRequest::MergeDelta { delta, durability: Durability::Durable, hint_for: None }
}

#[inline]
fn unwrap(request: &ReplicaRequest) -> Option<(u8, Reader<'_>)> {
    let ReplicaRequest::MergeDelta { delta, .. } = request else { return None };
    let (kind, body) = delta.strip_prefix(&PREFIX)?.split_first()?;
    Some((*kind, Reader::new(body)))
}

/// A request of a proposer. Its key may be another one of the leaf than that of the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The replica responds with a [`Promise`].
    Prepare { ballot: Ballot, key: Vec<u8> },
    /// Accept or commit: the replica merges the object, if any, and then stores the register.
    Store { register: Register, object: Option<Vec<u8>> },
}

impl Step {
    pub fn ballot(&self) -> Ballot {
        match self {
            Step::Prepare { ballot, .. } => *ballot,
            Step::Store { register, .. } => register.ballot,
        }
    }

    pub fn key(&self) -> &[u8] {
        match self {
            Step::Prepare { key, .. } => key,
            Step::Store { register, .. } => &register.key,
        }
    }

    pub fn name(&self) -> &'static str {
        match self {
            Step::Prepare { .. } => "prepare",
            Step::Store { register, .. } if register.find_proposal().is_some() => "accept",
            Step::Store { .. } => "commit",
        }
    }

    pub(super) fn encode_prepare(ballot: Ballot, key: &[u8]) -> ReplicaRequest {
        wrap(PREPARE, key.len(), |into| {
            write_u64(ballot, into);
            write_string(key, into);
        })
    }

    pub(super) fn encode_store(register: &Register, object: Option<&[u8]>) -> ReplicaRequest {
        wrap(STORE, register.estimate_bytes() + object.map_or(0, <[u8]>::len), |into| {
            register.write(into);
            write_object(object, into);
        })
    }

    #[inline]
    pub fn from_request(request: &ReplicaRequest) -> Option<Self> {
        let (kind, mut reader) = unwrap(request)?;
        let reader = &mut reader;
        Some(match kind {
            PREPARE => Step::Prepare { ballot: reader.u64()?, key: read_string(reader)?.to_vec() },
            STORE => {
                Step::Store { register: Register::read(reader)?, object: read_object(reader)? }
            }
            _ => return None,
        })
    }
}

/// Register and copy were read after the promise.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Promise {
    pub register: Register,
    pub copy: Option<Vec<u8>>,
    /// See [`Promises::highest`](super::Promises::highest).
    pub highest: Ballot,
    pub wall_micros: u64,
    pub stable_point: Hlc,
    /// See [`TokenClock`](crate::causality::token_clock::TokenClock). A last byte 1, or none.
    pub is_time_unsteady: bool,
}

impl Promise {
    pub fn to_response(&self) -> ReplicaResponse {
        let copy = self.copy.as_deref();
        let bytes = self.register.estimate_bytes() + copy.map_or(0, <[u8]>::len);
        let mut bytes = Vec::with_capacity(bytes + 32);
        self.register.write(&mut bytes);
        write_object(copy, &mut bytes);
        for number in [self.highest, self.wall_micros, self.stable_point.0] {
            write_u64(number, &mut bytes);
        }
        bytes.extend(self.is_time_unsteady.then_some(1));
        ReplicaResponse::Copy(Some(bytes))
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let reader = &mut Reader::new(bytes);
        Some(Promise {
            register: Register::read(reader)?,
            copy: read_object(reader)?,
            highest: reader.u64()?,
            wall_micros: reader.u64()?,
            stable_point: Hlc(reader.u64()?),
            is_time_unsteady: reader.u8() == Some(1),
        })
    }
}

/// Passes an operation to the replica at which those of its leaf queue, and the outcome back.
#[derive(Debug)]
pub struct Forward;

impl Forward {
    pub(super) fn encode_request(operation: &Operation) -> ReplicaRequest {
        wrap(FORWARD, operation.estimate_bytes(), |into| operation.encode(into))
    }

    #[inline]
    pub fn decode_request(request: &ReplicaRequest) -> Option<Operation> {
        let (FORWARD, mut reader) = unwrap(request)? else { return None };
        Operation::read(&mut reader)
    }

    /// A copy has the [`Verdict`], then acknowledgments u8 and racks u8. No copy means "in doubt".
    pub fn encode_outcome(outcome: RequestOutcome) -> ReplicaResponse {
        let (mut bytes, acks) = match outcome {
            RequestOutcome::Written { context: verdict, acks, .. }
            | RequestOutcome::Read { object: Some(verdict), acks } => (verdict, acks),
            RequestOutcome::Failed(CoordinationError::Refused(error)) => {
                return ReplicaResponse::Refused(error);
            }
            RequestOutcome::Failed(CoordinationError::Unavailable { .. }) => {
                return ReplicaResponse::Refused(ReplicaError::NotReplica);
            }
            _ => return ReplicaResponse::Copy(None),
        };
        bytes.extend([acks.acknowledgments, acks.racks]);
        ReplicaResponse::Copy(Some(bytes))
    }

    pub(super) fn decode_verdict(
        response: Option<&ReplicaResponse>,
    ) -> Option<(Verdict, AckSummary)> {
        let ReplicaResponse::Copy(Some(bytes)) = response? else { return None };
        let (verdict, &[acknowledgments, racks]) = bytes.split_last_chunk()?;
        let acks = AckSummary { acknowledgments, racks, ..AckSummary::default() };
        Some((Verdict::decode(verdict)?, acks))
    }
}
