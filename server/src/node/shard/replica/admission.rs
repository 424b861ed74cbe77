//! Decides whether a replica request is executed.
//!
//! Hints beyond `cluster.max_hint_bytes` are refused, or replaced by a hint for their whole
//! partition.

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::CachedRead;
use coronet_ring::NodeId;
use coronet_ring::rpc::step::Step;
use coronet_ring::rpc::{Call, CallKind, ReplicaError};

use super::Replica;
use super::acceptor::{Acceptor, StepHeader};
use super::fence::fence_request;
use super::header::CallHeader;
use super::parking::{Parked, SentHead};
use crate::node::counters::count;
use crate::node::shard::engine_key::write_engine_key;
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::OpenKeyspace;
use crate::node::{ControlMessage, NodeEnv, PartitionHint, ShardRequest};

/// A core logs an overflow at most once in 10 minutes.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

impl<E: NodeEnv> Replica<E> {
    /// Executes a request whose sender relies on the response, at once or after the doubts of its keys.
    pub fn admit_replica_request(self: &Rc<Self>, request: ShardRequest) {
        self.admit_or_park(request, None);
    }

    pub(super) fn admit_or_park(self: &Rc<Self>, request: ShardRequest, head: Option<SentHead>) {
        let now = || self.context.env().now();
        if let Some(request) = self.parking.park(request, head, self.store.doubts(), now) {
            self.admit_call(request);
        }
    }

    /// Call after each commit.
    #[inline(always)]
    pub(super) fn follow_doubts(self: &Rc<Self>) {
        let doubts = self.store.doubts();
        if doubts.has_any() && doubts.advance(self.store.engine().visible_seq()) {
            self.resume_requests();
        }
    }

    pub fn tick(self: &Rc<Self>) {
        self.store.doubts().advance(self.store.engine().visible_seq());
        self.resume_requests();
    }

    #[inline(never)]
    fn resume_requests(self: &Rc<Self>) {
        let due = self.parking.take_due(self.store.doubts(), self.context.env().now());
        for Parked { request, head, awaited, .. } in due {
            if !awaited.is_empty() {
                self.context.refuse_rpc(request.rpc_id, ReplicaError::Busy);
            } else if head.and_then(|head| self.confirm_head(&request, head)).is_none() {
                self.admit_call(request);
            }
        }
    }

    /// Executes a request, unless its sender is fenced or this node is a fallback replica
    /// without room for the hint.
    fn admit_call(self: &Rc<Self>, request: ShardRequest) {
        let kind = request.request.kind();
        let (request, mut call) = match CallHeader::split(request) {
            (request, Call::Step(step)) => {
                return self.admit_step(request.to_step_header(), step.decode());
            }
            other => other,
        };
        // A relay requests a hint only from a replica that has stored the object.
        let is_hint_only = kind == CallKind::Import && call.find_hint_target().is_some();
        if let Some(keyspace) = self.store.keyspaces().get(request.keyspace) {
            let sets = self.context.replica_sets();
            let hint_for = call.hint_for_mut();
            if let Err(error) =
                fence_request(&sets, &request, kind, hint_for, keyspace.replication())
            {
                return self.context.refuse_rpc(request.rpc_id, error);
            }
        }
        if is_hint_only {
            return self.admit_hint(request, call);
        }
        if let Some(target) = call.find_hint_target()
            && self.store.hint_counts().is_at_hint_limit(target)
            && let Some(keyspace) = self.store.keyspaces().get(request.keyspace)
            && !self.context.is_write_target(request.subpartition(), keyspace.replication())
        {
            self.log_hint_overflow(target);
            count(&self.context.counters().fallback_writes_refused);
            return self.context.refuse_rpc(request.rpc_id, ReplicaError::DiskFull);
        }
        self.execute_call(request, call);
    }

    /// A step has the checks of its acceptor in place of the fence.
    pub(super) fn admit_step(&self, request: StepHeader, step: Step<'_>) {
        self.store.registers().observe_ballot(step.ballot());
        let error = match self.store.keyspaces().get(request.keyspace) {
            _ if self.context.is_draining() => ReplicaError::ShuttingDown,
            None => ReplicaError::UnknownKeyspace,
            Some(keyspace) => return Acceptor::new(&self.store, keyspace, request).take_step(step),
        };
        self.context.refuse_rpc(request.rpc_id, error);
    }

    /// Stores the hint of a coordinator of this node.
    pub fn store_own_hint(self: &Rc<Self>, request: ShardRequest) {
        let (request, call) = CallHeader::split(request);
        self.admit_hint(request, call);
    }

    /// Stores a hint, or a partition hint in its place.
    fn admit_hint(self: &Rc<Self>, request: CallHeader, call: Call) {
        let Some(hint) = self.choose_partition_hint(&request, &call) else {
            return self.execute_call(request, call);
        };
        if self.store.hint_counts().is_at_hint_limit(hint.target) {
            self.log_hint_overflow(hint.target);
        }
        match self.store.put_partition_hint(request.rpc_id, hint) {
            Ok(()) => count(&self.context.counters().hint_overflows),
            Err(error) => self.context.refuse_rpc(request.rpc_id, to_replica_error(&error)),
        }
    }

    fn choose_partition_hint(&self, request: &CallHeader, call: &Call) -> Option<PartitionHint> {
        let target = call.find_hint_target()?;
        let keyspace = self.store.keyspaces().get(request.keyspace)?;
        let set = self.context.replicas(request.subpartition(), keyspace.replication());
        // A sloppy quorum counts a new replica that is unreachable, because its hint will reach it.
        let is_serving = set.replicas.iter().any(|peer| peer.node == target);
        let is_replaced = matches!(call, Call::HintPartition { .. })
            || (is_serving && self.store.hint_counts().is_at_hint_limit(target));
        is_replaced.then_some(PartitionHint {
            target,
            keyspace: keyspace.id,
            partition: request.partition,
        })
    }

    fn log_hint_overflow(&self, target: NodeId) {
        let now = self.context.env().now();
        if now >= self.next_overflow_log.get() {
            self.next_overflow_log.set(now.after(LOG_INTERVAL));
            self.context.env().log(&format!(
                "the hints for node {target} have reached cluster.max_hint_bytes ({}); this node \
                 refuses to be its fallback replica and will repair whole partitions when it is \
                 back; restore or remove that node, or raise the limit",
                self.context.config().max_hint_bytes
            ));
        }
    }

    /// The replies go to the control core.
    fn execute_call(self: &Rc<Self>, request: CallHeader, call: Call) {
        let CallHeader { rpc_id, partition, cycle, .. } = request;
        if request.deadline.is_some_and(|deadline| deadline <= self.context.env().now()) {
            return self.context.send_to_control(ControlMessage::ResponseLost { rpc_id });
        }
        // A draining core still stores hints, because no other node has them.
        let is_hint =
            matches!(call, Call::Merge { hint_for: Some(_), .. } | Call::HintPartition { .. });
        if self.context.is_draining() && !is_hint {
            return self.context.refuse_rpc(rpc_id, ReplicaError::ShuttingDown);
        }
        if self.context.partition_map().core_of(partition) != self.context.me() {
            return self.context.refuse_rpc(rpc_id, ReplicaError::NotReplica);
        }
        let Some(keyspace) = self.store.keyspaces().get(request.keyspace) else {
            // "Unknown" confirms a drop to a node that is about to use the name again.
            let is_deleting = self.store.keyspaces().is_deleting(request.keyspace);
            let error =
                if is_deleting { ReplicaError::Busy } else { ReplicaError::UnknownKeyspace };
            return self.context.refuse_rpc(rpc_id, error);
        };
        if call.is_refused_if_incomplete()
            && self.store.incomplete().len() > 0
            && match call.is_read() {
                true => {
                    self.store.is_incomplete_at(request.subpartition(), &keyspace)
                        && self.store.incomplete().is_lost(partition, &request.key)
                }
                false => self.store.is_incomplete(partition, &keyspace),
            }
        {
            return self.context.refuse_rpc(rpc_id, ReplicaError::Incomplete);
        }
        if let Err(error) = self.store.check_cycle(cycle) {
            return self.context.refuse_rpc(rpc_id, error);
        }
        if self.can_reveal_ghost(&request, &call, &keyspace) {
            self.store.garbage().record_disturbance();
        }
        self.start_handler(request, call, keyspace);
    }

    /// Whether this node is a fallback, and its response may contain a copy whose tombstone it has
    /// missed.
    fn can_reveal_ghost(
        &self,
        request: &CallHeader,
        call: &Call,
        keyspace: &OpenKeyspace<E>,
    ) -> bool {
        let partition = request.partition;
        let is_fallback = || {
            let leaf = request.subpartition();
            !self.context.is_replica(leaf, keyspace.replication())
                && !self.context.replica_sets().is_unattended(leaf, keyspace.replication())
        };
        match call {
            // A merge that waits for the lock of the key may bring a copy first.
            Call::Apply { .. } => is_fallback(),
            _ if call.is_read() && is_fallback() => {
                let mut key = Vec::new();
                write_engine_key(partition, &request.key, &mut key);
                let has_copy = keyspace.tree.get_cached(&key, |stored| stored.is_some());
                !matches!(has_copy, Ok(CachedRead::Done(false)))
            }
            _ => false,
        }
    }
}
