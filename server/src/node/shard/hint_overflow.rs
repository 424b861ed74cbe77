//! Hints beyond `cluster.max_hint_bytes`: refused, or replaced by a hint for their whole partition.
//!
//! Invariant: a copy that counts toward a quorum is never acknowledged without the hint for its
//! key.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_lsm::{Seq, SyncMode, WriteBatch};
use coronet_ring::coordinate::message::{ReplicaError, ReplicaRequest};
use coronet_ring::region::message::RelayRequest;
use coronet_ring::{NodeId, Subpartition};

use super::ShardInner;
use super::fence::fence_request;
use super::hint_format::{HintValue, encode_hint_key};
use super::keyspaces::OpenKeyspace;
use super::replica::ReplicaWrite;
use super::reply::to_replica_error;
use super::write::CommitWaiter;
use crate::node::counters::count;
use crate::node::{ControlMessage, NodeEnv, PartitionHint, ShardRequest};

/// A core logs an overflow at most once in 10 minutes.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Both maps have at most one entry per stored partition hint.
#[derive(Default)]
pub(super) struct PartitionHints {
    /// The last write of each hint since the start.
    written: RefCell<BTreeMap<PartitionHint, Seq>>,
    /// The last write that was committed when the delivery began.
    in_delivery: RefCell<BTreeMap<PartitionHint, Seq>>,
    next_log: Cell<Nanos>,
}

impl PartitionHints {
    fn record_write(&self, hint: PartitionHint, seq: Seq) {
        self.written.borrow_mut().insert(hint, seq);
    }

    /// Returns false if the hint is already being delivered.
    fn start_delivery(&self, hint: PartitionHint, committed: Seq) -> bool {
        let mut in_delivery = self.in_delivery.borrow_mut();
        let is_new = !in_delivery.contains_key(&hint);
        in_delivery.entry(hint).or_insert(committed);
        is_new
    }

    /// Returns whether the delivery has covered every write of the hint.
    fn finish_delivery(&self, hint: PartitionHint) -> bool {
        let covered = self.in_delivery.borrow_mut().remove(&hint);
        let mut written = self.written.borrow_mut();
        let is_covered = written.get(&hint).copied() <= covered;
        if is_covered {
            written.remove(&hint);
        }
        is_covered
    }
}

fn find_hint_target(request: &ShardRequest) -> Option<NodeId> {
    match request.request {
        ReplicaRequest::Apply { hint_for, .. }
        | ReplicaRequest::Merge { hint_for, .. }
        | ReplicaRequest::MergeDelta { hint_for, .. }
        | ReplicaRequest::Relay(RelayRequest::Import { hint_for, .. }) => hint_for,
        _ => None,
    }
}

impl<E: NodeEnv> ShardInner<E> {
    fn is_write_target(&self, keyspace: &OpenKeyspace<E>, leaf: Subpartition) -> bool {
        self.replica_sets.borrow().is_write_target(
            self.config.node_id,
            leaf,
            keyspace.replication(),
        )
    }

    /// Counts a new hint toward the limit of its target; returns its value.
    pub(super) fn charge_hint(
        &self,
        target: NodeId,
        keyspace: &OpenKeyspace<E>,
        engine_key: &[u8],
        object: &[u8],
    ) -> HintValue {
        let copy_bytes = match self.is_write_target(keyspace, super::to_leaf(engine_key)) {
            true => 0,
            false => engine_key.len() + object.len(),
        };
        let value = HintValue::new(engine_key, copy_bytes, self.engine.wall_micros());
        self.hint_counts.record_write(target, value);
        value
    }

    fn is_at_hint_limit(&self, target: NodeId) -> bool {
        let limit = self.config.max_hint_bytes / u64::from(self.config.cores.max(1));
        self.hint_counts.estimate_bytes(target) >= limit
    }

    /// Executes a request whose sender relies on the response, unless the sender is fenced or this
    /// node is a fallback replica without room for the hint.
    pub(super) fn admit_replica_request(self: &Rc<Self>, mut request: ShardRequest) {
        // A relay requests a hint only from a replica that has stored the object.
        let is_hint_only = matches!(request.request, ReplicaRequest::Relay(_))
            && find_hint_target(&request).is_some();
        let sets = self.replica_sets.borrow();
        if let Some(keyspace) = self.keyspaces.get(request.keyspace)
            && let Err(error) = fence_request(&sets, &mut request, keyspace.replication())
        {
            return self.refuse_rpc(request.rpc_id, error);
        }
        drop(sets);
        if is_hint_only {
            return self.store_own_hint(request);
        }
        if let Some(target) = find_hint_target(&request)
            && self.is_at_hint_limit(target)
            && let Some(keyspace) = self.keyspaces.get(request.keyspace)
            && !self.is_write_target(&keyspace, request.subpartition())
        {
            self.log_hint_overflow(target);
            count(&self.counters.fallback_writes_refused);
            return self.refuse_rpc(request.rpc_id, ReplicaError::DiskFull);
        }
        self.execute_replica_request(request);
    }

    /// Stores the hint of a relay or of a coordinator of this node, or a partition hint in its place.
    pub(super) fn store_own_hint(self: &Rc<Self>, request: ShardRequest) {
        let Some(hint) = self.choose_partition_hint(&request) else {
            return self.execute_replica_request(request);
        };
        if self.is_at_hint_limit(hint.target) {
            self.log_hint_overflow(hint.target);
        }
        match self.put_partition_hint(request.rpc_id, hint) {
            Ok(()) => count(&self.counters.hint_overflows),
            Err(error) => self.refuse_rpc(request.rpc_id, to_replica_error(&error)),
        }
    }

    fn choose_partition_hint(&self, request: &ShardRequest) -> Option<PartitionHint> {
        let target = find_hint_target(request)?;
        let keyspace = self.keyspaces.get(request.keyspace)?;
        let set = self.replicas(request.subpartition(), keyspace.replication());
        // A sloppy quorum counts a new replica that is unreachable, because its hint will reach it.
        let is_serving = set.replicas.iter().any(|peer| peer.node == target);
        let is_replaced = request.key.is_empty() || (is_serving && self.is_at_hint_limit(target));
        is_replaced.then_some(PartitionHint {
            target,
            keyspace: keyspace.id,
            partition: request.partition,
        })
    }

    fn log_hint_overflow(&self, target: NodeId) {
        let now = self.env.now();
        if now >= self.partition_hints.next_log.get() {
            self.partition_hints.next_log.set(now.after(LOG_INTERVAL));
            self.env.log(&format!(
                "the hints for node {target} have reached cluster.max_hint_bytes ({}); this node \
                 refuses to be its fallback replica and will repair whole partitions when it is \
                 back; restore or remove that node, or raise the limit",
                self.config.max_hint_bytes
            ));
        }
    }

    fn put_partition_hint(&self, rpc_id: u64, hint: PartitionHint) -> coronet_lsm::Result<()> {
        let engine_key = hint.partition.0.to_be_bytes();
        let value = HintValue::new(&engine_key, 0, self.engine.wall_micros());
        let mut batch = WriteBatch::new();
        let key = encode_hint_key(hint.target, hint.keyspace, &engine_key);
        let location = self.hints.put(&mut batch, &key, value, None);
        let commit = self.engine.write(&batch, SyncMode::Durable)?;
        self.partition_hints.record_write(hint, self.engine.last_seq());
        let deadline = self.compute_commit_deadline();
        let waiter = CommitWaiter::Replica(ReplicaWrite { rpc_id, hint: location });
        self.commit_queue(SyncMode::Durable).push(commit, deadline, waiter);
        Ok(())
    }

    /// The control core retries until it succeeds, so it gets each hint once.
    pub(super) fn send_partition_hint(&self, hint: PartitionHint) {
        if self.partition_hints.start_delivery(hint, self.engine.visible_seq()) {
            self.send_to_control(ControlMessage::DeliverPartitionHint(hint));
        }
    }

    pub(super) fn on_partition_hint_delivered(&self, hint: PartitionHint) {
        count(&self.counters.directed_repairs);
        if self.partition_hints.finish_delivery(hint) {
            self.hints.delete(&encode_hint_key(
                hint.target,
                hint.keyspace,
                &hint.partition.0.to_be_bytes(),
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::{KeyspaceId, PartitionId};

    use super::*;

    #[test]
    fn hint_committed_during_its_delivery_is_delivered_again() {
        let hint = PartitionHint {
            target: NodeId(1),
            keyspace: KeyspaceId::DEFAULT,
            partition: PartitionId(0),
        };
        let hints = PartitionHints::default();
        hints.written.borrow_mut().insert(hint, Seq(6));
        assert!(hints.start_delivery(hint, Seq(5)));
        assert!(!hints.start_delivery(hint, Seq(6)));
        assert!(!hints.finish_delivery(hint));
        assert!(hints.start_delivery(hint, Seq(6)));
        assert!(hints.finish_delivery(hint));
    }
}
