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
//!
//! Handshakes and refusals are framed in version 6, so that every release reads them. All
//! other frames have the newest version that both nodes speak.

mod call;
pub mod feed;
mod fields;
pub mod frame;
pub mod fuzz;
pub mod handshake;
mod kinds;
pub mod message;
pub mod record;
mod refusal;
mod reply;
mod settings_digest;
#[cfg(test)]
mod tests;
mod write;

use coronet_ring::topology::ClusterVersion;
pub use frame::{
    Batch, Credit, FRAME_HEADER_BYTES, Frame, FrameKind, PeerFrameError, begin_batch, begin_frame,
    finish_frame,
};
pub use handshake::{HandshakeError, LinkEnds, PeerHandshake, VERSION_QUESTION};
pub use message::{MessageError, PeerMessage};
pub use settings_digest::SettingsDigest;

/// Newest peer protocol version this crate speaks.
pub const PEER_VERSION: u8 = peer_version_of(ClusterVersion::NEWEST);
/// The version in the frames of handshakes and refusals, which is that of the first cluster version.
pub const HANDSHAKE_VERSION: u8 = 6;

/// Each cluster version has a peer protocol version, which all nodes of such a cluster speak.
pub const fn peer_version_of(cluster: ClusterVersion) -> u8 {
    cluster.0.saturating_add(HANDSHAKE_VERSION - ClusterVersion::FIRST.0)
}
