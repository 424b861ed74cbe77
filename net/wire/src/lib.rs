//! The wire format of Coronet's clients, as pure code over byte slices, without sockets or clocks.
//!
//! Decoders check every length against a limit before they read or allocate.
//! `docs/internals/PROTOCOL.md` specifies the format. `coronet-net` exports all of this again.
//!
//! * [`frame`]: headers, checksums and framing of the client protocol.
//! * [`codec`]: request and reply bodies.
//! * [`op`], [`error`], [`limits`]: operations, status codes and size limits.
//! * [`report`]: status of a node, explanations of requests.
//! * [`fuzz`]: one fuzz target per decoder of untrusted bytes.

// A user must be able to name every type of a public field or signature.
#![deny(unnameable_types)]

pub mod codec;
pub mod error;
mod expiry;
pub mod frame;
pub mod fuzz;
pub mod limits;
pub mod op;
pub mod report;

pub use coronet_model::data_types::{DataType, Mutation, MutationOp, TypedValue};
pub use coronet_model::options::{Durability, QuorumMode};
pub use error::{ErrorCode, Status};
pub use expiry::to_expiry_time;
pub use frame::{
    Consistency, FrameError, FrameWriter, ParseOutcome, Quorum, ReplyFlags, ReplyFrame,
    ReplyHeader, RequestFlags, RequestFrame, RequestHeader,
};
pub use limits::Limits;
pub use op::Op;

/// Newest protocol version this crate speaks.
pub const VERSION: u8 = 1;

/// Oldest protocol version this crate speaks.
pub const MIN_VERSION: u8 = 1;

/// Default port for clients.
pub const DEFAULT_PORT: u16 = 4720;

/// Start of the record with which a TLS server refuses plain bytes.
pub const TLS_ALERT: [u8; 5] = [21, 3, 3, 0, 2];

/// The error of a touch without a lifetime.
pub const TOUCH_NEEDS_TTL: &str = "the key has a plain value: give its touch a time to live";
