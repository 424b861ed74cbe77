//! Turns received bytes into events, or moves a connection to the lane that its first frame names.

use coronet_net::ParseOutcome;
use coronet_net::limits::MAX_VALUE_LIMIT_BYTES;
use coronet_peer::{Batch, Credit, Frame, FrameKind, LinkEnds, PeerHandshake, PeerMessage};
use coronet_ring::{CoreId, NodeId};

use super::{LinkEvent, PeerLinks};
use crate::node::ConnId;
use crate::node::cluster::peers::link::{LinkDirection, PeerLink};
use crate::node::cluster::peers::refusal::Refusal;

/// Fits the largest object, which may have several siblings. Independent of this node's
/// `limits.value`, because other nodes may have a higher limit.
pub(super) const MAX_FRAME_BYTES: u32 = 4 * MAX_VALUE_LIMIT_BYTES + (4 << 20);

/// Returns whether it has handled an encoded message.
type Taker<'a> = &'a mut dyn FnMut(&[u8]) -> bool;

impl PeerLinks {
    pub fn receive(&mut self, conn: ConnId, bytes: &[u8]) {
        self.receive_with(conn, bytes, &mut |_| false);
    }

    /// `take` sees each encoded message first; only those that it declines become events.
    pub fn receive_with(&mut self, conn: ConnId, bytes: &[u8], take: Taker<'_>) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        if link.is_closing {
            return;
        }
        link.consumed.received += bytes.len() as u64;
        let (mut input, is_known) = (std::mem::take(&mut link.input), link.node.is_some());
        if input.is_empty() {
            let used = self.handle_frames(conn, bytes, take);
            input.extend_from_slice(&bytes[used..]);
        } else {
            input.extend_from_slice(bytes);
            let used = self.handle_frames(conn, &input, take);
            input.drain(..used);
        }
        // Growing by steps would copy a large frame again, and take up to twice its size.
        if is_known
            && !input.is_empty()
            && let Ok(ParseOutcome::Incomplete { need }) = Frame::parse(&input, MAX_FRAME_BYTES)
            && need > input.capacity()
        {
            input.reserve(need + need / 32 - input.len());
        }
        if let Some(link) = self.links.get_mut(&conn) {
            link.input = input;
        }
        self.report_credit_if_urgent(conn);
    }

    /// Handles the whole frames at the front of `input` and returns their length.
    fn handle_frames(&mut self, conn: ConnId, input: &[u8], take: Taker<'_>) -> usize {
        let mut at = 0;
        loop {
            match Frame::parse(&input[at..], MAX_FRAME_BYTES) {
                Ok(ParseOutcome::Frame { frame, consumed }) => {
                    if let Some(ends) = self.find_other_ends(conn, &frame) {
                        self.events.push_back(LinkEvent::OtherLane { conn, ends });
                        break;
                    }
                    self.on_frame(conn, frame, take);
                    at += consumed;
                }
                Ok(ParseOutcome::Incomplete { .. }) => break,
                Err(error) => {
                    self.close_with_notice(conn, format!("a peer sent an invalid frame: {error}"));
                    break;
                }
            }
        }
        at
    }

    fn on_frame(&mut self, conn: ConnId, frame: Frame<'_>, take: Taker<'_>) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        if link.is_closing {
            return;
        }
        match (frame.kind, &link.direction, link.node) {
            (FrameKind::Handshake, LinkDirection::Inbound, None) => {
                self.on_inbound_handshake(conn, frame.body);
            }
            (FrameKind::Handshake, LinkDirection::Outbound(address), None) => {
                let address = address.clone();
                self.on_outbound_handshake(conn, &address, frame.body);
            }
            (FrameKind::Refused, LinkDirection::Outbound(address), None) => {
                let address = address.clone();
                self.on_refused(&address, Refusal::decode(frame.body));
                self.close(conn);
            }
            (FrameKind::Batch, LinkDirection::Inbound, Some(node)) => {
                self.on_batch(conn, node, frame.body, take);
            }
            (FrameKind::Credit, LinkDirection::Outbound(_), Some(_)) => {
                if let Some(credit) = Credit::decode(frame.body) {
                    link.on_credit(credit, self.last_tick.unwrap_or_default());
                    self.mark_dirty(conn);
                }
            }
            _ => {
                let text = format!("a peer sent an unexpected {:?} frame", frame.kind);
                self.close_with_notice(conn, text);
            }
        }
    }

    fn on_batch(&mut self, conn: ConnId, from: NodeId, body: &[u8], take: Taker<'_>) {
        let mut batch = Batch::new(body);
        for encoded in batch.by_ref().filter(|encoded| !take(encoded)) {
            match PeerMessage::decode(encoded) {
                Ok(message) => {
                    let bytes = encoded.len() as u64;
                    self.events.push_back(LinkEvent::Message { from, message, bytes });
                }
                Err(error) => {
                    let text = format!("node {from} sent an invalid message: {error}");
                    return self.close_with_notice(conn, text);
                }
            }
        }
        if !batch.is_empty() {
            let text = format!("node {from} sent a truncated batch");
            self.close_with_notice(conn, text);
        }
    }

    fn close_with_notice(&mut self, conn: ConnId, cause: String) {
        let text = format!(
            "{cause}; reconnecting; if this repeats, check the peer's release and the network"
        );
        self.events.push_back(LinkEvent::OperatorNotice(text));
        self.close(conn);
    }

    /// The cores that an accepted connection links, if its first frame names another lane.
    fn find_other_ends(&self, conn: ConnId, frame: &Frame<'_>) -> Option<LinkEnds> {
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

#[cfg(test)]
mod tests {
    use coronet_lsm::env::Nanos;
    use coronet_ring::{Epoch, Incarnation};

    use super::*;

    #[test]
    fn large_frame_gets_its_buffer_at_once_but_only_from_a_known_node() {
        let (conn, mut frame) = (ConnId(1), Vec::new());
        let mut sender = PeerLink::new(LinkDirection::Outbound("127.0.0.1:1".to_owned()), Nanos(1));
        sender.send_message(|into| PeerMessage::Gossip(vec![0; 5 << 20]).write(into));
        sender.take_output(&mut frame);
        for (node, expected_mib) in [(Some(NodeId(2)), 5), (None, 0)] {
            let handshake = PeerHandshake::new(7, NodeId(1), Incarnation(1), Epoch(1));
            let mut links = PeerLinks::new(handshake);
            let mut link = PeerLink::new(LinkDirection::Inbound, Nanos(1));
            link.node = node;
            links.links.insert(conn, link);
            links.receive(conn, &frame[..1000]);
            assert_eq!(links.links[&conn].input.capacity() >> 20, expected_mib);
        }
    }
}
