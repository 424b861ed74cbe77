//! Records operations and their latencies; the result of one run.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::ops::Op;
use crate::usage::Usage;

/// Kinds of operations with separate latencies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Point reads; a read of several keys counts as one.
    Read,
    /// Puts and read-modify-writes.
    Write,
    /// Seeks including their steps.
    Scan,
}

/// Latency percentiles in microseconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Latency {
    pub count: u64,
    pub p50: f64,
    pub p99: f64,
    pub p999: f64,
    pub max: f64,
}

/// Histograms are in nanoseconds and indexed by [`Kind`].
#[derive(Debug, Clone)]
pub struct Recorder {
    kinds: [Histogram<u64>; 3],
    /// Operations of the clients, without those of the writer of `readwhilewriting`.
    pub operations: u64,
    /// Point reads of missing keys; no workload should have any.
    pub missing: u64,
    pub entries_written: u64,
    /// Includes scanned entries.
    pub entries_read: u64,
}

impl Default for Recorder {
    fn default() -> Self {
        Recorder {
            kinds: [(); 3].map(|()| new_histogram()),
            operations: 0,
            missing: 0,
            entries_written: 0,
            entries_read: 0,
        }
    }
}

/// Three significant digits; the range grows as needed.
#[allow(clippy::expect_used)] // a constant that is valid
fn new_histogram() -> Histogram<u64> {
    Histogram::new(3).expect("three digits are in the bounds of the histogram")
}

impl Recorder {
    fn add(&mut self, kind: Kind, latency: Duration) {
        self.operations += 1;
        self.add_latency(kind, latency);
    }

    /// Records a latency without counting an operation.
    pub fn add_latency(&mut self, kind: Kind, latency: Duration) {
        let nanos = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        // Cannot fail: the range of the histogram grows as needed.
        let _ = self.kinds[kind as usize].record(nanos.max(1));
    }

    /// Counts an operation that found `found` entries.
    pub fn record_op(&mut self, op: &Op, found: usize, latency: Duration) {
        let (kind, expected) = match op {
            Op::Put(_) => (Kind::Write, 0),
            Op::Modify(_) => (Kind::Write, 1),
            Op::Get(_) => (Kind::Read, 1),
            Op::MultiGet(keys) => (Kind::Read, keys.len()),
            Op::Scan(..) => (Kind::Scan, found),
        };
        if let Op::MultiGet(keys) = op {
            // The report counts keys, but the latency is that of the call.
            self.operations += keys.len() as u64 - 1;
        }
        self.add(kind, latency);
        self.missing += expected.saturating_sub(found) as u64;
        self.entries_written += u64::from(kind == Kind::Write);
        self.entries_read += found as u64;
    }

    /// Adds the records of another client.
    pub fn merge(&mut self, other: &Recorder) {
        self.operations += other.operations;
        self.missing += other.missing;
        self.entries_written += other.entries_written;
        self.entries_read += other.entries_read;
        for (mine, theirs) in self.kinds.iter_mut().zip(&other.kinds) {
            // Cannot fail: the range of the histogram grows as needed.
            let _ = mine.add(theirs);
        }
    }

    pub fn summarize_latency(&self, kind: Kind) -> Latency {
        let histogram = &self.kinds[kind as usize];
        let micros = |quantile| histogram.value_at_quantile(quantile) as f64 / 1e3;
        match histogram.len() {
            0 => Latency::default(),
            count => Latency {
                count,
                p50: micros(0.5),
                p99: micros(0.99),
                p999: micros(0.999),
                max: histogram.max() as f64 / 1e3,
            },
        }
    }
}

/// The result of one run, a row of the report.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Outcome {
    pub subject: String,
    pub workload: String,
    pub value_bytes: usize,
    pub operations: u64,
    /// Operations of a complete run; `None` if the workload runs for a fixed time.
    #[serde(default)]
    pub planned: Option<u64>,
    /// Bytes of the keys and values written.
    pub logical_written: u64,
    /// Bytes of the keys and values returned by reads.
    pub logical_read: u64,
    /// Resources used while the workload ran.
    pub run: Usage,
    /// Resources used by the flushes and compactions that the workload left behind.
    pub settle: Usage,
    pub reads: Latency,
    pub writes: Latency,
    pub scans: Latency,
    /// Point reads of missing keys.
    pub missing: u64,
    /// Size of the data directory after the run.
    pub space_bytes: u64,
    /// Size of the data set: each key with one value.
    pub live_bytes: u64,
    /// Resident memory in bytes.
    pub peak_memory: u64,
    /// Load average of the machine before and after the run.
    pub load: [f64; 2],
    /// Statistics of the engine.
    pub notes: Vec<String>,
}

impl Outcome {
    pub fn throughput(&self) -> f64 {
        divide_or_zero(self.operations as f64, self.run.seconds)
    }

    /// Returns the completed share of the planned operations, or `None` if the run was complete.
    pub fn completed_share(&self) -> Option<f64> {
        let planned = self.planned.filter(|planned| self.operations < *planned)?;
        Some(self.operations as f64 / planned as f64)
    }

    /// CPU seconds per million operations, including the settling.
    pub fn cpu_per_million(&self) -> f64 {
        divide_or_zero(
            (self.run.cpu_seconds + self.settle.cpu_seconds) * 1e6,
            self.operations as f64,
        )
    }

    /// CPU seconds per million operations without the settling.
    pub fn run_cpu_per_million(&self) -> f64 {
        divide_or_zero(self.run.cpu_seconds * 1e6, self.operations as f64)
    }

    /// Latency of the kind that makes up more than a third of the operations.
    pub fn main_latency(&self) -> &Latency {
        [&self.scans, &self.reads, &self.writes]
            .into_iter()
            .find(|latency| latency.count * 3 > self.operations)
            .unwrap_or(&self.reads)
    }

    /// Bytes that the process wrote per logical byte, including the settling.
    pub fn write_amplification(&self) -> Option<f64> {
        let bytes = self.run.process_written + self.settle.process_written;
        (self.logical_written > 0).then(|| bytes as f64 / self.logical_written as f64)
    }

    /// Device bytes per logical byte; includes the I/O of other processes.
    pub fn device_write_amplification(&self) -> Option<f64> {
        let bytes = self.run.device_written + self.settle.device_written;
        (self.logical_written > 0).then(|| bytes as f64 / self.logical_written as f64)
    }

    /// Bytes that the process read from the device per logical byte.
    pub fn read_amplification(&self) -> Option<f64> {
        (self.logical_read > 0).then(|| self.run.process_read as f64 / self.logical_read as f64)
    }

    /// Device bytes per logical byte; includes the I/O of other processes.
    pub fn device_read_amplification(&self) -> Option<f64> {
        (self.logical_read > 0).then(|| self.run.device_read as f64 / self.logical_read as f64)
    }
}

/// A run without a result.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MissingOutcome {
    pub subject: String,
    pub workload: String,
    pub value_bytes: usize,
    pub why: String,
}

/// Returns 0 if `of` is 0.
pub fn divide_or_zero(part: f64, of: f64) -> f64 {
    if of == 0.0 { 0.0 } else { part / of }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_near(actual: f64, expected: f64) {
        assert!((actual / expected - 1.0).abs() < 0.002, "{actual}, expected {expected}");
    }

    #[test]
    fn merged_recorder_has_percentiles_of_both() {
        let mut all = Recorder::default();
        let mut other = Recorder::default();
        (0..900).for_each(|_| all.add(Kind::Read, Duration::from_micros(5)));
        (0..90).for_each(|_| other.add(Kind::Read, Duration::from_millis(3)));
        (0..10).for_each(|_| other.add(Kind::Read, Duration::from_secs(7)));
        all.merge(&other);
        let Latency { count, p50, p99, p999, max } = all.summarize_latency(Kind::Read);
        assert_eq!((count, all.operations), (1000, 1000));
        assert_near(p50, 5.0);
        assert_near(p99, 3e3);
        assert_near(p999, 7e6);
        assert_near(max, 7e6);
    }

    #[test]
    fn multi_get_counts_keys_and_missing_ones() {
        let mut recorder = Recorder::default();
        recorder.record_op(&Op::MultiGet(vec![1, 2, 3]), 2, Duration::from_micros(1));
        recorder.record_op(&Op::Put(1), 0, Duration::from_micros(1));
        recorder.record_op(&Op::Modify(1), 1, Duration::from_micros(1));
        assert_eq!((recorder.operations, recorder.missing), (5, 1));
        assert_eq!((recorder.entries_written, recorder.entries_read), (2, 3));
    }
}
