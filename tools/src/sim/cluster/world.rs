//! The phases of a run: bootstrap, faults under load, healing, final checks.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_probe::{Bug, Watch};
use coronet_server::config::ClusterSettings;
use coronet_sim::{Rng, Sim, SimEnv};

use super::backups::BackupOperator;
use super::clients::{Clients, Directory};
use super::data_types::TypedClients;
use super::feed::FeedRun;
use super::history::History;
use super::hosts::Host;
use super::keyspaces::SpecialKeyspace;
use super::membership::{self, Operator};
use super::nemesis::{Nemesis, PlannedFault};
use super::operations::StepSelection;
use super::requests::connect;
use super::{Report, check, leftovers};
use crate::sim::peer_network::{NetworkConditions, PeerNetwork};
use crate::sim::record::Recorder;

pub const PARTITIONS: u32 = 16;
/// Addresses of hosts differ in one byte.
pub const MAX_NODES: usize = 250;
/// Time for the nodes to find each other before the first fault.
const BOOTSTRAP_TIME: Duration = Duration::from_secs(3);
/// Longest time to create a keyspace in the new cluster.
const KEYSPACE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without faults and clients before the final checks.
const QUIESCE_TIME: Duration = Duration::from_secs(20);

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
    pub(super) client_count: u64,
    /// Moved into `clients` when they start.
    pub(super) step_selection: Option<StepSelection>,
    pub(super) clients: Option<Clients>,
    pub(super) has_data_types: bool,
    pub(super) typed_clients: Option<Rc<TypedClients>>,
    /// The other region, in the same simulation.
    pub(super) partner: Option<Box<World>>,
}

impl World {
    /// The hosts' settings differ only in their racks.
    pub(super) fn settings(&self) -> &ClusterSettings {
        self.hosts[0].settings()
    }

    /// This cluster and its partner, if any.
    pub(super) fn regions(&self) -> impl Iterator<Item = &World> {
        std::iter::once(self).chain(self.partner.as_deref())
    }

    pub(super) fn bootstrap(&mut self) {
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

    fn create_keyspace(&mut self, env: &SimEnv) {
        let Some(special) = self.special_keyspace else { return };
        let network = self.directory.borrow()[0].clone();
        let is_created = self.sim.block_on(async {
            let client = connect(env, &network?).await?;
            special.create(env, &client, KEYSPACE_TIMEOUT).await.then_some(())
        });
        if is_created.is_none() {
            self.history
                .borrow_mut()
                .report_violation(b"", "liveness: a keyspace cannot be created");
        }
    }

    pub fn run(&mut self) {
        self.bootstrap();
        let client_env = self.sim.node_env("clients");
        self.create_keyspace(&client_env);
        let feed = FeedRun::start(self, false);
        membership::start_operator(self);
        let rng = self.rng.fork();
        let step_selection = self.step_selection.take();
        let clients = Clients::new(client_env, rng, self, step_selection);
        clients.start(self.client_count);
        self.clients = Some(clients.clone());
        self.typed_clients = self.has_data_types.then(|| TypedClients::start(self));
        let backups = self.has_backups.then(|| BackupOperator::start(self));
        let chaos_start = self.sim.elapsed();
        while let Some(planned) = self.nemesis.take_next_fault() {
            self.run_for((chaos_start + planned.at).saturating_sub(self.sim.elapsed()));
            self.inject_fault(&planned);
        }
        self.run_for((chaos_start + self.chaos_time).saturating_sub(self.sim.elapsed()));
        self.heal();
        clients.stop();
        feed.iter().for_each(|feed| feed.stop_writers());
        self.typed_clients.iter().for_each(|clients| clients.stop());
        backups.iter().for_each(|operator| operator.wait_for_end(self));
        self.run_for(QUIESCE_TIME);
        if !clients.has_ended() {
            self.run_for(QUIESCE_TIME * 3); // longer than any client timeout
        }
        if !clients.has_ended() {
            self.history.borrow_mut().report_violation(b"", "liveness: a client waits forever");
        }
        membership::wait_until_settled(self);
        check::check_cluster(self);
        feed.iter().for_each(|feed| feed.check_consumers(self));
        leftovers::check_cleanup(self);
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
    }

    pub(super) fn inject_fault(&mut self, planned: &PlannedFault) {
        let mut nemesis = self.nemesis.clone();
        nemesis.inject(self, planned);
        self.nemesis = nemesis;
    }

    pub(super) fn heal(&mut self) {
        self.nemesis.clear_recoveries();
        self.operator.iter().for_each(|operator| operator.borrow_mut().is_idle = true);
        self.peer_network.heal(self.normal_conditions);
        for at in 0..self.hosts.len() {
            self.resume(at);
            self.hosts[at].env.hang_disk(Duration::ZERO);
            self.repair_disk(at);
            self.start_process(at);
        }
    }

    pub fn build_report(&self) -> Report {
        let history = self.history.borrow();
        let settings = self.settings();
        Report {
            seed: self.sim.seed(),
            setting: format!(
                "{} nodes, N={}, {:?}, {} clients, {} keys{}, {:?} of {}{}",
                self.hosts.len(),
                settings.effective_replicas(),
                settings.quorum_mode,
                self.client_count,
                history.keys().len(),
                self.special_keyspace.map(|s| format!(" ({s:?})")).unwrap_or_default(),
                self.chaos_time,
                self.nemesis,
                self.bug.map(|bug| format!(", bug {bug}")).unwrap_or_default(),
            ),
            hash: self.sim.trace_hash(),
            simulated: self.sim.elapsed(),
            acknowledged: history.acknowledged,
            reads: history.reads,
            faults: self.nemesis.injected_count(),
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
