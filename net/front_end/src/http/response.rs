//! Encodes a reply of the binary protocol as an HTTP response.

use std::io::Write;
use std::ops::Range;

use base64::Engine;
use coronet_ring::Expiry;
use coronet_text::TypedJson;
use coronet_wire::codec::{ErrorReply, GetReply, PutReply};
use coronet_wire::to_expiry_time;
use coronet_wire::{ErrorCode, Op, ReplyFlags, ReplyFrame, Status, TypedValue};
use humantime::format_rfc3339_millis;

use super::BASE64;
use super::date::DateHeader;
use super::preconditions::SIBLINGS_SUFFIX;
use super::refusal::{Refusal, describe_status, name_error, to_http_status};
use crate::text::{write_decimal, write_opaque};

/// Digits reserved for `Content-Length`, which is known only once the body is written.
const LENGTH_DIGITS: usize = 10;
pub(super) const JSON_CONTENT_TYPE: &str = "application/json";
const UNAUTHORIZED_HEAD: &[u8] =
    b"HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"coronet\"";
const RAW_CONTENT_TYPE: &str = "application/octet-stream";

/// Properties of a request that determine the format of its response.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ResponseOptions<'a> {
    /// The client wants the value as the body and the causal context as a header.
    pub(super) is_raw: bool,
    /// HEAD: the body is left out.
    pub(super) is_head: bool,
    pub(super) connection: Option<&'static str>,
    /// JSON to add to the object in the body; empty for none.
    pub(super) explanation: &'a [u8],
    /// Set when the response is written.
    pub(super) date: Option<&'a DateHeader>,
}

impl<'a> ResponseOptions<'a> {
    pub(super) fn with_date(self, date: &'a DateHeader) -> Self {
        ResponseOptions { date: Some(date), ..self }
    }
}

/// Writes a response in place: status line, headers, body, and then the body's length.
pub(super) struct ResponseWriter<'a> {
    out: &'a mut Vec<u8>,
    options: ResponseOptions<'a>,
    length_at: usize,
}

impl<'a> ResponseWriter<'a> {
    pub(super) fn start(
        out: &'a mut Vec<u8>,
        status: u16,
        content_type: &str,
        options: ResponseOptions<'a>,
    ) -> Self {
        match status {
            200 => out.extend_from_slice(b"HTTP/1.1 200 OK"),
            401 => out.extend_from_slice(UNAUTHORIZED_HEAD),
            // Writing to a `Vec` cannot fail.
            _ => drop(write!(out, "HTTP/1.1 {status} {}", describe_status(status))),
        }
        // Otherwise caches may reuse a 200, 300, 404, 405 or 410 (RFC 9111, 4.2.2).
        out.extend_from_slice(b"\r\nCache-Control: no-store\r\nContent-Type: ");
        out.extend_from_slice(content_type.as_bytes());
        out.extend_from_slice(b"\r\nContent-Length: ");
        let length_at = out.len();
        out.extend_from_slice(&[b' '; LENGTH_DIGITS]);
        let mut writer = ResponseWriter { out, options, length_at };
        writer.write_common_headers();
        writer
    }

    #[inline]
    fn write_common_headers(&mut self) {
        if let Some(date) = self.options.date {
            date.write(self.out);
        }
        if let Some(connection) = self.options.connection {
            self.start_header("Connection").extend_from_slice(connection.as_bytes());
        }
    }

    /// Starts a header; the caller appends its value.
    #[inline]
    pub(super) fn start_header(&mut self, name: &str) -> &mut Vec<u8> {
        self.out.extend_from_slice(b"\r\n");
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b": ");
        self.out
    }

    pub(super) fn finish(self, write_body: impl FnOnce(&mut Vec<u8>)) {
        self.out.extend_from_slice(b"\r\n\r\n");
        let start = self.out.len();
        write_body(self.out);
        if !self.options.explanation.is_empty() {
            self.out.pop(); // the closing brace
            self.out.extend_from_slice(b",\"explain\":");
            self.out.extend_from_slice(self.options.explanation);
            self.out.push(b'}');
        }
        let mut len = self.out.len() - start;
        // Spaces may precede the value of a header.
        for digit in self.out[self.length_at..self.length_at + LENGTH_DIGITS].iter_mut().rev() {
            *digit = b'0' + (len % 10) as u8;
            len /= 10;
            if len == 0 {
                break;
            }
        }
        if self.options.is_head {
            self.out.truncate(start);
        }
    }
}

pub(super) fn write_refusal(out: &mut Vec<u8>, refusal: &Refusal, options: ResponseOptions<'_>) {
    let mut response = ResponseWriter::start(out, refusal.status, JSON_CONTENT_TYPE, options);
    if let Some(methods) = refusal.allow {
        response.start_header("Allow").extend_from_slice(methods.as_bytes());
    }
    if refusal.status == 415 {
        response.start_header("Accept-Encoding").extend_from_slice(b"identity");
    }
    response.finish(|body| write_error_body(body, refusal.name(), &refusal.text));
}

/// A 503 that ends the connection. It is encoded ahead of its use, so it has no date.
pub(crate) fn encode_unavailable(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let options = ResponseOptions { connection: Some("close"), ..ResponseOptions::default() };
    let mut response = ResponseWriter::start(&mut out, 503, JSON_CONTENT_TYPE, options);
    response.start_header("Retry-After").push(b'1');
    response.finish(|body| write_error_body(body, ErrorCode::Busy.name(), text));
    out
}

/// Writes the response to a GET, PUT, PATCH or DELETE, or to any request that has failed.
pub(super) fn write_response(
    out: &mut Vec<u8>,
    frame: &ReplyFrame<'_>,
    options: ResponseOptions<'_>,
) {
    let written = match (frame.header.status, Op::from_u8(frame.header.op)) {
        (Status::Error(code), _) => {
            return write_node_error(out, code, frame.body, options);
        }
        (_, Some(Op::Get)) => GetReply::decode(frame.body)
            .ok()
            .map(|reply| write_values(out, frame, reply, false, options)),
        (_, Some(op @ (Op::Put | Op::Delete | Op::Mutate))) => PutReply::decode(frame.body)
            .ok()
            .and_then(|reply| write_applied(out, frame, op, reply, options)),
        _ => None,
    };
    if written.is_none() {
        write_undecodable(out, options);
    }
}

/// This node encoded the reply itself, so a decoding failure is a bug.
pub(super) fn write_undecodable(out: &mut Vec<u8>, options: ResponseOptions<'_>) {
    let refusal = Refusal::new(500, "the reply could not be decoded; report this as a bug");
    write_refusal(out, &refusal, options);
}

/// Writes the state of a key: as the result of a read, or as the cause of a failed condition.
pub(super) fn write_values(
    out: &mut Vec<u8>,
    frame: &ReplyFrame<'_>,
    reply: GetReply<'_>,
    has_condition_failed: bool,
    options: ResponseOptions<'_>,
) {
    let first = reply.iter().next();
    let is_single = reply.len() == 1;
    let is_raw = options.is_raw && is_single && first.is_some_and(|sibling| !sibling.typed);
    let status = match reply.len() {
        _ if has_condition_failed => 412,
        0 => 404,
        1 => 200,
        _ => 300,
    };
    let content_type = if is_raw { RAW_CONTENT_TYPE } else { JSON_CONTENT_TYPE };
    let mut response = ResponseWriter::start(out, status, content_type, options);
    let context = write_headers(&mut response, frame, reply.context(), reply.len());
    if let Some(time) = first.filter(|_| is_raw).and_then(|only| to_expiry_time(only.expiry)) {
        let _ = write!(response.start_header("Expires-At"), "{}", format_rfc3339_millis(time));
    }
    response.finish(|body| {
        match first {
            Some(sibling) if is_raw => return body.extend_from_slice(sibling.value),
            Some(sibling) if is_single => {
                body.push(b'{');
                write_value(body, sibling.value, sibling.decode_typed_value(), sibling.expiry);
            }
            Some(_) => start_versions(body, &reply),
            None => body.extend_from_slice(b"{\"error\":\"the key has no value\""),
        }
        if has_condition_failed && first.is_some() {
            body.extend_from_slice(b",\"error\":\"the condition is false for the current value\"");
        }
        if has_condition_failed {
            body.extend_from_slice(b",\"code\":\"condition_failed\"");
        } else if first.is_none() {
            body.extend_from_slice(b",\"code\":\"not_found\"");
        }
        body.extend_from_slice(b",\"context\":\"");
        context.write(body);
        body.extend_from_slice(b"\"}");
    });
}

/// Opens an object, and writes its field `versions`.
pub(super) fn start_versions(body: &mut Vec<u8>, reply: &GetReply<'_>) {
    body.extend_from_slice(b"{\"versions\":[");
    for (at, sibling) in reply.iter().enumerate() {
        body.extend_from_slice(if at == 0 { b"{" } else { b",{" });
        write_value(body, sibling.value, sibling.decode_typed_value(), sibling.expiry);
        body.push(b'}');
    }
    body.push(b']');
}

pub(super) fn write_not_modified(
    out: &mut Vec<u8>,
    frame: &ReplyFrame<'_>,
    context: &[u8],
    options: ResponseOptions<'_>,
) {
    out.extend_from_slice(b"HTTP/1.1 304 Not Modified\r\nCache-Control: no-store");
    let mut response = ResponseWriter { out, options, length_at: 0 };
    response.write_common_headers();
    write_headers(&mut response, frame, context, 1);
    out.extend_from_slice(b"\r\n\r\n");
}

/// Writes the response to a write. `op` corresponds to its method.
pub(super) fn write_applied(
    out: &mut Vec<u8>,
    frame: &ReplyFrame<'_>,
    op: Op,
    reply: PutReply<'_>,
    options: ResponseOptions<'_>,
) -> Option<()> {
    if op == Op::Mutate {
        // The result of a mutation takes the place of the context.
        let result = i64::from_le_bytes(reply.context.try_into().ok()?);
        let mut response = ResponseWriter::start(out, 200, JSON_CONTENT_TYPE, options);
        write_headers(&mut response, frame, &[], 0);
        response.finish(|body| drop(write!(body, "{{\"result\":{result}}}")));
        return Some(());
    }
    let mut response = ResponseWriter::start(out, 200, JSON_CONTENT_TYPE, options);
    let context = write_headers(&mut response, frame, reply.context, (op == Op::Put).into());
    response.finish(|body| {
        body.extend_from_slice(b"{\"context\":\"");
        context.write(body);
        body.extend_from_slice(b"\"}");
    });
    Some(())
}

/// Writes the fields of a value, without braces.
pub(super) fn write_value(
    body: &mut Vec<u8>,
    plain: &[u8],
    typed: Option<TypedValue>,
    expiry: Expiry,
) {
    match typed.map(|typed| serde_json::to_vec(&TypedJson::from(&typed))) {
        None => write_bytes(body, "value", plain),
        Some(json) => {
            if let Ok([b'{', fields @ .., b'}']) = json.as_deref() {
                body.extend_from_slice(fields);
            }
        }
    }
    if let Some(time) = to_expiry_time(expiry) {
        let _ = write!(body, ",\"expires_at\":\"{}\"", format_rfc3339_millis(time));
    }
}

/// The context of a response. Copying its text from the ETag is cheaper than encoding it again.
enum ContextText<'a> {
    Unwritten(&'a [u8]),
    WrittenAt(Range<usize>),
}

impl ContextText<'_> {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            ContextText::Unwritten(context) => write_opaque(out, context),
            ContextText::WrittenAt(range) => out.extend_from_within(range.clone()),
        }
    }
}

/// `values` is the number of values that the context stands for; without one there is no ETag.
fn write_headers<'a>(
    response: &mut ResponseWriter<'_>,
    frame: &ReplyFrame<'_>,
    context: &'a [u8],
    values: usize,
) -> ContextText<'a> {
    write_decimal(response.start_header("Acks"), frame.header.acks.into());
    if frame.header.flags.contains(ReplyFlags::SLOPPY) {
        response.start_header("Sloppy").extend_from_slice(b"true");
    }
    let mut text = ContextText::Unwritten(context);
    if values > 0 {
        let out = &mut *response.out;
        out.extend_from_slice(b"\r\nETag: \"");
        let start = out.len();
        write_opaque(out, context);
        text = ContextText::WrittenAt(start..out.len());
        if values > 1 {
            out.extend_from_slice(SIBLINGS_SUFFIX.as_bytes());
        }
        out.push(b'"');
    }
    if response.options.is_raw {
        text.write(response.start_header("Context"));
    }
    text
}

pub(super) fn write_node_error(
    out: &mut Vec<u8>,
    code: ErrorCode,
    body: &[u8],
    options: ResponseOptions<'_>,
) {
    let error = ErrorReply::decode(body).unwrap_or(ErrorReply { retry_after_ms: 0, text: "" });
    let status = to_http_status(code);
    let mut response = ResponseWriter::start(out, status, JSON_CONTENT_TYPE, options);
    if matches!(status, 429 | 503) {
        let seconds = error.retry_after_ms.div_ceil(1000).max(1);
        write_decimal(response.start_header("Retry-After"), seconds as usize);
    }
    let prefix = if status == 504 { "may have been applied: " } else { "" };
    let text = format!("{prefix}{code}: {}", error.text);
    response.finish(|body| write_error_body(body, name_error(code), &text));
}

pub(super) fn write_error_body(body: &mut Vec<u8>, code: &str, text: &str) {
    body.extend_from_slice(b"{\"error\":");
    write_string(body, text);
    let _ = write!(body, ",\"code\":\"{code}\"}}");
}

/// Writes a field as text, or as base64 if it is not UTF-8.
pub(super) fn write_bytes(body: &mut Vec<u8>, name: &str, value: &[u8]) {
    body.push(b'"');
    body.extend_from_slice(name.as_bytes());
    body.extend_from_slice(b"\":");
    if is_plain_text(value) {
        body.push(b'"');
        body.extend_from_slice(value);
        return body.push(b'"');
    }
    match std::str::from_utf8(value) {
        Ok(text) => write_string(body, text),
        Err(_) => {
            let _ = write!(body, "\"{}\",\"encoding\":\"base64\"", BASE64.encode(value));
        }
    }
}

fn write_string(body: &mut Vec<u8>, text: &str) {
    // Strings can always be encoded.
    let _ = serde_json::to_writer(body, text);
}

/// Whether the bytes are ASCII that JSON need not escape. Without an early exit the compiler checks
/// 16 at once: 1 KiB takes 0.1 to 0.2 µs, and 1.9 µs with `any`.
fn is_plain_text(bytes: &[u8]) -> bool {
    bytes.iter().fold(0, |found, byte| found | u8::from(is_special(*byte))) == 0
}

fn is_special(byte: u8) -> bool {
    // As signed numbers, non-ASCII bytes are negative.
    (byte.cast_signed() < 0x20) | (byte == b'"') | (byte == b'\\')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_text_is_what_json_leaves_unchanged() {
        for byte in 0..=u8::MAX {
            let mut encoded = Vec::new();
            write_string(&mut encoded, &char::from(byte).to_string());
            assert_eq!(is_plain_text(&[b'a', byte]), encoded == [b'"', byte, b'"'], "{byte}");
        }
    }
}
