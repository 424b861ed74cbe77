//! Bounds the reads of one feed that run at the same time.

use std::cell::Cell;
use std::time::Duration;

use coronet_lsm::env::Nanos;

/// Bounds the memory of the chunks that one core fills for one keyspace.
const MAX_RUNNING_READS: usize = 256;
/// Reads are refused once none has finished for 1 s, so that coordinators need not wait for a disk
/// that hangs.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(in crate::node::shard) struct RunningReads {
    count: Cell<usize>,
    last_progress: Cell<Nanos>,
}

impl RunningReads {
    pub fn admit_read(&self, now: Nanos) -> bool {
        if self.count.get() == 0 {
            self.last_progress.set(now);
        }
        let is_admitted = self.count.get() < MAX_RUNNING_READS
            && now.since(self.last_progress.get()) < STALL_TIMEOUT;
        self.count.update(|count| count + usize::from(is_admitted));
        is_admitted
    }

    pub fn finish_read(&self, now: Nanos) {
        self.count.update(|count| count - 1);
        self.last_progress.set(now);
    }
}
