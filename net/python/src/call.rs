//! A request that has not run yet.

use std::pin::Pin;
use std::sync::Mutex;

use coronet_net::client::ClientError;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::task::AbortHandle;

use crate::arguments::Explained;
use crate::errors::to_exception;
use crate::lock;
use crate::responses::ToPython;

/// Builds the result, which needs the interpreter.
pub type Outcome = Box<dyn FnOnce(Python<'_>) -> PyResult<Bound<'_, PyAny>> + Send>;
pub type Work = Pin<Box<dyn Future<Output = Outcome> + Send>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Read,
    Write,
}

enum Stage {
    New(Work),
    Spawned(AbortHandle),
    Taken,
}

#[pyclass(frozen, generic, module = "coronet._native")]
pub struct Call {
    stage: Mutex<Stage>,
    pub effect: Effect,
}

impl Call {
    pub fn new<T: ToPython + Send + 'static>(
        effect: Effect,
        explained: Explained,
        request: impl Future<Output = Result<T, ClientError>> + Send + 'static,
    ) -> Self {
        let work = async move {
            let result = request.await;
            let outcome: Outcome = Box::new(move |py| {
                let explanation = explained.to_python(py)?;
                match result {
                    Ok(response) => response.to_python(&explanation),
                    Err(error) => Err(to_exception(&error, effect, &explanation)),
                }
            });
            outcome
        };
        Call { stage: Mutex::new(Stage::New(Box::pin(work))), effect }
    }

    pub fn take_work(&self) -> PyResult<Work> {
        match std::mem::replace(&mut *lock(&self.stage), Stage::Taken) {
            Stage::New(work) => Ok(work),
            _ => Err(PyRuntimeError::new_err("the call has already run, or was canceled")),
        }
    }

    pub fn record_task(&self, task: AbortHandle) {
        *lock(&self.stage) = Stage::Spawned(task);
    }
}

#[pymethods]
impl Call {
    fn cancel(&self) {
        let stage = std::mem::replace(&mut *lock(&self.stage), Stage::Taken);
        if let Stage::Spawned(task) = stage {
            task.abort();
        }
    }
}
