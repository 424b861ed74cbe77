//! Listings of a partition whose halves have different replicas.

use coronet_ring::coordinate::outcome::Page;
use coronet_ring::rpc::listing::{Chunk, KeySummary, PartitionKeys};

use super::*;

/// Nodes 1, 2 and 3 serve the first half, nodes 2, 4 and 5 the second.
struct TwoHalves;

impl ReplicaLookup for TwoHalves {
    fn partitions(&self) -> u32 {
        1
    }

    fn splits(&self) -> u8 {
        1
    }

    fn replicas(&self, subpartition: Subpartition) -> ReplicaSet {
        let nodes = [[1, 2, 3], [2, 4, 5]][subpartition.index(1)];
        let replicas = nodes.map(|node| Peer { node: NodeId(node), rack: 0, alive: true });
        ReplicaSet { replicas: replicas.into(), ..ReplicaSet::default() }
    }
}

/// Ascending.
fn find_keys(half: usize, count: usize) -> Vec<Vec<u8>> {
    let keys = (0..=u8::MAX).map(|byte| vec![byte]);
    keys.filter(|key| Subpartition::of_key(PartitionId(0), key).index(1) == half)
        .take(count)
        .collect()
}

fn start_listing(limit: u32, effects: &mut Vec<Effect>) -> ListCoordinator {
    let request = build_list_request(b"", ListPosition::default(), limit, QuorumSize::Quorum);
    ListCoordinator::start(request, &TwoHalves, 0, effects)
}

/// The objects are damaged, so each key counts as live.
fn send_keys(list: &mut ListCoordinator, node: u128, keys: &[Vec<u8>], effects: &mut Vec<Effect>) {
    let entries = keys.iter().map(|key| KeySummary { key: key.clone(), object: vec![0xFF] });
    let body = Reply::Keys(Chunk {
        requested: PartitionKeys { entries: entries.collect(), is_complete: true },
        ahead: Vec::new(),
    });
    let chunk = ChunkResponse { from: NodeId(node), partition: PartitionId(0), body };
    list.on_response(chunk, 1, &TwoHalves, effects);
}

fn take_page(effects: &mut Vec<Effect>) -> Page {
    match take_sent(effects).1 {
        Some(RequestOutcome::Page(page)) => page,
        other => panic!("expected a page, got {other:?}"),
    }
}

#[test]
fn each_half_needs_its_own_quorum_and_leftovers_are_ignored() {
    let mut effects = Vec::new();
    let mut list = start_listing(10, &mut effects);
    assert_eq!(take_sent(&mut effects).0, [1, 2, 4]);
    let second_half = find_keys(1, 2);
    send_keys(&mut list, 1, &second_half[..1], &mut effects);
    send_keys(&mut list, 2, &[], &mut effects);
    list.on_failed(NodeId(4), &mut effects);
    assert_eq!(take_sent(&mut effects), (vec![5], None));
    send_keys(&mut list, 5, &second_half[1..], &mut effects);
    let listed: Vec<_> = take_page(&mut effects).keys.into_iter().map(|live| live.key).collect();
    assert_eq!(listed, second_half[1..]);
}

#[test]
fn listing_fails_if_one_half_has_too_few_replicas() {
    let mut effects = Vec::new();
    let mut list = start_listing(10, &mut effects);
    list.on_failed(NodeId(5), &mut effects);
    list.on_failed(NodeId(4), &mut effects);
    let error = CoordinationError::Unavailable { alive: 1, required: 2 };
    assert_eq!(take_sent(&mut effects).1, Some(RequestOutcome::Failed(error)));
}

#[test]
fn page_is_no_larger_than_without_a_split() {
    let mut effects = Vec::new();
    let mut list = start_listing(1, &mut effects);
    let mut keys = [find_keys(0, 2), find_keys(1, 1)].concat();
    for (node, key) in [1, 2, 4].into_iter().zip(keys.chunks(1)) {
        send_keys(&mut list, node, key, &mut effects);
    }
    keys.sort();
    let page = take_page(&mut effects);
    assert_eq!(page.keys.len(), 2);
    assert_eq!(page.next, Some(ListPosition { partition: 0, after: Some(keys[1].clone()) }));
}
