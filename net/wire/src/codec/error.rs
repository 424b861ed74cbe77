//! Decoding errors, and the body of error replies.

use coronet_model::bytes::Reader;
use thiserror::Error;

use super::write_u16_bytes;
use crate::error::ErrorCode;
use crate::limits::MAX_ERROR_TEXT_BYTES;

/// Why a body could not be decoded. The string in a variant names the offending field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum DecodeError {
    #[error("body ends inside {0}: check the sender against docs/internals/PROTOCOL.md")]
    Truncated(&'static str),
    #[error(
        "{0} bytes after the end of the body: check the sender against docs/internals/PROTOCOL.md"
    )]
    Trailing(usize),
    #[error("key is empty: use at least 1 byte")]
    EmptyKey,
    #[error("key has {len} bytes, the limit is {limit}: use a shorter key")]
    KeyTooLarge { len: u32, limit: u32 },
    #[error("value has {len} bytes, the limit is {limit}: split it or raise limits.value")]
    ValueTooLarge { len: usize, limit: u32 },
    #[error("context has {0} bytes, more than any valid context: read the key again")]
    ContextTooLarge(usize),
    #[error("{0} is out of range: see docs/internals/PROTOCOL.md for the valid values")]
    OutOfBounds(&'static str),
    #[error("{0} is not valid UTF-8: convert it before sending")]
    Text(&'static str),
}

impl DecodeError {
    /// Status for the error reply.
    pub fn code(&self) -> ErrorCode {
        match self {
            DecodeError::Truncated(_) | DecodeError::Trailing(_) => ErrorCode::BadFrame,
            DecodeError::KeyTooLarge { .. } => ErrorCode::KeyTooLarge,
            DecodeError::ValueTooLarge { .. } => ErrorCode::ValueTooLarge,
            DecodeError::ContextTooLarge(_) => ErrorCode::BadContext,
            DecodeError::EmptyKey | DecodeError::OutOfBounds(_) | DecodeError::Text(_) => {
                ErrorCode::InvalidArgument
            }
        }
    }
}

/// The body of every error reply: retry_after_ms u32, text (u16 length, UTF-8). Later versions may
/// append fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ErrorReply<'a> {
    /// Milliseconds to wait before a retry; 0 leaves the choice to the client.
    pub retry_after_ms: u32,
    /// Explanation for operators, at most [`MAX_ERROR_TEXT_BYTES`].
    pub text: &'a str,
}

impl<'a> ErrorReply<'a> {
    /// Truncates text beyond the limit at a character boundary.
    pub fn write(&self, body: &mut Vec<u8>) {
        body.extend_from_slice(&self.retry_after_ms.to_le_bytes());
        let text = &self.text[..self.text.floor_char_boundary(MAX_ERROR_TEXT_BYTES)];
        write_u16_bytes(body, |body| body.extend_from_slice(text.as_bytes()));
    }

    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let retry_after_ms = reader.u32().ok_or(DecodeError::Truncated("retry after"))?;
        let text = super::read_u16_bytes(&mut reader, "error text")?;
        let text = std::str::from_utf8(text).map_err(|_| DecodeError::Text("error text"))?;
        Ok(Self { retry_after_ms, text })
    }
}
