//! Wakes the core's driver for new work.
//!
//! Tasks notify it after they queue an operation, output or a message; the driver checks the flag
//! before it waits.

use std::cell::{Cell, RefCell};
use std::task::Waker;

#[derive(Default)]
pub(super) struct DriverWaker {
    notified: Cell<bool>,
    parked: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl DriverWaker {
    /// Announces work. Costs two stores while the driver runs.
    pub(super) fn notify(&self) {
        self.notified.set(true);
        self.wake();
    }

    /// Wakes a parked driver without announcing work.
    pub(super) fn wake(&self) {
        if !self.is_parked() {
            return;
        }
        self.parked.set(false);
        if let Some(waker) = self.waker.borrow().as_ref() {
            waker.wake_by_ref();
        }
    }

    pub(super) fn is_notified(&self) -> bool {
        self.notified.get()
    }

    pub(super) fn take_notification(&self) -> bool {
        self.notified.replace(false)
    }

    /// Whether the driver waits for `waker` while other tasks run.
    pub(super) fn is_parked(&self) -> bool {
        self.parked.get()
    }

    pub(super) fn park(&self, waker: &Waker) {
        self.parked.set(true);
        let mut known = self.waker.borrow_mut();
        match known.as_mut() {
            Some(known) => known.clone_from(waker),
            None => *known = Some(waker.clone()),
        }
    }
}
