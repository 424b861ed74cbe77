//! Episodes in which nodes are away for longer than `cluster.stale_after`.

use std::time::Duration;

use super::items::Items;
use super::{COLLECTION_INTERVALS, cut_off_host};
use crate::cluster::world::World;

/// Repair intervals within which the other nodes must elect a leader and collect a tombstone.
const MAX_ABSENT_INTERVALS: u32 = 20;
/// Longest time from the end of a partition until a returning node crashes.
const MAX_CRASH_DELAY_MILLIS: u64 = 5_000;

/// Cuts one host of a healthy cluster off until the others have collected tombstones that were
/// written without it. Clients continue on both sides.
pub(super) fn check_collection_continues(world: &mut World, items: &Items) {
    // With N = 2, fallbacks must serve in place of the stale node, which delays collection.
    if world.hosts.len() < 3 || world.settings().effective_replicas() < 3 {
        return;
    }
    let interval = world.settings().repair_interval;
    let host = world.rng.index(world.settings().initial_nodes.len());
    let links = cut_off_host(world, host);
    world.run_for(world.settings().stale_after + interval);
    let first_item = items.count();
    let has_collected = (0..MAX_ABSENT_INTERVALS).any(|_| {
        world.run_for(interval);
        world.sim.block_on(items.has_collected_from(first_item))
    });
    if !has_collected {
        world.report_violation("garbage: a stale node stops collection");
    }
    world.peer_network.heal_links(&links);
}

/// Up to two hosts reach only each other. They return one after the other, and may crash meanwhile.
pub(super) fn split_off_minority(world: &mut World) {
    let hosts = world.hosts.len();
    let first = world.rng.index(hosts);
    let second = if hosts < 5 { first } else { world.rng.index(hosts) };
    let links = [first, second].map(|host| cut_off_host(world, host));
    world.peer_network.heal_links(&[(first, second), (second, first)]);
    let settings = world.settings();
    world.run_for(settings.stale_after + settings.repair_interval * (COLLECTION_INTERVALS + 2));
    for (host, links) in [first, second].into_iter().zip(links) {
        world.peer_network.heal_links(&links);
        let delay = world.rng.below(MAX_CRASH_DELAY_MILLIS);
        world.run_for(Duration::from_millis(delay));
        if world.rng.below(3) == 0 {
            world.stop_process(host, true);
            world.start_process(host);
        }
    }
}
