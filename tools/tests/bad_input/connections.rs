//! Input of hostile or broken clients: truncated, oversized and random frames, unknown versions,
//! thousands of half-open connections. The server must return an error or close the connection, and
//! continue to serve.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use coronet_net::client::blocking::Client;
use coronet_net::codec::{ErrorReply, Hello, HelloReply, PutBody, Request};
use coronet_net::frame::HEADER_BYTES;
use coronet_net::{
    ErrorCode, FrameWriter, Limits, Op, ParseOutcome, ReplyFrame, RequestHeader, Status,
};
use coronet_ring::CoreId;

use crate::support::{Random, Server, expect_success};

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_REPLY_BYTES: u32 = 64 << 20;

/// A connection that can send arbitrary bytes.
struct RawClient {
    stream: TcpStream,
    input: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Reply(u64, Status),
    Closed,
}

impl RawClient {
    fn connect(server: &Server) -> RawClient {
        let stream = TcpStream::connect(&server.addr).unwrap();
        stream.set_read_timeout(Some(REPLY_TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(REPLY_TIMEOUT)).unwrap();
        RawClient { stream, input: Vec::new() }
    }

    fn connect_with_hello(server: &Server) -> (RawClient, HelloReply) {
        let mut client = RawClient::connect(server);
        let hello = Hello::new(CoreId::ANY, "bad input test");
        client.send_bytes(&encode_frame(&Request::Hello(hello), 1));
        let reply = client.read_reply(|reply| {
            assert_eq!(reply.header.status, Status::Ok);
            HelloReply::decode(reply.body).unwrap()
        });
        (client, reply.expect("a reply to HELLO"))
    }

    fn connect_as(server: &Server, with_hello: bool) -> RawClient {
        if with_hello {
            RawClient::connect_with_hello(server).0
        } else {
            RawClient::connect(server)
        }
    }

    /// Ignores errors: the server may have closed the connection.
    fn send_bytes(&mut self, bytes: &[u8]) {
        let _ = self.stream.write_all(bytes);
    }

    fn read_reply<R>(&mut self, read: impl FnOnce(&ReplyFrame<'_>) -> R) -> Option<R> {
        loop {
            if let ParseOutcome::Frame { frame, consumed } =
                ReplyFrame::parse(&self.input, MAX_REPLY_BYTES).expect("a valid reply")
            {
                let result = read(&frame);
                self.input.drain(..consumed);
                return Some(result);
            }
            let mut chunk = [0; 4096];
            match self.stream.read(&mut chunk) {
                Ok(0) => return None,
                Ok(read) => self.input.extend_from_slice(&chunk[..read]),
                Err(e) if e.kind() == ErrorKind::ConnectionReset => return None,
                Err(e) => panic!("no reply: {e}"),
            }
        }
    }

    fn read_outcome(&mut self) -> Outcome {
        let reply = self.read_reply(|reply| {
            if let Status::Error(code) = reply.header.status {
                let error = ErrorReply::decode(reply.body).expect("an error body");
                assert!(!error.text.is_empty(), "{code} without a text");
            }
            Outcome::Reply(reply.header.request_id, reply.header.status)
        });
        reply.unwrap_or(Outcome::Closed)
    }

    /// Reads until the server closes the connection.
    fn drain_replies(&mut self) {
        while self.read_reply(|_| ()).is_some() {}
    }

    fn expect_error(&mut self, bytes: &[u8], code: ErrorCode) {
        self.send_bytes(bytes);
        assert_eq!(self.read_outcome(), Outcome::Reply(9, Status::Error(code)));
    }

    fn ping(&mut self) {
        self.send_bytes(&encode_frame(&Request::Ping(b"still there?"), 77));
        assert_eq!(self.read_outcome(), Outcome::Reply(77, Status::Ok));
    }
}

fn encode_frame(request: &Request<'_>, id: u64) -> Vec<u8> {
    let mut out = Vec::new();
    request.encode(&RequestHeader::new(request.op(), id), None, &mut out);
    out
}

/// Builds a valid frame around an arbitrary body.
fn encode_raw_frame(op: Op, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut frame = FrameWriter::request(&mut out, &RequestHeader::new(op, 9), None);
    frame.body().extend_from_slice(body);
    frame.finish();
    out
}

/// Modifies a frame and updates its checksum.
fn modify_frame(mut frame: Vec<u8>, change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    change(&mut frame);
    let crc = crc32c::crc32c(&frame[8..]);
    frame[4..8].copy_from_slice(&crc.to_le_bytes());
    frame
}

fn encode_put(key: &[u8], value: &[u8]) -> Vec<u8> {
    encode_frame(&Request::Put(PutBody { key, context: &[], value }), 9)
}

fn encode_get(key: &[u8]) -> Vec<u8> {
    encode_frame(&Request::Get { key }, 9)
}

/// Starts a server and stores the value that [`assert_server_works`] checks.
fn start_server() -> (tempfile::TempDir, Server) {
    let scratch = tempfile::tempdir().unwrap();
    let server = Server::start(&scratch.path().join("data"));
    expect_success(&server.addr, &["put", "canary", "alive"]);
    (scratch, server)
}

fn assert_server_works(server: &mut Server) {
    assert!(server.is_running(), "the server ended:\n{}", server.read_log());
    assert_eq!(expect_success(&server.addr, &["get", "canary"]), b"alive");
    expect_success(&server.addr, &["put", "after", "still writable"]);
    assert_eq!(expect_success(&server.addr, &["get", "after"]), b"still writable");
    let log = server.read_log();
    assert!(!log.contains("panicked"), "{log}");
}

#[test]
fn connection_is_usable_after_rejected_requests() {
    let (_scratch, mut server) = start_server();
    let (mut client, hello) = RawClient::connect_with_hello(&server);
    for (frame, code) in [
        (modify_frame(encode_get(b"k"), |f| f[8] = 99), ErrorCode::UnsupportedVersion),
        (modify_frame(encode_get(b"k"), |f| f[9] = 200), ErrorCode::UnknownOp),
        (modify_frame(encode_get(b"k"), |f| f[11] |= 0x40), ErrorCode::InvalidArgument),
    ] {
        client.expect_error(&frame, code);
        client.ping();
    }
    client.expect_error(&encode_raw_frame(Op::Get, &100u32.to_le_bytes()), ErrorCode::BadFrame);
    client.expect_error(&encode_raw_frame(Op::Put, b"\x05"), ErrorCode::BadFrame);
    client.expect_error(&encode_raw_frame(Op::Stats, b"unexpected"), ErrorCode::BadFrame);
    client.expect_error(&encode_get(b""), ErrorCode::InvalidArgument);
    client.ping();
    let Limits { max_key, max_value, .. } = hello.limits;
    let long_key = vec![b'k'; max_key as usize + 1];
    client.expect_error(&encode_get(&long_key), ErrorCode::KeyTooLarge);
    client.expect_error(&encode_put(&long_key, b""), ErrorCode::KeyTooLarge);
    client.ping();
    let long_value = vec![1; max_value as usize + 1];
    client.expect_error(&encode_put(b"k", &long_value), ErrorCode::ValueTooLarge);
    client.ping();
    let forged_context = PutBody { key: b"canary", context: &[9; 40], value: b"gone?" };
    client.expect_error(&encode_frame(&Request::Put(forged_context), 9), ErrorCode::BadContext);
    client.ping();
    assert_server_works(&mut server);
    assert!(server.stop().success());
}

#[test]
fn largest_key_and_value_are_stored() {
    let (_scratch, mut server) = start_server();
    let (mut client, hello) = RawClient::connect_with_hello(&server);
    let Limits { max_key, max_value, .. } = hello.limits;
    let key = vec![b'k'; max_key as usize];
    let value = Random(5).draw_bytes(max_value as usize);
    client.send_bytes(&encode_put(&key, &value));
    assert_eq!(client.read_outcome(), Outcome::Reply(9, Status::Ok));
    client.send_bytes(&encode_get(&key));
    let equal = client.read_reply(|reply| {
        let siblings = coronet_net::codec::GetReply::decode(reply.body).unwrap();
        siblings.iter().next().is_some_and(|sibling| sibling.value == value)
    });
    assert_eq!(equal, Some(true));
    assert_server_works(&mut server);
    assert!(server.stop().success());
}

#[test]
#[ignore = "waits for timers of real nodes"]
fn clients_that_do_not_read_are_disconnected_at_the_memory_limit() {
    const LIMIT: u64 = 8 << 20;
    let scratch = tempfile::tempdir().unwrap();
    let limit = LIMIT.to_string();
    let settings = [("CORONET_MEMORY_CLIENT_BUFFERS", &*limit), ("CORONET_LIMITS_VALUE", "1MiB")];
    let mut server = Server::start_with(&scratch.path().join("data"), &settings);
    let healthy = Client::connect(server.addr.as_str()).unwrap();
    healthy.put(b"canary", b"alive").unwrap();
    healthy.put(b"large", &vec![7; 1 << 20]).unwrap();
    let mut stalled: Vec<_> = (0..100).map(|_| RawClient::connect_with_hello(&server).0).collect();
    // More than the kernel buffers, so that a send stays in flight.
    stalled.iter_mut().for_each(|client| client.send_bytes(&encode_get(b"large").repeat(32)));
    // A socket that the server has closed resets the connection when bytes arrive.
    let is_disconnected = (0..1200).any(|_| {
        std::thread::sleep(Duration::from_millis(50));
        stalled.retain_mut(|client| client.stream.write_all(&encode_get(b"large")).is_ok());
        stalled.len() < 20
    });
    assert!(is_disconnected, "{} clients are still connected", stalled.len());
    let stats = healthy.stats().unwrap();
    assert!(stats.get("node.connections_evicted").unwrap() > 80);
    assert!(stats.get("node.client_buffer_bytes").unwrap() <= 2 * LIMIT);
    assert!(server.read_log().contains("have exceeded memory.client_buffers"));
    assert_server_works(&mut server);
}

#[test]
fn clients_that_pipeline_many_times_the_memory_limit_are_served_or_busy() {
    let scratch = tempfile::tempdir().unwrap();
    let settings = [("CORONET_MEMORY_CLIENT_BUFFERS", "8MiB"), ("CORONET_LIMITS_VALUE", "1MiB")];
    let server = Server::start_with(&scratch.path().join("data"), &settings);
    // With a gap, most clients are still idle when the memory becomes short.
    for (bytes, count, gap_millis) in [(20_000, 50, 0), (20_000, 50, 2), (500_000, 4, 0)] {
        let clients = Vec::from_iter((0..64).map(|_| RawClient::connect_with_hello(&server).0));
        let pipeline = &encode_put(b"k", &vec![7; bytes]).repeat(count);
        let allowed = &[Status::Ok, ErrorCode::Busy.into()].map(|it| Outcome::Reply(9, it));
        std::thread::scope(|scope| {
            for mut client in clients {
                std::thread::sleep(Duration::from_millis(gap_millis));
                scope.spawn(move || {
                    client.send_bytes(pipeline);
                    for outcome in (0..count).map(|_| client.read_outcome()) {
                        assert!(allowed.contains(&outcome), "{bytes} bytes: {outcome:?}");
                    }
                });
            }
        });
    }
    assert!(server.stop().success());
}

fn expect_close(mut client: RawClient, bytes: &[u8], code: ErrorCode) {
    client.send_bytes(bytes);
    // Neither the request id nor the position of the next frame is known.
    assert_eq!(client.read_outcome(), Outcome::Reply(0, Status::Error(code)));
    assert_eq!(client.read_outcome(), Outcome::Closed);
}

#[test]
fn connection_is_closed_after_invalid_frame() {
    let (_scratch, mut server) = start_server();
    // Two lengths are shorter than a header, two exceed the frame limit.
    let lengths = [
        (0, ErrorCode::BadFrame),
        (HEADER_BYTES as u32 - 5, ErrorCode::BadFrame),
        (u32::MAX - 4, ErrorCode::FrameTooLarge),
        (u32::MAX, ErrorCode::FrameTooLarge),
    ];
    for (length, code) in lengths {
        for with_hello in [false, true] {
            let client = RawClient::connect_as(&server, with_hello);
            let mut bytes = encode_get(b"k");
            bytes[..4].copy_from_slice(&length.to_le_bytes());
            expect_close(client, &bytes, code);
        }
    }
    // One flipped bit makes the checksum fail.
    let mut bytes = encode_put(b"canary", b"damaged");
    *bytes.last_mut().unwrap() ^= 1;
    expect_close(RawClient::connect_with_hello(&server).0, &bytes, ErrorCode::BadFrame);
    // Before HELLO a large frame is rejected as soon as its header has arrived.
    let large = encode_put(b"canary", &vec![0; 100 << 10]);
    expect_close(RawClient::connect(&server), &large[..HEADER_BYTES], ErrorCode::FrameTooLarge);
    let mut client = RawClient::connect(&server);
    client.send_bytes(&large);
    client.drain_replies();
    // Before HELLO no other request is accepted.
    let mut client = RawClient::connect(&server);
    client.expect_error(&encode_put(b"canary", b"without HELLO"), ErrorCode::HelloRequired);
    assert_server_works(&mut server);
    assert!(server.stop().success());
}

#[test]
fn truncated_frames_are_ignored() {
    let (_scratch, mut server) = start_server();
    let whole = encode_put(b"canary", b"half");
    for cut in 0..whole.len() {
        let (mut client, _) = RawClient::connect_with_hello(&server);
        client.send_bytes(&whole[..cut]);
    }
    // A frame that arrives byte by byte is valid.
    let (mut client, _) = RawClient::connect_with_hello(&server);
    for byte in encode_put(b"slow", b"but whole") {
        client.stream.write_all(&[byte]).unwrap();
    }
    assert_eq!(client.read_outcome(), Outcome::Reply(9, Status::Ok));
    assert_eq!(expect_success(&server.addr, &["get", "slow"]), b"but whole");
    assert_server_works(&mut server);
    assert!(server.stop().success());
}

#[test]
fn random_input_does_not_stop_the_server() {
    let (_scratch, mut server) = start_server();
    let mut random = Random(0xBAD);
    for round in 0..400 {
        let mut client = RawClient::connect_as(&server, round % 2 != 0);
        for _ in 0..1 + random.draw_below(8) {
            let length = random.draw_below(600) as usize;
            let noise = random.draw_bytes(length);
            match random.draw_below(3) {
                0 => client.send_bytes(&noise),
                // Random bytes in a valid frame reach the decoder of the body.
                1 => {
                    let op = Op::ALL[random.draw_below(Op::ALL.len() as u64) as usize];
                    client.send_bytes(&encode_raw_frame(op, &noise));
                }
                // With a valid checksum, a random header byte reaches the decoder of the header.
                _ => {
                    let at = 8 + random.draw_below(32) as usize;
                    let byte = random.next() as u8;
                    client.send_bytes(&modify_frame(encode_raw_frame(Op::Put, &noise), |f| {
                        f[at] = byte
                    }));
                }
            }
        }
        if round % 3 == 0 {
            // Disconnect without reading the replies.
            continue;
        }
        let _ = client.stream.shutdown(std::net::Shutdown::Write);
        client.drain_replies();
    }
    assert_server_works(&mut server);
    assert!(server.stop().success());
}

/// Raises the limit of open files to the maximum and returns it.
fn raise_open_file_limit() -> u64 {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[test]
fn server_works_with_ten_thousand_half_open_connections() {
    // The server inherits the raised limit.
    let max_files = raise_open_file_limit();
    let (_scratch, mut server) = start_server();
    let count = 10_000.min(max_files.saturating_sub(500));
    eprintln!("{count} connections; {max_files} open files allowed on each side");
    let hello = encode_frame(&Request::Hello(Hello::new(CoreId::ANY, "half open")), 1);
    let mut connections = Vec::new();
    for number in 0..count {
        let stream =
            TcpStream::connect(&server.addr).unwrap_or_else(|e| panic!("connection {number}: {e}"));
        let sent = match number % 3 {
            0 => Ok(()),
            1 => (&stream).write_all(&hello[..7]),
            _ => (&stream).write_all(&[&hello[..], &encode_put(b"never", b"whole")[..20]].concat()),
        };
        sent.unwrap_or_else(|e| panic!("connection {number}: {e}"));
        connections.push(stream);
    }
    assert_server_works(&mut server);
    drop(connections);
    assert_server_works(&mut server);
    assert!(server.stop().success());
}

#[test]
fn client_splits_multi_get_to_fit_small_frames() {
    let dir = tempfile::tempdir().unwrap();
    let limits = [("CORONET_LIMITS_KEY", "1 KiB"), ("CORONET_LIMITS_VALUE", "1 KiB")];
    let server = Server::start_with(dir.path(), &limits);
    let client = Client::connect(server.addr.as_str()).unwrap();
    let keys: Vec<_> = (0..1000).map(|n| format!("{n:0100}")).collect();
    for result in client.multi_get(&keys) {
        assert_eq!(result.unwrap().value().unwrap(), None);
    }
}
