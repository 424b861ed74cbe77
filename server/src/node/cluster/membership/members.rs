//! Membership as this node sees it: gossip, placement and failure detection.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::gossip::ROUND_MICROS;
use coronet_ring::gossip::exchange::{GossipEvent, GossipTarget};
use coronet_ring::gossip::liveness::Liveness;
use coronet_ring::gossip::member::Member;
use coronet_ring::gossip::message::Message;
use coronet_ring::gossip::snapshot::SnapshotError;
use coronet_ring::gossip::state::Gossip;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::quorum::ReplicaSet;
use coronet_ring::{
    Epoch, KeyspaceId, NodeId, PartitionId, PlacementTable, Replication, Subpartition, Topology,
};

use super::clock::ClockDriver;
use crate::node::cluster::config::ClusterConfig;
use crate::node::cluster::coordination::{Coordination, Secondaries};
use crate::node::cluster::peers::PeerLinks;
use crate::node::keyspaces::EngineSettings;
use crate::node::replica_sets::{MemberView, PlacementView, ReplicaSets};
use crate::node::{NodeEnv, to_micros};

const GOSSIP_INTERVAL: Duration = Duration::from_micros(ROUND_MICROS);
/// A conflict expires after 30 s, unless an exchange of gossip with the node confirms it.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether an initial node must fetch what another one has stored before the cluster began.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Filling {
    /// There is no placement yet.
    Undecided,
    /// It must, and its partitions are not durably marked as incomplete yet.
    Unmarked,
    Settled,
}

pub struct Members {
    filling: Filling,
    me: NodeId,
    /// N of a keyspace without a definition.
    default_n: u8,
    gossip: Gossip,
    liveness: Liveness,
    next_round: Nanos,
    /// Nodes with another placement, and when that was last noticed.
    conflicts: BTreeMap<NodeId, Nanos>,
    /// Placement and reachability as of the last [`Members::refresh_view`].
    replica_sets: ReplicaSets,
    /// See [`PeerLinks::find_bar`].
    bar: Option<&'static str>,
}

impl Members {
    /// `stored`: the snapshot that an earlier start has saved.
    pub(super) fn new(
        config: &ClusterConfig,
        stored: Option<&[u8]>,
    ) -> Result<Self, SnapshotError> {
        let me = config.me.clone();
        let bootstrap = config.bootstrap.clone();
        let id = me.id;
        let gossip = match stored {
            Some(stored) => {
                mark(Mark::ViewRestored);
                Gossip::restore(me, bootstrap, stored)?
            }
            None if config.awaits_founding => Gossip::awaiting_founding(me, bootstrap),
            None => Gossip::new(me, bootstrap),
        };
        let is_founding = gossip.topology().is_none() && !seeded(Bug::EmptyFounderCounts);
        Ok(Members {
            filling: if is_founding { Filling::Undecided } else { Filling::Settled },
            me: id,
            default_n: config.replicas,
            gossip,
            liveness: Liveness::new(config.phi_threshold.into()),
            next_round: Nanos(0),
            conflicts: BTreeMap::new(),
            replica_sets: ReplicaSets::new(id),
            bar: None,
        })
    }

    /// Any message from a node counts as a heartbeat.
    pub(super) fn record_contact(&mut self, node: NodeId, now: Nanos) {
        // After a pause of this node, messages may be processed before the next tick.
        self.liveness.tick(to_micros(now));
        self.liveness.record_contact(node, to_micros(now));
    }

    /// Connected nodes that the failure detector considers unreachable.
    pub fn find_connected_suspects(&self, links: &PeerLinks, now: Nanos) -> Vec<NodeId> {
        self.gossip
            .other_nodes()
            .filter(|id| links.can_send_to(*id) && self.liveness.is_suspect(*id, to_micros(now)))
            .collect()
    }

    pub fn is_alive(&self, node: NodeId, links: &PeerLinks, now: Nanos) -> bool {
        node == self.me
            || (links.is_connected(node)
                && !self.has_conflict(node, now)
                && !self.gossip.is_stuck(node)
                && !self.liveness.is_suspect(node, to_micros(now)))
    }

    /// Records that a node uses another placement table of the same epoch: it would read and write
    /// other replicas than this node does.
    pub(super) fn record_conflict(&mut self, node: NodeId, now: Nanos) {
        self.conflicts.insert(node, now);
    }

    fn has_conflict(&self, node: NodeId, now: Nanos) -> bool {
        self.conflicts.get(&node).is_some_and(|last| now.since(*last) < CONFLICT_TIMEOUT)
    }

    /// Returns the messages of a gossip round if one is due.
    pub(super) fn tick(
        &mut self,
        links: &PeerLinks,
        now: Nanos,
        random: u64,
    ) -> Vec<(GossipTarget, Message)> {
        self.liveness.tick(to_micros(now));
        if now < self.next_round {
            return Vec::new();
        }
        self.next_round = now.after(GOSSIP_INTERVAL);
        let lagging = links.find_lagging_nodes(now);
        let mut messages = self.liveness.start_round(&self.gossip, to_micros(now), random);
        messages.extend(self.liveness.probe_members(&self.gossip, &lagging, to_micros(now)));
        messages
            .into_iter()
            .map(|(node, message)| (GossipTarget::Node(node), message))
            .chain(self.gossip.start_round(random))
            .collect()
    }

    /// Returns the gossip to send in response. Ignores a malformed message.
    pub(super) fn on_gossip(
        &mut self,
        bytes: &[u8],
        now: Nanos,
        random: u64,
        events: &mut Vec<GossipEvent>,
    ) -> Vec<(NodeId, Message)> {
        let Some(message) = Message::decode(bytes) else { return Vec::new() };
        let from = message.from;
        let mut messages = self.liveness.verify_suspects(&self.gossip, &message, to_micros(now));
        messages.extend(self.gossip.on_message(message, random, events).map(|reply| (from, reply)));
        messages
    }

    pub fn me(&self) -> NodeId {
        self.me
    }

    pub fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    pub(super) fn gossip_mut(&mut self) -> &mut Gossip {
        &mut self.gossip
    }

    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.gossip.members()
    }

    /// Counts the nodes whose clocks have a vote. A node without a topology is not alone.
    pub fn count_clocks(&self) -> usize {
        match self.topology() {
            Some(topology) => topology.table().nodes().len(),
            None => (self.iter().count() + self.gossip.missing_nodes().len()).max(2),
        }
    }

    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.gossip.member(node)
    }

    pub fn keyspaces(&self) -> impl Iterator<Item = &KeyspaceDefinition> {
        self.gossip.keyspaces()
    }

    pub fn keyspace(&self, id: KeyspaceId) -> Option<&KeyspaceDefinition> {
        self.gossip.keyspace(id)
    }

    pub fn default_n(&self) -> u8 {
        self.default_n
    }

    /// A keyspace without a definition has `cluster.replicas`.
    pub fn replication(&self, keyspace: KeyspaceId) -> Replication {
        let defined = self.keyspace(keyspace);
        Replication::new(keyspace, defined.map_or(self.default_n, |defined| defined.n))
    }

    /// N, limited to the number of nodes with data.
    pub fn effective_replicas(&self) -> u8 {
        let Some(topology) = self.topology() else { return 1 };
        let nodes = u8::try_from(topology.table().nodes().len()).unwrap_or(u8::MAX);
        topology.serving_n(self.replication(KeyspaceId::DEFAULT)).min(nodes)
    }

    /// All keyspaces with their N.
    pub fn list_keyspace_replicas(&self) -> Vec<Replication> {
        let defined = self.keyspaces();
        let mut keyspaces: Vec<_> = defined.map(|keyspace| keyspace.replication()).collect();
        if self.keyspace(KeyspaceId::DEFAULT).is_none() {
            keyspaces.push(Replication::new(KeyspaceId::DEFAULT, self.default_n));
        }
        keyspaces
    }

    pub fn topology(&self) -> Option<&Topology> {
        self.gossip.topology()
    }

    pub fn placement_table(&self) -> Option<&PlacementTable> {
        self.gossip.table()
    }

    /// The epoch of the placement table; 0 before there is one.
    pub fn epoch(&self) -> Epoch {
        self.gossip.table().map_or(Epoch(0), PlacementTable::epoch)
    }

    /// The version of the topology; 0 before there is one.
    pub fn topology_version(&self) -> u64 {
        self.gossip.topology().map_or(0, Topology::version)
    }

    /// Updates what coordinators know of reachability and placement; false if nothing has changed.
    /// Call with every tick, and when a link or the placement table has changed.
    pub(super) fn refresh_view(
        &mut self,
        coordination: &Coordination<impl NodeEnv>,
        secondaries: &Secondaries,
        clock: &ClockDriver<impl NodeEnv>,
    ) -> bool {
        let now = coordination.env().now();
        let is_overloaded = coordination.is_overloaded() || secondaries.has_overloaded_core();
        self.bar = coordination.links().find_bar();
        let is_rejected = coordination.links().is_rejected() || self.bar.is_some();
        // Without another node, clients are better off with what this one can still serve.
        let is_down = self.gossip.is_stuck(self.me)
            && self.placement_table().is_some_and(|table| table.nodes().len() > 1);
        if self.filling == Filling::Undecided && self.topology().is_some() {
            let is_unfilled = self.gossip.can_lack_earlier_data();
            self.filling = if is_unfilled { Filling::Unmarked } else { Filling::Settled };
        }
        let describe = |member: &Member| MemberView {
            node: member.id,
            is_reachable: self.is_alive(member.id, coordination.links(), now)
                && !clock.is_awaiting(member.id, coordination.links())
                && has_all_links(coordination, secondaries, member.id),
            latency_class: u8::max(
                coordination.latency_class(member.id),
                secondaries.latency_class(member.id),
            ),
        };
        let view = self.replica_sets.view();
        let versions = |topology: &Topology| (topology.version(), topology.cluster_version());
        let has_topology =
            self.topology().map(versions) == self.replica_sets.topology().map(versions);
        let is_current = has_topology
            && view.is_overloaded == is_overloaded
            && view.is_rejected == is_rejected
            && view.is_down == is_down
            && view.missing == self.gossip.missing_nodes()
            && self.gossip.members().map(describe).eq(view.members.iter().copied());
        if is_current {
            return false;
        }
        let members = self.gossip.members().map(describe).collect();
        let topology = if has_topology {
            view.topology.clone()
        } else {
            self.topology().cloned().map(Arc::new)
        };
        let missing = self.gossip.missing_nodes().to_vec();
        let sequence = view.sequence + 1;
        self.replica_sets.update(PlacementView {
            sequence,
            topology,
            members,
            missing,
            is_overloaded,
            is_rejected,
            is_down,
            is_unfilled: self.is_unfilled(),
        });
        true
    }

    /// Whether the partitions still have to be marked for a rebuild. A restart would forget that, so
    /// the view is not saved meanwhile.
    pub fn is_unfilled(&self) -> bool {
        self.filling == Filling::Unmarked
    }

    pub(super) fn on_marked_for_rebuild(&mut self) {
        self.filling = Filling::Settled;
    }

    /// The view that the control core sends to the data cores.
    pub fn placement_view(&self) -> &PlacementView {
        self.replica_sets.view()
    }

    /// Whether a node was alive, and linked on all lanes, at the last [`Members::refresh_view`].
    pub fn is_reachable(&self, node: NodeId) -> bool {
        self.replica_sets.is_reachable(node)
    }

    /// Whether a transfer may copy from a node: it is reachable, and passes later writes on to the
    /// new replicas.
    pub fn can_be_source(&self, node: NodeId) -> bool {
        let stage = self.gossip.topology().map_or(0, Topology::placed_since);
        self.is_reachable(node)
            && self.gossip.member(node).is_some_and(|member| member.topology >= stage)
    }

    /// Whether all reachable members choose replicas as this node does.
    pub fn is_placement_known(&self, links: &PeerLinks, now: Nanos) -> bool {
        let Some(topology) = self.topology() else { return false };
        let since = topology.placed_since();
        self.iter().all(|member| member.topology >= since || !self.is_alive(member.id, links, now))
    }

    /// See [`Topology::is_absent`].
    pub fn is_absent(&self, node: NodeId) -> bool {
        self.replica_sets.is_absent(node)
    }

    /// See [`ReplicaSets::find_exclusion`].
    pub fn find_exclusion(&self) -> Option<&'static str> {
        self.bar.or(self.replica_sets.find_exclusion())
    }

    /// The other serving replicas of each subpartition that this node serves.
    pub fn list_peers(
        &self,
        partition: PartitionId,
        replication: Replication,
    ) -> Vec<(Subpartition, NodeId)> {
        let Some(topology) = self.topology() else { return Vec::new() };
        let mut peers = Vec::new();
        for subpartition in topology.split_partition(partition) {
            let nodes = topology.serving_replicas(subpartition, replication);
            if nodes.contains(&self.me) {
                let others = nodes.into_iter().filter(|node| *node != self.me);
                peers.extend(others.map(|node| (subpartition, node)));
            }
        }
        peers
    }

    /// See [`ReplicaSets::get`].
    pub fn replicas(&self, subpartition: Subpartition, replication: Replication) -> Rc<ReplicaSet> {
        self.replica_sets.get(subpartition, replication)
    }
}

fn has_all_links(
    coordination: &Coordination<impl NodeEnv>,
    secondaries: &Secondaries,
    node: NodeId,
) -> bool {
    node == coordination.me()
        || (coordination.lanes().is_connected(node) && secondaries.is_connected(node))
}

/// Whether replicas of the keyspace are meant to be equal: under a size limit each drops old data
/// on its own.
pub fn is_comparable(keyspace: &KeyspaceDefinition) -> bool {
    !EngineSettings::parse(&keyspace.options).unwrap_or_default().has_size_limit()
}
