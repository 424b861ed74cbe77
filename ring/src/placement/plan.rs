//! Gives every node its quota of replicas with few moves.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};

use super::quota::{Quotas, compute_quotas};
use super::table::{PlacedNode, hash_tie_breaker};

/// Copysets of a node in a new cluster. With fewer, simultaneous failures lose data less often;
/// with more, the load of a failed node spreads over more nodes.
const COPYSETS_PER_NODE: usize = 4;
/// With finer deficits, the nodes whose quota was rounded up would be together in every copyset.
const DEFICIT_STEPS: u64 = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Chain {
    /// Passes on only replicas that move anyway, which adds no move.
    Redirecting,
    Moving,
}

/// A placement table under construction. Nodes are indexes of `nodes`, partitions are indexes of
/// `lists`.
pub(super) struct Plan<'a> {
    pub nodes: &'a [PlacedNode],
    /// A number for the rack of each node.
    pub racks: Vec<u16>,
    quotas: Quotas,
    /// The nodes of each partition.
    pub lists: Vec<Vec<u16>>,
    /// The length of the prefix of each preference list that an earlier plan has decided.
    pub fixed: usize,
    /// The nodes that have the data of each partition.
    pub old_lists: Vec<Vec<u16>>,
    /// Number of partitions of each node.
    held: Vec<usize>,
    /// How much each node lacks, in 16ths of its quota; 0 at or above the quota. Cached,
    /// because a plan for a thousand nodes reads it tens of millions of times.
    deficits: Vec<u64>,
    /// Pairs that this plan has put on one preference list, lower index first. Two nodes that
    /// shared all their copysets could not pass a replica to each other.
    pairs: BTreeSet<(u16, u16)>,
}

impl<'a> Plan<'a> {
    /// Starts to extend the equally long `lists` to `n` replicas, with those of `old_lists`.
    pub fn new(
        nodes: &'a [PlacedNode],
        old_lists: Vec<Vec<u16>>,
        mut lists: Vec<Vec<u16>>,
        n: usize,
    ) -> Self {
        let mut names: Vec<&str> = nodes.iter().map(|node| node.rack.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        let rack = |node: &PlacedNode| names.binary_search(&node.rack.as_str()).unwrap_or(0) as u16;
        let racks: Vec<u16> = nodes.iter().map(rack).collect(); // at most MAX_NODES
        let fixed = lists.first().map_or(0, Vec::len);
        for (list, old) in lists.iter_mut().zip(&old_lists) {
            let remaining: Vec<_> = old.iter().filter(|node| !list.contains(node)).collect();
            // The last nodes stay in their positions; earlier ones were displaced from the prefix.
            let displaced = remaining.len().saturating_sub(n - fixed);
            list.extend(remaining.into_iter().skip(displaced));
        }
        let mut held = vec![0; nodes.len()];
        lists.iter().flatten().for_each(|node| held[usize::from(*node)] += 1);
        let quotas = compute_quotas(nodes, lists.len(), n, &held);
        let deficits = vec![0; nodes.len()];
        let mut plan = Plan {
            nodes,
            racks,
            quotas,
            lists,
            fixed,
            old_lists,
            held,
            deficits,
            pairs: BTreeSet::new(),
        };
        (0..plan.nodes.len()).for_each(|node| plan.update_deficit(node));
        plan
    }

    /// Whether `node` may join the preference list once `leaving` has left it: it is not a
    /// replica yet, and its rack has room.
    pub fn can_join(&self, list: &[u16], leaving: Option<u16>, node: u16) -> bool {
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

    /// Must run after each change of a node's number of partitions.
    fn update_deficit(&mut self, node: usize) {
        let quota = self.quotas.of_node[node];
        let held = self.held[node];
        let lacking = quota.saturating_sub(held) as u64;
        self.deficits[node] = (lacking * DEFICIT_STEPS).div_ceil(quota.max(1) as u64);
    }

    /// The node with the largest deficit that may take the partition in place of `leaving`.
    fn find_receiver(&self, partition: usize, leaving: Option<u16>) -> Option<u16> {
        let list = &self.lists[partition];
        let mut best = (1, Reverse(usize::MAX), 0);
        let mut found = None;
        for (node, deficit) in self.deficits.iter().enumerate() {
            // Most nodes fail the first, cheap condition.
            if *deficit < best.0 || !self.can_join(list, leaving, node as u16) {
                continue;
            }
            let repeats = Reverse(self.count_repeated_pairs(list, node as u16));
            // The cast is safe: there are at most 2^15 partitions.
            let rank = (*deficit, repeats, hash_tie_breaker(partition as u16, self.nodes[node].id));
            if rank >= best {
                best = rank;
                found = Some(node as u16);
            }
        }
        found
    }

    fn count_repeated_pairs(&self, list: &[u16], node: u16) -> usize {
        list.iter().filter(|other| self.pairs.contains(&order_pair(node, **other))).count()
    }

    /// Adds missing replicas, to nodes below their quota where possible. A run of partitions gets
    /// the same nodes, so that they form one copyset.
    pub fn fill_lists(&mut self) {
        let per_node = self.lists.len() * (self.quotas.replicas - self.fixed) / self.nodes.len();
        let max_run = per_node.div_ceil(COPYSETS_PER_NODE);
        // Adjacent partitions share a data core; in this order each run covers all cores.
        let mut partitions: Vec<usize> = (0..self.lists.len()).collect();
        partitions.sort_unstable_by_key(|partition| partition.reverse_bits());
        let mut receivers = Vec::new();
        let mut run = 0;
        for partition in partitions {
            if run >= max_run || receivers.iter().any(|node| self.deficits[usize::from(*node)] == 0)
            {
                receivers.clear();
                run = 0;
            }
            receivers = self.fill_list(partition, &receivers);
            run += 1;
        }
    }

    /// Returns the added nodes. The `preferred` ones are rotated, so that they come first in turn.
    fn fill_list(&mut self, partition: usize, preferred: &[u16]) -> Vec<u16> {
        let present = self.lists[partition].len();
        for _ in present..self.quotas.replicas {
            let receiver = preferred
                .iter()
                .skip(1)
                .chain(preferred.first())
                .copied()
                .find(|node| self.can_join(&self.lists[partition], None, *node))
                .or_else(|| self.find_receiver(partition, None))
                .or_else(|| self.find_least_loaded(partition));
            let Some(node) = receiver else { break };
            self.pairs.extend(self.lists[partition].iter().map(|other| order_pair(node, *other)));
            self.lists[partition].push(node);
            self.held[usize::from(node)] += 1;
            self.update_deficit(usize::from(node));
        }
        self.lists[partition][present..].to_vec()
    }

    /// The nodes of a partition that this plan may replace.
    pub fn movable_nodes(&self, partition: usize) -> &[u16] {
        &self.lists[partition][self.fixed..]
    }

    /// The node with the fewest partitions, on a rack with room if there is one. Ignores quotas;
    /// [`balance_replicas`](Plan::balance_replicas) restores them.
    fn find_least_loaded(&self, partition: usize) -> Option<u16> {
        let list = &self.lists[partition];
        (0..self.nodes.len() as u16)
            .filter(|node| self.has_weight(*node) && !list.contains(node))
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

    fn has_weight(&self, node: u16) -> bool {
        self.nodes[usize::from(node)].weight > 0
    }

    fn is_over_quota(&self, node: usize) -> bool {
        self.held[node] > self.quotas.of_node[node]
    }

    /// Moves replicas off racks that have too many of a partition, where another rack has room.
    pub fn separate_racks(&mut self) {
        for partition in 0..self.lists.len() {
            for leaving in self.lists[partition].clone().into_iter().skip(self.fixed) {
                let rack = self.racks[usize::from(leaving)];
                let list = &self.lists[partition];
                if self.count_on_rack(list, rack) <= self.quotas.per_rack {
                    continue;
                }
                let joining = (0..self.nodes.len() as u16)
                    .filter(|node| self.has_weight(*node))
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
    pub fn balance_replicas(&mut self) {
        let mut is_stuck = vec![false; self.nodes.len()];
        loop {
            let fullest = (0..self.nodes.len())
                .filter(|node| self.is_over_quota(*node) && !is_stuck[*node])
                .max_by_key(|node| self.held[*node] - self.quotas.of_node[*node]);
            let Some(giver) = fullest else { return };
            if !self.move_by_chain(giver as u16, Chain::Redirecting)
                && !self.move_directly(giver as u16)
                && !self.move_by_chain(giver as u16, Chain::Moving)
            {
                is_stuck[giver] = true;
            }
        }
    }

    /// Moves one replica to a node below its quota.
    fn move_directly(&mut self, giver: u16) -> bool {
        let id = self.nodes[usize::from(giver)].id;
        let mut partitions: Vec<usize> =
            (0..self.lists.len()).filter(|p| self.movable_nodes(*p).contains(&giver)).collect();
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
    fn move_by_chain(&mut self, giver: u16, chain: Chain) -> bool {
        let mut reached_by: Vec<Option<(u16, usize)>> = vec![None; self.nodes.len()];
        let mut queue = VecDeque::from([giver]);
        while let Some(from) = queue.pop_front() {
            for partition in 0..self.lists.len() {
                if !self.movable_nodes(partition).contains(&from)
                    || (chain == Chain::Redirecting && self.old_lists[partition].contains(&from))
                {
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

fn order_pair(a: u16, b: u16) -> (u16, u16) {
    (a.min(b), a.max(b))
}
