//! Async client library for Coronet, on plain tokio.
//!
//! A [`Client`] discovers the cluster through any of its nodes. It sends each request to a live
//! replica of the key, straight to the data core that owns it there, over one pipelined connection
//! per core. Clones are cheap and share connections. [`blocking::Client`] has the same API without
//! `async`.
//!
//! ```no_run
//! use coronet_net::client::Client;
//!
//! # async fn example() -> Result<(), coronet_net::client::ClientError> {
//! let client = Client::connect("10.0.0.1,10.0.0.2").await?;
//! client.put(b"greeting", b"hello").await?;
//! let response = client.get(b"greeting").await?;
//! assert_eq!(response.value()?, Some(&b"hello"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! # Concurrent writes
//!
//! If two clients read a key and then write it concurrently, both succeed. A read then returns both
//! values as [siblings](GetResponse::siblings), and a causal [context](GetResponse::context) that
//! covers them. A write with that context replaces exactly the siblings that were read.
//! [`Client::update`] wraps this cycle of read, merge and write. Keyspaces can resolve conflicts by
//! timestamp instead (`conflicts` set to `lww`, see [`Client::create_keyspace`]).
//! [`Client::put_if`] lets only one of the two clients succeed.
//!
//! # Retries
//!
//! A request is retried, on another node if one is available, until it succeeds, its
//! [timeout](RequestOptions::timeout) expires, or the [retry limit](ClientBuilder::max_retries) is
//! reached:
//!
//! * if it was never sent, or the node refused it before doing anything (shutdown);
//! * if the cluster is busy: the request backs off, which does not count as a retry. It gives up
//!   once only the attempt timeout or a quarter of its time is left, whichever is less. A large
//!   write gives up earlier, because its [attempts](ClientBuilder::attempt_timeout) are longer;
//! * if the connection broke, the node took longer than [`ClientBuilder::attempt_timeout`], or the
//!   outcome is in doubt, and a repetition is harmless: for every read, and for every write that
//!   carries an idempotency token.
//!
//! Writes carry a token unless [`RequestOptions::without_token`] is set. The cluster recognizes it
//! even when another node coordinates the retry, so readers see a retried write once. After the
//! last attempt, [`ClientError::possibly_applied`] reports whether the write may have been applied.
//!
//! A read that takes longer than 99 % of the recent ones also asks a second node. The client reports
//! failures through `tracing`, and has [counters](Client::counters).
//!
//! # Discovery
//!
//! The client refreshes its view of the cluster in the background while it is in use. If no known
//! member responds, it tries every address it was given or has learned, and accepts only nodes of
//! the same cluster.
//!
//! The node that reports others as down may be the one that is cut off. If it reaches at most half
//! of the nodes, or before a refusal becomes final, the client asks the others itself, and adopts
//! the view of the node that reaches the most.

// The client runs in ordinary processes: it needs real sockets, timers and randomness, which the
// deterministic modules of this crate must not use.
#![allow(clippy::disallowed_types, clippy::disallowed_methods)]
#![deny(missing_docs)]

mod address;
mod admin;
mod attempt;
pub mod blocking;
mod builder;
mod call;
mod clock;
mod cluster;
mod conditional;
mod counters;
mod discovery;
mod error;
mod hedge;
pub mod host;
mod keyspace;
mod layout;
mod link;
mod list;
mod multi;
mod mutate;
mod node;
mod options;
mod patience;
mod probe;
mod raw;
mod region;
mod report;
mod salted;
mod stamp;
#[cfg(feature = "tls")]
pub mod tls;
mod token;
mod topology;
mod trace;
mod types;
mod update;
mod upgrade;
mod watch;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::codec::{DeleteBody, GetReply, PutBody, Request};

pub use address::Addresses;
pub use builder::ClientBuilder;
pub use conditional::{Condition, ConditionalResult};
pub use counters::ClientCounters;
pub use error::ClientError;
pub use layout::Layout;
pub use list::{Listing, Page, Position};
pub use mutate::MutateResponse;
pub use options::{ListOptions, RequestOptions};
pub use raw::RawReply;
pub use salted::SaltedKey;
pub use topology::Topology;
pub use types::{GetResponse, ListedKey, PutResponse, ReplyInfo, Sibling};
pub use update::Update;
pub use watch::{Change, ChangeBatch, ChangePage, FeedStart, Watch};

use call::{ClientInner, Target};
use host::Instant;

/// A connection to a cluster or a standalone node. Clones are cheap and share connections.
///
/// Methods ending in `_with` take [`RequestOptions`]; the short forms use the defaults. Keys have 1
/// byte to [`max_key`](crate::Limits::max_key), values 0 bytes to
/// [`max_value`](crate::Limits::max_value); both limits are in [`Client::layout`].
///
/// ```no_run
/// # async fn example(client: coronet_net::client::Client)
/// # -> Result<(), coronet_net::client::ClientError> {
/// let (a, b) = tokio::join!(client.get(b"a"), client.get(b"b"));
/// println!("{:?} {:?}", a?.value()?, b?.value()?);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Client {
    inner: Arc<ClientInner>,
}

impl Client {
    /// Connects with default settings through the first address that responds.
    ///
    /// Takes one address or several, `host` or `host:port`; see [`Addresses`].
    ///
    /// # Errors
    /// [`ClientError::InvalidAddress`], or the error of the last address that was tried.
    pub async fn connect(addresses: impl Into<Addresses>) -> Result<Self, ClientError> {
        Self::builder().connect(addresses).await
    }

    /// Returns a builder with default settings.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::new()
    }

    /// Data cores, partitions and limits of the node this client connected to first.
    pub fn layout(&self) -> Arc<Layout> {
        self.inner.layout()
    }

    /// The clock of the node that this client has used last, in microseconds since the Unix
    /// epoch. Sends no request; meaningful after the first one.
    pub fn estimate_server_micros(&self) -> u64 {
        self.inner.cluster().clock.estimate_time(Instant::now())
    }

    /// The topology used for routing, without a request. `None` for a standalone node and for a
    /// [pinned](ClientBuilder::pinned) client.
    pub fn cached_topology(&self) -> Option<Topology> {
        self.inner.cluster().view().topology.clone()
    }

    /// Fetches the topology from the cluster. `None` for a standalone node.
    pub async fn topology(&self) -> Result<Option<Topology>, ClientError> {
        self.inner.cluster().refresh_topology().await
    }

    /// Stores a value.
    ///
    /// Without a causal context this is a *blind* write: depending on the node's settings it
    /// replaces the siblings of the key or becomes one more. To replace exactly what was read, pass
    /// a [context](RequestOptions::context) to [`put_with`](Client::put_with).
    ///
    /// # Errors
    /// If [`ClientError::possibly_applied`] is set, the outcome is unknown: a later read may or may
    /// not return the value.
    pub async fn put(&self, key: &[u8], value: &[u8]) -> Result<PutResponse, ClientError> {
        self.put_with(key, value, &RequestOptions::default()).await
    }

    /// Stores a value with options.
    ///
    /// ```no_run
    /// use coronet_net::client::RequestOptions;
    /// use coronet_net::{Durability, Quorum};
    ///
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// let current = client.get(b"key").await?;
    /// let options = RequestOptions::new()
    ///     .w(Quorum::ALL)
    ///     .durability(Durability::Durable)
    ///     .context(current.context);
    /// client.put_with(b"key", b"value", &options).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn put_with(
        &self,
        key: &[u8],
        value: &[u8],
        options: &RequestOptions,
    ) -> Result<PutResponse, ClientError> {
        self.inner.check_key(key)?;
        self.inner.check_value(value)?;
        let request = Request::Put(PutBody { key, context: options.context_bytes(), value });
        self.inner.write(key, &request, options).await
    }

    /// Reads a key. A key without a value is not an error: [`GetResponse::value`] is `None`.
    ///
    /// ```no_run
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// match client.get(b"key").await?.into_value()? {
    ///     Some(value) => println!("{} bytes", value.len()),
    ///     None => println!("not found"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get(&self, key: &[u8]) -> Result<GetResponse, ClientError> {
        self.get_with(key, &RequestOptions::default()).await
    }

    /// Reads a key with options.
    ///
    /// ```no_run
    /// use coronet_net::Quorum;
    /// use coronet_net::client::RequestOptions;
    ///
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// let options = RequestOptions::new().r(Quorum::ALL);
    /// let response = client.get_with(b"key", &options).await?;
    /// println!("{} replicas responded", response.info.acks);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get_with(
        &self,
        key: &[u8],
        options: &RequestOptions,
    ) -> Result<GetResponse, ClientError> {
        self.inner.check_key(key)?;
        let request = Request::Get { key };
        let replies = self.inner.call(Target::Key(key), &request, options).await?;
        let reply = GetReply::decode(&replies.last.body)?;
        Ok(GetResponse::new(&reply, ReplyInfo::new(replies.node, &replies.last.header)))
    }

    /// Deletes a key. Deleting a key that has no value succeeds.
    ///
    /// Without a causal context it removes every value that the replica applying it has. With a
    /// [context](RequestOptions::context) it removes only what was read; a concurrent write
    /// survives.
    pub async fn delete(&self, key: &[u8]) -> Result<PutResponse, ClientError> {
        self.delete_with(key, &RequestOptions::default()).await
    }

    /// Deletes a key with options.
    ///
    /// ```no_run
    /// use coronet_net::client::RequestOptions;
    ///
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// let current = client.get(b"key").await?;
    /// let options = RequestOptions::new().context(current.context);
    /// client.delete_with(b"key", &options).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn delete_with(
        &self,
        key: &[u8],
        options: &RequestOptions,
    ) -> Result<PutResponse, ClientError> {
        self.inner.check_key(key)?;
        let request = Request::Delete(DeleteBody { key, context: options.context_bytes() });
        self.inner.write(key, &request, options).await
    }

    /// Reads many keys in parallel. Returns one result per key, in the order of `keys`; the keys
    /// fail independently.
    ///
    /// ```no_run
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// for response in client.multi_get(&[b"a", b"b"]).await {
    ///     println!("{:?}", response?.value()?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn multi_get<K: AsRef<[u8]>>(
        &self,
        keys: &[K],
    ) -> Vec<Result<GetResponse, ClientError>> {
        self.multi_get_with(keys, &RequestOptions::default()).await
    }

    /// Reads many keys in parallel with options, which apply to each request sent.
    pub async fn multi_get_with<K: AsRef<[u8]>>(
        &self,
        keys: &[K],
        options: &RequestOptions,
    ) -> Vec<Result<GetResponse, ClientError>> {
        multi::multi_get(&self.inner, keys, options).await
    }

    /// Lists the keys that begin with `prefix`; an empty prefix lists all keys of the keyspace.
    ///
    /// Keys are sorted within a partition, but not across partitions. The next pages are fetched
    /// while the current ones are consumed.
    ///
    /// ```no_run
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// let mut listing = client.list(b"docs/");
    /// while let Some(entry) = listing.next().await? {
    ///     println!("{} {}", String::from_utf8_lossy(&entry.key), entry.bytes);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn list(&self, prefix: &[u8]) -> Listing {
        self.list_with(prefix, ListOptions::default())
    }

    /// Lists keys with options, such as the [position](ListOptions::resume_from) to resume from.
    pub fn list_with(&self, prefix: &[u8], options: ListOptions) -> Listing {
        Listing::new(Arc::clone(&self.inner), prefix, options)
    }
}

/// Ignores poisoning: every critical section changes its data in single steps, so a panic leaves
/// the data consistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
