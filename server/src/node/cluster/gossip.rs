//! Sends gossip and handles the events that received gossip causes.

use std::collections::BTreeSet;

use coronet_lsm::env::Nanos;
use coronet_net::peer::PeerMessage;
use coronet_ring::NodeId;
use coronet_ring::gossip::exchange::{GossipEvent, GossipTarget};
use coronet_ring::gossip::message::Message;

use super::ClusterState;
use crate::node::NodeEnv;

/// What a node logs when it first has the placement and links to all its nodes.
pub const ALL_REACHED: &str = "reached all nodes of the cluster";

impl<E: NodeEnv> ClusterState<E> {
    pub(super) fn handle_gossip_events(&mut self, events: Vec<GossipEvent>) {
        for event in events {
            match &event {
                GossipEvent::TopologyAdopted(_) => {
                    self.publish_default_keyspace();
                    self.saves.request_save();
                    self.refresh_placement();
                    self.report_placement();
                    if let Some(topology) = self.members.topology() {
                        self.coordination.links_mut().follow_topology(topology);
                    }
                }
                GossipEvent::MemberChanged(_) => {
                    self.saves.request_save();
                }
                GossipEvent::KeyspaceChanged(id) => {
                    self.saves.request_save();
                    self.deploy_keyspace(*id);
                }
                GossipEvent::TopologyConflict(node) => {
                    self.members.record_conflict(*node, self.env.now());
                    self.refresh_placement();
                    self.env.log(&event.to_string());
                }
                GossipEvent::ForeignCluster(_)
                | GossipEvent::DuplicateNodeId(_)
                | GossipEvent::InvalidUpdate(_) => self.env.log(&event.to_string()),
            }
        }
    }

    pub(super) fn send_gossip(&mut self, to: NodeId, message: &Message) {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        self.coordination.links_mut().send(to, &PeerMessage::Gossip(bytes));
    }

    pub(super) fn run_gossip_round(&mut self, now: Nanos) {
        let round = self.members.tick(self.coordination.links(), now, self.env.random());
        for (target, message) in round {
            match target {
                GossipTarget::Node(node) => self.send_gossip(node, &message),
                GossipTarget::Seed(address) => {
                    self.coordination.links_mut().add_target(&address, now)
                }
            }
        }
    }

    /// Logs each epoch of the placement table once.
    pub(super) fn report_placement(&mut self) {
        let epoch = self.members.epoch();
        if epoch != self.reported_epoch {
            self.reported_epoch = epoch;
            self.env.log(&format!("using the placement of {epoch}"));
        }
    }

    pub(super) fn report_all_reached(&mut self) {
        let nodes = self.members.placement_table().map_or(&[][..], |table| table.nodes());
        if !self.has_reached_all
            && !self.config.is_standalone()
            && !nodes.is_empty()
            && nodes.iter().all(|node| self.members.is_reachable(node.id))
        {
            self.has_reached_all = true;
            self.env.log(ALL_REACHED);
        }
    }

    /// Introduces this node to connected nodes that are not known as members yet.
    pub(super) fn gossip_with_unknown_nodes(&mut self) {
        let gossip = &self.members.gossip;
        let unknown_nodes: Vec<_> = self
            .coordination
            .links()
            .connected_nodes()
            .filter(|node| gossip.member(*node).is_none())
            .collect();
        for node in unknown_nodes {
            let summary = self.members.gossip.build_summary();
            self.send_gossip(node, &summary);
        }
    }

    /// A change goes to all nodes at once, so that on every link it precedes the next heartbeat.
    pub(super) fn publish_health(&mut self, is_healthy: bool) {
        if self.members.gossip.publish_stuck_status(!is_healthy) {
            let announcement = self.members.gossip.announce_self();
            let nodes: Vec<_> = self.members.gossip.other_nodes().collect();
            nodes.into_iter().for_each(|node| self.send_gossip(node, &announcement));
        }
    }

    pub(super) fn update_dial_targets(&mut self, now: Nanos) {
        let gossip = &self.members.gossip;
        let mut addresses: BTreeSet<_> =
            gossip.members().map(|member| member.peer_address.as_str()).collect();
        // All members may have moved while this node was down.
        if gossip.topology().is_none() || self.coordination.links().is_isolated() {
            addresses.extend(self.config.initial_addresses());
        }
        addresses.remove(self.config.peer_address());
        self.coordination.links_mut().set_targets(&addresses, now);
    }

    /// Dials a node that has dialed this one, without waiting for the backoff: responses to that
    /// node need this node's own link.
    pub(super) fn dial_back(&mut self, node: NodeId) {
        let now = self.env.now();
        if let Some(member) = self.members.member(node) {
            self.coordination.links_mut().dial_now(&member.peer_address, now);
        }
    }
}
