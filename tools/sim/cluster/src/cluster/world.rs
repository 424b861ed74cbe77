//! The phases of a run: bootstrap, faults under load, healing, final checks.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_probe::{Bug, Watch};
use coronet_server::config::ClusterSettings;
use coronet_server::node::{BlindWrites, RespSettings};
use coronet_sim::{Rng, Sim};

use super::Report;
use super::activity::Activity;
use super::applications::Applications;
use super::clients::{Clients, Directory};
use super::data_types::TypedClients;
use super::fault::Fault;
use super::history::History;
pub use super::hosts::Host;
use super::keyspaces::{KEYSPACE_NAME, SpecialKeyspace, create_keyspace};
use super::membership::{self, Operator};
use super::nemesis::{Nemesis, PlannedFault};
use super::operations::StepSelection;
use super::pace::Pace;
use crate::peer_network::{NetworkConditions, PeerNetwork};
use crate::record::Recorder;

pub const PARTITIONS: u32 = 16;
/// Addresses of hosts differ in one byte.
pub const MAX_NODES: usize = 250;
/// Time for the nodes to find each other before the first fault.
const BOOTSTRAP_TIME: Duration = Duration::from_secs(3);
/// Longest time to create a keyspace in the new cluster.
const KEYSPACE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct World {
    pub sim: Rc<Sim>,
    pub rng: Rng,
    pub hosts: Vec<Host>,
    pub peer_network: Rc<PeerNetwork>,
    /// The running nodes, as clients find them.
    pub directory: Directory,
    pub history: Rc<RefCell<History>>,
    /// Network conditions without a fault.
    pub normal_conditions: NetworkConditions,
    pub recorder: Rc<Recorder>,
    /// Limit of the nodes for one value, in seeds that write values near it.
    pub max_value_bytes: Option<usize>,
    /// Each node gets them before its first client.
    pub resp_settings: RespSettings,
    pub(super) special_keyspace: Option<SpecialKeyspace>,
    pub(super) nemesis: Nemesis,
    /// Present in runs whose nodes may join or leave.
    pub(super) operator: Option<Rc<RefCell<Operator>>>,
    pub(super) watch: Rc<Watch>,
    pub(super) fault_ids: Vec<u64>,
    pub(super) has_backups: bool,
    pub(super) bug: Option<Bug>,
    pub(super) has_feed: bool,
    pub(super) chaos_time: Duration,
    pub(super) is_soak: bool,
    pub(super) pace: Rc<Pace>,
    pub(super) client_count: u64,
    /// Moved into `clients` when they start.
    pub(super) step_selection: Option<StepSelection>,
    pub(super) clients: Option<Clients>,
    pub(super) has_data_types: bool,
    pub(super) typed_clients: Option<Rc<TypedClients>>,
    pub(super) has_applications: bool,
    pub(super) applications: Option<Rc<Applications>>,
    /// The other region, in the same simulation.
    pub partner: Option<Box<World>>,
}

impl World {
    /// The hosts' settings differ only in their racks.
    pub(super) fn settings(&self) -> &ClusterSettings {
        self.hosts[0].settings()
    }

    /// This cluster and its partner, if any.
    pub fn regions(&self) -> impl Iterator<Item = &World> {
        std::iter::once(self).chain(self.partner.as_deref())
    }

    /// Whether every disk of all regions lasts for the whole run.
    pub(super) fn has_stable_disks(&self) -> bool {
        self.regions().all(|region| region.history.borrow().has_stable_disks)
    }

    /// Whether clocks step by hours, and back within a minute. In a soak run faults last longer.
    pub(super) fn has_clock_steps(&self) -> bool {
        self.has_applications && !self.is_soak
    }

    /// Gives the nodes room for values of megabytes, before they start.
    pub fn use_large_engines(&mut self) {
        for host in &mut self.hosts {
            host.membership.max_value_bytes =
                coronet_server::node::Limits::default().max_value_bytes;
            host.data_dir_options.engine = coronet_lsm::Options {
                memtable_bytes: 4 << 20,
                wal_segment_bytes: 4 << 20,
                reserve_segments: 0,
                cache_bytes: 16 << 20,
                ..coronet_lsm::Options::default()
            };
        }
    }

    /// Overrides the draw of the seed, before the nodes start.
    pub fn use_default_blind_writes(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.membership.blind_writes = BlindWrites::Replace);
        self.history.borrow_mut().blind_writes_replace = true;
    }

    /// Likewise.
    pub fn use_default_resp_settings(&mut self) {
        self.resp_settings = RespSettings::default();
        self.history.borrow_mut().is_resp_ordered = true;
    }

    /// Likewise: a full disk then takes deletions.
    pub fn use_reserves(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.data_dir_options.engine.reserve_segments = 3);
    }

    /// `resp.consistency = "available"`, on the running nodes and on later ones.
    pub fn choose_availability(&mut self) {
        self.resp_settings.is_available = true;
        for core in self.directory.borrow().iter().flatten().flat_map(|it| it.node_cores()) {
            core.shard().iter().for_each(|shard| shard.set_resp_settings(self.resp_settings));
        }
    }

    pub fn bootstrap(&mut self) {
        for host in 0..self.hosts.len() {
            let env = self.hosts[host].env.clone();
            self.sim.block_on(async move {
                let created = env.create_dir_all(Path::new("/var")).await;
                let synced = env.sync_dir(Path::new("/")).await;
                assert!(created.and(synced).is_ok(), "cannot create /var on a new disk");
            });
            self.start_process(host);
        }
        self.run_for(BOOTSTRAP_TIME);
    }

    /// Reports a violation that concerns no single key.
    pub(super) fn report_violation(&self, what: &str) {
        self.history.borrow_mut().report_violation(b"", what);
    }

    pub(super) fn create_keyspace(&mut self) {
        let Some(special) = self.special_keyspace else { return };
        let env = &self.sim.node_env("clients");
        let (name, value) = special.to_setting();
        let creation = create_keyspace(env, self, KEYSPACE_NAME, (name, &value), KEYSPACE_TIMEOUT);
        if self.sim.block_on(creation).is_none() {
            self.report_violation("liveness: a keyspace cannot be created");
        }
    }

    pub fn run(&mut self) {
        self.bootstrap();
        let workloads = self.start_workloads();
        let chaos_start = self.sim.elapsed();
        while let Some(planned) = self.nemesis.take_next_fault() {
            self.run_until(chaos_start + planned.at);
            self.inject_fault(&planned);
        }
        self.run_until(chaos_start + self.chaos_time);
        self.heal();
        workloads.stop(self);
        workloads.check_results(self);
    }

    pub(super) fn run_until(&mut self, end: Duration) {
        self.run_for(end.saturating_sub(self.sim.elapsed()));
    }

    /// Runs the simulation for a span of virtual time; publishes started nodes and applies due
    /// recoveries.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.sim.elapsed() + time;
        loop {
            let left = end.saturating_sub(self.sim.elapsed());
            if left.is_zero() {
                break;
            }
            self.sim.run_for(left.min(Duration::from_millis(20)));
            self.update_hosts();
            self.partner.iter_mut().for_each(|partner| partner.update_hosts());
        }
    }

    fn update_hosts(&mut self) {
        self.publish_started_nodes();
        membership::retire_hosts(self);
        let due = self.nemesis.take_due_recoveries(self.sim.elapsed());
        due.into_iter().for_each(|recovery| recovery.apply(self));
        self.observe_clocks();
    }

    fn observe_clocks(&self) {
        // The clocks are right while the first nodes start.
        if self.clients.is_some() || self.applications.is_some() {
            self.history.borrow_mut().clock_errors.observe(&self.hosts, !self.has_clock_steps());
        }
    }

    pub(super) fn inject_fault(&mut self, planned: &PlannedFault) {
        let mut nemesis = self.nemesis.clone();
        nemesis.inject(self, planned);
        self.nemesis = nemesis;
        self.observe_clocks();
    }

    /// Ends the faults of all regions.
    pub(super) fn heal(&mut self) {
        self.nemesis.clear_recoveries();
        self.operator.iter().for_each(|operator| operator.borrow_mut().is_idle = true);
        self.peer_network.heal(self.normal_conditions);
        for at in 0..self.hosts.len() {
            self.resume_process(at);
            self.hosts[at].env.hang_disk(Duration::ZERO);
            if self.has_clock_steps() || self.nemesis.has_any(&[Fault::ClockSpike]) {
                self.hosts[at].env.set_wall_offset(0);
            }
            self.repair_disk(at);
            self.start_process(at);
        }
        self.partner.iter_mut().for_each(|partner| partner.heal());
    }

    fn describe_as_partner(&self) -> String {
        let replicas = self.settings().effective_replicas();
        format!(", second region of {} nodes, N={replicas}, {}", self.hosts.len(), self.nemesis)
    }

    pub fn build_report(&self) -> Report {
        let history = self.history.borrow();
        let settings = self.settings();
        let mut activity = Activity::default();
        self.regions().for_each(|region| activity.merge(&region.history.borrow().activity));
        Report {
            seed: self.sim.seed(),
            setting: format!(
                "{} nodes, N={}, {:?}, {} clients{}, {} keys{}, {:?} of {}{}{}",
                self.hosts.len(),
                settings.effective_replicas(),
                settings.quorum_mode,
                self.client_count,
                if self.has_applications { " and applications" } else { "" },
                history.keys().len(),
                self.special_keyspace.map(|s| format!(" ({s:?})")).unwrap_or_default(),
                self.chaos_time,
                self.nemesis,
                self.partner.as_deref().map(World::describe_as_partner).unwrap_or_default(),
                self.bug.map(|bug| format!(", bug {bug}")).unwrap_or_default(),
            ),
            hash: self.sim.trace_hash(),
            simulated: self.sim.elapsed(),
            acknowledged: history.acknowledged,
            reads: history.reads,
            faults: self.regions().map(|region| region.nemesis.injected_count()).sum(),
            activity,
            marks: self.watch.marks(),
            fault_ids: self.fault_ids.clone(),
            events: self.recorder.events(),
            staleness: history.staleness.clone(),
            operations: self.clients.as_ref().map(Clients::operations).unwrap_or_default(),
            millis: u64::try_from(self.chaos_time.as_millis()).unwrap_or(u64::MAX),
            violations: history.violations.clone(),
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        // Breaks the reference cycles between transports and their nodes and clients.
        for network in self.directory.borrow().iter().flatten() {
            network.disconnect_clients();
        }
        for host in &self.hosts {
            let node = host.start_result.borrow_mut().take();
            drop(node);
        }
    }
}
