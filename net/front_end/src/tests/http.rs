//! The HTTP front end between a client's bytes and a node's frames.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use coronet_ring::{Expiry, Hlc, KeyspaceId};
use coronet_wire::codec::{
    ErrorReply, GetReplyWriter, ListBody, ListEntry, ListPageWriter, PutBody, PutReply, Request,
};
use coronet_wire::{
    Durability, ErrorCode, Limits, Op, ParseOutcome, Quorum, QuorumMode, ReplyHeader, RequestFlags,
    RequestFrame, RequestHeader, Status,
};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::encode_frames;
use super::replies::{build_sibling, encode_frame};
use crate::{FrontEnd, FrontEndConfig, FrontEndProtocol, ReadContext, fuzz};

const LIMITS: Limits = Limits::new(64, 4096);
const CONFIG: FrontEndConfig = FrontEndConfig { limits: LIMITS, partitions: 64 };
const NOW: ReadContext = ReadContext { now: 1_000_000, writes_are_ordered: false };

struct Connection {
    front_end: FrontEnd,
    input: Vec<u8>,
}

impl Connection {
    fn new() -> Self {
        let front_end = FrontEnd::new(FrontEndProtocol::Http, CONFIG, [1, 2]);
        Connection { front_end, input: Vec::new() }
    }

    /// Passes bytes of the client and returns the frames that the node gets.
    fn send_bytes(&mut self, bytes: impl AsRef<[u8]>) -> Vec<u8> {
        self.input.extend_from_slice(bytes.as_ref());
        loop {
            let used = self.front_end.read_requests(&self.input, NOW);
            self.input.drain(..used);
            if used == 0 {
                return encode_frames(self.front_end.take_requests().iter());
            }
        }
    }

    /// Passes a reply of the node and returns what the client gets.
    fn deliver_reply(
        &mut self,
        request: &RequestHeader,
        status: Status,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> String {
        let header = ReplyHeader::new(request.op.to_u8(), request.request_id, status);
        let mut reply = encode_frame(&ReplyHeader { acks: 2, ..header }, body);
        self.front_end.read_replies(&mut reply, NOW.now);
        self.take_output()
    }

    fn deliver_values(&mut self, request: &RequestHeader, values: &[&[u8]]) -> String {
        self.deliver_reply(request, Status::Ok, |body| write_siblings(body, values))
    }

    fn deliver_written(&mut self, request: &RequestHeader) -> String {
        self.deliver_reply(request, Status::Ok, |body| PutReply::write(body, Hlc(1), |_| {}))
    }

    /// Returns the header of the first frame that the node gets.
    fn send_request(&mut self, bytes: impl AsRef<[u8]>) -> RequestHeader {
        parse_frames(&self.send_bytes(bytes))[0].header
    }

    fn take_output(&mut self) -> String {
        let mut output = Vec::new();
        self.front_end.drain_output(&mut output);
        String::from_utf8(output).unwrap()
    }
}

fn parse_frames(mut bytes: &[u8]) -> Vec<RequestFrame<'_>> {
    let mut frames = Vec::new();
    while let Ok(ParseOutcome::Frame { frame, consumed }) =
        RequestFrame::parse(bytes, LIMITS.max_frame)
    {
        frames.push(frame);
        bytes = &bytes[consumed..];
    }
    assert!(bytes.is_empty());
    frames
}

/// Status and JSON body of a single response.
fn parse_response(response: &str) -> (u16, Value) {
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length:")).unwrap();
    assert_eq!(length.trim().parse(), Ok(body.len()), "{response}");
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, serde_json::from_str(body).unwrap())
}

fn write_siblings(body: &mut Vec<u8>, values: &[&[u8]]) {
    let mut reply = GetReplyWriter::new(body);
    for value in values {
        reply.push(build_sibling(Hlc(1), value));
    }
    reply.finish(|context| context.extend_from_slice(b"ctx"));
}

fn encode_context() -> String {
    URL_SAFE_NO_PAD.encode("ctx")
}

#[test]
fn put_becomes_the_typed_request() {
    let body = format!(r#"{{"value":"caf\u00e9","context":"{}"}}"#, encode_context());
    let request = format!(
        "PUT /ks/carts/kv/a%2Fb/c HTTP/1.1\r\nHost: x\r\nw: all\r\nQuorum-Mode: strict\r\n\
         Durability: buffered\r\nDeadline: 20ms\r\nTTL: 5s\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let bytes = Connection::new().send_bytes(request);
    let frame = parse_frames(&bytes)[0];
    let header = frame.header;
    assert_eq!(header.op, Op::Put);
    assert_eq!(header.w, Quorum::ALL);
    assert_eq!(header.r, Quorum::DEFAULT);
    assert_eq!(header.keyspace, KeyspaceId::of("carts"));
    assert_eq!(header.deadline_us, 20_000);
    assert_eq!(header.consistency.mode, Some(QuorumMode::Strict));
    assert_eq!(header.consistency.durability, Some(Durability::Buffered));
    assert_eq!(header.first_attempt, Some(NOW.now));
    assert!(frame.token.is_some());
    assert_eq!(header.resolve_expiry(|| NOW.now), Some(Expiry(6_000)));
    let put = PutBody { key: b"a/b/c", context: b"ctx", value: "caf\u{e9}".as_bytes() };
    assert_eq!(Request::decode(&frame, &LIMITS), Ok(Request::Put(put)));
}

#[test]
fn values_travel_as_text_base64_or_raw_bodies() {
    let put = |headers: &str, body: &[u8]| {
        let head = format!("PUT /kv/k HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
        let bytes = Connection::new().send_bytes([head.as_bytes(), body].concat());
        let frames = parse_frames(&bytes);
        match Request::decode(&frames[0], &LIMITS) {
            Ok(Request::Put(put)) => (put.value.to_vec(), put.context.to_vec()),
            other => panic!("{other:?}"),
        }
    };
    let value = vec![0xff, 0];
    let context = encode_context();
    let base64 = br#"{"value":"/wA=","encoding":"base64"}"#;
    assert_eq!(put("", base64), (value.clone(), vec![]));
    let form = "Content-Type: application/x-www-form-urlencoded\r\n";
    assert_eq!(put(form, br#"{"value":""}"#), (vec![], vec![]));
    let raw = format!("Content-Type: application/octet-stream\r\nContext: {context}\r\n");
    assert_eq!(put(&raw, &value), (value, b"ctx".to_vec()));
}

#[test]
fn reads_return_one_value_all_siblings_or_none() {
    let mut conn = Connection::new();
    let mut get = |headers: &str, values: &[&[u8]]| {
        let header = conn.send_request(format!("GET /kv/k HTTP/1.1\r\n{headers}\r\n"));
        let status = if values.is_empty() { Status::NotFound } else { Status::Ok };
        conn.deliver_reply(&header, status, |body| write_siblings(body, values))
    };
    let context = encode_context();
    let one = json!({"value": "a\"b", "context": context});
    assert_eq!(parse_response(&get("", &[b"a\"b"])), (200, one));
    let versions = json!([{"value": "a"}, {"value": "/w==", "encoding": "base64"}]);
    let both = json!({"versions": versions, "context": context});
    assert_eq!(parse_response(&get("", &[b"a", b"\xff"])), (300, both));
    let none = json!({"error": "the key has no value", "code": "not_found", "context": context});
    assert_eq!(parse_response(&get("", &[])), (404, none));
    let raw = get("Accept: application/octet-stream\r\n", &[b"a"]);
    assert!(raw.contains(&format!("\r\nContext: {context}\r\n")) && raw.ends_with("\r\n\r\na"));
}

#[test]
fn weights_of_accept_choose_the_format() {
    for (accept, is_raw) in [
        ("*/*", false),
        ("text/html", false),
        ("RAW;q=0", false),
        ("RAW-x", false),
        ("RAW;q=nan", false),
        ("JSON, RAW ; Q=0.9", false),
        ("RAW;q=0.5, */*", false),
        ("RAW;q=0.5\r\nAccept: JSON", false),
        (r#"text/plain;a="\",RAW,""#, false),
        ("JSON, RAW", true),
        ("Application/Octet-Stream", true),
        ("RAW;q=0.2, application/*;q=0.1, */*", true),
        ("JSON;q=0, */*", true),
        ("text/html\r\nAccept: RAW", true),
    ] {
        let types =
            accept.replace("RAW", "application/octet-stream").replace("JSON", "application/json");
        let mut conn = Connection::new();
        // The second request matches the template of the first.
        for _ in 0..2 {
            let header =
                conn.send_request(format!("GET /kv/k HTTP/1.1\r\nAccept: {types}\r\n\r\n"));
            let response = conn.deliver_values(&header, &[b"a"]);
            assert_eq!(response.ends_with("\r\n\r\na"), is_raw, "{accept}");
        }
    }
}

#[test]
fn date_follows_the_clock() {
    let mut conn = Connection::new();
    for (now, request, date) in [
        (784_111_777_999_999, "POST /kv/k", "Sun, 06 Nov 1994 08:49:37"),
        (784_111_778_000_000, "GET /", "Sun, 06 Nov 1994 08:49:38"),
        (u64::MAX, "?", "Fri, 31 Dec 9999 23:59:59"),
    ] {
        let request = format!("{request} HTTP/1.1\r\n\r\n");
        conn.front_end.read_requests(request.as_bytes(), ReadContext { now, ..NOW });
        assert!(conn.take_output().contains(&format!("\r\nDate: {date} GMT\r\n")), "{request}");
    }
}

#[test]
fn head_has_the_length_but_not_the_body() {
    let mut conn = Connection::new();
    let header = conn.send_request("HEAD /kv/k HTTP/1.0\r\n\r\n");
    let head = conn.deliver_values(&header, &[b"abc"]);
    assert!(head.ends_with("\r\n\r\n") && head.contains("Connection: close"), "{head}");
    assert!(head.contains(&format!("{}\r\n", r#"{"value":"abc","context":"Y3R4"}"#.len())));
    assert!(conn.front_end.is_closed());
}

#[test]
fn errors_of_the_node_have_a_status_and_a_text() {
    for (code, status) in [
        (ErrorCode::InvalidArgument, 400),
        (ErrorCode::ValueTooLarge, 413),
        (ErrorCode::Busy, 429),
        (ErrorCode::NotEnoughReplicas, 503),
        (ErrorCode::InDoubt, 504),
        (ErrorCode::DiskFull, 507),
    ] {
        let mut conn = Connection::new();
        let header = conn.send_request("DELETE /kv/k HTTP/1.1\r\n\r\n");
        let error = ErrorReply { retry_after_ms: 1500, text: "details" };
        let response = conn.deliver_reply(&header, code.into(), |body| error.write(body));
        let (found, body) = parse_response(&response);
        assert_eq!(found, status);
        let text = body["error"].as_str().unwrap();
        assert!(text.contains(code.text()) && text.contains("details"), "{text}");
        assert_eq!(text.starts_with("may have been applied"), status == 504);
        assert_eq!(response.contains("\r\nRetry-After: 2\r\n"), matches!(status, 429 | 503));
    }
}

#[test]
fn invalid_requests_are_refused_with_the_reason() {
    let put =
        |body: &str| format!("PUT /kv/k HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let long_key = format!("GET /kv/{} HTTP/1.1\r\n\r\n", "k".repeat(65));
    let large_value = put(&format!(r#"{{"value":"{}"}}"#, "v".repeat(4097)));
    for (request, status, reason, is_fatal) in [
        ("GET /key/a HTTP/1.1\r\n\r\n", 400, "/kv/{key}", false),
        ("POST /kv/a HTTP/1.1\r\n\r\n", 405, "PUT", false),
        ("GET /kv/a HTTP/1.1\r\nR: most\r\n\r\n", 400, "quorum", false),
        ("GET /kv/a HTTP/1.1\r\nDeadline: 5\r\n\r\n", 400, "500ms", false),
        ("GET /kv?perfix=a HTTP/1.1\r\n\r\n", 400, "perfix", false),
        ("GET /kv?limit=0 HTTP/1.1\r\n\r\n", 400, "1 to 10000", false),
        ("GET /kv/a%2 HTTP/1.1\r\n\r\n", 400, "hex", false),
        ("GET /kv/a HTTP/1.1\r\nHost: evil.example\r\n\r\n", 400, "host name", false),
        ("DELETE /kv/a?b HTTP/1.1\r\n\r\n", 400, "%3F", false),
        ("DELETE /kv/ HTTP/1.1\r\n\r\n", 400, "empty", false),
        (&put("hello"), 400, "application/octet-stream", false),
        (&put(r#"{"value":1}"#), 400, "expected a string", false),
        (&put(r#"{"context":"Y3R4"}"#), 400, "DELETE", false),
        (&put(r#"{"value":"a","contxt":"Y3R4"}"#), 400, "contxt", false),
        (&put(r#"{"value":"a","context":"%"}"#), 400, "context", false),
        (&long_key, 413, "64", false),
        (&large_value, 413, "4096", false),
        ("PUT /kv/a HTTP/1.1\r\nContent-Length: 999999\r\n\r\n", 413, "exceeds", true),
        (
            "PUT /kv/a HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
            400,
            "repeated",
            true,
        ),
        (
            "PUT /kv/a HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
            400,
            "exclude",
            true,
        ),
        ("PUT /kv/a HTTP/1.1\r\nTransfer-Encoding: gzip\r\n\r\n", 501, "chunked", true),
        ("\x16\x03\x01\x02\r\n\r\n", 400, "not an HTTP request", true),
    ] {
        let mut conn = Connection::new();
        assert!(conn.send_bytes(request).is_empty(), "{request}");
        let (found, body) = parse_response(&conn.take_output());
        assert_eq!(found, status, "{request}: {body}");
        assert!(body["error"].as_str().unwrap().contains(reason), "{request}: {body}");
        assert_eq!(conn.front_end.is_closed(), is_fatal, "{request}");
        assert!(conn.input.is_empty(), "{request}");
    }
    let mut conn = Connection::new();
    conn.send_bytes(format!("GET /kv/a HTTP/1.1\r\nX: {}", "x".repeat(30 << 10)));
    assert_eq!(parse_response(&conn.take_output()).0, 431);
}

#[test]
fn chunked_body_is_joined() {
    let mut conn = Connection::new();
    let head =
        "PUT /kv/k HTTP/1.1\r\nTransfer-Encoding: chunked\r\nContent-Type: text/plain\r\n\r\n";
    let body = "3\r\nabc\r\n2;ext=1\r\nde\r\n0\r\nTrailer: x\r\n\r\n";
    let bytes: Vec<u8> =
        format!("{head}{body}").bytes().flat_map(|byte| conn.send_bytes([byte])).collect();
    let frame = parse_frames(&bytes)[0];
    assert!(
        matches!(Request::decode(&frame, &LIMITS), Ok(Request::Put(put)) if put.value == b"abcde")
    );
    conn.deliver_written(&frame.header);
    // The framing of one-byte chunks exceeds the limit on wire bytes.
    conn.send_bytes(format!("{head}{}", "1\r\nx\r\n".repeat(20_000)));
    assert_eq!(parse_response(&conn.take_output()).0, 413);
}

#[test]
fn ambiguous_length_of_a_chunk_is_refused() {
    let head = "PUT /kv/k HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";
    let smuggled = "\r\nGET /kv/secret HTTP/1.1\r\n\r\n";
    for line in [
        "",
        ";ext",
        " 0",
        "+0",
        "0x0",
        "0 0",
        "0\u{b}",
        "0;a\nb",
        "0;a\rb",
        "0\n",
        "10000000000000000",
    ] {
        let mut conn = Connection::new();
        assert!(conn.send_bytes(format!("{head}{line}\r\n{smuggled}")).is_empty(), "{line:?}");
        assert_eq!(parse_response(&conn.take_output()).0, 400, "{line:?}");
        assert!(conn.front_end.is_closed(), "{line:?}");
    }
}

#[test]
fn continue_is_sent_once_and_in_order() {
    let mut conn = Connection::new();
    let first = conn.send_bytes("GET /kv/a HTTP/1.1\r\n\r\n");
    let put = "PUT /kv/b HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 12\r\n\r\n";
    assert!(conn.send_bytes(put).is_empty() && conn.take_output().is_empty());
    let header = parse_frames(&first)[0].header;
    let output = conn.deliver_values(&header, &[b"a"]);
    assert!(output.ends_with("HTTP/1.1 100 Continue\r\n\r\n"), "{output}");
    assert!(conn.send_bytes(r#"{"value":"#).is_empty() && conn.take_output().is_empty());
    assert_eq!(parse_frames(&conn.send_bytes(r#"""}"#)).len(), 1);
    let large = put.replace("12", "999999");
    let mut conn = Connection::new();
    conn.send_bytes(large);
    assert_eq!(parse_response(&conn.take_output()).0, 413);
}

#[test]
fn pipelined_requests_for_one_key_run_one_after_the_other() {
    let mut conn = Connection::new();
    let put = "PUT /kv/a HTTP/1.1\r\nContent-Length: 13\r\n\r\n{\"value\":\"1\"}";
    let get = |key: &str| format!("GET /kv/{key} HTTP/1.1\r\n\r\n");
    let bytes = conn.send_bytes([&get("b"), put, &get("c"), &get("a")].concat());
    let started = parse_frames(&bytes);
    assert_eq!(
        started.iter().map(|f| f.header.op).collect::<Vec<_>>(),
        [Op::Get, Op::Put, Op::Get]
    );
    assert!(conn.front_end.is_blocked(), "GET a waits");
    let get_c = conn.deliver_values(&started[2].header, &[b"c"]);
    assert_eq!(get_c, "", "the replies before it are missing");
    conn.deliver_written(&started[1].header);
    assert_eq!(parse_frames(&conn.send_bytes("")).len(), 1, "GET a follows its PUT");
    assert!(!conn.front_end.is_blocked());
    let all = conn.deliver_values(&started[0].header, &[b"b"]);
    assert_eq!(all.matches("HTTP/1.1 200 OK").count(), 3);
    assert!(all.find(r#""b""#) < all.find(r#""c""#), "{all}");
}

#[test]
fn listing_continues_until_the_limit() {
    let mut conn = Connection::new();
    let bytes = conn.send_bytes("GET /kv?prefix=a+b%2F&limit=3 HTTP/1.1\r\n\r\n");
    let page = |body: &mut Vec<u8>, keys: &[&[u8]], cursor: &[u8]| {
        let mut page = ListPageWriter::new(body);
        for key in keys {
            page.push(ListEntry { key, siblings: 1, bytes: 5, hlc: Hlc(1) });
        }
        page.finish(|into| into.extend_from_slice(cursor));
    };
    let first = parse_frames(&bytes)[0];
    let list = |page_limit, cursor| {
        Ok(Request::List(ListBody { page_limit, credit: 1, prefix: b"a b/", cursor }))
    };
    assert_eq!(Request::decode(&first, &LIMITS), list(3, b""));
    assert_eq!(
        conn.deliver_reply(&first.header, Status::Ok, |body| page(body, &[b"a b/1"], b"next")),
        ""
    );
    let bytes = encode_frames(conn.front_end.take_requests().iter());
    let second = parse_frames(&bytes)[0];
    assert_eq!(Request::decode(&second, &LIMITS), list(2, b"next"));
    let response = conn.deliver_reply(&second.header, Status::Ok, |body| {
        page(body, &[b"a b/2", b"\xff"], b"last")
    });
    let keys = json!([
        {"key": "a b/1", "siblings": 1, "bytes": 5},
        {"key": "a b/2", "siblings": 1, "bytes": 5},
        {"key": "/w==", "encoding": "base64", "siblings": 1, "bytes": 5},
    ]);
    let cursor = URL_SAFE_NO_PAD.encode("last");
    assert_eq!(parse_response(&response), (200, json!({"keys": keys, "cursor": cursor})));
    let next =
        conn.send_bytes(format!("GET /kv?prefix=a%20b/&limit=2&cursor={cursor} HTTP/1.1\r\n\r\n"));
    assert_eq!(Request::decode(&parse_frames(&next)[0], &LIMITS), list(2, b"last"));
}

fn generate_request() -> impl Strategy<Value = Vec<u8>> {
    let get = "[a-c]{1,2}".prop_map(|key| format!("GET /kv/{key} HTTP/1.1\r\n\r\n"));
    let put = ("[a-c]{1,2}", "[ -!#-Z]{0,40}").prop_map(|(key, value)| {
        let body = format!(r#"{{"value":"{value}"}}"#);
        let len = body.len();
        format!("PUT /kv/{key} HTTP/1.1\r\nContent-Length: {len}\r\n\r\n{body}")
    });
    let chunked =
        ("[a-c]{1,2}", prop::collection::vec("[a-z]{1,9}", 0..4)).prop_map(|(key, parts)| {
            let head = "Transfer-Encoding: chunked\r\nContent-Type: text/plain";
            let chunk = |part: &String| format!("{:x}\r\n{part}\r\n", part.len());
            let chunks: String = parts.iter().map(chunk).collect();
            format!("\r\nPUT /kv/{key} HTTP/1.1\r\n{head}\r\n\r\n{chunks}0\r\n\r\n")
        });
    let invalid = Just("GET /nothing HTTP/1.1\r\nR: 1\r\n\r\n".to_owned());
    prop_oneof![get, put, chunked, invalid].prop_map(String::into_bytes)
}

/// Replies to every request at once. Returns the request frames and the client's output.
fn serve_input(pieces: &[&[u8]]) -> (Vec<u8>, String) {
    let mut conn = Connection::new();
    let mut all = Vec::new();
    let mut output = String::new();
    for piece in pieces {
        let mut bytes = conn.send_bytes(piece);
        while !bytes.is_empty() {
            for frame in parse_frames(&bytes) {
                let body = |body: &mut Vec<u8>| match frame.header.op {
                    Op::Get => write_siblings(body, &[b"v"]),
                    _ => PutReply::write(body, Hlc(1), |_| {}),
                };
                output += &conn.deliver_reply(&frame.header, Status::Ok, body);
            }
            all.append(&mut bytes);
            bytes = conn.send_bytes("");
        }
        output += &conn.take_output();
    }
    assert!(conn.input.is_empty());
    (all, output)
}

proptest! {
    #[test]
    fn split_input_gives_the_same_responses(
        requests in prop::collection::vec(generate_request(), 1..8),
        cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..6),
    ) {
        let bytes = requests.concat();
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len())).collect();
        cuts.extend([0, bytes.len()]);
        cuts.sort_unstable();
        let pieces: Vec<&[u8]> = cuts.windows(2).map(|cut| &bytes[cut[0]..cut[1]]).collect();
        prop_assert_eq!(serve_input(&[&bytes]), serve_input(&pieces));
    }

    #[test]
    fn damaged_requests_cause_no_panic(
        requests in prop::collection::vec(generate_request(), 1..4),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = requests.concat();
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        fuzz::check_http_stream(&bytes);
    }

    #[test]
    fn arbitrary_bytes_cause_no_panic(
        start in prop::sample::select(vec![
            "", "GET /kv/", "PUT /kv/k HTTP/1.1\r\n",
            "PUT /kv/k HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n",
        ]),
        bytes in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        fuzz::check_http_stream(&[start.as_bytes(), &bytes].concat());
    }
}

#[test]
fn get_with_repeated_headers_decodes_like_a_parsed_one() {
    let forms = [
        ("GET /kv/", " HTTP/1.1\r\n\r\n"),
        ("GET /ks/a/kv/", " HTTP/1.1\r\nR: 2\r\nAccept: application/octet-stream\r\n\r\n"),
        ("GET http://a/kv/", " HTTP/1.1\r\nContent-Length: 1\r\n\r\nx"),
        ("\r\nGET /kv/", " HTTP/1.1\r\nR: 1\r\n\r\n"),
        ("GET /kv/", " HTTP/1.0\r\nConnection: keep-alive\r\n\r\n"),
        ("HEAD /kv/", " HTTP/1.1\r\n\r\n"),
    ];
    let exchange = |conn: &mut Connection, (start, end): (&str, &str), key: &[u8]| {
        let sent = conn.send_bytes([start.as_bytes(), key, end.as_bytes()].concat());
        let response = match parse_frames(&sent).first() {
            None => conn.take_output(),
            Some(get) => conn.deliver_reply(&get.header, Status::NotFound, |body| {
                GetReplyWriter::new(body).finish(|_| {});
            }),
        };
        (sent, response)
    };
    let keys = (0..=u8::MAX).map(|byte| vec![b'a', byte, b'4', b'1']);
    for key in keys.chain([0, 64, 65].map(|len| vec![b'k'; len])) {
        for form in forms {
            let [repeated, changed, parsed] = [form, forms[0], forms[5]].map(|previous| {
                let mut conn = Connection::new();
                exchange(&mut conn, previous, b"first");
                exchange(&mut conn, form, &key)
            });
            assert_eq!([&repeated, &changed], [&parsed; 2], "{form:?}, {key:?}");
        }
    }
}

/// A PUT, a PATCH and a DELETE with a further header.
fn build_writes(header: &str) -> [String; 3] {
    [("PUT", r#"{"value":"v"}"#), ("PATCH", r#"{"increment":1}"#), ("DELETE", "{}")].map(
        |(method, body)| {
            let len = body.len();
            format!("{method} /kv/k HTTP/1.1\r\n{header}\r\nContent-Length: {len}\r\n\r\n{body}")
        },
    )
}

#[test]
fn write_with_a_header_that_cannot_be_honored_is_refused() {
    for (name, value, status) in [
        ("If-Match", "*\r\nIf-None-Match: *", 400),
        ("If-Match", &format!("\"{}\"\r\nIf-Match: \"{}\"", "A".repeat(72), "B".repeat(72)), 400),
        ("If-None-Match", "\"1\"", 400),
        ("If-Unmodified-Since", "Sat, 29 Oct 1994 19:43:31 GMT", 400),
        ("If", "([\"1\"])", 400),
        ("Content-Range", "bytes 0-12/100", 400),
        ("Content-Encoding", "gzip", 415),
        ("Content-Encoding", "identity\r\nContent-Encoding: br", 415),
    ] {
        let header = format!("{}: {value}", name.to_lowercase());
        let mut conn = Connection::new();
        for write in build_writes(&header) {
            assert!(conn.send_bytes(&write).is_empty(), "{write}");
            let response = conn.take_output();
            assert_eq!(parse_response(&response).0, status, "{write}");
            assert!(response.contains(&format!("header {name} ")), "{response}");
            assert_eq!(response.contains("\r\nAccept-Encoding: identity\r\n"), status == 415);
        }
        let read = format!("GET /kv/k HTTP/1.1\r\n{header}\r\n{header}\r\n\r\n");
        assert_eq!(parse_frames(&conn.send_bytes(read)).len(), 1);
    }
}

#[test]
fn headers_without_a_meaning_for_a_write_are_ignored() {
    let headers = "Content-Encoding: Identity\r\nContent-Encoding: UTF-8\r\nRange: bytes=0-1\r\n\
                   If-Range: \"1\"\r\nIf-Modified-Since: 0\r\nCache-Control: no-cache";
    let without_body = "DELETE /kv/k HTTP/1.1\r\nContent-Encoding: gzip\r\n\r\n".to_owned();
    for write in build_writes(headers).into_iter().chain([without_body]) {
        assert_eq!(parse_frames(&Connection::new().send_bytes(&write)).len(), 1, "{write}");
    }
}

#[test]
fn responses_forbid_caching() {
    let mut conn = Connection::new();
    let mut responses = Vec::new();
    let values: [&[u8]; 2] = [b"milk", b"tea"];
    for count in 0..=2 {
        let header = conn.send_request("GET /kv/k HTTP/1.1\r\n\r\n");
        responses.push(conn.deliver_values(&header, &values[..count]));
    }
    for request in ["POST /kv/k", "GET /"] {
        conn.send_bytes(format!("{request} HTTP/1.1\r\n\r\n"));
        responses.push(conn.take_output());
    }
    for response in responses {
        assert_eq!(response.matches("\r\nCache-Control: no-store\r\n").count(), 1, "{response}");
    }
}

#[test]
fn conditions_of_a_read_choose_its_status() {
    let mut conn = Connection::new();
    for (header, values, status) in [
        ("If-None-Match: \"Y3R4\"", 1, 304),
        ("If-None-Match: \"Y3R4\"", 1, 304),
        ("If-None-Match: \"a,b\"\r\nIf-None-Match: W/\"Y3R4\"", 1, 304),
        ("If-None-Match: \"Y3R4.all\"", 1, 200),
        ("If-None-Match: *", 1, 304),
        ("If-None-Match: *", 2, 300),
        ("If-Match: *", 0, 404),
        ("If-Match: \"a\", \"Y3R4\"", 1, 200),
        ("If-Match: W/\"Y3R4\"\r\nIf-None-Match: *", 1, 412),
        ("Linearizable: true", 1, 200),
    ] {
        let sent = conn.send_request(format!("GET /kv/k HTTP/1.1\r\n{header}\r\n\r\n"));
        assert_eq!(sent.flags.contains(RequestFlags::LINEARIZABLE), header.ends_with("true"));
        let response = conn.deliver_values(&sent, &vec![&b"v"[..]; values]);
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{header}: {response}");
        let tag = response.lines().find_map(|line| line.strip_prefix("ETag: "));
        assert_eq!(tag, [None, Some("\"Y3R4\""), Some("\"Y3R4.all\"")][values]);
        assert_eq!(response.ends_with("\r\n\r\n"), status == 304);
    }
}

#[test]
fn condition_that_cannot_be_tested_is_refused() {
    for (request, header) in [
        ("DELETE /kv/k", "If-Match: Y3R4"),
        ("DELETE /kv/k", "If-None-Match:"),
        ("DELETE /kv/k", "If-Match: *\r\nContext: Y3R4"),
        ("GET /kv/k", "Linearizable: yes"),
        ("GET /kv", "Linearizable: true"),
        ("GET /watch", "If-Match: \"1\""),
    ] {
        let mut conn = Connection::new();
        assert!(conn.send_bytes(format!("{request} HTTP/1.1\r\n{header}\r\n\r\n")).is_empty());
        assert_eq!(parse_response(&conn.take_output()).0, 400, "{header}");
    }
}

#[test]
fn pipelined_conditional_writes_wait_for_each_other_even_on_one_node() {
    let mut front_end = Connection::new().front_end;
    let writes = build_writes("If-Match: *\r\nIf-Unmodified-Since: 0").concat();
    front_end.read_requests(writes.as_bytes(), ReadContext { writes_are_ordered: true, ..NOW });
    assert_eq!(parse_frames(&encode_frames(front_end.take_requests().iter())).len(), 1);
}

#[test]
fn lifetime_is_read_as_people_type_it() {
    let valid = [("30", 30_000), ("0.5", 500), ("1.5h", 5_400_000), ("2 minutes", 120_000)];
    let valid = valid.map(|(text, millis)| (text, Some(Expiry(NOW.now / 1000 + millis))));
    let invalid = ["0", "-1", "nan", "inf", "1e30", "1M", ""].map(|text| (text, None));
    for (text, expiry) in valid.into_iter().chain(invalid) {
        let bytes = Connection::new().send_bytes(&build_writes(&format!("TTL: {text}"))[0]);
        assert_eq!(
            parse_frames(&bytes).first().map(|put| put.header.resolve_expiry(|| NOW.now).unwrap()),
            expiry,
            "{text}"
        );
    }
}

#[test]
fn byte_order_mark_is_skipped_in_json_and_kept_in_a_raw_value() {
    let send = |method: &str, content_type: &str, body: &str| {
        let head = format!("Content-Type: {content_type}\r\nContent-Length: {}", body.len());
        Connection::new().send_bytes(format!("{method} /kv/k HTTP/1.1\r\n{head}\r\n\r\n{body}"))
    };
    for (method, body) in
        [("PUT", r#"{"value":"v"}"#), ("PATCH", r#"{"increment":1}"#), ("DELETE", "{}")]
    {
        assert_eq!(send(method, "", &format!("\u{feff}{body}\r\n")), send(method, "", body));
    }
    assert!(send("PUT", "text/plain", "\u{feff}v").ends_with("\u{feff}v".as_bytes()));
    let mut conn = Connection::new();
    conn.send_bytes(b"PUT /kv/k HTTP/1.1\r\nContent-Length: 6\r\n\r\n\xff\xfe{\0}\0");
    assert!(conn.take_output().contains("UTF-16"));
}

#[test]
fn unknown_keyspace_is_named() {
    let mut conn = Connection::new();
    for (name, path) in [("carts", "kv/a"), ("users", "kv"), ("carts", "kv/b"), ("logs", "watch")] {
        let bytes = conn.send_bytes(format!("GET /ks/{name}/{path} HTTP/1.1\r\n\r\n"));
        let status = ErrorCode::UnknownKeyspace.into();
        let response = conn.deliver_reply(&parse_frames(&bytes)[0].header, status, |_| {});
        assert!(response.contains(name), "{response}");
    }
}
