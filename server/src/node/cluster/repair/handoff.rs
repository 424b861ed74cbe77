//! Hinted handoff: lets the data cores replay their hints for reachable nodes, and delivers them.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_probe::{Bug, seeded};
use coronet_ring::{CoreId, KeyspaceId, NodeId, Subpartition, Topology};

use crate::node::cluster::config::ClusterConfig;
use crate::node::cluster::coordination::{
    Coordination, OutgoingRequest, RpcPurpose, build_merge_request,
};
use crate::node::cluster::membership::Members;
use crate::node::replica_sets::ReplicaSets;
use crate::node::{CoreMessage, HintDelivery, NodeEnv};

/// One replay covers the hints of at most 16 removed nodes; the next continues with the rest.
const MAX_REMOVED_NODES_PER_REPLAY: usize = 16;
/// Hints for absent nodes are replayed only twice per cycle, because each replay also scans the
/// hints that no replica can accept.
const HINT_REPLAYS_PER_ROUND: u32 = 6;

pub struct Handoff<E: NodeEnv> {
    env: E,
    data_cores: u16,
    /// Position among the removed nodes at which the next hint replay continues.
    rerouted_hints: usize,
    hint_interval: Duration,
    next_hint_turn: Nanos,
}

impl<E: NodeEnv> Handoff<E> {
    pub(super) fn new(env: E, config: &ClusterConfig, data_cores: u16) -> Self {
        Handoff {
            env,
            data_cores,
            rerouted_hints: 0,
            hint_interval: config.repair_interval / HINT_REPLAYS_PER_ROUND,
            next_hint_turn: Nanos(0),
        }
    }

    /// Replays the hints for nodes that have left; other replicas receive the objects.
    fn reroute_hints(&mut self, members: &Members) {
        let Some(topology) = members.topology() else { return };
        let removed = topology.removed();
        let skipped = self.rerouted_hints % removed.len().max(1);
        for target in removed.iter().skip(skipped).take(MAX_REMOVED_NODES_PER_REPLAY) {
            for core in 0..self.data_cores {
                self.env.send(CoreId(core), CoreMessage::ReplayHints { target: *target });
            }
        }
        self.rerouted_hints = skipped + MAX_REMOVED_NODES_PER_REPLAY;
    }

    /// Replays the hints for each reachable node that has no delivery in progress.
    pub fn replay_hints(&mut self, now: Nanos, members: &Members, coordination: &Coordination<E>) {
        self.reroute_hints(members);
        let includes_absent = self.take_hint_turn(now);
        let placed = members.topology().map(Topology::nodes).unwrap_or_default();
        for target in members.iter().map(|member| member.id) {
            let is_rerouted = coordination.replica_sets().is_replaced(target)
                || !placed.contains(&target)
                || (includes_absent && members.is_absent(target));
            // This node has partition hints for itself if its data cores have refused many writes.
            if (target == members.me()
                || is_rerouted
                || members.is_alive(target, coordination.links(), now))
                && !coordination.is_delivering_hints_to(target)
            {
                for core in 0..self.data_cores {
                    self.env.send(CoreId(core), CoreMessage::ReplayHints { target });
                }
            }
        }
    }

    /// Whether the hints for absent nodes are due to go to other replicas.
    fn take_hint_turn(&mut self, now: Nanos) -> bool {
        let is_due = now >= self.next_hint_turn && !seeded(Bug::StaleHintsKept);
        if is_due {
            self.next_hint_turn = now.after(self.hint_interval);
        }
        is_due
    }

    pub fn deliver_hint(
        &mut self,
        delivery: HintDelivery,
        members: &Members,
        coordination: &mut Coordination<E>,
    ) {
        let leaf = Subpartition::of_key(delivery.partition, &delivery.key);
        let target = choose_hint_receiver(members, coordination.replica_sets(), &delivery, leaf);
        // The target's successor may have copied the partition already.
        let hint_for = find_successor(members, target, delivery.keyspace, leaf);
        let core = delivery.core;
        let delivery = Box::new(delivery);
        // The merge would rewrite this very hint, and its response would delete it. It backs off
        // like a refused one, which may delay the end of a move by 5 minutes.
        if target == members.me() && hint_for == Some(delivery.target) {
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
            let _ = coordination.send_request(target, request, RpcPurpose::FireAndForget);
            let response = CoreMessage::HintResponse { delivery, is_stored: true };
            return self.env.send(core, response);
        }
        // After a failure the next replay sends the hint again.
        let _ = coordination.send_request(target, request, RpcPurpose::HintDelivery(delivery));
    }
}

/// The target of a hint, or a reachable replica if the target is absent or no longer a replica.
fn choose_hint_receiver(
    members: &Members,
    sets: &ReplicaSets,
    delivery: &HintDelivery,
    leaf: Subpartition,
) -> NodeId {
    let keyspace = delivery.keyspace;
    if members.topology().is_some_and(Topology::is_settling)
        && let Some(successor) = find_successor(members, delivery.target, keyspace, leaf)
    {
        return successor;
    }
    let replication = members.replication(keyspace);
    if sets.is_write_target(delivery.target, leaf, replication)
        && !members.is_absent(delivery.target)
    {
        return delivery.target;
    }
    let replicas = members.replicas(leaf, replication);
    let mut reachable =
        replicas.replicas.iter().filter(|peer| peer.alive && !members.is_absent(peer.node));
    reachable.next().map_or(delivery.target, |peer| peer.node)
}

fn find_successor(
    members: &Members,
    node: NodeId,
    keyspace: KeyspaceId,
    leaf: Subpartition,
) -> Option<NodeId> {
    members.topology()?.find_successor(node, leaf, members.replication(keyspace))
}
