//! The batches that this core sends to the control cores.

use std::cell::RefMut;

use coronet_peer::record::Answer;
use coronet_probe::Promotion;
use coronet_ring::PartitionId;
use coronet_ring::rpc::Reply;
use coronet_ring::rpc::step::Promise;

use super::Context;
use crate::node::message::fast_id::FastId;
use crate::node::message::{Arena, BatchedAnswer, DataBatch, DirectRound, FastRequest};
use crate::node::overload::transit::MIN_COUNTED_BYTES;
use crate::node::{ControlId, NodeEnv, PendingReply};

impl<E: NodeEnv> Context<E> {
    /// Only a general coordinator explains its steps.
    #[inline]
    pub fn has_fast_path(&self, reply: &PendingReply) -> bool {
        !reply.to.route.is_explained && Promotion::has_fast_path()
    }

    /// The batch to which the caller adds one entry.
    #[inline]
    fn open_batch(&self, control: ControlId) -> RefMut<'_, DataBatch> {
        let to = self.config.control_layout().address_of(control);
        RefMut::map(self.outbox.borrow_mut(), |outbox| outbox.open_batch(&self.env, to))
    }

    /// Adds a request to the batch for its coordinator. `build` receives the RPC id, which is also
    /// returned.
    #[inline]
    pub fn send_fast_request(
        &self,
        partition: PartitionId,
        build: impl FnOnce(u64, &mut DataBatch) -> FastRequest,
    ) -> u64 {
        let control = self.choose_control_core(partition);
        let sent = &self.fast_requests[usize::from(control.0)];
        let sequence = sent.replace(sent.get() + 1);
        let rpc_id = FastId::Own { core: self.me, sequence, position: 0 }.encode(control);
        let batch = &mut *self.open_batch(control);
        let request = build(rpc_id, batch);
        batch.requests.push(request);
        rpc_id
    }

    pub fn send_round(&self, control: ControlId, build: impl FnOnce(&mut Arena) -> DirectRound) {
        let batch = &mut *self.open_batch(control);
        let round = build(&mut batch.arena);
        batch.rounds.push(round);
    }

    /// Large copies take the general path, which bounds their memory.
    #[inline(always)]
    pub fn send_answer(&self, rpc_id: u64, answer: Answer<'_>) {
        if FastId::decode(rpc_id).is_none() || answer.count_copy_bytes() >= MIN_COUNTED_BYTES {
            return self.send_reply(rpc_id, answer.to_reply());
        }
        let batch = &mut *self.open_batch(ControlId::of_rpc(rpc_id));
        batch.answers.push((rpc_id, BatchedAnswer::new(answer, &mut batch.arena)));
    }

    /// In a batch, a promise has the form in which other nodes get it.
    pub fn send_promise(&self, rpc_id: u64, promise: Promise) {
        if FastId::decode(rpc_id).is_none() || promise.estimate_bytes() >= MIN_COUNTED_BYTES {
            return self.send_reply(rpc_id, Reply::Promise(promise));
        }
        let batch = &mut *self.open_batch(ControlId::of_rpc(rpc_id));
        let bytes = batch.arena.push_with(|into| promise.write(into));
        batch.answers.push((rpc_id, BatchedAnswer::Promise(bytes)));
    }

    #[inline]
    pub fn flush_batches(&self) {
        self.outbox.borrow_mut().flush(&self.env);
    }

    pub fn tick(&self) {
        self.outbox.borrow_mut().tick();
    }
}
