//! Closes links on which no byte arrives.
//!
//! Messages from a node show that it is alive, but not that it receives anything: the network may
//! be cut in one direction, or its process may not read. Only the bytes that it reports as received
//! show that. Partial messages count, so that a large message may take as long as it needs on a
//! slow network. So do unprocessed requests, because processing can be slow.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::NodeId;

use super::{LinkEvent, PeerLinks};
use crate::node::ConnId;
use crate::node::cluster::peers::link::LinkDirection;

/// Time without progress before the link is closed, so that its requests fail over.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time without progress before the node is probed; it reports received bytes every 50 ms.
const LAG_TIMEOUT: Duration = Duration::from_millis(200);
/// A gap of more than 500 ms between two ticks means that this node was suspended: the gap does not
/// count.
const MAX_TICK_GAP: Duration = Duration::from_millis(500);

impl PeerLinks {
    pub(super) fn close_stalled_links(&mut self, now: Nanos) {
        let gap = now.since(self.last_tick.unwrap_or(now));
        self.last_tick = Some(now);
        let suspended = if gap > MAX_TICK_GAP { gap } else { Duration::ZERO };
        let mut stalled = Vec::new();
        for (node, conn) in &self.outbound {
            let Some(link) = self.links.get_mut(conn) else { continue };
            link.last_progress = link.last_progress.after(suspended);
            if link.has_progressed || link.undelivered_bytes() == 0 {
                link.last_progress = now;
            }
            link.has_progressed = false;
            let stalled_for = now.since(link.last_progress);
            if stalled_for >= STALL_TIMEOUT {
                stalled.push((*node, stalled_for));
            }
        }
        for (node, stalled_for) in stalled {
            let seconds = stalled_for.as_secs();
            let text = format!(
                "node {node} has received nothing for {seconds} s; reconnecting, its pending \
                 requests fail over; check its load and network"
            );
            self.events.push_back(LinkEvent::OperatorNotice(text));
            self.abandon_link(node);
        }
    }

    /// The nodes that have not confirmed for 200 ms what was sent to them.
    pub fn find_lagging_nodes(&self, now: Nanos) -> Vec<NodeId> {
        self.outbound
            .values()
            .filter_map(|conn| self.links.get(conn))
            .filter(|link| link.has_stalled_for(LAG_TIMEOUT, now))
            .filter_map(|link| link.node)
            .collect()
    }

    /// Closes the link to a node, which is then dialed again.
    pub fn reset_link(&mut self, node: NodeId) {
        if let Some(conn) = self.outbound.get(&node).copied() {
            self.close(conn);
        }
    }

    /// Like [`Self::reset_link`], but dials again without waiting for the connection to close: its
    /// output may never leave.
    pub fn abandon_link(&mut self, node: NodeId) {
        let Some(conn) = self.outbound.remove(&node) else { return };
        self.events.push_back(LinkEvent::Down(node));
        self.release_target(conn);
        self.close(conn);
    }

    /// Allows the address of a link to be dialed again.
    pub(super) fn release_target(&mut self, conn: ConnId) {
        let Some(link) = self.links.get(&conn) else { return };
        if let LinkDirection::Outbound(address) = &link.direction {
            self.dialer.release_target(address, conn);
        }
    }
}

#[cfg(test)]
mod tests {
    use coronet_peer::PeerMessage;
    use coronet_ring::rpc::Call;

    use super::super::tests::{build_request, new_links, pass_output};
    use super::*;
    use crate::node::ConnKind;
    use crate::node::cluster::peers::dialing::Dial;

    const HERE: NodeId = NodeId(1);
    const THERE: NodeId = NodeId(2);
    const TICK: Duration = Duration::from_millis(50);

    /// The links of this node and of the one that it sends to.
    struct Pair {
        now: Nanos,
        here: PeerLinks,
        there: PeerLinks,
        conn: ConnId,
        dials: Vec<Dial>,
    }

    impl Pair {
        fn new() -> Self {
            let now = Nanos(1);
            let conn = ConnId(0);
            let here = new_links(7, HERE.0);
            let there = new_links(7, THERE.0);
            let mut pair = Pair { now, here, there, conn, dials: Vec::new() };
            pair.here.dialer_mut().add_target("127.0.0.1:1", now);
            pair.dials = pair.here.tick(now, 0);
            pair.connect();
            pair
        }

        /// Connects the last dial and completes the handshake.
        fn connect(&mut self) {
            let dial = self.dials.pop().expect("an address is dialed");
            self.conn = ConnId(self.conn.0 + 1);
            self.there.connect(self.conn, ConnKind::Peer, self.now);
            self.here.connect(self.conn, ConnKind::Dialed(dial.id), self.now);
            self.transfer_output();
            assert!(matches!(self.here.events.pop_front(), Some(LinkEvent::Up(THERE))));
        }

        /// Transfers all output in both directions.
        fn transfer_output(&mut self) {
            for _ in 0..4 {
                pass_output(&mut self.here, &mut self.there, self.conn);
                pass_output(&mut self.there, &mut self.here, self.conn);
            }
        }

        fn send_gossip(&mut self) {
            self.here.send(THERE, &PeerMessage::Gossip(vec![0; 100]));
        }

        /// Ticks for `time`; returns the events on this side.
        fn advance_time(&mut self, time: Duration, transfers: bool) -> Vec<LinkEvent> {
            let end = self.now.after(time);
            while self.now < end {
                self.now = self.now.after(TICK);
                self.dials.extend(self.here.tick(self.now, 0));
                self.there.tick(self.now, 0);
                if transfers {
                    self.transfer_output();
                }
            }
            self.here.events.drain(..).collect()
        }
    }

    fn is_down(events: &[LinkEvent]) -> bool {
        events.iter().any(|event| matches!(event, LinkEvent::Down(THERE)))
    }

    #[test]
    fn stalled_link_is_closed_and_dialed_again() {
        let mut pair = Pair::new();
        pair.send_gossip();
        assert!(!is_down(&pair.advance_time(STALL_TIMEOUT - TICK * 2, false)), "closed too early");
        assert!(is_down(&pair.advance_time(TICK * 4, false)));
        assert!(!pair.here.can_send_to(THERE));
        // A new connection works while the old one is still open.
        let old = pair.conn;
        pair.connect();
        pair.here.disconnect(old);
        assert!(pair.here.can_send_to(THERE), "the old connection does not close the new link");
        pair.send_gossip();
        assert!(!is_down(&pair.advance_time(STALL_TIMEOUT * 2, true)));
    }

    #[test]
    fn idle_link_and_slow_requests_do_not_time_out() {
        let mut pair = Pair::new();
        assert!(pair.advance_time(STALL_TIMEOUT * 3, true).is_empty(), "nothing was sent");
        // The request is received, but never processed.
        let message = build_request(Call::Read { max_inline_bytes: 0 });
        assert_eq!(pair.here.send_request(THERE, |into| message.write(into), None), Ok(()));
        assert!(pair.advance_time(STALL_TIMEOUT * 3, true).is_empty());
    }

    /// On a slow network a message may take far longer than the timeout.
    #[test]
    fn slowly_arriving_message_does_not_close_its_link() {
        let mut pair = Pair::new();
        pair.here.send(THERE, &PeerMessage::Gossip(vec![0; 1000]));
        let mut message = Vec::new();
        pair.here.take_output(pair.conn, &mut message);
        for bytes in message.chunks(100) {
            pair.there.receive(pair.conn, bytes);
            let events = pair.advance_time(STALL_TIMEOUT / 2, true);
            assert!(events.is_empty(), "{events:?}");
        }
        let arrived = pair.there.events.pop_back();
        assert!(matches!(arrived, Some(LinkEvent::Message { .. })), "{arrived:?}");
    }

    #[test]
    fn time_while_this_node_is_suspended_does_not_count() {
        let mut pair = Pair::new();
        pair.send_gossip();
        pair.advance_time(TICK, false);
        pair.now = pair.now.after(STALL_TIMEOUT * 4);
        assert!(!is_down(&pair.advance_time(TICK, false)));
        assert!(!is_down(&pair.advance_time(TICK, true)));
    }
}
