//! Health, status, metrics and explanations of a simulated node.

use std::collections::BTreeSet;
use std::time::Duration;

use coronet_net::report::NodeStatus;
use coronet_probe::{Bug, Watch};
use coronet_sim::Faults;
use serde_json::Value;

use super::{HTTP, format_get, format_put, parse_responses, send_request};
use crate::stepped::support::{Conn, TestNode};

fn fetch_path(conn: &Conn<'_>, path: &str) -> (u16, String) {
    send_request(conn, format!("GET {path} HTTP/1.1\r\n\r\n"))
}

fn fetch_status(conn: &Conn<'_>) -> NodeStatus {
    serde_json::from_str(&fetch_path(conn, "/status").1).unwrap()
}

#[test]
fn status_and_metrics_sum_the_requests_of_all_cores() {
    let node = TestNode::new(2);
    let conns = [node.connect_as(0, HTTP), node.connect_as(1, HTTP)];
    for conn in &conns {
        conn.exchange_text(
            format_put("large", &"x".repeat(900), "") + &format_put("small", "x", ""),
        );
        let refused = "GET /kv/cold HTTP/1.1\r\nR: 2\r\n\r\nGET /ks/none/kv/a HTTP/1.1\r\n\r\n";
        conn.send_bytes((format_get("h%22o%0At").repeat(100) + refused).as_bytes());
        while node.deliver_messages() || !conn.take().0.is_empty() {}
    }
    let status = fetch_status(&conns[0]);
    assert_eq!(status.requests[0].total, 204);
    assert_eq!(status.requests[0].errors, 4);
    assert_eq!(status.most_read[0].key, r#"h\"o\nt"#);
    assert_eq!(status.most_written.len(), 2);
    let largest = status.largest_values.iter().map(|value| (value.key.as_str(), value.bytes));
    assert!(largest.eq([("large", 900), ("small", 1)]));
    assert_eq!(status.members[0].partitions, 64);
    let (_, metrics) = fetch_path(&conns[1], "/metrics");
    for line in [
        r#"requests_total{core="1",keyspace="default",op="get",quorum="default",result="ok"} 100"#,
        r#"requests_total{core="0",keyspace="default",op="get",quorum="2",result="invalid"} 1"#,
        r#"request_duration_seconds_bucket{keyspace="default",op="put",le="16.777216"} 4"#,
        r#"hot_key_requests_per_second{access="read",keyspace="default",key="h\\\"o\\nt"} "#,
        r#"large_value_bytes{keyspace="default",key="large"} 900"#,
        "keyspace_compaction_debt_bytes gauge",
        "engine_write_stall_seconds_total counter",
    ] {
        assert!(metrics.contains(&format!("coronet_{line}")), "{line} is not in\n{metrics}");
    }
}

#[test]
fn first_status_has_the_load_of_a_minute_ago_and_forgets_it_after_five() {
    let node = TestNode::new(2);
    let pass_windows = |count| {
        for _ in 0..5 * count {
            node.tick_after(Duration::from_secs(1));
            while node.deliver_messages() {}
        }
    };
    let fetch_history = || {
        let status = fetch_path(&node.connect_as(0, HTTP), "/status").1;
        serde_json::from_str::<Value>(&status).unwrap()["history"].as_array().unwrap().clone()
    };
    pass_windows(2);
    for core in 0..2 {
        let conn = node.connect_as(core, HTTP);
        conn.send_bytes(format_get("a").repeat(25).as_bytes());
        // The node refuses this write without waiting for its disk, so no time passes.
        conn.send_bytes(b"DELETE /ks/none/kv/b HTTP/1.1\r\n\r\n");
        while node.deliver_messages() || !conn.take().0.is_empty() {}
    }
    pass_windows(12);
    let mut busy = fetch_history();
    busy.retain(|point| point["reads_per_second"] != 0.0);
    let [point] = &busy[..] else { panic!("{busy:?}") };
    let figure = |name: &str| point[name].as_f64().unwrap();
    assert!((60.0..70.0).contains(&figure("age_seconds")), "{point}");
    assert_eq!(figure("reads_per_second").round(), 10.0);
    assert_eq!((figure("writes_per_second") * 5.0).round(), 2.0);
    pass_windows(50);
    let history = fetch_history();
    assert_eq!(history.len(), 60);
    assert!(history.iter().all(|point| point["reads_per_second"] == 0.0));
}

/// A word that ends with '_' is only the start of a pattern.
fn is_metric_name(word: &str) -> bool {
    word.starts_with("coronet_") && !word.ends_with('_')
}

#[test]
fn dashboard_alerts_and_manual_name_only_metrics_that_exist() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, HTTP);
    send_request(&conn, format_get("a"));
    let names = |text: &str| -> BTreeSet<String> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words.filter(|word| is_metric_name(word)).map(str::to_owned).collect()
    };
    let exported = names(&fetch_path(&conn, "/metrics").1);
    for text in [
        include_str!("../../../../../../tools/deploy/dashboard.json"),
        include_str!("../../../../../../tools/deploy/alerts.yml"),
        include_str!("../../../../../../docs/operating/MONITORING.md"),
    ] {
        assert!(names(text).len() > 10);
        assert_eq!(&names(text) - &exported, BTreeSet::new());
    }
}

#[test]
fn starting_or_draining_node_serves_but_is_not_ready() {
    let node = TestNode::new(2);
    let conn = node.connect_as(1, HTTP);
    let health = || ["/livez", "/readyz"].map(|path| fetch_path(&node.connect_as(0, HTTP), path).0);
    assert_eq!(health(), [200, 503]);
    node.settle_and_tick();
    assert_eq!(health(), [200, 200]);
    node.cores.iter().for_each(|core| core.announce_stop());
    assert_eq!(health(), [200, 503]);
    let response = conn.exchange_text(format_put("a", "b", ""));
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("Connection: close"));
    assert!(conn.take_state().close_after);
}

fn write_until_full(node: &TestNode) {
    let write = |n: u32| format_put(&n.to_string(), &"x".repeat(8000), "");
    let mut responses = (0..200).map(|n| node.connect_as(0, HTTP).exchange_text(write(n)));
    assert!(responses.any(|response| response.starts_with("HTTP/1.1 507")));
}

#[test]
fn node_with_a_full_disk_is_live_and_ready_again_without_a_write() {
    let node = TestNode::new(1);
    let disk = node.env().disk();
    let healthy = disk.faults();
    disk.set_faults(Faults { capacity: Some(disk.used()), ..disk.faults() });
    write_until_full(&node);
    node.settle_and_tick();
    let conn = node.connect_as(0, HTTP);
    assert!(fetch_path(&conn, "/readyz").1.contains("disk is full"));
    assert_eq!(fetch_path(&conn, "/livez").0, 200);
    disk.set_faults(healthy);
    node.settle_and_tick();
    assert_eq!(fetch_path(&conn, "/readyz"), (200, "ok\n".to_owned()));
}

fn list_concerns(node: &TestNode) -> Vec<Value> {
    node.settle_and_tick();
    let status = fetch_path(&node.connect_as(0, HTTP), "/status").1;
    let status: Value = serde_json::from_str(&status).unwrap();
    status["concerns"].as_array().unwrap().iter().map(|found| found["kind"].clone()).collect()
}

fn is_full_disk_reported(bug: Option<Bug>) -> bool {
    let _watch = Watch::start(bug);
    let node = TestNode::new(1);
    assert!(list_concerns(&node).is_empty());
    let disk = node.env().disk();
    disk.set_faults(Faults { capacity: Some(disk.used()), ..Faults::none() });
    write_until_full(&node);
    let is_reported = list_concerns(&node) == ["disk_full"];
    disk.set_faults(Faults::none());
    assert!(list_concerns(&node).is_empty());
    is_reported
}

#[test]
fn full_disk_is_a_concern_until_space_is_freed() {
    assert!(is_full_disk_reported(None));
    assert!(!coronet_probe::AVAILABLE || !is_full_disk_reported(Some(Bug::FullDiskUnreported)));
}

#[test]
fn wrong_clock_is_a_concern_until_it_is_corrected() {
    let node = TestNode::new(1);
    (0..30).for_each(|_| node.tick_after(Duration::from_secs(1)));
    assert!(list_concerns(&node).is_empty());
    node.env().set_wall_offset(3_600_000_000);
    assert_eq!(list_concerns(&node), ["clock"]);
    node.env().set_wall_offset(0);
    assert!(list_concerns(&node).is_empty());
}

#[test]
fn stuck_core_fails_liveness_but_not_the_metrics() {
    let node = TestNode::new(2);
    node.stuck_core.set(Some(1));
    let conn = node.connect_as(0, HTTP);
    (0..2).for_each(|_| node.settle_and_tick());
    assert_eq!(fetch_path(&conn, "/livez").0, 503);
    conn.send_bytes(b"GET /metrics HTTP/1.1\r\n\r\n");
    node.settle_and_tick();
    let (_, metrics) = parse_responses(&conn.exchange_text("")).remove(0);
    assert!(metrics.contains("coronet_core_stuck{core=\"1\"} 1"));
    assert!(metrics.contains("coronet_node_connections{core=\"0\"} 1"));
}

#[test]
fn stuck_control_core_fails_liveness_until_it_continues() {
    let node = TestNode::configured(2, |config| config.control_cores = 2);
    node.stuck_core.set(Some(3));
    let conn = node.connect_as(0, HTTP);
    (0..2).for_each(|_| node.settle_and_tick());
    assert!(fetch_path(&conn, "/livez").1.contains("a control core makes no progress"));
    assert!(fetch_path(&conn, "/metrics").1.contains("coronet_core_stuck{core=\"control1\"} 1"));
    node.stuck_core.set(None);
    node.settle_and_tick();
    assert_eq!(fetch_path(&conn, "/livez").0, 200);
}

#[test]
fn load_of_the_control_core_is_that_of_the_thread_that_it_shares() {
    let node = TestNode::new(2);
    (0..8).for_each(|_| node.settle_and_tick());
    let metrics = fetch_path(&node.connect_as(0, HTTP), "/metrics").1;
    for line in ["control_busy_ratio 1", "data_busy_ratio 0.25", "control_limited 0"] {
        assert!(metrics.contains(&format!("\ncoronet_{line}\n")), "{line} is not in {metrics}");
    }
}

#[test]
fn only_slow_requests_are_in_the_slow_log() {
    let node = TestNode::configured(1, |config| config.live.slow_request = Duration::from_secs(5));
    let conn = node.connect_as(0, HTTP);
    send_request(&conn, format_put("fast", "a", ""));
    node.env().hang_disk(Duration::from_secs(6));
    conn.send_bytes(format_put("slow", "a", "").as_bytes());
    node.advance_time(Duration::from_secs(7));
    conn.take();
    let slow = fetch_status(&conn).slow_requests;
    assert!(slow.iter().map(|slow| (&*slow.op, &*slow.key)).eq([("put", "slow")]), "{slow:?}");
}

#[test]
fn requests_of_both_front_ends_are_explained() {
    let node = TestNode::new(2);
    let conn = node.connect_as(0, HTTP);
    let explain = |request: String| -> Value {
        let request = request.replacen("\r\n", "\r\nExplain: true\r\n", 1);
        serde_json::from_str(&send_request(&conn, request).1).unwrap()
    };
    let key = String::from_utf8(node.find_key(1, 1)).unwrap();
    let written = explain(format_put(&key, "a", ""));
    let read = explain(format_get(&key));
    assert_eq!(read["value"], "a");
    assert!(read["explain"]["clock"][0].is_string());
    assert_eq!(read["explain"]["clock"], written["explain"]["clock"]);
    assert_eq!(read["explain"]["steps"][0]["event"], "forward");
    assert_eq!(read["explain"]["replicas"][0]["reason"], "replica, this node");
    assert_eq!(explain("GET /kv HTTP/1.1\r\n\r\n".into())["explain"]["op"], "LIST");
    let refused = explain("GET /kv/a HTTP/1.1\r\nR: 2\r\n\r\n".into());
    assert_eq!(refused["explain"]["quorum"], "R is out of range for N = 1");
    let redis = node.connect_redis(1);
    let reply = redis.exchange_text(format!("CORONET.EXPLAIN GET {key}\r\n"));
    assert!(reply.starts_with("*2\r\n*4\r\n") && reply.ends_with("$1\r\na\r\n"), "{reply}");
    assert!(reply.contains("read from memory"), "{reply}");
}

#[test]
fn public_host_names_get_health_checks_but_no_keys() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, HTTP);
    for (path, expected) in [("/livez", 200), ("/", 400), ("/status", 400), ("/metrics", 400)] {
        assert_eq!(fetch_path(&conn, path).0, 200);
        let request = format!("GET {path} HTTP/1.1\r\nHost: evil.example\r\n\r\n");
        assert_eq!(send_request(&conn, request).0, expected, "{path}");
    }
}
