//! Maps keys to partitions, and partitions to the cores of one node.

use std::ops::Range;

use thiserror::Error;

use super::subpartition::Subpartition;
use crate::hash::key_hash;
use crate::ids::{CoreId, PartitionId};

pub const MAX_PARTITIONS: u32 = 1 << 15;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PartitionMapError {
    #[error("{0} partitions are not supported: use a power of two from 1 to {MAX_PARTITIONS}")]
    Partitions(u32),
    /// A core would own no partition, or there is no core.
    #[error("{cores} data cores cannot share {partitions} partitions: use 1 to {partitions} cores")]
    Cores { cores: u16, partitions: u32 },
}

/// Divides the partitions among the data cores of a node: core `c` of `n` owns
/// `c*P/n .. (c+1)*P/n`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionMap {
    bits: u32,
    cores: u16,
}

impl PartitionMap {
    /// `partitions` must be a power of two.
    pub fn new(partitions: u32, cores: u16) -> Result<Self, PartitionMapError> {
        if !partitions.is_power_of_two() || partitions > MAX_PARTITIONS {
            return Err(PartitionMapError::Partitions(partitions));
        }
        if cores == 0 || u32::from(cores) > partitions {
            return Err(PartitionMapError::Cores { cores, partitions });
        }
        Ok(Self { bits: partitions.trailing_zeros(), cores })
    }

    #[inline]
    pub fn partitions(&self) -> u32 {
        1 << self.bits
    }

    /// Excludes the control core.
    #[inline]
    pub fn cores(&self) -> u16 {
        self.cores
    }

    /// The top bits of the hash.
    #[inline]
    pub fn partition_of_hash(&self, hash: u64) -> PartitionId {
        // Two shifts, because with one partition a single shift would be by 64, which overflows.
        let top = (hash >> 1) >> (63 - self.bits);
        PartitionId(top as u16) // at most 15 bits
    }

    #[inline]
    pub fn partition_of(&self, key: &[u8]) -> PartitionId {
        self.partition_of_hash(key_hash(key))
    }

    /// The leaf of a key, by which a placement table finds its replicas.
    #[inline]
    pub fn locate_key(&self, key: &[u8]) -> Subpartition {
        let hash = key_hash(key);
        Subpartition::of_hash(self.partition_of_hash(hash), hash)
    }

    /// The core that owns a partition; the last core for a partition that does not exist.
    #[inline]
    pub fn core_of(&self, partition: PartitionId) -> CoreId {
        // The inverse of the range formula: the largest c with c*P/n <= partition.
        let core = ((u32::from(partition.0) + 1) * u32::from(self.cores) - 1) >> self.bits;
        CoreId((core as u16).min(self.cores - 1)) // below 2^16 * 2^15 / 2^bits, then bounded
    }

    #[inline]
    pub fn core_of_key(&self, key: &[u8]) -> CoreId {
        self.core_of(self.partition_of(key))
    }

    /// The partitions a core owns; empty for a core that does not exist.
    pub fn range_of(&self, core: CoreId) -> Range<u16> {
        if core.0 >= self.cores {
            return 0..0;
        }
        let bound = |c: u32| ((c << self.bits) / u32::from(self.cores)) as u16; // at most 2^15
        bound(u32::from(core.0))..bound(u32::from(core.0) + 1)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn invalid_counts_are_refused() {
        assert_eq!(PartitionMap::new(0, 1), Err(PartitionMapError::Partitions(0)));
        assert_eq!(PartitionMap::new(1000, 1), Err(PartitionMapError::Partitions(1000)));
        assert_eq!(PartitionMap::new(1 << 16, 1), Err(PartitionMapError::Partitions(1 << 16)));
        assert_eq!(
            PartitionMap::new(8, 0),
            Err(PartitionMapError::Cores { cores: 0, partitions: 8 })
        );
        assert!(PartitionMap::new(8, 9).is_err());
    }

    #[test]
    fn single_partition_has_all_keys() {
        let map = PartitionMap::new(1, 1).unwrap();
        assert_eq!(map.partition_of_hash(u64::MAX), PartitionId(0));
        assert_eq!(map.core_of(PartitionId(0)), CoreId(0));
        assert_eq!(map.range_of(CoreId(0)), 0..1);
        assert_eq!(map.range_of(CoreId(1)), 0..0);
    }

    #[test]
    fn unknown_partition_belongs_to_the_last_core() {
        let map = PartitionMap::new(16, 3).unwrap();
        assert_eq!(map.core_of(PartitionId::NONE), CoreId(2));
        let widest = PartitionMap::new(MAX_PARTITIONS, 1 << 15).unwrap();
        assert_eq!(widest.core_of(PartitionId::NONE), CoreId((1 << 15) - 1));
    }

    proptest! {
        #[test]
        fn core_ranges_are_even_and_match_core_of(bits in 0_u32..=15, cores in 1_u16..300) {
            let partitions = 1_u32 << bits;
            let Ok(map) = PartitionMap::new(partitions, cores) else {
                prop_assert!(u32::from(cores) > partitions);
                return Ok(());
            };
            let mut next = 0;
            let share = partitions / u32::from(cores);
            for core in 0..cores {
                let range = map.range_of(CoreId(core));
                prop_assert_eq!(range.start, next);
                prop_assert!((share..=share + 1).contains(&(range.len() as u32)));
                for partition in range.clone() {
                    prop_assert_eq!(map.core_of(PartitionId(partition)), CoreId(core));
                }
                next = range.end;
            }
            prop_assert_eq!(u32::from(next), partitions);
        }

        #[test]
        fn partition_is_the_top_bits(hash: u64, bits in 1_u32..=15) {
            let map = PartitionMap::new(1 << bits, 1).unwrap();
            prop_assert_eq!(u64::from(map.partition_of_hash(hash).0), hash >> (64 - bits));
        }
    }
}
