//! Counters, sets, registers and maps: values whose concurrent writes merge automatically.

use coronet_ring::Hlc;

use super::call::Target;
use super::{Client, ClientError, ReplyInfo, RequestOptions};
use crate::Mutation;
use crate::codec::{MutateReply, PutBody, Request};

/// Result of [`Client::mutate`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MutateResponse {
    /// The new count, or the number of members or fields added or removed: see
    /// [`MutationOp`](crate::MutationOp). Excludes writes that the issuing replica lacks, so two
    /// increments can return the same count.
    pub result: i64,
    /// Hybrid logical timestamp of the write.
    pub hlc: Hlc,
    /// How the write was served.
    pub info: ReplyInfo,
}

impl Client {
    /// Changes a counter, set, register or map, and creates it if necessary. Concurrent mutations
    /// all take effect; `docs/using/DATA_TYPES.md` has the rules.
    ///
    /// ```no_run
    /// use coronet_net::{Mutation, TypedValue};
    ///
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// client.mutate(b"visits", &Mutation::increment(1)).await?;
    /// assert_eq!(client.get(b"visits").await?.typed_value()?, Some(&TypedValue::Counter(1)));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`WrongType`](crate::ErrorCode::WrongType) if the key or field has another type. If
    /// [`ClientError::possibly_applied`] is set, another call may count an increment again.
    pub async fn mutate(
        &self,
        key: &[u8],
        mutation: &Mutation,
    ) -> Result<MutateResponse, ClientError> {
        self.mutate_with(key, mutation, &RequestOptions::default()).await
    }

    /// Like [`mutate`](Client::mutate), with options. A removal with the
    /// [context](RequestOptions::context) of a read removes what that read has returned;
    /// without one, what the issuing replica has.
    pub async fn mutate_with(
        &self,
        key: &[u8],
        mutation: &Mutation,
        options: &RequestOptions,
    ) -> Result<MutateResponse, ClientError> {
        let value = &mutation.encode();
        self.inner.check_key(key)?;
        self.inner.check_value(value)?;
        let request = Request::Mutate(PutBody { key, context: options.context_bytes(), value });
        let replies = self.inner.call(Target::Key(key), &request, options).await?;
        let reply = MutateReply::decode(&replies.last.body)?;
        let info = ReplyInfo::new(replies.node, &replies.last.header);
        Ok(MutateResponse { result: reply.result, hlc: reply.hlc, info })
    }
}
