//! Deltas: an object as its difference from the previous one, which most replicas have.
//!
//! Format, little endian: digest u64 and length u32 of the new object, then runs of literal
//! bytes (u32 length), each followed by offset u32 and length u32 of bytes to copy from the base.

use std::ops::Range;

use crate::bytes::Reader;
use crate::rpc::listing::hash_object;

/// The base is indexed in blocks of this size; shorter matches are not found.
const BLOCK_BYTES: usize = 32;

/// A smaller saving is not worth the extra round trip to a replica that lacks the base.
const MIN_SAVED_BYTES: usize = 1024;

/// `None` if the delta would not be much shorter than the object.
pub fn encode_delta(base: &[u8], object: &[u8]) -> Option<Vec<u8>> {
    if base.len() < MIN_SAVED_BYTES || u32::try_from(base.len().max(object.len())).is_err() {
        return None;
    }
    let index = BlockIndex::new(base);
    let mut delta = hash_object(object).to_le_bytes().to_vec();
    write_length(object.len(), &mut delta);
    let mut rest = object;
    while !rest.is_empty() {
        let found = (0..rest.len()).find_map(|at| Some((at, index.find_match(&rest[at..])?)));
        let (literal_len, copied) = found.unwrap_or((rest.len(), 0..0));
        write_length(literal_len, &mut delta);
        delta.extend_from_slice(&rest[..literal_len]);
        write_length(copied.start, &mut delta);
        write_length(copied.len(), &mut delta);
        rest = &rest[literal_len + copied.len()..];
    }
    (delta.len() + MIN_SAVED_BYTES <= object.len()).then_some(delta)
}

/// The new object; `None` if the delta is malformed or belongs to another base, or if the object
/// is more than twice as long as base and delta together.
pub fn apply_delta(base: &[u8], delta: &[u8]) -> Option<Vec<u8>> {
    let mut reader = Reader::new(delta);
    let expected = reader.u64()?;
    let len = read_length(&mut reader).filter(|len| *len <= 2 * (base.len() + delta.len()))?;
    let mut object = Vec::with_capacity(len);
    while object.len() < len {
        let literal_len = read_length(&mut reader)?;
        object.extend_from_slice(reader.take(literal_len)?);
        let tail = base.get(read_length(&mut reader)?..)?;
        object.extend_from_slice(tail.get(..read_length(&mut reader)?)?);
    }
    (hash_object(&object) == expected).then_some(object)
}

struct BlockIndex<'a> {
    base: &'a [u8],
    /// Offsets of blocks by their hash. A collision delays a match by one block.
    offsets: Vec<usize>,
}

impl<'a> BlockIndex<'a> {
    fn new(base: &'a [u8]) -> Self {
        let slots = (2 * base.len() / BLOCK_BYTES).next_power_of_two();
        let mut index = BlockIndex { base, offsets: vec![0; slots] };
        for (number, block) in base.as_chunks::<BLOCK_BYTES>().0.iter().enumerate() {
            let slot = index.find_slot(block);
            index.offsets[slot] = number * BLOCK_BYTES;
        }
        index
    }

    fn find_slot(&self, block: &[u8]) -> usize {
        hash_object(block) as usize & (self.offsets.len() - 1)
    }

    /// A range of the base, at least one block long, with which `bytes` begins.
    fn find_match(&self, bytes: &[u8]) -> Option<Range<usize>> {
        let start = self.offsets[self.find_slot(bytes.get(..BLOCK_BYTES)?)];
        let len = self.base[start..].iter().zip(bytes).take_while(|(a, b)| a == b).count();
        (len >= BLOCK_BYTES).then_some(start..start + len)
    }
}

fn write_length(len: usize, into: &mut Vec<u8>) {
    into.extend_from_slice(&(len as u32).to_le_bytes()); // bounded by `encode_delta`
}

fn read_length(reader: &mut Reader<'_>) -> Option<usize> {
    reader.u32().map(|len| len as usize)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn delta_yields_the_object_or_nothing(
            inserted in prop::collection::vec(any::<u8>(), 0..100),
            at in 0_usize..3900,
            removed in 0_usize..100,
            damaged: prop::sample::Index,
        ) {
            let mut base: Vec<u8> = (0..1000_u32).flat_map(u32::to_le_bytes).collect();
            let object = [&base[..at], &inserted, &base[at + removed..]].concat();
            let mut delta = encode_delta(&base, &object).unwrap();
            prop_assert!(delta.len() < 1000);
            prop_assert_eq!(&apply_delta(&base, &delta).unwrap(), &object);
            *damaged.get_mut(&mut base) ^= 1;
            prop_assert!(apply_delta(&base, &delta).is_none_or(|built| built == object));
            *damaged.get_mut(&mut delta) ^= 0x80;
            prop_assert!(apply_delta(&base, &delta).is_none_or(|built| built == object));
        }
    }
}
