//! The keys that an ingestion has taken and not committed, in four bytes per key.

use coronet_ring::key_hash;

/// A lookup searches the hashes of one chunk, which take 1 KiB.
const KEYS_PER_CHUNK: usize = 256;

/// Also contains a few other keys, whose hashes collide.
#[derive(Default)]
pub(super) struct LockedKeys {
    /// Ascending.
    chunks: Vec<Chunk>,
}

#[derive(Default)]
struct Chunk {
    last_key: Vec<u8>,
    hashes: Vec<u32>,
}

fn hash_key(key: &[u8]) -> u32 {
    key_hash(key) as u32
}

impl LockedKeys {
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Whether `key` is greater than all keys so far.
    pub(super) fn can_append(&self, key: &[u8]) -> bool {
        self.chunks.last().is_none_or(|chunk| *chunk.last_key < *key)
    }

    pub(super) fn append(&mut self, key: &[u8]) {
        if self.chunks.last().is_none_or(|chunk| chunk.hashes.len() == KEYS_PER_CHUNK) {
            self.chunks.push(Chunk::default());
        }
        if let Some(chunk) = self.chunks.last_mut() {
            key.clone_into(&mut chunk.last_key);
            chunk.hashes.push(hash_key(key));
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let at = self.chunks.partition_point(|chunk| *chunk.last_key < *key);
        self.chunks.get(at).is_some_and(|chunk| chunk.hashes.contains(&hash_key(key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_appended_keys_are_locked() {
        let mut locked = LockedKeys::default();
        for key in (1..2000_u32).step_by(2).map(u32::to_be_bytes) {
            assert!(locked.can_append(&key));
            locked.append(&key);
            assert!(!locked.can_append(&key));
        }
        for n in 0..2100_u32 {
            assert_eq!(locked.contains(&n.to_be_bytes()), n % 2 == 1 && n < 2000, "key {n}");
        }
    }
}
