//! Converts the arguments of requests. `coronet.options` documents them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use coronet_net::client::RequestOptions;
use coronet_net::report::Explanation;
use coronet_net::{Durability, Quorum, QuorumMode};
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::pybacked::{PyBackedBytes, PyBackedStr};
use pyo3::types::{PyDict, PyString};

use crate::lock;
use crate::responses::parse_json;

/// Stands for an infinite timeout.
const MAX_TIMEOUT: Duration = Duration::from_hours(24 * 365);

/// `bytes`, or `str` as UTF-8. Not copied.
pub enum Data {
    Bytes(PyBackedBytes),
    Text(PyBackedStr),
}

impl AsRef<[u8]> for Data {
    fn as_ref(&self) -> &[u8] {
        match self {
            Data::Bytes(bytes) => bytes,
            Data::Text(text) => text.as_bytes(),
        }
    }
}

impl From<Data> for Vec<u8> {
    fn from(data: Data) -> Self {
        data.as_ref().to_vec()
    }
}

impl FromPyObject<'_, '_> for Data {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        if object.is_instance_of::<PyString>() {
            return Ok(Data::Text(object.extract()?));
        }
        object.extract().map(Data::Bytes).map_err(|_| {
            PyTypeError::new_err(format!(
                "{} is no key or value: use bytes or str",
                object.get_type()
            ))
        })
    }
}

/// The explanation of the last attempt, if the request asks for one.
#[derive(Default)]
pub struct Explained(Option<Arc<Mutex<Option<Explanation>>>>);

impl Explained {
    pub fn to_python<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self.0.as_ref().and_then(|slot| lock(slot).take()) {
            Some(explanation) => parse_json(py, serde_json::to_string(&explanation)),
            None => Ok(py.None().into_bound(py)),
        }
    }
}

/// The keyword arguments of a request.
#[derive(Default)]
pub struct Options {
    pub request: RequestOptions,
    pub explained: Explained,
    pub has_context: bool,
}

impl FromPyObject<'_, '_> for Options {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let mut arguments = object.cast::<PyDict>()?.iter();
        arguments.try_fold(Options::default(), |options, (name, value)| {
            options.set(&name.extract::<PyBackedStr>()?, &value)
        })
    }
}

impl Options {
    fn set(mut self, name: &str, value: &Bound<'_, PyAny>) -> PyResult<Self> {
        let invalid = |valid| refuse_value(name, value, valid);
        let text = value.cast::<PyString>().ok().and_then(|text| text.to_str().ok());
        let request = self.request;
        self.request = match (name, text) {
            ("token", _) if value.is_none() => request.without_token(),
            ("token", Some("auto")) => request,
            ("token", _) => {
                request.token(value.extract().map_err(|_| invalid("16 bytes or None"))?)
            }
            ("r" | "w" | "quorum_mode" | "durability" | "ttl" | "timeout" | "max_retries", _)
                if value.is_none() =>
            {
                request
            }
            ("r", _) => request.r(to_quorum(name, value, text)?),
            ("w", _) => request.w(to_quorum(name, value, text)?),
            ("quorum_mode", Some("sloppy")) => request.quorum_mode(QuorumMode::Sloppy),
            ("quorum_mode", Some("strict")) => request.quorum_mode(QuorumMode::Strict),
            ("quorum_mode", _) => return Err(invalid("sloppy or strict")),
            ("durability", Some("durable")) => request.durability(Durability::Durable),
            ("durability", Some("buffered")) => request.durability(Durability::Buffered),
            ("durability", _) => return Err(invalid("durable or buffered")),
            ("min_racks", _) => {
                let racks = value.extract().ok().filter(|racks| *racks <= 15);
                request.min_racks(racks.ok_or_else(|| invalid("0 to 15"))?)
            }
            ("last_write_wins", _) => request.last_write_wins(value.is_truthy()?),
            ("monotonic", _) => request.monotonic(value.is_truthy()?),
            ("ttl", _) => {
                let ttl = to_duration(value).filter(|ttl| !ttl.is_zero());
                request.ttl(ttl.ok_or_else(|| invalid("more than 0 seconds, or math.inf"))?)
            }
            ("timeout", _) => request.timeout(to_timeout(name, value)?),
            ("max_retries", _) => request.max_retries(to_count(name, value)?),
            ("explain", _) if !value.is_truthy()? => request,
            ("explain", _) => {
                let slot = Arc::clone(self.explained.0.insert(Arc::default()));
                request.explain(move |explanation| *lock(&slot) = Some(explanation))
            }
            ("context", _) => {
                self.has_context = value.is_truthy()?;
                request.context(value.extract::<Data>()?)
            }
            _ => return Err(refuse_name(name)),
        };
        Ok(self)
    }
}

pub fn refuse_name(name: &str) -> PyErr {
    PyTypeError::new_err(format!("unexpected keyword argument '{name}': see coronet.options"))
}

pub fn refuse_value(name: &str, value: &Bound<'_, PyAny>, valid: &str) -> PyErr {
    PyValueError::new_err(format!("{name} {value:?} is invalid: use {valid}"))
}

fn to_quorum(name: &str, value: &Bound<'_, PyAny>, text: Option<&str>) -> PyResult<Quorum> {
    Ok(match text {
        Some("one") => Quorum(1),
        Some("quorum") => Quorum::MAJORITY,
        Some("all") => Quorum::ALL,
        Some("available") => Quorum::AVAILABLE,
        _ => match value.extract() {
            Ok(number @ 1..=252) => Quorum(number),
            _ => return Err(refuse_value(name, value, "1 to 252, one, quorum, all or available")),
        },
    })
}

/// Seconds or a `timedelta`.
fn to_duration(value: &Bound<'_, PyAny>) -> Option<Duration> {
    match value.extract::<f64>() {
        Ok(f64::INFINITY) => Some(Duration::MAX),
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => value.extract().ok(),
    }
}

pub fn to_timeout(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Duration> {
    let timeout = to_duration(value).map(|it| it.min(MAX_TIMEOUT));
    timeout.ok_or_else(|| refuse_value(name, value, "seconds or a timedelta, not below 0"))
}

pub fn to_count(name: &str, value: &Bound<'_, PyAny>) -> PyResult<u32> {
    value.extract().map_err(|_| refuse_value(name, value, "a whole number, not below 0"))
}
