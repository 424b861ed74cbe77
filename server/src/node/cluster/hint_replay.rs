//! Starts hinted handoff on the data cores once the targets, or other replicas, are reachable.

use coronet_lsm::env::Nanos;
use coronet_ring::{CoreId, Topology};

use super::ClusterState;
use crate::node::{CoreMessage, NodeEnv};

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
        let placed = self.members.topology().map(Topology::nodes).unwrap_or_default();
        for target in self.members.gossip.members().map(|member| member.id) {
            let is_rerouted = self.members.is_replaced(target) || !placed.contains(&target);
            // This node has partition hints for itself if its data cores have refused many writes.
            if (target == self.config.node_id()
                || is_rerouted
                || self.members.is_alive(target, &self.links, now))
                && !self.requests.is_delivering_hints_to(target)
            {
                for core in 0..self.partition_map.cores() {
                    self.env.send(CoreId(core), CoreMessage::ReplayHints { target });
                }
            }
        }
    }
}
