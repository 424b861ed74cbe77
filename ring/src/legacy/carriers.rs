//! The helpers with which release 62c3319b encoded and recognized single messages, and the messages
//! of writes as release 4d45d51d understands them.

use crate::anti_entropy::message::{LogPage, SumsRequest, SumsSnapshot};
use crate::collection::collected::CollectedDots;
use crate::consensus::{HandoverRequest, Operation, Promise, RegisterPage, Step};
use crate::coordinate::lookahead::Chunk;
use crate::coordinate::message::{ReplicaError, ReplicaRequest, ReplicaResponse};
use crate::coordinate::outcome::RequestOutcome;
use crate::coordinate::preface::{Preface, strip_note};
use crate::rpc::{Call, CallKind, Reply};

impl ReplicaRequest {
    /// Whether an [incomplete](ReplicaError::Incomplete) replica refuses the request.
    pub fn is_refused_if_incomplete(&self) -> bool {
        Call::decode(self.clone()).is_some_and(|call| call.is_refused_if_incomplete())
    }

    /// Whether the request concerns one key, not the whole partition.
    pub fn has_key(&self) -> bool {
        CallKind::of(self).has_key()
    }
}

/// Whether the sender copies the partition, and will not notice later writes by itself.
pub fn is_transfer_listing(request: &ReplicaRequest) -> bool {
    CallKind::of(request).is_transfer_listing()
}

/// Whether the coordinator counts the replica's copy toward the write-back of a monotonic read.
pub fn is_monotonic_read(request: &ReplicaRequest) -> bool {
    CallKind::of(request) == CallKind::MonotonicRead
}

impl SumsRequest {
    pub fn to_request(&self) -> ReplicaRequest {
        Call::Sums(self.clone()).encode()
    }

    pub fn from_request(request: &ReplicaRequest) -> Option<Self> {
        if let Call::Sums(it) = Call::decode(request.clone())? { Some(it) } else { None }
    }
}

impl SumsSnapshot {
    pub fn to_response(&self) -> ReplicaResponse {
        Reply::Snapshot(self.clone()).encode()
    }

    pub fn from_response(response: &ReplicaResponse) -> Option<Self> {
        let reply = Reply::decode(CallKind::Residue, response.clone())?;
        if let Reply::Snapshot(it) = reply { Some(it) } else { None }
    }
}

impl LogPage {
    pub fn to_response(&self) -> ReplicaResponse {
        Reply::LogPage(self.clone()).encode()
    }

    pub fn from_response(response: &ReplicaResponse) -> Option<Self> {
        let reply = Reply::decode(CallKind::ReadLog, response.clone())?;
        if let Reply::LogPage(it) = reply { Some(it) } else { None }
    }
}

impl CollectedDots {
    /// Asks a replica to merge this bound into its own, and to respond with the result. Needs
    /// cluster version 2.
    pub fn to_request(&self) -> ReplicaRequest {
        Call::ExchangeCollected(self.clone()).encode()
    }

    pub fn from_request(request: &ReplicaRequest) -> Option<Self> {
        let call = Call::decode(request.clone())?;
        if let Call::ExchangeCollected(it) = call { Some(it) } else { None }
    }

    pub fn to_response(&self) -> ReplicaResponse {
        Reply::Collected(self.clone()).encode()
    }

    pub fn from_response(response: &ReplicaResponse) -> Option<Self> {
        let reply = Reply::decode(CallKind::ExchangeCollected, response.clone())?;
        if let Reply::Collected(it) = reply { Some(it) } else { None }
    }
}

impl RegisterPage {
    pub fn to_response(&self) -> ReplicaResponse {
        Reply::Registers(self.clone()).encode()
    }
}

impl HandoverRequest {
    pub fn is_listing(request: &ReplicaRequest) -> bool {
        CallKind::of(request) == CallKind::ListRegisters
    }

    pub fn from_request(request: &ReplicaRequest) -> Option<Self> {
        if let Call::Handover(it) = Call::decode(request.clone())? { Some(it) } else { None }
    }
}

impl Step {
    pub fn from_request(request: &ReplicaRequest) -> Option<Self> {
        if let Call::Step(it) = Call::decode(request.clone())? { Some(it) } else { None }
    }
}

impl Promise {
    pub fn to_response(&self) -> ReplicaResponse {
        Reply::Promise(self.clone()).encode()
    }
}

/// Passes an operation to the replica at which those of its leaf queue, and the outcome back.
#[derive(Debug)]
pub struct Forward;

impl Forward {
    pub fn decode_request(request: &ReplicaRequest) -> Option<Operation> {
        if let Call::Forward(it) = Call::decode(request.clone())? { Some(*it) } else { None }
    }

    pub fn encode_outcome(outcome: RequestOutcome) -> ReplicaResponse {
        Reply::encode_outcome(outcome)
    }
}

impl Chunk {
    pub fn into_response(self) -> ReplicaResponse {
        Reply::Keys(self).encode()
    }

    /// `None` for other responses, and for malformed ones.
    pub fn from_response(response: ReplicaResponse) -> Option<Chunk> {
        if let Reply::Keys(it) = Reply::decode(CallKind::List, response)? { Some(it) } else { None }
    }
}

pub fn has_lookahead(response: &ReplicaResponse) -> bool {
    Reply::has_lookahead(response)
}

pub fn build_report(object: Vec<u8>) -> ReplicaResponse {
    Reply::Report(object).encode()
}

pub fn is_report(response: &ReplicaResponse) -> bool {
    Reply::is_report(response)
}

/// Removes the preface for a node of release 4d45d51d, which cannot take a second step.
pub fn downgrade_request(request: &mut ReplicaRequest) -> Result<(), ReplicaError> {
    if let ReplicaRequest::Apply { write, .. } = request {
        let (preface, context) = Preface::decode(&write.context).ok_or(ReplicaError::Invalid)?;
        if preface.first_step.is_some() {
            return Err(ReplicaError::Incomplete);
        }
        write.context = context.to_vec();
    }
    Ok(())
}

/// Removes the note for a node of release 4d45d51d; `None` for a report.
pub fn downgrade_response(mut response: ReplicaResponse) -> Option<ReplicaResponse> {
    if let ReplicaResponse::Applied { context, .. } = &mut response {
        *context = strip_note(context).to_vec();
    }
    Some(response).filter(|response| !is_report(response))
}
