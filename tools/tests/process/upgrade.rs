//! The raise of the cluster version, on data directories of release 4d45d51d.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::support::{Server, find_free_addresses, run_coronet};
use crate::{expect_failure, run_line};

const SAMPLES: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../server/tests/releases/4d45d51d/stored/.");

fn copy_samples() -> TempDir {
    let scratch = tempfile::tempdir().unwrap();
    assert!(
        Command::new("cp").args(["-r", SAMPLES]).arg(scratch.path()).status().unwrap().success()
    );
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
fn standalone_node_can_go_back_until_an_operator_confirms_the_raise() {
    let scratch = copy_samples();
    let dir = &scratch.path().join("node");
    let node = Server::start(dir);
    run_line(&node.addr, "keyspace create saved");
    assert!(run_line(&node.addr, "status").contains("cluster version: 1; all nodes support"));
    expect_failure(&node.addr, "keyspace set saved --w available", 2, "needs cluster version 2");
    expect_failure(&node.addr, "keyspace set saved --compaction bounded", 2, "cluster version 3");
    run_line(&node.addr, "put key value --keyspace saved");
    expect_failure(&node.addr, "cluster upgrade", 2, "--yes");
    assert!(can_go_back(dir));
    assert!(run_line(&node.addr, "cluster upgrade --yes").contains("from 1 to 3"));
    assert!(!can_go_back(dir));
    run_line(&node.addr, "keyspace set saved --w available");
    let has_bounded = |node: &Server, name: &str| {
        let listed = run_line(&node.addr, "keyspace ls");
        listed.lines().any(|line| line.starts_with(name) && line.contains("compaction=bounded("))
    };
    run_line(&node.addr, "keyspace create later");
    run_line(&node.addr, "put key value --keyspace later");
    node.kill9();
    let node = Server::start(dir);
    wait_until("the new keyspace has the new default", || has_bounded(&node, "later"));
    assert!(!has_bounded(&node, "default"), "a keyspace with data keeps its policy");
    assert!(run_line(&node.addr, "cluster upgrade").contains("version 3 is the newest"));
}

#[test]
fn cluster_is_raised_only_while_all_nodes_run() {
    let scratch = copy_samples();
    let peers = find_free_addresses::<3>();
    let dirs = [1, 2, 3].map(|n| scratch.path().join(format!("member-{n}")));
    let start = |n: usize| {
        let initial = ("CORONET_CLUSTER_INITIAL_NODES", &*peers.join(","));
        let settings = [initial, ("CORONET_LISTEN_PEERS", &peers[n])];
        Server::start_at(&find_free_addresses::<1>()[0], &dirs[n], &settings)
    };
    let first = start(0);
    expect_failure(&first.addr, "cluster upgrade --yes", 5, "is unreachable");
    let nodes = [first, start(1), start(2)];
    wait_until("status has all releases", || {
        let members = &read_status(&nodes[0])["nodes"];
        (0..3).all(|n| members[n]["release"] == env!("CARGO_PKG_VERSION"))
    });
    assert!(dirs.iter().all(|dir| can_go_back(dir)));
    // An election may outlast the command.
    let raise = || run_coronet(&nodes[1].addr, &["cluster", "upgrade", "--yes"]).status.success();
    wait_until("the raise succeeds", raise);
    assert!(!dirs.iter().any(|dir| can_go_back(dir)));
    wait_until("all know", || nodes.iter().all(|node| read_status(node)["cluster_version"] == 3));
}
