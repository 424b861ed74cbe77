//! Latency histogram with fixed logarithmic buckets, so that histograms of several cores can be
//! added.

/// Buckets per power of two.
const SUB_BUCKETS: u64 = 4;
/// Number of buckets. The last one also counts latencies above 2^32 microseconds.
pub const BUCKETS: usize = 31 * SUB_BUCKETS as usize;

/// Counts of latencies in microseconds. The upper bound of a bucket exceeds a latency in it by at
/// most 1/4.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Histogram {
    counts: [u64; BUCKETS],
}

impl Default for Histogram {
    fn default() -> Self {
        Histogram { counts: [0; BUCKETS] }
    }
}

impl Histogram {
    /// Counts one latency.
    pub fn record(&mut self, micros: u64) {
        self.record_many(micros, 1);
    }

    /// Counts the same latency `count` times.
    pub fn record_many(&mut self, micros: u64, count: u64) {
        self.counts[find_bucket(micros)] += count;
    }

    /// Upper bound, in microseconds, and count of every bucket that is not empty. The difference of
    /// two snapshots, bucket by bucket, is the histogram of the time between them.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let filled = self.counts.iter().enumerate().filter(|(_, count)| **count > 0);
        filled.map(|(bucket, count)| (compute_upper_bound(bucket), *count))
    }

    /// Adds the counts of another histogram.
    pub fn add(&mut self, other: &Histogram) {
        self.counts.iter_mut().zip(other.counts).for_each(|(ours, theirs)| *ours += theirs);
    }

    /// Number of recorded latencies.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Upper bound, in microseconds, of the given quantile: 990 is the 99th percentile. Zero if the
    /// histogram is empty.
    pub fn quantile(&self, per_mille: u64) -> u64 {
        let rank = (self.count() * per_mille.min(1000)).div_ceil(1000);
        let mut seen = 0;
        let reached = self.counts.iter().position(|count| {
            seen += count;
            seen >= rank
        });
        match reached {
            Some(bucket) if rank > 0 => compute_upper_bound(bucket),
            _ => 0,
        }
    }
}

/// Numbers below [`SUB_BUCKETS`] have a bucket each.
fn find_bucket(micros: u64) -> usize {
    if micros < SUB_BUCKETS {
        return micros as usize;
    }
    let exponent = u64::from(micros.ilog2());
    let part = (micros >> (exponent - 2)) - SUB_BUCKETS;
    (((exponent - 1) * SUB_BUCKETS + part) as usize).min(BUCKETS - 1)
}

/// The largest number in a bucket.
fn compute_upper_bound(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    if bucket < SUB_BUCKETS {
        return bucket;
    }
    let exponent = bucket / SUB_BUCKETS + 1;
    let part = bucket % SUB_BUCKETS;
    ((SUB_BUCKETS + part + 1) << (exponent - 2)) - 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn bucket_exceeds_its_numbers_by_at_most_a_quarter(micros in 0..1u64 << 32) {
            let last = compute_upper_bound(find_bucket(micros));
            prop_assert!(micros <= last && last <= micros + micros / SUB_BUCKETS);
            prop_assert_eq!(find_bucket(last), find_bucket(micros));
            let is_last = last == u64::from(u32::MAX);
            prop_assert!(is_last || find_bucket(last + 1) == find_bucket(last) + 1);
        }
    }

    #[test]
    fn quantiles_are_upper_bounds() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile(500), 0);
        for micros in 1..=1000 {
            histogram.record(micros);
        }
        let copy = histogram;
        histogram.add(&copy);
        assert_eq!(histogram.count(), 2000);
        for per_mille in [1, 500, 990, 999, 1000] {
            let bound = histogram.quantile(per_mille);
            assert!((per_mille..=per_mille * 5 / 4).contains(&bound), "{per_mille}: {bound}");
        }
        histogram.record(u64::MAX);
        assert_eq!(histogram.quantile(1000), u64::from(u32::MAX));
    }

    #[test]
    fn histogram_can_be_rebuilt_from_its_buckets() {
        let mut histogram = Histogram::default();
        let mut rebuilt = Histogram::default();
        for micros in [0, 3, 4, 100, 100, 5000, u64::MAX] {
            histogram.record(micros);
        }
        histogram.record_many(7, 9);
        histogram.buckets().for_each(|(last, count)| rebuilt.record_many(last, count));
        assert_eq!(rebuilt, histogram);
        assert_eq!(histogram.count(), 16);
    }
}
