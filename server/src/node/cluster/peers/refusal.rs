//! The body of a frame that refuses a handshake.

use coronet_net::peer::HandshakeError;
use thiserror::Error;

/// Release 4d45d51d reads only the first byte.
const REPLACED: [u8; 2] = [HandshakeError::Duplicate as u8, 1];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(super) enum Refusal {
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("it runs on the data directory of a node that was replaced, and is refused: stop it")]
    Replaced,
}

impl Refusal {
    pub(super) fn write(self, into: &mut Vec<u8>) {
        match self {
            Refusal::Handshake(error) => into.push(error as u8),
            Refusal::Replaced => into.extend_from_slice(&REPLACED),
        }
    }

    pub(super) fn decode(body: &[u8]) -> Self {
        if body.starts_with(&REPLACED) {
            return Refusal::Replaced;
        }
        let error = body.first().copied().and_then(HandshakeError::from_u8);
        error.unwrap_or(HandshakeError::Malformed).into()
    }
}
