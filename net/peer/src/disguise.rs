//! The calls and replies that have the bytes of another one, their *carrier*, because nodes at
//! cluster version 3 send them so. A new message gets a number instead (`numbered.rs`).
//!
//! A disguised call has a mark. A disguised reply has none: it decodes as its carrier, and
//! [`identify_reply`] tells it by the kind of its call.

use std::sync::Arc;

use coronet_ring::Cycle;
use coronet_ring::bytes::Reader;
use coronet_ring::collection::collected::CollectedDots;
use coronet_ring::quorum::AckSummary;
use coronet_ring::rpc::inventory::{GarbagePlaces, InventoryRequest, Totals, TotalsRequest};
use coronet_ring::rpc::operation::Operation;
use coronet_ring::rpc::step::{EncodedStep, HandoverRequest, Promise, RegisterPage, Step};
use coronet_ring::rpc::sums::{LogPage, SumsRequest, SumsSnapshot};
use coronet_ring::rpc::{Call, CallKind, MAX_MONOTONIC_INLINE_BYTES, ReplicaError, Reply};

use super::fields::write_sized;
use super::kinds;

// These begin the cursor of a listing of forgotten dots, and two of them that of the reply.
pub(super) const SUMS: &[u8] = b"full sums:\0";
pub(super) const LIST_REGISTERS: &[u8] = b"list registers:\0";
pub(super) const ADOPT_REGISTERS: &[u8] = b"adopt registers:\0";
pub(super) const COLLECTED: &[u8] = b"collected dots:\0";
pub(super) const TOTALS: &[u8] = b"inventory of totals:\0";
pub(super) const GARBAGE: &[u8] = b"inventory of garbage:\0";

/// Digest and length of an object of 0 bytes, which no delta has. A step follows, or this tag.
const NO_DELTA: [u8; 12] = [0; 12];
pub(super) const TAG_FORWARD: u8 = 3;

/// With [`MAX_MONOTONIC_INLINE_BYTES`], a size limit that marks a read as monotonic.
pub(super) const MONOTONIC_WHOLE_BYTES: u32 = u32::MAX - 1;

pub(super) fn write_as_cursor(
    mark: &[u8],
    into: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>),
) -> u8 {
    into.push(1);
    write_sized(0, into, |into| {
        into.extend_from_slice(mark);
        write(into);
    });
    kinds::REQUEST_LIST_FORGOTTEN
}

/// The merge is durable and has no hint.
pub(super) fn write_as_delta(
    expected_bytes: usize,
    into: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>),
) -> u8 {
    write_sized(expected_bytes, into, |into| {
        into.extend_from_slice(&NO_DELTA);
        write(into);
    });
    into.extend_from_slice(&[0, 0]);
    kinds::REQUEST_MERGE_DELTA
}

pub(super) fn write_step(step: &[u8], into: &mut Vec<u8>) -> u8 {
    write_as_delta(NO_DELTA.len() + step.len(), into, |into| into.extend_from_slice(step))
}

/// The bytes of the step that a delta disguises.
#[inline]
pub(super) fn find_step(delta: &[u8]) -> Option<&[u8]> {
    delta.strip_prefix(&NO_DELTA).filter(|bytes| Step::has_tag(bytes))
}

pub(super) fn identify_step(step: &[u8]) -> Call {
    EncodedStep::copy_from(step).map_or(Call::Unknown, Call::Step)
}

/// The page has a cursor, but neither entries nor objects.
pub(super) fn write_as_page(
    mark: &[u8],
    read_bytes: u64,
    into: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>),
) -> u8 {
    into.extend_from_slice(&[0; 4]);
    write_as_cursor(mark, into, write);
    into.extend_from_slice(&read_bytes.to_le_bytes());
    into.extend_from_slice(&[0; 4]);
    kinds::RESPONSE_LEAF_KEYS
}

pub(super) fn write_as_copy(
    expected_bytes: usize,
    into: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>),
) -> u8 {
    into.push(1);
    write_sized(expected_bytes, into, write);
    kinds::RESPONSE_COPY
}

pub(super) fn identify_read(max_inline_bytes: u32) -> Call {
    match max_inline_bytes {
        MAX_MONOTONIC_INLINE_BYTES => Call::MonotonicRead { is_whole: false },
        MONOTONIC_WHOLE_BYTES => Call::MonotonicRead { is_whole: true },
        _ => Call::Read { max_inline_bytes },
    }
}

/// `None` if the delta is one.
pub(super) fn find_in_delta(delta: &[u8]) -> Option<Call> {
    if let Some(step) = find_step(delta) {
        return Some(identify_step(step));
    }
    let [TAG_FORWARD, body @ ..] = delta.strip_prefix(&NO_DELTA)? else { return None };
    let read = Operation::read(&mut Reader::new(body)).filter(|it| it.write.is_none());
    Some(read.map_or(Call::Unknown, |it| Call::Forward(Arc::new(it))))
}

/// `None` if the cursor is one.
pub(super) fn find_in_cursor(cursor: &[u8]) -> Option<Call> {
    let marks = [SUMS, LIST_REGISTERS, ADOPT_REGISTERS, COLLECTED, TOTALS, GARBAGE];
    let mark = marks.into_iter().find(|mark| cursor.starts_with(mark))?;
    Some(read_marked(mark, &mut Reader::new(&cursor[mark.len()..])).unwrap_or(Call::Unknown))
}

fn read_marked(mark: &[u8], reader: &mut Reader<'_>) -> Option<Call> {
    Some(match mark {
        SUMS => Call::Sums(SumsRequest::read(reader)?),
        LIST_REGISTERS => {
            Call::Handover(HandoverRequest::List(reader.u8().filter(|_| reader.is_empty())?))
        }
        ADOPT_REGISTERS => Call::Handover(HandoverRequest::Adopt(RegisterPage::read(reader)?)),
        COLLECTED => Call::ExchangeCollected(CollectedDots::read(reader)?),
        TOTALS => Call::Inventory(InventoryRequest::Totals(TotalsRequest::read(reader)?)),
        _ => Call::Inventory(InventoryRequest::Garbage(Cycle(reader.u64()?))),
    })
}

/// What another node means by this reply to a call of this kind.
#[inline]
pub fn identify_reply(kind: CallKind, reply: Reply) -> Reply {
    let identified = match (kind, reply) {
        (CallKind::Prepare, Reply::Copy(bytes)) => {
            bytes.and_then(|bytes| Promise::decode(&bytes)).map(Reply::Promise)
        }
        (CallKind::Prepare | CallKind::Store, Reply::Digest(highest)) => {
            Some(Reply::Outbid(highest))
        }
        (CallKind::Forward, Reply::Copy(None)) => Some(Reply::InDoubt),
        (CallKind::Forward, Reply::Copy(Some(bytes))) => split_verdict(bytes),
        (CallKind::Apply, Reply::Refused(ReplicaError::MissingBase)) => Some(Reply::NeedsCopies),
        (_, Reply::Page(page)) => {
            let open = |mark| Some(Reader::new(page.next.as_deref()?.strip_prefix(mark)?));
            let plain: &[u8] = &[];
            match kind {
                CallKind::Snapshot { .. } | CallKind::Residue => {
                    open(plain).and_then(|mut it| SumsSnapshot::read(&mut it)).map(Reply::Snapshot)
                }
                CallKind::ReadLog => open(plain)
                    .and_then(|mut it| LogPage::read(&mut it, page.read_bytes))
                    .map(Reply::LogPage),
                CallKind::ListRegisters => {
                    open(plain).and_then(|mut it| RegisterPage::read(&mut it)).map(Reply::Registers)
                }
                CallKind::ExchangeCollected => open(plain)
                    .and_then(|mut it| CollectedDots::read(&mut it))
                    .map(Reply::Collected),
                CallKind::ListTotals => {
                    open(TOTALS).and_then(|mut it| Totals::read(&mut it)).map(Reply::Totals)
                }
                CallKind::ListGarbagePlaces => open(GARBAGE)
                    .and_then(|mut it| GarbagePlaces::read(&mut it))
                    .map(Reply::GarbagePlaces),
                _ => Some(Reply::Page(page)),
            }
        }
        (_, reply) => Some(reply),
    };
    identified.unwrap_or(Reply::Unknown)
}

fn split_verdict(mut verdict: Vec<u8>) -> Option<Reply> {
    let (racks, acknowledgments) = (verdict.pop()?, verdict.pop()?);
    Some(Reply::Verdict {
        verdict,
        acks: AckSummary { acknowledgments, racks, ..Default::default() },
    })
}
