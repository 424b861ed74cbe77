//! What a run measures.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::common::html::format_number;

const MAX_BACKLOG_PERCENT: f64 = 15.0;
const MAX_LOSS_PERCENT: f64 = 0.5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Metric {
    /// Bytes that flushes and compactions write per byte of keys and values.
    Writes,
    /// The write amplification: [`Metric::Writes`], the WAL and metadata.
    WriteAmplification,
    Wal,
    Flushes,
    Compactions,
    Metadata,
    /// Percent of the time in which level 0 had more runs than start a compaction.
    Backlog,
    /// Sorted runs, averaged over time.
    Reads,
    /// Bytes on disk per byte of live keys and values, averaged over time.
    Space,
    PeakSpace,
    /// The read amplification: SSTables per lookup whose filter does not exclude the key.
    Probes,
    /// KiB that requests read from the device, per request.
    DiskReads,
    /// Levels below level 0, down to the deepest that has data.
    Levels,
    /// Bytes written by the measured requests per byte of live data.
    Turnover,
    /// Requests per second that the measured phase achieved.
    Rate,
    P50,
    P90,
    P99,
    P999,
    P9999,
    /// Milliseconds of write delay and write stall.
    Stalls,
    /// Requests per second of the unpaced burst that follows the measured phase.
    Throughput,
    BurstStalls,
    /// Percent of the reads that found no value.
    Misses,
    /// Percent of the reads that missed a value before the end of its lifetime.
    Losses,
}

impl Metric {
    pub const AMPLIFICATIONS: [Metric; 3] = [Metric::Writes, Metric::Reads, Metric::Space];
    pub const HEADLINE: [Metric; 6] = [
        Metric::Writes,
        Metric::Reads,
        Metric::Space,
        Metric::WriteAmplification,
        Metric::P99,
        Metric::Throughput,
    ];
    pub const WRITE_PARTS: [Metric; 4] =
        [Metric::Wal, Metric::Flushes, Metric::Compactions, Metric::Metadata];
    pub const PERCENTILES: [(Metric, f64); 5] = [
        (Metric::P50, 50.0),
        (Metric::P90, 90.0),
        (Metric::P99, 99.0),
        (Metric::P999, 99.9),
        (Metric::P9999, 99.99),
    ];

    pub fn title(self) -> &'static str {
        match self {
            Metric::Writes => "SSTable writes",
            Metric::WriteAmplification => "write amp.",
            Metric::Wal => "WAL",
            Metric::Flushes => "flushes",
            Metric::Compactions => "compactions",
            Metric::Metadata => "metadata",
            Metric::Backlog => "backlog (%)",
            Metric::Reads => "sorted runs",
            Metric::Space => "space amp.",
            Metric::PeakSpace => "peak space amp.",
            Metric::Probes => "read amp.",
            Metric::DiskReads => "KiB read per request",
            Metric::Levels => "levels",
            Metric::Turnover => "turnover",
            Metric::Rate => "requests/s",
            Metric::P50 => "p50 (ms)",
            Metric::P90 => "p90 (ms)",
            Metric::P99 => "p99 (ms)",
            Metric::P999 => "p99.9 (ms)",
            Metric::P9999 => "p99.99 (ms)",
            Metric::Stalls => "stalls (ms)",
            Metric::Throughput => "burst requests/s",
            Metric::BurstStalls => "burst stalls (ms)",
            Metric::Misses => "misses (%)",
            Metric::Losses => "lost reads (%)",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Figures(pub BTreeMap<Metric, f64>);

impl Figures {
    /// NaN for a metric that was not measured.
    pub fn get(&self, metric: Metric) -> f64 {
        self.0.get(&metric).copied().unwrap_or(f64::NAN)
    }

    pub fn format(&self, metric: Metric) -> String {
        format_number(self.get(metric))
    }

    pub fn describe(&self, metrics: &[Metric]) -> String {
        let parts = metrics.iter().map(|&m| format!("{} {}", m.title(), self.format(m)));
        parts.collect::<Vec<_>>().join(", ")
    }

    /// Returns the median of each metric; `None` without runs.
    pub fn compute_median<'a>(runs: impl Iterator<Item = &'a Figures>) -> Option<Figures> {
        let runs: Vec<_> = runs.collect();
        let mut medians = Figures::clone(runs.first()?);
        for (metric, median) in &mut medians.0 {
            let mut values: Vec<f64> = runs.iter().map(|run| run.get(*metric)).collect();
            values.sort_by(f64::total_cmp);
            *median = values[values.len() / 2].midpoint(values[(values.len() - 1) / 2]);
        }
        Some(medians)
    }

    /// Whether the node served less than 95 % of the rate, or compactions had a backlog. They then
    /// run in larger batches than the configuration says, and write less.
    pub fn has_fallen_behind(&self, rate: u64) -> bool {
        self.get(Metric::Rate) < rate as f64 * 0.95
            || self.get(Metric::Backlog) > MAX_BACKLOG_PERCENT
    }

    /// Whether the configuration drops values that the workload still reads.
    pub fn has_losses(&self) -> bool {
        self.get(Metric::Losses) > MAX_LOSS_PERCENT
    }

    /// Whether the figures compare with those of other runs.
    pub fn is_valid(&self, rate: u64) -> bool {
        !self.has_fallen_behind(rate) && !self.has_losses()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_ignores_an_outlier() {
        let runs = [1.0, 90.0, 2.0, 3.0].map(|p99| Figures([(Metric::P99, p99)].into()));
        let median =
            |count| Figures::compute_median(runs.iter().take(count)).map(|m| m.get(Metric::P99));
        assert_eq!([0, 3, 4].map(median), [None, Some(2.0), Some(2.5)]);
    }
}
