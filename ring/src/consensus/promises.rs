//! The promises of a data core, in memory of a fixed size.

use std::collections::BTreeMap;

use coronet_probe::{Bug, seeded};

use super::maxima::Maxima;
use crate::placement::subpartition::MAX_SPLITS;
use crate::rpc::register::Ballot;
use crate::{KeyspaceId, PartitionId, Subpartition};

/// The owner stores an upper bound for each partition, and raises the floor to it after a restart.
#[derive(Debug, Default)]
pub struct Promises {
    /// By register. A round whose promise is overstated is refused, and starts again.
    ballots: Maxima,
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
        let slot = self.ballots.find_number(to_owner(keyspace, leaf));
        let floor = self.floors.get(&leaf.partition).copied().unwrap_or_default();
        let before = floor.max(*slot);
        // The second use of a ballot is the accept step.
        *slot = if before == ballot && seeded(Bug::PromisePruned) { 0 } else { before.max(ballot) };
        before
    }

    /// Makes a [promise](Self::promise) that follows soon faster.
    pub fn prefetch(&self, keyspace: KeyspaceId, leaf: Subpartition) {
        self.ballots.prefetch(to_owner(keyspace, leaf));
    }
}

fn to_owner(keyspace: KeyspaceId, leaf: Subpartition) -> u64 {
    u64::from(keyspace.0) << 32 | leaf.index(MAX_SPLITS) as u64
}

#[cfg(test)]
mod tests {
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
}
