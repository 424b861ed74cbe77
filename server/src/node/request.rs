//! What travels with a client's request through all cores, until its reply is sent.

use std::num::NonZeroU64;
use std::time::Duration;

use coronet_net::Quorum;
use coronet_ring::{KeyspaceId, key_hash};
use coronet_text::KeyExcerpt;

use super::overload::load_shedding::QueuePosition;

/// An HTTP or Redis client may have given up a request that the node has left unread for longer.
pub(crate) const MAX_UNREAD_TIME: Duration = Duration::from_secs(1);
const KEY_START_BYTES: usize = 32;
const CUT_KEY_BYTES: usize = KEY_START_BYTES - size_of::<u64>();

/// How a request is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Route {
    pub(crate) protocol: Protocol,
    pub(crate) order: Order,
    pub(crate) is_explained: bool,
    /// The client has not sent the request before.
    pub(crate) is_first_attempt: bool,
}

/// What the client speaks. A front end translates the reply to any other than `Binary`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Protocol {
    #[default]
    Binary,
    Http,
    Redis,
}

/// Whether rounds order the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Order {
    #[default]
    Unordered,
    /// The client has asked for a round, and gets the reply of a conditional request.
    Requested,
    /// The request needs a round, but has no condition and gets the reply of a plain one.
    Implied,
    /// The mutation has had its round, and is spread to further replicas.
    Agreed,
    /// The deletion has found no majority for its round, and runs as a plain one.
    Abandoned,
    /// Likewise, but its round may still take effect.
    AbandonedInDoubt,
}

impl Route {
    /// Whether a proposer decides the request.
    pub(crate) fn is_linearizable(self) -> bool {
        matches!(self.order, Order::Requested | Order::Implied)
    }

    pub(crate) fn is_redis(self) -> bool {
        self.protocol == Protocol::Redis
    }
}

/// What monitoring and load shedding remember of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RequestTag {
    pub(crate) keyspace: KeyspaceId,
    /// R or W, as the client has sent it.
    pub(crate) quorum: Quorum,
    /// Identifies the key among the hot keys, if the request is in their sample.
    pub(crate) sample: Option<NonZeroU64>,
    pub(crate) key: KeyStart,
    pub(crate) position: QueuePosition,
}

/// A key of up to 32 bytes, or the first 24 bytes and the hash of a longer one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct KeyStart {
    bytes: [u8; KEY_START_BYTES],
    /// Length of the whole key, capped at 255.
    len: u8,
}

impl KeyStart {
    #[inline]
    pub fn of(key: &[u8]) -> Self {
        let mut bytes = [0; KEY_START_BYTES];
        match bytes.get_mut(..key.len()) {
            Some(whole) => whole.copy_from_slice(key),
            None => {
                bytes[..CUT_KEY_BYTES].copy_from_slice(&key[..CUT_KEY_BYTES]);
                bytes[CUT_KEY_BYTES..].copy_from_slice(&key_hash(key).to_le_bytes());
            }
        }
        KeyStart { bytes, len: u8::try_from(key.len()).unwrap_or(u8::MAX) }
    }

    pub fn excerpt(&self) -> KeyExcerpt<'_> {
        let len = usize::from(self.len);
        let cut = || {
            let hash = u64::from_le_bytes(self.bytes.last_chunk().copied().unwrap_or_default());
            KeyExcerpt { start: &self.bytes[..CUT_KEY_BYTES], len, hash }
        };
        self.bytes.get(..len).map_or_else(cut, KeyExcerpt::of)
    }
}
