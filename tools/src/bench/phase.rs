//! One phase of a run in one process: what to send, when, and what came back.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::connection::Request;
use super::driver::Quorums;
use super::record::{Interval, Recorder};

/// One of `count` processes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Part {
    pub index: u64,
    pub count: u64,
}

impl Part {
    /// This process's numbers among `0..total`.
    pub fn range(self, total: u64) -> std::ops::Range<u64> {
        let start = |index: u64| index * (total / self.count) + index.min(total % self.count);
        start(self.index)..start(self.index + 1)
    }

    /// The `n`th number of this process if the processes take turns.
    #[inline]
    pub fn interleave(self, n: u64) -> u64 {
        n * self.count + self.index
    }
}

/// What a phase sends. Rate and requests are totals of all processes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    /// Write each key once instead of running the workload.
    pub is_fill: bool,
    /// Overwrite stored keys instead of running the workload.
    pub(super) only_overwrites: bool,
    /// Requests per second of an open loop; `None` runs a closed loop.
    pub rate: Option<f64>,
    /// Stop after this time.
    pub time: Option<Duration>,
    /// Stop after this many requests.
    pub requests: Option<u64>,
    pub quorums: Quorums,
    /// Resolution of the time series.
    pub interval: Duration,
}

/// A node was lost or is back.
#[derive(Debug, Serialize, Deserialize)]
pub struct Event {
    /// Seconds since the start of the phase.
    pub at: f64,
    pub node: String,
    pub what: String,
}

impl Event {
    /// Every process reports the same failure; reports less than 1 s apart count as one.
    fn is_duplicate_of(&self, other: &Event) -> bool {
        self.node == other.node && self.what == other.what && (self.at - other.at).abs() < 1.0
    }
}

/// The measured span: from the first request to the time limit, or else to the last reply.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Window {
    pub length: Duration,
    pub successes: u64,
    pub errors: u64,
    /// Requests of an open loop that were due and not sent.
    pub unsent: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PhaseResult {
    /// Covers all requests of the phase, including replies after the window.
    pub recorder: Recorder,
    pub window: Window,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    pub cpu_micros: u64,
    /// Time in which the generator was ready to run and had no CPU.
    pub(super) cpu_wait_micros: u64,
    pub events: Vec<Event>,
    /// Why the plan was not completed.
    pub ended_early: Option<String>,
}

impl PhaseResult {
    /// Adds the same phase of another process.
    pub fn add(&mut self, other: PhaseResult) {
        self.recorder.add(&other.recorder);
        self.window.length = self.window.length.max(other.window.length);
        self.window.successes += other.window.successes;
        self.window.errors += other.window.errors;
        self.window.unsent += other.window.unsent;
        self.sent_bytes += other.sent_bytes;
        self.received_bytes += other.received_bytes;
        self.cpu_micros += other.cpu_micros;
        self.cpu_wait_micros += other.cpu_wait_micros;
        self.ended_early = self.ended_early.take().or(other.ended_early);
        let known = self.events.len();
        for event in other.events {
            if !self.events[..known].iter().any(|old| event.is_duplicate_of(old)) {
                self.events.push(event);
            }
        }
        self.events.sort_by(|a, b| a.at.total_cmp(&b.at));
    }
}

/// A running phase; times are in nanoseconds since the start of the generator.
pub(super) struct Phase {
    pub plan: Plan,
    pub result: PhaseResult,
    pub started: u64,
    pub issued: u64,
    pub in_flight: u64,
    pub last_success: u64,
    /// The window is over: only replies are awaited.
    pub is_stopping: bool,
    part: Part,
    max_requests: u64,
    interval_start: u64,
}

impl Phase {
    /// Reads the clock after the histograms are allocated.
    pub fn new(plan: Plan, part: Part, clock: impl Fn() -> u64) -> Phase {
        let recorder = Recorder::new(plan.rate.is_some());
        let result = PhaseResult { recorder, ..PhaseResult::default() };
        let requests = part.range(plan.requests.unwrap_or(u64::MAX));
        let started = clock();
        Phase {
            plan,
            result,
            started,
            issued: 0,
            in_flight: 0,
            last_success: started,
            is_stopping: false,
            part,
            max_requests: requests.end - requests.start,
            interval_start: started,
        }
    }

    #[inline]
    pub fn can_issue(&self) -> bool {
        !self.is_stopping && self.issued < self.max_requests
    }

    /// Scheduled send time of the next request of an open loop.
    #[inline]
    pub fn next_send(&self, rate: f64) -> u64 {
        self.started.saturating_add((self.part.interleave(self.issued) as f64 * 1e9 / rate) as u64)
    }

    pub fn elapsed(&self, now: u64) -> Duration {
        Duration::from_nanos(now - self.started)
    }

    #[inline]
    pub fn record_success(&mut self, request: &Request, is_missing: bool, now: u64) {
        self.in_flight -= 1;
        self.last_success = now;
        let service = now.saturating_sub(request.sent);
        let response = now.saturating_sub(request.scheduled);
        self.result.recorder.record_success(request.op, is_missing, service, response);
    }

    pub fn record_error(&mut self, request: &Request, kind: &str) {
        self.in_flight -= 1;
        self.result.recorder.record_error(request.op, kind);
    }

    /// Returns the current interval if it is over.
    pub fn end_interval(&mut self, now: u64) -> Option<Interval> {
        let end = self.interval_start + self.plan.interval.as_nanos() as u64;
        (now >= end && end > self.interval_start).then(|| {
            self.interval_start = end;
            self.result.recorder.take_interval(self.plan.interval.as_secs_f64())
        })
    }

    /// Returns the rest of the time series, unless it follows a full interval and is shorter than
    /// 1/4 of one.
    pub fn end_window(&mut self, now: u64) -> Option<Interval> {
        self.is_stopping = true;
        let length = self.elapsed(now);
        let planned = self.plan.time.map_or(length, |time| time.min(length));
        let due = planned.as_secs_f64() * self.plan.rate.unwrap_or(0.0) / self.part.count as f64;
        let recorder = &mut self.result.recorder;
        self.result.window = Window {
            length,
            successes: recorder.successes(),
            errors: recorder.error_count(),
            unsent: (due as u64).min(self.max_requests).saturating_sub(self.issued),
        };
        let rest = Duration::from_nanos(now - self.interval_start);
        (rest == length || rest >= self.plan.interval / 4)
            .then(|| recorder.take_interval(rest.as_secs_f64()))
    }
}
