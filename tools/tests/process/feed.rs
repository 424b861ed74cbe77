//! The change feed: command line, HTTP and the example of the client library.

#[path = "../../../net/examples/cache_invalidation.rs"]
#[allow(dead_code)] // the test never calls the example's `main`
mod example;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use coronet_net::client::FeedStart;
use coronet_net::client::blocking::Client;

use crate::cluster::{Cluster, wait_until};
use crate::support::{Random, Server};
use crate::{
    expect_failure, run_line, start_listening_node, start_node, try_line, wait_for_success,
};

/// Repeats a watch until it has printed `count` distinct lines: a busy node may miss a page.
fn collect_changes(addr: &str, line: &str, count: usize) -> Vec<String> {
    let mut lines = Vec::new();
    wait_until(line, || {
        let output = try_line(addr, line);
        lines.extend(String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned));
        output.status.success() && BTreeSet::from_iter(&lines).len() >= count
    });
    lines
}

#[test]
fn cache_follows_the_feed_and_a_position_survives_a_node() {
    let mut cluster = Cluster::start_with::<3>(3, &[("CORONET_PARTITIONS", "16")]);
    let addr = &cluster.addresses().join(",");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    // On a starved host the nodes may suspect each other for a moment.
    wait_until("the example runs without an error", || {
        let Ok(prices) = runtime.block_on(example::change_price(addr)) else { return false };
        assert_eq!(prices, ["3.50", "3.50", "3.90", "none"]);
        true
    });

    let file = cluster.data_dir(0).with_file_name("position");
    let watch = format!("watch k --keyspace prices --once --position-file {}", file.display());
    collect_changes(addr, &watch, 0);
    let put = |key| {
        let line = format!("put k{key} v --keyspace prices");
        wait_for_success(&line, addr, &line);
    };
    (0..5).for_each(put);
    cluster.kill_node(2);
    (5..10).for_each(put);
    let expected: BTreeSet<_> = (0..10).map(|key| format!("put\tk{key}\tv")).collect();
    assert_eq!(BTreeSet::from_iter(collect_changes(addr, &watch, 10)), expected);
}

#[test]
fn blocking_watch_resumes_at_its_position() {
    let (_scratch, node) = start_node();
    run_line(&node.addr, "keyspace set default --feed 1MiB");
    let client = Client::connect(node.addr.as_str()).unwrap();
    let mut start = FeedStart::Now;
    for key in [b"a/1", b"a/2"] {
        let mut watch = client.watch(b"a/", start).unwrap();
        client.put(key, b"v").unwrap();
        let mut keys = Vec::new();
        wait_until("the watch returns a change", || {
            keys.extend(watch.next_batch().unwrap().changes.into_iter().map(|change| change.key));
            !keys.is_empty()
        });
        assert_eq!(keys, [key]);
        start = FeedStart::At(watch.position().to_vec());
    }
}

#[test]
fn watch_resumes_after_a_crash_but_not_after_the_feed_was_off() {
    let (scratch, node) = start_node();
    let file = scratch.path().join("position");
    let watch = format!("watch a/ --once --position-file {}", file.display());
    expect_failure(&node.addr, &watch, 2, "keyspace set default --feed");
    run_line(&node.addr, "keyspace set default --feed 1MiB");
    run_line(&node.addr, "put a/1 before");
    assert!(collect_changes(&node.addr, &watch, 0).is_empty());
    for line in ["put a/1 x", "put b/1 y", "delete a/1"] {
        run_line(&node.addr, line);
    }
    node.kill9();
    let node = Server::start(&scratch.path().join("data"));
    run_line(&node.addr, "mutate a/1 increment 7");
    let changes = collect_changes(&node.addr, &watch, 3);
    assert_eq!(changes, ["put\ta/1\tx", "delete\ta/1", "put\ta/1\t7"]);
    expect_failure(&node.addr, &watch.replacen("a/", "b/", 1), 2, "another prefix");

    run_line(&node.addr, "keyspace set default --feed off --yes");
    run_line(&node.addr, "keyspace set default --feed 1MiB");
    run_line(&node.addr, "put a/2 after");
    wait_until("the position is too old", || is_too_old(&node.addr, &watch));
    assert_eq!(collect_changes(&node.addr, "watch --oldest --once", 1), ["put\ta/2\tafter"]);
}

#[test]
fn values_that_exceed_a_page_arrive_in_order() {
    let (_scratch, node) = start_node();
    run_line(&node.addr, "keyspace set default --feed 64MiB");
    let client = Client::connect(node.addr.as_str()).unwrap();
    let values = [1, 600 << 10, 300 << 10, 300 << 9, 2].map(|len| "v".repeat(len));
    for value in &values {
        client.put(b"k", value.as_bytes()).unwrap();
    }
    let changes = collect_changes(&node.addr, "watch --oldest --once", values.len());
    assert!(changes.ends_with(&values.map(|value| format!("put\tk\t{value}"))));
}

fn is_too_old(addr: &str, watch: &str) -> bool {
    let output = try_line(addr, watch);
    String::from_utf8_lossy(&output.stderr).contains("position too old")
}

/// The lines of the response, starting with the status line.
fn open_stream(addr: &str, headers: &str) -> impl Iterator<Item = String> + use<> {
    let mut socket = TcpStream::connect(addr).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(90))).unwrap();
    write!(socket, "GET /ks/shop/watch?prefix=a HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n")
        .unwrap();
    // An idle stream has 4 lines per second.
    BufReader::new(socket).lines().map(Result::unwrap).take(400)
}

#[test]
fn event_stream_resumes_until_its_changes_exceed_the_size_of_the_feed() {
    let (_scratch, node, http) = start_listening_node("CORONET_LISTEN_HTTP");
    run_line(&node.addr, "keyspace create shop --feed 1MiB");
    let client = Client::connect(node.addr.as_str()).unwrap().keyspace("shop");
    let mut id = None;
    wait_until("a stream starts", || {
        id = open_stream(&http, "").find(|line| line.starts_with("id: "));
        id.is_some()
    });
    assert!(open_stream(&http, "").any(|line| line == "X-Accel-Buffering: no"));
    let resume = format!("Last-Event-{}\r\n", id.unwrap());
    let time = client.put(b"a", b"1\n").unwrap().hlc.micros();
    let mut changes = open_stream(&http, &resume).filter(|line| line.contains("\"key\""));
    let expected = format!(r#"data: {{"key":"a","time":{time},"versions":[{{"value":"1\n"}}]}}"#);
    assert_eq!(changes.next(), Some(expected));
    // The stream must outlast the deadline of its first page.
    std::thread::sleep(Duration::from_millis(2100));
    client.delete(b"a").unwrap();
    assert!(changes.next().unwrap().ends_with(r#""versions":[]}"#));
    drop(changes);

    let mut random = Random(1);
    wait_until("the position is too old", || {
        client.put(b"a", &random.draw_bytes(100 << 10)).unwrap();
        open_stream(&http, &resume).next().unwrap() == "HTTP/1.1 410 Gone"
    });
}
