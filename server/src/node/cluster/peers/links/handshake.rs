//! The handshake of a peer link: both sides introduce themselves and check compatibility.

use std::fmt::Display;

use coronet_peer::{
    FrameKind, HandshakeError, PeerHandshake, SettingsDigest, VERSION_QUESTION, peer_version_of,
};
use coronet_ring::gossip::member::Member;
use coronet_ring::{NodeId, Topology};

use super::{LinkEvent, PeerLinks};
use crate::node::ConnId;
use crate::node::access::{ClientOrigin, Impersonation, Principal};
use crate::node::cluster::peers::guard::{IdentityGuard, StoredIdentity, has_topology};
use crate::node::cluster::peers::link::{LinkDirection, PeerLink};
use crate::node::cluster::peers::refusal::Refusal;

pub(super) fn write_handshake(
    link: &mut PeerLink,
    handshake: &PeerHandshake,
    guard: Option<&IdentityGuard>,
) {
    link.write_frame(FrameKind::Handshake, |into| {
        handshake.write(into);
        if let Some(guard) = guard {
            guard.digest().write(into);
        }
    });
}

impl PeerLinks {
    pub fn handshake(&self) -> &PeerHandshake {
        &self.handshake
    }

    pub fn set_handshake(&mut self, handshake: PeerHandshake) {
        self.handshake = handshake;
    }

    pub fn is_rejected(&self) -> bool {
        self.is_rejected || self.removals.is_self_removed()
    }

    pub fn guard_identity(&mut self, stored: StoredIdentity) {
        self.guard = Some(Box::new(IdentityGuard::new(stored, self.handshake.epoch)));
    }

    pub fn set_client_address(&mut self, address: &str) {
        address.clone_into(&mut self.client_address);
    }

    pub fn set_context_key(&mut self, key: u64) {
        if let Some(guard) = &mut self.guard {
            guard.set_context_key(key);
        }
    }

    /// Whether this node still waits for older members before it serves as a new cluster.
    pub fn is_listening(&self) -> bool {
        self.guard.as_deref().is_some_and(IdentityGuard::is_listening)
    }

    /// Whether this node has no topology, but has exchanged a handshake with a node that has one.
    pub fn has_met_member(&self) -> bool {
        self.guard.as_deref().is_some_and(IdentityGuard::has_met_member)
    }

    /// Why this node has no links and serves nothing until it restarts.
    pub fn find_bar(&self) -> Option<&'static str> {
        self.guard.as_ref()?.find_bar()
    }

    /// See [`Topology::has_bypassed`].
    pub fn on_bypassed(&mut self) {
        self.guard.iter_mut().for_each(|guard| guard.on_bypassed());
    }

    pub fn on_replaced(&mut self) {
        self.guard.iter_mut().for_each(|guard| guard.on_replaced());
    }

    /// Whether peers refuse this node until [`Self::on_marked_for_rebuild`].
    pub fn has_missed_run(&self) -> bool {
        self.guard.as_deref().is_some_and(IdentityGuard::has_missed_run)
    }

    pub fn on_marked_for_rebuild(&mut self) {
        self.guard.iter_mut().for_each(|guard| guard.on_marked_for_rebuild());
    }

    /// From now on refuses the data directories that this member has replaced.
    pub fn follow_member(&mut self, member: &Member) {
        self.guard.iter_mut().for_each(|guard| guard.follow_member(member));
    }

    /// Closes the links of a node, and refuses it as removed.
    pub fn expel_node(&mut self, node: NodeId) {
        self.removals.insert(node);
        for conn in self.find_links(|link| link.node == Some(node)) {
            self.close(conn);
        }
    }

    pub fn has_other_secret(&self, node: NodeId) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.has_other_secret(node))
    }

    /// Whether the node keeps dialing this one with a release that is too old for a link.
    pub fn has_older_release(&self, node: NodeId) -> bool {
        self.older.contains(node)
    }

    /// Returns whether this node may dial.
    pub(super) fn tick_guard(&mut self) -> bool {
        if self.find_bar().is_some() {
            for conn in self.find_links(|link| link.node.is_some()) {
                self.close(conn);
            }
        }
        let Some(guard) = &mut self.guard else { return true };
        self.events.extend(guard.tick().into_iter().map(LinkEvent::OperatorNotice));
        guard.can_dial()
    }

    /// From now on refuses removed nodes, other clusters, and releases below the cluster version.
    pub fn follow_topology(&mut self, topology: &Topology) {
        self.handshake.origin = topology.origin();
        self.handshake.epoch = topology.table().epoch();
        if let Some(guard) = &mut self.guard {
            guard.follow_topology(topology);
        }
        self.removals.follow_topology(topology);
        let oldest = peer_version_of(topology.cluster_version()).max(self.handshake.min_version);
        self.handshake.min_version = oldest;
        for conn in self.find_links(|link| link.node.is_some() && link.version < oldest) {
            self.close(conn);
        }
    }

    /// The first frame of a node that has dialed this one.
    pub(super) fn on_inbound_handshake(&mut self, conn: ConnId, body: &[u8]) {
        let peer = self.check_handshake(conn, body);
        let is_member =
            has_topology(&self.handshake) && self.find_bar().is_none() && !self.is_rejected();
        // The questions of a node that is about to start.
        let answer = match body {
            [] if is_member => self.client_address.as_bytes(),
            VERSION_QUESTION => &[self.handshake.min_version, self.handshake.max_version],
            _ => &[],
        };
        let Some(link) = self.links.get_mut(&conn) else { return };
        match peer {
            Ok(peer) => {
                link.node = Some(peer.node);
                write_handshake(link, &self.handshake, self.guard.as_deref());
                link.version = self.handshake.choose_version(&peer);
                self.mark_dirty(conn);
                // An older link of the node is stale: responses on it may be lost.
                if let Some(old) = self.inbound.insert(peer.node, conn) {
                    self.close(old);
                    self.events.push_back(LinkEvent::InboundDown(peer.node));
                }
                self.events.push_back(LinkEvent::InboundUp(peer.node));
            }
            Err(error) => {
                link.write_frame(FrameKind::Refused, |into| {
                    error.write(into);
                    into.extend_from_slice(answer);
                });
                self.close(conn);
            }
        }
    }

    /// The first frame of a node that this one has dialed.
    pub(super) fn on_outbound_handshake(&mut self, conn: ConnId, address: &str, body: &[u8]) {
        let peer = match self.check_handshake(conn, body) {
            Ok(peer) => peer,
            Err(error) => {
                self.report_failure(address, error);
                return self.close(conn);
            }
        };
        if let Some(link) = self.links.get_mut(&conn) {
            link.node = Some(peer.node);
            link.version = self.handshake.choose_version(&peer);
            link.address_hash = peer.address_hash;
            link.control_cores = peer.control_cores;
        }
        self.dialer.on_handshake(address, peer.node);
        self.is_rejected = false;
        if let Some(guard) = &mut self.guard {
            guard.on_accepted();
        }
        // If a node is reachable at two addresses, the newer link replaces the older one.
        if let Some(old) = self.outbound.insert(peer.node, conn) {
            self.close(old);
            self.on_second_address(peer.node, old, address);
            // The node no longer reads the old link: what was sent there last is lost.
            self.events.push_back(LinkEvent::Down(peer.node));
        }
        self.events.push_back(LinkEvent::Up(peer.node));
    }

    pub fn identify_peer(&mut self, conn: ConnId, origin: ClientOrigin) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.origin = Some(origin);
        }
    }

    /// A link without TLS may claim any id.
    fn check_certificate(&mut self, conn: ConnId, claimed: NodeId) -> Result<(), HandshakeError> {
        if let Some(origin) = self.links.get(&conn).and_then(|link| link.origin.as_ref())
            && let Some(Principal::Node(name)) = &origin.principal
            && !name.can_act_as(claimed)
        {
            let attempt = Impersonation { address: origin.address, name: name.clone(), claimed };
            self.events.push_back(LinkEvent::Impersonation(attempt));
            return Err(HandshakeError::NotCertified);
        }
        Ok(())
    }

    fn check_handshake(&mut self, conn: ConnId, body: &[u8]) -> Result<PeerHandshake, Refusal> {
        let peer = PeerHandshake::decode(body).ok_or(HandshakeError::Malformed)?;
        self.check_certificate(conn, peer.node)?;
        let digest = SettingsDigest::decode(body);
        if let Some(guard) = &mut self.guard {
            guard.check_peer(&self.handshake, &peer, digest)?;
        }
        self.compare_releases(&peer);
        self.handshake.check_peer(&peer)?;
        if let Some(me) = self.removals.find_refusal(self.handshake.node, peer.node) {
            return Err(Refusal::Removed(me));
        }
        if let (Some(guard), Some(digest)) = (&self.guard, digest)
            && guard.is_replaced(peer.node, digest)
        {
            return Err(Refusal::Replaced);
        }
        // The link to a node that has moved ends as soon as the node is a suspect.
        let linked = self.outbound.get(&peer.node).and_then(|conn| self.links.get(conn));
        if linked.is_some_and(|link| link.address_hash != peer.address_hash) {
            return Err(HandshakeError::Duplicate.into());
        }
        if let (Some(guard), Some(digest)) = (&self.guard, digest)
            && guard.is_old_copy(peer.node, digest)
        {
            return Err(Refusal::OldCopy);
        }
        Ok(peer)
    }

    fn compare_releases(&mut self, peer: &PeerHandshake) {
        if peer.max_version >= self.handshake.min_version {
            self.older.remove(peer.node);
        } else if self.older.record(peer.node, self.last_tick.unwrap_or_default()) {
            self.events.push_back(LinkEvent::OperatorNotice(format!(
                "node {} runs an older release; its links are refused, so it counts as down; stop \
                 it, and start it with the coronetd of this node",
                peer.node
            )));
        }
    }

    /// A node is reachable both at `address` and over the link `old`. Either it has moved, or two
    /// processes run with the same data. The old address is not dialed for 3 s.
    fn on_second_address(&mut self, node: NodeId, old: ConnId, address: &str) {
        let Some(LinkDirection::Outbound(old_address)) =
            self.links.get(&old).map(|link| &link.direction)
        else {
            return;
        };
        if old_address == address {
            return;
        }
        if self.dialer.record_duplicate(old_address, self.last_tick.unwrap_or_default()) {
            let text = format!(
                "node {node} responds at both {old_address} and {address}; unless its address has \
                 just changed, one of the processes runs on a copy of the other's data directory \
                 and must be stopped"
            );
            self.events.push_back(LinkEvent::OperatorNotice(text));
        }
    }

    /// The node at this address has refused the handshake.
    pub(super) fn on_refused(&mut self, address: &str, refusal: Refusal) {
        match refusal {
            Refusal::Replaced => self.on_replaced(),
            Refusal::OldCopy => self.guard.iter_mut().for_each(|it| it.on_refused_as_old_copy()),
            Refusal::Removed(remover) => match self.removals.record_refusal(remover) {
                true => self.report_failure(address, HandshakeError::Removed),
                false => self.report_failure(address, refusal),
            },
            Refusal::Handshake(HandshakeError::Duplicate) => {
                self.is_rejected |= self.outbound.is_empty();
                if let Some(guard) = &mut self.guard {
                    guard.on_refused_as_duplicate(self.last_tick.unwrap_or_default());
                }
                self.report_failure(address, refusal);
            }
            Refusal::Handshake(error) => self.report_failure(address, error),
        }
    }

    /// Reports the first failure since the last successful handshake.
    pub fn report_failure(&mut self, address: &str, error: impl Display) {
        if self.dialer.record_failure(address) {
            self.events.push_back(LinkEvent::OperatorNotice(format!("peer {address}: {error}")));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use coronet_lsm::env::Nanos;
    use coronet_ring::placement::create_table;
    use coronet_ring::topology::ClusterVersion;
    use coronet_ring::upgrade::{Release, Upgrade};
    use coronet_ring::{Epoch, PlacedNode};

    use super::super::tests::{new_links, pass_output};
    use super::*;
    use crate::node::ConnKind;

    /// Dials `there` at `address` and returns the notices of `here`.
    fn run_handshake(
        here: &mut PeerLinks,
        there: &mut PeerLinks,
        conn: u64,
        address: &str,
    ) -> Vec<String> {
        let now = Nanos(1);
        let conn = ConnId(conn);
        here.dialer_mut().add_target(address, now);
        let dial = here.tick(now, 0).into_iter().find(|dial| dial.address == address);
        here.connect(conn, ConnKind::Dialed(dial.expect("the address is dialed").id), now);
        there.connect(conn, ConnKind::Peer, now);
        pass_output(here, there, conn);
        pass_output(there, here, conn);
        take_notices(here)
    }

    fn take_notices(links: &mut PeerLinks) -> Vec<String> {
        let notices = links.events.drain(..).filter_map(|event| match event {
            LinkEvent::OperatorNotice(text) => Some(text),
            _ => None,
        });
        notices.collect()
    }

    #[test]
    fn failed_handshake_is_reported_with_address_and_cause() {
        let mut here = new_links(7, 1);
        let notices = run_handshake(&mut here, &mut new_links(8, 2), 1, "127.0.0.1:2");
        assert!(notices[0].contains("127.0.0.1:2"), "{notices:?}");
        assert!(notices[0].contains("cluster.initial_nodes"), "{notices:?}");
        let notices = run_handshake(&mut here, &mut new_links(7, 1), 2, "127.0.0.1:3");
        assert!(notices[0].contains("127.0.0.1:3"), "{notices:?}");
        assert!(notices[0].contains("data directory"), "{notices:?}");
        assert!(run_handshake(&mut here, &mut new_links(7, 4), 3, "127.0.0.1:4").is_empty());
        let notices = run_handshake(&mut here, &mut new_links(7, 4), 4, "127.0.0.1:5");
        assert!(notices[0].contains("127.0.0.1:4 and 127.0.0.1:5"), "{notices:?}");
        // The old link closes, and its address is not dialed again at once.
        here.disconnect(ConnId(3));
        assert!(here.can_send_to(NodeId(4)));
        assert!(here.tick(Nanos(2), 0).is_empty());
    }

    #[test]
    fn handshakes_have_version_6_and_batches_the_newest_common_one() {
        const VERSION_OFFSET: usize = 8;
        for (dialing, accepting, common) in [(10, 10, 10), (10, 11, 10), (11, 10, 10)] {
            let (mut here, mut there) = (new_links(7, 1), new_links(7, 2));
            (here.handshake.max_version, there.handshake.max_version) = (dialing, accepting);
            let (now, conn) = (Nanos(1), ConnId(1));
            let pass = |from: &mut PeerLinks, to: &mut PeerLinks| {
                pass_output(from, to, conn)[VERSION_OFFSET]
            };
            here.dialer_mut().add_target("a:1", now);
            let dial = here.tick(now, 0).remove(0);
            here.connect(conn, ConnKind::Dialed(dial.id), now);
            there.connect(conn, ConnKind::Peer, now);
            assert_eq!([pass(&mut here, &mut there), pass(&mut there, &mut here)], [6; 2]);
            here.send(NodeId(2), &coronet_peer::PeerMessage::Gossip(Vec::new()));
            there.tick(now, 0);
            assert_eq!([pass(&mut here, &mut there), pass(&mut there, &mut here)], [common; 2]);
        }
    }

    #[test]
    fn raised_cluster_closes_and_refuses_links_to_an_earlier_release() {
        let node = PlacedNode { id: NodeId(1), rack: "a".to_owned(), weight: 1 };
        let first = Topology::first(create_table(Epoch(1), 4, 1, vec![node]).unwrap());
        let upgrade = Upgrade::new(NodeId(1), Release::this(), Some(ClusterVersion::NEWEST));
        let (mut here, mut old) = (new_links(7, 1), new_links(7, 2));
        (here.handshake.min_version, old.handshake.min_version) = (7, 7);
        old.handshake.max_version = 7;
        run_handshake(&mut here, &mut old, 1, "a:2");
        run_handshake(&mut here, &mut new_links(7, 3), 2, "a:3");
        here.follow_topology(&first.apply_raise(upgrade.find_raise(&first).unwrap()));
        assert_eq!(here.find_links(|link| link.is_closing), [ConnId(1)]);
        let notices = run_handshake(&mut old, &mut here, 3, "a:1");
        assert!(notices[0].contains("upgrade the older node"), "{notices:?}");
    }

    #[test]
    fn older_release_is_refused_in_both_directions_and_reported_while_it_dials() {
        let (mut here, mut old) = (new_links(7, 1), new_links(7, 2));
        (old.handshake.min_version, old.handshake.max_version) = (8, 9);
        run_handshake(&mut here, &mut old, 1, "a:2");
        for (conn, reports) in [(2, 1), (3, 0)] {
            run_handshake(&mut old, &mut here, conn, &format!("b:{conn}"));
            let notices = take_notices(&mut here);
            assert_eq!(notices.iter().filter(|it| it.contains("older release")).count(), reports);
        }
        assert!([&here, &old].iter().all(|it| it.inbound.is_empty() && it.outbound.is_empty()));
        assert!(here.has_older_release(NodeId(2)) && !old.has_older_release(NodeId(1)));
        run_handshake(&mut new_links(7, 2), &mut here, 4, "a:1");
        assert!(!here.has_older_release(NodeId(2)), "it is upgraded");
        run_handshake(&mut old, &mut here, 5, "b:5");
        here.tick(Nanos(1).after(Duration::from_secs(6)), 0);
        assert!(!here.has_older_release(NodeId(2)), "it is stopped");
    }

    #[test]
    fn copy_of_a_linked_node_is_rejected_until_a_node_accepts_it() {
        let mut other = new_links(7, 1);
        run_handshake(&mut other, &mut new_links(7, 2), 1, "127.0.0.1:2");
        let mut copy = new_links(7, 2);
        copy.handshake.address_hash = 9;
        run_handshake(&mut copy, &mut other, 2, "127.0.0.1:1");
        assert!(copy.is_rejected);
        run_handshake(&mut copy, &mut new_links(7, 3), 3, "127.0.0.1:3");
        assert!(!copy.is_rejected);
    }

    #[test]
    fn unreachable_address_is_reported_once() {
        let mut here = new_links(7, 1);
        let mut now = Nanos(1);
        here.dialer_mut().add_target("127.0.0.1:9", now);
        let mut all = Vec::new();
        for _ in 0..400 {
            now = now.after(Duration::from_millis(50));
            here.tick(now, 0)
                .into_iter()
                .for_each(|dial| here.dialer_mut().on_dial_failed(dial.id));
            all.extend(take_notices(&mut here));
        }
        assert_eq!(all.len(), 1, "{all:?}");
        assert!(all[0].contains("127.0.0.1:9 has been unreachable"), "{all:?}");
    }
}
