//! The measurements of one window.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_sim::DiskStats;
use serde::Serialize;

use super::clients::Results;
use coronet_sim_cluster::node_transport::Usage;
use coronet_sim_cluster::service_times::{Unit, Work};
use coronet_tools::bench::histogram::Percentiles;

/// A request counts for the window in which it ends.
#[derive(Debug, Serialize)]
pub struct Window {
    pub name: String,
    pub seconds: f64,
    /// Successful requests.
    pub requests: u64,
    /// Successful requests per second.
    pub rate: f64,
    /// Reads that found no value.
    pub misses: u64,
    /// Includes the failures since the previous window.
    pub failed: u64,
    /// Requests in flight at the end.
    pub in_flight: u64,
    /// Microseconds; `None` without such requests.
    pub get: Option<Percentiles>,
    pub put: Option<Percentiles>,
    /// CPU time of all nodes per request.
    pub micros_per_request: f64,
    /// Its parts, per request.
    pub work: BTreeMap<Unit, Work>,
    /// Utilization of the busiest data core, 0 to 1.
    pub data_core: f64,
    /// Utilization of the busiest control core with an executor of its own, 0 to 1.
    pub control_core: f64,
    /// Bytes per second that a running node receives from the others, on average. The next three
    /// fields are parts of it.
    pub peer_bytes: f64,
    pub gossip_bytes: f64,
    /// Includes read repair.
    pub hint_bytes: f64,
    /// Sums and lists of keys.
    pub anti_entropy_bytes: f64,
}

impl Window {
    /// The head of a Markdown table for [`Window::format_row`].
    pub const TABLE_HEAD: &str = "\
        | window | seconds | requests/s | failed | in flight | GET p50 / p99 / p99.9, ms \
        | PUT p50 / p99 / p99.9, ms | busiest data / control core, % | peer links, kB/s per node \
        | gossip | hints | anti-entropy |\n|---|---|---|---|---|---|---|---|---|---|---|---|";

    pub(super) fn new(name: &str, time: Duration, results: &Results, nodes: &[Usage]) -> Self {
        let seconds = time.as_secs_f64();
        let requests = results.gets.count() + results.puts.count();
        let per_node_and_second = |bytes: fn(&Usage) -> u64| {
            nodes.iter().map(bytes).sum::<u64>() as f64 / nodes.len().max(1) as f64 / seconds
        };
        let data_micros = nodes.iter().flat_map(|node| node.data_cores.values()).copied();
        let control_micros = nodes.iter().flat_map(|node| node.control_cores.values()).copied();
        let all_micros: f64 = data_micros.clone().chain(control_micros.clone()).sum();
        let mut work = BTreeMap::<Unit, Work>::new();
        for (unit, of_node) in nodes.iter().flat_map(|node| &node.work) {
            let sum = work.entry(*unit).or_default();
            sum.count += of_node.count / requests.max(1) as f64;
            sum.micros += of_node.micros / requests.max(1) as f64;
        }
        Window {
            work,
            name: name.to_owned(),
            seconds,
            requests,
            rate: requests as f64 / seconds,
            misses: results.misses,
            failed: results.failed,
            in_flight: results.in_flight,
            get: results.gets.percentiles(),
            put: results.puts.percentiles(),
            micros_per_request: all_micros / requests.max(1) as f64,
            data_core: data_micros.fold(0.0, f64::max) / 1e6 / seconds,
            control_core: control_micros.fold(0.0, f64::max) / 1e6 / seconds,
            peer_bytes: per_node_and_second(|node| node.traffic.all),
            gossip_bytes: per_node_and_second(|node| node.traffic.gossip),
            hint_bytes: per_node_and_second(|node| node.traffic.hints),
            anti_entropy_bytes: per_node_and_second(|node| node.traffic.comparisons),
        }
    }

    pub fn format_row(&self) -> String {
        format!(
            "| {} | {} | {:.0} | {} | {} | {} | {} | {:.0} / {:.0} | {:.0} | {:.1} | {:.1} | {:.1} |",
            self.name,
            self.seconds,
            self.rate,
            self.failed,
            self.in_flight,
            self.get.as_ref().map(format_latencies).unwrap_or_default(),
            self.put.as_ref().map(format_latencies).unwrap_or_default(),
            self.data_core * 100.0,
            self.control_core * 100.0,
            self.peer_bytes / 1e3,
            self.gossip_bytes / 1e3,
            self.hint_bytes / 1e3,
            self.anti_entropy_bytes / 1e3,
        )
    }
}

/// A window, and what the disk of a node has done in it per second, on average.
#[derive(Debug, Serialize)]
pub struct Report {
    #[serde(flatten)]
    pub window: Window,
    pub disk_reads: f64,
    pub disk_read_bytes: f64,
    pub disk_written_bytes: f64,
}

impl Report {
    pub(super) fn new(window: Window, before: &[DiskStats], after: &[DiskStats]) -> Self {
        let rate = |counter: fn(&DiskStats) -> u64| {
            let [before, after] = [before, after].map(|all| all.iter().map(counter).sum::<u64>());
            (after - before) as f64 / window.seconds
        };
        let nodes = after.len() as f64;
        Report {
            disk_reads: rate(|disk| disk.reads) / nodes,
            disk_read_bytes: rate(|disk| disk.read_bytes) / nodes,
            disk_written_bytes: rate(|disk| disk.written_bytes) / nodes,
            window,
        }
    }
}

fn format_latencies(micros: &Percentiles) -> String {
    format!("{:.2} / {:.2} / {:.2}", micros.p50 / 1e3, micros.p99 / 1e3, micros.p999 / 1e3)
}
