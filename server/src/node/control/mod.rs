//! The primary control core: node-wide work.
//!
//! It dispatches messages to the cluster, sums the counters of the data cores, runs admin jobs and
//! pings all other cores. While one of them is stuck or cannot store, the member entry of this node
//! reports it, so that the node counts as down although its control core still responds.

mod admin;
pub(super) mod report_collector;
mod resp_view;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coronet_front_end::script::ScriptCache;
use coronet_front_end::view::NodeView;
use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_net::codec::StatsReply;
use coronet_probe::{Bug, seeded};
use coronet_ring::CoreId;
use coronet_text::KeyMask;

use super::counters::ClientStats;
use super::message::control_layout::{ControlId, ControlLayout};
use super::message::{AdminCommand, AdminTask, ReplyAddress, RespNews, SecondaryMessage};
use super::monitor::{CoreCondition, CpuSample, Health};
use super::{Cluster, ControlMessage, CoreMessage, CoreStats, IS_OPTIMIZED, NodeEnv};
use crate::config::Config;
use admin::AdminJobs;
use report_collector::{Collector, ReportRequest};
use resp_view::ViewPublisher;

const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A core that responds to no ping for 5 s counts as stuck.
const PONG_TIMEOUT: Duration = Duration::from_secs(5);
/// Other nodes learn of a stuck core only after 4 pings: a pause of the whole process sends none.
const MIN_MISSED_PINGS: u32 = 4;

/// A handle to the control core; clones share its state.
pub struct Control<E: NodeEnv> {
    state: Rc<RefCell<State<E>>>,
    cluster: Cluster<E>,
}

impl<E: NodeEnv> Clone for Control<E> {
    fn clone(&self) -> Self {
        Control { state: Rc::clone(&self.state), cluster: self.cluster.clone() }
    }
}

struct State<E: NodeEnv> {
    env: E,
    layout: ControlLayout,
    /// The data cores and the secondary control cores.
    cores: BTreeMap<CoreId, CoreHealth>,
    last_ping: Nanos,
    collections: BTreeMap<u64, StatsCollection>,
    last_collection: u64,
    admin_jobs: AdminJobs,
    health: Health,
    collector: Collector,
    /// `None` without a port for Redis clients.
    resp: Option<ViewPublisher>,
    settings: Config,
}

struct CoreHealth {
    last_pong: Nanos,
    is_stuck: bool,
    missed_pings: u32,
}

impl CoreHealth {
    fn is_confirmed_stuck(&self) -> bool {
        self.is_stuck && self.missed_pings >= MIN_MISSED_PINGS
    }
}

/// A STATS request that waits for the counters of some cores.
struct StatsCollection {
    reply_to: ReplyAddress,
    pending_cores: usize,
    sum: CoreStats,
    clients: ClientStats,
    cpu_micros: BTreeMap<CoreId, u64>,
}

impl<E: NodeEnv> Control<E> {
    /// The control core of a node with `cores` data cores.
    pub fn new(env: E, cores: u16, cluster: Cluster<E>) -> Self {
        let now = env.now();
        let layout = cluster.control_layout();
        let watched = (0..cores).map(CoreId).chain(layout.secondary_addresses());
        let state = State {
            layout,
            cores: watched
                .map(|core| (core, CoreHealth { last_pong: now, is_stuck: false, missed_pings: 0 }))
                .collect(),
            last_ping: now,
            collections: BTreeMap::new(),
            last_collection: 0,
            admin_jobs: AdminJobs::default(),
            health: Health::new(cores, layout.control_cores, now),
            collector: Collector::default(),
            resp: None,
            settings: Config::default(),
            env,
        };
        Control { state: Rc::new(RefCell::new(state)), cluster }
    }

    /// Replaces the default settings with those that the data cores were opened with.
    #[must_use]
    pub fn with_settings(self, settings: Config) -> Self {
        if settings.resp.has_linearizable_databases {
            self.cluster.require_linearizable_databases();
        }
        self.state.borrow_mut().settings = settings;
        self
    }

    /// `first`: the view that the data cores were opened with.
    pub(crate) fn publish_resp_views(
        &self,
        first: Arc<NodeView>,
        scripts: Option<Arc<ScriptCache>>,
    ) {
        let state = &mut *self.state.borrow_mut();
        state.resp =
            Some(ViewPublisher::new(first, scripts, state.layout.data_cores, state.env.now()));
    }

    fn on_resp_news(&self, news: RespNews) {
        match news {
            RespNews::Advertisement(advertisement) => self.cluster.on_advertisement(advertisement),
            RespNews::ClusterClient => self.cluster.record_cluster_client(),
            RespNews::ScriptLoaded => {
                self.state.borrow().resp.iter().for_each(|resp| resp.share_scripts(&self.cluster));
            }
            RespNews::Scripts(texts) => {
                self.state.borrow().resp.iter().for_each(|resp| resp.adopt_scripts(&texts));
            }
            RespNews::Figures(core, figures) => {
                if let Some(resp) = &mut self.state.borrow_mut().resp {
                    resp.record_figures(core, figures);
                }
            }
        }
    }

    pub fn cluster(&self) -> &Cluster<E> {
        &self.cluster
    }

    pub fn on_message(&self, message: ControlMessage) {
        match message {
            // `NodeCore` passes these to the coordination of its control core.
            ControlMessage::Coordinate(_)
            | ControlMessage::Propose(_)
            | ControlMessage::Applied { .. }
            | ControlMessage::Batch(_)
            | ControlMessage::Response { .. }
            | ControlMessage::ResponseLost { .. } => {}
            ControlMessage::SecondaryStatus { from, status } => {
                self.cluster.on_secondary_status(from, *status);
            }
            ControlMessage::Keyspace { reply_to, command } => {
                self.cluster.on_keyspace_command(reply_to, &command);
            }
            ControlMessage::Cluster { reply_to, command } => {
                self.cluster.on_cluster_command(reply_to, &command);
            }
            ControlMessage::KeyspaceDefined(result) => self.cluster.on_keyspace_defined(result),
            ControlMessage::Topology(reply_to) => self.cluster.reply_topology(reply_to),
            ControlMessage::DeliverHint(hint) => self.cluster.deliver_hint(hint),
            ControlMessage::Collected(report) => self.cluster.on_collected(report),
            ControlMessage::DeliverPartitionHint(hint) => self.cluster.deliver_partition_hint(hint),
            ControlMessage::Ingested(result) => self.cluster.on_ingested(result),
            ControlMessage::Rebuild(losses) => self.cluster.start_rebuild(&losses),
            ControlMessage::CleanedUp { core, stage } => self.cluster.on_cleaned_up(core, stage),
            ControlMessage::Stats(reply_to) => self.state.borrow_mut().collect_stats(reply_to),
            ControlMessage::PageFetched(page) => self.cluster.on_page_fetched(page.0, page.1),
            ControlMessage::RespNews(news) => self.on_resp_news(*news),
            ControlMessage::ClientStats { collection, clients } => {
                if let Some(collection) = self.state.borrow_mut().collections.get_mut(&collection) {
                    collection.clients.add(&clients);
                }
            }
            ControlMessage::CpuTime { core, thread, micros } => {
                let state = &mut *self.state.borrow_mut();
                let sample = CpuSample { thread, cpu_micros: micros, taken_at: state.env.now() };
                state.health.record_cpu(core, Some(sample));
            }
            ControlMessage::Admin { reply_to, command: AdminCommand::Replicas(command) } => {
                self.cluster.on_replica_command(reply_to, &command);
            }
            ControlMessage::CoreStats { collection, stats, cpu_micros } => {
                let cluster = self.cluster.counters();
                self.state.borrow_mut().on_core_stats(collection, &stats, cpu_micros, cluster);
            }
            ControlMessage::Admin { reply_to, command: AdminCommand::Repair(command) } => {
                self.cluster.on_repair_command(reply_to, &command);
            }
            ControlMessage::Admin { reply_to, command: AdminCommand::Cores(task) } => {
                self.state.borrow_mut().start_admin_job(reply_to, task);
            }
            ControlMessage::Admin { reply_to, command: AdminCommand::Set { name, value } } => {
                self.change_setting(reply_to, &name, &value);
            }
            ControlMessage::Admin {
                reply_to,
                command: AdminCommand::FindMasked { keyspace, hash, key_hashes },
            } => {
                let mask =
                    KeyMask { secret: self.cluster.mask_secret().bytes, keyspace: &keyspace };
                let found = key_hashes.iter().position(|it| mask.apply(*it) == hash);
                let found = found.map(|at| ("position", at as u64));
                reply_to.send_ok(&self.state.borrow().env, |body| StatsReply::write(body, found));
            }
            ControlMessage::AdminDone(done) => {
                let state = &mut *self.state.borrow_mut();
                if let Some((core, message)) = state.admin_jobs.on_core_done(done) {
                    state.env.send(core, message);
                }
            }
            ControlMessage::Report { reply_to, kind, viewer } => {
                let State { collector, env, health, settings, .. } = &mut *self.state.borrow_mut();
                collector.on_request(
                    env,
                    health,
                    settings,
                    ReportRequest { reply_to, kind, viewer },
                );
            }
            ControlMessage::CoreReport(report) => {
                self.state.borrow_mut().collector.on_core_report(*report);
                self.send_due_reports();
            }
            ControlMessage::Pong { core, condition } => {
                self.state.borrow_mut().on_pong(core, condition)
            }
        }
    }

    /// Drives timers; called about every 50 ms.
    pub fn tick(&self) {
        self.cluster.tick(!self.has_stuck_core() && self.can_store());
        self.send_due_reports();
        let state = &mut *self.state.borrow_mut();
        state.ping_cores();
        state.health.tick(self.cluster.assess_health(), state.env.now());
        if let Some(resp) = &mut state.resp {
            resp.tick(&state.env, &self.cluster, &state.health);
        }
    }

    /// From now on the node reports that it is not ready.
    pub fn announce_stop(&self) {
        self.state.borrow_mut().health.announce_stop();
    }

    /// Whether a client has checked readiness in the last minute.
    pub fn has_load_balancer(&self) -> bool {
        let state = self.state.borrow();
        state.health.has_load_balancer(state.env.now())
    }

    /// The reply leaves once all data cores use the new value.
    fn change_setting(&self, reply_to: ReplyAddress, name: &str, value: &str) {
        let state = &mut *self.state.borrow_mut();
        if let Err(error) = state.settings.set_live(name, value) {
            return reply_to.send_error(&state.env, ErrorCode::InvalidArgument, &error.to_string());
        }
        state.env.log(&format!("{name} is {} until the next restart", value.trim()));
        let live = state.settings.live_settings();
        self.cluster.set_repair_rate(live.repair_rate);
        state.start_admin_job(reply_to, AdminTask::ApplySettings(live));
    }

    fn send_due_reports(&self) {
        let state = &mut *self.state.borrow_mut();
        if state.collector.is_due(state.env.now()) {
            let report = self.cluster.build_report(state.health.find_stall(state.env.now()));
            let refusals = state.resp.iter().flat_map(ViewPublisher::refusals);
            let refusals = Vec::from_iter(refusals.map(|(name, it)| (*name, it.count)));
            state.collector.send_replies(&state.env, &report, &state.health, &refusals);
        }
    }

    fn can_store(&self) -> bool {
        self.state.borrow().health.can_store() || seeded(Bug::BrokenNodeCounts)
    }

    fn has_stuck_core(&self) -> bool {
        self.state.borrow().cores.values().any(CoreHealth::is_confirmed_stuck)
    }
}

impl<E: NodeEnv> State<E> {
    fn start_admin_job(&mut self, reply_to: ReplyAddress, task: AdminTask) {
        let cores = self.layout.data_cores;
        for (core, message) in self.admin_jobs.start_job(reply_to, task, cores) {
            self.env.send(core, message);
        }
    }

    fn collect_stats(&mut self, reply_to: ReplyAddress) {
        self.last_collection += 1;
        let collection = self.last_collection;
        let pending_cores = self.cores.len();
        let empty = StatsCollection {
            reply_to,
            pending_cores,
            sum: CoreStats::default(),
            clients: ClientStats::default(),
            cpu_micros: BTreeMap::new(),
        };
        self.collections.insert(collection, empty);
        for core in (0..self.layout.data_cores).map(CoreId) {
            self.env.send(core, CoreMessage::CollectStats { collection });
        }
        for core in self.layout.secondary_addresses() {
            self.env
                .send(core, CoreMessage::Secondary(SecondaryMessage::CollectStats { collection }));
        }
    }

    fn on_core_stats(
        &mut self,
        id: u64,
        stats: &CoreStats,
        cpu_micros: Option<(CoreId, u64)>,
        cluster: Vec<(String, u64)>,
    ) {
        let Some(collection) = self.collections.get_mut(&id) else { return };
        collection.sum.add(stats);
        collection.cpu_micros.extend(cpu_micros);
        collection.pending_cores = collection.pending_cores.saturating_sub(1);
        if collection.pending_cores > 0 {
            return;
        }
        let Some(StatsCollection { reply_to, sum, clients, cpu_micros, .. }) =
            self.collections.remove(&id)
        else {
            return;
        };
        let stuck = self.cores.values().filter(|core| core.is_stuck).count();
        let mut counters = sum.name_counters(&clients);
        counters.push(("node.data_cores".to_owned(), self.layout.data_cores.into()));
        counters.push(("node.control_cores".to_owned(), self.layout.control_cores.into()));
        counters.push(("node.stuck_cores".to_owned(), stuck as u64));
        counters.push(("node.unoptimized".to_owned(), u64::from(!IS_OPTIMIZED)));
        let load = self.health.summarize_load();
        counters.push(("node.control_busy_percent".to_owned(), load.control_percent));
        counters.extend(load.data_percent.map(|data| ("node.data_busy_percent".to_owned(), data)));
        counters
            .push(("node.control_limited".to_owned(), self.health.is_limited_by_control().into()));
        for (core, micros) in cpu_micros {
            let name = match self.layout.find_control_core(core) {
                Some(control) => format!("core.control{}.cpu_micros", control.0),
                None => format!("core.{}.cpu_micros", core.0),
            };
            counters.push((name, micros));
        }
        // On the executor of a data core, the time of the control core is part of that core's.
        if self.env.core().0 == self.layout.data_cores
            && let Some(micros) = self.env.cpu_micros()
        {
            counters.push(("core.control.cpu_micros".to_owned(), micros));
        }
        counters.extend(cluster);
        let counters = counters.iter().map(|(name, value)| (name.as_str(), *value));
        reply_to.send_ok(&self.env, |body| StatsReply::write(body, counters));
    }

    fn ping_cores(&mut self) {
        let now = self.env.now();
        if now.since(self.last_ping) < PING_INTERVAL {
            return;
        }
        self.last_ping = now;
        let me = self.layout.address_of(ControlId::PRIMARY);
        self.health.record_cpu(me, CpuSample::take(&self.env));
        for (&id, core) in &mut self.cores {
            core.missed_pings = core.missed_pings.saturating_add(1);
            let stalled_for = now.since(core.last_pong);
            if stalled_for >= PONG_TIMEOUT && !core.is_stuck {
                core.is_stuck = true;
                self.health.set_condition(id, CoreCondition::Stuck);
                let seconds = stalled_for.as_secs();
                let name = self.layout.describe_core(id);
                self.env.log(&format!(
                    "{name} has made no progress for {seconds} s; its requests wait; check its CPU \
                     and disk"
                ));
            }
            match self.layout.find_control_core(id) {
                Some(_) => self.env.send(id, CoreMessage::Secondary(SecondaryMessage::Ping)),
                None => self.env.send(id, CoreMessage::Ping),
            }
        }
    }

    fn on_pong(&mut self, core: CoreId, condition: CoreCondition) {
        let (was_full, was_hanging) = (self.health.is_disk_full(), self.health.is_disk_hanging());
        self.health.set_condition(core, condition);
        if self.health.is_disk_hanging() && !was_hanging {
            self.env.log(
                "the disk has completed no write for 5 s; this node counts as down until it does; \
                 check the disk and the kernel's log",
            );
        } else if was_hanging && self.health.can_store() {
            self.env.log("the disk completes writes again");
        }
        if self.health.is_disk_full() && !was_full {
            self.env.log("the disk is full; writes are refused and transfers wait; free space");
        }
        let now = self.env.now();
        let Some(health) = self.cores.get_mut(&core) else { return };
        health.last_pong = now;
        health.missed_pings = 0;
        if health.is_stuck {
            health.is_stuck = false;
            self.env.log(&format!("{} is making progress again", self.layout.describe_core(core)));
        }
    }
}
