//! Lanes: which control cores of two nodes are linked.
//!
//! Two control cores are linked if their numbers are equal modulo the smaller of the two nodes'
//! counts, so every core of both nodes has a link. A lane holds the links of this core to the cores
//! with one number on all other nodes. Where all nodes have the same count, each core has one lane.
//!
//! The links between primary control cores form the *primary lane*. Their handshakes carry the
//! counts, and the other lanes are linked to a node only while the primary lane is. The primary
//! core accepts all connections; one whose handshake names other cores moves to their lane.

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};

use coronet_lsm::env::Nanos;
use coronet_peer::record::Answer;
use coronet_peer::{LinkEnds, PeerHandshake};
use coronet_ring::{NodeId, PartitionId};

use super::inbound::{InboundRequest, InboundRequests};
use super::links::PeerLinks;
use crate::node::ConnId;
use crate::node::message::control_layout::{ControlId, ControlLayout, MAX_CONTROL_CORES};
use crate::node::message::{LinkPlan, LinkedPeer};

/// The top 8 bits of a dial id are its lane.
const DIAL_ID_SHIFT: u32 = 56;

/// Position among the lanes of one control core.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneId(u8);

impl LaneId {
    /// Links cores of the same number. Accepted connections wait here for their handshake.
    pub const FIRST: LaneId = LaneId(0);

    pub fn of_dial(dial_id: u64) -> Self {
        LaneId((dial_id >> DIAL_ID_SHIFT) as u8)
    }
}

pub struct Lane {
    links: PeerLinks,
    inbound: InboundRequests,
}

impl Lane {
    fn ends(&self) -> LinkEnds {
        self.links.handshake().ends
    }

    pub fn links(&self) -> &PeerLinks {
        &self.links
    }

    pub fn links_mut(&mut self) -> &mut PeerLinks {
        &mut self.links
    }

    pub fn inbound_mut(&mut self) -> &mut InboundRequests {
        &mut self.inbound
    }

    #[inline]
    pub fn start_next_request(&mut self) -> Option<(NodeId, InboundRequest)> {
        self.inbound.start_next_request(|node| self.links.undelivered_bytes(node))
    }

    /// How many requests of a node can start at their arrival.
    pub fn count_room(&mut self, from: NodeId) -> usize {
        self.links.undelivered_bytes(from).map_or(0, |bytes| self.inbound.count_room(from, bytes))
    }

    /// Sends the last responses to requests whose sizes add up to `credit`.
    pub fn send_answers<'a>(
        &mut self,
        to: NodeId,
        answers: impl Iterator<Item = (u64, Answer<'a>)> + Clone,
        credit: u64,
    ) {
        let sizes = answers.clone().map(|(_, answer)| answer.count_copy_bytes());
        self.inbound.finish_requests(to, sizes);
        self.links.send_answers(to, answers);
        self.links.record_consumed(to, credit);
    }

    /// `bytes`: size of the request, returned as credit.
    pub fn finish_request(&mut self, from: NodeId, bytes: u64) {
        self.links.record_consumed(from, bytes);
        self.inbound.finish_request(from);
    }
}

pub struct Lanes {
    control: ControlId,
    layout: ControlLayout,
    plan: LinkPlan,
    /// 1 to 16; a lane is never removed.
    lanes: Vec<Lane>,
}

impl Lanes {
    pub fn new(control: ControlId, layout: ControlLayout, handshake: PeerHandshake) -> Self {
        let plan = LinkPlan { handshake, peers: [].into() };
        let mut lanes = Lanes { control, layout, plan, lanes: Vec::new() };
        lanes.open_lane(control.0);
        lanes
    }

    pub fn ids(&self) -> impl Iterator<Item = LaneId> + use<> {
        (0..self.lanes.len() as u8).map(LaneId)
    }

    pub fn is_primary(&self, lane: LaneId) -> bool {
        self.control == ControlId::PRIMARY && lane == LaneId::FIRST
    }

    pub fn plan(&self) -> &LinkPlan {
        &self.plan
    }

    /// The links of the lane that holds the connection.
    pub fn find_links(&mut self, conn: ConnId) -> Option<&mut PeerLinks> {
        self.lanes.iter_mut().map(|lane| &mut lane.links).find(|links| links.contains(conn))
    }

    pub fn next_dirty(&mut self) -> Option<ConnId> {
        self.lanes.iter_mut().find_map(|lane| lane.links.next_dirty())
    }

    pub fn has_dirty(&self) -> bool {
        self.lanes.iter().any(|lane| lane.links.has_dirty())
    }

    /// Whether all links between this core and a node are up, in both directions.
    pub fn is_connected(&self, node: NodeId) -> bool {
        let Some(peer) = self.plan.peers.get(&node) else { return false };
        let mut lanes = self.list_peer_cores(peer).map(|core| self.find_lane(core));
        lanes.all(|lane| lane.is_some_and(|lane| self[lane].links.is_connected(node)))
    }

    /// Spreads the partitions over this core's links to a node.
    #[inline]
    pub fn choose_lane(&self, to: NodeId, partition: PartitionId) -> LaneId {
        if self.lanes.len() == 1 {
            return LaneId::FIRST;
        }
        let Some(peer) = self.plan.peers.get(&to) else { return LaneId::FIRST };
        let mut cores = self.list_peer_cores(peer);
        let core = cores.nth(usize::from(partition.0) % cores.len());
        core.and_then(|core| self.find_lane(core)).unwrap_or(LaneId::FIRST)
    }

    /// The control cores of another node that this core is linked to; at least one.
    fn list_peer_cores(&self, peer: &LinkedPeer) -> impl ExactSizeIterator<Item = u8> + use<> {
        let count = peer.control_cores.clamp(1, MAX_CONTROL_CORES);
        (self.control.0 % count..count).step_by(self.layout.control_cores.into())
    }

    fn find_lane(&self, peer_core: u8) -> Option<LaneId> {
        self.ids().find(|lane| self[*lane].ends().receiver == peer_core)
    }

    fn open_lane(&mut self, peer_core: u8) -> LaneId {
        if let Some(lane) = self.find_lane(peer_core) {
            return lane;
        }
        let lane = LaneId(self.lanes.len() as u8);
        let ends = LinkEnds { sender: self.control.0, receiver: peer_core };
        let control_cores = self.layout.control_cores;
        let mut links =
            PeerLinks::new(PeerHandshake { control_cores, ends, ..self.plan.handshake });
        links.dialer_mut().start_ids_after(u64::from(lane.0) << DIAL_ID_SHIFT);
        self.lanes.push(Lane { links, inbound: InboundRequests::default() });
        lane
    }

    /// The plan that matches the links of the first lane; `None` if the current one does.
    pub fn find_new_plan(&self) -> Option<LinkPlan> {
        let links = &self[LaneId::FIRST].links;
        let handshake = *links.handshake();
        (handshake != self.plan.handshake || !links.has_peers(&self.plan.peers))
            .then(|| LinkPlan { handshake, peers: links.list_peers() })
    }

    pub fn set_plan(&mut self, plan: LinkPlan, now: Nanos) {
        self.plan = plan;
        let peers = self.plan.peers.values();
        let cores: BTreeSet<u8> = peers.flat_map(|peer| self.list_peer_cores(peer)).collect();
        for core in cores {
            self.open_lane(core);
        }
        self.follow_plan(now);
    }

    /// Lets all lanes but the primary one dial the planned nodes, and closes their other links.
    pub fn follow_plan(&mut self, now: Nanos) {
        for lane in self.ids() {
            if self.is_primary(lane) {
                continue;
            }
            let ends = self[lane].ends();
            let addresses = (self.plan.peers.values())
                .filter(|peer| self.list_peer_cores(peer).any(|core| core == ends.receiver))
                .map(|peer| peer.address.as_str())
                .collect();
            let links = &mut self.lanes[usize::from(lane.0)].links;
            links.set_handshake(PeerHandshake { ends, ..self.plan.handshake });
            for (node, peer) in links.list_peers() {
                if self.plan.peers.get(&node) != Some(&peer) {
                    links.abandon_link(node);
                }
            }
            links.dialer_mut().set_targets(&addresses, now);
        }
    }

    /// Skips the backoff for a node that has dialed this lane: responses need the link back.
    pub fn dial_back(&mut self, lane: LaneId, node: NodeId, now: Nanos) {
        if let Some(peer) = self.plan.peers.get(&node) {
            self.lanes[usize::from(lane.0)].links.dialer_mut().dial_now(&peer.address, now);
        }
    }

    /// Moves an accepted connection to the core and the lane that its handshake names.
    pub fn route_link(&mut self, conn: ConnId, ends: LinkEnds) {
        let layout = self.layout;
        let is_for_this_core = ends.receiver == self.control.0;
        let accepted = &mut self[LaneId::FIRST].links;
        if ends.receiver >= layout.control_cores || ends.sender >= MAX_CONTROL_CORES {
            // This node has restarted with fewer cores, which the peer learns on its primary lane.
            accepted.close(conn);
        } else if is_for_this_core {
            let Some(link) = accepted.take_link(conn) else { return };
            let lane = self.open_lane(ends.sender);
            self[lane].links.adopt_link(conn, link);
        } else {
            accepted.hand_over_link(conn, layout.address_of(ControlId(ends.receiver)));
        }
    }
}

impl Index<LaneId> for Lanes {
    type Output = Lane;

    fn index(&self, lane: LaneId) -> &Lane {
        &self.lanes[usize::from(lane.0)]
    }
}

impl IndexMut<LaneId> for Lanes {
    fn index_mut(&mut self, lane: LaneId) -> &mut Lane {
        &mut self.lanes[usize::from(lane.0)]
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::{Epoch, Incarnation};

    use super::*;

    const PEER: NodeId = NodeId(2);

    /// The pairs of cores between which a node sends requests to another one.
    fn list_used_links(control_cores: u8, peer_cores: u8) -> BTreeSet<(u8, u8)> {
        let layout = ControlLayout { data_cores: 1, control_cores, partitions: 256 };
        let handshake = PeerHandshake::new(7, NodeId(1), Incarnation(1), Epoch(1));
        let peer = LinkedPeer { address: "a:1".to_owned(), control_cores: peer_cores };
        let plan = LinkPlan { handshake, peers: [(PEER, peer)].into() };
        let find_link = |partition| {
            let control = layout.choose_control_core(partition, coronet_ring::CoreId(0));
            let mut lanes = Lanes::new(control, layout, handshake);
            lanes.set_plan(plan.clone(), Nanos(1));
            let ends = lanes[lanes.choose_lane(PEER, partition)].ends();
            (ends.sender, ends.receiver)
        };
        (0..256).map(PartitionId).map(find_link).collect()
    }

    #[test]
    fn nodes_with_any_counts_agree_on_their_links_and_use_all_cores() {
        let counts = [1, 2, 3, 5, MAX_CONTROL_CORES];
        for here in counts {
            for there in counts {
                let links = list_used_links(here, there);
                let back = list_used_links(there, here).into_iter().map(|(from, to)| (to, from));
                assert_eq!(links, back.collect());
                assert_eq!(links.len(), usize::from(here.max(there)));
                assert!((0..there).all(|core| links.iter().any(|(_, to)| *to == core)));
            }
        }
    }
}
