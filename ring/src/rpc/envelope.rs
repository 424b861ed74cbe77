//! The numbered messages, from cluster version 3 on. Calls and replies are numbered separately.

use super::{Call, CallKind, Reply};
use crate::bytes::Reader;
use crate::gossip::codec::{read_text, write_text};

const CALL_COMPACT: u16 = 1;

const REPLY_COUNTERS: u16 = 1;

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
            _ => CallKind::Unknown,
        }
    }
}

impl Envelope {
    pub(super) fn of_compact(starts: bool) -> Self {
        Envelope { number: CALL_COMPACT, body: vec![starts.into()] }
    }

    pub(super) fn of_counters(counters: &[(String, u64)]) -> Self {
        let mut body = Vec::new();
        for (name, value) in counters {
            write_text(name, &mut body);
            body.extend_from_slice(&value.to_le_bytes());
        }
        Envelope { number: REPLY_COUNTERS, body }
    }

    pub(super) fn into_call(self) -> Option<Call> {
        let reader = &mut Reader::new(&self.body);
        Some(match self.number {
            CALL_COMPACT => Call::Compact { starts: reader.u8()? != 0 },
            _ => Call::Unknown(self),
        })
    }

    pub(super) fn into_reply(self) -> Option<Reply> {
        let reader = &mut Reader::new(&self.body);
        Some(match self.number {
            REPLY_COUNTERS => Reply::Counters(read_counters(reader)?),
            _ => Reply::Unknown(self),
        })
    }
}

fn read_counters(reader: &mut Reader<'_>) -> Option<Vec<(String, u64)>> {
    let mut counters = Vec::new();
    while !reader.is_empty() {
        counters.push((read_text(reader, MAX_COUNTER_NAME_BYTES)?, reader.u64()?));
    }
    Some(counters)
}
