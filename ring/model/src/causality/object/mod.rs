//! The stored object of a key: its causal context and its siblings.
//!
//! Format 3, little endian, without a checksum: the engine's blocks and WAL have theirs.
//!
//! | at | bytes | field |
//! |---|---|---|
//! | 0 | 1 | version, 3 |
//! | 1 | 1 | `e`, extensions |
//! | 2 | 2 | `s`, siblings |
//! | 4 | 2 | `v`, entries of the version vector |
//! | 6 | 2 | `d`, single dots beyond the vector |
//! | 8 | 16 `v` | actor u64, counter u64; ascending by actor, counters from 1 |
//! | … | 16 `d` | actor u64, counter u64; ascending, beyond the vector |
//! | … | | `s` times: |
//! |   | 16 | dot: actor u64, counter u64 |
//! |   | 8 | hybrid timestamp |
//! |   | 1 | flags: 1 tombstone, 2 token follows, 4 expiry follows, 8 repeated, 16 typed |
//! |   | 4 | `n`, length of the value |
//! |   | 0 or 16 | idempotency token |
//! |   | 0 or 8 | expiry, milliseconds since the Unix epoch |
//! |   | `n` | value |
//! | … | | `e` [extensions](crate::extensions), see [`superseded`](super::superseded) |
//!
//! [`ObjectRef::decode`] validates everything in one pass, so iterating the siblings cannot fail.
//! Siblings are stored ascending by dot, so that equal objects have equal bytes.

mod head;
mod overwrite;
mod owned;
mod read_context;
mod sibling;

pub use head::hash_head;
pub(super) use overwrite::overwrite;
pub use owned::{Object, Sibling};
pub(super) use sibling::SiblingList;
pub use sibling::SiblingRef;

use coronet_probe::{Bug, seeded};
use thiserror::Error;

use super::context::{CausalContext, EntryCounts, MAX_DOTS, MAX_VECTOR_ENTRIES, encode_entries};
use super::dot::{DOT_BYTES, Dot, read_sorted};
use super::expiry::Expiry;
use super::hlc::Hlc;
use super::superseded::{self, SupersededWrites};
use super::vector::VersionVector;
use crate::bytes::{Reader, describe_version};
use crate::extensions::{self, ExtensionError, ExtensionWriter};
use crate::ids::Actor;
use sibling::{SIBLING_HEADER_BYTES, skip_sibling};

const VERSION: u8 = 3;
const HEADER_BYTES: usize = 8;
/// Offset of the number of extensions.
const EXTENSIONS_AT: usize = 1;

/// Most siblings of a stored object. Far above the 64 that client writes may create, so that merges
/// between replicas do not fail.
pub const MAX_SIBLINGS: usize = 1024;

/// Most actors of a stored object.
pub const MAX_STORED_ACTORS: usize = u16::MAX as usize;

/// Most single dots of a stored object. They come with contexts of writes that left concurrent
/// siblings, and disappear when the replica merges the object of the replica that issued them.
pub const MAX_SINGLE_DOTS: usize = 1024;

/// Idempotency token, chosen by the client and stored with the sibling: a write with the same token
/// is a retry of the same write.
pub type Token = [u8; 16];

/// The bytes are not a stored object, or an object cannot be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ObjectError {
    /// Truncated, or with trailing bytes.
    #[error("stored object has a wrong length: restore the key from a replica or a backup")]
    Length,
    /// Written by an older or a newer release.
    #[error("stored object has {}", describe_version((*.0).into(), VERSION.into()))]
    Version(u8),
    /// Unknown flags, a vector out of order, a counter of 0, or counts out of bounds.
    #[error("stored object is malformed: restore the key from a replica or a backup")]
    Malformed,
    #[error("stored object: {0}")]
    Extension(#[from] ExtensionError),
    #[error(
        "object exceeds a limit of its format: {siblings} of {MAX_SIBLINGS} siblings, {vector} of \
         {MAX_STORED_ACTORS} vector entries, {dots} \
         of {MAX_SINGLE_DOTS} dots beyond the vector, largest value {value} bytes of 4 GiB; resolve \
         the siblings of the key, and check that garbage is collected"
    )]
    TooLarge {
        siblings: usize,
        vector: usize,
        dots: usize,
        /// Bytes of the largest value.
        value: usize,
    },
}

/// A stored object, borrowed from its encoded bytes. The default is the object of a key that was
/// never written.
#[derive(Debug, Clone, Copy, Default)]
pub struct ObjectRef<'a> {
    bytes: &'a [u8],
    vector: &'a [u8],
    dots: &'a [u8],
    siblings: &'a [u8],
    count: usize,
    extensions: &'a [u8],
    extension_count: u8,
}

impl<'a> ObjectRef<'a> {
    /// Validates the whole object and borrows it.
    #[inline]
    pub fn decode(bytes: &'a [u8]) -> Result<Self, ObjectError> {
        let object = Self::skim(bytes)?;
        validate_context(object.vector, object.dots)?;
        let mut reader = Reader::new(object.extensions);
        extensions::read(&mut reader, object.extension_count, SupersededWrites::validate)?;
        if reader.is_empty() { Ok(object) } else { Err(ObjectError::Length) }
    }

    /// [`Self::decode`] without validating context and extensions: for an object that was just
    /// encoded, or that is validated elsewhere before anything depends on them.
    #[inline(always)] // a result in registers saves a third
    pub fn skim(bytes: &'a [u8]) -> Result<Self, ObjectError> {
        let mut reader = Reader::new(bytes);
        let version = reader.u8().ok_or(ObjectError::Length)?;
        if version != VERSION {
            return Err(ObjectError::Version(version));
        }
        let extension_count = reader.u8().ok_or(ObjectError::Length)?;
        let count = usize::from(reader.u16().ok_or(ObjectError::Length)?);
        let entries = usize::from(reader.u16().ok_or(ObjectError::Length)?);
        let single = usize::from(reader.u16().ok_or(ObjectError::Length)?);
        if count > MAX_SIBLINGS || single > MAX_SINGLE_DOTS {
            return Err(ObjectError::Malformed);
        }
        let vector = reader.take(entries * DOT_BYTES).ok_or(ObjectError::Length)?;
        let dots = reader.take(single * DOT_BYTES).ok_or(ObjectError::Length)?;
        let siblings = reader.rest();
        let mut extensions = siblings;
        for _ in 0..count {
            if extensions.len() < SIBLING_HEADER_BYTES {
                return Err(ObjectError::Length);
            }
            extensions = skip_sibling(extensions).ok_or(ObjectError::Malformed)?;
        }
        Ok(Self { bytes, vector, dots, siblings, count, extensions, extension_count })
    }

    /// The encoded object; empty for a key that was never written.
    pub fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Number of siblings, tombstones included.
    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// All stored siblings, ascending by dot. Readers use [`current`](Self::current).
    pub fn siblings(&self) -> Siblings<'a> {
        Siblings { reader: Reader::new(self.siblings), left: self.count }
    }

    #[inline(always)]
    pub fn find_only_sibling(&self) -> Option<SiblingRef<'a>> {
        if self.count == 1 { SiblingRef::read(&mut Reader::new(self.siblings)) } else { None }
    }

    /// The dot of the only sibling, if that is a value that never expires. Most objects are such,
    /// and what depends on their siblings then needs no loop.
    #[inline]
    pub fn find_lasting_dot(&self) -> Option<Dot> {
        sibling::find_lasting_dot(self.siblings).filter(|_| self.count == 1)
    }

    #[inline]
    pub fn has_typed_sibling(&self) -> bool {
        match self.count {
            1 => sibling::is_first_typed(self.siblings),
            _ => self.siblings().any(|sibling| sibling.typed),
        }
    }

    /// Skips repeated siblings. If writes superseded each other in a circle, all siblings are
    /// repeated, and all are returned.
    #[inline]
    pub fn current(&self) -> impl Iterator<Item = SiblingRef<'a>> + use<'a> {
        let shows_repeated =
            self.count == 1 || self.siblings().all(|it| it.repeated || it.is_touch_marker());
        self.siblings().filter(move |sibling| shows_repeated || !sibling.repeated)
    }

    /// The current siblings that have a value.
    pub fn values(&self) -> impl Iterator<Item = SiblingRef<'a>> + use<'a> {
        self.current().filter(|sibling| !sibling.tombstone)
    }

    pub(crate) fn has_lasting_value(&self) -> bool {
        self.values().any(|value| value.is_lasting())
    }

    /// Whether every current sibling is a tombstone; true for an empty object.
    #[inline]
    pub fn is_deleted(&self) -> bool {
        self.find_lasting_dot().is_none() && self.current().all(|sibling| sibling.tombstone)
    }

    /// The version vector's entries, ascending by actor.
    pub fn vector_entries(&self) -> impl Iterator<Item = Dot> + use<'a> {
        self.vector.as_chunks().0.iter().map(Dot::from_bytes)
    }

    /// The single dots beyond the vector, ascending.
    pub fn dot_entries(&self) -> impl Iterator<Item = Dot> + use<'a> {
        self.dots.as_chunks().0.iter().map(Dot::from_bytes)
    }

    #[inline]
    pub(crate) fn count_context_entries(&self) -> usize {
        (self.vector.len() + self.dots.len()) / DOT_BYTES
    }

    /// Like [`CausalContext::highest`], without building the context.
    #[inline]
    pub fn highest(&self, actor: Actor) -> u64 {
        let find = |entries: &[u8]| {
            entries.as_chunks().0.iter().map(Dot::from_bytes).rfind(|dot| dot.actor == actor)
        };
        find(self.dots).or_else(|| find(self.vector)).map_or(0, |dot| dot.counter)
    }

    /// All writes that the object has seen, including those of its siblings.
    pub fn context(&self) -> CausalContext {
        CausalContext::from_parts(self.vector(), self.dot_entries().collect())
    }

    /// Appends the encoded context of a client that reads this object, bound to the key with this
    /// hash.
    ///
    /// Beyond [`MAX_DOTS`] single dots, only those of siblings are encoded, so that the client's
    /// next write supersedes what it has read. A superseded write that another replica still has
    /// may then come back as a sibling; an unseen one is never superseded.
    pub fn encode_context(&self, key_hash: u64, secret: u64, into: &mut Vec<u8>) {
        if self.vector.len() > MAX_VECTOR_ENTRIES * DOT_BYTES {
            return self.encode_trimmed_context(false, key_hash, secret, into);
        }
        let mut sibling_dots = Vec::new();
        let mut dots = self.dots;
        if dots.len() > MAX_DOTS * DOT_BYTES {
            let vector = self.vector();
            let single = self.siblings().map(|s| s.dot).filter(|dot| !vector.contains(*dot));
            single.take(MAX_DOTS).for_each(|dot| dot.write(&mut sibling_dots));
            dots = &sibling_dots;
        }
        // The casts are safe: vector and dots are within the limits of a context.
        let counts = EntryCounts {
            vector: (self.vector.len() / DOT_BYTES) as u16,
            dots: (dots.len() / DOT_BYTES) as u16,
        };
        encode_entries(counts, key_hash, secret, into, |into| {
            into.extend_from_slice(self.vector);
            into.extend_from_slice(dots);
        });
    }

    #[inline(always)]
    pub fn vector(&self) -> VersionVector {
        VersionVector::from_encoded(self.vector.as_chunks().0)
    }

    /// The newest timestamp of any sibling.
    pub fn latest_hlc(&self) -> Hlc {
        self.siblings().map(|sibling| sibling.hlc).max().unwrap_or_default()
    }

    #[inline]
    pub fn superseded(&self) -> SupersededWrites {
        let mut superseded = SupersededWrites::default();
        // Cannot fail: `decode` has validated the extensions.
        let _ = extensions::read(
            &mut Reader::new(self.extensions),
            self.extension_count,
            |kind, body| {
                superseded.read(kind, body, self);
                Ok(true)
            },
        );
        superseded
    }

    /// The timestamp and the hash of the token of each superseded write that the object remembers,
    /// oldest first. Omits pinned tokens.
    #[inline]
    pub fn list_superseded_tokens(&self) -> impl Iterator<Item = (Hlc, u64)> + use<'a> {
        superseded::list_tokens(self.extensions)
    }

    /// False if no write of a sibling had a context with entries.
    pub fn can_have_client_context(&self) -> bool {
        !self.dots.is_empty() || !self.superseded().ancestry.is_empty()
    }

    /// When the whole object may be dropped: all siblings have expired, and so have those that they
    /// superseded and that a replica may still have.
    #[inline]
    pub fn expiry(&self) -> Expiry {
        if self.find_lasting_dot().is_some() {
            return Expiry::NEVER;
        }
        self.find_last_expiry()
    }

    fn find_last_expiry(&self) -> Expiry {
        match self.siblings().map(|sibling| sibling.expiry).max() {
            None | Some(Expiry::NEVER) => Expiry::NEVER,
            Some(last) => last.max(self.superseded().keep_until()),
        }
    }

    pub fn to_owned(&self) -> Object {
        Object {
            context: self.context(),
            siblings: self.siblings().map(|sibling| sibling.to_owned()).collect(),
            superseded: self.superseded(),
        }
    }
}

/// The entries in the version vector of an encoded object; 0 if it has no header.
#[inline]
pub fn count_actors(object: &[u8]) -> usize {
    object.first_chunk::<6>().map_or(0, |[.., low, high]| u16::from_le_bytes([*low, *high]).into())
}

/// Vector entries must ascend by actor; single dots must ascend and lie beyond the vector.
/// Allocates nothing for an object without single dots, the common case.
#[inline]
fn validate_context(vector: &[u8], dots: &[u8]) -> Result<(), ObjectError> {
    let mut last = None;
    for entry in vector.as_chunks().0.iter().map(Dot::from_bytes) {
        if entry.counter == 0 || last >= Some(entry.actor) {
            return Err(ObjectError::Malformed);
        }
        last = Some(entry.actor);
    }
    if dots.is_empty() { Ok(()) } else { validate_single_dots(vector, dots) }
}

fn validate_single_dots(vector: &[u8], dots: &[u8]) -> Result<(), ObjectError> {
    let entries = vector.len() / DOT_BYTES;
    let vector = read_sorted(&mut Reader::new(vector), entries, |dot| dot.actor);
    let single = read_sorted(&mut Reader::new(dots), dots.len() / DOT_BYTES, |dot| *dot);
    match (vector.map(VersionVector::from_sorted), single) {
        (Some(vector), Some(dots)) if !dots.iter().any(|dot| vector.contains(*dot)) => Ok(()),
        _ => Err(ObjectError::Malformed),
    }
}

#[derive(Debug, Clone)]
pub struct Siblings<'a> {
    reader: Reader<'a>,
    left: usize,
}

impl Siblings<'_> {
    #[inline]
    pub(super) fn peek_dot(&self) -> Option<Dot> {
        self.reader.rest().first_chunk().filter(|_| self.left > 0).map(Dot::from_bytes)
    }
}

impl<'a> Iterator for Siblings<'a> {
    type Item = SiblingRef<'a>;

    #[inline]
    fn next(&mut self) -> Option<SiblingRef<'a>> {
        self.left = self.left.checked_sub(1)?;
        SiblingRef::read(&mut self.reader)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Siblings<'_> {}

/// Appends an encoded object. The siblings must ascend by dot. They are borrowed, so that a value
/// is copied once, from the request into the encoded object.
pub fn encode(
    context: &CausalContext,
    siblings: &[SiblingRef<'_>],
    superseded: &SupersededWrites,
    into: &mut Vec<u8>,
) -> Result<(), ObjectError> {
    encode_with(context, siblings, superseded, into, |sibling, into| sibling.write(into))
}

/// [`encode`] for a caller that encodes a value in its place.
#[inline(always)]
pub(crate) fn encode_with(
    context: &CausalContext,
    siblings: &[SiblingRef<'_>],
    superseded: &SupersededWrites,
    into: &mut Vec<u8>,
    write_sibling: impl Fn(&SiblingRef<'_>, &mut Vec<u8>),
) -> Result<(), ObjectError> {
    debug_assert!(siblings.is_sorted_by_key(|sibling| sibling.dot));
    let value = siblings.iter().map(|sibling| sibling.value.len()).max().unwrap_or(0);
    let vector = context.vector().entries();
    let dots = context.dots();
    if siblings.len() > MAX_SIBLINGS
        || vector.len() > MAX_STORED_ACTORS
        || (seeded(Bug::KeyWearsOut) && vector.len() > MAX_VECTOR_ENTRIES)
        || dots.len() > MAX_SINGLE_DOTS
        || u32::try_from(value).is_err()
    {
        let siblings = siblings.len();
        let vector = vector.len();
        let dots = dots.len();
        return Err(ObjectError::TooLarge { siblings, vector, dots, value });
    }
    let bytes = siblings.iter().map(SiblingRef::max_encoded_len).sum::<usize>();
    into.reserve(
        HEADER_BYTES
            + (vector.len() + dots.len()) * DOT_BYTES
            + bytes
            + superseded.estimate_bytes(),
    );
    let start = into.len();
    // The casts are safe: the counts are checked above.
    let header = [VERSION.into(), siblings.len() as u16, vector.len() as u16, dots.len() as u16];
    into.extend_from_slice(header.map(u16::to_le_bytes).as_flattened());
    vector.iter().chain(dots).for_each(|entry| entry.write(into));
    siblings.iter().for_each(|sibling| write_sibling(sibling, into));
    superseded.write(context.vector(), siblings, ExtensionWriter::new(into, start + EXTENSIONS_AT));
    Ok(())
}

/// Changes what an encoded object remembers of superseded writes, without a copy of its values.
pub(crate) fn edit_superseded(
    object: &mut Vec<u8>,
    edit: impl FnOnce(&[SiblingRef<'_>], &mut SupersededWrites),
) -> Result<(), ObjectError> {
    let decoded = ObjectRef::skim(object)?;
    let siblings: Vec<_> = decoded.siblings().collect();
    let mut superseded = decoded.superseded();
    edit(&siblings, &mut superseded);
    let mut counted = Vec::with_capacity(1 + superseded.estimate_bytes());
    counted.push(0);
    superseded.write(&decoded.vector(), &siblings, ExtensionWriter::new(&mut counted, 0));
    object.truncate(object.len() - decoded.extensions.len());
    object[EXTENSIONS_AT] = counted[0];
    object.extend_from_slice(&counted[1..]);
    Ok(())
}

#[cfg(test)]
mod tests;
