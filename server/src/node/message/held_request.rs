//! A request that outlives the input of its connection.

use coronet_net::codec::PackedRequest;

/// A decoded request that waits, or is on its way to another core.
#[derive(Debug, Clone)]
pub struct HeldRequest {
    pub packed: PackedRequest,
    /// Key, context and value.
    pub content: Vec<u8>,
    pub key_hash: u64,
    /// The length that the request had at its arrival.
    pub bytes: usize,
}
