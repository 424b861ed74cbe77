//! `top`, `--explain`, salted keys and the drain, on real processes.

use std::num::NonZeroU8;

use coronet_net::Quorum;
use coronet_net::client::{Client, RequestOptions};
use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::{Cluster, wait_until};
use crate::support::{Server, expect_success, find_free_addresses};
use crate::{exchange_text, fetch_status, run_json, try_line};

fn explain_request(addr: &str, line: &str) -> String {
    String::from_utf8_lossy(&try_line(addr, &format!("{line} --explain")).stderr).into_owned()
}

#[test]
fn explain_shows_the_round_of_a_conditional_write() {
    let cluster = Cluster::start::<3>(3);
    let addr = &cluster.addresses()[0];
    let text = explain_request(addr, "put seat ann --if-absent");
    assert!(text.contains("promised: no copy") || text.contains("leader has written"), "{text}");
}

/// All replicas must have acknowledged each write before the kill, or it leaves a further hint.
#[test]
fn explain_and_top_show_a_node_that_is_down_and_its_hints() {
    let mut cluster = Cluster::start::<3>(3);
    let addr = &cluster.addresses()[0];
    let text = explain_request(addr, "put key a --w all");
    assert!(text.contains("W = 3 of N = 3"), "{text}");
    assert!(text.matches("  stored").count() >= 3, "{text}");
    let text = explain_request(addr, "get key --r all");
    assert!(text.matches("values 1, clock").count() >= 3, "{text}");
    for (r, events) in [(Quorum(1), &["local"][..]), (Quorum::ALL, &["request", "response"])] {
        let (sender, explanations) = std::sync::mpsc::channel();
        let options = RequestOptions::default().r(r).explain(move |found| drop(sender.send(found)));
        cluster.connect_client(0).multi_get_with(&["key"], &options);
        let steps: Vec<_> = explanations.try_iter().flat_map(|found| found.steps).collect();
        assert!(
            events.iter().all(|event| steps.iter().any(|step| step.event == *event)),
            "{steps:?}"
        );
        assert!(steps.iter().all(|step| step.detail.starts_with("key 0: ")), "{steps:?}");
    }

    cluster.kill_node(2);
    let explain_strict_read = || explain_request(addr, "get key --r all --strict");
    wait_until("a failed read is explained", || {
        explain_strict_read().contains("replica, unreachable")
    });
    let client = cluster.connect_client(0);
    for key in [b"a", b"b", b"a"] {
        client.put(key, b"value").expect("two replicas are left");
    }
    wait_until("hints are counted", || {
        fetch_status(addr).hints.iter().map(|target| target.hints).eq([2])
    });
    let top = String::from_utf8_lossy(&expect_success(addr, &["top"])).into_owned();
    assert!(
        top.lines().any(|line| line.contains("unreachable") && line.contains(" 2 for ")),
        "{top}"
    );
    cluster.restart_node(2);
    wait_until("hints are delivered", || fetch_status(addr).hints.is_empty());
}

#[test]
fn new_cluster_has_its_version_once_it_is_ready() {
    let cluster = Cluster::start::<3>(3);
    for addr in cluster.addresses() {
        wait_until("the node is ready", || fetch_status(&addr).readiness == "ok");
        assert_eq!(run_json(&addr, "stats")["cluster.version"], 5);
    }
}

#[test]
fn node_behind_a_load_balancer_serves_after_sigterm() {
    let dir = tempfile::tempdir().unwrap();
    let [http] = find_free_addresses();
    let settings = [("CORONET_LISTEN_HTTP", http.as_str()), ("CORONET_SHUTDOWN_DELAY", "1h")];
    assert!(Server::start_with(dir.path(), &settings[1..]).stop().success(), "no load balancer");
    let server = Server::start_with(dir.path(), &settings);
    let fetch_readiness = || exchange_text(&http, "GET /readyz HTTP/1.0\r\n\r\n");
    wait_until("the node is ready", || fetch_readiness().starts_with("HTTP/1.1 200"));
    kill_process(Pid::from_raw(server.pid() as i32).unwrap(), Signal::TERM).unwrap();
    wait_until("the node drains", || fetch_readiness().contains("shutting down"));
    expect_success(&server.addr, &["put", "key", "value"]);
}

#[tokio::test]
async fn salted_key_spreads_writes_and_merges_reads() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let client = Client::connect(server.addr.as_str()).await.unwrap();
    let salted = client.salted(b"hot", NonZeroU8::new(4).unwrap());
    let salted = salted.with_options(&RequestOptions::new().w(Quorum::ALL));
    for n in 0..10 {
        salted.put(&[n]).await.unwrap();
        assert_eq!(salted.get().await.unwrap(), Some(vec![n]));
    }
    salted.update(|siblings| Some(vec![siblings[0].value[0] | 64])).await.unwrap();
    let siblings = salted.siblings().await.unwrap();
    assert!(siblings.iter().map(|sibling| sibling.value[0]).eq([7, 8, 9, 6 | 64]));
    assert!(client.get(b"hot#3").await.unwrap().exists());
    salted.delete().await.unwrap();
    assert_eq!(salted.get().await.unwrap(), None);
}

#[test]
fn what_if_compares_all_quorums_with_those_of_the_keyspace() {
    let cluster = Cluster::start::<3>(3);
    let addr = &cluster.addresses()[0];
    let report = run_json(addr, "quorum what-if --seconds 1");
    let pairs = report["quorums"].as_array().expect("a list");
    assert_eq!(pairs.len(), 9);
    for pair in pairs {
        assert_eq!(pair["is_overlapping"] == true, pair["stale_percent"] == 0.0, "{pair}");
    }
    assert_eq!(pairs.iter().filter(|pair| pair["is_default"] == true).count(), 1);
}
