//! The body of a frame that refuses a handshake.

use coronet_peer::HandshakeError;
use coronet_ring::NodeId;
use coronet_ring::bytes::Reader;
use thiserror::Error;

use super::removals::Remover;

const REPLACED: [u8; 2] = [HandshakeError::Duplicate as u8, 1];
const OLD_COPY: [u8; 2] = [HandshakeError::Duplicate as u8, 2];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(super) enum Refusal {
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("it runs on the data directory of a node that was replaced, and is refused: stop it")]
    Replaced,
    #[error("it runs on an old copy of its data directory, and links once it has begun a rebuild")]
    OldCopy,
    #[error("it was removed from the cluster, and is refused: stop it")]
    Removed(Remover),
}

impl Refusal {
    pub(super) fn write(self, into: &mut Vec<u8>) {
        match self {
            Refusal::Handshake(error) => into.push(error as u8),
            Refusal::Replaced => into.extend_from_slice(&REPLACED),
            Refusal::OldCopy => into.extend_from_slice(&OLD_COPY),
            Refusal::Removed(remover) => {
                into.push(HandshakeError::Removed as u8);
                into.extend_from_slice(&remover.node.0.to_le_bytes());
                into.extend_from_slice(&remover.founding.to_le_bytes());
            }
        }
    }

    pub(super) fn decode(body: &[u8]) -> Self {
        if body.starts_with(&REPLACED) {
            return Refusal::Replaced;
        }
        if body.starts_with(&OLD_COPY) {
            return Refusal::OldCopy;
        }
        let mut reader = Reader::new(body);
        match reader.u8().and_then(HandshakeError::from_u8) {
            Some(HandshakeError::Removed) => {
                read_remover(&mut reader).map_or(HandshakeError::Malformed.into(), Refusal::Removed)
            }
            error => error.unwrap_or(HandshakeError::Malformed).into(),
        }
    }
}

fn read_remover(reader: &mut Reader<'_>) -> Option<Remover> {
    Some(Remover { node: NodeId(reader.u128()?), founding: reader.u64()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn refusals_have_fixed_bytes() {
        for (name, refusal) in [
            ("replaced", Refusal::Replaced),
            ("old_copy", Refusal::OldCopy),
            ("removed", Refusal::Removed(Remover { node: NodeId(1), founding: 2 })),
        ] {
            let mut bytes = Vec::new();
            refusal.write(&mut bytes);
            let bytes = pin_bytes(&format!("peer.handshake.refusal.{name}"), &bytes);
            assert_eq!(Refusal::decode(&bytes), refusal);
        }
    }
}
