//! Checks `docs/openapi.json` against the HTTP front end: each documented parameter, status and
//! schema is real, and no status is missing.

use std::collections::BTreeSet;

use coronet_ring::{Actor, Dot, Expiry, Hlc, Object, Sibling};
use coronet_wire::codec::{
    ChangedKey, ConditionalReply, ErrorReply, GetReplyWriter, ListEntry, ListPageWriter,
    MultiGetWriter, PutReply, ReplySibling, Request, WatchPage,
};
use coronet_wire::{
    ErrorCode, FrameWriter, Limits, Op, ParseOutcome, ReplyHeader, RequestFlags, RequestFrame,
    Status, TypedValue,
};
use serde_json::{Value, json};

use super::encode_frames;
use crate::{FrontEnd, FrontEndConfig, FrontEndProtocol, ReadContext};

const LIMITS: Limits = Limits::new(64, 4096);
const EVENT_STREAM: &str = "text/event-stream";

/// The scripted reply of the node.
#[derive(Debug, Clone, Copy)]
enum NodeReply<'a> {
    Values(&'static [&'static [u8]]),
    /// Only for a GET of a key.
    Typed(&'a TypedValue),
    Error(ErrorCode),
}

fn load_document() -> Value {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/openapi.json");
    serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

fn resolve_ref<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    match value["$ref"].as_str() {
        Some(path) => document.pointer(path.strip_prefix('#').unwrap()).unwrap(),
        None => value,
    }
}

/// The variants of a `oneOf` whose fields the object has.
fn match_variants<'a>(document: &'a Value, variants: &'a [Value], value: &Value) -> Vec<&'a Value> {
    let fits = |schema: &&Value| {
        let mut required = schema["required"].as_array().unwrap().iter();
        required.all(|name| value.get(name.as_str().unwrap()).is_some())
            && schema["properties"]["type"]["enum"][0] == value["type"]
    };
    variants.iter().map(|variant| resolve_ref(document, variant)).filter(fits).collect()
}

/// Checks the parts of JSON Schema that the document uses.
fn check_schema(document: &Value, schema: &Value, value: &Value) {
    let schema = resolve_ref(document, schema);
    if let Some(name) = schema["discriminator"]["propertyName"].as_str() {
        let path = &schema["discriminator"]["mapping"][value[name].as_str().unwrap()];
        return check_schema(document, &json!({ "$ref": path }), value);
    }
    if let Some(allowed) = schema["enum"].as_array() {
        assert!(allowed.contains(value), "{value} is none of {allowed:?}");
        return;
    }
    if let Some(variants) = schema["oneOf"].as_array() {
        let [variant] = match_variants(document, variants, value)[..] else { panic!("{value}") };
        return check_schema(document, variant, value);
    }
    if schema == true || (schema["type"].is_null() && schema["description"].is_string()) {
        return;
    }
    assert_eq!(schema["type"], name_json_type(value), "{value}");
    match value {
        Value::String(text) if schema["contentSchema"].is_object() => {
            let content: Value = serde_json::from_str(text).unwrap();
            check_schema(document, &schema["contentSchema"], &content);
        }
        Value::Array(items) => {
            items.iter().for_each(|item| check_schema(document, &schema["items"], item));
        }
        Value::Object(fields) => {
            for name in schema["required"].as_array().into_iter().flatten() {
                assert!(fields.contains_key(name.as_str().unwrap()), "{value} lacks {name}");
            }
            for (name, field) in fields {
                let schema =
                    schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
                assert!(schema.is_object() || schema == true, "{name} is not documented");
                check_schema(document, schema, field);
            }
        }
        _ => {}
    }
}

fn name_json_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Sends one request. Returns status and body, and the operation if the node got one. The body of
/// an event stream is an array of its events.
fn send_request(request: &str, node_reply: NodeReply<'_>) -> (String, Value, Option<Op>) {
    let config = FrontEndConfig { limits: LIMITS, partitions: 64 };
    let mut front_end = FrontEnd::new(FrontEndProtocol::Http, config, [0; 2]);
    let context = ReadContext { now: 0, writes_are_ordered: false };
    front_end.read_requests(request.as_bytes(), context);
    let op = serve_frame(&mut front_end, node_reply);
    if front_end.is_streaming() {
        // A stream requests pages until one fails.
        serve_frame(&mut front_end, NodeReply::Error(ErrorCode::PositionTooOld));
    }
    let mut output = Vec::new();
    front_end.drain_output(&mut output);
    let output = String::from_utf8(output).unwrap();
    let (head, body) = output.split_once("\r\n\r\n").unwrap();
    let body: Value = if head.contains(EVENT_STREAM) {
        body.split_terminator("\n\n").map(parse_event).collect()
    } else if head.starts_with("HTTP/1.1 304") {
        json!(body)
    } else {
        serde_json::from_str(body).unwrap()
    };
    (head[9..12].to_owned(), body, op)
}

fn parse_event(event: &str) -> Value {
    event.lines().map(|line| line.split_once(": ").unwrap()).collect()
}

/// Replies to the request of the front end, if it has one, and returns its operation.
fn serve_frame(front_end: &mut FrontEnd, node_reply: NodeReply<'_>) -> Option<Op> {
    let frames = encode_frames(front_end.take_requests().iter());
    let parsed = RequestFrame::parse(&frames, LIMITS.max_frame);
    let Ok(ParseOutcome::Frame { frame, .. }) = parsed else { return None };
    let op = frame.header.op;
    let status = match node_reply {
        NodeReply::Values([]) if op == Op::Get => Status::NotFound,
        NodeReply::Values(_) | NodeReply::Typed(_) => Status::Ok,
        NodeReply::Error(code) => Status::Error(code),
    };
    let header = ReplyHeader::new(op.to_u8(), frame.header.request_id, status);
    let mut reply = Vec::new();
    let mut writer = FrameWriter::reply(&mut reply, &header);
    match Request::decode(&frame, &LIMITS).unwrap() {
        Request::Put(put) if frame.header.flags.contains(RequestFlags::LINEARIZABLE) => {
            // Only a condition with a tag fails.
            let written = PutReply { hlc: Hlc(1), context: &[1; 8] };
            ConditionalReply::write_start(writer.body(), put.context.is_empty().then_some(written));
            write_reply(writer.body(), Op::Get, node_reply);
        }
        _ => write_reply(writer.body(), op, node_reply),
    }
    writer.finish();
    front_end.read_replies(&mut reply, 0);
    Some(op)
}

fn write_reply(body: &mut Vec<u8>, op: Op, node_reply: NodeReply<'_>) {
    match (node_reply, op) {
        (NodeReply::Error(_), _) => ErrorReply { retry_after_ms: 0, text: "text" }.write(body),
        (NodeReply::Typed(typed), _) => write_siblings(body, &[typed.encode().as_slice()], true),
        (NodeReply::Values(values), Op::Get) => write_siblings(body, values, false),
        (NodeReply::Values(values), Op::MultiGet) => {
            let mut results = MultiGetWriter::new(body);
            match values {
                [] => results.push_error(0, ErrorCode::Busy),
                _ => push_siblings(results.push_found(0), values, false),
            }
            results.finish();
        }
        (NodeReply::Values(values), Op::List) => {
            let mut page = ListPageWriter::new(body);
            for key in values {
                page.push(ListEntry { key, siblings: 1, bytes: 1, hlc: Hlc(1) });
            }
            page.finish(|_| {});
        }
        (NodeReply::Values(values), Op::Watch) => {
            let object = encode_object(values);
            let changes = vec![
                ChangedKey { key: b"k", object: &object },
                ChangedKey { key: b"\xff", object: &object },
            ];
            WatchPage { position: &[1], changes, ..WatchPage::default() }.write(body);
        }
        (_, Op::Mutate) => PutReply::write(body, Hlc(1), |result| result.extend([0xff; 8])),
        _ => PutReply::write(body, Hlc(1), |context| context.push(1)),
    }
}

fn write_siblings(body: &mut Vec<u8>, values: &[&[u8]], typed: bool) {
    push_siblings(GetReplyWriter::new(body), values, typed);
}

fn push_siblings(mut reply: GetReplyWriter<'_>, values: &[&[u8]], typed: bool) {
    for value in values {
        reply.push(ReplySibling { hlc: Hlc(1), tombstone: false, typed, expiry: Expiry(1), value });
    }
    reply.finish(|context| context.push(1));
}

/// Encodes a stored object with one sibling per value.
fn encode_object(values: &[&[u8]]) -> Vec<u8> {
    let mut object = Object::default();
    for (actor, value) in (1_u64..).zip(values) {
        let dot = Dot::new(Actor(actor), 1);
        object.context.observe_through(dot);
        object.siblings.push(Sibling {
            dot,
            hlc: Hlc(1),
            tombstone: false,
            repeated: false,
            typed: false,
            token: None,
            expiry: Expiry::NEVER,
            value: value.to_vec(),
        });
    }
    let mut encoded = Vec::new();
    object.encode(&mut encoded).unwrap();
    encoded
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
            let url = if url.ends_with("/values") { url + "?key=k" } else { url };
            found.push((url, method.to_uppercase(), operation, parameters));
        }
    }
    found
}

fn can_occur(code: ErrorCode, method: &str, url: &str) -> bool {
    if code == ErrorCode::WrongType {
        return method == "PATCH";
    }
    let is_write_only =
        matches!(code, ErrorCode::InDoubt | ErrorCode::TooOld | ErrorCode::DiskFull);
    if code == ErrorCode::PositionTooOld {
        return url.ends_with("/watch");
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
    format_request_with_body(method, url, headers, body)
}

fn format_request_with_body(method: &str, url: &str, headers: &str, body: &str) -> String {
    let len = body.len();
    format!("{method} {url} HTTP/1.1\r\n{headers}Content-Length: {len}\r\n\r\n{body}")
}

#[test]
fn documented_responses_are_those_of_the_server() {
    let document = load_document();
    let operations = list_operations(&document);
    assert_eq!(operations.len(), 14);
    for (url, method, operation, _) in operations {
        let documented = operation["responses"].as_object().unwrap();
        let values: &[&[&[u8]]] = match method.as_str() {
            "GET" if !url.ends_with("/kv") => &[&[], &[b"a"], &[b"\xff"], &[b"a", b"\xff"]],
            _ => &[&[b"a", b"\xff"]],
        };
        let node_replies = values.iter().map(|values| NodeReply::Values(values));
        let errors =
            ErrorCode::all().filter(|code| can_occur(*code, &method, &url)).map(NodeReply::Error);
        let mut seen = BTreeSet::new();
        for node_reply in node_replies.chain(errors) {
            let (status, body, _) = send_request(&format_request(&method, &url, ""), node_reply);
            let response = documented.get(&status);
            let response = response.unwrap_or_else(|| panic!("{method} {url}: {status}"));
            let media_type = if body.is_array() { EVENT_STREAM } else { "application/json" };
            let content = &resolve_ref(&document, response)["content"][media_type];
            check_schema(&document, &content["schema"], &body);
            seen.insert(status);
        }
        let encoded = format_request_with_body(&method, &url, "Content-Encoding: gzip\r\n", "{}");
        seen.insert(send_request(&encoded, NodeReply::Values(&[b"a"])).0);
        for header in ["If-Match: \"1\"\r\n", "If-None-Match: *\r\n"] {
            let request = format_request(&method, &url, header);
            for values in values {
                let (status, body, _) = send_request(&request, NodeReply::Values(values));
                if status == "412" {
                    check_schema(&document, &document["components"]["schemas"]["Current"], &body);
                }
                seen.insert(status);
            }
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
        for parameter in parameters.iter().filter(|p| p["required"] != true) {
            let name = parameter["name"].as_str().unwrap();
            // On a real node, these need an earlier response or exclude each other.
            let example = match name {
                "Context" | "cursor" | "Last-Event-ID" => "AQ".to_owned(),
                "If-Match" | "If-None-Match" => "*".to_owned(),
                "Linearizable" => "true".to_owned(),
                _ => parameter["example"].to_string().replace('"', ""),
            };
            let send = |value: &str| match parameter["in"].as_str() {
                Some("query") => format_request(&method, &format!("{url}?{name}={value}"), ""),
                _ => format_request(&method, &url, &format!("{name}: {value}\r\n")),
            };
            let (status, body, found) = send_request(&send(&example), NodeReply::Values(&[b"a"]));
            let expected = match (method.as_str(), name) {
                ("GET", "If-None-Match") => ("304", op),
                ("PATCH" | "DELETE", "If-Match" | "If-None-Match" | "Linearizable") => {
                    ("200", Some(Op::Put))
                }
                _ => ("200", op),
            };
            assert_eq!((status.as_str(), found), expected, "{name}: {example}: {body}");
            let takes_any_text = matches!(name, "prefix" | "Idempotency-Key");
            let (status, ..) = send_request(&send("!"), NodeReply::Values(&[b"a"]));
            assert_eq!(status == "400", !takes_any_text, "{method} {url}, {name}: !");
        }
    }
}

#[test]
fn documented_mutations_are_understood() {
    let document = load_document();
    let schema = &document["components"]["schemas"]["Mutation"];
    let mut examples = schema["examples"].as_array().unwrap().clone();
    examples.push(json!({"remove": ["gift"], "context": "AQ"}));
    for example in &examples {
        check_schema(&document, schema, example);
        let request = format_request_with_body("PATCH", "/kv/k", "", &example.to_string());
        let (status, body, op) = send_request(&request, NodeReply::Values(&[]));
        assert_eq!(status.as_str(), "200", "{example}: {body}");
        assert_eq!(op, Some(Op::Mutate), "{example}: {body}");
    }
    let variants = schema["oneOf"].as_array().unwrap().iter().map(|it| resolve_ref(&document, it));
    for name in variants.flat_map(|variant| variant["properties"].as_object().unwrap().keys()) {
        assert!(
            examples.iter().any(|example| example.get(name).is_some()),
            "no example has {name}"
        );
    }
}

#[test]
fn documented_data_types_are_those_of_the_server() {
    let document = load_document();
    let schemas = &document["components"]["schemas"];
    let mut seen = Vec::new();
    for typed in [
        TypedValue::Counter(-2),
        TypedValue::Set([b"a".to_vec()].into()),
        TypedValue::Register(b"\xff".to_vec()),
        TypedValue::Map([(b"a".to_vec(), TypedValue::Counter(1))].into()),
    ] {
        let request = format_request("GET", "/kv/k", "");
        let (_, body, _) = send_request(&request, NodeReply::Typed(&typed));
        check_schema(&document, &schemas["Value"], &body);
        seen.push(body["type"].clone());
    }
    let variants = schemas["Value"]["oneOf"].as_array().unwrap().iter();
    let types =
        variants.filter_map(|it| resolve_ref(&document, it).pointer("/properties/type/enum/0"));
    assert_eq!(Vec::from_iter(types.cloned()), seen);
}

#[test]
fn documented_events_are_those_of_the_server() {
    let document = load_document();
    let request = format_request("GET", "/watch", "");
    let (_, body, _) = send_request(&request, NodeReply::Values(&[b"a"]));
    assert!(body[0]["data"].as_str().unwrap().contains(r#"[{"value":"a"}]"#), "{body}");
    let events = body.as_array().unwrap().iter();
    let seen: BTreeSet<&str> = events.map(|event| event["event"].as_str().unwrap()).collect();
    let mapping = &document["components"]["schemas"]["Event"]["discriminator"]["mapping"];
    let documented = mapping.as_object().unwrap().keys().map(String::as_str);
    assert_eq!(seen, documented.collect::<BTreeSet<_>>());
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

#[test]
fn node_serves_the_document() {
    let request = format_request("GET", "/openapi.json", "");
    assert_eq!(send_request(&request, NodeReply::Values(&[])).1, load_document());
}

#[test]
fn manual_lists_the_code_of_each_error() {
    let manual = include_str!("../../../../docs/using/HTTP.md");
    for code in ErrorCode::all() {
        let (status, body, _) =
            send_request(&format_request("PUT", "/kv/k", ""), NodeReply::Error(code));
        let name = format!("`{}`", body["code"].as_str().unwrap());
        let mut rows =
            manual.lines().filter(|line| line.starts_with('|') && line.contains(&status));
        let is_of_binary_protocol = matches!(
            code,
            ErrorCode::BadFrame
                | ErrorCode::UnsupportedVersion
                | ErrorCode::UnknownOp
                | ErrorCode::HelloRequired
        );
        assert!(is_of_binary_protocol || rows.any(|row| row.contains(&name)), "{status} {name}");
    }
}
