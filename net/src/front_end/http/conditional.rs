//! Executes a request with preconditions: the node tests those of a write, this module those of a
//! read.

use coronet_ring::consensus::{self, ConditionalWrite};

use super::preconditions::Preconditions;
use super::refusal::Refusal;
use super::request::{Action, Call};
use super::response::{self, ResponseOptions};
use crate::codec::{ConditionalReply, GetReply, Request};
use crate::{ErrorCode, Op, ReplyFrame, RequestFlags, RequestHeader, Status};

/// What the response to a request with preconditions depends on.
#[derive(Debug, Clone)]
pub(super) enum Conditional {
    Read(Preconditions),
    /// `header` is that of the plain write.
    Write {
        header: RequestHeader,
        key: Vec<u8>,
    },
    /// The node has refused the write; a read fetches the value for the 412.
    Failed,
}

impl Conditional {
    /// Turns a plain call into a conditional one; `None` if its response is a plain one.
    #[cold]
    pub(super) fn convert_call(
        call: &mut Call<'_>,
        preconditions: Preconditions,
    ) -> Result<Option<Box<Self>>, Refusal> {
        let (key, context, action) = match &mut call.action {
            Action::Get { .. } => {
                call.header.flags.set(RequestFlags::LINEARIZABLE, preconditions.is_linearizable);
                return Ok(Some(Box::new(Conditional::Read(preconditions))));
            }
            Action::List { .. } | Action::Watch(_) => {
                return preconditions.check_without_key().map(|()| None);
            }
            Action::Put { key, context, value } => (key, context, consensus::Action::Put(value)),
            Action::Mutate { key, context, value } => {
                (key, context, consensus::Action::Mutate(value))
            }
            Action::Delete { key, context } => (key, context, consensus::Action::Delete),
        };
        let Some(condition) = preconditions.choose_condition(context)? else { return Ok(None) };
        let write = Conditional::Write { header: call.header, key: key.to_vec() };
        let value = ConditionalWrite::new(condition, action).encode().into();
        call.action = Action::Put { key: key.clone(), context: std::mem::take(context), value };
        call.header.op = Op::Put;
        call.header.flags.set(RequestFlags::LINEARIZABLE, true);
        Ok(Some(Box::new(write)))
    }

    /// Appends a read if the tag of a write is none of its key, or if its condition has failed in an
    /// earlier attempt. Returns whether it did.
    pub(super) fn read_after_refusal(
        &mut self,
        reply: &ReplyFrame<'_>,
        frames: &mut Vec<u8>,
    ) -> bool {
        let Conditional::Write { header, key } = self else { return false };
        if !matches!(reply.header.status, Status::Error(ErrorCode::BadContext | ErrorCode::Changed))
        {
            return false;
        }
        let header = RequestHeader {
            op: Op::Get,
            request_id: reply.header.request_id,
            flags: header.flags.without(RequestFlags::LIFETIME) | RequestFlags::LINEARIZABLE,
            expiry: None,
            ..*header
        };
        Request::Get { key }.encode_without_checksum(&header, None, frames);
        *self = Conditional::Failed;
        true
    }

    #[cold]
    pub(super) fn write_response(
        &self,
        out: &mut Vec<u8>,
        frame: &ReplyFrame<'_>,
        options: ResponseOptions<'_>,
    ) {
        if let Status::Error(_) = frame.header.status {
            response::write_response(out, frame, options);
        } else if self.write_outcome(out, frame, options).is_none() {
            response::write_undecodable(out, options);
        }
    }

    fn write_outcome(
        &self,
        out: &mut Vec<u8>,
        frame: &ReplyFrame<'_>,
        options: ResponseOptions<'_>,
    ) -> Option<()> {
        let (found, status) = match self {
            Conditional::Read(preconditions) => {
                let found = GetReply::decode(frame.body).ok()?;
                // A 300 or 404 takes precedence (RFC 9110, 13.2.1).
                (found, (found.len() == 1).then(|| preconditions.choose_status(found.context())))
            }
            Conditional::Write { header, .. } => {
                let reply = ConditionalReply::decode(frame.body).ok()?;
                if let Some(written) = reply.written {
                    return response::write_applied(out, frame, header.op, written, options);
                }
                (reply.found, Some(412))
            }
            Conditional::Failed => (GetReply::decode(frame.body).ok()?, Some(412)),
        };
        match status {
            Some(304) => response::write_not_modified(out, frame, found.context(), options),
            _ => response::write_values(out, frame, found, status == Some(412), options),
        }
        Some(())
    }
}
