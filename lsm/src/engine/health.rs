//! Failures of one kind of background work.

use crate::Error;
use std::cell::{Cell, RefCell};

/// Failures so far, and the error of the last attempt if it failed.
#[derive(Debug, Default)]
pub(crate) struct Health {
    error: RefCell<Option<Error>>,
    failures: Cell<u64>,
}

impl Health {
    pub fn record_failure(&self, error: Error) {
        *self.error.borrow_mut() = Some(error);
        self.failures.set(self.failures.get() + 1);
    }

    pub fn record_success(&self) {
        *self.error.borrow_mut() = None;
    }

    pub fn failures(&self) -> u64 {
        self.failures.get()
    }

    /// The error of the last attempt, if it failed after the first `since` failures.
    pub fn error_since(&self, since: u64) -> Option<Error> {
        if self.failures.get() > since { self.error.borrow().clone() } else { None }
    }

    #[inline]
    pub fn is_disk_full(&self) -> bool {
        self.error.borrow().as_ref().is_some_and(Error::is_disk_full)
    }
}
