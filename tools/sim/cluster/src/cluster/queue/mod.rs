//! A cluster that is used as a queue: each key is written once and most are deleted soon.
//!
//! Ordinary runs write their few keys too often, and are too short, for tombstones to be collected.
//! Here bursts of the usual faults alternate with long outages, restored or damaged disks, and with
//! quiet times in which the cycles of garbage collection run. In the end no node may have any trace
//! of a deleted key, and all replicas must have the other keys, with sums that equal a recount.

mod absence;
mod items;
pub(super) mod regions;

use std::rc::Rc;
use std::time::Duration;

use coronet_sim::DiskImage;

use super::fault::{DISK_LOSSES, Fault};
use super::feed::{FeedRun, RunKind};
use super::nemesis::MIN_REPLACEMENT_TIME;
use super::world::World;
use super::{membership, rebalance};
pub(super) use items::Items;

const EPISODES: usize = 3;
const FAULTS_PER_EPISODE: usize = 3;
/// Repair intervals after which a healthy cluster has collected a tombstone.
const COLLECTION_INTERVALS: u32 = 5;
/// Allows for the backoff of hints; the last collection may take this plus 20 repair intervals.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Shorter than the failure detector takes to suspect a node.
const UNNOTICED_CUT_TIME: Duration = Duration::from_millis(1200);

struct QueueRun<'a> {
    world: &'a mut World,
    interval: Duration,
    /// The only host that loses data. Without one, clients write with W = 1.
    victim: Option<usize>,
    backup: Option<DiskImage>,
}

pub(super) fn run(world: &mut World, has_stale_nodes: bool) {
    world.bootstrap();
    membership::start_operator(world);
    let interval = world.settings().repair_interval;
    let victim = draw_victim(world, has_stale_nodes);
    let feed = FeedRun::start(world, RunKind::Queue { can_lose_writes: victim.is_some() });
    let items = Items::start(world, interval, victim.is_some());
    let mut run = QueueRun { world, interval, victim, backup: None };
    run.world.run_for(interval);
    run.take_backup();
    if has_stale_nodes {
        absence::check_collection_continues(run.world, &items);
    }
    for _ in 0..EPISODES {
        run.run_faults_and_pause(has_stale_nodes);
    }
    items.stop();
    feed.iter().for_each(|feed| feed.stop_writers());
    run.world.heal();
    check_items(world, &items);
    feed.iter().for_each(|feed| feed.check_consumers(world));
    let violations = world.sim.block_on(items.check_sums());
    world.history.borrow_mut().violations.extend(violations);
}

fn draw_victim(world: &mut World, has_stale_nodes: bool) -> Option<usize> {
    // One replica must be left beside the victim and a stale node.
    let has_victim = world.history.borrow().min_replicas() > 1 + u8::from(has_stale_nodes)
        && world.rng.below(3) > 0;
    has_victim.then(|| world.rng.index(world.hosts.len()))
}

/// Cuts all links from and to a host, and returns them.
fn cut_off_host(world: &World, host: usize) -> Vec<(usize, usize)> {
    let others = (0..world.hosts.len()).filter(|other| *other != host);
    let links: Vec<_> = others.flat_map(|other| [(host, other), (other, host)]).collect();
    links.iter().for_each(|(from, to)| world.peer_network.cut(*from, *to));
    links
}

impl QueueRun<'_> {
    fn run_faults_and_pause(&mut self, has_stale_nodes: bool) {
        self.inject_faults();
        match has_stale_nodes && self.victim.is_none() {
            true => absence::split_off_minority(self.world),
            false => self.run_episode(),
        }
        let quiet = self.world.rng.range(1, COLLECTION_INTERVALS.into());
        self.world.run_for(self.interval * quiet as u32); // at most 5
    }

    fn inject_faults(&mut self) {
        for _ in 0..FAULTS_PER_EPISODE {
            let Some(planned) = self.world.nemesis.take_next_fault() else { return };
            if !DISK_LOSSES.contains(&planned.fault) {
                self.world.inject_fault(&planned);
                self.world.run_for(planned.duration / 2);
            }
        }
    }

    fn run_episode(&mut self) {
        match (self.world.rng.below(4), self.victim) {
            (0, Some(victim)) => self.restore_backup(victim),
            (1, Some(victim)) => self.damage_sstables(victim),
            (0 | 1, None) if self.world.history.borrow().is_resizing => {
                self.shrink_after_lost_hints()
            }
            _ => self.isolate_host(),
        }
    }

    /// Writes stay on their issuing replicas, whose power fails before they store hints. Then N
    /// becomes 1.
    fn shrink_after_lost_hints(&mut self) {
        let world = &mut *self.world;
        let hosts = 0..world.hosts.len();
        let links: Vec<_> = hosts.clone().flat_map(|host| cut_off_host(world, host)).collect();
        world.run_for(UNNOTICED_CUT_TIME);
        hosts.clone().for_each(|host| world.stop_process(host, true));
        world.peer_network.heal_links(&links);
        hosts.for_each(|host| world.start_process(host));
        world.run_for(UNNOTICED_CUT_TIME);
        let mut rng = world.rng.fork();
        rebalance::start_change(world, &mut rng, Some(1));
    }

    /// Cuts a host off for longer than a collection takes. The victim then loses its hints.
    fn isolate_host(&mut self) {
        let world = &mut *self.world;
        let host = world.rng.index(world.hosts.len());
        let links = cut_off_host(world, host);
        world.run_for(self.interval * COLLECTION_INTERVALS);
        if let Some(victim) = self.victim.filter(|_| world.rng.below(2) == 0) {
            world.stop_process(victim, true);
            world.replace_disk(victim);
            world.sim.run_for(MIN_REPLACEMENT_TIME);
            world.start_process(victim);
        }
        world.peer_network.heal_links(&links);
    }

    fn take_backup(&mut self) {
        // A voter on an old copy of its disk would break the promises of the topology log.
        let has_changes =
            self.world.nemesis.has_any(&[Fault::Rebalance, Fault::Join, Fault::Leave]);
        let Some(victim) = self.victim.filter(|_| !has_changes) else { return };
        self.world.stop_process(victim, true);
        self.backup = Some(self.world.hosts[victim].env.disk().image());
        self.world.start_process(victim);
    }

    fn restore_backup(&mut self, victim: usize) {
        let Some(backup) = &self.backup else { return };
        self.world.run_for(self.interval * COLLECTION_INTERVALS);
        self.world.stop_process(victim, true);
        self.world.sim.run_for(MIN_REPLACEMENT_TIME);
        self.world.hosts[victim].env.disk().restore(backup);
        self.world.start_process(victim);
    }

    /// Damages the first block of the newest SSTables, which may hide older versions of its keys.
    fn damage_sstables(&mut self, victim: usize) {
        self.world.run_for(self.interval * COLLECTION_INTERVALS);
        self.world.stop_process(victim, true);
        let disk = self.world.hosts[victim].env.disk();
        let mut tables = disk.files();
        tables.retain(|path| path.extension().is_some_and(|extension| extension == "sst"));
        tables.sort_by(|a, b| b.file_name().cmp(&a.file_name()));
        for table in tables.iter().take(2) {
            // A file that was being written may be empty.
            let _ = disk.flip(table, 20, 1);
        }
        // A change of cores reads blocks before any scrub has found the damage.
        let cores = self.world.rng.range(1, 3) as u16;
        self.world.hosts[victim].set_cores(cores);
        self.world.start_process(victim);
    }
}

/// Runs the healed regions until the deleted items are collected.
pub(super) fn check_items(world: &mut World, items: &Rc<Items>) {
    let interval = world.settings().repair_interval;
    // A tombstone from a clock that was ahead stays until that time.
    let has_exact_clocks = world.regions().all(|region| region.history.borrow().has_exact_time());
    let clock_error = Duration::from_secs(1200) * u32::from(!has_exact_clocks);
    let end = world.sim.elapsed() + interval * 20 + SETTLE_TIMEOUT + clock_error;
    loop {
        world.run_for(interval * 2);
        membership::wait_until_settled(world);
        world.partner.iter_mut().for_each(|partner| membership::wait_until_settled(partner));
        let violations = world.sim.block_on(items.check_copies());
        if violations.is_empty() || world.sim.elapsed() >= end {
            return world.history.borrow_mut().violations.extend(violations);
        }
    }
}
