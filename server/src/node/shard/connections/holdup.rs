//! A connection at its limits of bytes is not read, so its requests age where nobody can refuse them. Once
//! such a *holdup* has taken 1/8 of their time, it is read again, and the requests beyond the limits are "busy".
//! Requests without a deadline go on waiting, and so do pipelines of small ones.

use std::time::Duration;

use coronet_lsm::env::Nanos;

const WAIT_DIVISOR: u32 = 8;
/// Per sweep. Their replies come on top of a full output.
const MAX_REFUSALS: u32 = 256;

#[derive(Debug, Default)]
pub(in crate::node::shard) struct Holdup {
    /// Lasts until the node has caught up with the client, although each reply makes room for a while.
    since: Option<Nanos>,
    refusals_left: u32,
    /// Of the last request that has started, which stands for the unread ones; 0 after a small one.
    pub deadline_us: u32,
}

impl Holdup {
    /// A sweep has found the connection at its limits. Returns whether it is to be read again.
    /// A stalled client would only collect refusals.
    pub(super) fn extend(&mut self, now: Nanos, is_stalled: bool) -> bool {
        let timeout = Duration::from_micros(self.deadline_us.into());
        let waited = now.since(*self.since.get_or_insert(now));
        let is_overdue = !timeout.is_zero() && !is_stalled && waited >= timeout / WAIT_DIVISOR;
        self.refusals_left = if is_overdue { MAX_REFUSALS } else { 0 };
        is_overdue
    }

    /// The node has caught up. If only by refusals, the next requests would wait as long again.
    pub fn record_empty_input(&mut self) {
        if !self.is_refusing() {
            self.since = None;
        }
    }

    pub(super) fn end(&mut self) {
        (self.since, self.refusals_left) = (None, 0);
    }

    pub(super) fn is_refusing(&self) -> bool {
        self.refusals_left > 0
    }

    /// For a request beyond the limits. One without a deadline has been read by now, so it is the last to run.
    pub(super) fn try_refuse(&mut self, deadline_us: u32) -> bool {
        self.refusals_left = if deadline_us == 0 { 0 } else { self.refusals_left - 1 };
        deadline_us != 0
    }
}
