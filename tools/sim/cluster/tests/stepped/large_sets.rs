//! Mutations that wait together for a large set on a single node.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{MutateReply, PutBody, Request};
use coronet_net::{Mutation, Op, RequestHeader, Status};
use coronet_probe::{Bug, Watch};
use coronet_ring::Expiry;

use crate::stepped::support::{Conn, TestNode, decode_context, decode_values};
use crate::support::BUSY;

const KEY: &[u8] = b"set";

fn start_node() -> TestNode {
    TestNode::configured(1, |config| config.limits.max_value_bytes = 64 << 10)
}

fn encode(conn: &Conn<'_>, mutation: &Mutation, expiry: Option<Expiry>, into: &mut Vec<u8>) {
    let request = Request::Mutate(PutBody { key: KEY, context: &[], value: &mutation.encode() });
    request.encode(&RequestHeader { op: Op::Mutate, expiry, ..conn.header() }, None, into);
}

fn create_set(node: &TestNode, expiry: Option<Expiry>) -> Conn<'_> {
    let conn = node.connect_client(0);
    let mut frame = Vec::new();
    encode(&conn, &Mutation::add_members((0..1000_u32).map(u32::to_le_bytes)), expiry, &mut frame);
    conn.send_bytes(&frame);
    node.settle();
    assert_eq!(conn.take_replies()[0].status(), Status::Ok);
    conn
}

fn send_all(conn: &Conn<'_>, mutations: &[Mutation]) {
    let mut frames = Vec::new();
    mutations.iter().for_each(|mutation| encode(conn, mutation, None, &mut frames));
    conn.send_bytes(&frames);
}

/// `None` for a refusal.
fn collect_results(node: &TestNode, conn: &Conn<'_>) -> Vec<Option<i64>> {
    node.settle();
    let mut replies = conn.take_replies();
    replies.sort_by_key(|reply| reply.header.request_id);
    let decode = |body: &[u8]| MutateReply::decode(body).unwrap().result;
    replies.iter().map(|it| (it.status() == Status::Ok).then(|| decode(&it.body))).collect()
}

#[test]
fn mutations_retain_their_order_and_their_own_results() {
    let node = start_node();
    let conn = create_set(&node, None);
    let (add, remove) = (Mutation::add_members(["a"]), Mutation::remove_members(["a"]));
    let steps = [&add, &add, &Mutation::increment(1), &add, &remove, &remove, &add, &add];
    send_all(&conn, &steps.map(Clone::clone));
    let expected = [Some(1), Some(0), None, Some(0), Some(1), Some(0), Some(1), Some(0)];
    assert_eq!(collect_results(&node, &conn), expected);
}

#[test]
fn other_client_is_served_before_the_mutations_that_have_arrived_earlier() {
    let node = start_node();
    let (conn, other) = (create_set(&node, None), node.connect_client(0));
    let count_writes = || conn.shard().stats().engine.writes;
    let before = count_writes();
    send_all(&conn, &Vec::from_iter((0..300).map(|it| Mutation::add_members([it.to_string()]))));
    other.send(&RequestHeader { op: Op::Ping, ..other.header() }, &Request::Ping(&[]));
    assert_eq!((other.take().0.is_empty(), count_writes()), (false, before));
    assert_eq!(collect_results(&node, &conn), [Some(1); 300]);
    assert!(count_writes() <= before + 6);
}

/// A context from before the expiry would cover a dot that is issued again.
#[test]
fn dots_of_a_group_are_not_issued_again_after_the_value_has_expired() {
    let bugs = [None, Some(Bug::GroupDotsReissued)];
    for bug in bugs.into_iter().filter(|bug| bug.is_none() || cfg!(debug_assertions)) {
        let _watch = Watch::start(bug);
        let node = start_node();
        let conn = create_set(&node, Some(Expiry(node.env().wall_micros() / 1000 + 5000)));
        send_all(
            &conn,
            &Vec::from_iter((0..100).map(|it| Mutation::add_members([it.to_string()]))),
        );
        collect_results(&node, &conn);
        let context = decode_context(&conn.get(KEY));
        node.advance_time(Duration::from_secs(3600));
        conn.put(KEY, b"unseen");
        conn.put_with(KEY, b"beside", &context);
        assert_eq!(decode_values(&conn.get(KEY)).len(), if bug.is_none() { 2 } else { 1 });
    }
}

#[test]
fn removal_that_has_become_late_in_the_node_is_busy_instead_of_too_old() {
    let node = start_node();
    let (conn, other) = (create_set(&node, None), node.connect_client(0));
    let header = RequestHeader { first_attempt: Some(node.env().wall_micros()), ..conn.header() };
    let (value, mut frame) = (&Mutation::remove_members(["a"]).encode(), Vec::new());
    Request::Mutate(PutBody { key: KEY, context: &[], value }).encode(
        &header,
        Some(&[1; 16]),
        &mut frame,
    );
    conn.send_bytes(&frame[..1]);
    node.advance_time(Duration::from_secs(3));
    send_all(&other, &[Mutation::add_members(["a"])]);
    assert_eq!(collect_results(&node, &other), [Some(1)]);
    conn.send_bytes(&frame[1..]);
    node.settle();
    assert_eq!(conn.take_replies()[0].status(), BUSY);
}
