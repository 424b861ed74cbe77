//! How long a large request may wait for its window, by the time that the recent ones took.

use std::time::Duration;

use coronet_lsm::env::Nanos;

use crate::node::PendingReply;
use crate::node::shard::context::DEFAULT_REQUEST_TIMEOUT;

/// Weight of one request in the moving average.
const SAMPLE_WEIGHT: f64 = 1.0 / 8.0;

pub(super) fn measure_timeout(reply: &PendingReply) -> Duration {
    reply.deadline.map_or(DEFAULT_REQUEST_TIMEOUT, |deadline| deadline.since(reply.to.arrived))
}

#[derive(Default)]
pub(super) struct Pace {
    seconds_per_byte: f64,
    /// The longest of the recent requests; falls by 1/16 with each shorter one.
    running_time: Duration,
}

impl Pace {
    /// `window_bytes`: those that could run beside the request, with its own.
    pub(super) fn record(&mut self, running_time: Duration, window_bytes: usize) {
        self.running_time = running_time.max(self.running_time / 16 * 15);
        let sample = running_time.as_secs_f64() / window_bytes as f64;
        self.seconds_per_byte += (sample - self.seconds_per_byte) * SAMPLE_WEIGHT;
    }

    pub(super) fn estimate_wait(&self, bytes_ahead: usize) -> Duration {
        Duration::from_secs_f64(bytes_ahead as f64 * self.seconds_per_byte)
    }

    /// A request that has waited so long does not start, because it could miss its deadline.
    pub(super) fn limit_wait(&self, timeout: Duration) -> Duration {
        timeout - (3 * self.running_time).clamp(timeout / 4, timeout * 3 / 4)
    }

    pub(super) fn is_late(&self, reply: &PendingReply, now: Nanos) -> bool {
        now.since(reply.to.arrived) >= self.limit_wait(measure_timeout(reply))
    }

    /// Leaves a margin, so that few requests are refused only after their wait. A slow one already
    /// raises the expected wait and lowers its limit, so it takes no further one.
    pub(super) fn limit_expected_wait(&self, timeout: Duration) -> Duration {
        self.limit_wait(timeout).min(timeout * 2 / 3)
    }
}
