//! Passwords: Argon2id in the file of users, SHA-256 in memory after the first login.

use std::sync::Arc;

use argon2::{Algorithm, Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier};

use crate::node::access::{PasswordVerdict, User, compute_digest};

/// Cost limits for hashes that other tools have created. Coronet's own use 19 MiB and 2 passes.
const MAX_HASH_MEMORY_KIB: u32 = 256 << 10;
const MAX_HASH_PASSES: u32 = 16;

/// Hashes with Argon2id and a random salt; returns the PHC string.
pub fn hash_password(password: &[u8]) -> Result<String, argon2::password_hash::Error> {
    Ok(Argon2::default().hash_password(password)?.to_string())
}

pub(super) fn is_valid_hash(text: &str) -> bool {
    let Ok(hash) = PasswordHash::new(text) else { return false };
    hash.algorithm == Algorithm::Argon2id.ident()
        && hash.hash.is_some()
        && Params::try_from(&hash).is_ok_and(|params| has_bounded_cost(&params))
}

fn has_bounded_cost(params: &Params) -> bool {
    params.m_cost() <= MAX_HASH_MEMORY_KIB && params.t_cost() <= MAX_HASH_PASSES
}

fn is_valid_password(password: &[u8], hash: &PasswordHash) -> bool {
    Argon2::default().verify_password(password, hash).is_ok()
}

/// Takes about a microsecond. `None` before the user's first login.
pub fn check_digest(user: &User, password: &[u8]) -> Option<PasswordVerdict> {
    let Some(hash) = &user.password_hash else { return Some(PasswordVerdict::Wrong) };
    // The time of this comparison reveals nothing, because the client does not know the salt.
    let is_correct = *user.password_digest.get()? == compute_digest(hash, password);
    Some(if is_correct { PasswordVerdict::Correct } else { PasswordVerdict::Wrong })
}

/// Takes tens of milliseconds. After a success, [`check_digest`] can verify this user's passwords.
pub fn check_hash(user: &User, password: &[u8]) -> PasswordVerdict {
    let Some(text) = &user.password_hash else { return PasswordVerdict::Wrong };
    if !PasswordHash::new(text).is_ok_and(|hash| is_valid_password(password, &hash)) {
        return PasswordVerdict::Wrong;
    }
    user.password_digest.get_or_init(|| compute_digest(text, password));
    PasswordVerdict::Correct
}

/// [`check_digest`] for all entries of a user.
pub(crate) fn check_digests(entries: &[Arc<User>], password: &[u8]) -> Option<PasswordVerdict> {
    let mut verdict = Some(PasswordVerdict::Wrong);
    for entry in entries {
        match check_digest(entry, password) {
            Some(PasswordVerdict::Correct) => return Some(PasswordVerdict::Correct),
            Some(_) => {}
            None => verdict = None,
        }
    }
    verdict
}

/// [`check_hash`] for the entries of a user that have no digest yet.
pub(crate) fn check_hashes(entries: &[Arc<User>], password: &[u8]) -> PasswordVerdict {
    let unknown = entries.iter().filter(|entry| entry.password_digest.get().is_none());
    let mut verdicts = unknown.map(|entry| check_hash(entry, password));
    verdicts.find(|verdict| *verdict == PasswordVerdict::Correct).unwrap_or(PasswordVerdict::Wrong)
}
