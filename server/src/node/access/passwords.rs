//! The two passwords of a user while one replaces the other, and the fingerprint of all users.
//!
//! [`User`] has one password, so [`Users`] has a second entry with the same name and grants for the
//! old one.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{User, Users, compute_sha256};

/// The key in [`Users`] of the entry with the old password. No listed user has a colon in its name.
pub fn to_old_key(name: &str) -> String {
    format!("{name}:old")
}

/// Each user once, with its newest password.
pub fn list_users(users: &Users) -> impl Iterator<Item = &Arc<User>> {
    users.iter().filter(|(key, user)| **key != to_old_key(&user.name)).map(|(_, user)| user)
}

/// The entries of one user, that with the newest password first.
pub(crate) fn find_entries<'a>(
    users: &'a Users,
    name: &'a str,
) -> impl Iterator<Item = &'a Arc<User>> {
    let old = std::iter::once_with(|| users.get(&to_old_key(name))).flatten();
    users.get(name).into_iter().chain(old).filter(move |user| user.name == name)
}

/// Salted with the stored hash.
pub(crate) fn compute_digest(hash: &str, password: &[u8]) -> Vec<u8> {
    compute_sha256(&[hash.as_bytes(), password])
}

/// Covers names, grants and salts. A new password has a new salt, so the hash itself can stay out,
/// and no guess of a password can be tested against the result.
pub(crate) fn compute_fingerprint(users: &Users) -> String {
    let mut fields = Vec::new();
    for (key, user) in users {
        let salt = user.password_hash.as_deref().and_then(|hash| hash.rsplit('$').nth(1));
        let grants: BTreeSet<_> = user.grants.iter().map(ToString::to_string).collect();
        fields.extend([key.clone(), salt.unwrap_or_default().to_owned(), grants.len().to_string()]);
        fields.extend(grants);
    }
    let digest = compute_sha256(&[fields.join("\0").as_bytes()]);
    format!("{:016x}", u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default()))
}
