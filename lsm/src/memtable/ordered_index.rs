//! Ordered index of the memtable: a B+ tree that finds the predecessor of a key.
//!
//! The keys form a linked list in order, so scans never touch the tree and positions survive
//! inserts. Entries carry abbreviated keys ([`crate::prefix`]), so that most comparisons stay
//! within one node. Keys are never removed.

use super::arena::Segments;
use crate::prefetch::{prefetch, prefetch_bytes};
use std::cmp::Ordering;
use zerocopy::IntoBytes;

const FANOUT: usize = 64;

/// Sorted entries: abbreviated keys and record indices. In an inner node, entry `i` is the smallest
/// key under child `i`.
#[derive(Debug)]
struct Node {
    len: usize,
    prefixes: [u128; FANOUT],
    keys: [u32; FANOUT],
}

impl Node {
    fn empty() -> Self {
        Node { len: 0, prefixes: [0; FANOUT], keys: [0; FANOUT] }
    }

    /// Number of entries before the target; `order` compares the key at a record index with it.
    fn find_rank(&self, target: u128, order: &mut impl FnMut(u32) -> Ordering) -> usize {
        let prefixes = &self.prefixes[..self.len];
        let low = prefixes.partition_point(|p| *p < target);
        if prefixes.get(low) != Some(&target) {
            return low;
        }
        let ties = prefixes[low..].partition_point(|p| *p == target);
        low + self.keys[low..low + ties].partition_point(|k| order(*k) == Ordering::Less)
    }

    fn insert(&mut self, at: usize, prefix: u128, key: u32) {
        self.prefixes.copy_within(at..self.len, at + 1);
        self.keys.copy_within(at..self.len, at + 1);
        self.prefixes[at] = prefix;
        self.keys[at] = key;
        self.len += 1;
    }

    fn split_off(&mut self, at: usize) -> Node {
        let mut right = Node::empty();
        right.len = self.len - at;
        right.prefixes[..right.len].copy_from_slice(&self.prefixes[at..self.len]);
        right.keys[..right.len].copy_from_slice(&self.keys[at..self.len]);
        self.len = at;
        right
    }
}

#[derive(Debug)]
struct InnerNode {
    node: Node,
    children: [u32; FANOUT],
}

impl InnerNode {
    fn insert(&mut self, at: usize, prefix: u128, key: u32, child: u32) {
        self.children.copy_within(at..self.node.len, at + 1);
        self.children[at] = child;
        self.node.insert(at, prefix, key);
    }

    fn split_off(&mut self, at: usize) -> InnerNode {
        let mut children = [0; FANOUT];
        children[..self.node.len - at].copy_from_slice(&self.children[at..self.node.len]);
        InnerNode { node: self.node.split_off(at), children }
    }
}

/// The right half of a split node, to be inserted into the parent.
struct SplitNode {
    prefix: u128,
    key: u32,
    child: u32,
}

/// Maximum number of inner levels; suffices for 2^32 keys: all nodes are at least half full, except
/// the last of each level.
const MAX_HEIGHT: usize = 32;

#[derive(Debug, Default)]
pub(super) struct OrderedIndex {
    leaves: Segments<Node, 16>,
    inners: Segments<InnerNode, 16>,
    root: u32,
    /// Inner levels above the leaves.
    height: usize,
}

impl OrderedIndex {
    /// The last key before the target.
    pub fn find_predecessor(
        &self,
        target: u128,
        mut order: impl FnMut(u32) -> Ordering,
    ) -> Option<u32> {
        if self.leaves.len() == 0 {
            return None;
        }
        let mut at = self.root;
        for _ in 0..self.height {
            let inner = &self.inners[at];
            at = inner.children[inner.node.find_rank(target, &mut order).saturating_sub(1)];
        }
        let leaf = &self.leaves[at];
        // Any leaf but the first was chosen because its smallest key is before the target.
        leaf.key_before(leaf.find_rank(target, &mut order))
    }

    /// Inserts a new key; returns its predecessor.
    pub fn insert(
        &mut self,
        prefix: u128,
        key: u32,
        mut order: impl FnMut(u32) -> Ordering,
    ) -> Option<u32> {
        if self.leaves.len() == 0 {
            self.root = self.leaves.push(Node::empty());
        }
        let mut path = [(0, 0); MAX_HEIGHT];
        let mut at = self.root;
        for step in &mut path[..self.height] {
            let inner = &mut self.inners[at];
            let rank = inner.node.find_rank(prefix, &mut order);
            if rank == 0 {
                // The new key becomes the smallest of this subtree.
                inner.node.prefixes[0] = prefix;
                inner.node.keys[0] = key;
            }
            let child = rank.saturating_sub(1);
            *step = (at, child);
            at = inner.children[child];
        }
        let leaf = &self.leaves[at];
        // Otherwise each step of the search misses the processor cache: 8 % of a write of 100 bytes.
        prefetch(&leaf.len);
        prefetch_bytes(leaf.prefixes.as_bytes());
        prefetch_bytes(leaf.keys.as_bytes());
        let rank = leaf.find_rank(prefix, &mut order);
        let before = leaf.key_before(rank);
        let mut split = self.insert_leaf(at, rank, prefix, key);
        for &(inner, child) in path[..self.height].iter().rev() {
            let Some(new) = split else { return before };
            split = self.insert_inner(inner, child + 1, new);
        }
        if let Some(new) = split {
            self.add_root(new);
        }
        before
    }

    fn insert_leaf(&mut self, at: u32, rank: usize, prefix: u128, key: u32) -> Option<SplitNode> {
        let leaf = &mut self.leaves[at];
        if leaf.len < FANOUT {
            leaf.insert(rank, prefix, key);
            return None;
        }
        // Appending leaves the old leaf full, so keys inserted in order fill the tree.
        let middle = if rank == FANOUT { FANOUT } else { FANOUT / 2 };
        let mut right = leaf.split_off(middle);
        if rank > middle || middle == FANOUT {
            right.insert(rank - middle, prefix, key);
        } else {
            leaf.insert(rank, prefix, key);
        }
        Some(SplitNode {
            prefix: right.prefixes[0],
            key: right.keys[0],
            child: self.leaves.push(right),
        })
    }

    fn insert_inner(&mut self, at: u32, rank: usize, new: SplitNode) -> Option<SplitNode> {
        let inner = &mut self.inners[at];
        if inner.node.len < FANOUT {
            inner.insert(rank, new.prefix, new.key, new.child);
            return None;
        }
        let middle = if rank == FANOUT { FANOUT } else { FANOUT / 2 };
        let mut right = inner.split_off(middle);
        if rank > middle || middle == FANOUT {
            right.insert(rank - middle, new.prefix, new.key, new.child);
        } else {
            inner.insert(rank, new.prefix, new.key, new.child);
        }
        Some(SplitNode {
            prefix: right.node.prefixes[0],
            key: right.node.keys[0],
            child: self.inners.push(right),
        })
    }

    fn add_root(&mut self, right: SplitNode) {
        assert!(self.height < MAX_HEIGHT, "the ordered index exceeds {MAX_HEIGHT} levels");
        let mut left = self.root;
        for _ in 0..self.height {
            left = self.inners[left].children[0];
        }
        let leftmost = &self.leaves[left];
        let mut root = InnerNode { node: Node::empty(), children: [0; FANOUT] };
        root.insert(0, leftmost.prefixes[0], leftmost.keys[0], self.root);
        root.insert(1, right.prefix, right.key, right.child);
        self.root = self.inners.push(root);
        self.height += 1;
    }

    pub fn memory_bytes(&self) -> usize {
        self.leaves.memory_bytes() + self.inners.memory_bytes()
    }
}

impl Node {
    fn key_before(&self, rank: usize) -> Option<u32> {
        rank.checked_sub(1).map(|at| self.keys[at])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_index(numbers: impl Iterator<Item = u64>) -> (OrderedIndex, Vec<u64>) {
        let mut order = OrderedIndex::default();
        let mut stored = Vec::new();
        for n in numbers {
            let id = stored.len() as u32;
            // The upper bits are decided by the abbreviated key, the rest by full comparison.
            let before = order.insert(u128::from(n >> 8), id, |k| compare_stored(&stored, k, n));
            let expected = stored.iter().copied().filter(|m| *m < n).max();
            assert_eq!(before.map(|k| stored[k as usize]), expected);
            stored.push(n);
        }
        (order, stored)
    }

    fn compare_stored(stored: &[u64], k: u32, n: u64) -> Ordering {
        stored[k as usize].cmp(&n)
    }

    #[test]
    fn any_insertion_order_yields_the_right_predecessors() {
        let shuffled = (0..6000u64).map(|i| i * 2_654_435_761 % 65_537);
        for numbers in
            [shuffled.collect::<Vec<_>>(), (0..6000).collect(), (0..6000).rev().collect()]
        {
            let (order, stored) = build_index(numbers.into_iter());
            for n in (0..66_000).step_by(37) {
                let found =
                    order.find_predecessor(u128::from(n >> 8), |k| compare_stored(&stored, k, n));
                let expected = stored.iter().copied().filter(|m| *m < n).max();
                assert_eq!(found.map(|k| stored[k as usize]), expected, "before {n}");
            }
        }
    }

    #[test]
    fn ordered_inserts_fill_the_leaves() {
        let (order, stored) = build_index(0..4096);
        assert_eq!(order.leaves.len(), stored.len() / FANOUT);
    }
}
