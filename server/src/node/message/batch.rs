//! The batches of the fast path. Once sent, a batch is shared and immutable: a control core passes
//! on a [`Ticket`] instead of the value and the state of the reply.

use std::sync::Arc;

use coronet_lsm::env::Nanos;
use coronet_peer::record::{Answer, Record};
use coronet_ring::causality::replacement::Base;
use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::quorum::AckSummary;
use coronet_ring::rpc::PutOptions;
use coronet_ring::rpc::operation::Verdict;
use coronet_ring::rpc::register::{Ballot, RegisterRef};
use coronet_ring::rpc::step::Step;
use coronet_ring::{Conflicts, Cycle, Hlc, KeyspaceId, Micros, Subpartition};

use super::{ConsensusRequest, CoreMessage, PendingReply};

/// Larger objects take the general path: their cost is in their bytes.
pub const MAX_RECORD_BYTES: usize = 16 << 10;
/// A direct round changes an object up to this size, if its proposal fits a record.
pub const MAX_DIRECT_BYTES: usize = 1 << 20;

/// Byte strings, one after the other.
#[derive(Debug, Default)]
pub struct Arena(pub Vec<u8>);

/// A string in an [`Arena`].
#[derive(Debug, Clone, Copy)]
pub struct Span {
    start: u32,
    end: u32,
}

impl Arena {
    #[inline]
    pub fn push(&mut self, bytes: &[u8]) -> Span {
        self.push_with(|into| into.extend_from_slice(bytes))
    }

    /// `write` only appends.
    #[inline]
    pub fn push_with(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Span {
        let start = self.0.len() as u32; // batches are far below 4 GiB
        write(&mut self.0);
        Span { start, end: self.0.len() as u32 }
    }

    #[inline]
    pub fn get(&self, span: Span) -> &[u8] {
        &self.0[span.start as usize..span.end as usize]
    }
}

/// From a data core to a control core.
#[derive(Debug, Default)]
pub struct DataBatch {
    /// Ascending by RPC id, without gaps. The receiver takes them before the answers.
    pub requests: Vec<FastRequest>,
    pub rounds: Vec<DirectRound>,
    /// Each with its RPC id.
    pub answers: Vec<(u64, BatchedAnswer)>,
    pub arena: Arena,
    pub transit_bytes: usize,
}

/// From a control core to a data core.
#[derive(Debug, Default)]
pub struct ControlBatch {
    pub records: Vec<InboundRecord>,
    /// Requests that have reached their quorum.
    pub replies: Vec<(Ticket, AckSummary)>,
    pub rounds: Vec<(Ticket, RoundNews)>,
    pub arena: Arena,
    pub transit_bytes: usize,
}

/// A client request for which the data core has read or written its own copy.
#[derive(Debug)]
pub struct FastRequest {
    /// That of the own copy.
    pub rpc_id: u64,
    pub reply: PendingReply,
    /// Hash of key and keyspace.
    pub hash: u64,
    pub conflicts: Conflicts,
    pub keyspace: KeyspaceId,
    /// N of the keyspace.
    pub n: u8,
    pub leaf: Subpartition,
    pub cycle: Cycle,
    pub key: Span,
    pub operation: FastOperation,
}

#[derive(Debug)]
pub enum FastOperation {
    Get(FastGet),
    Put(FastPut),
}

#[derive(Debug)]
pub struct FastGet {
    pub request: GetRequest,
    pub copy: Option<Span>,
    /// Hash of the head of the whole copy.
    pub head: u64,
    /// Set if `copy` is only the excerpt for this selection.
    pub selection: Option<Span>,
    /// Set in a linearizable keyspace: a time in milliseconds at which no part of `copy` had expired.
    pub tested_at: Option<u64>,
}

#[derive(Debug)]
pub struct FastPut {
    pub options: PutOptions,
    pub object: Span,
    /// Hash of the head that the object has replaced, if a merge of the two yields the object.
    pub base: Option<u64>,
    /// What the replaced object has added to the sums of its leaf, if it can have a summary.
    pub base_sum: Option<u64>,
    /// The client's next context, behind the note of a blind write.
    pub context: Span,
    pub hlc: Hlc,
    pub siblings: u16,
}

impl FastOperation {
    #[inline]
    pub fn deadline(&self) -> Micros {
        match self {
            FastOperation::Get(get) => get.request.deadline,
            FastOperation::Put(put) => put.options.deadline,
        }
    }
}

/// An ordered write that the data core has decided on its own copy.
#[derive(Debug)]
pub struct DirectRound {
    pub request: ConsensusRequest,
    pub verdict: Verdict,
    /// The version of the topology by which the data core is a replica.
    pub topology: u64,
    pub cycle: Cycle,
    /// 0 if the key does not change.
    pub ballot: Ballot,
    pub step: DirectStep,
    /// The proposed object, if the step is short.
    pub whole: Option<Vec<u8>>,
}

#[derive(Debug, Clone, Copy)]
pub enum DirectStep {
    Confirm {
        head: u64,
    },
    /// `proposal` is an encoded step.
    Propose {
        proposal: Span,
        base: Option<Base>,
    },
}

/// What has become of a [`DirectRound`].
#[derive(Debug, Clone, Copy)]
pub enum RoundNews {
    /// For the core of the connection. The others are for the core that has decided.
    Decided(AckSummary),
    /// A replica has refused, and has seen this ballot.
    Outbid(Ballot),
    Abandoned {
        is_in_doubt: bool,
    },
}

/// A request or a direct round in its batch.
#[derive(Debug, Clone)]
pub struct Ticket {
    pub batch: Arc<DataBatch>,
    pub index: usize,
}

impl Ticket {
    /// The register that a direct round proposes, as it is sent.
    pub fn find_proposal(&self) -> Option<RegisterRef<'_>> {
        let DirectStep::Propose { proposal, .. } = self.round().step else { return None };
        let step = Step::decode(self.bytes(proposal))?;
        let step = if let Step::Short(short) = step { short.inner() } else { step };
        if let Step::Propose { register, .. } = step { Some(register) } else { None }
    }

    /// The whole object that a direct round proposes.
    pub fn find_object(&self) -> Option<&[u8]> {
        self.round().whole.as_deref().or_else(|| self.find_proposal()?.find_proposal())
    }

    pub fn round(&self) -> &DirectRound {
        &self.batch.rounds[self.index]
    }

    #[inline]
    pub fn request(&self) -> &FastRequest {
        &self.batch.requests[self.index]
    }

    #[inline]
    pub fn bytes(&self, span: Span) -> &[u8] {
        self.batch.arena.get(span)
    }

    /// The own copy or its excerpt, if the request is a read.
    #[inline]
    pub fn find_copy(&self) -> Option<&[u8]> {
        let FastOperation::Get(get) = &self.request().operation else { return None };
        Some(self.bytes(get.copy?))
    }
}

/// An [`Answer`] whose copy is in an [`Arena`].
#[derive(Debug, Clone, Copy)]
pub enum BatchedAnswer {
    Stored,
    Digest(u64),
    Copy(Option<Span>),
    Promise(Span),
}

impl BatchedAnswer {
    #[inline]
    pub fn new(answer: Answer<'_>, arena: &mut Arena) -> Self {
        match answer {
            Answer::Stored => BatchedAnswer::Stored,
            Answer::Digest(digest) => BatchedAnswer::Digest(digest),
            Answer::Copy(copy) => BatchedAnswer::Copy(copy.map(|copy| arena.push(copy))),
            Answer::Promise(promise) => BatchedAnswer::Promise(arena.push(promise)),
        }
    }

    #[inline]
    pub fn resolve(self, arena: &Arena) -> Answer<'_> {
        match self {
            BatchedAnswer::Stored => Answer::Stored,
            BatchedAnswer::Digest(digest) => Answer::Digest(digest),
            BatchedAnswer::Copy(copy) => Answer::Copy(copy.map(|copy| arena.get(copy))),
            BatchedAnswer::Promise(promise) => Answer::Promise(arena.get(promise)),
        }
    }
}

/// The request of another node as it has arrived, or a step of a round of this node.
#[derive(Debug)]
pub struct InboundRecord {
    /// The id on this node.
    pub rpc_id: u64,
    pub deadline: Nanos,
    /// An encoded [`Record`].
    pub message: Span,
}

impl CoreMessage {
    /// Brings the request of another node to a data core, as a control core does.
    pub fn from_record(record: &Record<'_>, deadline: Nanos) -> Self {
        let mut batch = ControlBatch::default();
        let message = batch.arena.push_with(|into| record.write(into));
        batch.records.push(InboundRecord { rpc_id: record.rpc_id, deadline, message });
        CoreMessage::Batch(Arc::new(batch))
    }

    /// The requests of other nodes that the message brings to a data core in a batch.
    pub fn list_records(&self) -> Vec<Record<'_>> {
        let CoreMessage::Batch(batch) = self else {
            return Vec::new();
        };
        batch.records.iter().filter_map(|it| Record::parse(batch.arena.get(it.message))).collect()
    }
}
