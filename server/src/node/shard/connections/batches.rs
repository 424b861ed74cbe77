//! The results that MULTI_GETs have collected. They are bounded, and go with their connection.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_ring::quorum::AckSummary;

use crate::node::shard::completion::FoundObject;
use crate::node::{ConnId, NodeEnv};

/// Bounds the objects of a batch; the last object may exceed the limit.
pub(in crate::node::shard) const MAX_BATCH_BYTES: usize = 4 << 20;

pub(in crate::node::shard) type KeyResult = Result<FoundObject, ErrorCode>;

/// Keys that are being read.
pub(in crate::node::shard) struct KeyBatch {
    conn: ConnId,
    /// Positions of the keys in the request, ascending.
    pub indexes: Vec<u16>,
    /// One entry per key; `None` while its read is pending.
    pub results: Vec<Option<KeyResult>>,
    missing: usize,
    /// Total size of the objects in `results`.
    bytes: usize,
    pub largest: usize,
    /// The fewest acknowledgments and racks of any key that was read.
    pub acks: Option<AckSummary>,
    deadline: Nanos,
    task: Option<Waker>,
}

#[derive(Default)]
struct RunningBatches {
    last_id: u32,
    batches: BTreeMap<u32, KeyBatch>,
    /// Sum of [`KeyBatch::bytes`].
    bytes: usize,
    /// From this sum on, further objects are dropped as "busy".
    max_bytes: usize,
}

/// The MULTI_GET requests of this core's connections.
pub(in crate::node::shard) struct KeyBatches(RefCell<RunningBatches>);

impl KeyBatches {
    pub(super) fn new(max_bytes: usize) -> Self {
        KeyBatches(RefCell::new(RunningBatches { max_bytes, ..RunningBatches::default() }))
    }

    pub fn start_batch(&self, conn: ConnId, indexes: Vec<u16>, deadline: Nanos) -> u32 {
        let batch = KeyBatch {
            conn,
            results: indexes.iter().map(|_| None).collect(),
            missing: indexes.len(),
            bytes: 0,
            largest: 0,
            indexes,
            acks: None,
            deadline,
            task: None,
        };
        let running = &mut *self.0.borrow_mut();
        running.last_id = running.last_id.wrapping_add(1);
        running.batches.insert(running.last_id, batch);
        running.last_id
    }

    /// Drops the batches of a closed connection and wakes their tasks.
    pub(super) fn drop_batches(&self, closed: ConnId) {
        let closed: Vec<_> =
            self.0.borrow_mut().batches.extract_if(.., |_, batch| batch.conn == closed).collect();
        self.0.borrow_mut().bytes -= closed.iter().map(|(_, batch)| batch.bytes).sum::<usize>();
        closed.into_iter().filter_map(|(_, batch)| batch.task).for_each(Waker::wake);
    }

    /// Wakes requests whose deadline has passed.
    pub(super) fn expire_batches(&self, now: Nanos) {
        let running = self.0.borrow();
        let late = running.batches.values().filter(|batch| batch.deadline <= now);
        late.filter_map(|batch| batch.task.as_ref()).for_each(Waker::wake_by_ref);
    }

    pub fn finish_key(&self, id: u32, index: u16, result: KeyResult, acks: Option<AckSummary>) {
        let running = &mut *self.0.borrow_mut();
        let Some(batch) = running.batches.get_mut(&id) else { return };
        let Ok(at) = batch.indexes.binary_search(&index) else { return };
        let slot = &mut batch.results[at];
        if slot.is_some() {
            return;
        }
        let len = result.as_ref().map_or(0, |found| found.object.as_ref().map_or(0, Vec::len));
        let is_full =
            len > 0 && (batch.bytes >= MAX_BATCH_BYTES || running.bytes >= running.max_bytes);
        *slot = Some(if is_full { Err(ErrorCode::Busy) } else { result });
        batch.largest = batch.largest.max(len);
        if !is_full {
            batch.bytes += len;
            running.bytes += len;
        }
        batch.missing -= 1;
        if let Some(acks) = acks {
            batch.acks = Some(batch.acks.map_or(acks, |all| combine_acks(all, acks)));
        }
        if batch.missing == 0
            && let Some(task) = batch.task.take()
        {
            task.wake();
        }
    }

    /// Takes a batch once it is complete or late; `None` if its connection has closed.
    pub async fn wait_for_batch(&self, env: &impl NodeEnv, id: u32) -> Option<KeyBatch> {
        poll_fn(|task| {
            let running = &mut *self.0.borrow_mut();
            let Some(batch) = running.batches.get_mut(&id) else { return Poll::Ready(None) };
            if batch.missing == 0 || batch.deadline <= env.now() {
                running.bytes -= batch.bytes;
                return Poll::Ready(running.batches.remove(&id));
            }
            batch.task = Some(task.waker().clone());
            Poll::Pending
        })
        .await
    }
}

pub(in crate::node::shard) fn combine_acks(a: AckSummary, b: AckSummary) -> AckSummary {
    AckSummary {
        acknowledgments: a.acknowledgments.min(b.acknowledgments),
        racks: a.racks.min(b.racks),
        sloppy: a.sloppy | b.sloppy,
        repaired: a.repaired | b.repaired,
        hedged: a.hedged | b.hedged,
    }
}
