//! Load shedding: refuses a request as "busy" if it would wait for too much of its deadline.
//!
//! Without shedding, queues grow until every request expires midway. The core of the connection
//! numbers the requests that it cannot reply to at once. Its *queue* consists of the requests after
//! those with the latest replies, so requests that wait for a stuck replica stop counting once
//! others overtake them. A new request is expected to wait as long per request ahead as the
//! recent ones did. See `docs/decisions/0038-load-shedding.md`.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::Op;

/// A write is admitted if it is expected to take at most 1/2 of the time to its deadline.
const WRITE_WAIT_DIVISOR: u32 = 2;
/// A read may take 1/4 of the time to its deadline: writes behind reads take about twice as long.
const READ_WAIT_DIVISOR: u32 = 4;
/// Bounds the expected wait without a deadline. Long, because Redis clients do not retry.
const DEFAULT_MAX_WAIT: Duration = Duration::from_secs(5);
/// A queue of fewer than 64 requests admits every request: its latency is that of disks and
/// network.
const MIN_QUEUE_REQUESTS: u64 = 64;
/// A longer queue adds no throughput, and its wait varies by a factor of 2. So it may take only half
/// as much of a deadline.
const LONG_QUEUE_REQUESTS: u64 = 1024;
/// Once its wait has been too long, a long queue grows by one request per 16 replies. The short waits
/// of the drained queue would otherwise admit all that clients have.
const REPLIES_PER_GROWTH: u64 = 16;
/// An overload ends after this time without a refusal.
const CALM_TIME: Duration = Duration::from_secs(1);
/// Batching absorbs a burst behind a short queue, but not behind a long one. So the expected wait is
/// at most the measured one for each 16 requests that were ahead, which is at least 4 times. Beyond
/// a long queue, this bound grows with the length.
const EXTRAPOLATION_PER_REQUEST: f64 = 1.0 / 16.0;
/// A long queue that has more than doubled since the measured requests is expected to take at least
/// this time for each further one. An idle core knows nothing of its peak rate.
const UNMEASURED_REQUEST_TIME: Duration = Duration::from_micros(25);
/// Weight of one completed request in the moving averages.
const SAMPLE_WEIGHT: f64 = 1.0 / 32.0;
/// One request per interval is admitted anyway; it may overtake a queue that is stuck.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// Where a request has entered its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct QueuePosition {
    number: u64,
    requests_ahead: u64,
}

impl QueuePosition {
    /// That of a request in no queue.
    pub const NONE: Self = QueuePosition { number: 0, requests_ahead: 0 };
}

/// Reads and writes have separate queues, because reads overtake writes that wait for the disk.
#[derive(Debug)]
pub(crate) struct LoadShedder {
    reads: RequestQueue,
    writes: RequestQueue,
}

impl LoadShedder {
    pub fn new() -> Self {
        let new_queue = |wait_divisor| RequestQueue { wait_divisor, ..RequestQueue::default() };
        LoadShedder { reads: new_queue(READ_WAIT_DIVISOR), writes: new_queue(WRITE_WAIT_DIVISOR) }
    }

    /// Whether the latest read or write was refused, as the next ones probably are.
    pub fn is_shedding(&self) -> bool {
        self.reads.is_shedding() || self.writes.is_shedding()
    }

    /// The position of a request that starts now; `None` if it must be refused.
    #[inline]
    pub fn admit_request(
        &mut self,
        op: u8,
        deadline: Option<Nanos>,
        now: Nanos,
    ) -> Option<QueuePosition> {
        // Writes may wait longer, so they would take all the time that both kinds are short of.
        self.writes.yields = self.reads.is_shedding()
            && now < self.reads.overloaded_until.min(self.writes.overloaded_until);
        let Some(queue) = self.select_queue(op) else { return Some(QueuePosition::NONE) };
        queue.admit_request(deadline, now)
    }

    /// How long an admitted read takes under an overload; `None` without one.
    #[inline]
    pub fn estimate_read_wait(&self, now: Nanos) -> Option<Duration> {
        self.reads.estimate_wait(now)
    }

    /// That of the admitted requests in the faster overloaded queue; zero if none is overloaded.
    pub fn estimate_wait(&self, now: Nanos) -> Duration {
        let queues = [&self.reads, &self.writes].into_iter();
        queues.filter_map(|it| it.estimate_wait(now)).min().unwrap_or_default()
    }

    /// `None` for operations whose latency depends on their size or their client.
    #[inline]
    pub fn select_queue(&mut self, op: u8) -> Option<&mut RequestQueue> {
        match Op::from_u8(op)? {
            Op::Get => Some(&mut self.reads),
            Op::Put | Op::Delete | Op::Mutate | Op::Restore => Some(&mut self.writes),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct RequestQueue {
    wait_divisor: u32,
    has_refused_last: bool,
    /// Refuses because the other queue does.
    yields: bool,
    overloaded_until: Nanos,
    /// Since the expected wait was last too long.
    timely_replies: u64,
    newest_started: u64,
    newest_replied: u64,
    last_start: Nanos,
    last_reply: Nanos,
    mean_latency_seconds: f64,
    mean_requests_ahead: f64,
    /// Moving average of the numbers that get their replies.
    mean_replied: f64,
}

impl RequestQueue {
    #[inline]
    fn is_shedding(&self) -> bool {
        self.has_refused_last && self.newest_replied < self.newest_started
    }

    #[inline]
    fn estimate_wait(&self, now: Nanos) -> Option<Duration> {
        (now < self.overloaded_until).then(|| Duration::from_secs_f64(self.mean_latency_seconds))
    }

    #[inline]
    fn admit_request(&mut self, deadline: Option<Nanos>, now: Nanos) -> Option<QueuePosition> {
        // A few requests overtake a long queue, such as the riders of a round.
        let requests_ahead = self.newest_started.saturating_sub(self.mean_replied as u64);
        let is_admitted = self.newest_started < self.newest_replied + MIN_QUEUE_REQUESTS
            || now >= self.last_start.after(PROBE_INTERVAL)
            || self.try_admit_behind(requests_ahead, deadline, now);
        self.has_refused_last = !is_admitted;
        is_admitted.then_some(QueuePosition { number: self.newest_started + 1, requests_ahead })
    }

    fn try_admit_behind(&mut self, length: u64, deadline: Option<Nanos>, now: Nanos) -> bool {
        let divisor = self.wait_divisor * if length < LONG_QUEUE_REQUESTS { 1 } else { 2 };
        let max_wait_nanos = deadline.map_or(DEFAULT_MAX_WAIT.as_nanos() as f64, |at| {
            at.0.saturating_sub(now.0) as f64 / f64::from(divisor)
        });
        if self.yields || self.estimate_seconds(length, now) * 1e9 > max_wait_nanos {
            self.timely_replies = 0;
        } else if now >= self.overloaded_until
            || length < LONG_QUEUE_REQUESTS + self.timely_replies / REPLIES_PER_GROWTH
        {
            return true;
        }
        self.overloaded_until = now.after(CALM_TIME);
        false
    }

    fn estimate_seconds(&self, length: u64, now: Nanos) -> f64 {
        let (length, long) = (length as f64, LONG_QUEUE_REQUESTS as f64);
        let (latency, ahead) = if self.is_estimate_stale(now) {
            (0.0, 1.0)
        } else {
            (self.mean_latency_seconds, self.mean_requests_ahead.max(1.0))
        };
        let max_growth = ahead * EXTRAPOLATION_PER_REQUEST * (length / long).max(1.0);
        let unmeasured = (length - long.max(2.0 * ahead)) * UNMEASURED_REQUEST_TIME.as_secs_f64();
        unmeasured.max(latency * max_growth.min(length / ahead))
    }

    fn is_estimate_stale(&self, now: Nanos) -> bool {
        now > self.last_reply.after(DEFAULT_MAX_WAIT)
    }

    /// The request that was admitted last did not get its reply at once.
    pub fn record_start(&mut self, now: Nanos) {
        self.newest_started += 1;
        self.last_start = now;
    }

    /// Failed requests count too: under overload there may be no others.
    pub fn record_reply(&mut self, position: QueuePosition, arrived: Nanos, now: Nanos) {
        let weight = if self.is_estimate_stale(now) { 1.0 } else { SAMPLE_WEIGHT };
        let latency_seconds = now.since(arrived).as_secs_f64();
        let requests_ahead = position.requests_ahead.max(MIN_QUEUE_REQUESTS) as f64;
        self.mean_latency_seconds += (latency_seconds - self.mean_latency_seconds) * weight;
        self.mean_requests_ahead += (requests_ahead - self.mean_requests_ahead) * weight;
        // The timeout of a stuck request says little of the queue.
        let advance =
            (position.number as f64 - self.mean_replied).max(-(LONG_QUEUE_REQUESTS as f64));
        self.mean_replied += advance * weight;
        self.newest_replied = self.newest_replied.max(position.number);
        self.last_reply = now;
        self.timely_replies += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const DEADLINE: Duration = Duration::from_millis(500);
    const SERVED_PER_MILLI: usize = 10;

    /// A server that replies in order, at a fixed rate.
    #[derive(Default)]
    struct Server {
        queue: RequestQueue,
        waiting: VecDeque<(QueuePosition, Nanos)>,
        now: Nanos,
    }

    #[derive(Debug, Default)]
    struct Counts {
        in_time: usize,
        late: usize,
        refused: usize,
    }

    impl Server {
        fn offer_load(&mut self, per_milli: usize, millis: usize) -> Counts {
            let mut counts = Counts::default();
            for _ in 0..millis {
                self.now = self.now.after(Duration::from_millis(1));
                for _ in 0..per_milli {
                    match self.queue.admit_request(Some(self.now.after(DEADLINE)), self.now) {
                        Some(position) => {
                            self.queue.record_start(self.now);
                            self.waiting.push_back((position, self.now));
                        }
                        None => counts.refused += 1,
                    }
                }
                let served = self.waiting.len().min(SERVED_PER_MILLI);
                for (position, arrived) in self.waiting.drain(..served) {
                    self.queue.record_reply(position, arrived, self.now);
                    counts.in_time += usize::from(self.now.since(arrived) < DEADLINE);
                    counts.late += usize::from(self.now.since(arrived) >= DEADLINE);
                }
            }
            counts
        }
    }

    #[test]
    fn tenfold_load_is_served_at_the_peak_rate_and_refusals_end_with_it() {
        let mut server = Server { queue: LoadShedder::new().reads, ..Server::default() };
        let overload = server.offer_load(10 * SERVED_PER_MILLI, 10_000);
        assert!(overload.in_time > 9_500 * SERVED_PER_MILLI, "{overload:?}");
        server.offer_load(SERVED_PER_MILLI / 2, 500);
        assert_eq!(server.offer_load(SERVED_PER_MILLI / 2, 1000).refused, 0);
        assert_eq!(server.offer_load(3000, 1).refused, 0, "a burst");
    }

    #[test]
    fn admitted_writes_are_in_time_although_the_overload_comes_in_waves() {
        let mut server = Server { queue: LoadShedder::new().writes, ..Server::default() };
        server.offer_load(10 * SERVED_PER_MILLI, 3000);
        for _ in 0..5 {
            let lull = server.offer_load(SERVED_PER_MILLI / 2, 600);
            let wave = server.offer_load(100 * SERVED_PER_MILLI, 1000);
            assert_eq!((lull.late, wave.late, wave.in_time), (0, 0, 1000 * SERVED_PER_MILLI));
        }
    }

    #[test]
    fn first_wave_is_in_time_also_if_some_requests_overtake() {
        for overtakers in [0, 1] {
            let mut server = Server { queue: LoadShedder::new().writes, ..Server::default() };
            server.offer_load(SERVED_PER_MILLI, 100);
            for _ in 0..500 {
                assert_eq!(server.offer_load(10 * SERVED_PER_MILLI, 2).late, 0);
                assert!(server.waiting.len() < 250 * SERVED_PER_MILLI, "half of the deadline");
                let at = server.waiting.len() * 4 / 5;
                for (position, arrived) in server.waiting.drain(at..at + overtakers) {
                    server.queue.record_reply(position, arrived, server.now);
                }
            }
        }
    }

    #[test]
    fn stampede_without_any_reply_is_admitted_only_as_far_as_it_ends_in_time() {
        for idle_millis in [0, 6000] {
            let mut server = Server { queue: LoadShedder::new().reads, ..Server::default() };
            server.offer_load(1, 100);
            server.offer_load(0, idle_millis);
            assert!(server.offer_load(50_000, 1).refused > 0);
            assert_eq!(server.offer_load(0, 5000).late, 0);
        }
    }

    #[test]
    fn slow_replies_of_a_short_queue_bound_a_stampede() {
        let (mut queue, now) = (LoadShedder::new().writes, Nanos(10_000_000_000));
        queue.record_reply(QueuePosition::NONE, Nanos(now.0 - 100_000_000), now);
        while queue.admit_request(Some(now.after(4 * DEADLINE)), now).is_some() {
            queue.record_start(now);
            assert!(queue.newest_started < 2 * LONG_QUEUE_REQUESTS);
        }
        assert!(queue.newest_started >= LONG_QUEUE_REQUESTS);
    }

    /// Offers ten times the rate of one line for both kinds. Returns the share of the admitted writes.
    fn measure_admitted_writes(requests_per_write: u64) -> f64 {
        let (mut shedder, mut line, mut writes) = (LoadShedder::new(), VecDeque::new(), 0);
        for number in 1..=1_000_000 {
            let now = Nanos(number * 10_000);
            let op = if number % requests_per_write == 0 { Op::Put } else { Op::Get };
            if let Some(at) = shedder.admit_request(op.to_u8(), Some(now.after(DEADLINE)), now) {
                shedder.select_queue(op.to_u8()).unwrap().record_start(now);
                line.push_back((op.to_u8(), at, now));
                writes += u32::from(op == Op::Put);
            }
            if let Some((op, at, arrived)) = line.pop_front_if(|_| number % 10 == 0) {
                shedder.select_queue(op).unwrap().record_reply(at, arrived, now);
            }
        }
        f64::from(writes) / (1_000_000 / requests_per_write) as f64
    }

    #[test]
    fn flood_of_reads_and_writes_retains_its_mix_but_few_writes_are_all_admitted() {
        let share = measure_admitted_writes(7);
        assert!((0.08..0.15).contains(&share), "{share}");
        assert!(measure_admitted_writes(1000) > 0.999);
    }

    #[test]
    fn few_requests_that_overtake_do_not_hide_the_queue() {
        let mut server = Server { queue: LoadShedder::new().writes, ..Server::default() };
        for step in 0..2000 {
            server.offer_load(10 * SERVED_PER_MILLI, 5);
            let (position, arrived) = server.waiting.remove(server.waiting.len() * 4 / 5).unwrap();
            server.queue.record_reply(position, arrived, server.now);
            assert!(step < 500 || server.waiting.len() < 2000, "{step}: {}", server.waiting.len());
        }
    }

    #[test]
    fn overload_ends_although_some_requests_keep_timing_out() {
        let mut server = Server { queue: LoadShedder::new().writes, ..Server::default() };
        server.offer_load(10 * SERVED_PER_MILLI, 10_000);
        server.waiting.drain(..server.waiting.len() - 200);
        for step in 0..1000 {
            let stuck = QueuePosition { number: step + 1, requests_ahead: 200 };
            server.queue.record_reply(stuck, Nanos(server.now.0 - 500_000_000), server.now);
            server.offer_load(SERVED_PER_MILLI, 2);
        }
        assert!(server.now >= server.queue.overloaded_until && server.waiting.len() > 100);
    }

    #[test]
    fn stuck_requests_do_not_block_admission() {
        let mut server = Server { queue: LoadShedder::new().reads, ..Server::default() };
        server.offer_load(10 * SERVED_PER_MILLI, 200);
        server.waiting.clear();
        server.offer_load(1, PROBE_INTERVAL.as_millis() as usize);
        assert_eq!(server.offer_load(SERVED_PER_MILLI, 100).refused, 0);
    }
}
