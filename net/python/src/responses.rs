//! Builds the objects of `coronet.responses`.

use std::time::{Duration, UNIX_EPOCH};

use coronet_net::client::{
    ChangePage, ClientError, GetResponse, MutateResponse, Page, PutResponse, ReplyInfo, Sibling,
    Topology,
};
use coronet_net::codec::{KeyspaceInfo, RouteReply, StatsReply};
use coronet_net::report::NodeStatus;
use coronet_net::{ReplyFlags, TypedValue};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{IntoPyDict, PyBytes, PyList, PySet, PyTuple};

use crate::call::Effect;
use crate::errors::{build_error, to_exception};

pub type Object<'py> = PyResult<Bound<'py, PyAny>>;

pub trait ToPython {
    /// `explanation` is that of the request, or `None`.
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py>;
}

/// Looks a name of the module up once.
macro_rules! import {
    ($py:expr, $name:literal) => {{
        static OBJECT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        OBJECT.import($py, "coronet.responses", $name)?
    }};
}

pub fn parse_json(py: Python<'_>, text: serde_json::Result<String>) -> Object<'_> {
    let text = text.map_err(|error| PyValueError::new_err(error.to_string()))?;
    py.import("json")?.call_method1("loads", (text,))
}

fn build_list<'py, T>(
    py: Python<'py>,
    items: impl IntoIterator<Item = T>,
    convert: impl FnMut(T) -> Object<'py>,
) -> PyResult<Bound<'py, PyList>> {
    PyList::new(py, items.into_iter().map(convert).collect::<PyResult<Vec<_>>>()?)
}

pub fn convert_typed<'py>(py: Python<'py>, typed: &TypedValue) -> Object<'py> {
    match typed {
        TypedValue::Counter(count) => count.into_bound_py_any(py),
        TypedValue::Register(bytes) => bytes.into_bound_py_any(py),
        TypedValue::Set(members) => Ok(PySet::new(py, members)?.into_any()),
        TypedValue::Map(fields) => {
            let fields = fields.iter().map(|(name, value)| Ok((name, convert_typed(py, value)?)));
            Ok(fields.collect::<PyResult<Vec<_>>>()?.into_py_dict(py)?.into_any())
        }
    }
}

/// Leaves out the deletions.
pub fn convert_siblings<'py>(
    py: Python<'py>,
    siblings: &[Sibling],
) -> PyResult<Bound<'py, PyList>> {
    build_list(py, siblings.iter().filter(|sibling| !sibling.tombstone), |sibling| {
        let (value, hlc) = (PyBytes::new(py, &sibling.value), sibling.hlc.0);
        let since_1970 = sibling.expires_at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let expires_at = since_1970.map(|time| time.as_secs_f64());
        match &sibling.typed {
            None => import!(py, "Sibling").call1((value, hlc, expires_at)),
            Some(typed) => import!(py, "TypedSibling").call1((
                value,
                hlc,
                expires_at,
                convert_typed(py, typed)?,
            )),
        }
    })
}

impl ToPython for ReplyInfo {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        let py = explanation.py();
        let shown =
            ReplyFlags::FORWARDED | ReplyFlags::SLOPPY | ReplyFlags::REPAIRED | ReplyFlags::HEDGED;
        let flags = import!(py, "_ALL_FLAGS").get_item(self.flags.0 & shown.0)?;
        let (node, seconds) = (self.node.to_string(), self.server_time.as_secs_f64());
        let fields = (node, flags, self.acks, self.racks, seconds, self.epoch.0, explanation);
        import!(py, "ReplyInfo").call1(fields)
    }
}

impl ToPython for Vec<Result<GetResponse, ClientError>> {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        let py = explanation.py();
        let results = build_list(py, self, |result| match result {
            Ok(found) => found.to_python(explanation),
            Err(error) => to_exception(&error, Effect::Read, explanation).into_bound_py_any(py),
        });
        Ok(results?.into_any())
    }
}

impl ToPython for PutResponse {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        let info = self.info.to_python(explanation)?;
        import!(info.py(), "PutResponse").call1((self.hlc.0, self.context, &info))
    }
}

/// A conditional write.
impl ToPython for Result<PutResponse, GetResponse> {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        let current = match self {
            Ok(written) => return written.to_python(explanation),
            Err(current) => current.to_python(explanation)?,
        };
        let text = "the condition is false, nothing was written: see `current`";
        Err(build_error(current.py(), "ConditionFailedError", text, |it| {
            it.setattr("current", &current)
        }))
    }
}

impl ToPython for MutateResponse {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        let info = self.info.to_python(explanation)?;
        import!(info.py(), "MutateResponse").call1((self.result, self.hlc.0, &info))
    }
}

impl ToPython for Page {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        let py = explanation.py();
        let keys = build_list(py, self.keys, |it| {
            import!(py, "ListedKey").call1((it.key, it.siblings, it.bytes, it.hlc.0))
        })?;
        import!(py, "Page").call1((keys, self.next.map(|position| position.to_bytes())))
    }
}

impl ToPython for ChangePage {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        let py = explanation.py();
        let changes = build_list(py, self.changes, |(key, hlc, found)| {
            let siblings = convert_siblings(py, &found.siblings)?;
            import!(py, "Change").call1((key, siblings, found.context, hlc.0))
        })?;
        let fields = (changes, self.position, self.is_caught_up, self.missing_nodes);
        import!(py, "ChangeBatch").call1(fields)
    }
}

impl ToPython for KeyspaceInfo {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        let py = explanation.py();
        let fields = (self.id.0, self.version, self.name, self.settings.into_py_dict(py)?);
        import!(py, "KeyspaceInfo").call1(fields)
    }
}

impl ToPython for Vec<KeyspaceInfo> {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        Ok(build_list(explanation.py(), self, |it| it.to_python(explanation))?.into_any())
    }
}

impl ToPython for Option<Topology> {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        let py = explanation.py();
        let Some(topology) = self else { return ().to_python(explanation) };
        let members = build_list(py, &topology.nodes, |it| {
            let fields = (it.id.to_string(), it.alive, it.cores, &it.address, &it.rack);
            import!(py, "Member").call1(fields)
        })?;
        let lists = build_list(py, topology.preference_lists(), |replicas| {
            Ok(PyTuple::new(py, replicas.iter().map(ToString::to_string))?.into_any())
        })?;
        let splits = topology.table.as_ref().map_or(0, |table| table.splits());
        let (epoch, members) = (topology.epoch().0, members.to_tuple());
        import!(py, "Topology").call1((epoch, topology.replicas, members, lists.to_tuple(), splits))
    }
}

impl ToPython for RouteReply {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        let fields = (self.partition.0, self.core.0, self.epoch.0, self.node_id.to_string());
        import!(explanation.py(), "Route").call1(fields)
    }
}

impl ToPython for StatsReply {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        Ok(self.counters.into_py_dict(explanation.py())?.into_any())
    }
}

impl ToPython for NodeStatus {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        parse_json(explanation.py(), serde_json::to_string(&self))
    }
}

impl ToPython for Vec<Sibling> {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        Ok(convert_siblings(explanation.py(), &self)?.into_any())
    }
}

impl ToPython for Option<Vec<u8>> {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        self.into_bound_py_any(explanation.py())
    }
}

impl ToPython for Duration {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        self.as_secs_f64().into_bound_py_any(explanation.py())
    }
}

impl ToPython for () {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> Object<'py> {
        Ok(explanation.py().None().into_bound(explanation.py()))
    }
}
