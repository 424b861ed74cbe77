//! Nodes change their addresses; copies of nodes and other clusters are refused.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;

use crate::support::{Node, build_command, create_dir, reserve_port};
use crate::topology::{connect_pinned, wait_until};

/// Starts one of the initial nodes, which know each other by host name. Its log is beside `dir`.
fn start_node(dir: &Path, peer_port: u16, peer_ports: &[u16], replicas: &str) -> Node {
    wait_until("a stopped node releases the port", || {
        TcpListener::bind(("127.0.0.1", peer_port)).is_ok()
    });
    let peers: Vec<_> = peer_ports.iter().map(|port| format!("localhost:{port}")).collect();
    let mut command = build_command();
    command
        .env("CORONET_LISTEN_PEERS", format!("127.0.0.1:{peer_port}"))
        .env("CORONET_CLUSTER_ADVERTISE_ADDRESS", format!("localhost:{peer_port}"))
        .env("CORONET_CLUSTER_INITIAL_NODES", peers.join(","))
        .env("CORONET_CLUSTER_REPLICAS", replicas)
        .env("CORONET_PARTITIONS", "16")
        .stderr(File::create(dir.with_extension("log")).unwrap());
    Node::start_with(&mut command, reserve_port(), &["--data-dir", dir.to_str().unwrap()])
}

fn wait_for_log(dir: &Path, text: &str) {
    wait_until(text, || fs::read_to_string(dir.with_extension("log")).unwrap().contains(text));
}

/// Starts two nodes and waits until both have stored the keyspace `carts`, and so the topology.
fn start_pair(dir: &Path, ports: [u16; 2], replicas: &str) -> [Node; 2] {
    let nodes = [0, 1].map(|at| start_node(&dir.join(at.to_string()), ports[at], &ports, replicas));
    for node in &nodes {
        let client = connect_pinned(node);
        wait_until("the keyspace exists", || {
            client.create_keyspace("carts", &[("n", "2")]).is_ok()
        });
    }
    nodes
}

#[test]
fn cluster_preserves_data_and_n_when_all_addresses_change() {
    let dir = create_dir();
    let nodes = start_pair(dir.path(), [reserve_port(), reserve_port()], "2");
    let carts = connect_pinned(&nodes[0]).keyspace("carts");
    wait_until("both nodes store the key", || carts.put(b"k", b"v").is_ok());
    nodes.into_iter().for_each(Node::stop);
    let nodes = start_pair(dir.path(), [reserve_port(), reserve_port()], "1");
    let carts = connect_pinned(&nodes[1]).keyspace("carts");
    wait_until("both nodes respond", || {
        carts.get(b"k").is_ok_and(|found| found.value().unwrap().is_some())
    });
    assert_eq!(carts.topology().unwrap().unwrap().replicas, 2);
}

#[test]
fn copy_of_a_running_node_is_refused() {
    let dir = create_dir();
    let ports = [reserve_port(), reserve_port()];
    let _nodes = start_pair(dir.path(), ports, "2");
    wait_for_log(&dir.path().join("0"), "reached all nodes");
    let copy = dir.path().join("copy");
    fs::create_dir(&copy).unwrap();
    for file in ["node", "cluster"] {
        fs::copy(dir.path().join("1").join(file), copy.join(file)).unwrap();
    }
    let port = reserve_port();
    let _copy = start_node(&copy, port, &[ports[0], port], "2");
    // If the original was a suspect at that moment, the copy has taken its place.
    wait_until("one of the two is refused", || {
        let log = |name| fs::read_to_string(dir.path().join(name)).unwrap();
        (log("copy.log") + &log("1.log")).contains("connected from another address")
    });
}

#[test]
fn clusters_with_the_same_settings_do_not_merge() {
    let dirs = [create_dir(), create_dir()];
    let ports = [reserve_port(), reserve_port()];
    for dir in &dirs {
        start_pair(dir.path(), ports, "2").into_iter().for_each(Node::stop);
    }
    let _nodes =
        [0, 1].map(|at| start_node(&dirs[at].path().join(at.to_string()), ports[at], &ports, "2"));
    wait_for_log(&dirs[0].path().join("0"), "two clusters");
}
