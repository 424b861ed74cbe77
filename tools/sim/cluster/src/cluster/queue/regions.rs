//! A queue on two regions: an item may be written in one and deleted in the other.
//!
//! Each region has one episode of a single cluster. Before each, the regions are cut apart, or
//! their relays are killed or paused, for longer than a collection takes.

use std::time::Duration;

use super::items::Items;
use super::{COLLECTION_INTERVALS, QueueRun, check_items, draw_victim};
use crate::cluster::feed::{FeedRun, RunKind};
use crate::cluster::relays::Relays;
use crate::cluster::world::World;
use crate::cluster::{Options, membership};

pub(in crate::cluster) fn run(world: &mut World, options: &Options) {
    let has_stale_nodes = options.stale_after.is_some();
    let interval = world.settings().repair_interval;
    world.partner = Some(Box::new(world.draw_partner(options)));
    let victims = [(); 2].map(|()| {
        swap_regions(world);
        world.bootstrap();
        membership::start_operator(world);
        draw_victim(world, has_stale_nodes)
    });
    let items = Items::start(world, interval, victims.iter().any(Option::is_some));
    let can_lose_writes = victims.iter().any(Option::is_some);
    let feed = FeedRun::start(world, RunKind::Queue { can_lose_writes });
    // The regions have data before they are paired.
    world.run_for(interval);
    let Some(mut relays) = Relays::pair_regions(world) else {
        return world.report_violation("liveness: cannot add a region");
    };
    for victim in victims {
        swap_regions(world);
        let mut run = QueueRun { world, interval, victim, backup: None };
        run.take_backup();
        disturb_relays(run.world, &mut relays, interval * COLLECTION_INTERVALS);
        run.run_faults_and_pause(has_stale_nodes);
    }
    items.stop();
    feed.iter().for_each(|feed| feed.stop_writers());
    if !world.history.borrow().violations.is_empty() {
        return;
    }
    world.heal();
    check_items(world, &items);
    feed.iter().for_each(|feed| feed.check_consumers(world));
    let of_partner =
        world.partner.iter().flat_map(|other| other.history.borrow().violations.clone());
    world.history.borrow_mut().violations.extend(of_partner);
}

/// Makes the partner the cluster that episodes act on.
fn swap_regions(world: &mut World) {
    if let Some(mut other) = world.partner.take() {
        std::mem::swap(world, &mut other);
        world.partner = Some(other);
    }
}

fn disturb_relays(world: &mut World, relays: &mut Relays, duration: Duration) {
    match world.rng.below(4) {
        0 => relays.pause_one_relay(world, |world| world.run_for(duration * 2)),
        1 => relays.stop_relays(world, |world| world.run_for(duration)),
        _ => relays.cut_regions_apart(world, |world| world.run_for(duration)),
    }
    world.run_for(duration);
}
