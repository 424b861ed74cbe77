//! Reads the counters of a node during a measurement.

use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::coronet::fetch_counters;
use super::series::MAX_SAMPLES;
use super::server_side::{Counters, to_mib};

const STATS_TIMEOUT: Duration = Duration::from_secs(5);

/// The work of one node during a measurement, from the readings that succeeded.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeWork {
    pub addr: String,
    /// CPU load by core name; 100 is a fully used core.
    pub cpu_percent: BTreeMap<String, f64>,
    /// `None` where the node did not respond.
    pub series: Vec<Option<NodeSample>>,
    /// The node's build lacks optimization, or has debug assertions.
    #[serde(default)]
    pub unoptimized: bool,
}

impl NodeWork {
    pub fn describe_cores(&self) -> String {
        let cores = self.cpu_percent.iter().map(|(core, cpu)| format!("core {core} {cpu:.0} %"));
        let mut parts: Vec<String> = cores.collect();
        if self.series.iter().any(Option::is_none) {
            parts.push("not always reachable".to_owned());
        }
        parts.join(", ")
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct NodeSample {
    /// End of the interval, in seconds since the start of the run.
    pub at: f64,
    pub cpu_percent: BTreeMap<String, f64>,
    pub written_mib_per_second: f64,
    pub read_mib_per_second: f64,
    pub compaction_debt_mib: f64,
}

fn compute_cpu_percent(growth: &Counters, seconds: f64) -> BTreeMap<String, f64> {
    let percent = |micros: u64| micros as f64 / 1e4 / seconds.max(1e-9);
    growth.cpu_by_core().map(|(core, micros)| (core.to_owned(), percent(micros))).collect()
}

/// Each node has its own thread, so that a hung node does not delay the readings of the others.
pub struct Sampler {
    stop: Sender<()>,
    thread: JoinHandle<Readings>,
    window: Arc<Mutex<Window>>,
}

/// The counters of nodes at the start of a measurement, and their growth since.
#[derive(Clone, Default)]
pub struct Window {
    pub start: Counters,
    pub growth: Counters,
}

impl Window {
    fn add(&mut self, other: &Window) {
        self.start.add(&other.start);
        self.growth.add(&other.growth);
    }
}

impl Sampler {
    /// Returns after the first reading of every node.
    pub fn start_all(nodes: &[String], interval: Duration) -> Vec<Sampler> {
        let first: Vec<_> = nodes.iter().map(|addr| read_node(addr)).collect();
        nodes.iter().zip(first).map(|(addr, last)| Sampler::start(addr, last, interval)).collect()
    }

    fn start(addr: &str, last: Option<(Counters, Instant)>, interval: Duration) -> Sampler {
        let start = last.as_ref().map(|(counters, _)| counters.clone()).unwrap_or_default();
        let window = Arc::new(Mutex::new(Window { start, growth: Counters::default() }));
        let mut readings = Readings {
            addr: addr.to_owned(),
            started: Instant::now(),
            interval,
            last,
            window: Arc::clone(&window),
            seconds: 0.0,
            series: Vec::new(),
        };
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                readings.take_reading();
            }
            readings.take_reading();
            readings
        });
        Sampler { stop, thread, window }
    }

    /// The sum over all nodes, as of the last reading of each.
    pub fn sum_windows(samplers: &[Sampler]) -> Window {
        let mut sum = Window::default();
        samplers.iter().for_each(|sampler| sum.add(&lock(&sampler.window)));
        sum
    }

    /// Returns the work of each node, and the sum of their counters.
    pub fn finish_all(samplers: Vec<Sampler>) -> (Vec<NodeWork>, Window) {
        samplers.iter().for_each(|sampler| _ = sampler.stop.send(()));
        let mut nodes = Vec::new();
        let mut total = Window::default();
        for readings in samplers.into_iter().filter_map(|sampler| sampler.thread.join().ok()) {
            let window = lock(&readings.window).clone();
            total.add(&window);
            let cpu_percent = compute_cpu_percent(&window.growth, readings.seconds);
            let unoptimized =
                readings.last.as_ref().is_some_and(|(last, _)| last.get("node.unoptimized") > 0);
            let Readings { addr, series, .. } = readings;
            nodes.push(NodeWork { addr, cpu_percent, series, unoptimized });
        }
        (nodes, total)
    }
}

fn lock(window: &Mutex<Window>) -> MutexGuard<'_, Window> {
    window.lock().unwrap_or_else(PoisonError::into_inner)
}

fn read_node(addr: &str) -> Option<(Counters, Instant)> {
    Some((fetch_counters(addr, STATS_TIMEOUT).ok()?, Instant::now()))
}

struct Readings {
    addr: String,
    started: Instant,
    interval: Duration,
    last: Option<(Counters, Instant)>,
    window: Arc<Mutex<Window>>,
    /// The time that `window` covers.
    seconds: f64,
    series: Vec<Option<NodeSample>>,
}

impl Readings {
    fn take_reading(&mut self) {
        self.series.truncate(MAX_SAMPLES);
        let Some((after, now)) = read_node(&self.addr) else { return self.series.push(None) };
        let Some((before, then)) = self.last.replace((after.clone(), now)) else { return };
        let seconds = (now - then).as_secs_f64();
        lock(&self.window).growth.add_growth(&before, &after);
        self.seconds += seconds;
        if now - then < self.interval / 4 {
            return; // the rest of the run is too short for meaningful rates
        }
        let mut growth = Counters::default();
        growth.add_growth(&before, &after);
        self.series.push(Some(NodeSample {
            at: (now - self.started).as_secs_f64(),
            cpu_percent: compute_cpu_percent(&growth, seconds),
            written_mib_per_second: to_mib(growth.get("engine.device_bytes")) / seconds,
            read_mib_per_second: to_mib(growth.get("engine.device_read_bytes")) / seconds,
            compaction_debt_mib: to_mib(after.get("engine.compaction_debt_bytes")),
        }));
    }
}
