//! Draws the settings of a run from its seed.
//!
//! The order of the draws is part of what a seed means: new ones go last.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_probe::Watch;
use coronet_ring::quorum::QuorumMode;
use coronet_ring::upgrade::Release;
use coronet_server::config::ClusterSettings;
use coronet_server::data_dir::DataDirOptions;
use coronet_server::node::{BlindWrites, Limits, RespSettings};
use coronet_sim::{Rng, Sim};

use super::availability::FaultScope;
use super::fault::{DISK_LOSSES, Fault, MEMBERSHIP, has_membership_faults};
use super::history::{History, KeyRules, KeyStyle};
use super::hosts::{Host, HostRole};
use super::keyspaces::SpecialKeyspace;
use super::membership::SPARE_HOSTS;
use super::nemesis::Nemesis;
use super::world::{MAX_NODES, PARTITIONS, World};
use super::{Options, applications, soak};
use crate::Membership;
use crate::checkers::staleness::LATE_FACTOR;
use crate::peer_network::{NetworkConditions, PeerNetwork};
use crate::record::Recorder;

/// Value limit in 1 of 8 seeds. The engine accepts objects 32 times as large, as it does with the
/// default limits.
const LOW_MAX_VALUE_BYTES: usize = 64 << 10;
/// Size of about three hints, so that 1 of 4 queues overflows into directed repair.
const LOW_MAX_HINT_BYTES: u64 = 128;

pub(super) fn build_address(host: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, u8::try_from(host + 1).unwrap_or(u8::MAX)], 4721))
}

impl World {
    pub fn new(seed: u64, options: &Options) -> World {
        let watch = Rc::new(Watch::start(options.bug));
        World::draw(Rc::new(Sim::new(seed)), watch, "node", options)
    }

    /// Another cluster in the same simulation, with its own settings, network and faults.
    pub fn draw_partner(&self, options: &Options) -> World {
        let mut partner =
            World::draw(Rc::clone(&self.sim), Rc::clone(&self.watch), "partner", options);
        partner.pace = Rc::clone(&self.pace);
        partner
    }

    fn draw(sim: Rc<Sim>, watch: Rc<Watch>, host_prefix: &str, options: &Options) -> World {
        let seed = sim.seed();
        let mut rng = sim.rng();
        let drawn = [1, 2, 3, 3, 3, 3, 3, 3, 4, 4, 5, 5, 5, 6, 7, 9][rng.index(16)];
        let drawn = if options.is_soak { soak::limit_nodes(drawn, options) } else { drawn };
        let initial_nodes = options.nodes.unwrap_or(drawn).clamp(1, MAX_NODES);
        let added = if has_membership_faults(seed, options) { &MEMBERSHIP[..] } else { &[] };
        let has_joins =
            options.faults.iter().flatten().chain(added).any(|fault| *fault == Fault::Join);
        let nodes = initial_nodes + if has_joins { SPARE_HOSTS } else { 0 };
        let replicas = [1, 2, 3, 3, 3, 3, 5][rng.index(7)];
        // The checkers assume that the number of replicas does not grow.
        let replicas = if has_joins { u8::min(replicas, initial_nodes as u8) } else { replicas };
        let normal_conditions = draw_conditions(&mut rng);
        let addresses: Vec<SocketAddr> = (0..nodes).map(build_address).collect();
        let recorder = Recorder::new(sim.node_env("recorder"), options.record);
        let network_env = sim.node_env("wires");
        let peer_network =
            PeerNetwork::new(network_env, rng.fork(), &addresses, normal_conditions, &recorder);
        let mode = if rng.below(2) == 0 { QuorumMode::Sloppy } else { QuorumMode::Strict };
        let engine = draw_engine_options(&mut rng, seed);
        let cores = u16::try_from(rng.range(1, 2)).unwrap_or(1);
        let has_applications = applications::is_chosen(seed, options);
        let blind_writes = match rng.below(4) {
            0 if !has_applications => BlindWrites::Siblings,
            _ => BlindWrites::Replace,
        };
        // Siblings that together exceed the limit do not cross between regions.
        let has_low_limit = rng.below(8) == 0 && !(options.is_soak && options.has_regions);
        let max_value_bytes = has_low_limit.then_some(LOW_MAX_VALUE_BYTES);
        // In a fifth of the short runs garbage is collected while the clients work.
        let has_short_cycles = seed % 5 == 4 && !options.is_soak && !options.is_bulk;
        let repair_interval = options.repair_interval.or(has_short_cycles.then_some(3));
        let repair_interval =
            repair_interval.map_or(ClusterSettings::default().repair_interval, Duration::from_secs);
        let max_hint_bytes = match options.is_queue && seed % 4 == 3 {
            true => LOW_MAX_HINT_BYTES,
            false => ClusterSettings::default().max_hint_bytes,
        };
        let host = |at: usize| Host {
            role: if at < initial_nodes { HostRole::Member } else { HostRole::Spare },
            node: None,
            release: Release::this(),
            may_have_pledged: false,
            env: sim.node_env(&format!("{host_prefix}-{}", at + 1)),
            start_result: Rc::default(),
            is_running: false,
            is_paused: false,
            has_failed_disk: false,
            has_corrupt_disk: false,
            data_dir_options: DataDirOptions {
                cores,
                partitions: PARTITIONS,
                engine: engine.clone(),
            },
            membership: Membership {
                peer_network: Rc::clone(&peer_network),
                host: at,
                settings: ClusterSettings {
                    initial_nodes: addresses[..initial_nodes]
                        .iter()
                        .copied()
                        .map(Into::into)
                        .collect(),
                    replicas,
                    rack: format!("rack-{at}"),
                    quorum_mode: mode,
                    stale_after: options
                        .stale_after
                        .map_or(ClusterSettings::default().stale_after, Duration::from_secs),
                    repair_interval,
                    max_hint_bytes,
                    repair_rate: match options.without_anti_entropy {
                        true => 0,
                        false => ClusterSettings::default().repair_rate,
                    },
                    ..ClusterSettings::default()
                },
                address: build_address(at),
                joined_view: None,
                control_cores: count_control_cores(seed, at),
                cpu_model: None,
                blind_writes,
                max_value_bytes: max_value_bytes
                    .unwrap_or_else(|| Limits::default().max_value_bytes),
            },
        };
        let hosts: Vec<Host> = (0..nodes).map(host).collect();
        let drawn = Duration::from_secs(rng.range(5, 40));
        let chaos_time = options.millis.map_or(drawn, Duration::from_millis);
        let clients = rng.range(2, 6).div_ceil(1 + u64::from(has_applications));
        let nemesis = Nemesis::draw(&mut rng.fork(), nodes, chaos_time, options, seed);
        let mut history = new_history(&nemesis, normal_conditions);
        history.recorder = Some(Rc::clone(&recorder));
        history.hosts = nodes;
        let write_time = match options.is_soak {
            true => soak::compute_max_duration(chaos_time, repair_interval),
            false => chaos_time,
        };
        history.cycles = (3 * write_time.as_secs() / repair_interval.as_secs()) as usize + 1;
        for spare in initial_nodes..nodes {
            history.disturbances.begin(FaultScope::Host(spare), Nanos(0), None);
        }
        history.blind_writes_replace = blind_writes == BlindWrites::Replace;
        let has_operator = nemesis.has_any(&MEMBERSHIP) || history.is_resizing;
        let history = Rc::new(RefCell::new(history));
        let mut world = World {
            directory: Rc::new(RefCell::new((0..nodes).map(|_| None).collect())),
            chaos_time,
            is_soak: options.is_soak,
            pace: Rc::default(),
            client_count: options.clients.unwrap_or(clients),
            step_selection: options.operations.clone(),
            clients: None,
            has_data_types: options.has_data_types,
            typed_clients: None,
            has_applications,
            applications: None,
            partner: None,
            operator: has_operator.then(Rc::default),
            has_backups: options.has_backups,
            bug: options.bug,
            has_feed: options.has_feed,
            max_value_bytes,
            resp_settings: RespSettings { is_available: seed % 4 < 2, ..Default::default() },
            special_keyspace: SpecialKeyspace::draw(&mut rng),
            watch,
            sim,
            rng,
            hosts,
            peer_network,
            history,
            normal_conditions,
            recorder,
            fault_ids: nemesis.fault_ids(),
            nemesis,
        };
        world.add_keys(options.keys);
        world
    }

    fn add_keys(&mut self, max_keys: Option<u64>) {
        let mut history = self.history.borrow_mut();
        history.defined_n = self.settings().replicas;
        history.replicas = match history.is_resizing {
            true => self.hosts.len() as u8, // at most 11
            false => self.settings().effective_replicas(),
        };
        history.is_strict = self.settings().quorum_mode == QuorumMode::Strict;
        history.is_resp_ordered = !self.resp_settings.is_available;
        history.max_value_bytes = self.max_value_bytes;
        history.has_monotonic_reads = self.rng.below(2) == 0;
        drop(history);
        let drawn = self.rng.range(2, 12);
        for _ in 0..drawn.min(max_keys.unwrap_or(drawn)) {
            self.add_key();
        }
    }

    /// Adds a key with random rules to the history.
    pub(super) fn add_key(&mut self) -> Vec<u8> {
        let mut history = self.history.borrow_mut();
        let style = match self.rng.below(8) {
            0 | 1 => KeyStyle::LastWriteWins,
            2 => KeyStyle::Cart,
            3 => KeyStyle::Register,
            4 | 5 if history.is_resizing => KeyStyle::Register,
            _ => KeyStyle::Siblings,
        };
        let special = self.special_keyspace.filter(|_| self.rng.below(3) == 0);
        let rules = special.map_or(KeyRules::new(style), |special| special.to_rules(style));
        let key = format!("sim/{:02}", history.keys().len()).into_bytes();
        history.add_key(&key, rules);
        key
    }
}

/// In 1 of 7 seeds all nodes have 2 control cores, in another they have 1 to 3.
fn count_control_cores(seed: u64, host: usize) -> u8 {
    match seed % 7 {
        3 => 2,
        6 => [3, 1, 2][host % 3],
        _ => 1,
    }
}

/// Network conditions without a fault.
fn draw_conditions(rng: &mut Rng) -> NetworkConditions {
    NetworkConditions {
        delay: [50, 300, 2_000][rng.index(3)],
        late: [5_000, 5_000, 150_000][rng.index(3)],
        late_factor: LATE_FACTOR,
        reset: 0,
        corrupt: 0,
        bandwidth: None,
    }
}

fn draw_engine_options(rng: &mut Rng, seed: u64) -> coronet_lsm::Options {
    let policy = if seed % 8 == 3 { "bounded" } else { "leveled(fanout=4)" };
    coronet_lsm::Options {
        memtable_bytes: 16 << (10 + rng.below(4)),
        // In a third of the seeds even one copied object gets an SSTable.
        min_ingested_bytes: [1, 1 << 10, 2 << 20][(seed / 3 % 3) as usize],
        max_key_bytes: (64 << 10) + 64,
        max_value_bytes: 2 << 20,
        // Filter prefix: 0 disables it, 6 covers the partition id and `sim/`, 7 one more byte.
        filter_prefix_bytes: [0, 6, 7][(seed % 3) as usize],
        // In a quarter of the seeds most objects are blobs.
        blob_threshold: if seed % 4 == 1 { 80 } else { 16 << 10 },
        compaction: coronet_lsm::Options::tiny_policy(policy),
        ..coronet_lsm::Options::tiny()
    }
}

/// A history that expects what these faults and conditions allow.
fn new_history(nemesis: &Nemesis, conditions: NetworkConditions) -> History {
    let mut history = History::default();
    history.is_resizing = nemesis.has_any(&[Fault::Replicas]);
    history.has_exact_clocks = !nemesis.has_any(&[Fault::Skew, Fault::Drift]);
    history.has_stable_disks = !nemesis.has_any(&DISK_LOSSES);
    let is_fault_free = nemesis.fault_ids().is_empty();
    history.staleness_conditions = is_fault_free.then_some((conditions.delay, conditions.late));
    history
}
