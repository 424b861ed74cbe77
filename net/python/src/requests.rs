//! Builds the calls of one keyspace. `coronet.Client` documents them.

use std::sync::Arc;
use std::time::Duration;

use coronet_net::client::{
    self, Client, ClientError, Condition, FeedStart, ListOptions, Position, RequestOptions,
};
use coronet_net::codec::AdminRequest;
use coronet_text::format_millis_setting;
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyDict, PyList};

use crate::arguments::{Data, Explained, Options, refuse_value};
use crate::call::Call;
use crate::call::Effect::{self, Read, Write};
use crate::connection::{Connection, Keyspace};
use crate::errors::to_exception;
use crate::mutation::Mutation;
use crate::responses::{ToPython, convert_siblings};
use crate::salted::SaltedRequests;

#[pyclass(frozen, module = "coronet._native")]
pub struct Requests(Arc<Keyspace>);

impl Requests {
    fn build<T: ToPython + Send + 'static, F: Future<Output = Result<T, ClientError>> + Send>(
        &self,
        effect: Effect,
        options: Options,
        send: impl FnOnce(Client, RequestOptions) -> F + Send + 'static,
    ) -> Call {
        let (keyspace, request) = (Arc::clone(&self.0), options.request);
        Call::new(effect, options.explained, async move {
            send(keyspace.connect().await?, request).await
        })
    }

    fn build_plain<
        T: ToPython + Send + 'static,
        F: Future<Output = Result<T, ClientError>> + Send,
    >(
        &self,
        send: impl FnOnce(Client) -> F + Send + 'static,
    ) -> Call {
        self.build(Read, Options::default(), |client, _| send(client))
    }
}

#[pymethods]
impl Requests {
    #[new]
    fn new(addresses: String, options: &Bound<'_, PyDict>) -> PyResult<Self> {
        let connection = Arc::new(Connection::new(addresses, options)?);
        Ok(Requests(Arc::new(Keyspace::new(connection, "default"))))
    }

    fn keyspace(&self, name: &str) -> Self {
        Requests(Arc::new(Keyspace::new(Arc::clone(&self.0.connection), name)))
    }

    fn salted(
        &self,
        key: Data,
        salts: &Bound<'_, PyAny>,
        options: Options,
    ) -> PyResult<SaltedRequests> {
        let salts = salts.extract().map_err(|_| refuse_value("salts", salts, "1 to 255"))?;
        Ok(SaltedRequests::new(Arc::clone(&self.0), key.into(), salts, options.request))
    }

    fn counters<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        self.0.connection.counters().to_pairs().into_py_dict(py)
    }

    fn connect(&self) -> Call {
        self.build_plain(async |_| Ok(()))
    }

    fn get(&self, key: Data, options: Options) -> Call {
        self.build(Read, options, async move |client, it| client.get_with(key.as_ref(), &it).await)
    }

    fn get_linearizable(&self, key: Data, options: Options) -> Call {
        self.build(Read, options, async move |client, it| {
            client.get_linearizable_with(key.as_ref(), &it).await
        })
    }

    fn multi_get(&self, keys: &Bound<'_, PyAny>, options: Options) -> PyResult<Call> {
        if keys.extract::<Data>().is_ok() {
            return Err(PyTypeError::new_err("keys is a single key: pass a list"));
        }
        let keys = keys.try_iter()?.map(|key| key?.extract()).collect::<PyResult<Vec<Data>>>()?;
        Ok(self.build(Read, options, async move |client, it| {
            Ok(client.multi_get_with(&keys, &it).await)
        }))
    }

    fn put(&self, key: Data, value: Data, options: Options) -> Call {
        self.build(Write, options, async move |client, it| {
            client.put_with(key.as_ref(), value.as_ref(), &it).await
        })
    }

    fn delete(&self, key: Data, options: Options) -> Call {
        self.build(Write, options, async move |client, it| {
            client.delete_with(key.as_ref(), &it).await
        })
    }

    /// Deletes without a value.
    fn write_if(
        &self,
        key: Data,
        value: Option<Data>,
        condition: Data,
        options: Options,
    ) -> PyResult<Call> {
        if options.has_context {
            let text = "a conditional write replaces all values: pass the context as condition";
            return Err(PyTypeError::new_err(text));
        }
        let named = match &condition {
            Data::Text(text) if *text == "absent" => Some(Condition::Absent),
            Data::Text(text) if *text == "present" => Some(Condition::Present),
            Data::Text(text) => {
                return Err(refuse_word("condition", text, "'absent', 'present' or a context"));
            }
            Data::Bytes(_) => None,
        };
        Ok(self.build(Write, options, async move |client, it| {
            let condition = named.unwrap_or(Condition::Unchanged(condition.as_ref()));
            match value {
                Some(value) => {
                    client.put_if_with(key.as_ref(), value.as_ref(), condition, &it).await
                }
                None => client.delete_if_with(key.as_ref(), condition, &it).await,
            }
        }))
    }

    fn mutate(&self, key: Data, mutation: Py<Mutation>, options: Options) -> Call {
        self.build(Write, options, async move |client, it| {
            client.mutate_with(key.as_ref(), &mutation.get().0, &it).await
        })
    }

    fn start_update(&self, key: Data, options: Options) -> Call {
        self.build(Read, options, async move |client, it| {
            client.start_update(key.as_ref(), &it).await
        })
    }

    fn list_page(
        &self,
        prefix: Data,
        position: &[u8],
        page_size: u32,
        options: Options,
    ) -> PyResult<Call> {
        let start = match position.len() {
            0 => Some(Position::default()),
            // The node would begin again.
            1 | 2 => None,
            _ => Position::from_bytes(position),
        };
        let start = start.ok_or_else(|| {
            PyValueError::new_err("the position is cut: use the next_position of a page")
        })?;
        let listing = ListOptions::new().page_size(page_size).resume_from(start);
        Ok(self.build(Read, options, async move |client, it| {
            client.list_page(prefix.as_ref(), listing.request(it)).await
        }))
    }

    fn read_changes(&self, prefix: Data, position: Data) -> PyResult<Call> {
        let start = match position {
            Data::Text(text) if text == "now" => FeedStart::Now,
            Data::Text(text) if text == "oldest" => FeedStart::Oldest,
            Data::Text(text) => {
                return Err(refuse_word("position", &text, "'now', 'oldest' or that of a batch"));
            }
            bytes => FeedStart::At(bytes.into()),
        };
        Ok(self.build_plain(async move |client| client.read_changes(prefix.as_ref(), &start).await))
    }

    fn define_keyspace(
        &self,
        name: String,
        is_new: bool,
        settings: &Bound<'_, PyDict>,
    ) -> PyResult<Call> {
        let format = |value: Bound<'_, PyAny>| match value.extract::<Duration>() {
            Ok(time) => format_millis_setting(time.as_nanos().div_ceil(1_000_000) as u64),
            Err(_) => value.to_string(),
        };
        let settings =
            Vec::from_iter(settings.iter().map(|(name, value)| (name.to_string(), format(value))));
        Ok(self.build_plain(async move |client| {
            let pairs = Vec::from_iter(settings.iter().map(|(name, value)| (&**name, &**value)));
            match is_new {
                true => client.create_keyspace(&name, &pairs).await,
                false => client.alter_keyspace(&name, &pairs).await,
            }
        }))
    }

    fn drop_keyspace(&self, name: String) -> Call {
        self.build_plain(async move |client| client.drop_keyspace(&name).await)
    }

    fn list_keyspaces(&self) -> Call {
        self.build_plain(async |client| client.keyspaces().await)
    }

    fn topology(&self) -> Call {
        self.build_plain(async |client| client.topology().await)
    }

    fn route(&self, key: Data) -> Call {
        self.build_plain(async move |client| client.route(key.as_ref()).await)
    }

    fn stats(&self) -> Call {
        self.build_plain(async |client| client.stats().await)
    }

    fn node_status(&self) -> Call {
        self.build_plain(async |client| client.node_status().await)
    }

    fn ping(&self) -> Call {
        self.build_plain(async |client| client.ping_any().await)
    }

    fn admin(&self, words: Vec<String>, options: Options) -> PyResult<Call> {
        if parse_command(&words).is_none() {
            return Err(refuse_word(
                "command",
                &words.join(" "),
                "one that `Client.admin` documents",
            ));
        }
        Ok(self.build(Read, options, async move |client, it| match parse_command(&words) {
            Some(command) => client.admin(command, &it).await,
            None => unreachable!("it was parsed above"),
        }))
    }
}

fn parse_command(words: &[String]) -> Option<AdminRequest<'_>> {
    Some(match Vec::from_iter(words.iter().map(String::as_str))[..] {
        ["set", name, value] => AdminRequest::Set { name, value },
        ["repair", keyspace] => AdminRequest::Repair { keyspace, is_full: false },
        ["compact", keyspace] => {
            AdminRequest::Compact { keyspace, is_for_all_nodes: true, starts: true }
        }
        ["scrub"] => AdminRequest::ScrubNow,
        ["create-checkpoint", name] => AdminRequest::Checkpoint { name },
        ["list-checkpoints"] => AdminRequest::ListCheckpoints,
        ["remove-checkpoint", name] => AdminRequest::RemoveCheckpoint { name },
        _ => return None,
    })
}

fn refuse_word(name: &str, word: &str, valid: &str) -> PyErr {
    PyValueError::new_err(format!("{name} '{word}' is invalid: use {valid}"))
}

/// An update between its read and its write.
#[pyclass(frozen, module = "coronet._native")]
pub struct Update(client::Update);

impl ToPython for client::Update {
    fn to_python<'py>(self, explanation: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        Update(self).into_bound_py_any(explanation.py())
    }
}

#[pymethods]
impl Update {
    fn siblings_to_merge<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyList>>> {
        self.0.siblings_to_merge().map(|siblings| convert_siblings(py, siblings)).transpose()
    }

    fn write(&self, value: Data) -> Call {
        let update = self.0.clone();
        Call::new(Write, Explained::default(), async move { update.write(value.as_ref()).await })
    }

    fn finish<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let none = py.None().into_bound(py);
        self.0.clone().finish().map_err(|error| to_exception(&error, Read, &none))?.to_python(&none)
    }
}
