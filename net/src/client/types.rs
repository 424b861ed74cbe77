//! Responses of the client.

use std::time::{Duration, SystemTime};

use coronet_model::{CoreId, Epoch, Hlc, NodeId};

use crate::TypedValue;
use crate::codec::{GetReply, ListEntry, PutReply};
use crate::frame::{ReplyFlags, ReplyHeader};
use crate::to_expiry_time;

use super::ClientError;
use super::link::Replies;

/// How a request was served: for diagnosis, and to check what a quorum achieved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplyInfo {
    /// Flags of the reply, such as [`SLOPPY`](ReplyFlags::SLOPPY) if a fallback replica took part.
    pub flags: ReplyFlags,
    /// Replicas that had responded when the node replied.
    pub acks: u8,
    /// Distinct racks of the responding replicas.
    pub racks: u8,
    /// Time between arrival and reply inside the node.
    pub server_time: Duration,
    /// The node that replied; in a cluster, the coordinator of the request.
    pub node: NodeId,
    /// The data core that owns the key on the replying node, if known.
    pub owner: Option<CoreId>,
    /// Epoch of the replying node's placement table.
    pub epoch: Epoch,
}

impl ReplyInfo {
    pub(super) fn new(node: NodeId, header: &ReplyHeader) -> Self {
        Self {
            flags: header.flags,
            acks: header.acks,
            racks: header.racks,
            server_time: Duration::from_micros(u64::from(header.server_us)),
            node,
            epoch: header.epoch,
            owner: (header.owner != CoreId::ANY).then_some(header.owner),
        }
    }
}

/// One of the concurrent values of a key.
///
/// A key has several siblings after clients wrote it concurrently, until a write with the
/// [context](GetResponse::context) of all of them replaces them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    /// Hybrid logical timestamp of the write, comparable across nodes.
    pub hlc: Hlc,
    /// Whether this is a deletion, concurrent with the other siblings.
    pub tombstone: bool,
    /// Empty for a tombstone.
    pub value: Vec<u8>,
    /// The counter, set, register or map that `value` encodes; `None` for plain bytes.
    pub typed: Option<TypedValue>,
    /// When the value expires, by the clock of the cluster; `None` for never.
    pub expires_at: Option<SystemTime>,
}

/// Result of a read.
///
/// ```no_run
/// # async fn example(client: coronet_net::client::Client)
/// # -> Result<(), coronet_net::client::ClientError> {
/// let response = client.get(b"key").await?;
/// match response.siblings.len() {
///     0 => println!("not found"),
///     1 => println!("{:?}", response.value()?),
///     n => println!("{n} concurrent values to merge"),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetResponse {
    /// The current values, in no particular order, and concurrent tombstones. Empty if the key does
    /// not exist.
    pub siblings: Vec<Sibling>,
    /// Causal context that covers all siblings. Pass it to the next write of this key to replace
    /// them: see [`RequestOptions::context`](super::RequestOptions::context). If the key does not
    /// exist, a write with it replaces nothing that others have written since. Opaque; may be
    /// stored.
    pub context: Vec<u8>,
    /// How the read was served.
    pub info: ReplyInfo,
}

impl GetResponse {
    pub(super) fn new(reply: &GetReply<'_>, info: ReplyInfo) -> Self {
        let context = reply.context().to_vec();
        let siblings = reply
            .iter()
            .map(|sibling| Sibling {
                hlc: sibling.hlc,
                tombstone: sibling.tombstone,
                value: sibling.value.to_vec(),
                typed: sibling.decode_typed_value(),
                expires_at: to_expiry_time(sibling.expiry),
            })
            .collect();
        Self { siblings, context, info }
    }

    /// The value, or `None` if the key has none.
    ///
    /// # Errors
    /// [`ClientError::Siblings`] if the key has values that differ. A write with the
    /// [`context`](Self::context) would replace those that the program has not seen.
    pub fn value(&self) -> Result<Option<&[u8]>, ClientError> {
        Ok(self.find_only_sibling()?.map(|sibling| sibling.value.as_slice()))
    }

    /// Like [`value`](Self::value), but returns the value itself.
    pub fn into_value(self) -> Result<Option<Vec<u8>>, ClientError> {
        self.find_only_sibling()?;
        Ok(self.siblings.into_iter().find(|sibling| !sibling.tombstone).map(|only| only.value))
    }

    /// The counter, set, register or map of the key; `None` if it has no value, or plain bytes.
    /// Fails like [`value`](Self::value), if plain bytes were written beside it.
    pub fn typed_value(&self) -> Result<Option<&TypedValue>, ClientError> {
        Ok(self.find_only_sibling()?.and_then(|sibling| sibling.typed.as_ref()))
    }

    /// The value with the latest timestamp, as with last write wins. Ignores other siblings.
    pub fn newest_value(&self) -> Option<&[u8]> {
        self.list_values().max_by_key(|sibling| sibling.hlc).map(|newest| newest.value.as_slice())
    }

    /// Whether the key has a value.
    pub fn exists(&self) -> bool {
        self.list_values().next().is_some()
    }

    fn list_values(&self) -> impl Iterator<Item = &Sibling> {
        self.siblings.iter().filter(|sibling| !sibling.tombstone)
    }

    fn find_only_sibling(&self) -> Result<Option<&Sibling>, ClientError> {
        let mut values = self.list_values();
        let Some(first) = values.next() else { return Ok(None) };
        if values.any(|other| (&other.value, &other.typed) != (&first.value, &first.typed)) {
            return Err(ClientError::Siblings { count: self.list_values().count() });
        }
        Ok(Some(first))
    }
}

/// Result of a write or deletion.
///
/// ```no_run
/// use coronet_net::client::RequestOptions;
///
/// # async fn example(client: coronet_net::client::Client)
/// # -> Result<(), coronet_net::client::ClientError> {
/// let first = client.put(b"key", b"1").await?;
/// let options = RequestOptions::new().context(first.context);
/// client.put_with(b"key", b"2", &options).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutResponse {
    /// Hybrid logical timestamp of the write.
    pub hlc: Hlc,
    /// Causal context that covers this write and what its own context covered, but no siblings the
    /// client has not read. Pass it to the next write of this key to replace them.
    pub context: Vec<u8>,
    /// How the write was served.
    pub info: ReplyInfo,
}

impl PutResponse {
    pub(super) fn from_replies(replies: &Replies) -> Result<Self, ClientError> {
        let reply = PutReply::decode(&replies.last.body)?;
        let info = ReplyInfo::new(replies.node, &replies.last.header);
        Ok(Self { hlc: reply.hlc, context: reply.context.to_vec(), info })
    }
}

/// A key in a [`Listing`](super::Listing), with a summary of its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedKey {
    /// The whole key, prefix included.
    pub key: Vec<u8>,
    /// Number of siblings that have a value, at least 1.
    pub siblings: u16,
    /// Total length of the siblings' values in bytes.
    pub bytes: u64,
    /// Hybrid logical timestamp of the latest sibling.
    pub hlc: Hlc,
}

impl From<ListEntry<'_>> for ListedKey {
    fn from(entry: ListEntry<'_>) -> Self {
        Self {
            key: entry.key.to_vec(),
            siblings: entry.siblings,
            bytes: entry.bytes,
            hlc: entry.hlc,
        }
    }
}
