//! Executes the records of other nodes in place. In any doubt, a record becomes a general request.

use std::rc::Rc;

use coronet_lsm::CachedRead;
use coronet_net::peer::record::{Answer, Record, RecordAction};
use coronet_probe::{Bug, Mark, Promotion, mark, seeded};
use coronet_ring::causality::merge::{is_replaced_by, merge_decoded};
use coronet_ring::leaves::Contribution;
use coronet_ring::rpc::Durability;
use coronet_ring::{KeyspaceId, MergeOutcome, ObjectRef};

use super::Replica;
use super::read::CopyRead;
use super::write::{WriteOptions, start_merge};
use crate::node::message::{Arena, ControlBatch, InboundRecord};
use crate::node::shard::engine_key::{to_leaf, write_engine_key};
use crate::node::shard::store::{BatchOptions, ObjectWrite, OpenKeyspace, is_worn};
use crate::node::{NodeEnv, ShardRequest};

/// The engine prefetches for up to 16 keys; for few it costs more than it saves.
const MAX_GROUP_RECORDS: usize = 16;
const MIN_PREFETCHED_RECORDS: usize = 4;

/// A record that has passed the admission.
struct AdmittedRecord<'a, E: NodeEnv> {
    rpc_id: u64,
    keyspace: &'a OpenKeyspace<E>,
    engine_key: &'a [u8],
    head: Option<u64>,
    /// What an object with that head adds to the sums.
    sum: Option<u64>,
}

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
        let in_default = build_engine_keys(group, arena, &mut buffer, keys);
        let prefetched = (in_default >= MIN_PREFETCHED_RECORDS)
            .then(|| self.store.engine().prefetch_heads(keys));
        for (at, (inbound, key)) in group.iter().zip(keys).enumerate() {
            prefetched.iter().for_each(|rows| self.store.engine().prefetch_next(rows, at));
            // The control core has parsed the same bytes.
            let Some(record) = Record::parse(arena.get(inbound.message)) else {
                continue;
            };
            let is_current = now < inbound.deadline
                && (record.topology == topology || seeded(Bug::RecordPassesFence))
                && self.store.check_cycle(record.cycle).is_ok()
                && !self.context.is_draining()
                && !Promotion::is_forced(|| self.context.env().random());
            if !is_current || self.execute_record(inbound.rpc_id, &record, key).is_none() {
                self.admit_replica_request(ShardRequest {
                    rpc_id: inbound.rpc_id,
                    keyspace: record.keyspace,
                    partition: record.partition,
                    key: record.key.to_vec(),
                    deadline: Some(inbound.deadline),
                    topology: record.topology,
                    cycle: record.cycle,
                    request: record.action.to_call(),
                });
            }
        }
        self.engine_key.replace(buffer);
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
        match record.action {
            RecordAction::Merge { object, durability } => {
                let admitted =
                    AdmittedRecord { rpc_id, keyspace, engine_key, head, sum: record.sum };
                if self.replace_copy(&admitted, object, durability).is_none() {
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
                let is_complete = !self.store.incomplete().contains(record.partition)
                    || seeded(Bug::IncompleteReplicaCompares);
                // No fallback is asked about a head.
                let is_replica = head.is_some()
                    || self.context.is_replica(to_leaf(engine_key), keyspace.replication());
                let read = CopyRead { rpc_id, max_inline_bytes, head };
                (is_complete && is_replica).then(|| self.read_copy(read, keyspace, engine_key))
            }
        }
    }

    /// Only the copy could show that a client's context has dots that this node has lost, so the
    /// write must be blind.
    fn confirm_cold_base(
        &self,
        record: &AdmittedRecord<'_, E>,
        object: &ObjectRef<'_>,
    ) -> Option<Contribution> {
        let AdmittedRecord { keyspace, engine_key: key, head, sum, .. } = *record;
        let is_eligible = object.find_lasting_dot().is_some() && !object.can_have_client_context();
        let (_, sum) =
            head.zip(sum).filter(|(head, _)| is_eligible && keyspace.confirm_head(key, *head))?;
        mark(Mark::ColdBaseMatches);
        self.store.dots().compare_own_dots(keyspace, key, Some(object), object);
        Some(Contribution { lasting: sum, full: sum })
    }

    /// Stores an object unchanged, if a merge would do the same and that is known without a read.
    #[inline]
    fn replace_copy(
        &self,
        record: &AdmittedRecord<'_, E>,
        bytes: &[u8],
        durability: Durability,
    ) -> Option<()> {
        let AdmittedRecord { rpc_id, keyspace, engine_key: key, head, sum } = *record;
        let object = ObjectRef::decode(bytes).ok()?;
        let sibling = object.find_only_sibling()?;
        let written = sibling.hlc;
        if is_worn(bytes)
            || (self.store.is_key_locked(keyspace.id, key) && !seeded(Bug::RecordIgnoresKeyLock))
        {
            return None;
        }
        let read = keyspace.tree.get_latest_cached(key, |stored| {
            let own = stored.map(ObjectRef::skim).transpose().ok()?;
            let is_base = own.as_ref().is_some_and(|own| is_base_of(own, &object, head));
            if !is_base && own.as_ref().is_some_and(|own| !can_replace(own, &object)) {
                return None;
            }
            self.store.dots().compare_own_dots(keyspace, key, own.as_ref(), &object);
            let weigh = || {
                ObjectWrite::replace_decoded(self.store.engine(), key, bytes, own.as_ref())
                    .stored_sum
            };
            let sent = sum.filter(|_| is_base).map(|sum| Contribution { lasting: sum, full: sum });
            debug_assert!(sent.is_none_or(|sent| sent == weigh()));
            Some(sent.unwrap_or_else(weigh))
        });
        let stored_sum = match read.ok()? {
            CachedRead::Done(stored_sum) => stored_sum?,
            CachedRead::NeedsIo(_) => self.confirm_cold_base(record, &object)?,
        };
        self.store.dots().observe_timestamp(written);
        let logging = self.store.choose_logging(keyspace, key, written);
        let options = BatchOptions { logging, hint_for: None, durability, register: None };
        let write = ObjectWrite { key, bytes, stored_sum, decoded: Some(&object) };
        self.store.queue_response(self.store.write_object(keyspace, write, options).ok()?, rpc_id);
        keyspace.client_data.record_write(key, sibling.value.len());
        if seeded(Bug::RecordAnsweredEarly) {
            self.context.send_answer(rpc_id, Answer::Stored);
        }
        Some(())
    }
}

/// Returns how many of the keys are in the default keyspace, for which the engine can prefetch.
fn build_engine_keys<'a>(
    group: &[InboundRecord],
    arena: &Arena,
    buffer: &'a mut Vec<u8>,
    keys: &mut [&'a [u8]],
) -> usize {
    buffer.clear();
    let (mut lengths, mut in_default) = ([0; MAX_GROUP_RECORDS], 0);
    for (inbound, length) in group.iter().zip(&mut lengths) {
        if let Some((keyspace, partition, key)) = Record::parse_key(arena.get(inbound.message)) {
            let start = buffer.len();
            write_engine_key(partition, key, buffer);
            *length = buffer.len() - start;
            in_default += usize::from(keyspace == KeyspaceId::DEFAULT);
        }
    }
    let mut rest = &buffer[..];
    for (key, length) in keys.iter_mut().zip(&lengths) {
        (*key, rest) = rest.split_at(*length);
    }
    in_default
}

/// `base`: the hash of the head from which the issuing replica has made `new`.
#[inline]
fn is_base_of(own: &ObjectRef<'_>, new: &ObjectRef<'_>, base: Option<u64>) -> bool {
    let is_base = base.is_some_and(|base| base == own.hash_head());
    if is_base {
        mark(Mark::BaseMatches);
        debug_assert_eq!(
            merge_decoded(Some(own), new, &mut Vec::new()),
            Ok(MergeOutcome::Replaced)
        );
    }
    is_base
}

fn can_replace(own: &ObjectRef<'_>, new: &ObjectRef<'_>) -> bool {
    ObjectRef::decode(own.as_bytes()).is_ok_and(|own| is_replaced_by(&own, new))
        || seeded(Bug::BaseNotCompared)
}
