//! Tokens that an object remembers however many writes follow: those of writes that have been
//! repeated, or that their application may repeat.
//!
//! Like the rest of [`superseded`](super::superseded), they merge as a union and read no clock.

use std::cmp::Reverse;

use super::hlc::Hlc;
use super::superseded::RETRY_HORIZON_MICROS;
use crate::bytes::Reader;

/// Most pinned tokens of one object: 68 KiB.
pub(super) const MAX_PINNED_TOKENS: usize = 4096;
/// How long a token is needed; 10 s allow for clock skew.
pub(super) const PINNED_AGE_MICROS: u64 = RETRY_HORIZON_MICROS + 10_000_000;
/// A longer gap between two tokens may be a step of the clock, and counts as this long. So the
/// newest tokens stay at any age, which also hides a twin behind a long network partition.
const MAX_GAP_MICROS: u64 = 10_000_000;
/// A token goes once the gaps after it add up to more; that allows for three steps.
const MAX_COUNTED_AGE_MICROS: u64 = RETRY_HORIZON_MICROS + 3 * MAX_GAP_MICROS;
const MIN_PINNED_TOKENS: usize = 1 + (MAX_COUNTED_AGE_MICROS / MAX_GAP_MICROS) as usize;
/// Hash u64, time u64, fate u8.
const ENTRY_BYTES: usize = 17;

/// What has become of a write. It only advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fate {
    Applied,
    Superseded,
    SupersededByLater,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PinnedToken {
    /// XXH3-64 of the token.
    pub hash: u64,
    pub written: Hlc,
    pub fate: Fate,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct PinnedTokens {
    /// Ascending by hash.
    tokens: Vec<PinnedToken>,
    /// The newest token that was dropped because of [`MAX_PINNED_TOKENS`].
    forgotten: Hlc,
}

impl PinnedTokens {
    fn locate(&self, hash: u64) -> Result<usize, usize> {
        self.tokens.binary_search_by_key(&hash, |token| token.hash)
    }

    pub(super) fn find(&self, hash: u64) -> Option<PinnedToken> {
        self.locate(hash).ok().map(|at| self.tokens[at])
    }

    pub(super) fn find_newest(&self) -> Option<Hlc> {
        self.tokens.iter().map(|token| token.written).max()
    }

    pub(super) fn forgotten(&self) -> Hlc {
        self.forgotten
    }

    pub(super) fn insert(&mut self, token: PinnedToken) {
        match self.locate(token.hash) {
            Ok(at) => {
                let known = &mut self.tokens[at];
                known.written = known.written.max(token.written);
                known.fate = known.fate.max(token.fate);
            }
            Err(at) => self.tokens.insert(at, token),
        }
    }

    /// Ignores a token that is not pinned.
    pub(super) fn record_fate(&mut self, hash: u64, fate: Fate) {
        if let Some(known) = self.find(hash) {
            self.insert(PinnedToken { fate, ..known });
        }
    }

    /// Every superseded write now has a later one.
    pub(super) fn settle(&mut self) {
        for token in self.tokens.iter_mut().filter(|token| token.fate == Fate::Superseded) {
            token.fate = Fate::SupersededByLater;
        }
    }

    pub(super) fn merge(&mut self, other: &PinnedTokens) {
        self.forgotten = self.forgotten.max(other.forgotten);
        other.tokens.iter().for_each(|token| self.insert(*token));
    }

    pub(super) fn prune(&mut self) {
        let newest = self.find_newest().unwrap_or_default().micros();
        let is_young = |token: &PinnedToken| {
            newest - token.written.micros() <= MAX_COUNTED_AGE_MICROS
                && token.written > self.forgotten
        };
        if self.tokens.len() <= MIN_PINNED_TOKENS
            || (self.tokens.len() <= MAX_PINNED_TOKENS && self.tokens.iter().all(is_young))
        {
            return;
        }
        let mut times: Vec<_> = self.tokens.iter().map(|token| token.written).collect();
        times.sort_unstable_by_key(|time| Reverse(*time));
        // More tokens only add to the age of older ones, so the order of merges does not matter.
        let mut age = 0;
        let young = times.windows(2).take_while(|pair| {
            age += (pair[0].micros() - pair[1].micros()).min(MAX_GAP_MICROS);
            age <= MAX_COUNTED_AGE_MICROS
        });
        let oldest = times[young.count()];
        if let Some(surplus) = times.get(MAX_PINNED_TOKENS) {
            self.forgotten = self.forgotten.max(*surplus);
        }
        self.tokens.retain(|token| token.written >= oldest && token.written > self.forgotten);
    }

    pub(super) fn is_valid(body: &[u8]) -> bool {
        let Some(entries) = body.get(8..) else { return false };
        let (entries, rest) = entries.as_chunks::<ENTRY_BYTES>();
        rest.is_empty()
            && entries.len() <= MAX_PINNED_TOKENS
            && entries.iter().all(|[.., fate]| *fate <= Fate::SupersededByLater as u8)
            && entries.iter().map(|entry| Reader::new(entry).u64()).is_sorted_by(|a, b| a < b)
    }

    /// `body` must be [valid](Self::is_valid).
    pub(super) fn read(body: &[u8]) -> Self {
        let mut reader = Reader::new(body);
        let forgotten = Hlc(reader.u64().unwrap_or_default());
        let tokens = std::iter::from_fn(|| {
            let hash = reader.u64()?;
            let written = Hlc(reader.u64()?);
            let fates = [Fate::Applied, Fate::Superseded, Fate::SupersededByLater];
            Some(PinnedToken { hash, written, fate: *fates.get(usize::from(reader.u8()?))? })
        });
        PinnedTokens { tokens: tokens.collect(), forgotten }
    }

    pub(super) fn write(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.forgotten.0.to_le_bytes());
        for token in &self.tokens {
            into.extend_from_slice(&token.hash.to_le_bytes());
            into.extend_from_slice(&token.written.0.to_le_bytes());
            into.push(token.fate as u8);
        }
    }
}
