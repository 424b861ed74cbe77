//! Bloom filter in cache-line blocks: a lookup reads one cache line.
//!
//! The upper half of a key's hash selects a line of 512 bits, the lower half the bits within it.
//! At 10 bits per key about 1.2 % of absent keys pass (a plain Bloom filter: 0.8 %).
//!
//! On disk and in the cache the lines are grouped into filter blocks, so the hash selects the
//! block, too.
//!
//! The filter may also hold the keys' prefixes of one length, so that scans can skip tables.

use crate::block::{Damage, FRAME_HEADER_BYTES, read_u32};
use crate::key_hash;
use crate::prefetch::prefetch;
use crate::types::hash_prefix;
use coronet_probe::{Bug, seeded};

/// Maximum number of bits set per key; 32 bits of hash do not yield more independent ones.
const MAX_PROBES: u32 = 16;
const LINE_BYTES: usize = 64;
/// A filter block takes 8 KiB.
pub(super) const LINES_PER_BLOCK: usize = 128;

/// Bytes of the frames that hold `lines` cache lines.
pub(super) fn compute_frame_bytes(lines: usize) -> u64 {
    (lines.div_ceil(LINES_PER_BLOCK) * (FRAME_HEADER_BYTES + 4) + lines * LINE_BYTES) as u64
}

#[inline]
fn select_line(hash: u64, lines: u32) -> usize {
    (((hash >> 32) * u64::from(lines)) >> 32) as usize
}

/// The filter block of a hash and its line there, in a filter of `lines`.
#[inline]
pub(super) fn locate_hash(hash: u64, lines: u32) -> (usize, usize) {
    let line = select_line(hash, lines);
    (line / LINES_PER_BLOCK, line % LINES_PER_BLOCK)
}

#[derive(Debug, Clone, Copy)]
#[repr(align(64))]
struct CacheLine([u64; 8]);

/// Hashes of the keys and prefixes for a filter whose size is not known yet.
#[derive(Debug)]
pub(super) struct FilterHashes {
    hashes: Vec<u64>,
    /// Length of the hashed key prefixes; zero if only whole keys are hashed.
    prefix_bytes: u32,
    prefix_count: u64,
}

impl FilterHashes {
    pub fn new(prefix_bytes: u32) -> Self {
        FilterHashes { hashes: Vec::new(), prefix_bytes, prefix_count: 0 }
    }

    /// Adds a key, and its prefix if it differs from that of `last_key`, the previous key (empty
    /// before the first). Keys must ascend.
    pub fn add(&mut self, last_key: &[u8], key: &[u8]) {
        self.hashes.push(key_hash(key));
        let prefix = key.get(..self.prefix_bytes as usize).unwrap_or_default();
        if !last_key.starts_with(prefix) {
            self.hashes.push(hash_prefix(prefix));
            self.prefix_count += 1;
        }
    }

    pub fn as_slice(&self) -> &[u64] {
        &self.hashes
    }

    pub fn prefix_bytes(&self) -> u32 {
        self.prefix_bytes
    }

    pub fn prefix_count(&self) -> u64 {
        self.prefix_count
    }
}

/// An approximate set of hashes: no false negatives. A whole filter, or one block of it.
#[derive(Debug)]
pub(super) struct Filter {
    lines: Vec<CacheLine>,
    /// Bits set per hash.
    probes: u32,
}

impl Filter {
    pub fn with_capacity(keys: usize, bits_per_key: u32) -> Self {
        let bits = (keys as u64).saturating_mul(u64::from(bits_per_key));
        let lines = bits.div_ceil(LINE_BYTES as u64 * 8).clamp(1, u64::from(u32::MAX / 64));
        // The optimum is bits_per_key * ln 2, slightly less in a blocked filter.
        let probes = (bits_per_key * 69 / 100).clamp(1, MAX_PROBES);
        Filter { lines: vec![CacheLine([0; 8]); lines as usize], probes }
    }

    pub fn insert(&mut self, hash: u64) {
        let line = select_line(hash, self.lines());
        let words = &mut self.lines[line].0;
        for bit in select_bits(hash, self.probes) {
            words[bit >> 6] |= 1 << (bit & 63);
        }
    }

    pub fn prefetch(&self, line: usize) {
        if let Some(line) = self.lines.get(line) {
            prefetch(line);
        }
    }

    #[cfg(test)]
    fn may_contain(&self, hash: u64) -> bool {
        self.has_in_line(select_line(hash, self.lines()), hash)
    }

    /// Cuts a whole filter into its blocks.
    pub fn blocks(&self) -> impl Iterator<Item = Filter> {
        self.lines
            .chunks(LINES_PER_BLOCK)
            .map(|lines| Filter { lines: lines.to_vec(), probes: self.probes })
    }

    /// Whether all bits of the hash are set in the line that [`locate_hash`] returned.
    pub fn has_in_line(&self, line: usize, hash: u64) -> bool {
        if hash.is_multiple_of(4) && seeded(Bug::FilterDenies) {
            return false;
        }
        let CacheLine(words) = &self.lines[line];
        select_bits(hash, self.probes).all(|bit| words[bit >> 6] >> (bit & 63) & 1 == 1)
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(4 + self.lines.len() * LINE_BYTES);
        out.extend_from_slice(&self.probes.to_le_bytes());
        for word in self.lines.iter().flat_map(|line| line.0) {
            out.extend_from_slice(&word.to_le_bytes());
        }
    }

    pub fn decode(payload: &[u8], lines: u32) -> Result<Filter, Damage> {
        let probes = read_u32(payload, 0).ok_or("filter is truncated")?;
        let (words, rest) = payload[4..].as_chunks::<8>();
        let (chunks, odd) = words.as_chunks::<8>();
        if lines == 0 || chunks.len() != lines as usize || !odd.is_empty() || !rest.is_empty() {
            return Err("filter length does not match its size");
        }
        if !(1..=MAX_PROBES).contains(&probes) {
            return Err("filter has an invalid number of probes, expected 1 to 16");
        }
        let lines = chunks.iter().map(|line| CacheLine(line.map(u64::from_le_bytes))).collect();
        Ok(Filter { lines, probes })
    }

    /// Number of cache lines.
    pub fn lines(&self) -> u32 {
        self.lines.len() as u32
    }

    pub fn memory_bytes(&self) -> usize {
        self.lines.capacity() * LINE_BYTES
    }
}

/// The bits of a hash within its line: the top nine bits of successive products.
fn select_bits(hash: u64, probes: u32) -> impl Iterator<Item = usize> {
    let mut state = hash as u32;
    (0..probes).map(move |_| {
        let bit = (state >> 23) as usize;
        state = state.wrapping_mul(0x9e37_79b9);
        bit
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_hash;

    fn measure_false_positives(bits_per_key: u32) -> f64 {
        let keys = 100_000u64;
        let mut filter = Filter::with_capacity(keys as usize, bits_per_key);
        (0..keys).for_each(|k| filter.insert(key_hash(&k.to_le_bytes())));
        assert!((0..keys).all(|k| filter.may_contain(key_hash(&k.to_le_bytes()))));
        let passed =
            (keys..keys * 6).filter(|k| filter.may_contain(key_hash(&k.to_le_bytes()))).count();
        passed as f64 / (keys * 5) as f64
    }

    #[test]
    fn false_positive_rate_stays_below_bound() {
        for (bits_per_key, max_rate) in [(5, 0.13), (10, 0.013), (16, 0.003)] {
            let rate = measure_false_positives(bits_per_key);
            assert!(rate < max_rate, "{bits_per_key} bits per key: {rate}");
        }
    }

    #[test]
    fn encoded_filter_round_trips_and_wrong_length_is_rejected() {
        let mut filter = Filter::with_capacity(1000, 10);
        (0..1000u64).for_each(|k| filter.insert(key_hash(&k.to_le_bytes())));
        let mut bytes = Vec::new();
        filter.encode(&mut bytes);
        let read = Filter::decode(&bytes, filter.lines()).unwrap();
        for k in 0..5000u64 {
            let hash = key_hash(&k.to_le_bytes());
            assert_eq!(read.may_contain(hash), filter.may_contain(hash));
        }
        assert!(Filter::decode(&bytes[..bytes.len() - 1], filter.lines()).is_err());
        assert!(Filter::decode(&bytes, filter.lines() + 1).is_err());
        assert!(Filter::decode(&[], 0).is_err());
        bytes[0] = 17;
        assert!(Filter::decode(&bytes, filter.lines()).is_err());
    }

    #[test]
    fn each_prefix_is_added_once_and_short_keys_add_none() {
        let hash_keys = |prefix_bytes, keys: &[&[u8]]| {
            let mut hashes = FilterHashes::new(prefix_bytes);
            let mut last: &[u8] = b"";
            for key in keys {
                hashes.add(last, key);
                last = key;
            }
            assert_eq!(hashes.as_slice().len() as u64, keys.len() as u64 + hashes.prefix_count());
            hashes.as_slice().to_vec()
        };
        let keys: [&[u8]; 6] = [b"", b"a", b"aaa", b"aab", b"ab", b"abc"];
        let hashes = hash_keys(2, &keys);
        let expected = [
            key_hash(b""),
            key_hash(b"a"),
            key_hash(b"aaa"),
            hash_prefix(b"aa"),
            key_hash(b"aab"),
            key_hash(b"ab"),
            hash_prefix(b"ab"),
            key_hash(b"abc"),
        ];
        assert_eq!(hashes, expected);
        assert_ne!(key_hash(b"ab"), hash_prefix(b"ab"));
        assert_eq!(hash_keys(0, &keys), keys.map(key_hash));
        assert_eq!(hash_keys(9, &keys), keys.map(key_hash));
    }

    #[test]
    fn empty_filter_contains_nothing() {
        let filter = Filter::with_capacity(0, 10);
        assert!(!filter.may_contain(12345));
    }
}
