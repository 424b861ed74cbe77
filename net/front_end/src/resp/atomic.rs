//! Commands that a majority of the key's replicas decides: a conditional write, or a transaction
//! on one key, whose writes are one [`Batch`].

use std::borrow::Cow;

use coronet_ring::Expiry;
use coronet_ring::consensus::{
    Action, Batch, BatchStep, Condition, ConditionalWrite, Draft, StepError,
};
use coronet_ring::data_types::{Mutation, MutationError, Outline, Selection};
use coronet_wire::codec::{
    ConditionalReply, DecodeError, GetReply, PutBody, PutReply, ReplySibling,
};
use coronet_wire::{Op, Quorum, ReplyFrame, Status, TypedValue};

use super::arguments::INTEGER_ERROR;
use super::command::{NewExpiry, ReadReply, Timeout, Update};
use super::data_types::{
    OVERFLOW_ERROR, Query, WRONG_TYPE_ERROR, measure_value, name_type, read_outline,
};
use super::rename::NO_KEY_ERROR;
use super::reply::Encoder;
use super::requests::Requests;
use super::task::{MAX_COLLECTED_BYTES, find_newest_sibling, write_expiry};
use super::watch::WatchedKey;

/// A transaction that names more members or fields gets the whole value.
const MAX_SELECTION_BYTES: usize = 4 << 10;

/// What a write returns to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteReply {
    /// Null if the condition failed.
    Ok,
    /// The result of a mutation, or else 1; 0 if the condition failed.
    Number,
    OldValue,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AtomicWrite {
    /// A [`ConditionalWrite`].
    encoded: Vec<u8>,
    expiry: Option<Timeout>,
    reply: WriteReply,
}

impl AtomicWrite {
    pub(super) fn new(
        mut write: ConditionalWrite<'_>,
        expiry: Option<Timeout>,
        reply: WriteReply,
    ) -> Self {
        write.returns_previous = reply == WriteReply::OldValue;
        write.needs_string =
            write.returns_previous || matches!(write.condition, Condition::Equal(_));
        write.omits_found = !write.needs_string;
        AtomicWrite { encoded: write.encode(), expiry, reply }
    }

    pub(super) fn from_mutation(mutation: &[u8], reply: WriteReply) -> Self {
        Self::new(ConditionalWrite::new(Condition::Always, Action::Mutate(mutation)), None, reply)
    }

    pub(super) fn from_update(update: &Update) -> Self {
        let expiry = update.expiry.time();
        let mut write = match &update.value {
            Some(value) => ConditionalWrite::new(Condition::Always, Action::Put(value)),
            None if expiry == Some(Expiry::NEVER.into()) => {
                ConditionalWrite::new(Condition::Expiring, Action::Touch)
            }
            None => ConditionalWrite::new(Condition::Present, Action::Touch),
        };
        write.keeps_expiry = update.expiry == NewExpiry::Keep;
        Self::new(write, expiry, update.reply)
    }

    pub(super) fn to_step(&self) -> Option<BatchStep<'_>> {
        let expiry = self.expiry.map(|timeout| timeout.at);
        Some(BatchStep::new(ConditionalWrite::decode(&self.encoded)?, expiry))
    }

    /// The step of a batch with the time `now`, from which its lifetime counts.
    fn to_step_at(&self, now: u64) -> Option<BatchStep<'_>> {
        let mut step = self.to_step()?;
        if let Some(lifetime) = self.expiry.and_then(|timeout| timeout.lifetime) {
            (step.expiry, step.is_relative) = (Some(Expiry(now.saturating_add(lifetime))), true);
        }
        Some(step)
    }

    /// The bytes of both operands.
    pub(super) fn measure_values(&self) -> usize {
        self.to_step().map_or(0, |step| match step.write.condition {
            Condition::Equal(operand) | Condition::FieldAbsent(operand) => {
                operand.len() + step.write.value().len()
            }
            _ => step.write.value().len(),
        })
    }

    pub(super) fn send_request(&self, id: u64, key: &[u8], w: Quorum, requests: &mut Requests<'_>) {
        let put = PutBody { key, context: &[], value: &self.encoded };
        requests.send_conditional(id, put, self.expiry, w);
    }

    /// Whether the condition has failed for a reason that the client could not see.
    pub(super) fn needs_batch(&self, reply: &ConditionalReply<'_>) -> bool {
        match self.to_step().filter(|_| reply.written.is_none()).map(|step| step.write.condition) {
            // The client reads only the newest sibling, and would repeat the comparison for ever.
            Some(Condition::Equal(_)) => reply.found.len() > 1,
            // The value has expired since, and null would mean that the client has created the key.
            Some(Condition::Absent) => self.reply == WriteReply::OldValue && reply.found.is_empty(),
            _ => false,
        }
    }

    pub(super) fn write_reply(&self, reply: &ConditionalReply<'_>, encoder: &mut Encoder<'_>) {
        let draft = start_draft(&reply.found);
        let old = draft.value().map(TypedValue::to_bytes);
        let needs_string = self.to_step().is_some_and(|step| step.write.needs_string);
        let result = match reply.written {
            Some(_) => Ok(1),
            None if needs_string && reply.found.iter().any(|it| is_collection(&it)) => {
                Err(StepError::WrongType)
            }
            None => Err(StepError::ConditionFailed),
        };
        self.write_result(result, old.flatten().as_deref(), encoder);
    }

    fn write_result(
        &self,
        result: Result<i64, StepError>,
        old: Option<&[u8]>,
        encoder: &mut Encoder<'_>,
    ) {
        match (result, self.reply) {
            (Ok(_) | Err(StepError::ConditionFailed), WriteReply::OldValue) => {
                encoder.write_optional(old);
            }
            (Ok(_), WriteReply::Ok) => encoder.write_simple("OK"),
            (Ok(number), WriteReply::Number) => encoder.write_integer(number),
            (Err(StepError::ConditionFailed), WriteReply::Ok) => encoder.write_null(),
            (Err(StepError::ConditionFailed), WriteReply::Number) => encoder.write_integer(0),
            (Err(StepError::NotInteger), _) => encoder.write_error(INTEGER_ERROR),
            (Err(StepError::Overflow), _) => encoder.write_error(OVERFLOW_ERROR),
            (Err(StepError::TooLarge), _) => {
                encoder.write_error(&format!("UNSUPPORTED ERR {}", MutationError::TooLarge));
            }
            (Err(_), _) => encoder.write_error(WRONG_TYPE_ERROR),
        }
    }
}

fn is_collection(sibling: &ReplySibling<'_>) -> bool {
    read_outline(sibling, Outline::NO_BYTES).is_some_and(|outline| outline.is_collection())
}

/// A command of a transaction on one key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AtomicStep {
    Write(AtomicWrite),
    Read(ReadReply),
    Query(Query),
    /// MGET, which names the key this many times.
    Values(usize),
    /// EXISTS, which names the key this many times.
    Count(usize),
    /// The encoded reply of a command without a key.
    Known(Vec<u8>),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct BatchTask {
    steps: Vec<AtomicStep>,
    watched: Option<Box<WatchedKey>>,
    /// Milliseconds since the Unix epoch.
    now: u64,
    /// The reply is an array.
    pub(super) is_transaction: bool,
    /// Until the batch has been sent again.
    pub(super) key: Option<Vec<u8>>,
    /// The replies before EXEC, if the client has not awaited them. They leave with the result, which
    /// saves both sides a packet.
    pub(super) confirmations: Vec<u8>,
}

impl BatchTask {
    pub(super) fn from_transaction(
        steps: Vec<AtomicStep>,
        watched: Option<Box<WatchedKey>>,
        now: u64,
    ) -> Self {
        BatchTask {
            steps,
            watched,
            now,
            is_transaction: true,
            key: None,
            confirmations: Vec::new(),
        }
    }

    pub(super) fn from_write(write: AtomicWrite, now: u64) -> Self {
        let steps = vec![AtomicStep::Write(write)];
        BatchTask { is_transaction: false, ..Self::from_transaction(steps, None, now) }
    }

    /// Lets the lifetimes count from `now`.
    pub(super) fn set_time(&mut self, now: u64) {
        self.now = now;
    }

    /// `None` if all commands only read, and no key is watched.
    pub(super) fn encode_batch(&self) -> Option<Vec<u8>> {
        let writes = self.steps.iter().filter_map(|step| match step {
            AtomicStep::Write(write) => write.to_step_at(self.now),
            _ => None,
        });
        let selection = &self.encode_selection();
        let batch = Batch { selection, ..Batch::new(self.now, writes.collect()) };
        (!batch.steps.is_empty() || self.watched.is_some()).then(|| batch.encode())
    }

    /// The part of a set or map that is enough for all steps; empty for all of it.
    fn encode_selection(&self) -> Vec<u8> {
        let mut names = Vec::new();
        for selection in self.steps.iter().filter_map(AtomicStep::encode_selection) {
            if selection.is_empty() || names.len() + selection.len() > MAX_SELECTION_BYTES {
                return Vec::new();
            }
            if matches!(Selection::decode(&selection), Some(Selection::Names { .. })) {
                names.extend(selection);
            }
        }
        if names.is_empty() { Selection::encode_outline(Outline::NO_BYTES).to_vec() } else { names }
    }

    pub(super) fn send_request(&self, id: u64, key: &[u8], requests: &mut Requests<'_>) {
        let Some(batch) = self.encode_batch() else {
            return requests.send_linearizable_get(id, key);
        };
        let watched = self.watched.as_ref().map(|it| (it.condition, &it.context[..]));
        let (condition, context) = watched.unwrap_or((Condition::Always, &[]));
        let mut write = ConditionalWrite::new(condition, Action::Batch(&batch));
        write.returns_previous = true;
        let put = PutBody { key, context, value: &write.encode() };
        requests.send_conditional(id, put, None, Quorum::DEFAULT);
    }

    /// `last` must not be an error. `now`: milliseconds since the Unix epoch.
    pub(super) fn write_reply(&self, last: &ReplyFrame<'_>, now: u64, encoder: &mut Encoder<'_>) {
        match self.find_start(last, now) {
            Ok(None) => encoder.write_null_array(),
            Ok(Some((draft, now))) => self.write_results(draft, now, encoder),
            Err(error) => encoder.write_invalid_reply(error),
        }
    }

    /// The result of each step; `None` if the batch has failed as a whole.
    pub(super) fn list_results(
        &self,
        last: &ReplyFrame<'_>,
        now: u64,
        is_resp3: bool,
    ) -> Option<Vec<Vec<u8>>> {
        let is_error = matches!(last.header.status, Status::Error(_));
        let (draft, now) = self.find_start(last, now).ok().flatten().filter(|_| !is_error)?;
        Some(self.run_steps(draft, now, is_resp3))
    }

    pub(super) fn run_steps(&self, mut draft: Draft, now: u64, is_resp3: bool) -> Vec<Vec<u8>> {
        let mut bytes = 0;
        let results = self.steps.iter().map(|step| {
            let mut out = Vec::new();
            step.run(
                &mut draft,
                now,
                bytes < MAX_COLLECTED_BYTES,
                &mut Encoder { out: &mut out, is_resp3 },
            );
            bytes += out.len();
            out
        });
        results.collect()
    }

    /// The value before the steps, and their time. `None` if the watched key has changed.
    fn find_start(
        &self,
        last: &ReplyFrame<'_>,
        now: u64,
    ) -> Result<Option<(Draft, u64)>, DecodeError> {
        if last.header.op == Op::Get.to_u8() {
            return GetReply::decode(last.body).map(|found| Some((start_draft(&found), now)));
        }
        let reply = ConditionalReply::decode(last.body)?;
        Ok(reply.written.map(|written| (start_draft(&reply.found), self.find_time(written))))
    }

    /// A batch with lifetimes has the time of its round as its result. That of any other is 0 or 1.
    fn find_time(&self, written: PutReply<'_>) -> u64 {
        let result = written.context.try_into().map(u64::from_le_bytes);
        result.ok().filter(|time| *time > 1).unwrap_or(self.now)
    }

    pub(super) fn write_results(&self, mut draft: Draft, now: u64, encoder: &mut Encoder<'_>) {
        if self.is_transaction {
            encoder.write_array(self.steps.len());
        }
        let end = encoder.out.len() + MAX_COLLECTED_BYTES;
        for step in &self.steps {
            let has_room = encoder.out.len() < end;
            step.run(&mut draft, now, has_room, encoder);
        }
    }
}

impl AtomicStep {
    /// The members or fields on which the step depends; empty for all. `None` if it depends only on
    /// the type of a set or map.
    pub(super) fn encode_selection(&self) -> Option<Vec<u8>> {
        match self {
            AtomicStep::Write(write) => {
                // The only condition on a field belongs to a mutation of that field.
                let Action::Mutate(bytes) = write.to_step()?.write.action else { return None };
                Some(Selection::encode_targets(&Mutation::decode(bytes).ok()?))
            }
            AtomicStep::Query(query) => Some(query.encode_names()),
            AtomicStep::Read(ReadReply::Size(_)) => Some(Vec::new()),
            AtomicStep::Read(_)
            | AtomicStep::Values(_)
            | AtomicStep::Count(_)
            | AtomicStep::Known(_) => None,
        }
    }

    /// `now`: milliseconds since the Unix epoch. Without room, the reply has no values.
    pub(super) fn run(
        &self,
        draft: &mut Draft,
        now: u64,
        has_room: bool,
        encoder: &mut Encoder<'_>,
    ) {
        let string = draft.value().and_then(TypedValue::to_bytes);
        match self {
            AtomicStep::Write(write) => {
                let needs_old = write.reply == WriteReply::OldValue;
                let old = string.filter(|_| needs_old && has_room).map(Cow::into_owned);
                let step = write.to_step_at(now).ok_or(StepError::WrongType);
                let result = step.and_then(|step| draft.apply_step(&step, now));
                match has_room || !needs_old {
                    true => write.write_result(result, old.as_deref(), encoder),
                    false => write_overflow(encoder),
                }
            }
            AtomicStep::Known(reply) => encoder.out.extend_from_slice(reply),
            AtomicStep::Count(count) => {
                encoder.write_integer(draft.value().map_or(0, |_| *count as i64));
            }
            _ if !has_room => write_overflow(encoder),
            AtomicStep::Read(reply) => write_property(*reply, draft, now, encoder),
            AtomicStep::Query(query) => query.write_reply(draft.value(), encoder),
            AtomicStep::Values(count)
                if string.as_ref().is_some_and(|it| it.len() * count > MAX_COLLECTED_BYTES) =>
            {
                write_overflow(encoder)
            }
            AtomicStep::Values(count) => {
                encoder.write_array(*count);
                (0..*count).for_each(|_| encoder.write_optional(string.as_deref()));
            }
        }
    }
}

pub(super) fn write_overflow(encoder: &mut Encoder<'_>) {
    encoder.write_error(&format!(
        "FAILED ERR the transaction has run, but its replies exceed {MAX_COLLECTED_BYTES} bytes: read less"
    ));
}

pub(super) fn start_draft(found: &GetReply<'_>) -> Draft {
    let Some(newest) = find_newest_sibling(found) else { return Draft::default() };
    let value =
        newest.decode_typed_value().unwrap_or_else(|| TypedValue::Register(newest.value.to_vec()));
    Draft::new(value, newest.expiry, found.iter().any(|sibling| !sibling.typed))
}

pub(super) fn write_property(reply: ReadReply, draft: &Draft, now: u64, encoder: &mut Encoder<'_>) {
    let expiry = draft.value().map(|_| draft.expiry());
    match (reply, draft.value().map(TypedValue::to_bytes)) {
        (ReadReply::Type, _) => {
            encoder.write_simple(draft.value().map(TypedValue::data_type).map_or("none", name_type))
        }
        (ReadReply::TimeToLive(unit), _) => write_expiry(expiry, now, unit, encoder),
        (ReadReply::ExpiryTime(unit), _) => write_expiry(expiry, 0, unit, encoder),
        (ReadReply::Size(key_bytes), _) => match draft.value() {
            Some(value) => encoder.write_integer((key_bytes + measure_value(value)) as i64),
            None => encoder.write_null(),
        },
        (ReadReply::Presence, Some(_)) => encoder.write_simple("OK"),
        (ReadReply::Presence, None) => encoder.write_error(NO_KEY_ERROR),
        (_, Some(None)) | (ReadReply::Siblings, _) => encoder.write_error(WRONG_TYPE_ERROR),
        (ReadReply::Value, string) => encoder.write_optional(string.flatten().as_deref()),
        (ReadReply::Range(first, last), string) => {
            encoder.write_bulk(
                &Outline::of_bytes(&string.flatten().unwrap_or_default(), first..=last).bytes,
            );
        }
        (ReadReply::Length, string) => {
            encoder.write_integer(string.flatten().map_or(0, |bytes| bytes.len() as i64));
        }
    }
}
