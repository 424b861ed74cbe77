//! What an object remembers of siblings that were superseded.
//!
//! **Tokens.** A client repeats a write whose reply was lost; a node that wakes from a pause
//! applies a request that its client has long repeated elsewhere. Others may have replaced or
//! deleted the value in between. So the token of a superseded sibling stays for
//! [`TOKEN_AGE_MICROS`]: the issuing replica recognizes the repeated write
//! ([`update`](super::update)), and a merge marks the sibling that another replica made of it as
//! repeated. Readers skip it, and the next write removes it.
//!
//! A merge must not drop it. A client can have seen a write without its tokens, so writes can
//! supersede each other in a circle: each copy would drop its sibling in favor of the next, and
//! merging all copies would leave none.
//!
//! **Lifetime.** A replica that missed a write still has what the write superseded. The object
//! stays until the superseded sibling has expired; otherwise the old value would return.
//!
//! Everything here is a maximum or a union, limited by times that only advance, so merging stays
//! commutative, associative and idempotent. No clock is read: a token is too old relative to the
//! newest tokens of the same object. An object whose last writes were further apart remembers
//! nothing, and takes no space for it.
//!
//! Each part is an [extension](crate::extensions) of the object:
//!
//! | type | content |
//! |---|---|
//! | 1 | up to 4 times: hybrid timestamp u64, XXH3-64 of the token u64, flags u8 (1: superseded by a later write); ascending |
//! | 2 | hybrid timestamp u64 of the newest token that exceeded the limit of 4 |
//! | 3 | expiry u64 of the last superseded sibling, unless a present sibling expires later |
//! | 4 | pinned tokens: timestamp u64 of the newest one that exceeded their limit; then up to 4096 times, ascending: XXH3-64 u64, timestamp u64, fate u8 (1: superseded, 2: by a later write) |
//! | 5 | u8: bit n is set if only a merge has recorded token n of extension 1 |
//! | 6 | for each twin of a second step that has a client's token, ascending: its dot, and that of the first step |
//! | 7 | for each sibling with ancestors, ascending: its position u16, a count u16 and that many vector entries; none stand for the object's vector |
//! | 8 | for each touched write, ascending: XXH3-64 of its token u64, number of touches u64, expiry u64 |
//! | 9 | a count u16 and that many clocks u64; then for each pinned token: the position of its clock u16, seconds u32 |

mod recent;
mod touches;

pub(super) use recent::RecentTokens;

use coronet_probe::{Bug, seeded};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::ancestry::Ancestry;
use super::dot::{DOT_BYTES, Dot};
use super::expiry::Expiry;
use super::hlc::Hlc;
use super::object::{MAX_SIBLINGS, ObjectRef, SiblingRef, Token};
use super::pinned::{Fate, PINNED_AGE_MICROS, PinnedToken, PinnedTokens};
use super::token_clock::TokenClock;
use super::vector::VersionVector;
use crate::bytes::Reader;
use crate::extensions::{ExtensionError, ExtensionWriter};
use touches::Touches;

/// Servers refuse a write this long after its first attempt. Clients stop their retries earlier.
pub const RETRY_HORIZON_MICROS: u64 = 60_000_000;

/// A token is dropped once it is this much older than the object's newest token: the retry horizon,
/// plus the same again for clock skew between nodes.
pub const TOKEN_AGE_MICROS: u64 = 2 * RETRY_HORIZON_MICROS;

/// Most tokens of superseded siblings in one object; the oldest are dropped first.
pub const MAX_TOKENS: usize = 4;

const EXTENSION_TOKENS: u8 = 1;
const EXTENSION_FORGOTTEN: u8 = 2;
const EXTENSION_KEEP_UNTIL: u8 = 3;
const EXTENSION_PINNED: u8 = 4;
const EXTENSION_DROPPED: u8 = 5;
const EXTENSION_TWINS: u8 = 6;
const EXTENSION_ANCESTRY: u8 = 7;
const EXTENSION_TOUCHES: u8 = 8;
const EXTENSION_READINGS: u8 = 9;

/// Encoded size of a token: time u64, hash u64, flags u8.
const ENTRY_BYTES: usize = 17;
const FLAG_LATER: u8 = 1;
/// The headers of six extensions, two times and the mask.
const MAX_FIXED_BYTES: usize = 6 * 5 + 2 * 8 + 1;

/// The timestamps and hashes of extension 1, oldest first. `extensions`: all those of an object.
#[inline]
pub(super) fn list_tokens(extensions: &[u8]) -> impl Iterator<Item = (Hlc, u64)> {
    let mut reader = Reader::new(extensions.strip_prefix(&[EXTENSION_TOKENS]).unwrap_or_default());
    let body = reader.u32().and_then(|len| reader.take(len as usize)).unwrap_or_default();
    body.as_chunks().0.iter().map(read_token).map(|token| (token.written, token.hash))
}

/// A write of which no sibling is left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SupersededToken {
    /// The latest timestamp that a replica gave the write.
    written: Hlc,
    /// XXH3-64 of the token.
    hash: u64,
    end: End,
}

/// What is known of how a sibling was superseded. It only advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    /// A merge has dropped it. An issuing replica records each sibling that it supersedes, so
    /// without such a record a client's context has covered it.
    Dropped,
    /// Of two concurrent writes, two replicas may each have replaced the other one; merging their
    /// copies must not hide one of them.
    Replaced,
    /// By a write that was first sent after this one had been applied.
    ByLater,
}

impl SupersededToken {
    /// `pinned`: the fate so far, if the token is pinned. The record of an issuing replica may still
    /// arrive, so what follows from its absence depends on the order of merges until they meet.
    /// Only pinned tokens use that: no others have a twin.
    fn find_fate(&self, pinned: Option<Fate>) -> Fate {
        match (self.end, pinned) {
            (End::ByLater, _) | (End::Dropped, Some(Fate::Applied)) => Fate::SupersededByLater,
            (End::Dropped | End::Replaced, _) => Fate::Superseded,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SupersededWrites {
    /// Ascending by time, each write once. A write adds one before it drops the oldest.
    tokens: SmallVec<SupersededToken, { MAX_TOKENS + 1 }>,
    /// The newest token that was dropped because of [`MAX_TOKENS`]; 0 if that no longer matters.
    forgotten: Hlc,
    /// The latest expiry of a superseded sibling; 0 unless it is later than those of the siblings.
    keep_until: Expiry,
    /// Boxed, because few objects have any.
    pinned: Option<Box<PinnedTokens>>,
    /// The dots of a twin and of its first step, ascending. A pair lasts as long as its twin.
    twins: Vec<[Dot; 2]>,
    pub(crate) ancestry: Ancestry,
    pub(crate) touches: Touches,
}

impl Default for SupersededWrites {
    fn default() -> Self {
        SupersededWrites {
            tokens: SmallVec::new(),
            forgotten: Hlc(0),
            keep_until: Expiry(0),
            pinned: None,
            twins: Vec::new(),
            ancestry: Ancestry::default(),
            touches: Touches::default(),
        }
    }
}

impl SupersededWrites {
    /// When the write with this token was applied, if it has been superseded since or is pinned.
    pub fn find(&self, token: &Token) -> Option<Hlc> {
        if self.tokens.is_empty() && self.pinned.is_none() {
            return None;
        }
        let hash = xxh3_64(token);
        let known = self.tokens.iter().find(|known| known.hash == hash).map(|known| known.written);
        known.or_else(|| Some(self.pinned.as_ref()?.find(hash)?.written))
    }

    /// Whether the write with this token is known to be superseded.
    pub(super) fn contains(&self, token: &Token) -> bool {
        self.find_fate(xxh3_64(token)) > Some(Fate::Applied)
    }

    pub(super) fn is_pinned(&self, token: &Token) -> bool {
        self.pinned.as_ref().is_some_and(|pinned| pinned.find(xxh3_64(token)).is_some())
    }

    pub(super) fn has_pinned(&self) -> bool {
        self.pinned.is_some()
    }

    /// Records that a later write has superseded all siblings. It is thus later than the writes
    /// that these had replaced, whose twins must not return.
    pub(super) fn settle_pinned(&mut self) {
        if let Some(pinned) = &mut self.pinned {
            pinned.settle();
        }
    }

    pub(super) fn link_twin(&mut self, twin: Dot, first: Dot) {
        if let Err(at) = self.twins.binary_search_by_key(&twin, |[dot, _]| *dot) {
            self.twins.insert(at, [twin, first]);
        }
    }

    /// The dot of the first step, if the sibling is the twin of a second one.
    pub(super) fn find_first_dot(&self, twin: &SiblingRef<'_>) -> Option<Dot> {
        let link = self.twins.iter().find(|[dot, _]| *dot == twin.dot);
        link.map(|[_, first]| *first).or_else(|| Dot::from_token(twin.token?))
    }

    /// Remembers a sibling that a merge drops.
    pub(super) fn add_dropped(&mut self, sibling: &SiblingRef<'_>) {
        self.record_end(sibling, End::Dropped);
    }

    fn find_fate(&self, hash: u64) -> Option<Fate> {
        let pinned = self.pinned.as_ref().and_then(|pinned| Some(pinned.find(hash)?.fate));
        let known = self.tokens.iter().find(|known| known.hash == hash);
        known.map(|known| known.find_fate(pinned)).max(pinned)
    }

    /// Remembers a token beyond [`MAX_TOKENS`] and beyond the expiry of the values.
    pub(super) fn pin(&mut self, token: &Token, written: Hlc, now: TokenClock) {
        let TokenClock { wall_micros, reading, .. } = now;
        let pinned = self.pinned.get_or_insert_default();
        pinned.adopt(reading);
        pinned.insert(PinnedToken { hash: xxh3_64(token), written, fate: Fate::Applied, reading });
        self.outlast(Expiry(wall_micros.saturating_add(PINNED_AGE_MICROS) / 1000));
    }

    /// Whether a write with a pinned token may still be repeated.
    pub fn can_be_repeated(&self, now: TokenClock) -> bool {
        self.pinned.as_ref().and_then(|pinned| pinned.find_newest()).is_some_and(|written| {
            now.is_unsteady || now.wall_micros < written.micros().saturating_add(PINNED_AGE_MICROS)
        })
    }

    /// Timestamp up to which pinned tokens may have been dropped early.
    pub(super) fn forgotten_pinned(&self, now: TokenClock) -> Hlc {
        match &self.pinned {
            None => Hlc(0),
            Some(pinned) if now.is_unsteady && pinned.is_overflowing() => Hlc(u64::MAX),
            Some(pinned) => pinned.forgotten(),
        }
    }

    /// Retains the object at least until this time.
    pub(super) fn outlast(&mut self, expiry: Expiry) {
        self.keep_until = self.keep_until.max(expiry);
    }

    /// Timestamp up to which writes may have been superseded without leaving a token.
    pub fn forgotten(&self) -> Hlc {
        self.forgotten
    }

    pub(super) fn keep_until(&self) -> Expiry {
        self.keep_until
    }

    /// Remembers a sibling. `by_later`: the write that supersedes it was first sent after this one
    /// had been applied.
    pub(crate) fn add(&mut self, sibling: &SiblingRef<'_>, by_later: bool) {
        self.record_end(sibling, if by_later { End::ByLater } else { End::Replaced });
    }

    fn record_end(&mut self, sibling: &SiblingRef<'_>, end: End) {
        let end = if sibling.repeated { End::ByLater } else { end };
        self.outlast(sibling.expiry);
        if let Some(token) = sibling.token
            && !seeded(Bug::RetryUndoesLaterWrite)
        {
            self.insert(SupersededToken { written: sibling.hlc, hash: xxh3_64(token), end });
        }
    }

    fn insert(&mut self, token: SupersededToken) {
        match self.tokens.iter_mut().find(|known| known.hash == token.hash) {
            Some(known) => {
                known.written = known.written.max(token.written);
                known.end = known.end.max(token.end);
            }
            None => self.tokens.push(token),
        }
    }

    /// Adds what another copy remembers.
    pub(super) fn merge(&mut self, other: &SupersededWrites) {
        self.forgotten = self.forgotten.max(other.forgotten);
        self.keep_until = self.keep_until.max(other.keep_until);
        if self.tokens != other.tokens {
            other.tokens.iter().for_each(|token| self.insert(*token));
        }
        other.twins.iter().for_each(|[twin, first]| self.link_twin(*twin, *first));
        self.ancestry.merge(&other.ancestry);
        self.touches.merge(&other.touches);
        if let Some(pinned) = &other.pinned {
            self.pinned.get_or_insert_default().merge(pinned);
        }
    }

    /// Marks siblings whose write a later one has superseded under another dot. The mark stays when
    /// the token is forgotten.
    pub(super) fn mark_repeated(&self, siblings: &mut [SiblingRef<'_>]) {
        if !self.ancestry.is_empty() {
            for sibling in siblings.iter_mut() {
                let first = self.find_first_dot(sibling).filter(|first| *first != sibling.dot);
                sibling.repeated |= first.is_some_and(|first| self.ancestry.has_descendant(first));
            }
        }
        if !self.tokens.iter().any(|token| token.end == End::ByLater) && self.pinned.is_none() {
            return;
        }
        for sibling in siblings {
            let Some(hash) = sibling.token.map(|token| xxh3_64(token)) else { continue };
            sibling.repeated |= self.find_fate(hash) == Some(Fate::SupersededByLater);
        }
    }

    /// Drops what no longer matters beside the object's siblings. To be called before encoding.
    pub(crate) fn prune_tokens(&mut self, siblings: &[SiblingRef<'_>]) {
        self.twins.retain(|[twin, _]| siblings.iter().any(|sibling| sibling.dot == *twin));
        self.ancestry.prune(siblings);
        let last_expiry = siblings.iter().map(|sibling| sibling.expiry).max();
        if self.keep_until <= last_expiry.unwrap_or(Expiry::NEVER) {
            self.keep_until = Expiry(0);
        }
        if let Some(pinned) = &mut self.pinned {
            for token in &self.tokens {
                let so_far = pinned.find(token.hash).map(|known| known.fate);
                pinned.record_fate(token.hash, token.find_fate(so_far));
            }
            pinned.prune();
        }
        self.prune_recent(siblings);
        if !self.touches.is_empty() {
            self.prune_touches(siblings);
        }
    }

    #[inline]
    fn prune_recent(&mut self, siblings: &[SiblingRef<'_>]) {
        if self.tokens.is_empty() && self.forgotten == Hlc(0) {
            return;
        }
        let live = siblings.iter().filter(|sibling| sibling.token.is_some());
        let known = self.tokens.iter().map(|token| token.written);
        let newest = known.chain(live.map(|sibling| sibling.hlc)).max().unwrap_or_default();
        let newest = newest.max(self.forgotten);
        let too_old = Hlc::from_micros(newest.micros().saturating_sub(TOKEN_AGE_MICROS));
        self.tokens.sort_unstable();
        if let Some(excess) = self.tokens.len().checked_sub(MAX_TOKENS + 1) {
            self.forgotten = self.forgotten.max(self.tokens[excess].written);
        }
        let oldest = self.forgotten.max(too_old);
        if self.tokens.first().is_some_and(|first| first.written <= oldest) {
            self.tokens.retain(|token| token.written > oldest);
        }
        if self.forgotten <= too_old {
            self.forgotten = Hlc(0);
        }
    }

    /// Validates an extension of an object; `false` if its type is unknown.
    #[inline]
    pub(super) fn validate(kind: u8, body: &[u8]) -> Result<bool, ExtensionError> {
        let is_valid = match kind {
            EXTENSION_TOKENS => {
                let (entries, rest) = body.as_chunks::<ENTRY_BYTES>();
                rest.is_empty()
                    && (1..=MAX_TOKENS).contains(&entries.len())
                    && are_valid_tokens(entries)
            }
            EXTENSION_FORGOTTEN | EXTENSION_KEEP_UNTIL => body.len() == 8 && body != [0; 8],
            EXTENSION_PINNED => PinnedTokens::is_valid(body),
            EXTENSION_DROPPED => matches!(body, [mask] if (1..1 << MAX_TOKENS).contains(mask)),
            EXTENSION_TWINS => {
                (1..=MAX_SIBLINGS * 2 * DOT_BYTES).contains(&body.len())
                    && body.len().is_multiple_of(2 * DOT_BYTES)
                    && read_twins(body).is_sorted_by(|a, b| a[0] < b[0])
            }
            EXTENSION_ANCESTRY => Ancestry::is_valid(body),
            EXTENSION_TOUCHES => Touches::is_valid(body),
            EXTENSION_READINGS => PinnedTokens::has_valid_readings(body),
            _ => return Ok(false),
        };
        if is_valid { Ok(true) } else { Err(ExtensionError::Malformed(kind)) }
    }

    /// Adds the content of a valid extension.
    #[inline]
    pub(super) fn read(&mut self, kind: u8, body: &[u8], object: &ObjectRef<'_>) {
        let number = || Reader::new(body).u64().unwrap_or_default();
        match kind {
            EXTENSION_TOKENS => {
                body.as_chunks().0.iter().for_each(|entry| self.tokens.push(read_token(entry)))
            }
            EXTENSION_FORGOTTEN => self.forgotten = Hlc(number()),
            EXTENSION_KEEP_UNTIL => self.keep_until = Expiry(number()),
            EXTENSION_PINNED => self.pinned = Some(Box::new(PinnedTokens::read(body))),
            EXTENSION_DROPPED => {
                let mask = body.first().copied().unwrap_or(0);
                let tokens = self.tokens.iter_mut().enumerate();
                let dropped = tokens.filter(|(at, _)| mask & (1 << at) != 0);
                dropped.for_each(|(_, token)| token.end = End::Dropped);
            }
            EXTENSION_TWINS => self.twins = read_twins(body).collect(),
            EXTENSION_ANCESTRY => self.ancestry = Ancestry::read(body, object),
            EXTENSION_TOUCHES => self.touches = Touches::read(body),
            EXTENSION_READINGS => self.pinned.iter_mut().for_each(|it| it.read_readings(body)),
            _ => {}
        }
    }

    /// Enough for the extensions of most objects: they have no pinned tokens or touches.
    pub(super) fn estimate_bytes(&self) -> usize {
        self.tokens.len() * ENTRY_BYTES
            + self.twins.len() * 2 * DOT_BYTES
            + self.ancestry.estimate_bytes()
            + MAX_FIXED_BYTES
    }

    pub(super) fn write(
        &self,
        vector: &VersionVector,
        siblings: &[SiblingRef<'_>],
        mut extensions: ExtensionWriter<'_>,
    ) {
        if !self.tokens.is_empty() {
            extensions.push(EXTENSION_TOKENS, |into| {
                for token in &self.tokens {
                    into.extend_from_slice(&encode_token(token));
                }
            });
        }
        write_nonzero(&mut extensions, EXTENSION_FORGOTTEN, self.forgotten.0);
        write_nonzero(&mut extensions, EXTENSION_KEEP_UNTIL, self.keep_until.0);
        if let Some(pinned) = &self.pinned {
            extensions.push(EXTENSION_PINNED, |into| pinned.write(into));
        }
        let dropped = self.tokens.iter().rev().map(|token| u8::from(token.end == End::Dropped));
        if let mask @ 1.. = dropped.fold(0, |mask, bit| mask << 1 | bit) {
            extensions.push(EXTENSION_DROPPED, |into| into.push(mask));
        }
        if !self.twins.is_empty() {
            extensions.push(EXTENSION_TWINS, |into| {
                self.twins.as_flattened().iter().for_each(|dot| dot.write(into));
            });
        }
        if !self.ancestry.is_empty()
            && let body @ [_, ..] = &self.ancestry.encode(vector, siblings)[..]
        {
            extensions.push(EXTENSION_ANCESTRY, |into| into.extend_from_slice(body));
        }
        if !self.touches.is_empty() {
            extensions.push(EXTENSION_TOUCHES, |into| self.touches.write(into));
        }
        if let Some(pinned) = self.pinned.as_ref().filter(|pinned| pinned.has_readings()) {
            extensions.push(EXTENSION_READINGS, |into| pinned.write_readings(into));
        }
    }
}

#[inline]
fn are_valid_tokens(mut entries: &[[u8; ENTRY_BYTES]]) -> bool {
    while let [first, rest @ ..] = entries {
        if first[ENTRY_BYTES - 1] > FLAG_LATER
            || rest.first().is_some_and(|it| !is_before(first, it))
        {
            return false;
        }
        entries = rest;
    }
    true
}

#[inline(always)] // the timestamps nearly always decide
fn is_before(a: &[u8; ENTRY_BYTES], b: &[u8; ENTRY_BYTES]) -> bool {
    read_token(a).written < read_token(b).written || read_token(a) < read_token(b)
}

fn read_twins(body: &[u8]) -> impl Iterator<Item = [Dot; 2]> {
    let dots = body.as_chunks().0;
    dots.as_chunks().0.iter().map(|[twin, first]| [Dot::from_bytes(twin), Dot::from_bytes(first)])
}

#[inline]
fn write_nonzero(extensions: &mut ExtensionWriter<'_>, kind: u8, number: u64) {
    if number != 0 {
        extensions.push(kind, |into| into.extend_from_slice(&number.to_le_bytes()));
    }
}

#[inline]
fn encode_token(token: &SupersededToken) -> [u8; ENTRY_BYTES] {
    let mut entry = [0; ENTRY_BYTES];
    entry[..8].copy_from_slice(&token.written.0.to_le_bytes());
    entry[8..16].copy_from_slice(&token.hash.to_le_bytes());
    entry[16] = if token.end == End::ByLater { FLAG_LATER } else { 0 };
    entry
}

#[inline]
fn read_token(entry: &[u8; ENTRY_BYTES]) -> SupersededToken {
    let (numbers, flags) = entry.as_chunks::<8>();
    SupersededToken {
        written: Hlc(u64::from_le_bytes(numbers[0])),
        hash: u64::from_le_bytes(numbers[1]),
        end: if flags[0] == FLAG_LATER { End::ByLater } else { End::Replaced },
    }
}
