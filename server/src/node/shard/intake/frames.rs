//! Cuts frames from received bytes and executes them: pipelining, prefetching, HELLO.

use coronet_lsm::PrefetchedGroup;
use coronet_lsm::env::Nanos;
use coronet_net::codec::{Hello, HelloReply, Request, negotiate_version};
use coronet_net::limits::PRE_HELLO_MAX_FRAME_BYTES;
use coronet_net::{
    ErrorCode, FrameError, FrameSource, FrameWriter, Limits, Op, ParseOutcome, ReplyHeader,
    RequestFrame, Status,
};
use coronet_ring::{KeyspaceId, key_hash};

use super::Intake;
use crate::node::counters::count;
use crate::node::message::ReplyAddress;
use crate::node::shard::connections::{Connection, MIN_LARGE_BYTES};
use crate::node::shard::engine_key::write_engine_key;
use crate::node::shard::error::{RequestError, write_error};
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::{ConnId, CoreId, NodeEnv, PendingReply, RequestTag};

/// The core parses up to 16 requests before it executes the first, so that the engine can prefetch
/// for all of them.
const MAX_GROUP_REQUESTS: usize = 16;

/// Bytes of a reply beyond the stored object.
const REPLY_OVERHEAD_BYTES: u32 = 64 << 10;

struct ReceivedFrame<'a> {
    frame: RequestFrame<'a>,
    /// The encoded frame, for forwarding to another core.
    bytes: &'a [u8],
}

/// Up to 16 frames from the front of a stream.
struct ParsedGroup<'a> {
    slots: &'a [Option<ReceivedFrame<'a>>],
    end: GroupEnd,
}

impl<'a> ParsedGroup<'a> {
    fn frames(&self) -> impl Iterator<Item = &ReceivedFrame<'a>> {
        self.slots.iter().map_while(Option::as_ref)
    }

    fn has_several_frames(&self) -> bool {
        self.slots.len() > 1
    }
}

/// Why a group has no further frame.
enum GroupEnd {
    /// The group is full, or the input is used up.
    Complete,
    /// The next frame is incomplete.
    Partial,
    Invalid(FrameError),
}

impl<E: NodeEnv> Intake<E> {
    /// Executes whole frames from the front of `bytes` while the connection accepts requests.
    /// Returns how many bytes were used.
    pub(super) fn execute_frames(
        &self,
        conn: &mut Connection,
        id: ConnId,
        bytes: &[u8],
        now: Nanos,
    ) -> usize {
        let skipped = if conn.skipped_frame.is_some() { self.skip_frame(conn, bytes) } else { 0 };
        let (mut at, mut partial) = (skipped, false);
        while conn.can_accept_requests(self.connections.table().current_limits())
            && at < bytes.len()
            && !partial
        {
            // On the stack, so that a GET from memory allocates nothing.
            let slots = &mut [const { None }; MAX_GROUP_REQUESTS];
            let group = self.parse_group(conn, &bytes[at..], slots);
            // Prefetches for refused reads took 16 % of the CPU time in `perf/overload`.
            let is_worth_prefetching =
                group.has_several_frames() && !self.connections.is_shedding();
            let prefetched = is_worth_prefetching.then(|| self.prefetch_group(&group));
            for (n, received) in group.frames().enumerate() {
                if !conn.can_accept_requests(self.connections.table().current_limits()) {
                    break;
                }
                if let Some(core) = self.find_requested_core(conn, &received.frame) {
                    // The HELLO stays in the input: the other core replies to it.
                    conn.hand_over = Some(core);
                    break;
                }
                at += received.bytes.len();
                count(&self.context.counters().requests);
                if let Some(prefetched) = &prefetched {
                    self.engine.prefetch_next(prefetched, n);
                }
                self.execute_frame(conn, id, received, now);
            }
            // The group may not be used up: its end does not matter yet.
            if !conn.can_accept_requests(self.connections.table().current_limits()) {
                break;
            }
            match group.end {
                GroupEnd::Complete => {}
                GroupEnd::Partial => partial = true,
                GroupEnd::Invalid(error) => at += self.reject_frame(conn, &error),
            }
        }
        conn.input.record_partial_frame(partial, at > 0, now);
        // The shell may end a read with a skipped frame although more input waits.
        if at == bytes.len() && at > skipped && conn.read_ahead.is_off() {
            conn.holdup.record_empty_input();
        }
        at
    }

    fn parse_group<'a>(
        &self,
        conn: &Connection,
        bytes: &'a [u8],
        slots: &'a mut [Option<ReceivedFrame<'a>>; MAX_GROUP_REQUESTS],
    ) -> ParsedGroup<'a> {
        // HELLO is parsed alone: it decides on the limit of the next frame.
        let (max_bytes, max_frames) = if conn.has_greeted {
            (self.context.wire_limits().max_frame, MAX_GROUP_REQUESTS)
        } else {
            (PRE_HELLO_MAX_FRAME_BYTES, 1)
        };
        let source = match conn.front_end {
            Some(_) => FrameSource::ThisProcess,
            None => FrameSource::Network,
        };
        let mut count = 0;
        let mut free_slots = slots[..max_frames].iter_mut();
        let mut at = 0;
        let end = loop {
            let Some(slot) = free_slots.next().filter(|_| at < bytes.len()) else {
                break GroupEnd::Complete;
            };
            match RequestFrame::parse_from(source, &bytes[at..], max_bytes) {
                Ok(ParseOutcome::Incomplete { .. }) => break GroupEnd::Partial,
                Ok(ParseOutcome::Frame { frame, consumed }) => {
                    *slot = Some(ReceivedFrame { frame, bytes: &bytes[at..at + consumed] });
                    at += consumed;
                    count += 1;
                }
                Err(error) => break GroupEnd::Invalid(error),
            }
        };
        ParsedGroup { slots: &slots[..count], end }
    }

    /// Prefetches memory for the single-key requests of a group in the default keyspace.
    fn prefetch_group(&self, group: &ParsedGroup<'_>) -> PrefetchedGroup {
        let buffer = &mut *self.prefetch_keys.borrow_mut();
        buffer.clear();
        let mut ends = [0; MAX_GROUP_REQUESTS];
        for (received, end) in group.frames().zip(&mut ends) {
            if let Some(key) = self.find_prefetch_key(&received.frame) {
                let partition = self.context.partition_map().partition_of_hash(key_hash(key));
                if self.context.partition_map().core_of(partition) == self.context.me() {
                    write_engine_key(partition, key, buffer);
                }
            }
            *end = buffer.len();
        }
        let mut start = 0;
        let mut keys = [&[][..]; MAX_GROUP_REQUESTS];
        for (key, end) in keys.iter_mut().zip(&ends[..group.slots.len()]) {
            *key = &buffer[start..*end];
            start = *end;
        }
        let keys = &keys[..group.slots.len()];
        match group.frames().all(|received| received.frame.header.op == Op::Put) {
            true => self.engine.prefetch_heads(keys),
            false => self.engine.prefetch(keys),
        }
    }

    fn find_prefetch_key<'a>(&self, frame: &RequestFrame<'a>) -> Option<&'a [u8]> {
        let has_one_key = matches!(frame.header.op, Op::Get | Op::Put | Op::Delete | Op::Mutate);
        if !has_one_key || frame.header.keyspace != KeyspaceId::DEFAULT {
            return None;
        }
        Request::decode(frame, self.context.wire_limits()).ok()?.key()
    }

    /// Replies to an invalid frame. Returns its length if the stream can be read after it;
    /// otherwise the connection closes.
    pub(super) fn reject_frame(&self, conn: &mut Connection, error: &FrameError) -> usize {
        count(&self.context.counters().protocol_errors);
        let (op, request_id, consumed) = match error {
            FrameError::Refused { op, request_id, consumed, .. } => (*op, *request_id, *consumed),
            FrameError::Length { .. } | FrameError::Checksum => (0, 0, 0),
        };
        conn.last_request_id = request_id;
        let header = ReplyHeader::new(op, request_id, error.code().into());
        let reply = RequestError::new(error.code(), error.to_string());
        write_error(&mut conn.output, &header, &reply);
        conn.is_closing |= error.is_fatal() || conn.is_anonymous();
        consumed
    }

    /// The core that the first HELLO requests, unless it is this one.
    fn find_requested_core(&self, conn: &Connection, frame: &RequestFrame<'_>) -> Option<CoreId> {
        if conn.has_greeted || frame.header.op != Op::Hello {
            return None;
        }
        let requested = Hello::decode(frame.body).ok()?.wanted_core;
        (requested != self.context.me() && requested.0 < self.context.config().cores)
            .then_some(requested)
    }

    fn execute_frame(
        &self,
        conn: &mut Connection,
        id: ConnId,
        received: &ReceivedFrame<'_>,
        now: Nanos,
    ) {
        let frame = &received.frame;
        conn.last_request_id = frame.header.request_id;
        let reply_to = ReplyAddress {
            core: self.context.me(),
            conn: id,
            request_id: frame.header.request_id,
            op: frame.header.op.to_u8(),
            arrived: conn.input.arrived(),
            cost: conn.in_flight.estimate_cost(&frame.header, received.bytes.len()),
            route: Default::default(),
            tag: RequestTag::default(),
        };
        let deadline_us = frame.header.deadline_us;
        let mut reply = self.context.new_reply(reply_to, deadline_us);
        let is_admitted_upload = received.bytes.len() == conn.input.upload_bytes();
        if !is_admitted_upload
            && conn.try_refuse_held_up(self.connections.table().current_limits(), deadline_us)
        {
            count(&self.context.counters().requests_shed);
            return reply.write_error(&RequestError::overloaded(), &mut conn.output);
        }
        if !conn.has_greeted && !matches!(frame.header.op, Op::Hello | Op::Ping) {
            count(&self.context.counters().protocol_errors);
            let error =
                RequestError::new(ErrorCode::HelloRequired, "the first request must be HELLO");
            conn.is_closing |= conn.is_anonymous();
            return reply.write_error(&error, &mut conn.output);
        }
        if frame.header.op.is_write() && conn.is_client_gone(now) {
            return reply.write_error(&RequestError::client_gone(), &mut conn.output);
        }
        match Request::decode(frame, self.context.wire_limits()) {
            Err(error) => {
                count(&self.context.counters().protocol_errors);
                let error = RequestError::new(error.code(), error.to_string());
                reply.write_error(&error, &mut conn.output);
                conn.is_closing |= conn.is_anonymous();
            }
            Ok(Request::Hello(hello)) => self.reply_to_hello(conn, &reply, &hello),
            Ok(body) => {
                let header = &frame.header;
                if let Err(error) = self.connections.authorize_request(conn, header, &body) {
                    conn.is_closing |= conn.is_anonymous();
                    return reply.write_error(&error, &mut conn.output);
                }
                let token = frame.token;
                let viewer =
                    matches!(body, Request::Report(_)).then(|| self.connections.find_viewer(conn));
                let (frame, viewer) = (received.bytes, viewer.as_ref());
                let request = DecodedRequest { header, token, body, frame, now, viewer };
                (reply.to.route, reply.to.tag) = self.connections.observe_request(conn, &request);
                let start = conn.output.len();
                conn.holdup.deadline_us = 0;
                match self.requests.execute_request(&request, &mut reply, &mut conn.output) {
                    ReplyState::Written => {
                        self.connections.observe_reply(conn, &reply.to, start, ReplyState::Written);
                        // The next read of a pipeline must not be granted the same room.
                        if conn.output.len() >= start + MIN_LARGE_BYTES {
                            self.connections.table().count_buffers(conn);
                            conn.holdup.deadline_us = deadline_us;
                        }
                    }
                    ReplyState::Pending => {
                        if reply_to.cost >= MIN_LARGE_BYTES {
                            conn.holdup.deadline_us = deadline_us;
                        }
                        self.connections.table().start_request(conn, reply_to.cost)
                    }
                }
            }
        }
    }

    fn reply_to_hello(&self, conn: &mut Connection, reply: &PendingReply, hello: &Hello<'_>) {
        let Some(version) = negotiate_version(hello.min_version, hello.max_version) else {
            count(&self.context.counters().protocol_errors);
            let low = coronet_net::MIN_VERSION;
            let high = coronet_net::VERSION;
            let text = format!(
                "this node supports protocol versions {low} to {high}, the client {} to {}: \
                 upgrade the older one",
                hello.min_version, hello.max_version
            );
            let error = RequestError::new(ErrorCode::UnsupportedVersion, text);
            reply.write_error(&error, &mut conn.output);
            conn.is_closing = true;
            return;
        };
        conn.has_ascending_ids = hello.features & Hello::ASCENDING_IDS != 0;
        conn.takes_dismissal = hello.features & Hello::DISMISSAL != 0;
        let body = HelloReply {
            version,
            core: self.context.me(),
            partitions: self.context.partition_map().partitions(),
            epoch: reply.epoch,
            node_id: self.context.config().node_id,
            incarnation: self.context.config().incarnation,
            features: HelloReply::FEATURES,
            limits: Limits { max_reply: self.max_reply_bytes(), ..*self.context.wire_limits() },
            in_flight: u32::try_from(self.context.limits().max_in_flight).unwrap_or(u32::MAX),
            ports: vec![self.context.config().port; usize::from(self.context.config().cores)],
            wall_micros: self.engine.wall_micros(),
        };
        let mut welcome = Vec::new();
        let mut frame = FrameWriter::reply(&mut welcome, &reply.build_header(Status::Ok));
        body.write(frame.body());
        frame.finish();
        self.connections.start_login(conn, reply, hello.credentials, welcome);
    }

    /// Longest reply frame. Fits the largest stored object, which may exceed what `limits.value`
    /// permits to write: the limit was lowered, or replicas merged concurrent versions.
    fn max_reply_bytes(&self) -> u32 {
        let object =
            u32::try_from(self.context.config().engine.max_value_bytes).unwrap_or(u32::MAX);
        self.context.wire_limits().max_reply.max(object.saturating_add(REPLY_OVERHEAD_BYTES))
    }
}
