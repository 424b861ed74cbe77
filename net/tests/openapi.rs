//! Checks `docs/openapi.json` against the HTTP front end: each documented parameter, status and
//! schema is real, and no status is missing.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use coronet_net::codec::{
    ErrorReply, GetReplyWriter, ListEntry, ListPageWriter, PutReply, ReplySibling,
};
use coronet_net::front_end::{FrontEnd, FrontEndConfig, FrontEndProtocol, ReadContext};
use coronet_net::{
    ErrorCode, FrameSource, FrameWriter, Limits, Op, ParseOutcome, ReplyHeader, RequestFrame,
    Status,
};
use coronet_ring::{Expiry, Hlc};
use serde_json::Value;

const LIMITS: Limits = Limits::new(64, 4096);

/// The scripted reply of the node.
#[derive(Debug, Clone, Copy)]
enum NodeReply {
    Values(&'static [&'static [u8]]),
    Error(ErrorCode),
}

fn load_document() -> Value {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/openapi.json");
    serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

fn resolve_ref<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    match value["$ref"].as_str() {
        Some(path) => document.pointer(path.strip_prefix('#').unwrap()).unwrap(),
        None => value,
    }
}

/// Checks the parts of JSON Schema that the document uses.
fn check_schema(document: &Value, schema: &Value, value: &Value) {
    let schema = resolve_ref(document, schema);
    if let Some(allowed) = schema["enum"].as_array() {
        assert!(allowed.contains(value), "{value} is none of {allowed:?}");
    }
    match schema["type"].as_str() {
        Some("string") => assert!(value.is_string(), "{value}"),
        Some("integer") => assert!(value.is_u64(), "{value}"),
        Some("array") => {
            value
                .as_array()
                .unwrap()
                .iter()
                .for_each(|v| check_schema(document, &schema["items"], v));
        }
        Some("object") => {
            let fields = value.as_object().unwrap();
            for name in schema["required"].as_array().unwrap() {
                assert!(fields.contains_key(name.as_str().unwrap()), "{value} lacks {name}");
            }
            for (name, field) in fields {
                let schema = &schema["properties"][name];
                assert!(!schema.is_null(), "{name} is not documented");
                check_schema(document, schema, field);
            }
        }
        // The scripted node has only plain values.
        None if schema["type"][0] == "string" => assert!(value.is_string(), "{value}"),
        other => assert!(other.is_none() && schema["enum"].is_array(), "{schema}"),
    }
}

/// Sends one request. Returns status and body, and the operation if the node got one.
fn send_request(request: &str, node_reply: NodeReply) -> (String, Value, Option<Op>) {
    let config = FrontEndConfig { limits: LIMITS, partitions: 64 };
    let mut front_end = FrontEnd::new(FrontEndProtocol::Http, config, [0; 2]);
    let context = ReadContext { now: 0, writes_are_ordered: false };
    front_end.read_requests(request.as_bytes(), context);
    let frames = front_end.take_frames();
    let mut op = None;
    if let Ok(ParseOutcome::Frame { frame, .. }) =
        RequestFrame::parse_from(FrameSource::ThisProcess, &frames, LIMITS.max_frame)
    {
        op = Some(frame.header.op);
        let status = match node_reply {
            NodeReply::Values([]) => Status::NotFound,
            NodeReply::Values(_) => Status::Ok,
            NodeReply::Error(code) => Status::Error(code),
        };
        let header = ReplyHeader::new(frame.header.op.to_u8(), frame.header.request_id, status);
        let mut reply = Vec::new();
        let mut writer = FrameWriter::reply(&mut reply, &header);
        write_reply(writer.body(), frame.header.op, node_reply);
        writer.finish();
        front_end.read_replies(&mut reply, 0);
    }
    let mut output = Vec::new();
    front_end.drain_output(&mut output);
    let output = String::from_utf8(output).unwrap();
    let (head, body) = output.split_once("\r\n\r\n").unwrap();
    (head[9..12].to_owned(), serde_json::from_str(body).unwrap(), op)
}

fn write_reply(body: &mut Vec<u8>, op: Op, node_reply: NodeReply) {
    match (node_reply, op) {
        (NodeReply::Error(_), _) => ErrorReply { retry_after_ms: 0, text: "text" }.write(body),
        (NodeReply::Values(values), Op::Get) => {
            let mut reply = GetReplyWriter::new(body);
            for value in values {
                reply.push(ReplySibling {
                    hlc: Hlc(1),
                    tombstone: false,
                    typed: false,
                    expiry: Expiry::NEVER,
                    value,
                });
            }
            reply.finish(|context| context.push(1));
        }
        (NodeReply::Values(values), Op::List) => {
            let mut page = ListPageWriter::new(body);
            for key in values {
                page.push(ListEntry { key, siblings: 1, bytes: 1, hlc: Hlc(1) });
            }
            page.finish(|_| {});
        }
        (_, Op::Mutate) => PutReply::write(body, Hlc(1), |result| result.extend([0; 8])),
        _ => PutReply::write(body, Hlc(1), |context| context.push(1)),
    }
}

/// All operations: URL with example parameters, method, operation, parameters.
fn list_operations(document: &Value) -> Vec<(String, String, &Value, Vec<&Value>)> {
    let mut found = Vec::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            if method == "parameters" {
                continue;
            }
            let parameters = [&item["parameters"], &operation["parameters"]].into_iter();
            let parameters = parameters.flat_map(|list| list.as_array().unwrap());
            let parameters: Vec<_> = parameters.map(|p| resolve_ref(document, p)).collect();
            let url =
                parameters.iter().filter(|p| p["in"] == "path").fold(path.clone(), |url, p| {
                    let name = format!("{{{}}}", p["name"].as_str().unwrap());
                    url.replace(&name, p["example"].as_str().unwrap())
                });
            found.push((url, method.to_uppercase(), operation, parameters));
        }
    }
    found
}

fn can_occur(code: ErrorCode, method: &str) -> bool {
    if code == ErrorCode::WrongType {
        return method == "PATCH";
    }
    let is_write_only =
        matches!(code, ErrorCode::InDoubt | ErrorCode::TooOld | ErrorCode::DiskFull);
    if code == ErrorCode::PositionTooOld {
        return false; // only in event streams, which the document does not describe
    }
    // Only the RESP front end makes the conditional writes that fail with `Changed`.
    code != ErrorCode::Changed && (method != "GET" || !is_write_only)
}

fn format_request(method: &str, url: &str, headers: &str) -> String {
    let body = match method {
        "PUT" => r#"{"value":"a"}"#,
        "PATCH" => r#"{"increment":1}"#,
        _ => "",
    };
    let len = body.len();
    format!("{method} {url} HTTP/1.1\r\n{headers}Content-Length: {len}\r\n\r\n{body}")
}

#[test]
fn documented_responses_are_those_of_the_server() {
    let document = load_document();
    let operations = list_operations(&document);
    assert_eq!(operations.len(), 10);
    for (url, method, operation, _) in operations {
        let documented = operation["responses"].as_object().unwrap();
        let values: &[&[&[u8]]] = match method.as_str() {
            "GET" if url.contains("/kv/") => &[&[], &[b"a"], &[b"\xff"], &[b"a", b"\xff"]],
            _ => &[&[b"a", b"\xff"]],
        };
        let node_replies = values.iter().map(|values| NodeReply::Values(values));
        let errors =
            ErrorCode::all().filter(|code| can_occur(*code, &method)).map(NodeReply::Error);
        let mut seen = BTreeSet::new();
        for node_reply in node_replies.chain(errors) {
            let (status, body, _) = send_request(&format_request(&method, &url, ""), node_reply);
            let response = documented.get(&status);
            let response = response.unwrap_or_else(|| panic!("{method} {url}: {status}"));
            let content = &resolve_ref(&document, response)["content"]["application/json"];
            check_schema(&document, &content["schema"], &body);
            seen.insert(status);
        }
        assert!(documented.keys().eq(&seen), "{method} {url} returns only {seen:?}");
    }
}

#[test]
fn documented_parameters_are_understood() {
    let document = load_document();
    for (url, method, _, parameters) in list_operations(&document) {
        let (ok, _, op) =
            send_request(&format_request(&method, &url, ""), NodeReply::Values(&[b"a"]));
        assert_eq!(ok, "200");
        for parameter in parameters.iter().filter(|p| p["in"] != "path") {
            let name = parameter["name"].as_str().unwrap();
            let example = parameter["example"].to_string().replace('"', "");
            let send = |value: &str| match parameter["in"].as_str() {
                Some("query") => format_request(&method, &format!("{url}?{name}={value}"), ""),
                _ => format_request(&method, &url, &format!("{name}: {value}\r\n")),
            };
            let (status, body, found) = send_request(&send(&example), NodeReply::Values(&[b"a"]));
            assert_eq!((status.as_str(), found), ("200", op), "{name}: {example}: {body}");
            let takes_any_text = matches!(name, "prefix" | "Idempotency-Key");
            let (status, ..) = send_request(&send("!"), NodeReply::Values(&[b"a"]));
            assert_eq!(status == "400", !takes_any_text, "{method} {url}, {name}: !");
        }
    }
}

#[test]
fn undocumented_methods_are_refused() {
    let document = load_document();
    for (path, item) in document["paths"].as_object().unwrap() {
        for method in ["PUT", "DELETE", "POST", "PATCH", "OPTIONS"] {
            if item[method.to_lowercase()].is_null() {
                let (status, ..) =
                    send_request(&format_request(method, path, ""), NodeReply::Values(&[]));
                assert_eq!(status, "405", "{method} {path}");
            }
        }
    }
}
