//! The writes that wait, and the window of bytes that the running ones may have.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::{Consistency, Quorum};
use coronet_ring::KeyspaceId;

use crate::node::shard::connections::MIN_LARGE_BYTES;
use crate::node::shard::requests::key_queue::{KeyQueue, Work};
use crate::node::shard::requests::pace::Pace;

const MIN_WINDOW_BYTES: usize = 1 << 20;
const FIRST_WINDOW_BYTES: usize = 2 << 20;
/// A peer link has as much credit.
const MAX_WINDOW_BYTES: usize = 16 << 20;
/// Fills the window twice. More would only be copied from and to memory that no cache of the CPU has.
const MAX_OVERLOADED_BYTES: usize = 2 * MAX_WINDOW_BYTES;
/// A write is slow after 1/8 of its timeout.
const SLOW_DIVISOR: u32 = 8;
/// A round that collides takes several times as long as the others, after its wait in a full queue.
const OVERLOADED_SLOW_DIVISOR: u32 = 16;
/// Short timeouts say nothing of the load.
pub(super) const MIN_SLOW_TIME: Duration = Duration::from_millis(250);
/// An overload ends after this time without a refusal.
const CALM_TIME: Duration = Duration::from_secs(1);

/// Blind writes of one key that ask for the same acknowledgments, so that one can stand for all.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Series {
    pub keyspace: KeyspaceId,
    pub key: Vec<u8>,
    pub w: Quorum,
    pub consistency: Consistency,
}

/// `R`: where a reply goes. `Q`: the request.
pub(super) struct HeldWrite<R, Q> {
    pub request: Q,
    pub bytes: usize,
    pub reply: R,
    /// Microseconds since the Unix epoch, if the client has sent them.
    pub first_attempt: Option<u64>,
    pub series: Option<Series>,
    /// The writes of the series that this one replaces before they are stored.
    pub absorbed: Vec<R>,
}

impl<R, Q> HeldWrite<R, Q> {
    fn count_bytes(&self) -> usize {
        if self.needs_window() { self.bytes } else { 0 }
    }
}

impl<R, Q> Work for HeldWrite<R, Q> {
    type Series = Series;

    fn series(&self) -> Option<&Series> {
        self.series.as_ref()
    }

    fn needs_window(&self) -> bool {
        self.bytes >= MIN_LARGE_BYTES
    }

    /// The write that was sent last stays: it supersedes all that was acknowledged before either.
    fn combine(&mut self, mut other: Self) {
        let rank = |write: &Self| write.first_attempt.unwrap_or(u64::MAX);
        if rank(&other) >= rank(self) {
            std::mem::swap(self, &mut other);
            std::mem::swap(&mut self.absorbed, &mut other.absorbed);
        }
        self.absorbed.push(other.reply);
    }
}

/// What a running write holds.
pub(super) struct Permit {
    bytes: usize,
    /// The bytes that could run beside it.
    window_bytes: usize,
    series: Option<Series>,
    started_at: Nanos,
}

pub(super) enum Ending {
    Ran { timeout: Duration },
    NotStarted,
}

pub(super) struct WriteQueue<R, Q> {
    waiting: KeyQueue<HeldWrite<R, Q>>,
    waiting_bytes: usize,
    max_waiting_bytes: usize,
    running_bytes: usize,
    window_bytes: usize,
    pace: Pace,
    overloaded_until: Nanos,
}

impl<R, Q> WriteQueue<R, Q> {
    pub(super) fn new(max_waiting_bytes: usize) -> Self {
        WriteQueue {
            waiting: KeyQueue::new(),
            waiting_bytes: 0,
            max_waiting_bytes,
            running_bytes: 0,
            window_bytes: FIRST_WINDOW_BYTES,
            pace: Pace::default(),
            overloaded_until: Nanos(0),
        }
    }

    pub(super) fn has_series(&self, series: &Series) -> bool {
        self.waiting.has_series(series)
    }

    pub(super) fn pace(&self) -> &Pace {
        &self.pace
    }

    pub(super) fn estimate_wait(&self) -> Duration {
        self.pace.estimate_wait(self.waiting_bytes)
    }

    /// A long queue serves a crowd that comes once. Under a lasting overload it adds no throughput,
    /// and leaves its writes no time for a slow disk. It then gets 1/4 of the timeout and 32 MiB.
    pub(super) fn try_admit_upload(&mut self, bytes: usize, timeout: Duration, now: Nanos) -> bool {
        let is_overloaded = now < self.overloaded_until;
        let max_wait =
            if is_overloaded { timeout / 4 } else { self.pace.limit_expected_wait(timeout) };
        let is_admitted = self.can_admit(bytes, None, max_wait)
            && (!is_overloaded || self.waiting_bytes < MAX_OVERLOADED_BYTES);
        if !is_admitted {
            self.overloaded_until = now.after(CALM_TIME);
        }
        is_admitted
    }

    /// Whether a write is expected to start within `max_wait`. One that absorbs another adds no work.
    pub(super) fn can_admit(
        &self,
        bytes: usize,
        series: Option<&Series>,
        max_wait: Duration,
    ) -> bool {
        let other = series.and_then(|it| self.waiting.find_waiting(it));
        let ahead = self.waiting_bytes - other.map_or(0, HeldWrite::count_bytes);
        let is_in_time = self.pace.estimate_wait(ahead) <= max_wait;
        bytes < MIN_LARGE_BYTES
            || ahead == 0
            || (ahead + bytes <= self.max_waiting_bytes && (is_in_time || other.is_some()))
    }

    pub(super) fn push(&mut self, write: HeldWrite<R, Q>) {
        let Some(series) = write.series.clone() else {
            self.waiting_bytes += write.count_bytes();
            return self.waiting.push(write);
        };
        let count = |all: &KeyQueue<_>| all.find_waiting(&series).map_or(0, HeldWrite::count_bytes);
        self.waiting_bytes -= count(&self.waiting);
        self.waiting.push(write);
        self.waiting_bytes += count(&self.waiting);
    }

    /// Removes the late ones of the large writes that wait, and of the requests that these have absorbed.
    /// A write that is removed takes all its absorbed ones along.
    pub(super) fn take_late(&mut self, is_late: impl Fn(&Pace, &R) -> bool) -> Vec<R> {
        let mut late = Vec::new();
        if self.waiting_bytes == 0 {
            return late;
        }
        let removed = self.waiting.extract(|write| {
            if !write.needs_window() {
                return false;
            }
            late.extend(write.absorbed.extract_if(.., |reply| is_late(&self.pace, reply)));
            is_late(&self.pace, &write.reply)
        });
        for write in removed {
            self.waiting_bytes -= write.count_bytes();
            late.extend(write.absorbed.into_iter().chain([write.reply]));
        }
        late
    }

    /// The next write that may start. The caller [returns](Self::release) its permit.
    pub(super) fn pop(&mut self, now: Nanos) -> Option<(HeldWrite<R, Q>, Permit)> {
        // The last write may exceed the window, so that one of any size runs.
        let write = self.waiting.pop(self.running_bytes < self.window_bytes)?;
        let (bytes, series) = (write.count_bytes(), write.series.clone());
        self.waiting_bytes -= bytes;
        self.running_bytes += bytes;
        let window_bytes = self.window_bytes.max(self.running_bytes);
        Some((write, Permit { bytes, window_bytes, series, started_at: now }))
    }

    /// Lets the next write of the series run beside this one, as far as the window allows.
    pub(super) fn pass_series(&mut self, permit: &mut Permit) {
        permit.series.take().into_iter().for_each(|series| self.waiting.advance_series(series));
    }

    /// The window grows while writes wait and the running ones are in time, and shrinks otherwise.
    pub(super) fn release(&mut self, permit: Permit, ending: Ending, now: Nanos) {
        let Permit { bytes, window_bytes, series, started_at } = permit;
        self.running_bytes -= bytes;
        series.into_iter().for_each(|series| self.waiting.advance_series(series));
        let Ending::Ran { timeout } = ending else { return };
        let is_overloaded = now < self.overloaded_until;
        let divisor = if is_overloaded { OVERLOADED_SLOW_DIVISOR } else { SLOW_DIVISOR };
        if now.since(started_at) >= MIN_SLOW_TIME.max(timeout / divisor) {
            self.window_bytes = self.window_bytes.saturating_sub(bytes).max(MIN_WINDOW_BYTES);
        } else if self.waiting.line_len() > 0 {
            self.window_bytes = (self.window_bytes + bytes / 4).min(MAX_WINDOW_BYTES);
        }
        if bytes > 0 {
            self.pace.record(now.since(started_at), window_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MIB: usize = 1 << 20;
    const SECOND: Duration = Duration::from_secs(1);
    const RAN: Ending = Ending::Ran { timeout: Duration::from_secs(4) };

    fn build_write(id: u64, bytes: usize, key: Option<&str>) -> HeldWrite<u64, ()> {
        let series = key.map(|key| Series {
            keyspace: KeyspaceId::DEFAULT,
            key: key.into(),
            w: Quorum::DEFAULT,
            consistency: Consistency::default(),
        });
        HeldWrite {
            request: (),
            bytes,
            reply: id,
            first_attempt: Some(id),
            series,
            absorbed: vec![],
        }
    }

    fn pop_all(queue: &mut WriteQueue<u64, ()>, now: Nanos) -> Vec<(HeldWrite<u64, ()>, Permit)> {
        std::iter::from_fn(|| queue.pop(now)).collect()
    }

    #[test]
    fn write_that_was_sent_last_absorbs_those_that_wait_with_it() {
        let mut queue = WriteQueue::new(2 * MIB);
        queue.push(build_write(1, MIB, Some("a")));
        let (_, permit) = queue.pop(Nanos(0)).unwrap();
        for (id, bytes) in [(2, 10), (5, MIB), (3, MIB), (4, 10)] {
            let write = build_write(id, bytes, Some("a"));
            assert!(queue.can_admit(bytes, write.series.as_ref(), SECOND));
            queue.push(write);
        }
        assert!(queue.pop(Nanos(0)).is_none());
        queue.release(permit, RAN, Nanos(0));
        let (write, permit) = queue.pop(Nanos(0)).unwrap();
        assert_eq!((write.reply, write.absorbed), (5, vec![2, 3, 4]));
        queue.release(permit, RAN, Nanos(0));
        assert_eq!(
            (queue.waiting.is_empty(), queue.waiting_bytes, queue.running_bytes),
            (true, 0, 0)
        );
    }

    #[test]
    fn large_writes_wait_for_the_window_in_bounded_space_and_small_ones_pass() {
        let mut queue = WriteQueue::new(5 * MIB);
        let mut running = Vec::new();
        for id in 0..7 {
            assert!(queue.can_admit(MIB, None, SECOND));
            queue.push(build_write(id, MIB, None));
            running.extend(pop_all(&mut queue, Nanos(0)));
        }
        assert_eq!((running.len(), queue.can_admit(MIB, None, SECOND)), (2, false));
        queue.push(build_write(9, 10, Some("small")));
        assert_eq!(queue.pop(Nanos(0)).unwrap().0.reply, 9);
        running.into_iter().for_each(|(_, it)| queue.release(it, RAN, Nanos(500_000_000)));
        assert_eq!(pop_all(&mut queue, Nanos(0)).len(), 1);
    }

    #[test]
    fn late_writes_leave_their_places_and_take_their_absorbed_ones_along() {
        let mut queue = WriteQueue::new(128 * MIB);
        queue.push(build_write(0, 2 * MIB, Some("running")));
        let (_, permit) = queue.pop(Nanos(0)).unwrap();
        let keys =
            [Some("running"), None, None, Some("a"), Some("a"), Some("b"), Some("b"), Some("c")];
        (1..).zip(keys).for_each(|(id, key)| queue.push(build_write(id, MIB, key)));
        queue.push(build_write(9, 10, Some("small")));
        let mut late = queue.take_late(|_, id| [1, 2, 5, 6, 9].contains(id));
        late.sort_unstable();
        assert_eq!((late, queue.waiting_bytes), (vec![1, 2, 4, 5, 6], 3 * MIB));
        queue.release(permit, RAN, Nanos(0));
        let mut started = Vec::new();
        while let Some((write, permit)) = queue.pop(Nanos(0)) {
            started.extend(write.absorbed.into_iter().chain([write.reply]));
            queue.release(permit, RAN, Nanos(0));
        }
        assert_eq!((started, queue.waiting.is_empty()), (vec![9, 3, 7, 8], true));
    }

    #[test]
    fn queue_is_short_from_the_first_refusal_until_a_calm_second() {
        for (seconds_per_mib, expected) in [(0.11, [25, 10, 10, 25]), (0.001, [128, 32, 32, 128])] {
            let mut queue = WriteQueue::<u64, ()>::new(128 * MIB);
            (0..100).for_each(|_| queue.pace.record(SECOND.mul_f64(seconds_per_mib), MIB));
            let admitted = [0, 900, 1800, 2900].map(|millis| {
                queue.waiting_bytes = 0;
                while queue.try_admit_upload(MIB, 4 * SECOND, Nanos(millis * 1_000_000)) {
                    queue.waiting_bytes += MIB;
                }
                queue.waiting_bytes / MIB
            });
            assert_eq!(admitted, expected);
        }
    }

    #[test]
    fn window_shrinks_for_shorter_writes_under_an_overload() {
        for (overloaded_until, expected) in [(Nanos(0), 2 * MIB), (Nanos(u64::MAX), MIB)] {
            let mut queue = WriteQueue { overloaded_until, ..WriteQueue::new(128 * MIB) };
            queue.push(build_write(1, MIB, None));
            let (_, permit) = queue.pop(Nanos(0)).unwrap();
            queue.release(permit, RAN, Nanos(300_000_000));
            assert_eq!(queue.window_bytes, expected);
        }
    }

    /// The replicas share their time among the running writes, and finish 10 MiB per second.
    #[test]
    fn tenfold_load_is_served_at_the_peak_rate_and_the_rest_is_refused_at_once() {
        let mut queue = WriteQueue::new(128 * MIB);
        let mut running: VecDeque<(u64, Option<Permit>)> = VecDeque::new();
        let (mut in_time, mut late) = (0, 0);
        for step in 0..6000 {
            let now = Nanos(step * 10_000_000);
            if queue.can_admit(MIB, None, SECOND) {
                queue.push(build_write(step, MIB, None));
            }
            for (_, permit) in &mut running {
                let overdue = permit.take_if(|it| now.since(it.started_at) >= SECOND / 2);
                overdue.into_iter().for_each(|it| queue.release(it, RAN, now));
            }
            if let Some((arrived, permit)) = running.pop_front_if(|_| step % 10 == 0) {
                permit.into_iter().for_each(|it| queue.release(it, RAN, now));
                *if step - arrived < 200 { &mut in_time } else { &mut late } +=
                    u64::from(step > 2000);
            }
            running.extend(
                pop_all(&mut queue, now).into_iter().map(|(it, permit)| (it.reply, Some(permit))),
            );
        }
        assert_eq!((in_time, late), (399, 0));
    }
}
