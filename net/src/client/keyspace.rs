//! Keyspaces: selects, creates, alters, drops and lists them.

use std::sync::Arc;

use coronet_model::KeyspaceId;

use super::call::Target;
use super::{Client, ClientError, RequestOptions};
use crate::codec::{
    KeyspaceAction, KeyspaceInfo, KeyspaceReply, KeyspaceRequest, Request, Settings,
};

impl Client {
    /// Returns a client for another keyspace that shares the connections of this one.
    ///
    /// Does not contact the cluster: if the keyspace does not exist, the first request fails with
    /// [`ErrorCode::UnknownKeyspace`](crate::ErrorCode).
    ///
    /// ```no_run
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// client.create_keyspace("carts", &[("n", "3"), ("conflicts", "siblings")]).await?;
    /// let carts = client.keyspace("carts");
    /// carts.put(b"anna", b"milk").await?;
    /// assert!(!client.get(b"anna").await?.exists());
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn keyspace(&self, name: &str) -> Self {
        Self { inner: Arc::new(self.inner.with_keyspace(name)) }
    }

    /// Id of the keyspace this client uses, derived from its name.
    pub fn keyspace_id(&self) -> KeyspaceId {
        self.inner.keyspace()
    }

    /// Creates a keyspace. `settings` are pairs of name and value; the others get their defaults.
    ///
    /// | name | value | default |
    /// |---|---|---|
    /// | `n` | number of replicas; `coronet cluster plan` changes it later | the cluster's |
    /// | `r`, `w` | default quorum: `one`, `quorum`, `all`, `available` or a number up to `n` | `quorum` |
    /// | `conflicts` | `siblings`, or `lww` for last write wins | `siblings` |
    /// | `linearizable` | `yes`: all requests for a key take effect in one order, and need a majority | `no` |
    /// | `ttl` | lifetime of a key after its latest write, such as `30s` or `7d` | unlimited |
    /// | `compression` | `none`, `lz4` or `zstd`, or one per level separated by `/` | the node's |
    /// | `blob_threshold` | size from which values are stored in blob files, or `off` | `16KiB` |
    /// | `compaction` | compaction policy | the node's |
    /// | `memtable` | size at which each core flushes, such as `8MiB` | the node's |
    /// | `filter_bits` | size of filters, 1 to 32 bits per key | 10 |
    /// | `filter_prefix` | length of the key prefix in filters, 0 to 256 bytes | 0 |
    ///
    /// Returns once all reachable nodes serve the keyspace, or after 2 s. Nodes that were
    /// unreachable learn of it when they are back; until then they refuse its requests, and the
    /// client tries other nodes.
    ///
    /// # Errors
    /// Creating a keyspace that exists succeeds if the settings are the same, and fails with
    /// [`ErrorCode::InvalidArgument`](crate::ErrorCode) otherwise.
    ///
    /// ```no_run
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// let settings = [("ttl", "1h"), ("r", "one")];
    /// let keyspace = client.create_keyspace("sessions", &settings).await?;
    /// println!("{:?}", keyspace.settings);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn create_keyspace(
        &self,
        name: &str,
        settings: &[(&str, &str)],
    ) -> Result<KeyspaceInfo, ClientError> {
        self.change_keyspace(KeyspaceAction::Create, name, settings).await
    }

    /// Changes settings of a keyspace, as in [`create_keyspace`](Client::create_keyspace). An empty
    /// value restores the default; omitted settings are unchanged.
    pub async fn alter_keyspace(
        &self,
        name: &str,
        settings: &[(&str, &str)],
    ) -> Result<KeyspaceInfo, ClientError> {
        self.change_keyspace(KeyspaceAction::Alter, name, settings).await
    }

    /// Deletes a keyspace and its data on all nodes. Creating it again needs the setting
    /// `reuse_name` with the value `yes`.
    ///
    /// Returns once one node has dropped it durably. Reachable nodes follow at once, the others
    /// when they are back. Repeating the call is safe.
    pub async fn drop_keyspace(&self, name: &str) -> Result<(), ClientError> {
        self.change_keyspace(KeyspaceAction::Drop, name, &[]).await.map(drop)
    }

    /// Lists all keyspaces known to the node this client connected to first, or to another one
    /// if that fails.
    pub async fn keyspaces(&self) -> Result<Vec<KeyspaceInfo>, ClientError> {
        self.request_keyspaces(KeyspaceAction::List, "", &[]).await
    }

    async fn change_keyspace(
        &self,
        action: KeyspaceAction,
        name: &str,
        settings: &[(&str, &str)],
    ) -> Result<KeyspaceInfo, ClientError> {
        let changed = self.request_keyspaces(action, name, settings).await?;
        let missing =
            || ClientError::Protocol(format!("KEYSPACE reply lacks {name:?}: report this bug"));
        changed.into_iter().next().ok_or_else(missing)
    }

    async fn request_keyspaces(
        &self,
        action: KeyspaceAction,
        name: &str,
        settings: &[(&str, &str)],
    ) -> Result<Vec<KeyspaceInfo>, ClientError> {
        let mut buffer = Vec::new();
        let settings = Settings::encode(settings.iter().copied(), &mut buffer);
        let request = Request::Keyspace(KeyspaceRequest { action, name, settings });
        let options = RequestOptions::default();
        let replies = self.inner.call(Target::AnyNode, &request, &options).await?;
        Ok(KeyspaceReply::decode(&replies.last.body)?.keyspaces)
    }
}
