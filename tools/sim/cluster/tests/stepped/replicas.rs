//! A data core whose keys have replicas on other nodes.

use std::time::Duration;

use crate::stepped::support::{Conn, TestNode, build_config};
use crate::support::build_put;
use coronet_net::codec::Request;
use coronet_net::{ErrorCode, Quorum, RequestHeader, Status};
use coronet_server::node::Operation;

fn start_node() -> TestNode {
    let mut config = build_config(1);
    config.replicas = 3;
    config.engine.cache_bytes = 4096;
    TestNode::with(config)
}

fn build_header(conn: &Conn<'_>) -> RequestHeader {
    RequestHeader { r: Quorum(1), w: Quorum(1), ..conn.header() }
}

#[test]
fn read_of_an_unreadable_copy_goes_to_other_replicas() {
    let node = start_node();
    let conn = node.connect_client(0);
    conn.put(b"key", &[7; 500]);
    for n in 0..400_u32 {
        conn.put(format!("fill{n}").as_bytes(), &[n as u8; 500]);
    }
    let disk = node.env().disk();
    for path in disk.files().iter().filter(|path| path.extension().is_some_and(|e| e == "sst")) {
        let len = disk.read_raw(path).unwrap().len() as u64;
        (0..len).step_by(512).for_each(|at| disk.break_sector(path, at).unwrap());
    }
    node.pretend_replicas();
    for round in 0..3 {
        conn.send(&build_header(&conn), &Request::Get { key: b"key" });
        node.advance_time(Duration::from_millis(10));
        let coordinated = node.take_coordinated();
        assert_eq!(coordinated.len(), 1, "round {round}: {:?}", conn.take_replies());
        assert!(matches!(coordinated[0].operation, Operation::Get { own_copy: None, .. }));
    }
}

#[test]
fn coordinated_write_in_doubt_is_counted() {
    let node = start_node();
    node.pretend_replicas();
    let conn = node.connect_client(0);
    let header = RequestHeader { deadline_us: 5_000, ..build_header(&conn) };
    conn.send(&header, &build_put(b"k", b"v"));
    // The coordinator starts, but does not learn of the commit before its deadline.
    assert!(node.deliver_messages());
    node.advance_time(Duration::from_millis(20));
    node.settle();
    assert_eq!(conn.take_replies()[0].status(), Status::Error(ErrorCode::InDoubt));
    assert_eq!(conn.fetch_stats().get("node.in_doubt"), Some(1));
}
