//! Rebuilds partitions that have lost data, after damage or on a replaced disk.
//!
//! This node compares each such partition with *every* other replica, key by key: a write that it
//! has acknowledged with W = 2 may survive on any one of them. So the rebuild waits for a replica
//! that is down, until the replica returns or the operator removes it.

use std::collections::BTreeMap;

use coronet_probe::{Bug, seeded};
use coronet_ring::anti_entropy::session::Pull;
use coronet_ring::{PartitionId, Replication, Subpartition};

use super::ClusterState;
use super::anti_entropy::is_comparable;
use super::copies::{Copies, PartitionCopy};
use super::members::Members;
use crate::node::message::Loss;
use crate::node::{CoreMessage, NodeEnv};

#[derive(Default)]
pub(super) struct Rebuild {
    losses: BTreeMap<PartitionId, Loss>,
    pub(super) copies: Copies,
    /// The topology for which `copies` were planned, by the version that last changed its replicas.
    placed_since: u64,
}

impl Rebuild {
    /// Another loss in the same partition invalidates the copies in progress.
    fn record_loss(&mut self, loss: &Loss) {
        let earlier = self.losses.insert(loss.partition, *loss);
        if earlier != Some(*loss) && self.copies.contains(loss.partition) {
            self.copies.cancel_all();
        }
    }

    pub(super) fn is_running(&self) -> bool {
        !self.losses.is_empty()
    }
}

/// Only the first source reveals ghosts: later sources restore any object that the first one merely
/// lacks. `remaining` includes `copy`.
fn choose_pull(
    members: &Members,
    default_n: u8,
    copy: PartitionCopy,
    remaining: &[PartitionCopy],
) -> Pull {
    let Some(topology) = members.topology() else { return Pull::Rebuild };
    let definition = members.keyspace(copy.keyspace);
    let replication = Replication::new(copy.keyspace, definition.map_or(default_n, |it| it.n));
    let serving = topology.serving_replicas(copy.subpartition, replication);
    let mut sources = serving.iter().filter(|it| **it != members.me() && !topology.is_lost(**it));
    let is_first = sources.all(|&source| remaining.contains(&PartitionCopy { source, ..copy }));
    let do_both_serve = serving.contains(&members.me()) && serving.contains(&copy.source);
    let has_same_keys = definition.is_none_or(is_comparable);
    if is_first && do_both_serve && has_same_keys { Pull::TakeOver } else { Pull::Rebuild }
}

impl<E: NodeEnv> ClusterState<E> {
    pub(super) fn start_rebuild(&mut self, losses: &[Loss]) {
        self.env.log(&format!(
            "{} partitions may have lost data; rebuilding them from their other replicas, which \
             must be up and serve the reads meanwhile; coronet status shows the progress",
            losses.len()
        ));
        for loss in losses {
            self.rebuild.record_loss(loss);
        }
    }

    /// Called about every 50 ms, and when a copy has ended.
    pub(super) fn continue_rebuild(&mut self) {
        let Some(topology) = self.members.topology() else { return };
        if !self.rebuild.is_running() {
            return;
        }
        if self.rebuild.placed_since != topology.placed_since() {
            self.rebuild.placed_since = topology.placed_since();
            self.rebuild.copies.cancel_all();
        }
        // The ghosts that are no suspects stay hidden until the return has dropped them.
        if !topology.is_stale(self.members.me()) {
            self.report_rebuilt_partitions();
        }
        let Some(topology) = self.members.topology() else { return };
        let Rebuild { losses, copies, .. } = &self.rebuild;
        let unplanned = losses.keys().copied().filter(|partition| !copies.contains(*partition));
        let free_slots = copies.count_free_slots(|node| self.members.is_reachable(node));
        for partition in unplanned.take(free_slots).collect::<Vec<_>>() {
            let copies = topology.split_partition(partition).flat_map(|it| self.plan_rebuild(it));
            self.rebuild.copies.insert(partition, copies.collect());
        }
        let members = &self.members;
        let default_n = self.config.replicas;
        let due = self.rebuild.copies.start_due_copies(
            self.env.now(),
            |node| members.is_reachable(node),
            |copy, remaining| choose_pull(members, default_n, copy, remaining),
        );
        due.into_iter().for_each(|batch| self.copy_partition(batch));
    }

    fn report_rebuilt_partitions(&mut self) {
        for partition in self.rebuild.copies.take_copied() {
            if let Some(loss) = self.rebuild.losses.remove(&partition) {
                self.env.send(self.partition_map.core_of(partition), CoreMessage::Rebuilt(loss));
            }
        }
        if !self.rebuild.is_running() {
            self.env.log("all partitions are rebuilt");
        }
    }

    /// While the partition moves, its old and new replicas are sources.
    fn plan_rebuild(&self, subpartition: Subpartition) -> Vec<PartitionCopy> {
        let Some(topology) = self.members.topology() else { return Vec::new() };
        let me = self.config.node_id();
        let mut copies = Vec::new();
        for replication in self.list_keyspace_replicas() {
            let keyspace = replication.keyspace;
            let mut sources = topology.surviving_replicas(subpartition, replication);
            if sources.remove(&me) && !seeded(Bug::RebuildCopiesNothing) {
                copies.extend(sources.into_iter().map(|source| PartitionCopy {
                    subpartition,
                    keyspace,
                    source,
                }));
            }
        }
        copies
    }
}
