//! [Fuzz targets](coronet_wire::fuzz) of what HTTP and Redis clients send.

use coronet_wire::Limits;
use coronet_wire::codec::Request;
use coronet_wire::fuzz::Entry;
use coronet_wire::limits::PRE_HELLO_MAX_FRAME_BYTES;
use coronet_wire::report::ReportKind;

use crate::{FrontEnd, FrontEndConfig, FrontEndProtocol, ReadContext, RequestQueue};

/// All targets by name; the name is also the corpus directory.
pub const ENTRIES: &[(&str, Entry)] = &[
    ("http_stream", check_http_stream),
    ("resp_stream", check_resp_stream),
    ("http_login", check_http_login),
    ("resp_login", check_resp_login),
];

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
    let requests = front_end.take_requests();
    let Some(first) = requests.iter().next() else { return };
    assert_eq!(requests.len(), 1);
    match first.unpack(&limits).map(|(request, _)| request) {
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
        let mut requests = RequestQueue::default();
        for piece in pieces {
            input.extend_from_slice(piece);
            while let used @ 1.. = front_end.read_requests(&input, context) {
                input.drain(..used);
            }
            requests.append(&mut front_end.take_requests());
        }
        requests
    };
    let requests = translate(&[bytes]);
    let (front, back) = bytes.split_at(bytes.len() / 2);
    assert_eq!(requests, translate(&[front, back]));
    for request in requests.iter() {
        let _ = request.unpack(&limits);
        assert!(request.content.len() <= limits.max_frame as usize, "no frame could have it");
    }
}
