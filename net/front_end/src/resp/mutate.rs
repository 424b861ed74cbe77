//! Commands that change a counter, a set or a hash.
//!
//! They are plain mutations. Only INCR of what SET wrote, and HSET of what HINCRBY wrote, change a
//! type. The replica refuses these, and they follow as a batch.

use std::collections::VecDeque;

use coronet_wire::codec::{MutateReply, PutBody};
use coronet_wire::{ErrorCode, Mutation, MutationOp, ReplyFrame, Status};

use super::atomic::{AtomicWrite, WriteReply};
use super::reply::Encoder;
use super::requests::{Requests, WriteOptions};
use crate::RequestQueue;
use crate::queue::KeyUse;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct MutateTask {
    pub(super) key: Vec<u8>,
    /// An encoded [`Mutation`].
    pub(super) mutation: Vec<u8>,
    pub(super) key_use: KeyUse,
    pub(super) is_removal: bool,
    can_change_type: bool,
    reply: WriteReply,
}

impl MutateTask {
    pub(super) fn new(key: &[u8], mutation: &Mutation, reply: WriteReply) -> Self {
        let (key_use, can_change_type) = match &mutation.op {
            _ if mutation.is_removal() => (KeyUse::Update, false),
            MutationOp::Add(_) => (KeyUse::Write, false),
            MutationOp::Increment(_) => (KeyUse::Increment, true),
            MutationOp::AssignFields(fields) if fields.len() == 1 => (KeyUse::Assignment, true),
            _ => (KeyUse::Update, true),
        };
        MutateTask {
            key: key.to_vec(),
            mutation: mutation.encode(),
            key_use,
            is_removal: mutation.is_removal(),
            can_change_type,
            reply,
        }
    }

    pub(super) fn to_atomic_write(&self) -> AtomicWrite {
        AtomicWrite::from_mutation(&self.mutation, self.reply)
    }

    pub(super) fn send_request(&self, id: u64, requests: &mut Requests<'_>) {
        let body = PutBody { key: &self.key, context: &[], value: &self.mutation };
        requests.send_mutation(id, body, WriteOptions::default());
    }

    /// Whether nothing was written, and only a batch can execute the command.
    pub(super) fn needs_batch(&self, reply: &ReplyFrame<'_>) -> bool {
        match reply.header.status {
            Status::Error(ErrorCode::WrongType) => self.can_change_type,
            // A lost attempt was refused for the type, so the write needs another token.
            status => status == Status::Error(ErrorCode::Changed),
        }
    }

    /// `last` is the node's reply and must not be an error.
    pub(super) fn write_reply(&self, last: &ReplyFrame<'_>, encoder: &mut Encoder<'_>) {
        match MutateReply::decode(last.body) {
            _ if self.reply == WriteReply::Ok => encoder.write_simple("OK"),
            Ok(reply) => encoder.write_integer(reply.result),
            Err(error) => encoder.write_invalid_reply(error),
        }
    }
}

/// Sends the batches of pipelined mutations one by one, because the node decides them in any order.
#[derive(Debug, Default)]
pub(super) struct BatchQueue {
    /// The command whose batch was sent.
    active: Option<u64>,
    /// Commands, each with its request.
    waiting: VecDeque<(u64, RequestQueue)>,
}

impl BatchQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.active.is_none()
    }

    pub(super) fn count_request_bytes(&self) -> usize {
        self.waiting.iter().map(|(_, request)| request.count_bytes()).sum()
    }

    /// The command's batch is the end of `to_node`, from `start`. Takes it back if it has to wait.
    pub(super) fn add_command(&mut self, command: u64, to_node: &mut RequestQueue, start: usize) {
        match self.active {
            Some(_) => self.waiting.push_back((command, to_node.split_off(start))),
            None => self.active = Some(command),
        }
    }

    pub(super) fn finish_command(&mut self, command: u64, to_node: &mut RequestQueue) {
        if self.active == Some(command) {
            self.active = self.waiting.pop_front().map(|(next, mut request)| {
                to_node.append(&mut request);
                next
            });
        }
    }
}
