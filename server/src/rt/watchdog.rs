//! Thread that wakes executors which park although they have runnable tasks.
//!
//! glommio 0.9.0 has this defect: its scheduler reports "nothing ran" both if no task was runnable
//! and if it was preempted before it ran one. Only a wake-up from another thread helps. Every
//! millisecond this thread wakes a task on each active core whose driver has made no turn since the
//! last check. A core that blocks in its own ring reports itself idle; if all are idle, the thread
//! sleeps.

use std::future::poll_fn;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Poll, Waker};
use std::thread::{self, JoinHandle, Thread};
use std::time::Duration;

use crossbeam_utils::CachePadded;

const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// Bounds the delay if an unpark is lost while all cores are idle.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks continue for 5 s after a core's last step, because its executor may park while it ends.
const FINAL_CHECKS: u32 = 5_000;

/// State that a core shares with the watchdog thread.
pub(super) struct WatchdogHandle {
    active: CachePadded<AtomicBool>,
    turns: CachePadded<AtomicU64>,
    /// The thread woke the core's task and glommio has not polled it yet.
    pending: CachePadded<AtomicBool>,
    ended: AtomicBool,
    waker: Mutex<Option<Waker>>,
    thread: Arc<OnceLock<Thread>>,
}

impl WatchdogHandle {
    fn new(thread: Arc<OnceLock<Thread>>) -> Self {
        Self {
            // The executor can park wrongly from its first step on.
            active: CachePadded::new(AtomicBool::new(true)),
            turns: CachePadded::default(),
            pending: CachePadded::default(),
            ended: AtomicBool::new(false),
            waker: Mutex::new(None),
            thread,
        }
    }

    pub(super) fn record_turn(&self) {
        // Only this core writes the counter, so no read-modify-write is needed.
        self.turns.store(self.turns.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
    }

    /// Called while the core works or depends on glommio to be scheduled.
    pub(super) fn set_active(&self) {
        if !self.active.load(Ordering::Relaxed) {
            self.active.store(true, Ordering::Release);
            if let Some(thread) = self.thread.get() {
                thread.unpark();
            }
        }
    }

    /// Called when the core blocks in its own ring and none of its tasks is runnable.
    pub(super) fn set_idle(&self) {
        if self.active.load(Ordering::Relaxed) {
            self.active.store(false, Ordering::Release);
        }
    }

    /// Whether the driver must let glommio poll the wake task, so that wake-ups do not accumulate.
    pub(super) fn has_pending_wake(&self) -> bool {
        self.pending.load(Ordering::Relaxed)
    }

    /// Called at the core's last step; checks continue for 5 s.
    pub(super) fn finish(&self) {
        self.set_active();
        self.ended.store(true, Ordering::Release);
    }

    /// Makes the calling task the one that is woken, until [`Self::run_wake_task`] replaces it.
    /// Must be the core's first step.
    pub(super) async fn register(&self) {
        poll_fn(|cx| {
            *lock_waker(&self.waker) = Some(cx.waker().clone());
            Poll::Ready(())
        })
        .await;
    }

    /// Calls `on_wake` at each wake-up. Never completes, so it needs a task of its own.
    pub(super) async fn run_wake_task(self: Arc<Self>, on_wake: impl Fn()) {
        poll_fn(|cx| {
            self.pending.store(false, Ordering::Relaxed);
            *lock_waker(&self.waker) = Some(cx.waker().clone());
            on_wake();
            Poll::<()>::Pending
        })
        .await;
    }

    fn wake(&self) {
        self.pending.store(true, Ordering::Relaxed);
        if let Some(waker) = lock_waker(&self.waker).as_ref() {
            waker.wake_by_ref();
        }
    }
}

fn lock_waker(waker: &Mutex<Option<Waker>>) -> MutexGuard<'_, Option<Waker>> {
    waker.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Stops the thread when dropped.
pub(super) struct Watchdog {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    /// Starts the thread and returns a handle per core.
    pub(super) fn start(cores: usize) -> io::Result<(Self, Vec<Arc<WatchdogHandle>>)> {
        let thread_slot = Arc::new(OnceLock::new());
        let handles: Vec<_> =
            (0..cores).map(|_| Arc::new(WatchdogHandle::new(Arc::clone(&thread_slot)))).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let watched = handles.clone();
        let stopped = Arc::clone(&stop);
        let thread = thread::Builder::new().name("watchdog".into()).spawn(move || {
            run_checks(&watched, &stopped);
        })?;
        let _ = thread_slot.set(thread.thread().clone());
        Ok((Self { stop, thread: Some(thread) }, handles))
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

fn run_checks(handles: &[Arc<WatchdogHandle>], stop: &AtomicBool) {
    let mut seen = vec![(u64::MAX, 0u32); handles.len()];
    while !stop.load(Ordering::Acquire) {
        let mut any_active = false;
        for (handle, (turns, final_checks)) in handles.iter().zip(&mut seen) {
            if handle.ended.load(Ordering::Acquire) {
                *final_checks += 1;
            }
            if !handle.active.load(Ordering::Acquire) || *final_checks > FINAL_CHECKS {
                continue;
            }
            any_active = true;
            let current = handle.turns.load(Ordering::Relaxed);
            if *turns == current {
                handle.wake();
            }
            *turns = current;
        }
        thread::park_timeout(if any_active { CHECK_INTERVAL } else { IDLE_CHECK_INTERVAL });
    }
}
