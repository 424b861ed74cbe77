//! A request of a client, as the components pass it on.

use coronet_lsm::env::Nanos;
use coronet_net::codec::{PackedRequest, Request};
use coronet_net::{ErrorCode, Limits, RequestHeader};
use coronet_ring::Token;

use super::error::RequestError;
use crate::node::message::HeldRequest;
use crate::node::monitor::Viewer;

/// Bounds the time for which copying one reply delays the other requests of the core.
pub(super) const MAX_CHECKPOINT_READ_BYTES: usize = 256 << 10;

/// A request of any protocol. It borrows from the input of its connection until it has to wait.
#[derive(Debug)]
pub(super) struct DecodedRequest<'a> {
    pub header: &'a RequestHeader,
    pub token: Option<&'a Token>,
    pub body: Request<'a>,
    /// The encoded selection of a GET; empty if it asks for the whole value.
    pub selection: &'a [u8],
    /// Of the key of a GET or a write; otherwise 0.
    pub key_hash: u64,
    /// Its length, with the header.
    pub bytes: usize,
    /// When execution started.
    pub now: Nanos,
    /// Set for a REPORT on the core of its connection.
    pub viewer: Option<&'a Viewer>,
}

impl<'a> DecodedRequest<'a> {
    pub fn to_held(&self) -> HeldRequest {
        let mut content = Vec::new();
        let body = (&self.body, self.selection);
        let packed = PackedRequest::pack(self.header, self.token, body, &mut content);
        HeldRequest { packed, content, key_hash: self.key_hash, bytes: self.bytes }
    }

    pub fn from_held(
        held: &'a HeldRequest,
        limits: &Limits,
        now: Nanos,
    ) -> Result<Self, RequestError> {
        let HeldRequest { ref packed, ref content, key_hash, bytes } = *held;
        let (body, selection) = packed.unpack(content, limits).map_err(|error| {
            let text = format!("a waiting request has changed: {error}; report this as a bug");
            RequestError::new(ErrorCode::Internal, text)
        })?;
        let (header, token) = (&packed.header, packed.token.as_ref());
        Ok(DecodedRequest { header, token, body, selection, key_hash, bytes, now, viewer: None })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyState {
    /// The reply is in the output.
    Written,
    /// The reply follows through `Connections::send_reply`.
    Pending,
}
