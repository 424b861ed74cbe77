//! Connections with invalid, slow or excessive input.

use std::time::Duration;

use crate::stepped::support::{Conn, TestNode, build_config, decode_values, parse_replies};
use crate::support::BUSY;
use coronet_net::codec::{ErrorReply, Hello, HelloReply, KeyListBuf, Request};
use coronet_net::{ErrorCode, Op, RequestHeader, Status};
use coronet_ring::CoreId;

#[test]
fn hello_is_required_and_returns_the_layout() {
    let node = TestNode::new(2);
    let conn = node.connect(1);
    assert_eq!(conn.call(&Request::Ping(b"x")).body, b"x");
    assert_eq!(conn.get(b"k").status(), Status::Error(ErrorCode::HelloRequired));
    let reply = conn.call(&Request::Hello(Hello::new(CoreId::ANY, "t")));
    let hello = HelloReply::decode(&reply.body).unwrap();
    assert_eq!(hello.core, CoreId(1));
    assert_eq!(hello.partitions, 64);
    assert_eq!(hello.ports.len(), 2);
    assert_eq!(conn.get(b"k").status(), Status::NotFound);
}

/// A value stays readable after `limits.value` was lowered.
#[test]
fn reply_limit_fits_the_largest_stored_object() {
    let mut config = build_config(1);
    config.engine.max_value_bytes = 1 << 20;
    config.limits.max_value_bytes = 16;
    let reply =
        TestNode::with(config).connect(0).call(&Request::Hello(Hello::new(CoreId::ANY, "t")));
    let limits = HelloReply::decode(&reply.body).unwrap().limits;
    assert_eq!(limits.max_value, 16);
    assert!(limits.max_reply > 1 << 20, "{limits:?}");
}

#[test]
fn unsupported_version_closes_the_connection() {
    let node = TestNode::new(1);
    let conn = node.connect(0);
    let hello = Hello { min_version: 7, max_version: 9, ..Hello::new(CoreId::ANY, "t") };
    conn.send(&conn.header(), &Request::Hello(hello));
    let (bytes, _) = conn.take();
    let reply = parse_replies(&bytes).remove(0);
    assert_eq!(reply.status(), Status::Error(ErrorCode::UnsupportedVersion));
    assert!(ErrorReply::decode(&reply.body).unwrap().text.contains("versions 1 to 1"));
    assert!(conn.take_state().close_after);
}

#[test]
fn frames_may_be_split_and_pipelined() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    let mut bytes = Vec::new();
    for n in 0..5_u8 {
        Request::Ping(&[n]).encode(&conn.header(), None, &mut bytes);
    }
    for byte in &bytes[..60] {
        conn.send_bytes(&[*byte]);
    }
    conn.send_bytes(&bytes[60..]);
    let bodies: Vec<_> = conn.take_replies().into_iter().map(|reply| reply.body).collect();
    assert_eq!(bodies, [[0], [1], [2], [3], [4]]);
}

#[test]
fn invalid_request_is_refused_and_the_connection_stays_open() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    let ping = conn.encode(&Request::Ping(b"p"), 1);
    let rewritten = |at: usize, to: u8| {
        let mut bytes = ping.clone();
        bytes[at] = to;
        let crc = crc32c::crc32c(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes
    };
    conn.send_bytes(&rewritten(8, 99)); // version
    conn.send_bytes(&rewritten(9, 200)); // operation
    conn.send(&conn.header(), &Request::Get { key: &vec![1; 2000] });
    conn.send_put(b"k", &[0; 17 << 10]);
    conn.send(&conn.header(), &Request::Get { key: b"" });
    conn.send_bytes(&ping);
    let statuses = conn.take_statuses();
    let expected = [
        Status::Error(ErrorCode::UnsupportedVersion),
        Status::Error(ErrorCode::UnknownOp),
        Status::Error(ErrorCode::KeyTooLarge),
        Status::Error(ErrorCode::ValueTooLarge),
        Status::Error(ErrorCode::InvalidArgument),
        Status::Ok,
    ];
    assert_eq!(statuses, expected);
    assert!(!conn.take_state().close_after);
}

#[test]
fn invalid_framing_closes_the_connection() {
    let node = TestNode::new(1);
    let mut damaged = Vec::new();
    Request::Ping(b"p").encode(&RequestHeader::new(Op::Ping, 1), None, &mut damaged);
    damaged[20] ^= 1;
    for (bytes, code) in [
        (vec![0xff; 100], ErrorCode::FrameTooLarge),
        (vec![1, 0, 0, 0, 9, 9, 9, 9], ErrorCode::BadFrame),
        (damaged, ErrorCode::BadFrame),
    ] {
        let conn = node.connect_client(0);
        conn.send_bytes(&bytes);
        let (out, _) = conn.take();
        assert_eq!(parse_replies(&out)[0].status(), Status::Error(code));
        conn.send_bytes(b"ignored");
        let (out, state) = conn.take();
        assert!(out.is_empty() && state.close_after);
    }
    assert_eq!(node.connect_client(0).get(b"k").status(), Status::NotFound, "others are served");
}

#[test]
fn large_frame_before_hello_is_refused() {
    let node = TestNode::new(1);
    let conn = node.connect(0);
    conn.send_bytes(&(17_u32 << 10).to_le_bytes());
    conn.send_bytes(&[0; 100]);
    assert_eq!(conn.take_replies()[0].status(), Status::Error(ErrorCode::FrameTooLarge));
    assert!(conn.take_state().close_after);
}

#[test]
fn random_bytes_do_not_affect_other_connections() {
    let node = TestNode::new(2);
    let witness = node.connect_client(0);
    witness.put(b"k", b"v");
    let mut rng = node.sim.rng();
    for _ in 0..300 {
        let conn = node.connect(1);
        let mut bytes: Vec<u8> = (0..rng.below(300)).map(|_| rng.below(256) as u8).collect();
        if rng.below(2) == 0 && bytes.len() > 8 {
            // A valid length and checksum reach more of the parser.
            let len = (bytes.len() - 4) as u32;
            bytes[..4].copy_from_slice(&len.to_le_bytes());
            let crc = crc32c::crc32c(&bytes[8..]);
            bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        }
        conn.send_bytes(&bytes);
        conn.take();
        conn.core().disconnect(conn.id);
    }
    assert_eq!(decode_values(&witness.get(b"k")), [b"v"]);
}

#[test]
fn silent_and_stalled_connections_time_out() {
    let node = TestNode::new(1);
    let silent = node.connect(0);
    let stalled = node.connect_client(0);
    let healthy = node.connect_client(0);
    stalled.send_bytes(&[100, 0]);
    node.tick_after(Duration::from_secs(11));
    assert_eq!(silent.take_replies()[0].status(), Status::Error(ErrorCode::HelloRequired));
    assert!(silent.take_state().close_after);
    assert!(!stalled.take_state().close_after);
    node.tick_after(Duration::from_secs(20));
    assert_eq!(stalled.take_replies()[0].status(), Status::Error(ErrorCode::BadFrame));
    assert!(stalled.take_state().close_after);
    assert!(healthy.take().0.is_empty() && !healthy.take_state().close_after);
}

#[test]
fn unread_replies_pause_a_connection_until_they_are_read() {
    let node = TestNode::configured(1, |config| config.limits.max_output_bytes = 10_000);
    let conn = node.connect_client(0);
    conn.put(b"k", &[7; 4000]);
    conn.send_bytes(&conn.encode(&Request::Get { key: b"k" }, 50));
    assert!(conn.core().next_dirty().is_some());
    let mut got = 0;
    let mut paused = 0;
    while got < 50 {
        let (out, state) = conn.take();
        assert!(out.len() < 20_000, "{} bytes waited", out.len());
        assert!(!out.is_empty(), "stuck after {got} replies");
        paused += usize::from(state.paused);
        got += parse_replies(&out).len();
    }
    assert!(paused > 5);
    assert!(!conn.take_state().paused);
}

#[test]
fn requests_in_flight_are_bounded() {
    let node = TestNode::configured(2, |config| config.limits.max_in_flight = 4);
    let conn = node.connect_client(0);
    let key = node.find_key(1, 0);
    for _ in 0..10 {
        conn.send(&conn.header(), &Request::Get { key: &key });
    }
    assert!(conn.take_state().paused, "four wait for the other core");
    assert_eq!(conn.core().in_flight(), 4);
    let mut got = 0;
    while got < 10 {
        node.settle();
        let replies = conn.take_replies();
        assert!(!replies.is_empty() && replies.len() <= 4);
        got += replies.len();
    }
    assert!(!conn.take_state().paused);
}

/// Sends requests while the connection accepts them, then runs the node until all have replies.
fn read_all(node: &TestNode, conn: &Conn<'_>, request: &Request<'_>, count: usize) -> usize {
    (0..count).for_each(|_| conn.send(&conn.header(), request));
    let mut most_in_flight = 0;
    let mut completed = 0;
    while completed < count {
        most_in_flight = most_in_flight.max(conn.core().in_flight());
        node.settle();
        let replies = conn.take_replies();
        assert!(!replies.is_empty(), "stuck after {completed} replies");
        assert!(replies.iter().all(|reply| reply.status() == Status::Ok));
        completed += replies.iter().filter(|reply| !reply.header.has_more()).count();
    }
    most_in_flight
}

#[test]
fn multi_gets_in_flight_are_bounded_by_their_replies() {
    let node = TestNode::configured(2, |config| config.limits.max_in_flight_bytes = 8 << 20);
    let mut keys = KeyListBuf::new();
    assert!(keys.push(&node.find_key(1, 0)));
    let most = read_all(&node, &node.connect_client(0), &Request::MultiGet(keys.as_list()), 10);
    assert_eq!(most, 2, "each may read 4 MiB at once");
}

/// Returns a connection whose replies were small so far, and the keys of a small and a large value.
fn connect_small_reader(node: &TestNode) -> (Conn<'_>, [Vec<u8>; 2]) {
    let conn = node.connect_client(0);
    let [small, large] = [0, 1].map(|salt| node.find_key(1, salt));
    conn.put(&small, b"v");
    conn.put(&large, &[7; 16_000]);
    read_all(node, &conn, &Request::Get { key: &small }, 300);
    (conn, [small, large])
}

#[test]
fn reads_in_flight_are_bounded_by_their_replies() {
    let node = TestNode::configured(2, |config| config.limits.max_in_flight_bytes = 100_000);
    let (conn, [small, large]) = connect_small_reader(&node);
    assert!(read_all(&node, &conn, &Request::Get { key: &small }, 50) > 40);
    conn.get(&large);
    let most = read_all(&node, &conn, &Request::Get { key: &large }, 50);
    assert!((4..8).contains(&most), "{most} reads of 16 kB in flight");
}

#[test]
fn read_without_room_for_its_reply_is_refused_as_busy() {
    let mut config = build_config(2);
    config.limits.max_in_flight_bytes = 100_000;
    config.limits.max_output_bytes = 20_000;
    let node = TestNode::with(config);
    let (conn, [_, large]) = connect_small_reader(&node);
    (0..50).for_each(|_| conn.send(&conn.header(), &Request::Get { key: &large }));
    assert!(conn.core().in_flight() > 40, "small replies are expected");
    node.settle();
    let (bytes, _) = conn.take();
    assert!(bytes.len() < 130_000, "{} bytes waited", bytes.len());
    let replies = parse_replies(&bytes);
    let ok = replies.iter().filter(|reply| reply.status() == Status::Ok).count();
    assert_eq!(ok, 7);
    let busy: Vec<_> = replies.iter().filter(|r| r.status() == BUSY).collect();
    assert_eq!(busy.len(), replies.len() - ok);
    assert!(ErrorReply::decode(&busy[0].body).unwrap().retry_after_ms > 0);
}

#[test]
fn connection_moves_to_the_requested_core_with_its_input() {
    let node = TestNode::new(2);
    let conn = node.connect(0);
    let mut bytes = Vec::new();
    Request::Hello(Hello::new(CoreId(1), "t")).encode(&conn.header(), None, &mut bytes);
    Request::Ping(b"early").encode(&conn.header(), None, &mut bytes);
    conn.send_bytes(&bytes);
    let (out, state) = conn.take();
    assert!(out.is_empty());
    assert_eq!(state.hand_over, Some(CoreId(1)));
    conn.send_bytes(b"");
    let unread = conn.core().release(conn.id);
    let moved = node.connect(1);
    moved.send_bytes(&unread);
    let replies = moved.take_replies();
    assert_eq!(HelloReply::decode(&replies[0].body).unwrap().core, CoreId(1));
    assert_eq!(replies[1].body, b"early");
}

#[test]
fn half_closed_connection_gets_pending_replies() {
    let node = TestNode::new(2);
    let conn = node.connect_client(0);
    conn.send(&conn.header(), &Request::Get { key: &node.find_key(1, 0) });
    conn.core().on_end_of_input(conn.id);
    assert!(!conn.take_state().close_after);
    node.settle();
    let (out, state) = conn.take();
    assert_eq!(parse_replies(&out)[0].status(), Status::NotFound);
    assert!(state.close_after);
}

#[test]
fn replies_to_a_closed_connection_are_dropped() {
    let node = TestNode::new(2);
    let conn = node.connect_client(0);
    conn.send(&conn.header(), &Request::Get { key: &node.find_key(1, 0) });
    conn.send_put(b"k", b"v");
    conn.core().disconnect(conn.id);
    assert_eq!(conn.core().in_flight(), 0);
    node.settle();
    assert_eq!(decode_values(&node.connect_client(0).get(b"k")), [b"v"]);
}
