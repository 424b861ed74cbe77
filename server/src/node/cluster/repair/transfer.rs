//! Transfers: fetches the data of partitions that this node gains.
//!
//! A transfer begins once every reachable node sends its writes to the new replicas, too. For each
//! partition and keyspace this node then compares itself with each old replica, and
//! fetches what it lacks (a session of the runner). After that it lacks nothing: what was
//! written before is on one of the old replicas, what is written later reaches it directly or as a
//! hint. It reports the partition to the topology log; a restart or a lost connection repeats at
//! most the comparison, not the copying.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::anti_entropy::session::Pull;
use coronet_ring::rpc::Reply;
use coronet_ring::topology::Command;
use coronet_ring::{Epoch, PartitionId, PartitionMap, Subpartition};

use super::copies::{Copies, CopyBatch, PartitionCopy, pick_spread};
use crate::node::cluster::membership::Members;
use crate::node::cluster::peers::PeerLinks;

/// Grace period for writes that were in flight when the last node learned of the new replicas.
const START_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Transfer {
    /// Epoch of the placement table for which this node fetches data.
    epoch: Epoch,
    /// When copying may start; `None` until all reachable nodes know the new replicas.
    starts_at: Option<Nanos>,
    copies: Copies,
    /// What this node had to fetch when it learned of the epoch, and has not copied yet.
    unfilled: BTreeMap<PartitionId, Vec<Subpartition>>,
    /// Completely copied; the topology may not show that yet.
    filled: BTreeSet<Subpartition>,
    /// Size of the objects that transfers and rebuilds have fetched since the latest change began.
    fetched_bytes: u64,
}

impl Transfer {
    pub(super) fn new(partition_map: PartitionMap) -> Self {
        Transfer { copies: Copies::with_ingestions(partition_map), ..Transfer::default() }
    }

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

    pub(super) fn copies_mut(&mut self) -> &mut Copies {
        &mut self.copies
    }

    /// Counts the objects in another node's response to a transfer or a rebuild.
    pub(super) fn record_fetched(&mut self, response: &Reply) {
        self.fetched_bytes += response.count_fetched_bytes() as u64;
    }

    /// Called about every 50 ms. `is_cleaned_up`: the cleanup of the current stage has ended.
    /// Returns the sessions that the caller must start.
    pub(super) fn tick(
        &mut self,
        now: Nanos,
        members: &Members,
        links: &PeerLinks,
        is_cleaned_up: bool,
    ) -> Vec<CopyBatch> {
        let Some(topology) = members.topology() else { return Vec::new() };
        let Some(epoch) = topology.target().map(|target| target.epoch()) else {
            self.unfilled.clear();
            self.copies.cancel_all();
            return Vec::new();
        };
        if epoch != self.epoch {
            self.begin_epoch(epoch, topology.list_unfilled(members.me()));
        }
        if self.unfilled.is_empty() || !is_cleaned_up {
            return Vec::new();
        }
        if self.starts_at.is_none() && members.is_placement_known(links, now) {
            self.starts_at = Some(now.after(START_DELAY));
        }
        if self.starts_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        let Transfer { unfilled, copies, .. } = &*self;
        let room = copies.count_free_slots(|node| members.can_be_source(node));
        let unplanned = unfilled.keys().copied().filter(|partition| !copies.contains(*partition));
        for partition in pick_spread(unplanned, room) {
            let subpartitions = self.unfilled[&partition].iter();
            let copies = subpartitions.flat_map(|each| plan_copies(members, *each)).collect();
            self.copies.insert(partition, copies);
        }
        self.continue_transfer(now, members)
    }

    /// Returns the next copies of the partitions in progress. The transfer waits for an unreachable
    /// replica, unless the operator declares it lost.
    pub(super) fn continue_transfer(&mut self, now: Nanos, members: &Members) -> Vec<CopyBatch> {
        let Transfer { unfilled, filled, copies, .. } = self;
        for partition in copies.take_copied() {
            filled.extend(unfilled.remove(&partition).unwrap_or_default());
        }
        let is_ready = |node| members.can_be_source(node);
        copies.start_due_copies(now, is_ready, |_, _| Pull::Transfer)
    }

    /// The command that reports the copied partitions, until the topology shows them as filled.
    pub(super) fn propose_filled(&self, members: &Members) -> Option<Command> {
        let topology = members.topology()?;
        let node = members.me();
        let epoch = self.epoch;
        let filled = self.filled.iter().copied();
        let partitions: BTreeSet<_> = filled.filter(|it| !topology.is_filled(node, *it)).collect();
        (!partitions.is_empty()).then_some(Command::Filled { epoch, node, partitions })
    }
}

/// Plans one copy from every old replica, for each keyspace in which this node gains the
/// partition. A single source may lack writes that others have acknowledged.
fn plan_copies(members: &Members, subpartition: Subpartition) -> Vec<PartitionCopy> {
    let Some(topology) = members.topology() else { return Vec::new() };
    let me = members.me();
    let mut copies = Vec::new();
    for replication in members.list_keyspace_replicas() {
        let keyspace = replication.keyspace;
        for source in topology.find_transfer_sources(me, subpartition, replication) {
            copies.push(PartitionCopy::new(subpartition, keyspace, source));
        }
    }
    copies
}
