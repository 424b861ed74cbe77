//! The Coronet wire protocol and client library.
//!
//! [`client`] is the library for applications. The other modules are pure code over byte slices,
//! without sockets or clocks; nodes, the simulator and the benchmark use them too. Decoders check
//! every length against a limit before they read or allocate. `docs/internals/PROTOCOL.md`
//! specifies the format.
//!
//! * [`client`]: async client on tokio, and its [blocking](client::blocking) counterpart.
//! * [`frame`]: headers, checksums and framing of the client protocol.
//! * [`codec`]: request and reply bodies.
//! * [`op`], [`error`], [`limits`]: operations, status codes and size limits.
//! * [`front_end`]: HTTP and the Redis protocol, translated to and from the client protocol.
//! * [`report`]: status of a node, explanations of requests.
//! * [`text`]: files that people write, keys and figures that they read.
//! * [`peer`]: the protocol between nodes.
//! * [`fuzz`]: one fuzz target per decoder of untrusted bytes.

pub mod client;
pub mod codec;
pub mod error;
pub mod frame;
pub mod front_end;
pub mod fuzz;
pub mod limits;
pub mod op;
pub mod peer;
pub mod report;
pub mod text;
pub mod typed_json;

pub use coronet_ring::data_types::{DataType, Mutation, MutationOp, TypedValue};
pub use coronet_ring::quorum::QuorumMode;
pub use coronet_ring::rpc::Durability;
pub use error::{ErrorCode, Status};
pub use frame::{
    Consistency, FrameError, FrameSource, FrameWriter, ParseOutcome, Quorum, ReplyFlags,
    ReplyFrame, ReplyHeader, RequestFlags, RequestFrame, RequestHeader,
};
pub use limits::Limits;
pub use op::Op;

/// Newest protocol version this crate speaks.
pub const VERSION: u8 = 1;

/// Oldest protocol version this crate speaks.
pub const MIN_VERSION: u8 = 1;

/// Default port for clients.
pub const DEFAULT_PORT: u16 = 4720;

/// The error of a touch without a lifetime.
const TOUCH_NEEDS_TTL: &str = "the key has a plain value: give its touch a time to live";
