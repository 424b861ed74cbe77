//! Takes this node through the cycles of garbage collection (`coronet_ring::collection`).
//!
//! A cycle is stored, entered, and after a pause finished in two steps: sessions fetch the garbage
//! of the other replicas, then the data cores do their part. No cycle ends while a node is
//! unreachable and not yet stale, while a stale one returns, or while partitions move.

mod readmission;
mod sources;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Nanos, TaskClass};
use coronet_probe::{Bug, seeded};
use coronet_ring::anti_entropy::session::Pull;
use coronet_ring::collection::cycles::{Cycles, Progress};
use coronet_ring::{CoreId, Cycle, Hlc, Horizon, NodeId, PartitionId};

use super::copies::{Copies, CopyBatch};
use crate::node::cluster::config::ClusterConfig;
use crate::node::cluster::membership::Members;
use crate::node::message::{CollectionReport, CollectionTask};
use crate::node::state_file::{HORIZON, encode_horizon};
use crate::node::{CoreMessage, NodeEnv};
use readmission::{ReturnPlan, ReturnStep};
use sources::GarbageSources;

/// Garbage waits for 6 cycles and for up to 2 rounds of anti-entropy; with 3 cycles per round, both
/// waits are equally long.
const CYCLES_PER_ROUND: u32 = 3;
/// A node that is behind serves no other node, so it retries sooner than after a cycle.
const CATCH_UP_BACKOFF: Duration = Duration::from_millis(500);
/// The cluster can end 2 cycles on the reports of a process whose disk is then put back unnoticed.
/// A process that has not finished the previous cycle itself repeats their fetches.
const REPEATED_FETCHES: u64 = 2;

enum Phase {
    /// The data cores prepare to skip cycles.
    CatchingUp(Horizon),
    /// This stale node prepares to enter the horizon of the cluster.
    Returning(Horizon, ReturnStep),
    /// The cell receives whether the horizon was stored.
    Saving(Horizon, Rc<Cell<Option<bool>>>),
    /// The range holds the partitions whose sessions are not planned yet.
    Fetching(Range<u32>),
    /// The data cores do their part.
    Collecting,
    Finished,
}

/// What the end of a cycle depends on outside of the collection.
#[derive(Clone, Copy)]
pub(super) struct CycleConditions {
    /// A control core buffers hints that its data cores have refused.
    pub has_refused_hints: bool,
    /// This node's upper bound of the stable point.
    pub equal_at: Hlc,
}

pub struct Collection<E: NodeEnv> {
    env: E,
    me: NodeId,
    data_dir: PathBuf,
    cores: u16,
    partitions: u32,
    cycle_time: Duration,
    cycles: Cycles,
    copies: Copies,
    sources: GarbageSources,
    phase: Phase,
    /// The version of placement and stale nodes for which the work of the cycle is done.
    placed_since: u64,
    return_plan: Option<ReturnPlan>,
    /// The phase starts no work before this time.
    paused_until: Nanos,
    next_save: Nanos,
    /// Data cores that have not completed the task of the phase yet.
    unfinished_cores: BTreeSet<CoreId>,
    running_tasks: usize,
    /// The number of earlier cycles whose fetch comes before that of this cycle.
    fetches_to_repeat: u64,
    /// This process has marked all its data for a rebuild.
    has_caught_up: bool,
}

impl<E: NodeEnv> Collection<E> {
    /// Sends the horizon to the data cores, which need it before their first write.
    pub(super) fn new(env: E, config: &ClusterConfig, cores: u16, horizon: Horizon) -> Self {
        let mut collection = Collection {
            env,
            me: config.node_id(),
            data_dir: config.data_dir.clone(),
            cores,
            partitions: config.bootstrap.partitions,
            cycle_time: config.repair_interval / CYCLES_PER_ROUND,
            cycles: Cycles::new(config.node_id(), horizon),
            copies: Copies::default(),
            sources: GarbageSources::default(),
            phase: Phase::Finished,
            placed_since: 0,
            return_plan: None,
            paused_until: Nanos(0),
            next_save: Nanos(0),
            unfinished_cores: BTreeSet::new(),
            running_tasks: 0,
            fetches_to_repeat: 0,
            has_caught_up: false,
        };
        collection.enter_cycle(horizon);
        if horizon != config.stored.horizon {
            collection.save_horizon(horizon);
        }
        collection
    }

    pub fn cycle(&self) -> Cycle {
        self.cycles.cycle()
    }

    pub fn cycles(&self) -> &Cycles {
        &self.cycles
    }

    pub(super) fn copies_mut(&mut self) -> &mut Copies {
        &mut self.copies
    }

    pub(super) fn sources_mut(&mut self) -> &mut GarbageSources {
        &mut self.sources
    }

    /// The horizon of the cluster, which this node may not have entered yet.
    pub(super) fn newest_horizon(&self) -> Horizon {
        self.cycles.horizon_ahead().unwrap_or(self.progress().horizon)
    }

    pub(super) fn progress(&self) -> Progress {
        self.cycles.progress()
    }

    pub fn is_saving(&self) -> bool {
        matches!(self.phase, Phase::Saving(..))
    }

    pub(super) fn counters(&self) -> [(&'static str, u64); 3] {
        let Progress { horizon, disturbed_in, .. } = self.progress();
        [
            ("collection_cycle", horizon.cycle.0),
            ("disturbed_cycle", disturbed_in.0),
            ("stable_point", horizon.stable_point.micros() / 1_000_000),
        ]
    }

    /// Discards the planned sessions.
    pub(super) fn plan_again(&mut self) {
        self.placed_since = 0;
        self.return_plan = None;
    }

    /// Treats the data as incomplete, although no cycle shows that. Call until it returns true.
    pub(super) fn mark_for_rebuild(&mut self) -> bool {
        if self.has_caught_up || self.running_tasks > 0 {
            return self.has_caught_up;
        }
        let horizon = match self.phase {
            Phase::CatchingUp(_) | Phase::Saving(..) => return false,
            Phase::Returning(goal, _) => goal,
            Phase::Fetching(_) | Phase::Collecting | Phase::Finished => self.progress().horizon,
        };
        self.plan_again();
        self.start_phase(Phase::CatchingUp(horizon), Duration::ZERO);
        false
    }

    fn enter_cycle(&mut self, horizon: Horizon) {
        let has_finished = self.progress().finished_for != 0;
        self.fetches_to_repeat = if has_finished { 0 } else { REPEATED_FETCHES };
        let has_skipped = self.cycle().is_outdated_in(horizon.cycle);
        self.cycles.enter_cycle(horizon);
        if has_skipped {
            self.cycles.record_disturbance();
        }
        for core in (0..self.cores).map(CoreId) {
            self.env.send(core, CoreMessage::Horizon(horizon));
        }
        self.start_phase(Phase::Fetching(0..self.partitions), self.cycle_time);
    }

    fn start_phase(&mut self, phase: Phase, pause: Duration) {
        self.phase = phase;
        self.paused_until = self.env.now().after(pause);
        self.unfinished_cores = (0..self.cores).map(CoreId).collect();
        self.copies.cancel_all();
        self.sources.reset();
    }

    fn is_paused(&self) -> bool {
        self.env.now() < self.paused_until
    }

    /// Returns whether all data cores have completed the task; starts it on those that have not.
    fn run_on_cores(&mut self, task: CollectionTask) -> bool {
        if !self.is_paused() {
            self.running_tasks = self.unfinished_cores.len();
            for core in &self.unfinished_cores {
                self.env.send(*core, CoreMessage::CollectGarbage(task));
            }
        }
        self.unfinished_cores.is_empty()
    }

    pub(super) fn on_report(&mut self, report: CollectionReport) {
        self.running_tasks = self.running_tasks.saturating_sub(1);
        self.cycles.record_garbage(report.last_garbage);
        if report.is_disturbed {
            self.cycles.record_disturbance();
        }
        if report.is_done {
            self.unfinished_cores.remove(&report.core);
            return;
        }
        let is_behind = matches!(self.phase, Phase::CatchingUp(_) | Phase::Returning(..));
        let backoff = if is_behind { CATCH_UP_BACKOFF } else { self.cycle_time / 4 };
        self.paused_until = self.env.now().after(backoff);
    }

    pub(super) fn on_progress(&mut self, from: NodeId, progress: Progress) {
        self.cycles.on_progress(from, progress);
    }

    fn save_horizon(&mut self, horizon: Horizon) {
        let is_stored = Rc::new(Cell::new(None));
        self.phase = Phase::Saving(horizon, Rc::clone(&is_stored));
        self.next_save = self.env.now().after(self.cycle_time);
        let env = self.env.clone();
        let dir = self.data_dir.clone();
        self.env.spawn(TaskClass::Background, async move {
            let written = HORIZON.write(&env, &dir, &encode_horizon(horizon)).await;
            if let Err(error) = &written {
                env.log(&format!(
                    "cannot store the cycle of garbage collection: {error}; retrying; until then \
                     all nodes retain their tombstones; check the disk"
                ));
            }
            is_stored.set(Some(written.is_ok()));
        });
    }

    /// Moves toward the cycle of a node that is ahead. Returns whether this node may do the work of
    /// its own cycle instead.
    fn follow_cluster(&mut self) -> bool {
        if self.running_tasks > 0 {
            return false;
        }
        match (&self.phase, self.cycles.horizon_ahead()) {
            (&Phase::Saving(horizon, ref is_stored), _) => match is_stored.get() {
                Some(true) => self.enter_cycle(horizon),
                Some(false) if self.env.now() >= self.next_save => self.save_horizon(horizon),
                Some(false) | None => {}
            },
            (&Phase::CatchingUp(horizon), _) => {
                if self.run_on_cores(CollectionTask::CatchUp(horizon)) {
                    self.has_caught_up = true;
                    self.save_horizon(horizon);
                }
            }
            (_, Some(ahead)) if self.cycle().is_outdated_in(ahead.cycle) => {
                self.start_phase(Phase::CatchingUp(ahead), Duration::ZERO);
                self.run_on_cores(CollectionTask::CatchUp(ahead));
            }
            (_, Some(ahead)) => self.save_horizon(ahead),
            (_, None) => return true,
        }
        false
    }

    /// Returns the sessions that the caller must start.
    pub(super) fn continue_collection(
        &mut self,
        members: &Members,
        conditions: CycleConditions,
    ) -> Vec<CopyBatch> {
        let topology = members.topology();
        if let Some(topology) = topology.filter(|_| self.running_tasks == 0) {
            self.cycles.adopt_stale_version(topology.stale_version());
        }
        if topology.is_some_and(|known| known.is_stale(self.me)) {
            let keyspaces = members.list_keyspace_replicas();
            self.continue_return(members, &keyspaces).unwrap_or_default()
        } else if self.follow_cluster() {
            self.advance_cycle(members, conditions)
        } else {
            Vec::new()
        }
    }

    fn advance_cycle(&mut self, members: &Members, conditions: CycleConditions) -> Vec<CopyBatch> {
        let Some(topology) = members.topology() else { return Vec::new() };
        let placed_since = topology.collection_version();
        if self.placed_since != placed_since {
            self.placed_since = placed_since;
            self.cycles.record_disturbance();
            self.start_phase(Phase::Fetching(0..self.partitions), self.cycle_time);
        }
        if self.is_paused() || topology.change().is_some() {
            return Vec::new();
        }
        let nodes = topology.present_nodes();
        if !nodes.iter().all(|node| members.is_reachable(*node)) && !seeded(Bug::AbsentNodeIgnored)
        {
            return Vec::new();
        }
        match self.phase {
            Phase::Fetching(_) => return self.fetch_garbage(members),
            // A hint that waits here for two cycles would be refused as outdated.
            Phase::Collecting if !conditions.has_refused_hints => {
                let collectable = self.cycles.collectable_cycle();
                if self.run_on_cores(CollectionTask::FinishCycle { collectable }) {
                    self.cycles.finish_cycle(placed_since, conditions.equal_at);
                    self.phase = Phase::Finished;
                }
            }
            Phase::Finished => {
                if let Some(next) = self.cycles.next_horizon(&nodes, placed_since) {
                    self.save_horizon(next);
                }
            }
            Phase::Collecting | Phase::CatchingUp(_) | Phase::Returning(..) | Phase::Saving(..) => {
            }
        }
        Vec::new()
    }

    /// The cycle whose garbage this node fetches now.
    fn find_due_cycle(&self) -> Option<Cycle> {
        let fetchable = self.cycles.fetchable_cycle()?;
        fetchable.0.checked_sub(self.fetches_to_repeat).map(Cycle)
    }

    fn fetch_garbage(&mut self, members: &Members) -> Vec<CopyBatch> {
        let due = self.find_due_cycle();
        let now = self.env.now();
        let Collection { phase, copies, cycles, sources, .. } = self;
        let Phase::Fetching(unplanned) = phase else { return Vec::new() };
        copies.take_copied();
        if !due.is_some_and(|due| sources.select_sources(due, cycles, members)) {
            unplanned.start = unplanned.end;
        }
        while unplanned.start < unplanned.end && copies.count_free_slots(|_| true) > 0 {
            let partition = PartitionId(unplanned.start as u16); // at most 2^15
            let Some(planned) = sources.plan_copies(partition, now, members) else { break };
            unplanned.start += 1;
            if !planned.is_empty() {
                copies.insert(partition, planned);
            }
        }
        let has_work = unplanned.start < unplanned.end || !copies.is_empty();
        let Some(cycle) = due.filter(|_| has_work) else {
            if self.fetches_to_repeat > 0 {
                self.fetches_to_repeat -= 1;
                self.start_phase(Phase::Fetching(0..self.partitions), Duration::ZERO);
                return self.fetch_garbage(members);
            }
            self.start_phase(Phase::Collecting, Duration::ZERO);
            return Vec::new();
        };
        copies.start_due_copies(now, |_| true, |_, _| Pull::Garbage(cycle))
    }
}
