//! Runs workloads on engines with blocking calls: one thread per operation in flight.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::BenchError;
use crate::keys::{KEY_BYTES, Random, Values, build_key};
use crate::ops::{Op, SharedState, Stream};
use crate::record::{Kind, Recorder};
use crate::spec::Job;
use crate::usage::{Usage, UsageSnapshot};
use crate::window::Window;

/// Longest time until a write is synced, in all engines.
pub const SYNC_INTERVAL: Duration = Duration::from_millis(50);
/// The writer of `readwhilewriting` starts the writes that are due at this interval.
pub const WRITER_INTERVAL: Duration = Duration::from_millis(2);

pub trait Peer: Sync {
    /// Returns whether the key exists.
    fn get(&self, key: &[u8; KEY_BYTES]) -> Result<bool, BenchError>;
    /// Returns the number of keys that exist.
    fn multi_get(&self, keys: &[[u8; KEY_BYTES]]) -> Result<usize, BenchError> {
        keys.iter().map(|key| self.get(key).map(usize::from)).sum()
    }
    /// Returns before the write is synced.
    fn put(&self, key: &[u8; KEY_BYTES], value: &[u8]) -> Result<(), BenchError>;
    /// Reads up to `steps` entries and returns their number.
    fn scan(&self, from: &[u8; KEY_BYTES], steps: usize) -> Result<usize, BenchError>;
    /// Syncs all earlier writes.
    fn sync(&self) -> Result<(), BenchError>;
    /// Flushes the memtables and waits for compactions.
    fn settle(&self) -> Result<(), BenchError>;
    /// Statistics of the engine for the report.
    fn format_notes(&self) -> Vec<String>;
}

/// Runs the workload; returns the recorded operations and the resources used.
pub fn run_job(peer: &impl Peer, job: &Job) -> Result<(Recorder, Usage), BenchError> {
    let clients = job.clients();
    let shared = SharedState::new(job);
    let window = Window::start(job);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..clients)
            .map(|client| {
                let stream = Stream::new(job, &shared, client, clients);
                scope.spawn(move || run_client(peer, job, stream, window))
            })
            .collect();
        let writer =
            job.workload.has_writer().then(|| scope.spawn(|| write_steadily(peer, job, window)));
        let syncer =
            job.workload.has_writes().then(|| scope.spawn(|| sync_periodically(peer, &done)));
        std::thread::sleep(window.remaining_warm_up());
        let from = UsageSnapshot::now(&job.dir);
        let mut total = Recorder::default();
        let mut failed = None;
        for worker in workers.into_iter().chain(writer) {
            match worker.join().unwrap_or_else(|_| Err("a client panicked: see stderr".into())) {
                Ok(recorder) => total.merge(&recorder),
                Err(error) => failed = Some(error),
            }
        }
        let usage = from.and_then(|from| from.measure_usage(&job.dir));
        done.store(true, Ordering::Relaxed);
        if let Some(syncer) = syncer {
            syncer
                .join()
                .unwrap_or_else(|_| Err("the syncing thread panicked: see stderr".into()))?;
        }
        match failed {
            Some(error) => Err(error),
            None => Ok((total, usage?)),
        }
    })
}

fn run_client(
    peer: &impl Peer,
    job: &Job,
    mut stream: Stream,
    window: Window,
) -> Result<Recorder, BenchError> {
    let mut recorder = Recorder::default();
    let mut values = Values::new(job.sizes.value_bytes, 7);
    while let Some(op) = stream.next() {
        let start = Instant::now();
        if window.is_over(start) {
            break;
        }
        let done = execute_op(peer, &op, &mut values)?;
        if window.is_recorded(start) {
            recorder.record_op(&op, done, start.elapsed());
        }
    }
    Ok(recorder)
}

/// Returns the number of entries found.
fn execute_op(peer: &impl Peer, op: &Op, values: &mut Values) -> Result<usize, BenchError> {
    match op {
        Op::Put(index) => peer.put(&build_key(*index), values.next()).map(|()| 0),
        Op::Get(index) => peer.get(&build_key(*index)).map(usize::from),
        Op::MultiGet(indexes) => {
            peer.multi_get(&indexes.iter().copied().map(build_key).collect::<Vec<_>>())
        }
        Op::Modify(index) => {
            let found = peer.get(&build_key(*index))?;
            peer.put(&build_key(*index), values.next())?;
            Ok(usize::from(found))
        }
        Op::Scan(index, steps) => peer.scan(&build_key(*index), *steps),
    }
}

/// Writes at a fixed rate while the client reads; writes that are late follow as soon as possible.
fn write_steadily(peer: &impl Peer, job: &Job, window: Window) -> Result<Recorder, BenchError> {
    let mut recorder = Recorder::default();
    let mut random = Random::new(11);
    let mut values = Values::new(job.sizes.value_bytes, 11);
    let started = Instant::now();
    let mut written = 0;
    while !window.is_over(Instant::now()) {
        let due = (started.elapsed().as_secs_f64() * job.write_rate() as f64) as u64;
        while written < due && !window.is_over(Instant::now()) {
            let start = Instant::now();
            peer.put(&build_key(random.draw_below(job.sizes.keys)), values.next())?;
            written += 1;
            if window.is_recorded(start) {
                recorder.add_latency(Kind::Write, start.elapsed());
                recorder.entries_written += 1;
            }
        }
        std::thread::sleep(WRITER_INTERVAL);
    }
    Ok(recorder)
}

/// Syncs at the interval at which Coronet syncs buffered writes.
fn sync_periodically(peer: &impl Peer, done: &AtomicBool) -> Result<(), BenchError> {
    while !done.load(Ordering::Relaxed) {
        std::thread::sleep(SYNC_INTERVAL);
        peer.sync()?;
    }
    Ok(())
}
