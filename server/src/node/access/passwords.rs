//! The passwords of a user, and the fingerprint of all users.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use super::{Users, compute_sha256};

#[derive(Debug, Clone)]
pub struct Password {
    /// Argon2, in PHC format.
    pub hash: String,
    /// Fast digest of the password that has matched the hash. Later logins are compared with it.
    pub(crate) digest: OnceLock<Vec<u8>>,
}

impl Password {
    pub fn new(hash: String) -> Self {
        Password { hash, digest: OnceLock::new() }
    }

    /// Salted with the stored hash.
    pub(crate) fn compute_digest(&self, password: &[u8]) -> Vec<u8> {
        compute_sha256(&[self.hash.as_bytes(), password])
    }
}

/// Covers names, grants and salts. A new password has a new salt, so the hash itself can stay out,
/// and no guess of a password can be tested against the result.
pub(crate) fn compute_fingerprint(users: &Users) -> String {
    // Nodes compare the result, so the order and the key of an old password are fixed.
    let mut entries = BTreeMap::new();
    for (name, user) in users {
        entries.insert(name.clone(), (user, user.password.as_ref()));
        entries.extend(
            user.old_password.as_ref().map(|old| (format!("{name}:old"), (user, Some(old)))),
        );
    }
    let mut fields = Vec::new();
    for (key, (user, password)) in entries {
        let salt = password.and_then(|password| password.hash.rsplit('$').nth(1));
        let grants: BTreeSet<_> = user.grants.iter().map(ToString::to_string).collect();
        fields.extend([key, salt.unwrap_or_default().to_owned(), grants.len().to_string()]);
        fields.extend(grants);
    }
    let digest = compute_sha256(&[fields.join("\0").as_bytes()]);
    format!("{:016x}", u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default()))
}
