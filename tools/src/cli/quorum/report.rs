//! Compares each pair of R and W with the keyspace's setting.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use super::probe::Samples;

/// With fewer than 500 samples, a p99 rests on fewer than 5.
const MIN_RELIABLE_SAMPLES: usize = 500;

#[derive(Debug, Serialize)]
pub(super) struct Comparison {
    samples: usize,
    within_ms: f64,
    quorums: Vec<QuorumPair>,
}

#[derive(Debug, Serialize)]
struct QuorumPair {
    r: u8,
    w: u8,
    is_default: bool,
    /// R + W > N.
    is_overlapping: bool,
    read: Latency,
    write: Latency,
    stale_percent: f64,
}

#[derive(Debug, Serialize)]
struct Latency {
    p50_ms: f64,
    p99_ms: f64,
}

impl Latency {
    /// `samples` must not be empty.
    fn from_samples(samples: &[Duration]) -> Self {
        let mut sorted = samples.to_vec();
        sorted.sort_unstable();
        Latency {
            p50_ms: to_millis(sorted[sorted.len() / 2]),
            p99_ms: to_millis(sorted[sorted.len() * 99 / 100]),
        }
    }

    fn describe_change(&self, before: &Latency) -> String {
        let change = self.p99_ms - before.p99_ms;
        format!("{:.2} ms {} at p99", change.abs(), if change < 0.0 { "faster" } else { "slower" })
    }
}

fn to_millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}

impl Comparison {
    pub fn new(samples: &Samples, within: Duration) -> Self {
        let timelines = &samples.timelines;
        let mut quorums = Vec::new();
        for (&w, writes) in &samples.writes {
            for (&r, reads) in &samples.reads {
                let shares = timelines.iter().map(|write| write.compute_stale_share(r, w, within));
                quorums.push(QuorumPair {
                    r,
                    w,
                    is_default: r == samples.default_r && w == samples.default_w,
                    is_overlapping: usize::from(r) + usize::from(w) > samples.reads.len(),
                    read: Latency::from_samples(reads),
                    write: Latency::from_samples(writes),
                    stale_percent: 100.0 * shares.sum::<f64>() / timelines.len() as f64,
                });
            }
        }
        Comparison { samples: timelines.len(), within_ms: to_millis(within), quorums }
    }

    /// `None` unless `pair` differs from the default in exactly one of R and W.
    fn describe_alternative(&self, pair: &QuorumPair) -> Option<String> {
        let default = self.quorums.iter().find(|other| other.is_default)?;
        let cost = match (pair.r == default.r, pair.w == default.w) {
            (false, true) => {
                format!("R = {} would be {}", pair.r, pair.read.describe_change(&default.read))
            }
            (true, false) => {
                format!("W = {} would be {}", pair.w, pair.write.describe_change(&default.write))
            }
            (true, true) | (false, false) => return None,
        };
        Some(match pair.is_overlapping {
            true => format!("{cost}; strict reads would never be stale"),
            false => format!(
                "{cost} and stale for {:.2} % of reads within {} ms",
                pair.stale_percent, self.within_ms
            ),
        })
    }
}

impl fmt::Display for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>8.2} ms {:>7.2} ms", self.p50_ms, self.p99_ms)
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, " R  W    read p50        p99   write p50        p99     stale")?;
        for pair in &self.quorums {
            let stale = match pair.is_overlapping {
                true => "never".to_owned(),
                false => format!("{:.2} %", pair.stale_percent),
            };
            let mark = if pair.is_default { "  (this keyspace)" } else { "" };
            writeln!(
                f,
                "{:>2} {:>2} {} {} {stale:>9}{mark}",
                pair.r, pair.w, pair.read, pair.write
            )?;
        }
        writeln!(f)?;
        if self.samples < MIN_RELIABLE_SAMPLES {
            return writeln!(
                f,
                "{} samples of each quorum are too few for a reliable p99 and for advice: raise \
                 --seconds to get {MIN_RELIABLE_SAMPLES}",
                self.samples
            );
        }
        for line in self.quorums.iter().filter_map(|pair| self.describe_alternative(pair)) {
            writeln!(f, "{line}")?;
        }
        writeln!(f, "{} samples of each quorum", self.samples)
    }
}

#[cfg(test)]
mod tests {
    use super::super::staleness::WriteTimeline;
    use super::*;

    #[test]
    fn slow_third_replica_makes_small_quorums_fast_and_stale() {
        let times = [1, 2, 5].map(Duration::from_millis);
        let mut samples = Samples {
            default_r: 2,
            default_w: 2,
            reads: (1..).zip(times.map(|time| vec![time / 2])).collect(),
            writes: (1..).zip(times.map(|time| vec![time])).collect(),
            timelines: vec![WriteTimeline::new(times.to_vec())],
        };
        let too_few = Comparison::new(&samples, Duration::from_millis(5)).to_string();
        assert!(too_few.contains("too few") && !too_few.contains("would be"), "{too_few}");
        samples.timelines.resize_with(MIN_RELIABLE_SAMPLES, || WriteTimeline::new(times.to_vec()));
        let text = Comparison::new(&samples, Duration::from_millis(5)).to_string();
        for line in [
            "R = 1 would be 0.50 ms faster at p99 and stale for 20.00 % of reads within 5 ms",
            "W = 1 would be 1.00 ms faster at p99 and stale for 6.67 % of reads within 5 ms",
            "W = 3 would be 3.00 ms slower at p99; strict reads would never be stale",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }
}
