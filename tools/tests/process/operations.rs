//! Settings, `coronet config` and `coronet debug bundle`.

use std::fs;

use crate::support::{Server, find_free_addresses};
use crate::{assert_contains_all, expect_failure, run_line, start_node};

#[test]
fn live_setting_applies_to_the_next_request_and_ends_with_the_process() {
    let (scratch, server) = start_node();
    let addr = &server.addr;
    run_line(addr, "put k 1");
    run_line(addr, "put k 2");
    run_line(addr, "get k --fail-on-siblings");
    run_line(addr, "config set write.blind siblings");
    run_line(addr, "put k 3");
    expect_failure(addr, "get k --fail-on-siblings", 4, "");
    assert!(run_line(addr, "config get write").contains("coronet config set"));
    server.stop();
    let server = Server::start(&scratch.path().join("data"));
    assert_eq!(run_line(&server.addr, "config get write.blind"), "replace\n");
}

#[test]
fn refused_change_names_the_fix_and_has_no_effect() {
    let (_scratch, server) = start_node();
    let addr = &server.addr;
    let before = run_line(addr, "config get --json");
    expect_failure(addr, "config set write.blnd siblings", 2, "did you mean `write.blind`");
    expect_failure(addr, "config set write.blind never", 2, "\"replace\" or \"siblings\"");
    expect_failure(addr, "config set partitions 64", 2, "needs a restart");
    expect_failure(addr, "config set cluster.repair_rate 0", 2, "needs a restart");
    expect_failure(addr, "config get nothing", 2, "no setting or group");
    expect_failure(addr, "config get listen.resp", 3, "");
    assert_eq!(run_line(addr, "config get --json"), before);
}

#[test]
fn bundle_has_no_keys_values_or_secrets() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let settings = [
        ("CORONET_CLUSTER_CONTEXT_SECRET", "hush-secret"),
        ("CORONET_MONITOR_SLOW_REQUEST", "1ms"),
    ];
    let server = Server::start_with(&dir.join("data"), &settings);
    run_line(&server.addr, &format!("put hush-key {}", "hush-value".repeat(10_000)));
    run_line(&server.addr, "get hush-key");
    assert!(run_line(&server.addr, "top --json").contains("hush-key"));
    fs::write(dir.join("log"), server.read_log() + "slow request: get \"hush-key\" took long\n")
        .unwrap();
    let command = format!("debug bundle --out {0}/b.tar --log {0}/log", dir.display());
    run_line(&server.addr, &command);
    let bundle = fs::read_to_string(dir.join("b.tar")).unwrap();
    let parts = ["(hidden)", "uptime_seconds", "coronet_ready", "node.data_cores", "took long"];
    assert_contains_all(&bundle, &parts);
    assert_eq!(bundle.lines().find(|line| line.contains("hush-")), None);
    expect_failure(&server.addr, &command, 8, "name a new file");
}

#[test]
fn bundle_without_a_running_node_describes_the_machine() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = scratch.path().join("b.tar");
    run_line("127.0.0.1:1", &format!("debug bundle --log /dev/null --out {}", archive.display()));
    let bundle = fs::read_to_string(archive).unwrap();
    assert!(bundle.contains("MemTotal") && bundle.contains("left out 127.0.0.1:1"));
}

#[test]
fn clients_learn_the_advertised_address() {
    let scratch = tempfile::tempdir().unwrap();
    let [clients, peers] = find_free_addresses();
    let advertised = clients.replace("127.0.0.1", "localhost");
    let settings = [
        ("CORONET_LISTEN_PEERS", peers.as_str()),
        ("CORONET_CLUSTER_INITIAL_NODES", &peers),
        ("CORONET_CLUSTER_ADVERTISE_CLIENT_ADDRESS", &advertised),
    ];
    let server = Server::start_at(&clients, &scratch.path().join("data"), &settings);
    assert!(run_line(&server.addr, "top --json").contains(&advertised));
}

#[test]
fn status_fails_while_initial_nodes_are_missing() {
    let scratch = tempfile::tempdir().unwrap();
    let peers = find_free_addresses::<2>();
    let all = peers.join(",");
    let settings = [("CORONET_LISTEN_PEERS", &*peers[0]), ("CORONET_CLUSTER_INITIAL_NODES", &all)];
    let node = Server::start_with(&scratch.path().join("data"), &settings);
    expect_failure(&node.addr, "status", 5, "");
}
