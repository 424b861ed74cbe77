//! Collects the batches of one core, and reuses their memory once their receivers have dropped
//! them.

use std::collections::VecDeque;
use std::sync::Arc;

use super::{Arena, ControlBatch, DataBatch};
use crate::node::{ControlMessage, CoreId, CoreMessage, NodeEnv};

/// A batch of 32 KiB is sent before it takes a further entry.
const FULL_BATCH_BYTES: usize = 32 << 10;
/// Further batches are freed by the last core that uses them.
const MAX_POOLED_BATCHES: usize = 128;

pub(in crate::node) trait CoreBatch: Default {
    fn count_bytes(&self) -> usize;
    fn clear(&mut self);
    /// An empty batch that holds about as much without growing.
    fn new_like(&self) -> Self;
    fn wrap(batch: Arc<Self>) -> CoreMessage;
}

pub(in crate::node) struct Outbox<B> {
    /// Indexed by the receiving core.
    open: Vec<B>,
    /// The cores whose open batch has entries.
    receivers: Vec<CoreId>,
    /// Oldest first.
    sent: VecDeque<Arc<B>>,
    /// Empty and unshared.
    spare: Vec<Arc<B>>,
}

impl<B: CoreBatch> Outbox<B> {
    pub fn new(cores: usize) -> Self {
        let open = (0..cores).map(|_| B::default()).collect();
        Outbox { open, receivers: Vec::new(), sent: VecDeque::new(), spare: Vec::new() }
    }

    /// The batch to which the caller adds one entry.
    #[inline]
    pub fn open_batch(&mut self, env: &impl NodeEnv, to: CoreId) -> &mut B {
        if !(1..FULL_BATCH_BYTES).contains(&self.open[to.index()].count_bytes()) {
            self.start_batch(env, to);
        }
        &mut self.open[to.index()]
    }

    fn start_batch(&mut self, env: &impl NodeEnv, to: CoreId) {
        self.flush_to(env, to);
        self.receivers.push(to);
        // The owner flushes at the latest when the shell asks for its output.
        env.output_ready();
    }

    #[inline]
    pub fn flush(&mut self, env: &impl NodeEnv) {
        while let Some(to) = self.receivers.pop() {
            self.send_batch(env, to);
        }
    }

    #[inline]
    pub fn flush_to(&mut self, env: &impl NodeEnv, to: CoreId) {
        if let Some(at) = self.receivers.iter().position(|core| *core == to) {
            self.receivers.swap_remove(at);
            self.send_batch(env, to);
        }
    }

    /// Frees one spare batch, so that an idle core holds none.
    pub fn tick(&mut self) {
        self.reclaim_batches();
        self.spare.pop();
    }

    fn send_batch(&mut self, env: &impl NodeEnv, to: CoreId) {
        self.reclaim_batches();
        let open = &mut self.open[to.index()];
        let mut shared = self.spare.pop().unwrap_or_else(|| Arc::new(open.new_like()));
        match Arc::get_mut(&mut shared) {
            Some(empty) => std::mem::swap(empty, open),
            None => unreachable!("a spare batch has one owner"),
        }
        if self.sent.len() >= MAX_POOLED_BATCHES {
            self.sent.pop_front();
        }
        self.sent.push_back(Arc::clone(&shared));
        env.send(to, B::wrap(shared));
    }

    fn reclaim_batches(&mut self) {
        while let Some(oldest) = self.sent.front_mut().filter(|it| Arc::strong_count(it) == 1)
            && let Some(batch) = Arc::get_mut(oldest)
        {
            batch.clear();
            self.spare.extend(self.sent.pop_front());
        }
    }
}

fn allocate_like<T>(entries: &[T]) -> Vec<T> {
    Vec::with_capacity(entries.len() + entries.len() / 8)
}

impl CoreBatch for DataBatch {
    #[inline]
    fn count_bytes(&self) -> usize {
        size_of_val(&self.requests[..])
            + size_of_val(&self.rounds[..])
            + size_of_val(&self.answers[..])
            + self.arena.0.len()
    }

    fn clear(&mut self) {
        self.requests.clear();
        self.answers.clear();
        self.rounds.clear();
        self.arena.0.clear();
        self.transit_bytes = 0;
    }

    fn new_like(&self) -> Self {
        let (requests, answers) = (allocate_like(&self.requests), allocate_like(&self.answers));
        DataBatch {
            requests,
            answers,
            rounds: allocate_like(&self.rounds),
            arena: Arena(allocate_like(&self.arena.0)),
            transit_bytes: 0,
        }
    }

    fn wrap(batch: Arc<Self>) -> CoreMessage {
        CoreMessage::Control(ControlMessage::Batch(batch))
    }
}

impl CoreBatch for ControlBatch {
    #[inline]
    fn count_bytes(&self) -> usize {
        size_of_val(&self.records[..])
            + size_of_val(&self.rounds[..])
            + size_of_val(&self.replies[..])
            + self.arena.0.len()
    }

    fn clear(&mut self) {
        self.records.clear();
        self.replies.clear();
        self.rounds.clear();
        self.arena.0.clear();
        self.transit_bytes = 0;
    }

    fn new_like(&self) -> Self {
        let (records, replies) = (allocate_like(&self.records), allocate_like(&self.replies));
        ControlBatch {
            records,
            replies,
            rounds: allocate_like(&self.rounds),
            arena: Arena(allocate_like(&self.arena.0)),
            transit_bytes: 0,
        }
    }

    fn wrap(batch: Arc<Self>) -> CoreMessage {
        CoreMessage::Batch(batch)
    }
}
