//! Records the latencies and errors of a phase, in total and by interval.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::driver::Op;
use super::histogram::{Latencies, Percentiles};

/// A RESP server chooses the names of its errors; further kinds count as `other`.
const MAX_ERROR_KINDS: usize = 64;

#[derive(Debug, Default, Serialize, Deserialize)]
struct OpRecord {
    missing: u64,
    failed: u64,
    service: Latencies<3>,
    /// Empty in a closed loop.
    response: Latencies<3>,
}

/// The requests that ended in one interval of the time series.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Interval {
    pub seconds: f64,
    pub errors: u64,
    /// Response times by [`Op`]. Coarse and only for operations that occurred, because the
    /// generator encodes them while requests are in flight.
    pub latencies: [Option<Latencies<2>>; Op::ALL.len()],
}

impl Interval {
    /// Adds the same interval of another process.
    pub fn add(&mut self, other: &Interval) {
        self.seconds = self.seconds.max(other.seconds);
        self.errors += other.errors;
        for (ours, theirs) in self.latencies.iter_mut().zip(&other.latencies) {
            if let Some(theirs) = theirs {
                ours.get_or_insert_default().add(theirs);
            }
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Recorder {
    ops: [OpRecord; Op::ALL.len()],
    /// Number of errors by kind.
    pub errors: BTreeMap<String, u64>,
    /// Time from the scheduled to the actual send; empty in a closed loop.
    pub send_lag: Latencies<2>,
    is_open_loop: bool,
    #[serde(skip)]
    interval: Interval,
}

impl Recorder {
    /// In an open loop, response times are measured from the scheduled send time.
    pub fn new(is_open_loop: bool) -> Recorder {
        Recorder { is_open_loop, ..Recorder::default() }
    }

    /// Times are in nanoseconds: `service` since the request was sent, `response` since it was
    /// scheduled.
    #[inline]
    pub fn record_success(&mut self, op: Op, is_missing: bool, service: u64, response: u64) {
        let record = &mut self.ops[op as usize];
        record.missing += u64::from(is_missing);
        record.service.record(service);
        if self.is_open_loop {
            record.response.record(response);
            self.send_lag.record(response.saturating_sub(service));
        }
        self.interval.latencies[op as usize].get_or_insert_default().record(response);
    }

    pub fn record_error(&mut self, op: Op, kind: &str) {
        self.ops[op as usize].failed += 1;
        self.interval.errors += 1;
        if let Some(count) = self.errors.get_mut(kind) {
            *count += 1;
            return;
        }
        let kind = if self.errors.len() < MAX_ERROR_KINDS { kind } else { "other" };
        *self.errors.entry(kind.to_owned()).or_default() += 1;
    }

    /// Returns what was recorded since the last call.
    pub fn take_interval(&mut self, seconds: f64) -> Interval {
        Interval { seconds, ..std::mem::take(&mut self.interval) }
    }

    /// Adds the same phase of another process.
    pub fn add(&mut self, other: &Recorder) {
        for (ours, theirs) in self.ops.iter_mut().zip(&other.ops) {
            ours.missing += theirs.missing;
            ours.failed += theirs.failed;
            ours.service.add(&theirs.service);
            ours.response.add(&theirs.response);
        }
        for (kind, count) in &other.errors {
            *self.errors.entry(kind.clone()).or_default() += count;
        }
        self.send_lag.add(&other.send_lag);
    }

    /// Includes reads of missing keys.
    pub fn successes(&self) -> u64 {
        self.ops.iter().map(|record| record.service.count()).sum()
    }

    pub fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Returns `None` if no request of this kind succeeded.
    pub fn summarize_op(&self, op: Op) -> Option<OpFigures> {
        let OpRecord { missing, failed, service, response } = &self.ops[op as usize];
        Some(OpFigures {
            count: service.count(),
            missing: *missing,
            failed: *failed,
            service_us: service.percentiles()?,
            response_us: response.percentiles(),
            median_second_p99_us: None,
            histogram_us: if response.count() > 0 { response } else { service }.collect_buckets(),
        })
    }
}

/// Counts and latencies of one kind of request.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct OpFigures {
    /// Successful requests; only these have a latency.
    pub count: u64,
    /// Reads of missing keys, and scans that found none.
    pub missing: u64,
    pub failed: u64,
    /// Time from the send to the reply.
    pub service_us: Percentiles,
    /// Time from the scheduled send to the reply; `None` in a closed loop.
    pub response_us: Option<Percentiles>,
    /// Median over all intervals of the 99th percentile in that interval. On a virtual machine
    /// whose host steals CPU time this is more meaningful than the 99th percentile of the run.
    pub median_second_p99_us: Option<f64>,
    /// Upper bounds and counts of [`OpFigures::latency`].
    pub histogram_us: Vec<(f64, u64)>,
}

impl OpFigures {
    /// The latency that a user sees: the response time, or the service time in a closed loop.
    pub fn latency(&self) -> &Percentiles {
        self.response_us.as_ref().unwrap_or(&self.service_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_and_response_times_are_recorded_separately() {
        let mut recorder = Recorder::new(true);
        for i in 1..=1000u64 {
            recorder.record_success(Op::Get, i % 10 == 0, i * 1000, i * 3000);
        }
        recorder.record_error(Op::Get, "busy");
        recorder.record_error(Op::Put, "busy");
        let get = recorder.summarize_op(Op::Get).unwrap();
        assert_eq!((get.count, get.missing, get.failed), (1000, 100, 1));
        assert!((get.service_us.p50 - 500.0).abs() < 1.0, "{:?}", get.service_us);
        assert!((get.service_us.p99 - 990.0).abs() < 1.5);
        assert!((get.latency().p50 - 1500.0).abs() < 2.0, "{:?}", get.response_us);
        assert!((recorder.send_lag.micros_at(0.5) - 1000.0).abs() < 10.0);
        assert!(recorder.summarize_op(Op::Put).is_none());
        assert_eq!(recorder.errors["busy"], 2);
    }

    #[test]
    fn closed_loop_has_no_response_time() {
        let mut recorder = Recorder::new(false);
        recorder.record_success(Op::Put, false, 1000, 1000);
        assert!(recorder.summarize_op(Op::Put).unwrap().response_us.is_none());
    }
}
