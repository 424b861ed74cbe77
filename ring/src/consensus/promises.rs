//! The promises of a data core, in memory of a fixed size.

use std::collections::BTreeMap;

use coronet_probe::{Bug, seeded};
use xxhash_rust::xxh3::xxh3_64;

use super::register::Ballot;
use crate::placement::subpartition::MAX_SPLITS;
use crate::{KeyspaceId, PartitionId, Subpartition};

/// 512 KiB.
const SETS: usize = 1 << 13;
/// A round is outbid without a rival only if so many other registers of its set have had later ones.
const SLOTS_PER_SET: usize = 4;

/// A register without a slot has promised the lowest ballot of its set, and takes that slot next.
#[derive(Debug, Clone, Copy, Default)]
struct Slot {
    owner: u64,
    ballot: Ballot,
}

/// The owner stores an upper bound for each partition, and raises the floor to it after a restart.
#[derive(Debug, Default)]
pub struct Promises {
    /// Empty until the first promise.
    sets: Vec<[Slot; SLOTS_PER_SET]>,
    floors: BTreeMap<PartitionId, Ballot>,
    highest: Ballot,
}

impl Promises {
    /// Covers all ballots that this core has seen, also in requests that it has refused.
    pub fn highest(&self) -> Ballot {
        self.highest
    }

    pub fn observe(&mut self, ballot: Ballot) {
        self.highest = self.highest.max(ballot);
    }

    /// Promises the ballot for all registers of a partition.
    pub fn raise_floor(&mut self, partition: PartitionId, ballot: Ballot) {
        let floor = self.floors.entry(partition).or_default();
        *floor = ballot.max(*floor);
        self.observe(ballot);
    }

    /// Promises the ballot, and returns the highest one that was promised before.
    pub fn promise(&mut self, keyspace: KeyspaceId, leaf: Subpartition, ballot: Ballot) -> Ballot {
        self.observe(ballot);
        self.sets.resize(SETS, Default::default());
        let owner = to_owner(keyspace, leaf);
        let set = &mut self.sets[find_set(owner)];
        let at = (0..SLOTS_PER_SET).min_by_key(|at| (set[*at].owner != owner, set[*at].ballot));
        let slot = &mut set[at.unwrap_or(0)];
        let floor = self.floors.get(&leaf.partition).copied().unwrap_or_default();
        let before = floor.max(slot.ballot);
        // The second use of a ballot is the accept step.
        let is_pruned = before == ballot && seeded(Bug::PromisePruned);
        *slot = Slot { owner, ballot: if is_pruned { 0 } else { before.max(ballot) } };
        before
    }
}

/// Never 0, which is the owner of an unused slot.
fn to_owner(keyspace: KeyspaceId, leaf: Subpartition) -> u64 {
    u64::from(keyspace.0) << 32 | (leaf.index(MAX_SPLITS) as u64 + 1)
}

/// A core has only some of the partitions, so all bits of the owner count.
fn find_set(owner: u64) -> usize {
    xxh3_64(&owner.to_le_bytes()) as usize % SETS
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::key_hash;

    /// One of the leaves of every 16th partition, as on one of 16 cores.
    fn draw_leaf(number: u64) -> Subpartition {
        let hash = key_hash(&number.to_le_bytes());
        Subpartition::of_hash(PartitionId((hash >> 58) as u16 * 16), hash)
    }

    #[test]
    fn rounds_of_other_registers_outbid_no_running_round() {
        let mut promises = Promises::default();
        for wave in 0..20 {
            let rounds: BTreeMap<_, _> =
                (1..=256).map(|n| wave * 256 + n).map(|n| (draw_leaf(n), n)).collect();
            for (leaf, ballot) in &rounds {
                promises.promise(KeyspaceId(1), *leaf, *ballot);
            }
            for (leaf, ballot) in &rounds {
                assert_eq!(promises.promise(KeyspaceId(1), *leaf, *ballot), *ballot);
            }
        }
    }

    proptest! {
        #[test]
        fn promise_of_a_register_never_falls(steps in prop::collection::vec((0..12_usize, 1..99_u64), 0..200)) {
            let leaf = draw_leaf(0);
            let ids = (0..).map(KeyspaceId).filter(|id| find_set(to_owner(*id, leaf)) == 0);
            let ids: Vec<_> = ids.take(12).collect();
            let (mut promises, mut promised) = (Promises::default(), [0; 12]);
            for (register, ballot) in steps {
                let before = promises.promise(ids[register], leaf, ballot);
                prop_assert!(before >= promised[register]);
                promised[register] = before.max(ballot);
            }
        }
    }
}
