//! Whether the node is live and ready, and how fast gossip converges.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::report::HEALTHY;
use coronet_ring::CoreId;

use super::core_load::{CoreLoads, CpuSample, Load};
use super::report::ClusterHealth;

/// How long a starting node waits for links to all others. Without this wait, a rolling restart
/// could stop the only node that it has reached.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A load balancer checks readiness at least once per minute.
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// A start or a change that has not advanced for 2 minutes needs a person.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The state of a core, the worst last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CoreCondition {
    Serving,
    /// The core does not know the placement or all its keyspaces yet.
    Starting,
    DiskFull,
    /// The disk has completed no write for 5 s.
    DiskHanging,
    /// The engine accepts no writes until a restart.
    Failed,
    Stuck,
}

impl CoreCondition {
    /// A core with a full disk still stores deletions.
    pub(crate) fn can_store(self) -> bool {
        !matches!(self, CoreCondition::DiskHanging | CoreCondition::Failed)
    }
}

/// The node's progress through startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    /// The node has started without some of its data, so a rolling restart must wait. Damage found
    /// later leaves it ready: that could affect all nodes at once.
    Rebuilding,
    Started,
}

#[derive(Debug)]
pub(crate) struct Health {
    pub(super) started: Nanos,
    pub(crate) cores: Vec<CoreCondition>,
    /// Control cores 1 and above.
    pub(super) secondary_cores: Vec<CoreCondition>,
    loads: CoreLoads,
    cluster: ClusterHealth,
    phase: Phase,
    /// A restart now could leave a new cluster with the previous cluster version.
    awaits_raise: bool,
    is_stop_announced: bool,
    last_probe: Option<Nanos>,
    /// When this node adopted a topology that others do not use yet.
    diverged: Option<Nanos>,
    /// How long the last change took to reach all reachable members, or has taken so far.
    pub(super) convergence: Duration,
    pub(super) topology_changes: u64,
    /// When the topology last changed, or this node last fetched data for a change.
    advanced_at: Nanos,
}

impl Health {
    pub fn new(cores: u16, control_cores: u8, now: Nanos) -> Self {
        Health {
            started: now,
            cores: vec![CoreCondition::Starting; usize::from(cores)],
            secondary_cores: (1..control_cores).map(|_| CoreCondition::Serving).collect(),
            loads: CoreLoads::new(cores),
            cluster: ClusterHealth::default(),
            phase: Phase::Starting,
            awaits_raise: false,
            is_stop_announced: false,
            last_probe: None,
            diverged: None,
            convergence: Duration::ZERO,
            topology_changes: 0,
            advanced_at: now,
        }
    }

    pub fn set_condition(&mut self, core: CoreId, condition: CoreCondition) {
        let known = match core.index().checked_sub(self.cores.len() + 1) {
            Some(secondary) => self.secondary_cores.get_mut(secondary),
            None => self.cores.get_mut(core.index()),
        };
        if let Some(known) = known {
            *known = condition;
        }
    }

    pub fn record_cpu(&mut self, core: CoreId, sample: Option<CpuSample>) {
        if let Some(sample) = sample {
            self.loads.record(core, sample);
        }
    }

    pub fn summarize_load(&self) -> Load {
        self.loads.summarize()
    }

    /// The requests of a single node do not pass its control core, however busy that thread is.
    pub fn is_limited_by_control(&self) -> bool {
        self.cluster.nodes > 1 && self.summarize_load().is_limited_by_control()
    }

    pub fn tick(&mut self, cluster: ClusterHealth, now: Nanos) {
        if cluster.topology_version != self.cluster.topology_version {
            self.topology_changes += u64::from(self.cluster.topology_version > 0);
            self.diverged = Some(now);
            self.advanced_at = now;
        }
        if cluster.transfer_bytes != self.cluster.transfer_bytes {
            self.advanced_at = now;
        }
        if let Some(since) = self.diverged {
            self.convergence = now.since(since);
        }
        if cluster.has_converged {
            self.diverged = None;
        }
        let is_connected = cluster.nodes > 0 && cluster.reachable_nodes == cluster.nodes;
        let has_waited = now.since(self.started) >= CONNECT_TIMEOUT;
        let has_started =
            (is_connected || has_waited) && !self.cores.contains(&CoreCondition::Starting);
        self.awaits_raise = cluster.expects_first_raise
            && cluster.nodes > 1
            && self.topology_changes == 0
            && now.since(self.advanced_at) < CONNECT_TIMEOUT;
        self.phase = match self.phase {
            Phase::Starting if !has_started => Phase::Starting,
            Phase::Starting | Phase::Rebuilding if cluster.is_rebuilding => Phase::Rebuilding,
            _ => Phase::Started,
        };
        self.cluster = cluster;
    }

    /// How long this node has seen no progress of the running change, if that is too long.
    pub fn find_stall(&self, now: Nanos) -> Option<Duration> {
        let stall = now.since(self.advanced_at);
        (self.cluster.transfer_bytes.is_some() && stall >= STALL_TIMEOUT).then_some(stall)
    }

    pub fn is_disk_full(&self) -> bool {
        self.cores.contains(&CoreCondition::DiskFull)
    }

    pub fn is_disk_hanging(&self) -> bool {
        self.cores.contains(&CoreCondition::DiskHanging)
    }

    pub fn can_store(&self) -> bool {
        self.cores.iter().all(|core| core.can_store())
    }

    /// What is wrong with the cores or their disk.
    pub(super) fn find_failure(&self) -> Option<&'static str> {
        let hang =
            "the disk hangs or fails its writes: check it; the node returns when the disk does";
        let failure = Some(self.describe_liveness()).filter(|liveness| *liveness != HEALTHY);
        failure.or(self.is_disk_hanging().then_some(hang))
    }

    pub(super) fn is_starting(&self) -> bool {
        self.phase == Phase::Starting || self.cluster.topology_version == 0
    }

    /// Why the node serves no keys, although its cores work.
    pub fn find_exclusion(&self) -> Option<&'static str> {
        let removal = "removed from the cluster: use another node";
        self.cluster.is_removed.then_some(removal).or(self.cluster.exclusion)
    }

    /// Whether the node is alone, or has started and reaches a majority of N.
    pub fn has_quorum(&self) -> bool {
        self.find_exclusion().is_none()
            && self.cluster.reachable_nodes > self.cluster.replicas / 2
            && (self.cluster.nodes == 1 || !self.is_starting())
    }

    pub fn announce_stop(&mut self) {
        self.is_stop_announced = true;
    }

    pub fn record_probe(&mut self, now: Nanos) {
        self.last_probe = Some(now);
    }

    pub fn has_load_balancer(&self, now: Nanos) -> bool {
        self.last_probe.is_some_and(|last| now.since(last) < MAX_PROBE_INTERVAL)
    }

    /// Reports only failures that a restart may cure.
    pub fn describe_liveness(&self) -> &'static str {
        match self.cores.iter().max() {
            Some(CoreCondition::Stuck) => "a data core makes no progress: check its CPU and disk",
            Some(CoreCondition::Failed) => "the WAL has failed: check the disk, restart the node",
            _ if self.secondary_cores.contains(&CoreCondition::Stuck) => {
                "a control core makes no progress: check its CPU"
            }
            _ => HEALTHY,
        }
    }

    pub fn describe_readiness(&self) -> &'static str {
        if self.is_stop_announced {
            "shutting down: use another node"
        } else if let Some(failure) = self.find_failure() {
            failure
        } else if self.is_disk_full() {
            "the disk is full: free space or delete keys"
        } else if let Some(reason) = self.find_exclusion() {
            reason
        } else if self.is_starting() || self.awaits_raise {
            "starting: waiting for the data cores and the other nodes"
        } else if self.cluster.reachable_nodes <= self.cluster.replicas / 2 {
            "too few nodes are reachable for a quorum: see coronet status"
        } else if self.phase == Phase::Rebuilding
            && self.cluster.reachable_nodes == self.cluster.nodes
        {
            // With a node down the rebuild may not end, and clients need the nodes that are left.
            "rebuilding lost data: stop no other node; coronet status shows the progress"
        } else {
            HEALTHY
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_cluster_health(reachable_nodes: usize) -> ClusterHealth {
        let empty = ClusterHealth::default();
        ClusterHealth { topology_version: 1, nodes: 3, reachable_nodes, replicas: 3, ..empty }
    }

    #[test]
    fn node_waits_for_all_others_at_its_start_and_later_needs_a_quorum() {
        let mut health = Health::new(1, 1, Nanos(0));
        health.set_condition(CoreId(0), CoreCondition::Serving);
        for (reachable, expected) in [(2, "starting"), (3, HEALTHY), (2, HEALTHY), (1, "too few")] {
            health.tick(build_cluster_health(reachable), Nanos(0));
            let readiness = health.describe_readiness();
            assert!(readiness.starts_with(expected), "{readiness}");
            assert_eq!(health.describe_liveness(), HEALTHY);
        }
        let mut health = Health::new(1, 1, Nanos(0));
        health.set_condition(CoreId(0), CoreCondition::Serving);
        health.tick(build_cluster_health(2), Nanos(0).after(CONNECT_TIMEOUT));
        assert_eq!(health.describe_readiness(), HEALTHY);
    }

    #[test]
    fn raise_of_a_new_cluster_is_awaited_for_a_limited_time_from_its_bootstrap() {
        let mut health = Health::new(1, 1, Nanos(0));
        health.set_condition(CoreId(0), CoreCondition::Serving);
        for (timeouts, expected) in [(5, "starting"), (6, HEALTHY)] {
            let cluster = ClusterHealth { expects_first_raise: true, ..build_cluster_health(3) };
            health.tick(cluster, Nanos(0).after(CONNECT_TIMEOUT * timeouts));
            assert!(health.describe_readiness().starts_with(expected));
        }
    }

    #[test]
    fn rebuild_at_the_start_delays_readiness_while_all_nodes_are_up() {
        let mut health = Health::new(1, 1, Nanos(0));
        health.set_condition(CoreId(0), CoreCondition::Serving);
        for (reachable, is_rebuilding, expected) in [
            (3, true, "rebuilding"),
            (2, true, HEALTHY),
            (3, true, "rebuilding"),
            (3, false, HEALTHY),
            (3, true, HEALTHY),
        ] {
            health
                .tick(ClusterHealth { is_rebuilding, ..build_cluster_health(reachable) }, Nanos(0));
            let readiness = health.describe_readiness();
            assert!(readiness.starts_with(expected), "{readiness}");
        }
    }

    #[test]
    fn busy_first_core_of_a_single_node_is_not_blamed_on_control() {
        let mut health = Health::new(2, 1, Nanos(0));
        for second in 0..2 {
            let taken_at = Nanos(second * 1_000_000_000);
            let busy = CpuSample { thread: CoreId(0), cpu_micros: second * 1_000_000, taken_at };
            let idle = CpuSample { thread: CoreId(1), cpu_micros: 0, taken_at };
            for (core, sample) in [(0, busy), (1, idle), (2, busy)] {
                health.record_cpu(CoreId(core), Some(sample));
            }
        }
        for (nodes, is_limited) in [(1, false), (3, true)] {
            health.tick(ClusterHealth { nodes, ..build_cluster_health(nodes) }, Nanos(0));
            assert_eq!(health.is_limited_by_control(), is_limited);
        }
    }

    #[test]
    fn change_stalls_only_without_new_versions_and_fetched_bytes() {
        let mut health = Health::new(1, 1, Nanos(0));
        let mut now = Nanos(0);
        for (topology_version, transfer_bytes, is_stalled) in [
            (1, None, false),
            (1, None, false),
            (2, Some(0), false),
            (2, Some(0), true),
            (2, Some(9), false),
            (3, Some(9), false),
            (3, Some(9), true),
            (4, None, false),
        ] {
            now = now.after(STALL_TIMEOUT);
            let cluster =
                ClusterHealth { topology_version, transfer_bytes, ..build_cluster_health(3) };
            health.tick(cluster, now);
            assert_eq!(health.find_stall(now).is_some(), is_stalled, "{cluster:?}");
        }
    }

    #[test]
    fn convergence_lasts_from_a_change_until_all_members_use_it() {
        let mut health = Health::new(1, 1, Nanos(0));
        for (now, topology_version, has_converged) in
            [(1, 1, true), (10, 2, false), (17, 2, true), (99, 2, true)]
        {
            health.tick(
                ClusterHealth { topology_version, has_converged, ..build_cluster_health(3) },
                Nanos(now),
            );
        }
        assert_eq!((health.convergence.as_nanos(), health.topology_changes), (7, 1));
    }
}
