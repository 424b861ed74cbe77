//! Network faults: cut and slow links, and conditions that lose or corrupt packets.

use coronet_lsm::env::Env;
use coronet_sim::Rng;

use super::availability::FaultScope;
use super::fault::Fault;
use super::nemesis::PlannedFault;
use super::world::World;
use crate::peer_network::NetworkConditions;

/// Cuts or slows links between hosts; returns them.
pub(super) fn disturb_links(
    world: &World,
    planned: &PlannedFault,
    rng: &mut Rng,
) -> Vec<(usize, usize)> {
    let hosts = world.hosts.len();
    let links = match planned.fault {
        Fault::Partition => draw_partition(hosts, rng),
        Fault::Bridge => draw_bridge(hosts, planned.host, rng),
        _ if planned.host != planned.other => vec![(planned.host, planned.other)],
        _ => Vec::new(),
    };
    let factor = rng.range(5, 400);
    for (from, to) in &links {
        match planned.fault {
            Fault::Slow => world.peer_network.slow_down(*from, *to, factor),
            _ => world.peer_network.cut(*from, *to),
        }
    }
    links
}

/// Packets that a slow link has delayed hold up their connections until they arrive, up to 10 s
/// after the fault.
pub(super) fn heal_links(world: &World, links: &[(usize, usize)]) {
    world.peer_network.heal_links(links);
    let now = world.hosts[0].env.now();
    let until = world.peer_network.find_last_arrival().max(now);
    world.history.borrow_mut().disturbances.begin(FaultScope::Network, now, Some(until));
    world.history.borrow_mut().disturbances.narrow_last(links);
}

/// Separates one host or a random set of hosts from the others, in both directions or in one.
pub fn draw_partition(hosts: usize, rng: &mut Rng) -> Vec<(usize, usize)> {
    let side: Vec<bool> = match rng.below(2) {
        0 => {
            let alone = rng.index(hosts);
            (0..hosts).map(|host| host == alone).collect()
        }
        _ => (0..hosts).map(|_| rng.below(2) == 0).collect(),
    };
    let direction = rng.below(4); // 0: only out, 1: only in, else both
    let mut links = Vec::new();
    for a in (0..hosts).filter(|host| side[*host]) {
        for b in (0..hosts).filter(|host| !side[*host]) {
            if direction != 1 {
                links.push((a, b));
            }
            if direction != 0 {
                links.push((b, a));
            }
        }
    }
    links
}

/// Two sides that are connected only through one host.
pub fn draw_bridge(hosts: usize, bridge: usize, rng: &mut Rng) -> Vec<(usize, usize)> {
    let side: Vec<bool> = (0..hosts).map(|_| rng.below(2) == 0).collect();
    let pairs = (0..hosts).flat_map(|a| (0..hosts).map(move |b| (a, b)));
    pairs.filter(|&(a, b)| a != bridge && b != bridge && side[a] != side[b]).collect()
}

/// Conditions under which packets are lost or corrupted.
pub(super) fn draw_degraded_conditions(
    normal_conditions: NetworkConditions,
    fault: Fault,
    rng: &mut Rng,
) -> NetworkConditions {
    let mut share = |max: u64| u32::try_from(rng.below(max)).unwrap_or(0);
    match fault {
        // TCP retransmits a lost packet after at least 200 ms; up to 0.5 % of the sends reset their
        // connection.
        Fault::Loss => NetworkConditions {
            late: share(300_000),
            late_factor: 200_000 / normal_conditions.delay.max(1),
            reset: share(5_000),
            ..normal_conditions
        },
        _ => NetworkConditions { corrupt: share(50_000), ..normal_conditions },
    }
}
