//! Soak runs: all workloads together for some 40 minutes, at the default settings of the nodes.
//!
//! The chaos phase is cut into *bursts*, in which the planned faults are injected and all clients
//! run at full speed. Each is followed by a *quiet span* of minutes, in which the clients continue
//! slowly (`pace`). So tokens and receipts age, values expire, and anti-entropy and garbage
//! collection run their cycles. The last fault of a burst may last for minutes.
//!
//! With two regions, both have faults, typed mutations, transactions (`quotas`) and queue items. The other clients use the
//! first region, and in the end the second must have the same values (`convergence`).

mod convergence;
mod quotas;

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;

use super::clients::Clients;
use super::nemesis::PlannedFault;
use super::order::OrderedClients;
use super::queue::{self, Items};
use super::relays::Relays;
use super::world::World;
use super::{Options, membership};
use quotas::Quotas;

pub(super) const BURST_TIME: Duration = Duration::from_secs(8);
/// Longest quiet span, in repair intervals (one minute by default).
const MAX_QUIET_INTERVALS: u64 = 20;
/// Longer than the collection of a tombstone takes in two regions.
const MAX_OUTAGE_INTERVALS: u64 = 6;
/// A key takes a bounded number of writes, so each burst adds some.
const NEW_KEYS_PER_BURST: usize = 3;
/// Existing keys that a burst or quiet span uses; the others stay idle.
const OLD_KEYS_IN_USE: usize = 3;
/// Longer than the queue's check waits for the last collection.
const LAST_QUIET_SPAN: Duration = Duration::from_secs(86_400);
/// Repair intervals to collect the last tombstones, so that no final check races their collection.
const SETTLE_INTERVALS: u32 = 4;

/// Enables all workloads, and a second region in 4 of 13 seeds.
pub(super) fn complete_options(seed: u64, options: &Options) -> Options {
    Options {
        has_feed: true,
        has_data_types: true,
        has_backups: true,
        has_regions: options.has_regions || seed % 13 < 4,
        ..options.clone()
    }
}

/// Replaces a large cluster by one of 3 nodes, because each node costs CPU time in quiet spans.
pub(super) fn limit_nodes(drawn: usize, options: &Options) -> usize {
    let max = if options.has_regions { 3 } else { 5 };
    if drawn > max { 3 } else { drawn }
}

/// Upper bound of the time from the first burst to the end of the last quiet span.
pub(super) fn compute_max_duration(chaos_time: Duration, interval: Duration) -> Duration {
    chaos_time + interval * MAX_QUIET_INTERVALS as u32 * count_bursts(chaos_time)
}

fn count_bursts(chaos_time: Duration) -> u32 {
    chaos_time.as_millis().div_ceil(BURST_TIME.as_millis()) as u32 // far below 2^32
}

pub(super) fn run(world: &mut World, options: &Options) {
    let mut relays = None;
    world.bootstrap();
    if options.has_regions {
        start_partner(world, options);
        relays = Relays::pair_regions(world);
        if relays.is_none() {
            return world.report_violation("liveness: cannot add a region");
        }
    }
    let workloads = world.start_workloads();
    let interval = world.settings().repair_interval;
    // The checks of a queue excuse no loss.
    let items = world.has_stable_disks().then(|| Items::start(world, interval, false));
    // These count on the default for writes without a context, as the applications do.
    let is_exact = world.has_stable_disks() && world.has_applications;
    let ordered = is_exact.then(|| OrderedClients::start(world, false));
    let quotas = (world.has_stable_disks() && options.has_regions).then(|| Quotas::start(world));
    for burst in 0..count_bursts(world.chaos_time) {
        run_episode(world, &workloads.clients, relays.as_mut(), BURST_TIME * burst);
    }
    world.heal();
    set_quiet_span(world, LAST_QUIET_SPAN);
    items.iter().for_each(|items| finish_queue(world, items));

    let stopped_at = world.sim.elapsed();
    ordered.iter().for_each(|clients| clients.stop());
    quotas.iter().for_each(|quotas| quotas.stop(world));
    workloads.stop(world);
    world.run_for(interval * SETTLE_INTERVALS * world.regions().count() as u32); // at most 2
    set_quiet_span(world, Duration::ZERO);
    convergence::check_partner(world, &workloads);
    workloads.check_results(world);
    ordered.iter().for_each(|clients| clients.check_results(world));
    quotas.iter().for_each(|quotas| quotas.check_results(world));
    let activity = &mut world.history.borrow_mut().activity;
    activity.burst_time = world.chaos_time;
    activity.idle_time = world.sim.elapsed() - stopped_at;
    activity.seeds_with_regions = options.has_regions.into();
    activity.seeds_with_lost_disks = items.is_none().into();
}

fn start_partner(world: &mut World, options: &Options) {
    let millis = u64::try_from(world.chaos_time.as_millis()).ok();
    let mut partner = world.draw_partner(&Options { keys: Some(0), millis, ..options.clone() });
    partner.special_keyspace = world.special_keyspace;
    // Imported writes advance the hybrid clocks of the first region, which then expire values early.
    world.history.borrow_mut().has_exact_clocks &= partner.history.borrow().has_exact_clocks;
    partner.bootstrap();
    partner.create_keyspace();
    membership::start_operator(&partner);
    world.partner = Some(Box::new(partner));
}

/// Runs the burst that begins at `from` in the plan of faults, and a quiet span. A fault of the
/// relays covers the burst and the first minutes after it.
fn run_episode(world: &mut World, clients: &Clients, relays: Option<&mut Relays>, from: Duration) {
    let interval = world.settings().repair_interval.as_secs();
    let quiet = world.rng.range(interval, interval * MAX_QUIET_INTERVALS);
    let outage = Duration::from_secs(world.rng.below(quiet.min(interval * MAX_OUTAGE_INTERVALS)));
    let quiet = Duration::from_secs(quiet);
    let begin_episode = |world: &mut World| {
        choose_keys(world, clients, NEW_KEYS_PER_BURST);
        run_burst(world, from, outage);
        choose_keys(world, clients, 0);
        set_quiet_span(world, quiet);
        world.run_for(outage);
    };
    match (relays, world.rng.below(6)) {
        (Some(relays), 0) => relays.pause_one_relay(world, begin_episode),
        (Some(relays), 1) => relays.stop_relays(world, begin_episode),
        (Some(relays), 2 | 3) => relays.cut_regions_apart(world, begin_episode),
        _ => begin_episode(world),
    }
    world.run_for(quiet - outage);
}

/// In half of the bursts the last fault lasts for `outage`.
fn run_burst(world: &mut World, from: Duration, outage: Duration) {
    let start = world.sim.elapsed();
    let until = world.chaos_time.min(from + BURST_TIME);
    let mut faults = take_faults(world, until);
    let has_outage = world.rng.below(2) == 0;
    if let Some((last, _)) = faults.last_mut().filter(|_| has_outage) {
        last.duration = outage;
    }
    for (planned, is_in_partner) in faults {
        world.run_until(start + planned.at - from);
        match world.partner.as_deref_mut().filter(|_| is_in_partner) {
            Some(partner) => partner.inject_fault(&planned),
            None => world.inject_fault(&planned),
        }
    }
    world.run_until(start + until - from);
}

/// The next faults of all regions in order, each with whether it is the partner's.
fn take_faults(world: &mut World, until: Duration) -> Vec<(PlannedFault, bool)> {
    let own = world.nemesis.take_faults_before(until);
    let other = world.partner.iter_mut().flat_map(|other| other.nemesis.take_faults_before(until));
    let mut faults: Vec<_> = own.into_iter().map(|planned| (planned, false)).collect();
    faults.extend(other.map(|planned| (planned, true)));
    faults.sort_by_key(|(planned, _)| planned.at);
    faults
}

fn choose_keys(world: &mut World, clients: &Clients, new_keys: usize) {
    let old = world.history.borrow().keys();
    let mut keys: Vec<_> = (0..new_keys).map(|_| world.add_key()).collect();
    keys.extend((0..OLD_KEYS_IN_USE).map(|_| old[world.rng.index(old.len())].clone()));
    clients.use_keys(keys);
}

fn set_quiet_span(world: &World, time: Duration) {
    world.pace.set_quiet_span(Nanos(0).after(world.sim.elapsed()), time);
}

/// The other clients continue while the last items are collected.
fn finish_queue(world: &mut World, items: &Rc<Items>) {
    items.stop();
    queue::check_items(world, items);
    world.history.borrow_mut().other_keys.extend(items.list_keys());
}
