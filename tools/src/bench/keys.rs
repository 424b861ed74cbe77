//! Keys and values of a run: distributions, key encoding, and values that can be verified.

use serde::{Deserialize, Serialize};

use super::random::{Random, Zipf};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// A few hot keys, scattered over the key space.
    Zipfian,
    /// The newest keys are the most likely.
    Latest,
    /// In order, starting over after the last key.
    Sequential,
}

/// A prime above [`MAX_KEYS`], so it is coprime to every allowed number of keys.
const SCATTER_PRIME: u64 = 2_654_435_761;
pub const MAX_KEYS: u64 = 2_000_000_000;

/// Draws key numbers; equal seeds give equal sequences.
#[derive(Debug)]
pub struct KeyPicker {
    distribution: Distribution,
    keys: u64,
    zipf: Zipf,
    random: Random,
    next_read: u64,
    next_update: u64,
    next_insert: u64,
}

impl KeyPicker {
    /// Draws from `0..keys`; inserts continue after the last key.
    pub fn new(distribution: Distribution, keys: u64, exponent: f64, seed: u64) -> KeyPicker {
        assert!(
            (1..=MAX_KEYS).contains(&keys),
            "{keys} keys are out of range: use 1 to {MAX_KEYS}"
        );
        KeyPicker {
            distribution,
            keys,
            zipf: Zipf::new(keys, exponent),
            random: Random::new(seed),
            next_read: 0,
            next_update: 0,
            next_insert: keys,
        }
    }

    #[inline]
    pub fn next_read(&mut self) -> u64 {
        match self.distribution {
            Distribution::Uniform => self.random.draw_below(self.keys),
            Distribution::Zipfian => self.draw_scattered(),
            Distribution::Latest => self.next_insert - 1 - self.zipf.draw_rank(&mut self.random),
            Distribution::Sequential => advance_counter(&mut self.next_read, self.keys),
        }
    }

    #[inline]
    pub fn next_update(&mut self) -> u64 {
        match self.distribution {
            Distribution::Sequential => advance_counter(&mut self.next_update, self.keys),
            _ => self.next_read(),
        }
    }

    #[inline]
    pub fn next_insert(&mut self) -> u64 {
        self.next_insert += 1;
        self.next_insert - 1
    }

    /// Maps a zipfian rank one to one to a key number, so that hot keys are not adjacent.
    #[inline]
    fn draw_scattered(&mut self) -> u64 {
        let rank = self.zipf.draw_rank(&mut self.random);
        (u128::from(rank) * u128::from(SCATTER_PRIME) % u128::from(self.keys)) as u64
    }
}

#[inline]
fn advance_counter(counter: &mut u64, keys: u64) -> u64 {
    let number = *counter;
    *counter = if number + 1 == keys { 0 } else { number + 1 };
    number
}

/// Encodes key numbers with a fixed number of digits.
#[derive(Clone, Debug)]
pub struct KeyFormat {
    prefix: Vec<u8>,
    width: usize,
}

/// Enough for all key numbers, including those that `latest` writes add in a long run.
const MIN_DIGITS: usize = 12;

impl KeyFormat {
    /// Keys have `size` bytes, or more if prefix and digits need them.
    pub fn new(prefix: &str, size: usize) -> KeyFormat {
        let width = size.saturating_sub(prefix.len()).max(MIN_DIGITS);
        KeyFormat { prefix: prefix.as_bytes().to_vec(), width }
    }

    pub fn count_digits(&self) -> usize {
        self.width
    }

    /// Replaces the content of `key`.
    #[inline]
    pub fn write(&self, number: u64, key: &mut Vec<u8>) {
        key.clear();
        key.extend_from_slice(&self.prefix);
        let start = key.len();
        key.resize(start + self.width, b'0');
        let mut rest = number;
        for digit in key[start..].iter_mut().rev() {
            if rest == 0 {
                break;
            }
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
    }
}

/// The size of a value for each percent of the keys.
#[derive(Debug)]
pub struct ValueSizes(pub [u32; 100]);

impl ValueSizes {
    #[inline]
    pub fn get(&self, key: u64) -> u32 {
        let spread = key.wrapping_mul(0xd6e8_feb8_6659_fd93) >> 32;
        self.0[((spread * 100) >> 32) as usize]
    }

    pub fn mean(&self) -> u32 {
        self.0.iter().sum::<u32>() / 100
    }
}

/// Random bytes, of which the first `compressible` in each hundred are zeros. The seed is constant:
/// a later run with another seed must be able to verify the values.
pub fn build_pattern(bytes: usize, compressible: u8) -> Vec<u8> {
    let mut pattern = vec![0; bytes];
    Random::new(0x636f_726f_6e65_7431).fill(&mut pattern);
    for hundred in pattern.as_chunks_mut::<100>().0 {
        hundred[..usize::from(compressible.min(100))].fill(0);
    }
    pattern
}

/// Values that depend only on the key and the workload, so that any run can verify them.
#[derive(Debug)]
pub struct Values {
    sizes: ValueSizes,
    pattern: Vec<u8>,
}

/// Number of positions in the pattern at which a value can start; a power of two. It is this large
/// so that values of adjacent keys, which share a block of an SSTable, rarely have bytes in common
/// that the server could compress.
const PATTERN_OFFSETS: u64 = 1 << 22;
/// Each value starts with its key number.
const STAMP_BYTES: usize = 8;

/// Whether the value begins as those that any workload has for this key.
pub fn has_stamp(number: u64, value: &[u8]) -> bool {
    value.iter().zip(number.to_le_bytes()).all(|(byte, stamp)| *byte == stamp)
}

impl Values {
    pub fn new(sizes: ValueSizes, compressible: u8) -> Values {
        let largest = sizes.0.into_iter().max().unwrap_or(0) as usize;
        Values { sizes, pattern: build_pattern(largest + PATTERN_OFFSETS as usize, compressible) }
    }

    #[inline]
    pub fn size_of(&self, number: u64) -> usize {
        self.sizes.get(number) as usize
    }

    /// Returns the stamp (the encoded key number), the number of stamp bytes that start the value,
    /// and the rest of the value.
    #[inline]
    pub fn derive_parts(&self, number: u64) -> ([u8; STAMP_BYTES], usize, &[u8]) {
        let size = self.size_of(number);
        let stamp = STAMP_BYTES.min(size);
        // The top bits of the product spread adjacent keys over the whole pattern.
        let spread = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let offset = (spread >> (64 - PATTERN_OFFSETS.trailing_zeros())) as usize;
        (number.to_le_bytes(), stamp, &self.pattern[offset..offset + size - stamp])
    }

    /// Replaces the content of `value`.
    #[inline]
    pub fn write(&self, number: u64, value: &mut Vec<u8>) {
        let (number, stamp, body) = self.derive_parts(number);
        value.clear();
        value.extend_from_slice(&number[..stamp]);
        value.extend_from_slice(body);
    }

    pub fn is_value_of(&self, number: u64, value: &[u8]) -> bool {
        let (number, stamp, body) = self.derive_parts(number);
        value.len() == stamp + body.len()
            && value[..stamp] == number[..stamp]
            && value[stamp..] == *body
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn compute_gcd(a: u64, b: u64) -> u64 {
        if b == 0 { a } else { compute_gcd(b, a % b) }
    }

    #[test]
    fn values_of_adjacent_keys_do_not_overlap() {
        let values = Values::new(ValueSizes([1024; 100]), 0);
        let start = |number| values.derive_parts(number).2.as_ptr() as usize;
        for first in [0u64, 1_000, 123_456_789] {
            let mut all: Vec<usize> = (first..first + 64).map(start).collect();
            all.sort_unstable();
            assert!(all.windows(2).all(|pair| pair[1] - pair[0] >= 1024), "{first}");
        }
    }

    #[test]
    fn scatter_is_one_to_one() {
        for keys in [1u64, 2, 10, 1000, 4096, 1_000_000, MAX_KEYS] {
            assert_eq!(compute_gcd(SCATTER_PRIME, keys), 1);
        }
        let hit: BTreeSet<u64> = (0..1000u64).map(|rank| rank * SCATTER_PRIME % 1000).collect();
        assert_eq!(hit.len(), 1000);
    }

    #[test]
    fn sequential_reads_visit_each_key_in_order() {
        let mut picker = KeyPicker::new(Distribution::Sequential, 5, 0.99, 1);
        let reads: Vec<u64> = (0..7).map(|_| picker.next_read()).collect();
        assert_eq!(reads, [0, 1, 2, 3, 4, 0, 1]);
        assert_eq!(picker.next_update(), 0);
    }

    #[test]
    fn latest_reads_prefer_new_keys() {
        let mut picker = KeyPicker::new(Distribution::Latest, 1000, 0.99, 1);
        for expected in 1000..1500 {
            assert_eq!(picker.next_insert(), expected);
        }
        let reads: Vec<u64> = (0..1000).map(|_| picker.next_read()).collect();
        assert!(reads.iter().all(|&key| (500..1500).contains(&key)));
        let newest = reads.iter().filter(|&&key| key >= 1490).count();
        assert!(newest > 250, "only {newest} of 1000 reads hit the ten newest keys");
    }

    #[test]
    fn zipfian_hot_keys_are_not_adjacent() {
        let mut picker = KeyPicker::new(Distribution::Zipfian, 100_000, 0.99, 9);
        let mut counts = std::collections::BTreeMap::new();
        for _ in 0..100_000 {
            *counts.entry(picker.next_read()).or_insert(0u32) += 1;
        }
        let mut hot: Vec<(u32, u64)> =
            counts.into_iter().map(|(key, count)| (count, key)).collect();
        hot.sort_unstable_by(|a, b| b.cmp(a));
        assert!(hot[0].0 > 5_000, "the hottest key came {} times", hot[0].0);
        assert!(hot[0].1.abs_diff(hot[1].1) > 1);
    }

    #[test]
    fn keys_have_a_fixed_width() {
        let format = KeyFormat::new("bench:", 24);
        let mut a = Vec::new();
        let mut b = Vec::new();
        format.write(0, &mut a);
        format.write(1_234_567, &mut b);
        assert_eq!(a, b"bench:000000000000000000");
        assert_eq!(b, b"bench:000000000001234567");
    }

    #[test]
    fn value_matches_only_its_own_key() {
        for size in [0usize, 1, 8, 9, 1024] {
            let values = Values::new(ValueSizes([size as u32; 100]), 0);
            let mut value = Vec::new();
            values.write(77, &mut value);
            assert_eq!(value.len(), size);
            assert!(values.is_value_of(77, &value));
            if size >= STAMP_BYTES {
                assert!(!values.is_value_of(78, &value));
            }
            if let Some(last) = value.last_mut() {
                *last ^= 1;
                assert!(!values.is_value_of(77, &value));
            }
        }
    }
}
