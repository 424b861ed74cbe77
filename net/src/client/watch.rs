//! Follows the change feed of a keyspace (`docs/using/CHANGE_FEED.md`).

use coronet_model::data_types::read_siblings;
use coronet_model::feed::repeats::RepeatFilter;
use coronet_model::feed::{FeedOrigin, MAX_POSITION_BYTES};
use coronet_model::{Conflicts, Hlc, ObjectRef, PartitionId};

use super::call::{Target, check_size};
use super::link::Replies;
use super::{Client, ClientError, GetResponse, ReplyInfo, RequestOptions, Sibling};
use crate::TypedValue;
use crate::codec::{
    ChangeFormat, ChangedKey, DecodeError, GetReply, Request, WatchBody, WatchPage,
};
use crate::to_expiry_time;

/// Where a [`Watch`] begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedStart {
    /// With the writes that start after [`Client::watch`] has returned.
    Now,
    /// With the oldest changes that each node still has.
    Oldest,
    /// At the [position](Watch::position) of an earlier watch of the same keyspace and prefix.
    At(Vec<u8>),
}

/// The state of a key on one of its replicas after a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The whole key, including the prefix of the watch.
    pub key: Vec<u8>,
    /// What a read would have returned at the time `hlc`; empty after a deletion.
    pub siblings: Vec<Sibling>,
    /// Time of the newest write, by the clock of its issuing replica.
    pub hlc: Hlc,
    /// The encoded object, with dots and tombstones. [`coronet_model::merge`] merges the objects of
    /// a key in any order.
    pub object: Vec<u8>,
}

impl Change {
    fn decode(changed: &ChangedKey<'_>, conflicts: Conflicts) -> Result<Self, ClientError> {
        let object = ObjectRef::decode(changed.object)
            .map_err(|error| ClientError::Protocol(error.to_string()))?;
        let hlc = object.latest_hlc();
        let siblings = read_siblings(&object, conflicts, hlc.micros() / 1000)
            .map_err(|error| ClientError::Protocol(error.to_string()))?;
        let siblings = siblings.into_iter().map(|(sibling, typed)| Sibling {
            hlc: sibling.hlc,
            tombstone: sibling.tombstone,
            value: typed.as_ref().map_or_else(|| sibling.value.to_vec(), TypedValue::encode),
            typed,
            expires_at: to_expiry_time(sibling.expiry),
        });
        let key = changed.key.to_vec();
        Ok(Change { key, siblings: siblings.collect(), hlc, object: changed.object.to_vec() })
    }
}

/// The result of one [`Watch::next`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeBatch {
    /// Empty if nothing has changed during the wait.
    pub changes: Vec<Change>,
    /// The nodes that have responded have no further changes. If no node is missing either, the
    /// watch has returned every write that was acknowledged before this call.
    pub is_caught_up: bool,
    /// Nodes that have not responded. Changes that only they have follow when they are back.
    pub missing_nodes: u16,
}

/// The result of [`Client::read_changes`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangePage {
    /// Each key with the time of its newest write, and what a read would have returned then.
    pub changes: Vec<(Vec<u8>, Hlc, GetResponse)>,
    /// After these changes.
    pub position: Vec<u8>,
    /// As in [`ChangeBatch`].
    pub is_caught_up: bool,
    /// As in [`ChangeBatch`].
    pub missing_nodes: u16,
}

impl FeedStart {
    fn split(&self) -> Result<(FeedOrigin, &[u8]), ClientError> {
        Ok(match self {
            FeedStart::Now => (FeedOrigin::Now, &[]),
            FeedStart::Oldest => (FeedOrigin::Oldest, &[]),
            FeedStart::At(position) => {
                // The node would treat an empty position as a new watch and skip changes.
                check_size("position", position.len(), 1, MAX_POSITION_BYTES as u32)?;
                (FeedOrigin::default(), position)
            }
        })
    }
}

/// A consumer of the change feed, from [`Client::watch`]. The nodes store nothing for it.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    prefix: Vec<u8>,
    position: Vec<u8>,
    repeats: RepeatFilter,
    /// A replica of this partition coordinates the next request.
    partition: PartitionId,
}

impl Client {
    /// Follows the changes of the keys with a prefix. The keyspace needs the setting `feed`.
    ///
    /// ```no_run
    /// use coronet_net::client::FeedStart;
    ///
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// let mut watch = client.watch(b"user/", FeedStart::Now).await?;
    /// loop {
    ///     for change in watch.next().await?.changes {
    ///         println!("{:?} has {} values", change.key, change.siblings.len());
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn watch(&self, prefix: &[u8], start: FeedStart) -> Result<Watch, ClientError> {
        let mut watch = Watch {
            client: self.clone(),
            prefix: prefix.to_vec(),
            position: Vec::new(),
            repeats: RepeatFilter::default(),
            partition: self.layout().locate(prefix).0,
        };
        let (origin, position) = start.split()?;
        if !position.is_empty() {
            return Ok(Watch { position: position.to_vec(), ..watch });
        }
        let replies = watch.fetch_page(origin).await?;
        watch.position = WatchPage::decode(&replies.last.body)?.position.to_vec();
        Ok(watch)
    }

    /// Returns the changes after a position, with their contexts; waits up to 1 s for one. Another start
    /// yields only a first position. It remembers nothing, so it returns more repeats than a [`Watch`].
    pub async fn read_changes(
        &self,
        prefix: &[u8],
        start: &FeedStart,
    ) -> Result<ChangePage, ClientError> {
        let (origin, position) = start.split()?;
        let (format, wait_ms) = (ChangeFormat::GetReply, WatchBody::MAX_WAIT_MS);
        let request = Request::Watch(WatchBody { origin, format, wait_ms, prefix, position });
        // A fixed coordinator might be cut off from the other nodes.
        let partition = self.inner.draw_number() % u64::from(self.layout().partitions());
        let target = Target::Partition(PartitionId(partition as u16)); // below the number of partitions
        let replies = self.inner.call(target, &request, &RequestOptions::new()).await?;
        let info = ReplyInfo::new(replies.node, &replies.last.header);
        let decode = |changed: &ChangedKey<'_>| {
            let (hlc, read) =
                changed.object.split_first_chunk().ok_or(DecodeError::Truncated("time"))?;
            let found = GetResponse::new(&GetReply::decode(read)?, info);
            Ok((changed.key.to_vec(), Hlc(u64::from_le_bytes(*hlc)), found))
        };
        let page = WatchPage::decode(&replies.last.body)?;
        Ok(ChangePage {
            changes: page.changes.iter().map(decode).collect::<Result<_, DecodeError>>()?,
            position: page.position.to_vec(),
            is_caught_up: page.is_caught_up,
            missing_nodes: page.missing_nodes,
        })
    }
}

impl Watch {
    /// Returns the next changes; waits up to 1 s for the first. Nothing is lost if the call fails
    /// or is canceled.
    ///
    /// # Errors
    /// [`PositionTooOld`](crate::ErrorCode::PositionTooOld) if the nodes have dropped changes that
    /// this watch has not returned: start a new one, then read the keys again.
    pub async fn next(&mut self) -> Result<ChangeBatch, ClientError> {
        let replies = self.fetch_page(FeedOrigin::default()).await?;
        let page = WatchPage::decode(&replies.last.body)?;
        let changes = page.changes.iter().map(|changed| Change::decode(changed, page.conflicts));
        let mut changes = changes.collect::<Result<Vec<_>, _>>()?;
        changes.retain(|change| self.repeats.admit_change(&change.key, &change.object));
        page.position.clone_into(&mut self.position);
        if page.missing_nodes > 0 {
            // The coordinator may be the node that is cut off.
            let next = (u32::from(self.partition.0) + 1) % self.client.layout().partitions();
            self.partition = PartitionId(next as u16); // below the number of partitions
        }
        Ok(ChangeBatch {
            changes,
            is_caught_up: page.is_caught_up,
            missing_nodes: page.missing_nodes,
        })
    }

    /// The position after the last batch. Store it once the batch is processed, to resume with
    /// [`FeedStart::At`].
    pub fn position(&self) -> &[u8] {
        &self.position
    }

    async fn fetch_page(&self, origin: FeedOrigin) -> Result<Replies, ClientError> {
        let request = Request::Watch(WatchBody {
            origin,
            format: ChangeFormat::Object,
            wait_ms: WatchBody::MAX_WAIT_MS,
            prefix: &self.prefix,
            position: &self.position,
        });
        let target = Target::Partition(self.partition);
        self.client.inner.call(target, &request, &RequestOptions::new()).await
    }
}
