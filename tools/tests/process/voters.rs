//! A cluster whose voters have lost their majority.

use crate::cluster::{Cluster, wait_until, with_all_replicas};
use crate::{
    expect_failure, expect_warning, read_stdout, run_line, wait_for_stdout, wait_for_success,
};

#[test]
#[ignore = "waits for timers of real nodes"]
fn last_node_refuses_changes_until_it_founds_a_new_log() {
    let mut cluster = Cluster::start_with::<3>(3, &[("CORONET_PARTITIONS", "16")]);
    let nodes = cluster.addresses();
    let addr = &nodes[0];
    let client = cluster.connect_client(0);
    client.put_with(b"k", b"v", &with_all_replicas()).unwrap();
    let status = || read_stdout(addr, "status");
    wait_until("a voter leads", || status().contains("leader)"));
    assert_eq!(client.stats().unwrap().get("cluster.voters"), Some(3));
    assert!(run_line(addr, "cluster refound --yes").contains("nothing to do"));

    cluster.kill_node(1);
    cluster.kill_node(2);
    wait_until("status names the way out", || status().contains("`coronet cluster refound`"));
    let removal = format!("cluster commit --remove {} --remove {}", nodes[1], nodes[2]);
    expect_failure(addr, &removal, 2, "add --yes");
    let removal = format!("{removal} --yes");
    expect_failure(addr, &removal, 5, "nothing was changed");
    expect_failure(addr, "cluster refound", 2, "add --yes");
    expect_warning(addr, "cluster refound --yes", "1 of 3 nodes will found");
    run_line(addr, &format!("{removal} --wait"));
    wait_for_success("nothing needs a person", addr, "status");
    assert_eq!(run_line(addr, "get k"), "v");

    cluster.restart_node(1);
    cluster.restart_node(2);
    wait_until("the removed nodes link", || {
        let text = read_stdout(&nodes[1], "status");
        text.contains("2 of 3") && text.contains("refuses this node")
    });
    let removal = format!("cluster commit --remove {addr} --yes");
    expect_failure(&nodes[1], &removal, 5, "refuses this node");
}

#[test]
fn change_that_the_voters_cannot_store_is_reported_as_pending() {
    let cluster = Cluster::start_with::<1>(1, &[("CORONET_PARTITIONS", "16")]);
    let addr = &cluster.addresses()[0];
    let newest = format!("version: {}\n", coronet_ring::topology::ClusterVersion::NEWEST);
    wait_for_stdout("the log is idle", addr, "status", &newest);
    let obstacle = cluster.data_dir(0).join("topology.new");
    wait_until("the log cannot be stored", || std::fs::create_dir(&obstacle).is_ok());
    expect_failure(addr, "cluster commit --partitions 32", 6, "coronet: the change is pending");
}
