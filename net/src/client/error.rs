//! Errors of client requests.

use std::io;
use std::sync::Arc;

use thiserror::Error;

use crate::codec::DecodeError;
use crate::error::ErrorCode;

/// Precedes a refusal, whose "not applied" holds only for the last attempt.
const EARLIER_DOUBT: &str = "in doubt, an earlier attempt may have been applied; the last one: ";

/// Why a request failed, after all retries.
///
/// Two methods determine how to react: [`possibly_applied`](ClientError::possibly_applied) for
/// writes, and [`is_retryable`](ClientError::is_retryable).
///
/// ```no_run
/// # async fn example(client: coronet_net::client::Client)
/// # -> Result<(), coronet_net::client::ClientError> {
/// if let Err(error) = client.put(b"key", b"value").await {
///     match error.possibly_applied() {
///         true => println!("outcome unknown: {error}"),
///         false if error.is_retryable() => println!("not written, try again later: {error}"),
///         false => println!("not written: {error}"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Error)]
pub enum ClientError {
    /// Not an address, or the list of addresses is empty.
    #[error("`{0}` is not an address: use host or host:port")]
    InvalidAddress(String),
    /// No connection could be opened.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// The address; all of them, separated by commas, if several failed.
        address: String,
        /// Cause of the last failure.
        source: Arc<io::Error>,
        /// See [`ClientError::possibly_applied`]; set if an earlier attempt is in doubt.
        possibly_applied: bool,
    },
    /// The connection closed before the reply arrived.
    #[error("connection lost before the reply arrived: check that the node is running")]
    ConnectionLost {
        /// See [`ClientError::possibly_applied`].
        possibly_applied: bool,
    },
    /// No reply arrived within [`RequestOptions::timeout`](super::RequestOptions::timeout).
    #[error("no reply before the deadline: check the node's load, or raise the timeout")]
    Timeout {
        /// See [`ClientError::possibly_applied`].
        possibly_applied: bool,
    },
    /// The node replied with an error.
    #[error(
        "{}{code}{}{text}",
        if *possibly_applied && !code.possibly_applied() { EARLIER_DOUBT } else { "" },
        if text.is_empty() { "" } else { ": " }
    )]
    Server {
        /// The class of the error.
        code: ErrorCode,
        /// Explanation by the node; may be empty.
        text: String,
        /// See [`ClientError::possibly_applied`].
        possibly_applied: bool,
    },
    /// A key or value is outside the node's limits; nothing was sent.
    #[error("{what} has {len} bytes, which is out of range: use {min} to {max}")]
    InvalidSize {
        /// `key`, `value`, `context` or `position`.
        what: &'static str,
        /// Length of the key or value in bytes.
        len: usize,
        /// Fewest bytes allowed.
        min: usize,
        /// Most bytes allowed.
        max: usize,
    },
    /// A read has found values that differ, and the program has asked for the only one.
    #[error(
        "the key has {count} concurrent values: merge its `siblings` and write the result with \
         its context, as `update` does, or take `newest_value`"
    )]
    Siblings {
        /// Number of siblings that have a value.
        count: usize,
    },
    /// A reply was malformed or did not fit its request.
    #[error("protocol violation by the node: {0}")]
    Protocol(String),
}

impl ClientError {
    /// Whether the same request may succeed later.
    ///
    /// Does not mean that repeating it is safe: see [`possibly_applied`](Self::possibly_applied).
    pub fn is_retryable(&self) -> bool {
        match self {
            ClientError::Connect { .. } | ClientError::ConnectionLost { .. } => true,
            ClientError::Timeout { .. } => true,
            ClientError::Server { code, .. } => code.is_retryable() || *code == ErrorCode::InDoubt,
            ClientError::InvalidAddress(_)
            | ClientError::InvalidSize { .. }
            | ClientError::Siblings { .. }
            | ClientError::Protocol(_) => false,
        }
    }

    /// Whether a write may have been applied despite the error, or may still be.
    ///
    /// Repeat such a write only under the same token, see
    /// [`RequestOptions::token`](super::RequestOptions::token).
    pub fn possibly_applied(&self) -> bool {
        match self {
            ClientError::Connect { possibly_applied, .. }
            | ClientError::ConnectionLost { possibly_applied }
            | ClientError::Timeout { possibly_applied }
            | ClientError::Server { possibly_applied, .. } => *possibly_applied,
            ClientError::Protocol(_) => true,
            ClientError::InvalidAddress(_)
            | ClientError::InvalidSize { .. }
            | ClientError::Siblings { .. } => false,
        }
    }

    /// The error code, if a node replied with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            ClientError::Server { code, .. } => Some(*code),
            ClientError::InvalidAddress(_)
            | ClientError::Connect { .. }
            | ClientError::ConnectionLost { .. }
            | ClientError::Timeout { .. }
            | ClientError::InvalidSize { .. }
            | ClientError::Siblings { .. }
            | ClientError::Protocol(_) => None,
        }
    }

    /// Marks the error as possibly applied if an earlier attempt is in doubt.
    pub(super) fn with_earlier_doubt(mut self, in_doubt: bool) -> Self {
        if let ClientError::Connect { possibly_applied, .. }
        | ClientError::ConnectionLost { possibly_applied }
        | ClientError::Timeout { possibly_applied }
        | ClientError::Server { possibly_applied, .. } = &mut self
        {
            *possibly_applied |= in_doubt;
        }
        self
    }
}

impl From<DecodeError> for ClientError {
    fn from(error: DecodeError) -> Self {
        ClientError::Protocol(error.to_string())
    }
}
