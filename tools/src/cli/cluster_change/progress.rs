//! The state of each node, and how far a change has come.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use coronet_net::codec::StatsReply;
use coronet_net::report::VoterStatus;
use coronet_ring::topology::Stage;
use coronet_ring::{KeyspaceId, NodeId};
use coronet_text::{format_bytes, format_count, format_duration};
use serde::Serialize;

use super::view::{ClusterView, StatsByNode};

#[derive(Debug, Serialize)]
pub(super) struct Progress {
    version: u64,
    epoch: u64,
    /// `None` unless a change is under way.
    stage: Option<&'static str>,
    /// Estimate of the slowest node; `None` until a partition has moved.
    seconds_left: Option<u64>,
    nodes: Vec<NodeProgress>,
    voters: VoterStatus,
}

#[derive(Debug, Serialize)]
struct NodeProgress {
    node: String,
    address: String,
    state: &'static str,
    reachable: bool,
    disk_full: bool,
    /// The cleanup that the node has not finished yet.
    cleanup: Option<&'static str>,
    partitions_fetched: usize,
    partitions_left: usize,
    /// Counts from the start of the change or of the process, whichever was later.
    bytes_fetched: Option<u64>,
    #[serde(skip)]
    planned: PlannedMoves,
}

/// The replicas that the plan has shown as moving. A node also goes through the partitions that it
/// only compares, or that only keyspaces with another N gain.
#[derive(Clone, Copy, Debug, Default)]
struct PlannedMoves {
    ready: usize,
    total: usize,
}

impl PlannedMoves {
    fn count_by_node(view: &ClusterView) -> BTreeMap<NodeId, PlannedMoves> {
        let topology = &view.topology;
        let mut moves = BTreeMap::<_, PlannedMoves>::new();
        let (Some(change), Some(target)) = (topology.change(), topology.target()) else {
            return moves;
        };
        let find_n = |keyspace: &KeyspaceId| view.replicas.get(keyspace).copied();
        let mut counts =
            change.counts.iter().filter_map(|(keyspace, new_n)| Some((find_n(keyspace)?, *new_n)));
        let default_n = find_n(&KeyspaceId::DEFAULT).unwrap_or(1);
        let (n, new_n) = counts.find(|(n, new_n)| n != new_n).unwrap_or((default_n, default_n));
        for subpartition in target.subpartitions() {
            let old = topology.table().preference_list(subpartition, n);
            for node in target.preference_list(subpartition, new_n) {
                if !old.contains(&node) {
                    let moves = moves.entry(node).or_default();
                    moves.ready += usize::from(topology.is_filled(node, subpartition));
                    moves.total += 1;
                }
            }
        }
        moves
    }

    /// `left` counts all partitions, planned or not.
    fn format_text(self, left: usize) -> String {
        if self.ready == self.total && left > 0 {
            return format!("{} left to compare or fetch", format_count(left, "other partition"));
        }
        format!("{} of {} partitions are ready", self.ready, self.total)
    }
}

impl Progress {
    pub async fn fetch(view: &ClusterView, full_disks: &BTreeSet<NodeId>) -> Progress {
        Progress::new(view, &view.fetch_stats(|node| view.is_receiver(node)).await, full_disks)
    }

    pub fn new(view: &ClusterView, stats: &StatsByNode, full_disks: &BTreeSet<NodeId>) -> Progress {
        let topology = &view.topology;
        let planned = PlannedMoves::count_by_node(view);
        let describe = |id| {
            NodeProgress::new(
                view,
                id,
                stats.get(&id),
                full_disks.contains(&id),
                planned.get(&id).copied().unwrap_or_default(),
            )
        };
        let mut nodes: Vec<_> = view.nodes().into_iter().map(describe).collect();
        nodes.sort_by(|a, b| a.address.cmp(&b.address));
        let estimates =
            stats.values().filter_map(|stats| stats.get("cluster.transfer_seconds_left"));
        Progress {
            version: topology.version(),
            epoch: topology.table().epoch().0,
            stage: topology.change().map(|change| match change.stage {
                Stage::Filling { .. } => "filling",
                Stage::Settling => "settling",
            }),
            seconds_left: estimates.max().filter(|seconds| *seconds > 0),
            nodes,
            voters: view.voters.clone(),
        }
    }

    pub fn format_summary(&self) -> String {
        let planned = PlannedMoves {
            ready: self.nodes.iter().map(|node| node.planned.ready).sum(),
            total: self.nodes.iter().map(|node| node.planned.total).sum(),
        };
        let left: usize = self.nodes.iter().map(|node| node.partitions_left).sum();
        let Some(stage) = self.stage else {
            return format!("no change is under way; placement of epoch {}", self.epoch);
        };
        let mut text = match self.nodes.iter().find(|node| node.cleanup.is_some()) {
            _ if left > 0 => {
                format!("{stage}: {}", planned.format_text(left))
            }
            Some(node) => {
                format!("{stage}: all data has moved; waiting for {}", node.address)
            }
            None => format!("{stage}: all data has moved; waiting until every node knows it"),
        };
        match (self.nodes.iter().find(|node| node.is_missing()), self.seconds_left) {
            (Some(node), _) => text += &format!("; {} is down", node.address),
            (None, Some(seconds)) => {
                text += &format!(
                    ", about {} left",
                    format_duration(Duration::from_secs(seconds.max(1)))
                )
            }
            (None, None) => {}
        }
        for node in self.nodes.iter().filter(|node| node.disk_full) {
            text += &format!("; the disk of {} is full: free space", node.address);
        }
        text
    }
}

impl NodeProgress {
    fn new(
        view: &ClusterView,
        id: NodeId,
        stats: Option<&StatsReply>,
        disk_full: bool,
        planned: PlannedMoves,
    ) -> NodeProgress {
        let topology = &view.topology;
        let (old, new) =
            topology.old_and_new_tables().unwrap_or((topology.table(), topology.table()));
        let state = match (old.node(id), new.node(id)) {
            _ if topology.is_lost(id) => "lost",
            _ if topology.is_removed(id) => "removed",
            _ if topology.is_absent(id) => "stale",
            _ if topology.is_stale(id) => "returning",
            (Some(_), Some(_)) => "member",
            (Some(_), None) => "leaving",
            (None, Some(_)) => "joining",
            (None, None) => "waiting",
        };
        let is_in_cleanup = view.member(id).is_some_and(|member| member.is_in_cleanup(topology));
        let cleanup = match topology.is_settling() {
            true if topology.is_leaving(id) => "delivers hints",
            true => "confirms that its data is complete",
            false => "deletes leftovers",
        };
        NodeProgress {
            node: id.to_string(),
            address: view.name(id),
            state,
            reachable: view.reachable.contains(&id),
            disk_full,
            cleanup: is_in_cleanup.then_some(cleanup),
            partitions_fetched: topology.filled_count(id),
            partitions_left: topology.list_unfilled(id).len(),
            bytes_fetched: stats.and_then(|stats| stats.get("cluster.transfer_bytes")),
            planned,
        }
    }

    /// Whether the node is down although the change needs it.
    fn is_missing(&self) -> bool {
        !self.reachable && !matches!(self.state, "lost" | "waiting")
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.voters.describe_pending().iter().try_for_each(|line| writeln!(f, "{line}"))?;
        writeln!(f, "{}", self.format_summary())?;
        let width = self.nodes.iter().map(|node| node.address.len()).max().unwrap_or(0);
        for node in &self.nodes {
            write!(f, "  {:<width$}  {}", node.address, node.state)?;
            if !node.reachable {
                write!(f, ": down")?;
            } else if node.disk_full {
                write!(f, ": the disk is full")?;
            } else if node.state == "waiting" {
                write!(f, ": no data yet, run `coronet cluster commit`")?;
            } else if let Some(cleanup) = node.cleanup {
                write!(f, ": {cleanup}")?;
            } else if node.planned.total + node.partitions_left > 0 {
                write!(f, ": {}", node.planned.format_text(node.partitions_left))?;
                if let Some(bytes) = node.bytes_fetched {
                    write!(f, ", {} fetched", format_bytes(bytes))?;
                }
            }
            writeln!(f)?;
        }
        write!(f, "{}", self.voters.format_voters())?;
        self.voters.standstill.iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}
