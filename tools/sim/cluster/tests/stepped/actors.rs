//! Giving up a partition retires the actor of that partition, and no other.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_ring::causality::rules::WriteRules;
use coronet_ring::rpc::ClientWrite;
use coronet_ring::{
    Actor, Epoch, Incarnation, KeyspaceId, NodeId, ObjectRef, Replication, Topology,
};
use coronet_server::node::{CoreMessage, MemberView, PlacementView};
use coronet_sim::Faults;
use futures_util::future::{Either, select};

use crate::stepped::support::{
    NODE, OTHER_NODE, TestNode, build_apply, expect_object, place_on_both,
};

const FIRST_ACTOR: Actor = Actor(77);

/// Returns the actor of the write's dot.
fn write_key(node: &TestNode, key: &[u8]) -> Actor {
    let write = ClientWrite {
        value: Some(vec![1]),
        rules: WriteRules { replace: true, ..WriteRules::default() },
        ..ClientWrite::default()
    };
    let request = node.build_request(key, build_apply(write, None));
    let object = expect_object(node.send_shard_request(0, request).remove(0));
    ObjectRef::decode(&object).unwrap().siblings().next().unwrap().dot.actor
}

fn find_served_key(node: &TestNode, topology: &Topology, id: NodeId) -> Vec<u8> {
    (0..)
        .map(|salt| node.find_key(0, salt))
        .find(|key| {
            let replication = Replication::new(KeyspaceId::DEFAULT, 1);
            topology.is_copy_needed(id, node.map.locate_key(key), replication)
        })
        .unwrap()
}

/// Writes two keys and gives the partition of the second to another node. Returns both keys.
fn give_up_partition(node: &TestNode) -> [Vec<u8>; 2] {
    let ids = [NODE, OTHER_NODE];
    let topology = Topology::first(place_on_both(Epoch(1), 1));
    let keys = ids.map(|id| find_served_key(node, &topology, id));
    assert_eq!(keys.each_ref().map(|key| write_key(node, key)), [FIRST_ACTOR; 2]);
    let stage = topology.placed_since();
    node.cores[0].on_core_message(CoreMessage::Placement(PlacementView {
        topology: Some(Arc::new(topology)),
        members: ids.map(|node| MemberView { node, is_reachable: true, latency_class: 0 }).into(),
        ..PlacementView::default()
    }));
    node.cores[0].on_core_message(CoreMessage::CleanUp { stage });
    node.settle();
    assert_eq!(node.shard().stats().node.leftovers_deleted, 1);
    keys
}

#[test]
fn deleted_partition_gets_a_new_actor_and_others_retain_theirs() {
    let node = TestNode::new(1);
    let [retained, deleted] = give_up_partition(&node);
    assert_eq!(write_key(&node, &retained), FIRST_ACTOR);
    assert_ne!(write_key(&node, &deleted), FIRST_ACTOR);
}

#[test]
fn new_incarnation_replaces_all_actors() {
    let mut node = TestNode::new(1);
    let [_, deleted] = give_up_partition(&node);
    node.config.incarnation = Incarnation(78);
    assert_eq!(write_key(&node.restart(), &deleted), Actor(78));
}

#[test]
fn shutdown_on_a_full_disk_ends() {
    let node = TestNode::new(1);
    give_up_partition(&node);
    node.env().disk().set_faults(Faults { capacity: Some(0), ..Faults::none() });
    let shard = node.shard();
    let timeout = pin!(node.env().sleep(Duration::from_secs(60)));
    assert!(matches!(node.sim.block_on(select(pin!(shard.close()), timeout)), Either::Left(_)));
}
