//! The view of the cluster, for health checks, status and metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_net::codec::{TopologyNode, TopologyReply};
use coronet_net::report::{Concern, MemberStatus, RingStatus};
use coronet_probe::{Bug, seeded};
use coronet_ring::keyspace::DEFAULT_NAME;
use coronet_ring::{KeyspaceId, NodeId, Replication, Topology};

use super::Cluster;
use super::membership::Members;
use super::peers::PeerLinks;
use crate::node::counters::CoordinationCounters;
use crate::node::monitor::{ClusterHealth, ClusterReport};
use crate::node::{NodeEnv, ReplyAddress};

impl<E: NodeEnv> Cluster<E> {
    /// The counters that STATS reports under `cluster.`.
    pub fn counters(&self) -> Vec<(String, u64)> {
        let state = self.state();
        let config = &state.config;
        let cores = self.list_coordination_counters();
        [
            ("replicas", u64::from(state.membership.members().effective_replicas())),
            ("replicas_configured", u64::from(config.replicas)),
            ("transfer_rate", config.transfer_rate),
            ("requests_running", cores.iter().map(|core| core.requests_running).sum()),
            ("rpcs_in_flight", cores.iter().map(|core| core.rpcs_in_flight).sum()),
            ("late_responses", cores.iter().map(|core| core.late_responses).sum()),
            ("fast_requests", cores.iter().map(|core| core.fast_requests).sum()),
            ("promoted_requests", cores.iter().map(|core| core.promoted_requests).sum()),
        ]
        .into_iter()
        .chain(state.membership.upgrade().counters())
        .chain(state.membership.list_voter_counters())
        .chain(state.repair.counters())
        .map(|(name, value)| (format!("cluster.{name}"), value))
        .collect()
    }

    /// One entry per control core; those of secondary cores may be 50 ms old.
    fn list_coordination_counters(&self) -> Vec<CoordinationCounters> {
        let state = self.state();
        std::iter::once(state.coordination.counters()).chain(state.secondaries.counters()).collect()
    }

    pub(in crate::node) fn reply_topology(&self, reply_to: ReplyAddress) {
        let state = self.state();
        let members = state.membership.members();
        let mut table = Vec::new();
        if let Some(known) = members.placement_table() {
            known.encode(&mut table);
        }
        let is_down = |node| node == members.me() && members.placement_view().is_down;
        let nodes = members.iter().map(|member| TopologyNode {
            id: member.id,
            alive: members.is_reachable(member.id) && !is_down(member.id),
            cores: member.cores,
            address: member.client_address.clone(),
            rack: member.rack.clone(),
        });
        let body = TopologyReply {
            replicas: members.effective_replicas(),
            is_standalone: state.config.is_standalone(),
            nodes: nodes.filter(|node| node.alive || !seeded(Bug::SuspectsHidden)).collect(),
            table,
            missing: members.gossip().missing_nodes().to_vec(),
        };
        reply_to.send_placement(&state.env, members.epoch(), |into| body.write(into));
    }

    /// Whether the coordinators of this node send requests to `node`.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        self.state().membership.members().is_reachable(node)
    }

    pub(in crate::node) fn assess_health(&self) -> ClusterHealth {
        let state = self.state();
        let members = state.membership.members();
        let Some(topology) = members.topology() else {
            let exclusion = state.membership.founding().find_wait(state.coordination.links());
            return ClusterHealth { exclusion, ..ClusterHealth::default() };
        };
        let mut behind = members.iter().filter(|member| member.topology < topology.version());
        let reachable =
            members.placement_view().members.iter().filter(|member| member.is_reachable);
        let find_fetched = |_| state.repair.counters().find(|(name, _)| *name == "transfer_bytes");
        ClusterHealth {
            topology_version: topology.version(),
            has_converged: !behind.any(|member| members.is_reachable(member.id)),
            transfer_bytes: topology.change().and_then(find_fetched).map(|(_, bytes)| bytes),
            is_rebuilding: state.repair.is_rebuilding(),
            expects_first_raise: state.membership.upgrade().expects_first_raise(topology),
            exclusion: members.find_exclusion(),
            is_removed: topology.is_removed(state.config.node_id()),
            nodes: topology.table().nodes().len(),
            reachable_nodes: reachable
                .filter_map(|member| topology.table().node(member.node))
                .count(),
            replicas: members.effective_replicas().into(),
        }
    }

    /// `stall`: see [`Health::find_stall`](crate::node::monitor::Health::find_stall).
    pub(in crate::node) fn build_report(&self, stall: Option<Duration>) -> ClusterReport {
        let state = self.state();
        let view = state.membership.members();
        let gossip = view.gossip();
        let topology = gossip.topology();
        let counted = topology
            .map(|topology| count_partitions(topology, view.replication(KeyspaceId::DEFAULT)));
        let (partitions, moving_partitions) = counted.unwrap_or_default();
        let members = gossip
            .members()
            .filter(|member| topology.is_none_or(|known| !known.is_removed(member.id)));
        let mut members: Vec<_> = members
            .map(|member| MemberStatus {
                node: member.id.to_string(),
                address: member.client_address.clone(),
                rack: member.rack.clone(),
                reachable: view.is_reachable(member.id),
                partitions: partitions.get(&member.id).copied().unwrap_or_default(),
            })
            .collect();
        members.sort_by(|a, b| a.address.cmp(&b.address));
        let mut keyspaces = BTreeMap::from([(KeyspaceId::DEFAULT, DEFAULT_NAME.to_owned())]);
        let defined = gossip.keyspaces().filter(|keyspace| !keyspace.dropped);
        keyspaces.extend(defined.map(|keyspace| (keyspace.id(), keyspace.name.clone())));
        let initial_partitions = u64::from(state.partition_map.partitions());
        let voters = state.membership.build_voter_status();
        let concerns = [
            stall.and_then(|stall| check_change(view, stall)),
            state.membership.check_voters(),
            check_secrets(view, state.coordination.links()),
            check_releases(view, state.coordination.links()),
            voters.describe_pending().map(|text| Concern::new("pending", text)),
        ];
        ClusterReport {
            me: state.config.node_id(),
            ring: RingStatus {
                epoch: view.epoch().0,
                partitions: initial_partitions << topology.map_or(0, Topology::splits),
                initial_partitions,
                replicas: view.effective_replicas().into(),
                moving_partitions,
            },
            members,
            clocks: state.membership.clock().build_status(gossip.other_nodes()),
            versions: state.membership.upgrade().build_status(view),
            keyspaces,
            counters: self.counters(),
            control_cores: self.list_coordination_counters(),
            region_lags: state.regions.list_lags(view),
            voters,
            concerns: concerns.into_iter().flatten().collect(),
            free_bytes: state.env.free_bytes(&state.config.data_dir),
            has_anti_entropy: state.config.repair_rate > 0,
            mask_secret: state.secret.get(),
            now: state.env.now(),
            wall_seconds: state.membership.clock().now_micros() / 1_000_000,
        }
    }
}

fn check_secrets(members: &Members, links: &PeerLinks) -> Option<Concern> {
    let other = &members.iter().find(|member| links.has_other_secret(member.id))?.client_address;
    let text = format!(
        "{other} has another cluster.context_secret or cluster.name, and refuses the contexts of \
         this node; give all nodes the same"
    );
    Some(Concern::new("settings", text))
}

fn check_releases(members: &Members, links: &PeerLinks) -> Option<Concern> {
    let other = &members.iter().find(|member| links.has_older_release(member.id))?.client_address;
    let text = format!(
        "{other} runs an older release, and counts as down; stop it, and start it with the \
         coronetd of the other nodes"
    );
    Some(Concern::new("old_release", text))
}

/// Only a node that fetches data knows whether it is slow or stuck, so the others leave the verdict
/// to it while they reach it.
fn check_change(members: &Members, stall: Duration) -> Option<Concern> {
    let topology = members.topology()?;
    let is_fetching = |node| !topology.list_unfilled(node).is_empty();
    let is_stuck = is_fetching(members.me())
        || !members.iter().any(|member| members.is_reachable(member.id) && is_fetching(member.id));
    let text = format!(
        "the change of the placement has not advanced for {} s; `coronet cluster status` shows \
         what it waits for",
        stall.as_secs()
    );
    is_stuck.then(|| Concern::new("change_stuck", text))
}

/// Returns the number of subpartitions of each node, and the number of moving ones.
fn count_partitions(topology: &Topology, replication: Replication) -> (BTreeMap<NodeId, u64>, u64) {
    let mut by_node = BTreeMap::new();
    let mut moving = 0;
    for subpartition in topology.target().unwrap_or(topology.table()).subpartitions() {
        let replicas = topology.serving_replicas(subpartition, replication);
        replicas.iter().for_each(|node| *by_node.entry(*node).or_default() += 1);
        if topology.change().is_some() {
            let others = topology.other_replicas(subpartition, replication);
            let is_subset = others.iter().all(|node| replicas.contains(node));
            moving += u64::from(others.len() != replicas.len() || !is_subset);
        }
    }
    (by_node, moving)
}
