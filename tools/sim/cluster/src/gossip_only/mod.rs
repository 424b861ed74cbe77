//! Simulation of up to 2000 nodes without data.
//!
//! Runs the gossip, failure detector and placement code of `coronet-ring` over a network that
//! loses, duplicates, delays and reorders messages, with partitions, restarts, lost disks, pauses
//! and wrong clocks. A node stores only its view of the cluster.
//!
//! A run bootstraps the cluster, disturbs it for [`Options::seconds`], heals it and waits until all
//! nodes agree (120 s at most). Then it counts false suspicions and gossip traffic during 30 s
//! without faults, and kills one node, which all others must suspect within 10 s. [`check`] defines
//! agreement: all nodes know the same members, keyspaces and placement, the placement is balanced,
//! and exactly the removed nodes are suspected.
//!
//! * [`network`]: delivery of single messages.
//! * [`node`]: one process of one node.
//! * [`world`]: phases and disturbances.

pub mod check;
pub mod network;
pub mod node;
mod placement;
pub mod world;

use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Number of nodes, 1 to [`MAX_NODES`].
    pub nodes: usize,
    /// Length of the phase with faults.
    pub seconds: u64,
}

pub const MAX_NODES: usize = 2_000;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Report {
    pub seed: u64,
    /// Trace hash; equal for two runs of one seed with the same options.
    pub hash: u64,
    /// Virtual time.
    pub simulated: Duration,
    /// Time until all nodes had the first placement.
    pub bootstrap: Duration,
    /// Time from the end of the last fault until all nodes agreed.
    pub agreement: Duration,
    pub fault_free: FaultFreePeriod,
    /// Time until all nodes suspected the killed one; zero in a cluster of one node.
    pub detection: Duration,
    pub messages: u64,
    /// Total size of the messages.
    pub bytes: u64,
    /// Faults, keyspace definitions and placement changes.
    pub disturbances: u64,
    /// One line per violation; empty if the run passed.
    pub violations: Vec<String>,
}

/// Measurements of a period without faults, after all nodes agreed.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct FaultFreePeriod {
    /// Number of nodes times hours.
    pub node_hours: f64,
    /// Suspicions of live nodes.
    pub false_suspicions: u64,
    /// Gossip traffic sent per node.
    pub bytes_per_second: f64,
}

pub fn run(seed: u64, options: &Options) -> Report {
    world::World::new(seed, options).run()
}
