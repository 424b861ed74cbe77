//! The server's work during a run, from the difference of its counters before and after.

use std::collections::BTreeMap;
use std::fmt::Write;

use coronet_lsm::histogram::Histogram;
use coronet_server::node::amplification::Usage;
use serde::{Deserialize, Serialize};

use super::histogram::format_micros;

/// The counters in [`Storage`] that are current sizes, not totals.
const SIZE_GAUGES: [&str; 3] =
    ["engine.table_bytes", "engine.last_level_bytes", "engine.compaction_debt_bytes"];

fn is_gauge(name: &str) -> bool {
    let is_of_usage = |(group, field)| group == Usage::GROUP && Usage::GAUGES.contains(&field);
    SIZE_GAUGES.contains(&name) || name.split_once('.').is_some_and(is_of_usage)
}

/// Counters that STATS returned, of one node or summed over several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters(BTreeMap<String, u64>);

impl Counters {
    pub fn new(counters: impl IntoIterator<Item = (String, u64)>) -> Counters {
        Counters(counters.into_iter().collect())
    }

    pub fn add(&mut self, other: &Counters) {
        for (name, value) in &other.0 {
            *self.0.entry(name.clone()).or_default() += value;
        }
    }

    /// Adds the growth of a node's counters between two readings, and copies its current gauges.
    pub fn add_growth(&mut self, before: &Counters, after: &Counters) {
        // Each STATS reply adds to `bytes_sent`, so the counter falls only at a restart.
        let has_restarted = after.get("node.bytes_sent") < before.get("node.bytes_sent");
        for (name, &value) in &after.0 {
            let total = self.0.entry(name.clone()).or_default();
            if is_gauge(name) {
                *total = value;
            } else {
                *total +=
                    if has_restarted { value } else { value.saturating_sub(before.get(name)) };
            }
        }
    }

    /// CPU time in microseconds by the name of the core.
    pub fn cpu_by_core(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().filter_map(|(name, &micros)| {
            Some((name.strip_prefix("core.")?.strip_suffix(".cpu_micros")?, micros))
        })
    }

    /// `None` for other servers.
    pub(crate) fn read_usage(&self) -> Option<Usage> {
        Usage::from_counters(Usage::GROUP, |name| self.0.get(name).copied())
    }

    /// Returns 0 if the server has no counter of this name.
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }
}

/// Time from the arrival of a request at the server to its response. Each percentile is an upper
/// bound, at most 25 % too high.
#[derive(Debug, Serialize, Deserialize, PartialEq, Eq)]
pub struct ServerLatency {
    pub count: u64,
    pub p50_us: u64,
    pub p99_us: u64,
    pub p999_us: u64,
}

/// Storage work of all nodes during the measurement.
#[derive(Debug, Serialize, Deserialize)]
pub struct Storage {
    /// Keys and values written to the engines, including the metadata of siblings.
    pub user_bytes: u64,
    pub wal_bytes: u64,
    /// Zeros written to preallocate new WAL segments.
    pub wal_preallocated_bytes: u64,
    pub flush_bytes: u64,
    pub compaction_bytes: u64,
    pub manifest_bytes: u64,
    /// Sum of the WAL, preallocation, flush, compaction and manifest bytes.
    pub device_bytes: u64,
    /// `device_bytes` per byte of keys and values, also if the measurement is too short for the
    /// ratio to hold.
    pub write_amplification: Option<f64>,
    /// Bytes written to the SSTables of each level, starting at level 0.
    pub level_written_bytes: Vec<u64>,
    /// Bytes read by point reads and by the first read of each scan.
    pub block_read_bytes: u64,
    /// Bytes that scans prefetched.
    pub scan_read_bytes: u64,
    pub compaction_read_bytes: u64,
    pub scrub_bytes: u64,
    /// Sum of the block, scan, compaction and scrub reads.
    pub device_read_bytes: u64,
    /// SSTables probed per point read.
    pub read_amplification: Option<f64>,
    /// Size of all SSTables at the end of the measurement.
    pub table_bytes: u64,
    /// `table_bytes` per byte of live keys and values.
    pub space_amplification: Option<f64>,
    pub cache_hit_rate: Option<f64>,
    /// Share of SSTables that point reads skipped because of a filter.
    pub filter_skip_rate: Option<f64>,
    /// Share of SSTables that scans skipped because of a prefix filter.
    pub scan_filter_skip_rate: Option<f64>,
    /// Time that commits were delayed so that flush and compaction keep up, summed over all cores.
    pub write_delay_ms: f64,
    /// Time that commits ran at the minimum rate because the memtables or level 0 were full.
    pub write_stall_ms: f64,
    /// Time that compactions paused to protect foreground latency.
    pub compaction_paced_ms: f64,
    /// A gauge, read at the end of the measurement.
    pub compaction_debt_bytes: u64,
    /// Latencies of the operations that occurred, by name.
    pub latency: BTreeMap<String, ServerLatency>,
}

struct CounterDelta<'a> {
    before: &'a Counters,
    after: &'a Counters,
}

impl CounterDelta<'_> {
    fn get(&self, name: &str) -> u64 {
        self.after.get(name).saturating_sub(self.before.get(name))
    }

    fn millis(&self, name: &str) -> f64 {
        self.get(name) as f64 / 1000.0
    }

    /// Rebuilds the histogram of one operation from its buckets, `{group}.upto_{n}_micros`.
    fn compute_latency(&self, group: &str) -> Option<ServerLatency> {
        let mut histogram = Histogram::default();
        let prefix = format!("{group}.upto_");
        let buckets = self.after.0.range(prefix.clone()..);
        for (name, _) in buckets.take_while(|(name, _)| name.starts_with(&prefix)) {
            let micros = name[prefix.len()..].strip_suffix("_micros").and_then(|n| n.parse().ok());
            if let Some(micros) = micros {
                histogram.record_many(micros, self.get(name));
            }
        }
        (histogram.count() > 0).then(|| ServerLatency {
            count: histogram.count(),
            p50_us: histogram.quantile(500),
            p99_us: histogram.quantile(990),
            p999_us: histogram.quantile(999),
        })
    }
}

fn compute_ratio(part: u64, of: u64) -> Option<f64> {
    (of > 0).then(|| part as f64 / of as f64)
}

impl Storage {
    /// Returns `None` if the server does not report the counters of an engine.
    pub fn between(before: &Counters, after: &Counters) -> Option<Storage> {
        after.0.get("engine.user_bytes")?;
        let delta = CounterDelta { before, after };
        let engine = |name: &str| delta.get(&format!("engine.{name}"));
        let end = |name: &str| after.get(&format!("engine.{name}"));
        let user_bytes = engine("user_bytes");
        let wal_bytes = engine("wal_bytes");
        let wal_preallocated_bytes = engine("wal_preallocated_bytes");
        let flush_bytes = engine("flush_bytes");
        let compaction_bytes = engine("compaction_bytes");
        let manifest_bytes = engine("manifest_bytes");
        let device_bytes =
            wal_bytes + wal_preallocated_bytes + flush_bytes + compaction_bytes + manifest_bytes;
        let block_read_bytes = engine("block_read_bytes");
        let scan_read_bytes = engine("scan_read_bytes");
        let compaction_read_bytes = engine("compaction_read_bytes");
        let scrub_bytes = engine("scrub_bytes");
        let hits = engine("cache_hits");
        let misses = engine("cache_misses");
        let skips = engine("filter_skips");
        let probes = engine("table_probes");
        let scan_skips = engine("scan_filter_skips");
        let scan_probes = engine("scan_filter_probes");
        let levels = (0..).map(|n| format!("engine.level{n}_written_bytes"));
        let levels = levels.take_while(|name| after.0.contains_key(name));
        let latency = ["get", "put", "delete", "multi_get", "list"].into_iter().filter_map(|op| {
            Some((op.to_owned(), delta.compute_latency(&format!("latency.{op}"))?))
        });
        let usage = after.read_usage()?.since(&before.read_usage().unwrap_or_default());
        Some(Storage {
            user_bytes,
            wal_bytes,
            wal_preallocated_bytes,
            flush_bytes,
            compaction_bytes,
            manifest_bytes,
            device_bytes,
            write_amplification: usage.per_client_byte(device_bytes),
            level_written_bytes: levels.map(|name| delta.get(&name)).collect(),
            block_read_bytes,
            scan_read_bytes,
            compaction_read_bytes,
            scrub_bytes,
            device_read_bytes: block_read_bytes
                + scan_read_bytes
                + compaction_read_bytes
                + scrub_bytes,
            read_amplification: usage.read_amplification(),
            table_bytes: end("table_bytes"),
            space_amplification: usage.space_amplification(),
            cache_hit_rate: compute_ratio(hits, hits + misses),
            filter_skip_rate: compute_ratio(skips, skips + probes),
            scan_filter_skip_rate: compute_ratio(scan_skips, scan_skips + scan_probes),
            write_delay_ms: delta.millis("engine.write_delay_micros"),
            write_stall_ms: delta.millis("engine.write_stall_micros"),
            compaction_paced_ms: delta.millis("engine.compaction_paced_micros"),
            compaction_debt_bytes: end("compaction_debt_bytes"),
            latency: latency.collect(),
        })
    }

    /// Appends the summary that `coronet bench` prints, without the amplification.
    pub fn write_text(&self, out: &mut String) -> std::fmt::Result {
        write!(
            out,
            "storage     {:.1} MiB of records, {:.1} MiB written (WAL {:.1}, preallocation {:.1}, \
             flush {:.1}, compaction {:.1}, manifest {:.1})",
            to_mib(self.user_bytes),
            to_mib(self.device_bytes),
            to_mib(self.wal_bytes),
            to_mib(self.wal_preallocated_bytes),
            to_mib(self.flush_bytes),
            to_mib(self.compaction_bytes),
            to_mib(self.manifest_bytes),
        )?;
        write!(
            out,
            "\n  read      {:.1} MiB (point reads {:.1}, scans {:.1}, compaction {:.1}, scrub \
             {:.1})",
            to_mib(self.device_read_bytes),
            to_mib(self.block_read_bytes),
            to_mib(self.scan_read_bytes),
            to_mib(self.compaction_read_bytes),
            to_mib(self.scrub_bytes),
        )?;
        let percent = |rate: f64| rate * 100.0;
        write_ratio(out, ", cache hits %", self.cache_hit_rate.map(percent))?;
        write_ratio(out, ", filtered %", self.filter_skip_rate.map(percent))?;
        let scans = self.scan_filter_skip_rate.map(percent);
        write_ratio(out, ", filtered in scans %", scans)?;
        write!(out, "\n  space     {:.1} MiB of SSTables", to_mib(self.table_bytes))?;
        writeln!(
            out,
            "\n  waits     write delay {:.0} ms, write stall {:.0} ms; compaction paced {:.0} ms, \
             debt {:.1} MiB",
            self.write_delay_ms,
            self.write_stall_ms,
            self.compaction_paced_ms,
            to_mib(self.compaction_debt_bytes),
        )?;
        for (op, latency) in &self.latency {
            let ServerLatency { count, p50_us, p99_us, p999_us } = latency;
            let [p50, p99, p999] =
                [p50_us, p99_us, p999_us].map(|micros| format_micros(*micros as f64));
            writeln!(out, "  {op:<9} {count} in the server, p50 {p50}  p99 {p99}  p99.9 {p999}")?;
        }
        Ok(())
    }
}

pub fn to_mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

fn write_ratio(out: &mut String, name: &str, ratio: Option<f64>) -> std::fmt::Result {
    ratio.map_or(Ok(()), |ratio| write!(out, "{name} {ratio:.2}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_counters(pairs: &[(&str, u64)]) -> Counters {
        Counters::new(pairs.iter().map(|(name, value)| ((*name).to_owned(), *value)))
    }

    #[test]
    fn storage_reports_the_difference_of_two_snapshots() {
        let before = build_counters(&[
            ("engine.user_bytes", 1000),
            ("engine.wal_bytes", 500),
            ("engine.level0_written_bytes", 7),
            ("latency.get.upto_15_micros", 90),
            ("latency.get.p50_micros", 15),
        ]);
        let after = build_counters(&[
            ("engine.user_bytes", 3000),
            ("engine.wal_bytes", 3500),
            ("engine.flush_bytes", 2000),
            ("engine.manifest_bytes", 1000),
            ("usage.client_bytes", 2000),
            ("usage.gets", 10),
            ("usage.table_probes", 15),
            ("usage.table_bytes", 360),
            ("usage.live_bytes", 300),
            ("engine.table_probes", 15),
            ("engine.filter_skips", 45),
            ("engine.scan_filter_skips", 9),
            ("engine.scan_filter_probes", 1),
            ("engine.cache_hits", 3),
            ("engine.cache_misses", 1),
            ("engine.write_stall_micros", 2500),
            ("engine.level0_written_bytes", 27),
            ("engine.level1_written_bytes", 30),
            ("latency.get.upto_15_micros", 92),
            ("latency.get.upto_1023_micros", 98),
            ("latency.get.p50_micros", 15),
        ]);
        let storage = Storage::between(&before, &after).unwrap();
        assert_eq!(storage.user_bytes, 2000);
        assert_eq!(storage.device_bytes, 6000);
        assert_eq!(storage.write_amplification, Some(3.0));
        assert_eq!(storage.read_amplification, Some(1.5));
        assert_eq!(storage.space_amplification, Some(1.2));
        assert_eq!(storage.cache_hit_rate, Some(0.75));
        assert_eq!(storage.filter_skip_rate, Some(0.75));
        assert_eq!(storage.scan_filter_skip_rate, Some(0.9));
        assert_eq!(storage.write_stall_ms, 2.5);
        assert_eq!(storage.level_written_bytes, [20, 30]);
        // 2 of the 100 requests were fast; the 90 fast ones before the phase do not count.
        let latency = ServerLatency { count: 100, p50_us: 1023, p99_us: 1023, p999_us: 1023 };
        assert_eq!(storage.latency, BTreeMap::from([("get".to_owned(), latency)]));
        let mut text = String::new();
        storage.write_text(&mut text).unwrap();
        for part in ["cache hits % 75.00", "p99 1.02 ms", "write stall 2 ms"] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
    }

    #[test]
    fn growth_continues_across_a_restart() {
        let reading =
            |sent, size| build_counters(&[("node.bytes_sent", sent), (SIZE_GAUGES[0], size)]);
        let mut total = Counters::default();
        total.add_growth(&reading(100, 9), &reading(150, 8));
        total.add_growth(&reading(150, 8), &reading(20, 7));
        assert_eq!(total, reading(70, 7));
    }

    #[test]
    fn storage_is_none_without_engine_counters() {
        let other = build_counters(&[("something", 1)]);
        assert!(Storage::between(&other, &other).is_none());
        let mut both = build_counters(&[("a", 1)]);
        both.add(&build_counters(&[("a", 2), ("b", 5)]));
        assert_eq!(both, build_counters(&[("a", 3), ("b", 5)]));
        let idle = build_counters(&[("engine.user_bytes", 0), ("usage.client_bytes", 0)]);
        let storage = Storage::between(&idle, &idle).unwrap();
        assert_eq!(storage.write_amplification, None);
        assert_eq!(storage.latency.len(), 0);
    }
}
