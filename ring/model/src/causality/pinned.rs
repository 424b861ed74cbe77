//! Tokens that an object remembers however many writes follow: those of writes that have been
//! repeated, or that their application may repeat.
//!
//! Like the rest of [`superseded`](super::superseded), they merge as a union and read no clock.
//! A token has the [`Reading`] of one monotonic clock, and ages by the later tokens of that clock.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::hlc::Hlc;
use super::superseded::RETRY_HORIZON_MICROS;
use super::token_clock::{ClockId, Reading};
use crate::bytes::Reader;

/// Most pinned tokens of one object: 92 KiB.
pub(super) const MAX_PINNED_TOKENS: usize = 4096;
/// How long a token is needed; 10 s allow for clock skew.
pub(super) const PINNED_AGE_MICROS: u64 = RETRY_HORIZON_MICROS + 10_000_000;
/// Exceeds the retry horizon, because a token also hides a twin that arrives later.
const MAX_AGE_SECONDS: u32 = 90;
/// The newest tokens stay at any age, for a twin behind a long network partition.
const MIN_PINNED_TOKENS: usize = 10;
/// Hash u64, time u64, fate u8.
const ENTRY_BYTES: usize = 17;
/// Position of the clock u16, seconds u32.
const READING_BYTES: usize = 6;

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
    /// The write is not later than this.
    pub reading: Reading,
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

    /// Whether the limit may have dropped a token of the last minute, whatever its timestamp.
    pub(super) fn is_overflowing(&self) -> bool {
        self.forgotten != Hlc(0) && self.tokens.len() > MAX_PINNED_TOKENS / 2
    }

    pub(super) fn insert(&mut self, token: PinnedToken) {
        match self.locate(token.hash) {
            Ok(at) => {
                let known = &mut self.tokens[at];
                known.written = known.written.max(token.written);
                known.fate = known.fate.max(token.fate);
                known.reading = known.reading.max(token.reading);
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

    fn find_last_readings(&self) -> BTreeMap<ClockId, u32> {
        let mut last = BTreeMap::new();
        for Reading { clock, seconds } in self.tokens.iter().map(|token| token.reading) {
            last.entry(clock).and_modify(|it| *it = seconds.max(*it)).or_insert(seconds);
        }
        last
    }

    /// Moves tokens to the clock of `now`, because theirs may have ended. They move only to a
    /// greater one: between two that take turns they would never age.
    pub(super) fn adopt(&mut self, now: Reading) {
        let last = self.find_last_readings();
        for token in self.tokens.iter_mut().filter(|token| token.reading.clock < now.clock) {
            // Whole seconds overstate an age by less than one.
            let age = (last[&token.reading.clock] - token.reading.seconds).saturating_sub(1);
            // Only the next write drops it: other copies must first move it, too.
            let seconds = now.seconds.saturating_sub(age.min(MAX_AGE_SECONDS));
            token.reading = Reading { seconds, ..now };
        }
    }

    pub(super) fn prune(&mut self) {
        let Some(spare) = self.find_by_rank(MIN_PINNED_TOKENS) else { return };
        let last = self.find_last_readings();
        self.tokens.retain(|PinnedToken { written, hash, reading, .. }| {
            (*written, *hash) > spare || last[&reading.clock] - reading.seconds <= MAX_AGE_SECONDS
        });
        if let Some(surplus @ (written, _)) = self.find_by_rank(MAX_PINNED_TOKENS) {
            self.forgotten = self.forgotten.max(written);
            self.tokens.retain(|token| (token.written, token.hash) > surplus);
        }
    }

    /// Timestamp and hash of the token that has `newer` ones after it.
    fn find_by_rank(&self, newer: usize) -> Option<(Hlc, u64)> {
        self.tokens.get(newer)?;
        let mut all: Vec<_> = self.tokens.iter().map(|token| (token.written, token.hash)).collect();
        Some(*all.select_nth_unstable_by_key(newer, |it| Reverse(*it)).1)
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
            let fate = *fates.get(usize::from(reader.u8()?))?;
            Some(PinnedToken { hash, written, fate, reading: Reading::default() })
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

    pub(super) fn has_valid_readings(body: &[u8]) -> bool {
        decode_readings(body).is_some_and(|mut all| all.all(|reading| reading.is_some()))
    }

    /// Tokens without a reading do not age until a write adopts them.
    pub(super) fn read_readings(&mut self, body: &[u8]) {
        let readings = decode_readings(body).filter(|all| all.len() == self.tokens.len());
        for (token, reading) in self.tokens.iter_mut().zip(readings.into_iter().flatten()) {
            token.reading = reading.unwrap_or_default();
        }
    }

    pub(super) fn has_readings(&self) -> bool {
        self.tokens.iter().any(|token| token.reading != Reading::default())
    }

    pub(super) fn write_readings(&self, into: &mut Vec<u8>) {
        // The casts are safe: there are no more clocks than tokens.
        let clocks: Vec<_> = self.find_last_readings().into_keys().collect();
        into.extend_from_slice(&(clocks.len() as u16).to_le_bytes());
        into.extend(clocks.iter().flat_map(|clock| clock.0.to_le_bytes()));
        for Reading { clock, seconds } in self.tokens.iter().map(|token| token.reading) {
            let position = clocks.partition_point(|other| *other < clock) as u16;
            into.extend_from_slice(&position.to_le_bytes());
            into.extend_from_slice(&seconds.to_le_bytes());
        }
    }
}

fn decode_readings(body: &[u8]) -> Option<impl ExactSizeIterator<Item = Option<Reading>>> {
    let mut reader = Reader::new(body);
    let count = usize::from(reader.u16()?);
    let clocks = reader.take(count * size_of::<u64>())?.as_chunks().0;
    let (entries, []) = reader.rest().as_chunks::<READING_BYTES>() else { return None };
    Some(entries.iter().map(|entry| {
        let mut fields = Reader::new(entry);
        let clock = ClockId(u64::from_le_bytes(*clocks.get(usize::from(fields.u16()?))?));
        Some(Reading { clock, seconds: fields.u32()? })
    }))
}
