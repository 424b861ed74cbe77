//! The key hash. It decides a key's partition, so it must never change.

use xxhash_rust::xxh3::xxh3_64;

/// XXH3, 64 bits, no seed.
///
/// ```
/// assert_eq!(coronet_model::key_hash(b""), 0x2d06_8005_38d3_94c2);
/// ```
#[inline]
pub fn key_hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// Digest of an encoded object. Copies that have seen the same writes have the same bytes.
pub fn hash_object(object: &[u8]) -> u64 {
    key_hash(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored data is found only through these exact values.
    #[test]
    fn known_keys_hash_to_fixed_values() {
        assert_eq!(key_hash(b""), 0x2d06_8005_38d3_94c2);
        assert_eq!(key_hash(b"a"), 0xe6c6_32b6_1e96_4e1f);
        assert_eq!(key_hash(b"abc"), 0x78af_5f94_892f_3950);
    }
}
