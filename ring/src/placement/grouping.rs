//! Exchanges the moves of a plan for equally many that leave fewer pairs of nodes sharing data.

use super::plan::Plan;
use crate::hash::key_hash;

const ATTEMPTS_PER_MOVE: usize = 500;
/// Caps the search once a plan has more than 4,000 moves.
const MAX_ATTEMPTS: usize = 2_000_000;
/// The cost of the first partition that two nodes share; an integer, so that all nodes agree.
const NEW_PAIR_COST: i64 = 1 << 30;

/// A position in [`Grouping::partitions`].
#[derive(Clone, Copy)]
struct Slot {
    node: u16,
    index: usize,
}

/// A local search. Its only step lets two nodes exchange one partition each, which changes no
/// node's share.
pub(super) struct Grouping<'a, 'b> {
    plan: &'a mut Plan<'b>,
    /// The partitions of each node, without its fixed replicas.
    partitions: Vec<Vec<usize>>,
    /// For each pair of nodes, the number of partitions that both have.
    shared: Vec<u16>,
    /// The cost of one more common partition, by the number that a pair has already.
    costs: Vec<i64>,
    /// The slots whose partitions must be copied to their node.
    moves: Vec<Slot>,
    draws: u64,
}

impl<'a, 'b> Grouping<'a, 'b> {
    pub fn new(plan: &'a mut Plan<'b>) -> Self {
        let nodes = plan.nodes.len();
        let mut partitions = vec![Vec::new(); nodes];
        let mut shared = vec![0; nodes * (nodes + 1) / 2];
        let mut moves = Vec::new();
        for (partition, list) in plan.lists.iter().enumerate() {
            for (at, &node) in list.iter().enumerate() {
                list[..at].iter().for_each(|other| shared[locate_pair(node, *other)] += 1);
            }
            for &node in plan.movable_nodes(partition) {
                let of_node = &mut partitions[usize::from(node)];
                if !plan.old_lists[partition].contains(&node) {
                    moves.push(Slot { node, index: of_node.len() });
                }
                of_node.push(partition);
            }
        }
        let costs = compute_costs(plan);
        Grouping { plan, partitions, shared, costs, moves, draws: 0 }
    }

    pub fn reduce_sharing(mut self) {
        for attempt in 0..(self.moves.len() * ATTEMPTS_PER_MOVE).min(MAX_ATTEMPTS) {
            let moved = self.moves[attempt % self.moves.len()];
            if let Some(other) = self.draw_counterpart(moved)
                && self.can_exchange(moved, other)
                && self.exchange_partitions(moved, other) > 0
            {
                self.exchange_partitions(moved, other);
            }
        }
    }

    /// A number below `len`, from a fixed sequence.
    fn draw_index(&mut self, len: usize) -> Option<usize> {
        self.draws += 1;
        key_hash(&self.draws.to_le_bytes()).checked_rem(len as u64).map(|index| index as usize)
    }

    /// Another move, or a slot of a node that gives up the moved partition and may give up another
    /// one instead.
    fn draw_counterpart(&mut self, moved: Slot) -> Option<Slot> {
        let partition = self.partition(moved);
        let at = self.draw_index(self.plan.lists[partition].len())?;
        match self.plan.old_lists[partition].get(at) {
            Some(&node) if !self.plan.lists[partition].contains(&node) => {
                let index = self.draw_index(self.partitions[usize::from(node)].len())?;
                Some(Slot { node, index })
            }
            _ => self.draw_index(self.moves.len()).map(|at| self.moves[at]),
        }
    }

    fn partition(&self, slot: Slot) -> usize {
        self.partitions[usize::from(slot.node)][slot.index]
    }

    /// Whether an exchange respects the racks and adds no move.
    fn can_exchange(&self, a: Slot, b: Slot) -> bool {
        self.can_take_over(a, b.node)
            && self.can_take_over(b, a.node)
            && self.count_added_moves(a, b.node) + self.count_added_moves(b, a.node) <= 0
    }

    fn can_take_over(&self, slot: Slot, node: u16) -> bool {
        self.plan.can_join(&self.plan.lists[self.partition(slot)], Some(slot.node), node)
    }

    fn count_added_moves(&self, slot: Slot, node: u16) -> i8 {
        let old = &self.plan.old_lists[self.partition(slot)];
        i8::from(old.contains(&slot.node)) - i8::from(old.contains(&node))
    }

    /// Returns the added cost. A second call undoes the first.
    fn exchange_partitions(&mut self, a: Slot, b: Slot) -> i64 {
        let of_a = self.partition(a);
        let of_b = self.partition(b);
        self.partitions[usize::from(a.node)][a.index] = of_b;
        self.partitions[usize::from(b.node)][b.index] = of_a;
        self.replace_node(of_a, a.node, b.node) + self.replace_node(of_b, b.node, a.node)
    }

    /// Returns the added cost.
    fn replace_node(&mut self, partition: usize, leaving: u16, joining: u16) -> i64 {
        let mut cost = 0;
        for node in &mut self.plan.lists[partition] {
            if *node == leaving {
                *node = joining;
                continue;
            }
            let separated = &mut self.shared[locate_pair(*node, leaving)];
            *separated -= 1;
            cost -= self.costs[usize::from(*separated)];
            let united = &mut self.shared[locate_pair(*node, joining)];
            cost += self.costs[usize::from(*united)];
            *united += 1;
        }
        cost
    }
}

/// The k-th common partition of two nodes costs 1/k of the first. The discount ends at half of an
/// average node's partitions, so that the load of a failed node spreads over several copysets.
fn compute_costs(plan: &Plan<'_>) -> Vec<i64> {
    let max_discounted = plan.lists.iter().map(Vec::len).sum::<usize>() / plan.nodes.len() / 2;
    (0..=plan.lists.len())
        .map(|shared| if shared <= max_discounted { shared as i64 + 1 } else { 1 })
        .map(|divisor| NEW_PAIR_COST / divisor)
        .collect()
}

/// The index of an unordered pair of nodes in a triangular matrix.
fn locate_pair(a: u16, b: u16) -> usize {
    let high = usize::from(a.max(b));
    high * (high + 1) / 2 + usize::from(a.min(b))
}
