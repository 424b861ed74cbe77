//! Hosts, phases and disturbances of a run.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::{Conflicts, NodeId, PlacementTable, Topology};
use coronet_sim::{Rng, Sim};

use super::network::{Conditions, GossipNetwork};
use super::node::{Disk, GossipNode, Host, format_address, to_node_id};
use super::{FaultFreePeriod, MAX_NODES, Options, Report, check};

/// Longest time to agreement, after the start and after the last fault.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(120);
/// In clusters of up to 100 nodes, all are initial nodes. Larger clusters have [`INITIAL_NODES`]
/// initial nodes, which the others join: each node computes the initial placement itself, which
/// takes a minute for 1000.
const MAX_INITIAL_NODES: usize = 100;
const INITIAL_NODES: usize = 16;
const AGREEMENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Nodes agree if 5 successive checks, one second apart, succeed.
const AGREEMENT_CHECKS: u32 = 5;
/// Length of the measurement without faults.
const FAULT_FREE_TIME: Duration = Duration::from_secs(30);
/// Accepted false suspicions per node and hour.
const MAX_FALSE_SUSPICIONS: f64 = 1.0;
/// Time within which all nodes must suspect a dead one.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(10);
const DETECTION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A fault, or a decision about the cluster.
#[derive(Debug, Clone, Copy)]
enum Disturbance {
    Conditions,
    Partition,
    Heal,
    Kill,
    EmptyDisk,
    Pause,
    Skew,
    DefineKeyspace,
    ChangePlacement,
    RemoveNode,
}

const DISTURBANCES: [Disturbance; 10] = [
    Disturbance::Conditions,
    Disturbance::Partition,
    Disturbance::Heal,
    Disturbance::Kill,
    Disturbance::EmptyDisk,
    Disturbance::Pause,
    Disturbance::Skew,
    Disturbance::DefineKeyspace,
    Disturbance::ChangePlacement,
    Disturbance::RemoveNode,
];

pub struct World {
    sim: Sim,
    pub(super) rng: Rng,
    pub(super) hosts: Vec<Host>,
    bootstrap_config: BootstrapConfig,
    network: Rc<GossipNetwork>,
    normal_conditions: Conditions,
    seconds: u64,
    pub(super) removed: BTreeSet<usize>,
    /// The newest placement.
    pub(super) latest: Option<PlacementTable>,
    pub(super) report: Report,
}

impl World {
    pub fn new(seed: u64, options: &Options) -> World {
        let sim = Sim::new(seed);
        let mut rng = sim.rng();
        let nodes = options.nodes.clamp(1, MAX_NODES);
        let normal_conditions = Conditions {
            delay: [300, 3_000, 40_000][rng.index(3)],
            loss: 0,
            duplicated: 0,
            late: 0,
        };
        let addresses: Vec<String> = (0..nodes).map(format_address).collect();
        let network = GossipNetwork::new(rng.fork(), normal_conditions, &addresses);
        let racks = 3 + nodes / 20;
        let host = |at: usize| Host {
            env: sim.node_env(&format!("node-{at}")),
            disk: Disk::default(),
            rack: format!("rack-{}", at % racks),
        };
        let initial_nodes = if nodes > MAX_INITIAL_NODES { INITIAL_NODES } else { nodes };
        let bootstrap_config = BootstrapConfig {
            cluster_id: u128::from(seed),
            partitions: u32::try_from((nodes * 8).next_power_of_two()).unwrap_or(1 << 14),
            max_replicas: 3,
            addresses: addresses.into_iter().take(initial_nodes).collect(),
            joined: None,
        };
        World {
            hosts: (0..nodes).map(host).collect(),
            sim,
            rng,
            bootstrap_config,
            network,
            normal_conditions,
            seconds: options.seconds,
            removed: BTreeSet::new(),
            latest: None,
            report: Report { seed, ..Report::default() },
        }
    }

    pub fn run(mut self) -> Report {
        (0..self.hosts.len()).for_each(|host| self.start_process(host));
        self.report.bootstrap = self.wait_for_agreement("bootstrap");
        self.latest = self.placement_table_of(0);
        self.report
            .violations
            .extend(self.latest.iter().flat_map(check::find_placement_violations));
        if self.bootstrap_config.addresses.len() < self.hosts.len() {
            self.place_all_hosts();
            let joining = self.wait_for_agreement("joining");
            self.report.bootstrap += joining;
        }
        let end = self.sim.elapsed() + Duration::from_secs(self.seconds);
        while self.sim.elapsed() < end {
            let disturbance = DISTURBANCES[self.rng.index(DISTURBANCES.len())];
            self.report.disturbances += 1;
            self.sim.record_event(disturbance as u64, self.report.disturbances);
            self.apply_disturbance(disturbance);
            let pause = Duration::from_millis(self.rng.below(2_000));
            self.sim.run_for(pause);
        }
        self.heal();
        self.report.agreement = self.wait_for_agreement("the last fault");
        self.measure_fault_free();
        self.measure_detection();
        self.report.violations.append(&mut self.network.violations.borrow_mut());
        (self.report.messages, self.report.bytes) = self.network.sent_totals();
        self.report.hash = self.sim.trace_hash();
        self.report.simulated = self.sim.elapsed();
        self.report
    }

    /// Waits for agreement; returns the time until it began.
    fn wait_for_agreement(&mut self, after: &str) -> Duration {
        let start_time = self.sim.elapsed();
        let removed: Vec<NodeId> = self.removed.iter().map(|host| to_node_id(*host)).collect();
        let mut successes = 0;
        let mut since = start_time;
        while successes < AGREEMENT_CHECKS {
            let nodes = self.network.nodes();
            match check::find_disagreement(&nodes, &removed, self.latest.as_ref()) {
                None => {
                    if successes == 0 {
                        since = self.sim.elapsed();
                    }
                    successes += 1;
                }
                Some(what) if self.sim.elapsed() >= start_time + AGREEMENT_TIMEOUT => {
                    let text = format!("no agreement {AGREEMENT_TIMEOUT:?} after {after}: {what}");
                    self.report.violations.push(text);
                    return AGREEMENT_TIMEOUT;
                }
                Some(_) => successes = 0,
            }
            self.sim.run_for(AGREEMENT_CHECK_INTERVAL);
        }
        since - start_time
    }

    /// Measures false suspicions and gossip traffic without faults.
    fn measure_fault_free(&mut self) {
        let (_, before) = self.network.sent_totals();
        self.network.is_counting_suspicions.set(true);
        self.sim.run_for(FAULT_FREE_TIME);
        self.network.is_counting_suspicions.set(false);
        let nodes = self.network.nodes().len() as f64;
        let period = FaultFreePeriod {
            node_hours: nodes * FAULT_FREE_TIME.as_secs_f64() / 3600.0,
            false_suspicions: self.network.false_suspicions.get(),
            bytes_per_second: (self.network.sent_totals().1 - before) as f64
                / nodes
                / FAULT_FREE_TIME.as_secs_f64(),
        };
        self.report.fault_free = period;
        // One false suspicion is always accepted: small clusters run for less than a node-hour.
        if period.false_suspicions as f64 > (period.node_hours * MAX_FALSE_SUSPICIONS).max(1.0) {
            let times = period.false_suspicions;
            let hours = period.node_hours;
            let text = format!("live nodes were suspected {times} times in {hours:.2} node-hours");
            self.report.violations.push(text);
        }
    }

    /// Kills one node and measures how long the others take to suspect it.
    fn measure_detection(&mut self) {
        let nodes = self.network.nodes();
        if nodes.len() < 2 {
            return;
        }
        let dead = nodes[self.rng.index(nodes.len())].id();
        let at = (0..self.hosts.len()).find(|host| to_node_id(*host) == dead).unwrap_or(0);
        self.kill_process(at);
        self.removed.insert(at);
        let nodes = self.network.nodes();
        let died = self.sim.elapsed();
        while let Some(trusting) = nodes.iter().find(|node| !node.is_suspect(dead)) {
            if self.sim.elapsed() >= died + DETECTION_TIMEOUT {
                let text = format!(
                    "{} does not suspect {dead} {DETECTION_TIMEOUT:?} after its failure",
                    trusting.id()
                );
                return self.report.violations.push(text);
            }
            self.sim.run_for(DETECTION_CHECK_INTERVAL);
        }
        self.report.detection = self.sim.elapsed() - died;
    }

    fn start_process(&mut self, at: usize) {
        if self.removed.contains(&at) || self.network.node(at).is_some() {
            return;
        }
        let bootstrap_config = self.bootstrap_config.clone();
        GossipNode::start(at, &self.hosts[at], bootstrap_config, &self.network);
    }

    fn kill_process(&mut self, at: usize) {
        self.network.set_node(at, None);
        let host = &mut self.hosts[at];
        self.sim.resume(&host.env);
        host.env = self.sim.kill(&host.env);
    }

    /// One random host, or in a third of the cases a tenth of all.
    fn draw_hosts(&mut self) -> Vec<usize> {
        let count = if self.rng.below(3) == 0 { self.hosts.len().div_ceil(10) } else { 1 };
        (0..count).map(|_| self.rng.index(self.hosts.len())).collect()
    }

    fn apply_disturbance(&mut self, disturbance: Disturbance) {
        match disturbance {
            Disturbance::Conditions => {
                let mut draw = |most: u64| u32::try_from(self.rng.below(most)).unwrap_or(0);
                let loss = draw(400_000);
                let duplicated = draw(300_000);
                let late = draw(300_000);
                self.network.set_conditions(Conditions {
                    loss,
                    duplicated,
                    late,
                    ..self.normal_conditions
                });
            }
            Disturbance::Partition => {
                let sides = self.rng.range(2, 4);
                let rng = &mut self.rng;
                self.network.cut(|_| u8::try_from(rng.below(sides)).unwrap_or(0));
            }
            Disturbance::Heal => self.end_faults(),
            Disturbance::Kill | Disturbance::EmptyDisk => {
                for at in self.draw_hosts() {
                    self.kill_process(at);
                    if matches!(disturbance, Disturbance::EmptyDisk) {
                        self.hosts[at].disk.take();
                    }
                }
            }
            Disturbance::Pause => {
                for at in self.draw_hosts() {
                    self.sim.pause(&self.hosts[at].env);
                }
            }
            Disturbance::Skew => {
                for at in self.draw_hosts() {
                    let by = i64::try_from(self.rng.below(7_200_000_000)).unwrap_or(0);
                    self.hosts[at].env.set_wall_offset(by - 3_600_000_000);
                }
            }
            Disturbance::DefineKeyspace => self.define_keyspace(),
            Disturbance::ChangePlacement => self.change_placement(),
            Disturbance::RemoveNode => self.remove_node(),
        }
    }

    /// Ends all faults and restarts all nodes except the removed ones.
    fn end_faults(&mut self) {
        self.network.cut(|_| 0);
        self.network.set_conditions(self.normal_conditions);
        for at in 0..self.hosts.len() {
            self.sim.resume(&self.hosts[at].env);
            self.start_process(at);
        }
    }

    /// Ends all faults and gives the newest placement to one node again: the node that received it
    /// may have lost it with its disk.
    fn heal(&mut self) {
        self.end_faults();
        if let Some(node) = self.draw_node()
            && let Some(latest) = self.latest.clone()
        {
            node.gossip.borrow_mut().adopt_topology(Topology::first(latest));
        }
    }

    pub(super) fn draw_node(&mut self) -> Option<Rc<GossipNode>> {
        let nodes = self.network.nodes();
        (!nodes.is_empty()).then(|| Rc::clone(&nodes[self.rng.index(nodes.len())]))
    }

    fn placement_table_of(&self, host: usize) -> Option<PlacementTable> {
        self.network.node(host)?.gossip.borrow().table().cloned()
    }

    fn define_keyspace(&mut self) {
        let Some(node) = self.draw_node() else { return };
        let keyspace = KeyspaceDefinition {
            name: format!("space-{}", self.rng.below(6)),
            version: node.env.wall_micros(),
            author: node.id(),
            dropped: self.rng.below(5) == 0,
            n: 3,
            r: u8::try_from(self.rng.range(1, 3)).unwrap_or(1),
            w: 2,
            conflicts: Conflicts::Siblings,
            options: Vec::new(),
        };
        if let Err(error) = node.gossip.borrow_mut().define_keyspace(keyspace) {
            self.report.violations.push(format!("a keyspace definition is refused: {error}"));
        }
        node.store_view();
    }

    /// Removes a node permanently, unless a tenth of all nodes is already removed.
    fn remove_node(&mut self) {
        if self.removed.len() < self.hosts.len() / 10 {
            let at = self.rng.index(self.hosts.len());
            self.kill_process(at);
            self.removed.insert(at);
        }
    }
}
