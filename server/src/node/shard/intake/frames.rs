//! Executes the requests of a connection, from frames or from a front end: pipelining, prefetching, HELLO.

use coronet_front_end::RequestQueue;
use coronet_lsm::PrefetchedGroup;
use coronet_lsm::env::Nanos;
use coronet_net::codec::{DecodeError, Hello, HelloReply, Request, negotiate_version};
use coronet_net::frame::HEADER_BYTES;
use coronet_net::limits::PRE_HELLO_MAX_FRAME_BYTES;
use coronet_net::{
    ErrorCode, FrameError, FrameWriter, Limits, Op, ParseOutcome, ReplyHeader, RequestFrame,
    RequestHeader, Status,
};
use coronet_ring::{KeyspaceId, Token, key_hash};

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

struct ReceivedRequest<'a> {
    header: RequestHeader,
    token: Option<&'a Token>,
    /// With the selection of a GET.
    body: Result<(Request<'a>, &'a [u8]), DecodeError>,
    key_hash: u64,
    /// Its length, with the header.
    bytes: usize,
}

impl<'a> ReceivedRequest<'a> {
    #[inline(always)]
    fn new(
        (header, token): (RequestHeader, Option<&'a Token>),
        body: Result<(Request<'a>, &'a [u8]), DecodeError>,
        bytes: usize,
    ) -> Self {
        let key = body.as_ref().ok().and_then(|(request, _)| request.key());
        ReceivedRequest { header, token, key_hash: key.map_or(0, key_hash), body, bytes }
    }

    #[inline(always)]
    fn find_prefetch_key(&self) -> Option<&'a [u8]> {
        let is_wanted =
            self.header.keyspace == KeyspaceId::DEFAULT && self.header.op != Op::Restore;
        self.body.as_ref().ok().filter(|_| is_wanted)?.0.key()
    }
}

/// Requests from the front of a connection's input. It is on the stack, so that a GET from memory
/// allocates nothing.
type Group<'a> = [Option<ReceivedRequest<'a>>];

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
            let slots = &mut [const { None }; MAX_GROUP_REQUESTS];
            let (count, end) = self.parse_group(conn, &bytes[at..], slots);
            at += self.execute_group(conn, id, &slots[..count], now).1;
            // The group may not be used up: its end does not matter yet.
            if !conn.can_accept_requests(self.connections.table().current_limits()) {
                break;
            }
            match end {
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

    /// Like [`Self::execute_frames`], for the requests of a front end. Returns how many were taken.
    pub(super) fn execute_queue(
        &self,
        conn: &mut Connection,
        id: ConnId,
        queue: &RequestQueue,
        now: Nanos,
    ) -> usize {
        let (mut requests, mut taken) = (queue.iter(), 0);
        while taken < queue.len() {
            let slots = &mut [const { None }; MAX_GROUP_REQUESTS];
            let count = MAX_GROUP_REQUESTS.min(queue.len() - taken);
            for (slot, request) in slots.iter_mut().zip(&mut requests) {
                let head = (request.packed.header, request.packed.token.as_ref());
                let body = request.unpack(self.context.wire_limits());
                *slot =
                    Some(ReceivedRequest::new(head, body, HEADER_BYTES + request.content.len()));
            }
            let (executed, _) = self.execute_group(conn, id, &slots[..count], now);
            taken += executed;
            if executed < count {
                return taken;
            }
        }
        if taken > 0 && conn.read_ahead.is_off() {
            conn.holdup.record_empty_input();
        }
        taken
    }

    /// Executes the first requests while the connection accepts them. Returns their number and length.
    fn execute_group(
        &self,
        conn: &mut Connection,
        id: ConnId,
        group: &Group<'_>,
        now: Nanos,
    ) -> (usize, usize) {
        // Prefetches for refused reads took 16 % of the CPU time in `perf/overload`.
        let is_worth_prefetching = group.len() > 1 && !self.connections.is_shedding();
        let prefetched = is_worth_prefetching.then(|| self.prefetch_group(group));
        let (mut executed, mut bytes) = (0, 0);
        for received in group.iter().flatten() {
            if !conn.can_accept_requests(self.connections.table().current_limits()) {
                break;
            }
            if let Some(core) = self.find_requested_core(conn, received) {
                // The HELLO stays in the input: the other core replies to it.
                conn.hand_over = Some(core);
                break;
            }
            count(&self.context.counters().requests);
            if let Some(prefetched) = &prefetched {
                self.engine.prefetch_next(prefetched, executed);
            }
            self.execute_request(conn, id, received, now);
            (executed, bytes) = (executed + 1, bytes + received.bytes);
        }
        (executed, bytes)
    }

    /// Returns how many slots it has filled.
    fn parse_group<'a>(
        &self,
        conn: &Connection,
        bytes: &'a [u8],
        slots: &mut Group<'a>,
    ) -> (usize, GroupEnd) {
        // HELLO is parsed alone: it decides on the limit of the next frame.
        let (max_bytes, max_frames) = if conn.has_greeted {
            (self.context.wire_limits().max_frame, MAX_GROUP_REQUESTS)
        } else {
            (PRE_HELLO_MAX_FRAME_BYTES, 1)
        };
        let mut count = 0;
        let mut free_slots = slots[..max_frames].iter_mut();
        let mut at = 0;
        let end = loop {
            let Some(slot) = free_slots.next().filter(|_| at < bytes.len()) else {
                break GroupEnd::Complete;
            };
            match RequestFrame::parse(&bytes[at..], max_bytes) {
                Ok(ParseOutcome::Incomplete { .. }) => break GroupEnd::Partial,
                Ok(ParseOutcome::Frame { frame, consumed }) => {
                    let body = Request::decode_with_selection(&frame, self.context.wire_limits());
                    *slot = Some(ReceivedRequest::new((frame.header, frame.token), body, consumed));
                    at += consumed;
                    count += 1;
                }
                Err(error) => break GroupEnd::Invalid(error),
            }
        };
        (count, end)
    }

    /// Prefetches memory for the single-key requests of a group in the default keyspace.
    fn prefetch_group(&self, group: &Group<'_>) -> PrefetchedGroup {
        let buffer = &mut *self.prefetch_keys.borrow_mut();
        buffer.clear();
        let mut ends = [0; MAX_GROUP_REQUESTS];
        for (received, end) in group.iter().flatten().zip(&mut ends) {
            if let Some(key) = received.find_prefetch_key() {
                let partition = self.context.partition_map().partition_of_hash(received.key_hash);
                if self.context.partition_map().core_of(partition) == self.context.me() {
                    write_engine_key(partition, key, buffer);
                }
            }
            *end = buffer.len();
        }
        let mut start = 0;
        let mut keys = [&[][..]; MAX_GROUP_REQUESTS];
        for (key, end) in keys.iter_mut().zip(&ends[..group.len()]) {
            *key = &buffer[start..*end];
            start = *end;
        }
        let keys = &keys[..group.len()];
        match group.iter().flatten().all(|received| received.header.op == Op::Put) {
            true => self.engine.prefetch_heads(keys),
            false => self.engine.prefetch(keys),
        }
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
    fn find_requested_core(
        &self,
        conn: &Connection,
        received: &ReceivedRequest<'_>,
    ) -> Option<CoreId> {
        let (false, Ok((Request::Hello(hello), _))) = (conn.has_greeted, &received.body) else {
            return None;
        };
        let requested = hello.wanted_core;
        (requested != self.context.me() && requested.0 < self.context.config().cores)
            .then_some(requested)
    }

    fn execute_request(
        &self,
        conn: &mut Connection,
        id: ConnId,
        received: &ReceivedRequest<'_>,
        now: Nanos,
    ) {
        let ReceivedRequest { ref header, token, key_hash, bytes, .. } = *received;
        conn.last_request_id = header.request_id;
        let reply_to = ReplyAddress {
            core: self.context.me(),
            conn: id,
            request_id: header.request_id,
            op: header.op.to_u8(),
            arrived: conn.input.arrived(),
            cost: conn.in_flight.estimate_cost(header, bytes),
            waiter: Default::default(),
            route: Default::default(),
            tag: RequestTag::default(),
        };
        let deadline_us = header.deadline_us;
        let mut reply = self.context.new_reply(reply_to, deadline_us);
        let is_admitted_upload = bytes == conn.input.upload_bytes();
        if !is_admitted_upload
            && conn.try_refuse_held_up(self.connections.table().current_limits(), deadline_us)
        {
            count(&self.context.counters().requests_shed);
            return reply.write_error(&RequestError::overloaded(), &mut conn.output);
        }
        if !conn.has_greeted && !matches!(header.op, Op::Hello | Op::Ping) {
            count(&self.context.counters().protocol_errors);
            let error =
                RequestError::new(ErrorCode::HelloRequired, "the first request must be HELLO");
            conn.is_closing |= conn.is_anonymous();
            return reply.write_error(&error, &mut conn.output);
        }
        if header.op.is_write() && conn.is_client_gone(now) {
            return reply.write_error(&RequestError::client_gone(), &mut conn.output);
        }
        match received.body {
            Err(ref error) => {
                count(&self.context.counters().protocol_errors);
                let error = RequestError::new(error.code(), error.to_string());
                reply.write_error(&error, &mut conn.output);
                conn.is_closing |= conn.is_anonymous();
            }
            Ok((Request::Hello(hello), _)) => self.reply_to_hello(conn, &reply, &hello),
            Ok((ref body, selection)) => {
                if let Err(error) = self.connections.authorize_request(conn, header, body) {
                    conn.is_closing |= conn.is_anonymous();
                    return reply.write_error(&error, &mut conn.output);
                }
                let viewer =
                    matches!(body, Request::Report(_)).then(|| self.connections.find_viewer(conn));
                let (body, viewer) = (*body, viewer.as_ref());
                let request =
                    DecodedRequest { header, token, body, selection, key_hash, bytes, now, viewer };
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
