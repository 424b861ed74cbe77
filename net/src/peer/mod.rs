//! The protocol between nodes.
//!
//! Each pair of nodes shares two TCP links, one per direction. A node sends messages on the link it
//! dialed. On a link it accepted it sends only its handshake and flow-control credit. So the two
//! nodes never have to choose between connections they opened at the same time.
//!
//! ```text
//! dialing node                       accepting node
//!   handshake ──────────────────────►
//!             ◄────────────────────── handshake, or the reason for refusing it
//!   batch of messages ──────────────►
//!             ◄────────────────────── credit: total bytes of requests processed, and
//!                                     total bytes received
//! ```
//!
//! Messages are RPC requests from coordinators to replicas, the replicas' responses (sent on the
//! responder's own link and matched by `rpc_id`), and gossip. Any damaged frame ends the link; the
//! dialing node reconnects. This module only encodes and decodes: connections, credit and timeouts
//! are the server's.

pub mod feed;
mod fields;
mod frame;
pub mod handshake;
mod kinds;
pub mod message;
mod request;
mod response;

pub use frame::{
    Batch, Credit, FRAME_HEADER_BYTES, Frame, FrameKind, PeerFrameError, begin_batch, finish_frame,
};
pub use handshake::{HandshakeError, LinkEnds, PeerHandshake};
pub use message::{MessageError, PeerMessage};

/// Newest peer protocol version this crate speaks.
pub const PEER_VERSION: u8 = 6;
/// Oldest peer protocol version this crate speaks.
pub const MIN_PEER_VERSION: u8 = 6;
/// Default port for other nodes.
pub const DEFAULT_PEER_PORT: u16 = 4721;
