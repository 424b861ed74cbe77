//! A rolling upgrade during an ordinary run.
//!
//! Both releases are today's code, and differ in the cluster version that they support. Between
//! the faults an operator upgrades nodes, takes some back, and tries to raise the version, also at
//! the wrong moment. Beside all ordinary checks:
//!
//! * Until a raise is requested, the old release starts on every data directory.
//! * No initial node runs the old release once any node uses the new version.
//! * In the healed and upgraded cluster a raise succeeds and reaches all nodes.

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::codec::ClusterRequest;
use coronet_probe::Bug;
use coronet_ring::topology::ClusterVersion;
use coronet_ring::upgrade::Release;
use coronet_sim::{Rng, SimEnv};

use super::fault::{ALL, DISK_LOSSES};
use super::rebalance::{fetch_topology, send_request};
use super::requests::connect;
use super::world::World;
use super::{Options, Report};
use crate::NodeTransport;

const MAX_STEP_MILLIS: u64 = 1_500;
/// A node that goes back this soon after a request may or may not have pledged.
const MAX_RACE_MILLIS: u64 = 300;
/// Healing ends neither the stall of a core nor a disk operation that hangs already.
const LINGER_TIME: Duration = Duration::from_secs(15);
const SETTLE_TIME: Duration = Duration::from_secs(10);

const OLD_VERSION: ClusterVersion = ClusterVersion(ClusterVersion::NEWEST.0 - 1);

fn build_old_release() -> Release {
    Release { supported: OLD_VERSION, ..build_new_release() }
}

fn build_new_release() -> Release {
    Release { oldest: OLD_VERSION, ..Release::this() }
}

/// Runs a seed.
pub fn run(seed: u64) -> Report {
    run_with_bug(seed, None)
}

pub fn run_with_bug(seed: u64, bug: Option<Bug>) -> Report {
    let rng = &mut Rng::new(seed);
    // The nemesis replaces a disk on the assumption that the other nodes stay up.
    let faults = ALL.into_iter().filter(|fault| !DISK_LOSSES.contains(fault) && rng.below(5) == 0);
    let faults = Some(faults.collect());
    let options = Options { faults, bug, nodes: Some(3 + rng.index(3)), ..Options::default() };
    let world = &mut World::new(seed, &options);
    world.hosts.iter_mut().for_each(|host| host.release = build_old_release());
    world.bootstrap();
    let workloads = world.start_workloads();
    let start = world.sim.elapsed();
    while let Some(planned) = world.nemesis.take_next_fault() {
        operate_until(world, start + planned.at, rng);
        world.inject_fault(&planned);
    }
    operate_until(world, start + world.chaos_time, rng);
    world.heal();
    finish_upgrade(world);
    workloads.stop(world);
    workloads.check_results(world);
    world.build_report()
}

fn operate_until(world: &mut World, end: Duration, rng: &mut Rng) {
    loop {
        let next = world.sim.elapsed() + Duration::from_millis(rng.below(MAX_STEP_MILLIS));
        world.run_until(next.min(end));
        check_old_nodes(world);
        if next >= end {
            return;
        }
        let host = rng.index(world.hosts.len());
        match find_old_host(world) {
            Some(old) if rng.below(3) > 0 => install_release(world, old, build_new_release()),
            _ if rng.below(4) == 0 => install_release(world, host, build_old_release()),
            _ => {
                request_raise(world, rng.index(world.hosts.len()));
                if rng.below(2) == 0 {
                    world.run_for(Duration::from_millis(rng.below(MAX_RACE_MILLIS)));
                    install_release(world, host, build_old_release());
                    // Long enough for a raise that would not wait for the node.
                    world.run_for(Duration::from_secs(2));
                }
            }
        }
    }
}

fn find_old_host(world: &World) -> Option<usize> {
    world.hosts.iter().position(|host| host.release == build_old_release())
}

fn install_release(world: &mut World, host: usize, release: Release) {
    world.hosts[host].release = release;
    if world.hosts[host].is_running {
        world.stop_process(host, false);
        world.start_process(host);
    }
}

fn request_raise(world: &mut World, host: usize) {
    let Some(network) = world.directory.borrow()[host].clone() else { return };
    world.hosts.iter_mut().for_each(|host| host.may_have_pledged = true);
    let env = world.sim.node_env("operator");
    env.clone().spawn(TaskClass::Foreground, async move {
        send_raise(&env, &network).await;
    });
}

async fn send_raise(env: &SimEnv, network: &Rc<NodeTransport>) -> Option<()> {
    let request = ClusterVersion::NEWEST.encode_request();
    let client = connect(env, network).await?;
    send_request(env, &client, ClusterRequest::Change(&request)).await.map(drop)
}

fn check_old_nodes(world: &World) {
    let directory = world.directory.borrow();
    let running = || directory.iter().flatten();
    let raised = format!("using cluster version {}", ClusterVersion::NEWEST);
    let mut log = running().flat_map(|node| node.log_lines());
    if running().any(|node| node.release() == build_old_release())
        && log.any(|line| line.contains(&raised))
    {
        let text = "upgrade: the version is raised while a node runs the old release";
        world.report_violation(text);
    }
}

fn finish_upgrade(world: &mut World) {
    while let Some(old) = find_old_host(world) {
        install_release(world, old, build_new_release());
    }
    world.run_for(LINGER_TIME + SETTLE_TIME);
    request_raise(world, 0);
    world.run_for(SETTLE_TIME);
    let env = &world.sim.node_env("operator");
    let directory = world.directory.borrow().clone();
    for (host, network) in (1..).zip(directory) {
        let version = world.sim.block_on(async {
            let client = connect(env, &network?).await?;
            Some(fetch_topology(env, &client).await?.cluster_version())
        });
        if version != Some(ClusterVersion::NEWEST) {
            let text = format!("upgrade: node {host} has {version:?} after the raise");
            world.report_violation(&text);
        }
    }
}
