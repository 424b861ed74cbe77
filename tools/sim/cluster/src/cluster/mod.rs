//! Simulation of a whole cluster: nodes with disks, the network between them, faults, and clients
//! whose every response is checked.
//!
//! The seed determines the number of nodes, N, the kinds of faults, a plan of single faults, and
//! the operations of all clients. A run has five phases:
//!
//! 1. Bootstrap: the nodes start and find each other (3 s of virtual time).
//! 2. Chaos (5 to 40 s): the nemesis injects the planned faults while clients read and write.
//! 3. Heal: all faults end, all processes run.
//! 4. Quiesce (20 s): gossip, hints and read repair work.
//! 5. Check: all nodes must serve and agree, all replicas of a key must be equal and hold each
//!    acknowledged write that no later write covers.
//!
//! Each violation is one line in [`Report::violations`]. Each planned fault and each client step
//! has its own random generator, so a run can be repeated without some of them; [`mod@minimize`]
//! uses this to shrink a failing run.
//!
//! * [`world`], `workloads`: hosts, processes, phases.
//! * [`fault`], [`nemesis`], `network_faults`: kinds of faults, their plan and effects.
//! * [`clients`], [`operations`], [`requests`], `delivery`: what clients do, and how.
//! * `applications`: clients that use RESP, HTTP and the client library, and their checks.
//! * `keyspaces`: a keyspace with a time to live, FIFO compaction or last write wins.
//! * [`history`]: what clients wrote and read, and the checks of each response.
//! * [`check`], `copy_count`, `equality`, `reply_checks`: the checks of the healed cluster and of
//!   quorums.
//! * `rebalance`, `membership`, `leftovers`: changes of the topology, and what they must delete.
//! * [`availability`]: requests succeed in time while a majority of the replicas is healthy.
//! * `data_types`: clients of counters and sets, and their checks.
//! * [`conditions`]: conditional writes and linearizable reads.
//! * `order`: commands of all protocols on keys that have one order.
//! * `queue`: longer runs in which deleted keys must vanish for good.
//! * `bulk`: large values and many hints on links of limited bandwidth.
//! * `feed`: consumers of the change feed must receive every acknowledged write.
//! * `backups`: an operator takes backups and restores them.
//! * `relays`: the relays between two regions.
//! * `soak`, `pace`: long runs with all of these workloads; [`activity`] counts their work.
//! * [`upgrade`]: nodes change their release, and an operator raises the cluster version.
//! * [`operator`]: an operator makes mistakes, and follows the manual.
//! * [`seeded`]: finds every seeded bug, as a test of the checkers.
//! * [`recovery_time`]: how soon a restarted node serves again.

pub mod activity;
mod applications;
pub mod availability;
mod backups;
mod bulk;
pub mod cart;
pub mod check;
pub mod clients;
mod clocks;
pub mod conditions;
mod copy_count;
mod data_types;
mod delivery;
mod describe;
mod equality;
pub mod fault;
mod feed;
pub mod history;
mod hosts;
pub mod idle;
mod keyspaces;
mod leftovers;
pub mod membership;
pub mod minimize;
mod mix;
pub mod nemesis;
pub mod network_faults;
pub mod operations;
pub mod operator;
mod order;
pub mod pace;
mod queue;
mod rebalance;
pub mod recovery_time;
pub mod relays;
mod reply_checks;
pub mod requests;
pub mod seeded;
mod setup;
mod soak;
pub mod upgrade;
mod workloads;
pub mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use activity::Activity;
use coronet_probe::{Bug, Mark, Promotion};
use fault::Fault;
use operations::{Operation, StepSelection};
use world::World;

use super::checkers::staleness::Staleness;
use super::record::Event;

/// Constraints on a run. A field that is `None` is drawn from the seed.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Number of nodes, 1 to 250.
    pub nodes: Option<usize>,
    pub faults: Option<Vec<Fault>>,
    /// Injects only the planned faults with these ids.
    pub fault_ids: Option<BTreeSet<u64>>,
    pub clients: Option<u64>,
    /// Upper bound on the number of keys.
    pub keys: Option<u64>,
    /// Length of the chaos phase, milliseconds.
    pub millis: Option<u64>,
    /// Performs only these client steps.
    pub operations: Option<StepSelection>,
    /// Records events for people to read.
    pub record: bool,
    /// Turns anti-entropy off, which repairs what other parts have missed.
    pub without_anti_entropy: bool,
    /// Uses the cluster as a queue, long enough for tombstones to be collected.
    pub is_queue: bool,
    /// Runs all workloads in bursts, with quiet spans of minutes between them.
    pub is_soak: bool,
    /// Moves large values and many hints over links of limited bandwidth, without other faults.
    pub is_bulk: bool,
    /// Adds writers and consumers of a change feed.
    pub has_feed: bool,
    /// Adds clients of counters and sets.
    pub has_data_types: bool,
    /// The setting `cluster.repair_interval`, in seconds.
    pub repair_interval: Option<u64>,
    /// The setting `cluster.stale_after` of a queue, in seconds.
    pub stale_after: Option<u64>,
    /// Adds an operator who takes backups and restores them.
    pub has_backups: bool,
    /// Spreads a queue or a soak run over two clusters that are paired as regions.
    pub has_regions: bool,
    /// Seeded bug of the nodes; without effect in builds without debug assertions.
    pub bug: Option<Bug>,
}

impl Options {
    /// So many nodes, under exactly these kinds of faults.
    pub fn new(nodes: usize, faults: &[Fault]) -> Options {
        Options { nodes: Some(nodes), faults: Some(faults.to_vec()), ..Options::default() }
    }

    pub fn clients(self, count: u64) -> Options {
        Options { clients: Some(count), ..self }
    }

    pub fn seconds(self, seconds: u64) -> Options {
        Options { millis: Some(seconds * 1_000), ..self }
    }

    /// Repairs and collects garbage 20 times as often as by default.
    pub fn short_cycles(self) -> Options {
        Options { repair_interval: Some(3), ..self }
    }

    /// A queue with short cycles.
    pub fn queue(self) -> Options {
        Options { is_queue: true, ..self.short_cycles() }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    pub seed: u64,
    /// Summary of the drawn settings: nodes, N, clients, faults.
    pub setting: String,
    /// Trace hash; equal for two runs of one seed with the same options.
    pub hash: u64,
    /// Virtual time.
    pub simulated: Duration,
    /// Acknowledged writes and deletions of all clients.
    pub acknowledged: u64,
    /// Checked reads.
    pub reads: u64,
    /// Number of injected faults.
    pub faults: u64,
    pub activity: Activity,
    /// How often each coverage mark was passed.
    pub marks: BTreeMap<Mark, u64>,
    pub fault_ids: Vec<u64>,
    /// Client operations of the chaos phase, ordered by key.
    pub operations: Vec<Operation>,
    /// Length of the chaos phase, milliseconds.
    pub millis: u64,
    /// Staleness where R + W <= N; measured only in runs without faults.
    pub staleness: Staleness,
    /// Recorded events; empty unless requested.
    pub events: Vec<Event>,
    /// One line per violation; empty if the run passed.
    pub violations: Vec<String>,
}

/// Runs a seed. A panic of a simulated node is a violation.
pub fn run(seed: u64, options: &Options) -> Report {
    run_with_promotion(seed, options, choose_promotion(seed, options.bug))
}

/// A seeded bug runs on the path that has it. Of other seeds, half force no promotion.
fn choose_promotion(seed: u64, bug: Option<Bug>) -> Promotion {
    match (bug, seed % 8) {
        (Some(bug), _) if seeded::is_on_fast_path(bug) => Promotion::Never,
        (Some(_), _) | (None, 7) => Promotion::BeforeStart,
        (None, 3) => Promotion::Always,
        (None, 1 | 5) => Promotion::Random,
        (None, _) => Promotion::Never,
    }
}

/// Like [`run`], which chooses the promotion by the seed.
pub fn run_with_promotion(seed: u64, options: &Options, promotion: Promotion) -> Report {
    promotion.force(|| run_world(seed, options))
}

fn run_world(seed: u64, options: &Options) -> Report {
    let options = &match options.is_soak {
        true => soak::complete_options(seed, options),
        false if options.is_bulk => bulk::complete_options(seed, options),
        false => options.clone(),
    };
    let mut world = World::new(seed, options);
    let outcome = catch_unwind(AssertUnwindSafe(|| match options.is_queue {
        true if options.has_regions => queue::regions::run(&mut world, options),
        true => queue::run(&mut world, options.stale_after.is_some()),
        false if options.is_soak => soak::run(&mut world, options),
        false if options.is_bulk => bulk::run(&mut world),
        false => world.run(),
    }));
    let mut report = world.build_report();
    if options.is_bulk {
        report.setting = bulk::describe_setting(&world);
    }
    if let Err(panic) = outcome {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        report.violations.push(format!("panic: {}", text.unwrap_or_default()));
    }
    report
}
