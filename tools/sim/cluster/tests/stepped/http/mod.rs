//! HTTP clients of a simulated node with several cores.

mod monitoring;

use std::time::Duration;

use crate::stepped::support::{Conn, TestNode};
use coronet_front_end::FrontEndProtocol;
use coronet_server::node::ConnKind;

const HTTP: ConnKind = ConnKind::FrontEnd(FrontEndProtocol::Http);

fn format_put(key: &str, value: &str, context: &str) -> String {
    let body = format!(r#"{{"value":"{value}","context":"{context}"}}"#);
    format!("PUT /kv/{key} HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn format_get(key: &str) -> String {
    format!("GET /kv/{key} HTTP/1.1\r\n\r\n")
}

fn format_delete(key: &str) -> String {
    format!("DELETE /kv/{key} HTTP/1.1\r\n\r\n")
}

/// Status and body of each response.
fn parse_responses(mut text: &str) -> Vec<(u16, String)> {
    let mut found = Vec::new();
    while let Some((head, rest)) = text.split_once("\r\n\r\n") {
        let length = head.lines().find_map(|line| line.strip_prefix("Content-Length:")).unwrap();
        let (body, next) = rest.split_at(length.trim().parse().unwrap());
        found.push((head[9..12].parse().unwrap(), body.to_owned()));
        text = next;
    }
    assert_eq!(text, "");
    found
}

fn extract_context(body: &str) -> &str {
    body.split_once(r#""context":""#).unwrap().1.split('"').next().unwrap()
}

/// Returns status and body of the only response.
fn send_request(conn: &Conn<'_>, request: String) -> (u16, String) {
    let mut responses = parse_responses(&conn.exchange_text(request));
    assert_eq!(responses.len(), 1, "{responses:?}");
    responses.remove(0)
}

#[test]
fn one_connection_serves_keys_of_all_cores() {
    let node = TestNode::new(3);
    let conn = node.connect_as(1, HTTP);
    for owner in 0..3 {
        let key = String::from_utf8(node.find_key(owner, 1)).unwrap();
        let (status, none) = send_request(&conn, format_get(&key));
        assert_eq!(status, 404);
        let (status, written) = send_request(&conn, format_put(&key, "a", extract_context(&none)));
        assert_eq!(status, 200);
        let (status, found) = send_request(&conn, format_get(&key));
        assert!(status == 200 && found.contains(r#""value":"a""#), "{found}");
        assert_eq!(extract_context(&found), extract_context(&written));
    }
    let (status, page) = send_request(&conn, "GET /kv?prefix=key-1 HTTP/1.1\r\n\r\n".to_owned());
    assert_eq!((status, page.matches(r#""key":"#).count()), (200, 3), "{page}");
    assert!(!page.contains("cursor"), "{page}");
    let key = String::from_utf8(node.find_key(0, 1)).unwrap();
    assert_eq!(send_request(&conn, format_delete(&key)).0, 200);
    assert_eq!(send_request(&conn, format_get(&key)).0, 404);
}

#[test]
fn concurrent_writes_are_returned_with_one_context() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, HTTP);
    let none = send_request(&conn, format_get("cart")).1;
    for value in ["milk", "eggs"] {
        assert_eq!(send_request(&conn, format_put("cart", value, extract_context(&none))).0, 200);
    }
    let (status, both) = send_request(&conn, format_get("cart"));
    assert!(status == 300 && both.contains("milk") && both.contains("eggs"), "{both}");
    assert_eq!(
        send_request(&conn, format_put("cart", "milk, eggs", extract_context(&both))).0,
        200
    );
    let (status, merged) = send_request(&conn, format_get("cart"));
    assert!(status == 200 && merged.contains("milk, eggs"), "{merged}");
    assert_eq!(send_request(&conn, format_put("another", "x", extract_context(&both))).0, 400);
}

#[test]
fn pipelined_requests_take_effect_in_their_order() {
    let node = TestNode::new(3);
    let conn = node.connect_as(0, HTTP);
    let mut requests = String::new();
    for n in 0..40 {
        let key = String::from_utf8(node.find_key(n % 3, 1)).unwrap();
        requests += &format_put(&key, &format!("value {n}"), "");
        requests += &format_get(&key);
        requests += &format_get("missing");
    }
    let responses = parse_responses(&conn.exchange_text(requests));
    assert_eq!(responses.len(), 120);
    for (n, three) in responses.chunks(3).enumerate() {
        let statuses = [three[0].0, three[1].0, three[2].0];
        assert_eq!(statuses, [200, 200, 404]);
        assert!(three[1].1.contains(&format!("value {n}\"")), "{n}: {}", three[1].1);
    }
}

#[test]
fn reply_that_waits_for_an_earlier_one_leaves_the_core_idle() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, HTTP);
    conn.send_bytes((format_put("a", "1", "") + &format_get("b")).as_bytes());
    let mut output = Vec::new();
    // The write is not durable yet. The runtime takes output until no connection has any.
    let takes = std::iter::from_fn(|| conn.core().next_dirty()).take(10);
    let takes = takes.map(|id| conn.core().take_output(id, &mut output)).count();
    assert!(takes < 10 && output.is_empty(), "{takes}");
    assert_eq!(parse_responses(&conn.exchange_text("")).len(), 2);
}

#[test]
fn input_is_paused_while_a_request_waits_for_its_key() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, HTTP);
    conn.send_bytes((format_put("a", "1", "") + &format_get("a")).as_bytes());
    assert!(conn.take_state().paused, "the write is not durable yet");
    assert_eq!(parse_responses(&conn.exchange_text("")).len(), 2);
    assert!(!conn.take_state().paused);
}

#[test]
fn client_that_reads_nothing_is_stopped() {
    let node = TestNode::configured(1, |config| config.limits.max_output_bytes = 20_000);
    let conn = node.connect_as(0, HTTP);
    assert_eq!(send_request(&conn, format_put("large", &"v".repeat(9_000), "")).0, 200);
    conn.send_bytes(format_get("large").repeat(20).as_bytes());
    let (first, state) = conn.take();
    assert!(first.len() < 40_000 && state.paused, "{} bytes", first.len());
    assert_eq!(
        parse_responses(&(String::from_utf8(first).unwrap() + &conn.exchange_text(""))).len(),
        20
    );
}

#[test]
fn slow_request_times_out_and_last_response_closes_the_connection() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, HTTP);
    conn.send_bytes(b"GET /kv/a HT");
    node.tick_after(Duration::from_secs(29));
    assert!(!conn.take_state().close_after);
    node.tick_after(Duration::from_secs(2));
    let (output, _) = conn.take();
    assert!(output.starts_with(b"HTTP/1.1 408 "), "{}", String::from_utf8_lossy(&output));
    assert!(conn.take_state().close_after);
    let conn = node.connect_as(0, HTTP);
    let last = format_put("a", "1", "").replace("\r\n\r\n", "\r\nConnection: close\r\n\r\n");
    conn.send_bytes((last + &format_get("a")).as_bytes());
    assert!(!conn.take_state().close_after, "the write is not durable yet");
    node.settle();
    assert_eq!(parse_responses(&String::from_utf8(conn.take().0).unwrap()).len(), 1);
    assert!(conn.take_state().close_after);
}

#[test]
fn stopping_node_refuses_with_503() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, HTTP);
    conn.core().drain();
    assert_eq!(send_request(&conn, format_get("a")).0, 503);
}

#[test]
fn redis_client_gets_the_newest_of_the_values_that_http_shows() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, HTTP);
    let redis = node.connect_redis(0);
    let (_, none) = send_request(&conn, format_get("k"));
    let delete = format!("DELETE /kv/k HTTP/1.1\r\nContext: {}\r\n\r\n", extract_context(&none));
    for concurrent in [
        format_put("k", "old", extract_context(&none)),
        format_put("k", "new", extract_context(&none)),
        delete,
    ] {
        assert_eq!(send_request(&conn, concurrent).0, 200);
    }
    assert_eq!(redis.exchange_text("GET k\r\nMGET k\r\n"), "$3\r\nnew\r\n*1\r\n$3\r\nnew\r\n");
    assert_eq!(send_request(&conn, format_get("k")).0, 300);
    assert_eq!(redis.exchange_text("EXPIRE k 100\r\nGET k\r\n"), ":1\r\n$3\r\nnew\r\n");
}

#[test]
fn writes_that_would_wait_too_long_for_their_deadline_are_refused() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, HTTP);
    let count_refused = |headers: &str| {
        let write = |n| format_put(&format!("k{n}"), "a", "").replacen("\r\n", headers, 1);
        node.env().hang_disk(Duration::from_secs(1));
        conn.send_bytes((0..200).map(write).collect::<String>().as_bytes());
        node.advance_time(Duration::from_millis(1100));
        let responses = parse_responses(&conn.exchange_text(""));
        assert_eq!(responses.len(), 200);
        responses.iter().filter(|(status, _)| *status == 429).count()
    };
    assert_eq!(count_refused("\r\nDeadline: 2s\r\n"), 0, "no slow write has been seen");
    assert_eq!(count_refused("\r\n"), 0);
    assert!((50..150).contains(&count_refused("\r\nDeadline: 1200ms\r\n")));
}

fn format_patch(idempotency_key: usize, body: &str) -> String {
    format_mutation("k", &format!("Idempotency-Key: {idempotency_key}\r\n"), body)
}

#[test]
fn empty_idempotency_key_is_no_token() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, HTTP);
    let patch = format_patch(0, r#"{"increment":1}"#).replace("Key: 0", "Key:");
    for result in [r#"{"result":1}"#, r#"{"result":2}"#] {
        assert_eq!(send_request(&conn, patch.clone()).1, result);
    }
}

#[test]
fn repeated_patches_change_a_typed_value_once() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, HTTP);
    let patches = [
        (r#"{"path":["n"],"increment":-2}"#, -2),
        (r#"{"path":["s"],"add":["a","b"]}"#, 2),
        (r#"{"path":["s"],"remove":["a"]}"#, 1),
        (r#"{"assign_fields":{"x":"1","y":"2"}}"#, 2),
        (r#"{"remove_fields":["x"]}"#, 1),
        (r#"{"touch":true}"#, 1),
    ];
    for (id, (body, result)) in patches.iter().enumerate().cycle().take(2 * patches.len()) {
        assert_eq!(
            send_request(&conn, format_patch(id, body)).1,
            format!(r#"{{"result":{result}}}"#)
        );
    }
    let found = send_request(&conn, format_get("k")).1;
    assert!(found.starts_with(r#"{"type":"map","value":{"n":-2,"s":["b"],"y":"2"},"#), "{found}");
    for (body, status) in [
        ("{}", 400),
        (r#"{"increment":1,"add":["a"]}"#, 400),
        (r#"{"increment":1}"#, 409),
        (r#"{"path":["eQ=="],"assign":"/w==","encoding":"base64"}"#, 200),
    ] {
        assert_eq!(send_request(&conn, format_patch(99, body)).0, status, "{body}");
    }
    assert!(
        send_request(&conn, format_get("k")).1.contains(r#""eQ==":"/w=="},"encoding":"base64""#)
    );
}

fn format_mutation(key: &str, headers: &str, body: &str) -> String {
    format!("PATCH /kv/{key} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
}

#[test]
fn touch_sets_the_expiry_of_any_value() {
    let node = TestNode::new(2);
    let conn = node.connect_as(0, HTTP);
    send_request(&conn, format_put("plain", "a", ""));
    let unused = r#""add":[],"remove":[],"assign_fields":{},"remove_fields":[]"#;
    let increment = format_mutation("typed", "", &format!(r#"{{"increment":6,{unused}}}"#));
    assert_eq!(send_request(&conn, increment).1, r#"{"result":6}"#);
    let touch = |key, headers: &str| {
        send_request(&conn, format_mutation(key, headers, r#"{"touch":true}"#))
    };
    for condition in ["", "If-Match: *\r\n", "Linearizable: true\r\n"] {
        for (key, ttl) in [("plain", "1h"), ("typed", "1h"), ("plain", "never"), ("typed", "never")]
        {
            let headers = format!("{condition}TTL: {ttl}\r\n");
            assert_eq!(
                touch(key, &headers),
                (200, r#"{"result":1}"#.to_owned()),
                "{key} {headers}"
            );
            let (status, found) = send_request(&conn, format_get(key));
            assert_eq!(
                (status, found.contains("expires_at")),
                (200, ttl == "1h"),
                "{headers}{found}"
            );
        }
        let (status, body) = touch("absent", &format!("{condition}TTL: 1h\r\n"));
        assert_eq!(body == r#"{"result":0}"#, status != 412, "{body}");
        assert_eq!(status == 412, condition.starts_with("If"));
    }
    let (status, body) = touch("plain", "");
    assert!(status == 400 && body.contains("time to live"), "{body}");
}

#[test]
fn many_keys_are_read_in_their_order_and_after_earlier_writes() {
    let node = TestNode::new(3);
    let conn = node.connect_as(1, HTTP);
    let [a, b, c] = [0, 1, 2].map(|core| String::from_utf8(node.find_key(core, 1)).unwrap());
    let read = format!("GET /values?key={c}&key={b}&key={a}&key={c} HTTP/1.1\r\n\r\n");
    let pipeline = [format_put(&a, "1", ""), format_put(&c, "3", ""), read, format_delete(&c)];
    let responses = parse_responses(&conn.exchange_text(pipeline.concat()));
    let body: serde_json::Value = serde_json::from_str(&responses[2].1).unwrap();
    let results = body["results"].as_array().unwrap().iter();
    let values = Vec::from_iter(results.map(|result| result["versions"][0]["value"].as_str()));
    assert_eq!((values, responses[3].0), (vec![Some("3"), None, Some("1"), Some("3")], 200));
    for (query, status) in
        [(String::new(), 400), ("key=".into(), 400), (["key=a"; 1001].join("&"), 413)]
    {
        assert_eq!(send_request(&conn, format!("GET /values?{query} HTTP/1.1\r\n\r\n")).0, status);
    }
}

#[test]
fn one_fault_has_one_code_and_text_whichever_layer_notices_it() {
    let node = TestNode::new(1);
    let conn = node.connect_as(0, HTTP);
    for (line, header, expected) in [
        ("DELETE /kv/k", "Context: zz", "bad_context"),
        ("DELETE /kv/k", "Context: YWJj", "bad_context"),
        ("GET /kv?cursor=zz", "R: 1", "bad_cursor"),
        ("GET /kv?cursor=YWJj", "R: 1", "bad_cursor"),
        ("GET /kv/k", "R: 3", "keys have N = 1"),
        ("GET /values?key=k", "R: 3", "keys have N = 1"),
    ] {
        let (status, body) = send_request(&conn, format!("{line} HTTP/1.1\r\n{header}\r\n\r\n"));
        assert!(status == 400 && body.contains(expected), "{line}, {header}: {status} {body}");
    }
}
