//! Names chunks and seals files: with AES-256-GCM if there is a key, otherwise with a checksum.

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use aws_lc_rs::hmac;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::catalog::ChunkId;
use super::{BackupError, Result};

/// Keys are derived without stretching, so a short password could be guessed.
const MIN_SECRET_BYTES: usize = 32;

/// Tag and nonce of AES-256-GCM.
const ENCRYPTED_SEAL_BYTES: usize = 16 + NONCE_LEN;
const PLAIN_SEAL_BYTES: usize = 8;

pub struct Cipher {
    /// With a secret, the name of a chunk does not confirm a guess of its content.
    naming_key: hmac::Key,
    encryption_key: Option<RandomizedNonceKey>,
}

impl Cipher {
    pub fn new(repository_id: &str, secret: Option<&[u8]>) -> Result<Self> {
        if let Some(secret) = secret.filter(|secret| secret.len() < MIN_SECRET_BYTES) {
            return Err(BackupError::ShortKey(secret.len()));
        }
        let salt = Salt::new(HKDF_SHA256, repository_id.as_bytes());
        let master = salt.extract(secret.unwrap_or(b"not encrypted"));
        let mut key = [0; 32];
        master.expand(&[b"encryption"], HKDF_SHA256)?.fill(&mut key)?;
        Ok(Cipher {
            naming_key: master.expand(&[b"naming"], hmac::HMAC_SHA256)?.into(),
            encryption_key: secret
                .map(|_| RandomizedNonceKey::new(&AES_256_GCM, &key))
                .transpose()?,
        })
    }

    pub fn name_chunk(&self, content: &[u8]) -> ChunkId {
        let tag = hmac::sign(&self.naming_key, content);
        ChunkId(u128::from_be_bytes(std::array::from_fn(|at| tag.as_ref()[at])))
    }

    /// What [`Self::seal_file`] appends.
    pub fn seal_bytes(&self) -> usize {
        if self.encryption_key.is_some() { ENCRYPTED_SEAL_BYTES } else { PLAIN_SEAL_BYTES }
    }

    /// The seal covers `path`, so that one file cannot pass for another.
    pub fn seal_file(&self, path: &str, mut bytes: Vec<u8>) -> Result<Vec<u8>> {
        if let Some(key) = &self.encryption_key {
            let nonce = key.seal_in_place_append_tag(Aad::from(path), &mut bytes)?;
            bytes.extend_from_slice(AsRef::<[u8; NONCE_LEN]>::as_ref(&nonce));
        } else {
            bytes.extend_from_slice(&compute_checksum(path, &bytes));
        }
        Ok(bytes)
    }

    /// `None` if the file was altered or renamed.
    pub fn unseal_file(&self, path: &str, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        let len = if let Some(key) = &self.encryption_key {
            let (encrypted, nonce) = bytes.split_last_chunk_mut::<NONCE_LEN>()?;
            let nonce = Nonce::assume_unique_for_key(*nonce);
            key.open_in_place(nonce, Aad::from(path), encrypted).ok()?.len()
        } else {
            let (content, checksum) = bytes.split_last_chunk()?;
            (compute_checksum(path, content) == *checksum).then_some(content.len())?
        };
        bytes.truncate(len);
        Some(bytes)
    }
}

fn compute_checksum(path: &str, content: &[u8]) -> [u8; PLAIN_SEAL_BYTES] {
    xxh3_64_with_seed(content, xxh3_64(path.as_bytes())).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn altered_truncated_or_renamed_file_is_refused() {
        for secret in [None, Some(&[7; 32][..])] {
            let cipher = Cipher::new("id", secret).unwrap();
            let sealed = cipher.seal_file("a", b"content".to_vec()).unwrap();
            assert_eq!(sealed.len(), 7 + cipher.seal_bytes());
            assert_eq!(sealed.starts_with(b"content"), secret.is_none());
            assert_eq!(cipher.unseal_file("a", sealed.clone()).unwrap(), b"content");
            assert_eq!(cipher.unseal_file("b", sealed.clone()), None);
            for at in 0..sealed.len() {
                let mut altered = sealed.clone();
                altered[at] ^= 1;
                assert_eq!(cipher.unseal_file("a", altered), None);
                assert_eq!(cipher.unseal_file("a", sealed[..at].to_vec()), None);
            }
        }
    }
}
