//! Spaces the I/O of flushes and compactions evenly, so that a request waits behind one operation at most.

use super::CompactionDebt;
use crate::KeyspaceId;
use crate::env::Nanos;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

/// Lowest rate of flushes, and of compactions, bytes per second.
const MIN_RATE: f64 = 16.0 * 1024.0 * 1024.0;
/// Background work runs so many times as fast as the recent writes need.
const HEADROOM: f64 = 1.5;
/// Bytes that compactions read for each byte written, in a large tree.
const COMPACTED_PER_WRITTEN: f64 = 8.0;
/// The highest urgency doubles the lowest rate so many times, and that for the writes once.
const URGENT_DOUBLINGS: f64 = 4.0;
/// The size of an operation doubles with each such step of the pressure on writers.
const PRESSURE_PER_DOUBLING: f64 = 1.0 / 40.0;
/// Ratio of a level to its capacity at the highest urgency.
const URGENT_RATIO: f64 = 3.0;
/// The time over which the rate of writes is averaged.
const WRITE_WINDOW: Duration = Duration::from_secs(1);
/// The first commits after a rest count as those of at least so long a time.
const MIN_WRITE_WINDOW: Duration = Duration::from_millis(10);
/// After so long without a commit or a point read from disk, nothing is paced.
const IDLE_TIME: Duration = Duration::from_millis(500);

/// The kernel takes four times as long for a byte in operations of 32 KiB.
pub(crate) const MIN_IO_BYTES: usize = 128 << 10;
/// A smaller flush or compaction has too few operations to fill the queue of a disk.
pub(crate) const MIN_PACED_BYTES: u64 = 1 << 20;
const IDLE_IO_BYTES: usize = 512 << 10;
const MAX_IO_BYTES: usize = 2 << 20;
/// On a saturated core each operation waits for a turn of the event loop. So a higher rate takes larger operations, not more.
const MAX_OPERATIONS_PER_SECOND: f64 = 1000.0;
/// Shorter pauses accumulate.
const MIN_PAUSE: Duration = Duration::from_micros(500);
/// The rate may have risen meanwhile.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// What is paced. Each kind has one schedule for all keyspaces, because they share the disk.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Work {
    Flush,
    Compaction,
}

#[derive(Debug, Default)]
struct Schedule {
    /// Bytes since the last pause.
    bytes: Cell<usize>,
    /// When the work so far should have ended.
    due: Cell<Nanos>,
}

/// Derives the rate of background work from the recent writes and the debt.
#[derive(Debug, Default)]
pub(crate) struct Pacer {
    /// Sums that decay over [`WRITE_WINDOW`], as of `last_request`.
    written_bytes: Cell<f64>,
    busy_seconds: Cell<f64>,
    last_request: Cell<Option<Nanos>>,
    /// Urgency of each keyspace, from 0 (no debt) to 1 (debt that slows writers).
    urgencies: RefCell<BTreeMap<KeyspaceId, f64>>,
    max_urgency: Cell<f64>,
    schedules: [Schedule; 2],
}

impl Pacer {
    /// Records a commit group, or with 0 bytes a point read from disk.
    pub fn record_request(&self, written_bytes: usize, now: Nanos) {
        let last = self.last_request.replace(Some(now));
        let elapsed = last.map(|last| now.since(last)).filter(|elapsed| *elapsed < IDLE_TIME);
        let left = elapsed.map_or(0.0, |elapsed| 1.0 - elapsed.div_duration_f64(WRITE_WINDOW));
        self.written_bytes.update(|sum| sum * left + written_bytes as f64);
        self.busy_seconds.update(|sum| sum * left + elapsed.unwrap_or_default().as_secs_f64());
    }

    /// The highest urgency of all keyspaces, 0 to 1.
    pub fn urgency(&self) -> f64 {
        self.max_urgency.get()
    }

    /// Sets the debt of a keyspace whose writers are slowed above `l0_slowdown` runs in level 0.
    pub fn set_debt(&self, keyspace: KeyspaceId, debt: &CompactionDebt, l0_slowdown: usize) {
        let trigger = debt.level0_trigger.min(l0_slowdown);
        let range = l0_slowdown.saturating_sub(trigger).max(1) as f64;
        let level0 = debt.level0_runs.saturating_sub(trigger) as f64 / range;
        let deep = (debt.level_ratio - 1.0) / (URGENT_RATIO - 1.0);
        let urgency = level0.max(deep).clamp(0.0, 1.0);
        self.urgencies.borrow_mut().insert(keyspace, urgency);
        self.update_max_urgency();
    }

    pub fn remove(&self, keyspace: KeyspaceId) {
        self.urgencies.borrow_mut().remove(&keyspace);
        self.update_max_urgency();
    }

    fn update_max_urgency(&self) {
        self.max_urgency.set(self.urgencies.borrow().values().copied().fold(0.0, f64::max));
    }

    /// How fast `work` may proceed at this `urgency`, and this `pressure` of the [throttle](super::WriteThrottle::pressure).
    pub fn pace(&self, work: Work, urgency: f64, pressure: f64, now: Nanos) -> Pace {
        if self.last_request.get().is_none_or(|last| now.since(last) >= IDLE_TIME) {
            return Pace { work, rate: None, io_bytes: IDLE_IO_BYTES };
        }
        let written =
            self.written_bytes.get() / self.busy_seconds.get().max(MIN_WRITE_WINDOW.as_secs_f64());
        let needed = match work {
            Work::Flush => written,
            Work::Compaction => written * COMPACTED_PER_WRITTEN,
        };
        let even_rate = needed * HEADROOM;
        let rate = (even_rate * urgency.exp2()).max(MIN_RATE * (urgency * URGENT_DOUBLINGS).exp2());
        // Debt that delays no writer yet is no reason to let reads wait longer.
        let even_bytes = (even_rate / MAX_OPERATIONS_PER_SECOND).max(MIN_IO_BYTES as f64);
        let bytes = even_bytes * (pressure / PRESSURE_PER_DOUBLING).max(urgency.floor()).exp2();
        let io_bytes = 1 << (bytes as usize).min(MAX_IO_BYTES).ilog2();
        Pace { work, rate: (pressure <= 0.0).then_some(rate), io_bytes }
    }

    /// The pause that follows `bytes` of work, if one is due. `draw_random` keeps cores out of step.
    pub fn compute_pause(
        &self,
        pace: Pace,
        bytes: usize,
        now: Nanos,
        draw_random: impl FnOnce() -> u64,
    ) -> Option<Duration> {
        let rate = pace.rate?;
        let schedule = &self.schedules[pace.work as usize];
        let bytes = schedule.bytes.take() + bytes;
        if bytes < pace.io_bytes {
            schedule.bytes.set(bytes);
            return None;
        }
        let jitter = 0.5 + f64::from(draw_random() as u8) / 255.0;
        let time = Duration::from_secs_f64(bytes as f64 / rate * jitter).min(MAX_PAUSE);
        // Work that is late does not catch up.
        let due = schedule.due.get().after(time).max(now);
        schedule.due.set(due);
        Some(due.since(now)).filter(|pause| *pause >= MIN_PAUSE)
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    work: Work,
    /// Bytes per second; `None` on an idle core, and while writers are delayed.
    pub rate: Option<f64>,
    /// The size of one write.
    pub io_bytes: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Nanos = Nanos(10_000_000_000);
    const MIB: f64 = 1024.0 * 1024.0;

    /// Has taken writes at this rate for 10 s.
    fn build_pacer(mib_per_second: usize) -> Pacer {
        let pacer = Pacer::default();
        for ms in 1..=10_000 {
            pacer.record_request((mib_per_second << 20) / 1000, Nanos(ms * 1_000_000));
        }
        pacer
    }

    fn compute_mib(pacer: &Pacer, work: Work, urgency: f64) -> f64 {
        (pacer.pace(work, urgency, 0.0, NOW).rate.unwrap() / MIB).round()
    }

    #[test]
    fn rate_follows_the_writes_above_a_floor() {
        for (written, flushed, compacted) in [(0, 16.0, 16.0), (4, 16.0, 48.0), (20, 30.0, 240.0)] {
            let pacer = build_pacer(written);
            assert_eq!(compute_mib(&pacer, Work::Flush, 0.0), flushed);
            assert_eq!(compute_mib(&pacer, Work::Compaction, 0.0), compacted);
        }
    }

    #[test]
    fn rate_follows_a_burst_after_a_rest_at_once() {
        let pacer = build_pacer(1);
        let start = NOW.after(IDLE_TIME);
        (0..=100).for_each(|ms| pacer.record_request(100 << 10, Nanos(start.0 + ms * 1_000_000)));
        let pace = pacer.pace(Work::Flush, 0.0, 0.0, start.after(Duration::from_millis(100)));
        assert!((140.0..160.0).contains(&(pace.rate.unwrap() / MIB)), "{pace:?}");
    }

    #[test]
    fn debt_of_any_keyspace_lifts_the_rate() {
        let pacer = build_pacer(0);
        let rates = [4, 6, 8, 20].map(|level0_runs| {
            let debt = CompactionDebt { level0_runs, level0_trigger: 4, ..Default::default() };
            pacer.set_debt(KeyspaceId::DEFAULT, &debt, 8);
            pacer.set_debt(KeyspaceId(1), &CompactionDebt::default(), 8);
            compute_mib(&pacer, Work::Compaction, pacer.urgency())
        });
        assert_eq!(rates, [16.0, 64.0, 256.0, 256.0]);
        pacer.remove(KeyspaceId::DEFAULT);
        assert_eq!(pacer.urgency(), 0.0);
    }

    #[test]
    fn operations_are_large_beside_point_reads_and_grow_with_writes_and_delays() {
        let pacer = build_pacer(0);
        let kib = [(0.9, 0.0), (1.0, 0.0), (1.0, 0.06), (0.0, 1.0)].map(|(urgency, pressure)| {
            pacer.pace(Work::Compaction, urgency, pressure, NOW).io_bytes >> 10
        });
        assert_eq!(kib, [128, 256, 512, 2048]);
        assert_eq!(build_pacer(100).pace(Work::Compaction, 0.0, 0.0, NOW).io_bytes, 1 << 20);
    }

    #[test]
    fn pacing_ends_with_the_requests_and_with_a_delay_of_writers() {
        let (pacer, later) = (build_pacer(4), NOW.after(IDLE_TIME));
        assert_eq!(pacer.pace(Work::Compaction, 0.0, 0.01, NOW).rate, None);
        let pace = pacer.pace(Work::Compaction, 0.0, 0.0, later);
        assert_eq!(pacer.compute_pause(pace, 1 << 30, later, || 0), None);
        assert_eq!(pace.io_bytes, IDLE_IO_BYTES);
    }

    #[test]
    fn one_pause_follows_each_operation_and_includes_its_time() {
        let pacer = build_pacer(0);
        let pace = pacer.pace(Work::Compaction, 0.0, 0.0, NOW);
        let (mut now, mut pauses) = (NOW, Vec::new());
        for slice in 0..1024 {
            now = now.after(Duration::from_micros(200));
            let pause = pacer.compute_pause(pace, 16 << 10, now, || slice / 8 * 37);
            now = now.after(pause.unwrap_or_default());
            pauses.extend(pause);
        }
        assert_eq!(pauses.len(), 127);
        assert!(pauses[0] != pauses[1], "{pauses:?}");
        assert!((0.95..1.05).contains(&now.since(NOW).as_secs_f64()), "{now:?}");
        assert_eq!(pacer.compute_pause(pace, 1 << 30, now, || 0), Some(MAX_PAUSE));
    }
}
