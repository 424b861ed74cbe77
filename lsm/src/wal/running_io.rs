//! Numbers the writes and syncs of the WAL, so that a caller can tell a hanging disk from a busy one.

use std::cell::Cell;

/// One write and one sync can run at a time.
#[derive(Default)]
pub(super) struct RunningIo {
    started: Cell<u64>,
    write: Cell<Option<u64>>,
    sync: Cell<Option<u64>>,
}

impl RunningIo {
    pub fn start_write(&self) {
        self.write.set(Some(self.take_number()));
    }

    pub fn end_write(&self) {
        self.write.set(None);
    }

    pub fn start_sync(&self) {
        self.sync.set(Some(self.take_number()));
    }

    pub fn end_sync(&self) {
        self.sync.set(None);
    }

    pub fn find_oldest(&self) -> Option<u64> {
        [self.write.get(), self.sync.get()].into_iter().flatten().min()
    }

    fn take_number(&self) -> u64 {
        self.started.replace(self.started.get() + 1)
    }
}
