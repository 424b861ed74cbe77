//! In a *flood* a core refuses most of its requests. Read as they come, these would take its time
//! from the admitted ones. So a connection with a refusal then *rests* between two reads.

use std::cell::Cell;
use std::time::Duration;

use coronet_lsm::env::Nanos;

use super::uploads::count_ignored_bytes;
use crate::node::shard::connections::Connection;

const MIN_EXCESS: u64 = 64;
/// More than the requests that are admitted in a row after a rest.
const MAX_EXCESS: u64 = 4096;
/// A connection has rests for this time after its last refusal.
const WARY_TIME: Duration = Duration::from_millis(250);
/// A rest is 1/16 of the wait of the admitted requests, so their queue does not run empty.
const WAIT_DIVISOR: u32 = 16;
const MAX_REST: Duration = Duration::from_millis(20);
/// Twenty refusals cost as much as a read from memory, even in batches. So while reads are overloaded,
/// a connection gets only so many in the time that an admitted read takes.
const REFUSALS_PER_READ_WAIT: u64 = 1024;
/// The node cannot see how long requests have waited in their socket.
const MAX_REFUSAL_DEBT: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Flood {
    /// Recent refusals less the other requests.
    excess: Cell<u64>,
    /// The core's count of requests at the last refusal.
    requests: Cell<u64>,
    /// The latest of all connections, which saves their lookup.
    rests_until: Cell<Nanos>,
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
            conn.rests_until = now.after(WARY_TIME);
            self.rests_until.set(conn.rests_until);
        }
    }

    fn is_on(&self) -> bool {
        self.excess.get() >= MIN_EXCESS
    }

    #[inline]
    pub(super) fn has_rests(&self, now: Nanos) -> bool {
        now < self.rests_until.get()
    }

    /// Zero after a refused upload outside of a flood.
    pub(super) fn compute_rest(&self, conn: &Connection, wait: Duration, now: Nanos) -> Duration {
        let rest = MAX_REST.min(wait / WAIT_DIVISOR).max(conn.in_debt_until.since(now));
        if self.is_on() { rest } else { Duration::ZERO }
    }
}

/// Lengthens the next rest. It never exceeds the wait of an admitted read.
pub(super) fn charge_refusals(conn: &mut Connection, count: u64, read_wait: Duration, now: Nanos) {
    let wait = read_wait.min(MAX_REFUSAL_DEBT);
    let charge = wait.mul_f64(count as f64 / REFUSALS_PER_READ_WAIT as f64);
    conn.in_debt_until = conn.in_debt_until.max(now).after(charge).min(now.after(wait));
}
