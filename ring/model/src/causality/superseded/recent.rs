//! Changes the tokens of a key whose writes follow each other, without decoding them.

use xxhash_rust::xxh3::xxh3_64;

use super::{
    ENTRY_BYTES, EXTENSION_FORGOTTEN, EXTENSION_TOKENS, End, FLAG_LATER, MAX_TOKENS,
    SupersededToken, TOKEN_AGE_MICROS, encode_token, read_token, write_nonzero,
};
use crate::bytes::Reader;
use crate::extensions::ExtensionWriter;
use crate::{Hlc, SiblingRef};

/// The extensions 1 and 2 of an object that has no others.
pub(in crate::causality) struct RecentTokens<'a> {
    entries: &'a [[u8; ENTRY_BYTES]],
    added: Option<SupersededToken>,
    forgotten: Hlc,
}

impl<'a> RecentTokens<'a> {
    /// The extensions after `new` has replaced `old`. `None` if they are of other types or invalid,
    /// if timestamps do not ascend, or if a token occurs twice.
    #[inline]
    pub fn after_write(
        (count, extensions): (u8, &'a [u8]),
        [old, new]: [&SiblingRef<'_>; 2],
        is_later: bool,
    ) -> Option<Self> {
        let mut tokens = Self::read(count, extensions)?;
        let old_hash = old.token.map(|token| xxh3_64(token));
        let new_hash = new.token.map(|token| xxh3_64(token));
        let mut newest = tokens.forgotten;
        for entry in tokens.entries {
            let SupersededToken { written, hash, .. } = read_token(entry);
            let is_repeated = Some(hash) == old_hash || Some(hash) == new_hash;
            if written <= newest || is_repeated || entry[ENTRY_BYTES - 1] > FLAG_LATER {
                return None;
            }
            newest = written;
        }
        if let Some(hash) = old_hash {
            if old.hlc <= newest || old_hash == new_hash {
                return None;
            }
            let end = if is_later { End::ByLater } else { End::Replaced };
            tokens.added = Some(SupersededToken { written: old.hlc, hash, end });
            newest = old.hlc;
        }
        tokens.prune(if new.token.is_some() { newest.max(new.hlc) } else { newest });
        Some(tokens)
    }

    #[inline]
    fn read(count: u8, extensions: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(extensions);
        let mut read_body = |kind| {
            let (found, len) = (reader.u8()?, reader.u32()?);
            reader.take(len as usize).filter(|_| found == kind && len > 0)
        };
        let tokens = if count > 0 { read_body(EXTENSION_TOKENS)? } else { &[] };
        let (entries, rest) = tokens.as_chunks();
        let forgotten = match count {
            0 | 1 => 0,
            _ => u64::from_le_bytes(read_body(EXTENSION_FORGOTTEN)?.try_into().ok()?),
        };
        let is_valid = rest.is_empty()
            && reader.is_empty()
            && entries.len() <= MAX_TOKENS
            && (count < 2 || (count == 2 && forgotten > 0));
        is_valid.then_some(RecentTokens { entries, added: None, forgotten: Hlc(forgotten) })
    }

    #[inline]
    fn prune(&mut self, newest: Hlc) {
        if self.added.is_some() && self.entries.len() == MAX_TOKENS {
            self.forgotten = read_token(&self.entries[0]).written;
            self.entries = &self.entries[1..];
        }
        let too_old = Hlc::from_micros(newest.micros().saturating_sub(TOKEN_AGE_MICROS));
        if self.forgotten <= too_old {
            self.forgotten = Hlc(0);
            let old = self.entries.iter().take_while(|it| read_token(it).written <= too_old);
            self.entries = &self.entries[old.count()..];
            self.added.take_if(|token| token.written <= too_old);
        }
    }

    #[inline]
    pub fn write(&self, mut extensions: ExtensionWriter<'_>) {
        if !self.entries.is_empty() || self.added.is_some() {
            extensions.push(EXTENSION_TOKENS, |into| {
                into.extend_from_slice(self.entries.as_flattened());
                if let Some(token) = &self.added {
                    into.extend_from_slice(&encode_token(token));
                }
            });
        }
        write_nonzero(&mut extensions, EXTENSION_FORGOTTEN, self.forgotten.0);
    }
}
