//! A command that writes several keys has the error of one of them, which must not speak for all.

use coronet_wire::{Op, ReplyFrame, Status};

use super::errors::describe_partial_write;
use super::reply::Encoder;

#[derive(Debug, Default)]
pub(super) struct KeyWrites {
    can_have_applied: bool,
}

impl KeyWrites {
    /// Ignores the replies to reads.
    pub(super) fn record_reply(&mut self, reply: &ReplyFrame<'_>) {
        let is_refused =
            matches!(reply.header.status, Status::Error(code) if !code.possibly_applied());
        self.can_have_applied |=
            !is_refused && Op::from_u8(reply.header.op).is_some_and(Op::is_write);
    }

    pub(super) fn write_error(&self, error: &str, encoder: &mut Encoder<'_>) {
        match self.can_have_applied {
            true => encoder.write_error(&describe_partial_write(error)),
            false => encoder.write_error(error),
        }
    }
}
