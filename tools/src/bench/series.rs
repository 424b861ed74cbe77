//! The time series of a run, as the clients saw it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::driver::Op;
use super::histogram::format_micros;
use super::record::Interval;

/// Only a run without a time limit reaches this length, after 10 hours.
pub const MAX_SAMPLES: usize = 36_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Sample {
    /// End of the interval, in seconds since the start of the run.
    pub at: f64,
    pub seconds: f64,
    /// Successful requests per second.
    pub throughput: f64,
    pub errors: u64,
    pub ops: BTreeMap<Op, OpSample>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct OpSample {
    pub count: u64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub max_us: f64,
}

impl Sample {
    pub fn new(at: f64, interval: &Interval) -> Sample {
        let mut sample =
            Sample { at, seconds: interval.seconds, errors: interval.errors, ..Sample::default() };
        for (op, latencies) in Op::ALL.into_iter().zip(&interval.latencies) {
            let Some(latencies) = latencies else { continue };
            let figures = OpSample {
                count: latencies.count(),
                p50_us: latencies.micros_at(0.5),
                p99_us: latencies.micros_at(0.99),
                max_us: latencies.micros_at(1.0),
            };
            sample.throughput += figures.count as f64 / interval.seconds.max(1e-9);
            sample.ops.insert(op, figures);
        }
        sample
    }

    pub fn format_progress(&self) -> String {
        let mut line = format!("{:>6.1}s {:>9.0}/s", self.at, self.throughput);
        for (op, figures) in &self.ops {
            line += &format!("  {op} p99 {:>9}", format_micros(figures.p99_us));
        }
        line + &format!("  errors {}", self.errors)
    }
}

/// Skips intervals without a reply to `op`.
pub fn compute_median_p99(series: &[Sample], op: Op) -> Option<f64> {
    let mut all: Vec<f64> = series.iter().filter_map(|s| Some(s.ops.get(&op)?.p99_us)).collect();
    all.sort_by(f64::total_cmp);
    all.get(all.len().saturating_sub(1) / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::record::Recorder;

    #[test]
    fn slow_interval_affects_neither_the_next_one_nor_the_median() {
        let mut recorder = Recorder::new(true);
        let mut series = vec![Sample::default()];
        for millis in [900, 3, 1] {
            recorder.record_success(Op::Get, false, 1000, millis * 1_000_000);
            series.push(Sample::new(0.0, &recorder.take_interval(0.5)));
        }
        assert!(series[3].format_progress().contains(" 2/s  get p99   1.00 ms"));
        assert!((compute_median_p99(&series, Op::Get).unwrap() - 3000.0).abs() < 30.0);
        assert_eq!(compute_median_p99(&series, Op::Put), None);
    }
}
