//! Decodes an HTTP request into a typed request of the binary protocol.

use std::borrow::Cow;
use std::time::Duration;

use base64::Engine;
use coronet_ring::{Expiry, KeyspaceId, Token, key_hash};
use coronet_text::{decode_percent, parse_duration, parse_seconds};
use coronet_wire::codec::{DeleteBody, KeyListBuf, ListBody, PutBody, Request};
use coronet_wire::limits::{Limits, MAX_LIST_PAGE_ENTRIES};
use coronet_wire::{
    Durability, ErrorCode, Mutation, Op, Quorum, QuorumMode, RequestFlags, RequestHeader,
};
use serde::Deserialize;

use super::BASE64;
use super::framing::{Field, Head, Message};
use super::host::check_host;
use super::many_keys::decode_keys;
use super::mutation::MutationBody;
use super::refusal::Refusal;
use super::watch::{self, WatchQuery};
use crate::queue::KeyUse;
use crate::text::{decode_opaque, parse_quorum};

const DEFAULT_LIST_LIMIT: u32 = 1000;
const RAW_CONTENT_TYPE: &str = "application/octet-stream";
const UNKNOWN_RESOURCE_ERROR: &str = "no such resource: use /kv/{key}, /kv?prefix=, \
    /ks/{keyspace}/kv/{key}, /values?key=, /watch, /openapi.json, /status, /metrics, /livez or /readyz";

/// A request for the node, with its decoded fields.
#[derive(Debug, Clone)]
pub(super) struct Call<'a> {
    pub(super) header: RequestHeader,
    /// Idempotency token, derived from the `Idempotency-Key` header.
    pub(super) token: Option<Token>,
    pub(super) action: Action<'a>,
    /// The value travels as the body and the causal context as a header.
    pub(super) is_raw: bool,
}

#[derive(Debug, Clone)]
pub(super) enum Action<'a> {
    Get { key: Cow<'a, [u8]> },
    Put { key: Cow<'a, [u8]>, context: Vec<u8>, value: Cow<'a, [u8]> },
    Mutate { key: Cow<'a, [u8]>, context: Vec<u8>, value: Vec<u8> },
    Delete { key: Cow<'a, [u8]>, context: Vec<u8> },
    List { prefix: Vec<u8>, cursor: Vec<u8>, limit: u32 },
    GetMany(KeyListBuf),
    Watch(WatchQuery),
}

impl Call<'_> {
    pub(super) fn to_request(&self) -> Request<'_> {
        match &self.action {
            Action::Get { key } => Request::Get { key },
            Action::GetMany(keys) => Request::MultiGet(keys.as_list()),
            Action::Watch(query) => query.to_request(),
            Action::Put { key, context, value } => Request::Put(PutBody { key, context, value }),
            Action::Mutate { key, context, value } => {
                Request::Mutate(PutBody { key, context, value })
            }
            Action::Delete { key, context } => Request::Delete(DeleteBody { key, context }),
            Action::List { prefix, cursor, limit } => {
                Request::List(ListBody { page_limit: *limit, credit: 1, prefix, cursor })
            }
        }
    }

    /// Hash of the key, and whether the request changes it.
    pub(super) fn key_use(&self) -> Option<(u64, KeyUse)> {
        match &self.action {
            Action::Get { key } => Some((key_hash(key), KeyUse::Read)),
            // Even a single node executes conditional writes in no fixed order.
            Action::Put { key, .. } if self.header.flags.contains(RequestFlags::LINEARIZABLE) => {
                Some((key_hash(key), KeyUse::Update))
            }
            Action::Mutate { key, .. } if self.is_touch() => Some((key_hash(key), KeyUse::Update)),
            Action::Put { key, .. } | Action::Mutate { key, .. } | Action::Delete { key, .. } => {
                Some((key_hash(key), KeyUse::Write))
            }
            Action::List { .. } | Action::GetMany(_) | Action::Watch(_) => None,
        }
    }

    pub(super) fn is_touch(&self) -> bool {
        // The length spares other mutations the decoding.
        matches!(&self.action, Action::Mutate { value, .. }
            if value.len() <= 5 && Mutation::decode(value).is_ok_and(|it| it.is_touch()))
    }
}

/// The body of a PUT or DELETE.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonBody<'a> {
    #[serde(borrow)]
    value: Option<Cow<'a, str>>,
    encoding: Option<String>,
    context: Option<String>,
}

/// Decodes a request for a key or a listing. `now` is in microseconds since the Unix epoch.
pub(super) fn decode<'a>(
    message: &Message<'a>,
    limits: &Limits,
    now: u64,
) -> Result<Call<'a>, Refusal> {
    let head = &message.head;
    check_host(head)?;
    let (path, query) = split_target(head.target);
    let has_query = !query.is_empty() || head.target.ends_with('?');
    let (keyspace, path) = match path.strip_prefix("/ks/").and_then(|rest| rest.split_once('/')) {
        Some((name, rest)) => (decode_keyspace(name)?, rest),
        None => (KeyspaceId::DEFAULT, path.strip_prefix('/').unwrap_or_default()),
    };
    let key = match path.strip_prefix("kv") {
        Some("") => None,
        Some(rest) => match rest.strip_prefix('/') {
            Some("") => return Err(Refusal::new(400, "the key is empty; to list keys, use /kv")),
            Some(_) if has_query => {
                let text = "requests for a key have no parameters; a '?' in the key is written %3F";
                return Err(Refusal::new(400, text));
            }
            Some(key) => Some(decode_key(key, limits)?),
            None => return Err(Refusal::new(400, UNKNOWN_RESOURCE_ERROR)),
        },
        None if path == "watch" => return watch::decode(head, keyspace, query, limits),
        None if path == "values" => None,
        None => return Err(Refusal::new(400, UNKNOWN_RESOURCE_ERROR)),
    };
    if key.is_some() && matches!(head.method, "PUT" | "PATCH" | "DELETE") {
        let has_if_match = head.conditions.as_ref().is_some_and(|headers| headers.has_if_match());
        head.unsupported.check_write(&message.body, has_if_match)?;
    }
    let (action, is_raw) = match (head.method, key) {
        ("GET" | "HEAD", Some(key)) => (Action::Get { key }, head.accepted.is_raw_preferred()),
        ("GET" | "HEAD", None) if path == "values" => {
            (Action::GetMany(decode_keys(query, limits)?), false)
        }
        ("GET" | "HEAD", None) => (decode_list(query, limits)?, false),
        ("PUT", Some(key)) => decode_put(message, key, limits)?,
        ("PATCH", Some(key)) => (decode_patch(message, key, limits)?, false),
        ("DELETE", Some(key)) => {
            let context = decode_json_context(message)?;
            (Action::Delete { key, context }, head.accepted.is_raw_preferred())
        }
        (_, Some(_)) => return Err(Refusal::method("GET, HEAD, PUT, PATCH, DELETE")),
        (_, None) => return Err(Refusal::method("GET, HEAD")),
    };
    let op = match &action {
        Action::Get { .. } => Op::Get,
        Action::Put { .. } => Op::Put,
        Action::Mutate { .. } => Op::Mutate,
        Action::Delete { .. } => Op::Delete,
        Action::List { .. } => Op::List,
        Action::GetMany(_) => Op::MultiGet,
        Action::Watch(_) => Op::Watch,
    };
    let mut header = RequestHeader { keyspace, ..RequestHeader::new(op, 0) };
    decode_options(head, &mut header)?;
    if let (Some(text), Action::Put { .. } | Action::Mutate { .. }) =
        (head.get(Field::Ttl), &action)
    {
        // Rounds to milliseconds.
        let ttl = parse_seconds(text).map(|ttl| ttl.saturating_add(Duration::from_micros(500)));
        let ttl = ttl.filter(|ttl| ttl.as_millis() > 0);
        let ttl = ttl.and_then(|ttl| u64::try_from(ttl.as_millis()).ok());
        let ttl = ttl.filter(|ttl| ttl.saturating_add(now / 1000) < Expiry::NEVER.0);
        header.flags.set(RequestFlags::LIFETIME, true);
        let ttl = ttl.map(Expiry).or((text == "never").then_some(Expiry::NEVER));
        header.expiry = Some(ttl.ok_or_else(|| {
            Refusal::header(
                "TTL",
                text,
                "seconds above 0, never, or a time such as 30s, 5min or 7d",
            )
        })?);
    }
    // An explanation is a field of the JSON body.
    let is_raw = is_raw && !header.flags.contains(RequestFlags::EXPLAIN);
    // Some clients send an unset key as the empty text. It would make all their writes one.
    let token = head.get(Field::IdempotencyKey).filter(|key| !key.is_empty()).map(derive_token);
    Ok(Call { header, token, action, is_raw })
}

/// Splits a request target into path and query. Proxies may send a whole URL.
pub(super) fn split_target(target: &str) -> (&str, &str) {
    let path = match target.strip_prefix("http://") {
        Some(rest) => rest.find('/').map_or("/", |at| &rest[at..]),
        None => target,
    };
    path.split_once('?').unwrap_or((path, ""))
}

fn decode_keyspace(name: &str) -> Result<KeyspaceId, Refusal> {
    let name = percent_decode(name)?;
    let name = std::str::from_utf8(&name);
    name.map(KeyspaceId::of)
        .map_err(|_| Refusal::new(400, "the keyspace name is not UTF-8: use ASCII"))
}

pub(super) fn decode_key<'a>(text: &'a str, limits: &Limits) -> Result<Cow<'a, [u8]>, Refusal> {
    let key = percent_decode(text)?;
    if key.len() > limits.max_key as usize {
        let len = key.len();
        let limit = limits.max_key;
        return Err(Refusal::new(
            413,
            format!("the key has {len} bytes, the limit is {limit}: use a shorter key"),
        ));
    }
    Ok(key)
}

fn percent_decode(text: &str) -> Result<Cow<'_, [u8]>, Refusal> {
    decode_percent(text.as_bytes()).ok_or_else(|| {
        Refusal::new(400, "a '%' in the URL is not followed by two hex digits: write it as %25")
    })
}

fn decode_list(query: &str, limits: &Limits) -> Result<Action<'static>, Refusal> {
    let mut prefix = Vec::new();
    let mut cursor = Vec::new();
    let mut limit = DEFAULT_LIST_LIMIT;
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        match name {
            "prefix" => prefix = decode_key(&value.replace('+', " "), limits)?.into_owned(),
            "cursor" => {
                let decoded = decode_opaque(value);
                let valid = decoded
                    .filter(|cursor| cursor.len() <= ListBody::max_cursor_bytes(limits) as usize);
                cursor = valid.ok_or_else(|| {
                    Refusal::with_code(
                        ErrorCode::BadCursor,
                        "invalid cursor: use the one from the last response",
                    )
                })?;
            }
            "limit" => {
                let number = value.parse().ok();
                let valid = number.filter(|limit| (1..=MAX_LIST_PAGE_ENTRIES).contains(limit));
                limit = valid.ok_or_else(|| {
                    let text = format!("limit is {value:?}: use 1 to {MAX_LIST_PAGE_ENTRIES}");
                    Refusal::new(400, text)
                })?;
            }
            _ => {
                let text = format!("unknown parameter {name:?}: use prefix, limit and cursor");
                return Err(Refusal::new(400, text));
            }
        }
    }
    Ok(Action::List { prefix, cursor, limit })
}

/// Whether the body is JSON. Form encoding counts, because it is the default of `curl --data`.
fn has_json_body(head: &Head<'_>) -> bool {
    let content_type = head.get(Field::ContentType).unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    ["", "application/json", "application/x-www-form-urlencoded"]
        .iter()
        .any(|json| media_type.eq_ignore_ascii_case(json))
}

fn decode_put<'a>(
    message: &Message<'a>,
    key: Cow<'a, [u8]>,
    limits: &Limits,
) -> Result<(Action<'a>, bool), Refusal> {
    let is_raw = !has_json_body(&message.head);
    let (value, context) = if is_raw {
        (message.body.clone(), decode_context(&message.head, None)?)
    } else {
        decode_json_value(message)?
    };
    if value.len() > limits.max_value as usize {
        let len = value.len();
        let limit = limits.max_value;
        return Err(Refusal::new(
            413,
            format!(
                "the value has {len} bytes, the limit is {limit}: split it or raise limits.value"
            ),
        ));
    }
    Ok((Action::Put { key, context, value }, is_raw))
}

fn decode_patch<'a>(
    message: &Message<'a>,
    key: Cow<'a, [u8]>,
    limits: &Limits,
) -> Result<Action<'a>, Refusal> {
    let body = MutationBody::parse(skip_byte_order_mark(&message.body)?)?;
    let context = decode_context(&message.head, body.context.as_deref())?;
    Ok(Action::Mutate { key, context, value: body.encode_mutation(limits)? })
}

fn decode_json_value<'a>(message: &Message<'a>) -> Result<(Cow<'a, [u8]>, Vec<u8>), Refusal> {
    let body = match &message.body {
        Cow::Borrowed(bytes) => parse_json(bytes)?,
        // The strings cannot be borrowed from a body that was joined from chunks.
        Cow::Owned(bytes) => {
            let body = parse_json(bytes)?;
            let value = body.value.map(|value| Cow::Owned(value.into_owned()));
            JsonBody { value, encoding: body.encoding, context: body.context }
        }
    };
    let context = decode_context(&message.head, body.context.as_deref())?;
    let Some(value) = body.value else {
        return Err(Refusal::new(400, "the body has no \"value\"; to delete a key, use DELETE"));
    };
    let value = match (body.encoding.as_deref(), value) {
        (None, Cow::Borrowed(text)) => Cow::Borrowed(text.as_bytes()),
        (None, Cow::Owned(text)) => Cow::Owned(text.into_bytes()),
        (Some("base64"), text) => Cow::Owned(BASE64.decode(text.as_bytes()).map_err(|error| {
            let text = format!("\"value\" is not base64: {error}; correct it");
            Refusal::new(400, text)
        })?),
        (Some(encoding), _) => {
            return Err(Refusal::new(
                400,
                format!("encoding {encoding:?} is unknown: use base64 or omit it"),
            ));
        }
    };
    Ok((value, context))
}

/// The context of a DELETE, whose body is optional.
fn decode_json_context(message: &Message<'_>) -> Result<Vec<u8>, Refusal> {
    let body = match skip_byte_order_mark(&message.body)?.trim_ascii().is_empty() {
        true => JsonBody::default(),
        false => parse_json(&message.body)?,
    };
    if body.value.is_some() || body.encoding.is_some() {
        return Err(Refusal::new(400, "the body of a DELETE may only have a \"context\""));
    }
    decode_context(&message.head, body.context.as_deref())
}

/// JSON is UTF-8, and a parser may ignore its mark (RFC 8259, 8.1).
fn skip_byte_order_mark(json: &[u8]) -> Result<&[u8], Refusal> {
    match json {
        [0xef, 0xbb, 0xbf, rest @ ..] => Ok(rest),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
            Err(Refusal::new(400, "the body has the byte order mark of UTF-16: save it as UTF-8"))
        }
        _ => Ok(json),
    }
}

fn parse_json(bytes: &[u8]) -> Result<JsonBody<'_>, Refusal> {
    serde_json::from_slice(skip_byte_order_mark(bytes)?).map_err(|error| {
        let text = format!(
            "the body must be {{\"value\": \"text\", \"context\": \"...\"}}: {error}; to send a \
             value as it is, use Content-Type: {RAW_CONTENT_TYPE}"
        );
        Refusal::new(400, text)
    })
}

/// The causal context, from the header or the body. Empty if the client sends none.
fn decode_context(head: &Head<'_>, in_body: Option<&str>) -> Result<Vec<u8>, Refusal> {
    let text = match (head.get(Field::Context), in_body) {
        (Some(_), Some(_)) => {
            return Err(Refusal::new(
                400,
                "the context is given twice: send it in either the header or the body",
            ));
        }
        (header, body) => header.or(body).unwrap_or_default(),
    };
    let damaged = "invalid context: use one from an earlier response";
    decode_opaque(text).ok_or_else(|| Refusal::with_code(ErrorCode::BadContext, damaged))
}

/// Generated programs cannot have a parameter with the short name.
fn decode_quorum(head: &Head<'_>, field: Field, long: Field) -> Result<Quorum, Refusal> {
    let Some(text) = head.get(field).or(head.get(long)) else { return Ok(Quorum::DEFAULT) };
    parse_quorum(text).ok_or_else(|| {
        Refusal::header(&format!("{field:?}"), text, "one, quorum, all, available or a number")
    })
}

fn decode_options(head: &Head<'_>, header: &mut RequestHeader) -> Result<(), Refusal> {
    header.r = decode_quorum(head, Field::R, Field::ReadQuorum)?;
    header.w = decode_quorum(head, Field::W, Field::WriteQuorum)?;
    match head.get(Field::Explain) {
        None | Some("false") => {}
        Some("true") => header.flags = header.flags | RequestFlags::EXPLAIN,
        Some(other) => return Err(Refusal::header("Explain", other, "true or false")),
    }
    let consistency = &mut header.consistency;
    consistency.mode = match head.get(Field::QuorumMode) {
        None => None,
        Some("sloppy") => Some(QuorumMode::Sloppy),
        Some("strict") => Some(QuorumMode::Strict),
        Some(other) => return Err(Refusal::header("Quorum-Mode", other, "sloppy or strict")),
    };
    consistency.durability = match head.get(Field::Durability) {
        None => None,
        Some("durable") => Some(Durability::Durable),
        Some("buffered") => Some(Durability::Buffered),
        Some(other) => return Err(Refusal::header("Durability", other, "durable or buffered")),
    };
    if let Some(text) = head.get(Field::Deadline) {
        let micros = parse_duration(text).and_then(|time| u32::try_from(time.as_micros()).ok());
        header.deadline_us = micros.filter(|micros| *micros > 0).ok_or_else(|| {
            Refusal::header("Deadline", text, "a time such as 500ms or 2s, up to 1h")
        })?;
    }
    Ok(())
}

/// Hashes an idempotency key, so that every retry of a request has the same token.
fn derive_token(idempotency_key: &str) -> Token {
    let mut token = Token::default();
    let (first, second) = token.split_at_mut(8);
    first.copy_from_slice(&key_hash(idempotency_key.as_bytes()).to_le_bytes());
    second.copy_from_slice(&key_hash(&[idempotency_key.as_bytes(), b"\0"].concat()).to_le_bytes());
    token
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_without_a_known_unit_is_refused() {
        assert_eq!(parse_duration("250ms"), Some(Duration::from_millis(250)));
        assert_eq!(parse_duration("2 h"), Some(Duration::from_secs(7200)));
        for text in ["", "5", "ms", "-1s", "1 moon", "99999999999999999999s"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }

    #[test]
    fn valid_escapes_are_decoded_once_and_others_are_refused() {
        assert_eq!(percent_decode("a%2Fb%25c").unwrap().as_ref(), b"a/b%c");
        for text in ["%", "%1", "%zz", "%+1", "%\u{e9}"] {
            assert!(percent_decode(text).is_err(), "{text}");
        }
        assert_eq!(split_target("http://host:1/kv/a?b"), ("/kv/a", "b"));
        assert_eq!(split_target("http://host"), ("/", ""));
    }
}
