//! Nodes that gossip over a lossy simulated network converge in about log2 N rounds.

mod codec;
mod detection;
mod snapshots;
mod spread;

use coronet_ring::gossip::codec::FormatError;
use coronet_ring::gossip::exchange::{GossipEvent, GossipTarget, MAX_DELTA_BYTES};
use coronet_ring::gossip::member::{Member, MemberStatus, MemberVersion};
use coronet_ring::gossip::message::{Body, ClusterFingerprint, Delta, Digest, Message};
use coronet_ring::gossip::snapshot::SnapshotError;
use coronet_ring::gossip::state::{BootstrapConfig, Gossip};
use coronet_ring::keyspace::{DEFAULT_NAME, KeyspaceDefinition, KeyspaceError, MAX_KEYSPACES};
use coronet_ring::placement::rebalance_table;
use coronet_ring::{Conflicts, Epoch, Incarnation, KeyspaceId, NodeId, PlacementTable, Topology};
use proptest::prelude::*;

use crate::rng::Rng;

fn format_address(n: usize) -> String {
    format!("10.0.0.{n}:4721")
}

fn build_member(n: usize) -> Member {
    Member {
        id: NodeId(n as u128 + 1),
        version: MemberVersion { generation: 100, revision: 1 },
        incarnation: Incarnation(n as u64),
        status: MemberStatus::Up,
        client_address: format!("10.0.0.{n}:4720"),
        peer_address: format_address(n),
        rack: format!("r{}", n % 3),
        weight: 1,
        cores: 4,
        topology: 0,
        cleaned: 0,
    }
}

fn build_config(initial_nodes: usize) -> BootstrapConfig {
    let addresses = (0..initial_nodes).map(format_address).collect();
    BootstrapConfig { cluster_id: 42, partitions: 64, max_replicas: 3, addresses, joined: None }
}

fn build_keyspace(name: &str) -> KeyspaceDefinition {
    KeyspaceDefinition {
        name: name.to_owned(),
        version: 0,
        author: NodeId(0),
        dropped: false,
        n: 3,
        r: 2,
        w: 2,
        conflicts: Conflicts::Siblings,
        options: vec![("compression".to_owned(), "lz4".to_owned())],
    }
}

fn is_conflict(event: &GossipEvent) -> bool {
    matches!(event, GossipEvent::TopologyConflict(_) | GossipEvent::ForeignCluster(_))
}

struct Cluster {
    nodes: Vec<Gossip>,
    rng: Rng,
    drop_percent: u64,
    events: Vec<GossipEvent>,
    /// Size of the largest encoded message.
    largest: usize,
}

impl Cluster {
    fn new(count: usize, initial_nodes: usize, seed: u64, drop_percent: u64) -> Self {
        let node = |n| Gossip::new(build_member(n), build_config(initial_nodes));
        let nodes = (0..count).map(node).collect();
        Self { nodes, rng: Rng(seed), drop_percent, events: Vec::new(), largest: 0 }
    }

    /// Every node starts one exchange; any message may be lost.
    fn run_round(&mut self) {
        for from in 0..self.nodes.len() {
            let random = self.rng.next_u64();
            for (target, message) in self.nodes[from].start_round(random) {
                let to = match target {
                    GossipTarget::Node(id) => id.0 as usize - 1,
                    GossipTarget::Seed(seed) => {
                        (0..self.nodes.len()).find(|n| format_address(*n) == seed).unwrap()
                    }
                };
                self.run_exchange(from, to, message);
            }
        }
    }

    fn run_exchange(&mut self, mut from: usize, mut to: usize, message: Message) {
        let mut next = Some(message);
        while let Some(message) = next {
            if self.rng.next_u64() % 100 < self.drop_percent {
                return;
            }
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            self.largest = self.largest.max(bytes.len());
            let decoded = Message::decode(&bytes).unwrap();
            assert_eq!(decoded, message);
            let random = self.rng.next_u64();
            next = self.nodes[to].on_message(decoded, random, &mut self.events);
            std::mem::swap(&mut from, &mut to);
        }
    }

    /// Whether all nodes know the same members, keyspaces and placement table.
    fn has_converged(&self) -> bool {
        let first = &self.nodes[0];
        first.members().count() == self.nodes.len()
            && first.table().is_some()
            && self.nodes.iter().all(|node| {
                node.members().eq(first.members())
                    && node.keyspaces().eq(first.keyspaces())
                    && node.table() == first.table()
            })
    }

    fn member_seen_by(&self, node: usize, id: NodeId) -> &Member {
        self.nodes[node].member(id).unwrap()
    }

    fn await_convergence(&mut self, max_rounds: usize) -> usize {
        for round in 0..max_rounds {
            if self.has_converged() {
                return round;
            }
            self.run_round();
        }
        panic!("not converged after {max_rounds} rounds");
    }
}

/// Push-pull gossip needs about log2 N rounds; the bounds leave room, the seeds are fixed.
#[test]
fn cluster_converges_in_few_rounds_despite_losses() {
    for (count, drop, max_rounds) in [(1, 0, 1), (3, 0, 6), (3, 30, 15), (30, 0, 12), (100, 20, 30)]
    {
        let mut cluster = Cluster::new(count, count.min(3), 7, drop);
        let rounds = cluster.await_convergence(max_rounds);
        println!("{count} nodes, {drop} % lost: {rounds} rounds");
        assert!(!cluster.events.iter().any(is_conflict));
    }
}

#[test]
#[ignore = "simulates a large cluster"]
fn thousand_nodes_converge_within_30_rounds() {
    for (count, drop, max_rounds) in [(300, 10, 25), (1_000, 0, 30)] {
        let mut cluster = Cluster::new(count, 5, 13, drop);
        let rounds = cluster.await_convergence(max_rounds);
        println!("{count} nodes, {drop} % lost: {rounds} rounds");
        let nodes = cluster.nodes.iter();
        assert!(nodes.clone().all(|node| node.table() == cluster.nodes[0].table()));
        assert_eq!(nodes.map(|node| node.members().count()).min(), Some(count));
    }
}

#[test]
fn changes_reach_all_nodes() {
    let mut cluster = Cluster::new(30, 3, 11, 10);
    cluster.await_convergence(20);
    cluster.nodes[17].update_self(|me| me.weight = 5);
    cluster.nodes[4].define_keyspace(build_keyspace("users")).unwrap();
    assert!(cluster.await_convergence(15) > 0);
    assert_eq!(cluster.member_seen_by(3, NodeId(18)).weight, 5);
    assert!(cluster.nodes[29].keyspace(KeyspaceId::of("users")).is_some());
}

/// The three initial nodes compute the first placement table; the other two receive it.
#[test]
fn newer_placement_table_replaces_the_first_one() {
    let mut cluster = Cluster::new(5, 3, 3, 0);
    cluster.await_convergence(10);
    let table = cluster.nodes[4].table().unwrap().clone();
    let ids: Vec<_> = table.nodes().iter().map(|node| node.id.0).collect();
    assert_eq!(table.epoch(), Epoch(1));
    assert_eq!(ids, vec![1, 2, 3]);
    let next = rebalance_table(&table, Epoch(2), table.nodes()[..2].to_vec()).unwrap();
    assert!(cluster.nodes[0].adopt_topology(Topology::first(next.clone())));
    assert!(!cluster.nodes[0].adopt_topology(Topology::first(table)));
    cluster.await_convergence(10);
    assert!(cluster.nodes.iter().all(|node| node.table() == Some(&next)));
}

#[test]
fn concurrent_keyspace_definitions_converge() {
    let mut cluster = Cluster::new(10, 3, 5, 20);
    cluster.await_convergence(20);
    cluster.nodes[2].define_keyspace(KeyspaceDefinition { r: 1, ..build_keyspace("k") }).unwrap();
    cluster.nodes[8].define_keyspace(KeyspaceDefinition { r: 3, ..build_keyspace("k") }).unwrap();
    cluster.await_convergence(20);
    let chosen = cluster.nodes[0].keyspace(KeyspaceId::of("k")).unwrap();
    assert_eq!(chosen.author, NodeId(9), "the author with the higher id wins");
    assert_eq!(chosen.r, 3);
    cluster.nodes[1]
        .define_keyspace(KeyspaceDefinition { dropped: true, ..build_keyspace("k") })
        .unwrap();
    cluster.await_convergence(20);
    assert_eq!(cluster.nodes[5].keyspaces().count(), 0);
}

#[test]
fn invalid_keyspaces_are_refused() {
    let mut node = Gossip::new(build_member(0), build_config(1));
    let valid = || build_keyspace("k");
    let refused = |k: KeyspaceDefinition| k.validate().err();
    assert_eq!(refused(build_keyspace("")), Some(KeyspaceError::Name));
    for quorum in [KeyspaceDefinition { w: 4, ..valid() }, KeyspaceDefinition { n: 17, ..valid() }]
    {
        assert_eq!(refused(quorum), Some(KeyspaceError::Quorum));
    }
    let unsorted = vec![("b".into(), String::new()), ("a".into(), String::new())];
    let unsorted = KeyspaceDefinition { options: unsorted, ..valid() };
    assert_eq!(node.define_keyspace(unsorted), Err(KeyspaceError::Options));
}

#[test]
fn keyspaces_can_be_altered_while_their_number_is_at_the_limit() {
    let mut node = Gossip::new(build_member(0), build_config(1));
    let mut define = |name: &str| node.define_keyspace(build_keyspace(name));
    let names: Vec<String> = (1..MAX_KEYSPACES).map(|n| format!("keyspace-{n}")).collect();
    assert!(names.iter().all(|name| define(name).is_ok()));
    assert_eq!(define("one-more"), Err(KeyspaceError::TooMany(MAX_KEYSPACES - 1)));
    assert!(define(&names[0]).is_ok());
    assert!(define(DEFAULT_NAME).is_ok(), "it exists before it is defined");
    assert_eq!(define("one-more"), Err(KeyspaceError::TooMany(MAX_KEYSPACES)));
}

#[test]
fn messages_of_another_cluster_or_bootstrap_are_ignored() {
    let mut node = Gossip::new(build_member(0), build_config(2));
    let other_cluster =
        Gossip::new(build_member(1), BootstrapConfig { cluster_id: 43, ..build_config(2) });
    let other_settings =
        Gossip::new(build_member(2), BootstrapConfig { max_replicas: 2, ..build_config(2) });
    for other in [other_cluster, other_settings] {
        let (_, message) = other.start_round(0).remove(0);
        let from = message.from;
        let mut events = Vec::new();
        assert_eq!(node.on_message(message, 0, &mut events), None);
        assert_eq!(events, [GossipEvent::ForeignCluster(from)]);
    }
    assert_eq!(node.members().count(), 1);
}

#[test]
fn two_topologies_of_one_version_are_a_conflict() {
    let mut cluster = Cluster::new(3, 3, 3, 0);
    cluster.await_convergence(10);
    let table = cluster.nodes[0].table().unwrap().clone();
    for (node, keep) in [(0, 0..2), (1, 1..3)] {
        let next = rebalance_table(&table, Epoch(2), table.nodes()[keep].to_vec()).unwrap();
        cluster.nodes[node].adopt_topology(Topology::first(next));
    }
    (0..5).for_each(|_| cluster.run_round());
    assert!(cluster.events.iter().any(|event| matches!(event, GossipEvent::TopologyConflict(_))));
}

#[test]
fn restarted_node_replaces_its_old_entry_after_its_clock_went_back() {
    let mut cluster = Cluster::new(5, 3, 9, 0);
    cluster.await_convergence(10);
    cluster.nodes[2].update_self(|me| me.weight = 9);
    cluster.await_convergence(10);
    let restarted =
        Member { version: MemberVersion { generation: 50, revision: 1 }, ..build_member(2) };
    cluster.nodes[2] = Gossip::new(restarted, build_config(3));
    cluster.await_convergence(15);
    assert_eq!(cluster.member_seen_by(0, NodeId(3)).weight, 1);
}

/// The generation is the time of the start, so it jumps by the uptime.
#[test]
fn node_restarted_after_years_of_uptime_is_accepted() {
    let mut cluster = Cluster::new(3, 3, 9, 0);
    cluster.await_convergence(10);
    let years = 3 * 366 * 24 * 3600;
    let weight = 5;
    let version = MemberVersion { generation: 100 + years, revision: 1 };
    cluster.nodes[2] = Gossip::new(Member { version, weight, ..build_member(2) }, build_config(3));
    cluster.await_convergence(15);
    assert_eq!(cluster.member_seen_by(0, NodeId(3)).weight, weight);
}

#[test]
fn invalid_updates_are_ignored() {
    let mut cluster = Cluster::new(2, 2, 9, 0);
    cluster.await_convergence(10);
    let far = MemberVersion { generation: 1 << 60, revision: 1 };
    let corrupt = Member { version: far, weight: 77, ..build_member(1) };
    let topology = Some(vec![1, 2, 3]);
    let delta = Delta { members: vec![corrupt], topology, ..Delta::default() };
    let from = NodeId(9);
    let message =
        Message { cluster: build_config(2).fingerprint(), from, body: Body::Delta(delta) };
    let mut events = Vec::new();
    assert_eq!(cluster.nodes[0].on_message(message, 0, &mut events), None);
    assert_eq!(events, [GossipEvent::InvalidUpdate(from), GossipEvent::InvalidUpdate(from)]);
    assert_eq!(cluster.member_seen_by(0, NodeId(2)).weight, 1);
}

#[test]
fn large_delta_is_split_over_several_rounds() {
    let mut cluster = Cluster::new(2, 2, 21, 0);
    for n in 0..600 {
        let options = (0..4).map(|o| (format!("{o}"), "x".repeat(60))).collect();
        let keyspace = KeyspaceDefinition { options, ..build_keyspace(&format!("keyspace-{n}")) };
        cluster.nodes[0].define_keyspace(keyspace).unwrap();
    }
    assert!(cluster.await_convergence(30) > 2, "more than one message was needed");
    assert!(cluster.largest < 2 * MAX_DELTA_BYTES, "{}", cluster.largest);
}
