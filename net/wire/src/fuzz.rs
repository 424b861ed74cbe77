//! Fuzz targets: one per decoder of untrusted bytes.
//!
//! A target must not panic and must not allocate in excess of its input. Where the format is
//! canonical it also checks that decoded data encodes to the same bytes. Unit tests run the targets
//! on random input, `fuzz/run.sh` runs them with coverage guidance.

use coronet_model::data_types::{self, DataType, Elements, ExcerptCutter, Outline, Selection};
use coronet_model::{CausalContext, KeyspaceId, ObjectRef, PlacementTable};

use crate::codec::{
    CheckpointFile, Cursor, ErrorReply, GetReply, Hello, HelloReply, KeyList, ListBody, ListPage,
    MultiGetResults, PutReply, Request, RouteReply, SelectiveGet, StatsReply, TopologyReply,
    WatchPage,
};
use crate::frame::{
    FrameWriter, ParseOutcome, ReplyFrame, RequestFlags, RequestFrame, RequestHeader,
};
use crate::limits::Limits;
use crate::op::Op;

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
    ("placement", check_placement),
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
        let encoded = data_types::encode_value(&object, 0).unwrap_or_default().unwrap_or_default();
        let _ = (Elements::decode(&encoded), Outline::of_typed(&encoded, -3..=9));
        let field = Selection::encode(DataType::Map, ["a"]);
        let others = [Selection::Outline(-3..=9), Selection::Sample { count: 1, seed: 0 }];
        for selection in Selection::decode(&field).into_iter().chain(others) {
            let _ = ExcerptCutter::new(0).cut(0, bytes, &selection);
            let _ = data_types::read_part(&object, 0, &selection);
            let _ = data_types::cut_part(&object, &selection);
        }
    }
}

pub fn check_cursor(bytes: &[u8]) {
    if let Ok(cursor) = Cursor::decode(bytes, KeyspaceId::DEFAULT, b"", 1024) {
        let mut reencoded = Vec::new();
        cursor.encode(KeyspaceId::DEFAULT, b"", 1024, &mut reencoded);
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
