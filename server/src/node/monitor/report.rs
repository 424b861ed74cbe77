//! What the cores contribute to status and metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_lsm::CompactionPolicy;
use coronet_lsm::env::Nanos;
use coronet_net::report::{
    ClockStatus, Concern, MemberStatus, RingStatus, UsersStatus, VersionStatus, VoterStatus,
};
use coronet_ring::gossip::mask_secret::MaskSecret;
use coronet_ring::{CoreId, KeyspaceId, NodeId};

use super::history::History;
use super::hot_keys::{CountedKey, LargestValues};
use super::requests::RequestStats;
use super::slow_log::SlowLog;
use crate::node::counters::CoordinationCounters;
use crate::node::counters::{ClientStats, CoreStats, NodeStats};

#[derive(Debug)]
pub struct CoreReport {
    pub(crate) core: CoreId,
    pub(crate) stats: CoreStats,
    pub(crate) requests: RequestStats,
    /// The time that hot keys and recent latencies cover; not zero.
    pub(crate) window: Duration,
    pub(crate) most_read: Vec<CountedKey>,
    pub(crate) most_written: Vec<CountedKey>,
    pub(crate) largest: LargestValues,
    pub(crate) slow_log: SlowLog,
    pub(crate) history: History,
    pub(crate) users: UsersReport,
    pub(crate) store: StoreReport,
}

#[derive(Debug, Default)]
pub(crate) struct UsersReport {
    pub status: UsersStatus,
    /// When the core has last got other users.
    pub adopted_at: Nanos,
    /// The present file of users cannot be used.
    pub is_outdated: bool,
}

#[derive(Debug)]
pub(crate) struct StoreReport {
    pub clients: ClientStats,
    /// A tree retains its policy while the definition of its keyspace names none.
    pub policies: BTreeMap<KeyspaceId, CompactionPolicy>,
    pub hints: BTreeMap<NodeId, HintBacklog>,
    /// The partitions with keys that are not rebuilt yet.
    pub rebuilding: Vec<u16>,
}

impl CoreReport {
    pub(super) fn node_stats(&self) -> &NodeStats {
        &self.stats.node
    }
}

/// The hints of one core for one target.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HintBacklog {
    pub hints: u64,
    pub bytes: u64,
    /// How long the core has had hints for the target without interruption.
    pub age_seconds: u64,
}

/// The part of the cluster view that the control core checks with every tick.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClusterHealth {
    /// 0 before the cluster is bootstrapped.
    pub topology_version: u64,
    /// All reachable members have announced that they use `topology_version`.
    pub has_converged: bool,
    /// During a change of the placement, the bytes that this node has fetched for it.
    pub transfer_bytes: Option<u64>,
    pub is_removed: bool,
    /// Why the node refuses requests for keys.
    pub exclusion: Option<&'static str>,
    /// This node restores lost data from other replicas.
    pub is_rebuilding: bool,
    /// The cluster is new, and does not have its cluster version yet.
    pub expects_first_raise: bool,
    /// Nodes in the placement table.
    pub nodes: usize,
    pub reachable_nodes: usize,
    /// N, at most `nodes`.
    pub replicas: usize,
}

#[derive(Debug)]
pub(crate) struct ClusterReport {
    pub me: NodeId,
    pub ring: RingStatus,
    pub members: Vec<MemberStatus>,
    pub clocks: ClockStatus,
    pub versions: VersionStatus,
    pub keyspaces: BTreeMap<KeyspaceId, String>,
    /// The cluster counters under their STATS names.
    pub counters: Vec<(String, u64)>,
    pub control_cores: Vec<CoordinationCounters>,
    /// The name of each other region, and the lag behind it if that is known.
    pub region_lags: Vec<(String, Option<Duration>)>,
    pub voters: VoterStatus,
    /// What the components of the cluster need a person for.
    pub concerns: Vec<Concern>,
    /// Free space on the disk of the data directory.
    pub free_bytes: Option<u64>,
    pub has_anti_entropy: bool,
    pub mask_secret: MaskSecret,
    pub now: Nanos,
    /// Seconds since the Unix epoch.
    pub wall_seconds: u64,
}

impl ClusterReport {
    pub fn counter(&self, name: &str) -> u64 {
        self.counters
            .iter()
            .find(|(known, _)| known.strip_prefix("cluster.") == Some(name))
            .map_or(0, |(_, value)| *value)
    }

    pub fn keyspace_name(&self, id: KeyspaceId) -> String {
        self.keyspaces.get(&id).cloned().unwrap_or_else(|| id.to_string())
    }
}
