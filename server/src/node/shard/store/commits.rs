//! Writes that wait for their group commit.
//!
//! A write is applied when its request is executed and acknowledged when its commit is complete.
//! One queue and one task per sync mode handle all writes in order, because a task per write would
//! be too expensive at 100,000 writes per second.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Poll, Waker};

use coronet_lsm::env::Nanos;
use coronet_lsm::{Commit, Result, Seq};
use coronet_ring::Hlc;
use coronet_ring::rpc::operation::Verdict;

use super::hints::HintLocation;
use crate::node::{ClientReply, PendingReply};

struct PendingCommit<T, C> {
    commit: C,
    deadline: Nanos,
    /// `None` after a timeout that left nothing to notify.
    waiter: Option<T>,
}

/// Writes of one sync mode, in the order in which they were applied.
pub(super) struct CommitQueue<T, C = Commit> {
    pending: RefCell<VecDeque<PendingCommit<T, C>>>,
    /// Wakes the task that runs the queue; set while the queue is empty.
    idle_task: Cell<Option<Waker>>,
    is_closed: Cell<bool>,
}

/// A write that waits for its commit.
#[derive(Debug)]
pub(in crate::node::shard) struct ReplicaWrite {
    pub rpc_id: u64,
    /// The hint in the same batch, if any. Boxed, because every write moves through the queue.
    pub hint: Option<Box<HintLocation>>,
}

/// Notified once, when the commit of its write completes or times out.
#[derive(Debug)]
pub(in crate::node::shard) enum CommitWaiter {
    Client(Box<ClientAck>),
    /// The control core, for a write with several replicas.
    Replica(ReplicaWrite),
    Verdict(LoneVerdict),
    /// A replica request that has timed out: its hint becomes visible at the commit.
    Hint(Box<HintLocation>),
}

/// The result of an ordered write on the only replica.
#[derive(Debug)]
pub(in crate::node::shard) struct LoneVerdict {
    pub client: Box<ClientReply>,
    pub verdict: Box<Verdict>,
}

/// A reply to a write, to be sent at its commit.
#[derive(Debug)]
pub(in crate::node::shard) struct ClientAck {
    pub reply: PendingReply,
    pub hlc: Hlc,
    pub encoded_context: Vec<u8>,
}

impl<T, C> Default for CommitQueue<T, C> {
    fn default() -> Self {
        CommitQueue {
            pending: RefCell::default(),
            idle_task: Cell::default(),
            is_closed: Cell::default(),
        }
    }
}

impl<T, C: Future<Output = Result<Seq>> + Unpin> CommitQueue<T, C> {
    /// Callers push writes in the order in which the engine applied them.
    #[inline(always)]
    pub(super) fn push(&self, commit: C, deadline: Nanos, waiter: T) {
        let waiter = Some(waiter);
        self.pending.borrow_mut().push_back(PendingCommit { commit, deadline, waiter });
        self.wake_idle_task();
    }

    /// Makes [`CommitQueue::run`] return once the queue is empty.
    pub(super) fn close(&self) {
        self.is_closed.set(true);
        self.wake_idle_task();
    }

    fn wake_idle_task(&self) {
        if let Some(task) = self.idle_task.take() {
            task.wake();
        }
    }

    /// Calls `on_timeout` for each write whose deadline has passed. The write stays in the queue;
    /// what `on_timeout` returns waits for its commit without a deadline.
    pub(super) fn expire_waiters(&self, now: Nanos, mut on_timeout: impl FnMut(T) -> Option<T>) {
        let mut expired = Vec::new();
        for (at, write) in self.pending.borrow_mut().iter_mut().enumerate() {
            if write.deadline <= now {
                write.deadline = Nanos(u64::MAX);
                expired.extend(write.waiter.take().map(|waiter| (at, waiter)));
            }
        }
        for (at, waiter) in expired {
            // `on_timeout` may push further writes; they are appended, so `at` stays valid.
            let next_waiter = on_timeout(waiter);
            if let Some(write) = self.pending.borrow_mut().get_mut(at) {
                write.waiter = next_waiter;
            }
        }
    }

    /// Reports the commits in order until the queue is closed and empty.
    pub(super) async fn run(&self, mut on_commit: impl FnMut(T, Result<Seq>)) {
        poll_fn(|task| {
            loop {
                let mut pending = self.pending.borrow_mut();
                let Some(first) = pending.front_mut() else {
                    if self.is_closed.get() {
                        return Poll::Ready(());
                    }
                    self.idle_task.set(Some(task.waker().clone()));
                    return Poll::Pending;
                };
                let Poll::Ready(result) = Pin::new(&mut first.commit).poll(task) else {
                    return Poll::Pending;
                };
                let waiter = pending.pop_front().and_then(|first| first.waiter);
                drop(pending);
                if let Some(waiter) = waiter {
                    on_commit(waiter, result);
                }
            }
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::Ready;

    use super::*;

    /// A commit that completes when its flag is set.
    #[derive(Clone, Default)]
    struct ManualCommit(std::rc::Rc<Cell<bool>>);

    impl Future for ManualCommit {
        type Output = Result<Seq>;

        fn poll(self: Pin<&mut Self>, _: &mut std::task::Context<'_>) -> Poll<Result<Seq>> {
            if self.0.get() { Poll::Ready(Ok(Seq(1))) } else { Poll::Pending }
        }
    }

    /// Polls the queue once and returns the waiters that were notified.
    fn poll_notified<T, C>(queue: &CommitQueue<T, C>) -> Vec<T>
    where
        C: Future<Output = Result<Seq>> + Unpin,
    {
        let notified = RefCell::new(Vec::new());
        let run = queue.run(|waiter, result| {
            assert!(result.is_ok());
            notified.borrow_mut().push(waiter);
        });
        let _ = std::pin::pin!(run).poll(&mut std::task::Context::from_waker(Waker::noop()));
        notified.take()
    }

    #[test]
    fn expired_waiter_is_notified_once_at_commit() {
        let queue = CommitQueue::default();
        let commit = ManualCommit::default();
        queue.push(commit.clone(), Nanos(10), "client");
        queue.push(commit.clone(), Nanos(10), "replica");
        queue.push(commit.clone(), Nanos(11), "in time");
        let mut expired = Vec::new();
        for now in [9, 10, 10] {
            queue.expire_waiters(Nanos(now), |waiter| {
                expired.push(waiter);
                (waiter == "replica").then_some("hint")
            });
        }
        assert_eq!(expired, ["client", "replica"]);
        assert_eq!(poll_notified(&queue), Vec::<&str>::new());
        commit.0.set(true);
        assert_eq!(poll_notified(&queue), ["hint", "in time"]);
    }

    #[test]
    fn push_during_expiry_preserves_the_order() {
        let queue = CommitQueue::<_, Ready<Result<Seq>>>::default();
        let commit = || std::future::ready(Ok(Seq(1)));
        queue.push(commit(), Nanos(10), 0);
        queue.push(commit(), Nanos(10), 1);
        queue.expire_waiters(Nanos(10), |waiter| {
            queue.push(commit(), Nanos(20), 5);
            (waiter == 1).then_some(2)
        });
        assert_eq!(poll_notified(&queue), [2, 5, 5]);
    }
}
