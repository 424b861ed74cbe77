//! Commands that change a counter, a set or a hash.
//!
//! They are plain mutations. Only INCR of what SET wrote, and HSET of what HINCRBY wrote, change a
//! type. Two replicas would each count the old number, so a majority decides these.

use std::collections::VecDeque;

use coronet_ring::data_types::{DataType, Selection};

use super::atomic::{AtomicWrite, WriteReply};
use super::reply::Encoder;
use super::requests::{Requests, WriteOptions};
use super::task::Progress;
use crate::codec::{GetReply, MutateReply, PutBody};
use crate::front_end::queue::KeyUse;
use crate::{ErrorCode, Mutation, MutationOp, Op, ReplyFrame, Status, TypedValue};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// SADD.
    Addition,
    /// Reads first, so that the removal also covers writes that the issuing replica lacks.
    Removal,
    /// A removal without a context.
    BlindRemoval,
    /// INCR. Reads first in a cluster: a replica that has missed a SET would start at 0.
    Increment,
    /// HSET. Reads first in a cluster: a replica that has missed increments would leave them.
    Assignment,
    /// HINCRBY.
    Field,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct MutateTask {
    pub(super) key: Vec<u8>,
    /// An encoded [`Mutation`].
    pub(super) mutation: Vec<u8>,
    pub(super) key_use: KeyUse,
    kind: Kind,
    reply: WriteReply,
}

impl MutateTask {
    pub(super) fn new(key: &[u8], mutation: &Mutation, reply: WriteReply) -> Self {
        let (kind, key_use) = match &mutation.op {
            _ if mutation.is_removal() => (Kind::Removal, KeyUse::Update),
            MutationOp::Add(_) => (Kind::Addition, KeyUse::Write),
            MutationOp::Increment(_) if mutation.path.is_empty() => {
                (Kind::Increment, KeyUse::Increment)
            }
            MutationOp::Increment(_) => (Kind::Field, KeyUse::Increment),
            MutationOp::AssignFields(fields) if fields.len() == 1 => {
                (Kind::Assignment, KeyUse::Assignment)
            }
            _ => (Kind::Assignment, KeyUse::Update),
        };
        MutateTask { key: key.to_vec(), mutation: mutation.encode(), key_use, kind, reply }
    }

    pub(super) fn to_atomic_write(&self) -> AtomicWrite {
        AtomicWrite::from_mutation(&self.mutation, self.reply)
    }

    pub(super) fn send_first_request(&self, id: u64, has_peers: bool, requests: &mut Requests<'_>) {
        let can_change_type = matches!(self.kind, Kind::Increment | Kind::Assignment);
        if self.kind == Kind::Removal || (can_change_type && has_peers) {
            requests.send_get_before_write(id, &self.key, &self.select_targets());
        } else {
            self.send_mutation(id, &[], requests);
        }
    }

    /// For a key whose requests have one order: the replica that decides has all earlier writes.
    pub(super) fn send_without_read(&mut self, id: u64, requests: &mut Requests<'_>) {
        if self.kind == Kind::Removal {
            self.kind = Kind::BlindRemoval;
        }
        self.send_mutation(id, &[], requests);
    }

    fn send_mutation(&self, id: u64, context: &[u8], requests: &mut Requests<'_>) {
        let body = PutBody { key: &self.key, context, value: &self.mutation };
        requests.send_mutation(id, body, WriteOptions::default());
    }

    fn select_targets(&self) -> Vec<u8> {
        let removal = (self.kind == Kind::Removal).then(|| Mutation::decode(&self.mutation));
        match removal.and_then(Result::ok).map(|it| it.op) {
            Some(MutationOp::Remove(members)) => Selection::encode(DataType::Set, members),
            Some(MutationOp::RemoveFields(fields)) => Selection::encode(DataType::Map, fields),
            _ => Selection::encode(DataType::Map, self.list_assigned_fields()),
        }
    }

    fn list_assigned_fields(&self) -> Vec<Vec<u8>> {
        let mutation = (self.kind == Kind::Assignment).then(|| Mutation::decode(&self.mutation));
        let Some(Ok(Mutation { op: MutationOp::AssignFields(fields), .. })) = mutation else {
            return Vec::new();
        };
        fields.into_iter().map(|(name, _)| name).collect()
    }

    fn is_assigning_counter(&self, found: GetReply<'_>) -> bool {
        let names = self.list_assigned_fields();
        found.iter().filter_map(|sibling| sibling.decode_typed_value()).any(|map| {
            names.iter().any(|name| matches!(map.get_field(name), Some(TypedValue::Counter(_))))
        })
    }

    pub(super) fn on_reply(
        &mut self,
        reply: &ReplyFrame<'_>,
        requests: &mut Requests<'_>,
    ) -> Progress {
        let id = reply.header.request_id;
        let status = reply.header.status;
        let is_read = reply.header.op == Op::Get.to_u8();
        let found = GetReply::decode(reply.body).ok().filter(|_| is_read && status == Status::Ok);
        match (self.kind, status, found) {
            (Kind::Removal, _, Some(found)) => self.send_mutation(id, found.context(), requests),
            // The replica cannot separate what was read from later mutations, so those go too.
            (Kind::Removal, Status::Error(ErrorCode::Changed), _) => {
                self.kind = Kind::BlindRemoval;
                self.send_mutation(id, &[], requests);
            }
            (Kind::Increment, _, Some(found)) if found.iter().any(|sibling| !sibling.typed) => {
                return Progress::NeedsBatch;
            }
            (Kind::Assignment, _, Some(found)) if self.is_assigning_counter(found) => {
                return Progress::NeedsBatch;
            }
            // Busy replicas may have increments, which the assignment would leave.
            (Kind::Assignment, Status::Error(ErrorCode::Busy), _) => return Progress::Done,
            // A value stays writable where it cannot be read.
            (Kind::Increment | Kind::Assignment, ..) if is_read => {
                self.send_mutation(id, &[], requests)
            }
            (
                Kind::Increment | Kind::Assignment | Kind::Field,
                Status::Error(ErrorCode::WrongType),
                _,
            ) => {
                return Progress::NeedsBatch;
            }
            // A lost attempt was refused for the type, so the write needs another token.
            (_, Status::Error(ErrorCode::Changed), _) => return Progress::NeedsBatch,
            _ => return Progress::Done,
        }
        Progress::Pending
    }

    /// `last` is the node's last reply and must not be an error.
    pub(super) fn write_reply(&self, last: &ReplyFrame<'_>, encoder: &mut Encoder<'_>) {
        if self.reply == WriteReply::Ok {
            return encoder.write_simple("OK");
        }
        // A removal whose read finds nothing ends there.
        let reply =
            MutateReply::decode(last.body).ok().filter(|_| last.header.status == Status::Ok);
        encoder.write_integer(reply.map_or(0, |reply| reply.result));
    }
}

/// Sends the batches of pipelined mutations one by one, because the node decides them in any order.
#[derive(Debug, Default)]
pub(super) struct BatchQueue {
    /// The command whose batch was sent.
    active: Option<u64>,
    /// Commands, each with its frame.
    waiting: VecDeque<(u64, Vec<u8>)>,
}

impl BatchQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.active.is_none()
    }

    pub(super) fn measure_frames(&self) -> usize {
        self.waiting.iter().map(|(_, frame)| frame.len()).sum()
    }

    /// The command's batch is the end of `frames`, from `start`. Takes it back if it has to wait.
    pub(super) fn add_command(&mut self, command: u64, frames: &mut Vec<u8>, start: usize) {
        match self.active {
            Some(_) => self.waiting.push_back((command, frames.split_off(start))),
            None => self.active = Some(command),
        }
    }

    pub(super) fn finish_command(&mut self, command: u64, frames: &mut Vec<u8>) {
        if self.active == Some(command) {
            self.active = self.waiting.pop_front().map(|(next, frame)| {
                frames.extend(frame);
                next
            });
        }
    }
}
