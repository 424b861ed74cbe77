//! A request of a client, as the components pass it on.

use coronet_lsm::env::Nanos;
use coronet_net::RequestHeader;
use coronet_net::codec::Request;
use coronet_ring::Token;

/// Bounds the time for which copying one reply delays the other requests of the core.
pub(super) const MAX_CHECKPOINT_READ_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct DecodedRequest<'a> {
    pub header: &'a RequestHeader,
    pub token: Option<&'a Token>,
    pub body: Request<'a>,
    /// The whole frame, to be forwarded or queued.
    pub frame: &'a [u8],
    /// When execution started.
    pub now: Nanos,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyState {
    /// The reply is in the output.
    Written,
    /// The reply follows through `Connections::send_reply`.
    Pending,
}
