//! Framing of the client protocol.
//!
//! A frame is a fixed header of 40 bytes, optionally an idempotency token, the time of the first
//! attempt, an expiry and a keyspace id, and the body, which [`codec`](crate::codec) handles.
//! Length and CRC-32C come first in the header, so any reader can skip or reject a frame without
//! understanding the rest.
//!
//! [`RequestFrame::parse`] and [`ReplyFrame::parse`] take the first frame off a byte stream and
//! borrow from it; [`FrameWriter`] builds a frame in place at the end of an output buffer.
//!
//! Checks run in this order: length, checksum, version, header fields. Hence
//!
//! * a frame longer than the reader's limit is refused before the reader buffers it;
//! * after a bad length or checksum the next frame cannot be found, and the connection must be
//!   closed ([`FrameError::is_fatal`]);
//! * any later error is reported under the request's id, and the connection stays usable.

mod flags;
mod header;
mod parse;
mod skip;
mod writer;

pub use flags::{Consistency, Quorum, ReplyFlags, RequestFlags};
pub use header::{HEADER_BYTES, ReplyHeader, RequestHeader};
pub use parse::{FrameError, ParseOutcome, ReplyFrame, RequestFrame};
pub use skip::PartialFrame;
pub use writer::FrameWriter;

/// Length of an idempotency token.
pub const TOKEN_BYTES: usize = 16;
