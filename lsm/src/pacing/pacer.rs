//! Compaction pacing: the pause after each slice of a compaction, and the size of its I/O.

use super::CompactionDebt;
use crate::KeyspaceId;
use crate::env::Nanos;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

/// Compaction rate at which pacing begins, bytes per second.
const MAX_RATE: f64 = 256.0 * 1024.0 * 1024.0;
/// Lowest compaction rate, bytes per second.
const MIN_RATE: f64 = 4.0 * 1024.0 * 1024.0;
/// Weight of a new latency in the moving average.
const LATENCY_WEIGHT: f64 = 1.0 / 16.0;
/// Latencies older than this no longer count.
const LATENCY_MAX_AGE: Duration = Duration::from_millis(500);
/// Pauses below 1 ms accumulate before the compaction sleeps.
const MIN_PAUSE: Duration = Duration::from_millis(1);
/// A paused compaction computes its rate again after at most 50 ms.
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// Ratio of a level to its capacity from which compactions are not paced.
const UNPACED_RATIO: f64 = 3.0;

/// Largest flush or compaction I/O while point reads go to the disk, bytes: a point read queued
/// behind it waits for all of it, and for that of the other cores.
const MAX_IO_BYTES_WITH_READS: usize = 32 << 10;
/// That size doubles with each such step of the pressure on writers.
const PRESSURE_PER_DOUBLING: f64 = 1.0 / 40.0;
/// At the highest urgency, which inherited debt reaches without any pressure.
const MIN_URGENT_DOUBLINGS: u32 = 3;
/// Largest flush or compaction I/O while no point read goes to the disk, bytes: needs fewer
/// operations per byte.
const MAX_IO_BYTES: usize = 512 << 10;
/// Largest flush or compaction I/O under debt or with full memtables, bytes. On a saturated core each
/// operation waits for a turn of the event loop, so small ones limit compactions to 20 MB/s.
const MAX_URGENT_IO_BYTES: usize = 2 << 20;
/// Halfway from the debt that starts a compaction to the debt that slows writers.
const MIN_URGENCY_FOR_LARGE_IO: f64 = 0.5;

/// Derives the compaction rate from foreground latency and debt.
#[derive(Debug, Default)]
pub(crate) struct Pacer {
    /// Moving average of commits and disk reads, microseconds.
    latency: Cell<f64>,
    latency_at: Cell<Nanos>,
    last_disk_read: Cell<Option<Nanos>>,
    /// Urgency of each keyspace, from 0 (no debt) to 1 (compactions must not be paced). The highest
    /// applies to all, because the compactions compete for one disk.
    urgencies: RefCell<BTreeMap<KeyspaceId, f64>>,
    accumulated_pause: Cell<Duration>,
}

impl Pacer {
    /// Records the latency of a commit.
    pub fn record_latency(&self, micros: u64, now: Nanos) {
        let is_recent = now.since(self.latency_at.get()) < LATENCY_MAX_AGE;
        let average = if is_recent { self.latency.get() } else { 0.0 };
        self.latency.set(average + (micros as f64 - average) * LATENCY_WEIGHT);
        self.latency_at.set(now);
    }

    /// Records the latency of a point read that went to the disk.
    pub fn record_disk_read(&self, micros: u64, now: Nanos) {
        self.last_disk_read.set(Some(now));
        self.record_latency(micros, now);
    }

    /// Maximum number of bytes that a flush or compaction may read or write in one operation.
    /// `pressure` is that of the [throttle](super::WriteThrottle::pressure).
    pub fn max_io_bytes(&self, pressure: f64, now: Nanos) -> usize {
        let has_reads =
            self.last_disk_read.get().is_some_and(|last| now.since(last) < LATENCY_MAX_AGE);
        if has_reads {
            let most = (MAX_URGENT_IO_BYTES / MAX_IO_BYTES_WITH_READS).ilog2();
            let least = if self.urgency() < 1.0 { 0 } else { MIN_URGENT_DOUBLINGS };
            MAX_IO_BYTES_WITH_READS
                << ((pressure / PRESSURE_PER_DOUBLING) as u32).clamp(least, most)
        } else if pressure > 0.0 || self.urgency() >= MIN_URGENCY_FOR_LARGE_IO {
            MAX_URGENT_IO_BYTES
        } else {
            MAX_IO_BYTES
        }
    }

    /// The highest urgency of all keyspaces, 0 to 1.
    pub fn urgency(&self) -> f64 {
        self.urgencies.borrow().values().copied().fold(0.0, f64::max)
    }

    /// Sets the debt of a keyspace whose writers are slowed above `l0_slowdown` runs in level 0.
    pub fn set_debt(&self, keyspace: KeyspaceId, debt: &CompactionDebt, l0_slowdown: usize) {
        let trigger = debt.level0_trigger.min(l0_slowdown);
        let range = l0_slowdown.saturating_sub(trigger).max(1) as f64;
        let level0 = debt.level0_runs.saturating_sub(trigger) as f64 / range;
        let deep = (debt.level_ratio - 1.0) / (UNPACED_RATIO - 1.0);
        let urgency = level0.max(deep).clamp(0.0, 1.0);
        self.urgencies.borrow_mut().insert(keyspace, urgency);
    }

    pub fn remove(&self, keyspace: KeyspaceId) {
        self.urgencies.borrow_mut().remove(&keyspace);
    }

    /// Bytes per second that compactions may process; `None`: no limit.
    pub fn rate(&self, latency_target: Duration, now: Nanos) -> Option<f64> {
        let strain = self.latency.get() / (latency_target.as_micros() as f64).max(1.0);
        if strain <= 1.0 || now.since(self.latency_at.get()) >= LATENCY_MAX_AGE {
            return None;
        }
        // Continuous at both ends: the full rate at strain 1 and at urgency 1.
        let urgency = self.urgency();
        let share = (1.0 / (strain * strain)).max(urgency * urgency);
        (share < 1.0).then(|| (MAX_RATE * share).max(MIN_RATE))
    }

    /// The pause that follows `bytes` of compaction, if one is due.
    pub fn compute_pause(
        &self,
        bytes: usize,
        latency_target: Duration,
        now: Nanos,
    ) -> Option<Duration> {
        let Some(rate) = self.rate(latency_target, now) else {
            self.accumulated_pause.set(Duration::ZERO);
            return None;
        };
        let pause = self.accumulated_pause.get() + Duration::from_secs_f64(bytes as f64 / rate);
        let is_due = pause >= MIN_PAUSE;
        self.accumulated_pause.set(if is_due { Duration::ZERO } else { pause });
        is_due.then(|| pause.min(MAX_PAUSE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Duration = Duration::from_millis(2);
    const NOW: Nanos = Nanos(10_000_000_000);

    fn build_pacer(micros: u64, level0_runs: usize) -> Pacer {
        let pacer = Pacer::default();
        (0..200).for_each(|_| pacer.record_latency(micros, NOW));
        let debt = CompactionDebt { level0_runs, level0_trigger: 4, ..CompactionDebt::default() };
        pacer.set_debt(KeyspaceId::DEFAULT, &debt, 8);
        pacer.set_debt(KeyspaceId(1), &CompactionDebt::default(), 8);
        pacer
    }

    #[test]
    fn rate_falls_smoothly_with_latency() {
        let mut last = MAX_RATE;
        for micros in (2_100..40_000).step_by(100) {
            let rate = build_pacer(micros, 0).rate(TARGET, NOW).unwrap();
            assert!((MIN_RATE..=last).contains(&rate), "{micros}: {rate}");
            assert!(rate > last * 0.8, "{micros}: {rate} after {last}");
            last = rate;
        }
        assert_eq!(last, MIN_RATE);
        assert_eq!(build_pacer(1_900, 0).rate(TARGET, NOW), None);
    }

    #[test]
    fn io_is_small_while_point_reads_go_to_disk() {
        let pacer = build_pacer(50_000, 0);
        assert_eq!(pacer.max_io_bytes(0.0, NOW), MAX_IO_BYTES, "slow commits do not count");
        pacer.record_disk_read(100, NOW);
        assert_eq!(pacer.max_io_bytes(0.0, NOW), MAX_IO_BYTES_WITH_READS);
        assert_eq!(pacer.max_io_bytes(0.0, NOW.after(LATENCY_MAX_AGE)), MAX_IO_BYTES);
    }

    #[test]
    fn io_beside_point_reads_grows_only_with_debt_that_would_slow_writers() {
        let pacer = build_pacer(100, 7);
        assert_eq!(pacer.max_io_bytes(0.0, NOW), MAX_URGENT_IO_BYTES);
        pacer.record_disk_read(100, NOW);
        let kib = [0.0, 0.06, 0.16, 1.0].map(|pressure| pacer.max_io_bytes(pressure, NOW) >> 10);
        assert_eq!(kib, [32, 128, 2048, 2048]);
        let indebted = build_pacer(100, 8);
        indebted.record_disk_read(100, NOW);
        assert_eq!(indebted.max_io_bytes(0.0, NOW), 256 << 10);
    }

    #[test]
    fn io_is_large_while_full_memtables_slow_writers() {
        assert_eq!(build_pacer(100, 0).max_io_bytes(0.1, NOW), MAX_URGENT_IO_BYTES);
    }

    #[test]
    fn growing_debt_lifts_the_rate_despite_high_latency() {
        let rates = (4..8).map(|runs| build_pacer(50_000, runs).rate(TARGET, NOW).unwrap());
        assert!(rates.collect::<Vec<_>>().is_sorted());
        assert_eq!(build_pacer(50_000, 8).rate(TARGET, NOW), None);
    }

    #[test]
    fn pacing_ends_with_foreground_load() {
        let slow = build_pacer(50_000, 0);
        assert!(slow.rate(TARGET, NOW).is_some());
        assert_eq!(slow.rate(TARGET, NOW.after(LATENCY_MAX_AGE)), None);
    }

    #[test]
    fn short_pauses_accumulate_and_long_ones_are_cut() {
        let pacer = build_pacer(50_000, 0);
        let mut total = Duration::ZERO;
        for _ in 0..1_000 {
            let pause = pacer.compute_pause(1 << 10, TARGET, NOW).unwrap_or_default();
            assert!(pause.is_zero() || (MIN_PAUSE..=MAX_PAUSE).contains(&pause));
            total += pause;
        }
        let expected = Duration::from_secs_f64(f64::from(1_000 << 10) / MIN_RATE);
        assert!(expected.abs_diff(total) < MIN_PAUSE * 2, "{total:?}");
        assert_eq!(pacer.compute_pause(1 << 30, TARGET, NOW), Some(MAX_PAUSE));
    }
}
