//! Hints at `cluster.max_hint_bytes`, and on a node that stops.

use std::time::Duration;

use crate::stepped::support::{
    OTHER_NODE, TestNode, build_apply, build_config, expect_object, place_on_both,
};
use crate::support::build_put;
use coronet_net::{Quorum, RequestHeader};
use coronet_probe::Promotion;
use coronet_ring::region::message::RelayRequest;
use coronet_ring::rpc::{Call, ClientWrite, ReplicaError, Reply};
use coronet_ring::{Epoch, NodeId, Topology};
use coronet_server::node::{CoreMessage, ShardRequest};

fn send_request(node: &TestNode, n: u32, request: Call) -> Vec<Reply> {
    let request = ShardRequest { topology: 1, ..node.build_request(&n.to_le_bytes(), request) };
    node.send_shard_request(0, request)
}

fn build_write(hint_for: Option<NodeId>) -> Call {
    build_apply(ClientWrite { value: Some(vec![0; 1000]), ..ClientWrite::default() }, hint_for)
}

/// Returns whether the node has stored 1000 bytes in place of `target`.
fn try_write_as_fallback(node: &TestNode, n: u32, target: NodeId) -> bool {
    match send_request(node, n, build_write(Some(target)))[..] {
        [_, Reply::Stored] => true,
        [Reply::Refused(ReplicaError::DiskFull)] => false,
        ref other => panic!("{other:?}"),
    }
}

#[test]
fn fallback_at_the_limit_refuses_writes_for_that_target() {
    let node = TestNode::configured(1, |config| config.max_hint_bytes = 5000);
    // With N = 1, this node is not a replica of two thirds of the keys.
    node.pretend_replicas();
    let refused = (0..30).find(|n| !try_write_as_fallback(&node, *n, OTHER_NODE)).unwrap();
    assert!(refused >= 4);
    let stats = node.shard().stats().node;
    assert_eq!(stats.fallback_writes_refused, 1);
    assert_eq!(stats.hint_overflows, 0);
    assert!(try_write_as_fallback(&node, refused, NodeId(102)));

    let node = node.restart();
    node.pretend_replicas();
    node.cores[0].on_core_message(CoreMessage::Ping);
    node.advance_time(Duration::from_millis(100));
    assert!(!try_write_as_fallback(&node, refused, OTHER_NODE));
}

#[test]
fn hints_of_a_relay_become_partition_hints_at_the_limit() {
    let mut config = build_config(1);
    config.max_hint_bytes = 200;
    config.replicas = 3;
    let node = TestNode::with(config);
    node.pretend_replicas();
    for n in 0..30 {
        let object = expect_object(send_request(&node, n, build_write(None)).remove(0));
        let hint_for = Some(OTHER_NODE);
        let import = RelayRequest::Import { object, regions_version: 0, hint_for };
        assert_eq!(send_request(&node, n, Call::Relay(import)), [Reply::Stored]);
    }
    let overflows = node.shard().stats().node.hint_overflows;
    assert!((20..30).contains(&overflows), "{overflows} of 30 hints were replaced");
}

fn start_with_unreachable_replica() -> TestNode {
    let mut config = build_config(1);
    config.replicas = 2;
    config.limits.max_value_bytes = 8 << 20;
    config.engine = coronet_lsm::Options { reserve_segments: 0, ..Default::default() };
    let table = place_on_both(Epoch(2), 2);
    let node = TestNode::with(config).restart_with_topology(Topology::first(table));
    node.settle_and_tick();
    node
}

#[test]
fn large_hints_wait_while_32_mib_of_them_are_not_stored() {
    let node = start_with_unreachable_replica();
    let (conn, value) = (node.connect_client(0), &vec![7; 6 << 20]);
    for key in 0..7 {
        let header = RequestHeader { w: Quorum(1), ..conn.header() };
        conn.send(&header, &build_put(&[key], value));
    }
    node.deliver_messages();
    assert_eq!(node.refuse_hints(), 6);
    node.settle_and_tick();
    assert_eq!(node.cores[0].in_flight(), 0);
    // Five of the seven fit the buffer of refused hints, and none is dropped.
    assert_eq!(node.shard().stats().node.hint_overflows, 2);
}

#[test]
fn stopping_node_waits_until_a_refused_hint_is_stored() {
    Promotion::BeforeStart.force(|| {
        let node = start_with_unreachable_replica();
        let conn = node.connect_client(0);
        let header = RequestHeader { w: Quorum(1), ..conn.header() };
        conn.send(&header, &build_put(b"k", b"v"));
        node.deliver_messages();
        assert_eq!(node.refuse_hints(), 1);
        node.settle();
        node.cores[0].drain();
        assert_eq!(node.cores[0].in_flight(), 1);
        node.settle_and_tick();
        assert_eq!(node.cores[0].in_flight(), 0);
        assert!(node.has_hint_for(OTHER_NODE));
    });
}
