//! Replicas that lost their own writes (amnesia) must not issue the dots of those writes again.

use std::time::Duration;

use crate::stepped::support::{TestNode, build_definition};
use coronet_ring::causality::object::ObjectRef;
use coronet_ring::rpc::{
    AppliedWrite, Call, ClientWrite, Durability, Preface, ReplicaError, Reply, WriteResult,
};
use coronet_ring::{Actor, Dot, Incarnation, KeyspaceId, merge};
use coronet_server::node::ShardRequest;

/// Actor of the test nodes.
const ACTOR: Actor = Actor(77);

fn send_request(node: &TestNode, key: &[u8], request: Call) -> Vec<Reply> {
    send_request_in(node, KeyspaceId::DEFAULT, key, request)
}

fn send_request_in(node: &TestNode, keyspace: KeyspaceId, key: &[u8], request: Call) -> Vec<Reply> {
    let request = ShardRequest { keyspace, topology: 1, ..node.build_request(key, request) };
    node.send_shard_request(node.map.core_of(request.partition).0, request)
}

/// Applies a client write; returns the object and the causal context of the reply.
fn apply_write(node: &TestNode, key: &[u8], value: &[u8], context: &[u8]) -> (Vec<u8>, Vec<u8>) {
    apply_write_in(node, KeyspaceId::DEFAULT, key, value, context)
}

fn apply_write_in(
    node: &TestNode,
    keyspace: KeyspaceId,
    key: &[u8],
    value: &[u8],
    context: &[u8],
) -> (Vec<u8>, Vec<u8>) {
    let value = Some(value.to_vec());
    let context = context.to_vec();
    let write = ClientWrite { value, context, ..ClientWrite::default() };
    let request = Call::Apply {
        write,
        preface: Preface { is_informed: true, ..Preface::default() },
        durability: Durability::Buffered,
        hint_for: None,
    };
    match send_request_in(node, keyspace, key, request).into_iter().next() {
        Some(Reply::Applied {
            write: AppliedWrite { object, result: WriteResult::Context(context), .. },
            ..
        }) => (object, context),
        other => panic!("{other:?}"),
    }
}

fn merge_object(node: &TestNode, key: &[u8], object: &[u8]) {
    let request =
        Call::Merge { object: object.to_vec(), durability: Durability::Buffered, hint_for: None };
    assert_eq!(send_request(node, key, request), [Reply::Stored]);
}

fn decode_dots(object: &[u8]) -> Vec<Dot> {
    ObjectRef::decode(object).unwrap().siblings().map(|sibling| sibling.dot).collect()
}

fn merge_values(a: &[u8], b: &[u8]) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    merge(Some(a), b, &mut all).unwrap();
    let all = if all.is_empty() { a } else { &all };
    let object = ObjectRef::decode(all).unwrap();
    object.values().map(|sibling| sibling.value.to_vec()).collect()
}

fn count_renewals(node: &TestNode) -> u64 {
    let shards = node.cores.iter().map(|core| core.shard().unwrap());
    shards.map(|shard| shard.stats().node.incarnation_renewals).sum()
}

/// If nothing reveals the loss, two writes share a dot, and a merge drops one of them.
#[test]
fn undetected_amnesia_issues_a_dot_twice() {
    let before = TestNode::new(1);
    let after = TestNode::new(1);
    let (old, _) = apply_write(&before, b"k", b"old", b"");
    let (new, _) = apply_write(&after, b"k", b"new", b"");
    assert_eq!(decode_dots(&old), decode_dots(&new));
    assert_eq!(merge_values(&old, &new).len(), 1);
}

#[test]
fn merged_object_reveals_amnesia() {
    let before = TestNode::new(2);
    let after = TestNode::new(2);
    let one = before.find_key(0, 1);
    let two = before.find_key(1, 1);
    let (old, _) = apply_write(&before, &two, b"old", b"");
    let (other, _) = apply_write(&before, &one, b"other", b"");
    // One merged object suffices for all keys, also those of the other core.
    merge_object(&after, &one, &other);
    let (new, _) = apply_write(&after, &two, b"new", b"");
    assert!(decode_dots(&new).iter().all(|dot| dot.actor != ACTOR), "{:?}", decode_dots(&new));
    assert_eq!(merge_values(&old, &new).len(), 2, "the writes are siblings");
    assert_eq!(count_renewals(&after), 2, "once per core");
}

#[test]
fn causal_context_reveals_amnesia() {
    let before = TestNode::new(1);
    let after = TestNode::new(1);
    apply_write(&before, b"k", b"older", b"");
    let (old, context) = apply_write(&before, b"k", b"old", b"");
    let (new, _) = apply_write(&after, b"k", b"new", &context);
    assert!(decode_dots(&new).iter().all(|dot| dot.actor != ACTOR));
    assert!(merge_values(&old, &new).contains(&b"new".to_vec()));
    assert_eq!(count_renewals(&after), 1);
}

/// The engine's counters are above the old dot; only this key's object is stale.
#[test]
fn stale_copy_of_one_key_reveals_amnesia() {
    let before = TestNode::new(1);
    let after = TestNode::new(1);
    let (old, _) = apply_write(&before, b"k", b"old", b"");
    (0..50).for_each(|n| drop(apply_write(&after, format!("k{n}").as_bytes(), b"v", b"")));
    merge_object(&after, b"k", &old);
    assert_eq!(count_renewals(&after), 1);
    let (new, _) = apply_write(&after, b"k", b"new", b"");
    assert!(decode_dots(&new).contains(&decode_dots(&old)[0]), "nothing of the old write is lost");
    assert_eq!(decode_dots(&new).len(), 2);
}

/// Read repairs, hints and contexts contain only dots that this node knows.
#[test]
fn node_without_amnesia_preserves_its_incarnation() {
    let node = TestNode::new(2);
    for core in 0..2 {
        let key = node.find_key(core, 7);
        let (first, context) = apply_write(&node, &key, b"first", b"");
        let (second, later) = apply_write(&node, &key, b"second", &context);
        merge_object(&node, &key, &first);
        merge_object(&node, &key, &second);
        let (third, _) = apply_write(&node, &key, b"third", &later);
        assert!(decode_dots(&third).iter().all(|dot| dot.actor == ACTOR));
    }
    assert_eq!(count_renewals(&node), 0);
    let node = node.restart();
    let key = node.find_key(0, 7);
    let (fourth, _) = apply_write(&node, &key, b"fourth", b"");
    merge_object(&node, &key, &fourth);
    assert_eq!(count_renewals(&node), 0, "after a restart without losses");
}

/// Two replicas of a partitioned cluster may each accept a value of the maximum size.
#[test]
fn merge_is_not_limited_by_the_size_of_a_value() {
    let one = TestNode::new(1);
    let other = TestNode::configured(1, |config| config.incarnation = Incarnation(78));
    let (theirs, _) = apply_write(&other, b"k", &[2; 16 << 10], b"");
    apply_write(&one, b"k", &[1; 16 << 10], b"");
    merge_object(&one, b"k", &theirs);
    let write = ClientWrite { value: Some(vec![3; 16]), ..ClientWrite::default() };
    let request = Call::Apply {
        write,
        preface: Preface::default(),
        durability: Durability::Buffered,
        hint_for: None,
    };
    let refused = send_request(&one, b"k", request);
    let [Reply::Refused(ReplicaError::TooLarge { bytes, limit })] = refused[..] else {
        panic!("{refused:?}");
    };
    assert!(bytes > 32 << 10 && limit == 16 << 10, "{bytes} of {limit}");
}

fn define_keyspace(node: &TestNode, options: &[(&str, &str)]) -> KeyspaceId {
    node.cores[0].on_core_message(build_definition("dropping", 1, options));
    node.settle();
    KeyspaceId::of("dropping")
}

/// The copy was dropped as configured. Nothing is lost, so the incarnation stays.
#[test]
fn object_dropped_by_age_is_not_a_lost_write() {
    let hour = Duration::from_secs(3600);
    for (options, renewals) in [
        (&[("compaction", "fifo(ttl=1h)")][..], 0),
        (&[("ttl", "1h")][..], 0),
        (&[("ttl", "30d")][..], 1),
        (&[][..], 1),
    ] {
        let before = TestNode::new(1);
        let node = TestNode::new(1);
        let keyspace = define_keyspace(&before, options);
        let (old, _) = apply_write_in(&before, keyspace, b"k", b"old", b"");
        define_keyspace(&node, options);
        // The node's counter is above the old dot.
        (0..5).for_each(|n| drop(apply_write(&node, format!("k{n}").as_bytes(), b"v", b"")));
        node.advance_time(hour * 2);
        let request = Call::Merge { object: old, durability: Durability::Buffered, hint_for: None };
        // The keyspace has no copy of the key, as if the engine had dropped it.
        send_request_in(&node, keyspace, b"k", request);
        assert_eq!(count_renewals(&node), renewals, "{options:?}");
    }
}

#[test]
fn copy_in_a_fifo_keyspace_ends_by_the_time_of_its_write_unless_a_client_has_made_it_last() {
    const FIFO: (&str, &str) = ("compaction", "fifo(ttl=1h)");
    let minutes = |count: u64| Duration::from_secs(60 * count);
    for (source_options, options, is_lasting) in [
        (&[FIFO][..], &[FIFO][..], false),
        (&[], &[FIFO], false),
        (&[], &[FIFO, ("fifo_since", "0")], true),
    ] {
        let (source, node) = (TestNode::new(1), TestNode::new(1));
        let keyspace = define_keyspace(&source, source_options);
        define_keyspace(&node, options);
        let (object, _) = apply_write_in(&source, keyspace, b"k", b"value", b"");
        node.advance_time(minutes(50));
        let merge = Call::Merge { object, durability: Durability::Buffered, hint_for: None };
        send_request_in(&node, keyspace, b"k", merge);
        let has_value = || {
            let read = Call::Read { max_inline_bytes: u32::MAX };
            matches!(send_request_in(&node, keyspace, b"k", read)[..], [Reply::Copy(Some(_))])
        };
        assert!(has_value());
        node.advance_time(minutes(20));
        assert_eq!(has_value(), is_lasting, "{source_options:?} to {options:?}");
        node.advance_time(minutes(200));
        assert_eq!(has_value(), is_lasting, "{source_options:?} to {options:?}");
    }
}
