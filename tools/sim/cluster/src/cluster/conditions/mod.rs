//! Runs whose clients send conditional writes and linearizable reads, under all kinds of faults.
//!
//! Several clients compete for three keys, two of which share a register. One more has keys of its
//! own, on which it mixes in plain requests. The clients of `order` run beside them. Every history must be linearizable, and after the
//! faults every key must be served. A run loses fewer disks than a majority, so nothing is excused.

mod clients;
pub mod crowds;

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_probe::Bug;
use coronet_sim::Rng;

use super::availability::FaultScope;
use super::fault::{DISK_LOSSES, Fault, MEMBERSHIP, draw_swarm};
use super::order::OrderedClients;
use super::world::World;
use super::{Options, Report, membership};
use clients::Contenders;
use crowds::Crowds;

const CHAOS_TIME: Duration = Duration::from_secs(15);
const CROWD_TIME: Duration = Duration::from_secs(5);
const SCRIPT_TIME: Duration = Duration::from_secs(5);
/// Each client sends a few commands in this time.
const CUT_TIME: Duration = Duration::from_millis(200);
/// Enough for the last retries and for a rebuild.
const QUIESCE_TIME: Duration = Duration::from_secs(20);

pub fn run(seed: u64, bug: Option<Bug>) -> Report {
    let mut world = build_world(seed, CHAOS_TIME, Options { bug, ..Options::default() });
    if !seed.is_multiple_of(4) {
        world.use_default_resp_settings();
    }
    world.bootstrap();
    membership::start_operator(&world);
    let contenders = Contenders::start(&mut world);
    let ordered = OrderedClients::start(&world, false);
    inject_faults(&mut world, CHAOS_TIME);
    contenders.stop();
    ordered.stop();
    world.run_for(QUIESCE_TIME);
    membership::wait_until_settled(&mut world);
    world.sim.block_on(contenders.check_results());
    ordered.check_results(&world);
    world.build_report()
}

/// A shorter run, in which many clients rush for the same keys.
pub fn run_crowds(seed: u64, bug: Option<Bug>) -> Report {
    let mut world = start_small_world(seed, CROWD_TIME, bug);
    let crowds = Crowds::start(&mut world);
    inject_faults(&mut world, CROWD_TIME);
    world.sim.block_on(crowds.stop());
    world.run_for(CROWD_TIME);
    wait_for_starts(&mut world);
    membership::wait_until_settled(&mut world);
    world.sim.block_on(crowds.check_results());
    world.build_report()
}

/// A shorter run, in which the clients of `order` also send Lua scripts. Returns how many have written.
pub fn run_scripts(seed: u64, bug: Option<Bug>) -> (Report, u64) {
    let mut world = start_small_world(seed, SCRIPT_TIME, bug);
    let ordered = OrderedClients::start(&world, true);
    if seed % 4 < 3 {
        lose_replies(&mut world);
    }
    inject_faults(&mut world, SCRIPT_TIME);
    ordered.wait_for_end(&mut world);
    world.run_for(SCRIPT_TIME);
    wait_for_starts(&mut world);
    membership::wait_until_settled(&mut world);
    ordered.check_results(&world);
    (world.build_report(), ordered.applied_scripts())
}

/// Clients learn of the nodes that have started only while the world runs, and a start waits for the
/// operations that hung before its disk was healed.
fn wait_for_starts(world: &mut World) {
    if world.directory.borrow().iter().any(Option::is_none) {
        world.run_for(QUIESCE_TIME);
    }
}

/// Each host in turn gets the requests of the next one, but its replies are lost. Random faults seldom
/// leave an applied script to a second leader.
fn lose_replies(world: &mut World) {
    let hosts = world.hosts.len();
    for (from, to) in (0..hosts).map(|from| (from, (from + 1) % hosts)).filter(|_| hosts > 1) {
        world.run_for(CUT_TIME);
        let now = world.hosts[from].env.now();
        let end = Some(now.after(CUT_TIME));
        world.history.borrow_mut().disturbances.begin(FaultScope::Network, now, end);
        world.peer_network.cut(from, to);
        world.run_for(CUT_TIME);
        world.peer_network.reset_between(from, to);
        world.peer_network.heal_links(&[(from, to)]);
    }
}

fn start_small_world(seed: u64, chaos_time: Duration, bug: Option<Bug>) -> World {
    let nodes = Some([3, 3, 3, 1, 4][seed as usize % 5]);
    let mut world = build_world(seed, chaos_time, Options { bug, nodes, ..Options::default() });
    world.use_default_resp_settings();
    world.bootstrap();
    membership::start_operator(&world);
    world
}

fn build_world(seed: u64, chaos_time: Duration, options: Options) -> World {
    let mut faults = draw_swarm(&mut Rng::new(!seed), usize::MAX, None);
    faults.extend(match seed % 6 {
        0 | 1 => &MEMBERSHIP[..],
        2 => &[Fault::Replicas],
        3 => &[Fault::ClockSpike],
        _ => &[],
    });
    let millis = Some(chaos_time.as_secs() * 1000);
    let mut world = World::new(seed, &Options { faults: Some(faults), millis, ..options });
    world.use_default_blind_writes();
    world
}

fn inject_faults(world: &mut World, chaos_time: Duration) {
    let start = world.sim.elapsed();
    let mut spare_disks = 0..world.history.borrow().replicas / 2;
    while let Some(planned) = world.nemesis.take_next_fault() {
        world.run_until(start + planned.at);
        if !DISK_LOSSES.contains(&planned.fault) || spare_disks.next().is_some() {
            world.inject_fault(&planned);
        }
    }
    world.run_until(start + chaos_time);
    world.heal();
}
