//! `coronet status` names what needs a person on a node other than the one that it asks.

use serde_json::Value;

use super::{ADMIN, SHOP, Site};
use crate::cluster::wait_until;
use crate::support::find_free_addresses;

#[test]
fn status_fails_for_the_expiring_certificate_of_every_node() {
    let site = Site::create();
    let [other, peers @ ..] = find_free_addresses::<3>();
    let initial = peers.join(",");
    let start_node = |addr, peer| {
        let settings =
            [("CORONET_LISTEN_PEERS", peer), ("CORONET_CLUSTER_INITIAL_NODES", &*initial)];
        site.start_node(addr, &settings)
    };
    let _nodes = [start_node(&site.addr, &peers[0]), start_node(&other, &peers[1])];
    let status = format!("status {ADMIN}");
    let has_output = |line: &str, code, text: &str| {
        let output = site.run_command(line);
        output.status.code() == Some(code) && String::from_utf8_lossy(&output.stdout).contains(text)
    };
    wait_until("the cluster is healthy", || has_output(&status, 0, "2 of 2"));
    assert!(!has_output(&status, 0, "down"));
    site.expect_failure(&format!("status {SHOP}"), 0, "only readiness is checked");

    site.expect_success("certs create . --node 127.0.0.1 --days 3");
    let line = format!("ATTENTION {other}: the certificate");
    wait_until("the other node is named", || has_output(&status, 5, &line));
    let json = site.run_command(&format!("{status} --json")).stdout;
    let json: Value = serde_json::from_slice(&json).unwrap();
    let is_expected = |found: &Value| found["kind"] == "certificate" && found["address"] == other;
    assert!(json["concerns"].as_array().unwrap().iter().any(is_expected), "{json}");
}

#[test]
fn only_an_admin_founds_a_cluster() {
    let site = Site::create();
    let [other, peers @ ..] = find_free_addresses::<3>();
    let _nodes = [(&site.addr, &peers[0]), (&other, &peers[1])].map(|(addr, peer)| {
        let settings = [
            ("CORONET_LISTEN_PEERS", &**peer),
            ("CORONET_CLUSTER_INITIAL_NODES", &peers.join(",")),
            ("CORONET_CLUSTER_CREATE", "false"),
        ];
        site.start_node(addr, &settings)
    });
    site.expect_failure(&format!("{} cluster create", super::SHOP), 7, "admin");
    site.expect_success(&format!("{} cluster create", super::ADMIN));
    site.wait_for_success("the cluster is healthy", &format!("{} status", super::ADMIN));
}
