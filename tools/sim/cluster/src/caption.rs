//! Describes the bytes that one node sends to another in a few words.

use coronet_net::frame::ParseOutcome;
use coronet_peer::{Batch, Frame, FrameKind, PeerMessage};
use coronet_ring::rpc::{Call, Reply};

/// Messages of one batch that are described; the others are counted.
const MAX_DESCRIBED_MESSAGES: usize = 6;

/// Returns the description and whether the bytes carry client traffic: gossip, handshakes and
/// credit do not count.
pub fn describe_frames(mut bytes: &[u8]) -> (String, bool) {
    let mut parts = Vec::new();
    let mut concerns_clients = false;
    let mut omitted = 0;
    let mut push = |what: String| match parts.len() < MAX_DESCRIBED_MESSAGES {
        true => parts.push(what),
        false => omitted += 1,
    };
    while let Ok(ParseOutcome::Frame { frame, consumed }) = Frame::parse(bytes, u32::MAX) {
        bytes = &bytes[consumed..];
        match frame.kind {
            FrameKind::Handshake => push("handshake".to_owned()),
            FrameKind::Refused => push("refused".to_owned()),
            FrameKind::Credit => push("credit".to_owned()),
            FrameKind::Batch => {
                for message in Batch::new(frame.body) {
                    let message = PeerMessage::decode(message);
                    concerns_clients |= matches!(
                        message,
                        Ok(PeerMessage::Request { .. } | PeerMessage::Response { .. }) | Err(_)
                    );
                    push(message.map_or_else(
                        |error| error.to_string(),
                        |message| describe_message(&message),
                    ));
                }
            }
        }
    }
    if !bytes.is_empty() {
        push("part of a frame".to_owned());
        concerns_clients = true;
    }
    if omitted > 0 {
        parts.push(format!("{omitted} more"));
    }
    (parts.join(", "), concerns_clients)
}

fn describe_message(message: &PeerMessage) -> String {
    match message {
        PeerMessage::Gossip(_) => "gossip".to_owned(),
        PeerMessage::Announcement(it) => format!("release {}", it.release.name),
        PeerMessage::Clock(_) => "clock".to_owned(),
        PeerMessage::MaskSecret(_) => "secret for masks".to_owned(),
        PeerMessage::Progress(progress) => format!("in cycle {}", progress.horizon.cycle.0),
        PeerMessage::RelayReport(_) => "report of the relay".to_owned(),
        PeerMessage::TopologyLog(_) => "topology log".to_owned(),
        PeerMessage::Request { rpc_id, key, request, .. } => {
            let verb = match request {
                Call::Merge { hint_for: Some(_), .. } => "store a hint for",
                _ => request.kind().action(),
            };
            format!("{verb} {} (RPC {rpc_id})", String::from_utf8_lossy(key))
        }
        PeerMessage::Response { rpc_id, response } => {
            let what = match response {
                Reply::Applied { .. } => "applied".to_owned(),
                Reply::Report(_) => "has more".to_owned(),
                Reply::Stored => "stored".to_owned(),
                Reply::Copy(Some(copy)) => format!("a copy of {} bytes", copy.len()),
                Reply::Copy(None) => "no copy".to_owned(),
                Reply::KeyPage(page) => format!("{} written keys", page.entries.len()),
                Reply::Digest(_) => "a digest".to_owned(),
                Reply::Excerpt { excerpt, .. } => format!("an excerpt of {} bytes", excerpt.len()),
                Reply::Keys { .. } => "keys".to_owned(),
                Reply::FeedChunk(chunk) => format!("{} changes", chunk.entries.len()),
                Reply::LeafSums(None) => "equal".to_owned(),
                Reply::LeafSums(Some(_)) => "sums of its leaves".to_owned(),
                Reply::Page(page) => format!("{} keys", page.entries.len()),
                Reply::Refused(error) => format!("refused: {error:?}"),
                other => format!("{other:?}"),
            };
            format!("{what} (response to RPC {rpc_id})")
        }
    }
}
