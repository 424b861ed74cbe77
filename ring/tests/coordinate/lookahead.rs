//! Listings of many partitions: their keys, and the requests that they need.

use std::collections::{BTreeSet, VecDeque};

use coronet_probe::{Bug, Watch};
use coronet_ring::coordinate::Effect;
use coronet_ring::coordinate::list::{ChunkResponse, ListCoordinator, ReplicaLookup};
use coronet_ring::coordinate::lookahead::ChunkRoom;
use coronet_ring::coordinate::outcome::{ListPosition, Page, RequestOutcome};
use coronet_ring::quorum::{Peer, QuorumSize, ReplicaSet};
use coronet_ring::rpc::listing::{Chunk, KeySummary, PartitionKeys};
use coronet_ring::rpc::{Call, ReplicaError, Reply};
use coronet_ring::{NodeId, PartitionId, PartitionMap, Subpartition};
use proptest::prelude::*;

use super::world::build_list_request;

/// N = 3. Node `n` has `n % 3 + 2` data cores. Each key is missing on one of its replicas.
#[derive(Default)]
struct Cluster {
    nodes: usize,
    splits: u8,
    /// By partition.
    keys: Vec<BTreeSet<Vec<u8>>>,
    /// The partitions that node 0 refuses.
    incomplete: BTreeSet<u16>,
    lacks_lookahead: bool,
    /// Each response comes with another topology.
    is_changing: bool,
    requests: usize,
    sent_keys: usize,
}

impl ReplicaLookup for Cluster {
    fn partitions(&self) -> u32 {
        self.keys.len() as u32
    }

    fn splits(&self) -> u8 {
        self.splits
    }

    fn replicas(&self, subpartition: Subpartition) -> ReplicaSet {
        let first = subpartition.index(self.splits);
        let nodes = (first..first + 3).map(|n| NodeId((n % self.nodes) as u128));
        let replicas = nodes.map(|node| Peer { node, rack: 0, alive: true }).collect();
        ReplicaSet { replicas, ..ReplicaSet::default() }
    }

    fn topology_version(&self) -> u64 {
        if self.is_changing { self.requests as u64 } else { 0 }
    }

    fn count_lookahead_nodes(&self) -> Option<usize> {
        (!self.lacks_lookahead).then_some(self.nodes)
    }
}

impl Cluster {
    fn new(nodes: usize, partitions: u32, count: u16) -> Self {
        let map = PartitionMap::new(partitions, 1).unwrap();
        let mut keys = vec![BTreeSet::new(); partitions as usize];
        for key in (0..count).map(u16::to_le_bytes) {
            keys[map.partition_of(&key).index()].insert(key.to_vec());
        }
        Cluster { nodes, keys, ..Cluster::default() }
    }

    fn find_rank(&self, node: NodeId, subpartition: Subpartition) -> Option<usize> {
        self.replicas(subpartition).replicas.iter().position(|peer| peer.node == node)
    }

    fn can_list(&self, node: NodeId, partition: PartitionId) -> bool {
        let mut parts = Subpartition::whole(partition).split_to(self.splits);
        parts.any(|part| self.find_rank(node, part).is_some())
            && !(node.0 == 0 && self.incomplete.contains(&partition.0))
    }

    /// The objects are damaged, so each key counts as live.
    fn scan(
        &mut self,
        node: NodeId,
        partition: PartitionId,
        after: &[u8],
        room: &mut ChunkRoom,
    ) -> PartitionKeys {
        let mut entries = Vec::new();
        for key in self.keys[partition.index()].iter().filter(|key| &key[..] > after) {
            let rank = self.find_rank(node, Subpartition::of_key(partition, key));
            if rank.is_none_or(|rank| rank == usize::from(key[0] % 3)) {
                continue;
            }
            if !room.can_add_key() {
                return PartitionKeys { entries, is_complete: false };
            }
            let entry = KeySummary { key: key.clone(), object: vec![0xFF] };
            room.count_entry(&entry);
            entries.push(entry);
            self.sent_keys += 1;
        }
        PartitionKeys { entries, is_complete: true }
    }

    fn respond(&mut self, node: NodeId, first: PartitionId, request: Call) -> Reply {
        let Call::List { after, limit, .. } = request else { panic!("{request:?}") };
        self.requests += 1;
        if !self.can_list(node, first) {
            return Reply::Refused(ReplicaError::Incomplete);
        }
        let mut room = ChunkRoom::new(limit);
        let requested = self.scan(node, first, &after.unwrap_or_default(), &mut room);
        let mut chunk = Chunk { requested, ahead: Vec::new() };
        let map = PartitionMap::new(self.partitions(), node.0 as u16 % 3 + 2).unwrap();
        for partition in (first.0 + 1..map.range_of(map.core_of(first)).end).map(PartitionId) {
            if room.can_add_partition() && self.can_list(node, partition) {
                chunk.add_partition(partition, self.scan(node, partition, &[], &mut room));
            }
        }
        Reply::Keys(chunk)
    }

    fn list_page(&mut self, from: ListPosition, limit: u32) -> Page {
        let request = build_list_request(b"", from, limit, QuorumSize::Quorum);
        let mut effects = Vec::new();
        let mut list = ListCoordinator::start(request, self, 0, &mut effects);
        let mut responses = VecDeque::new();
        loop {
            for effect in effects.drain(..) {
                match effect {
                    Effect::Send { to, request } => {
                        let partition = list.partition();
                        let body = self.respond(to, partition, request);
                        responses.push_back(ChunkResponse { from: to, partition, body });
                    }
                    Effect::Reply(RequestOutcome::Page(page)) => return page,
                    other => panic!("{other:?}"),
                }
            }
            list.on_response(responses.pop_front().unwrap(), 1, self, &mut effects);
        }
    }

    /// Whether a listing returns each key once, in the order of the partitions.
    fn is_listed_exactly(&mut self, limit: u32) -> bool {
        let mut keys = Vec::new();
        let mut from = Some(ListPosition::default());
        while let Some(position) = from {
            let page = self.list_page(position, limit);
            assert!(page.keys.len() <= 3 * limit as usize);
            keys.extend(page.keys.into_iter().map(|live| live.key));
            from = page.next;
        }
        keys.iter().eq(self.keys.iter().flatten())
    }
}

#[test]
fn few_keys_cost_at_most_one_request_per_data_core() {
    for (nodes, splits, partitions) in [(3, 0, 1024), (3, 0, 8192), (12, 0, 1024), (12, 2, 1024)] {
        let mut cluster = Cluster { splits, ..Cluster::new(nodes, partitions, 30) };
        assert!(cluster.is_listed_exactly(1000));
        assert!(cluster.requests <= nodes * 3, "{} on {nodes} nodes", cluster.requests);
    }
}

#[test]
fn placement_without_lookahead_requests_each_partition() {
    let mut cluster = Cluster { lacks_lookahead: true, ..Cluster::new(3, 64, 30) };
    assert!(cluster.is_listed_exactly(1000));
    assert_eq!(cluster.requests, 2 * 64);
}

#[test]
fn page_within_one_partition_needs_only_its_quorum() {
    let mut cluster = Cluster::new(30, 64, 3000);
    cluster.list_page(ListPosition::default(), 10);
    assert_eq!((cluster.requests, cluster.sent_keys), (2, 20));
}

#[test]
fn many_nodes_share_the_lookahead_of_a_page() {
    let mut cluster = Cluster::new(60, 1024, 2000);
    cluster.list_page(ListPosition::default(), 100);
    assert!(cluster.sent_keys < 500, "{}", cluster.sent_keys);
}

#[test]
fn page_uses_no_lookahead_of_an_earlier_topology() {
    let mut cluster = Cluster { is_changing: true, ..Cluster::new(3, 64, 30) };
    let next = cluster.list_page(ListPosition::default(), 1000).next;
    assert_eq!(next, Some(ListPosition { partition: 1, after: None }));
}

#[test]
fn partition_that_a_replica_leaves_out_is_read_from_others() {
    for bug in [None, Some(Bug::LookaheadGapIsEmpty)] {
        let _watch = Watch::start(bug);
        let mut cluster = Cluster { incomplete: (2..9).collect(), ..Cluster::new(3, 64, 300) };
        assert_eq!(cluster.is_listed_exactly(1000), bug.is_none() || !coronet_probe::AVAILABLE);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn every_key_is_listed_once_in_any_cluster(
        nodes in 3_usize..9,
        splits in 0_u8..3,
        keys in 0_u16..200,
        limit in 1_u32..40,
        incomplete in prop::collection::btree_set(0_u16..32, 0..20),
    ) {
        let mut cluster = Cluster { splits, incomplete, ..Cluster::new(nodes, 32, keys) };
        prop_assert!(cluster.is_listed_exactly(limit));
    }
}
