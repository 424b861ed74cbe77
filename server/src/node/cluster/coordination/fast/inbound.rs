//! The records of other nodes, from their arrival until a data core has answered them.

use coronet_lsm::env::Nanos;
use coronet_peer::record::Record;
use coronet_ring::{NodeId, PartitionMap};

use super::slab::Slab;
use crate::node::cluster::coordination::pending_rpc::{PendingRpc, RpcPurpose};
use crate::node::cluster::peers::{LaneId, Lanes};
use crate::node::message::fast_id::FastId;
use crate::node::message::outbox::Outbox;
use crate::node::message::{Arena, BatchedAnswer, ControlBatch, InboundRecord};
use crate::node::{ControlId, NodeEnv};

/// About 16,000 slots; a stuck data core holds those of all later records.
const MAX_SLAB_BYTES: usize = 1 << 20;

/// Where and when records have arrived.
#[derive(Clone, Copy)]
pub struct Origin {
    pub lane: LaneId,
    pub node: NodeId,
    pub arrived: Nanos,
}

struct InboundSlot {
    origin: Origin,
    /// The id on the other node.
    rpc_id: u64,
    /// Size of the message, owed as credit.
    bytes: u64,
    deadline: Nanos,
}

impl InboundSlot {
    fn to_rpc(&self, bytes: Option<u64>) -> PendingRpc {
        let InboundSlot { origin, rpc_id, deadline, .. } = *self;
        let purpose =
            RpcPurpose::Inbound { lane: origin.lane, rpc_id, bytes, deadline: Some(deadline) };
        PendingRpc { node: origin.node, purpose, sent_at: origin.arrived }
    }
}

pub struct InboundRecords<E> {
    env: E,
    control: ControlId,
    partition_map: PartitionMap,
    slab: Slab<InboundSlot>,
    /// Consecutive answers for one link share its lookups: that link and their credit.
    run: Option<(LaneId, NodeId, u64)>,
    /// The answers of the run, with the ids of the other node.
    answers: Vec<(u64, BatchedAnswer)>,
}

impl<E: NodeEnv> InboundRecords<E> {
    pub fn new(env: E, control: ControlId, partition_map: PartitionMap) -> Self {
        let slab = Slab::new();
        InboundRecords { env, control, partition_map, slab, run: None, answers: Vec::new() }
    }

    /// Passes an admitted record, which is `message` parsed, to its data core.
    #[inline]
    pub fn route_record(
        &mut self,
        origin: Origin,
        record: &Record<'_>,
        message: &[u8],
        outbox: &mut Outbox<ControlBatch>,
    ) {
        let deadline = Nanos(origin.arrived.0.saturating_add(u64::from(record.timeout_us) * 1000));
        let bytes = message.len() as u64;
        let slot = InboundSlot { origin, rpc_id: record.rpc_id, bytes, deadline };
        let rpc_id = FastId::Inbound { sequence: self.slab.push(slot, 0) }.encode(self.control);
        let batch = outbox.open_batch(&self.env, self.partition_map.core_of(record.partition));
        batch.records.push(InboundRecord { rpc_id, deadline, message: batch.arena.push(message) });
    }

    /// False if the RPC has no slot here. Call [`Self::send_answers`] after the last one of a batch.
    #[inline]
    pub fn take_answer(
        &mut self,
        (rpc_id, answer): (u64, BatchedAnswer),
        arena: &Arena,
        lanes: &mut Lanes,
    ) -> bool {
        let Some(slot) = self.remove_slot(rpc_id) else { return false };
        let Origin { lane, node, .. } = slot.origin;
        if self.run.is_some_and(|(run_lane, to, _)| (run_lane, to) != (lane, node)) {
            self.send_answers(arena, lanes);
        }
        let (.., credit) = self.run.get_or_insert((lane, node, 0));
        *credit += slot.bytes;
        self.answers.push((slot.rpc_id, answer));
        true
    }

    pub fn send_answers(&mut self, arena: &Arena, lanes: &mut Lanes) {
        let Some((lane, to, credit)) = self.run.take() else { return };
        let answers = self.answers.iter().map(|(rpc_id, answer)| (*rpc_id, answer.resolve(arena)));
        lanes[lane].send_answers(to, answers, credit);
        self.answers.clear();
    }

    /// Takes a record off the fast path.
    pub fn remove(&mut self, rpc_id: u64) -> Option<PendingRpc> {
        self.remove_slot(rpc_id).map(|slot| slot.to_rpc(Some(slot.bytes)))
    }

    /// For a response that is not the last, and so returns no credit.
    pub fn find(&mut self, rpc_id: u64) -> Option<PendingRpc> {
        let FastId::Inbound { sequence } = FastId::decode(rpc_id)? else { return None };
        Some(self.slab.get_mut(sequence)?.to_rpc(None))
    }

    #[inline]
    fn remove_slot(&mut self, rpc_id: u64) -> Option<InboundSlot> {
        let FastId::Inbound { sequence } = FastId::decode(rpc_id)? else { return None };
        self.slab.remove(sequence)
    }

    /// The RPC id of the oldest record, while there are too many.
    pub fn find_excess(&self) -> Option<u64> {
        let sequence = self.slab.find_excess(MAX_SLAB_BYTES)?;
        Some(FastId::Inbound { sequence }.encode(self.control))
    }

    pub fn list_from(&self, node: NodeId) -> Vec<u64> {
        self.list_ids(|slot| slot.origin.node == node)
    }

    pub fn list_expired(&self, now: Nanos) -> Vec<u64> {
        self.list_ids(|slot| slot.deadline <= now)
    }

    pub fn count_rpcs(&self) -> usize {
        self.slab.iter().count()
    }

    fn list_ids(&self, matches: impl Fn(&InboundSlot) -> bool) -> Vec<u64> {
        let found = self.slab.iter().filter(|(_, slot)| matches(slot));
        found.map(|(sequence, _)| FastId::Inbound { sequence }.encode(self.control)).collect()
    }
}
