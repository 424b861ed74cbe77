//! One client connection: its state, its output, and the limits at which it pauses. Knows nothing about operations.

use std::task::Waker;

use coronet_front_end::FrontEnd;
use coronet_lsm::env::Nanos;
use coronet_net::frame::PartialFrame;
use coronet_net::{ErrorCode, ReplyHeader};

use super::access::{ClientSession, PendingLogin};
use super::departure::Departure;
use super::explain::PendingExplanation;
use super::holdup::Holdup;
use super::in_flight::InFlight;
use super::input::Input;
use super::read_ahead::ReadAhead;
use super::rests::RestState;
use super::timeouts::Timeout;
use crate::node::CoreId;
use crate::node::monitor::ReplyGroup;
use crate::node::shard::config::Limits;
use crate::node::shard::error::{RequestError, write_error};

/// Buffers above 64 KiB are freed once they are empty, so that an idle connection does not hold the
/// memory of its largest value.
pub(super) const MAX_IDLE_BUFFER_BYTES: usize = 64 << 10;

/// Requests and replies from this size on are admitted by their bytes, smaller ones by their number.
pub(in crate::node::shard) const MIN_LARGE_BYTES: usize = 32 << 10;

#[derive(Debug)]
pub(in crate::node::shard) struct Connection {
    pub input: Input,
    /// A refused upload of the binary protocol.
    pub skipped_frame: Option<PartialFrame>,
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
    departure: Departure,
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
    pub in_flight: InFlight,
    /// The paused state that the shell knows.
    reported_pause: bool,
    pub(super) opened: Nanos,
    /// Replies written since the shell took the output.
    reply_groups: Vec<ReplyGroup>,
    /// One entry per explained request in flight.
    pub(super) explanations: Vec<PendingExplanation>,
    /// Tasks that wait for space in the output.
    blocked_writers: Vec<Waker>,
}

impl Connection {
    pub fn new(now: Nanos) -> Self {
        Connection {
            input: Input::new(now),
            skipped_frame: None,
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
            departure: Departure::new(now),
            hand_over: None,
            is_dirty: false,
            sending_bytes: 0,
            counted_bytes: 0,
            counted_stalled_bytes: 0,
            in_flight: InFlight::default(),
            reported_pause: false,
            opened: now,
            reply_groups: Vec::new(),
            explanations: Vec::new(),
            blocked_writers: Vec::new(),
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

    #[inline]
    pub fn is_redis(&self) -> bool {
        self.front_end.as_ref().is_some_and(|front_end| front_end.is_redis())
    }

    /// The client has closed its sending side, though some of its input may be unread.
    pub fn record_close(&mut self) {
        self.departure.record_close();
    }

    /// Bytes have arrived or left. Call it before `sending_bytes` changes.
    #[inline]
    pub fn record_traffic(&mut self, now: Nanos) {
        self.departure.record_traffic(now, self.sending_bytes > 0);
    }

    #[inline]
    pub fn is_client_gone(&self, now: Nanos) -> bool {
        self.departure.is_gone(now, self.sending_bytes > 0)
    }

    /// Whether the client still has to log in. Its first error then closes the connection.
    pub fn is_anonymous(&self) -> bool {
        self.session.as_deref().is_some_and(ClientSession::is_anonymous)
    }

    pub(super) fn is_full(&self, limits: &Limits) -> bool {
        self.in_flight.count() >= limits.max_in_flight
            || (self.is_out_of_bytes(limits) && !self.holdup.is_refusing())
    }

    fn is_out_of_bytes(&self, limits: &Limits) -> bool {
        self.in_flight.bytes() >= limits.max_in_flight_bytes
            || self.output.len() >= limits.max_output_bytes
    }

    /// Returns whether the connection is to be read beyond its limits. Redis and HTTP clients expect a
    /// pipeline to wait.
    pub(super) fn check_holdup(&mut self, limits: &Limits, now: Nanos) -> bool {
        if self.front_end.is_none() && self.is_out_of_bytes(limits) {
            return self.holdup.extend(now, self.input.is_stalled());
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
        let requests =
            self.front_end.as_ref().map_or(0, |front_end| front_end.count_request_bytes());
        self.input.measure_reserved()
            + self.read_ahead.bytes()
            + requests
            + self.output_len()
            + self.sending_bytes
    }

    /// Requests that have arrived behind those in flight, from a client that reads its replies.
    pub(super) fn measure_waiting_input(&self) -> usize {
        let is_served = self.in_flight.count() > 0 || self.has_output();
        let is_reading = self.output_len() + self.sending_bytes < MIN_LARGE_BYTES;
        if is_served && is_reading && !self.input.is_stalled() { self.input.len() } else { 0 }
    }

    /// Whether the input is only the start of an upload, from a client that would read a refusal.
    pub(super) fn has_only_upload(&self, limits: &Limits) -> bool {
        self.input.is_only_upload()
            && self.output_len() + self.sending_bytes < MIN_LARGE_BYTES
            && !self.is_paused(limits)
    }

    pub(super) fn check_progress(&mut self, now: Nanos) {
        if self.reported_pause && self.in_flight.count() > 0 && self.sending_bytes == 0 {
            // The client waits for the node.
            self.input.record_progress(now);
        } else if self.counted_bytes >= MIN_LARGE_BYTES {
            self.input.check_stall(now);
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
                && self.in_flight.count() == 0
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

    pub fn can_accept_requests(&self, limits: &Limits) -> bool {
        !self.is_closing
            && self.hand_over.is_none()
            && self.pending_login.is_none()
            && !self.is_held
            && !self.is_full(limits)
    }

    /// Drops the input of a closing connection.
    pub fn buffer_input(&mut self, bytes: &[u8]) {
        if !self.is_closing {
            self.input.append(bytes);
        }
    }

    /// See `Shard::refuse_pipeline`.
    pub fn refuse_pipeline(&mut self) {
        let text = format!(
            "the pipeline is too long: {} bytes of requests wait behind unread replies and were \
             not executed; read replies while you send, or raise memory.client_buffers",
            self.input.take().len() + self.read_ahead.bytes()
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
        if !self.takes_dismissal || self.in_flight.count() > 0 || self.is_closing {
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
        !self.input.is_empty() || front_end.is_some_and(|front_end| front_end.has_requests())
    }

    /// Puts back what [`Input::take`] has taken, without its first `used` bytes.
    pub fn return_input(&mut self, input: Vec<u8>, used: usize, now: Nanos) {
        let used = if self.is_closing { input.len() } else { used };
        self.input.put_back(input, used, now);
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
        self.input.record_partial_frame(false, false, Nanos(0));
        true
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.blocked_writers.drain(..).for_each(Waker::wake);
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
