//! What runs have exercised besides reads, writes and faults.

use std::fmt;
use std::time::Duration;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activity {
    /// Time with faults and with all clients at full speed.
    pub burst_time: Duration,
    /// Time after the clients have stopped.
    pub idle_time: Duration,
    /// Acknowledged mutations of counters and sets.
    pub mutations: u64,
    /// Changes that consumers of the feed have received, without repeats.
    pub feed_changes: u64,
    /// Restores whose result was checked.
    pub restores: u64,
    /// Finished changes of the placement.
    pub topology_changes: u64,
    pub seeds_with_regions: u64,
    /// Seeds whose faults may destroy a disk, which excuses some losses.
    pub seeds_with_lost_disks: u64,
}

impl Activity {
    pub fn merge(&mut self, other: &Activity) {
        self.burst_time += other.burst_time;
        self.idle_time += other.idle_time;
        self.mutations += other.mutations;
        self.feed_changes += other.feed_changes;
        self.restores += other.restores;
        self.topology_changes += other.topology_changes;
        self.seeds_with_regions += other.seeds_with_regions;
        self.seeds_with_lost_disks += other.seeds_with_lost_disks;
    }
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} mutations, {} feed changes, {} restores, {} topology changes; {:.2} h in bursts, \
             {:.2} h without clients; {} seeds with regions, {} that may lose disks",
            self.mutations,
            self.feed_changes,
            self.restores,
            self.topology_changes,
            self.burst_time.as_secs_f64() / 3600.0,
            self.idle_time.as_secs_f64() / 3600.0,
            self.seeds_with_regions,
            self.seeds_with_lost_disks,
        )
    }
}
