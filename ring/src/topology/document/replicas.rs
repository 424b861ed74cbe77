//! The replicas of a keyspace, whose N a change may replace.

use std::collections::BTreeSet;

use crate::keyspace::Replication;
use coronet_probe::{Bug, seeded};

use super::Topology;
use crate::ids::NodeId;
use crate::placement::subpartition::Subpartition;
use crate::placement::table::PlacementTable;

/// All preference lists of a placement table have the same length.
fn measure_preference_lists(table: &PlacementTable) -> usize {
    table.list(Subpartition::default()).count()
}

fn find_position(
    table: &PlacementTable,
    subpartition: Subpartition,
    node: NodeId,
) -> Option<usize> {
    table.list(subpartition).position(|replica| replica.id == node)
}

impl Topology {
    /// N of the replicas that serve reads.
    #[inline]
    pub fn serving_n(&self, replication: Replication) -> u8 {
        replication.resolve_n(&self.counts)
    }

    /// N in the [second placement table](Self::other_table); the serving N without a change.
    #[inline]
    pub fn other_n(&self, replication: Replication) -> u8 {
        replication.resolve_n(self.change.as_ref().map_or(&self.counts, |change| &change.counts))
    }

    pub fn serving_replicas(
        &self,
        subpartition: Subpartition,
        replication: Replication,
    ) -> Vec<NodeId> {
        self.table.preference_list(subpartition, self.serving_n(replication))
    }

    /// The second set of replicas that gets all writes; empty without a change.
    pub fn other_replicas(
        &self,
        subpartition: Subpartition,
        replication: Replication,
    ) -> Vec<NodeId> {
        let Some(other) = self.other_table() else { return Vec::new() };
        other.preference_list(subpartition, self.other_n(replication))
    }

    /// The replicas of both sets, except those that are declared lost.
    pub fn surviving_replicas(
        &self,
        subpartition: Subpartition,
        replication: Replication,
    ) -> BTreeSet<NodeId> {
        let mut nodes = self.serving_replicas(subpartition, replication);
        nodes.extend(self.other_replicas(subpartition, replication));
        nodes.into_iter().filter(|node| !self.is_lost(*node)).collect()
    }

    /// Whether the change under way may alter the number of replicas of some keyspace: it sets an
    /// N, or the cluster has fewer nodes than a preference list has room for.
    pub fn is_resizing(&self) -> bool {
        self.change.as_ref().is_some_and(|change| {
            change.counts != self.counts
                || measure_preference_lists(&change.other) != measure_preference_lists(&self.table)
        })
    }

    /// The oldest version whose quorums overlap the present ones in spite of changes of N. Unlike
    /// [`compatible_since`](Self::compatible_since) it also binds nodes that remain replicas.
    pub fn sized_since(&self) -> u64 {
        self.sized_since
    }

    /// The old replicas that `node` must copy before it serves a partition as a new replica.
    pub fn find_transfer_sources(
        &self,
        node: NodeId,
        subpartition: Subpartition,
        replication: Replication,
    ) -> Vec<NodeId> {
        let mut old = self.serving_replicas(subpartition, replication);
        let new = self.other_replicas(subpartition, replication);
        // A smaller set may consist of the very replicas that missed an acknowledged write.
        let is_shrinking = new.len() < old.len() && !seeded(Bug::RemainingReplicasCopyNothing);
        let must_copy = new.contains(&node) && (is_shrinking || !old.contains(&node));
        if self.target().is_none() || !must_copy || seeded(Bug::TransferCopiesNothing) {
            return Vec::new();
        }
        old.retain(|source| *source != node && !self.is_lost(*source));
        old
    }

    /// Whether a node may have to fetch a partition of some keyspace: it enters the preference list
    /// or moves up in it, or the change is [resizing](Self::is_resizing).
    pub(super) fn is_gaining(&self, node: NodeId, subpartition: Subpartition) -> bool {
        let Some(new) = self.target().and_then(|target| find_position(target, subpartition, node))
        else {
            return false;
        };
        find_position(&self.table, subpartition, node).is_none_or(|old| new < old)
            || self.is_resizing()
    }
}
