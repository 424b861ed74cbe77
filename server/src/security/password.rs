//! Passwords: Argon2id in the file of users, SHA-256 in memory after the first login.

use argon2::{Algorithm, Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier};

use crate::node::access::{PasswordVerdict, User};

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

/// Takes about a microsecond. `None` unless it matches a password, or all have had a login.
pub(crate) fn check_digests(user: &User, password: &[u8]) -> Option<PasswordVerdict> {
    let mut verdict = Some(PasswordVerdict::Wrong);
    for known in user.passwords() {
        // The time of this comparison reveals nothing, because the client does not know the salt.
        match known.digest.get().map(|digest| *digest == known.compute_digest(password)) {
            Some(true) => return Some(PasswordVerdict::Correct),
            Some(false) => {}
            None => verdict = None,
        }
    }
    verdict
}

/// Takes tens of milliseconds for each password that has no digest yet. A success gives it one.
pub(crate) fn check_hashes(user: &User, password: &[u8]) -> PasswordVerdict {
    for known in user.passwords().filter(|known| known.digest.get().is_none()) {
        if PasswordHash::new(&known.hash).is_ok_and(|hash| is_valid_password(password, &hash)) {
            known.digest.get_or_init(|| known.compute_digest(password));
            return PasswordVerdict::Correct;
        }
    }
    PasswordVerdict::Wrong
}
