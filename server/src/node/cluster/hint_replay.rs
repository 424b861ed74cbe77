//! Hinted handoff: lets the data cores replay their hints for reachable nodes, and delivers them.

use coronet_lsm::env::Nanos;
use coronet_probe::{Bug, seeded};
use coronet_ring::{CoreId, KeyspaceId, NodeId, Subpartition, Topology};

use super::ClusterState;
use super::pending_rpc::RpcPurpose;
use super::rpc::{OutgoingRequest, build_merge_request};
use crate::node::{CoreMessage, HintDelivery, NodeEnv};

/// One replay covers the hints of at most 16 removed nodes; the next continues with the rest.
const MAX_REMOVED_NODES_PER_REPLAY: usize = 16;

impl<E: NodeEnv> ClusterState<E> {
    /// Replays the hints for nodes that have left; other replicas receive the objects.
    pub(super) fn reroute_hints(&mut self) {
        let Some(topology) = self.members.topology() else { return };
        let removed = topology.removed();
        let skipped = self.rerouted_hints % removed.len().max(1);
        for target in removed.iter().skip(skipped).take(MAX_REMOVED_NODES_PER_REPLAY) {
            for core in 0..self.partition_map.cores() {
                self.env.send(CoreId(core), CoreMessage::ReplayHints { target: *target });
            }
        }
        self.rerouted_hints = skipped + MAX_REMOVED_NODES_PER_REPLAY;
    }

    /// Replays the hints for each reachable node that has no delivery in progress.
    pub(super) fn replay_hints(&mut self, now: Nanos) {
        self.reroute_hints();
        let includes_absent = self.absences.take_hint_turn(now);
        let placed = self.members.topology().map(Topology::nodes).unwrap_or_default();
        for target in self.members.iter().map(|member| member.id) {
            let is_rerouted = self.coordination.replica_sets.is_replaced(target)
                || !placed.contains(&target)
                || (includes_absent && self.members.is_absent(target));
            // This node has partition hints for itself if its data cores have refused many writes.
            if (target == self.config.node_id()
                || is_rerouted
                || self.members.is_alive(target, self.coordination.links(), now))
                && !self.coordination.requests.is_delivering_hints_to(target)
            {
                for core in 0..self.partition_map.cores() {
                    self.env.send(CoreId(core), CoreMessage::ReplayHints { target });
                }
            }
        }
    }

    pub(super) fn deliver_hint(&mut self, delivery: HintDelivery) {
        let leaf = Subpartition::of_key(delivery.partition, &delivery.key);
        let target = self.choose_hint_receiver(&delivery, leaf);
        // The target's successor may have copied the partition already.
        let hint_for = self.find_successor(target, delivery.keyspace, leaf);
        let core = delivery.core;
        let delivery = Box::new(delivery);
        // The merge would rewrite this very hint, and its response would delete it. It backs off
        // like a refused one, which may delay the end of a move by 5 minutes.
        if target == self.config.node_id() && hint_for == Some(delivery.target) {
            return self.env.send(core, CoreMessage::HintResponse { delivery, is_stored: false });
        }
        let request = OutgoingRequest {
            keyspace: delivery.keyspace,
            partition: delivery.partition,
            key: delivery.key.clone(),
            cycle: delivery.cycle,
            deadline: None,
            request: build_merge_request(delivery.object.clone(), hint_for),
        };
        if seeded(Bug::HintDeletedWhenSent) {
            let _ = self.coordination.send_request(target, request, RpcPurpose::FireAndForget);
            let response = CoreMessage::HintResponse { delivery, is_stored: true };
            return self.env.send(core, response);
        }
        // After a failure the next replay sends the hint again.
        let _ = self.coordination.send_request(target, request, RpcPurpose::HintDelivery(delivery));
    }

    /// The target of a hint, or a reachable replica if the target is absent or no longer a replica.
    fn choose_hint_receiver(&self, delivery: &HintDelivery, leaf: Subpartition) -> NodeId {
        let keyspace = delivery.keyspace;
        if self.members.topology().is_some_and(Topology::is_settling)
            && let Some(successor) = self.find_successor(delivery.target, keyspace, leaf)
        {
            return successor;
        }
        let replication = self.replication(keyspace);
        if self.coordination.replica_sets.is_write_target(delivery.target, leaf, replication)
            && !self.members.is_absent(delivery.target)
        {
            return delivery.target;
        }
        let replicas = self.members.replicas(leaf, replication);
        let mut reachable = replicas
            .replicas
            .iter()
            .filter(|peer| peer.alive && !self.members.is_absent(peer.node));
        reachable.next().map_or(delivery.target, |peer| peer.node)
    }

    fn find_successor(
        &self,
        node: NodeId,
        keyspace: KeyspaceId,
        leaf: Subpartition,
    ) -> Option<NodeId> {
        self.members.topology()?.find_successor(node, leaf, self.replication(keyspace))
    }
}
