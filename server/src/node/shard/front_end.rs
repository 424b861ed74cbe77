//! Connections of HTTP and Redis clients, which a [`FrontEnd`] translates to the binary protocol.

use std::rc::Rc;

use coronet_lsm::env::Nanos;
use coronet_net::front_end::{FrontEnd, FrontEndConfig, FrontEndProtocol, ReadContext};

use super::ShardInner;
use super::connection::{Connection, Timeout};
use crate::node::{ConnId, NodeEnv};

impl<E: NodeEnv> ShardInner<E> {
    pub(super) fn new_front_end(&self, protocol: FrontEndProtocol) -> FrontEnd {
        let partitions = self.partition_map.partitions();
        let config = FrontEndConfig { limits: self.wire_limits, partitions };
        FrontEnd::new(protocol, config, [self.env.random(), self.env.random()])
    }

    /// Executes whole requests from the front of `bytes`, and requests triggered by earlier
    /// replies. Returns how many bytes were used.
    pub(super) fn execute_translated(
        self: &Rc<Self>,
        conn: &mut Connection,
        id: ConnId,
        bytes: &[u8],
        now: Nanos,
    ) -> usize {
        let mut at = 0;
        while conn.can_accept_translated(self.connections.current_limits()) {
            let can_accept_input = conn.can_accept_input(self.connections.current_limits());
            let Some(front_end) = &mut conn.front_end else { break };
            if !front_end.has_frames() {
                if !can_accept_input {
                    break;
                }
                let context = ReadContext {
                    now: self.engine.wall_micros(),
                    writes_are_ordered: self.replica_sets.borrow().member_count() == 1,
                };
                let used = front_end.read_requests(&bytes[at..], context);
                at += used;
                if used == 0 && !front_end.has_frames() {
                    break;
                }
            }
            let frames = front_end.take_frames();
            if front_end.is_streaming() {
                conn.restart_deadlines(now);
            }
            // One buffer for all connections stays in the processor's cache.
            let shares_buffer = conn.output.is_empty();
            if shares_buffer {
                std::mem::swap(&mut conn.output, &mut self.scratch.borrow_mut().replies);
            }
            let used = self.execute_frames(conn, id, &frames, now);
            let is_stuck = used == 0 && !frames.is_empty();
            if let Some(front_end) = &mut conn.front_end {
                front_end.return_frames(frames, used);
            }
            // A request may wait for one of these replies.
            conn.translate_replies(self.engine.wall_micros_at(now));
            if shares_buffer {
                std::mem::swap(&mut conn.output, &mut self.scratch.borrow_mut().replies);
            }
            if is_stuck {
                break;
            }
        }
        if let Some(front_end) = &conn.front_end {
            let is_partial = front_end.has_partial_request();
            let is_closed = front_end.is_closed();
            conn.has_ended |= is_closed;
            conn.record_partial_frame(is_partial, at > 0, now);
        }
        at
    }
}

impl Connection {
    /// Passes the replies in the output to the front end, if there is one.
    pub(super) fn translate_replies(&mut self, wall_micros: u64) {
        if let Some(front_end) = &mut self.front_end {
            front_end.read_replies(&mut self.output, wall_micros);
        }
    }

    /// Ends the connection of a front end after a timeout; false if it has none.
    pub(super) fn end_front_end(&mut self, timeout: Timeout) -> bool {
        let Some(front_end) = &mut self.front_end else { return false };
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
