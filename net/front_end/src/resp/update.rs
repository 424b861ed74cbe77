//! Commands that read a key before they change it: EXPIRE, PERSIST, GETEX, and SET with KEEPTTL, in
//! a keyspace without a [`KeyOrder`](crate::KeyOrder).

use std::ops::RangeInclusive;

use coronet_ring::Expiry;
use coronet_ring::causality::reservation::{RESERVED, RESERVED_IN_DOUBT};
use coronet_wire::codec::{GetReply, MutateReply, PutBody};
use coronet_wire::{ErrorCode, Mutation, MutationOp, Quorum, ReplyFrame, Status};

use super::atomic::WriteReply;
use super::command::{NewExpiry, Timeout, Update};
use super::data_types::{WRONG_TYPE_ERROR, read_outline};
use super::errors::{describe_error, describe_invalid_reply, format_error};
use super::reply::Encoder;
use super::requests::{Requests, WriteOptions};
use super::task::find_newest_sibling;

/// Most touches of one command.
const MAX_ATTEMPTS: u32 = 32;
/// A write that is in doubt for longer has waited for a quorum, and so would its repetition.
const MAX_REPEAT_AGE_MICROS: u64 = 5_000_000;

/// With its time, these bytes tell a value from the next one.
const FIRST_BYTES: RangeInclusive<i64> = 0..=255;

/// The request whose reply is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Read,
    /// A read that also repairs the replicas, because none had all that the last one found.
    RepairingRead,
    Touch,
    TypedTouch,
    /// Writes the value of a SET. For an expiry in the past it deletes the key, because a touch
    /// could lose against a concurrent extension.
    Write,
}

#[derive(Debug)]
pub(super) struct UpdateTask {
    key: Vec<u8>,
    update: Update,
    step: Step,
    /// The value before the update: all of it if that is the reply, or else its first bytes.
    old: Option<Vec<u8>>,
    /// When that value was written, in microseconds; a touch adds less than one.
    written_at: Option<u64>,
    attempts: u32,
    /// When the last touch was sent, in microseconds since the Unix epoch.
    sent_at: u64,
    /// The error of a touch that may have been applied: the reply, unless another one succeeds.
    doubt: Option<String>,
    /// The context and expiry of a touch that may only make a reservation.
    sent_touch: Option<(Vec<u8>, Option<Expiry>)>,
    /// A silent replica may have applied the touch for which another has made the reservation.
    has_silent_touch: bool,
    /// W replicas retain the key until its new expiry.
    is_reserved: bool,
    result: Option<Result<bool, String>>,
}

impl UpdateTask {
    pub(super) fn new(key: &[u8], update: Update) -> Self {
        UpdateTask {
            key: key.to_vec(),
            update,
            step: Step::Read,
            old: None,
            written_at: None,
            attempts: 0,
            sent_at: 0,
            doubt: None,
            sent_touch: None,
            has_silent_touch: false,
            is_reserved: false,
            result: None,
        }
    }

    /// Returns true once the result is known.
    pub(super) fn on_reply(&mut self, reply: &ReplyFrame<'_>, requests: &mut Requests<'_>) -> bool {
        let id = reply.header.request_id;
        let can_retry = self.attempts < MAX_ATTEMPTS;
        let can_repeat = requests.now.saturating_sub(self.sent_at) < MAX_REPEAT_AGE_MICROS;
        let read_result = || MutateReply::decode(reply.body).ok().map(|touch| touch.result);
        let is_missed = || read_result() == Some(0);
        match (self.step, reply.header.status) {
            (Step::RepairingRead, Status::Error(_)) => self.read_key(id, requests),
            // The first replica is silent, and another touch has overtaken this one on the others.
            (Step::Touch, Status::Error(ErrorCode::InDoubt))
                if can_repeat && self.doubt.is_none() =>
            {
                self.doubt = Some(format_error(ErrorCode::InDoubt, reply.body));
                self.read_key(id, requests);
            }
            (Step::Touch, Status::Error(ErrorCode::Changed)) if can_retry => {
                self.repair_key(id, requests);
            }
            // Only nodes without the value could take the change, for example fallback replicas.
            (Step::Touch, Status::Error(ErrorCode::Changed)) => {
                let cause = "no replica with the value can store the change: check the nodes";
                self.result = Some(Err(describe_error(ErrorCode::NotEnoughReplicas, cause)));
            }
            // A SET has replaced the value since the read.
            (Step::TypedTouch, Status::Error(ErrorCode::WrongType)) if can_retry => {
                self.repair_key(id, requests);
            }
            (_, Status::Error(code)) => self.result = Some(Err(format_error(code, reply.body))),
            (Step::Read | Step::RepairingRead, _) => match GetReply::decode(reply.body) {
                Ok(found) => self.on_read(id, &found, requests),
                Err(error) => {
                    self.result = Some(Err(describe_invalid_reply(error)));
                }
            },
            (Step::Touch, _) if matches!(read_result(), Some(RESERVED | RESERVED_IN_DOUBT)) => {
                self.is_reserved = true;
                self.has_silent_touch = read_result() == Some(RESERVED_IN_DOUBT);
                let (context, expiry) = self.sent_touch.take().unwrap_or_default();
                self.send_change(id, &context, expiry, requests);
            }
            (Step::TypedTouch, _) if is_missed() && can_retry => self.repair_key(id, requests),
            (Step::TypedTouch, _) if is_missed() => {
                let text = "the replica does not have the value yet: retry";
                self.result = Some(Err(describe_error(ErrorCode::Busy, text)));
            }
            (Step::Touch | Step::TypedTouch | Step::Write, _) => {
                self.result = Some(Ok(true));
            }
        }
        if self.has_silent_touch && matches!(self.result, Some(Err(_) | Ok(false))) {
            let cause = "a silent replica may have changed the expiry: read the key";
            self.result = Some(Err(describe_error(ErrorCode::InDoubt, cause)));
        }
        if matches!(self.result, Some(Err(_))) && self.doubt.is_some() {
            self.result = self.doubt.take().map(Err);
        }
        self.result.is_some()
    }

    pub(super) fn read_key(&mut self, id: u64, requests: &mut Requests<'_>) {
        self.step = Step::Read;
        match self.update.reply {
            WriteReply::OldValue => requests.send_get(id, &self.key, Quorum::DEFAULT),
            WriteReply::Ok | WriteReply::Number => {
                requests.send_outline_get(id, &self.key, FIRST_BYTES)
            }
        }
    }

    fn repair_key(&mut self, id: u64, requests: &mut Requests<'_>) {
        self.step = Step::RepairingRead;
        requests.send_monotonic_get(id, &self.key);
    }

    fn on_read(&mut self, id: u64, found: &GetReply<'_>, requests: &mut Requests<'_>) {
        let newest = find_newest_sibling(found);
        let range =
            if self.update.reply == WriteReply::OldValue { 0..=i64::MAX } else { FIRST_BYTES };
        let outline = newest.as_ref().and_then(|sibling| read_outline(sibling, range));
        let is_typed = outline.as_ref().is_none_or(|outline| outline.data_type.is_some());
        let value = outline.filter(|it| !it.is_collection()).map(|it| it.bytes.into_owned());
        let written_at = newest.map(|sibling| sibling.hlc.micros());
        // One command must not change the expiry of two values.
        let is_in_doubt = self.doubt.is_some() || self.has_silent_touch;
        if is_in_doubt && (value != self.old || written_at != self.written_at) {
            self.result = Some(self.doubt.take().map_or(Ok(false), Err));
            return;
        }
        self.old = value;
        self.written_at = written_at;
        let expiry = match self.update.expiry {
            NewExpiry::Default => None,
            NewExpiry::Keep => newest.map(|sibling| sibling.expiry),
            NewExpiry::At(timeout) => Some(timeout.at),
        };
        let is_persistent = found.iter().all(|sibling| sibling.expiry == Expiry::NEVER);
        let is_noop = newest.is_none() || (is_persistent && expiry == Some(Expiry::NEVER));
        if newest.is_some() && self.old.is_none() && self.update.reply == WriteReply::OldValue {
            self.result = Some(Err(WRONG_TYPE_ERROR.to_owned()));
        } else if is_noop && self.update.value.is_none() {
            // After a touch in doubt, the value has what that asked for.
            self.result = Some(Ok(self.doubt.is_some()));
        } else {
            self.attempts += 1;
            self.step = match expiry {
                _ if self.update.value.is_some() => Step::Write,
                Some(expiry) if expiry.has_passed(requests.now / 1000) => Step::Write,
                _ if is_typed => Step::TypedTouch,
                _ => Step::Touch,
            };
            self.send_change(id, found.context(), expiry, requests);
        }
    }

    fn send_change(
        &mut self,
        id: u64,
        context: &[u8],
        expiry: Option<Expiry>,
        requests: &mut Requests<'_>,
    ) {
        let key = &self.key;
        let options = WriteOptions { expiry: expiry.map(Timeout::from), ..Default::default() };
        match (self.step, &self.update.value) {
            (_, Some(value)) => {
                requests.send_put(id, PutBody { key, context: &[], value }, options)
            }
            (Step::Write, None) => requests.send_delete(id, key),
            (Step::TypedTouch, None) => {
                let value = &Mutation::from(MutationOp::Touch).encode();
                requests.send_mutation(id, PutBody { key, context: &[], value }, options);
            }
            (_, None) => {
                let value = self.old.as_deref().unwrap_or_default();
                let options =
                    WriteOptions { is_touch: true, must_reserve: !self.is_reserved, ..options };
                requests.send_put(id, PutBody { key, context, value }, options);
                self.sent_at = requests.now;
                self.sent_touch = (!self.is_reserved).then(|| (context.to_vec(), expiry));
            }
        }
    }

    pub(super) fn write_reply(&self, encoder: &mut Encoder<'_>) {
        match (&self.result, self.update.reply) {
            (Some(Err(error)), _) => encoder.write_error(error),
            (_, WriteReply::Ok) => encoder.write_simple("OK"),
            (_, WriteReply::OldValue) => encoder.write_optional(self.old.as_deref()),
            (result, WriteReply::Number) => {
                encoder.write_integer(i64::from(matches!(result, Some(Ok(true)))));
            }
        }
    }
}
