//! [Fuzz targets](coronet_wire::fuzz) of what other nodes send.

use coronet_ring::Topology;
use coronet_ring::consensus;
use coronet_ring::gossip::message::Message;
use coronet_ring::rpc::step::Step;
use coronet_wire::ParseOutcome;
use coronet_wire::fuzz::Entry;

use crate::record::{Answer, Record};
use crate::{Batch, Credit, Frame, FrameKind, PeerHandshake, PeerMessage, SettingsDigest};

/// All targets by name; the name is also the corpus directory.
pub const ENTRIES: &[(&str, Entry)] = &[
    ("peer_stream", check_peer_stream),
    ("peer_handshake", check_peer_handshake),
    ("peer_message", check_peer_message),
    ("peer_call", check_peer_call),
    ("peer_notice", check_peer_notice),
    ("gossip", check_gossip),
];

/// A peer's byte stream, as parsed by the accepting node.
pub fn check_peer_stream(mut bytes: &[u8]) {
    while let Ok(ParseOutcome::Frame { frame, consumed }) = Frame::parse(bytes, 1 << 20) {
        match frame.kind {
            FrameKind::Batch => Batch::new(frame.body).for_each(check_peer_message),
            FrameKind::Handshake => drop(PeerHandshake::decode(frame.body)),
            FrameKind::Credit => drop(Credit::decode(frame.body)),
            FrameKind::Refused => {}
        }
        bytes = &bytes[consumed..];
    }
}

/// The body of the first frame of a peer link.
pub fn check_peer_handshake(bytes: &[u8]) {
    if let Some(handshake) = PeerHandshake::decode(bytes) {
        let mut reencoded = Vec::new();
        handshake.write(&mut reencoded);
        assert_eq!(PeerHandshake::decode(&reencoded), Some(handshake));
        assert!(handshake.check_peer(&handshake).is_err());
    }
}

pub fn check_peer_message(bytes: &[u8]) {
    if let Ok(message) = PeerMessage::decode(bytes) {
        let mut reencoded = Vec::new();
        message.write(&mut reencoded);
        // The bytes may differ, because the decoder skips unknown optional extensions.
        assert_eq!(PeerMessage::decode(&reencoded).ok(), Some(message));
    }
}

/// A message, also as the fast path reads it; or a step or batch in one.
fn check_peer_call(bytes: &[u8]) {
    let _ = Step::decode(bytes).map(|step| (step.ballot(), step.key(), step.find_object()));
    if let Some(batch) = consensus::Batch::decode(bytes) {
        assert_eq!(
            consensus::Batch::decode(&batch.encode()).map(|it| it.selection),
            Some(batch.selection)
        );
    }
    let _ = Record::parse(bytes).map(|record| record.action.to_call());
    let _ = Answer::parse(bytes).and_then(|(_, answer)| answer).map(Answer::to_reply);
    check_peer_message(bytes);
}

/// What travels to the topology log, and the entries of that log.
fn check_peer_notice(bytes: &[u8]) {
    coronet_ring::topology::log::check_message(bytes);
    let _ = (SettingsDigest::decode(bytes), Topology::decode(bytes));
}

pub fn check_gossip(bytes: &[u8]) {
    if let Some(message) = Message::decode(bytes) {
        let mut reencoded = Vec::new();
        message.encode(&mut reencoded);
        assert_eq!(reencoded, bytes);
    }
}
