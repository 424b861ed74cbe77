//! Causal contexts: what a client has seen of a key, as opaque bytes that it returns with its next
//! write.
//!
//! Format 1, little endian:
//!
//! | at | bytes | field |
//! |---|---|---|
//! | 0 | 1 | version, 1 |
//! | 1 | 1 | flags, 0 |
//! | 2 | 2 | `v`, entries of the version vector |
//! | 4 | 2 | `d`, single dots beyond the vector |
//! | 6 | 8 | hash of the key |
//! | 14 | 16 `v` | actor u64, counter u64; ascending by actor, counters from 1 |
//! | … | 16 `d` | actor u64, counter u64; ascending, counters from 1 |
//! | … | 8 | check: XXH3-64 of all bytes before, seeded with the cluster's secret |
//!
//! A context without entries is valid: its client has seen that the key does not exist. Only a
//! request without context bytes is blind.
//!
//! The check detects corrupt and forged contexts and those of other clusters. A context that fails
//! it is an error, never an empty context: either way the write would remove or resurrect siblings
//! that the client has not seen. It stops mistakes and casual forgery, not an attacker who can
//! study many contexts.

use coronet_probe::{Bug, seeded};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::dot::{DOT_BYTES, Dot, read_sorted};
use super::vector::VersionVector;
use crate::bytes::{Reader, describe_token_version};
use crate::ids::Actor;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 14;
const CHECK_BYTES: usize = 8;

/// A single dot in the context of a read that has returned a typed value. Merges drop it.
pub(crate) const TYPED_MARK: Dot = Dot { actor: Actor(u64::MAX), counter: 1 };

/// Most actors of an encoded context, 4 KiB.
pub const MAX_VECTOR_ENTRIES: usize = 256;

/// Most single dots of an encoded context.
pub const MAX_DOTS: usize = 64;

/// The number of vector entries and single dots in a valid encoded context.
pub fn count_entries(encoded: &[u8]) -> usize {
    encoded.len().saturating_sub(HEADER_BYTES + CHECK_BYTES) / DOT_BYTES
}

pub const MAX_CONTEXT_BYTES: usize =
    HEADER_BYTES + (MAX_VECTOR_ENTRIES + MAX_DOTS) * DOT_BYTES + CHECK_BYTES;

/// The bytes are not a context of this key, or a context cannot be encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ContextError {
    /// The bytes are truncated or exceed [`MAX_CONTEXT_BYTES`].
    #[error(
        "context has an invalid length of {0} bytes, the limit is {MAX_CONTEXT_BYTES}: pass the \
         context of a read unchanged"
    )]
    Length(usize),
    /// Written by a later version.
    #[error("context has {}", describe_token_version(*.0, VERSION))]
    Version(u8),
    /// Corrupt, or made with another cluster's secret.
    #[error(
        "context fails authentication: it was altered or issued by another cluster; read the key \
         again"
    )]
    Check,
    #[error("context belongs to another key: use the one returned by a read of this key")]
    OtherKey,
    /// The check matches, but the content violates the format.
    #[error("context is malformed: read the key again")]
    Malformed,
    #[error(
        "context would have {vector} vector entries and {dots} dots, the limits are \
         {MAX_VECTOR_ENTRIES} and {MAX_DOTS}: read the key again"
    )]
    TooLarge { vector: usize, dots: usize },
}

/// The writes to one key that a client or replica has seen: a version vector, and single dots
/// beyond it, sorted. Single dots arise where a client saw its own write but not the concurrent
/// siblings next to it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CausalContext {
    vector: VersionVector,
    dots: Vec<Dot>,
}

impl CausalContext {
    pub fn new(vector: VersionVector) -> Self {
        Self { vector, dots: Vec::new() }
    }

    /// `dots` must ascend and lie beyond the vector.
    pub(crate) fn from_parts(vector: VersionVector, dots: Vec<Dot>) -> Self {
        debug_assert!(dots.is_sorted() && dots.iter().all(|dot| !vector.contains(*dot)));
        Self { vector, dots }
    }

    pub fn is_empty(&self) -> bool {
        self.vector.is_empty() && self.dots.is_empty()
    }

    /// Adds a write and all earlier ones of its actor.
    pub fn observe_through(&mut self, dot: Dot) {
        self.vector.observe(dot);
        self.drop_covered();
    }

    /// Adds everything that `other` has seen: the least upper bound of both.
    pub fn merge(&mut self, other: &CausalContext) {
        self.vector.merge(&other.vector);
        other.dots.iter().for_each(|dot| self.observe(*dot));
        self.drop_covered();
    }

    /// Whether this context has seen every write that `other` has. Single dots never add up to a
    /// vector entry, because an actor's counters have gaps.
    pub fn covers(&self, other: &CausalContext) -> bool {
        self.vector.covers(&other.vector)
            && other.dots.iter().all(|dot| self.contains(*dot) || *dot == TYPED_MARK)
    }

    /// The highest counter seen of an actor, single dots included; 0 if none.
    pub fn highest(&self, actor: Actor) -> u64 {
        let single = self.dots.iter().filter(|dot| dot.actor == actor).map(|dot| dot.counter);
        single.max().unwrap_or(0).max(self.vector.get(actor))
    }

    fn drop_covered(&mut self) {
        self.dots.retain(|dot| !self.vector.contains(*dot) && *dot != TYPED_MARK);
    }

    /// Adds one write, but not the writes between the vector and it.
    pub fn observe(&mut self, dot: Dot) {
        if dot.counter > 0
            && !self.vector.contains(dot)
            && let Err(at) = self.dots.binary_search(&dot)
        {
            self.dots.insert(at, dot);
        }
    }

    /// Drops the lowest single dots beyond [`MAX_DOTS`], but never `keep`. Dropping is safe: at
    /// worst the next write leaves a sibling that the client has seen; it never supersedes an
    /// unseen one. After a write nothing is lost, because the written object covers the dots of
    /// the context that came with the write.
    pub fn limit_dots(mut self, keep: Dot) -> Self {
        if self.is_wide() {
            self.trim_vector(|actor| actor == keep.actor);
        }
        let mut excess = self.dots.len().saturating_sub(MAX_DOTS);
        self.dots.retain(|dot| {
            let drop = excess > 0 && *dot != keep;
            excess -= usize::from(drop);
            !drop
        });
        self
    }

    pub(crate) fn is_wide(&self) -> bool {
        self.vector.len() > MAX_VECTOR_ENTRIES
    }

    /// Retains the 256 entries of the highest rank. The object that the client has read still
    /// rejects what the others cover.
    #[cold]
    pub(crate) fn trim_vector<Rank: Ord>(&mut self, rank: impl Fn(Actor) -> Rank) {
        let mut entries = self.vector.entries().to_vec();
        entries.sort_by_cached_key(|entry| (rank(entry.actor), entry.counter));
        self.vector = entries.into_iter().rev().take(MAX_VECTOR_ENTRIES).collect();
    }

    /// Selects entries of the version vector.
    pub fn retain_entries(&mut self, is_retained: impl Fn(Dot) -> bool) {
        self.vector.retain(is_retained);
    }

    pub(crate) fn retain_dots(&mut self, is_retained: impl Fn(Dot) -> bool) {
        self.dots.retain(|dot| is_retained(*dot));
    }

    pub fn is_typed(&self) -> bool {
        self.dots.last() == Some(&TYPED_MARK)
    }

    pub fn contains(&self, dot: Dot) -> bool {
        self.vector.contains(dot) || self.dots.binary_search(&dot).is_ok()
    }

    pub fn vector(&self) -> &VersionVector {
        &self.vector
    }

    /// Single dots beyond the vector, ascending.
    pub fn dots(&self) -> &[Dot] {
        &self.dots
    }

    /// Appends the encoded context, bound to the key with this hash, and returns its length.
    pub fn encode(
        &self,
        key_hash: u64,
        secret: u64,
        into: &mut Vec<u8>,
    ) -> Result<usize, ContextError> {
        let vector = self.vector.entries();
        let dots = &self.dots;
        if vector.len() > MAX_VECTOR_ENTRIES || dots.len() > MAX_DOTS {
            return Err(ContextError::TooLarge { vector: vector.len(), dots: dots.len() });
        }
        // The casts are safe: both lengths are at most 256.
        let counts = EntryCounts { vector: vector.len() as u16, dots: dots.len() as u16 };
        let write = |into: &mut Vec<u8>| {
            vector.iter().for_each(|dot| dot.write(into));
            dots.iter().for_each(|dot| dot.write(into));
        };
        Ok(encode_entries(counts, key_hash, secret, into, write))
    }

    /// Decodes a context and verifies that it belongs to the key with this hash.
    pub fn decode(bytes: &[u8], key_hash: u64, secret: u64) -> Result<Self, ContextError> {
        let length = ContextError::Length(bytes.len());
        if !(HEADER_BYTES + CHECK_BYTES..=MAX_CONTEXT_BYTES).contains(&bytes.len()) {
            return Err(length);
        }
        let (payload, check) = bytes.split_last_chunk::<CHECK_BYTES>().ok_or(length)?;
        let mut reader = Reader::new(payload);
        let version = reader.u8().ok_or(length)?;
        let flags = reader.u8().ok_or(length)?;
        let vector = reader.u16().ok_or(length)?;
        let dots = reader.u16().ok_or(length)?;
        let context_key = reader.u64().ok_or(length)?;
        if xxh3_64_with_seed(payload, secret) != u64::from_le_bytes(*check) {
            return Err(ContextError::Check);
        }
        // Every version ends with the same check, so damage never passes for another release.
        if version != VERSION {
            return Err(ContextError::Version(version));
        }
        if context_key != key_hash && !seeded(Bug::ContextOfAnyKey) {
            return Err(ContextError::OtherKey);
        }
        let vector = usize::from(vector);
        let dots = usize::from(dots);
        if flags != 0
            || vector > MAX_VECTOR_ENTRIES
            || dots > MAX_DOTS
            || reader.len() != (vector + dots) * DOT_BYTES
        {
            return Err(ContextError::Malformed);
        }
        let vector = read_sorted(&mut reader, vector, |dot| dot.actor);
        let dots = read_sorted(&mut reader, dots, |dot| *dot);
        let vector = VersionVector::from_sorted(vector.ok_or(ContextError::Malformed)?);
        let dots = dots.ok_or(ContextError::Malformed)?;
        if dots.iter().any(|dot| vector.contains(*dot)) {
            return Err(ContextError::Malformed);
        }
        Ok(Self { vector, dots })
    }
}

#[derive(Clone, Copy)]
pub(super) struct EntryCounts {
    pub vector: u16,
    pub dots: u16,
}

/// Appends a context and returns its length. `write` appends the entries: the version vector,
/// ascending by actor, then the single dots, ascending.
pub(super) fn encode_entries(
    counts: EntryCounts,
    key_hash: u64,
    secret: u64,
    into: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>),
) -> usize {
    let start = into.len();
    let entries = usize::from(counts.vector) + usize::from(counts.dots);
    into.reserve(HEADER_BYTES + entries * DOT_BYTES + CHECK_BYTES);
    let ([v0, v1], [d0, d1]) = (counts.vector.to_le_bytes(), counts.dots.to_le_bytes());
    into.extend_from_slice(&[VERSION, 0, v0, v1, d0, d1]);
    into.extend_from_slice(&key_hash.to_le_bytes());
    write(into);
    let check = xxh3_64_with_seed(&into[start..], secret);
    into.extend_from_slice(&check.to_le_bytes());
    into.len() - start
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::causality::vector::tests::{generate_dots, generate_vector};

    const KEY: u64 = 0x1234;
    const SECRET: u64 = 0x5eed;

    pub(crate) fn generate_context() -> impl Strategy<Value = CausalContext> {
        (generate_vector(), generate_dots(8)).prop_map(|(vector, dots)| {
            let mut context = CausalContext::new(vector);
            dots.into_iter().for_each(|dot| context.observe(dot));
            context
        })
    }

    fn encode_context(context: &CausalContext) -> Vec<u8> {
        let mut bytes = Vec::new();
        assert_eq!(context.encode(KEY, SECRET, &mut bytes), Ok(bytes.len()));
        bytes
    }

    proptest! {
        #[test]
        fn encoded_context_decodes_unchanged(context in generate_context()) {
            prop_assert_eq!(
                CausalContext::decode(&encode_context(&context), KEY, SECRET), Ok(context)
            );
        }

        #[test]
        fn merge_is_a_least_upper_bound(
            a in generate_context(), b in generate_context(), c in generate_context(),
        ) {
            let merged = |x: &CausalContext, y: &CausalContext| {
                let mut merged = x.clone();
                merged.merge(y);
                merged
            };
            prop_assert_eq!(merged(&a, &b), merged(&b, &a));
            prop_assert_eq!(merged(&a, &a), a.clone());
            prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
            prop_assert!(merged(&a, &b).covers(&a) && merged(&a, &b).covers(&b));
            if c.covers(&a) && c.covers(&b) {
                prop_assert!(c.covers(&merged(&a, &b)));
            }
        }

        #[test]
        fn flipped_bit_is_detected(
            context in generate_context(), at: prop::sample::Index, bit in 0_u32..8,
        ) {
            let mut bytes = encode_context(&context);
            let at = at.index(bytes.len());
            bytes[at] ^= 1_u8 << bit;
            prop_assert!(CausalContext::decode(&bytes, KEY, SECRET).is_err());
        }

        #[test]
        fn truncation_is_detected(context in generate_context(), at: prop::sample::Index) {
            let bytes = encode_context(&context);
            prop_assert!(
                CausalContext::decode(&bytes[..at.index(bytes.len())], KEY, SECRET).is_err()
            );
        }

        #[test]
        fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(CausalContext::decode(&bytes, KEY, SECRET).is_err());
        }

        #[test]
        fn context_of_another_key_or_cluster_is_refused(context in generate_context(), other: u64) {
            let bytes = encode_context(&context);
            if other != KEY {
                prop_assert_eq!(
                    CausalContext::decode(&bytes, other, SECRET), Err(ContextError::OtherKey));
            }
            if other != SECRET {
                prop_assert_eq!(
                    CausalContext::decode(&bytes, KEY, other), Err(ContextError::Check)
                );
            }
        }
    }

    #[test]
    fn limits_apply_to_encode_and_decode() {
        let entries = |n: u64| (0..n).map(|actor| Dot::new(Actor(actor), 1));
        let largest = CausalContext::new(entries(MAX_VECTOR_ENTRIES as u64).collect());
        assert!(CausalContext::decode(&encode_context(&largest), KEY, SECRET).is_ok());
        let over = CausalContext::new(entries(MAX_VECTOR_ENTRIES as u64 + 1).collect());
        assert!(matches!(
            over.encode(KEY, SECRET, &mut Vec::new()),
            Err(ContextError::TooLarge { vector: 257, dots: 0 })
        ));
        let long = vec![VERSION; MAX_CONTEXT_BYTES + 1];
        assert_eq!(
            CausalContext::decode(&long, KEY, SECRET),
            Err(ContextError::Length(long.len()))
        );
    }

    #[test]
    fn newer_version_is_told_from_damage() {
        let mut bytes = encode_context(&CausalContext::default());
        bytes[0] = 9;
        assert_eq!(CausalContext::decode(&bytes, KEY, SECRET), Err(ContextError::Check));
        let (payload, check) = bytes.split_last_chunk_mut().unwrap();
        *check = xxh3_64_with_seed(payload, SECRET).to_le_bytes();
        let error = CausalContext::decode(&bytes, KEY, SECRET).unwrap_err();
        assert_eq!(error, ContextError::Version(9));
        assert!(error.to_string().contains("a newer release"), "{error}");
    }

    #[test]
    fn unsorted_or_zero_entries_are_malformed() {
        let unsorted = [Dot::new(Actor(2), 1), Dot::new(Actor(1), 1)];
        let zero = [Dot::new(Actor(1), 0)];
        for vector in [&unsorted[..], &zero] {
            let mut bytes = Vec::new();
            let counts = EntryCounts { vector: vector.len() as u16, dots: 0 };
            encode_entries(counts, KEY, SECRET, &mut bytes, |into| {
                vector.iter().for_each(|dot| dot.write(into));
            });
            assert_eq!(CausalContext::decode(&bytes, KEY, SECRET), Err(ContextError::Malformed));
        }
    }

    #[test]
    fn single_dot_does_not_cover_earlier_writes() {
        let mut context = CausalContext::new(VersionVector::from_iter([Dot::new(Actor(1), 2)]));
        context.observe(Dot::new(Actor(1), 4));
        context.observe(Dot::new(Actor(1), 1));
        assert!(context.contains(Dot::new(Actor(1), 4)));
        assert!(!context.contains(Dot::new(Actor(1), 3)));
        assert_eq!(context.dots(), [Dot::new(Actor(1), 4)]);
    }
}
