//! Carries all messages between this control core and other nodes.
//!
//! [`Lanes`] owns the connections. Each lane has its [`links`] to all other nodes, the addresses
//! that it is [`dialing`], and the [`inbound`] requests that wait for room for their responses. The
//! component does no I/O: it takes bytes and ticks, and returns output, dials and [`LinkEvent`]s.
//!
//! Guarantees: messages pass only after a handshake has shown a compatible node of this cluster. A
//! response or gossip is lost only with its link, and an event reports that. Waiting requests are
//! bounded in both directions. The [`guard`] of the primary lane bars a node that would serve as a
//! second cluster, or in place of its original or replacement.

mod dialing;
mod guard;
mod inbound;
mod lanes;
mod link;
mod links;
mod older;
mod refusal;
mod removals;

pub(super) use guard::StoredIdentity;
pub(super) use inbound::{InboundRequest, limit_response};
pub(super) use lanes::{LaneId, Lanes};
pub(super) use link::compute_timeout_micros;
pub(super) use links::{LinkEvent, MAX_QUEUED_BYTES, PeerLinks};
