//! `coronet cluster detach` and `standalone`.

use std::fs;
use std::process::Command;

use crate::cluster::{Cluster, wait_until, with_all_replicas};
use crate::support::{Background, Server, find_free_addresses, locate_coronetd};
use crate::{expect_failure, expect_warning, run_line, wait_for_success};

fn start_pair() -> Cluster {
    let cluster = Cluster::start_with::<2>(2, &[("CORONET_PARTITIONS", "16")]);
    run_line(&cluster.addresses()[0], "keyspace create carts");
    let carts = cluster.connect_client(0).keyspace("carts");
    wait_until("both nodes store", || carts.put_with(b"k", b"v", &with_all_replicas()).is_ok());
    cluster
}

/// Returns the command for a further backup into the same repository.
fn create_backup(cluster: &Cluster) -> String {
    let line = format!("backup create {}", cluster.data_dir(0).with_file_name("backups").display());
    let addr = &cluster.addresses()[0];
    wait_for_success("a backup succeeds", addr, &line);
    format!("{line} second")
}

#[test]
fn detached_checkpoints_form_a_cluster_that_the_original_refuses() {
    let cluster = start_pair();
    let backup = create_backup(&cluster);
    let addresses = cluster.addresses();
    let addr = &addresses[0];
    let dirs = [0, 1].map(|index| {
        run_line(&addresses[index], "checkpoint create copy");
        cluster.data_dir(index).join("checkpoints/copy")
    });
    let first = format!("cluster detach --yes {}", dirs[0].display());
    expect_failure(addr, &format!("{first} --name coronet"), 2, "choose another");
    expect_warning(addr, &format!("{first} --name test"), "without a way back");
    let repeated = run_line(addr, &format!("{first} {} --name test", dirs[1].display()));
    assert_eq!(repeated.matches("before").count(), 1, "{repeated}");

    let peers = find_free_addresses::<2>();
    let view = cluster.connect_client(0).cluster_view().unwrap();
    let members = coronet_ring::gossip::snapshot::decode(&view).unwrap().delta.members;
    let initial = format!("{},{}", peers.join(","), members[0].peer_address);
    let copies = [0, 1].map(|index| {
        let settings = [
            ("CORONET_CLUSTER_NAME", "test"),
            ("CORONET_LISTEN_PEERS", &peers[index]),
            ("CORONET_CLUSTER_INITIAL_NODES", &initial),
        ];
        let copy = Server::start_with(&dirs[index], &settings);
        wait_until("the original refuses", || {
            index > 0 || copy.read_log().contains("another cluster")
        });
        copy
    });
    let get = "--keyspace carts get k --r all";
    wait_for_success("the copy serves", &copies[0].addr, get);
    expect_failure(&copies[0].addr, &backup, 2, "--new-cluster");
    run_line(&copies[0].addr, "--keyspace carts delete k");
    assert_eq!(run_line(addr, get).trim(), "v");
    let status = || run_line(&copies[0].addr, "cluster status");
    wait_until("the copy can change", || status().contains("leader)"));
}

#[test]
fn member_made_standalone_serves_its_keyspaces() {
    let mut cluster = start_pair();
    let backup = create_backup(&cluster);
    let addr = &cluster.addresses()[1];
    let dir = cluster.data_dir(0);
    let command = format!("cluster standalone {} --yes", dir.display());
    expect_failure(addr, &command, 1, "in use by a node");
    cluster.stop_node(0);
    expect_failure(addr, command.trim_end_matches(" --yes"), 2, "add --yes");
    let [view, log] = ["cluster", "topology"].map(|name| fs::read(dir.join(name)).unwrap());
    expect_warning(addr, &command, "the cluster loses the writes");
    // As after an interruption before the last step.
    fs::write(dir.join("cluster"), view).unwrap();
    expect_warning(addr, &command, "the cluster loses the writes");
    // As release 4d45d51d leaves a member that it has made standalone.
    fs::write(dir.join("topology"), log).unwrap();
    for _ in 0..2 {
        run_line(addr, &command);
        let node = Server::start(&dir);
        assert_eq!(run_line(&node.addr, "--keyspace carts get k").trim(), "v");
        run_line(&node.addr, "--keyspace carts put other v");
        expect_failure(&node.addr, &backup, 2, "--new-cluster");
        assert!(node.stop().success());
    }
    run_line(addr, &format!("datadir verify {}", dir.display()));
    let [clients, http, peers] = find_free_addresses();
    let port = clients.rsplit(':').next().unwrap();
    let mut node = Command::new(locate_coronetd());
    node.env_clear().args(["dev", "--cores", "1", "--port", port, "--data-dir"]).arg(&dir);
    node.env("CORONET_LISTEN_HTTP", &http).env("CORONET_LISTEN_PEERS", &peers);
    let returning = Background::start(node.env("CORONET_CLUSTER_INITIAL_NODES", &peers));
    wait_until("the start is refused", || returning.read_log().contains("cannot return"));
}
