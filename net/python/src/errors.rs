//! Builds the exceptions of `coronet.errors`.

use coronet_net::ErrorCode;
use coronet_net::client::ClientError;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::call::Effect;

pub const CLOSED: &str = "the client is closed";
pub const FORKED: &str = "the client has connected before a fork: create one in this process";

/// `set_attributes` completes the exception.
pub fn build_error(
    py: Python<'_>,
    class: &str,
    text: &str,
    set_attributes: impl FnOnce(&Bound<'_, PyAny>) -> PyResult<()>,
) -> PyErr {
    let build = || {
        let error = py.import("coronet.errors")?.getattr(class)?.call1((text,))?;
        set_attributes(&error)?;
        Ok(PyErr::from_value(error))
    };
    build().unwrap_or_else(|failure: PyErr| failure)
}

pub fn to_closed_error(py: Python<'_>, text: &str, sent: Effect) -> PyErr {
    build_error(py, "ClientClosedError", text, |error| {
        error.setattr("possibly_applied", sent == Effect::Write)
    })
}

pub fn to_exception(error: &ClientError, effect: Effect, explanation: &Bound<'_, PyAny>) -> PyErr {
    let py = explanation.py();
    let class = match error {
        ClientError::InvalidAddress(_) => return PyValueError::new_err(error.to_string()),
        ClientError::Connect { .. } => "ConnectError",
        ClientError::ConnectionLost { .. } => "ConnectionLostError",
        ClientError::Timeout { .. } => "RequestTimeoutError",
        ClientError::InvalidSize { .. } => "InvalidSizeError",
        ClientError::Siblings { .. } => "SiblingsError",
        ClientError::Protocol(_) => "ProtocolError",
        ClientError::Server { code, .. } => match code {
            ErrorCode::Busy => "BusyError",
            ErrorCode::NotEnoughReplicas => "NotEnoughReplicasError",
            ErrorCode::UnknownKeyspace => "UnknownKeyspaceError",
            ErrorCode::Unauthenticated | ErrorCode::Denied => "AccessError",
            _ => "ServerError",
        },
    };
    build_error(py, class, &error.to_string(), |exception| {
        exception
            .setattr("possibly_applied", effect == Effect::Write && error.possibly_applied())?;
        exception.setattr("is_retryable", error.is_retryable())?;
        let Some(code) = error.code() else { return Ok(()) };
        exception.setattr("explanation", explanation)?;
        match code {
            ErrorCode::Unknown(number) => exception.setattr("code", number),
            known => {
                let codes = py.import("coronet.errors")?.getattr("ErrorCode")?;
                exception.setattr("code", codes.call1((known.to_u16(),))?)
            }
        }
    })
}
