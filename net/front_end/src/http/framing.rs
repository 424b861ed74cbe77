//! Splits a connection's byte stream into requests: head, `Content-Length` and chunked bodies.
//!
//! Strict where two parsers could disagree about the end of a request, because a proxy in front of
//! the node would then pass on requests that it has not seen: a request with both lengths, a
//! repeated length or another transfer coding is refused, and the connection closes.

use std::borrow::Cow;
use std::mem::MaybeUninit;

use httparse::Status;

use super::accept::AcceptedTypes;
use super::preconditions::ConditionHeaders;
use super::refusal::Refusal;
use super::unsupported::UnsupportedHeaders;

const MAX_HEADERS: usize = 64;
/// Includes the chunk's size, its extension and the line ending.
const MAX_CHUNK_LINE_BYTES: usize = 256;
const MAX_TRAILER_BYTES: usize = 4 << 10;

/// Bounds of what is buffered for one request, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct MessageLimits {
    pub(super) head: usize,
    pub(super) body: usize,
}

/// The headers that the front end interprets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Field {
    Accept,
    Authorization,
    Connection,
    ContentLength,
    ContentType,
    Context,
    Deadline,
    Durability,
    Expect,
    Explain,
    Host,
    IdempotencyKey,
    LastEventId,
    QuorumMode,
    R,
    ReadQuorum,
    TransferEncoding,
    Ttl,
    W,
    WriteQuorum,
}

const FIELDS: &[(&str, Field)] = &[
    ("accept", Field::Accept),
    ("authorization", Field::Authorization),
    ("connection", Field::Connection),
    ("content-length", Field::ContentLength),
    ("content-type", Field::ContentType),
    ("context", Field::Context),
    ("deadline", Field::Deadline),
    ("durability", Field::Durability),
    ("expect", Field::Expect),
    ("explain", Field::Explain),
    ("host", Field::Host),
    ("idempotency-key", Field::IdempotencyKey),
    ("last-event-id", Field::LastEventId),
    ("quorum-mode", Field::QuorumMode),
    ("r", Field::R),
    ("read-quorum", Field::ReadQuorum),
    ("transfer-encoding", Field::TransferEncoding),
    ("ttl", Field::Ttl),
    ("w", Field::W),
    ("write-quorum", Field::WriteQuorum),
];

/// A request without its body.
#[derive(Debug)]
pub(super) struct Head<'a> {
    pub(super) method: &'a str,
    pub(super) target: &'a str,
    /// HTTP/1.1 rather than 1.0.
    is_1_1: bool,
    fields: [Option<&'a str>; FIELDS.len()],
    pub(super) accepted: AcceptedTypes,
    pub(super) unsupported: UnsupportedHeaders,
    pub(super) conditions: Option<Box<ConditionHeaders>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyLength {
    Bytes(usize),
    Chunked,
}

/// A whole request.
#[derive(Debug)]
pub(super) struct Message<'a> {
    pub(super) head: Head<'a>,
    pub(super) body: Cow<'a, [u8]>,
    /// Length on the wire.
    pub(super) consumed: usize,
}

#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // one at a time, on the stack
pub(super) enum FramingOutcome<'a> {
    /// `wants_continue`: the client waits for "100 Continue" before it sends the body.
    Incomplete {
        wants_continue: bool,
    },
    Message(Message<'a>),
}

/// Remembers how much of an incomplete request was examined, so that a client that sends it byte by
/// byte costs no more than any other.
#[derive(Debug, Default)]
pub(super) struct Framing {
    /// Bytes that were searched for the end of the head.
    searched: usize,
    /// Input length below which parsing again cannot succeed.
    needed: usize,
    chunks: ChunkScan,
    has_continued: bool,
}

impl Framing {
    /// Parses the first request of `input`. Until it is complete, the next call must pass the same
    /// bytes and more.
    pub(super) fn parse<'a>(
        &mut self,
        input: &'a [u8],
        limits: MessageLimits,
    ) -> Result<FramingOutcome<'a>, Refusal> {
        const INCOMPLETE: FramingOutcome<'_> = FramingOutcome::Incomplete { wants_continue: false };
        if input.len() < self.needed || (self.searched > 0 && !self.find_head_end(input)) {
            check_head_length(self.searched, limits)?;
            return Ok(INCOMPLETE);
        }
        let Some((head, head_len)) = Head::parse(input)? else {
            self.searched = input.len();
            check_head_length(self.searched, limits)?;
            return Ok(INCOMPLETE);
        };
        check_head_length(head_len, limits)?;
        let after_head = &input[head_len..];
        let (body, body_len) = match head.parse_body_length()? {
            BodyLength::Bytes(len) if len > limits.body => return Err(Refusal::body(limits.body)),
            BodyLength::Bytes(len) => match after_head.get(..len) {
                Some(body) => (Cow::Borrowed(body), len),
                None => {
                    self.needed = head_len + len;
                    return self.wait_for_body(&head);
                }
            },
            BodyLength::Chunked => match self.chunks.scan_chunks(after_head, limits.body)? {
                Some(len) => (Cow::Owned(join_chunks(after_head, self.chunks.decoded)), len),
                None => {
                    self.searched = 0;
                    return self.wait_for_body(&head);
                }
            },
        };
        *self = Framing::default();
        Ok(FramingOutcome::Message(Message { head, body, consumed: head_len + body_len }))
    }

    /// Like [`Self::parse`], but does not wait for the body.
    /// Use either this method or `parse` on one `Framing`: both advance `searched`.
    pub(super) fn parse_head<'a>(
        &mut self,
        input: &'a [u8],
        limits: MessageLimits,
    ) -> Result<Option<Head<'a>>, Refusal> {
        if (self.searched == 0 || self.find_head_end(input))
            && let Some((head, len)) = Head::parse(input)?
        {
            self.searched = 0;
            return check_head_length(len, limits).map(|()| Some(head));
        }
        self.searched = input.len();
        check_head_length(self.searched, limits).map(|()| None)
    }

    /// The least length of the request whose body is incomplete; otherwise 0.
    pub(super) fn measure_partial_request(&self) -> usize {
        self.needed.max(self.chunks.announced)
    }

    /// Forgets the request whose body is incomplete. Returns its length; 0 if it is chunked.
    pub(super) fn abandon_request(&mut self) -> usize {
        std::mem::take(self).needed
    }

    /// Whether no part of the next request has been examined.
    pub(super) fn is_between_requests(&self) -> bool {
        self.searched == 0 && self.needed == 0 && self.chunks.at == 0 && !self.has_continued
    }

    fn wait_for_body<'a>(&mut self, head: &Head<'a>) -> Result<FramingOutcome<'a>, Refusal> {
        let expects = head.get(Field::Expect).filter(|_| head.is_1_1);
        if expects.is_some_and(|value| !value.eq_ignore_ascii_case("100-continue")) {
            return Err(Refusal::fatal(417, "header Expect is unsupported: use 100-continue"));
        }
        let wants_continue = expects.is_some() && !self.has_continued;
        self.has_continued |= wants_continue;
        self.searched = 0;
        Ok(FramingOutcome::Incomplete { wants_continue })
    }

    /// Searches the newly arrived bytes for the empty line that ends the head.
    fn find_head_end(&mut self, input: &[u8]) -> bool {
        let start = self.searched.saturating_sub(3);
        self.searched = input.len();
        let recent = input.get(start..).unwrap_or_default();
        recent.windows(2).any(|pair| pair == b"\n\n")
            || recent.windows(3).any(|three| three == b"\n\r\n")
    }
}

/// Index of a header in [`FIELDS`].
fn find_field(name: &str) -> Option<usize> {
    FIELDS.iter().position(|(known, _)| name.eq_ignore_ascii_case(known))
}

fn has_option(options: &str, name: &str) -> bool {
    options.split(',').any(|option| option.trim().eq_ignore_ascii_case(name))
}

fn check_head_length(len: usize, limits: MessageLimits) -> Result<(), Refusal> {
    if len <= limits.head {
        return Ok(());
    }
    let text = format!(
        "the request head has {len} bytes, the limit is {}: send fewer headers",
        limits.head
    );
    Err(Refusal::fatal(431, text))
}

impl<'a> Head<'a> {
    /// Parses the head and returns it with its length; `None` if it is incomplete.
    fn parse(input: &'a [u8]) -> Result<Option<(Self, usize)>, Refusal> {
        let mut headers = [const { MaybeUninit::uninit() }; MAX_HEADERS];
        let mut request = httparse::Request::new(&mut []);
        let len = match request.parse_with_uninit_headers(input, &mut headers) {
            Ok(Status::Complete(len)) => len,
            Ok(Status::Partial) => return Ok(None),
            Err(error) => {
                let text = format!("not an HTTP request: {error}; check the protocol and the port");
                return Err(Refusal::fatal(400, text));
            }
        };
        let mut head = Head {
            method: request.method.unwrap_or_default(),
            target: request.path.unwrap_or_default(),
            is_1_1: request.version == Some(1),
            fields: [None; FIELDS.len()],
            accepted: AcceptedTypes::default(),
            unsupported: UnsupportedHeaders::default(),
            conditions: None,
        };
        for header in request.headers.iter() {
            let Some(index) = find_field(header.name) else {
                head.unsupported.record_header(header.name, header.value);
                ConditionHeaders::record_header(&mut head.conditions, header.name, header.value);
                continue;
            };
            let Ok(value) = std::str::from_utf8(header.value) else {
                return Err(Refusal::fatal(
                    400,
                    format!("header {}: invalid text, use UTF-8", header.name),
                ));
            };
            let field = &mut head.fields[index];
            match FIELDS[index].1 {
                // Only GET, HEAD and DELETE have a choice.
                Field::Accept if matches!(head.method, "PUT" | "PATCH") => {}
                Field::Accept => head.accepted.record_header(value),
                _ if field.is_some() => {
                    return Err(Refusal::fatal(
                        400,
                        format!("header {}: repeated, send it once", header.name),
                    ));
                }
                // Trim only what proxies trim, so that both agree on the body length.
                _ => *field = Some(value.trim_matches([' ', '\t'])),
            }
        }
        Ok(Some((head, len)))
    }

    pub(super) fn remove_field(&mut self, field: Field) {
        self.fields[field as usize] = None;
    }

    pub(super) fn get(&self, field: Field) -> Option<&'a str> {
        self.fields[field as usize]
    }

    /// Whether further requests may follow.
    pub(super) fn is_keep_alive(&self) -> bool {
        let Some(options) = self.get(Field::Connection) else { return self.is_1_1 };
        if self.is_1_1 { !has_option(options, "close") } else { has_option(options, "keep-alive") }
    }

    /// The value of `Connection` in the response, if it needs one.
    pub(super) fn choose_connection_header(&self) -> Option<&'static str> {
        match (self.is_keep_alive(), self.is_1_1) {
            (false, _) => Some("close"),
            (true, false) => Some("keep-alive"),
            (true, true) => None,
        }
    }

    fn parse_body_length(&self) -> Result<BodyLength, Refusal> {
        match (self.get(Field::ContentLength), self.get(Field::TransferEncoding)) {
            (None, None) => Ok(BodyLength::Bytes(0)),
            (Some(len), None) => {
                let is_number = !len.is_empty() && len.bytes().all(|byte| byte.is_ascii_digit());
                let len = if is_number {
                    len.parse().unwrap_or(usize::MAX)
                } else {
                    return Err(Refusal::fatal(
                        400,
                        format!("header Content-Length is {len:?}: use a decimal number"),
                    ));
                };
                Ok(BodyLength::Bytes(len))
            }
            (None, Some(coding)) if self.is_1_1 && coding.eq_ignore_ascii_case("chunked") => {
                Ok(BodyLength::Chunked)
            }
            (None, Some(coding)) => Err(Refusal::fatal(
                501,
                format!("transfer coding {coding:?} is unsupported: use chunked and HTTP/1.1"),
            )),
            (Some(_), Some(_)) => {
                let text = "Content-Length and Transfer-Encoding exclude each other: send only one";
                Err(Refusal::fatal(400, text))
            }
        }
    }
}

/// Progress through the chunks of a body.
#[derive(Debug, Default)]
struct ChunkScan {
    /// Start of the next chunk, from the start of the body.
    at: usize,
    /// Payload bytes of the chunks scanned so far.
    decoded: usize,
    /// End of the last chunk whose length is known.
    announced: usize,
}

impl ChunkScan {
    /// Returns the length of the encoded body once it is complete.
    fn scan_chunks(&mut self, body: &[u8], limit: usize) -> Result<Option<usize>, Refusal> {
        while let Some(rest) = body.get(self.at..) {
            let Some((line, size)) = parse_chunk_line(rest)? else { return Ok(None) };
            if size == 0 {
                return Ok(measure_trailers(&rest[line..])?.map(|trailer| self.at + line + trailer));
            }
            // One-byte chunks need six bytes on the wire.
            if size > limit - self.decoded || self.at > limit.saturating_mul(2) + (64 << 10) {
                return Err(Refusal::body(limit));
            }
            let end = line + size;
            self.announced = self.at + end;
            match rest.get(end..end + 2) {
                Some(b"\r\n") => {}
                Some(_) => {
                    return Err(Refusal::fatal(
                        400,
                        format!("no CRLF after a chunk of {size} bytes: correct its length"),
                    ));
                }
                None => return Ok(None),
            }
            self.at += end + 2;
            self.decoded += size;
        }
        Ok(None)
    }
}

/// Length of the line with the size of a chunk, and that size: hex digits, an extension that is
/// ignored, CRLF. `httparse` would mistake a line without digits for the last chunk.
fn parse_chunk_line(bytes: &[u8]) -> Result<Option<(usize, usize)>, Refusal> {
    let invalid = || Refusal::fatal(400, "invalid length of a chunk: send hex digits and CRLF");
    let bytes = &bytes[..bytes.len().min(MAX_CHUNK_LINE_BYTES)];
    let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else {
        return if bytes.len() < MAX_CHUNK_LINE_BYTES { Ok(None) } else { Err(invalid()) };
    };
    let line = std::str::from_utf8(&bytes[..end]).ok().and_then(|line| line.strip_suffix('\r'));
    let line = line.filter(|line| !line.contains('\r')).ok_or_else(invalid)?;
    let (size, extension) = line.split_at(line.find([' ', '\t', ';']).unwrap_or(line.len()));
    let is_number = !size.is_empty() && size.bytes().all(|byte| byte.is_ascii_hexdigit());
    let extension = extension.trim_start_matches([' ', '\t']);
    if !is_number || !(extension.is_empty() || extension.starts_with(';')) {
        return Err(invalid());
    }
    let size = usize::from_str_radix(size, 16).map_err(|_| invalid())?;
    Ok(Some((end + 1, size)))
}

/// Length of the trailer section, which ends with an empty line. Trailers have no meaning here.
fn measure_trailers(bytes: &[u8]) -> Result<Option<usize>, Refusal> {
    let bytes = &bytes[..bytes.len().min(MAX_TRAILER_BYTES)];
    let mut at = 0;
    while let Some(len) = bytes[at..].iter().position(|byte| *byte == b'\n') {
        let line = &bytes[at..at + len];
        at += len + 1;
        if matches!(line, b"" | b"\r") {
            return Ok(Some(at));
        }
    }
    if bytes.len() == MAX_TRAILER_BYTES {
        return Err(Refusal::fatal(
            431,
            format!("the trailers exceed {MAX_TRAILER_BYTES} bytes: omit them"),
        ));
    }
    Ok(None)
}

/// Joins the chunks of a complete body.
fn join_chunks(mut body: &[u8], decoded: usize) -> Vec<u8> {
    let mut joined = Vec::with_capacity(decoded);
    while let Ok(Some((line, size @ 1..))) = parse_chunk_line(body) {
        let Some(chunk) = body.get(line..line + size) else { break };
        joined.extend_from_slice(chunk);
        body = body.get(line + size + 2..).unwrap_or_default();
    }
    joined
}
