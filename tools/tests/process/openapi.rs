//! The examples, patterns and response headers of `docs/openapi.json`, against a real node.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::LazyLock;

use coronet_ring::placement::table::MAX_REPLICAS;
use regex::Regex;
use serde_json::Value;

use crate::{run_line, start_listening_node};

static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(include_str!("../../../docs/openapi.json")).unwrap());
const TRANSPORT_HEADERS: [&str; 6] =
    ["Cache-Control", "Connection", "Content-Length", "Content-Type", "Date", "X-Accel-Buffering"];

fn resolve_ref(value: &'static Value) -> &'static Value {
    value["$ref"].as_str().map_or(value, |path| DOCUMENT.pointer(&path[1..]).unwrap())
}

/// Returns the status, which the operation must document with all its headers.
fn send_request(http: &str, operation: &'static Value, head: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(http).unwrap();
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    let status = lines.next().unwrap()[9..12].to_owned();
    let names: BTreeSet<_> =
        lines.map_while(|line| Some(line.split_once(':')?.0.to_owned())).collect();
    assert!(names.contains("Date"), "{head}: {names:?}");
    let documented = &resolve_ref(operation["responses"].get(&status).unwrap())["headers"];
    for name in names.iter().filter(|name| !TRANSPORT_HEADERS.contains(&name.as_str())) {
        assert!(documented.get(name).is_some(), "{head}: {status} has the header {name}");
    }
    status
}

/// Uses all examples at once, as the tools that display the document do.
fn format_example(path: &str, method: &str) -> String {
    let item = &DOCUMENT["paths"][path];
    let (mut url, mut headers) = (path.to_owned(), String::new());
    let lists = [item, &item[method]].map(|it| it["parameters"].as_array().unwrap());
    for parameter in lists.into_iter().flatten().map(resolve_ref) {
        let Some(example) = parameter.get("example") else { continue };
        let (name, value) =
            (parameter["name"].as_str().unwrap(), example.to_string().replace(['"', '[', ']'], ""));
        let separator = if url.contains('?') { '&' } else { '?' };
        match parameter["in"].as_str().unwrap() {
            "path" => url = url.replace(&format!("{{{name}}}"), &value),
            "query" => url += &format!("{separator}{name}={value}"),
            _ => headers += &format!("\r\n{name}: {value}"),
        }
    }
    format!("{} {url} HTTP/1.1{headers}", method.to_uppercase())
}

#[test]
fn every_example_succeeds() {
    let (_dir, node, http) = start_listening_node("CORONET_LISTEN_HTTP");
    run_line(&node.addr, "keyspace set default --feed 1MiB");
    run_line(&node.addr, "put greeting hello");
    let mut writes = 0;
    for (path, item) in DOCUMENT["paths"].as_object().unwrap() {
        let status = send_request(&http, &item["get"], &format_example(path, "get"), "");
        assert_eq!(status, "200", "{path}");
        for method in ["put", "patch", "delete"] {
            let Some(operation) = item.get(method) else { continue };
            let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            for body in resolve_ref(schema)["examples"].as_array().unwrap() {
                writes += 1;
                let head = format_example(path, method).replace("greeting", &writes.to_string());
                let status = send_request(&http, operation, &head, &body.to_string());
                assert_eq!(status, "200", "{head}{body}");
            }
        }
    }
    assert!(writes > 0);
    for (method, header, status) in [
        ("get", "R: 1", "404"),
        ("put", "Content-Type: image/png", "200"),
        ("put", "Content-Encoding: gzip", "415"),
        ("get", "R: 1", "200"),
        ("get", "If-None-Match: *", "304"),
        ("delete", "If-None-Match: *", "412"),
    ] {
        let line = format!("{} /kv/raw HTTP/1.1", method.to_uppercase());
        let head = format!("{line}\r\nAccept: application/octet-stream\r\n{header}");
        let operation = &DOCUMENT["paths"]["/kv/{key}"][method];
        assert_eq!(send_request(&http, operation, &head, "{}"), status);
    }
}

#[test]
fn patterns_allow_only_what_a_node_accepts() {
    let (_dir, _node, http) = start_listening_node("CORONET_LISTEN_HTTP");
    let compile_pattern = |name: &str| {
        let parameter = &DOCUMENT["components"]["parameters"][name];
        let pattern = Regex::new(parameter["schema"]["pattern"].as_str().unwrap()).unwrap();
        assert!(pattern.is_match(parameter["example"].as_str().unwrap()), "{name}");
        pattern
    };
    for pattern in ["R", "W"].map(compile_pattern) {
        assert!(
            (0..1000).filter(|n| pattern.is_match(&n.to_string())).eq(1..=u32::from(MAX_REPLICAS))
        );
    }
    let edges = "0 00 0.0 0.0001 0.001 0.4 1 1.5 2 60 72 3600 4295 3600000 4294968".split(' ');
    let numbers: Vec<_> = edges.map(String::from).chain((1..22).map(|n| "9".repeat(n))).collect();
    for name in ["Deadline", "TTL"] {
        let pattern = compile_pattern(name);
        let units = ["", "ms", " s", "m", "min", "h", "d"];
        let values = numbers.iter().flat_map(|number| units.map(|unit| format!("{number}{unit}")));
        for value in values.filter(|value| pattern.is_match(value)) {
            let head = format!("PUT /kv/k HTTP/1.1\r\nDurability: buffered\r\n{name}: {value}");
            let put = &DOCUMENT["paths"]["/kv/{key}"]["put"];
            assert_ne!(send_request(&http, put, &head, r#"{"value": ""}"#), "400", "{head}");
        }
    }
}
