//! Counts runnable tasks and implements the cooperative yield.
//!
//! The driver must know whether a task is runnable: if none is, it blocks in its own ring, which
//! costs several times less than glommio's sleep. Each task therefore has a waker of ours that
//! counts it from wake-up to poll. This also limits glommio's waker count, which has 16 bits, to
//! one per task.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};

use coronet_lsm::env::TaskClass;

use super::core::Core;

/// glommio boxes a future of 2 KiB or more, and [`track_runnable`] holds its task twice.
const MIN_BOXED_TASK_BYTES: usize = 1024;

/// Number of runnable tasks. Atomic only because `Waker` must be `Send`; one thread uses it.
#[derive(Default)]
pub(super) struct RunnableCount(AtomicUsize);

impl RunnableCount {
    pub(super) fn has_tasks(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn remove(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

struct TaskWaker {
    /// The task is counted as runnable. Stays set when the task ends, so that later wake-ups do not
    /// count.
    queued: AtomicBool,
    inner: OnceLock<Waker>,
    runnable: Arc<RunnableCount>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            self.runnable.add();
            if let Some(inner) = self.inner.get() {
                inner.wake_by_ref();
            }
        }
    }
}

/// Removes a task from the count when it ends or is dropped.
struct RunnableGuard(Arc<TaskWaker>);

impl Drop for RunnableGuard {
    fn drop(&mut self) {
        if self.0.queued.swap(true, Ordering::Relaxed) {
            self.0.runnable.remove();
        }
    }
}

/// glommio's task is compiled twice for each type of future. So the large futures, which it would
/// box anyway, share one type.
pub(super) fn spawn_detached<F>(core: &Rc<Core>, class: TaskClass, task: F)
where
    F: Future<Output = ()> + 'static,
{
    if const { size_of::<F>() >= MIN_BOXED_TASK_BYTES } {
        spawn_tracked::<Pin<Box<dyn Future<Output = ()>>>>(core, class, Box::pin(task));
    } else {
        spawn_tracked(core, class, task);
    }
}

#[inline(never)]
fn spawn_tracked<F: Future<Output = ()> + 'static>(core: &Rc<Core>, class: TaskClass, task: F) {
    match glommio::spawn_local_into(track_runnable(core, task), core.queues.get(class)) {
        Ok(task) => drop(task.detach()),
        // Task queues live as long as their executor.
        Err(error) => unreachable!("a task queue of this executor is closed: {error}"),
    }
}

/// Runs `task` and counts it while it is runnable.
pub(super) fn track_runnable<T, F>(core: &Rc<Core>, task: F) -> impl Future<Output = T> + use<T, F>
where
    F: Future<Output = T>,
{
    let core = Rc::clone(core);
    core.runnable.add();
    let guard = RunnableGuard(Arc::new(TaskWaker {
        queued: AtomicBool::new(true),
        inner: OnceLock::new(),
        runnable: Arc::clone(&core.runnable),
    }));
    async move {
        // Dropped after `guard`: a driver that parked for this task must run again.
        let _last = WakeDriverOnDrop(Rc::clone(&core));
        let guard = guard;
        let mut task = pin!(task);
        let waker = Waker::from(Arc::clone(&guard.0));
        poll_fn(|cx| {
            let wake = &guard.0;
            wake.inner.get_or_init(|| cx.waker().clone());
            if wake.queued.swap(false, Ordering::Relaxed) {
                wake.runnable.remove();
            }
            let polled =
                core.run_task_steps(|| task.as_mut().poll(&mut Context::from_waker(&waker)));
            wake_driver_if_needed(&core);
            polled
        })
        .await
    }
}

struct WakeDriverOnDrop(Rc<Core>);

impl Drop for WakeDriverOnDrop {
    fn drop(&mut self) {
        wake_driver_if_needed(&self.0);
    }
}

/// Wakes a parked driver if it has work or no task is runnable, because a core sleeps only in its
/// driver.
fn wake_driver_if_needed(core: &Core) {
    if core.driver_waker.is_parked() && (!core.runnable.has_tasks() || core.has_driver_work()) {
        core.driver_waker.wake();
    }
}

/// Implements [`coronet_lsm::env::Env::coop`]: lets the driver run first if it has work. glommio
/// does not know our ring and would not preempt the task for it.
pub(super) async fn coop(core: &Core) {
    // Even if the task continues, no request has waited longer than this step.
    core.finish_task_step();
    if !core.driver_waker.is_parked() || core.has_driver_work() {
        core.driver_waker.wake();
        glommio::executor().yield_task_queue_now().await;
    } else {
        glommio::yield_if_needed().await;
    }
}
