//! The promises of a data core, in memory of a fixed size.

use std::collections::BTreeMap;

use coronet_probe::{Bug, seeded};

use super::register::Ballot;
use crate::placement::subpartition::MAX_SPLITS;
use crate::{KeyspaceId, PartitionId, Subpartition};

/// 512 KiB. Registers that share a slot refuse each other's older rounds, which then start again.
const SLOTS: usize = 1 << 16;

/// The owner stores an upper bound for each partition, and raises the floor to it after a restart.
#[derive(Debug, Default)]
pub struct Promises {
    /// Empty until the first promise.
    slots: Vec<Ballot>,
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
        self.slots.resize(SLOTS, 0);
        let slot = &mut self.slots[(keyspace.0 as usize ^ leaf.index(MAX_SPLITS)) % SLOTS];
        let floor = self.floors.get(&leaf.partition).copied().unwrap_or_default();
        let before = floor.max(*slot);
        // The second use of a ballot is the accept step.
        *slot = if before == ballot && seeded(Bug::PromisePruned) { 0 } else { before.max(ballot) };
        before
    }
}
