//! The id of a keyspace, which follows from its name.

use crate::hash::key_hash;
use crate::ids::KeyspaceId;

/// The keyspace that always exists.
pub const DEFAULT_NAME: &str = "default";

/// Arbitrary, but part of the format on disk.
const FEED_ID_OFFSET: u32 = 0x9e37_79b9;

impl KeyspaceId {
    /// The id of [`DEFAULT_NAME`].
    pub const DEFAULT: KeyspaceId = KeyspaceId(0);
    /// The lowest id of a named keyspace. Lower ids belong to the default keyspace and to internal
    /// data of nodes.
    pub const FIRST_NAMED: KeyspaceId = KeyspaceId(16);

    pub fn of(name: &str) -> Self {
        if name == DEFAULT_NAME {
            return KeyspaceId::DEFAULT;
        }
        KeyspaceId(key_hash(name.as_bytes()) as u32) // the lower half
    }

    /// The id under which an engine stores the feed logs of this keyspace.
    pub fn feed_id(self) -> KeyspaceId {
        KeyspaceId(self.0.wrapping_add(FEED_ID_OFFSET))
    }

    /// Combines the hash of a key or prefix with the keyspace. Contexts and cursors are bound to
    /// the result, so that those of another keyspace are refused.
    #[inline]
    pub fn bind_hash(self, hash: u64) -> u64 {
        if self == KeyspaceId::DEFAULT { hash } else { hash ^ key_hash(&self.0.to_le_bytes()) }
    }
}

impl std::fmt::Display for KeyspaceId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}
