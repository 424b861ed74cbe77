//! A replica treats a record of the fast path like the same request on the general path.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_peer::record::{Record, RecordAction};
use coronet_probe::{Bug, Mark, Watch};
use coronet_ring::causality::object::hash_head;
use coronet_ring::causality::update::{Change, apply};
use coronet_ring::leaves::Contribution;
use coronet_ring::placement::create_table;
use coronet_ring::rpc::{Call, Durability, ReplicaError, Reply};
use coronet_ring::{
    Actor, Cycle, Dot, Epoch, Hlc, KeyspaceId, ObjectRef, PartitionId, PlacedNode, Topology,
    key_hash,
};
use coronet_server::node::{ControlMessage, CoreMessage, ShardConfig};
use coronet_sim::Rng;

use crate::stepped::fence::{
    SUCCESSOR, begin_move, list_partition, place_on_node, publish_topology,
};
use crate::stepped::ingestion::{
    build_copies, build_object, count_siblings, send_page, send_request,
};
use crate::stepped::support::{NODE, TestNode, build_config};

fn start_node() -> (TestNode, Topology) {
    let node = TestNode::new(1);
    let topology = place_on_node();
    publish_topology(&node, &topology);
    (node, topology)
}

/// A node keeps summaries from the first tick at which it has replicas.
fn start_node_with_summaries() -> (TestNode, Topology) {
    let node = TestNode::with(ShardConfig { replicas: 3, ..build_config(1) });
    let nodes =
        [NODE, SUCCESSOR].map(|id| PlacedNode { id, rack: format!("rack {id}"), weight: 1 });
    let table = create_table(Epoch(1), build_config(1).partitions, 2, nodes.into());
    let replicated = Topology::first(table.unwrap());
    publish_topology(&node, &replicated);
    node.tick_after(Duration::from_millis(50));
    node.settle();
    let topology = place_on_node();
    publish_topology(&node, &topology);
    (node, topology)
}

fn build_record<'a>(topology: &Topology, key: &'a [u8], object: &'a [u8]) -> Record<'a> {
    Record {
        rpc_id: 1,
        topology: topology.version(),
        timeout_us: 0,
        cycle: Cycle(0),
        keyspace: KeyspaceId::DEFAULT,
        partition: PartitionId(0),
        key,
        action: RecordAction::Merge { object, durability: Durability::Durable },
        head: Some(hash_head(None)),
        sum: None,
    }
}

fn send_record(node: &TestNode, record: &Record<'_>) -> Vec<Reply> {
    node.collect_responses(0, record.rpc_id, CoreMessage::from_record(record, Nanos(u64::MAX)))
}

#[track_caller]
pub fn assert_only_bug_breaks(bug: Bug, holds: impl Fn() -> bool) {
    assert!(holds());
    let _watch = Watch::start(Some(bug));
    assert_eq!(holds(), !coronet_probe::AVAILABLE, "{bug}");
}

/// Two issuers write one key, and now and then take over the replica's copy. Some writes are lost.
fn has_bytes_and_sums_of_merges() -> bool {
    let ((fast, topology), (general, _)) = (start_node(), start_node());
    let mut rng = Rng::new(1);
    let mut copies: [Option<Vec<u8>>; 2] = [None, None];
    for step in 1..=200u8 {
        let issuer = usize::from(step / 8 % 2);
        let token = [step; 16];
        let change = Change {
            value: (rng.below(5) > 0).then_some(&token[..]),
            token: (rng.below(2) > 0).then_some(&token),
            ..Change::default().with_replace(rng.below(8) > 0)
        };
        let (base, mut object) = (copies[issuer].take(), Vec::new());
        let floor = Dot::new(Actor(issuer as u64 + 1), step.into());
        apply(base.as_deref(), &change, floor, Hlc::from_micros(step.into()), &mut object).unwrap();
        copies[issuer] = Some(object.clone());
        if rng.below(6) == 0 {
            continue;
        }
        let head = Some(hash_head(base.as_deref()));
        let record = Record { head, ..build_record(&topology, &[1], &object) };
        assert_eq!(send_record(&fast, &record).pop(), Some(Reply::Stored));
        send_request(&general, 1, record.action.to_call());
        let [actual, expected] = [&fast, &general].map(|node| {
            let reads = [Call::Fetch, Call::SumLeaves { known_total: None }];
            reads.map(|read| send_request(node, 1, read))
        });
        match expected {
            _ if actual != expected => return false,
            [Reply::Copy(merged), _] if rng.below(2) == 0 => copies[issuer] = merged,
            _ => {}
        }
    }
    true
}

#[test]
fn records_leave_the_bytes_and_sums_of_merges() {
    let watch = Watch::start(None);
    assert!(has_bytes_and_sums_of_merges());
    assert!(!coronet_probe::AVAILABLE || watch.marks()[&Mark::BaseMatches] > 40);
}

#[test]
fn record_of_another_base_is_merged() {
    assert_only_bug_breaks(Bug::BaseNotCompared, has_bytes_and_sums_of_merges);
}

#[test]
fn record_is_answered_only_after_its_commit() {
    assert_only_bug_breaks(Bug::RecordAnsweredEarly, || {
        let (node, topology) = start_node();
        node.env().hang_disk(Duration::from_secs(20));
        send_record(&node, &build_record(&topology, &[1], &build_object(2, Some(b"v")))).is_empty()
    });
}

#[test]
fn record_waits_for_the_ingestion_of_its_key() {
    assert_only_bug_breaks(Bug::RecordIgnoresKeyLock, || {
        let (node, topology) = start_node();
        send_page(&node, build_copies(&[1]), false).unwrap();
        send_record(&node, &build_record(&topology, &[1], &build_object(2, Some(b"v"))));
        send_page(&node, Vec::new(), true).unwrap();
        count_siblings(&node.restart(), 1) == 2
    });
}

#[test]
fn outdated_record_is_refused_once_the_successor_has_listed_the_partition() {
    assert_only_bug_breaks(Bug::RecordPassesFence, || {
        let (node, first) = start_node();
        let filling = begin_move(&first, SUCCESSOR);
        publish_topology(&node, &filling);
        list_partition(&node, &filling);
        let (object, partition) = (build_object(2, Some(b"v")), node.map.partition_of(b"k"));
        let record = Record { partition, ..build_record(&first, b"k", &object) };
        send_record(&node, &record) == [Reply::Refused(ReplicaError::NotReplica)]
    });
}

#[test]
fn read_returns_the_copy_only_if_its_head_differs() {
    assert_only_bug_breaks(Bug::HeadAlwaysMatches, || {
        let (node, topology) = start_node();
        let object = build_object(2, Some(&[7; 1000]));
        let write = build_record(&topology, &[1], &object);
        send_record(&node, &write);
        let action = RecordAction::Read { max_inline_bytes: u32::MAX };
        let read = |head| send_record(&node, &Record { action, head: Some(head), ..write });
        let head = hash_head(Some(&object));
        assert_eq!(read(head), [Reply::Digest(head)]);
        read(head ^ 1) == [Reply::Copy(Some(object.clone()))]
    });
}

#[test]
fn open_batch_leaves_before_a_later_message() {
    /// The answer to this RPC travels in a batch, unlike that to RPC 1.
    const BATCHED_ID: u64 = 0xfff << 47;
    assert_only_bug_breaks(Bug::MessageOvertakesBatch, || {
        let (node, topology) = start_node();
        node.take_messages();
        let action = RecordAction::Read { max_inline_bytes: u32::MAX };
        for rpc_id in [BATCHED_ID, 1] {
            let read = Record { rpc_id, action, ..build_record(&topology, &[1], &[]) };
            node.cores[0].on_core_message(CoreMessage::from_record(&read, Nanos(u64::MAX)));
        }
        matches!(
            node.take_messages()[..],
            [
                CoreMessage::Control(ControlMessage::Batch(_)),
                CoreMessage::Control(ControlMessage::Response { .. })
            ]
        )
    });
}

/// The values exceed the cache, and the replicas miss every seventh write.
#[test]
fn records_of_cold_keys_leave_the_bytes_and_sums_of_merges() {
    let watch = Watch::start(None);
    let ((fast, topology), (general, _)) = (start_node_with_summaries(), start_node());
    let mut copies = vec![None::<Vec<u8>>; 250];
    for step in 1..=1250_u64 {
        let key = (step * 37 % 250) as u8;
        let change = Change { value: Some(&[key; 1500]), ..Change::default().with_replace(true) };
        let (base, mut object) = (copies[usize::from(key)].take(), Vec::new());
        let floor = Dot::new(Actor(1), step);
        apply(base.as_deref(), &change, floor, Hlc::from_micros(step), &mut object).unwrap();
        if step % 7 > 0 {
            let (head, name) = (Some(hash_head(base.as_deref())), [key]);
            let record = Record { head, ..build_record(&topology, &name, &object) };
            let replaced = base.as_deref().map(|base| ObjectRef::decode(base).unwrap());
            let sum = replaced.map(|it| Contribution::of(key_hash(&name), &it, || 0).lasting);
            let message = CoreMessage::from_record(&Record { sum, ..record }, Nanos(u64::MAX));
            assert_eq!(fast.collect_responses(0, 1, message).pop(), Some(Reply::Stored));
            send_request(&general, key, record.action.to_call());
        }
        if step % 11 == 0 {
            let (object, durability) = (&build_object(2, Some(b"sibling")), Durability::Durable);
            for node in [&fast, &general] {
                send_request(node, key, RecordAction::Merge { object, durability }.to_call());
            }
        }
        copies[usize::from(key)] = Some(object);
    }
    for key in 0..250 {
        for read in [Call::Fetch, Call::SumLeaves { known_total: None }] {
            assert_eq!(send_request(&fast, key, read.clone()), send_request(&general, key, read));
        }
    }
    assert!(!coronet_probe::AVAILABLE || watch.marks()[&Mark::ColdBaseMatches] > 100);
}
