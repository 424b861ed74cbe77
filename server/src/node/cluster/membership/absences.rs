//! Measures how long other nodes are unreachable, and selects those to mark as stale.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::{NodeId, Topology};

use super::members::Members;
use crate::node::NodeEnv;
use crate::node::cluster::config::ClusterConfig;

pub(super) struct Absences {
    me: NodeId,
    stale_after: Duration,
    /// When each node became unreachable; at the earliest, the start of this process.
    unreachable_since: BTreeMap<NodeId, Nanos>,
    /// The stale nodes as last written to the log.
    reported: Vec<NodeId>,
}

impl Absences {
    pub(super) fn new(config: &ClusterConfig) -> Self {
        Absences {
            me: config.node_id(),
            stale_after: config.stale_after,
            unreachable_since: BTreeMap::new(),
            reported: Vec::new(),
        }
    }

    /// Called once per second. Returns a node that is due to be marked as stale.
    pub(super) fn tick(&mut self, env: &impl NodeEnv, members: &Members) -> Option<NodeId> {
        let topology = members.topology()?;
        self.report_stale_nodes(env, topology);
        let now = env.now();
        let nodes = topology.table().nodes();
        let unreachable = nodes.iter().map(|node| node.id).filter(|id| !members.is_reachable(*id));
        let since = |id| (id, self.unreachable_since.get(&id).copied().unwrap_or(now));
        self.unreachable_since = unreachable.map(since).collect();
        // Without a majority, this node may be the one that is cut off.
        if self.unreachable_since.len() * 2 >= nodes.len() || topology.is_stale(self.me) {
            self.unreachable_since.clear();
        }
        let overdue =
            self.unreachable_since.iter().filter(|(_, at)| now.since(**at) >= self.stale_after);
        overdue.map(|(id, _)| *id).find(|id| !topology.is_absent(*id))
    }

    fn report_stale_nodes(&mut self, env: &impl NodeEnv, topology: &Topology) {
        let stale: Vec<_> =
            topology.nodes().into_iter().filter(|id| topology.is_stale(*id)).collect();
        for node in stale.iter().filter(|node| !self.reported.contains(node)) {
            env.log(&format!(
                "node {node} is stale after cluster.stale_after; tombstones are collected without \
                 it, and it catches up before it serves again; start it or remove it"
            ));
        }
        for node in self.reported.iter().filter(|node| !stale.contains(node)) {
            env.log(&format!("node {node} is no longer stale"));
        }
        self.reported = stale;
    }
}
