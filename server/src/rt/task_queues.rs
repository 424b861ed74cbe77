//! glommio's task queues, one per task class, and their shares of the core.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::TaskClass;
use glommio::{Latency, Shares, SharesManager, TaskQueueHandle};

/// Time slice of a task queue. glommio notices its own timers only between slices; requests do not
/// wait for them, because long work calls `coop` far more often. Each slice costs a timer interrupt
/// and two system calls.
const TIME_SLICE: Duration = Duration::from_millis(4);

const FOREGROUND_SHARES: usize = 1000;
const FLUSH_SHARES: usize = 400;
const MIN_COMPACTION_SHARES: usize = 200;
const BACKGROUND_SHARES: usize = 50;

#[derive(Default)]
struct CompactionShares {
    /// 0 to 1.
    urgency: Cell<f64>,
}

impl SharesManager for CompactionShares {
    fn shares(&self) -> usize {
        let range = (FOREGROUND_SHARES - MIN_COMPACTION_SHARES) as f64;
        MIN_COMPACTION_SHARES + (range * self.urgency.get()) as usize
    }
}

pub(super) struct TaskQueues {
    foreground: TaskQueueHandle,
    flush: TaskQueueHandle,
    compaction: TaskQueueHandle,
    background: TaskQueueHandle,
    compaction_shares: Rc<CompactionShares>,
}

impl TaskQueues {
    /// Must run on the executor that gets the queues.
    pub(super) fn create() -> Self {
        // No I/O runs on glommio's rings, so the latency sets only the time slice.
        let queue = |shares, name: &str| {
            glommio::executor().create_task_queue(shares, Latency::Matters(TIME_SLICE), name)
        };
        let compaction_shares = Rc::new(CompactionShares::default());
        TaskQueues {
            foreground: queue(Shares::Static(FOREGROUND_SHARES), "foreground"),
            flush: queue(Shares::Static(FLUSH_SHARES), "flush"),
            compaction: queue(Shares::Dynamic(compaction_shares.clone()), "compaction"),
            background: queue(Shares::Static(BACKGROUND_SHARES), "background"),
            compaction_shares,
        }
    }

    pub(super) fn get(&self, class: TaskClass) -> TaskQueueHandle {
        match class {
            TaskClass::Foreground => self.foreground,
            TaskClass::Flush => self.flush,
            TaskClass::Compaction => self.compaction,
            TaskClass::Background => self.background,
        }
    }

    /// glommio reads the new share within 250 ms.
    pub(super) fn set_compaction_urgency(&self, urgency: f64) {
        self.compaction_shares.urgency.set(urgency);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_compactions_get_as_much_as_requests() {
        let shares = |urgency| CompactionShares { urgency: Cell::new(urgency) }.shares();
        assert_eq!([0.0, 0.5, 1.0].map(shares), [200, 600, FOREGROUND_SHARES]);
    }
}
