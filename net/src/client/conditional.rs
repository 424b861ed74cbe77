//! Conditional writes and linearizable reads of one key.

use coronet_model::causality::context::MAX_CONTEXT_BYTES;
use coronet_model::conditional;
use coronet_model::conditional::{Action, ConditionalWrite};

use super::call::{Target, check_size};
use super::{Client, ClientError, GetResponse, PutResponse, ReplyInfo, RequestOptions};
use crate::codec::{ConditionalReply, PutBody, Request};

/// What must hold for a conditional write to be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition<'a> {
    /// The key was never written, was deleted or has expired.
    Absent,
    /// The key has a value.
    Present,
    /// The key has a value, and was not written since the response with this context.
    Unchanged(&'a [u8]),
}

/// The applied write, or the current state of the key if the condition failed.
pub type ConditionalResult = Result<PutResponse, GetResponse>;

impl GetResponse {
    /// The condition that the key is as this read has found it, with or without a value.
    pub fn unchanged(&self) -> Condition<'_> {
        if self.exists() { Condition::Unchanged(&self.context) } else { Condition::Absent }
    }
}

impl Client {
    /// Replaces all values of a key if the condition holds. Needs a majority of its replicas.
    ///
    /// ```no_run
    /// use coronet_net::client::Condition;
    ///
    /// # async fn example(client: coronet_net::client::Client)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// if let Err(current) = client.put_if(b"seat/7", b"ann", Condition::Absent).await? {
    ///     println!("taken by {:?}", current.value()?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If [`ClientError::possibly_applied`] is set, the outcome is unknown. The client's own
    /// retries never report a failed condition for a write that was applied.
    pub async fn put_if(
        &self,
        key: &[u8],
        value: &[u8],
        condition: Condition<'_>,
    ) -> Result<ConditionalResult, ClientError> {
        self.put_if_with(key, value, condition, &RequestOptions::default()).await
    }

    /// Like [`put_if`](Client::put_if). Quorums, durability and context of the options do not apply.
    pub async fn put_if_with(
        &self,
        key: &[u8],
        value: &[u8],
        condition: Condition<'_>,
        options: &RequestOptions,
    ) -> Result<ConditionalResult, ClientError> {
        self.inner.check_value(value)?;
        self.write_if(key, Action::Put(value), condition, options).await
    }

    /// Deletes a key if the condition holds; see [`put_if`](Client::put_if).
    pub async fn delete_if(
        &self,
        key: &[u8],
        condition: Condition<'_>,
    ) -> Result<ConditionalResult, ClientError> {
        self.delete_if_with(key, condition, &RequestOptions::default()).await
    }

    /// Like [`delete_if`](Client::delete_if), with options.
    pub async fn delete_if_with(
        &self,
        key: &[u8],
        condition: Condition<'_>,
        options: &RequestOptions,
    ) -> Result<ConditionalResult, ClientError> {
        self.write_if(key, Action::Delete, condition, options).await
    }

    /// Reads a key in one order with its conditional writes: the result is never older than that of
    /// an earlier such read or write. Needs a majority of the key's replicas.
    pub async fn get_linearizable(&self, key: &[u8]) -> Result<GetResponse, ClientError> {
        self.get_linearizable_with(key, &RequestOptions::default()).await
    }

    /// Like [`get_linearizable`](Client::get_linearizable). Quorums of the options do not apply.
    pub async fn get_linearizable_with(
        &self,
        key: &[u8],
        options: &RequestOptions,
    ) -> Result<GetResponse, ClientError> {
        self.get_with(key, &options.to_linearizable()).await
    }

    async fn write_if(
        &self,
        key: &[u8],
        action: Action<'_>,
        condition: Condition<'_>,
        options: &RequestOptions,
    ) -> Result<ConditionalResult, ClientError> {
        let (condition, context): (_, &[u8]) = match condition {
            Condition::Absent => (conditional::Condition::Absent, &[]),
            Condition::Present => (conditional::Condition::Present, &[]),
            Condition::Unchanged(context) => {
                check_size("context", context.len(), 1, MAX_CONTEXT_BYTES as u32)?;
                (conditional::Condition::Unchanged, context)
            }
        };
        self.send_conditional(key, ConditionalWrite::new(condition, action), context, options).await
    }

    /// Sends an encoded conditional write, such as a step of an import.
    pub async fn send_conditional(
        &self,
        key: &[u8],
        write: ConditionalWrite<'_>,
        context: &[u8],
        options: &RequestOptions,
    ) -> Result<ConditionalResult, ClientError> {
        self.inner.check_key(key)?;
        let value = &write.encode();
        let request = Request::Put(PutBody { key, context, value });
        let options = options.to_linearizable();
        let replies = self.inner.call(Target::Key(key), &request, &options).await?;
        let reply = ConditionalReply::decode(&replies.last.body)?;
        let info = ReplyInfo::new(replies.node, &replies.last.header);
        Ok(match reply.written {
            Some(put) => Ok(PutResponse { hlc: put.hlc, context: put.context.to_vec(), info }),
            None => Err(GetResponse::new(&reply.found, info)),
        })
    }
}
