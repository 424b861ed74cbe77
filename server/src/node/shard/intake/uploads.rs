//! Admits or refuses an *upload*, a large request, as soon as its length is known.
//!
//! An admitted one has its whole length reserved in the client buffers. A refused one is
//! dropped as it arrives, so it takes no memory, and the connection stays usable. An admitted one is
//! refused after all if its client has stalled and others need its room.

use coronet_lsm::env::Nanos;
use coronet_net::frame::PartialFrame;
use coronet_net::{FrameError, ReplyHeader};

use super::Intake;
use crate::node::counters::count;
use crate::node::shard::connections::{Connection, MIN_LARGE_BYTES};
use crate::node::shard::error::{RequestError, write_error};
use crate::node::{ConnId, NodeEnv};

impl<E: NodeEnv> Intake<E> {
    /// `start`: what has arrived of an incomplete request. False if it is to be skipped.
    pub(super) fn admit_upload(&self, conn: &mut Connection, start: &[u8], now: Nanos) -> bool {
        let frame = PartialFrame::parse(start).filter(|_| conn.front_end.is_none());
        let bytes = match &conn.front_end {
            Some(front_end) => front_end.measure_partial_request(),
            None => frame.as_ref().map_or(0, |frame| frame.bytes),
        };
        if bytes < MIN_LARGE_BYTES || bytes <= conn.input.upload_bytes() || conn.is_anonymous() {
            return true;
        }
        let deadline_us = frame.as_ref().map_or(0, |frame| frame.deadline_us);
        // A Redis command or a chunked body announces its length in steps.
        let has_begun = conn.input.upload_bytes() > 0;
        let table = self.connections.table();
        if !conn.try_refuse_held_up(table.current_limits(), deadline_us)
            && table.has_room_for(bytes - conn.input.upload_bytes())
            && (has_begun || self.requests.try_admit_upload(bytes, deadline_us, now))
        {
            conn.input.reserve_upload(bytes, now);
            return true;
        }
        self.refuse_upload(conn, start);
        false
    }

    /// Brings the buffers of the clients back within their limit.
    #[inline]
    pub fn reclaim_buffers(&self) {
        while let Some(id) = self.connections.evict_connections() {
            self.drop_upload(id);
        }
    }

    #[cold]
    fn drop_upload(&self, id: ConnId) {
        let Some(mut conn) = self.connections.table().get(id) else { return };
        let (input, now) = (conn.input.take(), self.context.env().now());
        conn.input.finish_upload();
        self.refuse_upload(&mut conn, &input);
        let used = self.execute_input(&mut conn, id, &input, now);
        conn.return_input(input, used, now);
        self.connections.table().mark_dirty(&mut conn, id);
        self.context.env().output_ready();
    }

    fn refuse_upload(&self, conn: &mut Connection, start: &[u8]) {
        count(&self.context.counters().requests_shed);
        match &mut conn.front_end {
            Some(front_end) => {
                front_end.refuse_partial_request(start, &RequestError::overloaded().text);
            }
            None => {
                conn.skipped_frame = PartialFrame::parse(start).map(|it| start_skipping(conn, it))
            }
        }
    }

    pub fn count_ignored_bytes(&self, id: ConnId) -> usize {
        self.connections.table().get(id).map_or(0, |conn| count_ignored_bytes(&conn))
    }

    /// Returns how many bytes were used. The reply waits for the checksum, which covers its id.
    #[cold]
    pub(super) fn skip_frame(&self, conn: &mut Connection, bytes: &[u8]) -> usize {
        let used = conn.skipped_frame.as_mut().map_or(0, |frame| frame.skip(bytes));
        match conn.skipped_frame.take_if(|frame| frame.is_skipped()) {
            Some(frame) if frame.is_intact() => {
                let error = RequestError::overloaded();
                let header = ReplyHeader::new(frame.op, frame.request_id, error.code.into());
                write_error(&mut conn.output, &header, &error);
                used
            }
            Some(_) => used + self.reject_frame(conn, &FrameError::Checksum),
            None => used,
        }
    }
}

pub(super) fn count_ignored_bytes(conn: &Connection) -> usize {
    match &conn.front_end {
        _ if conn.has_input() || !conn.read_ahead.is_off() => 0,
        Some(front_end) => front_end.count_ignored_bytes(),
        None => conn.skipped_frame.as_ref().map_or(0, PartialFrame::count_ignored_bytes),
    }
}

/// The next of ascending ids needs no checksum: no other request can have it.
fn start_skipping(conn: &mut Connection, mut frame: PartialFrame) -> PartialFrame {
    let previous = std::mem::replace(&mut conn.last_request_id, frame.request_id);
    if conn.has_ascending_ids && previous.checked_add(1) == Some(frame.request_id) {
        frame.ignore_content();
    }
    frame
}
