//! Leaves: 256 classes of keys, chosen by hash, which a scan can select.

use crate::key_hash;

/// The partition at the start of a key does not affect its leaf.
const PARTITION_BYTES: usize = 2;

/// The lowest byte of the hash of a key without its partition. Part of the SSTable format.
#[inline]
pub fn leaf_of_key(key: &[u8]) -> u8 {
    key_hash(key.get(PARTITION_BYTES..).unwrap_or_default()) as u8
}

/// A set of leaves; leaf `n` is bit `n % 8` of byte `n / 8`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LeafMask(pub(crate) [u8; LeafMask::BYTES]);

impl LeafMask {
    pub(crate) const BYTES: usize = 32;

    pub(crate) fn insert(&mut self, leaf: u8) {
        self.0[usize::from(leaf / 8)] |= 1 << (leaf % 8);
    }

    pub(crate) fn contains_key(&self, key: &[u8]) -> bool {
        let leaf = leaf_of_key(key);
        self.0[usize::from(leaf / 8)] & (1 << (leaf % 8)) != 0
    }

    pub(crate) fn is_disjoint(&self, other: &LeafMask) -> bool {
        self.0.iter().zip(&other.0).all(|(ours, theirs)| ours & theirs == 0)
    }
}

impl FromIterator<u8> for LeafMask {
    fn from_iter<I: IntoIterator<Item = u8>>(leaves: I) -> Self {
        let mut mask = LeafMask::default();
        leaves.into_iter().for_each(|leaf| mask.insert(leaf));
        mask
    }
}
