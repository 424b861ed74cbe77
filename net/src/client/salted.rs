//! Spreads the writes of a hot key over several keys.

use std::num::NonZeroU8;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::token::TokenGenerator;
use super::{Client, ClientError, GetResponse, PutResponse, RequestOptions, Sibling, Update};

/// A key that is written more often than one core can handle, stored as the keys `key#0`, `key#1`,
/// …, which fall into different partitions.
///
/// Writes rotate over the salted keys. A read fetches all and returns their values as
/// siblings, so it costs as many reads as there are salts. All clients must use the same number of
/// salts.
///
/// ```no_run
/// use std::num::NonZeroU8;
///
/// # async fn example(client: coronet_net::client::Client)
/// # -> Result<(), coronet_net::client::ClientError> {
/// let visitor = client.salted(b"last visitor", NonZeroU8::new(8).unwrap());
/// visitor.put(b"ada").await?;
/// assert_eq!(visitor.get().await?, Some(b"ada".to_vec()));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct SaltedKey {
    client: Client,
    keys: Arc<[Vec<u8>]>,
    next_salt: Arc<AtomicUsize>,
    options: RequestOptions,
}

impl Client {
    /// Spreads the writes of `key` over `salts` keys. Sends no request.
    pub fn salted(&self, key: &[u8], salts: NonZeroU8) -> SaltedKey {
        let salt_key = |salt| [key, format!("#{salt}").as_bytes()].concat();
        // A random start spreads clients that write only once over all salts.
        let first_salt = TokenGenerator::new().draw_jitter() as usize;
        SaltedKey {
            client: self.clone(),
            keys: (0..salts.get()).map(salt_key).collect(),
            next_salt: Arc::new(AtomicUsize::new(first_salt)),
            options: RequestOptions::default(),
        }
    }
}

impl SaltedKey {
    /// Sets the options of all requests, except for context and token.
    #[must_use]
    pub fn with_options(self, options: &RequestOptions) -> Self {
        SaltedKey { options: options.for_update(), ..self }
    }

    /// Replaces the value of the next salt.
    pub async fn put(&self, value: &[u8]) -> Result<PutResponse, ClientError> {
        let options = self.options.clone().last_write_wins(true);
        self.client.put_with(self.pick_next_key(), value, &options).await
    }

    /// Runs [`Client::update`] on the next salt: `merge` sees only the siblings of that salt. Suits
    /// values whose parts can be merged in any order, such as a growing set.
    pub async fn update(
        &self,
        merge: impl FnMut(&[Sibling]) -> Option<Vec<u8>>,
    ) -> Result<GetResponse, ClientError> {
        self.client.update_with(self.pick_next_key(), &self.options, merge).await
    }

    /// Like [`update`](Self::update), in steps.
    pub async fn start_update(&self) -> Result<Update, ClientError> {
        self.client.start_update(self.pick_next_key(), &self.options).await
    }

    /// The value that was written last, by the clocks of the nodes.
    pub async fn get(&self) -> Result<Option<Vec<u8>>, ClientError> {
        Ok(self.siblings().await?.pop().map(|sibling| sibling.value))
    }

    /// The values of all salts, the oldest first. Fails if any salt cannot be read.
    pub async fn siblings(&self) -> Result<Vec<Sibling>, ClientError> {
        let mut siblings = Vec::new();
        for response in self.client.multi_get_with(&self.keys, &self.options).await {
            siblings.extend(response?.siblings.into_iter().filter(|sibling| !sibling.tombstone));
        }
        siblings.sort_by_key(|sibling| sibling.hlc);
        Ok(siblings)
    }

    /// Deletes the salted keys one at a time. Until it succeeds, reads may return older values.
    pub async fn delete(&self) -> Result<(), ClientError> {
        for (done, key) in self.keys.iter().enumerate() {
            let deleted = self.client.delete_with(key, &self.options).await;
            deleted.map_err(|error| error.with_earlier_doubt(done > 0))?;
        }
        Ok(())
    }

    fn pick_next_key(&self) -> &[u8] {
        &self.keys[self.next_salt.fetch_add(1, Ordering::Relaxed) % self.keys.len()]
    }
}
