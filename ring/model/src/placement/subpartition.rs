//! Subpartitions: the units of placement (decision 0067).
//!
//! A partition begins as one subpartition. Each *split* of the placement table halves the leaves
//! of every subpartition. Engine keys, cores, actors and messages stay with the partition, so a
//! split changes nothing but the table.

use std::fmt;

use crate::hash::key_hash;
use crate::ids::PartitionId;
use crate::leaves::{LeafSet, leaf_of};

/// After 8 splits a subpartition has a single leaf.
pub const MAX_SPLITS: u8 = 8;

/// Consecutive leaves of a partition. Denotes the same keys in every placement table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Subpartition {
    pub partition: PartitionId,
    /// A multiple of the number of leaves.
    first_leaf: u8,
    /// The subpartition has `256 >> splits` leaves.
    splits: u8,
}

impl Subpartition {
    pub const fn whole(partition: PartitionId) -> Self {
        Subpartition { partition, first_leaf: 0, splits: 0 }
    }

    /// The leaf of a key: it is within one subpartition of any placement table.
    #[inline]
    pub fn of_hash(partition: PartitionId, hash: u64) -> Self {
        Subpartition { partition, first_leaf: leaf_of(hash), splits: MAX_SPLITS }
    }

    /// See [`Self::of_hash`].
    pub fn of_key(partition: PartitionId, key: &[u8]) -> Self {
        Subpartition::of_hash(partition, key_hash(key))
    }

    /// The inverse of [`Self::index`].
    pub fn from_index(index: u16, splits: u8) -> Self {
        let splits = splits.min(MAX_SPLITS);
        let leaf = u32::from(index) << (MAX_SPLITS - splits);
        Subpartition { partition: PartitionId(index >> splits), first_leaf: leaf as u8, splits }
    }

    /// The position of the first leaf's preference list in a table with `splits` splits.
    #[inline]
    pub fn index(self, splits: u8) -> usize {
        (self.partition.index() << MAX_SPLITS | usize::from(self.first_leaf))
            >> (MAX_SPLITS - splits)
    }

    pub fn first_leaf(self) -> u8 {
        self.first_leaf
    }

    pub fn splits(self) -> u8 {
        self.splits
    }

    /// The subpartition of the first leaf after `splits` splits.
    pub fn align_to(self, splits: u8) -> Self {
        let first_leaf = self.first_leaf & !(0xFF_u16 >> splits) as u8;
        Subpartition { first_leaf, splits, ..self }
    }

    /// The subpartitions with these leaves after `splits` splits; itself if it is that small.
    pub fn split_to(self, splits: u8) -> impl Iterator<Item = Subpartition> + Clone + use<> {
        let splits = splits.clamp(self.splits, MAX_SPLITS);
        let first_leaves = (self.first_leaf..=self.last_leaf()).step_by(256 >> splits);
        first_leaves.map(move |first_leaf| Subpartition { first_leaf, splits, ..self })
    }

    fn last_leaf(self) -> u8 {
        self.first_leaf | (0xFF_u16 >> self.splits) as u8
    }

    pub fn leaves(self) -> LeafSet {
        LeafSet::from_range(self.first_leaf..=self.last_leaf())
    }
}

impl fmt::Display for Subpartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.splits {
            0 => self.partition.fmt(f),
            _ => write!(
                f,
                "leaves {} to {} of {}",
                self.first_leaf,
                self.last_leaf(),
                self.partition
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_key_is_in_exactly_one_subpartition(
            partition in 0_u16..128,
            hash: u64,
            splits in 0..=MAX_SPLITS,
        ) {
            let partition = PartitionId(partition);
            let all: Vec<_> = Subpartition::whole(partition).split_to(splits).collect();
            prop_assert_eq!(all.len(), 1 << splits);
            let mut containing = all.into_iter().filter(|it| it.leaves().contains(leaf_of(hash)));
            let leaf = Subpartition::of_hash(partition, hash);
            prop_assert_eq!(containing.next(), Some(leaf.align_to(splits)));
            prop_assert_eq!(containing.next(), None);
            let index = leaf.index(splits) as u16;
            prop_assert_eq!(Subpartition::from_index(index, splits), leaf.align_to(splits));
        }

        #[test]
        fn halves_have_the_leaves_of_their_parent(index in 0_u16..256, splits in 0..MAX_SPLITS) {
            let parent = Subpartition::from_index(index, splits);
            let halves: Vec<_> = parent.split_to(splits + 1).collect();
            prop_assert_eq!(halves.len(), 2);
            prop_assert_eq!(halves[1].index(splits + 1), usize::from(index) * 2 + 1);
            prop_assert_eq!(halves[0].leaves() | halves[1].leaves(), parent.leaves());
            prop_assert_eq!(halves[1].split_to(splits).collect::<Vec<_>>(), [halves[1]]);
        }
    }
}
