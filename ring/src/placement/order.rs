//! Orders the nodes within each preference list.
//!
//! A keyspace with N = 1 uses only the first node of each preference list, so every prefix must
//! be balanced. Nodes are exchanged only within a preference list, so nothing moves for keyspaces
//! that use all of it.

use std::collections::VecDeque;

/// Balances the prefixes of all preference lists with as few exchanges as possible.
pub(super) fn order_lists(
    mut lists: Vec<Vec<u16>>,
    racks: &[u16],
    nodes: usize,
    replicas: usize,
) -> Vec<Vec<u16>> {
    lists.iter_mut().for_each(|list| spread_racks(list, racks));
    let mut held = vec![0; nodes];
    lists.iter().flatten().for_each(|node| held[usize::from(*node)] += 1);
    for column in 0..replicas.saturating_sub(1) {
        Column { column, replicas, held: &held, racks }.balance_prefix(&mut lists);
    }
    lists
}

fn count_earlier_on_rack(list: &[u16], racks: &[u16], at: usize) -> usize {
    let rack = racks[usize::from(list[at])];
    list[..at].iter().filter(|node| racks[usize::from(**node)] == rack).count()
}

/// Puts the first node of every rack before the second node of any rack.
fn spread_racks(list: &mut [u16], racks: &[u16]) {
    let mut ranked: Vec<_> =
        (0..list.len()).map(|at| (count_earlier_on_rack(list, racks, at), at, list[at])).collect();
    ranked.sort_unstable();
    for (slot, (.., node)) in list.iter_mut().zip(ranked) {
        *slot = node;
    }
}

/// Balances the prefix that ends with one column of the preference lists. Earlier columns are
/// final.
struct Column<'a> {
    column: usize,
    replicas: usize,
    /// Partitions of each node.
    held: &'a [usize],
    racks: &'a [u16],
}

impl Column<'_> {
    fn compute_min_slots(&self, node: usize) -> usize {
        self.held[node] * (self.column + 1) / self.replicas
    }

    fn compute_max_slots(&self, node: usize) -> usize {
        (self.held[node] * (self.column + 1)).div_ceil(self.replicas)
    }

    fn balance_prefix(&self, lists: &mut [Vec<u16>]) {
        let mut count = vec![0; self.held.len()];
        for list in lists.iter() {
            list.iter().take(self.column + 1).for_each(|node| count[usize::from(*node)] += 1);
        }
        for node in 0..count.len() {
            while count[node] > self.compute_max_slots(node) {
                let ends: Vec<_> =
                    (0..count.len()).map(|to| count[to] < self.compute_max_slots(to)).collect();
                let Some(last) = self.shift_slot(node, &ends, lists, true) else { break };
                count[node] -= 1;
                count[last] += 1;
            }
            while count[node] < self.compute_min_slots(node) {
                let ends: Vec<_> = (0..count.len())
                    .map(|from| count[from] > self.compute_min_slots(from))
                    .collect();
                let Some(last) = self.shift_slot(node, &ends, lists, false) else { break };
                count[node] += 1;
                count[last] -= 1;
            }
        }
    }

    /// Changes the number of slots that `node` has in this column by one: down with `is_removal`,
    /// up without. Uses the shortest chain of exchanges that ends at a node in `ends`, and returns
    /// that node.
    fn shift_slot(
        &self,
        node: usize,
        ends: &[bool],
        lists: &mut [Vec<u16>],
        is_removal: bool,
    ) -> Option<usize> {
        let mut reached_by = vec![None; self.held.len()];
        let mut found = None;
        let mut queue = VecDeque::from([node]);
        'search: while let Some(from) = queue.pop_front() {
            for (at, list) in lists.iter().enumerate() {
                for later in self.column + 1..list.len() {
                    let here = usize::from(list[self.column]);
                    let there = usize::from(list[later]);
                    let (near, far) = if is_removal { (here, there) } else { (there, here) };
                    let is_new = near == from && far != node && reached_by[far].is_none();
                    if !is_new || !self.can_exchange(list, later) {
                        continue;
                    }
                    reached_by[far] = Some((from, at, later));
                    if ends[far] {
                        found = Some(far);
                        break 'search;
                    }
                    queue.push_back(far);
                }
            }
        }
        let mut to = found?;
        while let Some((from, at, later)) = reached_by[to] {
            lists[at].swap(self.column, later);
            to = from;
        }
        found
    }

    /// Whether the prefix is on at least as many racks after exchanging this column with a later
    /// one.
    fn can_exchange(&self, list: &[u16], later: usize) -> bool {
        !self.is_rack_in_prefix(list, later) || self.is_rack_in_prefix(list, self.column)
    }

    fn is_rack_in_prefix(&self, list: &[u16], at: usize) -> bool {
        let rack = self.racks[usize::from(list[at])];
        list[..self.column].iter().any(|node| self.racks[usize::from(*node)] == rack)
    }
}
