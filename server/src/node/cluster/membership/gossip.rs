//! Exchanges gossip, and keeps links to the members that it names.

use std::collections::BTreeSet;

use coronet_lsm::env::Nanos;
use coronet_peer::PeerMessage;
use coronet_ring::gossip::exchange::{GossipEvent, GossipTarget};
use coronet_ring::gossip::identity::UNKNOWN_ADDRESS;
use coronet_ring::gossip::message::Message;
use coronet_ring::gossip::runs::Runs;
use coronet_ring::upgrade::Announcement;
use coronet_ring::{KeyspaceId, NodeId};

use super::Membership;
use crate::node::NodeEnv;
use crate::node::cluster::peers::PeerLinks;

/// What a node logs when it first has the placement and links to all its nodes.
pub const ALL_REACHED: &str = "reached all nodes of the cluster";

impl<E: NodeEnv> Membership<E> {
    pub fn record_contact(&mut self, node: NodeId) {
        self.members.record_contact(node, self.env.now());
    }

    pub fn record_conflict(&mut self, node: NodeId) {
        self.members.record_conflict(node, self.env.now());
    }

    pub fn on_connected(&mut self, node: NodeId, links: &mut PeerLinks) {
        self.record_contact(node);
        let announcement = self.members.gossip().announce_self();
        send_gossip(node, &announcement, links);
        // Before the clocks are compared, so a node has the keyspaces of all that it can reach.
        if let Some(keyspaces) = self.members.gossip().announce_named_keyspaces() {
            send_gossip(node, &keyspaces, links);
        }
        self.upgrade.announce_to(node, links);
        self.clock.on_connected(node, links);
        self.topology.log_mut().into_iter().for_each(|log| log.on_connected(node));
    }

    pub fn on_dialed_by(&mut self, node: NodeId, links: &mut PeerLinks) {
        self.upgrade.on_dialed_by(node, links, &self.members);
        self.topology.log_mut().into_iter().for_each(|log| log.on_dialed_by(node));
        self.dial_back(node, links);
    }

    pub fn on_announcement(&mut self, from: NodeId, announcement: Announcement) {
        self.upgrade.on_announcement(from, announcement);
    }

    /// Responds to gossip, and returns what it has changed.
    pub fn on_gossip(&mut self, gossip: &[u8], links: &mut PeerLinks) -> Vec<GossipEvent> {
        let mut events = Vec::new();
        let random = self.env.random();
        let now = self.env.now();
        for (node, message) in self.members.on_gossip(gossip, now, random, &mut events) {
            send_gossip(node, &message, links);
        }
        if self.members.gossip().is_bypassed() {
            links.on_bypassed();
        }
        if self.members.gossip().is_replaced() {
            links.on_replaced();
        }
        let is_given_up = |node| self.members.topology().is_some_and(|it| it.has_given_up(node));
        for event in &events {
            match *event {
                GossipEvent::MemberChanged(node) => {
                    self.members.member(node).into_iter().for_each(|it| links.follow_member(it));
                }
                GossipEvent::ForeignCluster(node) if is_given_up(node) => links.expel_node(node),
                _ => {}
            }
        }
        events
    }

    pub fn run_gossip_round(&mut self, now: Nanos, links: &mut PeerLinks) {
        let round = self.members.tick(links, now, self.env.random());
        for (target, message) in round {
            match target {
                GossipTarget::Node(node) => send_gossip(node, &message, links),
                GossipTarget::Seed(address) => links.dialer_mut().add_target(&address, now),
            }
        }
    }

    /// Logs each epoch of the placement table once.
    pub fn report_placement(&mut self) {
        let epoch = self.members.epoch();
        if epoch != self.reported_epoch {
            self.reported_epoch = epoch;
            self.env.log(&format!("using the placement of {epoch}"));
        }
    }

    pub fn report_all_reached(&mut self) {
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
    pub fn gossip_with_unknown_nodes(&mut self, links: &mut PeerLinks) {
        let gossip = self.members.gossip();
        let unknown_nodes: Vec<_> =
            links.connected_nodes().filter(|node| gossip.member(*node).is_none()).collect();
        for node in unknown_nodes {
            let summary = self.members.gossip().build_summary();
            send_gossip(node, &summary, links);
        }
    }

    /// A change goes to all nodes at once, so that on every link it precedes the next heartbeat.
    pub fn publish_health(&mut self, is_healthy: bool, links: &mut PeerLinks) {
        if self.members.gossip_mut().publish_stuck_status(!is_healthy) {
            self.announce_self(links);
        }
    }

    /// Stores the number of this run, and then publishes it. That waits for a link, or an old copy
    /// would hide its age by restarting while it is cut off.
    pub fn publish_run(&mut self, links: &mut PeerLinks) {
        let Some(save) = self.run_save else {
            let is_accepted = links.connected_nodes().next().is_some() && !links.has_missed_run();
            self.run_save = is_accepted.then(|| self.request_save());
            return;
        };
        let run = Runs::new(self.config.me.version).current;
        let me = self.members.member(self.config.node_id());
        if self.saves.last_durable() >= save && me.is_some_and(|me| me.version.run() != run) {
            self.members.gossip_mut().update_self(|me| me.version = me.version.with_run(run));
            self.announce_self(links);
        }
    }

    fn announce_self(&self, links: &mut PeerLinks) {
        let announcement = self.members.gossip().announce_self();
        self.members
            .gossip()
            .other_nodes()
            .for_each(|node| send_gossip(node, &announcement, links));
    }

    /// Sends a definition to all linked nodes at once; the others receive it by gossip.
    pub fn announce_keyspace(&self, id: KeyspaceId, links: &mut PeerLinks) {
        let Some(message) = self.members.gossip().announce_keyspace(id) else { return };
        let connected: Vec<_> = links.connected_nodes().collect();
        connected.into_iter().for_each(|node| send_gossip(node, &message, links));
    }

    /// The next change may begin at once, and replicas refuse a coordinator that has missed both.
    pub fn announce_end_of_change(&self, links: &mut PeerLinks) {
        let has_just_ended = (self.members.topology()).is_some_and(|known| {
            known.change().is_none()
                && known.version() == known.placed_since()
                && known.compatible_since() < known.placed_since()
        });
        if has_just_ended && self.topology.is_leader() {
            let summary = self.members.gossip().build_summary();
            let connected: Vec<_> = links.connected_nodes().collect();
            connected.into_iter().for_each(|node| send_gossip(node, &summary, links));
        }
    }

    pub fn update_dial_targets(&mut self, now: Nanos, links: &mut PeerLinks) {
        let gossip = self.members.gossip();
        let mut addresses: BTreeSet<_> =
            gossip.members().map(|member| member.peer_address.as_str()).collect();
        let has_unknown = addresses.remove(UNKNOWN_ADDRESS);
        // All members may have moved while this node was down.
        if has_unknown || gossip.topology().is_none() || links.is_isolated() {
            addresses.extend(self.config.initial_addresses());
        }
        addresses.remove(self.config.peer_address());
        links.dialer_mut().set_targets(&addresses, now);
    }

    /// Dials a node that has dialed this one, without waiting for the backoff: responses to that
    /// node need this node's own link.
    fn dial_back(&mut self, node: NodeId, links: &mut PeerLinks) {
        let now = self.env.now();
        if let Some(member) = self.members.member(node) {
            links.dialer_mut().dial_now(&member.peer_address, now);
        }
    }
}

fn send_gossip(to: NodeId, message: &Message, links: &mut PeerLinks) {
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    links.send(to, &PeerMessage::Gossip(bytes));
}
