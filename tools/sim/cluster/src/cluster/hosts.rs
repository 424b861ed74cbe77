//! The hosts of a run: their processes and disks.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_ring::upgrade::Release;
use coronet_ring::{CoreId, NodeId};
use coronet_server::config::ClusterSettings;
use coronet_server::data_dir::DataDirOptions;
use coronet_sim::{Faults, Latency, Rng, SimEnv};

use super::availability::FaultScope;
use super::nemesis::{MIN_REPLACEMENT_TIME, Recovery};
use super::world::World;
use crate::record::{EventKind, Lane};
use crate::{Membership, SimNode};

pub(super) const DATA_DIR: &str = "/var/node";
/// Delay before the restart of a process whose start failed because of its disk.
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// Result of a process start; `None` until it is known.
pub(super) type StartResult = Rc<RefCell<Option<Result<SimNode, String>>>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostRole {
    /// The host runs no node yet.
    Spare,
    Member,
    /// The host is shut down for good.
    Retired,
}

pub struct Host {
    pub(super) role: HostRole,
    /// Known once the host's first process has started.
    pub(super) node: Option<NodeId>,
    /// What the host's next process runs.
    pub(super) release: Release,
    /// An operator has asked for a raise of the cluster version.
    pub(super) may_have_pledged: bool,
    /// Environment of the current process.
    pub env: SimEnv,
    pub(super) start_result: StartResult,
    pub is_running: bool,
    pub is_paused: bool,
    /// The disk failed or was full since the process started.
    pub has_failed_disk: bool,
    /// The disk may have returned or stored wrong bytes.
    pub has_corrupt_disk: bool,
    pub(super) data_dir_options: DataDirOptions,
    pub(super) membership: Membership,
}

impl Host {
    /// Takes effect when the host's next process starts.
    pub fn set_cores(&mut self, cores: u16) {
        self.data_dir_options.cores = cores;
    }

    pub fn set_control_cores(&mut self, cores: u8) {
        self.membership.control_cores = cores;
    }

    pub fn settings_mut(&mut self) -> &mut ClusterSettings {
        &mut self.membership.settings
    }

    pub(super) fn set_replicas(&mut self, replicas: u8) {
        self.settings_mut().replicas = replicas;
    }

    pub(super) fn settings(&self) -> &ClusterSettings {
        &self.membership.settings
    }

    pub fn is_anti_entropy_off(&self) -> bool {
        self.settings().repair_rate == 0
    }
}

impl World {
    /// Makes started nodes known to clients, and restarts processes that failed because of their
    /// disk or their release.
    pub(super) fn publish_started_nodes(&mut self) {
        let mut failed = Vec::new();
        for (at, host) in self.hosts.iter_mut().enumerate() {
            let mut directory = self.directory.borrow_mut();
            if matches!(&*host.start_result.borrow(), Some(Ok(node)) if !node.is_rebuilding()) {
                self.history.borrow_mut().disturbances.end(FaultScope::Host(at), host.env.now());
            }
            if directory[at].is_some() {
                continue;
            }
            match &*host.start_result.borrow() {
                Some(Ok(node)) => {
                    host.node = node.network().node_id();
                    for shard in node.network().node_cores().iter().filter_map(|it| it.shard()) {
                        shard.set_resp_settings(self.resp_settings);
                    }
                    directory[at] = Some(Rc::clone(node.network()));
                    if let Some(clients) = self.clients.as_ref().filter(|_| node.is_rebuilding()) {
                        clients.read_at_replaced_disk(Rc::clone(node.network()));
                    }
                    self.recorder
                        .record_instant(EventKind::Fault, Lane::Host(at), || "serves".to_owned());
                }
                Some(Err(error)) if host.may_have_pledged && error.contains("format version") => {
                    host.release = Release::this();
                    failed.push(at);
                }
                Some(Err(_)) if host.is_running && host.has_failed_disk => failed.push(at),
                Some(Err(error)) if host.is_running => {
                    let what = format!("node {} does not start: {error}", at + 1);
                    let mut history = self.history.borrow_mut();
                    if !history.violations.iter().any(|line| line.contains(&what)) {
                        history.report_violation(b"", &what);
                    }
                }
                _ => {}
            }
        }
        for at in failed {
            self.stop_process(at, false);
            self.nemesis.schedule(self.sim.elapsed() + RESTART_DELAY, Recovery::StartProcess(at));
        }
    }

    pub fn start_process(&mut self, at: usize) {
        let rng = self.rng.fork();
        let host = &mut self.hosts[at];
        if host.is_running || host.role != HostRole::Member {
            return;
        }
        host.is_running = true;
        let env = host.env.clone();
        let start_result = Rc::clone(&host.start_result);
        let data_dir_options = host.data_dir_options.clone();
        let membership = host.membership.clone();
        let release = host.release.clone();
        host.env.spawn(TaskClass::Foreground, async move {
            let started = SimNode::start_release(
                release,
                env,
                rng,
                Path::new(DATA_DIR),
                data_dir_options,
                &membership,
            )
            .await;
            *start_result.borrow_mut() = Some(started.map_err(|error| error.to_string()));
        });
    }

    /// Kills a host's process, or cuts the host's power.
    pub fn stop_process(&mut self, at: usize, is_power_failure: bool) {
        if !self.hosts[at].is_running {
            return;
        }
        self.resume_process(at);
        let now = self.hosts[at].env.now();
        {
            let mut history = self.history.borrow_mut();
            history.process_ends.push(now);
            history.disturbances.begin(FaultScope::Host(at), now, None);
        }
        let what = if is_power_failure { "power failure" } else { "killed" };
        self.recorder.record_instant(EventKind::Fault, Lane::Host(at), || what.to_owned());
        self.peer_network.on_host_down(at, !is_power_failure);
        // Disconnect the clients first: dropping the node discards its connections silently.
        if let Some(network) = self.directory.borrow_mut()[at].take() {
            network.disconnect_clients();
        }
        let host = &mut self.hosts[at];
        host.is_running = false;
        let old = host.env.clone();
        host.env = if is_power_failure { self.sim.crash(&old) } else { self.sim.kill(&old) };
        let node = host.start_result.borrow_mut().take();
        drop(node);
    }

    pub fn pause_process(&mut self, at: usize) {
        self.hosts[at].is_paused = true;
        self.sim.pause(&self.hosts[at].env);
    }

    pub fn resume_process(&mut self, at: usize) {
        if self.hosts[at].is_paused {
            self.hosts[at].is_paused = false;
            self.sim.resume(&self.hosts[at].env);
            self.peer_network.deliver_held_packets();
        }
    }

    /// Stalls a random data core or secondary control core of a running node.
    pub fn stall_core(&mut self, at: usize, rng: &mut Rng, duration: Duration) {
        if let Some(network) = &self.directory.borrow()[at] {
            let mut cores: Vec<_> = (0..network.data_cores()).map(CoreId).collect();
            cores.extend(&network.control_executors()[1..]);
            network.stall_core(cores[rng.index(cores.len())], duration);
        }
    }

    /// Ends the faults of a disk. A process that saw the disk fail is restarted, as an operator
    /// would do; a corrupt disk is replaced.
    pub fn repair_disk(&mut self, at: usize) {
        let disk = self.hosts[at].env.disk();
        disk.set_latency(Latency::default());
        disk.set_faults(Faults::none());
        let host = &mut self.hosts[at];
        let is_corrupt = host.has_corrupt_disk;
        let needs_restart = host.is_running && (host.has_failed_disk || is_corrupt);
        host.has_corrupt_disk = false;
        host.has_failed_disk = false;
        if needs_restart {
            self.stop_process(at, is_corrupt);
        }
        if is_corrupt {
            self.history.borrow_mut().corrupt_disks.remove(&at);
            self.replace_disk(at);
            self.sim.run_for(MIN_REPLACEMENT_TIME);
        }
        if needs_restart {
            self.start_process(at);
        }
    }

    /// Replaces the disk of a stopped host. The node's identity, its view of the cluster and its
    /// topology log are copied to the new disk; the data is lost.
    pub fn replace_disk(&mut self, at: usize) {
        if self.hosts[at].role != HostRole::Member {
            return;
        }
        let kept = ["node", "cluster", "topology"].map(|name| Path::new(DATA_DIR).join(name));
        self.hosts[at].env.disk().retain_files(&[&kept[0], &kept[1], &kept[2]]);
        self.history.borrow_mut().disk_losses.push(self.hosts[at].env.now());
    }
}
