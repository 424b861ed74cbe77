//! The client's side of HTTP.

use coronet_net::{Quorum, QuorumMode};
use serde_json::Value;

use super::command::{Action, Command, Failure, Response, Success};

pub(super) fn encode_request(command: &Command) -> String {
    let (method, body) = match command.action {
        Action::Get => ("GET", String::new()),
        Action::Set(value, _) => ("PUT", format!(r#"{{"value":"{value}"}}"#)),
        Action::Delete => ("DELETE", String::new()),
        Action::Increment => ("PATCH", r#"{"increment":1}"#.to_owned()),
        action => unreachable!("HTTP has no {action:?}"),
    };
    let quorum = match command.quorum {
        Quorum::MAJORITY => "quorum".to_owned(),
        Quorum::ALL => "all".to_owned(),
        Quorum::AVAILABLE => "available".to_owned(),
        Quorum(count) => count.to_string(),
    };
    let mode = if command.mode == QuorumMode::Strict { "strict" } else { "sloppy" };
    let mut lines = vec![
        format!("{method} /kv/{} HTTP/1.1", command.key),
        "Host: localhost".to_owned(),
        "Deadline: 2s".to_owned(),
        format!("{}: {quorum}", if command.action == Action::Get { "R" } else { "W" }),
        format!("Quorum-Mode: {mode}"),
        format!("Content-Length: {}", body.len()),
    ];
    lines.extend(command.action.lifetime().map(|time| format!("TTL: {}ms", time.as_millis())));
    lines.extend(command.idempotency_key.map(|key| format!("Idempotency-Key: {key}")));
    format!("{}\r\n\r\n{body}", lines.join("\r\n"))
}

fn find_header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// The status, the head and the body; `None` until the response is complete.
pub fn split_response(input: &str) -> Option<(u16, &str, Value)> {
    let (head, body) = input.split_once("\r\n\r\n")?;
    if body.len() < find_header(head, "Content-Length:")?.parse().ok()? {
        return None;
    }
    let Ok(json) = serde_json::from_str(body) else { panic!("invalid HTTP response {input:?}") };
    Some((head.split(' ').nth(1)?.parse().ok()?, head, json))
}

pub(in crate::cluster) fn decode_failure(status: u16, json: &Value) -> Failure {
    Failure { is_in_doubt: matches!(status, 500 | 504), ..Failure::from_text(&json.to_string()) }
}

/// Returns `None` until the response is complete.
pub(super) fn decode_response(input: &str) -> Option<Response> {
    let (status, head, json) = split_response(input)?;
    let header = |name| find_header(head, name);
    if !matches!(status, 200 | 300 | 404) {
        return Some(Err(decode_failure(status, &json)));
    }
    let versions = json["versions"].as_array().map_or(std::slice::from_ref(&json), Vec::as_slice);
    let values = versions.iter().filter_map(|version| version["value"].as_str());
    Some(Ok(Success {
        values: values.map(|value| value.parse().unwrap_or(0)).collect(),
        is_void: false,
        acks: header("Acks:")?.parse().ok()?,
        is_sloppy: header("Sloppy:").is_some(),
    }))
}
