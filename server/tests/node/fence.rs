//! A data core fences coordinators whose topology is outdated, whichever control core they use.

use std::sync::Arc;

use coronet_ring::coordinate::message::{
    ClientWrite, Durability, ReplicaError, ReplicaRequest, ReplicaResponse,
};
use coronet_ring::topology::Command;
use coronet_ring::{Cycle, Epoch, KeyspaceId, NodeId, PlacedNode, PlacementTable, Topology};
use coronet_server::node::{CoreMessage, MemberView, PlacementView, ShardRequest};

use crate::support::{TestNode, build_config};

const SUCCESSOR: NodeId = NodeId(101);

fn place_all_partitions(id: NodeId, epoch: Epoch) -> PlacementTable {
    let nodes = vec![PlacedNode { id, rack: "rack".to_owned(), weight: 1 }];
    PlacementTable::create(epoch, build_config(1).partitions, 1, nodes).unwrap()
}

fn publish_topology(node: &TestNode, topology: &Topology) {
    node.cores[0].on_core_message(CoreMessage::Placement(PlacementView {
        topology: Some(Arc::new(topology.clone())),
        members: vec![MemberView { node: SUCCESSOR, is_reachable: true, latency_class: 0 }],
        ..PlacementView::default()
    }));
}

/// Returns the last response to a write whose coordinator knows `topology`.
fn write_key(node: &TestNode, topology: &Topology) -> ReplicaResponse {
    let write = ClientWrite { value: Some(vec![1]), ..ClientWrite::default() };
    let request = ShardRequest {
        rpc_id: 1,
        keyspace: KeyspaceId::DEFAULT,
        partition: node.map.partition_of(b"k"),
        key: b"k".to_vec(),
        deadline: None,
        topology: topology.version(),
        cycle: Cycle(0),
        request: ReplicaRequest::Apply { write, durability: Durability::Durable, hint_for: None },
    };
    node.send_shard_request(0, request).pop().unwrap()
}

#[test]
fn outdated_write_gets_a_hint_during_a_change_and_is_refused_after_it() {
    let node = TestNode::new(1);
    let epoch = Epoch(2);
    let first = Topology::first(place_all_partitions(build_config(1).node_id, Epoch(1)));
    let target = place_all_partitions(SUCCESSOR, epoch);
    let filling =
        first.apply(&Command::Begin { target, lost: [].into(), counts: [].into() }).unwrap();
    publish_topology(&node, &filling);
    assert_eq!(write_key(&node, &filling), ReplicaResponse::Stored);
    assert!(!node.has_hint_for(SUCCESSOR));
    assert_eq!(write_key(&node, &first), ReplicaResponse::Stored);
    assert!(node.has_hint_for(SUCCESSOR));

    let partitions = filling.list_unfilled(SUCCESSOR);
    let settling = filling.apply(&Command::Filled { epoch, node: SUCCESSOR, partitions }).unwrap();
    publish_topology(&node, &settling.apply(&Command::Finish { epoch }).unwrap());
    assert_eq!(write_key(&node, &first), ReplicaResponse::Refused(ReplicaError::NotReplica));
}
