//! SHA-256, which rustls exposes only as part of a cipher suite.

use rustls::crypto::aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256;

/// Returns the 32 bytes of the hash of the concatenated parts.
pub fn compute_sha256(parts: &[&[u8]]) -> Vec<u8> {
    let Some(suite) = TLS13_AES_128_GCM_SHA256.tls13() else {
        unreachable!("the suite belongs to TLS 1.3")
    };
    let mut hash = suite.common.hash_provider.start();
    parts.iter().for_each(|part| hash.update(part));
    hash.finish().as_ref().to_vec()
}
