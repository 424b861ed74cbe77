//! Executes the records of other nodes, and the steps of rounds, in place. In any doubt, a record
//! becomes a general request.

use std::rc::Rc;

use coronet_lsm::PrefetchedGroup;
use coronet_peer::record::{Answer, Record, RecordAction};
use coronet_probe::{Bug, Promotion, seeded};
use coronet_ring::causality::replacement::Base;
use coronet_ring::rpc::step::Step;
use coronet_ring::rpc::{Call, MAX_MONOTONIC_INLINE_BYTES, ReplicaError};
use coronet_ring::{KeyspaceId, Subpartition};
use smallvec::SmallVec;

use super::Replica;
use super::acceptor::StepHeader;
use super::parking::SentHead;
use super::read::CopyRead;
use super::write::{IncomingCopy, WriteOptions, start_merge};
use crate::node::message::{Arena, ControlBatch, InboundRecord};
use crate::node::shard::engine_key::{build_engine_key, to_leaf, to_partition, write_engine_key};
use crate::node::shard::store::OpenKeyspace;
use crate::node::{NodeEnv, ShardRequest};

/// The engine prefetches for up to 16 keys; for few it costs more than it saves.
const MAX_GROUP_RECORDS: usize = 16;
const MIN_PREFETCHED_RECORDS: usize = 4;

impl<E: NodeEnv> Replica<E> {
    pub fn execute_records(self: &Rc<Self>, batch: &ControlBatch) {
        for group in batch.records.chunks(MAX_GROUP_RECORDS) {
            self.execute_group(group, &batch.arena);
        }
    }

    fn execute_group(self: &Rc<Self>, group: &[InboundRecord], arena: &Arena) {
        let now = self.context.env().now();
        let topology = self.context.replica_sets().version();
        let mut buffer = self.engine_key.take();
        let mut keys = [&[][..]; MAX_GROUP_RECORDS];
        let keys = &mut keys[..group.len()];
        let common = build_engine_keys(group, arena, &mut buffer, keys);
        let common = common.and_then(|id| self.store.keyspaces().get(id));
        let prefetched =
            common.as_deref().map(|it| (it, self.prefetch_group(it, group, arena, keys)));
        for (at, (inbound, key)) in group.iter().zip(keys).enumerate() {
            prefetched.iter().for_each(|(keyspace, rows)| keyspace.tree.prefetch_next(rows, at));
            // The control core has parsed the same bytes.
            let Some(record) = Record::parse(arena.get(inbound.message)) else {
                continue;
            };
            let is_current = now < inbound.deadline
                && (record.topology == topology || seeded(Bug::RecordPassesFence))
                && self.store.check_cycle(record.cycle).is_ok()
                && !self.context.is_draining()
                && !Promotion::is_forced(|| self.context.env().random());
            let is_doubted = !matches!(record.action, RecordAction::Step(_))
                && self.store.doubts().find(record.keyspace, record.key).is_some()
                && !seeded(Bug::RequestPassesDoubt);
            if !is_current
                || is_doubted
                || self.execute_record(inbound.rpc_id, &record, key).is_none()
            {
                let request = ShardRequest {
                    rpc_id: inbound.rpc_id,
                    keyspace: record.keyspace,
                    partition: record.partition,
                    key: record.key.to_vec(),
                    deadline: Some(inbound.deadline),
                    topology: record.topology,
                    cycle: record.cycle,
                    request: record.action.to_call(),
                };
                self.admit_or_park(
                    request,
                    record.head.filter(|_| is_current).map(|head| (head, record.sum)),
                );
            }
        }
        self.engine_key.replace(buffer);
    }

    fn prefetch_group(
        &self,
        keyspace: &OpenKeyspace<E>,
        group: &[InboundRecord],
        arena: &Arena,
        keys: &[&[u8]],
    ) -> PrefetchedGroup {
        let mut leaves = SmallVec::<_, MAX_GROUP_RECORDS>::new();
        for (inbound, key) in group.iter().zip(keys) {
            if Record::is_step(arena.get(inbound.message)) {
                leaves.push(to_leaf(key));
            }
        }
        if !leaves.is_empty() {
            self.store.registers().prefetch(keyspace, &leaves);
        }
        keyspace.tree.prefetch_heads(keys)
    }

    fn execute_step(&self, rpc_id: u64, record: &Record<'_>, step: &[u8]) {
        let Record { keyspace, topology, cycle, .. } = *record;
        let leaf = Subpartition::of_key(record.partition, record.key);
        match Step::decode(step) {
            Some(step) => {
                self.admit_step(StepHeader { rpc_id, keyspace, leaf, topology, cycle }, step)
            }
            None => self.context.refuse_rpc(rpc_id, ReplicaError::Invalid),
        }
    }

    /// `None` if the read has to leave the fast path.
    pub(super) fn confirm_head(
        self: &Rc<Self>,
        request: &ShardRequest,
        (head, absent_at): SentHead,
    ) -> Option<()> {
        let Call::Read { max_inline_bytes } = request.request else { return None };
        let is_current = request.topology == self.context.replica_sets().version()
            && self.store.check_cycle(request.cycle).is_ok();
        let keyspace = self.store.keyspaces().get(request.keyspace).filter(|_| is_current)?;
        let read =
            CopyRead { rpc_id: request.rpc_id, max_inline_bytes, head: Some(head), absent_at };
        self.execute_read(read, &keyspace, &build_engine_key(request.partition, &request.key))
    }

    /// `None` if nothing was answered.
    #[inline(always)]
    fn execute_read(
        self: &Rc<Self>,
        read: CopyRead,
        keyspace: &Rc<OpenKeyspace<E>>,
        engine_key: &[u8],
    ) -> Option<()> {
        let is_complete = !self.store.incomplete().contains(to_partition(engine_key))
            || seeded(Bug::IncompleteReplicaCompares);
        // No fallback is asked about a head.
        let is_replica = read.head.is_some()
            || self.context.is_replica(to_leaf(engine_key), keyspace.replication());
        (is_complete && is_replica).then(|| self.read_copy(read, keyspace, engine_key))
    }

    /// `None` if nothing was written or answered.
    #[inline]
    fn execute_record(
        self: &Rc<Self>,
        rpc_id: u64,
        record: &Record<'_>,
        engine_key: &[u8],
    ) -> Option<()> {
        let keyspace = &self.store.keyspaces().get(record.keyspace)?;
        let head = record.head;
        let read =
            |max_inline_bytes| CopyRead { rpc_id, max_inline_bytes, head, absent_at: record.sum };
        match record.action {
            RecordAction::Merge { object, durability } => {
                let base = head.map(|head| Base { head, sum: record.sum });
                let incoming = IncomingCopy {
                    keyspace,
                    engine_key,
                    object,
                    owner: None,
                    base,
                    durability,
                    register: None,
                };
                if let Some(written) = incoming.store_in_place(&self.store) {
                    self.store.queue_response(written, rpc_id);
                    if seeded(Bug::RecordAnsweredEarly) {
                        self.context.send_answer(rpc_id, Answer::Stored);
                    }
                } else {
                    let options = WriteOptions {
                        rpc_id,
                        cycle: record.cycle,
                        keyspace: Rc::clone(keyspace),
                        durability,
                        hint_for: None,
                        is_reported: true,
                        register: None,
                    };
                    start_merge(&self.store, engine_key.to_vec(), options, object.to_vec());
                }
                Some(())
            }
            RecordAction::Read { max_inline_bytes } => {
                self.execute_read(read(max_inline_bytes), keyspace, engine_key)
            }
            RecordAction::MonotonicRead { is_whole } => {
                let read = read(if is_whole { u32::MAX } else { MAX_MONOTONIC_INLINE_BYTES });
                self.execute_read(read, keyspace, engine_key)
            }
            RecordAction::Step(step) => {
                self.execute_step(rpc_id, record, step);
                Some(())
            }
        }
    }
}

/// Returns the keyspace of the first key, if so many share it that a prefetch pays.
fn build_engine_keys<'a>(
    group: &[InboundRecord],
    arena: &Arena,
    buffer: &'a mut Vec<u8>,
    keys: &mut [&'a [u8]],
) -> Option<KeyspaceId> {
    buffer.clear();
    let (mut lengths, mut first, mut sharing) = ([0; MAX_GROUP_RECORDS], None, 0);
    for (inbound, length) in group.iter().zip(&mut lengths) {
        if let Some((keyspace, partition, key)) = Record::parse_key(arena.get(inbound.message)) {
            let start = buffer.len();
            write_engine_key(partition, key, buffer);
            *length = buffer.len() - start;
            sharing += usize::from(keyspace == *first.get_or_insert(keyspace));
        }
    }
    let mut rest = &buffer[..];
    for (key, length) in keys.iter_mut().zip(&lengths) {
        (*key, rest) = rest.split_at(*length);
    }
    first.filter(|_| sharing >= MIN_PREFETCHED_RECORDS)
}
