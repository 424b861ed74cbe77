//! The numbered messages, from cluster version 3 on. Calls and replies are numbered separately.

use super::delegation::{Coordinated, encode_delegation, read_delegation};
use super::{Advertisement, Call, CallKind, Reply};
use crate::bytes::Reader;
use crate::consensus::operation::{
    LoneRound, Operation, Results, Terms, read_results, write_results,
};
use crate::coordinate::message::put::PutRequest;
use crate::gossip::codec::{read_text, write_text};

const CALL_COMPACT: u16 = 1;
/// The terms of a write, then the operation.
pub(super) const CALL_FORWARD: u16 = 2;
pub(super) const CALL_DECIDE: u16 = 3;
const CALL_DESCRIBE_KEYSPACE: u16 = 4;
const CALL_ADVERTISE: u16 = 5;
const CALL_DELEGATE: u16 = 6;

const REPLY_COUNTERS: u16 = 1;
pub(super) const REPLY_RESULTS: u16 = 2;
pub(super) const REPLY_WAITING: u16 = 3;
const REPLY_COORDINATED: u16 = 4;

/// Results start with 0 or 1. If the key had an object, this byte and its size precede them.
const TAG_STORED_BYTES: u8 = 2;
const MAX_COUNTER_NAME_BYTES: usize = 255;

/// A message with its number. Between nodes it has a kind of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    pub number: u16,
    pub body: Vec<u8>,
}

impl CallKind {
    pub(super) fn of_number(number: u16) -> Self {
        match number {
            CALL_COMPACT => CallKind::Compact,
            CALL_FORWARD => CallKind::Forward,
            CALL_DECIDE => CallKind::Decide,
            CALL_DESCRIBE_KEYSPACE => CallKind::DescribeKeyspace,
            CALL_ADVERTISE => CallKind::Advertise,
            CALL_DELEGATE => CallKind::Delegate,
            _ => CallKind::Unknown,
        }
    }
}

impl Envelope {
    pub(super) fn of_compact(starts: bool) -> Self {
        Envelope { number: CALL_COMPACT, body: vec![starts.into()] }
    }

    pub(super) fn of_describe_keyspace() -> Self {
        Envelope { number: CALL_DESCRIBE_KEYSPACE, body: Vec::new() }
    }

    pub(super) fn of_advertisement(advertisement: &Advertisement) -> Self {
        Envelope { number: CALL_ADVERTISE, body: advertisement.encode() }
    }

    pub(super) fn of_delegation(request: &PutRequest) -> Self {
        Envelope { number: CALL_DELEGATE, body: encode_delegation(request) }
    }

    pub(super) fn of_coordinated(result: Option<Coordinated>) -> Self {
        Envelope { number: REPLY_COORDINATED, body: result.map_or(Vec::new(), Coordinated::encode) }
    }

    pub(super) fn of_counters(counters: &[(String, u64)]) -> Self {
        let mut body = Vec::new();
        for (name, value) in counters {
            write_text(name, &mut body);
            body.extend_from_slice(&value.to_le_bytes());
        }
        Envelope { number: REPLY_COUNTERS, body }
    }

    pub(super) fn of_results(results: &Results, stored_bytes: u32) -> Self {
        let mut body = Vec::new();
        if stored_bytes > 0 {
            body.push(TAG_STORED_BYTES);
            body.extend_from_slice(&stored_bytes.to_le_bytes());
        }
        write_results(results, &mut body);
        Envelope { number: REPLY_RESULTS, body }
    }

    pub(super) fn read_call((number, body): (u16, &[u8])) -> Option<Call> {
        let reader = &mut Reader::new(body);
        Some(match number {
            CALL_COMPACT => Call::Compact { starts: reader.u8()? != 0 },
            CALL_FORWARD => {
                let terms = Terms::read(reader)?;
                let mut operation = Operation::read(reader)?;
                operation.write.as_mut()?.terms = Some(terms);
                Call::Forward(Box::new(operation))
            }
            CALL_DECIDE => Call::Decide(Box::new(LoneRound::read(reader)?)),
            CALL_DESCRIBE_KEYSPACE => Call::DescribeKeyspace,
            CALL_ADVERTISE => Call::Advertise(Box::new(Advertisement::read(reader)?)),
            CALL_DELEGATE => Call::Delegate(Box::new(read_delegation(reader)?)),
            _ => Call::Unknown(Envelope { number, body: body.to_vec() }),
        })
    }

    pub(super) fn read_reply((number, body): (u16, &[u8])) -> Option<Reply> {
        let reader = &mut Reader::new(body);
        Some(match number {
            REPLY_COUNTERS => Reply::Counters(read_counters(reader)?),
            REPLY_RESULTS => {
                let (stored_bytes, results) = split_stored_bytes(body);
                Reply::Results { results: read_results(&mut Reader::new(results))?, stored_bytes }
            }
            REPLY_WAITING => Reply::Waiting,
            REPLY_COORDINATED => Reply::Coordinated(Coordinated::read(reader)),
            _ => Reply::Unknown(Envelope { number, body: body.to_vec() }),
        })
    }
}

pub(super) fn split_stored_bytes(body: &[u8]) -> (u32, &[u8]) {
    let size = body.strip_prefix(&[TAG_STORED_BYTES]).and_then(<[u8]>::split_first_chunk);
    size.map_or((0, body), |(bytes, results)| (u32::from_le_bytes(*bytes), results))
}

fn read_counters(reader: &mut Reader<'_>) -> Option<Vec<(String, u64)>> {
    let mut counters = Vec::new();
    while !reader.is_empty() {
        counters.push((read_text(reader, MAX_COUNTER_NAME_BYTES)?, reader.u64()?));
    }
    Some(counters)
}
