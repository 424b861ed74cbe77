//! Delivers partition hints: their target fetches what it lacks from every other replica.
//!
//! This node runs the sessions, even if it is not a replica of the partition.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::anti_entropy::session::Pull;
use coronet_ring::leaves::LeafSet;
use coronet_ring::{NodeId, PartitionMap};

use super::copies::{CopyBatch, PartitionCopy};
use crate::node::cluster::membership::Members;
use crate::node::{CoreMessage, NodeEnv, PartitionHint};

const MAX_RUNNING_REPAIRS: usize = 8;
/// The control core checks at most 64 waiting repairs before it turns to other work.
const MAX_CHECKS_PER_TURN: usize = 64;
/// Pause after a failed session. Doubles with each failure, because a session lists the partition.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(300);

#[derive(Default)]
struct RepairProgress {
    /// The leaves that were copied from each source.
    copied: BTreeMap<NodeId, LeafSet>,
    backoff: Duration,
    next_attempt: Nanos,
}

impl RepairProgress {
    fn has_copied(&self, copy: &PartitionCopy) -> bool {
        let leaves = self.copied.get(&copy.source);
        leaves.is_some_and(|leaves| leaves.contains_all(copy.subpartition.leaves()))
    }
}

/// Holds at most one repair per partition hint of the data cores.
pub(super) struct DirectedRepairs<E: NodeEnv> {
    env: E,
    partition_map: PartitionMap,
    waiting: VecDeque<(PartitionHint, RepairProgress)>,
    running: BTreeMap<PartitionHint, RepairProgress>,
}

impl<E: NodeEnv> DirectedRepairs<E> {
    pub(super) fn new(env: E, partition_map: PartitionMap) -> Self {
        DirectedRepairs { env, partition_map, waiting: VecDeque::new(), running: BTreeMap::new() }
    }

    pub(super) fn push(&mut self, hint: PartitionHint) {
        self.waiting.push_back((hint, RepairProgress::default()));
    }

    pub(super) fn finish_session(
        &mut self,
        hint: PartitionHint,
        batch: CopyBatch,
        is_success: bool,
        now: Nanos,
    ) {
        let Some(mut progress) = self.running.remove(&hint) else { return };
        if is_success {
            let leaves = progress.copied.entry(batch.source).or_default();
            *leaves = *leaves | batch.leaves;
        } else {
            progress.backoff = (progress.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
            progress.next_attempt = now.after(progress.backoff);
        }
        self.waiting.push_front((hint, progress));
    }

    /// How often one turn calls [`Self::check_next_repair`].
    pub(super) fn count_due_checks(&self) -> usize {
        self.waiting.len().min(MAX_CHECKS_PER_TURN)
    }

    /// Returns the session that the caller must start for the first waiting repair.
    pub(super) fn check_next_repair(
        &mut self,
        members: &Members,
    ) -> Option<(PartitionHint, CopyBatch)> {
        let (hint, progress) = self.pop_waiting()?;
        let mut copies = plan_directed_repair(members, hint);
        copies.retain(|copy| !progress.has_copied(copy));
        if copies.is_empty() {
            let core = self.partition_map.core_of(hint.partition);
            self.env.send(core, CoreMessage::PartitionHintDelivered(hint));
            return None;
        }
        let is_due = progress.next_attempt <= self.env.now() && members.is_reachable(hint.target);
        match copies.iter().find(|copy| members.is_reachable(copy.source)) {
            Some(copy) if is_due => {
                self.start_repair(hint, progress);
                Some((hint, CopyBatch::gather(*copy, &copies, |_| Pull::Transfer)))
            }
            _ => {
                self.postpone_repair(hint, progress);
                None
            }
        }
    }

    fn start_repair(&mut self, hint: PartitionHint, progress: RepairProgress) {
        self.running.insert(hint, progress);
    }

    fn postpone_repair(&mut self, hint: PartitionHint, progress: RepairProgress) {
        self.waiting.push_back((hint, progress));
    }

    /// Returns `None` while 8 repairs are running.
    fn pop_waiting(&mut self) -> Option<(PartitionHint, RepairProgress)> {
        if self.running.len() < MAX_RUNNING_REPAIRS { self.waiting.pop_front() } else { None }
    }
}

/// One copy from each other replica. None if the keyspace was dropped, or where the target is no
/// longer a replica: its successor has copied from all of them.
fn plan_directed_repair(members: &Members, hint: PartitionHint) -> Vec<PartitionCopy> {
    let mut keyspaces = members.list_keyspace_replicas().into_iter();
    let replication = keyspaces.find(|known| known.keyspace == hint.keyspace);
    let Some((replication, topology)) = replication.zip(members.topology()) else {
        return Vec::new();
    };
    let keyspace = hint.keyspace;
    let mut copies = Vec::new();
    for subpartition in topology.split_partition(hint.partition) {
        let mut nodes = topology.surviving_replicas(subpartition, replication);
        if nodes.remove(&hint.target) {
            let to_copy = |source| PartitionCopy::new(subpartition, keyspace, source);
            copies.extend(nodes.into_iter().map(to_copy));
        }
    }
    copies
}
