//! What a change of the placement means for a single node.

use super::{Stage, Topology};
use crate::ids::NodeId;
use crate::keyspace::Replication;
use crate::placement::subpartition::Subpartition;
use crate::placement::table::PlacementTable;

impl Topology {
    /// The placement tables before and after the change that is under way.
    pub fn old_and_new_tables(&self) -> Option<(&PlacementTable, &PlacementTable)> {
        self.change.as_ref().map(|change| match change.stage {
            Stage::Filling { .. } => (&self.table, &change.other),
            Stage::Settling => (&change.other, &self.table),
        })
    }

    pub fn is_settling(&self) -> bool {
        self.change.as_ref().is_some_and(|change| change.stage == Stage::Settling)
    }

    /// The version that began the change under way.
    pub fn changing_since(&self) -> Option<u64> {
        self.change.as_ref().map(|change| match change.stage {
            Stage::Filling { .. } => self.placed_since,
            Stage::Settling => self.compatible_since,
        })
    }

    /// Whether the change under way removes a node without waiting for it.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.change.as_ref().is_some_and(|change| change.lost.contains(&node))
    }

    /// Whether the node is removed, or lost in a change that can no longer be canceled.
    pub fn has_given_up(&self, node: NodeId) -> bool {
        self.is_removed(node) || (self.is_settling() && self.is_lost(node))
    }

    /// Whether the change under way removes a node once it has handed over its data.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        let Some((old, new)) = self.old_and_new_tables() else { return false };
        old.node(node).is_some() && new.node(node).is_none() && !self.is_lost(node)
    }

    /// Whether a node must delete its leftovers in this stage or, while settling, deliver its
    /// hints. A removed node deletes nothing: if it was declared lost, it may have the only copy of
    /// a write.
    pub fn is_cleanup_required(&self, node: NodeId) -> bool {
        match self.is_settling() {
            // The nodes that stay must know the new N and have all their data.
            true if self.is_resizing() && self.table.node(node).is_some() => true,
            true => self.is_leaving(node),
            false => self.placed_since > 1 && !self.is_removed(node),
        }
    }

    /// Whether the cluster relies on a node's copy of a partition: the copy serves reads, or may
    /// do so without a further transfer.
    pub fn is_copy_needed(
        &self,
        node: NodeId,
        subpartition: Subpartition,
        replication: Replication,
    ) -> bool {
        self.serving_replicas(subpartition, replication).contains(&node)
            || self.other_replicas(subpartition, replication).contains(&node)
                && self.is_filled(node, subpartition)
    }

    /// Whether the change under way replaces a replica of a partition that `node` has served.
    pub fn has_served_moving_partition(&self, node: NodeId, replication: Replication) -> bool {
        let Some((_, table)) = self.old_and_new_tables() else { return false };
        table.subpartitions().any(|subpartition| {
            let (old, new) = self.list_old_and_new_replicas(subpartition, replication);
            old.contains(&node) && old.iter().any(|replica| !new.contains(replica))
        })
    }

    fn list_old_and_new_replicas(
        &self,
        subpartition: Subpartition,
        replication: Replication,
    ) -> (Vec<NodeId>, Vec<NodeId>) {
        let serving = self.serving_replicas(subpartition, replication);
        let other = self.other_replicas(subpartition, replication);
        if self.is_settling() { (other, serving) } else { (serving, other) }
    }

    /// The replica that takes the place of `node`, if the change under way takes the partition from
    /// it. Distinct nodes have distinct successors, unless the partition gets fewer replicas.
    pub fn find_successor(
        &self,
        node: NodeId,
        subpartition: Subpartition,
        replication: Replication,
    ) -> Option<NodeId> {
        self.change()?;
        let (old, new) = self.list_old_and_new_replicas(subpartition, replication);
        let at = old.iter().filter(|id| !new.contains(id)).position(|id| *id == node)?;
        new.iter().filter(|id| !old.contains(id)).nth(at).or(new.first()).copied()
    }
}
