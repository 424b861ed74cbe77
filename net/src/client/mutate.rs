//! Counters, sets, registers and maps: values whose concurrent writes merge automatically.

use coronet_model::Hlc;
use coronet_model::conditional::{Action, Condition, ConditionalWrite};

use super::call::Target;
use super::{Client, ClientError, ReplyInfo, RequestOptions};
use crate::codec::{MutateReply, PutBody, Request};
use crate::{ErrorCode, Mutation, TOUCH_NEEDS_TTL};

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
    /// without one, what the issuing replica has. [`Mutation::touch`] gives any value the
    /// [lifetime](RequestOptions::ttl) of the options; for plain bytes it needs a majority.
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
        let replies = match self.inner.call(Target::Key(key), &request, options).await {
            Err(error) if error.code() == Some(ErrorCode::WrongType) && mutation.is_touch() => {
                let touched = Box::pin(self.touch_plain_value(key, options)).await;
                return touched.map_err(|it| it.with_earlier_doubt(error.possibly_applied()));
            }
            replies => replies?,
        };
        let reply = MutateReply::decode(&replies.last.body)?;
        let info = ReplyInfo::new(replies.node, &replies.last.header);
        Ok(MutateResponse { result: reply.result, hlc: reply.hlc, info })
    }

    /// A round changes the expiry without undoing a concurrent write.
    async fn touch_plain_value(
        &self,
        key: &[u8],
        options: &RequestOptions,
    ) -> Result<MutateResponse, ClientError> {
        if options.ttl.is_none() {
            let (code, text) = (ErrorCode::InvalidArgument, TOUCH_NEEDS_TTL.to_owned());
            return Err(ClientError::Server { code, text, possibly_applied: false });
        }
        let touch = ConditionalWrite::new(Condition::Present, Action::Touch);
        Ok(match self.send_conditional(key, touch, &[], options).await? {
            Ok(written) => MutateResponse { result: 1, hlc: written.hlc, info: written.info },
            Err(found) => MutateResponse { result: 0, hlc: Hlc::default(), info: found.info },
        })
    }
}
