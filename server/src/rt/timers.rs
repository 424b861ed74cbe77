//! Timers of one core.
//!
//! glommio's timers do not work here: the driver must know the next deadline to wait for it in its
//! own ring.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use coronet_lsm::env::Nanos;

use super::core::Core;

/// Wakers by deadline; a counter makes the keys unique.
#[derive(Default)]
pub(super) struct Timers {
    sleepers: RefCell<BTreeMap<(Nanos, u64), Waker>>,
    last_id: Cell<u64>,
}

impl Timers {
    fn allocate_id(&self) -> u64 {
        self.last_id.set(self.last_id.get() + 1);
        self.last_id.get()
    }

    fn add_sleeper(&self, key: (Nanos, u64), waker: Waker) {
        self.sleepers.borrow_mut().insert(key, waker);
    }

    /// Lets the driver run at this time.
    pub(super) fn request_turn(&self, at: Nanos) {
        self.add_sleeper((at, self.allocate_id()), Waker::noop().clone());
    }

    fn remove_sleeper(&self, key: (Nanos, u64)) {
        self.sleepers.borrow_mut().remove(&key);
    }

    pub(super) fn next_deadline(&self) -> Option<Nanos> {
        self.sleepers.borrow().first_key_value().map(|((deadline, _), _)| *deadline)
    }

    pub(super) fn wake_expired(&self, now: Nanos) {
        let mut sleepers = self.sleepers.borrow_mut();
        while let Some(first) = sleepers.first_entry()
            && first.key().0 <= now
        {
            // Waking only queues a task, so nothing else borrows the map here.
            first.remove().wake();
        }
    }
}

pub(super) struct Sleep {
    core: Rc<Core>,
    deadline: Nanos,
    key: Option<(Nanos, u64)>,
}

impl Sleep {
    pub(super) fn new(core: &Rc<Core>, duration: Duration) -> Self {
        Self { core: Rc::clone(core), deadline: core.now().after(duration), key: None }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.core.now() >= self.deadline {
            return Poll::Ready(());
        }
        let key = self.key.unwrap_or_else(|| (self.deadline, self.core.timers.allocate_id()));
        self.key = Some(key);
        self.core.timers.add_sleeper(key, cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.core.timers.remove_sleeper(key);
        }
    }
}
