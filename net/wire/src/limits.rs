//! Size limits of the client protocol.

use coronet_model::causality::context::MAX_CONTEXT_BYTES;

use crate::frame::{HEADER_BYTES, TOKEN_BYTES};

/// Longest frame a node accepts before HELLO.
pub const PRE_HELLO_MAX_FRAME_BYTES: u32 = 16 << 10;

/// The encoder of HELLO truncates a longer name, and the decoder refuses it.
pub const MAX_CLIENT_NAME_BYTES: usize = 255;

/// Highest [`Limits::max_value`] that a node may be configured with.
pub const MAX_VALUE_LIMIT_BYTES: u32 = 64 << 20;

/// The client library splits longer lists of keys into several requests.
pub const MAX_MULTI_GET_KEYS: u16 = 4096;

/// A node refuses a LIST with a higher page limit.
pub const MAX_LIST_PAGE_ENTRIES: u32 = 10_000;

/// Most pages in the reply to one LIST request.
pub const MAX_LIST_PAGES: u16 = 64;

/// The encoder truncates a longer text at a character boundary.
pub const MAX_ERROR_TEXT_BYTES: usize = 1024;

/// Size limits of a node, in bytes. The node configures them and sends them in its HELLO reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Longest request frame the node accepts, length field included.
    pub max_frame: u32,
    /// Longest reply frame the node sends, length field included.
    pub max_reply: u32,
    /// Longest key. Keys have at least 1 byte.
    pub max_key: u32,
    /// Longest value. Values may be empty.
    pub max_value: u32,
}

impl Limits {
    /// Derives the frame limits: a request frame holds the largest PUT, a reply frame four times as
    /// much.
    pub const fn new(max_key: u32, max_value: u32) -> Self {
        // Header, token, length fields and context: far below 16 KiB.
        let overhead = (HEADER_BYTES + TOKEN_BYTES + 64 + MAX_CONTEXT_BYTES) as u32;
        let max_frame = overhead.saturating_add(max_key).saturating_add(max_value);
        let max_frame = if max_frame < PRE_HELLO_MAX_FRAME_BYTES {
            PRE_HELLO_MAX_FRAME_BYTES
        } else {
            max_frame
        };
        Self { max_frame, max_reply: max_frame.saturating_mul(4), max_key, max_value }
    }
}

impl Default for Limits {
    /// Keys up to 64 KiB, values up to 16 MiB.
    fn default() -> Self {
        Self::new(64 << 10, 16 << 20)
    }
}
