//! The settings of a client, and its first connection, which the first request opens.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use coronet_net::ErrorCode;
use coronet_net::client::{Addresses, Client, ClientBuilder, ClientCounters, ClientError};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use tokio::sync::Mutex;

use crate::OfProcess;
use crate::arguments::{Data, refuse_name, to_count, to_timeout};
use crate::errors::FORKED;
use crate::tls::{CONTEXT_ADVICE, TlsFiles, convert_context};

/// Shared by the clients of all keyspaces.
pub struct Connection {
    addresses: String,
    builder: ClientBuilder,
    has_ssl_context: bool,
    client: OnceLock<OfProcess<Client>>,
    /// Held while connecting. The requests that have waited meanwhile share a failure.
    last_failure: Mutex<Option<(Instant, ClientError)>>,
    /// The requests that have failed before there was a client to count them.
    unconnected: AtomicU64,
}

impl Connection {
    pub fn new(addresses: String, options: &Bound<'_, PyDict>) -> PyResult<Self> {
        let checked = Addresses::from(&addresses).check();
        checked.map_err(|error| PyValueError::new_err(error.to_string()))?;
        let mut builder = Client::builder().name("coronet-python");
        let (mut user, mut password, mut has_ssl_context) = (None::<String>, Vec::new(), false);
        for (name, value) in options {
            let name: &str = &name.extract::<String>()?;
            match name {
                "name" => builder = builder.name(value.extract::<String>()?),
                "request_timeout" => builder = builder.request_timeout(to_timeout(name, &value)?),
                "connect_timeout" => builder = builder.connect_timeout(to_timeout(name, &value)?),
                "attempt_timeout" => builder = builder.attempt_timeout(to_timeout(name, &value)?),
                "stall_timeout" => builder = builder.stall_timeout(to_timeout(name, &value)?),
                "topology_max_age" => builder = builder.topology_max_age(to_timeout(name, &value)?),
                "max_retries" => builder = builder.max_retries(to_count(name, &value)?),
                "max_in_flight" => builder = builder.max_in_flight(to_count(name, &value)?),
                "pinned" | "tls" if !value.is_truthy()? => {}
                "pinned" => builder = builder.pinned(),
                "tls" if let Ok(files) = value.cast::<TlsFiles>() => {
                    builder = builder.tls(Arc::clone(&files.get().0));
                }
                "tls" => (builder, has_ssl_context) = (builder.tls(convert_context(&value)?), true),
                "user" => user = value.extract()?,
                "password" => password = value.extract::<Data>()?.into(),
                _ => return Err(refuse_name(name)),
            }
        }
        let builder = match user {
            Some(user) => builder.password(user, password),
            None if password.is_empty() => builder,
            None => return Err(PyValueError::new_err("a password needs a user: set user")),
        };
        let (client, last_failure, unconnected) = Default::default();
        Ok(Connection { addresses, builder, has_ssl_context, client, last_failure, unconnected })
    }

    /// `None` before the first request.
    fn client(&self) -> Option<&Client> {
        self.client.get()?.get()
    }

    pub fn counters(&self) -> ClientCounters {
        let mut counters = self.client().map_or_else(ClientCounters::default, Client::counters);
        let unconnected = self.unconnected.load(Ordering::Relaxed);
        counters.requests += unconnected;
        counters.failures += unconnected;
        counters
    }

    async fn connect(&self) -> Result<&Client, ClientError> {
        self.try_connect().await.inspect_err(|_| {
            self.unconnected.fetch_add(1, Ordering::Relaxed);
        })
    }

    async fn try_connect(&self) -> Result<&Client, ClientError> {
        let began = Instant::now();
        let mut last_failure = self.last_failure.lock().await;
        if let Some((_, error)) = last_failure.as_ref().filter(|(at, _)| *at > began) {
            return Err(error.clone());
        }
        if self.client.get().is_none() {
            let connected = self.builder.clone().connect(&self.addresses).await;
            let client = connected.map_err(|error| self.explain_failure(error));
            let client = client.inspect_err(|error| tracing::warn!("{error}"));
            *last_failure = client.as_ref().err().map(|error| (Instant::now(), error.clone()));
            let _ = self.client.set(OfProcess::new(client?));
        }
        self.client().ok_or_else(|| self.to_connect_error(FORKED.to_owned()))
    }

    fn explain_failure(&self, error: ClientError) -> ClientError {
        match error {
            ClientError::ConnectionLost { .. } | ClientError::Timeout { .. } => {
                self.to_connect_error(error.to_string())
            }
            _ if !self.has_ssl_context => error,
            ClientError::Server { code: code @ ErrorCode::Unauthenticated, text, .. } => {
                let text = format!("{text}; {CONTEXT_ADVICE}");
                ClientError::Server { code, text, possibly_applied: false }
            }
            ClientError::Connect { source, .. } if source.kind() == io::ErrorKind::InvalidData => {
                self.to_connect_error(format!("{source}; {CONTEXT_ADVICE}"))
            }
            _ => error,
        }
    }

    fn to_connect_error(&self, cause: String) -> ClientError {
        let (address, source) = (self.addresses.clone(), Arc::new(io::Error::other(cause)));
        ClientError::Connect { address, source, possibly_applied: false }
    }
}

pub struct Keyspace {
    pub connection: Arc<Connection>,
    name: String,
    client: OnceLock<Client>,
}

impl Keyspace {
    pub fn new(connection: Arc<Connection>, name: &str) -> Self {
        Keyspace { connection, name: name.to_owned(), client: OnceLock::new() }
    }

    pub async fn connect(&self) -> Result<Client, ClientError> {
        if let Some(client) = self.client.get() {
            return Ok(client.clone());
        }
        let client = Box::pin(self.connection.connect()).await?;
        Ok(self.client.get_or_init(|| client.keyspace(&self.name)).clone())
    }
}
