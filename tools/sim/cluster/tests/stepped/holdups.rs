//! Pipelines that wait behind the limits of their connection.

use std::time::Duration;

use coronet_net::codec::{PutBody, Request};
use coronet_net::{RequestHeader, Status};

use crate::stepped::support::{Conn, TestNode, build_config};
use crate::support::BUSY;

const DEADLINE_US: u32 = 8_000_000;
const OVERDUE_TIME: Duration = Duration::from_secs(1);
const VALUE: &[u8] = &[7; 40_000];

/// A connection has room for one request, and that waits for the other core.
fn start_node() -> TestNode {
    let mut config = build_config(2);
    config.limits.max_value_bytes = 60 << 10;
    config.limits.max_in_flight_bytes = 1;
    TestNode::with(config)
}

fn encode(conn: &Conn<'_>, requests: &[(Request<'_>, u32)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (request, deadline_us) in requests {
        let header = RequestHeader { deadline_us: *deadline_us, ..conn.header() };
        request.encode(&header, None, &mut bytes);
    }
    bytes
}

fn take_statuses(conn: &Conn<'_>) -> Vec<Status> {
    let statuses = [conn.take_statuses(), conn.take_statuses()].concat();
    conn.core().on_output_sent(conn.id);
    statuses
}

fn wait(node: &TestNode, conn: &Conn<'_>, time: Duration) -> Vec<Status> {
    node.tick_after(Duration::ZERO);
    node.tick_after(time);
    take_statuses(conn)
}

fn serve_one(node: &TestNode, conn: &Conn<'_>) -> Vec<Status> {
    node.settle();
    take_statuses(conn)
}

#[test]
fn requests_that_have_waited_an_eighth_of_their_time_are_busy_and_not_applied() {
    let node = start_node();
    let conn = node.connect_client(0);
    let keys = [0, 1, 2, 3].map(|salt| node.find_key(1, salt));
    let put = |key, value| (Request::Put(PutBody { key, context: &[], value }), DEADLINE_US);
    let puts = keys.iter().zip([VALUE, VALUE, VALUE, b"v"]).map(|(key, value)| put(key, value));
    let pipeline = encode(&conn, &Vec::from_iter(puts));
    let (start, rest) = pipeline.split_at(pipeline.len() / 2);
    conn.send_bytes(start);
    for is_paused in [true, false] {
        assert_eq!(wait(&node, &conn, OVERDUE_TIME / 2), []);
        assert_eq!(conn.take_state().paused, is_paused);
    }
    rest.chunks(7001).for_each(|piece| conn.send_bytes(piece));
    assert_eq!(take_statuses(&conn), [BUSY; 3]);
    assert_eq!(serve_one(&node, &conn), [Status::Ok]);
    let are_stored = keys.map(|key| conn.get(&key).status() == Status::Ok);
    assert_eq!(are_stored, [true, false, false, false]);
}

#[test]
fn small_requests_go_on_waiting() {
    let node = start_node();
    let conn = node.connect_client(0);
    let put = Request::Put(PutBody { key: &node.find_key(1, 0), context: &[], value: b"v" });
    conn.send_bytes(&encode(&conn, &vec![(put, DEADLINE_US); 3]));
    assert_eq!(wait(&node, &conn, 2 * OVERDUE_TIME), []);
}

#[test]
fn holdup_outlasts_replies_and_ends_when_the_node_has_caught_up() {
    let node = start_node();
    let conn = node.connect_client(0);
    let key = &node.find_key(1, 0);
    let send =
        |count| conn.send_bytes(&encode(&conn, &vec![(Request::Get { key }, DEADLINE_US); count]));
    send(300);
    assert_eq!(wait(&node, &conn, Duration::ZERO), []);
    assert_eq!(serve_one(&node, &conn), [Status::NotFound]);
    assert_eq!(wait(&node, &conn, OVERDUE_TIME / 2), [BUSY; 256]);
    assert_eq!(wait(&node, &conn, Duration::ZERO), [BUSY; 42]);
    send(1);
    assert_eq!(take_statuses(&conn), [BUSY]);
    assert_eq!(serve_one(&node, &conn), [Status::NotFound]);
    assert_eq!(wait(&node, &conn, Duration::ZERO), []);
    // Each waits for the previous one, but none for long.
    send(1);
    for _ in 0..3 {
        send(1);
        assert_eq!(wait(&node, &conn, OVERDUE_TIME / 2), []);
        assert_eq!(serve_one(&node, &conn), [Status::NotFound]);
    }
}

#[test]
fn requests_without_a_deadline_go_on_waiting() {
    let node = start_node();
    let conn = node.connect_client(0);
    let key = &node.find_key(1, 0);
    let pipeline = [DEADLINE_US, 0, 0, 0].map(|deadline_us| (Request::Get { key }, deadline_us));
    conn.send_bytes(&encode(&conn, &pipeline));
    for _ in 0..2 {
        assert_eq!(wait(&node, &conn, 2 * OVERDUE_TIME), []);
        assert!(conn.take_state().paused);
    }
    for count in [2, 1, 1] {
        assert_eq!(serve_one(&node, &conn), vec![Status::NotFound; count]);
    }
}

#[test]
fn reads_behind_a_full_output_are_busy_also_if_they_were_read_ahead() {
    for is_read_ahead in [false, true] {
        let mut config = build_config(1);
        config.limits.max_value_bytes = 60 << 10;
        config.limits.max_output_bytes = 1000;
        config.engine.memtable_bytes = 1 << 20;
        let node = TestNode::with(config);
        let conn = node.connect_client(0);
        conn.put(b"k", VALUE);
        for _ in 0..5 {
            conn.send_bytes(&encode(&conn, &[(Request::Get { key: b"k" }, DEADLINE_US / 2)]));
            assert!(!is_read_ahead || conn.shard().admit_read_ahead(conn.id));
        }
        assert_eq!(
            wait(&node, &conn, OVERDUE_TIME / 2),
            [Status::Ok, Status::Ok, BUSY, BUSY, BUSY]
        );
    }
}
