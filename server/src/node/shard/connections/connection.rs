//! Buffers, limits and timeouts of one client connection. Knows nothing about operations.

use std::task::Waker;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::frame::PartialFrame;
use coronet_net::front_end::FrontEnd;
use coronet_net::{ErrorCode, Op, ReplyHeader, RequestFlags, RequestHeader};

use super::access::{ClientSession, PendingLogin};
use super::batches::MAX_BATCH_BYTES;
use super::explain::PendingExplanation;
use super::holdup::Holdup;
use super::read_ahead::ReadAhead;
use super::rests::RestState;
use crate::node::monitor::ReplyGroup;
use crate::node::overload::expected_size::ExpectedSize;
use crate::node::shard::config::Limits;
use crate::node::shard::error::{RequestError, write_error};
use crate::node::shard::request::MAX_CHECKPOINT_READ_BYTES;
use crate::node::{CoreId, ReplyAddress};

/// Buffers above 64 KiB are freed once they are empty, so that an idle connection does not hold the
/// memory of its largest value.
const MAX_IDLE_BUFFER_BYTES: usize = 64 << 10;

/// Requests and replies from this size on are admitted by their bytes, smaller ones by their number.
pub(in crate::node::shard) const MIN_LARGE_BYTES: usize = 32 << 10;

/// A client has stalled if, for this long, it has neither read all its output nor sent 32 KiB of its
/// upload.
const STALL_TIME: Duration = Duration::from_secs(1);

/// Fits the metrics of a node with many cores and keyspaces.
const EXPECTED_REPORT_BYTES: usize = 2 << 20;

/// Each 32 KiB received extends the timeout of an incomplete frame by 1 s.
const MIN_BYTES_PER_SECOND: usize = 32 << 10;

/// Why a connection is closed without a protocol error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeout {
    Hello,
    PartialFrame,
    Idle,
}

#[derive(Debug)]
pub(in crate::node::shard) struct Connection {
    /// An incomplete frame, or everything received while paused.
    input: Vec<u8>,
    /// The admitted length of the incomplete request at the start of `input`; 0 for a small one.
    upload_bytes: usize,
    /// A refused upload of the binary protocol.
    pub skipped_frame: Option<PartialFrame>,
    progressed_at: Nanos,
    /// Its upload has lost its reservation, and other clients may take the room of its buffers.
    is_stalled: bool,
    /// Follows `input`.
    pub read_ahead: ReadAhead,
    /// Reply frames that the shell or the front end has not taken yet.
    pub output: Vec<u8>,
    /// Translates HTTP or the Redis protocol; `None` for the binary protocol.
    pub front_end: Option<Box<FrontEnd>>,
    /// HELLO was accepted.
    pub has_greeted: bool,
    /// Its HELLO has asked for a last frame when the node stops.
    pub takes_dismissal: bool,
    pub has_ascending_ids: bool,
    pub rests: RestState,
    pub holdup: Holdup,
    pub last_request_id: u64,
    /// Requests wait, because the node has just started.
    pub is_held: bool,
    /// `None` if the node has no users.
    pub session: Option<Box<ClientSession>>,
    pub(super) pending_login: Option<Box<PendingLogin>>,
    /// No more input is read; the connection closes once its output is sent.
    pub is_closing: bool,
    /// The client has closed its sending side.
    pub has_ended: bool,
    /// The core to which this connection moves.
    pub hand_over: Option<CoreId>,
    /// The connection is in the queue of changes.
    pub(super) is_dirty: bool,
    /// Output that the shell has taken and not yet sent.
    pub sending_bytes: usize,
    /// What the total of the core includes for this connection.
    pub(super) counted_bytes: usize,
    /// The same for the total of the stalled connections.
    pub(super) counted_stalled_bytes: usize,
    in_flight: usize,
    in_flight_bytes: usize,
    /// Estimated size of the next reply to a pending GET or LIST.
    expected_reply: ExpectedSize,
    /// The paused state that the shell knows.
    reported_pause: bool,
    opened: Nanos,
    /// Arrival of the oldest input that is not executed yet.
    arrived: Nanos,
    has_received_input: bool,
    /// Replies written since the shell took the output.
    reply_groups: Vec<ReplyGroup>,
    /// One entry per explained request in flight.
    pub(super) explanations: Vec<PendingExplanation>,
    /// Tasks that wait for space in the output.
    blocked_writers: Vec<Waker>,
    /// When the incomplete frame at the start of `input` began to arrive.
    partial_since: Option<Nanos>,
}

impl Connection {
    pub fn new(now: Nanos) -> Self {
        Connection {
            input: Vec::new(),
            upload_bytes: 0,
            skipped_frame: None,
            progressed_at: now,
            is_stalled: false,
            read_ahead: ReadAhead::Off,
            output: Vec::new(),
            front_end: None,
            has_greeted: false,
            takes_dismissal: false,
            has_ascending_ids: false,
            rests: RestState::default(),
            holdup: Holdup::default(),
            last_request_id: 0,
            is_held: false,
            session: None,
            pending_login: None,
            is_closing: false,
            has_ended: false,
            hand_over: None,
            is_dirty: false,
            sending_bytes: 0,
            counted_bytes: 0,
            counted_stalled_bytes: 0,
            in_flight: 0,
            in_flight_bytes: 0,
            expected_reply: ExpectedSize::default(),
            reported_pause: false,
            opened: now,
            arrived: now,
            has_received_input: false,
            reply_groups: Vec::new(),
            explanations: Vec::new(),
            blocked_writers: Vec::new(),
            partial_since: None,
        }
    }

    /// The front end needs no HELLO: its limits are those of this node.
    pub fn with_front_end(now: Nanos, front_end: FrontEnd) -> Self {
        let mut conn = Connection::new(now);
        conn.adopt_front_end(front_end);
        conn
    }

    /// Only before the first request.
    pub fn adopt_front_end(&mut self, mut front_end: FrontEnd) {
        if let Some(session) = &self.session {
            front_end.require_login(session.user().is_some());
        }
        self.front_end = Some(Box::new(front_end));
        self.has_greeted = true;
    }

    /// `welcome`: the reply frame.
    pub(super) fn accept_hello(&mut self, welcome: &[u8]) {
        self.has_greeted = true;
        self.output.extend_from_slice(welcome);
    }

    /// Whether the client still has to log in. Its first error then closes the connection.
    #[inline]
    pub fn is_redis(&self) -> bool {
        self.front_end.as_ref().is_some_and(|front_end| front_end.is_redis())
    }

    pub fn is_anonymous(&self) -> bool {
        self.session.as_deref().is_some_and(ClientSession::is_anonymous)
    }

    pub(super) fn is_full(&self, limits: &Limits) -> bool {
        self.in_flight >= limits.max_in_flight
            || (self.is_out_of_bytes(limits) && !self.holdup.is_refusing())
    }

    fn is_out_of_bytes(&self, limits: &Limits) -> bool {
        self.in_flight_bytes >= limits.max_in_flight_bytes
            || self.output.len() >= limits.max_output_bytes
    }

    /// Returns whether the connection is to be read beyond its limits. Redis and HTTP clients expect a
    /// pipeline to wait.
    pub(super) fn check_holdup(&mut self, limits: &Limits, now: Nanos) -> bool {
        if self.front_end.is_none() && self.is_out_of_bytes(limits) {
            return self.holdup.extend(now, self.is_stalled);
        }
        if self.input.is_empty() && self.skipped_frame.is_none() && self.read_ahead.is_off() {
            self.holdup.end();
        }
        false
    }

    /// Whether the next request was read only to be refused.
    #[inline]
    pub fn try_refuse_held_up(&mut self, limits: &Limits, deadline_us: u32) -> bool {
        self.holdup.is_refusing()
            && self.is_out_of_bytes(limits)
            && self.holdup.try_refuse(deadline_us)
    }

    /// Whether the shell can take output now. Replies that wait in the front end do not count: the
    /// shell would poll for them forever.
    pub fn has_output(&self) -> bool {
        !self.output.is_empty() || self.front_end.as_ref().is_some_and(|f| f.has_output())
    }

    /// Bytes that the front end holds for the client.
    fn translated_len(&self) -> usize {
        self.front_end.as_ref().map_or(0, |front_end| front_end.output_len())
    }

    /// Bytes for the client, including replies that wait for earlier ones.
    pub(super) fn output_len(&self) -> usize {
        self.output.len() + self.translated_len()
    }

    /// Requests that are not executed yet, and replies that are not sent yet.
    pub(super) fn measure_buffers(&self) -> usize {
        let frames = self.front_end.as_ref().map_or(0, |front_end| front_end.frames_len());
        let input = self.input.len().max(if self.is_stalled { 0 } else { self.upload_bytes });
        input + self.read_ahead.bytes() + frames + self.output_len() + self.sending_bytes
    }

    /// Requests that have arrived behind those in flight, from a client that reads its replies.
    pub(super) fn measure_waiting_input(&self) -> usize {
        let is_served = self.in_flight > 0 || self.has_output();
        let is_reading = self.output_len() + self.sending_bytes < MIN_LARGE_BYTES;
        if is_served && is_reading && !self.is_stalled { self.input.len() } else { 0 }
    }

    pub fn has_partial_request(&self) -> bool {
        self.partial_since.is_some()
    }

    pub fn upload_bytes(&self) -> usize {
        self.upload_bytes
    }

    pub fn reserve_upload(&mut self, bytes: usize, now: Nanos) {
        self.upload_bytes = bytes;
        self.record_progress(now);
    }

    pub fn finish_upload(&mut self) {
        self.upload_bytes = 0;
    }

    /// Call before the bytes are buffered.
    pub fn record_upload_progress(&mut self, bytes: usize, now: Nanos) {
        if self.input.len() % MIN_LARGE_BYTES + bytes >= MIN_LARGE_BYTES {
            self.record_progress(now);
        }
    }

    pub fn record_progress(&mut self, now: Nanos) {
        self.progressed_at = now;
        if std::mem::take(&mut self.is_stalled) {
            // The upload has to be admitted again.
            self.upload_bytes = self.upload_bytes.min(self.input.len());
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Whether the input is only the start of an upload, from a client that would read a refusal.
    pub(super) fn has_only_upload(&self, limits: &Limits) -> bool {
        self.has_partial_request()
            && (1..=self.upload_bytes).contains(&self.input.len())
            && self.output_len() + self.sending_bytes < MIN_LARGE_BYTES
            && !self.is_paused(limits)
    }

    pub(super) fn check_progress(&mut self, now: Nanos) {
        if self.reported_pause && self.in_flight > 0 && self.sending_bytes == 0 {
            // The client waits for the node.
            self.record_progress(now);
        } else if self.counted_bytes >= MIN_LARGE_BYTES
            && now.since(self.progressed_at) >= STALL_TIME
        {
            self.is_stalled = true;
            self.input.shrink_to(2 * self.input.len());
        }
    }

    /// Whether the front end may translate further requests.
    pub fn can_accept_input(&self, limits: &Limits) -> bool {
        self.can_accept_requests(limits) && self.translated_len() < limits.max_output_bytes
    }

    /// Whether the requests that the front end has translated may be executed. They are executed
    /// despite a full output if the replies in it can only be waiting for them, until the
    /// connection is due for eviction.
    pub fn can_accept_translated(&self, limits: &Limits) -> bool {
        self.can_accept_input(limits)
            || (self.can_accept_requests(limits)
                && self.in_flight == 0
                && self.output_len() <= limits.max_buffered_bytes
                && self.front_end.as_deref().is_some_and(|front_end| !front_end.has_output()))
    }

    /// Whether the output has room for its last reply, which starts at `start`. There is room for
    /// all expected replies, and for one of any size.
    pub(super) fn has_room_for_reply(&self, limits: &Limits, start: usize) -> bool {
        let max_bytes = limits.max_output_bytes.saturating_add(limits.max_in_flight_bytes);
        start + self.translated_len() == 0 || self.output_len() <= max_bytes
    }

    /// Whether more than a pipeline of small replies precedes the one that starts at `start`.
    pub(super) fn has_backlog(&self, start: usize) -> bool {
        start + self.translated_len() > MAX_IDLE_BUFFER_BYTES
    }

    /// What a request is expected to hold until it has its reply, and the reply until it is sent.
    /// A WATCH may wait for a second without any data, so its page counts only once it is there.
    pub fn estimate_cost(&self, header: &RequestHeader, frame_bytes: usize) -> usize {
        let reply_bytes = match header.op {
            Op::Put if header.flags.contains(RequestFlags::LINEARIZABLE) => {
                self.expected_reply.bytes()
            }
            Op::Get | Op::List => self.expected_reply.bytes(),
            Op::MultiGet => MAX_BATCH_BYTES,
            Op::Report => EXPECTED_REPORT_BYTES,
            Op::Checkpoint => MAX_CHECKPOINT_READ_BYTES,
            _ => 0,
        };
        frame_bytes.saturating_add(reply_bytes)
    }

    pub fn can_accept_requests(&self, limits: &Limits) -> bool {
        !self.is_closing
            && self.hand_over.is_none()
            && self.pending_login.is_none()
            && !self.is_held
            && !self.is_full(limits)
    }

    /// Deadlines count from `now`, or from the arrival of older input that still waits.
    pub fn record_arrival(&mut self, now: Nanos) {
        self.has_received_input = true;
        if self.input.is_empty() {
            self.arrived = now;
        }
    }

    pub fn restart_deadlines(&mut self, now: Nanos) {
        self.arrived = now;
    }

    pub(super) fn has_received_input(&self) -> bool {
        self.has_received_input
    }

    pub fn arrived(&self) -> Nanos {
        self.arrived
    }

    /// Drops the input of a closing connection.
    pub fn buffer_input(&mut self, bytes: &[u8]) {
        if !self.is_closing {
            if self.upload_bytes > self.input.capacity() && !self.is_stalled {
                // The last piece of an upload can come with the start of the next request.
                self.input.reserve(self.upload_bytes + MIN_LARGE_BYTES - self.input.len());
            }
            self.input.extend_from_slice(bytes);
        }
    }

    /// See `Shard::refuse_pipeline`.
    pub fn refuse_pipeline(&mut self) {
        let text = format!(
            "the pipeline is too long: {} bytes of requests wait behind unread replies and were \
             not executed; read replies while you send, or raise memory.client_buffers",
            self.take_input().len() + self.read_ahead.bytes()
        );
        self.read_ahead = ReadAhead::Discarding;
        self.has_ended = true;
        if let Some(front_end) = &mut self.front_end {
            return front_end.refuse_pipeline(&text);
        }
        let error = RequestError::new(ErrorCode::TooManyInFlight, text);
        write_error(&mut self.output, &ReplyHeader::new(0, 0, error.code.into()), &error);
    }

    /// See `Shard::dismiss_clients`. Returns whether the connection now closes.
    pub fn dismiss(&mut self) -> bool {
        // A connection that is closing may have dropped replies.
        if !self.takes_dismissal || self.in_flight > 0 || self.is_closing {
            return false;
        }
        let error = RequestError::shutting_down();
        write_error(&mut self.output, &ReplyHeader::new(0, 0, error.code.into()), &error);
        self.is_closing = true;
        true
    }

    /// Whether requests wait to be executed, or bytes for the rest of one.
    pub fn has_input(&self) -> bool {
        let front_end = self.front_end.as_ref();
        !self.input.is_empty() || front_end.is_some_and(|front_end| front_end.has_frames())
    }

    /// Takes the buffered input; [`Self::return_input`] returns the rest.
    pub fn take_input(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.input)
    }

    /// Returns the input without its first `used` bytes.
    pub fn return_input(&mut self, mut input: Vec<u8>, used: usize, now: Nanos) {
        if self.is_closing || used >= input.len() {
            input.clear();
            if input.capacity() > MAX_IDLE_BUFFER_BYTES {
                input = Vec::new();
            }
        } else if used > 0 {
            input.drain(..used);
            // A few bytes of the next request must not retain the buffer of a large one.
            input.shrink_to(2 * input.len().max(2 * MAX_IDLE_BUFFER_BYTES));
            // The remaining input counts from now. Otherwise the arrival time of a connection whose
            // input is never empty would never advance.
            self.arrived = now;
        }
        self.input = input;
    }

    /// `is_partial`: the input starts with an incomplete frame. `is_new`: that frame has begun
    /// since the last call.
    pub fn record_partial_frame(&mut self, is_partial: bool, is_new: bool, now: Nanos) {
        self.partial_since = match (is_partial, self.partial_since) {
            (false, _) => None,
            (true, Some(since)) if !is_new => Some(since),
            (true, _) => Some(now),
        };
    }

    pub(super) fn start_request(&mut self, cost: usize) {
        self.in_flight += 1;
        self.in_flight_bytes += cost;
    }

    /// `cost` must equal the value passed to [`Self::start_request`].
    pub(super) fn finish_request(&mut self, cost: usize) {
        assert!(self.in_flight > 0, "a reply without a request in flight");
        self.in_flight -= 1;
        self.in_flight_bytes = self.in_flight_bytes.saturating_sub(cost);
    }

    pub(super) fn record_reply_size(&mut self, to: &ReplyAddress, bytes: usize) {
        if to.op == Op::Get.to_u8() || to.op == Op::List.to_u8() || to.route.is_linearizable() {
            self.expected_reply.record(bytes);
        }
    }

    /// The latency of a request ends when the shell takes the output: replies that leave together
    /// share one reading of the clock.
    #[inline]
    pub(super) fn record_reply(&mut self, replies: ReplyGroup) {
        match self.reply_groups.last_mut() {
            Some(last) if last.can_include(&replies) => last.count += 1,
            _ => self.reply_groups.push(replies),
        }
    }

    pub(super) fn take_reply_groups(&mut self) -> impl Iterator<Item = ReplyGroup> + '_ {
        self.reply_groups.drain(..)
    }

    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(super) fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Whether the paused state differs from the one last reported to the shell.
    pub fn has_pause_changed(&self, limits: &Limits) -> bool {
        self.reported_pause != self.is_paused(limits)
    }

    pub fn is_paused(&self, limits: &Limits) -> bool {
        self.read_ahead.is_buffering() || !self.can_execute_input(limits)
    }

    pub fn can_execute_input(&self, limits: &Limits) -> bool {
        let is_blocked = self.front_end.as_ref().is_some_and(|front_end| front_end.is_blocked());
        !is_blocked && self.can_accept_input(limits)
    }

    /// Returns whether input is paused, and records that the shell knows it.
    pub fn report_pause(&mut self, limits: &Limits) -> bool {
        self.reported_pause = self.is_paused(limits);
        self.reported_pause
    }

    /// Wakes the task when the shell has taken the output or the connection has closed.
    pub(super) fn wake_when_drained(&mut self, task: &Waker) {
        self.blocked_writers.push(task.clone());
    }

    /// Moves the output to the end of `into`.
    pub fn drain_output(&mut self, into: &mut Vec<u8>) {
        if let Some(front_end) = &mut self.front_end {
            front_end.drain_output(into);
        } else if into.is_empty() {
            std::mem::swap(&mut self.output, into);
        } else {
            into.append(&mut self.output);
        }
        if self.output.capacity() > MAX_IDLE_BUFFER_BYTES {
            self.output = Vec::new();
        }
        self.output.clear();
        self.blocked_writers.drain(..).for_each(Waker::wake);
    }

    /// The timeout that the client has exceeded. Time that it waits for this node does not count.
    pub(super) fn check_timeouts(&self, limits: &Limits, now: Nanos) -> Option<Timeout> {
        if self.is_closing || self.hand_over.is_some() || !self.read_ahead.is_off() {
            return None;
        }
        if (!self.has_greeted || self.is_anonymous())
            && now.since(self.opened) >= limits.hello_timeout
        {
            return Some(Timeout::Hello);
        }
        let extra = Duration::from_secs((self.input.len() / MIN_BYTES_PER_SECOND) as u64);
        let allowed = limits.frame_timeout + extra;
        if self.partial_since.is_some_and(|since| now.since(since) >= allowed) {
            return Some(Timeout::PartialFrame);
        }
        let is_idle = self.in_flight == 0 && !self.has_output() && self.input.is_empty();
        if !limits.idle_timeout.is_zero()
            && is_idle
            && now.since(self.arrived) >= limits.idle_timeout
        {
            return Some(Timeout::Idle);
        }
        None
    }

    /// Passes the replies in the output to the front end, if there is one.
    pub fn translate_replies(&mut self, wall_micros: u64) {
        if let Some(front_end) = &mut self.front_end {
            front_end.read_replies(&mut self.output, wall_micros);
        }
    }

    /// Ends the connection of a front end after a timeout; false if it has none.
    pub(super) fn end_front_end(&mut self, timeout: Timeout, wall_micros: u64) -> bool {
        let Some(front_end) = &mut self.front_end else { return false };
        front_end.set_time(wall_micros);
        match timeout {
            Timeout::PartialFrame => front_end.on_timeout(),
            // The client would mistake an error message for the reply to its next request.
            Timeout::Hello | Timeout::Idle => self.is_closing = true,
        }
        self.has_ended = true;
        self.record_partial_frame(false, false, Nanos(0));
        true
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.blocked_writers.drain(..).for_each(Waker::wake);
    }
}

impl RequestError {
    pub(super) fn from_timeout(timeout: Timeout, limits: &Limits) -> Self {
        match timeout {
            Timeout::Hello => {
                let limit = limits.hello_timeout;
                let text = format!("no HELLO received within {limit:?}: send it after connecting");
                Self::new(ErrorCode::HelloRequired, text)
            }
            Timeout::PartialFrame => {
                let limit = limits.frame_timeout;
                let text = format!("the frame was incomplete after {limit:?}: check the network");
                Self::new(ErrorCode::BadFrame, text)
            }
            Timeout::Idle => {
                let limit = limits.idle_timeout;
                let text = format!("the connection was idle for {limit:?}: connect again");
                Self::new(ErrorCode::DeadlineExceeded, text)
            }
        }
    }
}

impl Limits {
    /// The limits of each connection while its core is short of memory. They still allow a
    /// pipeline of small requests, or one request of any size.
    pub(super) fn to_throttled(&self) -> Limits {
        Limits {
            max_in_flight_bytes: self.max_in_flight_bytes.min(MAX_IDLE_BUFFER_BYTES),
            max_output_bytes: self.max_output_bytes.min(MAX_IDLE_BUFFER_BYTES),
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests;
