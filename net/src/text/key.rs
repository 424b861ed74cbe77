//! Names keys in reports and logs. A key may be a session token, so only who may list it sees it.

use coronet_ring::key_hash;

use super::{escape_bytes, escape_start};

/// A masked key keeps at most 1/4 of its bytes, and at most 8.
const MAX_PREFIX_BYTES: usize = 8;
const HASH_DIGITS: usize = 16;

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
    pub fn format_name(&self, can_list: bool) -> String {
        match (can_list || self.len == 0, self.start.len() == self.len) {
            (true, true) => escape_bytes(self.start),
            (true, false) => escape_start(self.start) + &self.format_hash(),
            (false, _) => {
                let plain = self.start.iter().take_while(|byte| is_plain(**byte));
                let prefix = plain.take((self.len / 4).min(MAX_PREFIX_BYTES));
                String::from_iter(prefix.map(|byte| char::from(*byte))) + "…" + &self.format_hash()
            }
        }
    }

    /// `key_hash` itself can be inverted for short keys.
    fn format_hash(&self) -> String {
        let mut digits = sha1_smol::Sha1::from(self.hash.to_le_bytes()).digest().to_string();
        digits.truncate(HASH_DIGITS);
        digits
    }
}

/// The name of a key that was masked or cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MaskedKey {
    /// The key begins with it.
    pub prefix: String,
    hash: String,
}

impl MaskedKey {
    /// Also takes the hash alone.
    pub fn parse(name: &str) -> Option<Self> {
        let (start, hash) = name.rsplit_once('…').unwrap_or(("", name));
        let prefix = start.bytes().take_while(|byte| is_plain(*byte)).map(char::from).collect();
        let is_hash = hash.len() == HASH_DIGITS && hash.bytes().all(|it| it.is_ascii_hexdigit());
        is_hash.then(|| MaskedKey { prefix, hash: hash.to_ascii_lowercase() })
    }

    pub fn is_name_of(&self, key: &[u8]) -> bool {
        KeyExcerpt::of(key).format_hash() == self.hash
    }
}

/// Needs no escape, neither in a log nor in a label.
fn is_plain(byte: u8) -> bool {
    byte.is_ascii_graphic() && !b"\\\"'".contains(&byte)
}
