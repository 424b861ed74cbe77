//! What garbage collection waits for: other regions, and all nodes but stale ones (decision 0052).

use std::collections::BTreeSet;

use super::{Command, CommandError, Topology};
use crate::causality::hlc::Hlc;
use crate::ids::NodeId;
use crate::keyspace::Replication;
use crate::placement::subpartition::Subpartition;
use crate::region::partners::Regions;
use crate::{Cycle, Horizon};

/// A stale node is *absent* until it announces its return, then *returning* until it has dropped
/// its ghosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StaleNode {
    /// The cycle in which the cluster stopped waiting for the node.
    pub marked_in: Cycle,
    /// The version of the topology since which the cycles are paused for the node's return.
    pub returning_since: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StaleStep {
    /// The leader has not reached the node for `cluster.stale_after`.
    MarkAbsent(Cycle),
    BeginReturn,
    /// Ends the return that began with this version.
    EndReturn(u64),
}

/// [`StaleStep::MarkAbsent`] with the stable point, as an entry of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StaleMark {
    pub node: NodeId,
    pub horizon: Horizon,
}

impl Topology {
    /// The next version of the document. An interrupted return keeps the first mark.
    pub(crate) fn apply_mark(&self, mark: StaleMark) -> Result<Topology, CommandError> {
        let StaleMark { node, horizon } = mark;
        let step = StaleStep::MarkAbsent(horizon.cycle);
        let mut next = self.apply(&Command::Stale { node, step })?;
        if !self.is_stale(node) {
            next.marked_at.insert(node, horizon.stable_point);
        }
        Ok(next)
    }

    /// The stable point at which a stale node was marked. Newer garbage has left forgotten dots.
    pub fn marked_at(&self, node: NodeId) -> Option<Hlc> {
        self.marked_at.get(&node).copied()
    }

    pub fn stale_node(&self, node: NodeId) -> Option<StaleNode> {
        self.stale.get(&node).copied()
    }

    #[inline]
    pub fn is_stale(&self, node: NodeId) -> bool {
        self.stale.contains_key(&node)
    }

    pub fn is_absent(&self, node: NodeId) -> bool {
        self.stale_node(node).is_some_and(|stale| stale.returning_since.is_none())
    }

    pub fn has_stale_nodes(&self) -> bool {
        !self.stale.is_empty()
    }

    /// The latest version that a [`StaleStep`] has made; 0 without one.
    pub fn stale_version(&self) -> u64 {
        self.stale_version
    }

    pub fn regions(&self) -> &Regions {
        &self.regions
    }

    /// The latest version that has changed the replica sets, the stale nodes or the partners.
    pub fn collection_version(&self) -> u64 {
        self.placed_since.max(self.stale_version).max(self.regions.paired_since)
    }

    /// The nodes that must finish each cycle of garbage collection.
    pub fn present_nodes(&self) -> BTreeSet<NodeId> {
        self.nodes().into_iter().filter(|node| !self.is_absent(*node)).collect()
    }

    /// Whether all replicas are absent. Then no node collects in the partition, so its fallback
    /// copies can wait without becoming ghosts.
    pub fn is_unattended(&self, subpartition: Subpartition, replication: Replication) -> bool {
        self.has_stale_nodes()
            && self
                .surviving_replicas(subpartition, replication)
                .iter()
                .all(|node| self.is_absent(*node))
    }

    /// The replicas that may have collected garbage since a node was marked in this cycle.
    pub fn find_collectors(
        &self,
        marked_in: Cycle,
        subpartition: Subpartition,
        replication: Replication,
    ) -> Vec<NodeId> {
        let mut nodes = self.serving_replicas(subpartition, replication);
        nodes.retain(|node| self.is_collector_since(*node, marked_in));
        nodes
    }

    fn is_collector_since(&self, node: NodeId, cycle: Cycle) -> bool {
        !self.is_lost(node) && self.stale_node(node).is_none_or(|stale| stale.marked_in > cycle)
    }

    pub(super) fn apply_stale_step(
        &mut self,
        node: NodeId,
        step: StaleStep,
    ) -> Result<(), CommandError> {
        let is_last = self.nodes().iter().all(|other| *other == node || self.is_stale(*other));
        let can_be_marked = self.table.node(node).is_some() && !is_last;
        match (step, self.stale.get_mut(&node)) {
            (StaleStep::MarkAbsent(marked_in), None) if can_be_marked => {
                self.stale.insert(node, StaleNode { marked_in, returning_since: None });
            }
            (StaleStep::MarkAbsent(_), Some(stale)) if stale.returning_since.is_some() => {
                stale.returning_since = None;
            }
            (StaleStep::BeginReturn, Some(stale)) if stale.returning_since.is_none() => {
                stale.returning_since = Some(self.version);
            }
            (StaleStep::EndReturn(since), Some(stale)) if stale.returning_since == Some(since) => {
                self.stale.remove(&node);
                self.marked_at.remove(&node);
            }
            _ => return Err(CommandError::Outdated),
        }
        self.stale_version = self.version;
        Ok(())
    }
}
