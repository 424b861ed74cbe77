//! Plans and injects the faults of a simulated cluster.
//!
//! The plan is drawn before the first event, and each planned fault has its own generator: leaving
//! one out does not change the others, so a failing plan can be minimized.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_sim::{Faults, Latency, Rng};

use super::fault::{self, DISK_LOSSES, Fault, MEMBERSHIP};
use super::world::World;
use super::{Options, membership, network_faults, rebalance};
use crate::record::Lane;

/// Minimum time until a host with a replaced disk starts again.
pub(super) const MIN_REPLACEMENT_TIME: Duration = Duration::from_millis(50);
/// Silent corruption hits SSTables only: a damaged WAL or manifest would merely prevent the node
/// from starting.
const SSTABLE_SUFFIXES: &str = ".sst|.blob";
/// Upper bound of the space that a full disk has left, bytes.
const MAX_FREE_BYTES: u64 = 64 << 10;
const HOUR_MICROS: i64 = 3_600_000_000;
const MAX_CLOCK_SPIKE_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
pub struct PlannedFault {
    /// Position in the plan.
    pub id: u64,
    /// Time since the start of the chaos phase.
    pub at: Duration,
    pub fault: Fault,
    pub host: usize,
    /// The other host of a network fault.
    pub other: usize,
    pub duration: Duration,
    /// Seed for the strength of the fault.
    pub seed: u64,
}

/// Ends a fault.
#[derive(Debug, Clone)]
pub enum Recovery {
    StartProcess(usize),
    ResumeProcess(usize),
    /// Each link is a pair of hosts: sender and receiver.
    HealLinks(Vec<(usize, usize)>),
    NormalConditions,
    RepairDisk(usize),
    CorrectClock(usize),
}

impl Recovery {
    pub fn apply(self, world: &mut World) {
        match self {
            Recovery::StartProcess(host) => world.start_process(host),
            Recovery::ResumeProcess(host) => world.resume_process(host),
            Recovery::HealLinks(links) => network_faults::heal_links(world, &links),
            Recovery::NormalConditions => {
                world.peer_network.set_conditions(world.normal_conditions)
            }
            Recovery::RepairDisk(host) => world.repair_disk(host),
            Recovery::CorrectClock(host) => world.hosts[host].env.set_wall_offset(0),
        }
    }
}

/// The fault plan of one seed.
#[derive(Clone)]
pub struct Nemesis {
    faults: Vec<Fault>,
    typical_interval: Duration,
    max_duration: Duration,
    plan: VecDeque<PlannedFault>,
    recoveries: Vec<(Duration, Recovery)>,
    injected: u64,
}

impl Nemesis {
    /// Draws a plan for a chaos phase of length `chaos`.
    pub fn draw(
        rng: &mut Rng,
        nodes: usize,
        chaos: Duration,
        options: &Options,
        seed: u64,
    ) -> Nemesis {
        let mut faults = fault::draw_swarm(rng, nodes, options.faults.as_deref());
        if fault::has_membership_faults(seed, options) {
            faults.extend(MEMBERSHIP.iter().filter(|fault| fault.is_possible(nodes)));
        }
        if fault::is_disk_loss_excluded(seed, options) {
            faults.retain(|fault| !DISK_LOSSES.contains(fault));
        }
        let typical_interval = Duration::from_millis([300, 1_000, 4_000][rng.index(3)]);
        let max_duration = Duration::from_millis([500, 4_000, 15_000][rng.index(3)]);
        let mut plan = VecDeque::new();
        let mut counts: BTreeMap<Fault, usize> = BTreeMap::new();
        let mut at = draw_time(rng, typical_interval * 2);
        for id in 0.. {
            if faults.is_empty() || at >= chaos {
                break;
            }
            let fault = faults[rng.index(faults.len())];
            let host = rng.index(nodes);
            let other = rng.index(nodes);
            let duration = draw_time(rng, max_duration);
            let seed = rng.next_u64();
            let count = counts.entry(fault).or_default();
            *count += 1;
            let planned = PlannedFault { id, at, fault, host, other, duration, seed };
            if *count <= fault.max_per_seed()
                && options.fault_ids.as_ref().is_none_or(|s| s.contains(&id))
            {
                plan.push_back(planned);
            }
            at += draw_time(rng, typical_interval * 2);
        }
        Nemesis {
            faults,
            typical_interval,
            max_duration,
            plan,
            recoveries: Vec::new(),
            injected: 0,
        }
    }

    /// Ids of the faults still to be injected.
    pub fn fault_ids(&self) -> Vec<u64> {
        self.plan.iter().map(|planned| planned.id).collect()
    }

    pub fn take_next_fault(&mut self) -> Option<PlannedFault> {
        self.plan.pop_front()
    }

    pub fn take_faults_before(&mut self, end: Duration) -> Vec<PlannedFault> {
        let count = self.plan.partition_point(|planned| planned.at < end);
        self.plan.drain(..count).collect()
    }

    /// Whether the seed may inject a fault of these kinds.
    pub fn has_any(&self, kinds: &[Fault]) -> bool {
        self.faults.iter().any(|fault| kinds.contains(fault))
    }

    pub fn injected_count(&self) -> u64 {
        self.injected
    }

    /// Removes and returns the recoveries that are due at `now`.
    pub fn take_due_recoveries(&mut self, now: Duration) -> Vec<Recovery> {
        let due = self.recoveries.extract_if(.., |(at, _)| *at <= now);
        due.map(|(_, recovery)| recovery).collect()
    }

    pub fn schedule(&mut self, at: Duration, recovery: Recovery) {
        self.recoveries.push((at, recovery));
    }

    /// Drops all scheduled recoveries; the caller ends the faults.
    pub fn clear_recoveries(&mut self) {
        self.recoveries.clear();
    }

    pub fn inject(&mut self, world: &mut World, planned: &PlannedFault) {
        self.injected += 1;
        let PlannedFault { fault, host, other, .. } = *planned;
        world.sim.record_event(fault as u64, (host * world.hosts.len() + other) as u64);
        let mut rng = Rng::new(planned.seed);
        let name = || format!("{fault:?} #{}", planned.id);
        world.recorder.record_fault(Lane::Host(host), planned.duration, name);
        let end = world.sim.elapsed() + planned.duration;
        if let Some(scope) = fault.to_scope(host) {
            let from = world.hosts[host].env.now();
            let until = Some(from.after(planned.duration));
            world.history.borrow_mut().disturbances.begin(scope, from, until);
        }
        let recovery = match fault {
            Fault::Partition | Fault::Bridge | Fault::Slow | Fault::Clog => {
                let links = network_faults::disturb_links(world, planned, &mut rng);
                world.history.borrow_mut().disturbances.narrow_last(&links);
                Some(Recovery::HealLinks(links))
            }
            Fault::Reset => {
                world.peer_network.reset_between(host, other);
                None
            }
            Fault::Loss | Fault::Corrupt => {
                let conditions = network_faults::draw_degraded_conditions(
                    world.normal_conditions,
                    fault,
                    &mut rng,
                );
                world.peer_network.set_conditions(conditions);
                Some(Recovery::NormalConditions)
            }
            Fault::Skew if world.has_clock_steps() && rng.below(4) > 0 => {
                let hours = [-3, -1, 1, 3][rng.index(4)];
                world.hosts[host].env.set_wall_offset(hours * HOUR_MICROS);
                Some(Recovery::CorrectClock(host))
            }
            Fault::Skew => {
                let max_offset = [100, 5_000, 600_000][rng.index(3)] * 1_000;
                let by = i64::try_from(rng.below(2 * max_offset)).unwrap_or(0);
                let by = by - i64::try_from(max_offset).unwrap_or(0);
                world.hosts[host].env.set_wall_offset(by);
                None
            }
            Fault::ClockSpike => {
                world.hosts[host].env.set_wall_offset(HOUR_MICROS);
                let end = world.sim.elapsed() + planned.duration.min(MAX_CLOCK_SPIKE_TIME);
                return self.schedule(end, Recovery::CorrectClock(host));
            }
            Fault::Drift => {
                let ppm = i64::try_from(rng.below(100_000)).unwrap_or(0) - 50_000;
                world.hosts[host].env.set_wall_drift(ppm);
                None
            }
            Fault::Rebalance | Fault::Replicas | Fault::Join | Fault::Leave | Fault::Remove => {
                world.history.borrow_mut().disturbances.may_be_busy = true;
                world.history.borrow_mut().topology_changes += 1;
                let now = world.hosts[host].env.now();
                world.history.borrow_mut().first_topology_change.get_or_insert(now);
                match fault {
                    Fault::Rebalance => rebalance::start_change(world, &mut rng, None),
                    Fault::Replicas => {
                        let n = 1 + rng.index(world.hosts.len()) as u8; // at most 11
                        rebalance::start_change(world, &mut rng, Some(n));
                    }
                    _ => membership::start_change(world, planned),
                }
                None
            }
            Fault::StuckCore => {
                world.stall_core(host, &mut rng, planned.duration);
                None
            }
            Fault::HungDisk => {
                world.hosts[host].env.hang_disk(planned.duration);
                None
            }
            Fault::SlowDisk
            | Fault::DiskErrors
            | Fault::FailedWal
            | Fault::FullDisk
            | Fault::Rot => {
                inject_disk_fault(world, fault, host, &mut rng);
                Some(Recovery::RepairDisk(host))
            }
            Fault::Kill | Fault::Power | Fault::Pause | Fault::Cores | Fault::EmptyDisk => {
                inject_outage(world, fault, host, &mut rng)
            }
        };
        if let Some(recovery) = recovery {
            let is_replacement = matches!(fault, Fault::EmptyDisk | Fault::Rot);
            let min_delay = if is_replacement { MIN_REPLACEMENT_TIME } else { Duration::ZERO };
            self.schedule(end + min_delay, recovery);
        }
    }
}

/// Draws a time below `max`.
fn draw_time(rng: &mut Rng, max: Duration) -> Duration {
    Duration::from_nanos(rng.below(u64::try_from(max.as_nanos()).unwrap_or(u64::MAX)))
}

/// Injects a fault that stops a process or a host.
fn inject_outage(world: &mut World, fault: Fault, host: usize, rng: &mut Rng) -> Option<Recovery> {
    if fault == Fault::Pause {
        if !world.hosts[host].is_running {
            return None;
        }
        world.pause_process(host);
        return Some(Recovery::ResumeProcess(host));
    }
    world.stop_process(host, matches!(fault, Fault::Power | Fault::EmptyDisk));
    if fault == Fault::Cores {
        world.hosts[host].set_cores(u16::try_from(rng.range(1, 3)).unwrap_or(1));
    }
    if fault == Fault::EmptyDisk {
        world.replace_disk(host);
    }
    Some(Recovery::StartProcess(host))
}

fn inject_disk_fault(world: &mut World, fault: Fault, host: usize, rng: &mut Rng) {
    let disk = world.hosts[host].env.disk();
    let faults = match fault {
        Fault::SlowDisk => {
            let factor = [50, 500, 2_000][rng.index(3)];
            let usual = Latency::default();
            return disk.set_latency(Latency { sync: usual.sync * factor, slow: 0, ..usual });
        }
        Fault::FullDisk => {
            let capacity = Some(disk.used() + rng.below(MAX_FREE_BYTES));
            Faults { capacity, ..Faults::none() }
        }
        Fault::FailedWal => Faults::failing_writes(".wal"),
        Fault::Rot => Faults::silent_corruption(rng, SSTABLE_SUFFIXES),
        _ => Faults::io_errors(rng),
    };
    disk.set_faults(faults);
    if fault == Fault::Rot {
        world.hosts[host].has_corrupt_disk = true;
        world.history.borrow_mut().corrupt_disks.insert(host);
    }
    world.hosts[host].has_failed_disk = true;
}

impl fmt::Display for Nemesis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Nemesis { faults, typical_interval, max_duration, .. } = self;
        write!(f, "{faults:?} about every {typical_interval:?}, up to {max_duration:?}")
    }
}
