//! Conditional writes and linearizable reads through the library, the command line and HTTP.

#[path = "../../../net/examples/lease.rs"]
#[allow(dead_code)] // the test never calls the example's `main`
mod lease;

use std::time::Duration;

use coronet_net::client::blocking::Client;
use coronet_net::client::{Condition, GetResponse, RequestOptions};
use serde_json::{Value, json};

use crate::cluster::{Cluster, wait_until};
use crate::support::build_command;
use crate::{exchange_text, expect_failure, run_line, split_words, start_listening_node, try_line};

const CONTENDERS: usize = 16;
const INCREMENTS: usize = 3;

#[test]
fn conditions_hold_on_one_node() {
    let (_scratch, node, http) = start_listening_node("CORONET_LISTEN_HTTP");
    check_all_clients(std::slice::from_ref(&node.addr), &http);
}

#[test]
fn conditions_hold_on_three_nodes_and_need_a_majority() {
    let mut cluster = Cluster::start::<3>(3);
    for index in 0..3 {
        let client = cluster.connect_client(index);
        wait_until("the node accepts conditions", || client.get_linearizable(b"ready").is_ok());
    }
    let addresses = cluster.addresses();
    let log = cluster.read_log(0);
    let mut words = log.split_once("http://").expect(&log).1.split([' ', ',', ';', '/', '\n']);
    check_all_clients(&addresses, words.next().unwrap());

    let client = connect_patiently(&addresses[0]);
    cluster.kill_node(2);
    let patient = RequestOptions::new().max_retries(1000);
    for key in 0..8 {
        client.put_if_with(&[key], b"v", Condition::Absent, &patient).unwrap().unwrap();
    }
    cluster.kill_node(1);
    let brief = RequestOptions::new().timeout(Duration::from_millis(300));
    client.put_if_with(b"alone", b"v", Condition::Absent, &brief).unwrap_err();
    client.get_linearizable_with(&[0], &brief).unwrap_err();
}

fn connect_patiently(address: &str) -> Client {
    let settings =
        coronet_net::client::Client::builder().pinned().request_timeout(Duration::from_secs(90));
    Client::connect_with(settings, address).unwrap()
}

fn check_all_clients(addresses: &[String], http: &str) {
    check_library(&connect_patiently(&addresses[0]));
    check_command_line(&addresses[0]);
    check_http(http);
    check_http_without_a_plain_value(http);
    check_contention(addresses);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let expected = [
        "ann with number 1 writes and renews",
        "bob with number 2 writes and renews",
        "ann with number 1 is fenced off and has lost the lease",
        "ann with number 3 writes and renews",
    ];
    assert_eq!(runtime.block_on(lease::share_lease(&addresses.join(","))).unwrap(), expected);
}

fn check_library(client: &Client) {
    let put =
        |value: &[u8], condition: Condition<'_>| client.put_if(b"k", value, condition).unwrap();
    assert!(!put(b"0", Condition::Present).unwrap_err().exists());
    let token = RequestOptions::new().token([7; 16]);
    let create = || client.put_if_with(b"k", b"1", Condition::Absent, &token).unwrap();
    let first = create().unwrap();
    assert_eq!(put(b"2", Condition::Absent).unwrap_err().value().unwrap(), Some(&b"1"[..]));
    let second = put(b"2", Condition::Unchanged(&first.context)).unwrap();
    let repeated = create().expect("a repetition reports its first attempt");
    let current = put(b"3", Condition::Unchanged(&repeated.context)).unwrap_err();
    assert_eq!(current.value().unwrap(), Some(&b"2"[..]));

    client.put(b"k", b"plain").unwrap();
    let current =
        client.delete_if(b"k", Condition::Unchanged(&second.context)).unwrap().unwrap_err();
    assert_eq!(current.value().unwrap(), Some(&b"plain"[..]));
    client.delete_if(b"k", current.unchanged()).unwrap().unwrap();
    assert!(!client.get(b"k").unwrap().exists());
    let expiring = RequestOptions::new().ttl(Duration::from_millis(50));
    client.put_if_with(b"k", b"4", Condition::Absent, &expiring).unwrap().unwrap();
    wait_until("the value expires", || put(b"5", Condition::Absent).is_ok());
}

fn parse_count(found: &GetResponse) -> usize {
    assert!(found.siblings.len() <= 1, "{found:?}");
    found.value().unwrap().map_or(0, |value| str::from_utf8(value).unwrap().parse().unwrap())
}

/// Returns the counts that this client has written.
fn increment_repeatedly(client: &Client) -> Vec<usize> {
    let mut counts = Vec::new();
    let mut seen = client.get_linearizable(b"count").unwrap();
    // Each failure proves another write.
    for _ in 0..(CONTENDERS + 1) * INCREMENTS {
        let next = parse_count(&seen) + 1;
        match client.put_if(b"count", next.to_string().as_bytes(), seen.unchanged()).unwrap() {
            Ok(_) => counts.push(next),
            Err(current) => seen = current,
        }
        if counts.len() == INCREMENTS {
            break;
        }
    }
    counts
}

fn check_contention(addresses: &[String]) {
    let addresses = addresses.iter().cycle().take(CONTENDERS);
    let clients: Vec<_> = addresses.map(|address| connect_patiently(address)).collect();
    let mut counts: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> =
            clients.iter().map(|client| scope.spawn(|| increment_repeatedly(client))).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=CONTENDERS * INCREMENTS));
    assert_eq!(parse_count(&clients[0].get(b"count").unwrap()), CONTENDERS * INCREMENTS);
}

fn check_command_line(addr: &str) {
    let parse_context = |json: String| {
        serde_json::from_str::<Value>(&json).unwrap()["context"].as_str().unwrap().to_owned()
    };
    let fail = |line: &str| {
        let output = try_line(addr, line);
        assert_eq!(output.status.code(), Some(9), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let first = parse_context(run_line(addr, "put seat ann --if-absent --json"));
    assert_eq!(fail("set --if-absent seat bob"), "ann");
    let closed = std::io::pipe().unwrap().1;
    let unread =
        build_command(addr, &split_words("put --if-absent seat bob")).stdout(closed).output();
    assert_eq!(unread.unwrap().status.code(), Some(9));
    run_line(addr, &format!("put seat bob --if-unchanged {first}"));
    assert_eq!(run_line(addr, "get seat --linearizable"), "bob");
    let second = parse_context(fail(&format!("delete seat --if-unchanged {first} --json")));
    expect_failure(addr, "put seat eve --if-unchanged=", 2, "--if-unchanged is empty");
    expect_failure(addr, "put seat eve --if-absent --w 1", 2, "cannot be used with");
    run_line(addr, &format!("delete seat --if-unchanged {second}"));
    expect_failure(addr, "get seat --linearizable", 3, "");
}

#[derive(Debug)]
struct Response {
    tag: String,
    body: Value,
}

#[track_caller]
fn expect_status(http: &str, status: u16, request: &str, header: &str, body: &Value) -> Response {
    let body = body.to_string();
    let head = format!("{request} HTTP/1.0\r\nContent-Length: {}\r\n{header}", body.len());
    let text = exchange_text(http, &format!("{}\r\n\r\n{body}", head.trim_end()));
    assert!(text.starts_with(&format!("HTTP/1.1 {status} ")), "{head}\n{text}");
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let tag = head.lines().find_map(|line| line.strip_prefix("ETag: ")).unwrap_or_default();
    Response { tag: tag.to_owned(), body: serde_json::from_str(body).unwrap_or_default() }
}

fn check_http(http: &str) {
    let put = |status, header: &str, value: &str| {
        expect_status(http, status, "PUT /kv/doc", header, &json!({ "value": value }))
    };
    let send =
        |status, request, header: &str| expect_status(http, status, request, header, &json!({}));
    let replace = "If-Match: *\r\nIdempotency-Key: replace";
    put(412, replace, "0");
    let create = "If-None-Match: *\r\nIdempotency-Key: create";
    let first = put(200, create, "1").tag;
    assert_eq!(put(412, replace, "0").tag, first, "a failure is final");
    assert_eq!(put(200, create, "1").tag, first);
    assert_eq!(put(412, "If-None-Match: *", "2").tag, first);
    send(304, "GET /kv/doc", &format!("If-None-Match: {first}"));
    let second = put(200, &format!("If-Match: \"other\", {first}"), "2").tag;
    send(304, "GET /kv/doc", &format!("If-None-Match: {second}\r\nLinearizable: true"));
    let of_other_key = send(200, "GET /kv/k", "").tag;
    for stale in [first, of_other_key, format!("W/{second}"), "\"1\"".to_owned()] {
        let current = put(412, &format!("If-Match: {stale}\r\nTTL: 30"), "3");
        assert_eq!((&current.body["value"], &current.tag), (&json!("2"), &second));
        send(412, "DELETE /kv/doc", &format!("If-Match: {stale}"));
    }
    let plain = put(200, "", "plain").tag;
    send(304, "GET /kv/doc", &format!("If-None-Match: {plain}"));
    assert_eq!(send(200, "DELETE /kv/doc", &format!("If-Match: {plain}")).tag, "");
    assert_eq!(send(404, "GET /kv/doc", "Linearizable: true").tag, "");
    let again = put(200, "", "again").tag;
    put(200, &format!("If-Match: {again}"), "last");
}

fn check_http_without_a_plain_value(http: &str) {
    let get = |status, request| expect_status(http, status, request, "", &json!({}));
    let sibling = json!({ "value": "v", "context": get(404, "GET /kv/cart").body["context"] });
    let [_, own] = [(); 2].map(|()| expect_status(http, 200, "PUT /kv/cart", "", &sibling).tag);
    for (status, tag) in [(412, own), (200, get(300, "GET /kv/cart").tag)] {
        expect_status(http, status, "PUT /kv/cart", &format!("If-Match: {tag}"), &sibling);
    }
    get(200, "GET /kv/cart");

    let add = |status, header: &str| {
        expect_status(http, status, "PATCH /kv/n", header, &json!({ "increment": 2 })).body
    };
    assert_eq!(add(200, "If-None-Match: *")["result"], 2);
    let unchanged = format!("If-Match: {}", get(200, "GET /kv/n").tag);
    assert_eq!(add(200, &unchanged)["result"], 4);
    assert_eq!(add(412, &unchanged)["value"], 4);
}
