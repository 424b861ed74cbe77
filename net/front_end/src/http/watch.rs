//! The change feed as server-sent events: one WATCH after another, until the connection closes.
//!
//! The node executes the next request only while the output has room, so a slow client holds a
//! bounded amount of memory.

use std::io::Write;

use coronet_ring::data_types::read_siblings;
use coronet_ring::feed::position::{FeedOrigin, MAX_POSITION_BYTES};
use coronet_ring::feed::repeats::RepeatFilter;
use coronet_ring::{Conflicts, KeyspaceId, ObjectRef};
use coronet_wire::codec::{ChangeFormat, ChangedKey, ErrorReply, Request, WatchBody, WatchPage};
use coronet_wire::{ErrorCode, Limits, Op, ReplyFrame, RequestHeader, Status};

use super::date::DateHeader;
use super::framing::{Field, Head};
use super::refusal::{Refusal, name_error};
use super::request::{Action, Call, decode_key};
use super::response::{
    ResponseOptions, write_bytes, write_error_body, write_response, write_value,
};
use crate::RequestQueue;
use crate::text::{decode_opaque, write_opaque};

/// Without `X-Accel-Buffering`, nginx holds events back until its buffer is full.
const STREAM_HEAD: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\
    Cache-Control: no-store\r\nX-Accel-Buffering: no\r\nConnection: close";
/// Longest gap between two events while a node is unresponsive.
const PAGE_TIMEOUT_MICROS: u32 = 2_000_000;

#[derive(Debug, Clone, Default)]
pub(super) struct WatchQuery {
    origin: FeedOrigin,
    prefix: Vec<u8>,
    position: Vec<u8>,
}

impl WatchQuery {
    pub(super) fn to_request(&self) -> Request<'_> {
        Request::Watch(WatchBody {
            origin: self.origin,
            format: ChangeFormat::Object,
            wait_ms: WatchBody::MAX_WAIT_MS,
            prefix: &self.prefix,
            position: &self.position,
        })
    }
}

pub(super) fn decode(
    head: &Head<'_>,
    keyspace: KeyspaceId,
    parameters: &str,
    limits: &Limits,
) -> Result<Call<'static>, Refusal> {
    if head.method != "GET" {
        return Err(Refusal::method("GET"));
    }
    let mut query = WatchQuery::default();
    for pair in parameters.split('&').filter(|pair| !pair.is_empty()) {
        match pair.split_once('=').unwrap_or((pair, "")) {
            ("prefix", text) => query.prefix = decode_key(&text.replace('+', " "), limits)?.into(),
            ("from", "now") => query.origin = FeedOrigin::Now,
            ("from", "oldest") => query.origin = FeedOrigin::Oldest,
            ("from", text) => query.position = decode_position(text, limits)?,
            (name, _) => {
                let text = format!("unknown parameter {name:?}: use prefix and from");
                return Err(Refusal::new(400, text));
            }
        }
    }
    // A browser reconnects with its original URL, so the header takes precedence.
    if let Some(text) = head.get(Field::LastEventId) {
        query.position = decode_position(text, limits)?;
    }
    let deadline_us = PAGE_TIMEOUT_MICROS;
    let header = RequestHeader { keyspace, deadline_us, ..RequestHeader::new(Op::Watch, 0) };
    Ok(Call { header, token: None, action: Action::Watch(query), is_raw: false })
}

fn decode_position(text: &str, limits: &Limits) -> Result<Vec<u8>, Refusal> {
    // A frame has room for a value besides the prefix.
    let max_bytes = MAX_POSITION_BYTES.min(limits.max_value as usize);
    let position = decode_opaque(text).filter(|bytes| (1..=max_bytes).contains(&bytes.len()));
    let text = "invalid position: use now, oldest or the id of an event";
    position.ok_or(Refusal::with_code(ErrorCode::BadCursor, text))
}

#[derive(Debug)]
pub(super) struct EventStream {
    header: RequestHeader,
    query: WatchQuery,
    repeats: RepeatFilter,
    /// Until the head is sent, an error is an ordinary response.
    has_head: bool,
}

impl EventStream {
    pub(super) fn start(
        header: RequestHeader,
        query: &WatchQuery,
        to_node: &mut RequestQueue,
    ) -> Self {
        let repeats = RepeatFilter::default();
        let stream = EventStream { header, query: query.clone(), repeats, has_head: false };
        stream.request_page(to_node);
        stream
    }

    pub(super) fn keyspace(&self) -> KeyspaceId {
        self.header.keyspace
    }

    pub(super) fn request_page(&self, to_node: &mut RequestQueue) {
        to_node.push(&self.header, None, &self.query.to_request());
    }

    /// Encodes the reply to a WATCH. Returns whether the stream continues.
    pub(super) fn write_events(
        &mut self,
        reply: &ReplyFrame<'_>,
        date: &DateHeader,
        out: &mut Vec<u8>,
    ) -> bool {
        let page = WatchPage::decode(reply.body).ok();
        let Some(page) = page.filter(|_| reply.header.status == Status::Ok) else {
            self.write_failure(reply, date, out);
            return false;
        };
        if !self.has_head {
            self.has_head = true;
            out.extend_from_slice(STREAM_HEAD);
            date.write(out);
            out.extend_from_slice(b"\r\n\r\n");
        }
        for change in &page.changes {
            if self.repeats.admit_change(change.key, change.object) {
                write_change(out, change, page.conflicts);
            }
        }
        page.position.clone_into(&mut self.query.position);
        out.extend_from_slice(b"event: position\nid: ");
        write_opaque(out, page.position);
        // Writing to a `Vec` cannot fail.
        let _ = write!(
            out,
            "\ndata: {{\"caught_up\":{},\"missing_nodes\":{}}}\n\n",
            page.is_caught_up, page.missing_nodes
        );
        true
    }

    fn write_failure(&self, reply: &ReplyFrame<'_>, date: &DateHeader, out: &mut Vec<u8>) {
        if !self.has_head {
            let options = ResponseOptions { connection: Some("close"), ..Default::default() };
            return write_response(out, reply, options.with_date(date));
        }
        let Status::Error(code) = reply.header.status else { return };
        let error = ErrorReply::decode(reply.body).unwrap_or_default();
        out.extend_from_slice(b"event: end\ndata: ");
        write_error_body(out, name_error(code), &format!("{code}: {}", error.text));
        out.extend_from_slice(b"\n\n");
    }
}

fn write_change(out: &mut Vec<u8>, change: &ChangedKey<'_>, conflicts: Conflicts) {
    let object = ObjectRef::decode(change.object).unwrap_or_default();
    let micros = object.latest_hlc().micros();
    out.extend_from_slice(b"event: change\ndata: {");
    write_bytes(out, "key", change.key);
    let _ = write!(out, ",\"time\":{micros},\"versions\":[");
    let siblings = read_siblings(&object, conflicts, micros / 1000).unwrap_or_default();
    for (at, (sibling, typed)) in siblings.into_iter().enumerate() {
        out.extend_from_slice(if at == 0 { b"{" } else { b",{" });
        write_value(out, sibling.value, typed, sibling.expiry);
        out.push(b'}');
    }
    out.extend_from_slice(b"]}\n\n");
}
