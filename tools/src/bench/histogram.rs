//! Latency histograms that can be sent between processes and added without loss.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// A latency above 10 minutes is recorded as 10 minutes.
const MAX_LATENCY_NANOS: u64 = 600 * 1_000_000_000;
/// Buckets in a report are up to 3 % wide.
const BUCKET_GROWTH: f64 = 1.03;

/// Latencies in nanoseconds, exact to `DIGITS` significant digits.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Vec<(u64, u64)>", into = "Vec<(u64, u64)>")]
pub struct Latencies<const DIGITS: u8>(Histogram<u64>);

impl<const DIGITS: u8> Default for Latencies<DIGITS> {
    fn default() -> Self {
        let histogram = Histogram::new_with_bounds(1, MAX_LATENCY_NANOS, DIGITS);
        Latencies(histogram.unwrap_or_else(|e| unreachable!("constant histogram bounds: {e}")))
    }
}

impl<const DIGITS: u8> Latencies<DIGITS> {
    #[inline]
    pub fn record(&mut self, nanos: u64) {
        self.0.saturating_record(nanos);
    }

    pub fn add(&mut self, other: &Self) {
        other.counts().for_each(|(nanos, count)| self.0.saturating_record_n(nanos, count));
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    pub fn micros_at(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1e3
    }

    /// `None` if nothing was recorded.
    pub fn percentiles(&self) -> Option<Percentiles> {
        (self.count() > 0).then(|| Percentiles::of(&self.0))
    }

    /// Highest latency in microseconds and count of each bucket that is not empty.
    pub fn collect_buckets(&self) -> Vec<(f64, u64)> {
        let mut buckets: Vec<(f64, u64)> = Vec::new();
        let mut limit = 0.0;
        for (nanos, count) in self.counts() {
            let micros = nanos as f64 / 1e3;
            match buckets.last_mut() {
                Some(last) if micros <= limit => *last = (micros, last.1 + count),
                _ => {
                    limit = micros * BUCKET_GROWTH;
                    buckets.push((micros, count));
                }
            }
        }
        buckets
    }

    fn counts(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter_recorded().map(|step| (step.value_iterated_to(), step.count_at_value()))
    }
}

impl<const DIGITS: u8> From<Vec<(u64, u64)>> for Latencies<DIGITS> {
    fn from(counts: Vec<(u64, u64)>) -> Self {
        let mut latencies = Self::default();
        counts.into_iter().for_each(|(nanos, count)| latencies.0.saturating_record_n(nanos, count));
        latencies
    }
}

impl<const DIGITS: u8> From<Latencies<DIGITS>> for Vec<(u64, u64)> {
    fn from(latencies: Latencies<DIGITS>) -> Self {
        latencies.counts().collect()
    }
}

/// Summary of a latency distribution, in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Percentiles {
    pub mean: f64,
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    pub p999: f64,
    pub p9999: f64,
    pub max: f64,
}

impl Percentiles {
    /// `histogram` is in nanoseconds.
    pub fn of(histogram: &Histogram<u64>) -> Percentiles {
        let at = |quantile: f64| histogram.value_at_quantile(quantile) as f64 / 1e3;
        Percentiles {
            mean: (histogram.mean() / 10.0).round() / 100.0,
            p50: at(0.50),
            p90: at(0.90),
            p99: at(0.99),
            p999: at(0.999),
            p9999: at(0.9999),
            max: histogram.max() as f64 / 1e3,
        }
    }
}

/// Uses the largest of us, ms and s in which the latency is at least 1.
pub fn format_micros(micros: f64) -> String {
    match micros {
        ..10.0 => format!("{micros:.2} us"),
        ..1e3 => format!("{micros:.1} us"),
        ..1e6 => format!("{:.2} ms", micros / 1e3),
        _ => format!("{:.2} s", micros / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_of_transferred_parts_equals_the_whole() {
        let mut whole = Latencies::<3>::default();
        let mut fast = Latencies::<3>::default();
        let mut slow = Latencies::<3>::default();
        for nanos in (1..2000).map(|n| n * n * n).chain([u64::MAX]) {
            whole.record(nanos);
            if nanos < 1_000_000 { fast.record(nanos) } else { slow.record(nanos) }
        }
        fast.add(&serde_json::from_str(&serde_json::to_string(&slow).unwrap()).unwrap());
        assert_eq!(fast.percentiles(), whole.percentiles());
        assert_eq!(fast.collect_buckets().iter().map(|bucket| bucket.1).sum::<u64>(), 2000);
    }

    #[test]
    fn longer_latency_gets_a_larger_unit() {
        let texts = [0.95, 95.0, 95e3, 95e6].map(format_micros);
        assert_eq!(texts, ["0.95 us", "95.0 us", "95.00 ms", "95.00 s"]);
    }
}
