//! One encoded sibling.

use smallvec::SmallVec;

use super::{DOT_BYTES, Dot, Expiry, Hlc, Sibling, Token};
use crate::bytes::Reader;

pub(super) const SIBLING_HEADER_BYTES: usize = DOT_BYTES + 8 + 1 + 4;
/// Offset of the flags in a sibling.
const FLAGS_AT: usize = DOT_BYTES + 8;
const FLAG_TOMBSTONE: u8 = 1;
const FLAG_TOKEN: u8 = 2;
const FLAG_EXPIRY: u8 = 4;
const FLAG_REPEATED: u8 = 8;
const FLAG_TYPED: u8 = 16;
const KNOWN_FLAGS: u8 = FLAG_TOMBSTONE | FLAG_TOKEN | FLAG_EXPIRY | FLAG_REPEATED | FLAG_TYPED;

/// A sibling, borrowed from an encoded object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SiblingRef<'a> {
    pub dot: Dot,
    pub hlc: Hlc,
    pub tombstone: bool,
    /// A later write superseded this one under another dot, see [`super::ObjectRef::current`].
    pub repeated: bool,
    /// The value is the state of a [data type](crate::data_types).
    pub typed: bool,
    pub token: Option<&'a Token>,
    pub expiry: Expiry,
    /// Empty for a tombstone, unless it is typed or names a number that may have become a counter.
    pub value: &'a [u8],
}

/// The siblings of a new object, inline up to 4: two colliding writes and their twins.
pub(in crate::causality) type SiblingList<'a> = SmallVec<SiblingRef<'a>, 4>;

impl<'a> SiblingRef<'a> {
    /// The sibling has passed [`skip_sibling`].
    #[inline(always)] // most callers use two or three fields
    pub(super) fn read(reader: &mut Reader<'a>) -> Option<Self> {
        let mut header = Reader::new(reader.take(SIBLING_HEADER_BYTES)?);
        let dot = Dot::read(&mut header)?;
        let hlc = Hlc(header.u64()?);
        let flags = header.u8()?;
        let len = usize::try_from(header.u32()?).ok()?;
        let token = match flags & FLAG_TOKEN {
            0 => None,
            _ => reader.take(16)?.first_chunk::<16>(),
        };
        let expiry = match flags & FLAG_EXPIRY {
            0 => Expiry::NEVER,
            _ => Expiry(reader.u64()?),
        };
        let value = reader.take(len)?;
        let tombstone = flags & FLAG_TOMBSTONE != 0;
        let repeated = flags & FLAG_REPEATED != 0;
        let typed = flags & FLAG_TYPED != 0;
        Some(Self { dot, hlc, tombstone, repeated, typed, token, expiry, value })
    }

    /// Whether the sibling never expires.
    pub(crate) fn is_lasting(&self) -> bool {
        self.expiry == Expiry::NEVER
    }

    /// A tombstone without a time only records a [touch](crate::causality::touch).
    pub fn is_touch_marker(&self) -> bool {
        self.tombstone && !self.typed && self.hlc == Hlc(0)
    }

    /// Includes 24 bytes for token and expiry.
    pub(super) fn max_encoded_len(&self) -> usize {
        SIBLING_HEADER_BYTES + 24 + self.value.len()
    }

    #[inline(always)]
    pub(crate) fn write(&self, into: &mut Vec<u8>) {
        let expires = self.expiry != Expiry::NEVER;
        let mut flags = 0;
        flags |= if self.tombstone { FLAG_TOMBSTONE } else { 0 };
        flags |= if self.token.is_some() { FLAG_TOKEN } else { 0 };
        flags |= if expires { FLAG_EXPIRY } else { 0 };
        flags |= if self.repeated { FLAG_REPEATED } else { 0 };
        flags |= if self.typed { FLAG_TYPED } else { 0 };
        let mut header = [flags; SIBLING_HEADER_BYTES];
        let numbers = [self.dot.actor.0, self.dot.counter, self.hlc.0];
        header[..FLAGS_AT].copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        let len = self.value.len() as u32; // bounded by `encode`
        header[FLAGS_AT + 1..].copy_from_slice(&len.to_le_bytes());
        into.extend_from_slice(&header);
        if let Some(token) = self.token {
            into.extend_from_slice(token);
        }
        if expires {
            into.extend_from_slice(&self.expiry.0.to_le_bytes());
        }
        into.extend_from_slice(self.value);
    }

    /// For a sibling with an empty value, in whose place `write_value` appends less than 4 GiB.
    pub(crate) fn write_with(&self, into: &mut Vec<u8>, write_value: impl FnOnce(&mut Vec<u8>)) {
        let len_at = into.len() + FLAGS_AT + 1;
        self.write(into);
        let start = into.len();
        write_value(into);
        let len = (into.len() - start) as u32;
        into[len_at..][..size_of_val(&len)].copy_from_slice(&len.to_le_bytes());
    }

    pub fn to_owned(&self) -> Sibling {
        Sibling {
            dot: self.dot,
            hlc: self.hlc,
            tombstone: self.tombstone,
            repeated: self.repeated,
            typed: self.typed,
            token: self.token.copied(),
            expiry: self.expiry,
            value: self.value.to_vec(),
        }
    }
}

/// The bytes of the first sibling before its value; 0 without a header.
#[inline]
pub(super) fn measure_head(siblings: &[u8]) -> usize {
    siblings.get(FLAGS_AT).map_or(0, |flags| {
        SIBLING_HEADER_BYTES
            + usize::from(flags & FLAG_TOKEN != 0) * size_of::<Token>()
            + usize::from(flags & FLAG_EXPIRY != 0) * size_of::<Expiry>()
    })
}

/// Validates the first sibling, and returns the bytes after it.
#[inline(always)]
pub(super) fn skip_sibling(siblings: &[u8]) -> Option<&[u8]> {
    let header = siblings.first_chunk::<SIBLING_HEADER_BYTES>()?;
    let flags = header[FLAGS_AT];
    let (head, rest) = siblings.split_at_checked(measure_head(header))?;
    let is_valid = flags & !KNOWN_FLAGS == 0
        && Dot::from_bytes(header.first_chunk()?).counter > 0
        && (flags & FLAG_EXPIRY == 0 || !head.ends_with(&Expiry::NEVER.0.to_le_bytes()));
    rest.get(u32::from_le_bytes(*header.last_chunk()?) as usize..).filter(|_| is_valid)
}

/// The dot of the first sibling, if that is a value that never expires.
#[inline]
pub(super) fn find_lasting_dot(siblings: &[u8]) -> Option<Dot> {
    let header = siblings.first_chunk::<SIBLING_HEADER_BYTES>()?;
    let is_lasting_value = header[FLAGS_AT] & (FLAG_TOMBSTONE | FLAG_EXPIRY) == 0;
    header.first_chunk().filter(|_| is_lasting_value).map(Dot::from_bytes)
}

#[inline]
pub(super) fn is_first_typed(siblings: &[u8]) -> bool {
    siblings.get(FLAGS_AT).is_some_and(|flags| flags & FLAG_TYPED != 0)
}
