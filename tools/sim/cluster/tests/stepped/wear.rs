//! Keys that many actors have written stay writable, and shed these actors without resting.

use std::time::Duration;

use coronet_ring::causality::object::count_actors;
use coronet_ring::causality::rules::WriteRules;
use coronet_ring::causality::update::{self, Change, WriteKind};
use coronet_ring::data_types::{self, Issuer, Mutation, Surroundings, TypedValue, read_value};
use coronet_ring::rpc::{AppliedWrite, Call, ClientWrite, Durability, Reply};
use coronet_ring::{Actor, Cycle, Dot, Hlc, Horizon, ObjectRef};
use coronet_server::node::{CollectionTask, CoreMessage, ShardConfig, ShardRequest};

use crate::stepped::support::{TestNode, build_apply, build_config};

fn build_write(kind: WriteKind) -> ClientWrite {
    let value = Some(Mutation::increment(1).encode());
    ClientWrite {
        kind,
        value,
        rules: WriteRules { replace: true, ..WriteRules::default() },
        ..ClientWrite::default()
    }
}

fn build_worn_object(kind: WriteKind, actors: u64) -> Vec<u8> {
    let value = build_write(kind).value;
    let change = Change { kind, value: value.as_deref(), ..Change::default().with_replace(true) };
    // With a partner region, so many actors begin no consolidation.
    let around = Surroundings { has_peers: true, has_partners: true, ..Surroundings::default() };
    let mut stored = None;
    for number in 1000..1000 + actors {
        let (last_dot, now) = (Dot::new(Actor(number), 0), Hlc::from_micros(number));
        let issuer = Issuer { last_dot, now, max_value_bytes: 1 << 20, can_have_imports: false };
        let mut next = Vec::new();
        match kind.is_mutation() {
            true => {
                data_types::apply_in(stored.as_deref(), &change, issuer, around, &mut next).unwrap()
            }
            false => update::apply(stored.as_deref(), &change, last_dot, now, &mut next).unwrap(),
        };
        stored = Some(next);
    }
    stored.unwrap()
}

fn send_request(node: &TestNode, request: Call) -> Reply {
    let request = ShardRequest { cycle: Cycle(1000), ..node.build_request(b"key", request) };
    node.send_shard_request(0, request).remove(0)
}

fn merge_object(node: &TestNode, object: Vec<u8>) {
    let merge = Call::Merge { object, durability: Durability::Durable, hint_for: None };
    assert_eq!(send_request(node, merge), Reply::Stored);
}

fn write_key(node: &TestNode, kind: WriteKind) -> Option<Vec<u8>> {
    match send_request(node, build_apply(build_write(kind), None)) {
        Reply::Applied { write: AppliedWrite { object, .. }, .. } => Some(object),
        _ => None,
    }
}

fn run_cycle(node: &TestNode, cycle: u64, stable_point: Hlc) {
    node.cores[0]
        .on_core_message(CoreMessage::Horizon(Horizon { cycle: Cycle(cycle), stable_point }));
    let task = CollectionTask::FinishCycle { collectable: cycle.checked_sub(6).map(Cycle) };
    node.cores[0].on_core_message(CoreMessage::CollectGarbage(task));
    node.advance_time(Duration::from_millis(200));
}

fn start_replica() -> TestNode {
    let node = TestNode::with(ShardConfig { replicas: 3, ..build_config(1) });
    node.pretend_replicas();
    node
}

fn read_count(object: &[u8]) -> Option<TypedValue> {
    read_value(&ObjectRef::decode(object).unwrap(), 0).unwrap()
}

#[test]
fn only_node_writes_a_worn_out_key_at_once() {
    for (kind, actors) in [(WriteKind::Plain, 256), (WriteKind::Mutation, 224)] {
        let node = start_replica();
        merge_object(&node, build_worn_object(kind, actors));
        let object = write_key(&node.restart(), kind).unwrap();
        assert_eq!(count_actors(&object), 1);
        assert_eq!(read_count(&object), kind.is_mutation().then_some(TypedValue::Counter(225)));
    }
}

#[test]
fn busy_key_sheds_retired_actors_although_a_peer_brings_them_back() {
    let node = start_replica();
    merge_object(&node, build_worn_object(WriteKind::Plain, 100));
    let copy_of_peer = write_key(&node, WriteKind::Plain).unwrap();
    for cycle in 1..16 {
        merge_object(&node, copy_of_peer.clone());
        let object = write_key(&node, WriteKind::Plain).unwrap();
        assert_eq!(count_actors(&object), if cycle <= 12 { 101 } else { 1 }, "cycle {cycle}");
        run_cycle(&node, cycle, ObjectRef::decode(&object).unwrap().latest_hlc());
    }
}

#[test]
fn busy_counter_sheds_retired_actors() {
    let node = TestNode::new(1);
    let mut object = build_worn_object(WriteKind::Mutation, 100);
    merge_object(&node, object.clone());
    for cycle in 1..=30 {
        object = write_key(&node, WriteKind::Mutation).unwrap();
        run_cycle(&node, cycle, ObjectRef::decode(&object).unwrap().latest_hlc());
    }
    assert_eq!(read_count(&object), Some(TypedValue::Counter(130)));
    assert!(count_actors(&object) <= 2, "{} actors", count_actors(&object));
}
