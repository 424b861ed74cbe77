//! Creates a placement table and derives the next one from it with few moves.
//!
//! A node loses only replicas above its quota, and only to nodes below theirs. Deterministic: every
//! node computes the same result from the same nodes and the same previous placement table.

use std::collections::VecDeque;

use super::order;
use super::partition::MAX_PARTITIONS;
use super::quota::{Quotas, compute_quotas};
use super::table::{
    EMPTY, MAX_NODES, MAX_RACK_BYTES, MAX_REPLICAS, PlacedNode, PlacementTable,
    PlacementTableError, hash_tie_breaker,
};
use crate::ids::Epoch;

impl PlacementTable {
    /// Creates the first placement table of a cluster.
    pub fn create(
        epoch: Epoch,
        partitions: u32,
        max_replicas: u8,
        nodes: Vec<PlacedNode>,
    ) -> Result<PlacementTable, PlacementTableError> {
        if !partitions.is_power_of_two() || partitions > MAX_PARTITIONS {
            return Err(PlacementTableError::Partitions(partitions));
        }
        if max_replicas == 0 || max_replicas > MAX_REPLICAS {
            return Err(PlacementTableError::Replicas(max_replicas));
        }
        let slots = vec![EMPTY; partitions as usize * usize::from(max_replicas)];
        let empty = PlacementTable { epoch, max_replicas, nodes: Vec::new(), slots };
        empty.rebalance(epoch, nodes)
    }

    /// Derives the next placement table, with the same partitions on these nodes. Nodes may be
    /// added or removed, or have another weight or rack.
    pub fn rebalance(
        &self,
        epoch: Epoch,
        mut nodes: Vec<PlacedNode>,
    ) -> Result<PlacementTable, PlacementTableError> {
        nodes.sort();
        let are_distinct = nodes.windows(2).all(|pair| pair[0].id != pair[1].id);
        let has_weight = nodes.iter().any(|node| node.weight > 0);
        if !are_distinct || !has_weight || nodes.len() > MAX_NODES {
            return Err(PlacementTableError::Nodes(nodes.len()));
        }
        let mut rack_lengths = nodes.iter().map(|node| node.rack.len());
        if let Some(too_long) = rack_lengths.find(|len| *len > MAX_RACK_BYTES) {
            return Err(PlacementTableError::Rack(too_long));
        }
        let mut plan = Plan::new(self, nodes);
        plan.fill_lists();
        plan.separate_racks();
        plan.balance_replicas();
        let Plan { nodes, lists, quotas, racks, .. } = plan;
        let lists = order::order_lists(lists, &racks, nodes.len(), quotas.replicas);
        let max_replicas = usize::from(self.max_replicas);
        let mut slots = Vec::with_capacity(lists.len() * max_replicas);
        for list in lists {
            let padded = list.iter().copied().chain(std::iter::repeat(EMPTY));
            slots.extend(padded.take(max_replicas));
        }
        Ok(PlacementTable { epoch, max_replicas: self.max_replicas, nodes, slots })
    }
}

/// A placement table under construction. Nodes are indexes of `nodes`, partitions are indexes of
/// `lists`.
struct Plan {
    nodes: Vec<PlacedNode>,
    /// A number for the rack of each node.
    racks: Vec<u16>,
    quotas: Quotas,
    /// The nodes of each partition.
    lists: Vec<Vec<u16>>,
    /// Number of partitions of each node.
    held: Vec<usize>,
    /// How much each node lacks, in millionths of its quota; 0 at or above the quota. Cached,
    /// because a plan for a thousand nodes reads it tens of millions of times.
    deficits: Vec<u64>,
}

impl Plan {
    /// Starts with the replicas of the old placement table whose nodes remain.
    fn new(old: &PlacementTable, nodes: Vec<PlacedNode>) -> Plan {
        let mut names: Vec<&str> = nodes.iter().map(|node| node.rack.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        let rack = |node: &PlacedNode| names.binary_search(&node.rack.as_str()).unwrap_or(0) as u16;
        let racks: Vec<u16> = nodes.iter().map(rack).collect(); // at most MAX_NODES
        let new_index: Vec<Option<u16>> = old
            .nodes
            .iter()
            .map(|node| nodes.binary_search_by_key(&node.id, |new| new.id).ok())
            .map(|at| at.filter(|at| nodes[*at].weight > 0).map(|at| at as u16))
            .collect();
        let to_new = |slot: &u16| new_index.get(usize::from(*slot)).copied().flatten();
        let max_replicas = usize::from(old.max_replicas);
        let old_lists = old.slots.chunks(max_replicas);
        let mut lists: Vec<Vec<u16>> =
            old_lists.map(|list| list.iter().filter_map(to_new).collect()).collect();
        let mut held = vec![0; nodes.len()];
        lists.iter().flatten().for_each(|node| held[usize::from(*node)] += 1);
        let quotas = compute_quotas(&nodes, lists.len(), max_replicas, &held);
        for list in &mut lists {
            for extra in list.drain(quotas.replicas.min(list.len())..) {
                held[usize::from(extra)] -= 1;
            }
        }
        let deficits = vec![0; nodes.len()];
        let mut plan = Plan { nodes, racks, quotas, lists, held, deficits };
        (0..plan.nodes.len()).for_each(|node| plan.update_deficit(node));
        plan
    }

    /// Whether `node` may join the preference list once `leaving` has left it: it is not in the
    /// list, and its rack has room.
    fn can_join(&self, list: &[u16], leaving: Option<u16>, node: u16) -> bool {
        let rack = self.racks[usize::from(node)];
        let mut same_rack = 0;
        for other in list {
            if *other == node {
                return false;
            }
            let is_counted = Some(*other) != leaving && self.racks[usize::from(*other)] == rack;
            same_rack += usize::from(is_counted);
        }
        same_rack < self.quotas.per_rack
    }

    /// Must run after each change of a node's number of partitions. A quota is far below a million,
    /// so the deficit of a node that lacks one partition is above 0.
    fn update_deficit(&mut self, node: usize) {
        let quota = self.quotas.of_node[node];
        let held = self.held[node];
        let lacking = quota.saturating_sub(held) as u64;
        self.deficits[node] = lacking * 1_000_000 / quota.max(1) as u64;
    }

    /// The node with the largest deficit that may take the partition in place of `leaving`.
    fn find_receiver(&self, partition: usize, leaving: Option<u16>) -> Option<u16> {
        let list = &self.lists[partition];
        let mut best = (1, 0);
        let mut found = None;
        for (node, deficit) in self.deficits.iter().enumerate() {
            // Most nodes fail the first, cheap condition.
            if *deficit < best.0 || !self.can_join(list, leaving, node as u16) {
                continue;
            }
            // The cast is safe: there are at most 2^15 partitions.
            let rank = (*deficit, hash_tie_breaker(partition as u16, self.nodes[node].id));
            if rank >= best {
                best = rank;
                found = Some(node as u16);
            }
        }
        found
    }

    /// Adds missing replicas, to nodes below their quota where possible.
    fn fill_lists(&mut self) {
        for replica in 0..self.quotas.replicas {
            for partition in 0..self.lists.len() {
                if self.lists[partition].len() > replica {
                    continue;
                }
                let receiver = self.find_receiver(partition, None);
                if let Some(node) = receiver.or_else(|| self.find_least_loaded(partition)) {
                    self.lists[partition].push(node);
                    self.held[usize::from(node)] += 1;
                    self.update_deficit(usize::from(node));
                }
            }
        }
    }

    /// The node with the fewest partitions, on a rack with room if there is one. Ignores quotas;
    /// [`balance_replicas`](Plan::balance_replicas) restores them.
    fn find_least_loaded(&self, partition: usize) -> Option<u16> {
        let list = &self.lists[partition];
        (0..self.nodes.len() as u16)
            .filter(|node| self.nodes[usize::from(*node)].weight > 0 && !list.contains(node))
            .min_by_key(|node| (!self.can_join(list, None, *node), self.held[usize::from(*node)]))
    }

    fn replace_node(&mut self, partition: usize, leaving: u16, joining: u16) {
        if let Some(slot) = self.lists[partition].iter_mut().find(|node| **node == leaving) {
            *slot = joining;
            self.held[usize::from(leaving)] -= 1;
            self.held[usize::from(joining)] += 1;
            self.update_deficit(usize::from(leaving));
            self.update_deficit(usize::from(joining));
        }
    }

    fn count_on_rack(&self, list: &[u16], rack: u16) -> usize {
        list.iter().filter(|node| self.racks[usize::from(**node)] == rack).count()
    }

    fn is_over_quota(&self, node: usize) -> bool {
        self.held[node] > self.quotas.of_node[node]
    }

    /// Moves replicas off racks that have too many of a partition, where another rack has room.
    fn separate_racks(&mut self) {
        for partition in 0..self.lists.len() {
            for leaving in self.lists[partition].clone() {
                let rack = self.racks[usize::from(leaving)];
                let list = &self.lists[partition];
                if self.count_on_rack(list, rack) <= self.quotas.per_rack {
                    continue;
                }
                let joining = (0..self.nodes.len() as u16)
                    .filter(|node| self.nodes[usize::from(*node)].weight > 0)
                    .filter(|node| self.can_join(list, Some(leaving), *node))
                    .max_by_key(|node| {
                        let at = usize::from(*node);
                        let quota = self.quotas.of_node[at];
                        let held = self.held[at];
                        (
                            quota as i64 - held as i64,
                            hash_tie_breaker(partition as u16, self.nodes[at].id),
                        )
                    });
                if let Some(joining) = joining {
                    self.replace_node(partition, leaving, joining);
                }
            }
        }
    }

    /// Moves replicas from nodes above their quota to nodes below it.
    fn balance_replicas(&mut self) {
        let mut is_stuck = vec![false; self.nodes.len()];
        loop {
            let fullest = (0..self.nodes.len())
                .filter(|node| self.is_over_quota(*node) && !is_stuck[*node])
                .max_by_key(|node| self.held[*node] - self.quotas.of_node[*node]);
            let Some(giver) = fullest else { return };
            if !self.move_directly(giver as u16) && !self.move_by_chain(giver as u16) {
                is_stuck[giver] = true;
            }
        }
    }

    /// Moves one replica to a node below its quota.
    fn move_directly(&mut self, giver: u16) -> bool {
        let id = self.nodes[usize::from(giver)].id;
        let mut partitions: Vec<usize> =
            (0..self.lists.len()).filter(|p| self.lists[*p].contains(&giver)).collect();
        partitions.sort_unstable_by_key(|partition| hash_tie_breaker(*partition as u16, id));
        for partition in partitions {
            if let Some(receiver) = self.find_receiver(partition, Some(giver)) {
                self.replace_node(partition, giver, receiver);
                return true;
            }
        }
        false
    }

    /// Moves one replica to a node that passes another one on, and so on, until a node below its
    /// quota receives one. Needed when racks rule out every direct move. Takes the shortest chain.
    fn move_by_chain(&mut self, giver: u16) -> bool {
        let mut reached_by: Vec<Option<(u16, usize)>> = vec![None; self.nodes.len()];
        let mut queue = VecDeque::from([giver]);
        while let Some(from) = queue.pop_front() {
            for partition in 0..self.lists.len() {
                if !self.lists[partition].contains(&from) {
                    continue;
                }
                for to in 0..self.nodes.len() as u16 {
                    let at = usize::from(to);
                    let is_excluded =
                        to == giver || reached_by[at].is_some() || self.nodes[at].weight == 0;
                    if is_excluded || !self.can_join(&self.lists[partition], Some(from), to) {
                        continue;
                    }
                    reached_by[at] = Some((from, partition));
                    if self.deficits[at] > 0 {
                        let before = self.held[usize::from(giver)];
                        self.apply_chain(giver, to, &reached_by);
                        return self.held[usize::from(giver)] < before;
                    }
                    queue.push_back(to);
                }
            }
        }
        false
    }

    /// Makes the moves of a chain, last first. Each was checked against the original preference
    /// lists, so a move is skipped if an earlier one of the same partition has made it invalid.
    fn apply_chain(&mut self, giver: u16, last: u16, reached_by: &[Option<(u16, usize)>]) {
        let mut to = last;
        while to != giver {
            let Some((from, partition)) = reached_by[usize::from(to)] else { return };
            if self.can_join(&self.lists[partition], Some(from), to) {
                self.replace_node(partition, from, to);
            }
            to = from;
        }
    }
}
