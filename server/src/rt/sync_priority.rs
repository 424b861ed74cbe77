//! Keeps a saturated core from delaying syncs (`docs/decisions/0090-the-machine.md`).
//!
//! A kernel thread completes a sync, on the CPU of the core or of the disk's interrupt. Beside a
//! thread that never sleeps it waits for the scheduler's next tick, so a saturated core yields its
//! CPU. A commit also takes two turns of the driver, so such a core cuts its turns short.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coronet_lsm::env::{Nanos, PAGE_BYTES};
use rustix::time::{ClockId, clock_gettime};

/// Time between two yields, and the time for input in a short turn.
pub(super) const SLICE: Duration = Duration::from_micros(50);
/// Four ticks of a usual scheduler, so that a core that shares its CPU sees its real share.
const REVIEW_INTERVAL: Duration = Duration::from_millis(16);
/// Below this share of its CPU a core sleeps often, or would yield to another busy program.
const MIN_CPU_PERCENT: u32 = 60;
/// After a sync, further ones are expected for this long.
const SYNC_HORIZON: Duration = Duration::from_secs(1);
/// Above 16 MB/s of synced writes, short turns would spend the core on many small commit groups.
const MAX_SYNCED_BYTES_PER_MICRO: u128 = 16;
/// A longer yield has gone to another program, not to the kernel.
const MAX_YIELD_TIME: Duration = Duration::from_millis(1);
/// Other programs get at most 1/16 of the time through long yields.
const PAUSE_PER_LONG_YIELD: u32 = 16;

/// Of the calling thread.
pub(super) fn read_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

#[derive(Default)]
pub(super) struct SyncPriority {
    reviewed_at: Cell<Nanos>,
    cpu_time: Cell<Duration>,
    has_synced: Cell<bool>,
    /// Of the synced writes since the last review, without the page that even the smallest takes.
    synced_bytes: Cell<Option<usize>>,
    small_commits_until: Cell<Nanos>,
    is_active: Cell<bool>,
    next_yield: Cell<Nanos>,
}

impl SyncPriority {
    /// `written` is the length of a synced write, `None` for a sync alone.
    pub(super) fn record_sync(&self, written: Option<usize>) {
        self.has_synced.set(true);
        if let Some(bytes) = written {
            let before = self.synced_bytes.get().unwrap_or(0);
            self.synced_bytes.set(Some(before + bytes.saturating_sub(PAGE_BYTES)));
        }
    }

    /// All cores share `syncs_until`, because the sync of one may complete on the CPU of another.
    pub(super) fn review_if_due(&self, now: Nanos, syncs_until: &AtomicU64) {
        if now.since(self.reviewed_at.get()) >= REVIEW_INTERVAL {
            self.review(now, read_cpu_time(), syncs_until);
        }
    }

    fn review(&self, now: Nanos, cpu_time: Duration, syncs_until: &AtomicU64) {
        let elapsed = now.since(self.reviewed_at.replace(now));
        let busy = cpu_time.saturating_sub(self.cpu_time.replace(cpu_time));
        let horizon = now.after(SYNC_HORIZON);
        if self.has_synced.take() {
            syncs_until.store(horizon.0, Ordering::Relaxed);
        }
        if let Some(bytes) = self.synced_bytes.take() {
            let is_small = bytes as u128 <= elapsed.as_micros() * MAX_SYNCED_BYTES_PER_MICRO;
            self.small_commits_until.set(if is_small { horizon } else { now });
        }
        let is_saturated = busy * 100 >= elapsed * MIN_CPU_PERCENT;
        self.is_active.set(is_saturated && now.0 < syncs_until.load(Ordering::Relaxed));
    }

    pub(super) fn has_short_turns(&self) -> bool {
        self.is_active.get() && self.reviewed_at.get() < self.small_commits_until.get()
    }

    pub(super) fn is_yield_due(&self, now: Nanos) -> bool {
        self.is_active.get() && now >= self.next_yield.get()
    }

    pub(super) fn record_yield(&self, start: Nanos, end: Nanos) {
        let away = end.since(start);
        let pause = if away > MAX_YIELD_TIME { away * PAUSE_PER_LONG_YIELD } else { SLICE };
        self.next_yield.set(end.after(pause.min(SYNC_HORIZON)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets 100 ms pass. Returns whether the core then yields, and whether it has short turns.
    fn run(core: &SyncPriority, busy_percent: u64, shared: &AtomicU64) -> (bool, bool) {
        let now = core.reviewed_at.get().after(Duration::from_millis(100));
        core.review(now, core.cpu_time.get() + Duration::from_millis(busy_percent), shared);
        (core.is_yield_due(now), core.has_short_turns())
    }

    #[test]
    fn only_a_saturated_core_with_recent_syncs_gives_way() {
        let (core, shared) = Default::default();
        assert_eq!(run(&core, 100, &shared), (false, false));
        core.record_sync(Some(PAGE_BYTES));
        assert_eq!(run(&core, 50, &shared), (false, false));
        (0..9).for_each(|_| assert_eq!(run(&core, 100, &shared), (true, true)));
        assert_eq!(run(&core, 100, &shared), (false, false));
    }

    #[test]
    fn large_commits_and_those_of_other_cores_leave_turns_whole() {
        let (writer, other, shared): (SyncPriority, _, _) = Default::default();
        writer.record_sync(Some(2 << 20));
        assert_eq!(run(&writer, 100, &shared), (true, false));
        assert_eq!(run(&other, 100, &shared), (true, false));
    }

    #[test]
    fn yield_to_another_program_suspends_yields() {
        let core = SyncPriority { is_active: true.into(), ..SyncPriority::default() };
        core.record_yield(Nanos(0), Nanos(4_000_000));
        assert!(!core.is_yield_due(Nanos(67_000_000)) && core.is_yield_due(Nanos(68_000_000)));
    }
}
