//! Write delay and write stall: the pause after each commit group.

use super::debt::{CompactionDebt, SLOWDOWN_RATIO};
use crate::{KeyspaceId, Options, Seq};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

/// Scale of the commit rate, bytes per second: half of it applies at a pressure of 1/2.
const BASE_RATE: f64 = 256.0 * 1024.0 * 1024.0;
/// Commit rate of a write stall, bytes per second.
const MIN_RATE: f64 = 256.0 * 1024.0;
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// Ratio of a level to its capacity at which deep levels slow writers the most.
const MAX_SLOWDOWN_RATIO: f64 = 7.0;
/// Deep levels alone never stall writes.
const MAX_DEEP_PRESSURE: f64 = 0.9;

/// Inputs of the throttle for one keyspace.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WritePressure {
    /// Excludes inherited debt, which does not slow writers.
    pub debt: CompactionDebt,
    pub immutable_memtables: usize,
    /// Fill of the active memtable; 1.0 is full.
    pub active_fill: f64,
    /// Newest entry of the immutable memtables. Commits up to it are never delayed: the flush that
    /// relieves the pressure waits for them.
    pub immutable_through: Seq,
}

/// Slows commits: the engine updates the pressure, the WAL writer pauses accordingly.
#[derive(Debug, Default)]
pub(crate) struct WriteThrottle {
    /// Pressure and newest exempt entry of each keyspace.
    keyspaces: RefCell<BTreeMap<KeyspaceId, (f64, Seq)>>,
    /// Highest pressure of all keyspaces.
    pressure: Cell<f64>,
    exempt_through: Cell<Seq>,
}

impl WriteThrottle {
    pub fn update(&self, keyspace: KeyspaceId, input: &WritePressure, options: &Options) {
        let slowdown = input.debt.level0_slowdown(options.l0_slowdown);
        // Memtables count as the runs they will be, so the delay grows smoothly and in time.
        let runs = (input.debt.level0_runs + input.immutable_memtables) as f64
            + input.active_fill.min(1.0);
        let range = options.l0_delay_runs();
        let level0 = (runs - slowdown as f64) / range as f64;
        let can_rotate = input.immutable_memtables < options.max_immutable_memtables;
        let memory = if can_rotate { 0.0 } else { input.active_fill };
        let deep =
            (input.debt.level_ratio - SLOWDOWN_RATIO) / (MAX_SLOWDOWN_RATIO - SLOWDOWN_RATIO);
        let pressure = level0.max(memory).max(deep.min(MAX_DEEP_PRESSURE)).clamp(0.0, 1.0);
        // Writes under pressure search all entries, so idle keyspaces have none.
        if pressure == 0.0 && input.immutable_through == Seq(0) {
            return self.remove(keyspace);
        }
        self.keyspaces.borrow_mut().insert(keyspace, (pressure, input.immutable_through));
        self.update_maxima();
    }

    pub fn remove(&self, keyspace: KeyspaceId) {
        self.keyspaces.borrow_mut().remove(&keyspace);
        self.update_maxima();
    }

    fn update_maxima(&self) {
        let keyspaces = self.keyspaces.borrow();
        let pressure = keyspaces.values().map(|(pressure, _)| *pressure).fold(0.0, f64::max);
        self.pressure.set(pressure);
        self.exempt_through.set(keyspaces.values().map(|(_, seq)| *seq).max().unwrap_or_default());
    }

    /// Whether a flush waits for the commit group that starts at `first`.
    pub fn is_exempt(&self, first: Seq) -> bool {
        first <= self.exempt_through.get()
    }

    /// Whether writes are stalled: commits run at the minimum rate.
    pub fn is_stalled(&self) -> bool {
        self.pressure.get() >= 1.0
    }

    /// The pause that follows a commit of `bytes`.
    pub fn compute_pause(&self, bytes: usize) -> Duration {
        let pressure = self.pressure.get();
        if pressure <= 0.0 {
            return Duration::ZERO;
        }
        let headroom = 1.0 - pressure;
        let pause = bytes as f64 / (BASE_RATE * headroom * headroom / pressure).max(MIN_RATE);
        Duration::from_secs_f64(pause).min(MAX_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_throttle(input: WritePressure) -> WriteThrottle {
        let throttle = WriteThrottle::default();
        throttle.update(KeyspaceId::DEFAULT, &input, &Options::default());
        throttle
    }

    fn build_level0_pressure(runs: usize) -> WritePressure {
        let debt =
            CompactionDebt { level0_runs: runs, level0_trigger: 4, ..CompactionDebt::default() };
        WritePressure { debt, ..WritePressure::default() }
    }

    #[test]
    fn pause_grows_smoothly_with_level0() {
        let options = Options::default();
        let mut last = Duration::ZERO;
        for runs in 0..options.l0_stop {
            let throttle = build_throttle(build_level0_pressure(runs));
            let pause = throttle.compute_pause(1 << 20);
            assert!(pause >= last, "{runs} runs: {pause:?}");
            assert!(!throttle.is_stalled(), "{runs} runs");
            assert_eq!(pause.is_zero(), runs <= options.l0_slowdown);
            last = pause;
        }
        let full = build_throttle(build_level0_pressure(options.l0_stop));
        assert!(full.is_stalled());
        assert!(full.compute_pause(1 << 20) >= last);
    }

    #[test]
    fn writes_stall_before_memtables_can_fill_level0() {
        let input = build_level0_pressure(Options::default().l0_stop - 2);
        let throttles = [0.0, 0.5, 1.0].map(|active_fill| {
            build_throttle(WritePressure { immutable_memtables: 1, active_fill, ..input })
        });
        assert!(throttles[0].compute_pause(1 << 20) < throttles[1].compute_pause(1 << 20));
        assert_eq!(throttles.map(|throttle| throttle.is_stalled()), [false, false, true]);
    }

    #[test]
    fn entries_that_a_flush_waits_for_are_exempt() {
        let throttle = build_throttle(WritePressure {
            immutable_memtables: 2,
            active_fill: 1.5,
            immutable_through: Seq(10),
            ..WritePressure::default()
        });
        assert!(throttle.is_stalled());
        assert!(throttle.is_exempt(Seq(10)));
        assert!(!throttle.is_exempt(Seq(11)));
        throttle.update(KeyspaceId(1), &WritePressure::default(), &Options::default());
        assert!(throttle.is_stalled(), "the keyspace with the highest pressure decides");
        throttle.remove(KeyspaceId::DEFAULT);
        assert!(!throttle.is_stalled());
        assert!(!throttle.is_exempt(Seq(10)));
    }
}
