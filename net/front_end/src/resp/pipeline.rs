//! The commands of a connection that are in progress, the keys that they use, and their replies in
//! the order of the commands.

use std::collections::BTreeMap;

use coronet_ring::KeyspaceId;
use coronet_wire::{ReplyFrame, Status};

use super::MAX_COMMAND_REQUESTS;
use super::atomic::BatchTask;
use super::explain::Explanations;
use super::footprint::KeyHashes;
use super::mutate::BatchQueue;
use super::refusals::RefusalLog;
use super::reply::Encoder;
use super::requests::Requests;
use super::session::Session;
use super::task::Task;
use super::view::{CommandCounts, Refusals};
use crate::queue::{KeyUse, KeysInUse, ReplyQueue};

/// Even a short script takes as long as dozens of other commands.
const MAX_PIPELINED_SCRIPTS: usize = 32;

#[derive(Debug)]
pub(super) struct PendingCommand {
    pub task: Task,
    pub name: &'static str,
    pub is_resp3: bool,
    pub keyspace: KeyspaceId,
    /// The command's entries in [`KeysInUse`], removed when it completes.
    pub key_hashes: KeyHashes,
    pub explanations: Option<Box<Explanations>>,
}

#[derive(Debug)]
pub(super) struct Pipeline {
    queue: ReplyQueue<PendingCommand>,
    keys: KeysInUse,
    batches: BatchQueue,
    /// Bytes of values buffered by the commands in progress.
    collected_bytes: usize,
    /// The only pending command runs alone.
    has_barrier: bool,
    counts: CommandCounts,
    refusals: RefusalLog,
}

impl Pipeline {
    /// `seed`: random, and of this connection.
    pub fn new(seed: [u64; 2]) -> Self {
        Pipeline {
            queue: ReplyQueue::default(),
            keys: KeysInUse::new(seed),
            batches: BatchQueue::default(),
            collected_bytes: 0,
            has_barrier: false,
            counts: CommandCounts::default(),
            refusals: RefusalLog::default(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub fn has_barrier(&self) -> bool {
        self.has_barrier
    }

    pub fn has_room_for_script(&self) -> bool {
        self.queue.len() < MAX_PIPELINED_SCRIPTS
    }

    /// Whether a command on the key with `hash` must wait for an earlier one.
    #[inline]
    pub fn has_conflict(&self, hash: u64, key_use: KeyUse, writes_are_ordered: bool) -> bool {
        self.keys.has_conflict(hash, key_use, writes_are_ordered && self.batches.is_empty())
    }

    /// The id of the first request of the next command.
    pub fn next_request_id(&self) -> u64 {
        self.queue.next_id() * MAX_COMMAND_REQUESTS
    }

    pub fn held_bytes(&self) -> usize {
        self.queue.held_bytes() + self.collected_bytes
    }

    pub fn count_request_bytes(&self) -> usize {
        self.batches.count_request_bytes()
    }

    pub fn count_command(&mut self) {
        self.counts.commands += 1;
    }

    /// The commands and refusals since the last call.
    pub fn take_counts(&mut self) -> (CommandCounts, BTreeMap<&'static str, Refusals>) {
        (std::mem::take(&mut self.counts), std::mem::take(&mut self.refusals.0))
    }

    #[inline]
    pub fn push(&mut self, command: PendingCommand, key_use: KeyUse, is_barrier: bool) {
        command.key_hashes.iter().for_each(|hash| self.keys.add(*hash, key_use));
        self.has_barrier = is_barrier;
        self.queue.push(command);
    }

    /// Returns the id for the request of the login.
    pub fn push_login(&mut self) -> u64 {
        let login = PendingCommand {
            task: Task::Login,
            name: "AUTH",
            is_resp3: false,
            keyspace: KeyspaceId::DEFAULT,
            key_hashes: KeyHashes::default(),
            explanations: None,
        };
        self.queue.push(login) * MAX_COMMAND_REQUESTS
    }

    /// Queues a reply that needs no request, and counts as no refusal.
    pub fn push_reply(&mut self, output: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
        self.queue.push_reply(output, encode);
    }

    /// Like [`Self::push_reply`], but an error counts as a refusal of the command `name`.
    pub fn push_command_reply(
        &mut self,
        name: &'static str,
        output: &mut Vec<u8>,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        self.queue.push_reply(output, |out| self.refusals.observe(name, out, encode));
    }

    /// The pending transaction that has sent the request `id`.
    pub fn find_batch(&mut self, id: u64) -> Option<&mut BatchTask> {
        match &mut self.queue.get_mut(id / MAX_COMMAND_REQUESTS)?.task {
            Task::Batch(batch) => Some(batch),
            _ => None,
        }
    }

    #[inline]
    pub fn is_refused_login(&mut self, reply: &ReplyFrame<'_>) -> bool {
        let entry = reply.header.request_id / MAX_COMMAND_REQUESTS;
        reply.header.status != Status::Ok
            && self.queue.get_mut(entry).is_some_and(|it| matches!(it.task, Task::Login))
    }

    /// Advances the command that `reply` belongs to; its further requests go to `requests`.
    #[inline]
    pub fn on_reply(
        &mut self,
        reply: &ReplyFrame<'_>,
        session: &mut Session,
        mut requests: Requests<'_>,
        output: &mut Vec<u8>,
    ) {
        let id = reply.header.request_id;
        let entry = id / MAX_COMMAND_REQUESTS;
        let part = (id % MAX_COMMAND_REQUESTS) as usize;
        let Some(pending) = self.queue.get_mut(entry) else { return };
        if reply.header.is_explanation() {
            return pending.explanations.iter_mut().for_each(|all| all.add(reply.body));
        }
        if pending.task.is_lookup() {
            match reply.header.status {
                Status::Error(_) => {}
                Status::NotFound => self.counts.misses += 1,
                _ => self.counts.hits += 1,
            }
        }
        let (start, now) = (requests.to_node.len(), requests.now);
        let is_mutation = matches!(pending.task, Task::Mutate(_));
        requests.is_explained = pending.explanations.is_some();
        requests.keyspace = pending.keyspace;
        let before = pending.task.collected_bytes();
        let is_done = pending.task.on_reply(part, reply, &mut requests);
        let after = if is_done { 0 } else { pending.task.collected_bytes() };
        self.collected_bytes = self.collected_bytes + after - before;
        if is_mutation && matches!(pending.task, Task::Batch(_)) {
            self.batches.add_command(entry, requests.to_node, start);
        }
        if let Task::Watch(key) = &pending.task {
            session.watch.record_read(pending.keyspace, key, reply);
        }
        let mut run = session.transaction.as_mut().and_then(|it| it.find_awaiting_run());
        run.iter_mut().for_each(|run| run.record_frame(reply));
        if is_done {
            self.batches.finish_command(entry, requests.to_node);
            self.has_barrier = false;
            pending.key_hashes.iter().for_each(|hash| self.keys.remove(*hash));
            self.queue.finish(
                entry,
                output,
                |PendingCommand { task, name, is_resp3, explanations, .. }, out| {
                    if let Some(run) = run {
                        let replies = task.list_replies(reply, now / 1000, is_resp3);
                        replies.iter().for_each(|it| self.refusals.record_reply(name, it));
                        return run.finish_part(replies);
                    }
                    explanations
                        .iter()
                        .for_each(|all| all.start_reply(&mut Encoder { out, is_resp3 }));
                    self.refusals.observe(name, out, |out| {
                        task.write_reply(reply, now / 1000, &mut Encoder { out, is_resp3 });
                    });
                },
            );
        }
    }
}
