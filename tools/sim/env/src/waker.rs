//! Wakers of simulated tasks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Wake;

/// Woken tasks that were not polled yet. A `Mutex`, because wakers must be `Send`; there is no
/// second thread.
#[derive(Default)]
pub(crate) struct ReadyQueue(Mutex<Vec<u64>>);

impl ReadyQueue {
    pub(crate) fn with_tasks<R>(&self, f: impl FnOnce(&mut Vec<u64>) -> R) -> R {
        f(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

pub(crate) struct TaskWaker {
    id: u64,
    is_queued: AtomicBool,
    ready: Arc<ReadyQueue>,
}

impl TaskWaker {
    pub(crate) fn new(id: u64, ready: &Arc<ReadyQueue>) -> Arc<Self> {
        Arc::new(TaskWaker { id, is_queued: AtomicBool::new(false), ready: Arc::clone(ready) })
    }

    /// A task that is woken during its poll is queued again.
    pub(crate) fn start_poll(&self) {
        self.is_queued.store(false, Ordering::Relaxed);
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::Relaxed) {
            self.ready.with_tasks(|ready| ready.push(self.id));
        }
    }
}
