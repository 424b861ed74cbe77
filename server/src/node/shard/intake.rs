//! From received bytes to executed requests: framing, HELLO, pipelining, timeouts.

use std::rc::Rc;

use coronet_lsm::PrefetchedGroup;
use coronet_lsm::env::Nanos;
use coronet_net::codec::{Hello, HelloReply, Request, negotiate_version};
use coronet_net::limits::PRE_HELLO_MAX_FRAME_BYTES;
use coronet_net::{
    ErrorCode, FrameError, FrameSource, FrameWriter, Limits, Op, ParseOutcome, ReplyHeader,
    RequestFrame, Status,
};
use coronet_ring::{KeyspaceId, key_hash};

use super::access::reject_failed_login;
use super::connection::Connection;
use super::dispatch::{DecodedRequest, ReplyState};
use super::reply::{RequestError, write_error};
use super::{OutputState, ShardInner, write_engine_key};
use crate::node::PendingReply;
use crate::node::counters::{add, count};
use crate::node::message::ReplyAddress;
use crate::node::{ConnId, CoreId, NodeEnv, RequestTag};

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
    /// On the stack, so that a GET from memory allocates nothing.
    slots: [Option<ReceivedFrame<'a>>; MAX_GROUP_REQUESTS],
    end: GroupEnd,
}

impl<'a> ParsedGroup<'a> {
    fn frames(&self) -> impl Iterator<Item = &ReceivedFrame<'a>> {
        self.slots.iter().map_while(Option::as_ref)
    }

    fn has_several_frames(&self) -> bool {
        self.slots[1].is_some()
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

impl<E: NodeEnv> ShardInner<E> {
    pub(super) fn receive_input(self: &Rc<Self>, id: ConnId, bytes: &[u8]) {
        let Some(mut conn) = self.connections.get(id) else { return };
        let now = self.env.now();
        add(&self.counters.bytes_received, bytes.len() as u64);
        conn.record_arrival(now);
        conn.is_held = !self.startup.is_over();
        if !conn.read_ahead.is_off() {
            conn.read_ahead.push(bytes);
        } else if conn.has_input() || !conn.can_accept_requests(self.connections.current_limits()) {
            conn.buffer_input(bytes);
            self.execute_buffered(&mut conn, id, now);
        } else {
            // Fast path: whole frames, executed without a copy to the buffer.
            let used = self.execute_input(&mut conn, id, bytes, now);
            conn.buffer_input(&bytes[used..]);
        }
        self.connections.count_buffers(&mut conn);
        if conn.has_output() || conn.has_pause_changed(self.connections.current_limits()) {
            self.connections.mark_dirty(&mut conn, id);
        }
    }

    fn execute_buffered(self: &Rc<Self>, conn: &mut Connection, id: ConnId, now: Nanos) {
        if conn.has_input() && conn.can_accept_requests(self.connections.current_limits()) {
            let input = conn.take_input();
            let used = self.execute_input(conn, id, &input, now);
            conn.return_input(input, used, now);
        }
    }

    /// Continues a pipeline that was read ahead, with at most one further chunk.
    #[cold]
    fn execute_read_ahead(self: &Rc<Self>, conn: &mut Connection, id: ConnId, now: Nanos) {
        conn.restart_deadlines(now);
        conn.record_partial_frame(false, false, now);
        self.execute_buffered(conn, id, now);
        if conn.can_execute_input(self.connections.current_limits()) {
            let chunk = conn.read_ahead.take_chunk();
            conn.buffer_input(&chunk);
            self.execute_buffered(conn, id, now);
            // The chunk may hold no whole request, whose reply would bring the next turn.
            self.connections.mark_dirty(conn, id);
            self.env.output_ready();
        }
    }

    /// Executes whole requests from the front of `bytes`. Returns how many bytes were used.
    fn execute_input(
        self: &Rc<Self>,
        conn: &mut Connection,
        id: ConnId,
        bytes: &[u8],
        now: Nanos,
    ) -> usize {
        match conn.front_end {
            None => self.execute_frames(conn, id, bytes, now),
            Some(_) => self.execute_translated(conn, id, bytes, now),
        }
    }

    /// Executes whole frames from the front of `bytes` while the connection accepts requests.
    /// Returns how many bytes were used.
    pub(super) fn execute_frames(
        self: &Rc<Self>,
        conn: &mut Connection,
        id: ConnId,
        bytes: &[u8],
        now: Nanos,
    ) -> usize {
        let mut at = 0;
        let mut partial = false;
        while conn.can_accept_requests(self.connections.current_limits())
            && at < bytes.len()
            && !partial
        {
            let group = self.parse_group(conn, &bytes[at..]);
            // Prefetches for refused reads took 16 % of the CPU time in `perf/overload`.
            let is_worth_prefetching =
                group.has_several_frames() && !self.shedder.borrow().is_shedding_reads();
            let prefetched = is_worth_prefetching.then(|| self.prefetch_group(&group));
            for (n, received) in group.frames().enumerate() {
                if !conn.can_accept_requests(self.connections.current_limits()) {
                    break;
                }
                if let Some(core) = self.find_requested_core(conn, &received.frame) {
                    // The HELLO stays in the input: the other core replies to it.
                    conn.hand_over = Some(core);
                    break;
                }
                at += received.bytes.len();
                count(&self.counters.requests);
                if let Some(prefetched) = &prefetched {
                    self.engine.prefetch_next(prefetched, n);
                }
                self.execute_frame(conn, id, received, now);
            }
            // The group may not be used up: its end does not matter yet.
            if !conn.can_accept_requests(self.connections.current_limits()) {
                break;
            }
            match group.end {
                GroupEnd::Complete => {}
                GroupEnd::Partial => partial = true,
                GroupEnd::Invalid(error) => at += self.reject_frame(conn, &error),
            }
        }
        conn.record_partial_frame(partial, at > 0, now);
        at
    }

    fn parse_group<'a>(&self, conn: &Connection, bytes: &'a [u8]) -> ParsedGroup<'a> {
        // HELLO is parsed alone: it decides on the limit of the next frame.
        let (max_bytes, max_frames) = if conn.has_greeted {
            (self.wire_limits.max_frame, MAX_GROUP_REQUESTS)
        } else {
            (PRE_HELLO_MAX_FRAME_BYTES, 1)
        };
        let source = match conn.front_end {
            Some(_) => FrameSource::ThisProcess,
            None => FrameSource::Network,
        };
        let mut slots = [const { None }; MAX_GROUP_REQUESTS];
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
                }
                Err(error) => break GroupEnd::Invalid(error),
            }
        };
        ParsedGroup { slots, end }
    }

    /// Prefetches memory for the single-key requests of a group in the default keyspace.
    fn prefetch_group(&self, group: &ParsedGroup<'_>) -> PrefetchedGroup {
        let scratch = &mut *self.scratch.borrow_mut();
        scratch.key.clear();
        let mut ends = [0; MAX_GROUP_REQUESTS];
        for (received, end) in group.frames().zip(&mut ends) {
            if let Some(key) = self.find_prefetch_key(&received.frame) {
                let partition = self.partition_map.partition_of_hash(key_hash(key));
                if self.partition_map.core_of(partition) == self.me {
                    write_engine_key(partition, key, &mut scratch.key);
                }
            }
            *end = scratch.key.len();
        }
        let mut start = 0;
        let keys: [&[u8]; MAX_GROUP_REQUESTS] = std::array::from_fn(|n| {
            let end = ends[n].max(start);
            let key = &scratch.key[start..end];
            start = end;
            key
        });
        self.engine.prefetch(&keys)
    }

    fn find_prefetch_key<'a>(&self, frame: &RequestFrame<'a>) -> Option<&'a [u8]> {
        let has_one_key = matches!(frame.header.op, Op::Get | Op::Put | Op::Delete | Op::Mutate);
        if !has_one_key || frame.header.keyspace != KeyspaceId::DEFAULT {
            return None;
        }
        Request::decode(frame, &self.wire_limits).ok()?.key()
    }

    /// Replies to an invalid frame. Returns its length if the stream can be read after it;
    /// otherwise the connection closes.
    fn reject_frame(&self, conn: &mut Connection, error: &FrameError) -> usize {
        count(&self.counters.protocol_errors);
        let (op, request_id, consumed) = match error {
            FrameError::Refused { op, request_id, consumed, .. } => (*op, *request_id, *consumed),
            FrameError::Length { .. } | FrameError::Checksum => (0, 0, 0),
        };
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
        (requested != self.me && requested.0 < self.config.cores).then_some(requested)
    }

    fn execute_frame(
        self: &Rc<Self>,
        conn: &mut Connection,
        id: ConnId,
        received: &ReceivedFrame<'_>,
        now: Nanos,
    ) {
        let frame = &received.frame;
        let reply_to = ReplyAddress {
            core: self.me,
            conn: id,
            request_id: frame.header.request_id,
            op: frame.header.op.to_u8(),
            arrived: conn.arrived(),
            cost: conn.estimate_cost(frame.header.op, received.bytes.len()),
            tag: RequestTag::default(),
        };
        let mut reply = self.new_reply(reply_to, frame.header.deadline_us);
        if !conn.has_greeted && !matches!(frame.header.op, Op::Hello | Op::Ping) {
            count(&self.counters.protocol_errors);
            let error =
                RequestError::new(ErrorCode::HelloRequired, "the first request must be HELLO");
            conn.is_closing |= conn.is_anonymous();
            return reply.write_error(&error, &mut conn.output);
        }
        match Request::decode(frame, &self.wire_limits) {
            Err(error) => {
                count(&self.counters.protocol_errors);
                let error = RequestError::new(error.code(), error.to_string());
                reply.write_error(&error, &mut conn.output);
                conn.is_closing |= conn.is_anonymous();
            }
            Ok(Request::Hello(hello)) => self.reply_to_hello(conn, &reply, &hello),
            Ok(body) => {
                let header = &frame.header;
                if let Some(access) = self.access.get()
                    && let Err(error) =
                        access.authorize_request(conn, &self.keyspaces, header.keyspace, &body)
                {
                    conn.is_closing |= conn.is_anonymous();
                    return reply.write_error(&error, &mut conn.output);
                }
                let token = frame.token;
                let request = DecodedRequest { header, token, body, frame: received.bytes, now };
                reply.to.tag = self.observe_request(conn, &request);
                let start = conn.output.len();
                match self.execute_request(&request, &mut reply, &mut conn.output) {
                    ReplyState::Written => {
                        self.observe_reply(conn, &reply.to, start, ReplyState::Written)
                    }
                    ReplyState::Pending => self.connections.start_request(conn, reply_to.cost),
                }
            }
        }
    }

    fn reply_to_hello(&self, conn: &mut Connection, reply: &PendingReply, hello: &Hello<'_>) {
        let Some(version) = negotiate_version(hello.min_version, hello.max_version) else {
            count(&self.counters.protocol_errors);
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
        let policy = self.client_policy.borrow();
        conn.is_old_client = policy.is_old_client(hello, conn.is_excepted_host);
        let body = HelloReply {
            version,
            core: self.me,
            partitions: self.partition_map.partitions(),
            epoch: reply.epoch,
            node_id: self.config.node_id,
            incarnation: self.config.incarnation,
            features: policy.features() | HelloReply::LIFETIMES,
            limits: Limits { max_reply: self.max_reply_bytes(), ..self.wire_limits },
            in_flight: u32::try_from(self.limits().max_in_flight).unwrap_or(u32::MAX),
            ports: vec![self.config.port; usize::from(self.config.cores)],
            wall_micros: self.engine.wall_micros(),
        };
        let mut welcome = Vec::new();
        let mut frame = FrameWriter::reply(&mut welcome, &reply.build_header(Status::Ok));
        body.write(frame.body());
        frame.finish();
        match self.access.get() {
            Some(access) => access.start_login(conn, reply, hello.credentials, welcome),
            None => conn.accept_hello(&welcome),
        }
    }

    /// Longest reply frame. Fits the largest stored object, which may exceed what `limits.value`
    /// permits to write: the limit was lowered, or replicas merged concurrent versions.
    fn max_reply_bytes(&self) -> u32 {
        let object = u32::try_from(self.config.engine.max_value_bytes).unwrap_or(u32::MAX);
        self.wire_limits.max_reply.max(object.saturating_add(REPLY_OVERHEAD_BYTES))
    }

    /// Executes a request that another core has forwarded.
    pub(super) fn execute_forwarded(self: &Rc<Self>, reply_to: ReplyAddress, bytes: &[u8]) {
        let Ok(ParseOutcome::Frame { frame, .. }) =
            RequestFrame::parse_from(FrameSource::ThisProcess, bytes, self.wire_limits.max_frame)
        else {
            // The other core has parsed the same bytes.
            return self.env.log(
                "a request forwarded from another core is malformed and was dropped; its client \
                 gets no reply; report this as a bug",
            );
        };
        let mut reply = self.new_reply(reply_to, frame.header.deadline_us);
        let mut output = Vec::new();
        self.forwarded_in_flight.set(self.forwarded_in_flight.get() + 1);
        let state = match Request::decode(&frame, &self.wire_limits) {
            Ok(body) => {
                let header = &frame.header;
                let token = frame.token;
                let now = self.env.now();
                let request = DecodedRequest { header, token, body, frame: bytes, now };
                self.execute_request(&request, &mut reply, &mut output)
            }
            Err(error) => {
                let error = RequestError::new(error.code(), error.to_string());
                reply.write_error(&error, &mut output);
                ReplyState::Written
            }
        };
        if state == ReplyState::Written {
            self.send_reply(&reply, |out| out.append(&mut output));
        }
    }

    fn new_reply(&self, to: ReplyAddress, deadline_us: u32) -> PendingReply {
        PendingReply::new(to, deadline_us, self.me, self.replica_sets.borrow().epoch())
    }

    pub(super) fn on_end_of_input(&self, id: ConnId) {
        if let Some(mut conn) = self.connections.get(id) {
            conn.has_ended = true;
            self.connections.mark_dirty(&mut conn, id);
        }
    }

    pub(super) fn remove_connection(&self, id: ConnId) -> Option<Connection> {
        let conn = self.connections.remove(id)?;
        if let Some(access) = self.access.get() {
            access.close_session(&conn);
        }
        if conn.in_flight() > 0 {
            self.multi_gets.drop_batches(id);
        }
        Some(conn)
    }

    pub(super) fn take_output(self: &Rc<Self>, id: ConnId, into: &mut Vec<u8>) -> OutputState {
        let Some(mut conn) = self.connections.get(id) else {
            return OutputState { close_after: true, ..OutputState::default() };
        };
        let before = into.len();
        let now = self.env.now();
        conn.translate_replies(self.engine.wall_micros_at(now));
        conn.drain_output(into);
        conn.sending_bytes = into.len() - before;
        self.connections.count_buffers(&mut conn);
        add(&self.counters.bytes_sent, conn.sending_bytes as u64);
        self.record_sent_replies(&mut conn, now);
        // There is room again: execute buffered requests. Their replies go out next time.
        if conn.read_ahead.is_buffering() {
            self.execute_read_ahead(&mut conn, id, now);
        } else {
            self.execute_buffered(&mut conn, id, now);
        }
        self.connections.count_buffers(&mut conn);
        if conn.has_output() {
            self.connections.mark_dirty(&mut conn, id);
            self.env.output_ready();
        }
        let limits = self.connections.current_limits();
        let is_done = conn.has_ended
            && conn.in_flight() == 0
            && !conn.read_ahead.is_buffering()
            && conn.can_accept_requests(limits);
        OutputState {
            close_after: !conn.has_output() && (conn.is_closing || is_done),
            paused: conn.report_pause(limits),
            hand_over: conn.hand_over,
        }
    }

    pub(super) fn tick(&self) {
        let now = self.env.now();
        for line in self.engine.take_incidents() {
            self.env.log(&line);
        }
        for queue in [&self.durable_commits, &self.buffered_commits] {
            queue.expire_waiters(now, |waiter| self.expire_write(waiter));
        }
        self.multi_gets.expire_batches(now);
        self.monitor.borrow_mut().tick(now);
        if let Some(access) = self.access.get() {
            access.tick(&self.connections);
        }
        self.connections.sweep_next_batch(|id, conn| {
            if reject_failed_login(conn, now) {
                return self.connections.mark_dirty(conn, id);
            }
            let Some(timeout) = conn.check_timeouts(self.limits(), now) else { return };
            count(&self.counters.connections_timed_out);
            if conn.end_front_end(timeout) {
                return self.connections.mark_dirty(conn, id);
            }
            let error = RequestError::from_timeout(timeout, self.limits());
            let header = ReplyHeader::new(0, 0, error.code.into());
            write_error(&mut conn.output, &header, &error);
            conn.is_closing = true;
            self.connections.mark_dirty(conn, id);
        });
        if self.connections.has_dirty() {
            self.env.output_ready();
        }
    }
}
