//! Names keys in reports and logs. A key may be a session token, so only who may list it sees it.

use coronet_model::key_hash;

use super::{escape_bytes, escape_start};

/// A masked key keeps at most 1/4 of its bytes, and at most 8.
const MAX_PREFIX_BYTES: usize = 8;
const HASH_DIGITS: usize = 16;

/// Hashes the keys of one keyspace, so that nobody without the secret can confirm a guess.
#[derive(Debug, Clone, Copy)]
pub struct KeyMask<'a> {
    /// The same on all nodes of a cluster.
    pub secret: [u8; 16],
    /// Part of the hash, because a node confirms guesses for whoever may list this keyspace.
    pub keyspace: &'a str,
}

impl KeyMask<'_> {
    /// `hash`: the [`key_hash`] of the key.
    pub fn apply(&self, hash: u64) -> u64 {
        let input = [&self.secret[..], &hash.to_le_bytes(), self.keyspace.as_bytes()];
        let [a, b, c, d, e, f, g, h, ..] = sha1_smol::Sha1::from(input.concat()).digest().bytes();
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    }
}

/// What a node remembers of a key.
#[derive(Debug, Clone, Copy)]
pub struct KeyExcerpt<'a> {
    pub start: &'a [u8],
    /// Of the whole key.
    pub len: usize,
    /// [`key_hash`] of the whole key.
    pub hash: u64,
}

impl<'a> KeyExcerpt<'a> {
    pub fn of(key: &'a [u8]) -> Self {
        KeyExcerpt { start: key, len: key.len(), hash: key_hash(key) }
    }

    /// The key for a reader who may list it; otherwise a short prefix, `…` and a hash. A key that
    /// was cut ends with the same hash.
    pub fn format_name(&self, mask: KeyMask<'_>, can_list: bool) -> String {
        let hash = format!("{:0HASH_DIGITS$x}", mask.apply(self.hash));
        match (can_list || self.len == 0, self.start.len() == self.len) {
            (true, true) => escape_bytes(self.start),
            (true, false) => escape_start(self.start) + &hash,
            (false, _) => {
                let plain = self.start.iter().take_while(|byte| is_plain(**byte));
                let prefix = plain.take((self.len / 4).min(MAX_PREFIX_BYTES));
                String::from_iter(prefix.map(|byte| char::from(*byte))) + "…" + &hash
            }
        }
    }
}

/// The name of a key that was masked or cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MaskedKey {
    /// The key begins with it.
    pub prefix: String,
    /// The result of [`KeyMask::apply`].
    pub hash: u64,
}

impl MaskedKey {
    /// Also takes the hash alone.
    pub fn parse(name: &str) -> Option<Self> {
        let (start, hash) = name.rsplit_once('…').unwrap_or(("", name));
        let prefix = start.bytes().take_while(|byte| is_plain(*byte)).map(char::from).collect();
        let is_hash = hash.len() == HASH_DIGITS && hash.bytes().all(|it| it.is_ascii_hexdigit());
        Some(MaskedKey { prefix, hash: u64::from_str_radix(hash, 16).ok().filter(|_| is_hash)? })
    }
}

/// Needs no escape, neither in a log nor in a label.
fn is_plain(byte: u8) -> bool {
    byte.is_ascii_graphic() && !b"\\\"'".contains(&byte)
}
