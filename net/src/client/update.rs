//! Read-merge-write cycle for keys that several clients change concurrently.

use std::time::Duration;

use super::host::sleep;
use super::options::RequestOptions;
use super::types::{GetResponse, Sibling};
use super::{Client, ClientError};
use crate::error::ErrorCode;
use crate::{Quorum, ReplyFlags};

/// Most repetitions of an update because of concurrent writes. Siblings left after that are merged
/// by the next update.
const MAX_UPDATE_ROUNDS: u32 = 8;

/// Backoff after the second write, doubled after each further one and jittered, so that colliding
/// clients separate.
const INITIAL_CONFLICT_BACKOFF: Duration = Duration::from_millis(2);

/// [`Client::update`] in steps, for a merge that is no plain function.
#[derive(Debug, Clone)]
pub struct Update {
    client: Client,
    key: Vec<u8>,
    options: RequestOptions,
    current: GetResponse,
    /// The result if nothing is written: no replica has confirmed that the key has no value.
    refusal: Option<ClientError>,
    round: u32,
    has_written: bool,
}

impl Update {
    /// `None` once the update is complete.
    pub fn siblings_to_merge(&self) -> Option<&[Sibling]> {
        let is_settled = self.current.siblings.len() <= 1 || self.round >= MAX_UPDATE_ROUNDS;
        (!self.has_written || !is_settled).then_some(&self.current.siblings)
    }

    /// Replaces those siblings, and reads the key again.
    pub async fn write(mut self, value: &[u8]) -> Result<Self, ClientError> {
        let put = self.options.clone().context(self.current.context);
        match self.client.put_with(&self.key, value, &put).await {
            Ok(_) => self.has_written = true,
            // The siblings changed since they were read: read them again.
            Err(error) if is_conflict(&error) && self.round < MAX_UPDATE_ROUNDS => {}
            Err(error) => return Err(error.with_earlier_doubt(self.has_written)),
        }
        if let Some(doublings) = self.round.checked_sub(1) {
            sleep(self.client.inner.add_jitter(INITIAL_CONFLICT_BACKOFF * (1 << doublings))).await;
        }
        let reread = self.client.read_like_write(&self.key, &self.options).await;
        self.current = reread.map_err(|error| error.with_earlier_doubt(self.has_written))?;
        self.current.siblings.retain(|sibling| !sibling.tombstone);
        Ok(Update { refusal: None, round: self.round + 1, ..self })
    }

    /// Returns the last state of the key.
    pub fn finish(self) -> Result<GetResponse, ClientError> {
        self.refusal.map_or(Ok(self.current), Err)
    }
}

impl Client {
    /// Reads a key, merges its siblings into one value with `merge`, and writes that value in their
    /// place. Returns the final state of the key.
    ///
    /// `merge` receives all siblings that have a value, none if the key does not exist. It returns
    /// the new value, or `None` to leave the key unchanged.
    ///
    /// After the write the key is read again. If another client wrote it concurrently, the siblings
    /// are merged again, up to 8 times. So `merge` must be idempotent: it may be called several
    /// times and receive its own earlier result. Adding an element to a set qualifies, incrementing
    /// a counter does not. Concurrent writes are never overwritten unread.
    ///
    /// If only fallback replicas without a copy can be reached, `merge` receives no siblings, and
    /// its result becomes a sibling of what the replicas have.
    ///
    /// ```no_run
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// // Merge to the highest score, at least 10.
    /// let highest = |siblings: &[coronet_net::client::Sibling]| {
    ///     let scores = siblings.iter().filter_map(|sibling| sibling.value.first().copied());
    ///     Some(vec![scores.max().unwrap_or(0).max(10)])
    /// };
    /// let response = client.update(b"high score", highest).await?;
    /// println!("{:?}", response.value()?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The errors of [`get`](Client::get) and [`put`](Client::put).
    /// [`ClientError::possibly_applied`] covers the whole update: it is set if any of its writes
    /// was, or may have been, applied.
    pub async fn update(
        &self,
        key: &[u8],
        merge: impl FnMut(&[Sibling]) -> Option<Vec<u8>>,
    ) -> Result<GetResponse, ClientError> {
        self.update_with(key, &RequestOptions::default(), merge).await
    }

    /// Like [`update`](Client::update), with options for each read and write. Ignores their context
    /// and token; a timeout applies to each request. If W of the options or of the keyspace is
    /// [`Quorum::AVAILABLE`] and the options have no R, the reads need no more nodes than the writes.
    pub async fn update_with(
        &self,
        key: &[u8],
        options: &RequestOptions,
        mut merge: impl FnMut(&[Sibling]) -> Option<Vec<u8>>,
    ) -> Result<GetResponse, ClientError> {
        let mut update = self.start_update(key, options).await?;
        while let Some(value) = update.siblings_to_merge().and_then(&mut merge) {
            update = update.write(&value).await?;
        }
        update.finish()
    }

    /// Reads the key for an [`Update`].
    pub async fn start_update(
        &self,
        key: &[u8],
        options: &RequestOptions,
    ) -> Result<Update, ClientError> {
        let options = options.for_update();
        let (mut current, refusal) = self.read_for_update(key, &options).await?;
        current.siblings.retain(|sibling| !sibling.tombstone);
        let (client, key) = (self.clone(), key.to_vec());
        Ok(Update { client, key, options, current, refusal, round: 0, has_written: false })
    }

    /// Repeats a refused read at the level `available` if the keyspace writes at that level.
    async fn read_like_write(
        &self,
        key: &[u8],
        options: &RequestOptions,
    ) -> Result<GetResponse, ClientError> {
        let read = self.get_with(key, options).await;
        let is_refused =
            matches!(&read, Err(error) if error.code() == Some(ErrorCode::NotEnoughReplicas));
        if is_refused && options.has_default_quorums() && self.is_always_writable().await {
            let found = self.get_with(key, &options.clone().r(Quorum::AVAILABLE)).await?;
            if found.info.acks > 0 {
                return Ok(found);
            }
        }
        read
    }

    async fn is_always_writable(&self) -> bool {
        let keyspaces = self.keyspaces().await.unwrap_or_default();
        let own = keyspaces.iter().filter(|keyspace| keyspace.id == self.keyspace_id());
        own.flat_map(|own| &own.settings).any(|(name, value)| name == "w" && value == "available")
    }

    /// If no replica has confirmed that the key has no value, also returns the error of the read.
    async fn read_for_update(
        &self,
        key: &[u8],
        options: &RequestOptions,
    ) -> Result<(GetResponse, Option<ClientError>), ClientError> {
        let refusal = match self.read_like_write(key, options).await {
            Err(error) if error.code() == Some(ErrorCode::NotEnoughReplicas) => error,
            read => return Ok((read?, None)),
        };
        match self.get_with(key, &options.clone().r(Quorum::AVAILABLE)).await {
            Ok(unconfirmed) if unconfirmed.info.acks == 0 => Ok((unconfirmed, Some(refusal))),
            // A fallback may have received a copy since the first read.
            Ok(found) if found.info.flags.contains(ReplyFlags::SLOPPY) => {
                Ok((self.get_with(key, options).await?, None))
            }
            _ => Err(refusal),
        }
    }
}

/// Whether the write was refused and reading the key again can help: its context no longer fits,
/// or the siblings that it would leave are too many or too large together.
fn is_conflict(error: &ClientError) -> bool {
    matches!(error.code(), Some(ErrorCode::BadContext | ErrorCode::InvalidArgument))
        && !error.possibly_applied()
}
