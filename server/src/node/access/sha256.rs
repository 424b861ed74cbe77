//! SHA-256.

use aws_lc_rs::digest::{SHA256, digest};

/// Returns the 32 bytes of the hash of the concatenated parts.
pub fn compute_sha256(parts: &[&[u8]]) -> Vec<u8> {
    digest(&SHA256, &parts.concat()).as_ref().to_vec()
}
