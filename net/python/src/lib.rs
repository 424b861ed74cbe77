//! `coronet._native`: the Rust client for Python.
//!
//! `requests` turns `arguments` into a `call`, which does nothing yet. A `blocking` client runs it on
//! the caller's thread, an asyncio client on a `background` thread. Its result becomes `found`, `responses` or
//! `errors` on a thread that is attached to the interpreter.
//!
//! Invariant: no Python code runs within the Tokio runtime, so any such code may use the client.

mod arguments;
mod background;
mod blocking;
mod call;
mod connection;
mod errors;
mod found;
mod logging;
mod mutation;
mod requests;
mod responses;
mod salted;
mod tls;

use std::sync::{Mutex, MutexGuard, PoisonError};

use pyo3::prelude::*;

#[pymodule]
mod _native {
    #[pymodule_export]
    use super::{
        background::Background, blocking::Blocking, call::Call, found::GetResponse,
        mutation::Mutation, requests::Requests, requests::Update, salted::SaltedRequests,
        tls::TlsFiles,
    };

    #[pymodule_init]
    fn start_logging(_module: &pyo3::Bound<'_, pyo3::types::PyModule>) -> pyo3::PyResult<()> {
        super::logging::install();
        Ok(())
    }
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Every critical section changes its data in one step, so a panic leaves it consistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A value that the child of a `fork` must neither use nor drop: its sockets are the parent's.
struct OfProcess<T> {
    value: Option<T>,
    pid: u32,
}

impl<T> OfProcess<T> {
    fn new(value: T) -> Self {
        OfProcess { value: Some(value), pid: std::process::id() }
    }

    fn get(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| self.pid == std::process::id())
    }
}

impl<T> Drop for OfProcess<T> {
    fn drop(&mut self) {
        if self.get().is_none() {
            std::mem::forget(self.value.take());
        }
    }
}

fn start_runtime() -> PyResult<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}
