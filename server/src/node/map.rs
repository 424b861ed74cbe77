//! The hash map of a node.

/// Hashed with a fixed seed, so that the simulator can replay a history byte for byte.
pub(super) type Map<K, V> = std::collections::HashMap<K, V, ahash::RandomState>;

pub(super) fn new_map<K, V>() -> Map<K, V> {
    Map::with_hasher(ahash::RandomState::with_seeds(0x636f_726f, 0x6e65_7421, 0x6e6f_6465, 1))
}
