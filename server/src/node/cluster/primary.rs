//! Connects coordination with the rest of the primary control core: events in, views out.

use coronet_net::peer::PeerMessage;
use coronet_ring::time::ClockMessage;
use coronet_ring::upgrade::Announcement;
use coronet_ring::{CoreId, NodeId};

use super::ClusterState;
use super::coordination::CoordinationEvent;
use super::pending_rpc::RpcPurpose;
use crate::node::message::{LinkPlan, SecondaryMessage};
use crate::node::{CoreMessage, NodeEnv};

impl<E: NodeEnv> ClusterState<E> {
    pub(super) fn on_coordination_event(&mut self, event: CoordinationEvent) {
        match event {
            CoordinationEvent::LinksChanged => {
                self.clock.on_links_changed(self.coordination.links());
                self.publish_link_plan();
                self.refresh_placement();
            }
            CoordinationEvent::RpcsFailed(node) => {
                self.abort_sessions_with(node);
                self.gateway.fail_calls_to(&self.env, node);
            }
            CoordinationEvent::Contact(node) => self.members.record_contact(node, self.env.now()),
            CoordinationEvent::Connected(node) => {
                self.members.record_contact(node, self.env.now());
                let announcement = self.members.gossip.announce_self();
                self.send_gossip(node, &announcement);
                self.upgrade.announce_to(node, self.coordination.links_mut());
                self.clock.on_connected(node, self.coordination.links_mut());
                self.send_progress(node);
                self.env.log(&format!("connected to node {node}"));
            }
            CoordinationEvent::DialedBy(node) => {
                self.upgrade.on_dialed_by(node, self.coordination.links(), &self.members);
                self.dial_back(node);
            }
            CoordinationEvent::Message { from, message } => self.on_peer_message(from, message),
            CoordinationEvent::Response { from, purpose, response } => match purpose {
                RpcPurpose::AntiEntropy(rpc) => {
                    self.on_session_response(&rpc, from, response);
                }
                RpcPurpose::Relay(id) => self.gateway.finish_call(&self.env, id, response),
                RpcPurpose::KeyspaceCheck { keyspace, core } => {
                    self.on_keyspace_check(from, keyspace, core, &response);
                }
                _ => {}
            },
            CoordinationEvent::ResponseLost(RpcPurpose::AntiEntropy(rpc)) => {
                self.on_session_response_lost(rpc.session, &rpc.key);
            }
            CoordinationEvent::ResponseLost(RpcPurpose::Relay(id)) => {
                self.gateway.fail_call(&self.env, id);
            }
            CoordinationEvent::ResponseLost(_) => {}
        }
    }

    fn on_peer_message(&mut self, from: NodeId, message: PeerMessage) {
        match message {
            // Coordination handles RPCs itself.
            PeerMessage::Request { .. } | PeerMessage::Response { .. } => {}
            PeerMessage::Gossip(gossip) => {
                if let Some(announcement) = Announcement::decode(&gossip) {
                    return self.upgrade.on_announcement(from, announcement);
                }
                if let Some(message) = ClockMessage::decode(&gossip) {
                    return self.on_clock_message(from, message);
                }
                let mut events = Vec::new();
                let random = self.env.random();
                let now = self.env.now();
                for (node, message) in self.members.on_gossip(&gossip, now, random, &mut events) {
                    self.send_gossip(node, &message);
                }
                self.handle_gossip_events(events);
            }
            PeerMessage::Progress(progress) => {
                self.collection.cycles.on_progress(from, progress);
                self.continue_collection();
            }
            PeerMessage::RelayReport(report) => {
                self.relay_status.record_report(&self.members, report, self.env.now());
            }
            PeerMessage::TopologyLog(message) => self.on_topology_message(from, &message),
        }
    }

    fn on_clock_message(&mut self, from: NodeId, message: ClockMessage) {
        if self.clock.on_message(from, message, self.coordination.links_mut()) {
            self.choose_time();
            self.refresh_placement();
        }
    }

    pub(super) fn choose_time(&mut self) {
        let nodes = self.members.count_clocks();
        if let Some(step @ ..0) = self.clock.choose_time(nodes, self.coordination.links_mut()) {
            self.anti_entropy.move_rounds_back(step.unsigned_abs());
        }
    }

    /// Updates what is known of placement and reachability, and sends it to all other cores.
    pub(super) fn refresh_placement(&mut self) {
        if self.members.refresh_view(&self.coordination, &self.secondaries, &self.clock) {
            let view = self.members.placement_view();
            self.coordination.replica_sets.update(view.clone());
            // The data cores pass the view on to the secondary control cores.
            for core in (0..self.partition_map.cores()).map(CoreId) {
                self.env.send(core, CoreMessage::Placement(view.clone()));
            }
        }
    }

    /// Lets the other lanes of all control cores follow the primary lane.
    pub(super) fn publish_link_plan(&mut self) {
        let links = self.coordination.links();
        let published = self.coordination.lanes.plan();
        if links.handshake != published.handshake || !links.has_peers(&published.peers) {
            let plan = LinkPlan { handshake: links.handshake, peers: links.list_peers() };
            let message = SecondaryMessage::Links(Box::new(plan.clone()));
            self.secondaries.send_to_all(&self.env, &message);
            self.coordination.lanes.set_plan(plan, self.env.now());
        }
    }

    pub(super) fn publish_cycle(&mut self) {
        let cycle = self.collection.cycle();
        if cycle != self.coordination.cycle {
            self.coordination.cycle = cycle;
            self.secondaries.send_to_all(&self.env, &SecondaryMessage::Cycle(cycle));
        }
    }
}
