//! A data core fences coordinators whose topology is outdated, whichever control core they use.

use std::sync::Arc;
use std::time::Duration;

use coronet_ring::coordinate::Effect;
use coronet_ring::coordinate::get::{GetCoordinator, GetRequest};
use coronet_ring::leaves::LeafSet;
use coronet_ring::placement::create_table;
use coronet_ring::quorum::{Peer, QuorumMode, QuorumSize, ReplicaSet};
use coronet_ring::region::RegionId;
use coronet_ring::region::message::RelayRequest;
use coronet_ring::region::partners::{Partner, RegionCommand};
use coronet_ring::rpc::listing::{KeyDigest, KnownKeys, LeafKeysPage};
use coronet_ring::rpc::register::Register;
use coronet_ring::rpc::step::{EncodedStep, StoreRole};
use coronet_ring::rpc::{Call, ClientWrite, ReplicaError, Reply};
use coronet_ring::topology::{Command, StaleStep};
use coronet_ring::{Cycle, Epoch, KeyspaceId, NodeId, PlacedNode, PlacementTable, Topology};
use coronet_server::node::{CoreMessage, MemberView, PlacementView, ShardRequest};

use crate::stepped::ingestion::build_object;
use crate::stepped::support::{
    NODE, OTHER_NODE, TestNode, build_apply, build_config, expect_object, place_on_both,
};

pub const SUCCESSOR: NodeId = OTHER_NODE;

pub fn place_all_partitions(id: NodeId, epoch: Epoch) -> PlacementTable {
    let nodes = vec![PlacedNode { id, rack: "rack".to_owned(), weight: 1 }];
    create_table(epoch, build_config(1).partitions, 1, nodes).unwrap()
}

pub fn place_on_node() -> Topology {
    Topology::first(place_all_partitions(NODE, Epoch(1)))
}

pub fn begin_move(first: &Topology, to: NodeId) -> Topology {
    let target = place_all_partitions(to, Epoch(2));
    first.apply(&Command::Begin { target, lost: [].into(), counts: [].into() }).unwrap()
}

pub fn publish_topology(node: &TestNode, topology: &Topology) {
    node.cores[0].on_core_message(CoreMessage::Placement(PlacementView {
        topology: Some(Arc::new(topology.clone())),
        members: vec![MemberView { node: SUCCESSOR, is_reachable: true, latency_class: 0 }],
        ..PlacementView::default()
    }));
}

/// Returns a node, its first topology, and the current one, which moves all data to [`SUCCESSOR`].
fn start_moving_node() -> (TestNode, Topology, Topology) {
    let (node, first) = (TestNode::new(1), place_on_node());
    let filling = begin_move(&first, SUCCESSOR);
    publish_topology(&node, &filling);
    (node, first, filling)
}

/// A request of a coordinator that knows `topology`.
fn build_request(node: &TestNode, topology: &Topology, request: Call) -> ShardRequest {
    ShardRequest { topology: topology.version(), ..node.build_request(b"k", request) }
}

fn build_write(hint_for: Option<NodeId>) -> Call {
    build_apply(ClientWrite { value: Some(vec![1]), ..ClientWrite::default() }, hint_for)
}

fn write_key(node: &TestNode, topology: &Topology) -> Reply {
    node.send_shard_request(0, build_request(node, topology, build_write(None))).pop().unwrap()
}

pub fn list_partition(node: &TestNode, topology: &Topology) -> Vec<KeyDigest> {
    let list =
        Call::ListLeaves { leaves: LeafSet::ALL, after: None, is_transfer: true, known: None };
    match node.send_shard_request(0, build_request(node, topology, list)).pop() {
        Some(Reply::Page(page)) => page.entries,
        other => panic!("expected keys, got {other:?}"),
    }
}

#[test]
fn only_an_outdated_write_is_refused_once_an_added_replica_has_listed_the_partition() {
    let node = TestNode::new(1);
    let first = place_on_node();
    let target = place_on_both(Epoch(2), 2);
    let counts = [(KeyspaceId::DEFAULT, 2)].into();
    let filling = first.apply(&Command::Begin { target, lost: [].into(), counts }).unwrap();
    publish_topology(&node, &filling);
    let send = |known, request| node.send_shard_request(0, build_request(&node, known, request));
    // A relay lists whole partitions at any time.
    let leaves = LeafSet::ALL;
    send(&filling, Call::ListLeaves { leaves, after: None, is_transfer: false, known: None });
    assert_eq!(write_key(&node, &first), Reply::Stored);
    assert_eq!(list_partition(&node, &filling).len(), 1);
    assert_eq!(write_key(&node, &first), Reply::Refused(ReplicaError::NotReplica));
    let read = send(&first, Call::Read { max_inline_bytes: u32::MAX });
    assert!(matches!(read[..], [Reply::Copy(Some(_))]), "the old replicas serve reads");
}

#[test]
fn listing_includes_a_write_that_waits_for_its_object() {
    let node = TestNode::new(1);
    let topology = place_on_node();
    assert_eq!(write_key(&node, &topology), Reply::Stored);
    // After a flush and a restart, the object is only on disk.
    let client = node.connect_client(0);
    for filler in 0..16 {
        client.put(&[filler], &[0; 8 << 10]);
    }
    node.advance_time(Duration::from_secs(1));
    let node = node.restart();
    let write = ShardRequest { rpc_id: 2, ..build_request(&node, &topology, build_write(None)) };
    node.cores[0].on_core_message(CoreMessage::ShardRequest(write));
    let during_write = list_partition(&node, &topology);
    assert_eq!(during_write, list_partition(&node, &topology));
}

#[test]
fn choice_without_a_running_direct_round_is_refused() {
    let node = TestNode::new(1);
    let topology = place_on_node();
    publish_topology(&node, &topology);
    let mut register = Register::default();
    (register.ballot, register.key) = (1, b"k".to_vec());
    let commit = |role| {
        let commit = EncodedStep::store(&register, Some(&build_object(2, Some(b"v"))), None, role);
        node.send_shard_request(0, build_request(&node, &topology, Call::Step(commit)))
    };
    assert_eq!(commit(StoreRole::Choice), [Reply::Refused(ReplicaError::Outdated)]);
    assert_eq!(commit(StoreRole::Vote), [Reply::Stored]);
}

#[test]
fn outdated_write_gets_a_hint_during_a_change_and_is_refused_after_it() {
    let (node, first, filling) = start_moving_node();
    let epoch = Epoch(2);
    assert_eq!(write_key(&node, &filling), Reply::Stored);
    assert!(!node.has_hint_for(SUCCESSOR));
    assert_eq!(write_key(&node, &first), Reply::Stored);
    assert!(node.has_hint_for(SUCCESSOR));

    let partitions = filling.list_unfilled(SUCCESSOR);
    let settling = filling.apply(&Command::Filled { epoch, node: SUCCESSOR, partitions }).unwrap();
    publish_topology(&node, &settling.apply(&Command::Finish { epoch }).unwrap());
    assert_eq!(write_key(&node, &first), Reply::Refused(ReplicaError::NotReplica));
}

/// The hint goes to another replica in place of its absent target, but this node is the only one.
#[test]
fn hint_that_is_rerouted_to_its_own_node_is_kept_and_backs_off() {
    let first = Topology::first(place_on_both(Epoch(1), 1));
    let absent = Command::Stale { node: SUCCESSOR, step: StaleStep::MarkAbsent(Cycle(0)) };
    let topology = begin_move(&first, SUCCESSOR).apply(&absent).unwrap();
    let node = TestNode::new(1).restart_with_topology(topology.clone());

    let is_leaving = |key: &Vec<u8>| {
        topology.table().preference_list(topology.table().locate_key(key), 1) == [NODE]
    };
    let key = (0..100).map(|salt| node.find_key(0, salt)).find(is_leaving).unwrap();
    let write = node.build_request(&key, build_write(Some(SUCCESSOR)));
    let request = ShardRequest { topology: topology.version(), ..write };
    assert_eq!(node.send_shard_request(0, request).pop(), Some(Reply::Stored));

    node.cores[0].on_core_message(CoreMessage::ReplayHints { target: SUCCESSOR });
    node.settle();
    assert!(!node.has_hint_for(SUCCESSOR), "it leaves the window to other hints");
    node.advance_time(Duration::from_secs(3));
    assert!(node.has_hint_for(SUCCESSOR));
}

#[test]
fn fallback_postpones_collection_only_if_it_serves_a_copy() {
    let node = TestNode::new(1);
    let topology = Topology::first(place_all_partitions(SUCCESSOR, Epoch(1)));
    publish_topology(&node, &topology);
    let send = |request| node.send_shard_request(0, build_request(&node, &topology, request));
    let read = Call::Read { max_inline_bytes: u32::MAX };
    assert_eq!(send(read.clone()), [Reply::Copy(None)]);
    assert!(!node.take_disturbance());

    send(build_write(Some(SUCCESSOR)));
    assert!(node.take_disturbance());
    assert!(matches!(send(read)[..], [Reply::Copy(Some(_))]));
    assert!(node.take_disturbance());
}

#[test]
fn import_that_was_read_before_a_clearance_is_refused() {
    let node = TestNode::new(1);
    let first = place_on_node();
    let partner = Partner { name: "west".into(), addresses: "a:1".into(), floor: Cycle(0) };
    let paired = first.apply(&Command::Region(RegionCommand::Add(RegionId(1), partner))).unwrap();
    let clear = RegionCommand::Clear { before: Cycle(1), floors: [(RegionId(1), Cycle(9))].into() };
    let cleared = paired.apply(&Command::Region(clear)).unwrap();
    publish_topology(&node, &cleared);
    let send =
        |request| node.send_shard_request(0, build_request(&node, &cleared, request)).remove(0);
    let object = expect_object(send(build_write(None)));
    let import = |read_in: &Topology| {
        send(Call::Relay(RelayRequest::Import {
            object: object.clone(),
            regions_version: read_in.regions().version,
            hint_for: None,
        }))
    };
    assert_eq!(import(&paired), Reply::Refused(ReplicaError::Outdated));
    assert_eq!(import(&cleared), Reply::Stored);
}

#[test]
fn listing_sends_the_objects_that_the_new_replica_lacks() {
    let node = TestNode::new(1);
    let topology = place_on_node();
    assert_eq!(write_key(&node, &topology), Reply::Stored);
    let list = |until: &[u8], hashes: &[u64]| -> LeafKeysPage {
        let known =
            KnownKeys { until: Some(until.into()), hashes: hashes.iter().copied().collect() };
        let known = Some(Box::new(known));
        let leaves = LeafSet::ALL;
        let list = Call::ListLeaves { leaves, after: None, is_transfer: true, known };
        match node.send_shard_request(0, build_request(&node, &topology, list)).pop() {
            Some(Reply::Page(page)) => page,
            other => panic!("expected keys, got {other:?}"),
        }
    };
    let count = |page: &LeafKeysPage| (page.entries.len(), page.objects.len());
    assert_eq!(count(&list(b"k", &[])), (0, 1));
    assert_eq!(count(&list(b"k", &[coronet_ring::key_hash(b"k")])), (1, 0));
    let before = list(b"j", &[]);
    assert_eq!((count(&before), before.next), ((0, 0), Some(b"j".to_vec())));
}

/// A hint would reach the successor only after it may have begun to serve reads.
#[test]
fn outdated_write_is_refused_once_the_successor_has_listed_the_partition() {
    let (node, first, filling) = start_moving_node();
    let epoch = Epoch(2);
    list_partition(&node, &filling);
    let partitions = filling.list_unfilled(SUCCESSOR);
    let settling = filling.apply(&Command::Filled { epoch, node: SUCCESSOR, partitions }).unwrap();
    for stage in [&filling, &settling] {
        publish_topology(&node, stage);
        assert_eq!(write_key(&node, &first), Reply::Refused(ReplicaError::NotReplica));
        assert_eq!(write_key(&node, &filling), Reply::Stored);
    }
}

/// What the coordinator of a read with R = 2 sends: a request for a copy, and one for a digest.
fn build_reads(monotonic: bool) -> Vec<Call> {
    let replicas = [1, 2].map(|id| Peer { node: NodeId(id), rack: 0, alive: true }).into();
    let (quorum, mode) = (QuorumSize::All, QuorumMode::Strict);
    let request = GetRequest { quorum, mode, monotonic, deadline: 9, hedge_at: 9, failover_at: 9 };
    let mut effects = Vec::new();
    GetCoordinator::start(
        request,
        &ReplicaSet { replicas, ..ReplicaSet::default() },
        &[],
        &mut effects,
    );
    let to_request = |effect| match effect {
        Effect::Send { request, .. } => request,
        other => panic!("expected a request, got {other:?}"),
    };
    effects.into_iter().map(to_request).collect()
}

/// The coordinator would count a copy toward its write-back that the successor does not have.
#[test]
fn outdated_monotonic_read_is_refused_once_the_successor_has_listed_the_partition() {
    let (node, first, filling) = start_moving_node();
    let count_refusals = |known, monotonic| {
        let send = |read| node.send_shard_request(0, build_request(&node, known, read));
        let responses = build_reads(monotonic).into_iter().flat_map(send);
        responses.filter(|it| *it == Reply::Refused(ReplicaError::NotReplica)).count()
    };
    assert_eq!(count_refusals(&first, true), 0);
    list_partition(&node, &filling);
    assert_eq!(write_key(&node, &filling), Reply::Stored);
    assert_eq!(count_refusals(&first, true), 2);
    assert_eq!(count_refusals(&first, false), 0);
    assert_eq!(count_refusals(&filling, true), 0);
}
