//! More large requests and values at once than the client buffers hold.

use std::time::Duration;

use coronet_front_end::FrontEndProtocol;
use coronet_net::codec::{Hello, Request};
use coronet_net::{ErrorCode, Status};
use coronet_ring::CoreId;
use coronet_server::node::ConnKind;

use crate::stepped::support::{Conn, TestNode, build_config};
use crate::support::{BUSY, build_put};

const VALUE_BYTES: usize = 60_000;
/// So many values fit the buffers.
const ROOM: usize = 4;

fn start_node(cores: u16) -> TestNode {
    let mut config = build_config(cores);
    config.limits.max_value_bytes = 60 << 10;
    config.limits.max_buffered_bytes = 256 << 10;
    TestNode::with(config)
}

fn encode_put(conn: &Conn<'_>, key: &[u8]) -> Vec<u8> {
    conn.encode(&build_put(key, &vec![7; VALUE_BYTES]), 1)
}

/// Each client sends all but the last byte of a PUT, which is returned.
fn start_uploads(node: &TestNode, count: usize) -> Vec<(Conn<'_>, u8)> {
    let start = |key| {
        let conn = node.connect_client(0);
        let mut frame = encode_put(&conn, &[key as u8]);
        let last = frame.pop().unwrap();
        frame.chunks(7001).for_each(|piece| conn.send_bytes(piece));
        (conn, last)
    };
    (0..count).map(start).collect()
}

fn take_statuses(node: &TestNode, conn: &Conn<'_>) -> Vec<Status> {
    node.settle();
    let statuses = conn.take_statuses();
    conn.core().on_output_sent(conn.id);
    statuses
}

#[track_caller]
fn finish_uploads(node: &TestNode, uploads: Vec<(Conn<'_>, u8)>, expected: Status) {
    for (conn, last) in uploads {
        conn.send_bytes(&[last]);
        assert_eq!(take_statuses(node, &conn), [expected]);
    }
}

fn count_evictions(node: &TestNode) -> u64 {
    node.shard().stats().node.connections_evicted
}

#[test]
fn uploads_beyond_the_buffers_are_busy_and_the_admitted_ones_finish() {
    let node = start_node(1);
    for (at, (conn, last)) in start_uploads(&node, 20).into_iter().enumerate() {
        conn.send_bytes(&[last]);
        let expected = if at < ROOM { [Status::Ok; 2] } else { [BUSY, Status::NotFound] };
        assert_eq!([take_statuses(&node, &conn)[0], conn.get(&[at as u8]).status()], expected);
        conn.core().on_output_sent(conn.id);
    }
    assert_eq!(count_evictions(&node), 0);
}

#[test]
fn damaged_upload_is_not_refused_under_its_id() {
    let node = start_node(1);
    let (conn, last) = start_uploads(&node, ROOM + 1).pop().unwrap();
    conn.send_bytes(&[!last]);
    assert_eq!(take_statuses(&node, &conn), [Status::Error(ErrorCode::BadFrame)]);
    assert!(conn.take_state().close_after);
}

/// Replaces the bytes that the node ignores, as the shell does. Returns their number.
fn send_with_zeros(conn: &Conn<'_>, bytes: &[u8], piece_bytes: usize) -> usize {
    let send = |piece: &[u8]| {
        let ignored = conn.shard().count_ignored_bytes(conn.id).min(piece.len());
        assert!(ignored == 0 || conn.shard().measure_rest(conn.id).is_some());
        conn.send_bytes(&[&vec![0; ignored], &piece[ignored..]].concat());
        ignored
    };
    bytes.chunks(piece_bytes).map(send).sum()
}

#[test]
fn refused_upload_is_ignored_only_with_the_next_of_ascending_ids() {
    for (feature, gap, expected) in [
        (Hello::ASCENDING_IDS, false, true),
        (Hello::ASCENDING_IDS, true, false),
        (0, false, false),
    ] {
        let node = start_node(1);
        let conn = node.connect_client(0);
        let mut hello = Hello::new(CoreId::ANY, "test");
        hello.features |= feature;
        conn.call(&Request::Hello(hello));
        start_uploads(&node, ROOM);
        for _ in 0..2 {
            if gap {
                conn.header();
            }
            assert_eq!(send_with_zeros(&conn, &encode_put(&conn, b"k"), 4099) > 0, expected);
            assert_eq!(take_statuses(&node, &conn), [BUSY]);
        }
        assert_eq!(conn.get(b"k").status(), Status::NotFound);
    }
}

#[test]
fn stalled_uploads_give_way_and_are_busy() {
    let node = start_node(1);
    let stalled = start_uploads(&node, ROOM);
    node.tick_after(Duration::from_secs(1));
    finish_uploads(&node, start_uploads(&node, ROOM), Status::Ok);
    for (conn, last) in stalled {
        conn.send_bytes(&[last]);
        assert_eq!(take_statuses(&node, &conn), [BUSY]);
        assert_eq!(conn.get(b"other").status(), Status::NotFound);
    }
    assert_eq!(count_evictions(&node), 0);
}

/// The value would write the key if its remainder were taken for requests.
#[test]
fn stalled_upload_of_a_front_end_is_busy_and_skipped_whole() {
    let value = "SET k 12\r\n".repeat(VALUE_BYTES / 10);
    let resp = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${VALUE_BYTES}\r\n{value}\r\nGET k\r\n");
    let head = "/kv/k HTTP/1.1\r\nHost: localhost\r\n";
    let http = format!("PUT {head}Content-Length: {VALUE_BYTES}\r\n\r\n{value}GET {head}\r\n");
    for (protocol, text, absent) in
        [(FrontEndProtocol::Resp, resp, "$-1"), (FrontEndProtocol::Http, http, "HTTP/1.1 404")]
    {
        let node = start_node(1);
        let conn = node.connect_as(0, ConnKind::FrontEnd(protocol));
        let (start, rest) = text.split_at(VALUE_BYTES - 5000);
        start.as_bytes().chunks(7001).for_each(|piece| conn.send_bytes(piece));
        node.tick_after(Duration::from_secs(1));
        start_uploads(&node, ROOM);
        let replies = conn.exchange_text(rest);
        assert!(replies.contains("not applied") && replies.contains(absent), "{replies}");
        assert_eq!((count_evictions(&node), conn.take_state().close_after), (0, false));
    }
}

#[test]
fn uploads_that_wait_for_the_node_do_not_give_way() {
    let node = start_node(1);
    let uploads = start_uploads(&node, ROOM);
    node.advance_time(Duration::from_millis(900));
    uploads.iter().for_each(|(conn, _)| conn.shard().on_input_delayed(conn.id));
    node.tick_after(Duration::from_millis(900));
    start_uploads(&node, ROOM);
    finish_uploads(&node, uploads, Status::Ok);
}

#[test]
fn pipeline_that_waits_for_the_node_is_neither_stalled_nor_evicted() {
    let node = start_node(2);
    let conn = node.connect_client(0);
    let shard = conn.shard();
    assert_eq!((shard.measure_rest(conn.id), shard.is_paused(conn.id)), (None, false));
    (0..10).for_each(|salt| conn.send_bytes(&encode_put(&conn, &node.find_key(1, salt))));
    assert_eq!(shard.measure_rest(conn.id), Some(Duration::ZERO));
    assert!(shard.is_paused(conn.id) && conn.take_state().paused);
    node.advance_time(Duration::from_secs(2));
    conn.core().tick();
    assert_eq!(conn.core().next_dirty(), None, "an evicted connection is dirty");
    let statuses = Vec::from_iter((0..10).flat_map(|_| take_statuses(&node, &conn)));
    assert_eq!((statuses, count_evictions(&node)), (vec![Status::Ok; 10], 0));
}

/// Returns the replies of a node without room, and whether it then closes the connection.
fn send_in_pieces(protocol: FrontEndProtocol, text: &str, piece_bytes: usize) -> (String, bool) {
    let node = start_node(1);
    let conn = node.connect_as(0, ConnKind::FrontEnd(protocol));
    start_uploads(&node, ROOM);
    let ignored = send_with_zeros(&conn, text.as_bytes(), piece_bytes);
    assert!(ignored > VALUE_BYTES / 2 || text.contains("chunked"), "{ignored}");
    let replies = conn.exchange_text("");
    assert_eq!(count_evictions(&node), 0);
    (replies, conn.take_state().close_after)
}

/// The value would write the key if it were taken for commands.
#[test]
fn refused_redis_command_is_skipped_whole_and_discards_its_transaction() {
    let value = format!("${VALUE_BYTES}\r\n{}\r\n", "SET k 12\r\n".repeat(VALUE_BYTES / 10));
    let write = format!("*5\r\n$4\r\nMSET\r\n$1\r\nk\r\n{value}$1\r\nk\r\n{value}");
    let text = format!("PING\r\n{write}MULTI\r\nSET k 1\r\n{write}EXEC\r\nGET k\r\n");
    for piece_bytes in [1, 3, 4099, 16 << 10] {
        let (replies, is_closed) = send_in_pieces(FrontEndProtocol::Resp, &text, piece_bytes);
        let expected =
            ["+PONG", "not applied", "+OK", "+QUEUED", "not applied", "-EXECABORT", "$-1"];
        assert_eq!((replies.lines().count(), is_closed), (expected.len(), false), "{replies}");
        assert!(replies.lines().zip(expected).all(|(line, word)| line.contains(word)), "{replies}");
    }
}

#[test]
fn refused_http_request_gets_429_and_its_body_is_no_request() {
    let get = "GET /kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let body = get.repeat(VALUE_BYTES / get.len());
    let len = body.len();
    for (rest, expected) in [
        (format!("Content-Length: {len}\r\n\r\n{body}"), &["429", "404"][..]),
        (format!("Connection: close\r\nContent-Length: {len}\r\n\r\n{body}"), &["429"]),
        (format!("Transfer-Encoding: chunked\r\n\r\n{len:x}\r\n{body}\r\n0\r\n\r\n"), &["429"]),
    ] {
        for piece_bytes in [1, 4099] {
            let text = format!("PUT /kv/k HTTP/1.1\r\nHost: localhost\r\n{rest}{get}");
            let (replies, is_closed) = send_in_pieces(FrontEndProtocol::Http, &text, piece_bytes);
            let statuses = Vec::from_iter(replies.split("HTTP/1.1 ").skip(1).map(|it| &it[..3]));
            assert_eq!((&statuses[..], is_closed), (expected, expected.len() == 1));
            assert!(replies.contains("Retry-After: 1") && replies.contains("not applied"));
        }
    }
}

#[test]
fn reads_beyond_the_buffers_are_busy_instead_of_evicting_readers() {
    let node = start_node(2);
    for key in [0, 1].map(|owner| node.find_key(owner, 0)) {
        let clients = Vec::from_iter((0..20).map(|_| node.connect_client(0)));
        clients[0].put(&key, &vec![7; VALUE_BYTES]);
        clients.iter().for_each(|conn| conn.send(&conn.header(), &Request::Get { key: &key }));
        let statuses = Vec::from_iter(clients.iter().flat_map(|conn| take_statuses(&node, conn)));
        let count = |status| statuses.iter().filter(|it| **it == status).count();
        assert_eq!([Status::Ok, BUSY].map(count), [ROOM, 20 - ROOM]);
    }
    assert_eq!(count_evictions(&node), 0);
}

#[test]
fn pipeline_of_large_reads_from_memory_waits_for_its_replies_instead_of_being_evicted() {
    let node = start_node(1);
    let conn = node.connect_client(0);
    conn.put(b"k", &vec![7; VALUE_BYTES]);
    conn.send_bytes(&conn.encode(&Request::Get { key: b"k" }, 10));
    assert_eq!(count_evictions(&node), 0);
    let statuses = Vec::from_iter((0..10).flat_map(|_| take_statuses(&node, &conn)));
    assert!(statuses.iter().all(|it| [Status::Ok, BUSY].contains(it)), "{statuses:?}");
    assert_eq!((statuses.len(), statuses[0], count_evictions(&node)), (10, Status::Ok, 0));
}

/// A large set is slow to replace, so its writes queue for the lock of the key.
#[test]
fn writes_that_wait_for_their_key_are_bounded() {
    let node = start_node(1);
    let members = Vec::from_iter((0..1000).map(|it| it.to_string())).join(" ");
    let redis = node.connect_redis(0);
    let clients = Vec::from_iter((0..20).map(|_| node.connect_client(0)));
    for key in ["a", "b"] {
        assert_eq!(redis.exchange_text(format!("SADD {key} {members}\r\n")), ":1000\r\n");
        redis.send_bytes(format!("SADD {key} x\r\n").as_bytes());
        clients.iter().for_each(|conn| conn.send_bytes(&encode_put(conn, key.as_bytes())));
        let refused = clients.iter().flat_map(Conn::take_replies).map(|reply| reply.status());
        assert_eq!(Vec::from_iter(refused), [BUSY; 17]);
        assert_eq!(redis.exchange_text(""), ":1\r\n");
        assert_eq!(clients.iter().flat_map(|conn| take_statuses(&node, conn)).count(), 3);
    }
}

#[test]
fn writes_are_busy_while_64_mib_wait_for_the_core_of_their_keys() {
    let node = TestNode::configured(2, |config| config.limits.max_value_bytes = 60 << 10);
    let clients = [0, 0].map(|core| node.connect_client(core));
    let frame = encode_put(&clients[0], &node.find_key(1, 0));
    (0..1200).for_each(|at| clients[at % 2].send_bytes(&frame));
    let refused = clients.iter().flat_map(Conn::take_replies).filter(|it| it.status() == BUSY);
    assert_eq!(1200 - refused.count(), (64_usize << 20).div_ceil(frame.len()));
}

#[test]
fn large_read_that_has_spent_its_time_in_a_pipeline_is_busy() {
    for (seconds, expected) in [(1, &[Status::NotFound][..]), (8, &[Status::NotFound, BUSY])] {
        let mut config = build_config(2);
        (config.replicas, config.limits.max_in_flight) = (3, 1);
        config.limits.max_value_bytes = 60 << 10;
        let node = TestNode::with(config);
        let (conn, key) = (node.connect_client(0), &node.find_key(0, 0));
        conn.put(key, &vec![7; VALUE_BYTES]);
        conn.send(&conn.header(), &Request::Get { key: &node.find_key(1, 0) });
        conn.send(&conn.header(), &Request::Get { key });
        node.advance_time(Duration::from_secs(seconds));
        node.settle();
        node.pretend_replicas();
        let replies = [(); 2].into_iter().flat_map(|()| conn.take_replies());
        assert_eq!(Vec::from_iter(replies.map(|reply| reply.status())), expected);
    }
}

/// A delay ends the stall without any input, so the upload is not admitted again.
#[test]
fn upload_that_stalls_again_after_a_delay_is_busy_and_not_evicted() {
    let node = start_node(1);
    let stalled = start_uploads(&node, ROOM);
    node.tick_after(Duration::from_secs(1));
    stalled.iter().for_each(|(conn, _)| conn.shard().on_input_delayed(conn.id));
    node.tick_after(Duration::from_secs(1));
    start_uploads(&node, ROOM);
    assert_eq!(count_evictions(&node), 0);
    finish_uploads(&node, stalled, BUSY);
}
