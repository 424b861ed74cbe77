//! Empty nodes found a cluster only when they are told to.

use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::support::{Server, find_free_addresses};
use crate::{
    assert_contains_all, exchange_text, expect_failure, read_stdout, run_line, start_node,
    try_line, wait_for_stdout, wait_for_success,
};

const ADVICE: &str = "run `coronet cluster create`";

/// The first `listed` of three hosts are the initial nodes.
struct Hosts {
    dir: TempDir,
    clients: [String; 3],
    peers: [String; 3],
    http: [String; 3],
    listed: usize,
}

impl Hosts {
    fn new(listed: usize) -> Hosts {
        let [clients, peers, http] = [(); 3].map(|()| find_free_addresses());
        Hosts { dir: tempfile::tempdir().unwrap(), clients, peers, http, listed }
    }

    fn start_node(&self, host: usize, disk: &str, create: &str) -> Server {
        let settings = [
            ("CORONET_CLUSTER_INITIAL_NODES", &*self.peers[..self.listed].join(",")),
            ("CORONET_CLUSTER_CREATE", create),
            ("CORONET_PARTITIONS", "16"),
            ("CORONET_LISTEN_PEERS", &self.peers[host]),
            ("CORONET_LISTEN_HTTP", &self.http[host]),
        ];
        let dir = self.dir.path().join(format!("{disk}-{host}"));
        Server::start_at(&self.clients[host], &dir, &settings)
    }
}

fn wait_for_log(node: &Server, text: &str) {
    wait_until(text, || node.read_log().contains(text));
}

#[test]
fn node_without_its_volume_grants_no_lock() {
    let hosts = Hosts::new(1);
    let node = hosts.start_node(0, "unmounted", "false");
    wait_until(ADVICE, || {
        let is_waiting = node.read_log().contains(ADVICE);
        let put = try_line(&node.addr, "put lock ann --if-absent --deadline-ms 300");
        assert_eq!(put.status.code(), Some(5), "{put:?}");
        is_waiting
    });
}

#[test]
fn empty_nodes_wait_until_the_command_founds_their_cluster() {
    let hosts = Hosts::new(2);
    let first = hosts.start_node(0, "disk", "false");
    wait_for_log(&first, &format!("waiting for the initial nodes {}", hosts.peers[1]));
    let second = hosts.start_node(1, "disk", "false");
    wait_for_log(&second, ADVICE);
    wait_for_stdout("the nodes connect", &first.addr, "status", "2 of 2 nodes alive");
    expect_failure(&first.addr, "status", 5, "");
    let status = read_stdout(&first.addr, "status");
    assert_contains_all(&status, &["not founded", ADVICE]);
    assert!(!status.contains("add nodes") && !status.contains("upgrade"), "{status}");
    let readiness = exchange_text(&hosts.http[1], "GET /readyz HTTP/1.0\r\n\r\n");
    assert_contains_all(&readiness, &[" 503 ", ADVICE]);
    for line in ["get seat", "--keyspace seats get 1"] {
        expect_failure(&second.addr, &format!("{line} --deadline-ms 300"), 5, "not bootstrapped");
    }
    expect_failure(&second.addr, "keyspace ls", 5, ADVICE);

    assert_eq!(run_line(&second.addr, "cluster create"), "founded a cluster of 2 nodes\n");
    wait_for_success("the cluster serves", &first.addr, "put seat ann --w all");
    expect_failure(&first.addr, "cluster create", 2, "exists already");

    second.kill9();
    first.kill9();
    let empty = hosts.start_node(1, "unmounted", "false");
    wait_for_log(&empty, ADVICE);
    let _member = hosts.start_node(0, "disk", "false");
    wait_for_stdout("the empty node joins", &empty.addr, "get seat --r 1", "ann");
}

#[test]
fn refused_command_founds_no_cluster_later() {
    let hosts = Hosts::new(2);
    let first = hosts.start_node(0, "disk", "false");
    expect_failure(&first.addr, "cluster create", 5, &hosts.peers[1]);
    let _second = hosts.start_node(1, "disk", "false");
    wait_for_stdout("the nodes connect", &first.addr, "status", "2 of 2 nodes alive");
    assert_contains_all(&read_stdout(&first.addr, "status"), &["not founded"]);
}

#[test]
fn command_is_refused_beside_a_member_that_is_not_listed() {
    let hosts = Hosts::new(1);
    let founder = hosts.start_node(0, "disk", "true");
    let other = hosts.start_node(1, "disk", "true");
    wait_for_stdout("the node joins", &founder.addr, "cluster plan", &other.addr);
    run_line(&founder.addr, "cluster commit --wait");
    founder.kill9();
    let empty = hosts.start_node(0, "unmounted", "false");
    wait_for_log(&empty, "members of an existing cluster");
    expect_failure(&empty.addr, "cluster create", 2, "members of an existing cluster");
}

#[test]
fn standalone_node_refuses_the_command() {
    let (_dir, node) = start_node();
    expect_failure(&node.addr, "cluster create", 2, "standalone");
}
