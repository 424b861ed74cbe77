//! Patches: a value as its difference from a *base* (`docs/internals/FORMATS.md`, "Patch").

use crate::blob::BlobHandle;
use crate::write::{get_varint, put_varint};
use crate::{EntryKind, EntryRef, Millis, Seq};
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

/// The base is indexed in blocks of this size; a match that includes none is not found.
const BLOCK_BYTES: usize = 32;
/// A match is first sought this near the end of the previous one.
const FIRST_RADIUS: usize = 8 * BLOCK_BYTES;
/// Long matches are compared in pieces of this size.
const PIECE_BYTES: usize = 1 << 10;

/// The patch of a value that is no entry. Its cost grows with the change, besides one comparison and
/// one hash of the value.
pub fn encode_difference(base: &[u8], value: &[u8]) -> Vec<u8> {
    encode_patch(base, &EntryRef { key: &[], seq: Seq(0), kind: EntryKind::Put, value })
}

/// The value; `None` if the difference is malformed or belongs to another base.
pub fn apply_difference(base: &[u8], difference: &[u8]) -> Option<Vec<u8>> {
    apply_patch(base, difference).map(|(_, value)| value)
}

/// A patch with an empty base holds the whole value, and applies to any base.
pub(crate) fn encode_patch(base: &[u8], entry: &EntryRef<'_>) -> Vec<u8> {
    let mut patch = vec![entry.kind as u8];
    patch.extend_from_slice(&xxh3_64(entry.value).to_le_bytes());
    put_varint(&mut patch, entry.value.len());
    let mut matcher = (entry.value.len() <= 2 * base.len()).then(|| Matcher::new(base));
    let mut rest = entry.value;
    while !rest.is_empty() {
        let found = matcher.as_mut().and_then(|matcher| matcher.find_match(rest));
        let (literal_len, copied) = found.unwrap_or((rest.len(), 0..0));
        put_varint(&mut patch, literal_len);
        patch.extend_from_slice(&rest[..literal_len]);
        put_varint(&mut patch, copied.start);
        put_varint(&mut patch, copied.len());
        rest = &rest[literal_len + copied.len()..];
    }
    debug_assert!(apply_patch(base, &patch).is_some_and(|(_, value)| value == entry.value));
    patch
}

/// The kind and the stored value; `None` if the patch is malformed or belongs to another base.
pub(crate) fn apply_patch(base: &[u8], patch: &[u8]) -> Option<(EntryKind, Vec<u8>)> {
    let (kind, rest) = patch.split_first()?;
    let kind = EntryKind::from_byte(*kind).filter(|kind| *kind != EntryKind::Blob)?;
    let (checksum, runs) = rest.split_first_chunk()?;
    let at = &mut 0;
    let len = get_varint(runs, at).filter(|len| *len <= 2 * base.len() + runs.len())?;
    let mut value = Vec::with_capacity(len);
    while value.len() < len {
        let literal_len = get_varint(runs, at)?;
        value.extend_from_slice(runs.get(*at..)?.get(..literal_len)?);
        *at += literal_len;
        let tail = base.get(get_varint(runs, at)?..)?;
        value.extend_from_slice(tail.get(..get_varint(runs, at)?)?);
    }
    let is_valid =
        kind.is_valid_len(value.len()) && xxh3_64(&value) == u64::from_le_bytes(*checksum);
    is_valid.then_some((kind, value))
}

/// The blob that is the base of a patch in the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Anchor<'a> {
    pub handle: BlobHandle<'a>,
    pub seq: Seq,
}

impl<'a> Anchor<'a> {
    pub fn prepend_to(&self, patch: &[u8]) -> Vec<u8> {
        let handle = self.handle.encode(Millis(0));
        let mut logged = vec![EntryKind::Blob as u8];
        logged.extend_from_slice(&self.seq.0.to_le_bytes());
        put_varint(&mut logged, handle.len());
        [&logged, &handle, patch].concat()
    }

    /// The anchor and the patch after it; `None` unless it begins with a valid one.
    pub fn split(logged: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (seq, rest) = logged.strip_prefix(&[EntryKind::Blob as u8])?.split_first_chunk()?;
        let mut at = 0;
        let len = get_varint(rest, &mut at)?;
        let (handle, patch) = rest.get(at..)?.split_at_checked(len)?;
        let handle = BlobHandle::decode(handle).filter(|it| it.find_end().is_some())?;
        Some((Anchor { handle, seq: Seq(u64::from_le_bytes(*seq)) }, patch))
    }
}

/// Most changes leave the order of the bytes. So the whole base is indexed only once the searches near
/// the previous match have cost half as much.
struct Matcher<'a> {
    base: &'a [u8],
    previous_end: usize,
    /// The bytes that those searches may still index.
    budget: usize,
    whole: Option<BlockIndex<'a>>,
}

impl<'a> Matcher<'a> {
    fn new(base: &'a [u8]) -> Self {
        Matcher { base, previous_end: 0, budget: base.len() / 2, whole: None }
    }

    /// The offset in `bytes` of a match, and its range in the base.
    fn find_match(&mut self, bytes: &[u8]) -> Option<(usize, Range<usize>)> {
        let mut radius = FIRST_RADIUS;
        while let Some(left) = self.budget.checked_sub(2 * radius) {
            self.budget = left;
            let end = self.base.len().min(self.previous_end + radius);
            let near = BlockIndex::new(self.base, self.previous_end.saturating_sub(radius)..end);
            let found = near.find_match(bytes, radius);
            if found.is_some() || bytes.len() <= radius {
                return found.inspect(|(_, copied)| self.previous_end = copied.end);
            }
            radius *= 4;
        }
        self.budget = 0;
        let whole =
            self.whole.get_or_insert_with(|| BlockIndex::new(self.base, 0..self.base.len()));
        whole.find_match(bytes, bytes.len())
    }
}

struct BlockIndex<'a> {
    base: &'a [u8],
    /// Offsets of blocks by their hash. Of equal blocks the first stays, which begins the longest
    /// match in a run of them.
    offsets: Vec<u32>,
}

impl<'a> BlockIndex<'a> {
    fn new(base: &'a [u8], indexed: Range<usize>) -> Self {
        let slots = (2 * indexed.len() / BLOCK_BYTES).next_power_of_two();
        let mut index = BlockIndex { base, offsets: vec![0; slots] };
        for (number, block) in base[indexed.clone()].as_chunks().0.iter().enumerate().rev() {
            let slot = index.find_slot(block);
            index.offsets[slot] = (indexed.start + number * BLOCK_BYTES) as u32; // a value is below 4 GiB
        }
        index
    }

    /// Runs for each byte that has no match, so it is one multiplication.
    fn find_slot(&self, block: &[u8; BLOCK_BYTES]) -> usize {
        let words = block.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
        let mixed = words.fold(0_u64, |mixed, word| mixed.rotate_left(13).wrapping_add(word));
        let product = u128::from(mixed) * 0x9e37_79b9_7f4a_7c15;
        ((product >> 64) ^ (product >> 32)) as usize & (self.offsets.len() - 1)
    }

    /// The first match that has a block at an offset below `limit`.
    fn find_match(&self, bytes: &[u8], limit: usize) -> Option<(usize, Range<usize>)> {
        let (at, start) =
            bytes.windows(BLOCK_BYTES).take(limit).enumerate().find_map(|(at, block)| {
                let block = block.first_chunk()?;
                let start = self.offsets[self.find_slot(block)] as usize;
                (self.base[start..].first_chunk() == Some(block)).then_some((at, start))
            })?;
        let before = count_equal(self.base[..start].iter().rev(), bytes[..at].iter().rev());
        let (old, new) = (&self.base[start..], &bytes[at..]);
        let mut len = measure_equal_chunks::<PIECE_BYTES>(old, new);
        len += measure_equal_chunks::<BLOCK_BYTES>(&old[len..], &new[len..]);
        len += count_equal(&old[len..], &new[len..]);
        Some((at - before, start - before..start + len))
    }
}

fn measure_equal_chunks<const N: usize>(one: &[u8], other: &[u8]) -> usize {
    N * count_equal(one.as_chunks::<N>().0, other.as_chunks().0)
}

fn count_equal<I: IntoIterator<Item: PartialEq>>(one: I, other: I) -> usize {
    one.into_iter().zip(other).take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn patch_has_fixed_bytes() {
        let base: Vec<u8> = (0..200).collect();
        let value = [b"ab", &base[3..], b"c"].concat();
        let runs = b"\xc8\x01\x02ab\x03\xc5\x01\x01c\0\0";
        assert_eq!(
            encode_difference(&base, &value),
            [&[1][..], &xxh3_64(&value).to_le_bytes(), runs].concat()
        );
    }

    fn draw_bytes(words: Range<u64>) -> Vec<u8> {
        words.flat_map(|n| xxh3_64(&n.to_le_bytes()).to_le_bytes()).collect()
    }

    #[test]
    fn scattered_changes_need_no_index_of_the_whole_base() {
        let base = draw_bytes(0..50_000);
        let new = draw_bytes(50_000..50_300);
        let value =
            [&new[..40], &base[30..200_000], &new, &base[201_000..399_000], &new[..99]].concat();
        let (mut matcher, mut rest) = (Matcher::new(&base), &value[..]);
        while let Some((at, copied)) = matcher.find_match(rest) {
            rest = &rest[at + copied.len()..];
        }
        assert!(rest.len() == 99 && matcher.whole.is_none());
        assert!(encode_difference(&base, &value).len() < new.len() + 200);
    }

    #[test]
    fn moved_parts_are_found_anywhere() {
        let base = draw_bytes(0..50_000);
        let value = Vec::from_iter(base.chunks(10_000).rev().flatten().copied());
        assert!(encode_difference(&base, &value).len() < 1000);
    }

    proptest! {
        #[test]
        fn patch_is_as_short_as_the_change_and_yields_the_value_or_nothing(
            inserted in prop::collection::vec(any::<u8>(), 0..100),
            at in 0_usize..3900,
            removed in 0_usize..100,
            factor in 0..2_u32,
            damaged: prop::sample::Index,
        ) {
            let mut base: Vec<u8> = (0..1000).flat_map(|n: u32| (n * factor).to_le_bytes()).collect();
            let value = [&base[..at], &inserted, &base[at + removed..]].concat();
            let mut patch = encode_difference(&base, &value);
            prop_assert!(patch.len() < inserted.len() + 300);
            prop_assert_eq!(&apply_patch(&base, &patch).unwrap().1, &value);
            *damaged.get_mut(&mut base) ^= 1;
            prop_assert!(apply_patch(&base, &patch).is_none_or(|built| built.1 == value));
            *damaged.get_mut(&mut patch) ^= 0x80;
            prop_assert!(apply_patch(&base, &patch).is_none_or(|built| built.1 == value));
        }
    }
}
