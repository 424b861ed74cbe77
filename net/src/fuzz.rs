//! Fuzz targets: one per decoder of untrusted bytes.
//!
//! A target must not panic and must not allocate in excess of its input. Where the format is
//! canonical it also checks that decoded data encodes to the same bytes. Unit tests run the targets
//! on random input, `fuzz/run.sh` runs them with coverage guidance.

use crate::peer::{
    Batch, Credit, Frame, FrameKind, PeerHandshake, PeerMessage, SettingsDigest, identify_reply,
};
use coronet_ring::gossip::message::Message;
use coronet_ring::rpc::CallKind;
use coronet_ring::time::ClockMessage;
use coronet_ring::upgrade::Announcement;
use coronet_ring::{CausalContext, KeyspaceId, ObjectRef, PlacementTable, Topology};

use crate::codec::{
    CheckpointFile, Cursor, ErrorReply, GetReply, Hello, HelloReply, KeyList, ListBody, ListPage,
    MultiGetResults, PutReply, Request, RouteReply, SelectiveGet, StatsReply, TopologyReply,
    WatchPage,
};
use crate::frame::{
    FrameSource, FrameWriter, ParseOutcome, ReplyFrame, RequestFlags, RequestFrame, RequestHeader,
};
use crate::front_end::{FrontEnd, FrontEndConfig, FrontEndProtocol, ReadContext};
use crate::limits::{Limits, PRE_HELLO_MAX_FRAME_BYTES};
use crate::op::Op;
use crate::peer::record::{Answer, Record};
use crate::report::ReportKind;

pub type Entry = fn(&[u8]);

/// All targets by name; the name is also the corpus directory.
pub const ENTRIES: &[(&str, Entry)] = &[
    ("request_stream", check_request_stream),
    ("request_frame", check_request_frame),
    ("reply_stream", check_reply_stream),
    ("request_bodies", check_request_bodies),
    ("reply_bodies", check_reply_bodies),
    ("context", check_context),
    ("object", check_object),
    ("cursor", check_cursor),
    ("peer_stream", check_peer_stream),
    ("peer_handshake", check_peer_handshake),
    ("peer_message", check_peer_message),
    ("peer_call", check_peer_call),
    ("peer_notice", check_peer_notice),
    ("gossip", check_gossip),
    ("placement", check_placement),
    ("http_stream", check_http_stream),
    ("resp_stream", check_resp_stream),
    ("http_login", check_http_login),
    ("resp_login", check_resp_login),
];

/// A client's byte stream, as parsed by a node.
pub fn check_request_stream(mut bytes: &[u8]) {
    let limits = Limits::new(1 << 10, 1 << 16);
    while let Ok(ParseOutcome::Frame { frame, consumed }) =
        RequestFrame::parse(bytes, limits.max_frame)
    {
        if let Ok(request) = Request::decode(&frame, &limits) {
            let mut reencoded = Vec::new();
            match SelectiveGet::decode(frame.body, &limits) {
                Ok(get) if frame.header.op == Op::Get => {
                    let mut writer =
                        FrameWriter::request(&mut reencoded, &frame.header, frame.token);
                    get.write(writer.body());
                    writer.finish()
                }
                _ => request.encode(&frame.header, frame.token, &mut reencoded),
            };
            // Encoding drops the id of the default keyspace, and fields of a later HELLO.
            let has_default_keyspace_id = frame.header.flags.contains(RequestFlags::KEYSPACE)
                && frame.header.keyspace == KeyspaceId::DEFAULT;
            assert!(
                has_default_keyspace_id
                    || frame.header.op == Op::Hello
                    || reencoded == bytes[..consumed]
            );
        }
        bytes = &bytes[consumed..];
    }
}

/// One request without its length and checksum, which a fuzzer rarely gets right.
pub fn check_request_frame(bytes: &[u8]) {
    let checksum = coronet_crc::crc32c(bytes).to_le_bytes();
    let len = u32::try_from(checksum.len() + bytes.len()).unwrap_or(u32::MAX).to_le_bytes();
    check_request_stream(&[&len[..], &checksum, bytes].concat());
}

/// A node's byte stream, as parsed by a client.
pub fn check_reply_stream(mut bytes: &[u8]) {
    while let Ok(ParseOutcome::Frame { frame, consumed }) = ReplyFrame::parse(bytes, 1 << 20) {
        check_reply_bodies(frame.body);
        bytes = &bytes[consumed..];
    }
}

/// Decodes the input as the request body of every operation.
pub fn check_request_bodies(body: &[u8]) {
    let limits = Limits::new(1 << 10, 1 << 16);
    for op in Op::ALL {
        let frame = RequestFrame { header: RequestHeader::new(op, 0), token: None, body };
        let _ = Request::decode(&frame, &limits);
    }
    let _ = Hello::decode(body);
    let _ = ListBody::decode(body, &limits);
    if let Ok(keys) = KeyList::decode(body, &limits) {
        assert_eq!(keys.iter().count(), keys.len());
    }
}

/// Decodes the input as every kind of reply body.
pub fn check_reply_bodies(body: &[u8]) {
    let _ = ErrorReply::decode(body);
    let _ = HelloReply::decode(body);
    let _ = PutReply::decode(body);
    let _ = RouteReply::decode(body);
    let _ = StatsReply::decode(body);
    let _ = TopologyReply::decode(body);
    let _ = WatchPage::decode(body);
    let _ = CheckpointFile::decode_page(body);
    if let Ok(reply) = GetReply::decode(body) {
        assert_eq!(reply.iter().count(), reply.len());
    }
    if let Ok(page) = ListPage::decode(body) {
        assert_eq!(page.entries().count(), page.len());
    }
    if let Ok(results) = MultiGetResults::decode(body) {
        assert!(results.count() <= body.len());
    }
}

pub fn check_context(bytes: &[u8]) {
    if let Ok(context) = CausalContext::decode(bytes, 0, 0) {
        let mut reencoded = Vec::new();
        assert_eq!(context.encode(0, 0, &mut reencoded), Ok(bytes.len()));
    }
}

pub fn check_object(bytes: &[u8]) {
    if let Ok(object) = ObjectRef::decode(bytes) {
        assert_eq!(object.siblings().count(), object.len());
        let _ = (object.vector(), object.latest_hlc());
    }
}

pub fn check_cursor(bytes: &[u8]) {
    if let Ok(cursor) = Cursor::decode(bytes, KeyspaceId::DEFAULT, b"", 1024) {
        let mut reencoded = Vec::new();
        cursor.encode(KeyspaceId::DEFAULT, b"", 1024, &mut reencoded);
        assert_eq!(reencoded, bytes);
    }
}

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

/// A response is decoded for each kind that can change its
/// meaning.
fn check_peer_call(bytes: &[u8]) {
    use CallKind::*;
    let _ = (Record::parse(bytes), Answer::parse(bytes));
    let Ok(PeerMessage::Response { rpc_id, response }) = PeerMessage::decode(bytes) else { return };
    let of_repair = [Residue, ReadLog, ListRegisters, ExchangeCollected, ListTotals];
    for kind in [Read, Apply, Prepare, Forward, ListGarbagePlaces].into_iter().chain(of_repair) {
        let reply = identify_reply(kind, response.clone());
        let mut bytes = Vec::new();
        PeerMessage::Response { rpc_id, response: reply.clone() }.write(&mut bytes);
        let Ok(PeerMessage::Response { response, .. }) = PeerMessage::decode(&bytes) else {
            panic!("{reply:?}")
        };
        assert_eq!(identify_reply(kind, response), reply);
    }
}

/// What travels as gossip or to the topology log, and the entries of that log.
fn check_peer_notice(bytes: &[u8]) {
    if let Some(message) = ClockMessage::decode(bytes) {
        assert_eq!(ClockMessage::decode(&message.encode()), Some(message));
    }
    if let Some(message) = Announcement::decode(bytes) {
        assert_eq!(Announcement::decode(&message.encode()), Some(message));
    }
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

pub fn check_placement(bytes: &[u8]) {
    if let Ok(table) = PlacementTable::decode(bytes) {
        let mut reencoded = Vec::new();
        table.encode(&mut reencoded);
        assert_eq!(reencoded, bytes);
    }
}

/// An HTTP client's byte stream. The front end must give the node only valid requests, however the
/// bytes arrive, and must not buffer more than it was sent.
pub fn check_http_stream(bytes: &[u8]) {
    check_front_end_stream(FrontEndProtocol::Http, bytes);
}

/// A Redis client's byte stream; as [`check_http_stream`].
pub fn check_resp_stream(bytes: &[u8]) {
    check_front_end_stream(FrontEndProtocol::Resp, bytes);
}

/// An HTTP client's bytes on a node with users. Until a login has succeeded, the node must get
/// nothing but that login or a health check, with at most 16 KiB of input and 4 KiB of output.
pub fn check_http_login(bytes: &[u8]) {
    check_anonymous_stream(FrontEndProtocol::Http, bytes);
}

/// A Redis client's bytes on a node with users; as [`check_http_login`].
pub fn check_resp_login(bytes: &[u8]) {
    check_anonymous_stream(FrontEndProtocol::Resp, bytes);
}

fn check_anonymous_stream(protocol: FrontEndProtocol, bytes: &[u8]) {
    let limits = Limits::default();
    let context = ReadContext { now: 0, writes_are_ordered: true };
    let mut front_end = FrontEnd::new(protocol, FrontEndConfig { limits, partitions: 16 }, [0; 2]);
    front_end.require_login(false);
    let mut input = Vec::new();
    for piece in bytes.chunks(bytes.len() / 3 + 1) {
        input.extend_from_slice(piece);
        while let used @ 1.. = front_end.read_requests(&input, context) {
            input.drain(..used);
        }
        assert!(front_end.is_blocked() || input.len() <= PRE_HELLO_MAX_FRAME_BYTES as usize);
    }
    assert!(front_end.output_len() <= 4096);
    let frames = front_end.take_frames();
    let Ok(ParseOutcome::Frame { frame, consumed }) =
        RequestFrame::parse_from(FrameSource::ThisProcess, &frames, limits.max_frame)
    else {
        return assert!(frames.is_empty());
    };
    assert_eq!(consumed, frames.len());
    match Request::decode(&frame, &limits) {
        Ok(Request::Hello(hello)) => assert!(hello.credentials.is_some()),
        Ok(Request::Report(ReportKind::Liveness | ReportKind::Readiness)) => {}
        other => panic!("reached the node without a login: {other:?}"),
    }
}

fn check_front_end_stream(protocol: FrontEndProtocol, bytes: &[u8]) {
    let limits = Limits::new(1 << 10, 1 << 16);
    let config = FrontEndConfig { limits, partitions: 1024 };
    let context = ReadContext { now: 0, writes_are_ordered: true };
    let translate = |pieces: &[&[u8]]| {
        let mut front_end = FrontEnd::new(protocol, config, [0; 2]);
        let mut input = Vec::new();
        let mut frames = Vec::new();
        for piece in pieces {
            input.extend_from_slice(piece);
            while let used @ 1.. = front_end.read_requests(&input, context) {
                input.drain(..used);
            }
            frames.append(&mut front_end.take_frames());
        }
        frames
    };
    let frames = translate(&[bytes]);
    let (front, back) = bytes.split_at(bytes.len() / 2);
    assert_eq!(frames, translate(&[front, back]));
    let mut rest = frames.as_slice();
    while let Ok(ParseOutcome::Frame { frame, consumed }) =
        RequestFrame::parse_from(FrameSource::ThisProcess, rest, limits.max_frame)
    {
        let _ = Request::decode(&frame, &limits);
        rest = &rest[consumed..];
    }
    assert!(rest.is_empty(), "the node would close the connection");
}
