//! Write delay and write stall: the pause after each commit group.

use super::debt::{CompactionDebt, MAX_SLOWDOWN_RATIO, SLOWDOWN_RATIO, discount_pressure};
use crate::env::Nanos;
use crate::{KeyspaceId, Options, Seq};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

/// At a debt pressure of 1/2, a committed byte waits as long as the compaction of 8 bytes takes.
/// That is about what it will cost, so saturating writers settle there, on any machine.
const HALF_PRESSURE_PRICE: f64 = 8.0;
/// Weight of the earlier steps in the speed of compactions.
const STEP_DECAY: f64 = 7.0 / 8.0;
/// Bytes per second: the speed of compactions before their first step, and twice the commit rate at
/// a memory pressure of 1/2.
const BASE_RATE: f64 = 256.0 * 1024.0 * 1024.0;
/// Commit rate of a write stall, bytes per second.
const MIN_RATE: f64 = 256.0 * 1024.0;
const MAX_PAUSE: Duration = Duration::from_millis(500);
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
    /// Newest entry of the immutable memtables. Commits up to it are not delayed for memory: the
    /// flush that frees some waits for them.
    pub immutable_through: Seq,
}

/// Each from 0 to 1.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Pressures {
    debt: f64,
    memory: f64,
    exempt_through: Seq,
}

impl Pressures {
    fn max(self, other: &Pressures) -> Pressures {
        Pressures {
            debt: self.debt.max(other.debt),
            memory: self.memory.max(other.memory),
            exempt_through: self.exempt_through.max(other.exempt_through),
        }
    }
}

/// Slows commits: the engine updates the pressure, the WAL writer pauses accordingly.
#[derive(Debug, Default)]
pub(crate) struct WriteThrottle {
    keyspaces: RefCell<BTreeMap<KeyspaceId, Pressures>>,
    /// The maxima of all keyspaces.
    pressures: Cell<Pressures>,
    /// The memory pressure of all keyspaces together.
    shared_fill: Cell<f64>,
    /// Decaying sums over the steps of compactions.
    compacted_bytes: Cell<f64>,
    compaction_seconds: Cell<f64>,
    /// Bytes and time of the last commit group.
    last_commit: Cell<(usize, Nanos)>,
}

impl WriteThrottle {
    pub fn update(&self, keyspace: KeyspaceId, input: &WritePressure, options: &Options) {
        let slowdown = input.debt.level0_slowdown(options.l0_slowdown);
        // Memtables count as the runs they will be, so the delay grows smoothly and in time.
        let runs = (input.debt.level0_runs + input.immutable_memtables) as f64
            + input.active_fill.min(1.0);
        let range = options.l0_delay_runs();
        let level0 =
            discount_pressure((runs - slowdown as f64) / range as f64, input.debt.level0_done);
        let deep =
            (input.debt.level_ratio - SLOWDOWN_RATIO) / (MAX_SLOWDOWN_RATIO - SLOWDOWN_RATIO);
        let can_rotate = input.immutable_memtables < options.max_immutable_memtables;
        let pressures = Pressures {
            debt: level0.max(deep.min(MAX_DEEP_PRESSURE)).clamp(0.0, 1.0),
            memory: if can_rotate { 0.0 } else { input.active_fill.min(1.0) },
            exempt_through: input.immutable_through,
        };
        // Writes under pressure search all entries, so idle keyspaces have none.
        if pressures == Pressures::default() {
            return self.remove(keyspace);
        }
        self.keyspaces.borrow_mut().insert(keyspace, pressures);
        self.update_maxima();
    }

    pub fn remove(&self, keyspace: KeyspaceId) {
        self.keyspaces.borrow_mut().remove(&keyspace);
        self.update_maxima();
    }

    /// The fill of all active memtables while none may become immutable; otherwise 0.
    pub fn set_shared_fill(&self, fill: f64) {
        self.shared_fill.set(fill.min(1.0));
        self.update_maxima();
    }

    fn update_maxima(&self) {
        let shared = Pressures { memory: self.shared_fill.get(), ..Pressures::default() };
        self.pressures.set(self.keyspaces.borrow().values().fold(shared, Pressures::max));
    }

    /// Records a step of a compaction, which has read `bytes`.
    pub fn record_step(&self, bytes: u64, time: Duration) {
        self.compacted_bytes.update(|sum| sum * STEP_DECAY + bytes as f64);
        self.compaction_seconds.update(|sum| sum * STEP_DECAY + time.as_secs_f64());
    }

    pub fn record_commit(&self, bytes: usize, now: Nanos) {
        self.last_commit.set((bytes, now));
    }

    /// From 0, at which no commit is delayed, to 1.
    pub fn pressure(&self) -> f64 {
        let Pressures { debt, memory, .. } = self.pressures.get();
        debt.max(memory)
    }

    /// Whether writes are stalled: commits run at the minimum rate.
    pub fn is_stalled(&self) -> bool {
        self.pressure() >= 1.0
    }

    /// How long the commit group that starts at `first` still has to wait, at the present pressure.
    pub fn compute_delay(&self, first: Seq, now: Nanos) -> Duration {
        let Pressures { debt, memory, exempt_through } = self.pressures.get();
        let memory = if first <= exempt_through { 0.0 } else { memory };
        if debt <= 0.0 && memory <= 0.0 {
            return Duration::ZERO;
        }
        // A pressure of 0 gives an infinite rate.
        let for_debt = self.compaction_rate() * (1.0 - debt) / (HALF_PRESSURE_PRICE * debt);
        let for_memory = BASE_RATE * (1.0 - memory) * (1.0 - memory) / memory;
        let (bytes, committed_at) = self.last_commit.get();
        let seconds = bytes as f64 / for_debt.min(for_memory).max(MIN_RATE);
        committed_at.after(Duration::from_secs_f64(seconds).min(MAX_PAUSE)).since(now)
    }

    /// Bytes per second.
    fn compaction_rate(&self) -> f64 {
        let (bytes, seconds) = (self.compacted_bytes.get(), self.compaction_seconds.get());
        if bytes > 0.0 && seconds > 0.0 { bytes / seconds } else { BASE_RATE }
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

    /// The pause of the group that starts at `first`, after one of 1 MiB.
    fn measure_pause(throttle: &WriteThrottle, first: u64) -> Duration {
        throttle.record_commit(1 << 20, Nanos(0));
        throttle.compute_delay(Seq(first), Nanos(0))
    }

    #[test]
    fn pause_follows_the_speed_of_compactions() {
        let throttle = build_throttle(build_level0_pressure(11));
        for millis in [10, 40] {
            (0..200).for_each(|_| throttle.record_step(1 << 20, Duration::from_millis(millis)));
            let expected = Duration::from_millis(8 * millis);
            assert!(measure_pause(&throttle, 1).abs_diff(expected) < expected / 100);
        }
    }

    #[test]
    fn pause_grows_smoothly_with_level0() {
        let options = Options::default();
        let mut last = Duration::ZERO;
        for runs in 0..options.l0_stop {
            let throttle = build_throttle(build_level0_pressure(runs));
            let pause = measure_pause(&throttle, 1);
            assert!(pause >= last, "{runs} runs: {pause:?}");
            assert!(!throttle.is_stalled(), "{runs} runs");
            assert_eq!(pause.is_zero(), runs <= options.l0_slowdown);
            last = pause;
        }
        let full = build_throttle(build_level0_pressure(options.l0_stop));
        assert!(full.is_stalled());
        assert!(measure_pause(&full, 1) >= last);
    }

    #[test]
    fn writes_stall_before_memtables_can_fill_level0() {
        let input = build_level0_pressure(Options::default().l0_stop - 2);
        let throttles = [0.0, 0.5, 1.0].map(|active_fill| {
            build_throttle(WritePressure { immutable_memtables: 1, active_fill, ..input })
        });
        assert!(measure_pause(&throttles[0], 1) < measure_pause(&throttles[1], 1));
        assert_eq!(throttles.map(|throttle| throttle.is_stalled()), [false, false, true]);
    }

    #[test]
    fn entries_that_a_flush_waits_for_are_delayed_only_for_debt() {
        let throttle = build_throttle(WritePressure {
            immutable_memtables: 2,
            active_fill: 1.5,
            immutable_through: Seq(10),
            ..WritePressure::default()
        });
        assert!(throttle.is_stalled());
        assert_eq!(measure_pause(&throttle, 10), Duration::ZERO);
        assert_eq!(measure_pause(&throttle, 11), MAX_PAUSE);
        throttle.update(KeyspaceId(1), &build_level0_pressure(11), &Options::default());
        assert!(measure_pause(&throttle, 10) > Duration::ZERO);
        throttle.update(KeyspaceId(1), &WritePressure::default(), &Options::default());
        assert!(throttle.is_stalled(), "the keyspace with the highest pressure decides");
        throttle.remove(KeyspaceId::DEFAULT);
        assert!(!throttle.is_stalled());
        assert_eq!(measure_pause(&throttle, 11), Duration::ZERO);
    }
}
