//! The result of an event, awaited by one future.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// Passes the result of an event to the future that awaits it.
pub(crate) struct Completion<T> {
    value: RefCell<Option<T>>,
    waker: RefCell<Option<Waker>>,
}

impl<T> Completion<T> {
    pub(crate) fn new() -> Rc<Self> {
        Rc::new(Completion { value: RefCell::new(None), waker: RefCell::new(None) })
    }

    pub(crate) fn complete(&self, value: T) {
        *self.value.borrow_mut() = Some(value);
        let waker = self.waker.borrow_mut().take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Waits for [`Completion::complete`].
    pub(crate) async fn wait(&self) -> T {
        std::future::poll_fn(|cx| match self.value.borrow_mut().take() {
            Some(value) => Poll::Ready(value),
            None => {
                *self.waker.borrow_mut() = Some(cx.waker().clone());
                Poll::Pending
            }
        })
        .await
    }
}
