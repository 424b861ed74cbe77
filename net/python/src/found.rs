//! `coronet.GetResponse`. It builds only the Python objects that the program asks for.

use std::time::{Duration, UNIX_EPOCH};

use coronet_net::TypedValue;
use coronet_net::client::{self, ClientError, Condition, ReplyInfo, Sibling};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::{PyList, PyType};

use crate::call::Effect;
use crate::errors::to_exception;
use crate::responses::{Object, ToPython, convert_siblings, convert_typed};

/// The result of a read.
#[pyclass(frozen, module = "coronet")]
pub struct GetResponse {
    found: client::GetResponse,
    info: Info,
}

enum Info {
    /// That of `found`, with this explanation.
    Received(Py<PyAny>),
    Given(Py<PyAny>),
}

impl ToPython for client::GetResponse {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        let info = Info::Received(explanation.clone().unbind());
        GetResponse { found: self, info }.into_bound_py_any(explanation.py())
    }
}

fn raise(py: Python<'_>, error: &ClientError) -> PyErr {
    to_exception(error, Effect::Read, py.None().bind(py))
}

fn read_sibling(sibling: &Bound<'_, PyAny>) -> PyResult<Sibling> {
    let value: Vec<u8> = sibling.getattr("value")?.extract()?;
    let expires_at: Option<f64> = sibling.getattr("expires_at")?.extract()?;
    Ok(Sibling {
        hlc: sibling.getattr("hlc")?.extract().map(coronet_net::Hlc)?,
        tombstone: false,
        typed: sibling.hasattr("typed")?.then(|| TypedValue::decode(&value)).flatten(),
        expires_at: expires_at
            .map(|at| UNIX_EPOCH + Duration::from_millis((at * 1e3).round() as u64)),
        value,
    })
}

#[pymethods]
impl GetResponse {
    #[new]
    fn new(siblings: Vec<Bound<'_, PyAny>>, context: Vec<u8>, info: Py<PyAny>) -> PyResult<Self> {
        let siblings = siblings.iter().map(read_sibling).collect::<PyResult<_>>()?;
        let found = client::GetResponse { siblings, context, info: ReplyInfo::default() };
        Ok(GetResponse { found, info: Info::Given(info) })
    }

    /// Empty if the key has no value.
    #[getter]
    fn siblings<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        convert_siblings(py, &self.found.siblings)
    }

    /// Pass it to the next write of this key to replace the siblings. Opaque; may be stored.
    #[getter]
    fn context(&self) -> &[u8] {
        &self.found.context
    }

    #[getter]
    fn info<'py>(&self, py: Python<'py>) -> Object<'py> {
        match &self.info {
            Info::Received(explanation) => self.found.info.to_python(explanation.bind(py)),
            Info::Given(info) => Ok(info.bind(py).clone()),
        }
    }

    /// `None` if the key has no value. Raises `SiblingsError` if it has values that differ.
    ///
    /// A write with the context would replace those that the program has not seen.
    #[getter]
    fn value(&self, py: Python<'_>) -> PyResult<Option<&[u8]>> {
        self.found.value().map_err(|error| raise(py, &error))
    }

    /// The value with the latest timestamp, as with last write wins. Ignores other siblings.
    #[getter]
    fn newest_value(&self) -> Option<&[u8]> {
        self.found.newest_value()
    }

    /// `None` if the key has no value, or plain bytes. Raises like `value`.
    #[getter]
    fn typed_value<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let typed = self.found.typed_value().map_err(|error| raise(py, &error))?;
        typed.map(|typed| convert_typed(py, typed)).transpose()
    }

    /// The condition that the key is as this read has found it, with or without a value.
    #[getter]
    fn unchanged<'py>(&self, py: Python<'py>) -> Object<'py> {
        match self.found.unchanged() {
            Condition::Unchanged(context) => context.into_bound_py_any(py),
            _ => "absent".into_bound_py_any(py),
        }
    }

    fn __reduce__<'py>(
        &self,
        py: Python<'py>,
    ) -> PyResult<(Bound<'py, PyType>, Bound<'py, PyAny>)> {
        let fields = (self.siblings(py)?, self.context(), self.info(py)?);
        Ok((py.get_type::<Self>(), fields.into_bound_py_any(py)?))
    }

    fn __eq__(&self, py: Python<'_>, other: &Self) -> PyResult<bool> {
        self.__reduce__(py)?.1.eq(other.__reduce__(py)?.1)
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        Ok(format!("GetResponse{:?}", self.__reduce__(py)?.1))
    }
}
