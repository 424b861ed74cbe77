//! Commands that the node executes: the requests they consist of, and their replies.

use std::borrow::Cow;

use coronet_ring::Expiry;
use coronet_ring::consensus::Condition;
use coronet_ring::data_types::{DataType, Outline};
use coronet_wire::codec::{ConditionalReply, GetReply, ListPage, PutReply, ReplySibling};
use coronet_wire::{ErrorCode, Op, Quorum, ReplyFrame, Status};

use super::atomic::{AtomicWrite, BatchTask, start_draft, write_property};
use super::command::{ManyKeys, ReadReply};
use super::data_types::{Query, WRONG_TYPE_ERROR, describe_type, read_outline, read_string};
use super::errors::format_error;
use super::flush::FlushTask;
use super::key_writes::KeyWrites;
use super::keys::KeysTask;
use super::mutate::MutateTask;
use super::rename::{NO_KEY_ERROR, RenameTask};
use super::reply::Encoder;
use super::requests::Requests;
use super::scan::{KeyCount, Scan};
use super::script::ScriptTask;
use super::select::SelectTask;
use super::sets::CombineTask;
use super::update::UpdateTask;
use super::watch::has_effect;
use crate::text::encode_opaque;

/// Most bytes of values that one command collects.
pub(super) const MAX_COLLECTED_BYTES: usize = 64 << 20;

/// A command in progress.
#[derive(Debug)]
pub(super) enum Task {
    Read(ReadReply),
    Write,
    /// CORONET.PUT.
    Put,
    Update(Box<UpdateTask>),
    Many(Box<ManyTask>),
    Query(Box<Query>),
    Mutate(Box<MutateTask>),
    Conditional(Box<ConditionalTask>),
    Batch(Box<BatchTask>),
    Script(Box<ScriptTask>),
    /// WATCH with its key.
    Watch(Box<[u8]>),
    /// Reads the watched key, and starts the mutation only if that would change it.
    Probe(Option<Box<MutateTask>>),
    Keys(Box<KeysTask>),
    Flush(Box<FlushTask>),
    Rename(Box<RenameTask>),
    Combine(Box<CombineTask>),
    Select(Box<SelectTask>),
    Scan(Box<Scan>),
    CountKeys(KeyCount),
    /// Precedes the command with the credentials, and has a reply of its own only if it fails.
    Login,
}

#[derive(Debug)]
pub(super) struct ConditionalTask {
    key: Vec<u8>,
    write: AtomicWrite,
    /// `None` once the write was sent again.
    w: Option<Quorum>,
}

/// A multi-key command, executed as one request per key.
#[derive(Debug)]
pub(super) struct ManyTask {
    kind: ManyKind,
    /// Requests without a reply.
    missing: usize,
    collected_bytes: usize,
    writes: KeyWrites,
    error: Option<String>,
}

#[derive(Debug)]
enum ManyKind {
    Values(Vec<Option<Vec<u8>>>),
    Count(usize),
    /// Counts these keys, and then deletes them.
    Delete(usize, Vec<Vec<u8>>),
    /// With the number of keys that existed.
    Deleting(usize),
    DeletedInOrder {
        /// The keys whose conditional deletion has found a value.
        count: usize,
        /// `None` once its deletion was sent again.
        keys: Vec<Option<Vec<u8>>>,
        w: Quorum,
    },
    Write,
}

impl ManyTask {
    pub(super) fn read(kind: ManyKeys, keys: &[&[u8]]) -> Self {
        let stored = keys.iter().filter(|key| !key.is_empty());
        let kind = match kind {
            ManyKeys::Values => ManyKind::Values(vec![None; keys.len()]),
            ManyKeys::Count => ManyKind::Count(0),
            ManyKeys::Delete => {
                ManyKind::Delete(0, stored.clone().map(|key| key.to_vec()).collect())
            }
        };
        ManyTask {
            kind,
            missing: stored.count(),
            collected_bytes: 0,
            writes: KeyWrites::default(),
            error: None,
        }
    }

    pub(super) fn write(count: usize) -> Self {
        ManyTask {
            kind: ManyKind::Write,
            missing: count,
            collected_bytes: 0,
            writes: KeyWrites::default(),
            error: None,
        }
    }

    pub(super) fn delete_in_order(keys: &[&[u8]], w: Quorum) -> Self {
        let task = ManyTask::write(keys.len());
        let keys = keys.iter().map(|key| Some(key.to_vec())).collect();
        ManyTask { kind: ManyKind::DeletedInOrder { count: 0, keys, w }, ..task }
    }

    /// Handles the reply for the key at position `part`; true once all replies have arrived.
    fn on_reply(
        &mut self,
        part: usize,
        reply: &ReplyFrame<'_>,
        requests: &mut Requests<'_>,
    ) -> bool {
        if let ManyKind::DeletedInOrder { keys, w, .. } = &mut self.kind
            && needs_new_token(reply)
            && let Some(key) = keys.get_mut(part).and_then(Option::take)
        {
            requests.send_delete_if(reply.header.request_id, &key, Condition::Present, *w);
            return false;
        }
        self.missing -= 1;
        let had_error = self.error.is_some();
        self.writes.record_reply(reply);
        if let Status::Error(code) = reply.header.status {
            self.error.get_or_insert_with(|| format_error(code, reply.body));
        }
        if let ManyKind::DeletedInOrder { count, .. } = &mut self.kind {
            let reply = ConditionalReply::decode(reply.body);
            *count += usize::from(reply.is_ok_and(|reply| reply.written.is_some()));
            return self.missing == 0;
        }
        let found = GetReply::decode(reply.body).ok();
        match (&mut self.kind, found.as_ref().and_then(find_newest_sibling)) {
            (ManyKind::Values(values), Some(sibling)) if self.error.is_none() => {
                self.collected_bytes += sibling.value.len();
                if self.collected_bytes > MAX_COLLECTED_BYTES {
                    let text = format!(
                        "UNSUPPORTED ERR the values exceed {MAX_COLLECTED_BYTES} bytes: request fewer keys"
                    );
                    self.error = Some(text);
                    *values = Vec::new();
                    self.collected_bytes = 0;
                } else if let Some(slot) = values.get_mut(part) {
                    *slot = read_string(&sibling).map(Cow::into_owned);
                }
            }
            (ManyKind::Count(count) | ManyKind::Delete(count, _), Some(_)) => *count += 1,
            _ => {}
        }
        if !had_error && self.error.is_some() && reply.header.op == Op::Get.to_u8() {
            self.missing -= requests.withdraw_requests(reply.header.request_id);
        }
        if self.missing == 0
            && self.error.is_none()
            && let ManyKind::Delete(count, keys) = &self.kind
        {
            let first_id = reply.header.request_id - part as u64;
            (first_id..).zip(keys).for_each(|(id, key)| requests.send_delete(id, key));
            self.missing = keys.len();
            self.kind = ManyKind::Deleting(*count);
        }
        self.missing == 0
    }

    fn write_reply(&self, encoder: &mut Encoder<'_>) {
        match (&self.error, &self.kind) {
            (Some(error), _) => self.writes.write_error(error, encoder),
            (None, ManyKind::Values(values)) => {
                encoder.write_array(values.len());
                values.iter().for_each(|value| encoder.write_optional(value.as_deref()));
            }
            (
                None,
                ManyKind::Count(count)
                | ManyKind::Delete(count, _)
                | ManyKind::Deleting(count)
                | ManyKind::DeletedInOrder { count, .. },
            ) => {
                encoder.write_integer(*count as i64); // at most 16,384 keys
            }
            (None, ManyKind::Write) => encoder.write_simple("OK"),
        }
    }
}

impl Task {
    pub(super) fn start_conditional(
        id: u64,
        key: &[u8],
        write: AtomicWrite,
        w: Quorum,
        requests: &mut Requests<'_>,
    ) -> Task {
        write.send_request(id, key, w, requests);
        Task::Conditional(Box::new(ConditionalTask { key: key.to_vec(), write, w: Some(w) }))
    }

    pub(super) fn start_batch(
        id: u64,
        key: &[u8],
        mut batch: Box<BatchTask>,
        requests: &mut Requests<'_>,
    ) -> Task {
        batch.send_request(id, key, requests);
        batch.key = Some(key.to_vec());
        Task::Batch(batch)
    }

    /// Handles a reply of the node; true if the command is complete.
    pub(super) fn on_reply(
        &mut self,
        part: usize,
        reply: &ReplyFrame<'_>,
        requests: &mut Requests<'_>,
    ) -> bool {
        let id = reply.header.request_id;
        let page = match (reply.header.status, &self) {
            (Status::Ok, Task::CountKeys(_)) => ListPage::decode(reply.body).ok(),
            _ => None,
        };
        match (&mut *self, page) {
            (Task::Read(_) | Task::Write | Task::Put | Task::Login, _) => true,
            (Task::Update(update), _) => update.on_reply(reply, requests),
            (Task::Many(many), _) => many.on_reply(part, reply, requests),
            (Task::Query(_) | Task::Watch(_), _) => true,
            (Task::Batch(batch), _) => {
                let Some(key) = batch.key.take_if(|_| needs_new_token(reply)) else { return true };
                batch.send_request(id, &key, requests);
                false
            }
            (Task::Mutate(mutate), _) if mutate.needs_batch(reply) => {
                *self = send_as_batch(id, &mutate.key, mutate.to_atomic_write(), requests);
                false
            }
            (Task::Mutate(_), _) => true,
            (Task::Conditional(sent), _) => {
                if let Some(w) = sent.w.take_if(|_| needs_new_token(reply)) {
                    sent.write.send_request(id, &sent.key, w, requests);
                    return false;
                }
                let Some(next) = continue_conditional(&sent.key, &sent.write, reply, requests)
                else {
                    return true;
                };
                *self = next;
                false
            }
            (Task::Probe(waiting), _) => {
                let Some(mutate) = waiting.take_if(|it| has_effect(&it.mutation, reply)) else {
                    return true;
                };
                mutate.send_request(id, requests);
                *self = Task::Mutate(mutate);
                false
            }
            (Task::Script(script), _) => {
                script.on_reply(reply);
                true
            }
            (Task::Flush(flush), _) => flush.on_reply(part, reply, requests),
            (Task::Rename(rename), _) => rename.on_reply(reply, requests),
            (Task::Combine(combine), _) => combine.on_reply(part, reply, requests),
            (Task::Keys(keys), _) => keys.on_reply(reply, requests),
            (Task::Select(select), _) => select.on_reply(reply, requests),
            (Task::Scan(scan), _) => scan.on_reply(part, reply, requests),
            (Task::CountKeys(count), Some(page)) => count.on_page(id, &page, requests),
            (Task::CountKeys(_), None) => true,
        }
    }

    /// Whether each reply is a hit or a miss.
    #[inline]
    pub(super) fn is_lookup(&self) -> bool {
        match self {
            Task::Read(_) | Task::Query(_) | Task::Combine(_) => true,
            Task::Many(many) => matches!(many.kind, ManyKind::Values(_) | ManyKind::Count(_)),
            _ => false,
        }
    }

    /// Bytes of values buffered until the command is complete.
    pub(super) fn collected_bytes(&self) -> usize {
        match self {
            Task::Many(many) => many.collected_bytes,
            Task::Flush(flush) => flush.collected_bytes(),
            Task::Combine(combine) => combine.collected_bytes(),
            Task::Keys(keys) => keys.collected_bytes(),
            _ => 0,
        }
    }

    /// The replies to the commands of a transaction, each by itself; otherwise the one reply.
    pub(super) fn list_replies(
        &self,
        last: &ReplyFrame<'_>,
        now: u64,
        is_resp3: bool,
    ) -> Vec<Vec<u8>> {
        if let Task::Batch(batch) = self
            && let Some(replies) = batch.list_results(last, now, is_resp3)
        {
            return replies;
        }
        let mut reply = Vec::new();
        self.write_reply(last, now, &mut Encoder { out: &mut reply, is_resp3 });
        vec![reply]
    }

    /// Encodes the reply. `last`: the node's last reply. `now`: milliseconds since the Unix epoch.
    pub(super) fn write_reply(&self, last: &ReplyFrame<'_>, now: u64, encoder: &mut Encoder<'_>) {
        if let Task::Batch(batch) = self {
            encoder.out.extend_from_slice(&batch.confirmations);
        }
        match (self, last.header.status) {
            (Task::Update(update), _) => update.write_reply(encoder),
            (Task::Many(many), _) => many.write_reply(encoder),
            (Task::Probe(_), _) => encoder.write_integer(0),
            (Task::Flush(flush), _) => flush.write_reply(encoder),
            (Task::Rename(rename), _) => rename.write_reply(encoder),
            (Task::Combine(combine), _) => combine.write_reply(encoder),
            (Task::Keys(keys), _) => keys.write_reply(encoder),
            (Task::Scan(scan), _) => scan.write(encoder),
            (Task::Select(select), _) => select.write_reply(last, encoder),
            (Task::Script(script), _) => script.write_reply(last, encoder),
            (_, Status::Error(code)) => encoder.write_error(&format_error(code, last.body)),
            (Task::Read(reply), _) => match GetReply::decode(last.body) {
                Ok(found) => write_value(*reply, &found, now, encoder),
                Err(error) => encoder.write_invalid_reply(error),
            },
            (Task::Query(query), _) => match GetReply::decode(last.body) {
                Ok(found) => query.write_found(&found, encoder),
                Err(error) => encoder.write_invalid_reply(error),
            },
            (Task::Conditional(sent), _) => match ConditionalReply::decode(last.body) {
                Ok(reply) => sent.write.write_reply(&reply, encoder),
                Err(error) => encoder.write_invalid_reply(error),
            },
            (Task::Mutate(mutate), _) => mutate.write_reply(last, encoder),
            (Task::Batch(batch), _) => batch.write_reply(last, now, encoder),
            (Task::Login, _) => {}
            (Task::Write | Task::Watch(_), _) => encoder.write_simple("OK"),
            (Task::Put, _) => {
                let context = PutReply::decode(last.body).map(|reply| reply.context);
                let context = encode_opaque(context.unwrap_or_default()).to_string();
                encoder.write_bulk(context.as_bytes());
            }
            (Task::CountKeys(count), _) => count.write(encoder),
        }
    }
}

/// Whether the condition of an ordered write holds, but has failed in an attempt whose reply was
/// lost. No attempt with that token is ever applied.
pub(super) fn needs_new_token(reply: &ReplyFrame<'_>) -> bool {
    reply.header.status == Status::Error(ErrorCode::Changed)
}

fn send_as_batch(id: u64, key: &[u8], write: AtomicWrite, requests: &mut Requests<'_>) -> Task {
    let batch = BatchTask::from_write(write, requests.now / 1000);
    Task::start_batch(id, key, Box::new(batch), requests)
}

/// The task that takes over from a conditional write; `None` if the reply is final.
fn continue_conditional(
    key: &[u8],
    write: &AtomicWrite,
    reply: &ReplyFrame<'_>,
    requests: &mut Requests<'_>,
) -> Option<Task> {
    let id = reply.header.request_id;
    match reply.header.status {
        Status::Ok if write.needs_batch(&ConditionalReply::decode(reply.body).ok()?) => {
            Some(send_as_batch(id, key, write.clone(), requests))
        }
        _ => None,
    }
}

/// Writes the time from `since` to the expiry of a value, in units of `unit` milliseconds.
pub(super) fn write_expiry(
    expiry: Option<Expiry>,
    since: u64,
    unit: u64,
    encoder: &mut Encoder<'_>,
) {
    encoder.write_integer(match expiry {
        None => -2,
        Some(Expiry::NEVER) => -1,
        Some(expiry) => {
            let left = expiry.0.saturating_sub(since).saturating_add(unit / 2);
            i64::try_from(left / unit).unwrap_or(i64::MAX)
        }
    });
}

fn write_value(reply: ReadReply, found: &GetReply<'_>, now: u64, encoder: &mut Encoder<'_>) {
    let newest = find_newest_sibling(found);
    match (reply, newest) {
        (ReadReply::Value, Some(sibling)) if sibling.typed => match read_string(&sibling) {
            Some(text) => encoder.write_bulk(&text),
            None => encoder.write_error(WRONG_TYPE_ERROR),
        },
        (ReadReply::Siblings, _) if found.iter().any(|sibling| sibling.typed) => {
            encoder.write_error(WRONG_TYPE_ERROR)
        }
        (ReadReply::Value, newest) => encoder.write_optional(newest.map(|sibling| sibling.value)),
        (ReadReply::Length, None) => encoder.write_integer(0),
        (ReadReply::Range(..), None) => encoder.write_bulk(&[]),
        (ReadReply::Length | ReadReply::Range(..), Some(sibling)) => {
            let outline = read_outline(&sibling, reply.find_range().unwrap_or(Outline::NO_BYTES));
            match outline.filter(|it| !it.is_collection()) {
                Some(it) if reply == ReadReply::Length => {
                    encoder.write_integer(it.size.cast_signed())
                }
                Some(it) => encoder.write_bulk(&it.bytes),
                None => encoder.write_error(WRONG_TYPE_ERROR),
            }
        }
        (ReadReply::Presence, Some(_)) => encoder.write_simple("OK"),
        (ReadReply::Presence, None) => encoder.write_error(NO_KEY_ERROR),
        (ReadReply::Type, newest) => {
            encoder.write_simple(newest.as_ref().map_or("none", describe_type))
        }
        (ReadReply::TimeToLive(unit), newest) => {
            write_expiry(newest.map(|it| it.expiry), now, unit, encoder)
        }
        (ReadReply::ExpiryTime(unit), newest) => {
            write_expiry(newest.map(|it| it.expiry), 0, unit, encoder)
        }
        (ReadReply::Size(_), _) => write_property(reply, &start_draft(found), now, encoder),
        (ReadReply::Siblings, _) => {
            encoder.write_array(1 + found.len());
            encoder.write_bulk(encode_opaque(found.context()).to_string().as_bytes());
            found.iter().for_each(|sibling| encoder.write_bulk(sibling.value));
        }
    }
}

/// The sibling for commands that return one value. Siblings are sorted by dot, so ties are
/// broken as under last write wins. A counter has missed the plain value beside it, to which the
/// node has added its later increments.
pub(super) fn find_newest_sibling<'a>(found: &GetReply<'a>) -> Option<ReplySibling<'a>> {
    let rank = |it: &ReplySibling<'_>| (!is_counter(it), it.hlc);
    found.iter().max_by(|a, b| rank(a).cmp(&rank(b)))
}

fn is_counter(sibling: &ReplySibling<'_>) -> bool {
    sibling.typed && sibling.value.first() == Some(&(DataType::Counter as u8))
}
