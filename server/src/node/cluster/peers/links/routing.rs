//! What lanes need of their links: the linked nodes, and moving a connection before its handshake.

use std::collections::BTreeMap;

use coronet_net::peer::{Frame, FrameKind, LinkEnds, PeerHandshake};
use coronet_ring::{CoreId, NodeId};

use super::PeerLinks;
use crate::node::ConnId;
use crate::node::cluster::peers::link::{LinkDirection, PeerLink};
use crate::node::message::LinkedPeer;

impl PeerLinks {
    /// The nodes that this lane can send to.
    pub fn list_peers(&self) -> BTreeMap<NodeId, LinkedPeer> {
        let peers = self.iter_peers().map(|(node, address, control_cores)| {
            (node, LinkedPeer { address: address.to_owned(), control_cores })
        });
        peers.collect()
    }

    /// Whether [`Self::list_peers`] would return `peers`. Runs with every tick, so it allocates
    /// nothing.
    pub fn has_peers(&self, peers: &BTreeMap<NodeId, LinkedPeer>) -> bool {
        let peers = peers.iter().map(|(node, peer)| (*node, &*peer.address, peer.control_cores));
        self.iter_peers().eq(peers)
    }

    /// Each linked node with its address and its number of control cores, ordered by id.
    fn iter_peers(&self) -> impl Iterator<Item = (NodeId, &str, u8)> {
        self.outbound.iter().filter_map(|(node, conn)| {
            let link = self.links.get(conn)?;
            let LinkDirection::Outbound(address) = &link.direction else { return None };
            Some((*node, address.as_str(), link.control_cores))
        })
    }

    /// The cores that an accepted connection links, if its first frame names another lane.
    pub(super) fn find_other_ends(&self, conn: ConnId, frame: &Frame<'_>) -> Option<LinkEnds> {
        if frame.kind != FrameKind::Handshake {
            return None;
        }
        let link = self.links.get(&conn).filter(|link| link.node.is_none() && !link.is_closing)?;
        let is_accepted = matches!(link.direction, LinkDirection::Inbound);
        let ends = PeerHandshake::decode(frame.body)?.ends;
        (is_accepted && ends != self.handshake.ends.reversed()).then_some(ends)
    }

    /// Removes a connection that moves to another lane of this core.
    pub(in crate::node::cluster::peers) fn take_link(&mut self, conn: ConnId) -> Option<PeerLink> {
        self.links.remove(&conn)
    }

    /// Takes a connection from another lane of this core and reads its handshake.
    pub(in crate::node::cluster::peers) fn adopt_link(&mut self, conn: ConnId, mut link: PeerLink) {
        link.is_dirty = false;
        self.links.insert(conn, link);
        self.receive(conn, &[]);
    }

    /// Lets the shell move a connection to another control core.
    pub fn hand_over_link(&mut self, conn: ConnId, to: CoreId) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.hand_over = Some(to);
            self.mark_dirty(conn);
        }
    }

    /// Removes a connection that moves, and returns all that it has received.
    pub fn release_link(&mut self, conn: ConnId) -> Vec<u8> {
        self.links.remove(&conn).map(|link| link.input).unwrap_or_default()
    }
}
