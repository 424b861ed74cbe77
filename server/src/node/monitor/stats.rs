//! The names under which clients and operators see the counters (`docs/internals/PROTOCOL.md`,
//! "STATS").

use coronet_lsm::EngineStats;
use coronet_lsm::histogram::Histogram;
use coronet_lsm::stats::LEVELS;

use crate::node::amplification::Usage;
use crate::node::counters::{ClientStats, CoreStats};

impl CoreStats {
    pub(in crate::node) fn name_counters(&self, clients: &ClientStats) -> Vec<(String, u64)> {
        let mut named = NamedCounters::default();
        self.node.fields().for_each(|(name, value)| named.push("node", name, value));
        for (op, latency) in self.latencies.by_op() {
            named.push_latency(&format!("latency.{op}"), latency);
        }
        named.push_engine("engine", &self.engine);
        let node = Usage::of_node(self, clients);
        named.push_amplification("engine", &node);
        node.fields().for_each(|(name, value)| named.push(Usage::GROUP, name, value));
        named.push(Usage::GROUP, "running_estimates", clients.running_estimates);
        for (id, stats) in &self.keyspaces {
            let bytes = clients.keyspaces.get(id).copied().unwrap_or_default();
            let usage = Usage::of_keyspace(stats, bytes).with_share_of(&node);
            named.push_keyspace(&format!("keyspace.{id}"), stats, &usage);
        }
        named.0
    }
}

#[derive(Default)]
struct NamedCounters(Vec<(String, u64)>);

impl NamedCounters {
    fn push(&mut self, group: &str, name: &str, value: u64) {
        self.0.push((format!("{group}.{name}"), value));
    }

    /// STATS sends integers, so ratios are sent as percentages.
    fn push_ratio(&mut self, group: &str, name: &str, ratio: f64) {
        self.push(group, &format!("{name}_percent"), (ratio * 100.0).round() as u64);
    }

    /// A ratio without a divisor is 0.
    fn push_amplification(&mut self, group: &str, usage: &Usage) {
        for (name, ratio) in [
            ("write_amplification", usage.write_amplification().map(|write| write.total)),
            ("read_amplification", usage.read_amplification()),
            ("space_amplification", usage.space_amplification()),
        ] {
            self.push_ratio(group, name, ratio.unwrap_or(0.0));
        }
    }

    /// Adds the count, three quantiles and the non-empty buckets.
    fn push_latency(&mut self, group: &str, latency: &Histogram) {
        self.push(group, "count", latency.count());
        for (quantile, per_mille) in [("p50", 500), ("p99", 990), ("p999", 999)] {
            self.push(group, &format!("{quantile}_micros"), latency.quantile(per_mille));
        }
        for (last, count) in latency.buckets() {
            self.push(group, &format!("upto_{last}_micros"), count);
        }
    }

    fn push_engine(&mut self, group: &str, engine: &EngineStats) {
        engine.fields().for_each(|(name, value)| self.push(group, name, value));
        self.push(group, "compaction_bytes", engine.compaction_write_bytes);
        self.push(group, "device_bytes", engine.device_bytes());
        self.push(group, "device_read_bytes", engine.device_read_bytes());
        (0..LEVELS).for_each(|level| self.push_level(group, engine, level));
        for (name, latency) in [
            ("commit", &engine.commit_latency),
            ("read", &engine.read_latency),
            ("multi_get", &engine.multi_get_latency),
            ("scan", &engine.scan_latency),
        ] {
            for (quantile, per_mille) in [("p50", 500), ("p99", 990), ("p999", 999)] {
                let micros = latency.quantile(per_mille);
                self.push(group, &format!("{name}_{quantile}_micros"), micros);
            }
        }
        self.push_ratio(group, "cache_hit_rate", engine.cache_hit_rate());
        self.push_ratio(group, "filter_skip_rate", engine.filter_skip_rate());
        self.push_ratio(group, "scan_filter_skip_rate", engine.scan_filter_skip_rate());
        self.push_ratio(group, "compression_ratio", engine.compression_ratio());
    }

    fn push_level(&mut self, group: &str, stats: &EngineStats, level: usize) {
        let group = format!("{group}.level{level}");
        for (name, values) in [
            ("tables", &stats.level_tables),
            ("bytes", &stats.level_bytes),
            ("runs", &stats.level_runs),
            ("written_bytes", &stats.level_written_bytes),
            ("read_bytes", &stats.level_read_bytes),
            ("probes", &stats.level_probes),
            ("filter_skips", &stats.level_filter_skips),
        ] {
            self.0.push((format!("{group}_{name}"), values[level]));
        }
    }

    /// Adds the engine's counters of one keyspace, without unused levels.
    fn push_keyspace(&mut self, group: &str, stats: &EngineStats, usage: &Usage) {
        for (name, value) in [
            ("client_bytes", usage.client_bytes),
            ("live_bytes", usage.live_bytes),
            ("entries_written", stats.entries_written),
            ("user_bytes", stats.user_bytes),
            ("flush_bytes", stats.flush_bytes),
            ("ingested_tables", stats.ingested_tables),
            ("compaction_write_bytes", stats.compaction_write_bytes),
            ("compaction_read_bytes", stats.compaction_read_bytes),
            ("compaction_debt_bytes", stats.compaction_debt_bytes),
            ("memtable_bytes", stats.memtable_bytes),
            ("table_bytes", stats.table_bytes),
            ("blob_bytes", stats.blob_bytes),
            ("blob_garbage_bytes", stats.blob_garbage_bytes),
            ("gets", stats.gets),
            ("scans", stats.scans),
            ("table_probes", stats.table_probes),
            ("filter_skips", stats.filter_skips),
            ("scan_filter_skips", stats.scan_filter_skips),
            ("scan_filter_probes", stats.scan_filter_probes),
            ("quarantined_ranges", stats.quarantined_ranges),
        ] {
            self.push(group, name, value);
        }
        self.push_amplification(group, usage);
        let tables = usage.write_amplification().map(|write| write.flushes + write.compactions);
        self.push_ratio(group, "table_write_amplification", tables.unwrap_or(0.0));
        self.push_ratio(group, "filter_skip_rate", stats.filter_skip_rate());
        self.push_ratio(group, "compression_ratio", stats.compression_ratio());
        for level in 0..LEVELS {
            let used = [stats.level_bytes[level], stats.level_written_bytes[level]];
            if used.iter().any(|bytes| *bytes > 0) {
                self.push_level(group, stats, level);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::counters::{Counters, add, count};

    #[test]
    fn added_stats_report_their_sums_under_unique_names() {
        let counters = Counters::default();
        count(&counters.puts);
        add(&counters.bytes_sent, 7);
        let mut stats = CoreStats { node: counters.snapshot(), ..CoreStats::default() };
        stats.engine.wal_bytes = 5;
        let copy = stats.clone();
        stats.add(&copy);
        let named = stats.name_counters(&ClientStats::default());
        let get = |name: &str| named.iter().find(|(n, _)| n == name).map(|(_, value)| *value);
        assert_eq!(get("node.puts"), Some(2));
        assert_eq!(get("node.bytes_sent"), Some(14));
        assert_eq!(get("engine.wal_bytes"), Some(10));
        assert_eq!(get("engine.device_bytes"), Some(10));
        assert_eq!(get("engine.commit_p99_micros"), Some(0));
        let unique: std::collections::BTreeSet<_> = named.iter().map(|(name, _)| name).collect();
        assert_eq!(unique.len(), named.len());
    }
}
