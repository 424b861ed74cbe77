//! Wakes tasks of the same core: a change counter, and an outcome shared by many waiters.

use crate::env::Env;
use crate::{Result, Seq};
use smallvec::SmallVec;
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// A counter whose changes tasks can wait for.
///
/// Take [`Signal::epoch`], check the condition, then await [`Signal::wait_changed`] with that
/// epoch: no notification in between is lost.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    epoch: Cell<u64>,
    wakers: RefCell<Vec<Waker>>,
}

impl Signal {
    pub fn epoch(&self) -> u64 {
        self.epoch.get()
    }

    #[inline]
    pub fn notify(&self) {
        self.epoch.set(self.epoch.get() + 1);
        if !self.wakers.borrow().is_empty() {
            self.wake_all();
        }
    }

    fn wake_all(&self) {
        let mut wakers = self.wakers.take();
        wakers.drain(..).for_each(Waker::wake);
        // The list retains its memory, and a task that has begun to wait meanwhile.
        wakers.append(&mut self.wakers.borrow_mut());
        self.wakers.replace(wakers);
    }

    /// Completes once the epoch differs from `since`.
    pub fn wait_changed(&self, since: u64) -> impl Future<Output = ()> + '_ {
        std::future::poll_fn(move |cx| {
            if self.epoch.get() != since {
                return Poll::Ready(());
            }
            let mut wakers = self.wakers.borrow_mut();
            if !wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
                wakers.push(cx.waker().clone());
            }
            Poll::Pending
        })
    }

    /// Like [`Signal::wait_changed`], but also completes after `timeout`.
    pub async fn wait_changed_within<E: Env>(&self, env: &E, since: u64, timeout: Duration) {
        let changed = pin!(self.wait_changed(since));
        let timeout = pin!(env.sleep(timeout));
        futures_util::future::select(changed, timeout).await;
    }
}

/// The outcome of a commit group: one allocation for all of its writes.
#[derive(Debug, Default)]
pub(crate) struct Completion {
    outcome: RefCell<Option<Result<()>>>,
    wakers: RefCell<SmallVec<Waker, 1>>,
}

impl Completion {
    /// Wakes every waiter. Later outcomes are ignored.
    pub fn complete(&self, outcome: Result<()>) {
        self.outcome.borrow_mut().get_or_insert(outcome);
        let wakers = std::mem::take(&mut *self.wakers.borrow_mut());
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// Completes when a write is committed, with the sequence number of its last entry. Dropping it
/// does not undo the write.
#[derive(Debug)]
#[must_use = "a write may be lost until its commit completes"]
pub struct Commit {
    seq: Seq,
    completion: Rc<Completion>,
    /// Index of this waiter's waker; `None` before the first poll.
    slot: Option<usize>,
}

impl Commit {
    pub(crate) fn new(seq: Seq, completion: Rc<Completion>) -> Self {
        Commit { seq, completion, slot: None }
    }

    /// Sequence number of the last entry.
    pub fn seq(&self) -> Seq {
        self.seq
    }
}

impl Future for Commit {
    type Output = Result<Seq>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<Seq>> {
        let this = &mut *self;
        if let Some(outcome) = &*this.completion.outcome.borrow() {
            return Poll::Ready(outcome.clone().map(|()| this.seq));
        }
        let mut wakers = this.completion.wakers.borrow_mut();
        match this.slot {
            Some(slot) => wakers[slot].clone_from(cx.waker()),
            None => {
                this.slot = Some(wakers.len());
                wakers.push(cx.waker().clone());
            }
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Error;
    use futures_util::FutureExt;

    #[test]
    fn notification_between_check_and_wait_is_not_lost() {
        let signal = Signal::default();
        let epoch = signal.epoch();
        signal.notify();
        assert!(signal.wait_changed(epoch).now_or_never().is_some());
        assert!(signal.wait_changed(signal.epoch()).now_or_never().is_none());
    }

    #[test]
    fn commits_of_a_group_share_its_outcome() {
        let completion = Rc::new(Completion::default());
        let mut first = Commit::new(Seq(1), completion.clone());
        let mut second = Commit::new(Seq(2), completion.clone());
        assert!((&mut first).now_or_never().is_none());
        assert!((&mut first).now_or_never().is_none(), "a second poll replaces its waker");
        assert!((&mut second).now_or_never().is_none());
        assert_eq!(completion.wakers.borrow().len(), 2);
        completion.complete(Err(Error::Closed));
        assert!(matches!(first.now_or_never(), Some(Err(Error::Closed))));
        assert!(matches!(second.now_or_never(), Some(Err(Error::Closed))));
    }
}
