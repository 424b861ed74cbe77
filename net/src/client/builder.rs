//! Timeouts, retry limits and credentials that apply to all requests of a client.

use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "tls")]
use rustls::ClientConfig;

use super::address::Addresses;
use super::call::ClientInner;
use super::{Client, ClientError};
use crate::codec::CredentialsBuf;

/// Settings of a [`Client`], from [`Client::builder`].
///
/// ```no_run
/// use std::time::Duration;
///
/// use coronet_net::client::Client;
///
/// # async fn example() -> Result<(), coronet_net::client::ClientError> {
/// let client = Client::builder()
///     .name("importer")
///     .request_timeout(Duration::from_secs(2))
///     .connect("127.0.0.1:4720")
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct ClientBuilder {
    pub(super) name: String,
    pub(super) request_timeout: Duration,
    pub(super) connect_timeout: Duration,
    pub(super) stall_timeout: Duration,
    pub(super) max_retries: u32,
    pub(super) max_in_flight: u32,
    pub(super) attempt_timeout: Duration,
    pub(super) topology_max_age: Duration,
    pub(super) is_pinned: bool,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) credentials: Option<CredentialsBuf>,
}

impl ClientBuilder {
    pub(super) fn new() -> Self {
        Self {
            name: concat!("coronet-net/", env!("CARGO_PKG_VERSION")).to_owned(),
            request_timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(5),
            stall_timeout: Duration::from_secs(5),
            max_retries: 8,
            max_in_flight: 1024,
            attempt_timeout: Duration::from_secs(2),
            topology_max_age: Duration::from_secs(5),
            is_pinned: false,
            #[cfg(feature = "tls")]
            tls: None,
            credentials: None,
        }
    }

    /// Name of the client, shown to operators of the cluster. Truncated to 255 bytes. Defaults to
    /// the name and version of this crate.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Longest duration of a request, retries included. Default 10 s;
    /// [`RequestOptions::timeout`](super::RequestOptions::timeout) overrides it per request.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Longest time to open a connection to a data core, handshake included. Default 5 s.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Closes a connection if a request on it times out, nothing arrived for this long, and a
    /// request was pending as long. Default 5 s.
    #[must_use]
    pub fn stall_timeout(mut self, timeout: Duration) -> Self {
        self.stall_timeout = timeout;
        self
    }

    /// Most retries of one request, at any node. Default 8. Not counted while the cluster is busy,
    /// unless [`RequestOptions::max_retries`](super::RequestOptions::max_retries) is set.
    #[must_use]
    pub fn max_retries(mut self, retries: u32) -> Self {
        self.max_retries = retries;
        self
    }

    /// Most requests in flight per connection; further ones wait. The node may grant fewer. Default
    /// 1024, at least 1.
    #[must_use]
    pub fn max_in_flight(mut self, requests: u32) -> Self {
        self.max_in_flight = requests.max(1);
        self
    }

    /// Longest wait for one node before the request is retried on another. Applies to requests that
    /// are safe to repeat, while another node is available. Default 2 s, and at most half of the
    /// time that the request has left. A write from 32 KiB on gets it once more for each 512 KiB or
    /// part of them, up to half of its whole timeout or of its time to live. A slow read asks a
    /// second node much earlier: after the p99 of the recent reads, and at least 1/200 of this time.
    #[must_use]
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout;
        self
    }

    /// Refreshes the topology in the background when a request finds it older than this. The
    /// default is 5 s. While a node is down, the limit is 1 s.
    #[must_use]
    pub fn topology_max_age(mut self, age: Duration) -> Self {
        self.topology_max_age = age;
        self
    }

    /// Sends every request to the first node that responds, which then coordinates it, instead of
    /// routing by key. There is no failover. For diagnosis and tests.
    #[must_use]
    pub fn pinned(mut self) -> Self {
        self.is_pinned = true;
        self
    }

    /// Encrypts all connections; [`tls`](super::tls) loads the settings from files. The certificate
    /// of a node must name the host in the address that it advertises.
    #[must_use]
    #[cfg(feature = "tls")]
    pub fn tls(mut self, config: Arc<ClientConfig>) -> Self {
        self.tls = Some(config);
        self
    }

    /// Logs in as this user. Without [`tls`](Self::tls), the client then connects only to loopback
    /// addresses.
    #[must_use]
    pub fn password(mut self, user: impl Into<String>, password: impl Into<Vec<u8>>) -> Self {
        self.credentials = Some(CredentialsBuf { user: user.into(), password: password.into() });
        self
    }

    /// Connects through the first address that responds. See [`Client::connect`].
    pub async fn connect(self, addresses: impl Into<Addresses>) -> Result<Client, ClientError> {
        let inner = ClientInner::connect(self, &addresses.into()).await?;
        Ok(Client { inner: Arc::new(inner) })
    }
}
