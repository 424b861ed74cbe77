//! In a *flood* a core refuses most of its requests. Read as they come, these would take its time
//! from the admitted ones. So a connection with a refusal then *rests* between two reads.

use std::cell::Cell;
use std::time::Duration;

use coronet_lsm::env::Nanos;

use super::Intake;
use super::uploads::count_ignored_bytes;
use crate::node::shard::connections::Connection;
use crate::node::{ConnId, NodeEnv};

const MIN_EXCESS: u64 = 64;
/// More than the requests that are admitted in a row after a rest.
const MAX_EXCESS: u64 = 4096;
/// A connection has rests for this time after its last refusal.
const WARY_TIME: Duration = Duration::from_millis(250);
/// A rest is 1/16 of the wait of the admitted requests, so their queue does not run empty.
const WAIT_DIVISOR: u32 = 16;
const MAX_REST: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Flood {
    /// Recent refusals less the other requests.
    excess: Cell<u64>,
    /// The core's count of requests at the last refusal.
    requests: Cell<u64>,
    /// The latest of all connections, which saves their lookup.
    rests_until: Cell<Nanos>,
}

impl<E: NodeEnv> Intake<E> {
    #[inline(never)]
    pub(super) fn record_refusals(&self, conn: &mut Connection, count: u64, now: Nanos) {
        let total = self.context.counters().requests.get();
        let requests = total.saturating_sub(self.flood.requests.replace(total));
        self.flood.excess.update(|it| (it + 2 * count).saturating_sub(requests).min(MAX_EXCESS));
        if self.is_flooded() || count_ignored_bytes(conn) > 0 {
            conn.rests_until = now.after(WARY_TIME);
            self.flood.rests_until.set(conn.rests_until);
        }
    }

    fn is_flooded(&self) -> bool {
        self.flood.excess.get() >= MIN_EXCESS
    }

    /// Zero after a refused upload outside of a flood.
    #[inline]
    pub fn measure_rest(&self, id: ConnId) -> Option<Duration> {
        let now = self.context.env().now();
        if now >= self.flood.rests_until.get()
            || now >= self.connections.table().get(id)?.rests_until
        {
            return None;
        }
        let wait = self.connections.estimate_wait(now).max(self.requests.estimate_backlog_wait());
        Some(if self.is_flooded() { MAX_REST.min(wait / WAIT_DIVISOR) } else { Duration::ZERO })
    }
}
