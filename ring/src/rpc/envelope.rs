//! The numbered messages, from cluster version 3 on. Calls and replies are numbered separately.

use super::{Call, CallKind, Reply};

/// A message with its number. Between nodes it has a kind of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    pub number: u16,
    pub body: Vec<u8>,
}

impl CallKind {
    pub(super) fn of_number(_number: u16) -> Self {
        CallKind::Unknown
    }
}

impl Envelope {
    pub(super) fn into_call(self) -> Option<Call> {
        Some(Call::Unknown(self))
    }

    pub(super) fn into_reply(self) -> Option<Reply> {
        Some(Reply::Unknown(self))
    }
}
