//! Peer links: messages between two nodes.
//!
//! Each node dials every other node and sends only on connections that it has dialed, so a pair
//! shares two, one per direction. Both sides introduce themselves (`handshake`). An unreachable
//! address is dialed again after a pause that grows from 50 ms to 1 s; a node that dials is dialed
//! back at once. Nodes with several control cores share two connections per lane (`lanes`).
//!
//! All messages of one turn leave in one batch. The receiver returns credit as it processes
//! requests: 16 MiB of them may be unprocessed (`WINDOW_BYTES`). Further requests wait here until
//! their deadline, up to 128 MiB (`MAX_QUEUED_BYTES`); beyond that, the node is treated as a busy
//! replica. Responses and gossip need no credit and overtake waiting requests: a node starts
//! requests of another only while there is room for the responses (`inbound`). A link on which no
//! byte arrives for 5 s is closed and dialed again (`timeout`).
//!
//! Invariant: a response travels on the responder's own connection, so a node that cannot dial back
//! is not used.

mod handshake;
mod input;
mod timeout;

use std::collections::{BTreeMap, VecDeque};

use coronet_lsm::env::Nanos;
use coronet_peer::record::Answer;
use coronet_peer::{LinkEnds, PeerHandshake, PeerMessage};
use coronet_probe::{Bug, seeded};
use coronet_ring::NodeId;
use coronet_ring::rpc::ReplicaError;

use super::dialing::{Dial, Dialer};
use super::guard::IdentityGuard;
use super::link::{LinkDirection, PeerLink, WINDOW_BYTES};
use super::older::OlderNodes;
use super::removals::Removals;
use crate::node::access::Impersonation;
use crate::node::message::LinkedPeer;
use crate::node::{ConnId, ConnKind, OutputState};

/// Bounds the requests that wait for credit on one link. The limit is twice that of pending client
/// requests, so only the slowest replica's queue fills and writes still reach their quorum.
pub const MAX_QUEUED_BYTES: usize = 128 << 20;

#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // boxing would cost an allocation per message
pub enum LinkEvent {
    /// This node can now send to the other one.
    Up(NodeId),
    /// This node can no longer send to the other one; the last messages may be lost.
    Down(NodeId),
    /// The node has dialed this one.
    InboundUp(NodeId),
    /// No more messages arrive from the node, not even responses to earlier requests.
    InboundDown(NodeId),
    /// `bytes` of a request are owed as credit until it is processed.
    Message {
        from: NodeId,
        message: PeerMessage,
        bytes: u64,
    },
    /// The handshake of an accepted connection names other control cores; it stays unread.
    OtherLane {
        conn: ConnId,
        ends: LinkEnds,
    },
    OperatorNotice(String),
    Impersonation(Impersonation),
}

pub struct PeerLinks {
    handshake: PeerHandshake,
    links: BTreeMap<ConnId, PeerLink>,
    dialer: Dialer,
    /// The links on which this node sends.
    outbound: BTreeMap<NodeId, ConnId>,
    /// The links on which other nodes send.
    inbound: BTreeMap<NodeId, ConnId>,
    dirty: VecDeque<ConnId>,
    events: VecDeque<LinkEvent>,
    last_tick: Option<Nanos>,
    removals: Removals,
    older: OlderNodes,
    /// Since the last successful handshake, a node has refused this one as a copy.
    is_rejected: bool,
    /// Only the primary lane has one; the other lanes follow its links.
    guard: Option<Box<IdentityGuard>>,
    /// Where a node that wants to join fetches the view.
    client_address: String,
}

impl PeerLinks {
    pub(super) fn new(handshake: PeerHandshake) -> Self {
        PeerLinks {
            handshake,
            links: BTreeMap::new(),
            dialer: Dialer::default(),
            outbound: BTreeMap::new(),
            inbound: BTreeMap::new(),
            dirty: VecDeque::new(),
            events: VecDeque::new(),
            last_tick: None,
            removals: Removals::default(),
            older: OlderNodes::default(),
            is_rejected: false,
            guard: None,
            client_address: String::new(),
        }
    }

    pub fn dialer_mut(&mut self) -> &mut Dialer {
        &mut self.dialer
    }

    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    #[inline]
    pub fn pop_event(&mut self) -> Option<LinkEvent> {
        self.events.pop_front()
    }

    pub fn can_send_to(&self, node: NodeId) -> bool {
        self.outbound.contains_key(&node)
    }

    /// Whether the node can receive requests and respond to them, which takes both links.
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.outbound.contains_key(&node) && self.inbound.contains_key(&node)
    }

    /// The protocol version in which this node sends to another one.
    pub fn outbound_version(&self, to: NodeId) -> Option<u8> {
        Some(self.links.get(self.outbound.get(&to)?)?.version)
    }

    pub fn inbound_version(&self, from: NodeId) -> Option<u8> {
        Some(self.links.get(self.inbound.get(&from)?)?.version)
    }

    /// The nodes that this one can send to.
    pub fn connected_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.outbound.keys().copied()
    }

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

    /// Whether this node can send to no other one.
    pub fn is_isolated(&self) -> bool {
        self.outbound.is_empty()
    }

    pub fn contains(&self, conn: ConnId) -> bool {
        self.links.contains_key(&conn)
    }

    /// The node whose messages or credit arrive on this link. Credit is its only sign of life
    /// while a probe waits behind a large message.
    pub fn sender(&self, conn: ConnId) -> Option<NodeId> {
        self.links.get(&conn)?.node
    }

    #[inline]
    fn outbound_link(&mut self, to: NodeId) -> Option<(ConnId, &mut PeerLink)> {
        let conn = *self.outbound.get(&to)?;
        Some((conn, self.links.get_mut(&conn)?))
    }

    /// Sends a response or gossip. Without a link the message is dropped: the node has learned that
    /// the link is down and does not wait for it.
    pub fn send(&mut self, to: NodeId, message: &PeerMessage) {
        let Some((conn, link)) = self.outbound_link(to) else { return };
        if seeded(Bug::ResponsesDropped) && link.undelivered_bytes() > WINDOW_BYTES / 4 {
            return;
        }
        link.send_message(|into| message.write(into));
        self.mark_dirty(conn);
    }

    /// [`Self::send`] for responses, each with its RPC id.
    pub(super) fn send_answers<'a>(
        &mut self,
        to: NodeId,
        answers: impl Iterator<Item = (u64, Answer<'a>)>,
    ) {
        let Some((conn, link)) = self.outbound_link(to) else { return };
        answers.for_each(|(rpc_id, answer)| link.send_message(|into| answer.write(rpc_id, into)));
        if !link.is_dirty {
            self.mark_dirty(conn);
        }
    }

    /// Sends the request that `write` encodes, or queues it until there is credit. After an error
    /// the request was not sent, and the caller treats it as refused by the replica.
    #[inline]
    pub fn send_request(
        &mut self,
        to: NodeId,
        write: impl FnOnce(&mut Vec<u8>),
        deadline: Option<Nanos>,
    ) -> Result<(), ReplicaError> {
        let Some((conn, link)) = self.outbound_link(to) else {
            return Err(ReplicaError::ShuttingDown);
        };
        if link.is_departing || (seeded(Bug::FullWindowIsFailure) && link.queued_bytes() > 0) {
            return Err(ReplicaError::ShuttingDown);
        }
        if link.queued_bytes() > MAX_QUEUED_BYTES {
            return Err(ReplicaError::Busy);
        }
        link.send_request(write, deadline);
        if !link.is_dirty {
            self.mark_dirty(conn);
        }
        Ok(())
    }

    /// Requests to a departing node are refused, at most for as long as its link lasts.
    pub fn set_departing(&mut self, node: NodeId, is_departing: bool) {
        if let Some((_, link)) = self.outbound_link(node) {
            link.is_departing = is_departing;
        }
    }

    /// Bytes on their way to a node; `None` without a link.
    pub fn undelivered_bytes(&self, to: NodeId) -> Option<u64> {
        let link = self.links.get(self.outbound.get(&to)?)?;
        Some(link.undelivered_bytes())
    }

    /// Records a processed request, whose `bytes` return to the sender as credit.
    pub fn record_consumed(&mut self, from: NodeId, bytes: u64) {
        let Some(conn) = self.inbound.get(&from).copied() else { return };
        let Some(link) = self.links.get_mut(&conn) else { return };
        link.consumed.processed += bytes;
        self.report_credit_if_urgent(conn);
    }

    /// Reports credit at once when it exceeds 1/4 of the window; the rest is reported with the next
    /// tick.
    fn report_credit_if_urgent(&mut self, conn: ConnId) {
        if let Some(link) = self.links.get_mut(&conn)
            && link.owes_much_credit()
        {
            link.report_credit();
            self.mark_dirty(conn);
        }
    }

    /// Closes late and stalled links, returns credit, and returns the addresses to dial. `jitter`
    /// spreads the next attempts.
    pub fn tick(&mut self, now: Nanos, jitter: u64) -> Vec<Dial> {
        for conn in self.find_links(|link| link.is_handshake_overdue(now)) {
            self.close(conn);
        }
        self.close_stalled_links(now);
        self.older.tick(now);
        for conn in self.find_links(PeerLink::owes_credit) {
            if let Some(link) = self.links.get_mut(&conn) {
                link.report_credit();
                self.mark_dirty(conn);
            }
        }
        for link in self.links.values_mut() {
            link.drop_expired_requests(now);
            link.shrink_input();
        }
        if !self.tick_guard() {
            return Vec::new();
        }
        let notify = |text| self.events.push_back(LinkEvent::OperatorNotice(text));
        self.dialer.dial_due_targets(now, jitter, notify)
    }

    fn find_links(&self, matches: impl Fn(&PeerLink) -> bool) -> Vec<ConnId> {
        self.links.iter().filter(|(_, link)| matches(link)).map(|(conn, _)| *conn).collect()
    }

    pub fn connect(&mut self, conn: ConnId, kind: ConnKind, now: Nanos) {
        let direction = match kind {
            ConnKind::Dialed(dial_id) => {
                let Some(address) = self.dialer.on_dialed(dial_id, conn) else { return };
                LinkDirection::Outbound(address)
            }
            ConnKind::Peer | ConnKind::Client | ConnKind::FrontEnd(_) => LinkDirection::Inbound,
        };
        let mut link = PeerLink::new(direction, now);
        if matches!(link.direction, LinkDirection::Outbound(_)) {
            handshake::write_handshake(&mut link, &self.handshake, self.guard.as_deref());
        }
        self.links.insert(conn, link);
        self.mark_dirty(conn);
    }

    pub fn disconnect(&mut self, conn: ConnId) {
        self.release_target(conn);
        let Some(link) = self.links.remove(&conn) else { return };
        let Some(node) = link.node else { return };
        if self.outbound.get(&node) == Some(&conn) {
            self.outbound.remove(&node);
            self.events.push_back(LinkEvent::Down(node));
        }
        if self.inbound.get(&node) == Some(&conn) {
            self.inbound.remove(&node);
            self.events.push_back(LinkEvent::InboundDown(node));
        }
    }

    /// Closes a link once its output is sent.
    pub fn close(&mut self, conn: ConnId) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.is_closing = true;
            self.mark_dirty(conn);
        }
    }

    fn mark_dirty(&mut self, conn: ConnId) {
        if let Some(link) = self.links.get_mut(&conn)
            && !link.is_dirty
        {
            link.is_dirty = true;
            self.dirty.push_back(conn);
        }
    }

    /// The next link with output.
    pub fn next_dirty(&mut self) -> Option<ConnId> {
        while let Some(conn) = self.dirty.pop_front() {
            if let Some(link) = self.links.get_mut(&conn) {
                link.is_dirty = false;
                return Some(conn);
            }
        }
        None
    }

    /// The node of the link that has had output for the longest time.
    pub fn find_dirty_node(&self) -> Option<NodeId> {
        self.sender(*self.dirty.front()?)
    }

    pub fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Appends the output of a link to `into`.
    pub fn take_output(&mut self, conn: ConnId, into: &mut Vec<u8>) -> OutputState {
        let Some(link) = self.links.get_mut(&conn) else {
            return OutputState { close_after: true, ..OutputState::default() };
        };
        link.take_output(into);
        OutputState { close_after: link.is_closing, paused: false, hand_over: link.hand_over }
    }
}

#[cfg(test)]
mod tests {
    use coronet_net::limits::MAX_VALUE_LIMIT_BYTES;
    use coronet_peer::Credit;
    use coronet_ring::rpc::Call;
    use coronet_ring::rpc::Durability;
    use coronet_ring::{Epoch, Incarnation, PartitionId};

    use super::*;

    pub(super) fn new_links(cluster: u64, node: u128) -> PeerLinks {
        PeerLinks::new(PeerHandshake::new(cluster, NodeId(node), Incarnation(1), Epoch(1)))
    }

    /// Passes the output of `from` to `to`, and returns it.
    pub(super) fn pass_output(from: &mut PeerLinks, to: &mut PeerLinks, conn: ConnId) -> Vec<u8> {
        let mut bytes = Vec::new();
        from.take_output(conn, &mut bytes);
        to.receive(conn, &bytes);
        bytes
    }

    pub(super) fn build_request(request: Call) -> PeerMessage {
        PeerMessage::Request {
            rpc_id: 1,
            topology: 1,
            timeout_us: 0,
            cycle: coronet_ring::Cycle(0),
            keyspace: 0,
            partition: PartitionId(0),
            key: b"k".to_vec(),
            request,
        }
    }

    fn build_write(bytes: usize) -> PeerMessage {
        let object = vec![0; bytes];
        let durability = Durability::Durable;
        build_request(Call::Merge { object, durability, hint_for: None })
    }

    #[test]
    fn writes_wait_for_a_slow_node_until_the_queue_is_full() {
        let node = NodeId(2);
        let conn = ConnId(1);
        let mut links = new_links(7, 1);
        let write = build_write(16 << 20);
        let send = |links: &mut PeerLinks| links.send_request(node, |into| write.write(into), None);
        assert_eq!(send(&mut links), Err(ReplicaError::ShuttingDown));
        let link = PeerLink::new(LinkDirection::Outbound("127.0.0.1:2".to_owned()), Nanos(1));
        links.links.insert(conn, link);
        links.outbound.insert(node, conn);
        let accepted = (0..100).take_while(|_| send(&mut links).is_ok());
        assert!(accepted.count() > MAX_QUEUED_BYTES >> 24);
        assert_eq!(send(&mut links), Err(ReplicaError::Busy));
        let credit = Credit { processed: u64::MAX, received: 0 };
        links.links.get_mut(&conn).unwrap().on_credit(credit, Nanos(1));
        assert_eq!(send(&mut links), Ok(()));
    }

    #[test]
    fn frame_holds_the_largest_object_that_can_be_configured() {
        let mut message = Vec::new();
        build_write(MAX_VALUE_LIMIT_BYTES as usize + (1 << 20)).write(&mut message);
        assert!(message.len() < input::MAX_FRAME_BYTES as usize / 2);
    }
}
