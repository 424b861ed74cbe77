//! The topology document: the placement table and the change that is under way.
//!
//! [`Topology::apply`] is a pure function, so voters that apply the same commands have the same
//! document. A command names the epoch that it is meant for: repeated or late, it changes nothing.
//! `replicas` resolves the N of a keyspace during a change, `roles` says what a change means for one
//! node, and `stale` tracks the nodes without which garbage is collected.

mod cluster_version;
mod creations;
mod founding;
mod replicas;
mod roles;
mod stale;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;

use super::ClusterVersion;
use crate::KeyspaceId;
use crate::causality::hlc::Hlc;
use crate::hash::key_hash;
use crate::ids::{Epoch, NodeId, PartitionId};
use crate::keyspace::{KeyspaceDefinition, ReplicaCounts};
use crate::placement::subpartition::Subpartition;
use crate::placement::table::{MAX_NODES, PlacementTable, PlacementTableError};
use crate::region::partners::{RegionCommand, RegionError, Regions};
pub(super) use founding::FOUNDING_SHIFT;
pub use stale::{StaleMark, StaleNode, StaleStep};

/// Most ids of present, lost and removed nodes together; bounds the size of the document.
const MAX_NODE_IDS: usize = MAX_NODES * 4;
/// Most keyspaces whose N a change has set; bounds the size of the document.
const MAX_REPLICA_COUNTS: usize = 4096;

/// What all nodes agree on. Immutable: a [`Command`] makes the next version of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    pub(super) origin: u64,
    pub(super) version: u64,
    /// The latest version that changed the replica sets.
    pub(super) placed_since: u64,
    /// The previous value of `placed_since`.
    pub(super) compatible_since: u64,
    /// The value of `compatible_since` after the latest stage of a resizing change; 0 without one.
    pub(super) sized_since: u64,
    /// The placement table that serves reads.
    pub(super) table: PlacementTable,
    pub(super) counts: ReplicaCounts,
    pub(super) change: Option<Change>,
    /// Ids of removed nodes, which can never rejoin.
    pub(super) removed: BTreeSet<NodeId>,
    pub(super) stale: BTreeMap<NodeId, StaleNode>,
    /// The stable points at which stale nodes were marked.
    pub(super) marked_at: BTreeMap<NodeId, Hlc>,
    pub(super) stale_version: u64,
    pub(super) regions: Regions,
    pub(super) cluster_version: ClusterVersion,
    /// The last versions of earlier logs, ascending.
    pub(super) log_ends: Vec<u64>,
    pub(super) creations: BTreeMap<KeyspaceId, KeyspaceDefinition>,
}

/// While the placement changes, writes go to the replicas of two placement tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub stage: Stage,
    /// The placement table that serves no reads: the target while filling, then the previous one.
    pub other: PlacementTable,
    /// The values of N that go with `other`.
    pub counts: ReplicaCounts,
    /// Nodes that the operator declared lost: no transfer waits for them or for their data.
    pub lost: BTreeSet<NodeId>,
}

impl Change {
    fn has_placement(&self, target: &PlacementTable, counts: &ReplicaCounts) -> bool {
        self.other == *target && contains_counts(&self.counts, counts)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stage {
    /// The new replicas fetch their data.
    Filling {
        /// Partitions whose data a new replica has.
        filled: BTreeMap<NodeId, BTreeSet<Subpartition>>,
    },
    /// The new placement table serves reads. Nodes that do not know that yet still read from the
    /// previous one, so its replicas get all writes until every node knows the new one.
    Settling,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Begin to replace the placement table. The next epoch and the nodes of the target say what
    /// changes: nodes join, leave, or have another weight or rack. No transfer waits for `lost`
    /// nodes. Keyspaces that are not in `counts` retain their N.
    Begin { target: PlacementTable, lost: BTreeSet<NodeId>, counts: ReplicaCounts },
    /// A node has the data of partitions that it gains with the placement table of this epoch.
    Filled { epoch: Epoch, node: NodeId, partitions: BTreeSet<Subpartition> },
    /// Every node knows the placement table of this epoch: the previous replicas get no more
    /// writes.
    Finish { epoch: Epoch },
    /// Keep the old placement table; possible until the new one serves reads.
    Cancel { epoch: Epoch },
    /// Garbage collection stops waiting for a node, or readmits it.
    Stale { node: NodeId, step: StaleStep },
    /// Changes the other regions, or what may be collected in spite of them.
    Region(RegionCommand),
}

/// The command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CommandError {
    #[error("another change is under way: wait until it has finished, or cancel it")]
    ChangeUnderWay,
    /// Planned for another version of the topology, or repeated.
    #[error("the cluster has changed since: make a new plan")]
    Outdated,
    #[error(
        "node {0} was removed from the cluster and cannot return: give it an empty data directory"
    )]
    Removed(NodeId),
    #[error("a node declared lost cannot receive data: remove it from the new placement")]
    LostNodeKept,
    #[error(
        "the new placement has other partitions than the cluster, or fewer or shorter \
         preference lists: make a new plan"
    )]
    OtherShape,
    #[error("N = {n} is out of range: use 1 to {max}")]
    ReplicaCount { n: u8, max: u8 },
    #[error(
        "N has been changed for {MAX_REPLICA_COUNTS} keyspaces, the limit: create a new keyspace \
         with that N"
    )]
    TooManyCounts,
    #[error(
        "present and removed nodes exceed the limit of {MAX_NODE_IDS}: move the data to a new \
         cluster"
    )]
    TooManyRemoved,
    #[error(transparent)]
    Placement(#[from] PlacementTableError),
    #[error(transparent)]
    Region(#[from] RegionError),
}

impl Topology {
    /// The first version. All initial nodes compute the same one.
    pub fn first(table: PlacementTable) -> Topology {
        let version = table.epoch().0;
        Topology {
            origin: 0,
            version,
            placed_since: version,
            compatible_since: version,
            sized_since: 0,
            table,
            counts: ReplicaCounts::new(),
            change: None,
            removed: BTreeSet::new(),
            stale: BTreeMap::new(),
            marked_at: BTreeMap::new(),
            stale_version: 0,
            regions: Regions::default(),
            cluster_version: ClusterVersion::FIRST,
            log_ends: Vec::new(),
            creations: BTreeMap::new(),
        }
    }

    /// Like [`Self::first`], with an [`origin`](Self::origin).
    pub fn bootstrap(table: PlacementTable) -> Topology {
        let ids: Vec<u8> = table.nodes().iter().flat_map(|node| node.id.0.to_le_bytes()).collect();
        Topology { origin: key_hash(&ids), ..Topology::first(table) }
    }

    /// Hash of the random ids of the initial nodes, or 0 if unknown. Distinguishes two clusters
    /// that were bootstrapped with the same settings.
    pub fn origin(&self) -> u64 {
        self.origin
    }

    /// Rises with every change of the document but a raise of its cluster version.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The latest version that changed the replica sets. Later versions only record progress.
    pub fn placed_since(&self) -> u64 {
        self.placed_since
    }

    /// The oldest version by which a coordinator may choose replicas. With an older one it could
    /// miss writes, or hide its own from other coordinators.
    pub fn compatible_since(&self) -> u64 {
        self.compatible_since
    }

    /// The placement table that serves reads.
    pub fn table(&self) -> &PlacementTable {
        &self.table
    }

    pub fn change(&self) -> Option<&Change> {
        self.change.as_ref()
    }

    /// The second placement table whose replicas get all writes.
    pub fn other_table(&self) -> Option<&PlacementTable> {
        self.change.as_ref().map(|change| &change.other)
    }

    /// The splits of the finer placement table. The keys of such a subpartition have the same
    /// replicas in both.
    #[inline]
    pub fn splits(&self) -> u8 {
        self.table.splits().max(self.other_table().map_or(0, PlacementTable::splits))
    }

    pub fn split_partition(
        &self,
        partition: PartitionId,
    ) -> impl Iterator<Item = Subpartition> + use<> {
        Subpartition::whole(partition).split_to(self.splits())
    }

    /// The placement table that new replicas fetch their data for, and the partitions that they
    /// have.
    fn filling(&self) -> Option<(&PlacementTable, &BTreeMap<NodeId, BTreeSet<Subpartition>>)> {
        match &self.change {
            Some(Change { stage: Stage::Filling { filled }, other, .. }) => Some((other, filled)),
            _ => None,
        }
    }

    /// The placement table that will serve reads once its replicas are filled.
    pub fn target(&self) -> Option<&PlacementTable> {
        self.filling().map(|(target, _)| target)
    }

    /// Ids of removed nodes, which can never rejoin.
    pub fn removed(&self) -> &BTreeSet<NodeId> {
        &self.removed
    }

    pub fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node)
    }

    /// Nodes of the serving placement table and, during a change, of the second one.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        let tables = std::iter::once(&self.table).chain(self.other_table());
        tables.flat_map(PlacementTable::nodes).map(|node| node.id).collect()
    }

    /// Nodes that stay after the change.
    pub fn lasting_nodes(&self) -> impl Iterator<Item = NodeId> {
        let target = self.target();
        let ids = self.table.nodes().iter().map(|node| node.id);
        ids.filter(move |id| target.is_none_or(|target| target.node(*id).is_some()))
    }

    /// Partitions that a node still has to fetch for at least one possible N.
    pub fn list_unfilled(&self, node: NodeId) -> BTreeSet<Subpartition> {
        let subpartitions = self.target().into_iter().flat_map(PlacementTable::subpartitions);
        subpartitions.filter(|subpartition| !self.is_filled(node, *subpartition)).collect()
    }

    /// Number of new partitions that a node has fetched.
    pub fn filled_count(&self, node: NodeId) -> usize {
        self.filling().and_then(|(_, filled)| filled.get(&node)).map_or(0, BTreeSet::len)
    }

    pub fn is_filled(&self, node: NodeId, subpartition: Subpartition) -> bool {
        self.filling().is_none_or(|(target, filled)| {
            let subpartition = subpartition.align_to(target.splits());
            !self.is_gaining(node, subpartition)
                || filled.get(&node).is_some_and(|filled| filled.contains(&subpartition))
        })
    }

    /// Whether this version already shows the effect of a command.
    pub fn has_applied(&self, command: &Command) -> bool {
        match command {
            // Another operator's change may have taken the epoch.
            Command::Begin { target, counts, .. } => {
                (self.table == *target && contains_counts(&self.counts, counts))
                    || self.change().is_some_and(|change| change.has_placement(target, counts))
            }
            Command::Filled { epoch, node, partitions } => {
                self.has_reached(*epoch) || self.list_unfilled(*node).is_disjoint(partitions)
            }
            Command::Finish { epoch } => self.has_reached(*epoch) && self.change.is_none(),
            Command::Cancel { epoch } => self.table.epoch() > *epoch,
            Command::Region(command) => self.regions.has_applied(command),
            Command::Stale { .. } => self.apply(command).is_err(),
        }
    }

    /// The next version of the document.
    pub fn apply(&self, command: &Command) -> Result<Topology, CommandError> {
        let mut next = self.clone();
        next.version += 1;
        match command {
            Command::Begin { target, lost, counts } => next.begin_change(target, lost, counts)?,
            Command::Filled { epoch, node, partitions } => {
                next.record_filled(*epoch, *node, partitions)?
            }
            Command::Finish { epoch } => next.finish_change(*epoch)?,
            Command::Region(command) => next.regions.apply_command(command, next.version)?,
            Command::Stale { node, step } => next.apply_stale_step(*node, *step)?,
            Command::Cancel { epoch } => {
                if next.target().is_none_or(|target| target.epoch() != *epoch) {
                    return Err(CommandError::Outdated);
                }
                next.change = None;
                next.begin_stage();
                // The epoch of the canceled placement table is never used again.
                next.table = next.table.with_epoch(Epoch(epoch.0 + 1));
            }
        }
        Ok(next)
    }

    fn has_reached(&self, epoch: Epoch) -> bool {
        self.table.epoch() >= epoch
    }

    fn begin_stage(&mut self) {
        if self.is_resizing() {
            self.sized_since = self.placed_since;
        }
        self.compatible_since = self.placed_since;
        self.placed_since = self.version;
    }

    fn begin_change(
        &mut self,
        target: &PlacementTable,
        lost: &BTreeSet<NodeId>,
        counts: &ReplicaCounts,
    ) -> Result<(), CommandError> {
        if self.change.is_some() {
            return Err(CommandError::ChangeUnderWay);
        }
        if target.epoch().0 != self.table.epoch().0 + 1 {
            return Err(CommandError::Outdated);
        }
        let max = target.max_replicas();
        if target.partitions() != self.table.partitions()
            || target.splits() < self.table.splits()
            || max < self.table.max_replicas()
        {
            return Err(CommandError::OtherShape);
        }
        if let Some(&n) = counts.values().find(|n| !(1..=max).contains(n)) {
            return Err(CommandError::ReplicaCount { n, max });
        }
        let mut all_counts = self.counts.clone();
        all_counts.extend(counts);
        if all_counts.len() > MAX_REPLICA_COUNTS {
            return Err(CommandError::TooManyCounts);
        }
        if let Some(node) = target.nodes().iter().find(|node| self.removed.contains(&node.id)) {
            return Err(CommandError::Removed(node.id));
        }
        if self.removed.len() + self.table.nodes().len() + lost.len() > MAX_NODE_IDS {
            return Err(CommandError::TooManyRemoved);
        }
        if lost.iter().any(|node| target.node(*node).is_some()) {
            return Err(CommandError::LostNodeKept);
        }
        self.begin_stage();
        self.change = Some(Change {
            stage: Stage::Filling { filled: BTreeMap::new() },
            other: target.clone(),
            counts: all_counts,
            lost: lost.clone(),
        });
        self.switch_if_filled();
        Ok(())
    }

    fn record_filled(
        &mut self,
        epoch: Epoch,
        node: NodeId,
        partitions: &BTreeSet<Subpartition>,
    ) -> Result<(), CommandError> {
        let unfilled = self.list_unfilled(node);
        match &mut self.change {
            Some(Change { stage: Stage::Filling { filled }, other, .. })
                if other.epoch() == epoch && !unfilled.is_disjoint(partitions) =>
            {
                filled.entry(node).or_default().extend(partitions.intersection(&unfilled));
            }
            _ => return Err(CommandError::Outdated),
        }
        self.switch_if_filled();
        Ok(())
    }

    /// Lets the target serve reads once every new replica has its data.
    fn switch_if_filled(&mut self) {
        let Some(target) = self.target() else { return };
        let is_filled = |at| target.list(at).all(|node| self.is_filled(node.id, at));
        if target.subpartitions().all(is_filled)
            && let Some(change) = &mut self.change
        {
            std::mem::swap(&mut self.table, &mut change.other);
            std::mem::swap(&mut self.counts, &mut change.counts);
            change.stage = Stage::Settling;
            self.begin_stage();
        }
    }

    fn finish_change(&mut self, epoch: Epoch) -> Result<(), CommandError> {
        match &self.change {
            Some(Change { stage: Stage::Settling, other: previous, lost, .. })
                if self.table.epoch() == epoch =>
            {
                let nodes = previous.nodes().iter().map(|node| node.id);
                let gone = nodes.filter(|id| self.table.node(*id).is_none());
                self.removed.extend(gone.chain(lost.iter().copied()));
                self.stale.retain(|node, _| !self.removed.contains(node));
                self.marked_at.retain(|node, _| !self.removed.contains(node));
                self.begin_stage();
                self.change = None;
                Ok(())
            }
            _ => Err(CommandError::Outdated),
        }
    }
}

fn contains_counts(present: &ReplicaCounts, planned: &ReplicaCounts) -> bool {
    planned.iter().all(|(keyspace, n)| present.get(keyspace) == Some(n))
}

/// Whether two [origins](Topology::origin) are known to be those of different clusters.
pub fn is_foreign_origin(one: u64, other: u64) -> bool {
    one != other && one != 0 && other != 0
}
