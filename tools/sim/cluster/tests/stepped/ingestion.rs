//! A data core ingests the pages of a transfer while it takes writes.

use std::time::Duration;

use coronet_ring::causality::update::{Change, apply};
use coronet_ring::leaves::{LeafSet, compute_contribution, sum_leaves};
use coronet_ring::rpc::listing::KeyObject;
use coronet_ring::rpc::{Call, Durability, ReplicaError, Reply};
use coronet_ring::{Actor, Cycle, Dot, Hlc, KeyspaceId, ObjectRef, PartitionId, key_hash};
use coronet_server::node::{CopiedPage, CoreMessage, ShardRequest};
use coronet_sim::Faults;

use crate::stepped::support::{TestNode, build_partition_request};

const PARTITION: PartitionId = PartitionId(0);

/// The first write of an actor; `None` deletes.
pub fn build_object(actor: u64, value: Option<&[u8]>) -> Vec<u8> {
    let change = Change { value, ..Change::default() };
    let mut object = Vec::new();
    apply(None, &change, Dot::new(Actor(actor), 0), Hlc(1), &mut object).unwrap();
    object
}

/// One object is enough for an SSTable of the tiny engine.
pub fn build_copies(keys: &[u8]) -> Vec<KeyObject> {
    let object = build_object(1, Some(&[7; 2000]));
    keys.iter().map(|key| KeyObject { key: vec![*key], object: object.clone() }).collect()
}

pub fn send_page(
    node: &TestNode,
    objects: Vec<KeyObject>,
    is_last: bool,
) -> Result<Vec<u8>, ReplicaError> {
    let keyspace = KeyspaceId::DEFAULT;
    let page = CopiedPage {
        session: 1,
        keyspace,
        partition: PARTITION,
        cycle: Cycle(0),
        objects,
        is_last,
    };
    Ok(node.ingest_page(page).rest?.iter().map(|returned| returned.key[0]).collect())
}

fn build_request(key: u8, request: Call) -> ShardRequest {
    ShardRequest { key: vec![key], ..build_partition_request(request) }
}

pub fn send_request(node: &TestNode, key: u8, request: Call) -> Reply {
    node.send_shard_request(0, build_request(key, request)).pop().unwrap()
}

fn build_merge() -> Call {
    let object = build_object(2, Some(b"concurrent"));
    Call::Merge { object, durability: Durability::Durable, hint_for: None }
}

fn build_listing() -> Call {
    Call::ListLeaves { leaves: LeafSet::ALL, after: None, is_transfer: true, known: None }
}

fn merge_sibling(node: &TestNode, key: u8) {
    assert_eq!(send_request(node, key, build_merge()), Reply::Stored);
}

fn fetch_object(node: &TestNode, key: u8) -> Option<Vec<u8>> {
    match send_request(node, key, Call::Fetch) {
        Reply::Copy(copy) => copy,
        other => panic!("expected a copy, got {other:?}"),
    }
}

pub fn count_siblings(node: &TestNode, key: u8) -> usize {
    fetch_object(node, key).map_or(0, |copy| ObjectRef::decode(&copy).unwrap().siblings().count())
}

fn count_tables(node: &TestNode) -> usize {
    let files = node.env().disk().files();
    files.iter().filter(|path| path.extension().is_some_and(|it| it == "sst")).count()
}

/// Returns the number of siblings of the keys 1 to 4, after a restart.
fn write_during_ingestion() -> [usize; 4] {
    let node = TestNode::new(1);
    assert_eq!(send_page(&node, build_copies(&[1, 2]), false), Ok(vec![]));
    merge_sibling(&node, 2);
    assert_eq!(send_page(&node, build_copies(&[3, 4]), true), Ok(vec![]));
    let node = node.restart();
    [1, 2, 3, 4].map(|key| count_siblings(&node, key))
}

#[test]
fn write_of_an_uncommitted_key_is_merged_with_its_copy() {
    assert_eq!(write_during_ingestion(), [1, 2, 1, 1]);
}

#[cfg(debug_assertions)]
#[test]
fn write_that_ignores_the_lock_is_found() {
    use coronet_probe::{Bug, Watch};
    let _watch = Watch::start(Some(Bug::IngestedKeysNotLocked));
    assert_eq!(write_during_ingestion(), [1, 1, 1, 1]);
}

#[test]
fn pages_share_an_sstable_in_spite_of_writes_to_other_keys() {
    let node = TestNode::new(1);
    assert_eq!(send_page(&node, build_copies(&[1, 3]), false), Ok(vec![]));
    merge_sibling(&node, 2);
    assert_eq!(send_page(&node, build_copies(&[4]), false), Ok(vec![]));
    assert_eq!(send_page(&node, Vec::new(), true), Ok(vec![]));
    assert_eq!(count_tables(&node), 1);
    let contributions = (1..=4)
        .map(|key| compute_contribution(key_hash(&[key]), fetch_object(&node, key).as_deref()));
    let sum_request = Call::SumLeaves { known_total: None };
    let Reply::LeafSums(Some(sums)) = send_request(&node, 0, sum_request) else {
        panic!("no sums")
    };
    assert_eq!(sum_leaves(&sums), contributions.fold(0, u64::wrapping_add));
}

#[test]
fn existing_deleted_invalid_and_unordered_objects_are_returned() {
    let node = TestNode::new(1);
    merge_sibling(&node, 2);
    let mut objects = build_copies(&[1, 2, 3, 4, 6, 6, 5, 7]);
    objects[2].object = build_object(1, None);
    objects[3].object.truncate(9);
    assert_eq!(send_page(&node, objects, true), Ok(vec![2, 3, 4, 6, 5]));
    assert_eq!([1, 2, 3, 6, 7].map(|key| count_siblings(&node, key)), [1, 1, 0, 1, 1]);
}

#[test]
fn listing_includes_the_uncommitted_objects() {
    let node = TestNode::new(1);
    assert_eq!(send_page(&node, build_copies(&[1, 2]), false), Ok(vec![]));
    let Reply::Page(page) = send_request(&node, 0, build_listing()) else { panic!("no keys") };
    assert_eq!(page.entries.len(), 2);
}

#[test]
fn failed_commit_releases_the_keys_and_fails_the_session() {
    let node = TestNode::new(1);
    assert_eq!(send_page(&node, build_copies(&[1, 2]), false), Ok(vec![]));
    node.env().disk().set_faults(Faults { write_error: 1_000_000, ..Faults::none() });
    send_request(&node, 0, build_listing());
    node.env().disk().set_faults(Faults::none());
    merge_sibling(&node, 2);
    assert_eq!(send_page(&node, build_copies(&[3]), true), Err(ReplicaError::Io));
    assert_eq!([1, 2, 3].map(|key| count_siblings(&node, key)), [0, 1, 0]);
    assert_eq!(count_tables(&node), 0);
}

#[test]
fn stuck_commit_refuses_writes_beyond_a_limit_and_all_when_a_listing_gives_up() {
    const BUSY: Reply = Reply::Refused(ReplicaError::Busy);
    let node = TestNode::new(1);
    assert_eq!(send_page(&node, build_copies(&[1]), false), Ok(vec![]));
    node.env().hang_disk(Duration::from_secs(20));
    for _ in 0..256 {
        node.cores[0].on_core_message(CoreMessage::ShardRequest(build_request(1, build_merge())));
    }
    assert_eq!(node.send_shard_request(0, build_request(1, build_merge())), [BUSY]);
    assert_eq!(node.send_shard_request(0, build_request(0, build_listing())), []);
    node.advance_time(Duration::from_secs(30));
    let responses = node.send_shard_request(0, build_request(1, Call::Fetch));
    assert_eq!(responses.iter().filter(|response| **response == BUSY).count(), 257);
    assert_eq!(count_siblings(&node, 1), 1);
}
