//! Selects the sessions of a round: only keyspaces whose totals differ are walked.
//!
//! A *share* is the partitions that one data core of this node has in common with one of a peer.
//! Both cores send an inventory of it. Its *walk* then visits each partition in the keyspaces that
//! differ, evenly over the rest of the round.
//!
//! Invariant: each keyspace of a share has equal totals, is walked, or counts as skipped.

use std::collections::{BTreeMap, VecDeque};

use coronet_probe::{Bug, seeded};
use coronet_ring::anti_entropy::round::{Round, RoundScope, RoundStep};
use coronet_ring::rpc::{ReplicaError, Reply};
use coronet_ring::{KeyspaceId, Micros, NodeId, PartitionId, PartitionMap, Replication, Topology};

use crate::node::cluster::coordination::InventoryRpc;
use crate::node::cluster::membership::Members;
use crate::node::cluster::repair::session::PlannedInventory;
use coronet_ring::rpc::inventory::{InventoryRequest, Totals, TotalsRequest};

/// An inventory waits for 1/8 of the round, in which the writes from before its start arrive, and
/// as long again after a failure.
const PAUSES_PER_ROUND: u64 = 8;
/// A requested round has no pauses. It waits up to 10 s for a busy core, such as one that begins
/// its repair log after the cluster version was raised.
const MAX_BUSY_WAIT: Micros = 10_000_000;
const BUSY_RETRY_DELAY: Micros = 100_000;
/// Each holds up to 16 KiB of totals.
const MAX_PENDING_SHARES: usize = 16;

struct Share {
    peer: NodeId,
    /// Ascending, and never empty.
    partitions: Vec<PartitionId>,
}

pub(in crate::node::cluster::repair) struct Walks {
    partition_map: PartitionMap,
    keyspaces: Vec<(KeyspaceId, u8)>,
    placed_since: u64,
    pause: Micros,
    ends_at: Micros,
    /// Ascending by the time of their inventory.
    waiting: VecDeque<(Micros, Share)>,
    /// By the id of their inventory, with the first of its two responses.
    pending: BTreeMap<u64, (Share, Option<Totals>)>,
    /// The steps of each round are indexes into the partitions of its share.
    walking: VecDeque<(Share, Round)>,
    planned_shares: usize,
    last_id: u64,
    skipped: u64,
}

impl Walks {
    pub fn new(partition_map: PartitionMap) -> Self {
        Walks {
            partition_map,
            keyspaces: Vec::new(),
            placed_since: 0,
            pause: 0,
            ends_at: 0,
            waiting: VecDeque::new(),
            pending: BTreeMap::new(),
            walking: VecDeque::new(),
            planned_shares: 0,
            last_id: 0,
            skipped: 0,
        }
    }

    /// Replaces all walks. Returns whether it leaves out a stale node, without which the stable
    /// point advances.
    pub fn plan(
        &mut self,
        scope: &RoundScope,
        now: Micros,
        duration: Micros,
        members: &Members,
    ) -> bool {
        *self = Walks { last_id: self.last_id, ..Walks::new(self.partition_map) };
        let Some(topology) = members.topology() else { return false };
        self.keyspaces.clone_from(&scope.keyspaces);
        self.placed_since = topology.placed_since();
        self.pause = duration / PAUSES_PER_ROUND;
        self.ends_at = now + duration;
        let shares = self.list_shares(topology, members).into_iter();
        let (absent, present): (Vec<_>, Vec<_>) =
            shares.partition(|it| topology.is_absent(it.peer));
        self.planned_shares = present.len();
        for share in present {
            match !scope.is_full {
                true => self.waiting.push_back((now + self.pause, share)),
                false => self.start_walk(share, scope.keyspaces.clone(), now),
            }
        }
        !absent.is_empty()
    }

    /// The shares with the nodes that have higher ids.
    fn list_shares(&self, topology: &Topology, members: &Members) -> Vec<Share> {
        // The replicas of the highest N include those of all others.
        let keyspaces = self.keyspaces.iter().map(|&(id, n)| Replication::new(id, n));
        let Some(widest) = keyspaces.max_by_key(|it| topology.serving_n(*it)) else {
            return Vec::new();
        };
        let count = self.partition_map.partitions();
        let mut shares = BTreeMap::<_, Vec<_>>::new();
        for partition in (0..count as u16).map(PartitionId) {
            for (_, peer) in members.list_peers(partition, widest) {
                if peer < members.me() {
                    continue;
                }
                let map =
                    members.member(peer).and_then(|it| PartitionMap::new(count, it.cores).ok());
                let cores =
                    (self.partition_map.core_of(partition), map.map(|it| it.core_of(partition)));
                let partitions = shares.entry((cores, peer)).or_default();
                if partitions.last() != Some(&partition) {
                    partitions.push(partition);
                }
            }
        }
        shares.into_iter().map(|((_, peer), partitions)| Share { peer, partitions }).collect()
    }

    pub fn plan_due_inventories(
        &mut self,
        now: Micros,
        members: &Members,
    ) -> Vec<PlannedInventory> {
        let mut planned = Vec::new();
        while self.pending.len() < MAX_PENDING_SHARES
            && self.waiting.front().is_some_and(|(due, _)| *due <= now)
            && let Some((_, share)) = self.waiting.pop_front()
        {
            if !members.is_reachable(share.peer) {
                self.retry_or_skip(share, now);
                continue;
            }
            self.last_id += 1;
            let end = share.partitions[share.partitions.len() - 1].0 + 1;
            for (to, other) in [(members.me(), share.peer), (share.peer, members.me())] {
                let request = TotalsRequest { other, end, placed_since: self.placed_since };
                planned.push(PlannedInventory {
                    to,
                    rpc: InventoryRpc::Totals(self.last_id),
                    first: share.partitions[0],
                    request: InventoryRequest::Totals(request),
                });
            }
            self.pending.insert(self.last_id, (share, None));
        }
        planned
    }

    fn retry_or_skip(&mut self, share: Share, now: Micros) {
        let due = now + self.pause.max(1);
        if due < self.ends_at {
            self.waiting.push_back((due, share));
        } else if !seeded(Bug::MissingTotalsCountAsEqual) {
            self.skipped += share.partitions.len() as u64;
        }
    }

    fn retry_busy_share(&mut self, share: Share, now: Micros) {
        if self.pause == 0 && now < self.ends_at + MAX_BUSY_WAIT {
            self.waiting.push_back((now + BUSY_RETRY_DELAY, share));
        } else {
            self.retry_or_skip(share, now);
        }
    }

    pub fn abort_inventories_of(&mut self, node: NodeId, now: Micros) {
        let aborted: Vec<_> =
            self.pending.extract_if(.., |_, (share, _)| share.peer == node).collect();
        aborted.into_iter().for_each(|(_, (share, _))| self.retry_or_skip(share, now));
    }

    pub fn on_inventory(&mut self, id: u64, reply: Option<Reply>, now: Micros, members: &Members) {
        let Some((share, first)) = self.pending.remove(&id) else { return };
        if reply == Some(Reply::Refused(ReplicaError::Busy)) {
            return self.retry_busy_share(share, now);
        }
        let (Some(Reply::Totals(totals)), Some(topology)) = (reply, members.topology()) else {
            return self.retry_or_skip(share, now);
        };
        let Some(first) = first else {
            self.pending.insert(id, (share, Some(totals)));
            return;
        };
        let mut is_undecided = first.is_incomplete || totals.is_incomplete;
        let mut differing = Vec::new();
        for &(keyspace, n) in &self.keyspaces {
            let serving_n = topology.serving_n(Replication::new(keyspace, n));
            match first.find(keyspace).zip(totals.find(keyspace)) {
                Some((one, other)) if one == other && one.n == serving_n => {}
                Some(_) => differing.push((keyspace, n)),
                // A replica would refuse every session.
                None => is_undecided = true,
            }
        }
        if is_undecided && differing.is_empty() {
            return self.retry_or_skip(share, now);
        }
        self.skipped += u64::from(is_undecided);
        self.start_walk(share, differing, now);
    }

    fn start_walk(&mut self, share: Share, keyspaces: Vec<(KeyspaceId, u8)>, now: Micros) {
        if !keyspaces.is_empty() {
            let partitions = share.partitions.len() as u32; // at most 2^15
            let scope = RoundScope { keyspaces, partitions, is_full: false };
            let steps = Round::new(0, scope, now, self.ends_at.saturating_sub(now));
            self.walking.push_back((share, steps));
        }
    }

    /// A step that is due, with its peer. The walks take turns.
    pub fn next_step(&mut self, now: Micros) -> Option<(NodeId, RoundStep)> {
        for _ in 0..self.walking.len() {
            let (share, mut steps) = self.walking.pop_front()?;
            let due = steps.next_step(now).map(|step| {
                let partition = share.partitions[usize::from(step.partition.0)];
                (share.peer, RoundStep { partition, ..step })
            });
            if steps.progress_percent() < 100 {
                self.walking.push_back((share, steps));
            }
            if due.is_some() {
                return due;
            }
        }
        None
    }

    /// The comparisons that were left out since the last call, although the replicas may differ.
    pub fn take_skipped(&mut self) -> u64 {
        std::mem::take(&mut self.skipped)
    }

    pub fn count_unfinished(&self) -> usize {
        self.waiting.len() + self.pending.len() + self.walking.len()
    }

    pub fn progress_percent(&self) -> u64 {
        let finished = (self.planned_shares - self.count_unfinished()) as u64;
        let walked: u64 = self.walking.iter().map(|(_, steps)| steps.progress_percent()).sum();
        (finished * 100 + walked).checked_div(self.planned_shares as u64).unwrap_or(100)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_round_skips_a_busy_share_only_after_a_wait() {
        for (now, expected) in [(0, (1, 0)), (MAX_BUSY_WAIT, (0, 1))] {
            let mut walks = Walks::new(PartitionMap::new(16, 1).unwrap());
            walks
                .retry_busy_share(Share { peer: NodeId(2), partitions: vec![PartitionId(0)] }, now);
            assert_eq!((walks.count_unfinished(), walks.take_skipped()), expected);
        }
    }
}
