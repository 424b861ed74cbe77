//! Hints at `cluster.max_hint_bytes`.

use std::time::Duration;

use crate::support::{TestNode, build_config};
use coronet_ring::coordinate::message::{
    ClientWrite, Durability, ReplicaError, ReplicaRequest, ReplicaResponse,
};
use coronet_ring::region::message::RelayRequest;
use coronet_ring::{Cycle, KeyspaceId, NodeId};
use coronet_server::node::{CoreMessage, ShardRequest};

fn send_request(node: &TestNode, n: u32, request: ReplicaRequest) -> Vec<ReplicaResponse> {
    let key = n.to_le_bytes().to_vec();
    let request = ShardRequest {
        topology: 1,
        cycle: Cycle(0),
        rpc_id: 1,
        keyspace: KeyspaceId::DEFAULT,
        partition: node.map.partition_of(&key),
        key,
        deadline: None,
        request,
    };
    node.send_shard_request(0, request)
}

fn build_write(hint_for: Option<NodeId>) -> ReplicaRequest {
    let write = ClientWrite { value: Some(vec![0; 1000]), ..ClientWrite::default() };
    ReplicaRequest::Apply { write, durability: Durability::Durable, hint_for }
}

/// Returns whether the node has stored 1000 bytes in place of `target`.
fn try_write_as_fallback(node: &TestNode, n: u32, target: NodeId) -> bool {
    match send_request(node, n, build_write(Some(target)))[..] {
        [_, ReplicaResponse::Stored] => true,
        [ReplicaResponse::Refused(ReplicaError::DiskFull)] => false,
        ref other => panic!("{other:?}"),
    }
}

#[test]
fn fallback_at_the_limit_refuses_writes_for_that_target() {
    let mut config = build_config(1);
    config.max_hint_bytes = 5000;
    let node = TestNode::with(config);
    // With N = 1, this node is not a replica of two thirds of the keys.
    node.pretend_replicas();
    let refused = (0..30).find(|n| !try_write_as_fallback(&node, *n, NodeId(101))).unwrap();
    assert!(refused >= 4);
    let stats = node.cores[0].shard().unwrap().stats().node;
    assert_eq!(stats.fallback_writes_refused, 1);
    assert_eq!(stats.hint_overflows, 0);
    assert!(try_write_as_fallback(&node, refused, NodeId(102)));

    let node = node.restart();
    node.pretend_replicas();
    node.cores[0].on_core_message(CoreMessage::Ping);
    node.advance_time(Duration::from_millis(100));
    assert!(!try_write_as_fallback(&node, refused, NodeId(101)));
}

#[test]
fn hints_of_a_relay_become_partition_hints_at_the_limit() {
    let mut config = build_config(1);
    config.max_hint_bytes = 200;
    config.replicas = 3;
    let node = TestNode::with(config);
    node.pretend_replicas();
    for n in 0..30 {
        let written = send_request(&node, n, build_write(None)).remove(0);
        let ReplicaResponse::Applied { object, .. } = written else { panic!("{written:?}") };
        let hint_for = Some(NodeId(101));
        let import = RelayRequest::Import { object, regions_version: 0, hint_for };
        assert_eq!(
            send_request(&node, n, ReplicaRequest::Relay(import)),
            [ReplicaResponse::Stored]
        );
    }
    let overflows = node.cores[0].shard().unwrap().stats().node.hint_overflows;
    assert!((20..30).contains(&overflows), "{overflows} of 30 hints were replaced");
}
