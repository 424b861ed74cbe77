//! Runs jobs of one type on tasks that are reused.
//!
//! A request that waits for the disk has a future of several KiB. Allocating and moving that for a new
//! task takes a twentieth of the time of a read; a task of the pool builds it in place.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};

use coronet_lsm::env::{Env, TaskClass};

/// Further tasks end after their job. Above the reads that saturate a disk.
const MAX_IDLE_TASKS: usize = 256;

pub(super) trait Job: 'static {
    fn run(self) -> impl Future<Output = ()>;
}

/// Passes the next job to one idle task.
struct Mailbox<J> {
    job: Cell<Option<J>>,
    waker: RefCell<Waker>,
}

type IdleTasks<J> = RefCell<Vec<Rc<Mailbox<J>>>>;

/// No job waits for another. An idle task holds nothing of its last job, and ends with its executor.
pub(super) struct TaskPool<J>(Rc<IdleTasks<J>>);

impl<J: Job> TaskPool<J> {
    pub(super) fn new() -> Self {
        TaskPool(Rc::default())
    }

    pub(super) fn start(&self, env: &impl Env, job: J) {
        let idle = self.0.borrow_mut().pop();
        let Some(mailbox) = idle else {
            return env.spawn(TaskClass::Foreground, run_jobs(job, Rc::downgrade(&self.0)));
        };
        mailbox.job.set(Some(job));
        mailbox.waker.borrow().wake_by_ref();
    }
}

async fn run_jobs<J: Job>(mut job: J, idle: Weak<IdleTasks<J>>) {
    let mailbox = Rc::new(Mailbox { job: Cell::new(None), waker: Waker::noop().clone().into() });
    loop {
        job.run().await;
        match idle.upgrade().filter(|idle| idle.borrow().len() < MAX_IDLE_TASKS) {
            Some(idle) => idle.borrow_mut().push(Rc::clone(&mailbox)),
            None => return,
        }
        job = poll_fn(|cx| {
            mailbox.waker.borrow_mut().clone_from(cx.waker());
            mailbox.job.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use coronet_sim::{Sim, SimEnv};

    use super::*;

    struct Nap {
        env: SimEnv,
        millis: u64,
        ended: Rc<RefCell<Vec<u64>>>,
    }

    impl Job for Nap {
        async fn run(self) {
            self.env.sleep(Duration::from_millis(self.millis)).await;
            self.ended.borrow_mut().push(self.millis);
        }
    }

    fn run_naps(sim: &Sim, pool: &TaskPool<Nap>, env: &SimEnv, millis: &[u64]) -> Vec<u64> {
        let ended = Rc::<RefCell<Vec<u64>>>::default();
        for &millis in millis {
            pool.start(env, Nap { env: env.clone(), millis, ended: Rc::clone(&ended) });
        }
        sim.run_for(Duration::from_secs(1));
        Rc::into_inner(ended).unwrap().into_inner()
    }

    #[test]
    fn tasks_are_reused_and_a_slow_job_delays_no_other() {
        let sim = Sim::new(1);
        let (env, pool) = (sim.node_env("a"), TaskPool::new());
        assert_eq!(run_naps(&sim, &pool, &env, &[20, 10]), [10, 20]);
        assert_eq!(run_naps(&sim, &pool, &env, &[900, 800, 10]), [10, 800, 900]);
        assert_eq!(pool.0.borrow().len(), 3);
    }

    #[test]
    fn tasks_of_a_crowd_end() {
        let sim = Sim::new(1);
        let (env, pool) = (sim.node_env("a"), TaskPool::new());
        assert_eq!(run_naps(&sim, &pool, &env, &[10; 1000]).len(), 1000);
        assert_eq!(pool.0.borrow().len(), MAX_IDLE_TASKS);
    }
}
