//! Requests to a standalone node: causality, forwarding, listings, deadlines, retries.

mod many_keys;
mod time;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::stepped::support::{
    Conn, Received, TestNode, build_config, decode_context, decode_values,
};
use crate::support::build_put;
use coronet_net::codec::{
    DeleteBody, KeyListBuf, ListBody, ListPage, MultiGetResults, PutBody, PutReply, Request,
    RouteReply, StatsReply,
};
use coronet_net::{Consistency, ErrorCode, Quorum, ReplyFlags, RequestHeader, Status};
use coronet_ring::{CoreId, PartitionId};
use coronet_server::node::BlindWrites;

fn decode_put_context(reply: &Received) -> Vec<u8> {
    assert_eq!(reply.status(), Status::Ok);
    PutReply::decode(&reply.body).unwrap().context.to_vec()
}

fn build_lww_header(conn: &Conn<'_>) -> RequestHeader {
    let consistency = Consistency { lww: true, ..Consistency::default() };
    RequestHeader { consistency, ..conn.header() }
}

fn start_node_with_siblings() -> TestNode {
    TestNode::configured(1, |config| config.live.blind_writes = BlindWrites::Siblings)
}

#[test]
fn put_get_and_delete_round_trip() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    assert_eq!(conn.get(b"k").status(), Status::NotFound);
    let first = decode_put_context(&conn.put(b"k", b"one"));
    let second = decode_put_context(&conn.put_with(b"k", b"two", &first));
    let found = conn.get(b"k");
    assert_eq!(
        (decode_values(&found), decode_context(&found)),
        (vec![b"two".to_vec()], second.clone())
    );
    let delete = Request::Delete(DeleteBody { key: b"k", context: &second });
    decode_put_context(&conn.call(&delete));
    let gone = conn.get(b"k");
    assert_eq!(gone.status(), Status::NotFound);
    assert!(!decode_context(&gone).is_empty(), "a deletion has a context");
    assert_eq!(conn.put(b"empty", b"").status(), Status::Ok);
    assert_eq!(decode_values(&conn.get(b"empty")), [b""]);
}

#[test]
fn concurrent_writes_are_siblings_until_a_write_has_seen_both() {
    let node = start_node_with_siblings();
    let conn = node.connect_client(0);
    let base = decode_put_context(&conn.put(b"k", b"base"));
    conn.put_with(b"k", b"left", &base);
    conn.put_with(b"k", b"right", &base);
    let both = conn.get(b"k");
    assert_eq!(decode_values(&both), [b"left".to_vec(), b"right".to_vec()]);
    let header = build_lww_header(&conn);
    assert_eq!(
        decode_values(&conn.call_with(&header, &Request::Get { key: b"k" })),
        [b"right".to_vec()]
    );
    conn.put_with(b"k", b"merged", &decode_context(&both));
    assert_eq!(decode_values(&conn.get(b"k")), [b"merged".to_vec()]);
}

#[test]
fn blind_writes_replace_or_add_siblings_as_configured() {
    let replacing = TestNode::new(1);
    let conn = replacing.connect_client(0);
    conn.put(b"k", b"a");
    conn.put(b"k", b"b");
    assert_eq!(decode_values(&conn.get(b"k")), [b"b"]);
    let with_siblings = start_node_with_siblings();
    let conn = with_siblings.connect_client(0);
    conn.put(b"k", b"a");
    conn.put(b"k", b"b");
    assert_eq!(decode_values(&conn.get(b"k")), [b"a", b"b"]);
    let header = build_lww_header(&conn);
    conn.call_with(&header, &build_put(b"k", b"c"));
    assert_eq!(decode_values(&conn.get(b"k")), [b"c"]);
}

/// Two clients find no value, and both write. Neither has seen the other's value.
#[test]
fn context_of_an_absent_key_supersedes_nothing() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    let absent = conn.get(b"k");
    assert_eq!(absent.status(), Status::NotFound);
    assert_eq!(decode_values(&absent).len(), 0);
    let mut keys = KeyListBuf::new();
    assert!(keys.push(b"k"));
    let found = conn.call(&Request::MultiGet(keys.as_list()));
    assert_eq!(found.status(), Status::Ok);
    conn.put_with(b"k", b"milk", &decode_context(&absent));
    conn.put_with(b"k", b"eggs", &decode_context(&absent));
    let both = conn.get(b"k");
    assert_eq!(decode_values(&both), [b"milk", b"eggs"]);
    let delete = Request::Delete(DeleteBody { key: b"k", context: &decode_context(&absent) });
    decode_put_context(&conn.call(&delete));
    assert_eq!(decode_values(&conn.get(b"k")).len(), 2, "the deletion has seen neither");
    assert_eq!(
        conn.put_with(b"other", b"v", &decode_context(&absent)).status(),
        Status::Error(ErrorCode::BadContext)
    );
}

/// A deletion that is newer than a concurrent value hides it from last-write-wins readers.
#[test]
fn last_write_wins_read_sees_a_newer_deletion() {
    let node = start_node_with_siblings();
    let conn = node.connect_client(0);
    let first = decode_put_context(&conn.put(b"k", b"1"));
    conn.put(b"k", b"2");
    decode_put_context(&conn.call(&Request::Delete(DeleteBody { key: b"k", context: &first })));
    assert_eq!(decode_values(&conn.get(b"k")), [b"2"]);
    let latest = build_lww_header(&conn);
    let found = conn.call_with(&latest, &Request::Get { key: b"k" });
    assert_eq!(found.status(), Status::NotFound);
    assert_eq!(decode_values(&found).len(), 0);
    let list = ListBody { page_limit: 10, credit: 1, prefix: b"", cursor: b"" };
    for (header, keys) in [(latest, 0), (conn.header(), 1)] {
        let header = RequestHeader { request_id: conn.header().request_id, ..header };
        let page = conn.call_with(&header, &Request::List(list));
        assert_eq!(ListPage::decode(&page.body).unwrap().len(), keys);
    }
}

#[test]
fn siblings_that_together_exceed_the_value_limit_are_refused() {
    let node = start_node_with_siblings();
    let conn = node.connect_client(0);
    conn.put(b"k", &[1; 9 << 10]);
    let refused = conn.put(b"k", &[2; 9 << 10]);
    assert_eq!(refused.status(), Status::Error(ErrorCode::InvalidArgument));
    let found = conn.get(b"k");
    assert_eq!(decode_values(&found).len(), 1);
    assert_eq!(conn.put_with(b"k", &[3; 16 << 10], &decode_context(&found)).status(), Status::Ok);
}

#[test]
fn write_with_an_invalid_context_is_refused() {
    let node = start_node_with_siblings();
    let conn = node.connect_client(0);
    let good = decode_put_context(&conn.put(b"k", b"a"));
    conn.put(b"k", b"b");
    let other = decode_put_context(&conn.put(b"other", b"x"));
    let mut forged = good.clone();
    *forged.last_mut().unwrap() ^= 1;
    for bad in [other, forged, good[..good.len() - 1].to_vec(), vec![0; 40]] {
        assert_eq!(conn.put_with(b"k", b"c", &bad).status(), Status::Error(ErrorCode::BadContext));
        let delete = Request::Delete(DeleteBody { key: b"k", context: &bad });
        assert_eq!(conn.call(&delete).status(), Status::Error(ErrorCode::BadContext));
    }
    assert_eq!(decode_values(&conn.get(b"k")), [b"a", b"b"]);
}

#[test]
fn pipelined_writes_of_one_key_see_each_other() {
    let node = start_node_with_siblings();
    let conn = node.connect_client(0);
    for value in [b"a", b"b", b"c"] {
        conn.send_put(b"k", value);
    }
    node.settle();
    assert_eq!(conn.take_replies().len(), 3);
    assert_eq!(decode_values(&conn.get(b"k")), [b"a", b"b", b"c"]);
}

#[test]
fn retry_with_the_same_token_is_applied_once() {
    let node = start_node_with_siblings();
    let conn = node.connect_client(0);
    let put = Request::Put(PutBody { key: b"k", context: b"", value: b"v" });
    let send = |token: [u8; 16]| {
        let mut bytes = Vec::new();
        put.encode(&conn.header(), Some(&token), &mut bytes);
        conn.send_bytes(&bytes);
        node.settle();
        conn.take_replies().remove(0)
    };
    let first = send([1; 16]);
    let retry = send([1; 16]);
    assert_eq!(first.body, retry.body, "same timestamp, same context");
    assert_eq!(decode_values(&conn.get(b"k")).len(), 1);
    send([2; 16]);
    assert_eq!(decode_values(&conn.get(b"k")).len(), 2);
}

#[test]
fn request_at_the_wrong_core_is_forwarded_and_flagged() {
    let node = TestNode::new(3);
    let conn = node.connect_client(0);
    let key = node.find_key(2, 0);
    let put = conn.put(&key, b"v");
    assert_eq!(put.status(), Status::Ok);
    assert_eq!(put.header.owner, CoreId(2));
    assert!(put.header.flags.contains(ReplyFlags::FORWARDED));
    assert_eq!(put.header.partition, node.map.partition_of(&key));
    let found = conn.get(&key);
    assert!(found.header.flags.contains(ReplyFlags::FORWARDED));
    assert_eq!(decode_values(&found), [b"v"]);
    let direct = node.connect_client(2).get(&key);
    assert!(!direct.header.flags.contains(ReplyFlags::FORWARDED));
    let route = RouteReply::decode(&conn.call(&Request::Route { key: &key }).body).unwrap();
    assert_eq!(route.core, CoreId(2));
    assert_eq!(route.partition, node.map.partition_of(&key));
}

#[test]
fn quorum_above_the_number_of_replicas_is_refused() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    let put = Request::Put(PutBody { key: b"k", context: b"", value: b"v" });
    for (w, fits) in [(0, true), (1, true), (254, true), (255, true), (2, false), (3, false)] {
        let header = RequestHeader { w: Quorum(w), ..conn.header() };
        let reply = conn.call_with(&header, &put);
        let expected = if fits { Status::Ok } else { Status::Error(ErrorCode::InvalidArgument) };
        assert_eq!(reply.status(), expected, "w = {w}");
    }
    let header = RequestHeader { r: Quorum(2), ..conn.header() };
    let reply = conn.call_with(&header, &Request::Get { key: b"k" });
    let text = coronet_net::codec::ErrorReply::decode(&reply.body).unwrap().text.to_owned();
    assert!(text.starts_with("quorum 2 is out of range"), "{text}");
}

#[test]
fn reused_request_ids_affect_only_their_own_replies() {
    let node = TestNode::new(3);
    let conn = node.connect_client(0);
    let mut keys = KeyListBuf::new();
    (0..3).for_each(|core| assert!(keys.push(&node.find_key(core, 0))));
    let header = conn.header();
    for _ in 0..3 {
        conn.send(&header, &Request::MultiGet(keys.as_list()));
        conn.send(&header, &Request::Get { key: &node.find_key(1, 0) });
    }
    node.settle();
    let refused = conn.take_replies().into_iter().filter(|reply| reply.status() != Status::Ok);
    assert!(refused.count() >= 2);
    assert_eq!(conn.core().in_flight(), 0);
    assert_eq!(conn.put(b"k", b"v").status(), Status::Ok);
}

#[test]
fn stats_are_summed_over_all_cores() {
    let node = TestNode::new(3);
    for core in 0..3 {
        let conn = node.connect_client(core);
        conn.put(&node.find_key(core, 1), b"v");
    }
    let stats = node.connect_client(1).fetch_stats();
    assert_eq!(stats.get("node.puts"), Some(3));
    assert_eq!(stats.get("engine.entries_written"), Some(3));
    assert_eq!(stats.get("keyspace.0.entries_written"), Some(3));
    assert_eq!(stats.get("node.data_cores"), Some(3));
    assert_eq!(stats.get("node.stuck_cores"), Some(0));
}

#[test]
fn delayed_pongs_clear_the_stuck_state() {
    let node = TestNode::new(2);
    for _ in 0..8 {
        node.advance_time(Duration::from_secs(1));
        node.cores[0].tick(); // the pings are not delivered
    }
    node.settle(); // the pongs arrive late
    let stats = node.connect_client(0).fetch_stats();
    assert_eq!(stats.get("node.stuck_cores"), Some(0), "the cores respond again");
}

#[test]
fn draining_node_finishes_requests_and_refuses_new_ones() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    conn.send_put(b"k", b"v");
    conn.core().drain();
    conn.send(&conn.header(), &Request::Get { key: b"k" });
    assert_eq!(conn.core().in_flight(), 1);
    node.settle();
    assert_eq!(conn.take_statuses(), [Status::Error(ErrorCode::ShuttingDown), Status::Ok]);
    let shard = conn.shard().clone();
    node.sim.block_on(async move { shard.close().await }).unwrap();
}

#[test]
fn client_is_dismissed_only_after_its_replies_and_is_then_not_served() {
    let node = TestNode::new(1);
    let [conn, unaware] = [0, 0].map(|core| node.connect_client(core));
    let mut hello = coronet_net::codec::Hello::new(coronet_ring::CoreId::ANY, "test");
    hello.features |= coronet_net::codec::Hello::DISMISSAL;
    conn.call(&Request::Hello(hello));
    let put = Request::Put(PutBody { key: b"k", context: b"", value: b"v" });
    conn.send(&conn.header(), &put);
    for _ in 0..2 {
        conn.shard().dismiss_clients();
        node.settle();
    }
    conn.send(&conn.header(), &put);
    assert_eq!(conn.core().in_flight(), 0);
    let replies = conn.take_replies();
    let statuses: Vec<_> = replies.iter().map(Received::status).collect();
    assert_eq!(statuses, [Status::Ok, Status::Error(ErrorCode::ShuttingDown)]);
    assert_eq!(replies[1].header.request_id, 0);
    assert!(unaware.take_replies().is_empty());
}
