//! The cluster version of data directories of release 4d45d51d.

use std::path::Path;

use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::files::copy_tree;
use crate::support::{Server, find_free_addresses, run_coronet};
use crate::{run_line, wait_for_success};

const SAMPLES: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../server/tests/releases/4d45d51d/stored/.");

fn copy_samples() -> TempDir {
    let scratch = tempfile::tempdir().unwrap();
    copy_tree(Path::new(SAMPLES), scratch.path());
    scratch
}

/// Release 4d45d51d starts only on a view of format 2.
fn can_go_back(dir: &Path) -> bool {
    let dump = run_line("unused", &format!("datadir dump {}/cluster", dir.display()));
    dump.contains("cluster state, format 2")
}

fn read_status(node: &Server) -> Value {
    serde_json::from_slice(&run_coronet(&node.addr, &["status", "--json"]).stdout).unwrap()
}

#[test]
fn standalone_node_starts_at_version_5() {
    let scratch = copy_samples();
    let dir = &scratch.path().join("node");
    assert!(can_go_back(dir));
    let node = Server::start(dir);
    assert!(!can_go_back(dir));
    assert_eq!(read_status(&node)["cluster_version"], 5);
    run_line(&node.addr, "keyspace create later --w available");
    run_line(&node.addr, "put key value --keyspace later");
    node.kill9();
    let node = Server::start(dir);
    let has_bounded = |name: &str| {
        let listed = run_line(&node.addr, "keyspace ls");
        listed.lines().any(|line| line.starts_with(name) && line.contains("compaction=bounded("))
    };
    wait_until("the new keyspace has the new default", || has_bounded("later"));
    assert!(!has_bounded("default"), "a keyspace with data keeps its policy");
    let is_per_node = |name: &str| {
        run_line(&node.addr, &format!("keyspace create {name} --compaction fifo(max=1GiB)"));
        let listed = run_line(&node.addr, "keyspace ls");
        listed.lines().any(|line| line.starts_with(name) && line.contains("fifo_since="))
    };
    assert!(is_per_node("queue"));
    assert!(run_line(&node.addr, "cluster upgrade").contains("version 5 is the newest"));
}

#[test]
fn cluster_reaches_version_5_while_a_node_is_down() {
    let scratch = copy_samples();
    let peers = find_free_addresses::<3>();
    let dirs = [1, 2, 3].map(|n| scratch.path().join(format!("member-{n}")));
    let start = |n: usize| {
        let initial = ("CORONET_CLUSTER_INITIAL_NODES", &*peers.join(","));
        let settings = [initial, ("CORONET_LISTEN_PEERS", &peers[n])];
        Server::start_at(&find_free_addresses::<1>()[0], &dirs[n], &settings)
    };
    let nodes = [start(0), start(1)];
    assert!(nodes.iter().all(|node| read_status(node)["cluster_version"] == 5));
    wait_for_success("a conditional write succeeds", &nodes[0].addr, "put new value --if-absent");
    assert!(can_go_back(&dirs[2]));
    let last = start(2);
    wait_for_success("the last node serves", &last.addr, "get new --r all --strict");
    assert!(!dirs.iter().any(|dir| can_go_back(dir)));
}
