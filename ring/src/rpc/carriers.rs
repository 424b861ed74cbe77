//! Which released message carries which [`Call`] or [`Reply`]. `docs/internals/PROTOCOL.md` has the
//! bytes. A new message gets no carrier of its own, but a number (`envelope.rs`).

use super::call::{Call, MAX_MONOTONIC_INLINE_BYTES};
use super::envelope::{
    CALL_DECIDE, CALL_FORWARD, Envelope, REPLY_RESULTS, REPLY_WAITING, split_stored_bytes,
};
use super::kind::CallKind;
use super::reply::Reply;
use super::write::{AppliedWrite, Copies, OwnedNote, OwnedPreface, WriteResult};
use crate::anti_entropy::inventory::{GarbagePlaces, InventoryRequest, Totals, TotalsRequest};
use crate::anti_entropy::message::{LogPage, SumsRequest, SumsSnapshot};
use crate::bytes::Reader;
use crate::collection::collected::CollectedDots;
use crate::consensus::message::{HandoverRequest, Promise, RegisterPage, Step};
use crate::consensus::operation::{LoneRound, Operation, Verdict};
use crate::consensus::register::{Ballot, Register};
use crate::coordinate::lookahead::{Chunk, ChunkLimit, PartitionKeys, Section};
use crate::coordinate::message::{
    ClientWrite, Durability, KeySummary, LeafKeysPage, ReplicaError, ReplicaRequest,
    ReplicaResponse,
};
use crate::coordinate::outcome::RequestOutcome;
use crate::coordinate::preface::{Note, Preface};
use crate::coordinate::quorum::{AckSummary, CoordinationError};
use crate::region::message::RelayRequest;
use crate::{Actor, Cycle, Hlc};

// These begin the cursor of a listing of forgotten dots, and two of them that of the response.
const SUMS: &[u8] = b"full sums:\0";
const LIST_REGISTERS: &[u8] = b"list registers:\0";
const ADOPT_REGISTERS: &[u8] = b"adopt registers:\0";
const COLLECTED: &[u8] = b"collected dots:\0";
const TOTALS: &[u8] = b"inventory of totals:\0";
const GARBAGE: &[u8] = b"inventory of garbage:\0";

/// Digest and length of an object of 0 bytes, which no delta has. One of the tags follows.
const NO_DELTA: [u8; 12] = [0; 12];
/// Only within a process, like [`ENVELOPE_READ_BYTES`].
const TAG_ENVELOPE: u8 = 0;
const TAG_PREPARE: u8 = 1;
const TAG_STORE: u8 = 2;
const TAG_FORWARD: u8 = 3;
/// Marks a page as an envelope.
const ENVELOPE_READ_BYTES: u64 = u64::MAX;

/// With [`MAX_MONOTONIC_INLINE_BYTES`], a size limit that marks a read as monotonic.
const MONOTONIC_WHOLE_BYTES: u32 = u32::MAX - 1;

impl CallKind {
    /// Looks only at the first bytes, so the call may still be malformed.
    #[inline]
    pub fn of(request: &ReplicaRequest) -> Self {
        match request {
            ReplicaRequest::Apply { .. } => CallKind::Apply,
            ReplicaRequest::Merge { object, hint_for: Some(_), .. } if object.is_empty() => {
                CallKind::HintPartition
            }
            ReplicaRequest::Merge { .. } => CallKind::Merge,
            ReplicaRequest::MergeDelta { delta, .. } => split_delta(delta).0,
            ReplicaRequest::Read {
                max_inline_bytes: MAX_MONOTONIC_INLINE_BYTES | MONOTONIC_WHOLE_BYTES,
            } => CallKind::MonotonicRead,
            ReplicaRequest::Read { .. } => CallKind::Read,
            ReplicaRequest::Fetch => CallKind::Fetch,
            ReplicaRequest::List { .. } => CallKind::List,
            ReplicaRequest::ReadFeed(_) => CallKind::ReadFeed,
            ReplicaRequest::SumLeaves { .. } => CallKind::SumLeaves,
            ReplicaRequest::RecountLeaves => CallKind::RecountLeaves,
            &ReplicaRequest::ListLeaves { is_transfer, .. } => CallKind::ListLeaves { is_transfer },
            ReplicaRequest::ListGarbage { .. } => CallKind::ListGarbage,
            ReplicaRequest::TakeOver { .. } => CallKind::TakeOver,
            ReplicaRequest::ListForgotten { after } => {
                split_cursor(after.as_deref().unwrap_or_default()).0
            }
            ReplicaRequest::DropGhosts { .. } => CallKind::DropGhosts,
            ReplicaRequest::Relay(RelayRequest::Import { .. }) => CallKind::Import,
            ReplicaRequest::Relay(RelayRequest::ListJournal { .. }) => CallKind::ListJournal,
            ReplicaRequest::Relay(RelayRequest::ListCandidates { .. }) => CallKind::ListCandidates,
        }
    }
}

/// The kind, and the bytes after its tag.
fn split_delta(delta: &[u8]) -> (CallKind, &[u8]) {
    match delta.strip_prefix(&NO_DELTA) {
        Some([TAG_ENVELOPE, low, high, body @ ..]) => {
            (CallKind::of_number(u16::from_le_bytes([*low, *high])), body)
        }
        Some([TAG_PREPARE, body @ ..]) => (CallKind::Prepare, body),
        Some([TAG_STORE, body @ ..]) => (CallKind::Store, body),
        Some([TAG_FORWARD, body @ ..]) => (CallKind::Forward, body),
        _ => (CallKind::MergeDelta, delta),
    }
}

/// The kind, and the bytes after its prefix.
fn split_cursor(cursor: &[u8]) -> (CallKind, &[u8]) {
    let sums = cursor.strip_prefix(SUMS).and_then(|body| {
        let kind = match *body {
            [SumsRequest::COMPARE, ..] => CallKind::Compare,
            [SumsRequest::SNAPSHOT, flag, ..] => CallKind::Snapshot { is_transfer: flag != 0 },
            [SumsRequest::RESIDUE, ..] => CallKind::Residue,
            [SumsRequest::READ_LOG, ..] => CallKind::ReadLog,
            [SumsRequest::ALIGN, ..] => CallKind::Align,
            _ => return None,
        };
        Some((kind, body))
    });
    let others = [
        (LIST_REGISTERS, CallKind::ListRegisters),
        (ADOPT_REGISTERS, CallKind::AdoptRegisters),
        (COLLECTED, CallKind::ExchangeCollected),
        (TOTALS, CallKind::ListTotals),
        (GARBAGE, CallKind::ListGarbagePlaces),
    ];
    let strip = |(prefix, kind): (&[u8], CallKind)| Some((kind, cursor.strip_prefix(prefix)?));
    sums.or_else(|| others.into_iter().find_map(strip)).unwrap_or((CallKind::ListForgotten, cursor))
}

fn to_bytes(prefix: &[u8], write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = prefix.to_vec();
    write(&mut bytes);
    bytes
}

fn to_cursor(prefix: &[u8], write: impl FnOnce(&mut Vec<u8>)) -> ReplicaRequest {
    ReplicaRequest::ListForgotten { after: Some(to_bytes(prefix, write)) }
}

fn to_delta(tag: u8, capacity: usize, write: impl FnOnce(&mut Vec<u8>)) -> ReplicaRequest {
    let mut delta = Vec::with_capacity(capacity + 32);
    delta.extend_from_slice(&NO_DELTA);
    delta.push(tag);
    write(&mut delta);
    ReplicaRequest::MergeDelta { delta, durability: Durability::Durable, hint_for: None }
}

fn to_page(prefix: &[u8], read_bytes: u64, write: impl FnOnce(&mut Vec<u8>)) -> ReplicaResponse {
    let next = Some(to_bytes(prefix, write));
    ReplicaResponse::LeafKeys(LeafKeysPage { next, read_bytes, ..LeafKeysPage::default() })
}

impl Call {
    pub fn encode(self) -> ReplicaRequest {
        match self {
            Call::Apply { write, preface, durability, hint_for } => {
                let write = Call::add_preface(write, &preface.borrow());
                ReplicaRequest::Apply { write, durability, hint_for }
            }
            Call::Merge { object, durability, hint_for } => {
                ReplicaRequest::Merge { object, durability, hint_for }
            }
            Call::MergeDelta { delta, durability, hint_for } => {
                ReplicaRequest::MergeDelta { delta, durability, hint_for }
            }
            Call::HintPartition { target } => ReplicaRequest::Merge {
                object: Vec::new(),
                durability: Durability::Durable,
                hint_for: Some(target),
            },
            Call::Read { max_inline_bytes } => ReplicaRequest::Read { max_inline_bytes },
            Call::MonotonicRead { is_whole: true } => {
                ReplicaRequest::Read { max_inline_bytes: MONOTONIC_WHOLE_BYTES }
            }
            Call::MonotonicRead { is_whole: false } => {
                ReplicaRequest::Read { max_inline_bytes: MAX_MONOTONIC_INLINE_BYTES }
            }
            Call::Fetch => ReplicaRequest::Fetch,
            Call::List { prefix, after, limit } => {
                ReplicaRequest::List { prefix, after, limit: limit.encode() }
            }
            Call::ReadFeed(read) => ReplicaRequest::ReadFeed(read),
            Call::SumLeaves { known_total } => ReplicaRequest::SumLeaves { known_total },
            Call::RecountLeaves => ReplicaRequest::RecountLeaves,
            Call::ListLeaves { leaves, after, is_transfer, known } => {
                ReplicaRequest::ListLeaves { leaves, after, is_transfer, known }
            }
            Call::ListGarbage { cycle, after } => ReplicaRequest::ListGarbage { cycle, after },
            Call::ListForgotten { after } => ReplicaRequest::ListForgotten { after },
            Call::TakeOver { copy } => ReplicaRequest::TakeOver { copy },
            Call::DropGhosts { dots } => ReplicaRequest::DropGhosts { dots },
            Call::Relay(request) => ReplicaRequest::Relay(request),
            Call::Sums(request) => to_cursor(SUMS, |into| request.write(into)),
            Call::Handover(HandoverRequest::List(leaf)) => {
                to_cursor(LIST_REGISTERS, |into| into.push(leaf))
            }
            Call::Handover(HandoverRequest::Adopt(page)) => {
                to_cursor(ADOPT_REGISTERS, |into| page.write(into))
            }
            Call::ExchangeCollected(bound) => to_cursor(COLLECTED, |into| bound.write(into)),
            Call::Inventory(InventoryRequest::Totals(request)) => {
                to_cursor(TOTALS, |into| request.write(into))
            }
            Call::Inventory(InventoryRequest::Garbage(cycle)) => {
                to_cursor(GARBAGE, |into| into.extend(cycle.0.to_le_bytes()))
            }
            Call::Step(Step::Prepare { ballot, key }) => {
                to_delta(TAG_PREPARE, key.len(), |into| Step::write_prepare(ballot, &key, into))
            }
            Call::Step(Step::Store { register, object }) => {
                Call::encode_store(&register, object.as_deref())
            }
            Call::Forward(operation) => Call::encode_forward(&operation),
            Call::Decide(round) => {
                Call::encode_decide(round.actor, round.ballot, round.operations.iter())
            }
            Call::Advertise(it) => Envelope::of_advertisement(&it).into_request(),
            Call::Delegate(request) => Envelope::of_delegation(&request).into_request(),
            Call::DescribeKeyspace => Envelope::of_describe_keyspace().into_request(),
            Call::Compact { starts } => Envelope::of_compact(starts).into_request(),
            Call::Unknown(envelope) => envelope.into_request(),
        }
    }

    /// Encodes the write of a [`Call::Apply`] whose sender retains the preface.
    pub(crate) fn add_preface(mut write: ClientWrite, preface: &Preface<'_>) -> ClientWrite {
        if *preface != Preface::default() {
            write.context = preface.encode(&write.context);
        }
        write
    }

    /// Encodes a [`Step::Store`] whose sender retains the objects.
    pub(crate) fn encode_store(register: &Register, object: Option<&[u8]>) -> ReplicaRequest {
        let capacity = register.estimate_bytes() + object.map_or(0, <[u8]>::len);
        to_delta(TAG_STORE, capacity, |into| Step::write_store(register, object, into))
    }

    /// Encodes a [`Call::Forward`] whose sender retains the operation.
    pub(crate) fn encode_forward(operation: &Operation) -> ReplicaRequest {
        let capacity = operation.estimate_bytes();
        let Some(terms) = operation.find_terms() else {
            return to_delta(TAG_FORWARD, capacity, |into| operation.encode(into));
        };
        to_delta(TAG_ENVELOPE, capacity, |into| {
            into.extend(CALL_FORWARD.to_le_bytes());
            terms.write(into);
            operation.encode(into);
        })
    }

    /// Encodes a [`Call::Decide`] whose sender retains the operations.
    pub(crate) fn encode_decide<'a>(
        actor: Actor,
        ballot: Ballot,
        operations: impl Iterator<Item = &'a Operation> + Clone,
    ) -> ReplicaRequest {
        let capacity = operations.clone().map(Operation::estimate_bytes).sum();
        to_delta(TAG_ENVELOPE, capacity, |into| {
            into.extend(CALL_DECIDE.to_le_bytes());
            LoneRound::encode(actor, ballot, operations, into);
        })
    }

    pub fn decode(request: ReplicaRequest) -> Option<Self> {
        if let Some(envelope) = Envelope::find_in_request(&request) {
            return Envelope::read_call(envelope);
        }
        let kind = CallKind::of(&request);
        Some(match request {
            ReplicaRequest::Apply { mut write, durability, hint_for } => {
                let preface = OwnedPreface::split(&mut write)?;
                Call::Apply { write, preface, durability, hint_for }
            }
            ReplicaRequest::Merge { hint_for, .. } if kind == CallKind::HintPartition => {
                Call::HintPartition { target: hint_for? }
            }
            ReplicaRequest::Merge { object, durability, hint_for } => {
                Call::Merge { object, durability, hint_for }
            }
            ReplicaRequest::MergeDelta { delta, durability, hint_for } => match kind {
                CallKind::MergeDelta => Call::MergeDelta { delta, durability, hint_for },
                _ => read_carried_call(split_delta(&delta))?,
            },
            ReplicaRequest::Read { max_inline_bytes } => match kind {
                CallKind::Read => Call::Read { max_inline_bytes },
                _ => Call::MonotonicRead { is_whole: max_inline_bytes == MONOTONIC_WHOLE_BYTES },
            },
            ReplicaRequest::Fetch => Call::Fetch,
            ReplicaRequest::List { prefix, after, limit } => {
                Call::List { prefix, after, limit: ChunkLimit::decode(limit) }
            }
            ReplicaRequest::ReadFeed(read) => Call::ReadFeed(read),
            ReplicaRequest::SumLeaves { known_total } => Call::SumLeaves { known_total },
            ReplicaRequest::RecountLeaves => Call::RecountLeaves,
            ReplicaRequest::ListLeaves { leaves, after, is_transfer, known } => {
                Call::ListLeaves { leaves, after, is_transfer, known }
            }
            ReplicaRequest::ListGarbage { cycle, after } => Call::ListGarbage { cycle, after },
            ReplicaRequest::TakeOver { copy } => Call::TakeOver { copy },
            ReplicaRequest::ListForgotten { after } => match kind {
                CallKind::ListForgotten => Call::ListForgotten { after },
                _ => read_carried_call(split_cursor(&after?))?,
            },
            ReplicaRequest::DropGhosts { dots } => Call::DropGhosts { dots },
            ReplicaRequest::Relay(request) => Call::Relay(request),
        })
    }
}

fn read_carried_call((kind, body): (CallKind, &[u8])) -> Option<Call> {
    let reader = &mut Reader::new(body);
    Some(match kind {
        CallKind::Prepare => Call::Step(Step::read_prepare(reader)?),
        CallKind::Store => Call::Step(Step::read_store(reader)?),
        CallKind::Forward => Call::Forward(Box::new(Operation::read(reader)?)),
        CallKind::Compare
        | CallKind::Snapshot { .. }
        | CallKind::Residue
        | CallKind::ReadLog
        | CallKind::Align => Call::Sums(SumsRequest::read(reader)?),
        CallKind::ListRegisters => {
            Call::Handover(HandoverRequest::List(reader.u8().filter(|_| reader.is_empty())?))
        }
        CallKind::AdoptRegisters => {
            Call::Handover(HandoverRequest::Adopt(RegisterPage::read(reader)?))
        }
        CallKind::ExchangeCollected => Call::ExchangeCollected(CollectedDots::read(reader)?),
        CallKind::ListTotals => {
            Call::Inventory(InventoryRequest::Totals(TotalsRequest::read(reader)?))
        }
        CallKind::ListGarbagePlaces => {
            Call::Inventory(InventoryRequest::Garbage(Cycle(reader.u64()?)))
        }
        _ => return None,
    })
}

impl OwnedPreface {
    /// Leaves the client's context in the write, unless the preface is malformed.
    pub(crate) fn split(write: &mut ClientWrite) -> Option<Self> {
        let (preface, context) = Preface::decode(&write.context)?;
        if context.len() == write.context.len() {
            return Some(OwnedPreface::default());
        }
        let start = write.context.as_ptr().addr();
        let locate = |copy: &&[u8]| {
            let at = copy.as_ptr().addr() - start;
            at..at + copy.len()
        };
        let Preface { repetition, first_step, is_informed, .. } = preface;
        let note = first_step.map(|step| Box::new(Note::after_first_step(step).into()));
        let ranges = preface.copies.iter().map(locate).collect();
        let context = context.to_vec();
        let copies = Copies { buffer: std::mem::replace(&mut write.context, context), ranges };
        Some(OwnedPreface { repetition, note, copies, is_informed })
    }
}

impl Reply {
    pub fn encode(self) -> ReplicaResponse {
        match self {
            Reply::Applied { write, is_stored } => encode_applied(write, is_stored),
            Reply::NeedsCopies => ReplicaResponse::Refused(ReplicaError::MissingBase),
            Reply::Report(object) => ReplicaResponse::Applied {
                object,
                delta: None,
                context: Vec::new(),
                hlc: Hlc(0),
                siblings: 0,
                stored: false,
            },
            Reply::Stored => ReplicaResponse::Stored,
            Reply::Copy(copy) => ReplicaResponse::Copy(copy),
            Reply::Digest(number) | Reply::Outbid(number) => ReplicaResponse::Digest(number),
            Reply::Keys(chunk) => encode_chunk(chunk),
            Reply::FeedChunk(chunk) => ReplicaResponse::FeedChunk(chunk),
            Reply::LeafSums(sums) => ReplicaResponse::LeafSums(sums),
            Reply::Page(page) => ReplicaResponse::LeafKeys(page),
            Reply::KeyPage(page) => ReplicaResponse::KeyPage(page),
            Reply::Snapshot(snapshot) => to_page(&[], 0, |into| snapshot.write(into)),
            Reply::LogPage(page) => to_page(&[], page.read_bytes, |into| page.write(into)),
            Reply::Registers(page) => to_page(&[], 0, |into| page.write(into)),
            Reply::Collected(bound) => to_page(&[], 0, |into| bound.write(into)),
            Reply::Totals(totals) => to_page(TOTALS, 0, |into| totals.write(into)),
            Reply::GarbagePlaces(places) => to_page(GARBAGE, 0, |into| places.write(into)),
            Reply::Promise(promise) => ReplicaResponse::Copy(Some(promise.encode())),
            Reply::Verdict { verdict, acks } => encode_verdict(verdict.encode(), acks),
            Reply::Results { results, stored_bytes } => {
                Envelope::of_results(&results, stored_bytes).into_response()
            }
            Reply::Waiting => Envelope { number: REPLY_WAITING, body: Vec::new() }.into_response(),
            Reply::Coordinated(result) => Envelope::of_coordinated(result).into_response(),
            Reply::InDoubt => ReplicaResponse::Copy(None),
            Reply::Refused(error) => ReplicaResponse::Refused(error),
            Reply::Counters(counters) => Envelope::of_counters(&counters).into_response(),
            Reply::Unknown(envelope) => envelope.into_response(),
        }
    }

    /// Encodes the reply to a [`Call::Forward`] from the leader's outcome, which has the bytes of
    /// the verdict.
    pub fn encode_outcome(outcome: RequestOutcome) -> ReplicaResponse {
        match outcome {
            RequestOutcome::Written { context: verdict, acks, .. }
            | RequestOutcome::Read { object: Some(verdict), acks } => encode_verdict(verdict, acks),
            RequestOutcome::Failed(CoordinationError::Refused(error)) => {
                Reply::Refused(error).encode()
            }
            RequestOutcome::Failed(CoordinationError::Unavailable { .. }) => {
                Reply::Refused(ReplicaError::NotReplica).encode()
            }
            _ => Reply::InDoubt.encode(),
        }
    }

    /// `kind` is that of the call. It matters only where one response carries several replies.
    #[inline]
    pub fn decode(kind: CallKind, response: ReplicaResponse) -> Option<Self> {
        if let Some(envelope) = Envelope::find_in_response(&response) {
            return Envelope::read_reply(envelope);
        }
        let is_report = Reply::is_report(&response);
        Some(match (kind, response) {
            (_, ReplicaResponse::Applied { object, .. }) if is_report => Reply::Report(object),
            (_, ReplicaResponse::Applied { object, delta, context, hlc, siblings, stored }) => {
                let (note, result) = split_result(context, hlc);
                let write = AppliedWrite { object, delta, note, result, hlc, siblings };
                Reply::Applied { write, is_stored: stored }
            }
            (_, ReplicaResponse::Stored) => Reply::Stored,
            (CallKind::Prepare, ReplicaResponse::Copy(bytes)) => {
                Reply::Promise(Promise::decode(&bytes?)?)
            }
            (CallKind::Forward, ReplicaResponse::Copy(None)) => Reply::InDoubt,
            (CallKind::Forward, ReplicaResponse::Copy(Some(bytes))) => decode_verdict(&bytes)?,
            (_, ReplicaResponse::Copy(copy)) => Reply::Copy(copy),
            (
                CallKind::Prepare | CallKind::Store | CallKind::Decide,
                ReplicaResponse::Digest(highest),
            ) => Reply::Outbid(highest),
            (_, ReplicaResponse::Digest(digest)) => Reply::Digest(digest),
            (_, ReplicaResponse::Keys { entries, complete }) => {
                Reply::Keys(decode_chunk(entries, complete)?)
            }
            (_, ReplicaResponse::FeedChunk(chunk)) => Reply::FeedChunk(chunk),
            (_, ReplicaResponse::LeafSums(sums)) => Reply::LeafSums(sums),
            (_, ReplicaResponse::LeafKeys(page)) => decode_page(kind, page)?,
            (_, ReplicaResponse::KeyPage(page)) => Reply::KeyPage(page),
            (CallKind::Apply, ReplicaResponse::Refused(ReplicaError::MissingBase)) => {
                Reply::NeedsCopies
            }
            (_, ReplicaResponse::Refused(error)) => Reply::Refused(error),
        })
    }

    /// Whether the response is a [`Reply::Report`].
    #[inline]
    pub fn is_report(response: &ReplicaResponse) -> bool {
        matches!(response, ReplicaResponse::Applied { siblings: 0, context, .. } if context.is_empty())
    }

    /// Whether the response is a [`Reply::Waiting`].
    #[inline]
    pub fn is_waiting(response: &ReplicaResponse) -> bool {
        Envelope::find_in_response(response).is_some_and(|(number, _)| number == REPLY_WAITING)
    }

    /// The `stored_bytes` of a [`Reply::Results`].
    pub fn find_stored_bytes(response: &ReplicaResponse) -> Option<u32> {
        let (REPLY_RESULTS, body) = Envelope::find_in_response(response)? else { return None };
        Some(split_stored_bytes(body).0)
    }

    /// Whether the response is a [`Reply::Keys`] with further partitions.
    pub fn has_lookahead(response: &ReplicaResponse) -> bool {
        let ReplicaResponse::Keys { entries, .. } = response else { return false };
        entries.iter().any(|entry| entry.key.is_empty())
    }
}

fn encode_applied(write: AppliedWrite, stored: bool) -> ReplicaResponse {
    let AppliedWrite { object, delta, note, result, hlc, siblings } = write;
    let context = match (note, result) {
        (None, WriteResult::Context(context)) => context,
        (note, result) => {
            let note = note.as_ref().map(OwnedNote::borrow);
            let result_bytes = if let WriteResult::Context(it) = &result { it.len() } else { 8 };
            let note_bytes = note.as_ref().map_or(0, Note::encoded_bytes);
            let mut bytes = Vec::with_capacity(note_bytes + result_bytes);
            note.iter().for_each(|note| note.write(&mut bytes));
            result.write(&mut bytes);
            bytes
        }
    };
    ReplicaResponse::Applied { object, delta, context, hlc, siblings, stored }
}

/// No context has 8 bytes.
fn split_result(mut bytes: Vec<u8>, hlc: Hlc) -> (Option<OwnedNote>, WriteResult) {
    let note = Note::decode(&bytes).map(OwnedNote::from);
    bytes.drain(..note.as_ref().map_or(0, |note| note.borrow().encoded_bytes()));
    match <[u8; 8]>::try_from(bytes) {
        Ok(number) => (note, WriteResult::from_number(i64::from_le_bytes(number), hlc)),
        Err(context) => (note, WriteResult::Context(context)),
    }
}

fn encode_verdict(mut verdict: Vec<u8>, acks: AckSummary) -> ReplicaResponse {
    verdict.extend([acks.acknowledgments, acks.racks]);
    ReplicaResponse::Copy(Some(verdict))
}

fn decode_verdict(bytes: &[u8]) -> Option<Reply> {
    let (verdict, &[acknowledgments, racks]) = bytes.split_last_chunk()?;
    let acks = AckSummary { acknowledgments, racks, ..AckSummary::default() };
    Some(Reply::Verdict { verdict: Box::new(Verdict::decode(verdict)?), acks })
}

fn decode_page(kind: CallKind, page: LeafKeysPage) -> Option<Reply> {
    // The prefix tells an inventory from the page of a replica that knows none.
    let open = |prefix| Some(Reader::new(page.next.as_deref()?.strip_prefix(prefix)?));
    let plain: &[u8] = &[];
    Some(match kind {
        CallKind::Snapshot { .. } | CallKind::Residue => {
            Reply::Snapshot(SumsSnapshot::read(&mut open(plain)?)?)
        }
        CallKind::ReadLog => Reply::LogPage(LogPage::read(&mut open(plain)?, page.read_bytes)?),
        CallKind::ListRegisters => Reply::Registers(RegisterPage::read(&mut open(plain)?)?),
        CallKind::ExchangeCollected => Reply::Collected(CollectedDots::read(&mut open(plain)?)?),
        CallKind::ListTotals => Reply::Totals(Totals::read(&mut open(TOTALS)?)?),
        CallKind::ListGarbagePlaces => {
            Reply::GarbagePlaces(GarbagePlaces::read(&mut open(GARBAGE)?)?)
        }
        _ => Reply::Page(page),
    })
}

/// An entry with an empty key begins a section.
fn encode_chunk(chunk: Chunk) -> ReplicaResponse {
    let PartitionKeys { mut entries, is_complete: mut complete } = chunk.requested;
    for Section { partitions, keys } in chunk.ahead {
        let object = [partitions.start(), partitions.end()].map(|it| it.to_le_bytes()).concat();
        entries.push(KeySummary { key: Vec::new(), object });
        entries.extend(keys.entries);
        complete = keys.is_complete;
    }
    ReplicaResponse::Keys { entries, complete }
}

fn decode_chunk(entries: Vec<KeySummary>, complete: bool) -> Option<Chunk> {
    let mut chunk = Chunk { requested: PartitionKeys::EMPTY, ahead: Vec::new() };
    for entry in entries {
        if entry.key.is_empty() {
            let (&[first, last], []) = entry.object.as_chunks() else { return None };
            let partitions = u16::from_le_bytes(first)..=u16::from_le_bytes(last);
            chunk.ahead.push(Section { partitions, keys: PartitionKeys::EMPTY });
        } else {
            chunk.last_keys().entries.push(entry);
        }
    }
    let last = chunk.last_keys();
    last.is_complete = complete;
    // Without a key to continue from, the coordinator would repeat its request forever.
    (complete || !last.entries.is_empty()).then_some(chunk)
}

/// Within a process an envelope needs a carrier, too. `net` sends it under its own kind.
impl Envelope {
    pub fn into_request(self) -> ReplicaRequest {
        Envelope::build_request((self.number, &self.body))
    }

    /// From the number and the body.
    pub fn build_request(envelope: (u16, &[u8])) -> ReplicaRequest {
        to_delta(TAG_ENVELOPE, envelope.1.len(), |into| write_numbered(envelope, into))
    }

    pub fn into_response(self) -> ReplicaResponse {
        Envelope::build_response((self.number, &self.body))
    }

    /// From the number and the body.
    pub fn build_response(envelope: (u16, &[u8])) -> ReplicaResponse {
        to_page(&[], ENVELOPE_READ_BYTES, |into| write_numbered(envelope, into))
    }

    /// The number and the body.
    #[inline]
    pub fn find_in_request(request: &ReplicaRequest) -> Option<(u16, &[u8])> {
        let ReplicaRequest::MergeDelta { delta, .. } = request else { return None };
        split_number(delta.strip_prefix(&NO_DELTA)?.strip_prefix(&[TAG_ENVELOPE])?)
    }

    /// The number and the body.
    #[inline]
    pub fn find_in_response(response: &ReplicaResponse) -> Option<(u16, &[u8])> {
        let ReplicaResponse::LeafKeys(page) = response else { return None };
        split_number(page.next.as_deref().filter(|_| page.read_bytes == ENVELOPE_READ_BYTES)?)
    }
}

fn write_numbered((number, body): (u16, &[u8]), into: &mut Vec<u8>) {
    into.extend_from_slice(&number.to_le_bytes());
    into.extend_from_slice(body);
}

fn split_number(bytes: &[u8]) -> Option<(u16, &[u8])> {
    bytes.split_first_chunk().map(|(number, body)| (u16::from_le_bytes(*number), body))
}

impl ReplicaRequest {
    /// Bytes of the object or delta of a merge, or of the content of a step.
    pub fn count_object_bytes(&self) -> usize {
        match self {
            ReplicaRequest::Merge { object: bytes, .. }
            | ReplicaRequest::MergeDelta { delta: bytes, .. } => bytes.len(),
            _ => 0,
        }
    }
}

impl ReplicaResponse {
    /// Bytes of the objects and keys, which bound the memory of a request.
    pub fn count_object_bytes(&self) -> usize {
        match self {
            ReplicaResponse::Applied { object, .. } | ReplicaResponse::Copy(Some(object)) => {
                object.len()
            }
            ReplicaResponse::Keys { entries, .. } => {
                entries.iter().map(|entry| entry.key.len() + entry.object.len()).sum()
            }
            ReplicaResponse::KeyPage(page) => page.bytes(),
            ReplicaResponse::LeafSums(sums) => sums.as_ref().map_or(0, |sums| size_of_val(&**sums)),
            ReplicaResponse::LeafKeys(page) => page.bytes(),
            ReplicaResponse::FeedChunk(chunk) => chunk.entries.iter().map(|it| it.bytes()).sum(),
            ReplicaResponse::Stored
            | ReplicaResponse::Copy(None)
            | ReplicaResponse::Digest(_)
            | ReplicaResponse::Refused(_) => 0,
        }
    }

    /// Bytes of the stored objects that a repair has fetched with this response.
    pub fn count_fetched_bytes(&self) -> usize {
        match self {
            ReplicaResponse::Copy(Some(object)) => object.len(),
            ReplicaResponse::LeafKeys(page) => page.object_bytes(),
            _ => 0,
        }
    }
}
