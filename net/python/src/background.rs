//! Runs the calls of an event loop on a thread, and wakes the loop through a socket.

use std::io::{Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use pyo3::intern;
use pyo3::prelude::*;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};

use crate::call::{Call, Effect, Outcome};
use crate::errors::{CLOSED, to_closed_error};
use crate::{OfProcess, lock, logging, start_runtime};

/// The outcomes that the loop has yet to pass to their futures.
struct Mailbox {
    outcomes: Mutex<Vec<(Py<PyAny>, Outcome)>>,
    posted: Notify,
}

impl Mailbox {
    /// Rings once for the replies that have arrived together.
    async fn ring_bell(&self, mut bell: UnixStream) {
        loop {
            self.posted.notified().await;
            // A full socket is readable anyway.
            let _ = bell.write(&[0]);
        }
    }
}

/// Posts one outcome, also if the task ends without one.
struct Ticket {
    mailbox: Arc<Mailbox>,
    future: Option<Py<PyAny>>,
    effect: Effect,
}

impl Ticket {
    fn post(&mut self, outcome: impl FnOnce() -> Outcome) {
        let Some(future) = self.future.take() else { return };
        lock(&self.mailbox.outcomes).push((future, outcome()));
        self.mailbox.posted.notify_one();
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let effect = self.effect;
        self.post(|| Box::new(move |py| Err(to_closed_error(py, CLOSED, effect))));
    }
}

struct Worker {
    runtime: Handle,
    /// Dropping it ends the thread.
    stop: Mutex<Option<(oneshot::Sender<()>, JoinHandle<()>)>>,
}

#[pyclass(frozen, module = "coronet._native")]
pub struct Background {
    worker: OfProcess<Worker>,
    mailbox: Arc<Mailbox>,
    listener: UnixStream,
}

#[pymethods]
impl Background {
    #[new]
    fn new() -> PyResult<Self> {
        let (bell, listener) = UnixStream::pair()?;
        bell.set_nonblocking(true)?;
        listener.set_nonblocking(true)?;
        let (runtime, (stop, stopped)) = (start_runtime()?, oneshot::channel());
        let handle = runtime.handle().clone();
        let mailbox = Arc::new(Mailbox { outcomes: Mutex::default(), posted: Notify::new() });
        let shared = Arc::clone(&mailbox);
        runtime.spawn(async move { shared.ring_bell(bell).await });
        let thread = std::thread::Builder::new().name("coronet".to_owned()).spawn(move || {
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
        })?;
        let worker = Worker { runtime: handle, stop: Mutex::new(Some((stop, thread))) };
        Ok(Background { worker: OfProcess::new(worker), mailbox, listener })
    }

    /// Readable while `deliver` has work.
    fn fileno(&self) -> RawFd {
        self.listener.as_raw_fd()
    }

    /// Leaves out the calls that were canceled.
    fn start(&self, calls: Vec<(Bound<'_, Call>, Py<PyAny>)>) {
        let Some(worker) = self.worker.get() else { return };
        for (call, future) in calls {
            let call = call.get();
            let Ok(work) = call.take_work() else { continue };
            let mailbox = Arc::clone(&self.mailbox);
            let mut ticket = Ticket { mailbox, future: Some(future), effect: call.effect };
            let task = worker.runtime.spawn(async move {
                let outcome = work.await;
                ticket.post(|| outcome);
            });
            call.record_task(task.abort_handle());
        }
    }

    fn deliver(&self, py: Python<'_>) -> PyResult<()> {
        let _ = (&self.listener).read(&mut [0; 64]);
        let outcomes = std::mem::take(&mut *lock(&self.mailbox.outcomes));
        for (future, outcome) in outcomes {
            let future = future.into_bound(py);
            if !future.call_method0(intern!(py, "done"))?.is_truthy()? {
                match outcome(py) {
                    Ok(result) => future.call_method1(intern!(py, "set_result"), (result,))?,
                    Err(error) => future.call_method1(intern!(py, "set_exception"), (error,))?,
                };
            }
        }
        logging::flush(py)
    }

    /// Closes the sockets, and fails the running calls.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        let running = self.worker.get().and_then(|worker| lock(&worker.stop).take());
        let Some((stop, thread)) = running else { return Ok(()) };
        drop(stop);
        let _ = py.detach(|| thread.join());
        self.deliver(py)
    }
}
