//! The event loop of the load generator: one thread drives all connections through epoll.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mio::{Events, Token};
use serde::{Deserialize, Serialize};

use super::alarm::Alarm;
use super::connection::{READ_BUFFER_BYTES, Request};
use super::driver::{BenchError, Driver, Op, Outcome, WireRequest};
use super::keys::{KeyFormat, Values};
use super::phase::{Part, Phase, PhaseResult, Plan};
use super::pool::Pool;
use super::record::Interval;
use super::source::KeySource;
use super::workload::{ValueKind, Workload};

/// Timeouts and replaced connections are noticed at most 20 ms late.
const UPKEEP_INTERVAL_NANOS: u64 = 20_000_000;
/// After 32 draws per core without a key that it owns, a core is sent another core's key.
const MAX_DRAWS_PER_CORE: usize = 32;
/// With fewer than 256 keys per core, one source serves all connections, and the server forwards
/// requests.
const MIN_KEYS_PER_CORE: u64 = 256;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Setup {
    pub part: Part,
    /// Total number of connections of all processes.
    pub connections: usize,
    /// Maximum number of requests in flight on each connection.
    pub depth: usize,
    pub workload: Workload,
    pub prefix: String,
    pub seed: u64,
    /// Compare the content of each value read, not only its length.
    pub checks_content: bool,
    /// Longest wait for a reply.
    pub timeout: Duration,
    /// Writes are conditional on a value, except those that store the keys first.
    pub if_present: bool,
}

impl Setup {
    pub fn process_count(&self) -> u64 {
        self.part.count
    }

    pub fn set_process_index(&mut self, index: u64) {
        self.part.index = index;
    }

    pub fn key_count(&self) -> u64 {
        self.workload.keys
    }
}

/// Requests of the parent that arrive during a phase.
#[derive(Default)]
pub struct Signals {
    /// Ends this phase and all later ones early.
    pub is_interrupted: AtomicBool,
    /// Ends this phase as its time limit would.
    pub is_phase_complete: AtomicBool,
}

pub struct Generator<D: Driver> {
    driver: D,
    setup: Setup,
    pool: Pool<D>,
    alarm: Alarm,
    /// One key source per server core.
    sources: Vec<KeySource>,
    format: KeyFormat,
    values: Values,
    start: Instant,
    /// Buffers that all requests reuse.
    scratch: Vec<u8>,
    key: Vec<u8>,
    value: Vec<u8>,
    /// Next connection of an open loop.
    next_connection: usize,
}

impl<D: Driver> Generator<D> {
    pub fn open(mut driver: D, setup: Setup) -> Result<Generator<D>, BenchError> {
        let mut pool = Pool::open(&driver, &setup)?;
        let workload = &setup.workload;
        workload.lifetime.into_iter().for_each(|millis| driver.set_lifetime(millis));
        let mut cores = driver.cores() as u64;
        if (pool.connections.len() as u64) < cores || workload.keys < MIN_KEYS_PER_CORE * cores {
            cores = 1;
            pool.connections.iter_mut().for_each(|connection| connection.core = 0);
        }
        let source = |core| {
            let seed = setup.seed.wrapping_mul(0x9E37_79B9);
            KeySource::new(workload, setup.part, seed.wrapping_add(setup.part.interleave(core)))
        };
        Ok(Generator {
            driver,
            alarm: Alarm::register(&pool.poll)
                .map_err(|e| BenchError::io("creating a timer", e))?,
            pool,
            sources: (0..cores).map(source).collect(),
            format: KeyFormat::new(&setup.prefix, workload.key_size as usize),
            values: Values::new(workload.list_sizes(), workload.compressible.unwrap_or(0)),
            start: Instant::now(),
            scratch: vec![0; READ_BUFFER_BYTES],
            key: Vec::new(),
            value: Vec::new(),
            next_connection: 0,
            setup,
        })
    }

    /// Runs a phase until all its requests have ended.
    pub fn run(
        &mut self,
        plan: Plan,
        signals: &Signals,
        mut on_interval: impl FnMut(Interval),
    ) -> Result<PhaseResult, BenchError> {
        self.driver.set_quorums(plan.quorums);
        self.driver.set_conditional(self.setup.if_present && !plan.is_fill);
        let mut events = Events::with_capacity(1024);
        let mut phase = Phase::new(plan, self.setup.part, || self.now());
        let mut next_upkeep = 0;
        loop {
            let now = self.now();
            if let Some(rate) = plan.rate {
                self.send_due_requests(rate, now, &mut phase);
            }
            if now >= next_upkeep {
                next_upkeep = now + UPKEEP_INTERVAL_NANOS;
                self.maintain_connections(now, &mut phase)?;
                if !phase.is_stopping {
                    phase.result.ended_early = self.find_reason_to_end(now, &phase, signals);
                }
            }
            if !phase.is_stopping {
                // After a pause, the intervals that it has spanned stay empty.
                std::iter::from_fn(|| phase.end_interval(now)).for_each(&mut on_interval);
                if self.is_window_over(now, &phase)
                    || signals.is_phase_complete.load(Ordering::Relaxed)
                {
                    phase.end_window(now).into_iter().for_each(&mut on_interval);
                }
            }
            if phase.is_stopping && phase.in_flight == 0 {
                return Ok(self.finish_phase(phase.result));
            }
            self.process_events(&mut events, now, &mut phase)?;
        }
    }

    #[inline]
    fn now(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    fn finish_phase(&mut self, mut result: PhaseResult) -> PhaseResult {
        for connection in &mut self.pool.connections {
            result.sent_bytes += std::mem::take(&mut connection.sent_bytes);
            result.received_bytes += std::mem::take(&mut connection.received_bytes);
        }
        result.events = std::mem::take(&mut self.pool.events);
        result
    }

    fn is_window_over(&self, now: u64, phase: &Phase) -> bool {
        phase.result.ended_early.is_some()
            || phase.plan.time.is_some_and(|time| phase.elapsed(now) >= time)
            || phase.in_flight == 0 && (!phase.can_issue() || self.is_fill_complete(phase))
    }

    fn is_fill_complete(&self, phase: &Phase) -> bool {
        phase.plan.is_fill && self.sources.iter().all(KeySource::is_filled)
    }

    /// A phase without a time limit would wait forever for a server that stays down.
    fn find_reason_to_end(&self, now: u64, phase: &Phase, signals: &Signals) -> Option<String> {
        if signals.is_interrupted.load(Ordering::Relaxed) {
            return Some("interrupted".to_owned());
        }
        let stalled_seconds =
            Duration::from_nanos(now.saturating_sub(phase.last_success)).as_secs_f64();
        let pause = phase.plan.rate.map_or(0.0, |rate| self.setup.process_count() as f64 / rate);
        let limit = 2.0 * self.setup.timeout.as_secs_f64() + pause;
        (phase.plan.time.is_none() && stalled_seconds > limit).then(|| {
            format!("no request has succeeded for {stalled_seconds:.0} s; check the server's log")
        })
    }

    fn maintain_connections(&mut self, now: u64, phase: &mut Phase) -> Result<(), BenchError> {
        self.pool.adopt_replacements(phase.elapsed(now))?;
        let timeout = self.setup.timeout.as_nanos() as u64;
        for index in 0..self.pool.connections.len() {
            let oldest = self.pool.connections[index].oldest_request();
            if oldest.is_some_and(|request| now.saturating_sub(request.sent) > timeout) {
                self.fail_connection(index, "timeout", phase);
            }
            self.refill_connection(index, phase);
        }
        Ok(())
    }

    fn fail_connection(&mut self, index: usize, kind: &str, phase: &mut Phase) {
        let core = self.pool.core_of(index);
        for request in self.pool.close(index, kind, phase.elapsed(self.now())) {
            phase.record_error(&request, kind);
            if phase.plan.is_fill {
                self.sources[core].retry.push(request.key);
            }
        }
    }

    fn process_events(
        &mut self,
        events: &mut Events,
        last_send: u64,
        phase: &mut Phase,
    ) -> Result<(), BenchError> {
        let rate = phase.plan.rate.filter(|_| phase.can_issue());
        let mut timeout = UPKEEP_INTERVAL_NANOS;
        // If a request was left overdue, all connections are full until their next event.
        if let Some(due) = rate.map(|rate| phase.next_send(rate)).filter(|due| *due > last_send) {
            let now = self.now();
            if due > now {
                self.alarm.set(due, now).map_err(|e| BenchError::io("setting a timer", e))?;
            } else {
                timeout = 0;
            }
        }
        match self.pool.poll.poll(events, Some(Duration::from_nanos(timeout))) {
            Err(e) if e.kind() == std::io::ErrorKind::Interrupted => return Ok(()),
            other => other.map_err(|e| BenchError::io("waiting for replies", e))?,
        }
        for event in events.iter().filter(|event| event.token() != Alarm::TOKEN) {
            let Token(index) = event.token();
            let is_closed = event.is_read_closed() || event.is_error();
            let received =
                if event.is_readable() { self.receive_replies(index, phase) } else { Ok(()) };
            match received {
                Ok(()) if !is_closed => self.refill_connection(index, phase),
                Err(error @ BenchError::Protocol(_)) => return Err(error),
                Ok(()) | Err(_) => self.fail_connection(index, "connection-lost", phase),
            }
        }
        Ok(())
    }

    /// Sends all requests that are due (open loop).
    ///
    /// Requests that become due in the same iteration share a connection, as those of a pipelining
    /// client do; the next iteration uses the next connection.
    fn send_due_requests(&mut self, rate: f64, now: u64, phase: &mut Phase) {
        let count = self.pool.connections.len();
        let mut due = phase.next_send(rate);
        for _ in 0..count {
            if due > now || !phase.can_issue() {
                return;
            }
            let index = self.next_connection;
            self.next_connection = (index + 1) % count;
            if self.pool.has_room(index) {
                while due <= now
                    && self.try_decongest(index, phase)
                    && self.issue_request(index, due, now, phase)
                {
                    due = phase.next_send(rate);
                }
                self.flush_connection(index, phase);
            }
        }
    }

    /// After a failure, the socket reports when it is writable again.
    fn try_decongest(&mut self, index: usize, phase: &mut Phase) -> bool {
        if self.pool.connections[index].is_congested() {
            self.flush_connection(index, phase);
        }
        !self.pool.connections[index].is_congested()
    }

    /// Sends pending output, in a closed loop after filling the connection up to its depth.
    fn refill_connection(&mut self, index: usize, phase: &mut Phase) {
        if phase.plan.rate.is_none() && self.pool.has_room(index) {
            let now = self.now();
            while self.try_decongest(index, phase) && self.issue_request(index, now, now, phase) {}
        }
        self.flush_connection(index, phase);
    }

    fn flush_connection(&mut self, index: usize, phase: &mut Phase) {
        if self.pool.connections[index].flush(&mut self.driver).is_err() {
            self.fail_connection(index, "connection-lost", phase);
        }
    }

    /// Appends the next request to the connection's output; returns false if there is none, or no
    /// room for it.
    fn issue_request(&mut self, index: usize, scheduled: u64, now: u64, phase: &mut Phase) -> bool {
        if !phase.can_issue() || !self.pool.has_room(index) {
            return false;
        }
        let core = self.pool.core_of(index);
        let Some((op, key)) = self.select_operation(core, &phase.plan) else { return false };
        if matches!(op, Op::Put | Op::SetField | Op::Conditional) {
            self.values.write(key, &mut self.value);
        }
        let (value, workload) = (&self.value[..], &self.setup.workload);
        let wire = match op {
            Op::Get if workload.mix.value_kind() == ValueKind::Map => WireRequest::GetMap,
            Op::Get | Op::Rmw => WireRequest::Get,
            Op::Put => WireRequest::Put { value, context: &[] },
            Op::Conditional => WireRequest::PutIfPresent { value },
            Op::Extend => WireRequest::Extend,
            Op::Increment => WireRequest::Increment,
            Op::SetField if phase.plan.is_fill => {
                WireRequest::SetFields { first: 0, count: workload.fields, value }
            }
            Op::SetField => {
                let first = self.sources[core].operations.draw_field();
                WireRequest::SetFields { first, count: 1, value }
            }
            Op::Delete => WireRequest::Delete,
            Op::Scan => WireRequest::Scan {
                prefix: self.setup.prefix.as_bytes(),
                limit: self.sources[core].operations.draw_scan_length(),
            },
        };
        let request = Request { op, key, scheduled, sent: now };
        self.pool.connections[index].enqueue_request(&mut self.driver, request, &self.key, wire);
        phase.issued += 1;
        phase.in_flight += 1;
        true
    }

    /// Selects the next operation and writes its key to `self.key`. Skips keys that `core` does not
    /// own, so that the server forwards no request.
    fn select_operation(&mut self, core: usize, plan: &Plan) -> Option<(Op, u64)> {
        let cores = self.sources.len();
        let source = &mut self.sources[core];
        let mut draws_left = if plan.is_fill { usize::MAX } else { MAX_DRAWS_PER_CORE * cores };
        let write = match self.setup.workload.mix.value_kind() {
            ValueKind::Bytes => Op::Put,
            ValueKind::Counter => Op::Increment,
            ValueKind::Map => Op::SetField,
        };
        loop {
            let (op, key) = match plan {
                Plan { is_fill: true, .. } => (write, source.next_to_fill()?),
                Plan { only_overwrites: true, .. } => (write, source.draw_stored_key()),
                Plan { .. } => source.draw_operation(),
            };
            self.format.write(key, &mut self.key);
            draws_left -= 1;
            if cores == 1 || draws_left == 0 || self.driver.owner(&self.key) == core {
                return Some((op, key));
            }
        }
    }

    fn receive_replies(&mut self, index: usize, phase: &mut Phase) -> Result<(), BenchError> {
        // Replies of one read arrived together, so they share a clock reading.
        let now = self.now();
        let Generator { driver, scratch, values, setup, .. } = self;
        let connection = &mut self.pool.connections[index];
        let retry = &mut self.sources[connection.core].retry;
        let mut write_backs = Vec::new();
        let received = connection.receive_replies(driver, scratch, |request, outcome, reply| {
            match find_reply_error(&request, &outcome, values, setup)? {
                None if request.op == Op::Rmw && outcome != Outcome::Stored => {
                    write_backs.push((request, D::causal_context(reply).to_vec()));
                }
                None => {
                    let is_absent = matches!(request.op, Op::Extend | Op::Conditional)
                        && D::is_key_absent(reply);
                    phase.record_success(&request, is_absent || outcome == Outcome::Missing, now);
                }
                Some(kind) => {
                    phase.record_error(&request, kind);
                    if phase.plan.is_fill {
                        retry.push(request.key);
                    }
                }
            }
            Ok(())
        });
        // The writes are queued even after an error, so that they fail with their connection.
        for (request, context) in write_backs {
            self.format.write(request.key, &mut self.key);
            values.write(request.key, &mut self.value);
            let put = WireRequest::Put { value: &self.value, context: &context };
            connection.enqueue_request(driver, request, &self.key, put);
        }
        received
    }
}

/// Returns the kind of error in a reply, if any.
#[inline]
fn find_reply_error<'a>(
    request: &Request,
    outcome: &'a Outcome<'_>,
    values: &Values,
    setup: &Setup,
) -> Result<Option<&'a str>, BenchError> {
    match (request.op, outcome) {
        (Op::Get, Outcome::Value(_)) if setup.workload.mix.value_kind() != ValueKind::Bytes => {
            Ok(None)
        }
        (Op::Get | Op::Rmw, Outcome::Value(value)) => {
            if value.len() != values.size_of(request.key) {
                Ok(Some("wrong-length"))
            } else if setup.checks_content && !values.is_value_of(request.key, value) {
                Ok(Some("wrong-content"))
            } else {
                Ok(None)
            }
        }
        (op, Outcome::Stored) if !matches!(op, Op::Get | Op::Scan) => Ok(None),
        (Op::Get | Op::Rmw | Op::Scan | Op::Extend | Op::Conditional, Outcome::Missing)
        | (Op::Scan, Outcome::Listed) => Ok(None),
        (_, Outcome::Failed(kind)) => Ok(Some(kind.as_ref())),
        (op, Outcome::Value(_) | Outcome::Missing | Outcome::Stored | Outcome::Listed) => {
            Err(BenchError::Protocol(format!("a reply of the wrong kind to a {op}")))
        }
    }
}

#[cfg(test)]
#[path = "generator_tests.rs"]
mod tests;
