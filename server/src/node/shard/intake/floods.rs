//! In a *flood* a core refuses most of its requests. Read as they come, these would take its time
//! from the admitted ones. So a connection with a refusal then *rests* between two reads, the longer
//! the more time its refusals have taken.

use std::cell::Cell;
use std::time::Duration;

use coronet_lsm::env::Nanos;

use super::uploads::count_ignored_bytes;
use crate::node::shard::connections::{Connection, RestState, Tally};

const MIN_EXCESS: u64 = 64;
/// More than the requests that are admitted in a row after a rest.
const MAX_EXCESS: u64 = 4096;
/// A connection has rests for this time after its last refusal.
const WARY_TIME: Duration = Duration::from_millis(250);
/// A rest is 1/16 of the wait of the admitted requests, so their queue does not run empty.
const WAIT_DIVISOR: u32 = 16;
const MAX_REST: Duration = Duration::from_millis(20);
/// Reading refused requests gets 1/32 of a core. Sending their replies comes on top.
const REFUSAL_TIME_DIVISOR: f64 = 32.0;
/// The node cannot see how long requests have waited in their socket.
const MAX_REFUSAL_DEBT: Duration = Duration::from_secs(1);
/// A socket holds few uploads, so one of a long pipeline waits for many rests.
const MAX_UPLOAD_DEBT: Duration = Duration::from_millis(400);
/// The cost of a refusal is that of about 64 batches, because one may have lost its CPU for a while.
const BATCH_WEIGHT: f64 = 1.0 / 64.0;

#[derive(Default)]
pub(super) struct Flood {
    /// Recent refusals less the other requests.
    excess: Cell<u64>,
    /// The core's count of requests at the last refusal.
    requests: Cell<u64>,
    /// The latest of all connections, which saves their lookup.
    rests_until: Cell<Nanos>,
    /// Moving averages per batch: its refusals, and their share of its time.
    mean_refusals: Cell<f64>,
    mean_seconds: Cell<f64>,
}

impl Flood {
    /// `total`: the core's count of requests.
    #[inline(never)]
    pub(super) fn record_refusals(
        &self,
        conn: &mut Connection,
        count: u64,
        total: u64,
        now: Nanos,
    ) {
        let requests = total.saturating_sub(self.requests.replace(total));
        self.excess.update(|it| (it + 2 * count).saturating_sub(requests).min(MAX_EXCESS));
        if self.is_on() || count_ignored_bytes(conn) > 0 {
            conn.rests.wary_until = now.after(WARY_TIME);
            self.rests_until.set(conn.rests.wary_until);
        }
    }

    fn is_on(&self) -> bool {
        self.excess.get() >= MIN_EXCESS
    }

    #[inline]
    pub(super) fn has_rests(&self, now: Nanos) -> bool {
        now < self.rests_until.get()
    }

    /// The rest that pays for the refusals of a batch, if the `resting` connections have equal parts of
    /// the time for refusals.
    pub(super) fn price_batch(&self, tally: &Tally, time: Duration, resting: usize) -> Duration {
        if tally.refusals == 0 {
            return Duration::ZERO;
        }
        let refusals = tally.refusals as f64;
        let seconds = time.as_secs_f64() * refusals / refusals.max(tally.requests as f64);
        self.mean_refusals.update(|mean| mean + (refusals - mean) * BATCH_WEIGHT);
        self.mean_seconds.update(|mean| mean + (seconds - mean) * BATCH_WEIGHT);
        let cost = refusals * self.mean_seconds.get() / self.mean_refusals.get();
        Duration::from_secs_f64(cost * REFUSAL_TIME_DIVISOR * resting as f64)
    }

    /// Zero after a refused upload outside of a flood.
    pub(super) fn compute_rest(&self, rests: &RestState, wait: Duration, now: Nanos) -> Duration {
        let rest = MAX_REST.min(wait / WAIT_DIVISOR).max(rests.in_debt_until.since(now));
        if self.is_on() { rest } else { Duration::ZERO }
    }
}

/// A rest never exceeds the `wait` of an admitted request.
pub(super) fn limit_debt(tally: &Tally, wait: Duration) -> Duration {
    wait.min(if tally.has_refused_upload { MAX_UPLOAD_DEBT } else { MAX_REFUSAL_DEBT })
}

/// Lengthens the next rest, to at most `limit`.
pub(super) fn add_debt(rests: &mut RestState, price: Duration, limit: Duration, now: Nanos) {
    rests.in_debt_until = rests.in_debt_until.max(now).after(price).min(now.after(limit));
}
