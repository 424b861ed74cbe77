//! Encoding of one entry: shared key length, unshared key length and value length as LEB128, kind,
//! sequence number, unshared part of the key, value.

use super::{Damage, read_u64};
use crate::{EntryKind, EntryRef, Seq};

/// Maximum number of bytes an entry takes besides key and value.
pub(super) const MAX_OVERHEAD_BYTES: usize = 3 * 5 + 1 + 8;

/// Position of a value within the entries of its block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValueRange {
    pub(super) start: u32,
    pub(super) end: u32,
}

/// An entry as stored, its key not yet reconstructed.
#[derive(Debug, Clone, Copy)]
pub(super) struct RawEntry<'a> {
    /// Leading bytes that the key has in common with the key before it.
    pub shared: usize,
    pub suffix: &'a [u8],
    pub kind: EntryKind,
    pub seq: Seq,
    pub value: ValueRange,
    /// Offset of the next entry.
    pub next: usize,
}

pub(crate) fn put_varint(out: &mut Vec<u8>, mut n: u32) {
    while n >= 0x80 {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
}

#[inline]
pub(crate) fn read_varint(bytes: &[u8], at: &mut usize) -> Option<u32> {
    let first = *bytes.get(*at)?;
    *at += 1;
    if first < 0x80 {
        return Some(u32::from(first));
    }
    let mut n = u32::from(first & 0x7f);
    for shift in [7, 14, 21, 28] {
        let byte = *bytes.get(*at)?;
        *at += 1;
        n |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            // Only four bits of the fifth byte fit a u32.
            return (shift < 28 || byte < 0x10).then_some(n);
        }
    }
    None
}

/// Appends an entry whose key has its first `shared` bytes in common with the key before it.
pub(super) fn encode_entry(out: &mut Vec<u8>, shared: usize, entry: EntryRef<'_>) {
    put_varint(out, shared as u32);
    put_varint(out, (entry.key.len() - shared) as u32);
    put_varint(out, entry.value.len() as u32);
    out.push(entry.kind as u8);
    out.extend_from_slice(&entry.seq.0.to_le_bytes());
    out.extend_from_slice(&entry.key[shared..]);
    out.extend_from_slice(entry.value);
}

pub(super) fn decode_entry(entries: &[u8], at: usize) -> Result<RawEntry<'_>, Damage> {
    try_decode_entry(entries, at).ok_or("block has a malformed entry")
}

fn try_decode_entry(entries: &[u8], mut at: usize) -> Option<RawEntry<'_>> {
    let shared = read_varint(entries, &mut at)? as usize;
    let unshared = read_varint(entries, &mut at)? as usize;
    let value_len = read_varint(entries, &mut at)? as usize;
    let kind = EntryKind::from_byte(*entries.get(at)?)?;
    let seq = Seq(read_u64(entries, at + 1)?);
    let key_at = at + 9;
    let value_at = key_at.checked_add(unshared)?;
    let next = value_at.checked_add(value_len)?;
    if next > entries.len() || !kind.is_valid_len(value_len) {
        return None;
    }
    let suffix = &entries[key_at..value_at];
    let value = ValueRange { start: value_at as u32, end: next as u32 };
    Some(RawEntry { shared, suffix, kind, seq, value, next })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn varints_round_trip(n in any::<u32>(), shift in 0u32..32) {
            let n = n >> shift;
            let mut out = Vec::new();
            let mut at = 0;
            put_varint(&mut out, n);
            prop_assert_eq!(read_varint(&out, &mut at), Some(n));
            prop_assert_eq!(at, out.len());
            prop_assert_eq!(read_varint(&out[..at - 1], &mut 0), None);
        }

        #[test]
        fn random_bytes_never_decode_past_their_end(
            bytes in prop::collection::vec(any::<u8>(), 0..60), at in 0usize..70)
        {
            if let Ok(raw) = decode_entry(&bytes, at) {
                prop_assert!(raw.next <= bytes.len() && raw.next > at);
            }
        }
    }

    #[test]
    fn overlong_varint_is_rejected() {
        assert_eq!(read_varint(&[0xff, 0xff, 0xff, 0xff, 0x10], &mut 0), None);
        assert_eq!(read_varint(&[0x80; 6], &mut 0), None);
        assert_eq!(read_varint(&[0xff, 0xff, 0xff, 0xff, 0x0f], &mut 0), Some(u32::MAX));
    }
}
