//! Blocking client, for programs without an async runtime.
//!
//! A background thread drives the connections while calls block the caller's thread. Calls panic
//! inside a tokio runtime: use [`super::Client`] there.
//!
//! ```no_run
//! use coronet_net::client::blocking::Client;
//!
//! # fn main() -> Result<(), coronet_net::client::ClientError> {
//! let client = Client::connect("127.0.0.1:4720")?;
//! client.put(b"key", b"value")?;
//! assert_eq!(client.get(b"key")?.value()?, Some(&b"value"[..]));
//! for entry in client.list(b"") {
//!     println!("{:?}", entry?.key);
//! }
//! # Ok(())
//! # }
//! ```

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use coronet_model::CoreId;
use coronet_model::topology::TopologyChange;
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;

use super::{
    Addresses, ChangeBatch, ClientBuilder, ClientCounters, ClientError, Condition,
    ConditionalResult, FeedStart, GetResponse, Layout, ListOptions, ListedKey, MutateResponse,
    Position, PutResponse, RequestOptions, Sibling, Topology,
};
use crate::Mutation;
use crate::codec::{KeyspaceInfo, RouteReply, StatsReply};

/// Background thread with the runtime of the client's connections.
#[derive(Debug)]
struct Driver {
    handle: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

fn to_runtime_error(source: std::io::Error) -> ClientError {
    ClientError::Connect {
        address: "the client's own runtime".to_owned(),
        source: Arc::new(source),
        possibly_applied: false,
    }
}

impl Driver {
    fn start() -> Result<Self, ClientError> {
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(to_runtime_error)?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::Builder::new()
            .name("coronet-client".to_owned())
            .spawn(move || {
                // Returns once the client is dropped.
                let _ = runtime.block_on(stopped);
            })
            .map_err(to_runtime_error)?;
        Ok(Self { handle, stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // Fails only if the runtime panicked; the thread has ended either way.
            let _ = thread.join();
        }
    }
}

/// Blocking counterpart of [`super::Client`], which documents the methods.
///
/// Clones are cheap, share connections, and can be used from several threads at once.
#[derive(Debug, Clone)]
pub struct Client {
    // Declared before the driver, so that connections are closed while their runtime still runs.
    client: super::Client,
    driver: Arc<Driver>,
}

impl Client {
    /// Connects with default settings. See [`super::Client::connect`].
    pub fn connect(addresses: impl Into<Addresses>) -> Result<Self, ClientError> {
        Self::connect_with(super::Client::builder(), addresses)
    }

    /// Connects with the settings of a [`ClientBuilder`].
    ///
    /// ```no_run
    /// use coronet_net::client::{Client, blocking};
    ///
    /// # fn main() -> Result<(), coronet_net::client::ClientError> {
    /// let settings = Client::builder().name("importer");
    /// let client = blocking::Client::connect_with(settings, "127.0.0.1:4720")?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn connect_with(
        settings: ClientBuilder,
        addresses: impl Into<Addresses>,
    ) -> Result<Self, ClientError> {
        let driver = Arc::new(Driver::start()?);
        let client = driver.handle.block_on(settings.connect(addresses))?;
        Ok(Self { client, driver })
    }

    /// Data cores, partitions and limits of the node this client connected to first.
    pub fn layout(&self) -> Arc<Layout> {
        self.client.layout()
    }

    /// See [`super::Client::counters`].
    pub fn counters(&self) -> ClientCounters {
        self.client.counters()
    }

    /// Fetches the topology. `None` for a standalone node. See [`super::Client::topology`].
    pub fn topology(&self) -> Result<Option<Topology>, ClientError> {
        self.block_on(self.client.topology())
    }

    /// Reads a key, merges its siblings and writes the result. See [`super::Client::update`].
    pub fn update(
        &self,
        key: &[u8],
        merge: impl FnMut(&[Sibling]) -> Option<Vec<u8>>,
    ) -> Result<GetResponse, ClientError> {
        self.block_on(self.client.update(key, merge))
    }

    /// See [`super::Client::update_with`].
    pub fn update_with(
        &self,
        key: &[u8],
        options: &RequestOptions,
        merge: impl FnMut(&[Sibling]) -> Option<Vec<u8>>,
    ) -> Result<GetResponse, ClientError> {
        self.block_on(self.client.update_with(key, options, merge))
    }

    /// Stores a value. See [`super::Client::put`].
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<PutResponse, ClientError> {
        self.block_on(self.client.put(key, value))
    }

    /// See [`super::Client::put_with`].
    pub fn put_with(
        &self,
        key: &[u8],
        value: &[u8],
        options: &RequestOptions,
    ) -> Result<PutResponse, ClientError> {
        self.block_on(self.client.put_with(key, value, options))
    }

    /// Changes a counter, set, register or map. See [`super::Client::mutate`].
    pub fn mutate(&self, key: &[u8], mutation: &Mutation) -> Result<MutateResponse, ClientError> {
        self.block_on(self.client.mutate(key, mutation))
    }

    /// See [`super::Client::mutate_with`].
    pub fn mutate_with(
        &self,
        key: &[u8],
        mutation: &Mutation,
        options: &RequestOptions,
    ) -> Result<MutateResponse, ClientError> {
        self.block_on(self.client.mutate_with(key, mutation, options))
    }

    /// Reads a key. See [`super::Client::get`].
    pub fn get(&self, key: &[u8]) -> Result<GetResponse, ClientError> {
        self.block_on(self.client.get(key))
    }

    /// See [`super::Client::get_with`].
    pub fn get_with(
        &self,
        key: &[u8],
        options: &RequestOptions,
    ) -> Result<GetResponse, ClientError> {
        self.block_on(self.client.get_with(key, options))
    }

    /// Deletes a key. See [`super::Client::delete`].
    pub fn delete(&self, key: &[u8]) -> Result<PutResponse, ClientError> {
        self.block_on(self.client.delete(key))
    }

    /// See [`super::Client::delete_with`].
    pub fn delete_with(
        &self,
        key: &[u8],
        options: &RequestOptions,
    ) -> Result<PutResponse, ClientError> {
        self.block_on(self.client.delete_with(key, options))
    }

    /// Stores a value if the condition holds. See [`super::Client::put_if`].
    pub fn put_if(
        &self,
        key: &[u8],
        value: &[u8],
        condition: Condition<'_>,
    ) -> Result<ConditionalResult, ClientError> {
        self.block_on(self.client.put_if(key, value, condition))
    }

    /// See [`super::Client::put_if_with`].
    pub fn put_if_with(
        &self,
        key: &[u8],
        value: &[u8],
        condition: Condition<'_>,
        options: &RequestOptions,
    ) -> Result<ConditionalResult, ClientError> {
        self.block_on(self.client.put_if_with(key, value, condition, options))
    }

    /// Deletes a key if the condition holds. See [`super::Client::delete_if`].
    pub fn delete_if(
        &self,
        key: &[u8],
        condition: Condition<'_>,
    ) -> Result<ConditionalResult, ClientError> {
        self.block_on(self.client.delete_if(key, condition))
    }

    /// See [`super::Client::delete_if_with`].
    pub fn delete_if_with(
        &self,
        key: &[u8],
        condition: Condition<'_>,
        options: &RequestOptions,
    ) -> Result<ConditionalResult, ClientError> {
        self.block_on(self.client.delete_if_with(key, condition, options))
    }

    /// See [`super::Client::get_linearizable`].
    pub fn get_linearizable(&self, key: &[u8]) -> Result<GetResponse, ClientError> {
        self.block_on(self.client.get_linearizable(key))
    }

    /// See [`super::Client::get_linearizable_with`].
    pub fn get_linearizable_with(
        &self,
        key: &[u8],
        options: &RequestOptions,
    ) -> Result<GetResponse, ClientError> {
        self.block_on(self.client.get_linearizable_with(key, options))
    }

    /// Reads many keys in parallel. Returns one result per key, in the order of `keys`.
    pub fn multi_get<K: AsRef<[u8]>>(&self, keys: &[K]) -> Vec<Result<GetResponse, ClientError>> {
        self.block_on(self.client.multi_get(keys))
    }

    /// Reads many keys in parallel with options.
    pub fn multi_get_with<K: AsRef<[u8]>>(
        &self,
        keys: &[K],
        options: &RequestOptions,
    ) -> Vec<Result<GetResponse, ClientError>> {
        self.block_on(self.client.multi_get_with(keys, options))
    }

    /// Lists the keys that begin with `prefix`. See [`super::Client::list`].
    pub fn list(&self, prefix: &[u8]) -> Listing {
        self.list_with(prefix, ListOptions::default())
    }

    /// Lists keys with options, such as the position to resume from.
    pub fn list_with(&self, prefix: &[u8], options: ListOptions) -> Listing {
        let listing = self.client.list_with(prefix, options);
        Listing { listing, has_failed: false, driver: Arc::clone(&self.driver) }
    }

    /// Follows the changes of the keys with a prefix. See [`super::Client::watch`].
    pub fn watch(&self, prefix: &[u8], start: FeedStart) -> Result<Watch, ClientError> {
        let watch = self.block_on(self.client.watch(prefix, start))?;
        Ok(Watch { watch, driver: Arc::clone(&self.driver) })
    }

    /// Reads the counters of the node this client connected to first, summed over its cores.
    pub fn stats(&self) -> Result<StatsReply, ClientError> {
        self.block_on(self.client.stats())
    }

    /// Returns what the node knows of its cluster. See [`super::Client::cluster_view`].
    pub fn cluster_view(&self) -> Result<Vec<u8>, ClientError> {
        self.block_on(self.client.cluster_view())
    }

    /// Begins or cancels a change of the topology. See [`super::Client::change_topology`].
    pub fn change_topology(&self, change: &impl TopologyChange) -> Result<(), ClientError> {
        self.block_on(self.client.change_topology(change))
    }

    /// Measures the round-trip time to a data core. See [`super::Client::ping`].
    pub fn ping(&self, core: CoreId, payload: &[u8]) -> Result<Duration, ClientError> {
        self.block_on(self.client.ping(core, payload))
    }

    /// Returns the partition, node and data core that serve a key. See [`super::Client::route`].
    pub fn route(&self, key: &[u8]) -> Result<RouteReply, ClientError> {
        self.block_on(self.client.route(key))
    }

    /// Returns a client for another keyspace. See [`super::Client::keyspace`].
    #[must_use]
    pub fn keyspace(&self, name: &str) -> Self {
        Self { client: self.client.keyspace(name), driver: Arc::clone(&self.driver) }
    }

    /// Creates a keyspace. See [`super::Client::create_keyspace`].
    pub fn create_keyspace(
        &self,
        name: &str,
        settings: &[(&str, &str)],
    ) -> Result<KeyspaceInfo, ClientError> {
        self.block_on(self.client.create_keyspace(name, settings))
    }

    /// Changes settings of a keyspace. See [`super::Client::alter_keyspace`].
    pub fn alter_keyspace(
        &self,
        name: &str,
        settings: &[(&str, &str)],
    ) -> Result<KeyspaceInfo, ClientError> {
        self.block_on(self.client.alter_keyspace(name, settings))
    }

    /// Deletes a keyspace and its data. See [`super::Client::drop_keyspace`].
    pub fn drop_keyspace(&self, name: &str) -> Result<(), ClientError> {
        self.block_on(self.client.drop_keyspace(name))
    }

    /// See [`super::Client::keyspaces`].
    pub fn keyspaces(&self) -> Result<Vec<KeyspaceInfo>, ClientError> {
        self.block_on(self.client.keyspaces())
    }

    fn block_on<T>(&self, call: impl Future<Output = T>) -> T {
        self.driver.handle.block_on(call)
    }
}

/// Iterator over the keys of a listing. Ends after the first error.
#[derive(Debug)]
pub struct Listing {
    listing: super::Listing,
    has_failed: bool,
    driver: Arc<Driver>,
}

impl Listing {
    /// Where a later listing can resume. See [`super::Listing::position`].
    pub fn position(&self) -> Option<&Position> {
        self.listing.position()
    }
}

impl Iterator for Listing {
    type Item = Result<ListedKey, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        let next = self.driver.handle.block_on(self.listing.next());
        self.has_failed = next.is_err();
        next.transpose()
    }
}

/// A consumer of the change feed, from [`Client::watch`].
#[derive(Debug)]
pub struct Watch {
    watch: super::Watch,
    driver: Arc<Driver>,
}

impl Watch {
    /// Returns the next changes; waits up to 1 s for the first. See [`super::Watch::next`].
    pub fn next_batch(&mut self) -> Result<ChangeBatch, ClientError> {
        self.driver.handle.block_on(self.watch.next())
    }

    /// The position after the last batch, to resume with [`FeedStart::At`].
    pub fn position(&self) -> &[u8] {
        self.watch.position()
    }
}
