//! The command line on a cluster, and what replies and logs report about replication.

use super::*;
use crate::{expect_exit, run_json, run_line, support, try_line};

#[test]
fn too_few_nodes_for_n_are_reported_in_log_status_and_errors() {
    let cluster = Cluster::start::<2>(3);
    let addresses = cluster.addresses().join(",");
    let log = cluster.read_log(0);
    assert!(
        log.contains("cluster.replicas is 3, but cluster.initial_nodes has only 2 nodes"),
        "{log}"
    );
    for command in ["status", "ring"] {
        let text = run_line(&addresses, command);
        let shortfall = "replicas: 3 are configured, but the cluster has only 2 nodes";
        assert!(text.contains(shortfall), "{command}: {text}");
        let json = run_json(&addresses, command);
        assert_eq!(json["replicas"], 2);
        assert_eq!(json["replicas_configured"], 3);
    }
    // A quorum that can never be reached is an invalid argument, and nothing is written.
    let client = cluster.connect_client(0);
    for options in [with_strict_quorum(), RequestOptions::default()] {
        let put = client.put_with(b"k", b"v", &options.clone().w(Quorum(3))).unwrap_err();
        assert_eq!(put.code(), Some(ErrorCode::InvalidArgument));
        let text = put.to_string();
        assert!(text.contains("quorum 3 is out of range, keys have N = 2 here"), "{text}");
        let get = client.get_with(b"k", &options.clone().r(Quorum(3))).unwrap_err();
        assert_eq!(get.code(), Some(ErrorCode::InvalidArgument));
        assert!(!client.get_with(b"k", &options.clone().r(Quorum::ALL)).unwrap().exists());
    }
    assert!(client.list(b"").next().is_none());
}

#[test]
fn commands_work_on_a_cluster_and_report_a_killed_node() {
    let mut cluster = Cluster::start::<3>(3);
    let addresses = cluster.addresses().join(",");
    let json = |bytes: &[u8]| -> serde_json::Value { serde_json::from_slice(bytes).unwrap() };
    let status = run_json(&addresses, "status");
    assert_eq!(status["epoch"], 1);
    assert_eq!(status["replicas"], 3);
    assert_eq!(status["nodes"].as_array().unwrap().len(), 3);
    let ring = json(&support::expect_success(&addresses, &["ring", "--json", "--key", "some key"]));
    assert_eq!(ring["racks_violated"], 0);
    let nodes = ring["nodes"].as_array().unwrap().iter();
    let replicas: u64 = nodes.flat_map(|node| node["partitions"].as_u64()).sum();
    assert_eq!(replicas, 3 * ring["partitions"].as_u64().unwrap());
    assert_eq!(ring["key"]["replicas"].as_array().unwrap().len(), 3);
    assert!(!support::expect_success(&addresses, &["ring"]).is_empty());

    let put = ["put", "some key", "x", "--w", "all", "-v"];
    expect_exit(&mut support::build_command(&addresses, &put), 0, "3 acknowledgments from 3 racks");
    let get = ["get", "some key", "--r", "quorum", "--strict"];
    assert_eq!(support::expect_success(&addresses, &get), b"x");
    let load = "--connections 3 --depth 2 --keys 1000 --value-size 50 --requests 2000 --load";
    let bench = run_json(&addresses, &format!("bench {load} --check --quiet --r 2 --w 2"));
    assert_eq!(bench["requests"], 2000);
    assert_eq!(bench["errors"], serde_json::json!({}));

    // `status` queries the first node that responds.
    cluster.kill_node(0);
    wait_until("the killed node is detected", || {
        let status = support::run_coronet(&addresses, &["status"]);
        let text = String::from_utf8_lossy(&status.stdout).into_owned();
        status.status.code() == Some(5) && text.starts_with("2 of 3 nodes alive")
    });
    let refused = support::run_coronet(&addresses, &["get", "some key", "--r", "all", "--strict"]);
    assert_eq!(refused.status.code(), Some(5));
    assert_eq!(support::expect_success(&addresses, &["get", "some key"]), b"x");
}

fn capture_stderr(address: &str, line: &str) -> String {
    let output = try_line(address, line);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn replies_report_acks_hedging_and_read_repair() {
    // Anti-entropy could repair a key before its read does.
    let mut cluster = Cluster::start_with::<3>(3, &[("CORONET_CLUSTER_REPAIR_RATE", "0")]);
    let client = cluster.connect_client(0);
    let two = with_strict_quorum().r(Quorum(2)).w(Quorum(2));
    client.put_with(b"k", b"v", &with_all_replicas()).unwrap();
    let read = client.get_with(b"k", &two).unwrap().info;
    assert_eq!(read.acks, 2);
    assert_eq!(read.racks, 2);
    // On a busy host a read may be hedged without a paused replica.
    assert_eq!(read.flags.without(ReplyFlags::HEDGED), ReplyFlags::NONE);

    // A read is hedged long before the failure detector suspects the paused replica. Which replica
    // it uses first depends on their latencies.
    let mut paused = 0;
    wait_until("a read is hedged", || {
        paused = paused % 2 + 1;
        let slow = cluster.nodes[paused].as_ref().unwrap();
        slow.pause();
        let read = client.get_with(b"k", &two).unwrap();
        slow.resume();
        assert_eq!(read.value().unwrap(), Some(&b"v"[..]));
        assert_eq!((read.info.acks, read.info.racks), (2, 2));
        cluster.wait_until_all_connected();
        read.info.flags.contains(ReplyFlags::HEDGED)
    });

    // Read repair finds what a node missed while the node with its hints is down.
    cluster.kill_node(2);
    for n in 0..2 {
        client.put_with(format!("missed/{n}").as_bytes(), b"v", &two).unwrap();
    }
    drop(client);
    cluster.stop_node(0);
    cluster.restart_node(2);
    let client = cluster.connect_client(1);
    wait_until("two nodes connect", || client.get_with(b"other", &two).is_ok());
    let repaired = client.get_with(b"missed/0", &two).unwrap();
    assert_eq!(repaired.value().unwrap(), Some(&b"v"[..]));
    assert_eq!(repaired.info.acks, 2);
    assert!(repaired.info.flags.contains(ReplyFlags::REPAIRED), "{:?}", repaired.info);
    let stderr = capture_stderr(&cluster.addresses().join(","), "get missed/1 --r 2 -v");
    assert!(stderr.contains("2 acknowledgments from 2 racks"), "{stderr}");
    assert!(stderr.contains(", repaired"), "{stderr}");
    let stderr = capture_stderr(&cluster.addresses().join(","), "put k x --w 2 -v");
    assert!(!stderr.contains("sloppy"), "{stderr}");
}

/// Together the files exceed the queue of a peer link, which must not count as a lost replica.
#[test]
fn load_of_large_files_succeeds_on_a_healthy_cluster() {
    let cluster = Cluster::start_with::<3>(3, &[("CORONET_WRITE_WAL_SEGMENT", "32 MiB")]);
    let tree = tempfile::tempdir().unwrap();
    for n in 0..100_u8 {
        std::fs::write(tree.path().join(n.to_string()), vec![n; 1 << 20]).unwrap();
    }
    for command in ["load", "verify"] {
        let args = [command, "--quiet", tree.path().to_str().unwrap()];
        support::expect_success(&cluster.addresses().join(","), &args);
    }
}
