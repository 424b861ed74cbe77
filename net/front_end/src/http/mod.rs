//! HTTP/1.1: `docs/using/HTTP.md` describes the resources for clients.
//!
//! [`framing`] splits the stream into requests, [`request`] decodes them into typed requests of
//! the binary protocol, [`response`] encodes the replies, [`refusal`] has the errors.
//! [`monitoring`] serves the resources for operators. [`get_template`] lets most GETs skip the
//! first two steps. [`watch`] turns a connection into a stream of changes. [`preconditions`]
//! decodes the headers of conditional requests, and [`conditional`] executes them. [`listing`] and
//! [`many_keys`] collect several replies.

mod accept;
mod conditional;
mod date;
mod framing;
mod get_template;
mod host;
mod keyspace_names;
mod listing;
mod login;
mod many_keys;
mod monitoring;
mod mutation;
mod preconditions;
mod refusal;
mod request;
mod response;
mod unsupported;
mod watch;

use std::sync::LazyLock;

use base64::engine::{DecodePaddingMode, GeneralPurposeConfig, Simd};
use coronet_ring::KeyspaceId;
use coronet_wire::codec::{ListPage, Request};
use coronet_wire::report::ReportKind;
use coronet_wire::{ErrorCode, Limits, Op, ReplyFrame, RequestHeader, Status};

use super::queue::{KeyUse, KeysInUse, ReplyQueue};
use super::{ReadContext, ReadOutcome, TokenSource};
use crate::RequestQueue;
use conditional::Conditional;
use date::DateHeader;
use framing::{Field, Framing, FramingOutcome, Message, MessageLimits};
use get_template::GetTemplate;
use keyspace_names::KeyspaceNames;
use listing::Listing;
use login::{Admission, HttpLogin};
use many_keys::ManyKeys;
use monitoring::Resource;
use refusal::Refusal;
use request::{Action, Call};
pub(super) use response::encode_unavailable;
use response::{ResponseOptions, write_node_error, write_refusal, write_response};
use watch::EventStream;

/// Encodes values that are not UTF-8. Contexts and cursors use the URL-safe alphabet instead.
static BASE64: LazyLock<Simd> = LazyLock::new(|| {
    Simd::standard(
        GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
    )
});

/// Most bytes of a request head, not counting the percent-encoded key.
const MAX_HEADER_BYTES: usize = 24 << 10;
/// Bytes that a body may have besides its value: field names, context and escapes.
const BODY_OVERHEAD_BYTES: usize = 16 << 10;

/// The HTTP state of one client connection.
#[derive(Debug)]
pub(super) struct HttpConnection {
    limits: Limits,
    message_limits: MessageLimits,
    framing: Framing,
    /// The rest of a request that was refused before it has arrived.
    bytes_to_skip: usize,
    /// `None` if the node has no users.
    login: Option<Box<HttpLogin>>,
    queue: ReplyQueue<Exchange>,
    keys: KeysInUse,
    last_get: GetTemplate,
    keyspaces: KeyspaceNames,
    /// The last response of the connection, once a client watches.
    stream: Option<Box<EventStream>>,
    tokens: TokenSource,
    pub(super) date: DateHeader,
    /// No further requests are read: the client or an error ended the connection.
    is_closed: bool,
    pub(super) is_next_request_last: bool,
}

/// A request that the node executes.
#[derive(Debug, Default)]
struct Exchange {
    options: ResponseOptions<'static>,
    /// The request's entry in [`KeysInUse`], removed with the reply.
    key_hash: Option<u64>,
    keyspace: KeyspaceId,
    conditional: Option<Box<Conditional>>,
    listing: Option<Box<Listing>>,
    many_keys: Option<Box<ManyKeys>>,
    report: Option<ReportKind>,
    /// The node's explanation as JSON; a listing stores only that of its last request.
    explanation: Vec<u8>,
}

impl Exchange {
    fn write_response(&self, reply: &ReplyFrame<'_>, date: &DateHeader, out: &mut Vec<u8>) {
        let options =
            ResponseOptions { explanation: &self.explanation, date: Some(date), ..self.options };
        let is_ok = reply.header.status == Status::Ok;
        match self {
            Exchange { conditional: Some(it), .. } => it.write_response(out, reply, options),
            Exchange { listing: Some(listing), .. } if is_ok => listing.write(out, options),
            Exchange { many_keys: Some(many), .. } if is_ok => many.write(out, options),
            Exchange { report: Some(kind), .. } if is_ok => {
                monitoring::write_report(out, *kind, reply.body, options);
            }
            _ => write_response(out, reply, options),
        }
    }
}

impl HttpConnection {
    pub(super) fn new(limits: Limits, tokens: TokenSource) -> Self {
        let max_key = limits.max_key as usize;
        let max_value = limits.max_value as usize;
        HttpConnection {
            limits,
            message_limits: MessageLimits {
                head: MAX_HEADER_BYTES + 3 * max_key,
                // A value with many JSON escapes may not fit; clients can send it raw.
                body: BODY_OVERHEAD_BYTES + 2 * max_value,
            },
            framing: Framing::default(),
            bytes_to_skip: 0,
            login: None,
            queue: ReplyQueue::default(),
            keys: KeysInUse::new(tokens.seed),
            last_get: GetTemplate::default(),
            keyspaces: KeyspaceNames::default(),
            stream: None,
            tokens,
            date: DateHeader::EPOCH,
            is_closed: false,
            is_next_request_last: false,
        }
    }

    pub(super) fn require_login(&mut self, has_certificate: bool) {
        self.login = Some(Box::new(HttpLogin::new(has_certificate)));
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) fn is_streaming(&self) -> bool {
        self.stream.is_some()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.queue.held_bytes()
    }

    /// See [`FrontEnd::read_requests`](super::FrontEnd::read_requests).
    pub(super) fn read_request(
        &mut self,
        input: &[u8],
        context: ReadContext,
        to_node: &mut RequestQueue,
        output: &mut Vec<u8>,
    ) -> ReadOutcome {
        if self.is_closed {
            return ReadOutcome::Bytes(input.len());
        }
        if self.bytes_to_skip > 0 {
            let used = input.len().min(self.bytes_to_skip);
            self.bytes_to_skip -= used;
            self.is_closed = self.bytes_to_skip == 0 && self.is_next_request_last;
            return ReadOutcome::Bytes(used);
        }
        if self.login.is_some()
            && let Some(consumed) = self.check_login(input, to_node, output)
        {
            return consumed;
        }
        if !self.is_next_request_last
            && self.framing.is_between_requests()
            && let Some((call, len)) = self.last_get.match_request(input, &self.limits)
        {
            let is_started =
                self.start_request(&call, ResponseOptions::default(), context, to_node);
            return if is_started { ReadOutcome::Bytes(len) } else { ReadOutcome::Blocked };
        }
        self.parse_request(input, context, to_node, output)
    }

    fn parse_request(
        &mut self,
        input: &[u8],
        context: ReadContext,
        to_node: &mut RequestQueue,
        output: &mut Vec<u8>,
    ) -> ReadOutcome {
        let mut message = match self.framing.parse(input, self.message_limits) {
            Ok(FramingOutcome::Message(message)) => message,
            Ok(FramingOutcome::Incomplete { wants_continue }) => {
                if wants_continue {
                    let text = b"HTTP/1.1 100 Continue\r\n\r\n";
                    self.queue.push_reply(output, |out| out.extend_from_slice(text));
                }
                return ReadOutcome::Incomplete;
            }
            Err(refusal) => {
                self.refuse_request(&refusal, ResponseOptions::default(), output);
                return ReadOutcome::Bytes(input.len());
            }
        };
        if self.login.is_some() {
            // A page that rebinds its host name to this node has no credentials for it.
            message.head.remove_field(Field::Host);
        }
        let is_last = self.is_next_request_last || !message.head.is_keep_alive();
        let options = ResponseOptions {
            is_head: message.head.method == "HEAD",
            connection: if is_last {
                Some("close")
            } else {
                message.head.choose_connection_header()
            },
            ..ResponseOptions::default()
        };
        match monitoring::decode_resource(&message.head) {
            Ok(None) => match self.start_message(input, &message, options, context, to_node) {
                Ok(true) => {}
                Ok(false) => return ReadOutcome::Blocked,
                Err(refusal) => self.refuse_request(&refusal, options, output),
            },
            Ok(Some(Resource::Page)) => {
                let options = options.with_date(&self.date);
                self.queue.push_reply(output, |out| monitoring::write_page(out, options));
            }
            Ok(Some(Resource::Description)) => {
                let options = options.with_date(&self.date);
                self.queue.push_reply(output, |out| monitoring::write_description(out, options));
            }
            Ok(Some(Resource::Report(kind))) => {
                let exchange = Exchange { options, report: Some(kind), ..Exchange::default() };
                let header = RequestHeader::new(Op::Report, self.queue.push(exchange));
                to_node.push(&header, None, &Request::Report(kind));
            }
            Err(refusal) => self.refuse_request(&refusal, options, output),
        }
        self.is_closed |= is_last;
        ReadOutcome::Bytes(message.consumed)
    }

    /// Decodes and starts the request at the front of `input`; false if it must wait.
    fn start_message(
        &mut self,
        input: &[u8],
        message: &Message<'_>,
        options: ResponseOptions<'static>,
        context: ReadContext,
        to_node: &mut RequestQueue,
    ) -> Result<bool, Refusal> {
        let mut call = request::decode(message, &self.limits, context.now)?;
        self.keyspaces.record_target(call.header.keyspace, message.head.target);
        let Some(headers) = &message.head.conditions else {
            self.last_get.record_request(input, message, &call);
            return Ok(self.start_request(&call, options, context, to_node));
        };
        let conditional = Conditional::convert_call(&mut call, headers.decode()?)?;
        let id = self.queue.next_id();
        let is_started = self.start_request(&call, options, context, to_node);
        if let Some(exchange) = self.queue.get_mut(id).filter(|_| conditional.is_some()) {
            exchange.conditional = conditional;
        }
        Ok(is_started)
    }

    /// Appends a request; false if it must wait for another one with the same key.
    fn start_request(
        &mut self,
        call: &Call<'_>,
        options: ResponseOptions<'static>,
        context: ReadContext,
        to_node: &mut RequestQueue,
    ) -> bool {
        let key_use = call.key_use();
        if key_use.is_some_and(|(hash, key_use)| {
            self.keys.has_conflict(hash, key_use, context.writes_are_ordered)
        }) {
            return false;
        }
        let mut exchange = Exchange::default();
        match &call.action {
            Action::List { prefix, limit, .. } => {
                exchange.listing = Some(Box::new(Listing::new(call.header, prefix, *limit)));
            }
            Action::GetMany(keys) => {
                let many = ManyKeys::new(keys);
                if many.hashes.iter().any(|hash| self.keys.has_conflict(*hash, KeyUse::Read, false))
                {
                    return false;
                }
                many.hashes.iter().for_each(|hash| self.keys.add(*hash, KeyUse::Read));
                exchange.many_keys = Some(Box::new(many));
            }
            Action::Watch(_) if !self.queue.is_empty() => return false,
            Action::Watch(query) => {
                self.stream = Some(Box::new(EventStream::start(call.header, query, to_node)));
                self.is_closed = true;
                return true;
            }
            _ => {}
        }
        exchange.options = ResponseOptions { is_raw: call.is_raw, ..options };
        exchange.key_hash = key_use.map(|(hash, _)| hash);
        exchange.keyspace = call.header.keyspace;
        let mut header = RequestHeader { request_id: self.queue.next_id(), ..call.header };
        let mut token = None;
        if let Some((hash, key_use)) = key_use {
            self.keys.add(hash, key_use);
            if key_use != KeyUse::Read {
                // A repetition is recognized by its pinned token; any other write begins now.
                token = Some(call.token.unwrap_or_else(|| self.tokens.next()));
                header.first_attempt = Some(context.now);
                header.flags.set(coronet_wire::RequestFlags::GIVEN_TOKEN, call.token.is_some());
            }
        }
        if let (Action::Mutate { key, .. }, true) = (&call.action, call.is_touch()) {
            let key = key.to_vec();
            exchange.conditional = Some(Box::new(Conditional::Touch { header, token, key }));
        }
        self.queue.push(exchange);
        to_node.push(&header, token.as_ref(), &call.to_request());
        true
    }

    /// Authenticates the next request; `None` if it may be read.
    fn check_login(
        &mut self,
        input: &[u8],
        to_node: &mut RequestQueue,
        output: &mut Vec<u8>,
    ) -> Option<ReadOutcome> {
        let login = self.login.as_mut()?;
        let started = match login.admit_request(input, self.message_limits) {
            Ok(Admission::User) => return None,
            Ok(Admission::Probe) => {
                self.is_next_request_last = true;
                return None;
            }
            Ok(Admission::Incomplete) => return Some(ReadOutcome::Incomplete),
            Ok(Admission::Login(_)) if !self.queue.is_empty() => return Some(ReadOutcome::Blocked),
            Ok(Admission::Login(value)) => login.start_login(value, self.queue.next_id(), to_node),
            Err(refusal) => Err(refusal),
        };
        let options = ResponseOptions {
            is_head: input.starts_with(b"HEAD "),
            connection: Some("close"),
            ..ResponseOptions::default()
        };
        if let Err(refusal) = started {
            self.refuse_request(&refusal, options, output);
            return Some(ReadOutcome::Bytes(input.len()));
        }
        self.queue.push(Exchange { options, ..Exchange::default() });
        Some(ReadOutcome::Blocked)
    }

    fn refuse_request(
        &mut self,
        refusal: &Refusal,
        options: ResponseOptions<'static>,
        output: &mut Vec<u8>,
    ) {
        let connection = if refusal.is_fatal { Some("close") } else { options.connection };
        let options = ResponseOptions { connection, ..options.with_date(&self.date) };
        self.queue.push_reply(output, |out| write_refusal(out, refusal, options));
        self.is_closed |= refusal.is_fatal;
    }

    /// Encodes a reply. A listing that needs more pages appends its next request to `to_node`.
    pub(super) fn on_reply(
        &mut self,
        reply: &ReplyFrame<'_>,
        to_node: &mut RequestQueue,
        output: &mut Vec<u8>,
    ) {
        if reply.header.status == Status::Error(ErrorCode::UnknownKeyspace)
            && let Some(body) = self.name_unknown_keyspace(reply)
        {
            return self.translate_reply(&ReplyFrame { body: &body, ..*reply }, to_node, output);
        }
        self.translate_reply(reply, to_node, output);
    }

    #[cold]
    fn name_unknown_keyspace(&mut self, reply: &ReplyFrame<'_>) -> Option<Vec<u8>> {
        let keyspace = match &self.stream {
            _ if reply.header.is_explanation() => return None,
            Some(stream) => stream.keyspace(),
            None => self.queue.get_mut(reply.header.request_id)?.keyspace,
        };
        self.keyspaces.encode_error(keyspace)
    }

    fn translate_reply(
        &mut self,
        reply: &ReplyFrame<'_>,
        to_node: &mut RequestQueue,
        output: &mut Vec<u8>,
    ) {
        let date = &self.date;
        if let Some(stream) = &mut self.stream {
            if stream.write_events(reply, date, output) && !self.is_next_request_last {
                stream.request_page(to_node);
            }
            return;
        }
        let id = reply.header.request_id;
        if reply.header.op == Op::Hello.to_u8() {
            if reply.header.status == Status::Ok {
                // The request that carried the credentials is still in the input and is read next.
                return self.queue.finish(id, output, |_, _| {});
            }
            self.is_closed = true;
        }
        let Some(exchange) = self.queue.get_mut(id) else { return };
        if reply.header.is_explanation() {
            exchange.explanation = reply.body.to_vec();
            return;
        }
        if exchange.conditional.as_mut().is_some_and(|it| it.follow_refusal(reply, to_node)) {
            return;
        }
        let is_ok = reply.header.status == Status::Ok;
        if let Some(listing) = exchange.listing.as_mut().filter(|_| is_ok) {
            match ListPage::decode(reply.body) {
                Ok(page) if listing.add_page(&page, id, to_node) => return,
                Ok(_) => {}
                Err(_) => exchange.listing = None,
            }
        }
        if let Some(many) = &mut exchange.many_keys {
            if is_ok {
                many.add_results(reply.body);
            }
            if reply.header.has_more() {
                return;
            }
            many.hashes.iter().for_each(|hash| self.keys.remove(*hash));
        }
        if let Some(hash) = exchange.key_hash.take() {
            self.keys.remove(hash);
        }
        self.queue.finish(id, output, |exchange, out| exchange.write_response(reply, date, out));
    }

    pub(super) fn measure_partial_request(&self) -> usize {
        self.framing.measure_partial_request()
    }

    pub(super) fn count_ignored_bytes(&self) -> usize {
        self.bytes_to_skip
    }

    /// The connection closes after a chunked body, whose end is unknown.
    pub(super) fn refuse_partial_request(
        &mut self,
        input: &[u8],
        error: &[u8],
        output: &mut Vec<u8>,
    ) {
        self.bytes_to_skip = self.framing.abandon_request();
        self.is_closed |= self.bytes_to_skip == 0;
        let head = self.framing.parse_head(input, self.message_limits).ok().flatten();
        let head = head.filter(|_| !self.is_closed && !self.is_next_request_last);
        let connection = head.map_or(Some("close"), |head| head.choose_connection_header());
        self.is_next_request_last = connection == Some("close");
        let is_head = input.starts_with(b"HEAD ");
        let options = ResponseOptions { is_head, connection, ..ResponseOptions::default() };
        let options = options.with_date(&self.date);
        self.queue.push_reply(output, |out| write_node_error(out, ErrorCode::Busy, error, options));
    }

    pub(super) fn refuse_pipeline(&mut self, reason: &str, output: &mut Vec<u8>) {
        let refusal = Refusal::fatal(413, reason.to_owned());
        self.refuse_request(&refusal, ResponseOptions::default(), output);
    }

    pub(super) fn on_timeout(&mut self, output: &mut Vec<u8>) {
        let text = "the rest of the request did not arrive in time: reconnect and send it again";
        self.refuse_request(&Refusal::fatal(408, text), ResponseOptions::default(), output);
    }
}
