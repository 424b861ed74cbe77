//! Admits or refuses an *upload*, a large request, as soon as its length is known.
//!
//! An admitted one has its whole length reserved in the client buffers. A refused one is read and
//! dropped, so it takes no memory, and the connection stays usable.

use coronet_lsm::env::Nanos;
use coronet_net::frame::PartialFrame;
use coronet_net::{FrameError, ReplyHeader};

use super::Intake;
use crate::node::NodeEnv;
use crate::node::counters::count;
use crate::node::shard::connections::{Connection, MIN_LARGE_BYTES};
use crate::node::shard::error::{RequestError, write_error};

impl<E: NodeEnv> Intake<E> {
    /// `start`: what has arrived of an incomplete request. False if it is to be skipped.
    pub(super) fn admit_upload(&self, conn: &mut Connection, start: &[u8], now: Nanos) -> bool {
        let frame = PartialFrame::parse(start).filter(|_| conn.front_end.is_none());
        let bytes = match &conn.front_end {
            Some(front_end) => front_end.measure_partial_request(),
            None => frame.as_ref().map_or(0, |frame| frame.bytes),
        };
        if bytes < MIN_LARGE_BYTES || bytes <= conn.upload_bytes() || conn.is_anonymous() {
            return true;
        }
        let deadline_us = frame.as_ref().map_or(0, |frame| frame.deadline_us);
        // A Redis command or a chunked body announces its length in steps.
        let has_begun = conn.upload_bytes() > 0;
        if self.connections.table().has_room_for(bytes - conn.upload_bytes())
            && (has_begun || self.requests.can_admit_upload(bytes, deadline_us))
        {
            conn.reserve_upload(bytes, now);
            return true;
        }
        count(&self.context.counters().requests_shed);
        match &mut conn.front_end {
            Some(front_end) => {
                front_end.refuse_partial_request(start, &RequestError::overloaded().text);
            }
            None => conn.skipped_frame = frame,
        }
        false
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
