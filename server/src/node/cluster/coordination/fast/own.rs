//! The requests that this control core coordinates on the fast path.

use std::sync::Arc;

use crate::node::overload::transit;
use coronet_lsm::env::Nanos;
use coronet_peer::record::Answer;
use coronet_probe::{Mark, Promotion, mark};
use coronet_ring::coordinate::budget::Budget;
use coronet_ring::{Micros, NodeId};

use super::slab::Slab;
use super::slot::Slot;
use crate::node::NodeEnv;
use crate::node::cluster::peers::Lanes;
use crate::node::message::fast_id::FastId;
use crate::node::message::outbox::Outbox;
use crate::node::message::{ControlBatch, DataBatch, Ticket};
use crate::node::replica_sets::ReplicaSets;

/// Per data core. Beyond it the oldest requests are promoted, and count toward the limits of the
/// general path.
const MAX_SLAB_BYTES: usize = 16 << 20;

/// A response as it has arrived.
#[derive(Clone, Copy)]
pub struct Arrival<'a> {
    pub from: NodeId,
    pub rpc_id: u64,
    /// `None` for a refusal or a report.
    pub answer: Option<Answer<'a>>,
    pub now: Nanos,
}

pub struct OwnRequests<E> {
    env: E,
    /// Indexed by data core.
    slabs: Vec<Slab<Slot>>,
    /// Lower bound of the times at which requests are due.
    next_due: Micros,
}

impl<E: NodeEnv> OwnRequests<E> {
    pub fn new(env: E, data_cores: u16) -> Self {
        let slabs = (0..data_cores).map(|_| Slab::new()).collect();
        OwnRequests { env, slabs, next_due: Micros::MAX }
    }

    /// Starts the requests of a batch. Returns those that the caller must promote.
    pub fn start_requests(
        &mut self,
        batch: &Arc<DataBatch>,
        sets: &ReplicaSets,
        lanes: &mut Lanes,
    ) -> Vec<Slot> {
        let mut leaving = Vec::new();
        let first = batch.requests.first().and_then(|first| FastId::decode(first.rpc_id));
        let Some(FastId::Own { core, .. }) = first else { return leaving };
        let slab = &mut self.slabs[core.index()];
        let now = self.env.now();
        for index in 0..batch.requests.len() {
            let mut slot = Slot::new(Ticket { batch: Arc::clone(batch), index }, sets, now);
            let is_sent = slot.send_records(sets, lanes);
            self.next_due = self.next_due.min(slot.due());
            // Any of its requests holds the whole batch.
            let is_last = index + 1 == batch.requests.len();
            let sequence = slab.push(slot, if is_last { count_memory(batch) } else { 0 });
            if !is_sent || Promotion::is_forced(|| self.env.random()) {
                leaving.extend(slab.remove(sequence));
            }
        }
        while let Some(oldest) = slab.find_excess(MAX_SLAB_BYTES) {
            leaving.extend(slab.remove(oldest));
        }
        leaving
    }

    /// Returns when the request was sent; `None` if the response is left to the general path.
    #[inline(always)]
    pub fn take_answer(
        &mut self,
        arrival: Arrival<'_>,
        outbox: &mut Outbox<ControlBatch>,
    ) -> Option<Nanos> {
        let FastId::Own { core, sequence, position } = FastId::decode(arrival.rpc_id)? else {
            return None;
        };
        let slab = self.slabs.get_mut(core.index())?;
        let slot = slab.get_mut(sequence)?;
        let to = slot.ticket().request().reply.to.core;
        let copy = slot.ticket().find_copy();
        let transit_bytes = transit::count_value(copy);
        let can_stay = transit::has_room(&self.env, copy, || to)
            && !Promotion::is_forced(|| self.env.random());
        if !slot.record_answer(position, arrival.from, arrival.answer.filter(|_| can_stay)) {
            return None;
        }
        if let Some(reply) = slot.take_reply(position, arrival.now) {
            mark(Mark::FastReply);
            let batch = outbox.open_batch(&self.env, to);
            batch.replies.push(reply);
            batch.transit_bytes += transit_bytes;
        }
        self.next_due = self.next_due.min(slot.due());
        let sent_at = slot.sent_at();
        if slot.is_done() {
            debug_assert!(slot.has_replied(), "a request leaves its slot without a reply");
            slab.remove(sequence);
        }
        Some(sent_at)
    }

    /// See [`Slot::take_report`].
    pub fn take_report(&mut self, from: NodeId, rpc_id: u64, message: &[u8]) -> bool {
        let Some(FastId::Own { core, sequence, position }) = FastId::decode(rpc_id) else {
            return false;
        };
        let slot = self.slabs.get_mut(core.index()).and_then(|slab| slab.get_mut(sequence));
        slot.is_some_and(|slot| slot.take_report(position, from, message))
    }

    /// Takes the request with this RPC off the fast path.
    pub fn remove(&mut self, rpc_id: u64) -> Option<Slot> {
        let FastId::Own { core, sequence, .. } = FastId::decode(rpc_id)? else { return None };
        self.slabs.get_mut(core.index())?.remove(sequence)
    }

    /// One RPC id for each request that awaits the node.
    pub fn list_awaiting(&self, node: NodeId) -> Vec<u64> {
        self.list_ids(|slot| slot.list_pending().any(|pending| pending == node))
    }

    /// One RPC id for each request that is due. The caller promotes or prolongs them.
    pub fn list_due(&mut self, now: Micros) -> Vec<u64> {
        if now < self.next_due && self.slabs.iter().any(|slab| !slab.is_empty()) {
            return Vec::new();
        }
        self.next_due = self.iter().map(Slot::due).min().unwrap_or(Micros::MAX);
        self.list_ids(|slot| slot.due() <= now)
    }

    /// See [`Slot::prolong_read`]. Returns the nodes that the read has waited for, and since when.
    pub fn prolong_read(
        &mut self,
        rpc_id: u64,
        hedges: &mut Budget,
        lanes: &mut Lanes,
    ) -> Option<(Vec<NodeId>, Nanos)> {
        let FastId::Own { core, sequence, .. } = FastId::decode(rpc_id)? else { return None };
        let slot = self.slabs[core.index()].get_mut(sequence)?;
        let slow = slot.list_pending().collect();
        slot.prolong_read(self.env.now(), hedges, lanes).then(|| (slow, slot.sent_at()))
    }

    pub fn next_tick(&self) -> Option<Micros> {
        Some(self.next_due).filter(|due| *due < Micros::MAX)
    }

    pub fn count_requests(&self) -> usize {
        self.iter().count()
    }

    pub fn count_rpcs(&self) -> usize {
        self.iter().flat_map(Slot::list_pending).count()
    }

    fn list_ids(&self, matches: impl Fn(&Slot) -> bool) -> Vec<u64> {
        self.iter().filter(|slot| matches(slot)).map(|it| it.ticket().request().rpc_id).collect()
    }

    fn iter(&self) -> impl Iterator<Item = &Slot> {
        self.slabs.iter().flat_map(Slab::iter).map(|(_, slot)| slot)
    }
}

fn count_memory(batch: &DataBatch) -> usize {
    fn count_capacity<T>(entries: &Vec<T>) -> usize {
        entries.capacity() * size_of::<T>()
    }
    count_capacity(&batch.requests) + count_capacity(&batch.answers) + batch.arena.0.capacity()
}
