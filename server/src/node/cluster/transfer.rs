//! Transfers: fetches the data of partitions that this node gains.
//!
//! A transfer begins once every reachable node sends its writes to the new replicas, too. For each
//! partition and keyspace this node then lists all keys on each old replica and on itself, and
//! fetches what it lacks (a session of `anti_entropy`). After that it lacks nothing: what was
//! written before is on one of the old replicas, what is written later reaches it directly or as a
//! hint. It reports the partition to the topology log; a restart or a lost connection repeats at
//! most the comparison, not the copying.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::anti_entropy::session::Pull;
use coronet_ring::topology::Command;
use coronet_ring::{Epoch, KeyspaceId, PartitionId, Replication, Subpartition};

use super::ClusterState;
use super::copies::{Copies, PartitionCopy};
use crate::node::NodeEnv;

/// Grace period for writes that were in flight when the last node learned of the new replicas.
const START_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Transfer {
    /// Epoch of the placement table for which this node fetches data.
    epoch: Epoch,
    /// When copying may start; `None` until all reachable nodes know the new replicas.
    starts_at: Option<Nanos>,
    pub(super) copies: Copies,
    /// What this node had to fetch when it learned of the epoch, and has not copied yet.
    unfilled: BTreeMap<PartitionId, Vec<Subpartition>>,
    /// Completely copied; the topology may not show that yet.
    filled: BTreeSet<Subpartition>,
    /// Size of the objects that transfers and rebuilds have fetched since the latest change began.
    pub(super) fetched_bytes: u64,
}

impl Transfer {
    fn begin_epoch(&mut self, epoch: Epoch, unfilled: BTreeSet<Subpartition>) {
        self.epoch = epoch;
        self.unfilled.clear();
        for subpartition in unfilled {
            self.unfilled.entry(subpartition.partition).or_default().push(subpartition);
        }
        self.starts_at = None;
        self.filled.clear();
        self.fetched_bytes = 0;
        self.copies.cancel_all();
    }

    /// The remaining time is extrapolated from the speed so far; it is 0 until a partition is
    /// copied.
    pub(super) fn counters(&self, now: Nanos) -> [(&'static str, u64); 2] {
        let elapsed = self.starts_at.map_or(Duration::ZERO, |at| now.since(at));
        let per_partition = elapsed.checked_div(self.filled.len() as u32).unwrap_or_default();
        let remaining: usize = self.unfilled.values().map(Vec::len).sum();
        let left = per_partition.as_secs_f64() * remaining as f64;
        [("transfer_bytes", self.fetched_bytes), ("transfer_seconds_left", left.ceil() as u64)]
    }
}

impl<E: NodeEnv> ClusterState<E> {
    /// Called about every 50 ms.
    pub(super) fn tick_transfer(&mut self) {
        let now = self.env.now();
        let Some(topology) = self.members.topology() else { return };
        let Some(epoch) = topology.target().map(|target| target.epoch()) else {
            self.transfer.unfilled.clear();
            return self.transfer.copies.cancel_all();
        };
        if epoch != self.transfer.epoch {
            self.transfer.begin_epoch(epoch, topology.list_unfilled(self.config.node_id()));
        }
        if self.transfer.unfilled.is_empty() || !self.cleanup.is_done(topology) {
            return;
        }
        if self.transfer.starts_at.is_none() && self.is_placement_known() {
            self.transfer.starts_at = Some(now.after(START_DELAY));
        }
        if self.transfer.starts_at.is_none_or(|at| now < at) {
            return;
        }
        let Transfer { unfilled, copies, .. } = &self.transfer;
        let room = copies.count_free_slots(|node| self.members.can_be_source(node));
        let unplanned = unfilled.keys().copied().filter(|partition| !copies.contains(*partition));
        for partition in unplanned.take(room).collect::<Vec<_>>() {
            let subpartitions = self.transfer.unfilled[&partition].iter();
            let copies = subpartitions.flat_map(|each| self.plan_copies(*each)).collect();
            self.transfer.copies.insert(partition, copies);
        }
        self.continue_transfer();
    }

    /// Plans one copy from every old replica, for each keyspace in which this node gains the
    /// partition. A single source may lack writes that others have acknowledged.
    fn plan_copies(&self, subpartition: Subpartition) -> Vec<PartitionCopy> {
        let Some(topology) = self.members.topology() else { return Vec::new() };
        let me = self.config.node_id();
        let mut copies = Vec::new();
        for replication in self.list_keyspace_replicas() {
            let keyspace = replication.keyspace;
            for source in topology.find_transfer_sources(me, subpartition, replication) {
                copies.push(PartitionCopy { subpartition, keyspace, source });
            }
        }
        copies
    }

    /// All keyspaces with their N.
    pub(super) fn list_keyspace_replicas(&self) -> Vec<Replication> {
        let defined = self.members.keyspaces();
        let mut keyspaces: Vec<_> = defined.map(|keyspace| keyspace.replication()).collect();
        if self.members.keyspace(KeyspaceId::DEFAULT).is_none() {
            keyspaces.push(Replication::new(KeyspaceId::DEFAULT, self.config.replicas));
        }
        keyspaces
    }

    /// Starts the next copies of the partitions in progress. The transfer waits for an unreachable
    /// replica, unless the operator declares it lost.
    pub(super) fn continue_transfer(&mut self) {
        let Transfer { unfilled, filled, copies, .. } = &mut self.transfer;
        for partition in copies.take_copied() {
            filled.extend(unfilled.remove(&partition).unwrap_or_default());
        }
        let is_ready = |node| self.members.can_be_source(node);
        for batch in copies.start_due_copies(self.env.now(), is_ready, |_, _| Pull::Transfer) {
            self.copy_partition(batch);
        }
    }

    /// Proposes the copied partitions to the topology log until the topology shows them as filled.
    pub(super) fn report_filled_partitions(&mut self) {
        let Some(topology) = self.members.topology() else { return };
        let node = self.config.node_id();
        let epoch = self.transfer.epoch;
        let filled = self.transfer.filled.iter().copied();
        let partitions: BTreeSet<_> = filled.filter(|it| !topology.is_filled(node, *it)).collect();
        if !partitions.is_empty() {
            // An error means that the change has been canceled.
            let _ = self.propose_command(&Command::Filled { epoch, node, partitions });
        }
    }
}
