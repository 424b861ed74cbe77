//! Keys, values and random numbers. All depend only on a seed, so that all engines get equal
//! requests.

/// All keys have this length.
pub const KEY_BYTES: usize = 16;
/// Skew of the Zipf distribution, the default of YCSB.
const ZIPF_THETA: f64 = 0.99;

/// The finalizer of splitmix64.
pub fn mix_bits(mut value: u64) -> u64 {
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// splitmix64.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Random(mix_bits(seed))
    }

    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix_bits(self.0)
    }

    /// Returns a uniform number below `bound`.
    pub fn draw_below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a uniform number in `[0, 1)`.
    pub fn draw_fraction(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1u64 << 53) as f64
    }
}

/// Returns the key with number `index`. Keys sort like their numbers.
pub fn build_key(index: u64) -> [u8; KEY_BYTES] {
    let mut key = *b"user\0\0\0\0\0\0\0\0\0\0\0\0";
    key[KEY_BYTES - 8..].copy_from_slice(&index.to_be_bytes());
    key
}

/// Returns element `at` of a fixed permutation of `0..count`; `count` must be a power of two.
pub fn permute_index(at: u64, count: u64) -> u64 {
    debug_assert!(count.is_power_of_two());
    let mask = count - 1;
    let half = (count.trailing_zeros() / 2).max(1);
    let mut value = at & mask;
    // Each step is invertible modulo `count`: an odd factor, and xor with the high bits.
    for factor in [0x9e37_79b9_7f4a_7c15_u64, 0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb] {
        value = value.wrapping_mul(factor) & mask;
        value ^= value >> half;
    }
    value
}

/// Incompressible values: slices of random bytes that are generated once, which excludes the cost
/// of values from the measurement.
#[derive(Debug)]
pub struct Values {
    bytes: Vec<u8>,
    value_bytes: usize,
    random: Random,
}

const POOL_BYTES: usize = 1 << 20;

impl Values {
    pub fn new(value_bytes: usize, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let words = (POOL_BYTES + value_bytes).div_ceil(8);
        let bytes = (0..words).flat_map(|_| random.next().to_le_bytes()).collect();
        Values { bytes, value_bytes, random }
    }

    pub fn next(&mut self) -> &[u8] {
        let at = self.random.draw_below(POOL_BYTES as u64) as usize;
        &self.bytes[at..at + self.value_bytes]
    }
}

/// Zipf-distributed ranks (Gray et al., "Quickly generating billion-record synthetic databases",
/// SIGMOD 1994, as YCSB uses it).
#[derive(Debug, Clone)]
pub struct Zipf {
    count: u64,
    zeta: f64,
    alpha: f64,
    eta: f64,
}

impl Zipf {
    /// Samples ranks below `count`.
    pub fn new(count: u64) -> Self {
        let zeta =
            |count: u64| (1..=count).map(|rank| (rank as f64).powf(-ZIPF_THETA)).sum::<f64>();
        let all = zeta(count);
        let two = zeta(2);
        let eta = (1.0 - (2.0 / count as f64).powf(1.0 - ZIPF_THETA)) / (1.0 - two / all);
        Zipf { count, zeta: all, alpha: 1.0 / (1.0 - ZIPF_THETA), eta }
    }

    /// Draws a rank; 0 is the most frequent.
    pub fn draw_rank(&self, random: &mut Random) -> u64 {
        let unit = random.draw_fraction();
        let scaled = unit * self.zeta;
        if scaled < 1.0 {
            return 0;
        }
        if scaled < 1.0 + 0.5_f64.powf(ZIPF_THETA) {
            return 1;
        }
        let rank = self.count as f64 * (self.eta * unit - self.eta + 1.0).powf(self.alpha);
        (rank as u64).min(self.count - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shuffle_is_a_permutation() {
        for count in [2_u64, 64, 1 << 13, 1 << 16] {
            let mut seen = vec![false; count as usize];
            (0..count).for_each(|at| seen[permute_index(at, count) as usize] = true);
            assert!(seen.iter().all(|seen| *seen), "{count}");
        }
        let rises =
            (1..1 << 16).filter(|at| permute_index(*at, 1 << 16) > permute_index(at - 1, 1 << 16));
        let share = rises.count() as f64 / f64::from(1 << 16);
        assert!((0.4..0.6).contains(&share), "{share}");
    }

    #[test]
    fn zipf_is_skewed_and_bounded() {
        let zipf = Zipf::new(1000);
        let mut random = Random::new(1);
        let ranks: Vec<u64> = (0..100_000).map(|_| zipf.draw_rank(&mut random)).collect();
        assert!(ranks.iter().all(|rank| *rank < 1000));
        let first = ranks.iter().filter(|rank| **rank == 0).count() as f64 / 100_000.0;
        // 1 / zeta(1000) is 0.130.
        assert!((0.12..0.14).contains(&first), "{first}");
    }

    #[test]
    fn values_differ_and_have_the_given_length() {
        let mut values = Values::new(100, 7);
        let all: std::collections::BTreeSet<Vec<u8>> =
            (0..1000).map(|_| values.next().to_vec()).collect();
        assert!(all.len() > 990 && all.iter().all(|value| value.len() == 100));
    }

    #[test]
    fn keys_sort_like_their_numbers() {
        assert!(
            build_key(1) < build_key(2)
                && build_key(255) < build_key(256)
                && build_key(1 << 40) > build_key(3)
        );
    }
}
