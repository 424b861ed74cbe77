//! The requests of one connection that have no reply yet, and the bytes that they may hold.

use coronet_net::{Op, RequestFlags, RequestHeader};

use super::batches::MAX_BATCH_BYTES;
use crate::node::ReplyAddress;
use crate::node::overload::expected_size::ExpectedSize;
use crate::node::shard::request::MAX_CHECKPOINT_READ_BYTES;

/// Fits the metrics of a node with many cores and keyspaces.
const EXPECTED_REPORT_BYTES: usize = 2 << 20;

#[derive(Debug, Default)]
pub(in crate::node::shard) struct InFlight {
    count: usize,
    bytes: usize,
    /// Estimated size of the next reply to a pending GET or LIST.
    expected_reply: ExpectedSize,
}

impl InFlight {
    pub fn count(&self) -> usize {
        self.count
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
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

    pub(super) fn start_request(&mut self, cost: usize) {
        self.count += 1;
        self.bytes += cost;
    }

    /// `cost` must equal the value passed to [`Self::start_request`].
    pub(super) fn finish_request(&mut self, cost: usize) {
        assert!(self.count > 0, "a reply without a request in flight");
        self.count -= 1;
        self.bytes = self.bytes.saturating_sub(cost);
    }

    pub(super) fn record_reply_size(&mut self, to: &ReplyAddress, bytes: usize) {
        if to.op == Op::Get.to_u8() || to.op == Op::List.to_u8() || to.route.is_linearizable() {
            self.expected_reply.record(bytes);
        }
    }
}
