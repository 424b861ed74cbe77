//! Runs calls on the threads of their callers. One of those serves the sockets for all.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use pyo3::prelude::*;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::call::{Call, Effect};
use crate::errors::{CLOSED, FORKED, to_closed_error};
use crate::{OfProcess, lock, logging, start_runtime};

/// A call notices Ctrl-C and `close` after at most this time.
const SLICE: Duration = Duration::from_millis(50);

#[derive(Default)]
enum State {
    #[default]
    New,
    Running(OfProcess<Arc<Runtime>>),
    Closed,
}

#[pyclass(frozen, module = "coronet._native")]
pub struct Blocking(Mutex<State>);

impl Blocking {
    /// `sent`: what the call may have done so far.
    fn share_runtime(&self, py: Python<'_>, sent: Effect) -> PyResult<Arc<Runtime>> {
        let runtime = {
            let mut state = lock(&self.0);
            if matches!(*state, State::New) {
                *state = State::Running(OfProcess::new(Arc::new(start_runtime()?)));
            }
            match &*state {
                State::Running(runtime) => runtime.get().cloned().ok_or(FORKED),
                State::New | State::Closed => Err(CLOSED),
            }
        };
        runtime.map_err(|text| to_closed_error(py, text, sent))
    }
}

#[pymethods]
impl Blocking {
    #[new]
    fn new() -> Self {
        Blocking(Mutex::default())
    }

    fn run<'py>(&self, py: Python<'py>, call: &Call) -> PyResult<Bound<'py, PyAny>> {
        let mut work = call.take_work()?;
        let mut sent = Effect::Read;
        loop {
            let runtime = self.share_runtime(py, sent)?;
            let slice = py.detach(|| runtime.block_on(async { timeout(SLICE, &mut work).await }));
            logging::flush(py)?;
            if let Ok(outcome) = slice {
                return outcome(py);
            }
            py.check_signals()?;
            sent = call.effect;
        }
    }

    /// The sockets close with the runtime, once no call uses it.
    fn close(&self, py: Python<'_>) {
        let state = std::mem::replace(&mut *lock(&self.0), State::Closed);
        py.detach(|| drop(state));
    }
}
