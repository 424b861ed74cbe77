//! Nodes join and leave a cluster of processes while clients write and read.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use coronet_net::client::blocking::Client;
use coronet_net::client::{self, RequestOptions};
use coronet_net::{Quorum, QuorumMode};
use coronet_ring::gossip::snapshot;
use coronet_ring::placement::rebalance_table;
use coronet_ring::topology::Command;
use coronet_ring::{Epoch, KeyspaceId, NodeId, PartitionMap, PlacedNode, Replication, Topology};
use tempfile::TempDir;

use crate::support::{Node, build_command, create_dir, reserve_port};

/// Generous, because the machine may run other tests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const CLIENTS: u32 = 3;

struct Nodes {
    dir: TempDir,
    running: Vec<Node>,
}

impl Nodes {
    /// A cluster of one node, which others can join.
    fn bootstrap() -> Nodes {
        let mut nodes = Nodes { dir: create_dir(), running: Vec::new() };
        let peer = format!("127.0.0.1:{}", reserve_port());
        nodes.start_node(&[("LISTEN_PEERS", &peer), ("CLUSTER_INITIAL_NODES", &peer)]);
        nodes
    }

    /// Starts a node that knows one address of the cluster.
    fn add_node(&mut self) {
        let address = self.running[0].addr.to_string();
        let peer = format!("127.0.0.1:{}", reserve_port());
        self.start_node(&[("LISTEN_PEERS", &peer), ("CLUSTER_JOIN", &address)]);
    }

    fn start_node(&mut self, settings: &[(&str, &str)]) {
        let index = self.running.len();
        let mut command = build_command();
        settings.iter().for_each(|(name, value)| {
            command.env(format!("CORONET_{name}"), value);
        });
        command
            .env("CORONET_CLUSTER_RACK", format!("rack-{index}"))
            .env("CORONET_PARTITIONS", "64")
            .env("CORONET_LISTEN_HTTP", format!("127.0.0.1:{}", reserve_port()));
        let dir = self.dir.path().join(format!("node-{index}"));
        let args = ["--data-dir", dir.to_str().unwrap()];
        self.running.push(Node::start_with(&mut command, reserve_port(), &args));
    }

    fn addresses(&self) -> Vec<String> {
        self.running.iter().map(|node| node.addr.to_string()).collect()
    }

    /// Queries the newest node, which may not have any data yet.
    fn fetch_view(&self) -> (Topology, Vec<PlacedNode>) {
        Self::fetch_view_of(self.running.last().unwrap())
    }

    fn fetch_view_of(node: &Node) -> (Topology, Vec<PlacedNode>) {
        let view = snapshot::decode(&connect_pinned(node).cluster_view().unwrap());
        let delta = view.unwrap().delta;
        let members = delta.members.into_iter();
        let placed =
            members.map(|member| PlacedNode { id: member.id, rack: member.rack, weight: 1 });
        (Topology::decode(&delta.topology.unwrap()).unwrap(), placed.collect())
    }

    /// Moves the data to `count` nodes, without `leaving`, and waits until it has moved.
    fn rebalance_partitions(&self, count: usize, leaving: Option<NodeId>) {
        wait_until("the members know each other", || {
            let others = self.fetch_view().1.into_iter().filter(|node| Some(node.id) != leaving);
            others.count() == count
        });
        let (topology, mut nodes) = self.fetch_view();
        nodes.retain(|node| Some(node.id) != leaving);
        let epoch = Epoch(topology.table().epoch().0 + 1);
        let target = rebalance_table(topology.table(), epoch, nodes).unwrap();
        let begin = Command::Begin { target, lost: BTreeSet::new(), counts: [].into() };
        let contact = self.running.last().unwrap();
        // An election may outlast the 8 s for which a node waits for the change to begin.
        wait_until("the change begins", || {
            let result = connect_pinned(contact).change_topology(&begin);
            result.inspect_err(|error| eprintln!("{error}")).is_ok()
                || Self::fetch_view_of(contact).0.has_applied(&begin)
        });
        wait_until("the data moves", || {
            let mut known = self.running.iter().map(|node| Self::fetch_view_of(node).0);
            known.all(|known| known.table().epoch() == epoch && known.change().is_none())
        });
    }

    /// Reads the keys of all clients through each node with a strict quorum.
    fn check_keys(&self, written: &[u32]) {
        let strict = RequestOptions::new().quorum_mode(QuorumMode::Strict).r(Quorum::MAJORITY);
        for node in &self.running {
            let client = connect_pinned(node);
            for (number, count) in (0..).zip(written) {
                for n in 0..*count {
                    let found = client.get_with(&make_key(number, n), &strict).unwrap();
                    assert_eq!(
                        found.value().unwrap(),
                        Some(&n.to_le_bytes()[..]),
                        "client {number}, key {n}"
                    );
                }
            }
        }
    }
}

/// A client that sends all requests to one node.
pub fn connect_pinned(node: &Node) -> Client {
    let settings = client::Client::builder().pinned().request_timeout(WAIT_TIMEOUT);
    Client::connect_with(settings, node.addr.to_string()).unwrap()
}

pub fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !done() {
        assert!(started.elapsed() < WAIT_TIMEOUT, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn make_key(client: u32, n: u32) -> Vec<u8> {
    format!("{client}/{n}").into_bytes()
}

/// Runs `change` while clients write keys and read them back. Returns how many each has written;
/// fails if any request does.
fn run_under_load(addresses: &[String], change: impl FnOnce()) -> Vec<u32> {
    let stop = AtomicBool::new(false);
    let run_client = |number: u32| {
        let settings = client::Client::builder().request_timeout(WAIT_TIMEOUT);
        let client = Client::connect_with(settings, addresses.to_vec()).unwrap();
        let mut count = 0;
        while !stop.load(Ordering::Relaxed) {
            let key = make_key(number, count);
            let value = count.to_le_bytes();
            client.put(&key, &value).unwrap_or_else(|error| panic!("put {count}: {error}"));
            let found = client.get(&key).unwrap_or_else(|error| panic!("get {count}: {error}"));
            assert_eq!(found.value().unwrap(), Some(&value[..]), "client {number}, key {count}");
            count += 1;
            // Every key is read back through every node, so their number decides how long the test
            // takes.
            std::thread::sleep(Duration::from_millis(30));
        }
        count
    };
    std::thread::scope(|scope| {
        let run_client = &run_client;
        let clients: Vec<_> =
            (0..CLIENTS).map(|number| scope.spawn(move || run_client(number))).collect();
        // The scope waits for the clients, so they must stop after a failure, too.
        let changed = catch_unwind(AssertUnwindSafe(change));
        stop.store(true, Ordering::Relaxed);
        changed.expect("the change succeeds");
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    })
}

#[test]
fn one_node_grows_to_three_under_load() {
    let mut nodes = Nodes::bootstrap();
    let addresses = nodes.addresses();
    let written = run_under_load(&addresses, || {
        nodes.add_node();
        nodes.add_node();
        nodes.rebalance_partitions(3, None);
    });
    assert!(written.iter().all(|count| *count > 0), "{written:?}");
    nodes.check_keys(&written);
    // Every key now survives the loss of any node.
    drop(nodes.running.remove(0));
    wait_until("the others notice", || {
        let topology = connect_pinned(&nodes.running[0]).topology().unwrap().unwrap();
        topology.nodes.iter().any(|node| !node.alive)
    });
    nodes.check_keys(&written);
}

#[test]
#[ignore = "waits for timers of real nodes"]
fn node_leaves_a_cluster_of_four_under_load() {
    let mut nodes = Nodes::bootstrap();
    (0..3).for_each(|_| nodes.add_node());
    nodes.rebalance_partitions(4, None);
    let leaving = nodes.running[0].connect_client().layout().node_id();
    let written =
        run_under_load(&nodes.addresses(), || nodes.rebalance_partitions(3, Some(leaving)));
    assert!(written.iter().all(|count| *count > 0), "{written:?}");
    let left = nodes.running.remove(0);
    left.send_signal("-TERM");
    nodes.check_keys(&written);
    assert!(nodes.fetch_view().0.is_removed(leaving));
}

#[test]
#[ignore = "waits for timers of real nodes"]
fn old_replicas_delete_exactly_the_copies_that_a_fourth_node_takes() {
    let mut nodes = Nodes::bootstrap();
    (0..2).for_each(|_| nodes.add_node());
    nodes.rebalance_partitions(3, None);
    let client = connect_pinned(&nodes.running[0]);
    let all = RequestOptions::new().quorum_mode(QuorumMode::Strict).w(Quorum::ALL);
    for n in 0..40_u32 {
        wait_until("all replicas store a key", || {
            client.put_with(&make_key(0, n), &n.to_le_bytes(), &all).is_ok()
        });
    }
    nodes.add_node();
    nodes.rebalance_partitions(4, None);
    let fourth = connect_pinned(&nodes.running[3]).layout().node_id();
    let topology = nodes.fetch_view().0;
    let map = PartitionMap::new(64, 1).unwrap();
    let partitions = (0..40).map(|n| map.locate_key(&make_key(0, n)));
    let moved = partitions
        .filter(|partition| {
            topology.is_copy_needed(fourth, *partition, Replication::new(KeyspaceId::DEFAULT, 3))
        })
        .count() as u64;
    wait_until("the leftovers are deleted", || {
        let deleted =
            |node| connect_pinned(node).stats().unwrap().get("node.leftovers_deleted").unwrap();
        nodes.running[..3].iter().map(deleted).sum::<u64>() == moved
    });
    nodes.check_keys(&[40]);
}
