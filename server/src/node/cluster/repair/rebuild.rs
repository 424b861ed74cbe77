//! Rebuilds partitions that have lost data, after damage or on a replaced disk.
//!
//! This node compares each such partition with *every* other replica: a write that it
//! has acknowledged with W = 2 may survive on any one of them. So the rebuild waits for a replica
//! that is down, until the replica returns or the operator removes it. Fallback copies are compared
//! with one replica.

use std::collections::BTreeMap;

use coronet_probe::{Bug, seeded};
use coronet_ring::anti_entropy::session::{Pull, Witnesses};
use coronet_ring::{Hlc, PartitionId, PartitionMap, Subpartition};
use coronet_text::format_count;

use super::copies::{Copies, CopyBatch, PartitionCopy, pick_spread};
use crate::node::cluster::membership::{Members, is_comparable};
use crate::node::message::Loss;
use crate::node::{CoreMessage, NodeEnv};

pub(super) struct Rebuild<E: NodeEnv> {
    env: E,
    partition_map: PartitionMap,
    losses: BTreeMap<PartitionId, Loss>,
    copies: Copies,
    /// The topology for which `copies` were planned, by the version that last changed its replicas.
    placed_since: u64,
}

impl<E: NodeEnv> Rebuild<E> {
    pub(super) fn new(env: E, partition_map: PartitionMap) -> Self {
        Rebuild {
            env,
            partition_map,
            losses: BTreeMap::new(),
            copies: Copies::with_ingestions(partition_map),
            placed_since: 0,
        }
    }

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

    pub(super) fn copies_mut(&mut self) -> &mut Copies {
        &mut self.copies
    }

    pub(super) fn start_rebuild(&mut self, losses: &[Loss]) {
        self.env.log(&format!(
            "{} may have lost data; rebuilding them from their other replicas, which \
             must be up and serve the reads meanwhile; coronet status shows the progress",
            format_count(losses.len(), "partition")
        ));
        for loss in losses {
            self.record_loss(loss);
        }
    }

    /// Returns the sessions that the caller must start.
    pub(super) fn continue_rebuild(&mut self, members: &Members) -> Vec<CopyBatch> {
        let Some(topology) = members.topology() else { return Vec::new() };
        if !self.is_running() {
            return Vec::new();
        }
        if self.placed_since != topology.placed_since() {
            self.placed_since = topology.placed_since();
            self.copies.cancel_all();
        }
        // The ghosts that are no suspects stay hidden until the return has dropped them.
        if !topology.is_stale(members.me()) {
            self.report_rebuilt_partitions();
        }
        let Rebuild { losses, copies, .. } = &*self;
        let unplanned = losses.keys().copied().filter(|partition| !copies.contains(*partition));
        let free_slots = copies.count_free_slots(|node| members.is_reachable(node));
        for partition in pick_spread(unplanned, free_slots) {
            let copies =
                topology.split_partition(partition).flat_map(|it| plan_rebuild(members, it));
            self.copies.insert(partition, copies.collect());
        }
        self.copies.start_due_copies(
            self.env.now(),
            |node| members.is_reachable(node),
            |copy, remaining| choose_pull(members, copy, remaining),
        )
    }

    fn report_rebuilt_partitions(&mut self) {
        for partition in self.copies.take_copied() {
            if let Some(loss) = self.losses.remove(&partition) {
                self.env.send(self.partition_map.core_of(partition), CoreMessage::Rebuilt(loss));
            }
        }
        if !self.is_running() {
            self.env.log("all partitions are rebuilt");
        }
    }
}

/// Only the first source reveals ghosts: later sources restore any object that the first one merely
/// lacks. `remaining` includes `copy`.
fn choose_pull(members: &Members, copy: PartitionCopy, remaining: &[PartitionCopy]) -> Pull {
    let Some(topology) = members.topology() else { return Pull::Rebuild };
    if copy.source == members.me() {
        return Pull::Rebuild;
    }
    let definition = members.keyspace(copy.keyspace);
    let replication = members.replication(copy.keyspace);
    let serving = topology.serving_replicas(copy.subpartition, replication);
    let mut sources = serving.iter().filter(|it| **it != members.me() && !topology.is_lost(**it));
    let is_first = sources.all(|&source| remaining.contains(&PartitionCopy { source, ..copy }));
    let has_same_keys = definition.is_none_or(is_comparable);
    let reveals_ghosts = is_first && serving.contains(&copy.source) && has_same_keys;
    if reveals_ghosts || copy.is_fallback { Pull::TakeOver } else { Pull::Rebuild }
}

/// The other serving replicas of a batch; none if replicas drop keys on their own.
pub(super) fn find_witnesses(members: &Members, batch: CopyBatch, stable_point: Hlc) -> Witnesses {
    let has_same_keys = members.keyspace(batch.keyspace).is_none_or(is_comparable);
    let Some(topology) = members.topology().filter(|_| has_same_keys) else {
        return Witnesses::default();
    };
    let mut replicas = Vec::new();
    for subpartition in topology.split_partition(batch.partition) {
        let leaves = subpartition.leaves();
        if batch.leaves.contains_all(leaves) {
            let mut nodes =
                topology.serving_replicas(subpartition, members.replication(batch.keyspace));
            nodes.retain(|node| {
                ![members.me(), batch.source].contains(node) && !topology.is_lost(*node)
            });
            replicas.extend(nodes.into_iter().map(|node| (node, leaves)));
        }
    }
    Witnesses::new(replicas, stable_point)
}

/// While the partition moves, its old and new replicas are sources.
fn plan_rebuild(members: &Members, subpartition: Subpartition) -> Vec<PartitionCopy> {
    let Some(topology) = members.topology() else { return Vec::new() };
    let me = members.me();
    let mut copies = Vec::new();
    for replication in members.list_keyspace_replicas() {
        let keyspace = replication.keyspace;
        let mut others = topology.surviving_replicas(subpartition, replication);
        let is_fallback = !others.remove(&me);
        let mut sources = Vec::from_iter(others);
        if is_fallback {
            let serving = topology.serving_replicas(subpartition, replication);
            sources.retain(|source| serving.contains(source));
            if sources.is_empty() {
                continue;
            }
            // Without fallback copies, this first session ends all others.
            sources.insert(0, me);
        }
        if !seeded(Bug::RebuildCopiesNothing) {
            let to_copy = |source| PartitionCopy { subpartition, keyspace, source, is_fallback };
            copies.extend(sources.into_iter().map(to_copy));
        }
    }
    copies
}
