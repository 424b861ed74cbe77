//! Executes a request with preconditions: the node tests those of a write, this module those of a
//! read. Also a touch, which is a conditional write if the value is plain.

use coronet_ring::Token;
use coronet_ring::consensus::{self, Condition, ConditionalWrite};
use coronet_wire::codec::{ConditionalReply, GetReply, PutBody, PutReply, Request};
use coronet_wire::{
    ErrorCode, Op, ReplyFrame, RequestFlags, RequestHeader, Status, TOUCH_NEEDS_TTL,
};

use super::preconditions::Preconditions;
use super::refusal::Refusal;
use super::request::{Action, Call};
use super::response::{self, ResponseOptions};
use crate::RequestQueue;

/// What the response to a request with preconditions depends on.
#[derive(Debug, Clone)]
pub(super) enum Conditional {
    Read(Preconditions),
    /// `header` is that of the plain write.
    Write {
        header: RequestHeader,
        key: Vec<u8>,
        is_touch: bool,
    },
    /// Sent as a mutation, which only a typed value takes.
    Touch {
        header: RequestHeader,
        token: Option<Token>,
        key: Vec<u8>,
    },
    /// The round of a touch that has no condition of the client.
    TouchRound,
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
        let is_touch = call.is_touch() && call.header.expiry.is_some();
        let (key, context, action) = match &mut call.action {
            Action::Get { .. } => {
                call.header.flags.set(RequestFlags::LINEARIZABLE, preconditions.is_linearizable);
                return Ok(Some(Box::new(Conditional::Read(preconditions))));
            }
            Action::List { .. } | Action::GetMany(_) | Action::Watch(_) => {
                return preconditions.check_without_key().map(|()| None);
            }
            Action::Put { key, context, value } => (key, context, consensus::Action::Put(value)),
            Action::Mutate { key, context, .. } if is_touch => {
                (key, context, consensus::Action::Touch)
            }
            Action::Mutate { key, context, value } => {
                (key, context, consensus::Action::Mutate(value))
            }
            Action::Delete { key, context } => (key, context, consensus::Action::Delete),
        };
        let Some(condition) = preconditions.choose_condition(context)? else { return Ok(None) };
        let write = match condition {
            Condition::Always if is_touch => Conditional::TouchRound,
            _ => Conditional::Write { header: call.header, key: key.to_vec(), is_touch },
        };
        let value = ConditionalWrite::new(condition, action).encode().into();
        call.action = Action::Put { key: key.clone(), context: std::mem::take(context), value };
        call.header.op = Op::Put;
        call.header.flags.set(RequestFlags::LINEARIZABLE, true);
        Ok(Some(Box::new(write)))
    }

    /// Appends the request that must follow this reply, if any. Returns whether it did.
    pub(super) fn follow_refusal(
        &mut self,
        reply: &ReplyFrame<'_>,
        to_node: &mut RequestQueue,
    ) -> bool {
        self.touch_plain_value(reply, to_node) || self.read_after_refusal(reply, to_node)
    }

    fn touch_plain_value(&mut self, reply: &ReplyFrame<'_>, to_node: &mut RequestQueue) -> bool {
        let Conditional::Touch { header, token, key } = self else { return false };
        if reply.header.status != Status::Error(ErrorCode::WrongType) || header.expiry.is_none() {
            return false;
        }
        let flags = header.flags | RequestFlags::LINEARIZABLE;
        let header = RequestHeader { op: Op::Put, flags, ..*header };
        let value = &ConditionalWrite::new(Condition::Present, consensus::Action::Touch).encode();
        let request = Request::Put(PutBody { key, context: &[], value });
        to_node.push(&header, token.as_ref(), &request);
        *self = Conditional::TouchRound;
        true
    }

    /// Reads if the tag of a write is none of its key, or if its condition has failed in an earlier attempt.
    fn read_after_refusal(&mut self, reply: &ReplyFrame<'_>, to_node: &mut RequestQueue) -> bool {
        let Conditional::Write { header, key, .. } = self else { return false };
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
        to_node.push(&header, None, &Request::Get { key });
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
        let is_touch = matches!(self, Conditional::Touch { .. });
        if is_touch && frame.header.status == Status::Error(ErrorCode::WrongType) {
            response::write_refusal(out, &Refusal::new(400, TOUCH_NEEDS_TTL), options);
        } else if is_touch || matches!(frame.header.status, Status::Error(_)) {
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
        let write_touched = |out, has_value: bool| {
            let context = &i64::from(has_value).to_le_bytes();
            let reply = PutReply { hlc: Default::default(), context };
            response::write_applied(out, frame, Op::Mutate, reply, options)
        };
        let (found, status) = match self {
            Conditional::Read(preconditions) => {
                let found = GetReply::decode(frame.body).ok()?;
                // A 300 or 404 takes precedence (RFC 9110, 13.2.1).
                (found, (found.len() == 1).then(|| preconditions.choose_status(found.context())))
            }
            Conditional::Write { header, is_touch, .. } => {
                let reply = ConditionalReply::decode(frame.body).ok()?;
                match reply.written {
                    Some(_) if *is_touch => return write_touched(out, true),
                    Some(it) => return response::write_applied(out, frame, header.op, it, options),
                    None => (reply.found, Some(412)),
                }
            }
            Conditional::Touch { .. } | Conditional::TouchRound => {
                return write_touched(
                    out,
                    ConditionalReply::decode(frame.body).ok()?.written.is_some(),
                );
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
